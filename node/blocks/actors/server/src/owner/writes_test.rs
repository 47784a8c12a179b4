//! Writes of an actor: which ones the owner proposes, and what waits for their outcome.

use std::time::Duration;

use callboard_actors_core::handlers::WriteOrigin;
use callboard_base::clock;
use callboard_machine::partition::ActorOp;
use callboard_types::{Activation, Epoch, FencingToken, WriteNumber};

use super::Error;
use super::stage_test::{Stage, cat, upsert, with_timeout};
use super::writes::StateWrite;
use crate::protocol::{ActorRequest, WriteAuthor};

/// A write of the cat felix, with or without an activation as its author.
fn write(author: Option<FencingToken>) -> StateWrite {
    let author = author.map(|token| WriteAuthor {
        token,
        number: Some(WriteNumber(1)),
        origin: WriteOrigin::Unknown,
    });
    StateWrite {
        author,
        ops: vec![upsert("food", "fish")],
        now: clock::wall(),
    }
}

/// A stage where felix is active, and the token of his activation.
async fn with_felix() -> (Stage, FencingToken) {
    let mut stage = Stage::open().await;
    let mut call = stage.call("felix");
    stage.next_app_request(&mut call).await.respond();
    with_timeout(call).await.expect("an answer");
    let token = stage
        .owner
        .scheduler
        .table()
        .owner
        .mailboxes
        .token(Activation(1));
    (stage, token)
}

async fn commit(stage: &Stage, author: Option<FencingToken>) -> Result<(), Error> {
    with_timeout(stage.owner.writes.commit(&cat("felix"), write(author))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_proposed_after_the_owner_lease_has_ended() {
    let (stage, felix) = with_felix().await;
    stage.owner.lease.resign();
    for author in [None, Some(felix)] {
        let outcome = commit(&stage, author).await;
        assert!(matches!(outcome, Err(Error::NotServing(_))), "{outcome:?}");
    }
    assert_eq!(stage.stored("felix", "food"), None);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_current_activation_of_this_epoch_may_write() {
    let (stage, felix) = with_felix().await;
    let stale = [
        FencingToken {
            epoch: Epoch(felix.epoch.0 - 1),
            ..felix
        },
        FencingToken {
            epoch: felix.epoch.next(),
            ..felix
        },
        FencingToken {
            activation: Activation(2),
            ..felix
        },
    ];
    for token in stale {
        let outcome = commit(&stage, Some(token)).await;
        assert!(matches!(outcome, Err(Error::Fenced)), "{outcome:?}");
    }
    assert_eq!(stage.stored("felix", "food"), None);
    commit(&stage, Some(felix)).await.expect("felix writes");
    assert!(stage.stored("felix", "food").is_some());
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_save_of_an_inactive_actor_never_overlaps_an_activation() {
    let mut stage = Stage::open().await;
    stage.memory.hold_commits();
    let owner = stage.owner.clone();
    let mut save = Box::pin(async move {
        owner
            .writes
            .commit_inactive(&cat("felix"), write(None))
            .await
    });
    assert!(futures_util::poll!(&mut save).is_pending());
    let mut call = stage.call("felix");
    stage.assert_blocked(&mut call).await;
    stage.memory.release_commits();
    with_timeout(save).await.expect("it is saved");
    stage.next_app_request(&mut call).await.respond();
    with_timeout(call).await.expect("an answer");
    let late = with_timeout(
        stage
            .owner
            .writes
            .commit_inactive(&cat("felix"), write(None)),
    )
    .await;
    assert!(matches!(late, Err(Error::Fenced)), "{late:?}");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_turn_waits_for_a_write_even_if_its_caller_has_left() {
    let (mut stage, felix) = with_felix().await;
    stage.memory.hold_commits();
    {
        let owner = stage.owner.clone();
        let mut commit =
            Box::pin(async move { owner.writes.commit(&cat("felix"), write(Some(felix))).await });
        assert!(futures_util::poll!(&mut commit).is_pending());
    }
    let mut call = stage.call("felix");
    stage.assert_blocked(&mut call).await;
    stage.memory.release_commits();
    stage.next_app_request(&mut call).await.respond();
    assert!(stage.stored("felix", "food").is_some());
    with_timeout(call).await.expect("an answer");
    stage.end().await;
}

/// Without the claim, everything with a shorter time to live would have expired when it is written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_clock_was_set_back_a_new_claim_lowers_the_clock_of_the_log() {
    let stage = Stage::open().await;
    let before = StateWrite {
        now: clock::wall().saturating_add(Duration::from_secs(3_600)),
        ..write(None)
    };
    with_timeout(stage.owner.writes.commit(&cat("felix"), before))
        .await
        .expect("it commits");
    with_timeout(stage.partition.lower_log_clock()).await;
    let claimed = async {
        while stage
            .partition
            .serving_state()
            .is_ok_and(|state| state.epoch() == stage.owner.epoch())
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        () = stage.partition.clone().run_until_retired() => panic!("the owner stops"),
        () = with_timeout(claimed) => {}
    }
    let logged = stage.replica.reader().clock().expect("the clock is known");
    assert!(logged <= clock::wall(), "{logged:?}");
    stage.end().await;
}

/// A stage whose wall clock was set back by this many seconds, and the request for a value that
/// lives for `ttl`.
async fn set_back(seconds: u64, ttl: Duration) -> (Stage, ActorRequest) {
    let stage = Stage::open().await;
    let before = StateWrite {
        now: clock::wall().saturating_add(Duration::from_secs(seconds)),
        ..write(None)
    };
    with_timeout(stage.owner.writes.commit(&cat("felix"), before))
        .await
        .expect("it commits");
    let now = clock::wall();
    let value = ActorOp::Upsert {
        key: "lock".into(),
        value: "ann".into(),
        expires_at: Some(now.saturating_add(ttl)),
    };
    (
        stage,
        ActorRequest::Commit {
            author: None,
            ops: vec![value],
            now,
        },
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_expires_waits_while_the_clock_of_the_log_is_far_ahead() {
    let (mut stage, request) = set_back(7_200, Duration::from_secs(60)).await;
    let (owner, felix) = (stage.owner.clone(), cat("felix"));
    let mut waiting = Box::pin(owner.requests.handle(&felix, &request));
    stage.assert_blocked(&mut waiting).await;
    let lasting = ActorRequest::Commit {
        author: None,
        ops: vec![upsert("toy", "ball")],
        now: clock::wall(),
    };
    with_timeout(owner.requests.handle(&felix, &lasting))
        .await
        .expect("other values are written");
    with_timeout(stage.partition.lower_log_clock()).await;
    let outcome = with_timeout(waiting).await;
    assert!(matches!(outcome, Err(Error::NotServing(_))), "{outcome:?}");
    drop(owner);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_keeps_its_time_to_live_while_the_clock_of_the_log_is_a_little_ahead() {
    let (stage, request) = set_back(5, Duration::from_secs(3)).await;
    with_timeout(stage.owner.requests.handle(&cat("felix"), &request))
        .await
        .expect("it commits");
    assert!(stage.stored("felix", "lock").is_some());
    stage.end().await;
}
