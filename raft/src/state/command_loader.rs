//! Keeps the commands that wait to be applied in the log, and not in memory.
//!
//! openraft collects all entries of a batch before it applies the first, and reads the next batch
//! meanwhile. It does not limit their bytes. After a crash, or while the state store stalls, they
//! may not fit into memory. So openraft gets a blank entry in place of each command from
//! `LogStore::entries_stream`, and the state machine reads the commands in steps.

use std::ops::Range;

use callboard_storage::Error;
use futures_util::future::BoxFuture;

use crate::convert::corrupt;
use crate::type_config::{EntryPayload, RaftEntry};

/// The log of a group, as its state machine reads it.
pub trait CommandSource: Send + Sync {
    /// Reads the first entries of `range`, within a limit on their number and their bytes.
    fn read_step(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<RaftEntry>, Error>>;
}

/// Restores the commands of the entries that are being applied.
pub struct CommandLoader {
    log: Box<dyn CommandSource>,
    /// The rest of the last step that was read.
    step: std::vec::IntoIter<RaftEntry>,
}

impl CommandLoader {
    pub fn new(log: impl CommandSource + 'static) -> Self {
        Self {
            log: Box::new(log),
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
