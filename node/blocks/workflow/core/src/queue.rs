//! The queues in which turns and activities wait for workers, as they are stored.
//!
//! Each app has a queue for each workflow name and each activity name. While a queue is long, an
//! instance with work for it leaves memory, and has a [`QueueEntry`] in place of its wake-up. The
//! entry is one empty row in a *companion*, a separate storage key in the instance's partition.
//! The entries of a queue sort by age, so the oldest ones are found without loading any instance.
//!
//! The keys built here are part of the disk format: a golden vector checks them.

use std::sync::Arc;

use callboard_types::{ActorKey, Timestamp, companion_storage_key};

use crate::keys::{InstanceKey, WorkflowApp};
use crate::workers::WorkKind;

/// The prefix of the companion groups of all queues.
pub const QUEUE_PREFIX: &str = "queue\0";
/// Names that agree in this many bytes share a queue, because the size of a key is limited.
const MAX_QUEUE_NAME_BYTES: usize = 256;

/// The name of a queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkQueueName {
    /// The app whose workers do the work.
    pub app: WorkflowApp,
    /// Whether the queue has turns or activities.
    pub kind: WorkKind,
    /// The name of the workflow or of the activity.
    pub name: Arc<str>,
}

/// A turn that is due, or an activity without a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DueWork<'a> {
    /// The id of the activity's task, or `None` for the turn.
    pub task: Option<i32>,
    /// The app whose workers do it.
    pub app: &'a str,
    /// The name of its queue.
    pub name: &'a str,
    /// When it became due.
    pub since: Timestamp,
}

/// The work of one instance that waits in one queue.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct QueueEntry {
    /// The app whose workers do the work.
    #[prost(string, tag = "1")]
    pub app: String,
    /// Whether the work is the turn. Otherwise it consists of activities.
    #[prost(bool, tag = "2")]
    pub is_turn: bool,
    /// The name of the queue.
    #[prost(string, tag = "3")]
    pub name: String,
    /// When the oldest item became due, in microseconds since 1970.
    #[prost(int64, tag = "4")]
    pub since: i64,
    /// The number of items.
    #[prost(uint32, tag = "5")]
    pub count: u32,
}

/// What the key of a [`QueueEntry`] says about its work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuedItems {
    /// When the oldest item became due.
    pub since: Timestamp,
    /// The number of items.
    pub count: u32,
}

impl WorkQueueName {
    /// Returns the queue of the entry with this key, or `None` for another kind of key.
    pub fn from_key(entry: &ActorKey) -> Option<Self> {
        let mut parts = entry.actor_type.strip_prefix(QUEUE_PREFIX)?.splitn(4, '\0');
        let app = WorkflowApp::new(parts.next()?, parts.next()?);
        let kind = parts.next()?;

        Some(Self {
            app,
            kind: WorkKind::ALL
                .into_iter()
                .find(|candidate| candidate.as_str() == kind)?,
            name: parts.next()?.into(),
        })
    }
}

impl<'a> DueWork<'a> {
    pub(crate) fn new(task: Option<i32>, app: &'a str, name: &'a str, since: Timestamp) -> Self {
        Self {
            task,
            app,
            name: &name[..name.floor_char_boundary(MAX_QUEUE_NAME_BYTES)],
            since,
        }
    }

    /// Returns the queue in which it waits. `namespace` is that of its instance.
    pub fn queue(&self, namespace: &Arc<str>) -> WorkQueueName {
        WorkQueueName {
            app: WorkflowApp::new(namespace.clone(), self.app),
            kind: WorkKind::for_task(self.task),
            name: self.name.into(),
        }
    }
}

impl QueueEntry {
    /// Creates an entry with this one item.
    pub fn new(work: &DueWork<'_>) -> Self {
        Self {
            app: work.app.to_owned(),
            is_turn: work.task.is_none(),
            name: work.name.to_owned(),
            since: work.since.as_micros(),
            count: 1,
        }
    }

    /// Whether `work` belongs to the queue of this entry.
    pub fn covers(&self, work: &DueWork<'_>) -> bool {
        self.is_turn == work.task.is_none() && self.name == work.name && self.app == work.app
    }

    /// Returns the key under which the entry of this instance is stored.
    pub fn companion_key(&self, key: &InstanceKey) -> ActorKey {
        let Self {
            app, name, count, ..
        } = self;
        let kind = if self.is_turn {
            WorkKind::Turn
        } else {
            WorkKind::Activity
        };

        let namespace = &key.namespace;
        let group = format!(
            "{QUEUE_PREFIX}{namespace}\0{app}\0{}\0{name}",
            kind.as_str()
        );
        let order = format!("{:016x}{count:08x}", self.since.max(0));
        companion_storage_key(&key.actor(), group, &order)
    }
}

impl QueuedItems {
    /// Parses the key of an entry.
    pub fn from_key(entry: &ActorKey) -> Option<Self> {
        Some(Self {
            since: Timestamp(i64::from_str_radix(entry.actor_id.get(..16)?, 16).ok()?),
            count: u32::from_str_radix(entry.actor_id.get(16..24)?, 16).ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::check_actor;

    use super::*;
    use crate::keys::MAX_ID_BYTES;
    use crate::limits::MAX_NAME_BYTES;

    #[test]
    fn an_entry_matches_its_golden_vector_and_its_key_describes_it() {
        let key = InstanceKey::new("prod", "shop", "7");
        let work = DueWork::new(Some(3), "bank", "pay\0now", Timestamp(255));
        let entry = QueueEntry {
            count: 16,
            ..QueueEntry::new(&work)
        };

        let stored = entry.companion_key(&key);
        let group = "queue\0prod\0bank\0activity\0pay\0now";
        assert_eq!(
            stored,
            companion_storage_key(&key.actor(), group, "00000000000000ff00000010")
        );
        assert_eq!(
            WorkQueueName::from_key(&stored),
            Some(work.queue(&key.namespace))
        );
        assert_eq!(
            QueuedItems::from_key(&stored),
            Some(QueuedItems {
                since: Timestamp(255),
                count: 16
            })
        );
    }

    #[test]
    fn the_longest_names_fit_into_a_key() {
        let [app, name] = [256, MAX_NAME_BYTES].map(|bytes| "n".repeat(bytes));
        let key = InstanceKey::new(&*app, &*app, "i".repeat(MAX_ID_BYTES));
        let entry = QueueEntry::new(&DueWork::new(Some(0), &app, &name, Timestamp(1)));
        assert_eq!(check_actor(&entry.companion_key(&key)), Ok(()));
    }
}
