//! The copy of the meta state on a node without a replica of the meta group, so that the node knows
//! the placement table and the settings after a restart even if it reaches no other node.
//!
//! Its rows are those of a replica, under a prefix of their own. Nothing is synced: an older copy
//! is good enough for a start, and updates from other nodes bring the rest. A whole state is
//! written under a new prefix, and the record that locates the copy is updated in the same batch.

use std::sync::Arc;

use callboard_machine::meta::{MetaKey, MetaState};
use callboard_storage::{Error, StateBatch, StateDb, StateTable, StateView, keyspace};

use super::group_state::AppliedState;
use super::row_prefixes::RowPrefixes;
use super::state_machine::{meta_row, read_meta};
use crate::convert::{CopyRecord, Storable, encode_meta_row};
use crate::type_config::log_id;

/// The index of a copy is stored as a log id; a node without a replica does not know the term.
const NO_TERM: u64 = 0;

/// The location and log index of the stored copy of the meta state.
#[derive(Debug, Default)]
pub struct MetaCopy {
    /// The prefix of the rows, or `None` if there is no copy.
    row_prefix: Option<u64>,
    index: u64,
}

impl MetaCopy {
    /// Finds the copy and reads its state.
    pub fn open(db: &dyn StateDb) -> Result<(Self, MetaState), Error> {
        let Some(row_prefix) = row_prefix(db)? else {
            return Ok((Self::default(), MetaState::default()));
        };

        let index = AppliedState::read(db, row_prefix)?.index().unwrap_or(0);
        Ok((
            Self {
                row_prefix: Some(row_prefix),
                index,
            },
            read_meta(db, row_prefix)?,
        ))
    }

    pub fn index(&self) -> u64 {
        self.index
    }

    /// Whether there is a copy, and it is at `index`.
    pub fn is_at(&self, index: u64) -> bool {
        self.row_prefix.is_some() && self.index == index
    }

    /// Writes the rows that have changed since [`MetaCopy::index`].
    pub fn write_changes(
        &mut self,
        db: &dyn StateDb,
        state: &MetaState,
        dirty: &[MetaKey],
        index: u64,
    ) -> Result<(), Error> {
        let Some(row_prefix) = self.row_prefix else {
            return Err(Error::Stopped);
        };

        let mut batch = StateBatch::default();
        for key in dirty {
            match meta_row(state, row_prefix, key) {
                (key, Some(value)) => batch.put(StateTable::System, key, value),
                (key, None) => batch.delete(StateTable::System, key),
            }
        }
        batch.put(
            StateTable::System,
            keyspace::applied(row_prefix),
            log_id(NO_TERM, index).encode(),
        );

        db.write(batch)?;
        self.index = index;
        Ok(())
    }

    /// Writes the whole state.
    pub fn replace(
        &mut self,
        db: &Arc<dyn StateDb>,
        row_prefixes: &RowPrefixes,
        state: &MetaState,
        index: u64,
    ) -> Result<(), Error> {
        let row_prefix = row_prefixes.allocate()?;
        let mut batch = StateBatch::default();
        if let Some(former) = self.row_prefix {
            batch.delete_range(StateTable::System, keyspace::prefix_range(former));
        }

        for row in state.rows() {
            let (table, name, value) = encode_meta_row(&row);
            batch.put(
                StateTable::System,
                keyspace::meta_row(row_prefix, table, &name),
                value,
            );
        }
        batch.put(
            StateTable::System,
            keyspace::applied(row_prefix),
            log_id(NO_TERM, index).encode(),
        );
        batch.put(
            StateTable::System,
            keyspace::meta_copy(),
            CopyRecord { row_prefix }.encode(),
        );

        db.write(batch)?;
        *self = Self {
            row_prefix: Some(row_prefix),
            index,
        };
        Ok(())
    }
}

/// Reads the prefix of the copy's rows, if there is a copy.
pub fn row_prefix(view: &(impl StateView + ?Sized)) -> Result<Option<u64>, Error> {
    let record = view.get(StateTable::System, &keyspace::meta_copy())?;
    record
        .map(|record| Ok(CopyRecord::decode(&record)?.row_prefix))
        .transpose()
}
