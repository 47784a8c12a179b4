//! Calls with an idempotency key.

use std::sync::Arc;

use bytes::Bytes;
use callboard_app::call::AppCall;
use callboard_base::clock;
use callboard_machine::limits::{MAX_IDEMPOTENCY_KEYS, MAX_KEPT_RESPONSE_BYTES};
use callboard_machine::partition::idempotency::{IdempotencyKey, KeyRefusal, USAGE_KEY};
use callboard_machine::partition::topic::TopicRow;
use callboard_machine::partition::{ActorOp, CommandRejection};
use callboard_types::{Timestamp, idempotency_storage_key};
use http::HeaderMap;

use super::Error;
use super::stage_test::{Call, Stage, cat, upsert, with_timeout};
use super::turn_events_test::write;
use crate::protocol::{ActorRequest, ActorTurn};

fn keyed(stage: &Stage, id: &str, fingerprint: &str) -> Call {
    let uri = "/actors/Cat/felix/method/stroke".parse().expect("a path");
    let mut turn = ActorTurn::call(
        cat("felix"),
        AppCall {
            uri,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        },
        None,
    );
    let key = IdempotencyKey {
        id: id.to_owned(),
        fingerprint: fingerprint.to_owned(),
        window_micros: 3_600_000_000,
    };
    turn.key = Some(Box::new(key));
    let turns = stage.owner.maintenance.reminders.turns.clone();
    Box::pin(async move { turns.run(Arc::new(turn)).await })
}

/// The status or the refusal of a call that must not reach the app.
async fn unasked(stage: &mut Stage, id: &str, fingerprint: &str) -> Result<u16, KeyRefusal> {
    let call = keyed(stage, id, fingerprint);
    match stage.complete_without_app(call).await {
        Ok(response) => Ok(response.status().as_u16()),
        Err(Error::Rejected(CommandRejection::Key(refusal))) => Err(refusal),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repetition_gets_the_first_answer_only_when_that_is_durable_with_its_writes() {
    let mut stage = Stage::open().await;
    let mut call = keyed(&stage, "a", "x");
    let asked = stage.next_app_request(&mut call).await;
    write(&stage, upsert("food", "fish"))
        .await
        .expect("it is held");
    assert!(stage.stored("felix", "food").is_none());
    stage.memory.hold_commits();
    asked.respond_with(201);
    stage.assert_blocked(&mut call).await;
    let mut repeat = keyed(&stage, "a", "x");
    stage.assert_blocked(&mut repeat).await;
    let mut other = keyed(&stage, "a", "y");
    stage.assert_blocked(&mut other).await;
    stage.memory.release_commits();
    stage
        .complete_without_app(other)
        .await
        .expect_err("the key is in use");
    for call in [call, repeat] {
        assert_eq!(
            stage
                .complete_without_app(call)
                .await
                .expect("an answer")
                .status(),
            201
        );
    }
    assert!(stage.stored("felix", "food").is_some());
    assert_eq!(unasked(&mut stage, "a", "y").await, Err(KeyRefusal::Reused));
    assert_eq!(unasked(&mut stage, "a", "x").await, Ok(201));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_call_leaves_its_key_free_and_runs_again_in_another_instance() {
    let mut stage = Stage::open().await;
    for _attempt in 0..2 {
        let mut call = keyed(&stage, "a", "x");
        stage.next_app_request(&mut call).await.respond_with(500);
        assert_eq!(with_timeout(call).await.expect("an answer").status(), 500);
        assert_eq!(
            stage.respond_until_idle().await,
            ["DELETE /actors/Cat/felix"]
        );
    }
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_at_its_limit_refuses_further_keys_and_answers_the_kept_ones() {
    let mut stage = Stage::open().await;
    let mut call = keyed(&stage, "a", "x");
    stage.next_app_request(&mut call).await.respond();
    with_timeout(call).await.expect("an answer");
    for usage in [(MAX_IDEMPOTENCY_KEYS, 0), (1, MAX_KEPT_RESPONSE_BYTES)] {
        let value = vec![(Timestamp::from_micros(i64::MAX), usage)].to_row();
        let ops = vec![ActorOp::Upsert {
            key: USAGE_KEY.to_owned(),
            value,
            expires_at: None,
        }];
        let fill = ActorRequest::Commit {
            author: None,
            ops,
            now: clock::wall(),
        };
        with_timeout(
            stage
                .owner
                .requests
                .handle(&idempotency_storage_key(&cat("felix")), &fill),
        )
        .await
        .expect("it is written");
        assert_eq!(unasked(&mut stage, "b", "x").await, Err(KeyRefusal::Full));
        assert_eq!(unasked(&mut stage, "a", "x").await, Ok(200));
    }
    stage.end().await;
}
