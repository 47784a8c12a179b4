//! Which stream gets an item, and to which item a response belongs.

use std::net::SocketAddr;

use callboard_proto::taskhub::{ActivityResponse, GetWorkItemsRequest};
use callboard_util::Instant;
use proptest::prelude::*;
use prost::Message;

use super::ResponseMatch::{Ignored, Late, Open};
use super::*;

fn second(seconds: u64) -> Instant {
    Instant(seconds * 1_000_000)
}

fn client(port: u16) -> Option<SocketAddr> {
    Some(([127, 0, 0, 1], port).into())
}

/// Streams 1, 2 and so on, over the connections with these ports.
fn table(user_agent: &str, ports: &[u16]) -> WorkTable<()> {
    let mut table = WorkTable::default();
    for (stream, port) in (1..).zip(ports) {
        table.open(
            stream,
            WorkerTraits::new(&GetWorkItemsRequest::default(), user_agent, client(*port)),
        );
    }
    table
}

fn work(app: &str, execution: &str, task: Option<i32>) -> WorkId {
    WorkId {
        key: ResponseKey {
            task,
            instance: "order".into(),
        },
        app: app.into(),
        execution: execution.into(),
    }
}

/// The nonce of the token is the number of the stream.
fn give(table: &mut WorkTable<()>, id: &WorkId) -> Option<u64> {
    let stream = table.choose(id, 1..9)?;
    table.hand_out(stream, id.clone(), id.token(stream), (), second(0));
    Some(stream)
}

#[test]
fn a_connection_without_tokens_never_has_two_tasks_that_its_answers_would_confuse() {
    let first = work("shop", "a", Some(0));
    for other in [work("bank", "a", Some(0)), work("shop", "b", Some(0))] {
        let mut table = table("", &[1, 1, 2]);
        assert_eq!(give(&mut table, &first), Some(1));
        assert_eq!(give(&mut table, &other), Some(3));
        assert_eq!(give(&mut table, &work("shop", "c", Some(0))), None);
        assert_eq!(
            table.match_response(first.key.clone(), "", client(2)),
            Open(other, 3, ())
        );
        assert_eq!(
            table.match_response(first.key.clone(), "", client(7)),
            Open(first.clone(), 1, ())
        );
        assert_eq!(
            table.match_response(first.key.clone(), "", client(1)),
            Ignored
        );
    }
}

#[test]
fn a_worker_that_has_returned_a_token_gets_such_tasks_side_by_side() {
    let mut table = table("", &[1]);
    let [proof, first, other] = ["a", "b", "c"].map(|execution| work("shop", execution, Some(0)));
    give(&mut table, &proof);
    table.match_response(proof.key.clone(), &proof.token(1), client(1));
    assert_eq!(
        [give(&mut table, &first), give(&mut table, &other)],
        [Some(1); 2]
    );
    assert_eq!(
        table.match_response(other.key.clone(), &other.token(1), client(1)),
        Open(other, 1, ())
    );
}

#[test]
fn the_late_answer_to_a_turn_is_not_taken_for_the_next_turn() {
    let mut table = table("", &[1]);
    let [slow, next] = ["a", "b"].map(|events| work("shop", events, None));
    give(&mut table, &slow);
    assert_eq!(
        [
            table.expire(second(59)).len(),
            table.expire(second(60)).len()
        ],
        [0, 1]
    );
    assert!(table.is_idle());
    assert_eq!(give(&mut table, &slow), Some(1));
    assert_eq!(
        table.match_response(slow.key.clone(), "", client(1)),
        Open(slow.clone(), 1, ())
    );
    assert_eq!(give(&mut table, &next), None);
    assert_eq!(
        table.match_response(slow.key.clone(), "", client(1)),
        Late(slow)
    );
    assert_eq!(give(&mut table, &next), Some(1));
}

#[test]
fn an_answer_that_never_comes_holds_nothing_up_for_ever() {
    let mut table = table("", &[1, 1]);
    let [lost, next] = ["a", "b"].map(|events| work("shop", events, None));
    give(&mut table, &lost);
    assert_eq!(table.close(1, second(0)).len(), 1);
    assert_eq!(give(&mut table, &next), None);
    table.expire(second(2));
    assert_eq!(give(&mut table, &next), Some(2));
}

#[test]
fn another_token_leaves_a_dispatch_open_and_counts_only_if_there_is_none() {
    let mut table = table("", &[1, 2]);
    let id = work("sh:op", "a:b", Some(3));
    assert_eq!(
        table.match_response(id.key.clone(), &id.token(9), None),
        Late(id.clone())
    );
    give(&mut table, &id);
    table.close(1, second(0));
    give(&mut table, &id);
    for token in [id.token(1), "nonsense".to_owned()] {
        assert_eq!(
            table.match_response(id.key.clone(), &token, client(2)),
            Ignored
        );
    }
    assert!(
        table.expire(second(1_000_000)).is_empty(),
        "an activity has no timeout"
    );
    assert_eq!(
        table.match_response(id.key.clone(), &id.token(2), client(2)),
        Open(id, 2, ())
    );
}

#[test]
fn activities_leave_room_for_turns_and_never_overflow_the_queue_of_javascript() {
    for (user_agent, expected) in [
        ("dapr-js-sdk/workflow grpc-node-js/1.14", [9, 40]),
        ("grpc-go/1.80", [200, 100]),
    ] {
        let mut table = table(user_agent, &[1]);
        let activities = (0..200)
            .filter_map(|task| give(&mut table, &work("shop", "a", Some(task))))
            .count();
        let turns = (0..200)
            .filter_map(|_| give(&mut table, &work("shop", "a", None)))
            .count();
        assert_eq!([activities, turns], expected);
    }
}

#[test]
fn a_failure_without_an_instance_is_matched_only_if_there_is_no_doubt() {
    let mut table = table("", &[1]);
    let mut id = work("shop", "a", Some(1));
    give(&mut table, &id);
    give(&mut table, &work("shop", "a", Some(2)));
    assert_eq!(table.only_instance(1, client(1)).as_deref(), Some("order"));
    assert_eq!(table.only_instance(1, client(2)), None);
    id.key.instance = "other".into();
    give(&mut table, &id);
    assert_eq!(table.only_instance(1, client(1)), None);
}

proptest! {
    #[test]
    fn the_head_of_an_answer_names_its_task(instance in ".{1,20}", task_id in -1..3) {
        let result = Some("x".repeat(500));
        let response = ActivityResponse { instance_id: instance.clone(), task_id, result, ..Default::default() };
        let key = ResponseKey::from_head(WorkKind::Activity, &response.encode_to_vec()[..128]);
        prop_assert_eq!(key, Some(ResponseKey { task: Some(task_id), instance }));
    }
}
