//! What a node does to keep room on its own disk, and to get it back.
//!
//! - It measures its topics, for their budget ([`TopicPressure`]).
//! - It lists what is too large for a partition.
//! - It keeps its [`ballast`] at the right size.
//! - While the disk is short, it compacts its store. A deletion frees nothing before that, and
//!   RocksDB by itself compacts only while it gets writes.
//! - While the disk is full, RocksDB begins no compaction by itself, because it does not ask
//!   whether one fits.
//!
//! Each of these has its own task, because a compaction may take minutes.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{Problem, ProblemKind};
use callboard_base::tasks::TaskKind;
use callboard_config::DataDir;
use callboard_os::ballast;
use callboard_os::ballast::BallastFacts;
use callboard_os::disk_room::{DiskRoom, TopicPressure, bytes_in, free_bytes};
use callboard_raft::PartitionReplica;
use callboard_storage::{CompactionRoom, DiskPlan};

use crate::disk::STORE;
use crate::joined_node::JoinedNode;

/// If a measurement takes longer than this, a pause follows. There may be a million shards.
const QUICK_MEASUREMENT: Duration = Duration::from_millis(50);
/// That pause is this many times as long as the excess.
const REST_AFTER_MEASURING: u32 = 5;
/// The pause after a compaction is this many times as long as the compaction.
const REST_AFTER_COMPACTING: u32 = 2;
const COMPACT_EVERY: Duration = Duration::from_secs(1);
/// A flush needs this many bytes beside its rows.
const FLUSH_OVERHEAD: u64 = 1 << 20;
/// The pause after the ballast could not grow.
const GROW_AGAIN: Duration = Duration::from_secs(3_600);

/// The tasks that look after this node's disk.
#[derive(Clone)]
pub struct DiskUpkeep {
    pub joined: Arc<JoinedNode>,
    pub disk: DiskRoom,
}

impl DiskUpkeep {
    pub fn start(self) {
        // The stores of the simulation are not on the disk.
        if callboard_storage::simulated::engine().is_some() {
            return;
        }
        self.spawn("topic-budget", self.clone().measure_topics());
        self.spawn("outgrown", crate::outgrown::list(self.joined.clone()));
        self.spawn(
            "pause-compactions",
            self.clone().pause_compactions_while_full(),
        );
        self.spawn("compact-short-disk", self.clone().compact_while_short());
        if self.joined.local.config.data != DataDir::Ephemeral {
            self.spawn("ballast", self.clone().keep_ballast());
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
        let mut measured_at = Vec::new();
        loop {
            let applied = self.applied();
            if applied != measured_at {
                measured_at = applied;
                let began = clock::monotonic();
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
                let Ok((backlogs, retained)) = tokio::task::spawn_blocking(measure).await else {
                    return;
                };
                self.disk
                    .set_topic_bytes(backlogs.into_iter().fold(0, u64::saturating_add));
                self.disk
                    .set_retained_bytes(retained.into_iter().fold(0, u64::saturating_add));
                // A measurement also takes long if the processor is busy, and that is when the
                // topics grow fastest.
                let slow_by = clock::monotonic()
                    .saturating_since(began)
                    .saturating_sub(QUICK_MEASUREMENT);
                tokio::time::sleep(slow_by * REST_AFTER_MEASURING).await;
            }
            self.report_problems();
            clock::next_beat(self.disk.check_interval()).await;
        }
    }

    /// It changes with each write, so an idle node measures nothing.
    fn applied(&self) -> Vec<u64> {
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
                ProblemKind::TopicBudgetFull,
                "the topics have used their share of the disk, so topics with a backlog take no \
                 events",
                "find the backlog with `callboard topics`; start its subscribers, purge it, or \
                 enlarge the disk",
            )
        });
        problems.set(ProblemKind::TopicBudgetFull, over_budget);
        let what = if self.disk.is_full() {
            Some("the disk is full, so the copies on it take no new data")
        } else {
            self.disk
                .has_group_without_room()
                .then_some("writes are refused, because too few copies have room on their disks")
        };
        let full = what.map(|what| {
            Problem::new(
                ProblemKind::DiskFull,
                what,
                "delete state, purge topics, remove other files, or enlarge the disk; writes \
                 return by themselves",
            )
        });
        problems.set(ProblemKind::DiskFull, full);
    }

    async fn pause_compactions_while_full(self) {
        let mut was_paused = self.joined.local.store.pauses_compactions;
        loop {
            let lacks_room = |(free, size)| {
                let plan = DiskPlan::of(size);
                free < plan.reserve() / 4 * 3 + self.joined.groups().compaction_debt(plan)
            };
            let is_paused =
                self.disk.is_full() && free_bytes(&self.joined.local.dir).is_some_and(lacks_room);
            if is_paused != was_paused {
                was_paused = is_paused;
                let groups = self.joined.groups().clone();
                let Ok(()) =
                    tokio::task::spawn_blocking(move || groups.pause_compactions(is_paused)).await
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
            clock::next_beat(COMPACT_EVERY).await;
            // A compaction begins with a flush, and a flush that fails ends the node.
            let can_flush = |(free, _)| free > 2 * groups.unflushed_bytes() + FLUSH_OVERHEAD;
            if !self.disk.is_short() || !free_bytes(&self.joined.local.dir).is_some_and(can_flush) {
                continue;
            }
            let began = clock::monotonic();
            let dir = self.joined.local.dir.clone();
            let room = move || {
                let (free, size) = free_bytes(&dir).unwrap_or_default();
                CompactionRoom {
                    plan: DiskPlan::of(size),
                    free,
                }
            };
            if let Err(error) = groups.compact(room).await {
                tracing::warn!(%error, "cannot compact the store");
            }
            tokio::time::sleep(clock::monotonic().saturating_since(began) * REST_AFTER_COMPACTING)
                .await;
        }
    }

    async fn keep_ballast(self) {
        let dir = &self.joined.local.dir;
        let mut free_before = 0;
        let mut store = 0;
        let mut measured_at = None;
        let mut grows_from = clock::monotonic();
        while let Some((free, size)) = free_bytes(dir) {
            let plan = DiskPlan::of(size);
            let held = ballast::held(dir);
            let applied = Some(self.applied());
            if store < plan.ballast() && applied != measured_at {
                measured_at = applied;
                store = bytes_in(&dir.join(STORE));
            }
            let debt = self.joined.groups().compaction_debt(plan);
            let wanted = BallastFacts {
                plan,
                held,
                store,
                debt,
                free,
                free_before,
            }
            .wanted();
            if wanted < held || (wanted > held && grows_from <= clock::monotonic()) {
                let dir = dir.clone();
                if let Ok(Err(error)) =
                    tokio::task::spawn_blocking(move || ballast::resize(&dir, wanted)).await
                {
                    tracing::warn!(%error, "cannot resize the ballast: on a full disk this node may not start");
                    grows_from = clock::monotonic().saturating_add(GROW_AGAIN);
                }
            }
            free_before = free;
            clock::next_beat(self.disk.check_interval()).await;
        }
    }
}
