//! Allocates the key prefixes under which a node stores the rows of its replicas. A node never
//! reuses a prefix.

use std::sync::Arc;

use bytes::Bytes;
use callboard_storage::{Error, StateBatch, StateDb, StateTable, keyspace};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::convert::corrupt;

/// The node's allocator of row prefixes. It also signals when the replicas that use a prefix
/// change.
pub struct RowPrefixes {
    db: Arc<dyn StateDb>,
    next: Mutex<u64>,
    changes: watch::Sender<()>,
}

impl RowPrefixes {
    /// Opens the allocator. It starts at the stored counter, or above the highest prefix that has a
    /// row if that is greater.
    pub fn open(db: Arc<dyn StateDb>) -> Result<Self, Error> {
        let stored_next = db
            .get(StateTable::System, &keyspace::next_row_prefix())?
            .map(|row| decode(&row))
            .transpose()?;
        let highest = keyspace::row_prefixes(&*db)?
            .last()
            .copied()
            .unwrap_or(keyspace::NODE_ROW_PREFIX);
        let next = stored_next.unwrap_or(1).max(highest + 1);

        Ok(Self {
            db,
            next: Mutex::new(next),
            changes: watch::Sender::new(()),
        })
    }

    /// Signals that a split has added a user to a prefix, or that a replica has left one.
    pub fn notify_change(&self) {
        self.changes.send_replace(());
    }

    /// Returns a receiver that wakes after each [`RowPrefixes::notify_change`].
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Allocates a prefix that has no rows. The new value of the counter is flushed together with
    /// the rows under the prefix.
    pub fn allocate(&self) -> Result<u64, Error> {
        let mut next = self.next.lock();
        let row_prefix = *next;

        let mut batch = StateBatch::default();
        batch.put(
            StateTable::System,
            keyspace::next_row_prefix(),
            encode(row_prefix + 1),
        );
        self.db.write(batch)?;

        *next += 1;
        Ok(row_prefix)
    }
}

const VERSION: u8 = 1;

fn encode(next: u64) -> Bytes {
    std::iter::once(VERSION).chain(next.to_be_bytes()).collect()
}

fn decode(row: &[u8]) -> Result<u64, Error> {
    match row.split_first() {
        Some((&VERSION, number)) => match number.try_into() {
            Ok(number) => Ok(u64::from_be_bytes(number)),
            Err(_) => Err(corrupt("next row prefix", "wrong length")),
        },
        Some((version, _)) => Err(corrupt("next row prefix", format!("version {version}"))),
        None => Err(corrupt("next row prefix", "empty")),
    }
}

#[cfg(test)]
mod tests {
    use callboard_storage::MemoryDisk;

    use super::*;

    #[test]
    fn no_prefix_is_allocated_twice_even_after_a_crash() {
        let memory = MemoryDisk::new();
        let db = memory.open().state;
        let first = RowPrefixes::open(db.clone()).unwrap();
        assert_eq!(
            (first.allocate().unwrap(), first.allocate().unwrap()),
            (1, 2)
        );
        db.flush().unwrap();
        assert_eq!(first.allocate().unwrap(), 3);
        memory.crash();
        // The crash lost the counter, and with it every row that may have been written under 3.
        let db = memory.open().state;
        assert_eq!(
            RowPrefixes::open(db.clone()).unwrap().allocate().unwrap(),
            3
        );
        // Rows that did reach the disk count, even if the counter is lower.
        let mut batch = StateBatch::default();
        batch.put(
            StateTable::State,
            keyspace::join_prefix(9, b"row"),
            Bytes::new(),
        );
        db.write(batch).unwrap();
        assert_eq!(RowPrefixes::open(db).unwrap().allocate().unwrap(), 10);
    }

    #[test]
    fn the_stored_counter_keeps_its_bytes() {
        assert_eq!(encode(0x0102).as_ref(), [1, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(decode(&encode(7)).unwrap(), 7);
        for broken in [&[][..], &[1], &[2, 0, 0, 0, 0, 0, 0, 0, 1]] {
            assert!(decode(broken).is_err());
        }
    }
}
