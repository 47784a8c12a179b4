//! The log, mark and state stores that one process has opened on an in-memory disk.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use callboard_types::GroupId;
use parking_lot::MutexGuard;

use super::chances::RandomChoices;
use super::tables::MemoryView;
use super::{CommitFault, CommitFlow, CrashCount, DiskData, DiskState};
use crate::expiry::ExpiryFilter;
use crate::{
    CacheLookup, Error, KeyValue, LogDb, LogEntry, LogSlot, LogWrite, MarkDb, MarkWords,
    ReplicaClock, ScanReach, StateBatch, StateDb, StateTable, StateView, keyspace,
};

/// The log, mark and state stores of one process.
pub(super) struct MemoryStores {
    pub(super) disk: Arc<DiskState>,
    /// The disk's crash count when the stores were opened. They are invalid once it has changed.
    pub(super) crashes_at_open: CrashCount,
    pub(super) expiry: ExpiryFilter,
}

impl MemoryStores {
    /// Locks the disk's data. Fails if the machine has crashed since these stores were opened.
    fn lock_data(&self, action: &'static str) -> Result<MutexGuard<'_, DiskData>, Error> {
        let data = self.disk.data.lock();
        if data.crashes == self.crashes_at_open {
            Ok(data)
        } else {
            Err(crash_error(action))
        }
    }

    fn readable_log(&self, action: &'static str) -> Result<MutexGuard<'_, DiskData>, Error> {
        let data = self.lock_data(action)?;
        data.health.check_log_readable()?;
        Ok(data)
    }
}

fn crash_error(action: &'static str) -> Error {
    Error::io(action, "the simulated machine has crashed")
}

impl LogDb for MemoryStores {
    fn commit(&self, writes: &[(GroupId, LogWrite)]) -> Result<(), Error> {
        const ACTION: &str = "sync the log";
        let failed = || Err(Error::io(ACTION, "injected sync error"));

        let mut data = self.lock_data(ACTION)?;
        data.commits += 1;
        let number = data.commits;
        self.disk.changed.notify_all();

        while data.commit_flow == CommitFlow::Holding && data.crashes == self.crashes_at_open {
            self.disk.changed.wait(&mut data);
        }
        if data.crashes != self.crashes_at_open {
            return Err(crash_error(ACTION));
        }

        match data.faults.remove(&number) {
            None => {
                data.apply_log(writes);
                Ok(())
            }
            Some(CommitFault::SyncFailsLost) => failed(),
            Some(CommitFault::SyncFailsKept) => {
                data.apply_log(writes);
                failed()
            }
            Some(CommitFault::CrashBefore) => {
                data.crash();
                Err(crash_error(ACTION))
            }
            Some(CommitFault::CrashAfter) => {
                data.apply_log(writes);
                data.crash();
                Err(crash_error(ACTION))
            }
        }
    }

    fn entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, Error> {
        let data = self.readable_log("read log entries")?;

        let mut found = Vec::new();
        let mut total_bytes = 0;
        // `BTreeMap::range` would panic on an inverted range.
        let log = data.log.get(&group).filter(|_| range.start < range.end);
        for (&index, entry) in log
            .into_iter()
            .flat_map(|log| log.entries.range(range.clone()))
        {
            found.push(LogEntry {
                index,
                bytes: entry.clone(),
            });
            total_bytes += entry.len();
            if total_bytes >= max_bytes {
                break;
            }
        }

        Ok(found)
    }

    fn last(&self, group: GroupId) -> Result<Option<LogEntry>, Error> {
        let data = self.readable_log("read the last log entry")?;
        let last = data
            .log
            .get(&group)
            .and_then(|log| log.entries.last_key_value());
        Ok(last.map(|(&index, bytes)| LogEntry {
            index,
            bytes: bytes.clone(),
        }))
    }

    fn slot(&self, group: GroupId, slot: LogSlot) -> Result<Option<Bytes>, Error> {
        let data = self.readable_log("read a log slot")?;
        Ok(data
            .log
            .get(&group)
            .and_then(|log| log.slots.get(&slot).cloned()))
    }

    fn groups(&self) -> Result<Vec<GroupId>, Error> {
        let data = self.readable_log("list the groups of the log")?;
        let mut groups: Vec<GroupId> = data
            .log
            .iter()
            .filter(|(_, log)| !log.entries.is_empty() || !log.slots.is_empty())
            .map(|(group, _)| *group)
            .collect();
        groups.sort_unstable();
        Ok(groups)
    }
}

impl MarkDb for MemoryStores {
    fn read_marks(&self) -> Result<BTreeMap<GroupId, MarkWords>, Error> {
        Ok(self.lock_data("read the marks of the log")?.marks.clone())
    }

    fn write_marks(&self, marks: &[(GroupId, Option<MarkWords>)]) -> Result<(), Error> {
        let mut data = self.lock_data("write the marks of the log")?;
        for (group, words) in marks {
            match words {
                Some(words) => data.marks.insert(*group, *words),
                None => data.marks.remove(group),
            };
        }
        Ok(())
    }

    fn sync_marks(&self) -> Result<(), Error> {
        let mut data = self.lock_data("sync the marks of the log")?;
        data.synced_marks = data.marks.clone();
        Ok(())
    }
}

impl StateView for MemoryStores {
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let data = self.lock_data("read state")?;
        data.state.get(&data.health, table, key)
    }

    fn visit(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let data = self.lock_data("scan state")?;
        data.state.visit(&data.health, table, range, visitor)
    }

    fn scan_back(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let data = self.lock_data("scan state")?;
        data.state.scan_back(&data.health, table, range, limit)
    }
}

impl StateDb for MemoryStores {
    fn get_cached(
        &self,
        table: StateTable,
        key: &[u8],
    ) -> Result<CacheLookup<Option<Bytes>>, Error> {
        if self.lock_data("read state")?.should_miss() {
            return Ok(CacheLookup::Miss);
        }
        self.get(table, key).map(CacheLookup::Hit)
    }

    fn visit_short(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        _reach: ScanReach,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<CacheLookup<()>, Error> {
        let gives_up_after = self
            .lock_data("scan state")?
            .choices
            .as_mut()
            .and_then(RandomChoices::rows_before_miss);
        let Some(mut rows_left) = gives_up_after else {
            return self.visit(table, range, visitor).map(CacheLookup::Hit);
        };

        // Only a visitor that stops the scan makes it a hit. If the range runs out of rows first,
        // the scan still misses, as if it had given up on tombstones after the last row.
        let mut outcome = CacheLookup::Miss;
        self.visit(table, range, &mut |key, value| {
            if rows_left == 0 {
                return false;
            }
            rows_left -= 1;

            let wants_more = visitor(key, value);
            if !wants_more {
                outcome = CacheLookup::Hit(());
            }
            wants_more
        })?;
        Ok(outcome)
    }

    fn write(&self, batch: StateBatch) -> Result<(), Error> {
        let mut data = self.lock_data("write state")?;
        data.health.check_writable()?;
        data.unflushed_bytes += batch.bytes();
        data.state.write(batch);

        if data
            .choices
            .as_mut()
            .is_some_and(RandomChoices::should_flush)
        {
            data.flush_and_compact(&self.expiry);
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), Error> {
        let mut data = self.lock_data("flush state")?;
        data.health.flush()?;
        data.flushed = data.state.clone();
        data.unflushed_bytes = 0;
        Ok(())
    }

    fn mark_corrupt(&self, is_corrupt: bool) {
        if let Ok(mut data) = self.lock_data("mark the state as damaged") {
            data.health.mark_corrupt(is_corrupt);
        }
    }

    fn is_corrupt(&self) -> bool {
        self.disk.data.lock().health.is_corrupt()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.disk.data.lock().unflushed_bytes
    }

    fn set_clocks(&self, clocks: Vec<ReplicaClock>) {
        self.expiry.set_clocks(clocks);
    }

    fn view(&self) -> Result<Box<dyn StateView>, Error> {
        let data = self.lock_data("take a view of the state")?;
        let flushed = data.choices.is_some().then(|| data.flushed.clone());
        Ok(Box::new(MemoryView {
            rows: data.state.clone(),
            flushed,
            health: data.health.clone(),
        }))
    }

    /// Loads the pairs. As in RocksDB, they are durable at once. Earlier writes are flushed only if
    /// they overlap with them.
    fn ingest(
        &self,
        table: StateTable,
        pairs: &mut dyn Iterator<Item = Result<KeyValue, Error>>,
    ) -> Result<(), Error> {
        let mut batch = StateBatch::default();
        for pair in pairs {
            let (key, value) = pair?;
            if batch.puts.last().is_some_and(|(_, last, _)| *last >= key) {
                return Err(Error::corrupt("ingested pairs", "keys that do not rise"));
            }
            batch.put(table, key, value);
        }

        let mut data = self.lock_data("ingest state")?;
        let Some(((_, first, _), (_, last, _))) = batch.puts.first().zip(batch.puts.last()) else {
            return Ok(());
        };
        data.health.flush()?;

        let span = first.clone()..keyspace::after(last);
        let overlaps_unflushed = data
            .state
            .range(table, span.clone())
            .ne(data.flushed.range(table, span));
        if overlaps_unflushed {
            data.flushed = data.state.clone();
        }

        data.flushed.write(batch.clone());
        data.state.write(batch);
        Ok(())
    }

    /// Checks both stores.
    fn verify(&self, _should_continue: &mut dyn FnMut(u64) -> bool) -> Result<(), Error> {
        self.lock_data("verify the stores")?.health.verify()
    }
}
