//! Turns that run during a hand-over. The node follows itself, so the test sees both owners.

use callboard_actors_core::fence::WriteToken;
use callboard_actors_core::handlers::WriteOrigin;
use callboard_base::clock;
use callboard_cluster_core::placement::DrainCause;
use callboard_machine::partition::ActorOp;
use callboard_types::FencingToken;

use super::stage_test::{Call, PendingAppRequest, Stage, TIMEOUT, cat, upsert, with_timeout};
use super::{Error, OwnerState};
use crate::protocol::{ActorRequest, WriteAuthor};

/// The token that the host gives to a write of felix.
fn token(stage: &Stage) -> FencingToken {
    match stage.context.hosts.local().write_token(&cat("felix")).0 {
        WriteToken::Token(token, _) => token,
        refused @ (WriteToken::Missing | WriteToken::Sealed) => panic!("{refused:?}"),
    }
}

async fn write(owner: &OwnerState, token: FencingToken, op: ActorOp) -> Result<(), Error> {
    let author = Some(WriteAuthor {
        token,
        number: None,
        origin: WriteOrigin::Turn,
    });
    let request = ActorRequest::Commit {
        author,
        ops: vec![op],
        now: clock::wall(),
    };
    with_timeout(owner.requests.handle(&cat("felix"), &request))
        .await
        .map(drop)
}

/// A turn of felix that has written fish.
async fn in_turn(mut stage: Stage) -> (Stage, Call, PendingAppRequest) {
    let mut call = stage.call("felix");
    let asked = stage.next_app_request(&mut call).await;
    write(&stage.owner, token(&stage), upsert("food", "fish"))
        .await
        .expect("the turn may write");
    (stage, call, asked)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_turn_keeps_its_lock_and_its_instance_and_writes_only_under_the_new_token() {
    let (mut stage, call, asked) = in_turn(Stage::open().await).await;
    let old_token = token(&stage);
    let former = stage.hand_over().await;

    let late = write(&former, old_token, upsert("toy", "old")).await;
    assert!(matches!(late, Err(Error::NotServing(_))), "{late:?}");
    let late = write(&stage.owner, old_token, upsert("toy", "old")).await;
    assert!(matches!(late, Err(Error::Fenced)), "{late:?}");
    write(&stage.owner, token(&stage), upsert("toy", "ball"))
        .await
        .expect("the turn may write");

    let mut next = stage.call("felix");
    stage.assert_blocked(&mut next).await;
    let mut other = stage.call("tom");
    stage.next_app_request(&mut other).await.respond();
    with_timeout(other).await.expect("other actors go on");

    asked.respond();
    assert_eq!(with_timeout(call).await.expect("an answer").body(), "purr");
    let asked = stage.next_app_request(&mut next).await;
    assert_eq!(asked.line, "PUT /actors/Cat/felix/method/stroke");
    asked.respond();
    with_timeout(next).await.expect("an answer");
    assert!(stage.context.handed_turns.is_empty());
    drop(former);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_writes_of_three_epochs_commit_together_or_not_at_all() {
    for (status, is_stored) in [(200, true), (500, false)] {
        let (mut stage, call, asked) = in_turn(Stage::open_committing().await).await;
        for key in ["toy", "bed"] {
            stage.hand_over().await;
            write(&stage.owner, token(&stage), upsert(key, "new"))
                .await
                .expect("it is held");
        }
        let stored =
            |stage: &Stage| ["food", "toy", "bed"].map(|key| stage.stored("felix", key).is_some());
        assert_eq!(stored(&stage), [false; 3]);

        asked.respond_with(status);
        assert_eq!(
            with_timeout(call).await.expect("an answer").status(),
            status
        );
        assert_eq!(stored(&stage), [is_stored; 3]);
        stage.respond_until_idle().await;
        stage.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_over_between_two_epochs_passes_the_turns_on() {
    let (mut stage, call, asked) = in_turn(Stage::open().await).await;
    let first = with_timeout(stage.partition.hand_over(DrainCause::OwnerMove))
        .await
        .notice;
    let second = with_timeout(stage.partition.hand_over(DrainCause::OwnerMove))
        .await
        .notice;
    assert_eq!(first.as_ref().map(|notice| notice.turns.len()), Some(1));
    assert_eq!(first, second);

    stage.claim_again().await;
    asked.respond();
    with_timeout(call).await.expect("an answer");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_from_outside_that_outlasts_the_time_costs_no_other_turn() {
    let (mut stage, call, asked) = in_turn(Stage::open().await).await;
    let mut other = stage.call("tom");
    stage.next_app_request(&mut other).await.respond();
    with_timeout(other).await.expect("an answer");
    let owner = stage.owner.clone();
    let request = ActorRequest::Delete {
        begins_by: clock::monotonic().saturating_add(TIMEOUT),
    };
    let mut deletion = Box::pin(async move { owner.requests.handle(&cat("tom"), &request).await });
    let delete = stage.next_app_request(&mut deletion).await;

    with_timeout(stage.partition.hand_over(DrainCause::Shutdown {
        by: clock::monotonic(),
    }))
    .await;
    stage.claim_again().await;

    asked.respond();
    with_timeout(call).await.expect("an answer");
    delete.respond();
    let deleted = with_timeout(deletion).await;
    assert!(matches!(deleted, Err(Error::NotServing(_))), "{deleted:?}");
    stage.respond_until_idle().await;
    assert!(!stage.owner.scheduler.has_activation(&cat("tom")));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_response_is_released_if_the_next_owner_has_lost_the_partition() {
    let (mut stage, call, asked) = in_turn(Stage::open_committing().await).await;
    stage.hand_over().await;

    stage.owner.lease.resign();
    asked.respond();

    let response = with_timeout(call).await;
    assert!(
        matches!(response, Err(Error::Unknown(_) | Error::Cut)),
        "{response:?}"
    );
    assert_eq!(stage.stored("felix", "food"), None);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_turn_that_its_origin_cuts_off_leaves_nothing() {
    let (mut stage, call, asked) = in_turn(Stage::open_committing().await).await;
    stage.hand_over().await;

    stage.context.handed_turns.cut_all();
    assert!(matches!(with_timeout(call).await, Err(Error::Cut)));

    asked.respond();
    stage.respond_until_idle().await;
    assert_eq!(stage.stored("felix", "food"), None);
    assert!(!stage.owner.scheduler.has_activation(&cat("felix")));
    stage.end().await;
}

/// Its instance may have the discarded write in its memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_activation_that_is_being_deleted_does_not_live_on() {
    let (mut stage, call, asked) = in_turn(Stage::open_committing().await).await;
    asked.respond_with(500);
    with_timeout(call).await.expect("an answer");
    let delete = stage
        .next_app_request(&mut std::future::pending::<()>())
        .await;

    stage.hand_over().await;
    let saved = write(&stage.owner, token(&stage), upsert("food", "fish")).await;
    assert!(matches!(saved, Err(Error::Fenced)), "{saved:?}");

    delete.respond();
    stage.respond_until_idle().await;
    assert!(!stage.owner.scheduler.has_activation(&cat("felix")));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_from_outside_holds_a_hand_over_up_but_not_the_calls_that_it_needs() {
    let (mut stage, call, asked) = in_turn(Stage::open().await).await;
    asked.respond();
    with_timeout(call).await.expect("an answer");
    let owner = stage.owner.clone();
    let request = ActorRequest::Delete {
        begins_by: clock::monotonic().saturating_add(TIMEOUT),
    };
    let mut deletion =
        Box::pin(async move { owner.requests.handle(&cat("felix"), &request).await });
    let delete = stage.next_app_request(&mut deletion).await;

    let partition = stage.partition.clone();
    let hand_over = async { partition.hand_over(DrainCause::OwnerMove).await.notice };
    let meanwhile = async {
        stage.assert_blocked(&mut deletion).await;
        let mut other = stage.call("tom");
        stage.next_app_request(&mut other).await.respond();
        with_timeout(other).await.expect("the epoch goes on");

        delete.respond();
        with_timeout(deletion).await.expect("it is deleted");
    };
    let (notice, ()) = tokio::join!(with_timeout(hand_over), meanwhile);

    assert_eq!(notice.expect("a notice").turns, []);
    stage.end().await;
}
