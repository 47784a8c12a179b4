//! A test fixture that runs workflow instances on the real state machine of a partition, and
//! builders for the responses of a worker.

use std::collections::BTreeMap;

use callboard_machine::partition::{
    self, ActorCommand, ClaimCommand, MemoryTables, PartitionCommand, PartitionResponse,
};
use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::{self as wire, OrchestrationStatus as Status, WorkflowAction};
use callboard_types::{Epoch, NodeId, ReplicaId, Timestamp};

use crate::description::InstanceDescription;
use crate::events::{EventRole, role, to_wire};
use crate::execution::Execution;
use crate::instance::WorkflowInstance;
use crate::keys::{InstanceKey, WorkflowApp};
use crate::outbox::{InstanceMessage, MessageOutcome};
use crate::queue::{QueuedItems, WorkQueueName};
use crate::refusal::InstanceRefusal;
use crate::requests::{
    ChangeResponse, Insistence, InstanceChange, InstanceOperation, InstanceStart, TaskResult,
    TreeReach,
};
use crate::rows::InstanceRows;
use crate::stored::Uncommitted;

pub const NOW: Timestamp = Timestamp::from_secs(1_000);

/// The tables of a partition, and the workflow instances loaded from them.
#[derive(Default)]
pub struct WorkflowStage {
    pub tables: MemoryTables,
    /// The loaded instances, by id. Clear it to simulate a crash.
    pub memory: BTreeMap<String, WorkflowInstance>,
    counter: u64,
}

impl WorkflowStage {
    /// Creates a stage with the pending instance `a`.
    pub fn new() -> Self {
        let mut stage = Self::default();
        let claim = ClaimCommand {
            node: NodeId(1),
            replica: ReplicaId(1),
            nonce: 1,
            now: NOW,
            max_clock_offset_micros: 0,
        };
        stage.apply(&PartitionCommand::Claim(claim));

        stage.request("a", start()).unwrap();
        stage
    }

    /// Creates a stage in which the first turn of `a` has returned these actions.
    pub fn after_first_turn(actions: Vec<WorkflowAction>) -> Self {
        let mut stage = Self::new();
        stage.turn("a", actions);
        stage
    }

    fn apply(&mut self, command: &PartitionCommand) -> PartitionResponse {
        self.counter += 1;
        partition::apply(&mut self.tables, self.counter, command)
            .unwrap()
            .response
    }

    pub fn rows(&self, id: &str) -> InstanceRows {
        let actor = key(id).actor();
        let instance_rows = self
            .tables
            .state_rows()
            .filter(|(row_actor, ..)| **row_actor == actor);
        instance_rows
            .map(|(_, key, row)| (key.to_owned(), row.value.clone()))
            .collect()
    }

    /// Returns the instance, loading it from its rows if it is not in memory.
    pub fn instance(&mut self, id: &str) -> &mut WorkflowInstance {
        if !self.memory.contains_key(id) {
            let loaded =
                WorkflowInstance::load(key(id), &self.rows(id), u128::from(self.counter) << 64)
                    .unwrap();
            self.memory.insert(id.to_owned(), loaded);
        }
        self.memory.get_mut(id).unwrap()
    }

    /// Changes an instance, and commits.
    pub fn update<T>(&mut self, id: &str, change: impl FnOnce(&mut WorkflowInstance) -> T) -> T {
        let instance = self.instance(id);
        let outcome = change(instance);

        if instance.uncommitted() != Uncommitted::Nothing {
            let commit = instance.commit(NOW);
            let companions = commit
                .companions
                .into_iter()
                .map(|(actor, op)| (actor, vec![op]));
            for (actor, ops) in companions.chain([(key(id).actor(), commit.ops)]) {
                let command = ActorCommand {
                    epoch: Epoch(1),
                    actor,
                    write: None,
                    now: NOW,
                    ops,
                };
                partition::check(&command).unwrap();
                assert_eq!(
                    self.apply(&PartitionCommand::Actor(command)),
                    PartitionResponse::Done
                );
            }
        }

        outcome
    }

    pub fn send(
        &mut self,
        id: &str,
        change: InstanceChange,
    ) -> Result<ChangeResponse, InstanceRefusal> {
        self.update(id, |instance| instance.change(change, NOW))
    }

    pub fn request(
        &mut self,
        id: &str,
        operation: InstanceOperation,
    ) -> Result<ChangeResponse, InstanceRefusal> {
        self.send(id, InstanceChange::new(self.counter, operation))
    }

    pub fn force(&mut self, id: &str, operation: InstanceOperation) {
        let change = InstanceChange {
            insistence: Insistence::Forced.into(),
            ..InstanceChange::new(self.counter, operation)
        };
        self.send(id, change).unwrap();
    }

    /// Runs the turn that is due, with this response from the worker.
    pub fn respond(&mut self, id: &str, response: wire::WorkflowResponse) {
        self.instance(id).begin_turn(NOW).expect("a turn is due");
        self.update(id, |instance| instance.finish_turn(response, NOW));
    }

    pub fn turn(&mut self, id: &str, actions: Vec<WorkflowAction>) {
        self.respond(
            id,
            wire::WorkflowResponse {
                actions,
                ..Default::default()
            },
        );
    }

    pub fn result(&self, id: &str, task_id: i32) -> TaskResult {
        TaskResult {
            execution_id: self.stored(id).id().to_owned(),
            task_id,
            app: "shop".into(),
            ..Default::default()
        }
    }

    pub fn finish(&mut self, id: &str, task_id: i32) {
        self.request(id, InstanceOperation::Finish(self.result(id, task_id)))
            .unwrap();
    }

    /// Delivers all messages of an instance to their targets, and returns them.
    pub fn deliver(&mut self, id: &str) -> Vec<InstanceMessage> {
        let mut sent = Vec::new();
        while let Some(message) = self.instance(id).next_message() {
            let response = self.send(&message.target.id, message.change.clone());
            let outcome =
                response.map_or_else(MessageOutcome::Refused, |_| MessageOutcome::Delivered);
            self.update(id, |instance| {
                instance.finish_message(message.clone(), outcome, NOW)
            });
            sent.push(message);
        }
        sent
    }

    pub fn stored(&self, id: &str) -> Execution {
        Execution::load(&key(id), &self.rows(id))
            .unwrap()
            .expect("it exists")
    }

    pub fn describe(&self, id: &str) -> InstanceDescription {
        InstanceDescription::from_rows(&key(id), &self.rows(id))
            .unwrap()
            .expect("it exists")
    }

    /// Formats the history and, after a bar, the inbox: `WS ES TS0 | TC0`.
    ///
    /// Each event appears as the capitals of its kind, followed by the id of its task.
    pub fn outline(&self, id: &str) -> String {
        let abbreviate = |event: &wire::HistoryEvent| {
            let text = format!("{:?}", event.event_type.as_ref().unwrap());
            let kind: String = text
                .chars()
                .take_while(|c| *c != '(')
                .filter(char::is_ascii_uppercase)
                .collect();
            let task = if let EventRole::ResultOf(task) = role(event) {
                task
            } else {
                event.event_id
            };
            if task < 0 {
                kind
            } else {
                format!("{kind}{task}")
            }
        };

        let InstanceDescription { history, inbox, .. } = self.describe(id);
        history
            .iter()
            .map(abbreviate)
            .chain(["|".to_owned()])
            .chain(inbox.iter().map(abbreviate))
            .collect::<Vec<_>>()
            .join(" ")
    }

    pub fn alarm(&self, id: &str) -> Option<Timestamp> {
        self.tables
            .due_rows()
            .find(|(_, actor, _)| **actor == key(id).actor())
            .map(|(due, ..)| due)
    }

    pub fn fire_alarm(&mut self, id: &str) {
        let due = self.alarm(id).expect("an alarm is set");
        self.update(id, |instance| instance.on_alarm(due));
    }

    /// Returns the apps for which the instance has a wake-up reminder.
    pub fn wake_ups(&self, id: &str) -> Vec<String> {
        let reminders = self
            .tables
            .reminder_rows()
            .filter(|(actor, ..)| InstanceKey::from_actor(actor) == Some(key(id)));
        reminders
            .filter_map(|(actor, ..)| {
                Some(
                    WorkflowApp::from_wake_type(&actor.actor_type)?
                        .app
                        .to_string(),
                )
            })
            .collect()
    }

    /// Returns the name of the queue and the number of items of each stored queue entry.
    pub fn queued(&self) -> Vec<(String, u32)> {
        let entries = self.tables.state_rows().filter_map(|(actor, ..)| {
            let name = WorkQueueName::from_key(actor)?.name.to_string();
            Some((name, QueuedItems::from_key(actor)?.count))
        });
        entries.collect()
    }

    pub fn is_empty(&self) -> bool {
        self.tables.state_rows().count() + self.tables.reminder_rows().count() == 0
    }
}

pub fn key(id: &str) -> InstanceKey {
    InstanceKey::new("default", "shop", id)
}

pub fn start() -> InstanceOperation {
    start_with(|_| {})
}

pub fn start_with(edit: impl FnOnce(&mut InstanceStart)) -> InstanceOperation {
    let mut start = InstanceStart::default();
    start.event.name = "order".into();
    edit(&mut start);
    InstanceOperation::Start(Box::new(start))
}

pub fn raise(name: &str) -> InstanceOperation {
    InstanceOperation::Raise(wire::EventRaisedEvent {
        name: name.into(),
        input: None,
    })
}

pub fn terminate() -> InstanceOperation {
    InstanceOperation::Terminate(wire::ExecutionTerminatedEvent {
        input: Some("stop".into()),
        recurse: true,
    })
}

pub fn purge() -> InstanceOperation {
    InstanceOperation::Purge(TreeReach::Alone.into())
}

pub fn action(id: i32, action: Action) -> WorkflowAction {
    WorkflowAction {
        id,
        router: None,
        workflow_action_type: Some(action),
    }
}

pub fn activity(id: i32) -> WorkflowAction {
    action(
        id,
        Action::ScheduleTask(wire::ScheduleTaskAction {
            name: "pay".into(),
            ..Default::default()
        }),
    )
}

pub fn child(id: i32, instance_id: &str) -> WorkflowAction {
    let child = wire::CreateChildWorkflowAction {
        instance_id: instance_id.into(),
        ..Default::default()
    };
    action(id, Action::CreateChildWorkflow(child))
}

pub fn timer(id: i32, due: Timestamp, event: Option<&str>) -> WorkflowAction {
    let timer = wire::CreateTimerAction {
        fire_at: Some(to_wire(due)),
        name: event.map(Into::into),
        origin: None,
    };
    action(id, Action::CreateTimer(timer))
}

pub fn end(status: Status) -> WorkflowAction {
    let end = wire::CompleteWorkflowAction {
        workflow_status: status.into(),
        result: Some("7".into()),
        ..Default::default()
    };
    action(-1, Action::CompleteWorkflow(end))
}

pub fn routed_to(app: &str, action: WorkflowAction) -> WorkflowAction {
    WorkflowAction {
        router: Some(wire::TaskRouter {
            target_app_id: Some(app.into()),
            ..Default::default()
        }),
        ..action
    }
}

pub fn raised_names(events: &[wire::HistoryEvent]) -> Vec<&str> {
    let kinds = events.iter().filter_map(|event| event.event_type.as_ref());
    kinds
        .filter_map(|kind| {
            if let EventType::EventRaised(raised) = kind {
                Some(&*raised.name)
            } else {
                None
            }
        })
        .collect()
}
