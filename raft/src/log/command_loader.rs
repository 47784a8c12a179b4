//! Keeps the commands that wait to be applied in the log, and not in memory.
//!
//! openraft collects all entries of a batch before it applies the first, and reads the next batch
//! meanwhile. It does not limit their bytes. After a crash, or while the state store stalls, they
//! may not fit into memory. So openraft gets a blank entry in place of each command
//! ([`without_command`]), and the state machine reads the commands in steps ([`CommandLoader`]).

use callboard_storage::Error;

use super::log_store::LogStore;
use crate::convert::corrupt;
use crate::type_config::{EntryPayload, RaftEntry};

/// Replaces a command with a blank payload. A membership stays, because openraft reads it.
pub fn without_command(mut entry: RaftEntry) -> RaftEntry {
    if matches!(entry.payload, EntryPayload::Normal(_)) {
        entry.payload = EntryPayload::Blank;
    }
    entry
}

/// Restores the entries that [`without_command`] has changed.
pub struct CommandLoader {
    log: LogStore,
    /// The rest of the last step that was read.
    step: std::vec::IntoIter<RaftEntry>,
}

impl CommandLoader {
    pub fn new(log: LogStore) -> Self {
        Self {
            log,
            step: Vec::new().into_iter(),
        }
    }

    /// Returns `entry` as it is in the log. `following` is the number of entries after it in its
    /// batch, which may be read with it.
    ///
    /// # Errors
    ///
    /// The log cannot be read, or does not have the entry.
    pub async fn load(&mut self, entry: RaftEntry, following: usize) -> Result<RaftEntry, Error> {
        if !matches!(entry.payload, EntryPayload::Blank) {
            return Ok(entry);
        }

        let id = entry.log_id;
        let is_wanted = |stored: &RaftEntry| stored.log_id == id;
        if let Some(stored) = self.step.find(is_wanted) {
            return Ok(stored);
        }

        let batch_end = id.index + 1 + following as u64;
        self.step = self.log.read_step(id.index..batch_end).await?.into_iter();
        self.step
            .find(is_wanted)
            .ok_or_else(|| corrupt("log", format!("the committed entry {id} is missing")))
    }
}
