//! Detects when the disk of a data directory is nearly full, so that the node can refuse new data
//! in time. On a completely full disk it could only stop.
//!
//! The limits follow from the *reserve*, the space that the node keeps free for its own work
//! ([`DiskPlan::reserve`]). The *headroom* is the free space above it.
//!
//! | free | the disk is | what follows |
//! |---|---|---|
//! | less than the reserve | short | owners on this node refuse to store more |
//! | less than 3/4 of it | full | the local replicas accept no more entries with data from other nodes, and only small snapshots |
//!
//! Space that overdue compactions and unapplied entries will need does not count as free.
//!
//! Pub/sub topics refuse events earlier ([`TopicPressure`]), so that state and actors keep working.
//! Before that, *retained* events, which are kept although they have been delivered, are evicted
//! ([`DiskMonitor::should_evict_events`]).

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
/// The headroom below which writes may use it up within `CHECK_INTERVAL`.
const LOW_HEADROOM: u64 = 1 << 30;
const FAST_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A write in flight counts this many times: it goes to the log and to the state, and other owners
/// write here, too.
const WRITE_AMPLIFICATION: u64 = 6;

/// Tracks whether the disk has space for more data. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct DiskMonitor(Arc<DiskMonitorState>);

#[derive(Debug, Default)]
struct DiskMonitorState {
    is_short: AtomicBool,
    is_full: AtomicBool,
    is_missing: AtomicBool,
    /// The result of the last check, or `None` if the system does not report free space.
    space: RwLock<Option<DiskSpace>>,
    /// The bytes of all [`PendingBytes`].
    in_flight: AtomicU64,
    /// The size of the events in all replicas on this node, without the retained ones.
    topic_bytes: AtomicU64,
    /// The size of the retained events.
    retained_bytes: AtomicU64,
    limited: RwLock<LimitedGroups>,
}

#[derive(Debug, Clone, Copy)]
struct DiskSpace {
    free: u64,
    plan: DiskPlan,
}

/// The Raft groups that this node leads, and that the disks of other nodes limit.
#[derive(Debug, Default)]
pub struct LimitedGroups {
    /// The groups in which most replicas are out of space.
    pub out_of_space: BTreeSet<GroupId>,
    /// The groups in which a replica's node needs the space of retained events.
    pub evicting: BTreeSet<GroupId>,
    /// The highest topic pressure among the nodes of each group's replicas.
    pub topic_pressure: BTreeMap<GroupId, TopicPressure>,
}

/// How much of their available space the topics use. That is the space that would be free above the
/// reserve without them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicPressure {
    /// The topics use at most half of the space, which is their budget.
    WithinBudget,
    /// The topics use more than half. Only shards without a backlog accept events, so that one
    /// unread topic does not stop the others.
    OverBudget,
    /// The topics use more than three quarters. No shard accepts events.
    AtLimit,
}

impl TopicPressure {
    /// The size above which a shard has a backlog. Topics whose total is below it are always within
    /// their budget.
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
    /// Checks the disk of `dir` immediately, and then periodically until the tasks stop. `debt`
    /// returns the bytes that the next compactions need beyond the reserve.
    pub fn watch(
        dir: PathBuf,
        debt: impl Fn(DiskPlan) -> u64 + Send + Sync + 'static,
        tasks: &Tasks,
    ) -> Self {
        let usable = move |dir: &Path| {
            let (free, size) = free_and_total_bytes(dir)?;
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
                    () = clock::next_beat(watched.check_interval()) => {
                        watched.record(&dir, usable(&dir));
                    }
                }
            }
        });
        monitor
    }

    /// Returns how often the disk must be checked. The interval is shorter when headroom is low.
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

    /// Whether less than 3/4 of the reserve is free.
    pub fn is_full(&self) -> bool {
        self.0.is_full.load(Ordering::Relaxed)
    }

    /// Returns how many bytes of entries lagging replicas may accept until the next check, or
    /// `None` if the free space is unknown.
    ///
    /// They leave 3/8 of the reserve free, which is enough for one compaction.
    pub fn space_for_backlog(&self) -> Option<u64> {
        self.0.space.read().map(|space| {
            space.free.saturating_sub(space.plan.reserve() / 8 * 3) / WRITE_AMPLIFICATION
        })
    }

    /// Returns how many bytes snapshots may use, or `None` if the free space is unknown.
    ///
    /// They leave half of the reserve free, because a flush and a compaction may run concurrently.
    /// They can use all the rest at once, so this checks the disk of `dir` again.
    pub fn space_for_snapshots(&self, dir: &Path) -> Option<u64> {
        let space = (*self.0.space.read())?;
        let (free, _size) = free_and_total_bytes(dir)?;
        Some(
            free.min(space.free)
                .saturating_sub(space.plan.reserve() / 2),
        )
    }

    /// Whether a group that this node leads must not store more. There is no space here or on most
    /// other nodes, or the writes in flight may use it up.
    pub fn is_short_for(&self, group: GroupId) -> bool {
        let expected = self
            .0
            .in_flight
            .load(Ordering::Relaxed)
            .saturating_mul(WRITE_AMPLIFICATION);
        let would_fill =
            |space: DiskSpace| space.free.saturating_sub(expected) < space.plan.full_below();

        self.is_short()
            || self.0.space.read().is_some_and(would_fill)
            || self.0.limited.read().out_of_space.contains(&group)
    }

    /// Whether a group that this node leads is out of space on most of its replicas. Another leader
    /// would refuse writes, too.
    pub fn has_group_out_of_space(&self) -> bool {
        !self.0.limited.read().out_of_space.is_empty()
    }

    /// Counts a write as in flight until the returned guard is dropped.
    pub fn track_write(&self, bytes: u64) -> PendingBytes {
        self.0.in_flight.fetch_add(bytes, Ordering::Relaxed);
        PendingBytes {
            monitor: self.clone(),
            bytes,
        }
    }

    /// How much of this disk the topics have taken. The space of retained events counts as free.
    pub fn topic_pressure(&self) -> TopicPressure {
        let headroom = self
            .headroom()
            .saturating_add(self.0.retained_bytes.load(Ordering::Relaxed));
        TopicPressure::from_usage(self.0.topic_bytes.load(Ordering::Relaxed), headroom)
    }

    /// Returns the highest topic pressure among the replicas of a group that this node leads.
    pub fn topic_pressure_for(&self, group: GroupId) -> TopicPressure {
        let local = self.topic_pressure();
        self.0
            .limited
            .read()
            .topic_pressure
            .get(&group)
            .map_or(local, |others| local.max(*others))
    }

    /// Whether retained events must be evicted: including them, the topics use more than a quarter
    /// of their space.
    ///
    /// This happens long before any refusal, because only a compaction frees the space.
    pub fn should_evict_events(&self) -> bool {
        let retained = self.0.retained_bytes.load(Ordering::Relaxed);
        retained > 0
            && retained.saturating_add(self.0.topic_bytes.load(Ordering::Relaxed))
                > self.headroom() / 3
    }

    /// Whether any replica of a group that this node leads needs retained events to be evicted.
    pub fn should_evict_events_for(&self, group: GroupId) -> bool {
        self.should_evict_events() || self.0.limited.read().evicting.contains(&group)
    }

    /// Records that the node has no place for lasting data, although its user expects one.
    pub fn mark_missing(&self) {
        self.0.is_missing.store(true, Ordering::Relaxed);
    }

    /// Returns why the node takes no writes of apps, if it has no place for lasting data.
    pub fn missing_reason(&self) -> Option<&'static str> {
        self.0.is_missing.load(Ordering::Relaxed).then_some(
            "the node could not create its data folder, so this write would be lost at its next \
             restart; start it with --data-dir, or with --ephemeral if that is meant",
        )
    }

    /// Sets the size of the retained events in all replicas on this node.
    pub fn set_retained_bytes(&self, bytes: u64) {
        self.0.retained_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets the size of the events in all replicas on this node, without the retained ones.
    pub fn set_topic_bytes(&self, bytes: u64) {
        self.0.topic_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Replaces what is known of the disks of other nodes.
    pub fn set_limited(&self, groups: LimitedGroups) {
        *self.0.limited.write() = groups;
    }

    /// The free bytes above the reserve.
    fn headroom(&self) -> u64 {
        self.0.space.read().map_or(u64::MAX, |space| {
            space.free.saturating_sub(space.plan.reserve())
        })
    }

    /// Records the result of a check, and logs changes of state. `space` is the free bytes and the
    /// size of the disk, if known.
    fn record(&self, dir: &Path, space: Option<(u64, u64)>) {
        let Some((free, size)) = space else { return };
        let plan = DiskPlan::new(size);
        let reserve = plan.reserve();
        *self.0.space.write() = Some(DiskSpace { free, plan });

        // A flag is cleared only when there is clearly more space, or partitions would move back
        // and forth. The closure returns the flag's new value if it has changed.
        let update_flag = |state: &AtomicBool, set_below: u64, clear_at: u64| {
            let limit = if state.load(Ordering::Relaxed) {
                clear_at
            } else {
                set_below
            };
            let is_below = free < limit;
            let was_below = state.swap(is_below, Ordering::Relaxed);
            (was_below != is_below).then_some(is_below)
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

        if update_flag(&self.0.is_full, plan.full_below(), reserve) == Some(true) {
            tracing::error!(
                %dir,
                free_mib,
                "the disk is full: the copies here take no more data from other nodes"
            );
        }
    }
}

/// Returns the total size of the files under a directory. Unreadable entries count as 0.
pub fn directory_size(directory: &Path) -> u64 {
    let size = |entry: DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_size(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    std::fs::read_dir(directory).map_or(0, |entries| entries.flatten().map(size).sum())
}

/// Returns the free bytes and the size of the disk, or `None` if the system does not report them.
pub fn free_and_total_bytes(dir: &Path) -> Option<(u64, u64)> {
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
    fn a_disk_is_short_below_its_reserve_and_full_below_three_quarters_of_that() {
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
            (97, short),
            (95, full),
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
        assert!(free_and_total_bytes(dir).is_some_and(|(free, size)| free <= size && size > 0));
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
                (room.should_evict_events(), room.topic_pressure()),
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
