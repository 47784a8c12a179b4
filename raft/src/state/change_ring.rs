//! The latest changes of the rows of all replicas of a node, kept in memory for backups. A backup
//! scans rows while writes continue, and needs these changes to reach a consistent point.
//!
//! Every replica records what its entries write, so that a backup can continue after a fail-over or
//! a move. This happens only while a backup renews its lease. New commands evict the oldest ones:
//! no write waits for a reader, and nothing goes to the disk. Reading removes nothing, so there may
//! be several readers.
//!
//! Invariant: for each log, the ring has all changes of one unbroken range of entries. So a reader
//! gets all changes that it requests, or none.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use callboard_proto::calls::{CapturedCommand, CapturedWrite};
use callboard_types::{PartitionId, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The maximum size of the changes that a node keeps.
const RING_BYTES: usize = 64 << 20;
/// The maximum size of one command's changes. A larger command does not fit into a message between
/// nodes. It counts as lost.
const MAX_CAPTURED_BYTES: usize = 24 << 20;
/// The memory that a row or a command uses in addition to its keys and values.
pub const ROW_OVERHEAD: usize = 128;
/// The target size of a page. The row or command that reaches it is the page's last one.
pub const CAPTURE_PAGE_BYTES: usize = 1 << 20;

/// The changes that a node keeps. All its replicas share it.
#[derive(Default)]
pub struct ChangeRing {
    /// Whether `buffer` has a lease. Without a backup, a write reads only this flag.
    is_enabled: AtomicBool,
    /// The end of the lease, and the changes recorded under it.
    buffer: Mutex<Option<(Instant, ChangeBuffer)>>,
    renewed: Notify,
}

impl ChangeRing {
    /// Keeps changes for `lease` from now on.
    pub fn renew(&self, lease: Duration) {
        let mut buffer = self.buffer.lock();
        let changes = buffer
            .take()
            .map_or_else(|| ChangeBuffer::new(RING_BYTES), |(_, changes)| changes);
        *buffer = Some((Instant::now() + lease, changes));
        self.is_enabled.store(true, Ordering::SeqCst);
        self.renewed.notify_one();
    }

    /// Frees the changes whenever a lease has expired. It never returns, and has no timer while
    /// there is no lease.
    pub async fn free_after_leases(&self) {
        loop {
            match self.free_if_expired() {
                Some(until) => tokio::time::sleep_until(until).await,
                None => self.renewed.notified().await,
            }
        }
    }

    /// Frees the changes if the lease has expired, and otherwise returns when it will.
    fn free_if_expired(&self) -> Option<Instant> {
        let mut buffer = self.buffer.lock();
        if buffer
            .take_if(|(until, _)| *until <= Instant::now())
            .is_some()
        {
            self.is_enabled.store(false, Ordering::SeqCst);
        }
        buffer.as_ref().map(|(until, _)| *until)
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::SeqCst)
    }

    /// Returns a page of the changes of the entries `after + 1 ..= until`, and the last entry that
    /// it covers. Returns `None` if the first entry is not in the ring.
    pub fn page(
        &self,
        log: PartitionId,
        after: u64,
        until: u64,
    ) -> Option<(Vec<CapturedCommand>, u64)> {
        let buffer = self.buffer.lock();
        let (_, changes) = buffer.as_ref()?;
        changes.page(log, after, until)
    }

    fn append(&self, log: PartitionId, after: u64, upto: u64, commands: Vec<CapturedCommand>) {
        if let Some((_, changes)) = self.buffer.lock().as_mut() {
            changes.append(log, after, upto, commands);
        }
    }
}

/// Feeds the changes of one replica into the ring, batch by batch.
pub struct ChangeTap {
    ring: Arc<ChangeRing>,
    log: PartitionId,
    /// The index of the last command whose changes were not recorded.
    last_missed: u64,
    /// The commands of the batch that is not stored yet. All come after `last_missed`.
    commands: Vec<CapturedCommand>,
}

impl ChangeTap {
    pub fn new(ring: Arc<ChangeRing>, log: PartitionId) -> Self {
        Self {
            ring,
            log,
            last_missed: 0,
            commands: Vec::new(),
        }
    }

    /// Whether the writes of the next command should be captured.
    pub fn is_enabled(&self) -> bool {
        self.ring.is_enabled()
    }

    /// Records the command applied at `index`. `writes` is `None` if they were not captured.
    pub fn on_applied(&mut self, index: u64, clock: Timestamp, writes: Option<Vec<CapturedWrite>>) {
        match writes.filter(|writes| captured_size(writes) <= MAX_CAPTURED_BYTES) {
            Some(writes) if writes.is_empty() => {}
            Some(mut writes) => {
                writes.shrink_to_fit();
                self.commands.push(CapturedCommand {
                    index,
                    clock: clock.as_micros(),
                    writes,
                });
            }
            None => {
                self.last_missed = index;
                self.commands.clear();
            }
        }
    }

    /// Moves the batch's changes into the ring, once the entries `after + 1 ..= upto` are stored.
    pub fn on_stored(&mut self, after: u64, upto: u64) {
        let commands = std::mem::take(&mut self.commands);
        if self.ring.is_enabled() {
            self.ring
                .append(self.log, after.max(self.last_missed), upto, commands);
        } else {
            self.last_missed = upto;
        }
    }
}

fn captured_size(writes: &[CapturedWrite]) -> usize {
    let size = |write: &CapturedWrite| {
        write.key.len() + write.value.as_ref().map_or(0, |value| value.len())
    };
    writes
        .iter()
        .map(|write| size(write) + ROW_OVERHEAD)
        .sum::<usize>()
        + ROW_OVERHEAD
}

/// The content of the ring. It has no clock and no lock.
struct ChangeBuffer {
    logs: BTreeMap<PartitionId, BufferedRange>,
    /// Log, index and size of each command, the oldest first. The command itself is already gone if
    /// its log's range was restarted after a gap.
    order: VecDeque<(PartitionId, u64, usize)>,
    /// The sum of the sizes in `order`.
    bytes: usize,
    limit: usize,
}

/// All changes of the entries `after + 1 ..= upto` of one log.
#[derive(Default)]
struct BufferedRange {
    after: u64,
    upto: u64,
    commands: VecDeque<CapturedCommand>,
}

impl ChangeBuffer {
    fn new(limit: usize) -> Self {
        Self {
            logs: BTreeMap::new(),
            order: VecDeque::new(),
            bytes: 0,
            limit,
        }
    }

    /// Adds all changes of the entries `after + 1 ..= upto`.
    fn append(&mut self, log: PartitionId, after: u64, upto: u64, commands: Vec<CapturedCommand>) {
        let range = self.logs.entry(log).or_default();
        if range.upto != after {
            // A snapshot has replaced entries, or their changes were not recorded.
            *range = BufferedRange {
                after,
                ..BufferedRange::default()
            };
        }
        range.upto = upto;

        for command in commands {
            let size = captured_size(&command.writes);
            self.bytes += size;
            self.order.push_back((log, command.index, size));
            range.commands.push_back(command);
        }

        while self.bytes > self.limit {
            let Some((log, index, size)) = self.order.pop_front() else {
                break;
            };
            self.bytes -= size;
            if let Some(range) = self.logs.get_mut(&log)
                && range
                    .commands
                    .front()
                    .is_some_and(|oldest| oldest.index == index)
            {
                range.commands.pop_front();
                range.after = index;
            }
        }
    }

    /// Returns the first commands of the entries `after + 1 ..= until`, and the last entry that
    /// they cover. Returns `None` if the entry `after + 1` is not in the buffer.
    fn page(
        &self,
        log: PartitionId,
        after: u64,
        until: u64,
    ) -> Option<(Vec<CapturedCommand>, u64)> {
        let range = self
            .logs
            .get(&log)
            .filter(|range| range.after <= after && after < range.upto)?;
        let first = range
            .commands
            .partition_point(|command| command.index <= after);

        let mut page = Vec::new();
        let mut bytes = 0;
        for command in range
            .commands
            .range(first..)
            .take_while(|command| command.index <= until)
        {
            page.push(command.clone());
            bytes += captured_size(&command.writes);
            if bytes >= CAPTURE_PAGE_BYTES {
                return Some((page, command.index));
            }
        }

        Some((page, until.min(range.upto)))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    const LOG: PartitionId = PartitionId(0);
    const LEASE: Duration = Duration::from_secs(3_600);

    fn writes(bytes: usize) -> Vec<CapturedWrite> {
        vec![CapturedWrite {
            value: Some(Bytes::from(vec![0; bytes])),
            ..CapturedWrite::default()
        }]
    }

    fn indexes(page: Option<(Vec<CapturedCommand>, u64)>) -> Option<(Vec<u64>, u64)> {
        page.map(|(commands, reached)| {
            (
                commands.iter().map(|command| command.index).collect(),
                reached,
            )
        })
    }

    /// Applies one batch of commands with values of these sizes, as the state store does.
    fn store(tap: &mut ChangeTap, after: u64, sizes: &[usize]) {
        for (index, size) in (after + 1..).zip(sizes) {
            let noted = tap.is_enabled().then(|| writes(*size));
            tap.on_applied(index, Timestamp(0), noted);
        }
        tap.on_stored(after, after + sizes.len() as u64);
    }

    #[tokio::test(start_paused = true)]
    async fn changes_are_kept_only_while_the_lease_lasts() {
        let ring = Arc::<ChangeRing>::default();
        let tap = &mut ChangeTap::new(ring.clone(), LOG);
        store(tap, 0, &[1]);
        // The lease begins in the middle of a batch.
        tap.on_applied(2, Timestamp(0), None);
        ring.renew(LEASE);
        tap.on_applied(3, Timestamp(0), Some(writes(1)));
        tap.on_stored(1, 4);
        assert_eq!(
            [0, 1, 2].map(|after| indexes(ring.page(LOG, after, 9))),
            [None, None, Some((vec![3], 4))]
        );
        assert!(
            tokio::time::timeout(LEASE / 2, ring.free_after_leases())
                .await
                .is_err()
                && ring.is_enabled()
        );
        // No write follows.
        assert!(
            tokio::time::timeout(LEASE, ring.free_after_leases())
                .await
                .is_err()
        );
        assert_eq!(
            (ring.is_enabled(), indexes(ring.page(LOG, 2, 9))),
            (false, None)
        );
    }

    #[test]
    fn a_page_has_whole_commands_and_a_command_that_fits_no_message_is_lost() {
        let ring = Arc::<ChangeRing>::default();
        let tap = &mut ChangeTap::new(ring.clone(), LOG);
        ring.renew(LEASE);
        store(tap, 0, &[1, CAPTURE_PAGE_BYTES, 1, 1]);
        assert_eq!(indexes(ring.page(LOG, 0, 4)), Some((vec![1, 2], 2)));
        assert_eq!(indexes(ring.page(LOG, 2, 3)), Some((vec![3], 3)));
        store(tap, 4, &[1, MAX_CAPTURED_BYTES, 1]);
        assert_eq!(
            [4, 6].map(|after| indexes(ring.page(LOG, after, 7))),
            [None, Some((vec![7], 7))]
        );
    }

    proptest! {
        #[test]
        fn a_reader_gets_all_changes_of_its_range_or_none(
            // The log, whether a snapshot replaces the entry, and the size of its value.
            entries in prop::collection::vec((0..2_u32, prop::bool::weighted(0.1), 0..500_usize), 1..60),
        ) {
            const LIMIT: usize = 6_000;
            let (mut kept, mut ends) = (ChangeBuffer::new(LIMIT), [0_u64; 2]);
            for (number, is_skipped, size) in entries {
                ends[number as usize] += 1;
                let (log, index) = (PartitionId(number), ends[number as usize]);
                if is_skipped {
                    continue;
                }
                kept.append(log, index - 1, index, vec![CapturedCommand { index, clock: 0, writes: writes(size) }]);
                let commands = kept.logs.values().flat_map(|range| &range.commands);
                prop_assert!(commands.map(|command| captured_size(&command.writes)).sum::<usize>() <= LIMIT);
                prop_assert!(kept.page(log, index - 1, index).is_some());
                for after in 0..index {
                    if let Some(page) = indexes(kept.page(log, after, index)) {
                        prop_assert_eq!(page, ((after + 1..=index).collect::<Vec<_>>(), index));
                    }
                }
            }
        }
    }
}
