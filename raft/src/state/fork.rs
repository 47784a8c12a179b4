//! Forks a replica: each replica of a partition writes its replica of the child partition when it
//! applies a split.
//!
//! The child gets a few system rows, and shares the row prefix of the values and reminders
//! (`shared_rows`). So a split costs the same for any size. The rows are in the batch of the split
//! itself: no crash leaves a parent without its child.
//!
//! For Raft, the child is a new group that begins with a snapshot. It has the members of the
//! parent, under the same ids. That snapshot is at the index of the split, and of term 0, so no
//! replica has voted in the child yet.

use callboard_machine::partition::{PartitionRows, SplitCommand};
use callboard_storage::{Error, StateDb, StateTable, keyspace};
use callboard_types::GroupId;

use super::group_state::GroupState;
use super::partition_tables::{PartitionHeader, PartitionTables};
use super::state_machine::PartitionMachine;
use super::write_batch::WriteBatch;
use crate::convert::{ReplicaPrefixes, ReplicaRecord, Storable};
use crate::type_config::{LogId, StoredMembership, log_id};

/// Adds the child partition that `split`, the log entry `id`, creates to the batch. `parent` has
/// applied that entry, and `system_prefix` must not be in use yet.
pub fn write(
    rows: &mut WriteBatch,
    state: &GroupState,
    parent: &PartitionMachine,
    membership: &StoredMembership,
    id: LogId,
    split: &SplitCommand,
    system_prefix: u64,
) -> Result<(), Error> {
    let (child, lineage) = parent
        .header
        .lineage
        .child(parent.partition, split, id.index);
    let prefixes = ReplicaPrefixes {
        data: state.row_prefix(),
        system: system_prefix,
    };

    let mut tables = PartitionTables {
        rows,
        header: &mut PartitionHeader::default(),
        prefixes,
        index: id.index,
    };
    tables.set_lineage(lineage)?;
    if let Some(ownership) = parent.header.ownership {
        tables.set_ownership(ownership)?;
    }
    tables.set_clock(parent.header.clock)?;
    // The child continues the parent's revisions, and stays reserved for a restore in progress.
    tables.set_revision_offset(parent.header.revision_offset)?;
    tables.set_hold((*parent.header.hold).clone())?;
    copy_intents(rows, state.prefixes().system, system_prefix)?;

    let begin = log_id(0, id.index);
    let membership = StoredMembership::new(Some(begin), membership.membership().clone());
    let record = ReplicaRecord {
        replica: state.replica,
        prefixes,
        dropped: false,
    };

    rows.put(
        StateTable::System,
        keyspace::applied(system_prefix),
        begin.encode(),
    );
    rows.put(
        StateTable::System,
        keyspace::membership(system_prefix),
        membership.encode(),
    );
    rows.put(
        StateTable::System,
        keyspace::fork(GroupId::Partition(child), system_prefix),
        record.encode(),
    );
    rows.put(
        StateTable::System,
        keyspace::last_split(state.prefixes().system),
        id.encode(),
    );
    Ok(())
}

/// Returns the log id of the latest split of the replica whose system rows are at `system_prefix`.
pub fn last_split(db: &dyn StateDb, system_prefix: u64) -> Result<Option<LogId>, Error> {
    let row = db.get(StateTable::System, &keyspace::last_split(system_prefix))?;
    row.map(|row| LogId::decode(&row)).transpose()
}

/// Gives the child the parent's intents (records of uncommitted reminder changes), because running
/// actor calls continue in both halves. The owner of each half deletes those of the other half's
/// actors.
fn copy_intents(rows: &mut WriteBatch, parent_prefix: u64, child_prefix: u64) -> Result<(), Error> {
    let all_intents =
        keyspace::intent(parent_prefix, 0, 0)..keyspace::intent(parent_prefix, u64::MAX, u64::MAX);
    for (key, record) in rows.scan(StateTable::System, all_intents, usize::MAX)? {
        let (_, epoch, number) = keyspace::parse_intent(&key)?;
        rows.put(
            StateTable::System,
            keyspace::intent(child_prefix, epoch, number),
            record,
        );
    }
    Ok(())
}
