//! Which stream gets an item, and to which item a response belongs.

use std::net::SocketAddr;

use callboard_proto::taskhub::{ActivityResponse, GetWorkItemsRequest};
use callboard_types::{NodeId, Timestamp};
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

fn token(id: &WorkId, nonce: u64) -> String {
    id.token(&id.masked_key(), NodeId(7), nonce)
}

fn demand(id: &WorkId) -> WorkDemand {
    WorkDemand {
        id: id.clone(),
        name: "pay".into(),
        since: Timestamp(0),
        stream: None,
        excluded_streams: Vec::new(),
        losses: 0,
    }
}

/// The nonce of the token is the number of the stream.
fn give_at(table: &mut WorkTable<()>, demand: WorkDemand, now: Instant) -> Option<u64> {
    let stream = table.choose(&demand, 1..9, now)?;
    let token = token(&demand.id, stream);
    table.hand_out(stream, demand, token, (), now);
    Some(stream)
}

fn give(table: &mut WorkTable<()>, id: &WorkId) -> Option<u64> {
    give_at(table, demand(id), second(0))
}

#[test]
fn a_result_without_a_token_fits_no_task_of_another_execution_or_app() {
    let month_1 = work("shop", "a", Some(0));
    for other in [work("bank", "a", Some(0)), work("shop", "b", Some(0))] {
        // The node has restarted, so it knows nothing of the first task.
        let mut table = table("", &[1]);
        assert_eq!(give(&mut table, &other), Some(1));
        let mut respond =
            |id: &WorkId| table.match_response(id.masked_key(), "", client(1), second(0));
        assert_eq!(respond(&month_1), Ignored);
        assert_eq!(respond(&other), Open(other.clone(), 1, ()));
    }
}

#[test]
fn a_connection_without_tokens_never_has_two_turns_that_its_answers_would_confuse() {
    let first = work("shop", "a", None);
    for other in [work("bank", "a", None), work("shop", "b", None)] {
        let mut table = table("", &[1, 1, 2]);
        assert_eq!(give(&mut table, &first), Some(1));
        assert_eq!(give(&mut table, &other), Some(3));
        assert_eq!(give(&mut table, &work("shop", "c", None)), None);
        assert_eq!(
            table.match_response(first.masked_key(), "", client(2), second(0)),
            Open(other, 3, ())
        );
        assert_eq!(
            table.match_response(first.masked_key(), "", client(7), second(0)),
            Open(first.clone(), 1, ())
        );
        assert_eq!(
            table.match_response(first.masked_key(), "", client(1), second(0)),
            Ignored
        );
    }
}

#[test]
fn a_worker_that_has_returned_a_token_gets_such_turns_side_by_side() {
    let mut table = table("", &[1]);
    let [proof, first, other] = ["a", "b", "c"].map(|events| work("shop", events, None));
    give(&mut table, &proof);
    table.match_response(proof.masked_key(), &token(&proof, 1), client(1), second(0));
    assert_eq!(
        [give(&mut table, &first), give(&mut table, &other)],
        [Some(1); 2]
    );
    assert_eq!(
        table.match_response(other.masked_key(), &token(&other, 1), client(1), second(0)),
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
        table.match_response(slow.masked_key(), "", client(1), second(0)),
        Open(slow.clone(), 1, ())
    );
    assert_eq!(give(&mut table, &next), None);
    assert_eq!(
        table.match_response(slow.masked_key(), "", client(1), second(0)),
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
fn the_token_of_an_earlier_dispatch_counts_and_leaves_the_current_one_open() {
    let mut table = table("", &[1, 2]);
    let id = work("sh:op", "a:b", Some(3));
    assert_eq!(
        table.match_response(id.masked_key(), &token(&id, 9), None, second(0)),
        Late(id.clone())
    );
    give(&mut table, &id);
    table.close(1, second(0));
    give(&mut table, &id);
    assert_eq!(token_issuer(&token(&id, 1)), Some(NodeId(7)));
    for (token, expected) in [
        (token(&id, 1), Late(id.clone())),
        ("nonsense".to_owned(), Ignored),
    ] {
        assert_eq!(
            table.match_response(id.masked_key(), &token, client(2), second(0)),
            expected
        );
    }
    assert!(
        table.expire(second(1_000_000)).is_empty(),
        "an activity has no timeout"
    );
    assert_eq!(
        table.match_response(id.masked_key(), &token(&id, 2), client(2), second(0)),
        Open(id, 2, ())
    );
}

#[test]
fn activities_leave_room_for_turns_and_never_overflow_the_queue_of_javascript() {
    for (user_agent, expected) in [
        ("dapr-js-sdk/workflow grpc-node-js/1.14", [9, 40]),
        ("grpc-python/1.76", [12, 100]),
        ("grpc-go/1.80", [128, 100]),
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
    let task = id.masked_key().task.unwrap();
    give(&mut table, &id);
    give(&mut table, &work("shop", "a", Some(2)));
    assert_eq!(
        table.only_instance(task, client(1)).as_deref(),
        Some("order")
    );
    assert_eq!(table.only_instance(task, client(2)), None);
    id.key.instance = "other".into();
    give(&mut table, &id);
    assert_eq!(table.only_instance(task, client(1)), None);
}

/// Tries to begin the activity with this id and this many losses. Returns whether it has begun.
fn begins(table: &mut WorkTable<()>, task: i32, losses: u32, seconds: u64) -> bool {
    let demand = WorkDemand {
        losses,
        ..demand(&work("shop", "a", Some(task)))
    };
    let has_begun = give_at(table, demand.clone(), second(seconds)).is_some();
    if !has_begun {
        table.reserve(&demand, second(seconds));
    }
    has_begun
}

fn finish(table: &mut WorkTable<()>, task: i32, seconds: u64) {
    let key = work("shop", "a", Some(task)).masked_key();
    table.match_response(key, "", client(1), second(seconds));
}

#[test]
fn a_suspect_waits_for_the_running_activities_and_then_runs_alone() {
    let table = &mut table("", &[1]);
    assert!(begins(table, 0, 0, 0) && begins(table, 1, 1, 0));
    assert!(!begins(table, 2, 2, 1));
    assert!(
        !begins(table, 3, 0, 2),
        "the worker makes way for the suspect"
    );

    finish(table, 0, 3);
    finish(table, 1, 3);
    assert!(begins(table, 2, 2, 3));
    assert!(!begins(table, 3, 0, 10) && !begins(table, 4, 3, 10));

    finish(table, 2, 11);
    assert!(begins(table, 3, 0, 12));
}

#[test]
fn long_suspects_restart_together_unless_they_have_been_lost_once_more() {
    let table = &mut table("", &[1]);
    assert!(begins(table, 0, 2, 0));
    assert!(!begins(table, 1, 2, 29));
    assert!(begins(table, 1, 2, 30) && begins(table, 2, 2, 30));

    assert!(!begins(table, 3, 3, 59));
    assert!(begins(table, 3, 3, 60));
}

#[test]
fn names_take_turns_and_each_serves_its_oldest_item_that_a_stream_can_take() {
    let mut waiting = WaitingItems::default();
    for (name, since) in [("a", 3), ("a", 1), ("a", 0), ("a", 2), ("b", 9), ("b", 8)] {
        let demand = WorkDemand {
            name: name.into(),
            since: Timestamp(since),
            ..demand(&work("shop", "a", Some(0)))
        };
        waiting.push(demand, since);
    }

    let choose = |demand: &WorkDemand| (demand.since.0 != 0).then_some(1);
    let served = std::iter::from_fn(|| waiting.pop(WorkKind::Activity, choose));
    assert_eq!(
        Vec::from_iter(served.map(|(.., since)| since)),
        [1, 8, 2, 9, 3]
    );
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
