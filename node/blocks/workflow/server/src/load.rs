//! Loads a workflow instance from the rows of its partition, for the owner and for the check for
//! corruption.

use callboard_base::clock;
use callboard_raft::{PartitionReader, RowLimit, StateRow};
use callboard_storage::Error;
use callboard_workflow_core::instance::WorkflowInstance;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::rows::{CorruptInstance, InstanceRows, META_KEY};

/// The size above which an instance counts as corrupt. Its own limits keep it below this, even
/// if the rows of its inbox still have the events of its history.
const MAX_INSTANCE_SIZE: RowLimit = RowLimit {
    rows: 10_000,
    bytes: 72 << 20,
};

/// The result of reading one instance from the store at one moment.
pub(crate) struct InstanceLoad {
    /// All rows. It is empty if the instance does not exist, or is too large to be read.
    pub rows: InstanceRows,
    /// About how many bytes were read.
    pub bytes: usize,
    /// The revision of the meta row.
    pub revision: Option<u64>,
    pub instance: Result<WorkflowInstance, CorruptInstance>,
}

impl InstanceLoad {
    /// Decodes all rows of an instance.
    pub fn from_rows(key: &InstanceKey, rows: Vec<StateRow>) -> Self {
        let revision = rows
            .iter()
            .find(|row| row.key == META_KEY)
            .map(|row| row.value.revision);
        let bytes = rows.iter().map(|row| row.value.value.len()).sum();
        let rows = rows
            .into_iter()
            .map(|row| (row.key, row.value.value))
            .collect();
        let instance = WorkflowInstance::load(key.clone(), &rows, rand::random());

        Self {
            rows,
            bytes,
            revision,
            instance,
        }
    }

    /// Reads and decodes an instance of any size. It blocks on the disk.
    ///
    /// The scan must not give up after many tombstones: an instance deletes rows all the time, and
    /// would then be mistaken for corrupt.
    pub fn read(reader: &PartitionReader, key: &InstanceKey) -> Result<Self, Error> {
        let actor = key.actor();
        let now = clock::wall();
        if let Some(rows) = reader.actor_state(&actor, MAX_INSTANCE_SIZE, now)? {
            return Ok(Self::from_rows(key, rows));
        }

        // The instance exceeds `MAX_INSTANCE_SIZE`. A forced purge still needs its revision.
        let revision = reader.state(&actor, META_KEY, now)?.map(|row| row.revision);
        Ok(Self {
            rows: InstanceRows::new(),
            bytes: MAX_INSTANCE_SIZE.bytes,
            revision,
            instance: Err(CorruptInstance),
        })
    }
}
