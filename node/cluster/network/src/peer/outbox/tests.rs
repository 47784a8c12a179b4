//! Which frames share a message, and which calls can still be taken back.

use std::collections::BTreeMap;

use callboard_proto::peer::Cancel;
use proptest::prelude::*;
use prost::Message as _;

use super::*;

const SMALL: FrameHead = FrameHead::Response;

fn body(length: usize) -> Bytes {
    Bytes::from(vec![7; length])
}

fn cancel(call: u64) -> Frame {
    Frame {
        call,
        content: Some(Content::Cancel(Cancel {})),
    }
}

/// Calls of a message's frames, in order.
fn calls(batch: Option<Frames>) -> Vec<u64> {
    batch
        .map(|batch| batch.frames.iter().map(|frame| frame.call).collect())
        .unwrap_or_default()
}

#[test]
fn the_writer_lets_other_tasks_run_once_before_each_burst_of_calls() {
    let (mut outbox, cx) = (
        FrameOutbox::default(),
        &mut Context::from_waker(std::task::Waker::noop()),
    );
    for burst in [1, 3] {
        assert!(outbox.poll_gathered(cx).is_ready(), "no call waits");
        outbox.push(burst, SMALL, body(1));
        assert!(outbox.poll_gathered(cx).is_pending());
        outbox.push(burst + 1, SMALL, body(1));
        assert!(outbox.poll_gathered(cx).is_ready());
        assert_eq!(calls(outbox.next_batch()), [burst, burst + 1]);
    }
}

#[test]
fn all_waiting_frames_go_into_one_message_in_order() {
    let mut outbox = FrameOutbox::default();
    for call in 1..=100 {
        outbox.push(call, SMALL, body(100));
    }
    outbox.push_control(cancel(900));
    assert_eq!((outbox.calls(), outbox.bytes()), (100, 10_000));
    assert_eq!(
        calls(outbox.next_batch()),
        std::iter::once(900).chain(1..=100).collect::<Vec<_>>()
    );
    assert!(outbox.is_empty());
    assert_eq!(outbox.bytes(), 0);
    assert_eq!(outbox.next_batch(), None);
}

#[test]
fn parts_of_a_large_body_are_sent_between_small_bodies() {
    let mut outbox = FrameOutbox::default();
    outbox.push(1, SMALL, body(3 * MAX_PART_BYTES + 1));
    for call in 2..=5 {
        outbox.push(call, SMALL, body(10));
        assert_eq!(calls(outbox.next_batch()), [1, call]);
    }
    assert!(outbox.is_empty());
    assert_eq!(outbox.bytes(), 0);
}

#[test]
fn a_few_large_bodies_take_turns_and_further_ones_wait() {
    let mut outbox = FrameOutbox::default();
    for call in 1..=6 {
        outbox.push(call, SMALL, body(2 * MAX_PART_BYTES));
    }
    let order: Vec<_> = std::iter::from_fn(|| outbox.next_batch())
        .flat_map(|batch| calls(Some(batch)))
        .collect();
    assert_eq!(order, [1, 2, 3, 4, 1, 5, 2, 6, 3, 4, 5, 6]);
}

#[test]
fn small_bodies_do_not_delay_a_large_one() {
    let mut outbox = FrameOutbox::default();
    for call in 1..=10_000 {
        outbox.push(call, SMALL, body(100));
    }
    outbox.push(10_001, SMALL, body(2 * MAX_PART_BYTES));
    assert_eq!(calls(outbox.next_batch()).first(), Some(&10_001));
    assert_eq!(calls(outbox.next_batch()).first(), Some(&10_001));
    assert!(outbox.calls() > 9_000);
}

#[test]
fn an_unsent_call_can_be_taken_back() {
    let mut outbox = FrameOutbox::default();
    for call in 1..=4 {
        outbox.push(call, SMALL, body(100));
    }
    outbox.push(5, SMALL, body(MAX_PART_BYTES + 1));
    outbox.push(6, SMALL, body(MAX_PART_BYTES + 1));
    assert!(outbox.is_unsent(2) && outbox.is_unsent(6) && !outbox.is_unsent(7));
    assert!(outbox.withdraw(2) && !outbox.withdraw(2));
    assert!(outbox.withdraw(6) && !outbox.withdraw(6));
    assert_eq!(
        (outbox.calls(), outbox.bytes()),
        (4, 300 + MAX_PART_BYTES + 1)
    );
    assert_eq!(calls(outbox.next_batch()), [5, 1, 3, 4]);
    for call in 1..=6 {
        assert!(!outbox.is_unsent(call) && !outbox.withdraw(call), "{call}");
    }
    assert_eq!((outbox.calls(), outbox.bytes()), (1, 1));
    outbox.drop_remainder(5);
    outbox.drop_remainder(5);
    assert_eq!(
        (outbox.calls(), outbox.bytes(), outbox.next_batch()),
        (0, 0, None)
    );
}

#[test]
fn entries_of_calls_that_were_taken_back_are_removed() {
    let mut outbox = FrameOutbox::default();
    for call in 1..=100_000 {
        outbox.push(call, SMALL, body(1));
        assert!(outbox.withdraw(call));
    }
    assert!(
        outbox.small.len() <= SWEEP_THRESHOLD + 1,
        "{}",
        outbox.small.len()
    );
    outbox.push(100_001, SMALL, body(1));
    assert_eq!(calls(outbox.next_batch()), [100_001]);
    assert!(outbox.is_empty());
}

#[test]
fn waiting_control_frames_are_limited() {
    let mut outbox = FrameOutbox::default();
    for call in 0..10 * MAX_CONTROL_FRAMES as u64 {
        outbox.push_control(cancel(call));
    }
    assert_eq!(outbox.control.len(), MAX_CONTROL_FRAMES);
}

#[test]
fn the_detail_of_a_failure_is_sent_as_the_body() {
    let mut outbox = FrameOutbox::default();
    let failure = Failure {
        class: 3,
        code: 7,
        text: "busy".to_owned(),
    };
    outbox.push(1, FrameHead::Failure(failure.clone()), body(2));
    let response = Response {
        failure: Some(failure),
        length: 2,
        body: body(2),
    };
    let frames = vec![Frame {
        call: 1,
        content: Some(Content::Response(response)),
    }];
    assert_eq!(outbox.next_batch(), Some(Frames { frames }));
}

/// An operation on the outbox.
#[derive(Debug, Clone)]
enum OutboxStep {
    Push(usize),
    Control,
    TakeBack(u64),
    DropRest(u64),
    Send,
}

fn step() -> impl Strategy<Value = OutboxStep> {
    prop_oneof![
        4 => (0..=2_000_usize).prop_map(OutboxStep::Push),
        2 => (0..=5 * MAX_PART_BYTES).prop_map(OutboxStep::Push),
        1 => Just(OutboxStep::Control),
        2 => (1..40_u64).prop_map(OutboxStep::TakeBack),
        1 => (1..40_u64).prop_map(OutboxStep::DropRest),
        2 => Just(OutboxStep::Send),
    ]
}

proptest! {
    /// Compares the outbox with a simple model: the number of bytes that are still to be sent, by
    /// call.
    #[test]
    fn no_byte_is_lost_or_sent_twice_and_no_message_is_too_long(steps in prop::collection::vec(step(), 1..200)) {
        let mut outbox = FrameOutbox::default();
        let (mut unsent, mut rest) = (BTreeMap::<u64, usize>::new(), BTreeMap::<u64, usize>::new());
        let mut last = 0;
        for step in steps.into_iter().chain(std::iter::repeat_n(OutboxStep::Send, 1_000)) {
            match step {
                OutboxStep::Push(length) => {
                    last += 1;
                    outbox.push(last, FrameHead::Failure(Failure { text: "x".repeat(1_000), ..Failure::default() }), body(length));
                    unsent.insert(last, length);
                }
                OutboxStep::Control => outbox.push_control(cancel(0)),
                OutboxStep::TakeBack(call) => prop_assert_eq!(outbox.withdraw(call), unsent.remove(&call).is_some()),
                OutboxStep::DropRest(call) => {
                    outbox.drop_remainder(call);
                    rest.remove(&call);
                }
                OutboxStep::Send => {
                    let Some(batch) = outbox.next_batch() else {
                        prop_assert!(unsent.is_empty() && rest.is_empty());
                        continue;
                    };
                    prop_assert!(batch.encoded_len() <= MAX_MESSAGE);
                    for frame in batch.frames {
                        let sent = body_length(&frame);
                        match frame.content {
                            Some(Content::Response(response)) => {
                                let length = unsent.remove(&frame.call);
                                prop_assert_eq!(Some(response.length as usize), length);
                                if sent < response.length as usize {
                                    rest.insert(frame.call, response.length as usize - sent);
                                }
                            }
                            Some(Content::Part(_)) => {
                                let left = rest.get_mut(&frame.call).expect("a body under way");
                                prop_assert!(sent > 0 && sent <= *left);
                                *left -= sent;
                                if *left == 0 {
                                    rest.remove(&frame.call);
                                }
                            }
                            _ => prop_assert!(matches!(frame.content, Some(Content::Cancel(_)))),
                        }
                    }
                    prop_assert!(rest.len() <= MAX_BODIES_IN_FLIGHT);
                }
            }
            prop_assert_eq!(outbox.bytes(), unsent.values().sum::<usize>() + rest.values().sum::<usize>());
            prop_assert_eq!(outbox.calls(), unsent.len() + rest.len());
            for call in 1..=last {
                prop_assert_eq!(outbox.is_unsent(call), unsent.contains_key(&call));
            }
        }
        prop_assert!(outbox.is_empty());
    }
}
