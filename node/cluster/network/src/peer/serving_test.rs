//! The accepting side: how many calls it runs at a time, and when their work ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::{Frame, Frames, Request};
use callboard_types::ErrorClass;
use futures_util::future::{join_all, poll_immediate};

use super::rig_test::*;
use super::*;

fn few_handlers(handlers: usize) -> PeerConfig {
    let mut config = config();
    config.calls.handlers = handlers;
    config
}

/// Longer than the tests run, so no call times out.
const FOREVER: Duration = Duration::from_secs(10_000);

fn count(counter: &AtomicUsize) -> usize {
    counter.load(Ordering::SeqCst)
}

#[tokio::test]
async fn a_call_beyond_the_limit_is_refused_and_the_others_continue() {
    let gate = Gate::default();
    let handlers = PeerHandlers::new()
        .on(Kind::ActorRequest, gate.handler())
        .on(Kind::Seal, |_: PeerCall| async { Ok(Bytes::new()) });
    let (a, b) = (
        PeerNode::new(1, PeerHandlers::new()),
        PeerNode::with_config(identity(2), few_handlers(4), handlers),
    );
    a.add_peer(&b);
    a.peers
        .call(
            b.id(),
            PeerLane::Calls,
            Kind::Seal,
            Bytes::new(),
            LONG_TIMEOUT,
        )
        .await
        .unwrap();
    let mut waiting: Vec<_> = (0..4).map(|_| Box::pin(a.call(&b, "x"))).collect();
    for call in &mut waiting {
        assert!(poll_immediate(call).await.is_none());
    }
    gate.wait_for_calls(4).await;
    for kind in [Kind::ActorRequest, Kind::Seal] {
        let outcome = a
            .peers
            .call(b.id(), PeerLane::Calls, kind, Bytes::new(), LONG_TIMEOUT)
            .await;
        let Err(PeerError::Refused(failure)) = outcome else {
            panic!("{outcome:?}")
        };
        assert_eq!((failure.class, failure.code), (ErrorClass::Busy, TRANSPORT));
    }
    // Each lane has its own limit.
    a.peers
        .call(
            b.id(),
            PeerLane::Raft,
            Kind::Seal,
            Bytes::new(),
            LONG_TIMEOUT,
        )
        .await
        .unwrap();
    gate.open();
    for outcome in join_all(waiting).await {
        outcome.unwrap();
    }
    assert_eq!(
        a.peers
            .call(
                b.id(),
                PeerLane::Calls,
                Kind::ActorRequest,
                Bytes::new(),
                LONG_TIMEOUT
            )
            .await,
        Ok(Bytes::new())
    );
    assert_eq!((count(&gate.begun), b.peers.counters().calls_busy), (5, 2));
}

#[tokio::test]
async fn cancellable_work_is_dropped_when_its_caller_leaves() {
    let (kept, cancelled) = (Gate::default(), Gate::default());
    let handlers = PeerHandlers::new()
        .on(Kind::ActorRequest, kept.handler())
        .on_cancellable(Kind::Meta, cancelled.handler());
    let (a, b) = pair(handlers);
    let call = |kind| {
        Box::pin(
            a.peers
                .call(b.id(), PeerLane::Calls, kind, Bytes::new(), FOREVER),
        )
    };
    let (mut to_kept, mut to_cancelled) = (call(Kind::ActorRequest), call(Kind::Meta));
    tokio::select! {
        () = async { kept.wait_for_calls(1).await; cancelled.wait_for_calls(1).await } => {}
        _ = &mut to_kept => panic!("answered"),
        _ = &mut to_cancelled => panic!("answered"),
    }
    drop((to_kept, to_cancelled));
    wait_until("the cancelled one's end", || count(&cancelled.dropped) == 1).await;
    assert_eq!((count(&cancelled.finished), count(&kept.dropped)), (0, 0));
    kept.open();
    wait_until("the kept one's end", || count(&kept.finished) == 1).await;
}

#[tokio::test]
async fn cancellable_work_is_dropped_when_its_time_is_up() {
    let (kept, cancelled) = (Gate::default(), Gate::default());
    let handlers = PeerHandlers::new()
        .on(Kind::ActorRequest, kept.handler())
        .on_cancellable(Kind::Meta, cancelled.handler());
    let (a, b) = pair(handlers);
    let call = |kind| {
        a.peers.call(
            b.id(),
            PeerLane::Calls,
            kind,
            Bytes::new(),
            Duration::from_millis(100),
        )
    };
    let outcomes = tokio::join!(call(Kind::ActorRequest), call(Kind::Meta));
    assert_eq!(
        outcomes,
        (Err(PeerError::TimedOut), Err(PeerError::TimedOut))
    );
    wait_until("the cancelled one's end", || count(&cancelled.dropped) == 1).await;
    assert_eq!((count(&cancelled.finished), count(&kept.dropped)), (0, 0));
    kept.open();
    wait_until("the kept one's end", || count(&kept.finished) == 1).await;
}

#[tokio::test]
async fn cancellable_work_times_out_without_a_cancel_from_the_caller() {
    let cancelled = Gate::default();
    let b = PeerNode::new(
        2,
        PeerHandlers::new().on_cancellable(Kind::Meta, cancelled.handler()),
    );
    let raw = RawLink::open_as_member(1, &b).await;
    let request = Request {
        kind: Kind::Meta.into(),
        timeout_ms: 50,
        length: 0,
        body: Bytes::new(),
    };
    raw.outgoing
        .send(one_frame(1, Content::Request(request)))
        .await
        .unwrap();
    wait_until("its end", || count(&cancelled.dropped) == 1).await;
    assert_eq!(count(&cancelled.finished), 0);
}

#[tokio::test]
async fn cancellable_work_is_dropped_when_the_link_is_lost() {
    let (kept, cancelled) = (Gate::default(), Gate::default());
    let handlers = PeerHandlers::new()
        .on(Kind::ActorRequest, kept.handler())
        .on_cancellable(Kind::Meta, cancelled.handler());
    let (a, b) = pair(handlers);
    let wire = LinkProxy::start(b.address).await;
    a.add_peer_at(&b, wire.address);
    let call = |kind| {
        a.peers
            .call(b.id(), PeerLane::Calls, kind, Bytes::new(), FOREVER)
    };
    let cut = async {
        kept.wait_for_calls(1).await;
        cancelled.wait_for_calls(1).await;
        wire.cut();
    };
    let (one, other, ()) = tokio::join!(call(Kind::ActorRequest), call(Kind::Meta), cut);
    for outcome in [one, other] {
        assert!(matches!(outcome, Err(PeerError::Lost(_))), "{outcome:?}");
    }
    wait_until("the cancelled one's end", || count(&cancelled.dropped) == 1).await;
    assert_eq!((count(&cancelled.finished), count(&kept.dropped)), (0, 0));
    kept.open();
    wait_until("the kept one's end", || count(&kept.finished) == 1).await;
}

#[tokio::test]
async fn a_panic_of_a_handler_makes_the_outcome_unknown_and_keeps_the_link() {
    let (a, b) = pair(
        echo()
            .on(
                Kind::Seal,
                |_: PeerCall| -> std::future::Ready<Result<Bytes, PeerFailure>> {
                    panic!("at once")
                },
            )
            .on(Kind::Meta, |_: PeerCall| async {
                panic!("at the first step")
            })
            .on(Kind::Join, |_: PeerCall| async {
                tokio::task::yield_now().await;
                panic!("later")
            }),
    );
    for kind in [Kind::Seal, Kind::Meta, Kind::Join] {
        let outcome = a
            .peers
            .call(b.id(), PeerLane::Calls, kind, Bytes::new(), LONG_TIMEOUT)
            .await;
        let Err(PeerError::Refused(failure)) = outcome else {
            panic!("{outcome:?}")
        };
        assert_eq!(failure.class, ErrorClass::Unknown);
    }
    assert_eq!(a.call(&b, "x").await.unwrap(), "x");
    assert_eq!(a.peers.counters().links_dialled, 1);
}

fn requests(from: u64, count: u64) -> Frames {
    let request = || Request {
        kind: Kind::ActorRequest.into(),
        timeout_ms: 60_000,
        length: 1_000,
        body: bytes(1_000),
    };
    let frames = (from..from + count).map(|call| Frame {
        call,
        content: Some(Content::Request(request())),
    });
    Frames {
        frames: frames.collect(),
    }
}

#[tokio::test]
async fn calls_of_a_peer_that_reads_no_answers_are_limited() {
    const RESPONSE: usize = 64 << 10;
    const PLACES: usize = 16;
    let worked = Arc::new(AtomicUsize::new(0));
    let counted = worked.clone();
    let handlers = PeerHandlers::new().on(Kind::ActorRequest, move |_: PeerCall| {
        counted.fetch_add(1, Ordering::SeqCst);
        async {
            tokio::task::yield_now().await;
            Ok(bytes(RESPONSE))
        }
    });
    let b = PeerNode::with_config(identity(2), few_handlers(PLACES), handlers);
    let mut raw = RawLink::open_as_member(1, &b).await;
    let mut asked = 0;
    // The node stops reading when too many responses wait for this peer.
    while let Ok(sent) = tokio::time::timeout(
        Duration::from_millis(500),
        raw.outgoing.send(requests(asked + 1, 100)),
    )
    .await
    {
        sent.unwrap();
        asked += 100;
        assert!(asked < 1_000_000, "everything was read");
    }
    let received = b.peers.counters().frames_received;
    assert!(received < asked, "{received} of {asked}");
    // Handlers have run only for the responses that fit into the window, the one or two messages
    // behind it, and the limit.
    let most = (1 << 20) / RESPONSE + 4 + PLACES;
    assert!(count(&worked) <= most, "{} of {most}", count(&worked));
    // When the peer reads again, it gets a response to every call.
    let RawLink {
        outgoing: say,
        incoming: hear,
        ..
    } = &mut raw;
    let mut answered = 0;
    let listening = async {
        while answered < asked {
            let message = hear.message().await.unwrap().unwrap();
            answered += message
                .frames
                .iter()
                .filter(|frame| matches!(frame.content, Some(Content::Response(_))))
                .count() as u64;
        }
    };
    let all = tokio::time::timeout(LONG_TIMEOUT, listening).await.is_ok();
    assert!(all, "{answered} of {asked} {:?}", b.peers.counters());
    drop(say.clone());
}

#[tokio::test]
async fn a_peer_that_sends_no_more_still_gets_its_answers() {
    let gate = Gate::default();
    let b = PeerNode::new(
        2,
        PeerHandlers::new().on(Kind::ActorRequest, gate.handler()),
    );
    let mut raw = RawLink::open_as_member(1, &b).await;
    raw.outgoing.send(requests(1, 3)).await.unwrap();
    gate.wait_for_calls(3).await;
    raw.outgoing = tokio::sync::mpsc::channel(1).0;
    gate.open();
    let (heard, ended) = raw.read_to_end().await;
    assert_eq!(heard.len(), 3);
    ended.unwrap();
}

#[tokio::test]
async fn a_closing_node_begins_no_call_and_answers_running_ones() {
    let gate = Gate::default();
    let b = PeerNode::new(
        2,
        PeerHandlers::new().on(Kind::ActorRequest, gate.handler()),
    );
    let mut raw = RawLink::open_as_member(1, &b).await;
    raw.outgoing.send(requests(1, 1)).await.unwrap();
    gate.wait_for_calls(1).await;
    let mut closing = Box::pin(b.peers.close(LONG_TIMEOUT));
    assert!(poll_immediate(&mut closing).await.is_none());
    let heard = raw.receive().await;
    assert!(
        matches!(heard.frames[0].content, Some(Content::Refusal(_))),
        "{heard:?}"
    );
    raw.outgoing.send(requests(2, 1)).await.unwrap();
    let heard = raw.receive().await;
    let [
        Frame {
            call: 2,
            content: Some(Content::Response(response)),
        },
    ] = &heard.frames[..]
    else {
        panic!("{heard:?}")
    };
    assert_eq!(
        response.failure.as_ref().unwrap().class(),
        callboard_proto::peer::Class::Busy
    );
    gate.open();
    let heard = raw.receive().await;
    let [
        Frame {
            call: 1,
            content: Some(Content::Response(response)),
        },
    ] = &heard.frames[..]
    else {
        panic!("{heard:?}")
    };
    assert_eq!((&response.failure, count(&gate.begun)), (&None, 1));
    raw.outgoing = tokio::sync::mpsc::channel(1).0;
    raw.read_to_end().await.1.unwrap();
    tokio::time::timeout(LONG_TIMEOUT, closing).await.unwrap();
}

#[tokio::test]
async fn large_bodies_beyond_the_limit_are_refused() {
    let mut config = config();
    (config.calls.max_body, config.calls.assembling_bytes) = (1 << 20, 1 << 20);
    let b = PeerNode::with_config(identity(2), config, echo());
    let mut raw = RawLink::open_as_member(1, &b).await;
    let begun = |length| Request {
        kind: Kind::ActorRequest.into(),
        timeout_ms: 60_000,
        length,
        body: Bytes::new(),
    };
    raw.outgoing
        .send(one_frame(1, Content::Request(begun(1 << 20))))
        .await
        .unwrap();
    raw.outgoing
        .send(one_frame(2, Content::Request(begun(1))))
        .await
        .unwrap();
    let heard = raw.receive().await;
    let [
        Frame {
            call: 2,
            content: Some(Content::Response(response)),
        },
    ] = &heard.frames[..]
    else {
        panic!("{heard:?}")
    };
    assert_eq!(
        response.failure.as_ref().unwrap().class(),
        callboard_proto::peer::Class::Busy
    );
    // After the first call is cancelled there is capacity again.
    raw.outgoing
        .send(one_frame(
            1,
            Content::Cancel(callboard_proto::peer::Cancel {}),
        ))
        .await
        .unwrap();
    raw.outgoing.send(requests(3, 1)).await.unwrap();
    let heard = raw.receive().await;
    assert_eq!(heard.frames[0].call, 3);
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Double(u32);

crate::declare_calls! { "double" from Members: Double => u32; }

fn doubling() -> PeerHandlers {
    PeerHandlers::new().serve_query(|Double(number): Double| number * 2)
}

#[tokio::test]
async fn a_node_answers_only_questions_that_it_knows_and_can_read() {
    let handlers = doubling();
    handlers.set_holder(|| Some(NodeId(7)));
    let (a, _b) = pair(handlers);
    let (to, limit) = (NodeId(2), Duration::from_secs(30));
    assert_eq!(a.peers.request(to, &Double(21), limit).await.unwrap(), 42);

    let call = |body: &'static [u8]| {
        a.peers
            .call(to, PeerLane::Calls, Kind::Question, body.into(), limit)
    };
    assert_eq!(call(b"double\n21").await.unwrap(), "7\n42");
    for body in [&b"half\n21"[..], b"double\n\"21\"", b"double", b"", b"\xff"] {
        let result = call(body).await;
        assert!(matches!(result, Err(PeerError::Refused(_))), "{body:?}");
    }
}

#[test]
#[should_panic(expected = "two calls have the name double")]
fn a_second_handler_for_a_call_panics() {
    drop(doubling().serve_query(|Double(number): Double| number));
}
