//! Tests of retried tasks: how their attempts are grouped and described, and how they are rerun.

use callboard_proto::taskhub::create_timer_action::Origin;
use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::{self as wire, OrchestrationStatus as Status, WorkflowAction};
use callboard_types::Timestamp;

use crate::attempts::{TaskProgress, group_attempts};
use crate::description::{RetriedTask, WaitReason};
use crate::events::{failure, to_wire};
use crate::limits::MAX_INBOX_EVENTS;
use crate::refusal::{InstanceRefusal, InstanceRefusalKind};
use crate::requests::{InstanceChange, InstanceOperation, TaskResult};
use crate::rerun::{self, LaterEvents, RerunStep};
use crate::stage_test::{
    NOW, WorkflowStage, action, activity, end, raise, raised_names, start, terminate, timer,
};

const SOON: Timestamp = Timestamp::from_secs(1_010);

fn attempt(id: i32, name: &str, key: &str) -> WorkflowAction {
    let task = wire::ScheduleTaskAction {
        name: name.into(),
        task_execution_id: key.into(),
        ..Default::default()
    };
    action(id, Action::ScheduleTask(task))
}

fn retry_timer(id: i32, key: &str) -> WorkflowAction {
    let origin = wire::TimerOriginActivityRetry {
        task_execution_id: key.into(),
    };
    let timer = wire::CreateTimerAction {
        fire_at: Some(to_wire(SOON)),
        name: None,
        origin: Some(Origin::ActivityRetry(origin)),
    };
    action(id, Action::CreateTimer(timer))
}

fn fail(stage: &mut WorkflowStage, task: i32, message: &str) {
    let result = TaskResult {
        failure: Some(failure("Error", message)),
        ..stage.result("a", task)
    };
    stage
        .request("a", InstanceOperation::Finish(result))
        .unwrap();
}

/// Returns the first step, the number of attempts and the progress of each task.
fn tasks(stage: &WorkflowStage) -> Vec<(i32, u32, TaskProgress)> {
    let description = stage.describe("a");
    group_attempts(description.history.iter().chain(&description.inbox))
        .iter()
        .map(|task| (task.first.event_id, task.count, task.progress()))
        .collect()
}

/// Returns a stage in which `reserve` has succeeded, and the second attempt of `pay` has failed.
fn after_two_attempts() -> WorkflowStage {
    let mut stage = WorkflowStage::after_first_turn(vec![attempt(0, "reserve", "r")]);
    stage.finish("a", 0);
    stage.turn("a", vec![attempt(1, "pay", "p")]);
    fail(&mut stage, 1, "offline");

    stage.turn("a", vec![retry_timer(2, "p")]);
    stage.fire_alarm("a");
    stage.turn("a", vec![attempt(3, "pay", "p")]);
    fail(&mut stage, 3, "declined");
    stage
}

/// Reruns `a` from its first step as `b`.
fn rerun_as_b(stage: &mut WorkflowStage, later: LaterEvents) -> Result<(), InstanceRefusal> {
    let request = wire::RerunWorkflowFromEventRequest {
        new_instance_id: Some("b".into()),
        ..Default::default()
    };
    let copy = rerun::copy(&stage.stored("a"), &request, later)?;
    stage.request("b", copy).map(drop)
}

#[test]
fn a_retry_waits_with_its_attempts_and_its_last_error() {
    let mut stage = after_two_attempts();
    stage.turn("a", vec![retry_timer(4, "p")]);

    assert_eq!(
        tasks(&stage),
        [
            (0, 1, TaskProgress::Succeeded),
            (1, 2, TaskProgress::Retrying)
        ]
    );
    let reasons: Vec<_> = stage
        .describe("a")
        .waits
        .into_iter()
        .map(|wait| wait.reason)
        .collect();
    let retry = WaitReason::Retry {
        at: SOON,
        task: RetriedTask::Activity("pay".into()),
        attempts: 2,
        last_error: "declined".into(),
    };
    assert_eq!(reasons, [retry]);
}

#[test]
fn concurrent_retries_of_one_activity_stay_apart() {
    let mut stage =
        WorkflowStage::after_first_turn(vec![attempt(0, "pay", "x"), attempt(1, "pay", "y")]);
    fail(&mut stage, 0, "fatal");
    fail(&mut stage, 1, "offline");
    stage.turn("a", vec![retry_timer(2, "y")]);
    stage.fire_alarm("a");
    stage.turn("a", vec![attempt(3, "pay", "y"), attempt(4, "pay", "x")]);

    assert_eq!(
        tasks(&stage),
        [
            (0, 1, TaskProgress::Failed),
            (1, 2, TaskProgress::Open),
            (4, 1, TaskProgress::Open)
        ]
    );
}

#[test]
fn a_retry_timer_with_another_key_belongs_to_the_failure_of_its_turn() {
    let mut stage = WorkflowStage::after_first_turn(vec![attempt(0, "pay", "copied")]);
    fail(&mut stage, 0, "offline");
    stage.turn("a", vec![retry_timer(1, "derived")]);
    stage.fire_alarm("a");
    stage.turn("a", vec![attempt(2, "pay", "derived")]);
    stage.finish("a", 2);

    assert_eq!(tasks(&stage), [(0, 2, TaskProgress::Succeeded)]);
}

#[test]
fn an_event_ends_the_oldest_wait_that_has_not_timed_out() {
    let late = Timestamp::from_secs(9_000);
    let mut stage = WorkflowStage::after_first_turn(vec![
        timer(0, SOON, Some("paid")),
        timer(1, late, Some("paid")),
        timer(2, late, Some("paid")),
    ]);
    stage.fire_alarm("a");
    stage.request("a", raise("PAID")).unwrap();

    assert_eq!(
        tasks(&stage),
        [
            (0, 1, TaskProgress::Succeeded),
            (1, 1, TaskProgress::Succeeded),
            (2, 1, TaskProgress::Open)
        ]
    );
}

#[test]
fn a_rerun_begins_at_the_first_attempt_of_the_task_that_failed() {
    let mut stage = after_two_attempts();
    stage.turn("a", vec![attempt(4, "release", "c")]);
    stage.finish("a", 4);
    stage.turn("a", vec![end(Status::Failed)]);

    let source = stage.stored("a");
    for (step, expected) in [
        (RerunStep::Unfinished, Some(1)),
        (RerunStep::First, Some(0)),
        (RerunStep::Activity("pay"), Some(1)),
        (RerunStep::Activity("release"), Some(4)),
        (RerunStep::Activity("ship"), None),
    ] {
        assert_eq!(step.find(&source), expected, "{step:?}");
    }
}

#[test]
fn a_handled_failure_is_no_unfinished_task() {
    let mut completed = after_two_attempts();
    completed.turn("a", vec![end(Status::Completed)]);
    assert_eq!(RerunStep::Unfinished.find(&completed.stored("a")), None);

    let mut terminated = after_two_attempts();
    terminated.turn("a", vec![activity(4), timer(5, SOON, None)]);
    terminated.request("a", terminate()).unwrap();
    assert_eq!(RerunStep::Unfinished.find(&terminated.stored("a")), Some(4));
}

#[test]
fn a_rerun_keeps_the_later_events_in_their_order() {
    for (later, expected) in [
        (LaterEvents::Keep, vec!["paid", "unseen"]),
        (LaterEvents::Drop, vec![]),
    ] {
        let mut stage = WorkflowStage::new();
        stage.request("a", raise("early")).unwrap();
        stage.turn("a", vec![activity(0)]);
        stage.request("a", raise("paid")).unwrap();

        // This event arrives during the last turn, so it stays in the inbox.
        stage.instance("a").begin_turn(NOW).unwrap();
        stage.request("a", raise("unseen")).unwrap();
        let response = wire::WorkflowResponse {
            actions: vec![end(Status::Failed)],
            ..Default::default()
        };
        stage.update("a", |instance| instance.finish_turn(response, NOW));

        rerun_as_b(&mut stage, later).unwrap();
        let copy = stage.describe("b");
        assert_eq!(raised_names(&copy.history), ["early"]);
        assert_eq!(raised_names(&copy.inbox), expected);
    }
}

#[test]
fn a_task_that_runs_again_begins_at_the_time_of_the_rerun() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0)]);
    stage.request("a", terminate()).unwrap();
    let request = wire::RerunWorkflowFromEventRequest::default();
    let copy = rerun::copy(&stage.stored("a"), &request, LaterEvents::Keep).unwrap();

    let later = Timestamp::from_secs(5_000);
    let change = InstanceChange::new(1, copy);
    stage
        .update("b", |instance| instance.change(change, later))
        .unwrap();

    let waits = stage.describe("b").waits;
    assert!(
        !waits.is_empty() && waits.iter().all(|wait| wait.since == later),
        "{waits:?}"
    );
}

#[test]
fn a_rerun_is_refused_if_the_events_do_not_fit_into_its_inbox() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0)]);
    for _ in 0..MAX_INBOX_EVENTS {
        stage.request("a", raise("tick")).unwrap();
    }
    stage.turn("a", Vec::new());
    stage.request("a", raise("tick")).unwrap();
    stage.request("a", terminate()).unwrap();

    let refusal = rerun_as_b(&mut stage, LaterEvents::Keep).unwrap_err();
    assert_eq!(refusal.kind(), InstanceRefusalKind::Invalid);
    assert!(stage.rows("b").is_empty());
    rerun_as_b(&mut stage, LaterEvents::Drop).unwrap();
}

#[test]
fn only_the_execution_that_was_copied_records_its_copy() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0)]);
    stage.request("a", terminate()).unwrap();
    let original = stage.stored("a");
    let record = InstanceChange {
        precondition: Some(original.precondition()),
        ..InstanceChange::new(u64::MAX, InstanceOperation::RecordCopy("b".into()))
    };
    let mut send = |change| stage.update("a", |instance| instance.change(change, SOON));

    send(record.clone()).unwrap();
    assert_eq!(stage.stored("a").copy_id(), Some("b"));
    // Retention counts from the last update, which has not changed.
    assert_eq!(stage.stored("a").state(), original.state());

    let mut send = |change| stage.update("a", |instance| instance.change(change, SOON));
    send(InstanceChange::new(u64::MAX - 1, start())).unwrap();
    let refusal = send(record).unwrap_err();
    assert_eq!(refusal.kind(), InstanceRefusalKind::Replaced);
    assert_eq!(stage.stored("a").copy_id(), None);
}
