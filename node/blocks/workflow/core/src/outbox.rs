//! Messages from one workflow instance to others. A message is stored in the same commit as its
//! cause, and deleted when its target has it. Until then, reminders send it again: the instance's
//! *alarm* after a delay, or a *wake-up* once the target's app has a worker.
//!
//! Each target gets its messages one after another, so a termination never overtakes the start of a
//! child. Targets do not wait for each other. A message may arrive twice, and the target recognises
//! it.
//!
//! The start of a child takes along a termination that waits behind it. Otherwise the child could
//! start children in between, and a termination would never reach the end of an endless recursion.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use callboard_machine::partition::ActorOp;
use callboard_policy::workflow::WorkflowOperation;
use callboard_types::Timestamp;
use prost::Message;

use crate::refusal::InstanceRefusal;
use crate::requests::{InstanceChange, InstanceOperation};
use crate::rows::{
    CorruptInstance, InstanceAddress, InstanceRows, OUTBOX, OutboxRow, decode, numbered_rows,
    row_key,
};

/// The delay before a retry equals the age of the message, within these bounds.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// One attempt to deliver a message to one target.
#[derive(Debug, Clone)]
pub struct InstanceMessage {
    /// The receiving instance, in the namespace of the sender.
    pub target: InstanceAddress,
    /// The request to the target.
    pub change: InstanceChange,
}

/// The outcome of an attempt to deliver a message.
#[derive(Debug, Clone)]
pub enum MessageOutcome {
    /// The target has committed the message.
    Delivered,
    /// The target will never take it.
    Refused(InstanceRefusal),
    /// No node of the target's app runs, so its access policy is not known. The app's wake-up sends
    /// it again.
    AppAbsent,
    /// The attempt has failed. The alarm sends the message again.
    Failed,
}

/// Returns the operation that the policy of another app must allow for this message. As in Dapr, a
/// parent has no more rights than its app.
pub fn required_permission(change: &InstanceChange) -> Option<WorkflowOperation> {
    if change.is_from_operator {
        return None;
    }

    match change.operation.as_ref()? {
        InstanceOperation::Start(_) => Some(WorkflowOperation::Schedule),
        InstanceOperation::Rerun(_) | InstanceOperation::RecordCopy(_) => {
            Some(WorkflowOperation::Rerun)
        }
        InstanceOperation::Raise(_) => Some(WorkflowOperation::Raise),
        InstanceOperation::Suspend(_) => Some(WorkflowOperation::Pause),
        InstanceOperation::Resume(_) => Some(WorkflowOperation::Resume),
        InstanceOperation::Terminate(_) => Some(WorkflowOperation::Terminate),
        InstanceOperation::Purge(_) => Some(WorkflowOperation::Purge),
        InstanceOperation::Finish(_) => None,
    }
}

#[derive(Debug)]
struct QueuedOutboxRow {
    row: OutboxRow,
    /// How many targets have not received it.
    remaining_targets: usize,
}

/// The undelivered messages of an instance, with a queue for each target.
#[derive(Debug, Default)]
pub(crate) struct InstanceOutbox {
    /// The messages by number.
    rows: BTreeMap<u64, QueuedOutboxRow>,
    next_number: u64,
    bytes: usize,
    /// The numbers of the messages for each target, in order. No queue is empty.
    queues: BTreeMap<InstanceAddress, VecDeque<u64>>,
    /// Targets whose first message can be sent.
    ready: BTreeSet<InstanceAddress>,
    /// Targets whose first message waits for [`Self::resume`].
    paused: BTreeSet<InstanceAddress>,
    /// The rows that the next commit writes or deletes.
    changed: BTreeSet<u64>,
}

impl InstanceOutbox {
    pub fn load(rows: &InstanceRows) -> Result<Self, CorruptInstance> {
        let mut outbox = Self::default();
        for (number, row) in numbered_rows(rows, OUTBOX) {
            outbox.next_number = number;
            outbox.push(decode(row)?);
        }
        outbox.changed.clear();
        Ok(outbox)
    }

    pub fn count(&self) -> usize {
        self.rows.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of rows that the next commit writes or deletes.
    pub fn changed_count(&self) -> usize {
        self.changed.len()
    }

    /// The size of the rows that the next commit writes.
    pub fn unstored_bytes(&self) -> usize {
        let changed = self
            .changed
            .iter()
            .filter_map(|number| self.rows.get(number));
        changed.map(|queued| queued.row.encoded_len()).sum()
    }

    pub fn push(&mut self, row: OutboxRow) {
        let number = self.next_number;
        let remaining_targets = row.targets.len();
        if remaining_targets == 0 {
            return;
        }

        for target in &row.targets {
            if !self.queues.contains_key(target) {
                self.ready.insert(target.clone());
            }
            self.queues
                .entry(target.clone())
                .or_default()
                .push_back(number);
        }

        self.next_number = number.wrapping_add(1);
        self.bytes += row.encoded_len();
        self.changed.insert(number);
        let queued = QueuedOutboxRow {
            row,
            remaining_targets,
        };
        self.rows.insert(number, queued);
    }

    /// All messages, once for each target that has not received them.
    pub fn pending(&self) -> impl Iterator<Item = (&InstanceAddress, &OutboxRow)> {
        let queued = self
            .queues
            .iter()
            .flat_map(|(target, queue)| queue.iter().map(move |number| (target, number)));
        queued.filter_map(|(target, number)| Some((target, &self.rows.get(number)?.row)))
    }

    pub fn first_for(&self, target: &InstanceAddress) -> Option<&InstanceChange> {
        let number = self.queues.get(target)?.front()?;
        Some(&self.rows.get(number)?.row.change)
    }

    /// Takes the first message of a ready target. A child's start carries the termination queued
    /// after it.
    pub fn take_ready(&mut self) -> Option<InstanceMessage> {
        let target = self.ready.pop_first()?;
        debug_assert!(
            self.queues.contains_key(&target),
            "a ready target has a queue"
        );

        let mut queued = self
            .queues
            .get(&target)?
            .iter()
            .filter_map(|number| Some(&self.rows.get(number)?.row.change));
        let mut change = queued.next()?.clone();

        if change.child_task().is_some() {
            // Of all messages, only a termination of children names the parent's execution.
            change.termination = queued
                .next()
                .filter(|next| next.parent_execution.is_some())
                .cloned()
                .map(Box::new);
        }
        Some(InstanceMessage { change, target })
    }

    /// Removes the first message for a target, and deletes its row once no target needs it.
    pub fn remove_first(&mut self, target: &InstanceAddress) {
        let Some(queue) = self.queues.get_mut(target) else {
            return;
        };
        debug_assert!(!queue.is_empty(), "an empty queue is removed");
        let Some(number) = queue.pop_front() else {
            return;
        };

        self.paused.remove(target);
        if queue.is_empty() {
            self.queues.remove(target);
            self.ready.remove(target);
        } else {
            self.ready.insert(target.clone());
        }

        let Some(queued) = self.rows.get_mut(&number) else {
            return;
        };
        queued.remaining_targets -= 1;
        if queued.remaining_targets == 0 {
            self.bytes -= queued.row.encoded_len();
            self.rows.remove(&number);
            self.changed.insert(number);
        }
    }

    pub fn pause(&mut self, target: InstanceAddress) {
        debug_assert!(
            self.queues.contains_key(&target),
            "a paused target has a queue"
        );
        self.paused.insert(target);
    }

    pub fn resume(&mut self) {
        self.ready.append(&mut self.paused);
    }

    /// Makes all targets ready, including those whose message was in flight.
    pub fn restart(&mut self) {
        self.paused.clear();
        self.ready = self.queues.keys().cloned().collect();
    }

    /// When to try again, by the age of the latest message.
    pub fn retry_time(&self, now: Timestamp) -> Option<Timestamp> {
        let (_, latest) = self.rows.last_key_value()?;
        let age = now.saturating_since(Timestamp(latest.row.created));
        Some(now.saturating_add(age.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY)))
    }

    /// Appends the operations that store the changes since the last call.
    pub fn write(&mut self, ops: &mut Vec<ActorOp>) {
        debug_assert!(
            self.rows.is_empty() || !self.queues.is_empty(),
            "a row is kept only while a target waits for it"
        );

        for number in std::mem::take(&mut self.changed) {
            let key = row_key(OUTBOX, number);
            ops.push(match self.rows.get(&number) {
                Some(QueuedOutboxRow { row, .. }) => ActorOp::Upsert {
                    key,
                    value: row.encode_to_vec().into(),
                    expires_at: None,
                },
                None => ActorOp::Delete { key },
            });
        }
    }
}

/// The other app whose node must run before this message can leave an instance of `source_app`. A
/// row for several apps awaits none of them: the alarm sends it again.
pub(crate) fn awaited_app<'a>(
    source_app: &str,
    target: &'a InstanceAddress,
    row: &OutboxRow,
) -> Option<&'a str> {
    // The targets are sorted by app.
    let has_one_app = row.targets.first()?.app == row.targets.last()?.app;
    (has_one_app && target.app != source_app && required_permission(&row.change).is_some())
        .then_some(target.app.as_str())
}

/// Whether the alarm must send this message again. A wake-up fires only for a worker, and a
/// termination needs none.
pub(crate) fn needs_alarm(source_app: &str, target: &InstanceAddress, row: &OutboxRow) -> bool {
    awaited_app(source_app, target, row).is_none()
        || matches!(row.change.operation, Some(InstanceOperation::Terminate(_)))
}
