//! An occurrence of a reminder fires until the log has its outcome, and not after that.

use std::time::Duration;

use callboard_actors_core::due::{DueEntry, DueKey, ReminderFiring, ReminderId};
use callboard_base::clock;
use callboard_cluster_core::placement::DrainCause;
use callboard_machine::partition::{
    ActorOp, HoldScope, PartitionEffect, ReminderSpec, RestoreHold, StoredReminder,
};
use callboard_types::{FailurePolicy, Timestamp};
use futures_util::future::{Either, select};

use super::Error;
use super::drain::RunningJob;
use super::reminder_firing::LATE_FIRING_THRESHOLD;
use super::stage_test::{Stage, TIMEOUT, cat, with_timeout};
use super::writes::StateWrite;
use crate::protocol::load::PartitionLoad;

const FIRES: &str = "PUT /actors/Cat/felix/method/remind/nap";

async fn commit(stage: &Stage, op: ActorOp) {
    let write = StateWrite {
        author: None,
        ops: vec![op],
        now: clock::wall(),
    };
    with_timeout(stage.owner.writes.commit(&cat("felix"), write))
        .await
        .expect("it commits");
}

fn stored(stage: &Stage) -> Option<StoredReminder> {
    stage
        .replica
        .reader()
        .reminder(&cat("felix"), "nap")
        .expect("it is read")
}

/// A stage where the cat felix has a reminder that is due now and then every hour.
pub(super) async fn with_reminder() -> (Stage, StoredReminder) {
    let stage = Stage::open().await;
    let spec = ReminderSpec {
        data: None,
        due_time: "0s".to_owned(),
        period: "1h".to_owned(),
        ttl: String::new(),
        repeats: None,
        expires_at: None,
        policy: FailurePolicy::default(),
    };
    commit(
        &stage,
        ActorOp::PutReminder {
            name: "nap".to_owned(),
            spec,
            due: clock::wall(),
            overwrite: true,
        },
    )
    .await;
    let reminder = stored(&stage).expect("it stands in the store");
    (stage, reminder)
}

/// Takes the firing of this version of the reminder from the due table.
fn take_firing(stage: &Stage, reminder: &StoredReminder) -> ReminderFiring {
    take_named(stage, "nap", reminder)
}

fn take_named(stage: &Stage, name: &str, reminder: &StoredReminder) -> ReminderFiring {
    take_of(
        stage,
        ReminderId {
            actor: cat("felix"),
            name: name.into(),
        },
        reminder,
    )
}

pub(super) fn take_of(stage: &Stage, id: ReminderId, reminder: &StoredReminder) -> ReminderFiring {
    let key = DueKey {
        due: reminder.due,
        id,
    };
    let mut table = stage.owner.scheduler.table();
    // The owner may have begun a scan of the index when its epoch began.
    let _ = table.due.begin_refill();
    table.due.refill(Vec::new(), true);
    table.due.put(DueEntry {
        key,
        reminder_version: reminder.reminder_version,
        occurrence: reminder.occurrence,
    });
    table
        .due
        .take_due(Timestamp::MAX, 1)
        .pop()
        .expect("it is due")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_has_the_outcome_before_the_occurrence_is_forgotten() {
    let (mut stage, reminder) = with_reminder().await;
    let mut fired = Box::pin(stage.fire(take_firing(&stage, &reminder)));
    let asked = stage.next_app_request(&mut fired).await;
    assert_eq!(asked.line, FIRES);
    assert_eq!(stored(&stage).expect("it repeats").occurrence, 1);
    asked.respond();
    with_timeout(fired).await;
    assert_eq!(stored(&stage).expect("it repeats").occurrence, 2);
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reminder_neither_fires_nor_uses_its_attempt_while_a_restore_holds_its_actor() {
    let (mut stage, nap) = with_reminder().await;
    let spec = ReminderSpec {
        policy: FailurePolicy::Drop,
        ..nap.spec
    };
    commit(
        &stage,
        ActorOp::PutReminder {
            name: "nap".to_owned(),
            spec,
            due: nap.due,
            overwrite: true,
        },
    )
    .await;
    let reminder = stored(&stage).expect("it stands in the store");
    let types = ["Cat".to_owned()].into();
    let scope = HoldScope::Actors {
        namespace: cat("felix").namespace.to_string(),
        types,
        ids: [].into(),
    };
    let load = PartitionLoad {
        hold: Some(RestoreHold { run: 1, scope }),
        ..PartitionLoad::default()
    };
    with_timeout(stage.owner.requests.load(&load))
        .await
        .expect("a hold");
    let fired = stage.fire(take_firing(&stage, &reminder));
    stage.complete_without_app(fired).await;
    assert_eq!(stored(&stage), Some(reminder));
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_occurrence_that_was_answered_is_not_fired_again() {
    let (mut stage, reminder) = with_reminder().await;
    let mut fired = Box::pin(stage.fire(take_firing(&stage, &reminder)));
    stage.next_app_request(&mut fired).await.respond();
    with_timeout(fired).await;
    // The firing of the first occurrence comes once more, late.
    let late = stage.fire(take_firing(&stage, &reminder));
    stage.complete_without_app(late).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reminder_that_is_deleted_while_it_waits_for_its_turn_is_not_fired() {
    let (mut stage, reminder) = with_reminder().await;
    let mut call = stage.call("felix");
    let running = stage.next_app_request(&mut call).await;
    let mut fired = Box::pin(stage.fire(take_firing(&stage, &reminder)));
    stage.assert_blocked(&mut fired).await;
    let gone = PartitionEffect::ReminderGone {
        actor: cat("felix"),
        name: "nap".to_owned(),
        reminder_version: reminder.reminder_version,
    };
    stage.owner.maintenance.on_applied(&[gone]);
    running.respond();
    with_timeout(call).await.expect("an answer");
    stage.complete_without_app(fired).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_commit_ends_all_missed_firings_and_counts_them() {
    let (mut stage, nap) = with_reminder().await;
    // The eleventh firing was due half an hour ago.
    let then = Timestamp::from_secs(clock::wall().as_secs() - 21 * 1_800);
    let read = |stage: &Stage, name: &str| {
        stage
            .replica
            .reader()
            .reminder(&cat("felix"), name)
            .unwrap()
            .unwrap()
    };
    // The rules of the stage choose `latest` for the first one, and `none` for the second.
    for (name, dropped) in [("lap", 0), ("purr", 1)] {
        let put = ActorOp::PutReminder {
            name: name.to_owned(),
            spec: nap.spec.clone(),
            due: then,
            overwrite: true,
        };
        let write = StateWrite {
            author: None,
            ops: vec![put],
            now: then,
        };
        with_timeout(stage.owner.writes.commit(&cat("felix"), write))
            .await
            .expect("it commits");
        let mut fired = Box::pin(stage.fire(take_named(&stage, name, &read(&stage, name))));
        if dropped == 0 {
            stage.next_app_request(&mut fired).await.respond();
        }
        stage.complete_without_app(fired).await;
        let moved = read(&stage, name);
        let next = then.saturating_add(Duration::from_secs(11 * 3_600));
        assert_eq!(
            (moved.number(), moved.due, moved.dropped),
            (12, next, dropped),
            "{name}"
        );
    }
    stage.end().await;
}

/// Otherwise slow turns would hold up the reminders of all other actors. The limit for late turns
/// keeps them from using every connection to the app.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_firing_frees_its_permit_if_the_limit_for_late_turns_has_room() {
    let (mut stage, reminder) = with_reminder().await;
    let context = stage.context.clone();
    let permits = u32::try_from(context.reminder_turns.common().available_permits()).unwrap();
    let late = u32::try_from(context.late_reminder_turns.available_permits()).unwrap();
    let no_room = context
        .late_reminder_turns
        .acquire_many(late)
        .await
        .unwrap();
    let mut fired = Box::pin(stage.fire(take_firing(&stage, &reminder)));
    let running = stage.next_app_request(&mut fired).await;
    let others = Box::pin(context.reminder_turns.common().acquire_many(permits));
    let mut freed = select(&mut fired, others);
    let early = tokio::time::timeout(
        LATE_FIRING_THRESHOLD + Duration::from_millis(500),
        &mut freed,
    )
    .await;
    assert!(early.is_err(), "the limit for late turns has no room");
    drop(no_room);
    match tokio::time::timeout(TIMEOUT, freed)
        .await
        .expect("its permit is free")
    {
        Either::Left(_) => panic!("its turn has not ended"),
        Either::Right((permits, _)) => drop(permits.unwrap()),
    }
    running.respond();
    fired.await;
    assert_eq!(
        context.late_reminder_turns.available_permits(),
        late as usize
    );
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hand_over_waits_for_a_running_job_and_starts_no_other() {
    let stage = Stage::open().await;
    let running = RunningJob::begin(&stage.owner.scheduler).expect("the partition is served");
    let mut drained = Box::pin(stage.owner.drain.finish_jobs(DrainCause::OwnerMove));
    assert!(futures_util::poll!(&mut drained).is_pending());
    assert!(matches!(
        RunningJob::begin(&stage.owner.scheduler),
        Err(Error::NotServing(_))
    ));
    drop(running);
    drop(with_timeout(&mut drained).await);
    drop(drained);
    stage.end().await;
}
