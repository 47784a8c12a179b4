//! The plain values that [`DueTable`](super::DueTable) works with: the name of a reminder, its key
//! in the durable index of due times, its firings, and the limits of a table.
//!
//! The table holds the earliest reminders of that index in memory. The parent module explains it.

use std::sync::Arc;
use std::time::Duration;

use callboard_types::{ActorKey, Timestamp};

/// The name of a reminder within its partition.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ReminderId {
    /// The actor that it fires at, or the key of a job.
    pub actor: ActorKey,
    /// Unique within the actor.
    pub name: Arc<str>,
}

/// A key of the due-time index. The order is that of the fields: due instant, namespace, type, id,
/// name; texts by their bytes. The durable index scans in exactly this order.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct DueKey {
    /// When the next occurrence is due, by the wall clock.
    pub due: Timestamp,
    /// Orders reminders that are due at the same time.
    pub id: ReminderId,
}

/// A reminder as a scan of the index, or the effect of an applied command, reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueEntry {
    /// Its position in the index.
    pub key: DueKey,
    /// The version of the reminder, which rises when it is registered again.
    pub reminder_version: u64,
    /// The occurrence that is due; rises within one `reminder_version`.
    pub occurrence: u64,
}

/// One occurrence to deliver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReminderFiring {
    /// The reminder that fires.
    pub id: ReminderId,
    /// The version that it had when the firing was taken: see [`DueEntry::reminder_version`].
    pub reminder_version: u64,
    /// The number of the occurrence, counted from 1 within one version.
    pub occurrence: u64,
    /// The scheduled instant, the same for every attempt.
    pub due: Timestamp,
    /// The number of the attempt, counted from 1.
    pub attempt: u32,
}

/// A scan of the index that the table needs: rows after `after`, in order, at most `limit`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexScan {
    /// The exclusive lower bound, or `None` to scan from the start of the index.
    pub after: Option<DueKey>,
    /// The maximum number of rows: the free capacity of the window.
    pub limit: usize,
}

/// The capacity limits of a due table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DueLimits {
    /// The number of reminders queued in memory; up to twice as many for a while. At least 1.
    pub window: usize,
    /// The limit on firings that are taken and not resolved, including those that wait for another
    /// attempt. At the limit only retries of these firings are taken, unless a slow type is passed
    /// over (`slow_after`).
    pub pending: usize,
    /// How long the table is full before a type whose firings do not end is passed over.
    /// [`take_due`](super::DueTable::take_due) checks this, so it must be called from time to time.
    pub slow_after: Duration,
    /// The limit on in-flight firings of one actor. The actor's turns are serial, so
    /// more would gain nothing. At least 1. This does not limit further attempts; the next field
    /// does.
    pub running_per_actor: usize,
    /// The limit on firings of one actor that are taken and not resolved: its share of `pending`,
    /// so that one actor whose reminders fail cannot use up the common limit. While so many wait
    /// for another attempt, the actor's other reminders wait, too. At least 1.
    pub pending_per_actor: usize,
    /// The maximum number of actor types that are parked because they have no host. At the limit
    /// [`park`](super::DueTable::park) refuses.
    pub parked_types: usize,
}

impl Default for DueLimits {
    fn default() -> Self {
        Self {
            window: 8_192,
            pending: 4_096,
            slow_after: Duration::from_secs(10),
            running_per_actor: 8,
            pending_per_actor: 256,
            parked_types: 1_024,
        }
    }
}

/// (reminder version, occurrence): a higher one is a later form of the same reminder.
pub(super) type ReminderVersion = (u64, u64);

impl DueEntry {
    pub(super) fn version(&self) -> ReminderVersion {
        (self.reminder_version, self.occurrence)
    }
}

impl ReminderFiring {
    pub(super) fn version(&self) -> ReminderVersion {
        (self.reminder_version, self.occurrence)
    }
}
