//! Calls over real links: each call gets its own response, many share a message, and a large body
//! does not delay small ones.

#![allow(clippy::disallowed_methods)] // clients that are not part of a node

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use callboard_tests::ports;
use callboard_types::{ErrorClass, NodeId};
use futures_util::future::{join_all, poll_immediate};

use super::rig_test::*;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_many_calls_at_once_gets_its_own_answer() {
    let (a, b) = pair(echo());
    let calls = (0..1_000_u32).map(|n| {
        let (a, b) = (&a, &b);
        async move {
            let body = Bytes::copy_from_slice(&n.to_be_bytes());
            assert_eq!(a.call(b, body.clone()).await, Ok(body));
        }
    });
    join_all(calls).await;
    assert_eq!(a.peers.counters().links_dialled, 1);
    assert_eq!(b.peers.counters().links_accepted, 1);
    a.end().await;
    b.end().await;
}

#[tokio::test]
async fn both_nodes_call_each_other() {
    let (a, b) = (PeerNode::new(1, echo()), PeerNode::new(2, echo()));
    a.add_peer(&b);
    b.add_peer(&a);
    let (there, back) = tokio::join!(a.call(&b, "there"), b.call(&a, "back"));
    assert_eq!(
        (there.unwrap(), back.unwrap()),
        (Bytes::from("there"), Bytes::from("back"))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_of_one_lane_begin_in_the_order_in_which_they_were_made() {
    let seen: Arc<Mutex<Vec<u32>>> = Arc::default();
    let noted = seen.clone();
    let (a, b) = pair(
        PeerHandlers::new().on(Kind::ActorRequest, move |call: PeerCall| {
            let noted = noted.clone();
            async move {
                noted
                    .lock()
                    .unwrap()
                    .push(u32::from_be_bytes(call.body[..].try_into().unwrap()));
                // Some are ready at once, others are not.
                if call.body[3].is_multiple_of(3) {
                    tokio::task::yield_now().await;
                }
                Ok(Bytes::new())
            }
        }),
    );
    a.call(&b, Bytes::copy_from_slice(&0_u32.to_be_bytes()))
        .await
        .unwrap();
    // `join_all` polls the calls in this order, and the first poll queues the call.
    for response in
        join_all((1..5_000_u32).map(|n| a.call(&b, Bytes::copy_from_slice(&n.to_be_bytes())))).await
    {
        response.unwrap();
    }
    assert_eq!(*seen.lock().unwrap(), (0..5_000).collect::<Vec<_>>());
}

#[tokio::test]
async fn waiting_calls_share_one_message() {
    let (a, b) = pair(echo());
    a.call(&b, "first").await.unwrap();
    let before = (a.peers.counters(), b.peers.counters());
    // This thread runs no other task until all calls have been queued.
    for response in join_all((0..200).map(|_| a.call(&b, "body"))).await {
        response.unwrap();
    }
    let after = (a.peers.counters(), b.peers.counters());
    assert_eq!(after.0.frames_sent - before.0.frames_sent, 200);
    assert_eq!(after.0.batches_sent - before.0.batches_sent, 1);
    assert_eq!(after.1.frames_sent - before.1.frames_sent, 200);
    assert_eq!(after.1.batches_sent - before.1.batches_sent, 1);
    assert_eq!(after.0.frames_received - before.0.frames_received, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_of_any_length_arrive_unchanged() {
    let (a, b) = pair(echo());
    let part = super::outbox::MAX_PART_BYTES;
    let lengths = [
        0,
        1,
        part - 1,
        part,
        part + 1,
        2 * part,
        3 * part + 7,
        5 << 20,
    ];
    let calls = lengths.iter().map(|length| {
        let (a, b) = (&a, &b);
        async move {
            assert_eq!(
                a.call(b, bytes(*length)).await,
                Ok(bytes(*length)),
                "{length}"
            )
        }
    });
    join_all(calls).await;
}

#[tokio::test]
async fn small_calls_pass_large_ones_in_both_directions() {
    let (a, b) = pair(echo());
    a.call(&b, "first").await.unwrap();
    let mut large = Box::pin(a.call(&b, bytes(48 << 20)));
    assert!(poll_immediate(&mut large).await.is_none());
    let received = || b.peers.counters().bytes_received;
    let mut small = 0;
    // While the request is on its way there, and then while the response is on its way back.
    while received() < 40 << 20 || b.peers.counters().bytes_sent < 20 << 20 {
        tokio::select! {
            biased;
            response = a.call(&b, "small") => assert_eq!(response.unwrap(), "small"),
            _ = &mut large => panic!("the large call ended before the small ones"),
        }
        small += 1;
    }
    assert!(small > 10, "{small}");
    assert_eq!(large.await.unwrap(), bytes(48 << 20));
}

#[tokio::test]
async fn a_body_beyond_the_limit_is_refused_before_it_is_sent() {
    let (a, b) = pair(echo());
    let limit = PeerConfig::default().bulk.max_body;
    let response = a
        .peers
        .call(
            b.id(),
            PeerLane::Bulk,
            Kind::ActorRequest,
            bytes(limit + 1),
            LONG_TIMEOUT,
        )
        .await;
    let Err(PeerError::Refused(failure)) = response else {
        panic!("it was taken")
    };
    assert_eq!(
        (failure.class, failure.code),
        (ErrorClass::Rejected, TRANSPORT)
    );
    assert_eq!(a.peers.counters().frames_sent, 0);
}

#[tokio::test]
async fn a_body_beyond_the_other_sides_limit_is_refused_by_it() {
    let mut small = config();
    small.calls.max_body = 1_000;
    let (a, b) = (
        PeerNode::new(1, echo()),
        PeerNode::with_config(identity(2), small.clone(), echo()),
    );
    a.add_peer(&b);
    for length in [1_001, 1 << 20] {
        let response = a.call(&b, bytes(length)).await;
        let Err(PeerError::Refused(failure)) = response else {
            panic!("{response:?}")
        };
        assert_eq!(failure.class, ErrorClass::Rejected);
    }
    assert_eq!(a.call(&b, bytes(1_000)).await, Ok(bytes(1_000)));
    // If the response is too large, the handler has already done its work. So the outcome is
    // unknown, not refused.
    let (c, d) = (
        PeerNode::with_config(identity(3), small, echo()),
        PeerNode::new(4, large_answers()),
    );
    c.add_peer(&d);
    let response = c.call(&d, "x").await;
    assert!(matches!(response, Err(PeerError::Lost(_))), "{response:?}");
    assert_eq!(c.call(&d, "small").await, Ok(Bytes::from("small")));
}

/// Answers "x" with 1 MiB, and every other body with the same body.
fn large_answers() -> PeerHandlers {
    PeerHandlers::new().on(Kind::ActorRequest, |call: PeerCall| async move {
        if call.body == "x" {
            Ok(bytes(1 << 20))
        } else {
            Ok(call.body)
        }
    })
}

#[tokio::test]
async fn a_failure_arrives_with_all_its_fields() {
    let failure = PeerFailure {
        class: ErrorClass::Redirected,
        code: 9,
        text: "over there".to_owned(),
        detail: bytes(200_000),
    };
    let given = failure.clone();
    let (a, b) = pair(
        PeerHandlers::new().on(Kind::ActorRequest, move |_: PeerCall| {
            let failure = given.clone();
            async move { Err(failure) }
        }),
    );
    assert_eq!(a.call(&b, "x").await, Err(PeerError::Refused(failure)));
}

#[tokio::test]
async fn the_handler_gets_the_callers_id_and_timeout() {
    let seen: Arc<Mutex<Option<PeerCall>>> = Arc::default();
    let noted = seen.clone();
    let (a, b) = pair(PeerHandlers::new().on(Kind::Seal, move |call: PeerCall| {
        *noted.lock().unwrap() = Some(call);
        async { Ok(Bytes::new()) }
    }));
    a.peers
        .call(
            b.id(),
            PeerLane::Raft,
            Kind::Seal,
            Bytes::new(),
            Duration::from_millis(1_234),
        )
        .await
        .unwrap();
    let call = seen.lock().unwrap().take().unwrap();
    let from = PeerId {
        node: NodeId(1),
        name: "node-1".to_owned(),
        cluster: Some(CLUSTER),
        recovery_generation: 1,
        app: None,
        gateway: None,
    };
    assert_eq!((&*call.from, call.kind), (&from, Kind::Seal));
    assert!(
        call.timeout <= Duration::from_millis(1_234) && call.timeout > Duration::from_millis(500)
    );
}

#[tokio::test]
async fn each_lane_opens_its_own_connection_on_first_use() {
    let (a, b) = pair(echo());
    let wire = LinkProxy::start(b.address).await;
    a.add_peer_at(&b, wire.address);
    for (lane, made) in [
        (PeerLane::Calls, 1),
        (PeerLane::Calls, 1),
        (PeerLane::Raft, 2),
        (PeerLane::Bulk, 3),
        (PeerLane::Raft, 3),
    ] {
        a.peers
            .call(b.id(), lane, Kind::ActorRequest, Bytes::new(), LONG_TIMEOUT)
            .await
            .unwrap();
        assert_eq!(wire.connection_count(), made, "{lane:?}");
        assert!(a.peers.is_connected(b.id(), lane));
    }
}

#[tokio::test]
async fn a_kind_without_a_handler_is_rejected() {
    let (a, b) = pair(echo());
    let response = a
        .peers
        .call(
            b.id(),
            PeerLane::Calls,
            Kind::Admin,
            Bytes::new(),
            LONG_TIMEOUT,
        )
        .await;
    let Err(PeerError::Refused(failure)) = response else {
        panic!("{response:?}")
    };
    assert_eq!(failure.class, ErrorClass::Rejected);
}

#[tokio::test]
async fn a_node_calls_neither_itself_nor_an_unknown_node() {
    let a = PeerNode::new(1, echo());
    a.add_peer(&a);
    for (to, text) in [(a.id(), "itself"), (NodeId(9), "no address")] {
        let response = a
            .peers
            .call(
                to,
                PeerLane::Calls,
                Kind::ActorRequest,
                Bytes::new(),
                LONG_TIMEOUT,
            )
            .await;
        let Err(PeerError::NotSent(why)) = response else {
            panic!("{response:?}")
        };
        assert!(why.contains(text), "{why}");
    }
}

#[tokio::test]
async fn a_node_can_be_called_by_address_only() {
    let (a, b) = pair(echo());
    let address = b.address.to_string();
    let (peer, response) = a
        .peers
        .call_address(&address, Kind::ActorRequest, bytes(100_000), LONG_TIMEOUT)
        .await
        .unwrap();
    assert_eq!((peer.node, response), (b.id(), bytes(100_000)));
    // The link ends with the call.
    a.peers.close(LONG_TIMEOUT).await;
    tokio::time::timeout(LONG_TIMEOUT, b.peers.close(LONG_TIMEOUT))
        .await
        .unwrap();
    assert_eq!(a.peers.counters().links_lost, 0);
}

#[tokio::test]
async fn the_own_address_and_an_unused_address_are_not_called() {
    let a = PeerNode::new(1, echo());
    for address in [
        a.address.to_string(),
        ports::free_address().to_string(),
        "no address".to_owned(),
        String::new(),
    ] {
        let response = a
            .peers
            .call_address(&address, Kind::ActorRequest, Bytes::new(), LONG_TIMEOUT)
            .await;
        assert!(
            matches!(response, Err(PeerError::NotSent(_))),
            "{address}: {response:?}"
        );
    }
}

#[tokio::test]
async fn two_nodes_on_one_machine_measure_no_clock_offset() {
    let (a, b) = pair(echo());
    assert_eq!(a.peers.clock_offset(b.id()), None);
    a.peers
        .call(
            b.id(),
            PeerLane::Raft,
            Kind::ActorRequest,
            Bytes::new(),
            LONG_TIMEOUT,
        )
        .await
        .unwrap();
    let first = a.peers.clock_offset(b.id()).unwrap();
    // A ping measures the offset at least as exactly as the exchange of hellos.
    wait_until("a ping's answer", || {
        a.peers.counters().frames_received >= 2
    })
    .await;
    let second = a.peers.clock_offset(b.id()).unwrap();
    for offset in [first, second] {
        assert!(
            u128::from(offset.micros.unsigned_abs()) <= offset.error.as_micros() + 1,
            "{offset:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_of_many_tasks_get_their_own_answers() {
    let sum = Arc::new(AtomicU64::new(0));
    let (a, b) = pair(echo());
    let (a, b) = (Arc::new(a), Arc::new(b));
    let mut tasks = Vec::new();
    for task in 0..16_u64 {
        let (a, b, sum) = (a.clone(), b.clone(), sum.clone());
        tasks.push(tokio::spawn(async move {
            for n in 0..200_u64 {
                let body = Bytes::from(vec![task as u8; (n * 37 % 3_000) as usize]);
                assert_eq!(a.call(&b, body.clone()).await.unwrap(), body);
                sum.fetch_add(1, Ordering::Relaxed);
            }
        }));
    }
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(sum.load(Ordering::Relaxed), 3_200);
}
