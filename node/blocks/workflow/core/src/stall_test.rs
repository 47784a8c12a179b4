//! The stalls that Dapr does not have: non-determinism, crashing activities, and limits.

use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::{self as wire, OrchestrationStatus as Status, WorkflowAction};
use callboard_types::Timestamp;

use crate::events::failure;
use crate::limits::{MAX_APPS, MAX_INSTANCE_BYTES, MAX_OPEN_TASKS, MAX_STEP_BYTES};
use crate::refusal::{InstanceRefusal, InstanceRefusalKind};
use crate::requests::{InstanceOperation, TaskResult};
use crate::stage_test::*;
use crate::stall::{Stall, StallKind};
use crate::workers::MAX_LOSSES;

fn failed(error_type: &str) -> WorkflowAction {
    let end = wire::CompleteWorkflowAction {
        workflow_status: Status::Failed.into(),
        failure_details: Some(failure(error_type, "it called another activity")),
        ..Default::default()
    };
    action(9, Action::CompleteWorkflow(end))
}

fn finish_with(stage: &mut WorkflowStage, task: i32, bytes: usize) -> Result<(), InstanceRefusal> {
    let result = TaskResult {
        execution_id: stage.instance("a").execution().unwrap().id().to_owned(),
        task_id: task,
        app: "shop".into(),
        output: Some("x".repeat(bytes)),
        ..Default::default()
    };
    stage
        .request("a", InstanceOperation::Finish(result))
        .map(drop)
}

fn stall_kind(stage: &WorkflowStage) -> Option<StallKind> {
    stage.stored("a").stall_kind()
}

/// Returns the ids of the activities that no worker may get.
fn held_back(stage: &WorkflowStage) -> Vec<i32> {
    let execution = stage.stored("a");
    let held = execution
        .due_activities()
        .filter(|work| execution.holds_back(work));
    held.filter_map(|work| work.task).collect()
}

#[test]
fn non_determinism_stalls_takes_events_and_ends_with_the_former_code() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0)]);
    stage.finish("a", 0);
    stage.turn("a", vec![activity(1), failed("NonDeterminismError")]);
    assert_eq!(stall_kind(&stage), Some(StallKind::NonDeterminism));

    stage.request("a", raise("paid")).unwrap();
    stage
        .request("a", InstanceOperation::Suspend(Default::default()))
        .unwrap();
    assert_eq!(stall_kind(&stage), Some(StallKind::NonDeterminism));

    stage.turn("a", Vec::new());
    assert_eq!(stage.stored("a").status(), Status::Suspended);
    assert_eq!(raised_names(&stage.describe("a").history), ["paid"]);
}

#[test]
fn a_worker_that_ends_a_workflow_as_stalled_lacks_its_version() {
    let stage = WorkflowStage::after_first_turn(vec![end(Status::Stalled)]);
    assert_eq!(stall_kind(&stage), Some(StallKind::VersionNotAvailable));
}

#[test]
fn a_stall_for_a_deployment_has_an_alarm_until_a_worker_has_the_workflow() {
    let grace_end = Timestamp::from_secs(1_300);
    let deployed = Timestamp::from_secs(1_000);
    assert_eq!(Stall::awaits_deployment("order", deployed, grace_end), None);
    let stall = Stall::awaits_deployment("order", deployed, deployed).unwrap();
    let mut stage = WorkflowStage::new();
    stage.update("a", |instance| instance.stall(&stall, NOW));
    assert_eq!(stage.alarm("a"), Some(grace_end));

    stage.fire_alarm("a");
    assert_eq!(stage.alarm("a"), None);
    stage.update("a", |instance| instance.stall(&stall, NOW));
    assert_eq!(stage.alarm("a"), Some(grace_end));

    stage.turn("a", Vec::new());
    assert_eq!((stall_kind(&stage), stage.alarm("a")), (None, None));
}

#[test]
fn an_activity_that_crashes_its_workers_waits_for_a_resumption_or_an_hour() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0), activity(1)]);
    let lose = |stage: &mut WorkflowStage| {
        stage.memory.clear();
        stage.update("a", |instance| instance.count_loss(0, NOW));
    };
    let review = |stage: &mut WorkflowStage| {
        stage.update("a", |instance| instance.end_stall(NOW, |_, _| true));
        stall_kind(stage)
    };

    for _ in 0..MAX_LOSSES {
        assert_eq!(stall_kind(&stage), None);
        lose(&mut stage);
    }
    assert!(
        stage
            .stored("a")
            .stall_description()
            .unwrap()
            .contains("`pay`")
    );

    // The other activity and the turns go on.
    assert_eq!(held_back(&stage), [0]);
    stage.finish("a", 1);
    stage.turn("a", Vec::new());
    assert_eq!(review(&mut stage), Some(StallKind::Crashes));

    stage
        .request("a", InstanceOperation::Resume(Default::default()))
        .unwrap();
    assert_eq!(review(&mut stage), None);
    lose(&mut stage);
    assert_eq!(held_back(&stage), [0]);

    assert_eq!(stage.alarm("a"), Some(Timestamp::from_secs(4_600)));
    stage.fire_alarm("a");
    assert_eq!(review(&mut stage), None);
}

#[test]
fn actions_over_a_limit_stall_the_instance_and_leave_its_turn_undone() {
    let huge = wire::ScheduleTaskAction {
        input: Some("x".repeat(MAX_STEP_BYTES)),
        ..Default::default()
    };
    let apps = (2..=MAX_APPS as i32 + 1).map(|id| routed_to(&format!("app{id}"), activity(id)));

    for mut actions in [
        vec![action(2, Action::ScheduleTask(huge))],
        (2..=MAX_OPEN_TASKS as i32 + 1).map(activity).collect(),
        apps.collect(),
    ] {
        let mut stage = WorkflowStage::after_first_turn(vec![activity(0)]);
        stage.finish("a", 0);
        actions.push(child(1, "c"));
        stage.turn("a", actions);

        assert_eq!(stall_kind(&stage), Some(StallKind::Limit));
        assert_eq!(stage.outline("a"), "WS ES TS0 ES | TC0");
        assert!(stage.deliver("a").is_empty());
        assert!(!stage.instance("a").execution().unwrap().is_open(0));

        stage.turn("a", vec![end(Status::Completed)]);
        assert_eq!(stage.outline("a"), "WS ES TS0 ES WS TC0 EC |");
    }
}

/// The stage checks that each commit fits into one command of the log.
#[test]
fn results_of_more_than_one_command_reach_the_history_in_several_turns() {
    const RESULTS: i32 = 1_000;
    let mut stage = WorkflowStage::after_first_turn((0..RESULTS).map(activity).collect());
    for task in 0..RESULTS {
        finish_with(&mut stage, task, 25_000).unwrap();
    }

    let mut turns = 0;
    while stage.stored("a").needs_turn() {
        stage.memory.clear();
        stage.turn("a", Vec::new());
        turns += 1;
    }

    let results = (0..RESULTS).map(|task| format!("TC{task}"));
    let outline = stage.outline("a");
    assert!(
        outline
            .split(' ')
            .filter(|event| event.starts_with("TC"))
            .eq(results)
    );
    assert!(turns > 1 && outline.ends_with('|'));
}

#[test]
fn a_result_that_does_not_fit_is_refused_and_stalls_the_instance_until_an_app_terminates_it() {
    let mut stage = WorkflowStage::after_first_turn((0..10).map(activity).collect());
    for task in 0..8 {
        finish_with(&mut stage, task, MAX_INSTANCE_BYTES / 9).unwrap();
    }
    for _attempt in 0..2 {
        let refusal = finish_with(&mut stage, 8, MAX_INSTANCE_BYTES / 9).unwrap_err();
        assert_eq!(refusal.kind(), InstanceRefusalKind::Stalled);
    }
    assert_eq!(stall_kind(&stage), Some(StallKind::Full));
    assert_eq!(held_back(&stage), [8, 9]);

    stage.request("a", terminate()).unwrap();
    assert_eq!(stage.stored("a").status(), Status::Terminated);
    stage.request("a", purge()).unwrap();
    assert!(stage.is_empty());
}

#[test]
fn the_stall_of_dapr_for_size_refuses_events_but_not_a_termination() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0)]);
    let stall = StallKind::PayloadSize.because("large");
    stage.update("a", |instance| instance.stall(&stall, NOW));

    let refusal = stage.request("a", raise("go")).unwrap_err();
    assert_eq!(refusal.kind(), InstanceRefusalKind::Stalled);
    stage.request("a", terminate()).unwrap();
    assert_eq!(stage.stored("a").status(), Status::Terminated);
}
