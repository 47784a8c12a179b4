//! Commits at the end of a turn: what a turn sees, when its response leaves, and what a failure
//! leaves behind.

use bytes::Bytes;
use callboard_actors_core::handlers::WriteOrigin;
use callboard_app::call::AppCall;
use callboard_app::{Error as AppError, path};
use callboard_base::clock;
use callboard_machine::partition::{ActorOp, CommandRejection, IntentId, ReminderSpec, StateValue};
use callboard_types::{Activation, Epoch, FailurePolicy, NodeId, Timestamp};

use super::Error;
use super::stage_test::{Call, PendingAppRequest, Stage, TIMEOUT, cat, upsert, with_timeout};
use super::writes::StateWrite;
use crate::host::TurnDispatch;
use crate::protocol::host_error::Error as HostError;
use crate::protocol::{ActorRequest, WriteAuthor};

/// A write of the first activation of felix.
fn write(stage: &Stage, op: ActorOp) -> impl Future<Output = Result<(), Error>> + use<> {
    let (owner, token) = (
        stage.owner.clone(),
        stage
            .owner
            .scheduler
            .table()
            .owner
            .mailboxes
            .token(Activation(1)),
    );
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
    async move {
        with_timeout(owner.requests.handle(&cat("felix"), &request))
            .await
            .map(drop)
    }
}

async fn food(stage: &Stage, app: Option<NodeId>) -> Option<Bytes> {
    let request = ActorRequest::State {
        key: "food".into(),
        app,
    };
    let response = with_timeout(stage.owner.requests.handle(&cat("felix"), &request))
        .await
        .expect("it is read");
    <Option<StateValue>>::try_from(response)
        .expect("a value")
        .map(|value| value.value)
}

fn reminder(overwrite: bool) -> ActorOp {
    let (due_time, period, ttl, policy) = (
        "1h".to_owned(),
        String::new(),
        String::new(),
        FailurePolicy::default(),
    );
    let spec = ReminderSpec {
        data: None,
        due_time,
        period,
        ttl,
        repeats: None,
        expires_at: None,
        policy,
    };
    ActorOp::PutReminder {
        name: "nap".into(),
        spec,
        due: clock::wall().saturating_add(360 * TIMEOUT),
        overwrite,
    }
}

/// A running turn of felix that has written fish.
async fn in_turn() -> (Stage, Call, PendingAppRequest) {
    let mut stage = Stage::open_committing().await;
    let mut call = stage.call("felix");
    let asked = stage.next_app_request(&mut call).await;
    write(&stage, upsert("food", "fish"))
        .await
        .expect("it is held");
    (stage, call, asked)
}

/// That turn has ended, and its commit is in flight until the test releases the disk.
async fn committing() -> (Stage, Call) {
    let (mut stage, mut call, asked) = in_turn().await;
    stage.memory.hold_commits();
    asked.respond();
    stage.assert_blocked(&mut call).await;
    while stage.owner.scheduler.running_actor().is_some() {
        stage.assert_blocked(&mut call).await;
    }
    (stage, call)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_turn_sees_its_writes_until_it_has_ended() {
    let (stage, call, asked) = in_turn().await;
    let own = Some(stage.context.node);
    assert_eq!(food(&stage, own).await, Some("fish".into()));
    assert_eq!(
        (
            food(&stage, None).await,
            food(&stage, Some(NodeId(99))).await
        ),
        (None, None)
    );
    let unexpected = write(
        &stage,
        ActorOp::Expect {
            key: "food".into(),
            revision: None,
        },
    )
    .await;
    assert!(
        matches!(
            unexpected,
            Err(Error::Rejected(CommandRejection::Unexpected { .. }))
        ),
        "{unexpected:?}"
    );
    let expired = ActorOp::Upsert {
        key: "food".into(),
        value: "old".into(),
        expires_at: Some(Timestamp(1)),
    };
    for op in [expired, ActorOp::Delete { key: "food".into() }] {
        write(&stage, op).await.expect("it is held");
        assert_eq!(food(&stage, own).await, None);
    }
    write(&stage, upsert("food", "milk"))
        .await
        .expect("it is held");
    asked.respond();
    with_timeout(call).await.expect("an answer");
    assert_eq!(food(&stage, None).await, Some("milk".into()));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_turn_starts_at_once_and_even_its_failure_waits_for_the_commit() {
    let (mut stage, first) = committing().await;
    let mut second = stage.call("felix");
    let asked = stage.next_app_request(&mut second).await;
    assert_eq!(
        food(&stage, Some(stage.context.node)).await,
        Some("fish".into())
    );
    asked.respond_with(500);
    stage.assert_blocked(&mut second).await;
    stage.memory.release_commits();
    assert_eq!(with_timeout(first).await.expect("an answer").status(), 200);
    assert_eq!(with_timeout(second).await.expect("an answer").status(), 500);
    assert!(
        stage.stored("felix", "food").is_some()
            && stage.owner.scheduler.has_activation(&cat("felix"))
    );
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_turn_leaves_nothing_and_its_instance_saves_nothing() {
    let (mut stage, call, asked) = in_turn().await;
    asked.respond_with(500);
    assert_eq!(with_timeout(call).await.expect("an answer").status(), 500);
    let delete = stage
        .next_app_request(&mut std::future::pending::<()>())
        .await;
    assert_eq!(delete.line, "DELETE /actors/Cat/felix");
    let saved = write(&stage, upsert("food", "fish")).await;
    assert!(matches!(saved, Err(Error::Fenced)), "{saved:?}");
    delete.respond();
    assert_eq!(stage.stored("felix", "food"), None);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_turn_that_was_cut_off_leaves_nothing() {
    let (mut stage, call, asked) = in_turn().await;
    stage
        .owner
        .scheduler
        .cut_activations
        .cancel([Activation(1)]);
    assert!(matches!(with_timeout(call).await, Err(Error::Cut)));
    let saved = write(&stage, upsert("food", "fish")).await;
    assert!(matches!(saved, Err(Error::Fenced)), "{saved:?}");
    asked.respond();
    stage.respond_until_idle().await;
    assert_eq!(stage.stored("felix", "food"), None);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_commit_fails_its_turn_and_ends_the_activation() {
    let (mut stage, call, asked) = in_turn().await;
    write(&stage, reminder(false)).await.expect("it is held");
    let past_the_gate = StateWrite {
        author: None,
        ops: vec![reminder(true)],
        now: clock::wall(),
    };
    with_timeout(stage.owner.writes.propose(cat("felix"), past_the_gate))
        .await
        .expect("it commits");
    asked.respond();
    let response = with_timeout(call).await;
    assert!(matches!(response, Err(Error::Unknown(_))), "{response:?}");
    stage
        .next_app_request(&mut std::future::pending::<()>())
        .await
        .respond();
    assert_eq!(stage.stored("felix", "food"), None);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reminders_are_held_with_their_turn() {
    let (stage, call, asked) = in_turn().await;
    let is_stored = || {
        stage
            .replica
            .reader()
            .reminder(&cat("felix"), "nap")
            .expect("it is read")
            .is_some()
    };
    write(&stage, reminder(false)).await.expect("it is held");
    let again = write(&stage, reminder(false)).await;
    assert!(
        matches!(
            again,
            Err(Error::Rejected(CommandRejection::ReminderExists { .. }))
        ),
        "{again:?}"
    );
    write(&stage, ActorOp::DeleteReminder { name: "nap".into() })
        .await
        .expect("it is held");
    write(&stage, reminder(false))
        .await
        .expect("the name is free");
    assert!(!is_stored());
    asked.respond();
    with_timeout(call).await.expect("an answer");
    assert!(is_stored());
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_outside_a_turn_is_durable_at_its_answer_and_follows_the_held_ones() {
    let (mut stage, call) = committing().await;
    let mut later = Box::pin(write(&stage, upsert("food", "milk")));
    stage.assert_blocked(&mut later).await;
    stage.memory.release_commits();
    later.await.expect("it commits");
    assert_eq!(food(&stage, None).await, Some("milk".into()));
    with_timeout(call).await.expect("an answer");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_waits_for_the_commit() {
    let (mut stage, call) = committing().await;
    let (owner, begins_by) = (
        stage.owner.clone(),
        clock::monotonic().saturating_add(TIMEOUT),
    );
    let request = ActorRequest::Edit {
        ops: vec![upsert("food", "milk")],
        begins_by,
    };
    let mut edit = Box::pin(async move { owner.requests.handle(&cat("felix"), &request).await });
    stage.assert_blocked(&mut edit).await;
    stage.memory.release_commits();
    stage.next_app_request(&mut edit).await.respond();
    with_timeout(edit).await.expect("it is written");
    with_timeout(call).await.expect("an answer");
    assert_eq!(food(&stage, None).await, Some("milk".into()));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_over_waits_for_the_commit_and_its_answer() {
    let (mut stage, call) = committing().await;
    let (owner, by) = (
        stage.owner.clone(),
        clock::monotonic().saturating_add(TIMEOUT),
    );
    let mut drained = Box::pin(async move { owner.handover.end_epoch(by).await });
    stage.assert_blocked(&mut drained).await;
    stage.memory.release_commits();
    with_timeout(call).await.expect("an answer");
    assert_eq!(with_timeout(drained).await.expect("a notice").turns, []);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_is_not_released_if_the_lease_has_ended_during_its_commit() {
    let (stage, call) = committing().await;
    stage.owner.lease.resign();
    stage.memory.release_commits();
    let response = with_timeout(call).await;
    assert!(matches!(response, Err(Error::Unknown(_))), "{response:?}");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_with_the_flag_refuses_a_turn_without_a_gate() {
    let mut stage = Stage::open_committing().await;
    let turn = TurnDispatch {
        token: stage
            .owner
            .scheduler
            .table()
            .owner
            .mailboxes
            .token(Activation(1)),
        opens: true,
        chain: None,
        idle_deadline: clock::monotonic(),
        session: None,
        tick: None,
        is_gated: false,
        has_other_host: false,
        state: None,
        span: None,
        call: AppCall::callback(path::timer(&cat("felix"), "nap"), Vec::new()),
    };
    let host = stage.context.hosts.local().clone();
    let response = stage
        .complete_without_app(host.dispatch(&cat("felix"), turn, || true))
        .await;
    assert!(
        matches!(response, Err(HostError::App(AppError::NotSent(_)))),
        "{response:?}"
    );
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_reminder_without_a_context_has_an_intent_until_its_turn_commits() {
    let (stage, call, asked) = in_turn().await;
    let all = IntentId {
        epoch: Epoch::NONE,
        number: 0,
    }..IntentId {
        epoch: Epoch(u64::MAX),
        number: 0,
    };
    let intents = || {
        stage
            .replica
            .reader()
            .intents(all.clone())
            .expect("they are read")
            .len()
    };
    write(&stage, reminder(false)).await.expect("it is held");
    write(&stage, ActorOp::DeleteReminder { name: "nap".into() })
        .await
        .expect("it is held");
    assert_eq!(intents(), 2);
    asked.respond();
    with_timeout(call).await.expect("an answer");
    assert_eq!(intents(), 0);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_change_of_a_reminder_never_replaces_a_later_one_that_has_committed_by_itself() {
    let delete = || ActorOp::DeleteReminder { name: "nap".into() };
    for (held, later, is_refused, exists) in [
        (delete(), reminder(false), false, true),
        (reminder(true), delete(), false, false),
        (reminder(true), reminder(false), true, true),
    ] {
        let (stage, call, asked) = in_turn().await;
        write(&stage, held).await.expect("it is held");
        let outside = ActorRequest::Commit {
            author: None,
            ops: vec![later],
            now: clock::wall(),
        };
        assert_eq!(
            with_timeout(stage.owner.requests.handle(&cat("felix"), &outside))
                .await
                .is_err(),
            is_refused
        );
        asked.respond();
        with_timeout(call).await.expect("an answer");
        assert_eq!(
            stage
                .replica
                .reader()
                .reminder(&cat("felix"), "nap")
                .expect("it is read")
                .is_some(),
            exists
        );
        assert!(stage.stored("felix", "food").is_some());
        stage.end().await;
    }
}
