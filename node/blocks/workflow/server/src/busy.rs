//! Lists the instances that have work for a worker, as opposed to those that wait for a timer or an
//! event. The clock of a test cluster does not move while there are any.

use callboard_raft::PartitionReader;
use callboard_storage::Error;
use callboard_types::Timestamp;
use callboard_workflow_core::keys::{InstanceKey, WAKE_TYPE_PREFIX};
use callboard_workflow_core::queue::QUEUE_PREFIX;
use callboard_workflow_core::rows::META_KEY;

use crate::scan::group_range;

/// An instance with an open turn or activity.
#[derive(Debug)]
pub struct BusyInstance {
    /// The name of the instance.
    pub key: InstanceKey,
    /// Grows with each step that it commits.
    pub revision: u64,
}

/// Returns up to `limit` busy instances of a partition. Of those in a queue, it returns only the
/// oldest, because the others make no progress before that one. It blocks on the disk.
///
/// # Errors
///
/// The store cannot be read.
pub fn busy_instances(
    reader: &PartitionReader,
    limit: usize,
    now: Timestamp,
) -> Result<Vec<BusyInstance>, Error> {
    // An instance with work has a wake-up, or else an entry in a queue.
    let mut companions = reader.reminder_row_actors(&group_range(WAKE_TYPE_PREFIX), limit)?;
    let mut queues = group_range(QUEUE_PREFIX);
    while companions.len() < limit
        && let Some(oldest) = reader.state_row_actors(&queues, 1)?.pop()
    {
        queues.start = oldest.after_type();
        companions.push(oldest);
    }

    companions
        .iter()
        .filter_map(InstanceKey::from_actor)
        .map(|key| {
            let meta = reader.state(&key.actor(), META_KEY, now)?;
            let revision = meta.map_or(0, |row| row.revision);
            Ok(BusyInstance { key, revision })
        })
        .collect()
}
