//! Turns that handle an event, and events that a turn publishes.

use callboard_actors_core::handlers::WriteOrigin;
use callboard_base::clock;
use callboard_machine::partition::topic::{
    BacklogLimit, BacklogOverflow, EventRecord, TopicOp, TopicRejection,
};
use callboard_machine::partition::{ActorOp, CommandRejection};
use callboard_types::{ShardKey, TopicKey};

use super::Error;
use super::stage_test::{Call, PendingAppRequest, Stage, cat, upsert, with_timeout};
use crate::problems::EVENTS_REPEATED;
use crate::protocol::{ActorRequest, EventMark, WriteAuthor};

fn shard(topic: &str) -> ShardKey {
    TopicKey::new("default", "pubsub", topic).shard(0)
}

fn event(stage: &Stage, position: u64) -> Call {
    stage.turn(
        "felix",
        Some(EventMark {
            shard: shard("meals"),
            group: "cats".to_owned(),
            position,
            revision: 1,
        }),
    )
}

/// The highest position that is on disk for felix.
fn seen(stage: &Stage) -> Option<u64> {
    stage
        .replica
        .reader()
        .last_seen_stamp(&cat("felix"), &shard("meals"), "cats")
        .expect("the store is read")
        .map(|stamp| stamp.position)
}

/// A write of the activation of felix whose turn runs.
pub(super) async fn write(stage: &Stage, op: ActorOp) -> Result<(), Error> {
    let token = {
        let table = stage.owner.scheduler.table();
        let activation = table
            .owner
            .mailboxes
            .running()
            .next()
            .expect("a turn runs")
            .activation;
        table.owner.mailboxes.token(activation)
    };
    let author = Some(WriteAuthor {
        token,
        number: None,
        origin: WriteOrigin::Unknown,
    });
    let request = ActorRequest::Commit {
        author,
        ops: vec![op],
        now: clock::wall(),
    };
    with_timeout(stage.owner.requests.handle(&cat("felix"), &request))
        .await
        .map(drop)
}

/// Publishes into a shard that has capacity for two events.
fn publish(data: &'static str) -> ActorOp {
    let events = vec![EventRecord {
        data: data.into(),
        ..EventRecord::default()
    }];
    let limit = BacklogLimit {
        events: 2,
        bytes: u64::MAX,
        overflow: BacklogOverflow::Refuse,
    };
    ActorOp::Topic {
        shard: shard("purrs"),
        op: TopicOp::Publish { events, limit },
    }
}

fn published(stage: &Stage) -> Vec<bytes::Bytes> {
    let events = stage
        .replica
        .reader()
        .events(&shard("purrs"), 0, 10)
        .expect("the store is read");
    events.into_iter().map(|stored| stored.event.data).collect()
}

/// The running turn of event 3, which has written fish and published a purr.
async fn in_event() -> (Stage, Call, PendingAppRequest) {
    let mut stage = Stage::open().await;
    let mut call = event(&stage, 3);
    let asked = stage.next_app_request(&mut call).await;
    for op in [upsert("food", "fish"), publish("purr")] {
        write(&stage, op).await.expect("it is held");
    }
    assert!(
        stage.stored("felix", "food").is_none()
            && published(&stage).is_empty()
            && seen(&stage).is_none()
    );
    (stage, call, asked)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_commits_with_its_turn_and_gets_no_second_turn() {
    let (mut stage, mut call, asked) = in_event().await;
    stage.memory.hold_commits();
    asked.respond();
    stage.assert_blocked(&mut call).await;
    // The mark is only in the gate. The repeat must not be acknowledged before the first turn is on
    // disk.
    let mut repeat = event(&stage, 3);
    stage.assert_blocked(&mut repeat).await;
    stage.memory.release_commits();
    for call in [call, repeat] {
        assert_eq!(
            stage
                .complete_without_app(call)
                .await
                .expect("an answer")
                .status(),
            200
        );
    }
    assert!(stage.stored("felix", "food").is_some());
    assert_eq!(published(&stage), ["purr"]);
    assert_eq!(seen(&stage), Some(3));
    for position in [3, 2] {
        let repeat = event(&stage, position);
        assert_eq!(
            stage
                .complete_without_app(repeat)
                .await
                .expect("an answer")
                .status(),
            200
        );
    }
    let mut next = event(&stage, 4);
    stage.next_app_request(&mut next).await.respond();
    with_timeout(next).await.expect("an answer");
    assert_eq!(seen(&stage), Some(4));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_event_leaves_nothing_and_runs_again_in_another_instance() {
    let (mut stage, call, asked) = in_event().await;
    asked.respond_with(500);
    assert_eq!(with_timeout(call).await.expect("an answer").status(), 500);
    assert_eq!(
        stage.respond_until_idle().await,
        ["DELETE /actors/Cat/felix"]
    );
    // This attempt saves nothing, but its instance may have changes in memory.
    let mut again = event(&stage, 3);
    stage.next_app_request(&mut again).await.respond_with(500);
    assert_eq!(with_timeout(again).await.expect("an answer").status(), 500);
    assert_eq!(
        stage.respond_until_idle().await,
        ["DELETE /actors/Cat/felix"]
    );
    assert!(
        stage.stored("felix", "food").is_none()
            && published(&stage).is_empty()
            && seen(&stage).is_none()
    );
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordinary_turn_waits_for_the_commit_of_an_event_and_then_writes_at_once() {
    let (mut stage, mut call, asked) = in_event().await;
    stage.memory.hold_commits();
    asked.respond();
    stage.assert_blocked(&mut call).await;
    let mut ordinary = stage.call("felix");
    stage.assert_blocked(&mut ordinary).await;
    stage.memory.release_commits();
    with_timeout(call).await.expect("an answer");
    let asked = stage.next_app_request(&mut ordinary).await;
    write(&stage, upsert("mood", "good"))
        .await
        .expect("it is written");
    assert!(stage.stored("felix", "mood").is_some());
    asked.respond();
    with_timeout(ordinary).await.expect("an answer");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_backlog_refuses_a_publish_of_a_turn_but_never_fails_its_commit() {
    let (mut stage, call, asked) = in_event().await;
    for data in ["hiss", "mew"] {
        write(&stage, publish(data))
            .await
            .expect("the shard has room now");
    }
    asked.respond();
    with_timeout(call).await.expect("an answer");
    assert_eq!(published(&stage), ["purr", "hiss", "mew"]);

    let mut next = event(&stage, 4);
    let asked = stage.next_app_request(&mut next).await;
    let refused = write(&stage, publish("yowl")).await;
    let is_full = matches!(
        refused,
        Err(Error::Rejected(CommandRejection::Topic(
            TopicRejection::BacklogFull { .. }
        )))
    );
    assert!(is_full, "{refused:?}");
    asked.respond();
    with_timeout(next).await.expect("an answer");
    assert_eq!((published(&stage).len(), seen(&stage)), (3, Some(4)));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_that_comes_again_under_another_group_or_expression_is_a_problem() {
    for (name, is_listed) in [("dogs\0a", true), ("cats\0b", true), ("dogs\0b", false)] {
        let mut stage = Stage::open().await;
        for name in ["cats\0a", name] {
            let mark = EventMark {
                shard: shard("meals"),
                group: name.to_owned(),
                position: 3,
                revision: 1,
            };
            let mut call = stage.turn("felix", Some(mark));
            stage.next_app_request(&mut call).await.respond();
            with_timeout(call).await.expect("an answer");
        }
        let problems = stage.context.tasks.problems().list();
        assert_eq!(
            problems.iter().any(|one| one.kind == EVENTS_REPEATED),
            is_listed,
            "{name:?}"
        );
        stage.end().await;
    }
}
