//! The rules of one instance.

use std::time::Duration;

use callboard_policy::workflow::WorkflowRetention;
use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::{self as wire, OrchestrationStatus as Status, WorkflowAction};
use callboard_types::Timestamp;

use crate::description::WaitReason;
use crate::events::{NEVER, event, from_wire, to_wire};
use crate::instance::WorkflowInstance;
use crate::limits::{MAX_INBOX_EVENTS, MAX_OPEN_TASKS};
use crate::notes::ExecutionSpan;
use crate::refusal::InstanceRefusalKind as Kind;
use crate::requests::{
    Insistence, InstanceChange, InstanceOperation, InstancePrecondition, TaskResult,
};
use crate::rerun;
use crate::rows::{HISTORY, INBOX, InstanceRows, META_KEY, row_key};
use crate::stage_test::*;
use crate::stall::StallKind;

const SOON: Timestamp = Timestamp::from_secs(2_000);
const LATER: Timestamp = Timestamp::from_secs(3_000);

#[test]
fn a_chain_has_the_events_of_dapr_and_its_purge_leaves_nothing() {
    let mut stage = WorkflowStage::new();
    for id in 0..3 {
        stage.turn("a", vec![activity(id)]);
        assert_eq!(stage.wake_ups("a"), ["shop"]);
        stage.finish("a", id);
    }
    assert_eq!(
        stage.request("a", purge()).unwrap_err().kind(),
        Kind::NotCompleted
    );
    stage.turn("a", vec![end(Status::Completed)]);
    assert_eq!(
        stage.outline("a"),
        "WS ES TS0 WS TC0 TS1 WS TC1 TS2 WS TC2 EC |"
    );
    let stored = stage.stored("a");
    let rows: Vec<_> = stored
        .meta
        .state_keys()
        .iter()
        .map(|key| stage.rows("a")[key].clone())
        .collect();
    assert_eq!(
        stored.meta.state_from(&rows).unwrap().output.as_deref(),
        Some("7")
    );
    stage.request("a", purge()).unwrap();
    assert!(stage.is_empty());
    assert_eq!(
        stage.request("a", raise("go")).unwrap_err().kind(),
        Kind::NotFound
    );
}

#[test]
fn a_task_takes_one_result_and_only_from_its_target() {
    let mut stage =
        WorkflowStage::after_first_turn(vec![child(2, "c"), timer(1, SOON, None), activity(0)]);
    let right = stage.result("a", 0);
    let wrong = [
        TaskResult {
            app: "other".into(),
            ..right.clone()
        },
        TaskResult {
            execution_id: "former".into(),
            ..right.clone()
        },
        TaskResult {
            child_id: Some("c".into()),
            ..right.clone()
        },
        TaskResult {
            task_id: 2,
            child_id: Some("stranger".into()),
            ..right.clone()
        },
    ];
    for result in wrong.into_iter().chain([1, 2, 3].map(|task_id| TaskResult {
        task_id,
        ..right.clone()
    })) {
        stage
            .request("a", InstanceOperation::Finish(result))
            .unwrap();
    }
    assert!(stage.describe("a").inbox.is_empty());
    stage.finish("a", 0);
    stage.finish("a", 0);
    stage.memory.clear();
    stage.finish("a", 0);
    // The worker repeats an action, as a suspended one does.
    stage.turn("a", vec![activity(0)]);
    stage.finish("a", 0);
    assert_eq!(stage.outline("a"), "WS ES TS0 TC1 CWIC2 WS TC0 |");
}

#[test]
fn a_timer_is_never_early_and_an_event_cancels_its_oldest_timeout() {
    assert_eq!(
        from_wire(Some(callboard_proto::Timestamp {
            seconds: 0,
            nanos: 1
        })),
        Timestamp(1)
    );
    let mut stage = WorkflowStage::after_first_turn(vec![
        timer(0, SOON, Some("Go")),
        timer(1, LATER, Some("go")),
        timer(2, NEVER, Some("end")),
    ]);
    assert!(stage.wake_ups("a").is_empty());
    stage.update("a", |instance| instance.on_alarm(Timestamp(SOON.0 - 1)));
    assert_eq!(stage.alarm("a"), Some(SOON));
    stage.request("a", raise("GO")).unwrap();
    stage.turn("a", vec![]);
    assert_eq!(stage.alarm("a"), Some(LATER));
    stage.fire_alarm("a");
    assert_eq!(stage.outline("a"), "WS ES TC0 TC1 TC2 WS ER | TF1");
    assert_eq!(stage.alarm("a"), None);
    let reasons: Vec<_> = stage
        .describe("a")
        .waits
        .into_iter()
        .map(|wait| wait.reason)
        .collect();
    assert_eq!(
        reasons,
        [
            WaitReason::Turn,
            WaitReason::Event {
                name: Some("end".into()),
                until: None
            }
        ]
    );
}

#[test]
fn an_event_does_not_begin_a_scheduled_instance() {
    let mut stage = WorkflowStage::new();
    stage
        .request(
            "b",
            start_with(|start| start.event.scheduled_start_timestamp = Some(to_wire(SOON))),
        )
        .unwrap();
    stage.request("b", raise("go")).unwrap();
    assert!(stage.instance("b").begin_turn(NOW).is_none());
    assert_eq!(stage.alarm("b"), Some(SOON));
    stage.fire_alarm("b");
    assert_eq!(stage.wake_ups("b"), ["shop"]);
}

#[test]
fn a_termination_needs_no_worker_and_outruns_its_answer() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0), timer(1, SOON, None)]);
    stage.request("a", raise("go")).unwrap();
    stage.instance("a").begin_turn(NOW).unwrap();
    stage.request("a", terminate()).unwrap();
    let late = wire::WorkflowResponse {
        actions: vec![end(Status::ContinuedAsNew)],
        ..Default::default()
    };
    stage.update("a", |instance| instance.finish_turn(late, NOW));
    stage.request("a", terminate()).unwrap();
    assert_eq!(stage.outline("a"), "WS ES TS0 TC1 WS ER ET EC |");
    assert_eq!(stage.stored("a").state().output.as_deref(), Some("stop"));
    assert_eq!(stage.tables.reminder_rows().count(), 0);
}

#[test]
fn an_activity_that_completed_code_has_not_awaited_runs_until_its_result() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0), end(Status::Completed)]);
    assert_eq!(stage.wake_ups("a"), ["shop"]);
    stage.finish("a", 0);
    assert!(stage.wake_ups("a").is_empty() && !stage.stored("a").is_open(0));
    assert_eq!(stage.outline("a"), "WS ES TS0 EC |");
}

#[test]
fn a_continue_as_new_keeps_events_and_suspension_and_drops_tasks() {
    let mut stage =
        WorkflowStage::after_first_turn(vec![activity(0), activity(1), timer(2, SOON, None)]);
    let former_result = stage.result("a", 0);
    stage
        .request("a", InstanceOperation::Resume(Default::default()))
        .unwrap();
    assert!(stage.describe("a").inbox.is_empty());
    stage
        .request("a", InstanceOperation::Suspend(Default::default()))
        .unwrap();
    stage.instance("a").begin_turn(NOW).unwrap();
    stage.request("a", raise("unseen")).unwrap();
    stage.finish("a", 1);
    let carried = EventType::EventRaised(wire::EventRaisedEvent {
        name: "carried".into(),
        input: None,
    });
    let carryover_events = vec![
        event(NOW, carried),
        event(NOW, EventType::TaskCompleted(Default::default())),
    ];
    let next = wire::CompleteWorkflowAction {
        workflow_status: Status::ContinuedAsNew.into(),
        carryover_events,
        ..Default::default()
    };
    let actions = vec![child(3, "c"), action(4, Action::CompleteWorkflow(next))];
    stage.update("a", |instance| {
        instance.finish_turn(
            wire::WorkflowResponse {
                actions,
                ..Default::default()
            },
            NOW,
        )
    });
    assert_eq!(
        raised_names(&stage.describe("a").inbox),
        ["carried", "unseen"]
    );
    assert_eq!(stage.stored("a").status(), Status::Suspended);
    assert_eq!(stage.alarm("a"), None);
    stage.turn("a", vec![activity(0)]);
    stage
        .request("a", InstanceOperation::Finish(former_result))
        .unwrap();
    assert_eq!(stage.outline("a"), "WS ES ES ER ER TS0 |");
}

#[test]
fn tasks_are_below_the_span_of_their_execution_and_the_next_one_has_its_own_trace() {
    let mut stage = WorkflowStage::new();
    let context = wire::TraceContext {
        trace_parent: format!("00-{:032x}-{:016x}-01", 5, 6),
        ..Default::default()
    };
    stage
        .request(
            "b",
            start_with(|start| start.event.parent_trace_context = Some(context)),
        )
        .unwrap();
    stage.turn("b", vec![activity(0)]);
    let first = ExecutionSpan::from_start(&stage.stored("b").start).unwrap();
    assert_eq!(first.parent, Some(6));
    let below = stage
        .stored("b")
        .activity_request(0)
        .unwrap()
        .parent_trace_context
        .unwrap();
    assert_eq!(
        below.trace_parent,
        format!("00-{:032x}-{:016x}-01", 5, first.span)
    );
    stage.finish("b", 0);
    stage.turn("b", vec![end(Status::ContinuedAsNew)]);
    let second = ExecutionSpan::from_start(&stage.stored("b").start).unwrap();
    assert!(second.trace != 5 && second.parent.is_none());
}

fn patched(patches: &[&str], actions: Vec<WorkflowAction>) -> wire::WorkflowResponse {
    let version = wire::WorkflowVersion {
        name: Some("v1".into()),
        patches: patches.iter().map(ToString::to_string).collect(),
    };
    wire::WorkflowResponse {
        actions,
        version: Some(version),
        ..Default::default()
    }
}

#[test]
fn a_request_spares_another_execution_than_its_sender_has_seen() {
    let mut stage = WorkflowStage::new();
    for (id, operation) in (1 << 32..).zip([raise("go"), terminate(), purge()]) {
        let mut send = |name: &str, created| {
            let precondition = Some(InstancePrecondition {
                name: name.into(),
                created,
            });
            let insistence = Insistence::Forced.into();
            stage.send(
                "a",
                InstanceChange {
                    precondition,
                    insistence,
                    ..InstanceChange::new(id, operation.clone())
                },
            )
        };
        assert_eq!(send("other", None).unwrap_err().kind(), Kind::Replaced);
        assert_eq!(
            send("order", Some(NOW.0 - 1)).unwrap_err().kind(),
            Kind::Replaced
        );
        send("order", Some(NOW.0)).unwrap();
    }
    assert!(stage.is_empty());
}

#[test]
fn another_app_replaces_only_an_ended_instance_of_the_workflow_that_it_may_start() {
    let mut stage = WorkflowStage::new();
    stage
        .send("a", InstanceChange::new(1 << 32, terminate()))
        .unwrap();
    let mut start_as = |name: &str| {
        let precondition = Some(InstancePrecondition::for_workflow(name.into()));
        let start = start_with(|start| start.event.name = name.into());
        stage.send(
            "a",
            InstanceChange {
                precondition,
                ..InstanceChange::new(1 << 33, start)
            },
        )
    };
    assert_eq!(start_as("other").unwrap_err().kind(), Kind::AlreadyExists);
    start_as("order").unwrap();
}

#[test]
fn the_stall_of_an_activity_ends_when_it_fits_and_that_of_a_turn_does_not() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0)]);
    let status_with = |stage: &mut WorkflowStage, limit: usize| {
        stage.update("a", |instance| {
            instance.stall(&StallKind::PayloadSize.because("large"), NOW)
        });
        stage.update("a", |instance| {
            instance.end_stall(NOW, |_, bytes| bytes <= limit)
        });
        stage.stored("a").status()
    };
    assert_eq!(status_with(&mut stage, 1), Status::Stalled);
    assert_eq!(status_with(&mut stage, 1_000), Status::Running);
    stage.request("a", raise("go")).unwrap();
    assert_eq!(status_with(&mut stage, 1_000), Status::Stalled);
}

#[test]
fn code_that_does_not_fit_stalls_once_and_loses_nothing() {
    let missing = action(0, Action::WorkflowVersionNotAvailable(Default::default()));
    for (unfit, text) in [
        (
            patched(&["q"], vec![activity(1)]),
            "Patch mismatch. History patches: [p], current patches: [q]. ",
        ),
        (patched(&[], vec![missing]), "Version not available: v1"),
    ] {
        let mut stage = WorkflowStage::new();
        stage.respond("a", patched(&["p"], vec![activity(0)]));
        stage.finish("a", 0);
        stage.respond("a", unfit.clone());
        let stalled = stage.tables.clone();
        stage.respond("a", unfit.clone());
        for refused in [raise("go"), terminate(), purge()] {
            assert_eq!(
                stage.request("a", refused).unwrap_err().kind(),
                Kind::Stalled
            );
        }
        assert_eq!(stage.tables, stalled);
        assert_eq!(stage.outline("a"), "WS ES TS0 ES | TC0");
        assert_eq!(
            stage.describe("a").waits[0].reason,
            WaitReason::Stalled {
                description: text.into()
            }
        );
        assert_eq!(stage.wake_ups("a"), ["shop"]);
        assert_eq!(
            stage
                .instance("a")
                .begin_turn(NOW)
                .unwrap()
                .past_events
                .len(),
            3
        );

        stage.respond("a", patched(&["p", "r"], vec![activity(1)]));
        assert_eq!(stage.stored("a").status(), Status::Running);
        assert_eq!(**stage.stored("a").history.patches(), ["p", "r"]);
        stage.finish("a", 1);
        stage.respond("a", unfit);
        stage.force("a", terminate());
        assert_eq!(stage.stored("a").status(), Status::Terminated);
    }
}

#[test]
fn a_response_that_is_invalid_fails_the_instance_and_sends_nothing() {
    let without_kind = WorkflowAction {
        id: 1,
        ..Default::default()
    };
    for mut actions in [
        vec![activity(1), timer(1, SOON, None)],
        vec![activity(-1)],
        vec![without_kind],
        vec![action(
            1,
            Action::CreateDetachedWorkflow(Default::default()),
        )],
        vec![end(Status::Pending)],
    ] {
        actions.push(child(0, "c"));
        let stage = WorkflowStage::after_first_turn(actions);
        let failure = stage.stored("a").state().failure_details.unwrap();
        assert_eq!(failure.error_type, "InvalidWorkflowAction");
        assert_eq!(stage.outline("a"), "WS ES EC |");
        assert_eq!(stage.tables.reminder_rows().count(), 0);
    }
}

#[test]
fn work_in_a_queue_has_an_entry_in_place_of_its_wake_up() {
    let mut stage = WorkflowStage::after_first_turn(vec![
        activity(0),
        activity(1),
        routed_to("bank", activity(2)),
    ]);
    let defer_for = |stage: &mut WorkflowStage, app: &str| {
        stage.update("a", |instance| {
            instance.defer_work(|_, work| work.app == app)
        });
    };

    defer_for(&mut stage, "shop");
    assert_eq!(stage.wake_ups("a"), ["bank"]);
    assert_eq!(stage.queued(), [("pay".to_owned(), 2)]);

    // The entry is for the activities. The turn that a result makes due needs a wake-up.
    stage.memory.clear();
    let result = TaskResult {
        app: "bank".into(),
        ..stage.result("a", 2)
    };
    stage
        .request("a", InstanceOperation::Finish(result))
        .unwrap();
    assert_eq!(stage.wake_ups("a"), ["shop"]);

    defer_for(&mut stage, "shop");
    assert!(stage.wake_ups("a").is_empty());
    assert_eq!(stage.queued().len(), 2);

    stage.memory.clear();
    stage.force("a", purge());
    assert!(stage.is_empty());
}

#[test]
fn an_activity_is_as_old_as_the_event_that_has_led_to_it() {
    let mut stage = WorkflowStage::new();
    stage.instance("a").begin_turn(SOON).unwrap();
    let response = patched(&[], vec![activity(0)]);
    stage.update("a", |instance| instance.finish_turn(response, LATER));

    let stored = stage.stored("a");
    assert_eq!(stored.due_activities().next().unwrap().since, NOW);
}

#[test]
fn the_state_has_the_named_version_and_the_result_of_a_child_comes_from_its_app() {
    let mut stage = WorkflowStage::new();
    stage.respond("a", patched(&[], vec![routed_to("bank", child(0, "c"))]));
    let stored = stage.stored("a");
    let rows = stored
        .meta
        .state_keys()
        .into_iter()
        .map(|key| stage.rows("a")[&key].clone());
    let from_rows = stored.meta.state_from(&Vec::from_iter(rows)).unwrap();
    assert_eq!(from_rows, stored.state());
    assert_eq!(from_rows.version.as_deref(), Some("v1"));

    let result = TaskResult {
        app: "bank".into(),
        child_id: Some("c".into()),
        ..stage.result("a", 0)
    };
    stage
        .request("a", InstanceOperation::Finish(result))
        .unwrap();
    let router = stage.describe("a").inbox[0].router.clone().unwrap();
    assert_eq!(
        [&*router.source_app_id, router.target_app_id()],
        ["bank", "shop"]
    );
}

#[test]
fn patches_count_with_the_memory_that_they_need_when_decoded() {
    let mut stage = WorkflowStage::new();
    let response = patched(&[""; 100_000], Vec::new());
    let decoded = 100_000 * size_of::<String>();
    assert!(stage.instance("a").response_bytes(&response) > decoded);

    stage.respond("a", response);
    assert!(stage.instance("a").memory_bytes() > 2 * decoded);
}

#[test]
fn a_task_cannot_leave_its_namespace_or_forge_its_source() {
    let router = wire::TaskRouter {
        source_app_id: "bank".into(),
        target_app_namespace: Some("other".into()),
        target_app_id: None,
    };
    let mut stage = WorkflowStage::after_first_turn(
        [activity(0), child(1, "c")]
            .map(|task| WorkflowAction {
                router: Some(router.clone()),
                ..task
            })
            .into(),
    );
    assert_eq!(stage.outline("a"), "WS ES TS0 CWIC1 | TF0 CWIF1");
    assert_eq!(
        stage.describe("a").history[2]
            .router
            .as_ref()
            .unwrap()
            .source_app_id,
        "shop"
    );
    assert!(stage.deliver("a").is_empty());
}

#[test]
fn a_failure_with_very_many_causes_leaves_the_rows_readable() {
    let wrap = |inner, _| wire::TaskFailureDetails {
        inner_failure: Some(Box::new(inner)),
        ..Default::default()
    };
    let failure_details = Some((0..100).fold(Default::default(), wrap));
    let failed = wire::CompleteWorkflowAction {
        workflow_status: Status::Failed.into(),
        failure_details,
        ..Default::default()
    };
    assert_eq!(
        WorkflowStage::after_first_turn(vec![action(0, Action::CompleteWorkflow(failed))])
            .stored("a")
            .status(),
        Status::Failed
    );
}

#[test]
fn the_largest_fan_out_with_a_full_inbox_takes_results_and_can_be_terminated() {
    let mut stage = WorkflowStage::after_first_turn(vec![activity(0)]);
    stage.request("a", raise("first")).unwrap();
    stage.instance("a").begin_turn(NOW).unwrap();
    for _ in 1..MAX_INBOX_EVENTS {
        stage.request("a", raise("go")).unwrap();
    }
    assert_eq!(
        stage.request("a", raise("go")).unwrap_err().kind(),
        Kind::Busy
    );
    stage.finish("a", 0);
    assert_eq!(stage.describe("a").inbox.len(), MAX_INBOX_EVENTS + 1);
    assert!(stage.rows("a").len() < MAX_INBOX_EVENTS / 2);
    let actions = (1..=MAX_OPEN_TASKS as i32)
        .map(|id| child(id, ""))
        .collect();
    stage.update("a", |instance| {
        instance.finish_turn(
            wire::WorkflowResponse {
                actions,
                ..Default::default()
            },
            NOW,
        )
    });
    stage.request("a", terminate()).unwrap();
    assert_eq!(stage.describe("a").waits.len(), 2 * MAX_OPEN_TASKS);
}

#[test]
fn an_id_is_free_after_the_end_and_a_repeated_start_is_no_second_one() {
    let mut stage = WorkflowStage::new();
    let first = InstanceChange::new(u64::MAX, start());
    stage.send("b", first.clone()).unwrap();
    assert_eq!(
        stage.request("b", start()).unwrap_err().message,
        "an active workflow with ID 'b' already exists"
    );
    stage.turn("b", vec![end(Status::Completed)]);
    stage.send("b", first.clone()).unwrap();
    assert_eq!(
        stage
            .request("b", start_with(|start| start.is_unique = true))
            .unwrap_err()
            .kind(),
        Kind::AlreadyExists
    );
    stage.request("b", start()).unwrap();
    stage.send("b", first).unwrap();
    assert_eq!(stage.outline("b"), "| ES");
}

#[test]
fn retention_purges_by_the_status_and_spares_the_next_instance_of_the_id() {
    let retention = WorkflowRetention {
        completed: Some(Duration::from_secs(60)),
        ..Default::default()
    };
    let mut stage = WorkflowStage::new();
    for (status, due) in [(Status::Failed, None), (Status::Completed, Some(1_060))] {
        stage.instance("a").set_retention(retention.into());
        stage.turn("a", vec![end(status)]);
        assert_eq!(stage.alarm("a").map(Timestamp::as_secs), due);
        stage.request("a", start()).unwrap();
        stage.update("a", |instance| instance.on_alarm(LATER));
    }
    stage.instance("a").set_retention(retention.into());
    stage.turn("a", vec![end(Status::Completed)]);
    stage.fire_alarm("a");
    assert!(stage.is_empty());
}

#[test]
fn a_rerun_repeats_its_task_and_those_that_were_open() {
    let mut stage =
        WorkflowStage::after_first_turn(vec![activity(0), child(1, "c"), timer(2, SOON, None)]);
    let copy = |stage: &WorkflowStage, event_id| {
        let request = wire::RerunWorkflowFromEventRequest {
            event_id,
            new_instance_id: Some("b".into()),
            input: Some("other".into()),
            overwrite_input: true,
            ..Default::default()
        };
        rerun::copy(&stage.stored("a"), &request, rerun::LaterEvents::Drop)
            .map_err(|refusal| refusal.kind())
    };
    stage.finish("a", 0);
    stage.turn("a", vec![activity(3), activity(4)]);
    assert_eq!(copy(&stage, 3), Err(Kind::Invalid));
    stage.request("a", terminate()).unwrap();
    assert_eq!(copy(&stage, 2), Err(Kind::Invalid));
    assert_eq!(copy(&stage, u32::MAX), Err(Kind::NoSuchEvent));
    stage.request("b", copy(&stage, 3).unwrap()).unwrap();
    assert_eq!(
        stage
            .request("b", copy(&stage, 3).unwrap())
            .unwrap_err()
            .kind(),
        Kind::AlreadyExists
    );
    assert_eq!(stage.outline("b"), "WS ES TS0 CWIC1 TC2 WS TC0 TS3 |");
    assert_eq!(
        stage
            .stored("b")
            .activity_request(3)
            .unwrap()
            .input
            .as_deref(),
        Some("other")
    );
    assert!(stage.stored("b").needs_turn());
    assert_eq!(stage.deliver("b")[0].target.id, "b:0001");
    assert_eq!(stage.alarm("b"), Some(SOON));
}

#[test]
fn an_instance_is_damaged_if_its_rows_have_a_gap_or_belong_to_two_executions() {
    let mut stage = WorkflowStage::new();
    for id in 0..3 {
        stage.turn("a", vec![activity(id)]);
        stage.finish("a", id);
    }
    stage.request("a", raise("go")).unwrap();
    stage.request("b", start()).unwrap();
    stage.turn("b", vec![activity(0)]);

    let sound = stage.rows("a");
    let is_damaged = |rows: &InstanceRows| WorkflowInstance::load(key("a"), rows, 0).is_err();
    assert!(!is_damaged(&sound));

    for lost in [
        META_KEY.to_owned(),
        row_key(HISTORY, 0),
        row_key(HISTORY, 1),
        row_key(HISTORY, 2),
        row_key(INBOX, 0),
    ] {
        let mut rows = sound.clone();
        rows.remove(&lost).unwrap();
        assert!(is_damaged(&rows), "without {lost}");
        rows.insert(lost.clone(), Default::default());
        assert!(is_damaged(&rows), "with an empty {lost}");
    }

    let mut mixed = sound;
    mixed.insert(
        row_key(HISTORY, 0),
        stage.rows("b")[&row_key(HISTORY, 0)].clone(),
    );
    assert!(is_damaged(&mixed));
}
