//! How a call ends: with a response, because its caller leaves, or with the link.

use callboard_proto::peer::{Part, Ping, Response};
use callboard_types::ErrorClass;

use super::*;
use crate::peer::config::PeerConfig;

type Named = CallTable<&'static str>;

const KIND: i32 = 6;

fn limits() -> LaneLimits {
    PeerConfig::default().calls
}

fn calls() -> Named {
    CallTable::new(limits())
}

fn body(length: usize) -> Bytes {
    (0..length).map(|n| n as u8).collect()
}

fn submit(calls: &mut Named, who: &'static str, length: usize) -> u64 {
    calls.submit(KIND, 1_000, &mut body(length), who).unwrap()
}

fn answer(length: usize, sent: usize) -> Content {
    Content::Response(Response {
        failure: None,
        length: length as u64,
        body: body(length).slice(..sent),
    })
}

fn sent(calls: &mut Named) -> Vec<Frame> {
    std::iter::from_fn(|| calls.next_batch())
        .flat_map(|batch| batch.frames)
        .collect()
}

#[test]
fn each_answer_goes_to_its_own_call() {
    let mut calls = calls();
    let (first, second) = (submit(&mut calls, "a", 1), submit(&mut calls, "b", 1));
    sent(&mut calls);
    assert_eq!(
        calls.on_frame(second, answer(2, 2)),
        Ok(Some(("b", Ok(body(2)))))
    );
    assert_eq!(
        calls.on_frame(first, answer(3, 3)),
        Ok(Some(("a", Ok(body(3)))))
    );
    assert_eq!(calls.on_frame(first, answer(3, 3)), Ok(None));
    assert_eq!(calls.pending(), 0);
}

#[test]
fn an_answer_in_parts_is_assembled() {
    let mut calls = calls();
    let call = submit(&mut calls, "a", 1);
    sent(&mut calls);
    let part = |range| {
        Content::Part(Part {
            body: body(100_000).slice(range),
        })
    };
    assert_eq!(calls.on_frame(call, answer(100_000, 60_000)), Ok(None));
    assert_eq!(calls.on_frame(call, part(60_000..80_000)), Ok(None));
    assert_eq!(
        calls.on_frame(call, part(80_000..100_000)),
        Ok(Some(("a", Ok(body(100_000)))))
    );
}

#[test]
fn a_failure_is_a_refusal_with_its_detail() {
    let mut calls = calls();
    let call = submit(&mut calls, "a", 1);
    sent(&mut calls);
    let failure = PeerFailure {
        class: ErrorClass::Redirected,
        code: 3,
        text: "there".to_owned(),
        detail: body(2),
    };
    let content = Content::Response(Response {
        failure: Some(failure.to_wire()),
        length: 2,
        body: body(2),
    });
    assert_eq!(
        calls.on_frame(call, content),
        Ok(Some(("a", Err(PeerError::Refused(failure)))))
    );
}

#[test]
fn the_outcome_is_unknown_when_the_answer_is_too_large() {
    let mut calls = CallTable::new(LaneLimits {
        max_body: 10,
        ..limits()
    });
    let call = submit(&mut calls, "a", 1);
    sent(&mut calls);
    let Ok(Some(("a", Err(PeerError::Lost(_))))) = calls.on_frame(call, answer(11, 5)) else {
        panic!("not lost")
    };
    assert_eq!(
        calls.on_frame(call, Content::Part(Part { body: body(6) })),
        Ok(None)
    );
}

#[test]
fn a_call_is_unsent_until_its_first_byte_goes_to_the_stream() {
    let mut calls = calls();
    submit(&mut calls, "sent", 10);
    submit(&mut calls, "large, begun", 200_000);
    calls.next_batch().unwrap();
    submit(&mut calls, "small", 10);
    submit(&mut calls, "large", 200_000);
    let mut ended = calls.end();
    ended.sort_by_key(|(who, _)| *who);
    assert_eq!(
        ended,
        [
            ("large", CallProgress::Unsent),
            ("large, begun", CallProgress::Sent),
            ("sent", CallProgress::Sent),
            ("small", CallProgress::Unsent),
        ]
    );
    assert_eq!(calls.next_batch(), None);
    assert!(calls.has_sent_all());
    assert_eq!(
        calls.submit(KIND, 1, &mut Bytes::new(), "late"),
        Err(CallSubmitError::Closed)
    );
}

#[test]
fn a_call_is_taken_back_when_its_caller_leaves_before_it_is_sent() {
    let mut calls = calls();
    let (first, second) = (
        submit(&mut calls, "a", 10),
        submit(&mut calls, "b", 200_000),
    );
    assert_eq!(calls.cancel(first), Some(CallProgress::Unsent));
    assert_eq!(calls.cancel(second), Some(CallProgress::Unsent));
    assert_eq!(sent(&mut calls), []);
    assert_eq!(calls.pending(), 0);
}

#[test]
fn the_peer_gets_a_cancel_when_the_caller_leaves_after_sending() {
    let mut calls = calls();
    let call = submit(&mut calls, "a", 200_000);
    calls.next_batch().unwrap();
    assert_eq!(calls.cancel(call), Some(CallProgress::Sent));
    assert_eq!(
        sent(&mut calls),
        [Frame {
            call,
            content: Some(Content::Cancel(Cancel {}))
        }]
    );
    assert_eq!(calls.cancel(call), None);
    assert_eq!(calls.on_frame(call, answer(1, 1)), Ok(None));
}

#[test]
fn no_cancel_is_sent_after_the_answer() {
    let mut calls = calls();
    let call = submit(&mut calls, "a", 1);
    sent(&mut calls);
    assert!(calls.on_frame(call, answer(1, 1)).unwrap().is_some());
    assert_eq!(calls.cancel(call), None);
    assert_eq!(sent(&mut calls), []);
}

#[test]
fn the_error_names_the_limit_that_is_reached() {
    let few = |change: fn(&mut LaneLimits)| {
        let mut limits = limits();
        change(&mut limits);
        let mut calls: Named = CallTable::new(limits);
        submit(&mut calls, "a", 100);
        submit(&mut calls, "b", 100);
        calls.submit(KIND, 1, &mut body(1), "c").map(|_| ())
    };
    assert_eq!(
        few(|limits| limits.queued_calls = 2),
        Err(CallSubmitError::Full("calls in the queue"))
    );
    assert_eq!(
        few(|limits| limits.queued_bytes = 200),
        Err(CallSubmitError::Full("bytes in the queue"))
    );
    assert_eq!(
        few(|limits| limits.pending_calls = 2),
        Err(CallSubmitError::Full("calls in flight"))
    );
    assert_eq!(few(|limits| limits.queued_bytes = 201), Ok(()));
}

#[test]
fn a_sent_call_counts_as_in_flight_but_not_as_queued() {
    let mut calls = CallTable::new(LaneLimits {
        queued_calls: 1,
        pending_calls: 2,
        ..limits()
    });
    submit(&mut calls, "a", 1);
    assert!(calls.submit(KIND, 1, &mut body(1), "b").is_err());
    sent(&mut calls);
    submit(&mut calls, "b", 1);
    sent(&mut calls);
    assert_eq!(
        calls.submit(KIND, 1, &mut body(1), "c"),
        Err(CallSubmitError::Full("calls in flight"))
    );
}

#[test]
fn an_empty_queue_takes_one_body_of_any_size() {
    let mut calls = CallTable::new(LaneLimits {
        queued_bytes: 10,
        ..limits()
    });
    submit(&mut calls, "a", 1_000);
    assert_eq!(
        calls.submit(KIND, 1, &mut body(1), "b"),
        Err(CallSubmitError::Full("bytes in the queue"))
    );
}

#[test]
fn a_retired_link_takes_no_new_calls_and_completes_those_it_has() {
    let mut calls = calls();
    let call = submit(&mut calls, "a", 1);
    calls.retire();
    assert_eq!(
        calls.submit(KIND, 1, &mut body(1), "b"),
        Err(CallSubmitError::Closed)
    );
    assert!(!calls.has_sent_all());
    assert_eq!(sent(&mut calls).len(), 1);
    assert!(calls.has_sent_all());
    assert_eq!(
        calls.on_frame(call, answer(1, 1)),
        Ok(Some(("a", Ok(body(1)))))
    );
}

#[test]
fn frames_that_only_this_side_sends_are_violations() {
    for content in [
        Content::Ping(Ping { number: 1 }),
        Content::Cancel(Cancel {}),
        Content::Request(callboard_proto::peer::Request::default()),
        Content::Hello(callboard_proto::peer::Hello::default()),
    ] {
        assert!(calls().on_frame(1, content.clone()).is_err(), "{content:?}");
    }
}

#[test]
fn an_answer_to_a_call_that_was_not_sent_is_a_violation() {
    let mut calls = calls();
    let call = submit(&mut calls, "a", 1);
    assert!(calls.on_frame(call, answer(1, 1)).is_err());
    assert_eq!(calls.end(), [("a", CallProgress::Unsent)]);
}
