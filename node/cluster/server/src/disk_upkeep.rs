//! Background tasks that preserve and reclaim free space on this node's disk.
//!
//! - The node measures its pub/sub topics, which may use only a share of the disk
//!   ([`TopicPressure`]).
//! - It lists what is too large for a partition.
//! - It keeps its [`ballast`] at the right size. That file reserves the space for a start on a full
//!   disk.
//! - While disk space is short, it compacts its store. A deletion frees nothing before that, and
//!   RocksDB by itself compacts only while it gets writes.
//! - While the disk is full, it pauses RocksDB's automatic compactions, which do not check whether
//!   they fit.
//!
//! Each of these has its own task, because a compaction may take minutes.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_base::problems::{Problem, kinds};
use callboard_base::tasks::TaskKind;
use callboard_config::DataDir;
use callboard_os::ballast;
use callboard_os::ballast::BallastFacts;
use callboard_os::disk_space::{DiskMonitor, TopicPressure, directory_size, free_and_total_bytes};
use callboard_raft::PartitionReplica;
use callboard_storage::{CompactionSpace, DiskPlan};

use crate::disk::STORE;
use crate::joined_node::JoinedNode;

/// The duration above which a measurement is followed by a cooldown. Topics may have a million
/// shards, and measuring them must not occupy a CPU.
const SLOW_MEASUREMENT_THRESHOLD: Duration = Duration::from_millis(50);
/// The cooldown after a slow measurement, as a multiple of the time above the threshold.
const MEASUREMENT_COOLDOWN_FACTOR: u32 = 5;
/// The cooldown after a compaction, as a multiple of its duration.
const COMPACTION_COOLDOWN_FACTOR: u32 = 2;
const COMPACTION_INTERVAL: Duration = Duration::from_secs(1);
/// The number of bytes that a flush needs in addition to its rows.
const FLUSH_OVERHEAD: u64 = 1 << 20;
/// The delay before the ballast may grow again after a failed resize.
const BALLAST_RETRY_DELAY: Duration = Duration::from_secs(3_600);

/// The tasks that maintain this node's disk.
#[derive(Clone)]
pub struct DiskUpkeep {
    pub joined: Arc<JoinedNode>,
    pub disk: DiskMonitor,
}

impl DiskUpkeep {
    pub fn start(self) {
        // The stores of the simulation are not on the disk.
        if callboard_storage::simulated::engine().is_some() {
            return;
        }

        self.spawn("topic-budget", self.clone().measure_topics());
        self.spawn("outgrown", crate::outgrown::monitor(self.joined.clone()));
        self.spawn(
            "pause-compactions",
            self.clone().pause_compactions_while_full(),
        );
        self.spawn("compact-short-disk", self.clone().compact_while_short());
        if self.joined.local.config.data != DataDir::Ephemeral {
            self.spawn("ballast", self.clone().maintain_ballast());
        }
    }

    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let tasks = self.joined.tasks().clone();
        self.joined
            .tasks()
            .spawn(TaskKind::Service, name, async move {
                tokio::select! {
                    biased;
                    () = tasks.stopping() => {}
                    () = work => {}
                }
            });
    }

    async fn measure_topics(self) {
        let mut last_applied = Vec::new();
        loop {
            let applied = self.applied_indexes();
            if applied != last_applied {
                last_applied = applied;
                let started = clock::monotonic();
                let readers: Vec<_> = self
                    .joined
                    .groups()
                    .partitions()
                    .iter()
                    .map(PartitionReplica::reader)
                    .collect();
                // The store itself reports a partition that cannot be read.
                let measure = move || -> (Vec<u64>, Vec<u64>) {
                    readers
                        .iter()
                        .filter_map(|reader| reader.topic_bytes().ok())
                        .unzip()
                };
                let Ok((backlogs, retained)) = spawn_blocking(measure).await else {
                    return;
                };

                self.disk
                    .set_topic_bytes(backlogs.into_iter().fold(0, u64::saturating_add));
                self.disk
                    .set_retained_bytes(retained.into_iter().fold(0, u64::saturating_add));

                // Only the time above the threshold counts: a measurement also takes long if the
                // CPU is busy, and that is when the topics grow fastest.
                let slow_by = clock::monotonic()
                    .saturating_since(started)
                    .saturating_sub(SLOW_MEASUREMENT_THRESHOLD);
                tokio::time::sleep(slow_by * MEASUREMENT_COOLDOWN_FACTOR).await;
            }

            self.report_problems();
            clock::next_beat(self.disk.check_interval()).await;
        }
    }

    /// Returns the applied index of each partition. They change with each write, so an idle node
    /// measures nothing.
    fn applied_indexes(&self) -> Vec<u64> {
        self.joined
            .groups()
            .partitions()
            .iter()
            .map(PartitionReplica::applied_index)
            .collect()
    }

    fn report_problems(&self) {
        let problems = self.joined.tasks().problems();
        let over_budget = (self.disk.topic_pressure() > TopicPressure::WithinBudget).then(|| {
            Problem::new(
                kinds::TOPIC_BUDGET_FULL,
                "the topics have used their share of the disk, so topics with a backlog take no \
                 events",
                "find the backlog with `callboard topics`; start its subscribers, purge it, or \
                 enlarge the disk",
            )
        });
        problems.set(kinds::TOPIC_BUDGET_FULL, over_budget);

        let description = if self.disk.is_full() {
            Some("the disk is full, so the copies on it take no new data")
        } else if self.disk.has_group_out_of_space() {
            Some("writes are refused, because too few copies have room on their disks")
        } else {
            None
        };
        let full = description.map(|description| {
            Problem::new(
                kinds::DISK_FULL,
                description,
                "delete state, purge topics, remove other files, or enlarge the disk; writes \
                 return by themselves",
            )
        });
        problems.set(kinds::DISK_FULL, full);
    }

    async fn pause_compactions_while_full(self) {
        let mut was_paused = self.joined.local.store.pauses_compactions;
        loop {
            let is_low_on_space = |(free, size)| {
                let plan = DiskPlan::new(size);
                free < plan.full_below() + self.joined.groups().compaction_debt(plan)
            };
            let should_pause = self.disk.is_full()
                && free_and_total_bytes(&self.joined.local.dir).is_some_and(is_low_on_space);

            if should_pause != was_paused {
                was_paused = should_pause;
                let groups = self.joined.groups().clone();
                let Ok(()) = spawn_blocking(move || groups.pause_compactions(should_pause)).await
                else {
                    return;
                };
            }

            clock::next_beat(self.disk.check_interval()).await;
        }
    }

    async fn compact_while_short(self) {
        let groups = self.joined.groups();
        loop {
            clock::next_beat(COMPACTION_INTERVAL).await;
            // A compaction begins with a flush, and a flush that fails stops the node.
            let can_flush = |(free, _)| free > 2 * groups.unflushed_bytes() + FLUSH_OVERHEAD;
            if !self.disk.is_short()
                || !free_and_total_bytes(&self.joined.local.dir).is_some_and(can_flush)
            {
                continue;
            }

            let started = clock::monotonic();
            let dir = self.joined.local.dir.clone();
            let available_space = move || {
                let (free, size) = free_and_total_bytes(&dir).unwrap_or_default();
                CompactionSpace {
                    plan: DiskPlan::new(size),
                    free,
                }
            };
            if let Err(error) = groups.compact(available_space).await {
                tracing::warn!(%error, "cannot compact the store");
            }

            let elapsed = clock::monotonic().saturating_since(started);
            tokio::time::sleep(elapsed * COMPACTION_COOLDOWN_FACTOR).await;
        }
    }

    async fn maintain_ballast(self) {
        let dir = &self.joined.local.dir;
        let mut free_before = 0;
        let mut store = 0;
        let mut last_applied = None;
        let mut may_grow_at = clock::monotonic();

        while let Some((free, size)) = free_and_total_bytes(dir) {
            let plan = DiskPlan::new(size);
            let held = ballast::allocated_bytes(dir);
            let applied = Some(self.applied_indexes());
            if store < plan.ballast() && applied != last_applied {
                last_applied = applied;
                store = directory_size(&dir.join(STORE));
            }

            let debt = self.joined.groups().compaction_debt(plan);
            let target_size = BallastFacts {
                plan,
                held,
                store,
                compaction_debt: debt,
                free,
                free_before,
            }
            .target_size();

            if target_size < held || (target_size > held && may_grow_at <= clock::monotonic()) {
                let dir = dir.clone();
                if let Ok(Err(error)) =
                    spawn_blocking(move || ballast::resize(&dir, target_size)).await
                {
                    tracing::warn!(
                        %error,
                        "cannot resize the ballast: on a full disk this node may not start"
                    );
                    may_grow_at = clock::monotonic().saturating_add(BALLAST_RETRY_DELAY);
                }
            }

            free_before = free;
            clock::next_beat(self.disk.check_interval()).await;
        }
    }
}
