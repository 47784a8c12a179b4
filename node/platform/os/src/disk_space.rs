//! Notices when the disk of a data directory is nearly full. On a full disk the node could only
//! stop.
//!
//! The limits follow from the reserve of the disk ([`DiskPlan::reserve`]):
//!
//! | free | the disk is | what follows |
//! |---|---|---|
//! | less than the reserve | short | owners on this node refuse to store more |
//! | less than half of it | full | the copies here take no more entries with data from other nodes, and only small snapshots |
//!
//! Room that overdue compactions and unapplied entries will need does not count as free.
//!
//! Topics stop earlier ([`TopicPressure`]), so that state and actors go on. Their retained events
//! go before that ([`DiskMonitor::evicts_events`]).

use callboard_base::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirEntry;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use callboard_base::tasks::{TaskKind, Tasks};
use callboard_storage::DiskPlan;
use callboard_types::GroupId;
use parking_lot::RwLock;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// With less room than this above the reserve, writes may fill the rest within that interval.
const LOW_HEADROOM: u64 = 1 << 30;
const FAST_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A write in flight counts this many times: it goes to the log and to the state, and other owners
/// write here, too.
const WRITE_AMPLIFICATION: u64 = 6;

/// Whether there is room for more data. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct DiskMonitor(Arc<DiskMonitorState>);

#[derive(Debug, Default)]
struct DiskMonitorState {
    is_short: AtomicBool,
    is_full: AtomicBool,
    /// As of the last check. `None`: the system does not say.
    space: RwLock<Option<DiskSpace>>,
    /// The bytes of all [`PendingBytes`].
    in_flight: AtomicU64,
    /// The size of the events in all copies on this node, without the retained ones.
    topic_bytes: AtomicU64,
    /// The size of the retained ones.
    retained_bytes: AtomicU64,
    limited: RwLock<LimitedGroups>,
}

#[derive(Debug, Clone, Copy)]
struct DiskSpace {
    free: u64,
    reserve: u64,
}

/// The groups that this node leads, and that the disks of other nodes limit.
#[derive(Debug, Default)]
pub struct LimitedGroups {
    /// Most of their copies have no room.
    pub out_of_space: BTreeSet<GroupId>,
    /// The node of a copy needs the room of retained events.
    pub evicting: BTreeSet<GroupId>,
    /// The highest pressure on the nodes of their copies.
    pub topic_pressure: BTreeMap<GroupId, TopicPressure>,
}

/// How much the topics have taken of their room: the space that would be free above the reserve
/// without them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicPressure {
    /// Up to half of it, which is their budget.
    WithinBudget,
    /// More. Only shards without a backlog take events, so that one unread topic does not stop the
    /// others.
    OverBudget,
    /// More than three quarters. No shard takes events.
    AtLimit,
}

impl TopicPressure {
    /// A shard with more bytes has a backlog. Topics with less together are always within their
    /// budget.
    pub const BACKLOG_BYTES: u64 = 1 << 20;

    fn from_usage(topic_bytes: u64, headroom: u64) -> Self {
        if topic_bytes <= headroom.max(Self::BACKLOG_BYTES) {
            Self::WithinBudget
        } else if topic_bytes / 3 <= headroom {
            Self::OverBudget
        } else {
            Self::AtLimit
        }
    }
}

/// Counts the bytes of a write that the disk does not show yet, until it is dropped.
#[derive(Debug)]
pub struct PendingBytes {
    monitor: DiskMonitor,
    bytes: u64,
}

impl Drop for PendingBytes {
    fn drop(&mut self) {
        self.monitor
            .0
            .in_flight
            .fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl DiskMonitor {
    /// Looks at the disk of `dir` at once, and then until the tasks stop. `debt` returns the bytes
    /// that the next compactions need beyond the reserve.
    pub fn watch(
        dir: PathBuf,
        debt: impl Fn(DiskPlan) -> u64 + Send + Sync + 'static,
        tasks: &Tasks,
    ) -> Self {
        let usable = move |dir: &Path| {
            let (free, size) = free_bytes(dir)?;
            Some((free.saturating_sub(debt(DiskPlan::new(size))), size))
        };
        let monitor = Self::default();
        monitor.record(&dir, usable(&dir));
        let watched = monitor.clone();
        let stopping = tasks.clone();
        tasks.spawn(TaskKind::Service, "disk-room", async move {
            loop {
                tokio::select! {
                    biased;
                    () = stopping.stopping() => return,
                    () = clock::next_beat(watched.check_interval()) => watched.record(&dir, usable(&dir)),
                }
            }
        });
        monitor
    }

    /// How often the disk needs a look. With little room, that is more often.
    pub fn check_interval(&self) -> Duration {
        if self.headroom() < LOW_HEADROOM {
            FAST_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        }
    }

    /// Sets the result of the last check. For tests: the next check overwrites it.
    pub fn set_short(&self, is_short: bool) {
        self.0.is_short.store(is_short, Ordering::Relaxed);
    }

    /// Whether less than the reserve is free.
    pub fn is_short(&self) -> bool {
        self.0.is_short.load(Ordering::Relaxed)
    }

    /// Whether less than half of the reserve is free.
    pub fn is_full(&self) -> bool {
        self.0.is_full.load(Ordering::Relaxed)
    }

    /// The bytes of entries that copies which are behind may take until the next check. They leave
    /// 3/8 of the reserve, which is one compaction. `None`: the system does not say.
    pub fn space_for_backlog(&self) -> Option<u64> {
        self.0
            .space
            .read()
            .map(|space| space.free.saturating_sub(space.reserve / 8 * 3) / WRITE_AMPLIFICATION)
    }

    /// The same for snapshots. They leave half of the reserve, because a flush and a compaction may
    /// run beside them. They can take all the rest at once, so this looks at the disk of `dir`
    /// again.
    pub fn space_for_snapshots(&self, dir: &Path) -> Option<u64> {
        let (space, (free, _)) = (*self.0.space.read()).zip(free_bytes(dir))?;
        Some(free.min(space.free).saturating_sub(space.reserve / 2))
    }

    /// Whether a group that this node leads must not store more. There is no room here or on most
    /// other nodes, or the writes in flight may use it up.
    pub fn is_short_for(&self, group: GroupId) -> bool {
        let expected = self
            .0
            .in_flight
            .load(Ordering::Relaxed)
            .saturating_mul(WRITE_AMPLIFICATION);
        let would_fill =
            |space: DiskSpace| space.free.saturating_sub(expected) < space.reserve / 4 * 3;
        self.is_short()
            || self.0.space.read().is_some_and(would_fill)
            || self.0.limited.read().out_of_space.contains(&group)
    }

    /// Whether a group that this node leads has no room on most of its copies. Another leader would
    /// refuse writes, too.
    pub fn has_group_out_of_space(&self) -> bool {
        !self.0.limited.read().out_of_space.is_empty()
    }

    /// Notes a write that is on its way to the disk.
    pub fn track_write(&self, bytes: u64) -> PendingBytes {
        self.0.in_flight.fetch_add(bytes, Ordering::Relaxed);
        PendingBytes {
            monitor: self.clone(),
            bytes,
        }
    }

    /// How much of this disk the topics have taken. The room of retained events counts as free.
    pub fn topic_pressure(&self) -> TopicPressure {
        let headroom = self
            .headroom()
            .saturating_add(self.0.retained_bytes.load(Ordering::Relaxed));
        TopicPressure::from_usage(self.0.topic_bytes.load(Ordering::Relaxed), headroom)
    }

    /// The same for a group that this node leads. The disks of its other copies count, too.
    pub fn topic_pressure_for(&self, group: GroupId) -> TopicPressure {
        let local = self.topic_pressure();
        self.0
            .limited
            .read()
            .topic_pressure
            .get(&group)
            .map_or(local, |others| local.max(*others))
    }

    /// Whether retained events must go: with them, the topics have more than a quarter of their
    /// room. That is long before any refusal, because only a compaction frees their room.
    pub fn evicts_events(&self) -> bool {
        let retained = self.0.retained_bytes.load(Ordering::Relaxed);
        retained > 0
            && retained.saturating_add(self.0.topic_bytes.load(Ordering::Relaxed))
                > self.headroom() / 3
    }

    /// The same for a group that this node leads. The disks of its other copies count, too.
    pub fn evicts_events_for(&self, group: GroupId) -> bool {
        self.evicts_events() || self.0.limited.read().evicting.contains(&group)
    }

    /// Sets the size of the retained events in all copies on this node.
    pub fn set_retained_bytes(&self, bytes: u64) {
        self.0.retained_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets the size of all other events in these copies.
    pub fn set_topic_bytes(&self, bytes: u64) {
        self.0.topic_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Replaces what is known of the disks of other nodes.
    pub fn set_limited(&self, groups: LimitedGroups) {
        *self.0.limited.write() = groups;
    }

    /// The free bytes above the reserve.
    fn headroom(&self) -> u64 {
        self.0
            .space
            .read()
            .map_or(u64::MAX, |space| space.free.saturating_sub(space.reserve))
    }

    /// `space`: free bytes and the size of the disk. `None`: the system does not say.
    fn record(&self, dir: &Path, space: Option<(u64, u64)>) {
        let Some((free, size)) = space else { return };
        let reserve = DiskPlan::new(size).reserve();
        *self.0.space.write() = Some(DiskSpace { free, reserve });
        // A state ends only when there is clearly more room. Otherwise, partitions would move back
        // and forth.
        let update_flag = |state: &AtomicBool, set_below: u64, clear_at: u64| {
            let limit = if state.load(Ordering::Relaxed) {
                clear_at
            } else {
                set_below
            };
            let is_below = free < limit;
            (state.swap(is_below, Ordering::Relaxed) != is_below).then_some(is_below)
        };
        let dir = dir.display();
        let free_mib = free >> 20;
        match update_flag(&self.0.is_short, reserve, reserve / 4 * 5) {
            Some(true) => tracing::error!(
                %dir, free_mib, reserve_mib = reserve >> 20,
                "the disk is nearly full: writes that need room are refused, reads and deletions \
                 go on"
            ),
            Some(false) => tracing::info!(%dir, free_mib, "the disk has room again"),
            None => {}
        }
        if update_flag(&self.0.is_full, reserve / 2, reserve) == Some(true) {
            tracing::error!(%dir, free_mib, "the disk is full: the copies here take no more data from other nodes");
        }
    }
}

/// How much the files in a directory take. What cannot be read counts as nothing.
pub fn directory_size(directory: &Path) -> u64 {
    let size = |entry: DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_size(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    std::fs::read_dir(directory).map_or(0, |entries| entries.flatten().map(size).sum())
}

/// How much of the disk is free, and its size. `None`: the system does not say.
pub fn free_bytes(dir: &Path) -> Option<(u64, u64)> {
    let disk = rustix::fs::statvfs(dir)
        .ok()
        .filter(|disk| disk.f_blocks > 0)?;
    Some((
        disk.f_bavail.saturating_mul(disk.f_frsize),
        disk.f_blocks.saturating_mul(disk.f_frsize),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_short_below_its_reserve_and_full_below_half_of_that() {
        let (room, dir) = (DiskMonitor::default(), Path::new("/"));
        let look = |free: u64, size: u64| {
            room.record(dir, Some((free << 20, size << 20)));
            (room.is_short(), room.is_full())
        };
        let (enough, short, full) = ((false, false), (true, false), (true, true));
        let looks = [
            (129, enough),
            (127, short),
            (159, short),
            (161, enough),
            (127, short),
            (65, short),
            (63, full),
        ];
        for (free, state) in looks
            .into_iter()
            .chain([(127, full), (129, short), (161, enough)])
        {
            assert_eq!(look(free, 1_024), state, "{free} MiB of 1024 are free");
        }
        assert_eq!(
            [look(1_025, 1 << 20), look(1_023, 1 << 20)],
            [enough, short],
            "never above a fixed amount"
        );
        room.record(dir, None);
        assert!(room.is_short());
        let (group, other) = (GroupId::Meta, DiskMonitor::default());
        other.set_limited(LimitedGroups {
            out_of_space: BTreeSet::from([group]),
            ..LimitedGroups::default()
        });
        assert!(other.is_short_for(group) && !other.is_short());
        assert!(free_bytes(dir).is_some_and(|(free, size)| free <= size && size > 0));
    }

    /// A disk of 1 GiB with 100 MiB above its reserve.
    fn small_disk() -> DiskMonitor {
        let room = DiskMonitor::default();
        room.record(Path::new("/"), Some((228 << 20, 1 << 30)));
        room
    }

    #[test]
    fn writes_in_flight_count_before_the_disk_shows_them() {
        let room = small_disk();
        let _first = room.track_write(16 << 20);
        assert!(!room.is_short_for(GroupId::Meta));
        let second = room.track_write(16 << 20);
        assert!(room.is_short_for(GroupId::Meta));
        drop(second);
        assert!(!room.is_short_for(GroupId::Meta));
    }

    #[test]
    fn retained_events_are_evicted_early_and_cause_no_refusal() {
        let room = small_disk();
        for (backlog, retained, evicts) in [
            (90, 0, false),
            (0, 33, false),
            (1, 33, true),
            (150, 900, true),
        ] {
            room.set_topic_bytes(backlog << 20);
            room.set_retained_bytes(retained << 20);
            assert_eq!(
                (room.evicts_events(), room.topic_pressure()),
                (evicts, TopicPressure::WithinBudget)
            );
        }
    }

    #[test]
    fn topics_may_take_as_much_as_they_leave_free_on_the_disk_of_each_copy() {
        use TopicPressure::{AtLimit, OverBudget, WithinBudget};
        let room = small_disk();
        room.set_limited(LimitedGroups {
            topic_pressure: [(GroupId::Meta, OverBudget)].into(),
            ..LimitedGroups::default()
        });
        for (mib, own) in [
            (0, WithinBudget),
            (100, WithinBudget),
            (101, OverBudget),
            (300, OverBudget),
            (301, AtLimit),
        ] {
            room.set_topic_bytes(mib << 20);
            assert_eq!(room.topic_pressure(), own, "{mib} MiB");
            assert_eq!(
                room.topic_pressure_for(GroupId::Meta),
                own.max(OverBudget),
                "{mib} MiB"
            );
        }
        room.set_topic_bytes(0);
        room.set_limited(LimitedGroups {
            topic_pressure: [(GroupId::Meta, AtLimit)].into(),
            ..LimitedGroups::default()
        });
        assert_eq!(
            room.topic_pressure_for(GroupId::Meta),
            AtLimit,
            "a follower has a smaller disk"
        );
    }
}
