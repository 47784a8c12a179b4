//! The state that all executions of a workflow instance share: its key, time, random numbers, and
//! the outbox of messages to other instances.
//!
//! The time and the seed are passed in, so that the state machine stays deterministic.

use callboard_proto::taskhub::{self as wire, TaskFailureDetails, TaskRouter};
use callboard_types::Timestamp;
use xxhash_rust::xxh3::xxh3_128;

use crate::keys::InstanceKey;
use crate::notes::ExecutionNote;
use crate::outbox::InstanceOutbox;
use crate::requests::{Insistence, InstanceChange, InstanceOperation, TaskResult};
use crate::rows::{InstanceAddress, OutboxRow};

/// The state that all executions of an instance share.
#[derive(Debug)]
pub(crate) struct InstanceScope {
    pub key: InstanceKey,
    /// The time of the current call.
    pub now: Timestamp,
    pub seed: u128,
    pub outbox: InstanceOutbox,
    /// The records for spans and metrics since the last commit.
    pub notes: Vec<ExecutionNote>,
}

impl InstanceScope {
    pub fn random(&mut self) -> u128 {
        self.seed = self.seed.wrapping_add(1);
        xxh3_128(&self.seed.to_le_bytes())
    }

    /// Builds an outbox message. It applies whatever the target's status, because its sender cannot
    /// react to a refusal.
    pub fn message(
        &mut self,
        targets: Vec<InstanceAddress>,
        operation: InstanceOperation,
    ) -> OutboxRow {
        let mut change = InstanceChange::new(self.random() as u64, operation);
        change.set_insistence(Insistence::Forced);
        OutboxRow {
            targets,
            change,
            created: self.now.0,
        }
    }

    /// Sends the result of the execution that began with `start`, if it is a child.
    pub fn notify_parent(
        &mut self,
        start: &wire::ExecutionStartedEvent,
        output: Option<&str>,
        failure: Option<TaskFailureDetails>,
    ) {
        let Some(parent) = &start.parent_instance else {
            return;
        };

        let instance = parent.workflow_instance.clone().unwrap_or_default();
        let result = TaskResult {
            execution_id: instance.execution_id.unwrap_or_default(),
            task_id: parent.task_scheduled_id,
            app: self.key.app.to_string(),
            child_id: Some(self.key.id.to_string()),
            output: output.map(str::to_owned),
            failure,
        };

        let target = InstanceAddress {
            app: parent.app_id().to_owned(),
            id: instance.instance_id,
        };
        let row = self.message(vec![target], InstanceOperation::Finish(result));
        self.outbox.push(row);
    }

    pub fn router(&self) -> TaskRouter {
        TaskRouter {
            source_app_id: self.key.app.to_string(),
            ..TaskRouter::default()
        }
    }
}
