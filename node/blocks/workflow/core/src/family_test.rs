//! Instances that send each other messages, which may be late or arrive twice.

use std::time::Duration;

use callboard_policy::workflow::WorkflowRetention;
use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::{
    self as wire, HistoryPropagationScope as Scope, OrchestrationStatus as Status,
};
use callboard_types::Timestamp;
use proptest::prelude::*;

use crate::events::{EventRole, role};
use crate::family::will_report;
use crate::limits::MAX_REASON_BYTES;
use crate::outbox::{MessageOutcome, required_permission};
use crate::queue::QueueEntry;
use crate::refusal::InstanceRefusalKind as Kind;
use crate::requests::{ChangeResponse, InstanceChange, InstanceOperation, TaskResult};
use crate::rows::InstanceMeta;
use crate::rows::META_KEY;
use crate::stage_test::*;
use crate::stall::StallKind;

#[test]
fn a_repeated_start_creates_no_second_child_after_a_continue_as_new_or_a_purge() {
    let mut stage = WorkflowStage::after_first_turn(vec![child(0, "c")]);
    let start = stage.instance("a").next_message().unwrap().change;
    for status in [Status::ContinuedAsNew, Status::Completed] {
        stage.send("c", start.clone()).unwrap();
        stage.turn("c", vec![end(status)]);
    }
    stage.request("c", purge()).unwrap();
    stage.memory.clear();
    stage.fire_alarm("c");
    stage.deliver("c");
    assert_eq!(stage.outline("a"), "WS ES CWIC0 | CWIC0");
    assert!(
        stage.deliver("a").is_empty(),
        "the result confirms the start"
    );
    stage.memory.clear();
    stage.send("c", start).unwrap();
    let left = stage
        .tables
        .state_rows()
        .filter(|(actor, ..)| **actor == key("c").actor());
    assert_eq!(
        left.map(|(_, key, row)| (key, row.expires_at.is_some()))
            .collect::<Vec<_>>(),
        [("receipts", true)]
    );
    assert_eq!(stage.alarm("c"), None);
}

#[test]
fn an_ended_child_reports_again_to_a_restored_parent_that_repeats_its_start() {
    let mut stage = WorkflowStage::after_first_turn(vec![child(0, "c")]);
    let awaited = |stage: &WorkflowStage| stage.describe("a").awaited_children("default").count();
    let reports = |stage: &WorkflowStage| {
        will_report(&key("c"), &stage.rows("c"), stage.stored("a").id()).unwrap()
    };
    assert_eq!((awaited(&stage), reports(&stage)), (0, false));
    let first = stage.deliver("a").remove(0).change;
    assert_eq!((awaited(&stage), reports(&stage)), (1, true));
    stage.turn("c", vec![end(Status::Completed)]);
    assert!(reports(&stage));
    let lost = stage.instance("c").next_message().unwrap();
    stage.update("c", |instance| {
        instance.finish_message(lost, MessageOutcome::Delivered, NOW)
    });
    assert!(!reports(&stage));
    for _ in 0..2 {
        stage.send("c", first.clone()).unwrap();
    }
    assert_eq!(stage.deliver("c").len(), 1);
    assert_eq!(stage.outline("a"), "WS ES CWIC0 | CWIC0");
    stage.request("c", start()).unwrap();
    assert!(!reports(&stage), "a stranger has the id");
}

#[test]
fn a_termination_follows_the_start_passes_ended_children_and_spares_strangers() {
    let mut stage = WorkflowStage::after_first_turn(vec![child(0, "ended"), child(1, "stranger")]);
    stage.request("stranger", start()).unwrap();
    stage.deliver("a");
    assert_eq!(stage.outline("a"), "WS ES CWIC0 CWIC1 | CWIF1");
    stage.turn(
        "ended",
        vec![child(0, "grandchild"), end(Status::Completed)],
    );
    let detached = wire::CreateDetachedWorkflowAction {
        instance_id: "detached".into(),
        ..Default::default()
    };
    stage.turn(
        "a",
        vec![
            child(2, "late"),
            action(3, Action::CreateDetachedWorkflow(detached)),
        ],
    );
    stage.request("a", terminate()).unwrap();
    stage.request("a", purge()).unwrap();
    stage.memory.clear();
    stage.deliver("a");
    stage.deliver("ended");
    let statuses =
        ["late", "grandchild", "ended", "stranger", "detached"].map(|id| stage.stored(id).status());
    assert_eq!(
        statuses,
        [
            Status::Terminated,
            Status::Terminated,
            Status::Completed,
            Status::Pending,
            Status::Pending
        ]
    );
    assert!(stage.rows("a").is_empty());
}

#[test]
fn a_start_that_is_sent_after_a_termination_ends_the_child_in_the_same_step() {
    for has_arrived in [false, true] {
        let mut stage = WorkflowStage::after_first_turn(vec![child(0, "c")]);
        let first = stage.instance("a").next_message().unwrap().change;
        if has_arrived {
            stage.send("c", first.clone()).unwrap();
        }
        stage.request("a", terminate()).unwrap();
        stage.instance("a").restart_messages();
        let second = stage.instance("a").next_message().unwrap().change;
        for start in [second, first] {
            stage.send("c", start).unwrap();
            assert_eq!(stage.outline("c"), "WS ES ET EC |");
        }
        stage.memory.clear();
        stage.deliver("a");
        assert_eq!(stage.outline("c"), "WS ES ET EC |");
    }
}

#[test]
fn a_parent_hears_of_a_child_that_is_purged_or_terminated_and_then_replaced() {
    for end in [purge(), terminate()] {
        let mut stage = WorkflowStage::after_first_turn(vec![child(0, "c")]);
        stage.deliver("a");
        stage.force("c", end);
        stage.request("c", start()).unwrap();
        stage.deliver("c");
        assert_eq!(stage.outline("a"), "WS ES CWIC0 | CWIF0");
    }
}

#[test]
fn an_id_with_children_is_used_again_only_after_a_look_at_them() {
    let mut stage = WorkflowStage::after_first_turn(vec![child(0, "c"), end(Status::Completed)]);
    assert_eq!(
        stage.request("a", start()).unwrap_err().kind(),
        Kind::AlreadyExists
    );
    stage.deliver("a");
    assert_eq!(
        stage.request("a", start()),
        Ok(ChangeResponse::CheckChildren)
    );
    let checked = start_with(|start| start.checked_execution = stage.stored("a").id().into());
    assert_eq!(stage.request("a", checked), Ok(ChangeResponse::Done));
}

#[test]
fn a_child_at_an_absent_app_waits_without_an_alarm_until_its_parent_is_terminated() {
    let mut stage = WorkflowStage::after_first_turn(vec![routed_to("bank", child(0, "c"))]);
    let attempt = |stage: &mut WorkflowStage, outcome| {
        assert!(stage.instance("a").on_wake_up("bank"));
        let message = stage.instance("a").next_message().unwrap();
        stage.update("a", |instance| {
            instance.finish_message(message, outcome, NOW)
        });
    };
    attempt(&mut stage, MessageOutcome::Failed);
    stage.fire_alarm("a");
    attempt(&mut stage, MessageOutcome::AppAbsent);
    assert_eq!(stage.alarm("a"), None);
    assert_eq!(stage.wake_ups("a"), ["bank"]);
    stage.request("a", terminate()).unwrap();
    attempt(&mut stage, MessageOutcome::AppAbsent);
    stage.deliver("a");
    assert_eq!(stage.tables.reminder_rows().count(), 0);
}

#[test]
fn the_termination_of_a_child_waits_for_a_node_of_its_app_but_for_no_worker() {
    let mut stage = WorkflowStage::after_first_turn(vec![routed_to("bank", child(0, "c"))]);
    stage.deliver("a");
    stage.request("a", terminate()).unwrap();
    let message = stage.instance("a").next_message().unwrap();
    stage.update("a", |instance| {
        instance.finish_message(message, MessageOutcome::AppAbsent, NOW)
    });
    assert_eq!(stage.wake_ups("a"), ["bank"]);
    stage.memory.clear();
    stage.fire_alarm("a");
    assert!(stage.alarm("a").is_some(), "the app may still be absent");
    stage.deliver("a");
    assert_eq!(stage.stored("c").status(), Status::Terminated);
    assert_eq!(stage.alarm("a"), None);
}

#[test]
fn the_termination_by_an_operator_needs_no_permission_at_any_depth() {
    for is_from_operator in [false, true] {
        let mut stage = WorkflowStage::after_first_turn(vec![routed_to("bank", child(0, "c"))]);
        stage.deliver("a");
        stage.turn("c", vec![routed_to("mint", child(0, "g"))]);
        stage.deliver("c");
        stage
            .send(
                "a",
                InstanceChange {
                    is_from_operator,
                    ..InstanceChange::new(u64::MAX, terminate())
                },
            )
            .unwrap();
        for (parent, child) in [("a", "c"), ("c", "g")] {
            stage.memory.clear();
            let sent = stage
                .deliver(parent)
                .into_iter()
                .find(|message| message.target.id == child)
                .unwrap();
            assert_eq!(
                required_permission(&sent.change).is_none(),
                is_from_operator
            );
        }
    }
}

#[test]
fn a_termination_for_many_apps_is_one_row_that_the_alarm_sends_again() {
    for (apps, output_bytes) in [(200, 1), (3, MAX_REASON_BYTES)] {
        let mut stage = WorkflowStage::new();
        for task in 0..apps {
            let app = format!("app{task}");
            stage.turn("a", vec![routed_to(&app, child(task, "c"))]);
            let result = TaskResult {
                app,
                child_id: Some("c".into()),
                ..stage.result("a", task)
            };
            stage
                .request("a", InstanceOperation::Finish(result))
                .unwrap();
        }
        let terminated = wire::ExecutionTerminatedEvent {
            input: Some("x".repeat(output_bytes)),
            recurse: true,
        };
        stage
            .request("a", InstanceOperation::Terminate(terminated))
            .unwrap();
        assert_eq!(
            stage
                .rows("a")
                .keys()
                .filter(|key| key.starts_with("outbox"))
                .count(),
            1
        );
        assert!(stage.wake_ups("a").is_empty());
        let message = stage.instance("a").next_message().unwrap();
        stage.update("a", |instance| {
            instance.finish_message(message, MessageOutcome::AppAbsent, NOW)
        });
        stage.fire_alarm("a");
        assert_eq!(stage.deliver("a").len(), apps as usize);
        assert_eq!(stage.tables.reminder_rows().count(), 0);
    }
}

#[test]
fn a_child_with_an_invalid_name_does_not_prevent_a_termination() {
    let mut stage =
        WorkflowStage::after_first_turn(vec![routed_to(&"x".repeat(2_000), child(0, "c"))]);
    stage.request("a", terminate()).unwrap();
    assert_eq!(stage.stored("a").status(), Status::Terminated);
    assert_eq!(stage.tables.reminder_rows().count(), 0);
}

#[test]
fn an_event_and_a_termination_reach_another_instance_once() {
    let instance = Some(wire::WorkflowInstance {
        instance_id: "b".into(),
        execution_id: None,
    });
    let send = Action::SendEvent(wire::SendEventAction {
        instance,
        ..Default::default()
    });
    let stop = Action::TerminateWorkflow(wire::TerminateWorkflowAction {
        instance_id: "b".into(),
        ..Default::default()
    });
    let mut stage = WorkflowStage::after_first_turn(vec![
        action(0, send),
        action(1, stop),
        end(Status::ContinuedAsNew),
    ]);
    stage.request("b", start()).unwrap();
    let messages = stage.deliver("a");
    assert_eq!(stage.outline("b"), "WS ES ER ET EC |");
    stage.request("b", start()).unwrap();
    for message in messages {
        stage.send("b", message.change).unwrap();
    }
    assert_eq!(stage.outline("b"), "| ES");
}

fn with_heir() -> WorkflowStage {
    let heir = wire::CreateChildWorkflowAction {
        instance_id: "c".into(),
        history_propagation_scope: Some(Scope::Lineage.into()),
        ..Default::default()
    };
    let mut stage =
        WorkflowStage::after_first_turn(vec![action(0, Action::CreateChildWorkflow(heir))]);
    stage.deliver("a");
    stage
}

#[test]
fn a_task_sees_as_much_history_as_its_scope_says() {
    for (scope, expected) in [
        (Scope::None, &[][..]),
        (Scope::OwnHistory, &[("c", 3)]),
        (Scope::Lineage, &[("a", 3), ("c", 3)]),
    ] {
        let mut stage = with_heir();
        let task = wire::ScheduleTaskAction {
            history_propagation_scope: Some(scope.into()),
            ..Default::default()
        };
        stage.turn(
            "c",
            vec![action(0, Action::ScheduleTask(task)), activity(1)],
        );
        let chunks = stage
            .stored("c")
            .activity_request(0)
            .unwrap()
            .propagated_history
            .unwrap_or_default()
            .chunks;
        assert_eq!(
            chunks
                .iter()
                .map(|chunk| (&*chunk.instance_id, chunk.raw_events.len()))
                .collect::<Vec<_>>(),
            expected
        );
    }
}

#[test]
fn the_rows_keep_their_bytes() {
    let mut stage = with_heir();
    let retention = WorkflowRetention {
        terminated: Some(Duration::from_secs(1)),
        ..Default::default()
    };
    stage.instance("c").set_retention(retention.into());
    stage.respond(
        "c",
        wire::WorkflowResponse {
            actions: vec![child(0, "")],
            custom_status: Some("s".into()),
            ..Default::default()
        },
    );
    stage.update("c", |instance| {
        instance.stall(&StallKind::PayloadSize.because("large"), NOW)
    });
    stage.force("c", terminate());
    stage
        .request("a", InstanceOperation::Suspend(Default::default()))
        .unwrap();
    let hex = |row: &[u8]| {
        row.iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    let rows = stage.rows("a").into_iter().chain(stage.rows("c"));
    let lines: String = rows
        .map(|(key, row)| format!("{key} {}\n", hex(&row)))
        .collect();
    assert!(
        lines == include_str!("../golden_rows.txt"),
        "stores and backups have other bytes than these:\n{lines}"
    );
}

#[test]
fn the_fields_of_stalls_queues_and_reruns_keep_their_bytes() {
    let entry = QueueEntry {
        app: "a".into(),
        is_turn: true,
        name: "n".into(),
        since: 6,
        count: 7,
    };
    let meta = InstanceMeta {
        inbox_offset: 1,
        stall_kind: StallKind::Full.into(),
        stall_retry_at: Some(3),
        losses: [(4, 5)].into(),
        queued: vec![entry],
        copy_id: Some("c".into()),
        is_copy: true,
        ..InstanceMeta::default()
    };

    let fields: [&[u8]; 7] = [
        b"\x80\x01\x01",
        b"\x88\x01\x07",
        b"\x90\x01\x03",
        b"\x9a\x01\x04\x08\x04\x10\x05",
        b"\xa2\x01\x0c\x0a\x01a\x10\x01\x1a\x01n\x20\x06\x28\x07",
        b"\xaa\x01\x01c",
        b"\xb0\x01\x01",
    ];
    assert_eq!(prost::Message::encode_to_vec(&meta), fields.concat());
}

/// Does what the stored wake-up and alarm of an instance ask for, and nothing else. `sent` gets
/// each request.
fn wake(stage: &mut WorkflowStage, id: &str, sent: &mut Vec<(String, InstanceChange)>) {
    if stage.alarm(id).is_some() {
        stage.fire_alarm(id);
        sent.extend(
            stage
                .deliver(id)
                .into_iter()
                .map(|message| (message.target.id, message.change)),
        );
    }
    if stage.wake_ups(id).is_empty() {
        return;
    }
    let stored = stage.stored(id);
    if !stored.needs_turn() {
        let task = stored.due_activities().find_map(|work| work.task);
        let task = task.expect("a wake-up has work");
        let result = InstanceChange::new(0, InstanceOperation::Finish(stage.result(id, task)));
        sent.push((id.to_owned(), result.clone()));
        stage.send(id, result).unwrap();
    } else if !stored.has_history() {
        let last = if id == "a" {
            child(2, "c")
        } else {
            activity(2)
        };
        stage.turn(
            id,
            vec![
                activity(0),
                timer(1, Timestamp::from_secs(1_010), None),
                last,
            ],
        );
    } else {
        stage.turn(
            id,
            stored
                .history
                .open_tasks()
                .next()
                .map_or(vec![end(Status::Completed)], |_| vec![]),
        );
    }
}

proptest! {
    #[test]
    fn after_crashes_and_repetitions_the_wake_ups_end_each_instance_with_each_event_once(
        steps in prop::collection::vec((0..6_u8, any::<prop::sample::Index>()), 0..40),
    ) {
        let mut stage = WorkflowStage::new();
        let mut sent: Vec<(String, InstanceChange)> = Vec::new();
        let mut raised = Vec::new();
        for (number, (step, choice)) in (1 << 32..).zip(steps) {
            let id = *choice.get(&["a", "c"]);
            match step {
                0 => stage.memory.clear(),
                1 if !sent.is_empty() => {
                    let (target, change) = choice.get(&sent).clone();
                    stage.send(&target, change).unwrap();
                }
                // The sender crashes while its message is on the way.
                2 => {
                    sent.extend(stage.instance(id).next_message().map(|message| (message.target.id, message.change)));
                    stage.memory.remove(id);
                }
                3 if stage.stored("a").status() != Status::Completed => {
                    let event = InstanceChange::new(number, raise(&number.to_string()));
                    raised.push(number.to_string());
                    sent.push(("a".to_owned(), event.clone()));
                    stage.send("a", event).unwrap();
                }
                _ => wake(&mut stage, id, &mut sent),
            }
            if stage.rows(id).contains_key(META_KEY) {
                let stored = stage.stored(id);
                let live = stage.instance(id).execution().unwrap();
                prop_assert_eq!((stored.history.events(), &stored.inbox), (live.history.events(), &live.inbox));
                prop_assert!(stored.history.open_tasks().eq(live.history.open_tasks()));
            }
        }
        for id in ["a", "c"].repeat(12) {
            wake(&mut stage, id, &mut sent);
        }
        prop_assert_eq!(stage.tables.reminder_rows().count(), 0);
        let parent = stage.describe("a");
        prop_assert_eq!(raised_names(&parent.history), raised);
        for ended in [parent, stage.describe("c")] {
            prop_assert_eq!(ended.state.workflow_status(), Status::Completed);
            let results = |task| ended.history.iter().filter(|event| role(event) == EventRole::ResultOf(task)).count();
            prop_assert_eq!([0, 1, 2].map(results), [1; 3]);
        }
    }
}
