//! Lost links: how their calls end, and how the next link is made.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use callboard_tests::ports;
use futures_util::future::{join_all, poll_immediate};

use super::rig_test::*;
use super::*;

#[tokio::test]
async fn when_a_link_is_lost_sent_calls_are_lost_and_queued_calls_are_not_sent() {
    let gate = Gate::default();
    let (a, b) = pair(PeerHandlers::new().on(Kind::ActorRequest, gate.handler()));
    let wire = LinkProxy::start(b.address).await;
    a.add_peer_at(&b, wire.address);
    let mut first = Box::pin(a.call(&b, "first"));
    tokio::select! {
        () = gate.wait_for_calls(1) => {}
        response = &mut first => panic!("{response:?}"),
    }
    // The calls before the last one have more bytes than all windows take.
    wire.hold();
    let mut calls: Vec<_> = (0..200)
        .map(|_| Box::pin(a.call(&b, bytes(60 << 10))))
        .collect();
    for call in &mut calls {
        assert!(poll_immediate(call).await.is_none());
    }
    wait_until("what the link takes", || {
        a.peers.counters().frames_sent > 10
    })
    .await;
    wire.cut();
    let first = first.await;
    assert!(matches!(first, Err(PeerError::Lost(_))), "{first:?}");
    let outcomes = join_all(calls).await;
    let unsent = |outcome: &CallResult| matches!(outcome, Err(PeerError::NotSent(_)));
    assert!(unsent(outcomes.last().unwrap()), "{:?}", outcomes.last());
    // Every call that was handed to the stream is lost. The counter also counts the hello and the
    // first call.
    let lost = outcomes.iter().filter(|outcome| !unsent(outcome)).count() as u64;
    assert_eq!(lost + 2, a.peers.counters().frames_sent);
    gate.open();
}

/// The promise of `NotSent`: no handler has seen such a call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_was_not_sent_never_reaches_a_handler() {
    let seen: Arc<Mutex<HashSet<u64>>> = Arc::default();
    let noted = seen.clone();
    let a = PeerNode::new(1, PeerHandlers::new());
    let b = PeerNode::new(
        2,
        PeerHandlers::new().on(Kind::ActorRequest, move |call: PeerCall| {
            noted
                .lock()
                .unwrap()
                .insert(u64::from_be_bytes(call.body[..8].try_into().unwrap()));
            async move {
                tokio::task::yield_now().await;
                Ok(call.body)
            }
        }),
    );
    let wire = LinkProxy::start(b.address).await;
    a.add_peer_at(&b, wire.address);
    let (mut answered, mut lost, mut unsent) = (0, 0, 0);
    for round in 0..25_u64 {
        let calls = (0..500_u64).map(|n| {
            let (a, b) = (&a, &b);
            let number = round * 1_000 + n;
            let mut body = number.to_be_bytes().to_vec();
            body.resize(8 + (n as usize * 997) % 20_000, 0);
            async move {
                (
                    number,
                    a.peers
                        .call(
                            b.id(),
                            PeerLane::Calls,
                            Kind::ActorRequest,
                            Bytes::from(body),
                            LONG_TIMEOUT,
                        )
                        .await,
                )
            }
        });
        // Each round cuts the link after a different number of sent bytes.
        let sent = a.peers.counters().bytes_sent + 150_000 * round;
        let cutting = async {
            wait_until("bytes", || a.peers.counters().bytes_sent > sent).await;
            wire.cut();
        };
        let (outcomes, ()) = tokio::join!(join_all(calls), cutting);
        let seen = seen.lock().unwrap();
        for (number, outcome) in outcomes {
            match outcome {
                Ok(_) => {
                    assert!(seen.contains(&number));
                    answered += 1;
                }
                Err(PeerError::NotSent(why)) => {
                    assert!(!seen.contains(&number), "{number} was seen: {why}");
                    unsent += 1;
                }
                Err(PeerError::Lost(_)) => lost += 1,
                Err(other) => panic!("{other:?}"),
            }
        }
    }
    assert!(
        answered > 0 && lost > 0 && unsent > 0,
        "{answered} {lost} {unsent}"
    );
}

#[tokio::test]
async fn a_silent_link_ends_within_about_a_second() {
    let gate = Gate::default();
    let (a, b) = pair(PeerHandlers::new().on(Kind::ActorRequest, gate.handler()));
    let wire = LinkProxy::start(b.address).await;
    a.add_peer_at(&b, wire.address);
    let mut call = Box::pin(a.call(&b, "x"));
    tokio::select! {
        () = gate.wait_for_calls(1) => {}
        response = &mut call => panic!("{response:?}"),
    }
    // Only timers act on a silent link, so this part runs on virtual time.
    tokio::time::pause();
    let held = tokio::time::Instant::now();
    wire.hold();
    let outcome = call.await;
    assert!(matches!(outcome, Err(PeerError::Lost(_))), "{outcome:?}");
    let noticed = held.elapsed();
    tokio::time::resume();
    assert!(noticed < Duration::from_secs(3), "{noticed:?}");
    // A call that is made while the peer is silent is not sent.
    let outcome = a.call(&b, "x").await;
    assert!(matches!(outcome, Err(PeerError::NotSent(_))), "{outcome:?}");
    gate.open();
    wire.release();
    wire.cut();
    wait_until("the partition's end", || {
        a.peers.is_connected(b.id(), PeerLane::Calls)
    })
    .await;
    assert_eq!(a.call(&b, "x").await.unwrap(), "x");
}

#[tokio::test]
async fn an_idle_link_stays_open_over_many_pings() {
    let mut config = config();
    config.keep_alive = Duration::from_millis(20);
    let a = PeerNode::with_config(identity(1), config.clone(), PeerHandlers::new());
    let b = PeerNode::with_config(identity(2), config, echo());
    a.add_peer(&b);
    a.call(&b, "x").await.unwrap();
    tokio::time::sleep(Duration::from_millis(400)).await;
    a.call(&b, "x").await.unwrap();
    assert_eq!(
        (
            a.peers.counters().links_dialled,
            a.peers.counters().links_lost
        ),
        (1, 0)
    );
}

#[tokio::test]
async fn a_node_that_restarts_on_its_port_is_dialled_again() {
    let (a, b) = pair(echo());
    let address = b.address.to_string();
    a.call(&b, "x").await.unwrap();
    b.end().await;
    wait_until("the loss", || {
        !a.peers.is_connected(identity(2).node, PeerLane::Calls)
    })
    .await;
    let gone = a
        .peers
        .call(
            identity(2).node,
            PeerLane::Calls,
            Kind::ActorRequest,
            Bytes::new(),
            LONG_TIMEOUT,
        )
        .await;
    assert!(matches!(gone, Err(PeerError::NotSent(_))), "{gone:?}");
    let b = PeerNode::bind(&address, identity(2), config(), echo());
    // The link is made again without a new call.
    wait_until("the return", || {
        a.peers.is_connected(b.id(), PeerLane::Calls)
    })
    .await;
    assert_eq!(a.call(&b, "x").await.unwrap(), "x");
    let counters = a.peers.counters();
    assert_eq!(
        (
            counters.links_lost,
            counters.reconnects,
            counters.links_dialled
        ),
        (1, 1, 2)
    );
    assert!(counters.dials_failed > 0);
}

#[tokio::test]
async fn a_link_that_was_cut_is_made_again_at_once() {
    let (a, b) = pair(echo());
    let wire = LinkProxy::start(b.address).await;
    a.add_peer_at(&b, wire.address);
    for round in 1..=3 {
        assert_eq!(a.call(&b, "x").await.unwrap(), "x");
        wire.cut();
        wait_until("the loss", || a.peers.counters().links_lost >= round).await;
    }
    assert_eq!(a.call(&b, "x").await.unwrap(), "x");
    assert_eq!(
        (a.peers.counters().reconnects, wire.connection_count()),
        (3, 4)
    );
}

#[tokio::test]
async fn a_call_waits_for_a_link_but_not_for_long() {
    let a = PeerNode::new(1, PeerHandlers::new());
    let address = ports::free_address().to_string();
    a.peers
        .directory()
        .set(identity(2).node, vec![address.clone()]);
    let call = |timeout| {
        a.peers.call(
            identity(2).node,
            PeerLane::Calls,
            Kind::ActorRequest,
            Bytes::from("x"),
            timeout,
        )
    };
    // The call waits for the shorter of its own timeout and `connect_wait`.
    for (timeout, most) in [
        (LONG_TIMEOUT, config().connect_wait),
        (Duration::from_millis(50), Duration::from_millis(50)),
    ] {
        let outcome = call(timeout).await;
        let Err(PeerError::NotSent(why)) = outcome else {
            panic!("{outcome:?}")
        };
        assert!(why.contains("refused"), "{why}");

        // The refusal needs real time. The length of the wait is measured on virtual time.
        tokio::time::pause();
        let begun = tokio::time::Instant::now();
        let outcome = call(timeout).await;
        let waited = begun.elapsed();
        tokio::time::resume();
        assert!(matches!(outcome, Err(PeerError::NotSent(_))), "{outcome:?}");
        assert!(waited >= most && waited < most * 5, "{waited:?}");
    }
    let waiting = call(LONG_TIMEOUT);
    let late = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        PeerNode::bind(&address, identity(2), config(), echo())
    };
    let (outcome, _b) = tokio::join!(waiting, late);
    assert_eq!(outcome.unwrap(), "x");
}

#[tokio::test]
async fn a_call_that_times_out_in_the_queue_was_not_sent() {
    let gate = Gate::default();
    let mut patient = config();
    patient.keep_alive = LONG_TIMEOUT;
    let a = PeerNode::with_config(identity(1), patient.clone(), PeerHandlers::new());
    let b = PeerNode::with_config(
        identity(2),
        patient,
        PeerHandlers::new().on(Kind::ActorRequest, gate.handler()),
    );
    let wire = LinkProxy::start(b.address).await;
    a.add_peer_at(&b, wire.address);
    let call = |body| {
        a.peers.call(
            b.id(),
            PeerLane::Calls,
            Kind::ActorRequest,
            body,
            Duration::from_millis(300),
        )
    };
    assert_eq!(call(Bytes::from("x")).await, Err(PeerError::TimedOut));
    wire.hold();
    let outcomes = join_all((0..200).map(|_| call(bytes(60 << 10)))).await;
    assert_eq!(outcomes[0], Err(PeerError::TimedOut));
    let last = outcomes.last().unwrap();
    assert!(matches!(last, Err(PeerError::NotSent(_))), "{last:?}");
    gate.open();
    wire.release();
    // The calls that were not sent were taken back: the peer does not get them later.
    let timed_out = outcomes
        .iter()
        .filter(|outcome| **outcome == Err(PeerError::TimedOut))
        .count();
    a.call(&b, "last").await.unwrap();
    assert_eq!(
        gate.begun.load(std::sync::atomic::Ordering::SeqCst),
        1 + timed_out + 1
    );
}

#[tokio::test]
async fn a_call_fails_at_once_when_the_queue_is_full() {
    let mut config = config();
    config.calls.queued_bytes = 1 << 20;
    config.keep_alive = LONG_TIMEOUT;
    let a = PeerNode::with_config(identity(1), config, PeerHandlers::new());
    let b = PeerNode::new(2, echo());
    let wire = LinkProxy::start(b.address).await;
    a.add_peer_at(&b, wire.address);
    a.call(&b, "x").await.unwrap();
    wire.hold();
    let mut taken = Vec::new();
    let refused = loop {
        let mut call = Box::pin(a.call(&b, bytes(60 << 10)));
        match poll_immediate(&mut call).await {
            Some(outcome) if taken.len() > 20 => break outcome,
            Some(outcome) => panic!("{outcome:?} after {}", taken.len()),
            None => taken.push(call),
        }
        // Lets the stream take as much as it can.
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(taken.len() < 200, "there is no bound");
    };
    let Err(PeerError::NotSent(why)) = refused else {
        panic!("{refused:?}")
    };
    assert!(why.contains("bytes in the queue"), "{why}");
    wire.release();
    for outcome in join_all(taken).await {
        assert_eq!(outcome.unwrap().len(), 60 << 10);
    }
}

#[tokio::test]
async fn a_node_removed_from_the_directory_still_answers_earlier_calls() {
    let gate = Gate::default();
    let (a, b) = pair(PeerHandlers::new().on(Kind::ActorRequest, gate.handler()));
    let mut asked = Box::pin(a.call(&b, "x"));
    tokio::select! {
        () = gate.wait_for_calls(1) => {}
        response = &mut asked => panic!("{response:?}"),
    }
    a.peers.directory().remove(b.id());
    let outcome = a.call(&b, "y").await;
    assert!(matches!(outcome, Err(PeerError::NotSent(_))), "{outcome:?}");
    gate.open();
    assert_eq!(asked.await.unwrap(), "x");
    // The node can be added again.
    a.add_peer(&b);
    assert_eq!(a.call(&b, "z").await.unwrap(), "z");
}

#[tokio::test]
async fn a_lost_node_is_no_longer_dialled_when_no_call_needs_it() {
    let a = PeerNode::with_config(
        identity(1),
        PeerConfig {
            redial_for: Duration::from_millis(300),
            ..config()
        },
        PeerHandlers::new(),
    );
    let idle = a.tasks.count();
    let b = PeerNode::new(2, echo());
    let (id, address) = (b.id(), b.address.to_string());
    a.add_peer(&b);
    a.call(&b, "x").await.unwrap();
    b.end().await;
    wait_until("the end of the task that dials", || a.tasks.count() == idle).await;
    let dialled = a.peers.counters().dials_failed;
    assert!(dialled > 0);
    let b = PeerNode::bind(&address, identity(2), config(), echo());
    assert!(!a.peers.is_connected(id, PeerLane::Calls));
    assert_eq!(a.call(&b, "x").await.unwrap(), "x");
}

#[tokio::test]
async fn a_closing_node_completes_running_calls_and_takes_no_new_ones() {
    let gate = Gate::default();
    let (a, b) = pair(PeerHandlers::new().on(Kind::ActorRequest, gate.handler()));
    let mut asked = Box::pin(a.call(&b, "x"));
    tokio::select! {
        () = gate.wait_for_calls(1) => {}
        response = &mut asked => panic!("{response:?}"),
    }
    let mut closing = Box::pin(b.peers.close(LONG_TIMEOUT));
    assert!(poll_immediate(&mut closing).await.is_none());
    wait_until("the peer's refusal", || {
        !a.peers.is_connected(b.id(), PeerLane::Calls)
    })
    .await;
    let outcome = a.call(&b, "y").await;
    let Err(PeerError::NotSent(why)) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(
        why.contains("is stopping") || why.contains("refused"),
        "{why}"
    );
    gate.open();
    assert_eq!(asked.await.unwrap(), "x");
    tokio::time::timeout(LONG_TIMEOUT, closing).await.unwrap();
    assert_eq!(a.peers.counters().links_lost, 0);
    // The same on the side that dials.
    a.peers.close(Duration::ZERO).await;
    let outcome = a.call(&b, "y").await;
    assert!(matches!(outcome, Err(PeerError::NotSent(_))), "{outcome:?}");
    b.end().await;
    a.end().await;
}

#[tokio::test]
async fn close_cuts_links_after_its_grace_period() {
    let gate = Gate::default();
    let (a, b) = pair(PeerHandlers::new().on(Kind::ActorRequest, gate.handler()));
    let mut asked = Box::pin(a.call(&b, "x"));
    tokio::select! {
        () = gate.wait_for_calls(1) => {}
        response = &mut asked => panic!("{response:?}"),
    }
    b.peers.close(Duration::from_millis(50)).await;
    let outcome = asked.await;
    assert!(matches!(outcome, Err(PeerError::Lost(_))), "{outcome:?}");
    gate.open();
}
