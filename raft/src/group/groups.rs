//! All Raft groups of a node. [`Groups`] opens them, passes requests to the right one, and stops
//! them in order.
//!
//! The node's own rows say which replicas it holds ([`crate::convert::ReplicaRecord`]). They decide
//! what is opened, not the placement table, because a replica must respect the votes that it gave,
//! even if the table has changed. Stores that do not belong together are refused before any replica
//! can vote.
//!
//! Opening ends when every group whose only voter is here has a leader and has applied all of its
//! log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_machine::meta::{ClusterSettings, NodeRecord};
use callboard_machine::partition::RestoreHold;
use callboard_storage::{
    CompactionSpace, DiskPlan, Error, LogDb, LogWrite, StorePair, WriterConfig, WriterStats,
};
use callboard_types::{ActorKey, ClusterId, GroupId, NodeId, PartitionId, ReplicaId, Timestamp};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::config::{GroupsConfig, GroupsTuning};
use super::flusher::{FlushPolicy, StateFlusher};
use super::full_disk::RefusedData;
use super::holding;
use super::inner::{GroupsInner, HeldPartitions, report_failure};
use super::partition::PartitionReplica;
use super::quiescence::HeartbeatCoalescer;
use super::replica::{GroupReplica, NodeStores};
use super::status::{DataAlarms, GroupStatus};
use super::{bootstrap, children, server, snapshot_transfer};
use crate::error::{ChangeError, HoldError, StartError};
use crate::log::log_store::{LogMeter, LogShared};
use crate::log::marked_log::MarkedLog;
use crate::log::tail::TailBudget;
use crate::network::rate_limit::TransferRate;
use crate::network::{RaftTransport, ReceiveError};
use crate::state::meta_publisher::MetaPublisher;
use crate::state::state_machine::ApplyObserver;
use crate::state::{large_places, shared_rows};

/// Bytes of synced log entries that a node keeps in memory, over all its groups.
const TAIL_BYTES: usize = 32 << 20;

/// All groups of this node. Clones share them.
#[derive(Clone)]
pub struct Groups {
    pub(crate) inner: Arc<GroupsInner>,
}

impl Groups {
    /// Opens the meta group and every partition replica this node holds. On an empty data directory
    /// there are none until [`Groups::bootstrap`].
    ///
    /// # Errors
    ///
    /// `Quarantined`: the stores do not belong together, or a replica may have lost a vote.
    /// `Storage`: they cannot be read. `LostEnd`: the only voter of a group has lost entries.
    /// `Raft` or `Corrupt`: a group does not start.
    pub async fn open(
        config: GroupsConfig,
        stores: StorePair,
        observer: Arc<dyn ApplyObserver>,
        transport: Arc<dyn RaftTransport>,
    ) -> Result<Self, StartError> {
        Self::recover(config, stores, BTreeSet::new(), observer, transport).await
    }

    /// Opens the groups like [`Groups::open`], after most of the cluster was lost.
    ///
    /// In `sole_voter_groups`, the local replica becomes the whole group. Entries that had not
    /// reached it are lost. Repeating this is harmless as long as no other replica has joined these
    /// groups since.
    ///
    /// # Errors
    ///
    /// As [`Groups::open`].
    pub async fn recover(
        config: GroupsConfig,
        stores: StorePair,
        sole_voter_groups: BTreeSet<GroupId>,
        observer: Arc<dyn ApplyObserver>,
        transport: Arc<dyn RaftTransport>,
    ) -> Result<Self, StartError> {
        let flush = FlushPolicy {
            keep_total: config.kept_log_bytes,
            ..FlushPolicy::new(config.flush_interval)
        };
        let tuning = GroupsTuning {
            flush,
            start_writer: callboard_storage::simulated::start_or_drive_writer,
            sole_voter_groups,
        };
        Self::open_with(config, tuning, stores, observer, transport).await
    }

    /// Prepares the stores, starts the background tasks and opens all replicas.
    pub(crate) async fn open_with(
        config: GroupsConfig,
        tuning: GroupsTuning,
        stores: StorePair,
        observer: Arc<dyn ApplyObserver>,
        transport: Arc<dyn RaftTransport>,
    ) -> Result<Self, StartError> {
        if !stores.paired {
            return Err(StartError::Quarantined(
                "log store and state store were not created together".to_owned(),
            ));
        }

        let holding::PreparedStores {
            holdings,
            row_prefixes,
            meta_copy,
            meta_state,
        } = {
            let stores = stores.clone();
            let scan = tokio::task::spawn_blocking(move || holding::prepare(&stores));
            scan.await.map_err(|_| Error::Stopped)??
        };
        let records = holdings.held();
        let db = open_marked_log(stores.clone(), records.keys().copied().collect()).await?;

        let publisher = Arc::<MetaPublisher>::default();
        publisher.load(meta_copy.index(), Arc::new(meta_state));

        let writer = (tuning.start_writer)(db.clone(), WriterConfig::default())?;
        let meter = Arc::new(LogMeter::new(config.flush_bytes));
        let budget = Arc::new(TailBudget::new(TAIL_BYTES));
        let log = LogShared {
            db,
            writer,
            budget,
            meter: meter.clone(),
        };
        let stores = NodeStores {
            log,
            state: stores.state,
            row_prefixes,
            change_ring: Arc::default(),
            gate: Arc::default(),
        };

        let replicas = watch::Sender::new(Vec::new());
        let flusher = Arc::new(StateFlusher {
            db: stores.state.clone(),
            log: stores.log.db.clone(),
            meter,
            policy: tuning.flush,
            replicas: replicas.subscribe(),
            round_lock: tokio::sync::Mutex::new(()),
        });

        let groups = Self {
            inner: Arc::new(GroupsInner {
                transfer_rate: Arc::new(TransferRate::new(config.transfer_rate)),
                config,
                stores,
                observer,
                transport,
                flusher: flusher.clone(),
                meta_publisher: publisher,
                registry_feed: Arc::default(),
                meta_copy: Mutex::new(meta_copy),
                replicas,
                partitions: watch::Sender::default(),
                holdings: tokio::sync::Mutex::new(holdings),
                snapshot_permits: Arc::new(Semaphore::new(
                    snapshot_transfer::MAX_CONCURRENT_SNAPSHOTS,
                )),
                changes: watch::Sender::new(0),
                refused_data: RwLock::default(),
                kept_stores: Mutex::default(),
                tasks: Mutex::new(JoinSet::new()),
                failure: watch::Sender::new(None),
                bootstrap_lock: tokio::sync::Mutex::new(()),
            }),
        };
        groups.spawn_background_tasks(flusher);

        let prefix_changes = groups.inner.stores.row_prefixes.changes();
        let open_all = async {
            groups
                .inner
                .open_replicas(records, &tuning.sole_voter_groups)
                .await?;
            children::open_at_start(&groups.inner, &tuning.sole_voter_groups).await
        };
        if let Err(error) = open_all.await {
            groups.shutdown().await;
            return Err(error);
        }

        groups.spawn_split_tasks(prefix_changes);
        Ok(groups)
    }

    /// Starts the flusher, the cleanup of the change ring (the recent commands that are kept for
    /// backups), and the heartbeat coalescer.
    fn spawn_background_tasks(&self, flusher: Arc<StateFlusher>) {
        let failure = self.inner.failure.clone();
        self.inner.tasks.lock().spawn(async move {
            let error = flusher.run().await;
            report_failure(&failure, format!("flush the state: {error}"));
        });

        let ring = self.inner.stores.change_ring.clone();
        self.inner
            .tasks
            .lock()
            .spawn(async move { ring.free_after_leases().await });

        let coalescer = HeartbeatCoalescer {
            replicas: self.inner.replicas.subscribe(),
            changes: self.changes(),
            transport: self.inner.transport.clone(),
            interval: self.inner.config.heartbeat,
        };
        self.inner.tasks.lock().spawn(coalescer.run());
    }

    /// Starts the tasks that open the replicas made by splits and sweep unused rows whenever the
    /// row prefixes change.
    fn spawn_split_tasks(&self, prefix_changes: watch::Receiver<()>) {
        let open_forks =
            children::open_on_change(Arc::downgrade(&self.inner), prefix_changes.clone());
        self.inner.tasks.lock().spawn(open_forks);

        let sweep_rows = shared_rows::run_sweeper(self.inner.stores.state.clone(), prefix_changes);
        self.inner.tasks.lock().spawn(sweep_rows);
    }

    /// Whether this node has no cluster yet, or a crash has interrupted
    /// [`Groups::bootstrap`] here. Then the caller has to call that method or [`Groups::adopt`].
    pub fn needs_cluster(&self) -> bool {
        let state = self.inner.meta_publisher.state();
        let has_meta_replica = self.inner.replica(GroupId::Meta).is_some();
        state.cluster.is_none() || (has_meta_replica && !bootstrap::is_complete(&state))
    }

    /// Forms a cluster of one node: initialises the meta group with this node as only voter,
    /// commits `Bootstrap`, `PutNode`, and a table that places every group here; then opens the
    /// partitions. After a crash in between, the next start continues.
    ///
    /// # Errors
    ///
    /// `Mismatch`: the directory has a cluster of a different name. `Storage` or `Raft`: a step has
    /// failed.
    pub async fn bootstrap(
        &self,
        settings: ClusterSettings,
        node: NodeRecord,
        now: Timestamp,
    ) -> Result<(), StartError> {
        self.bootstrap_with_id(ClusterId(rand::random()), settings, node, now)
            .await
    }

    /// Forms a cluster like [`Groups::bootstrap`], with a cluster id that several nodes have agreed
    /// on.
    ///
    /// # Errors
    ///
    /// As [`Groups::bootstrap`].
    pub async fn bootstrap_with_id(
        &self,
        cluster: ClusterId,
        settings: ClusterSettings,
        node: NodeRecord,
        now: Timestamp,
    ) -> Result<(), StartError> {
        bootstrap::run(&self.inner, (cluster, settings), node, now).await
    }

    /// The replica of `partition` on this node.
    pub fn partition(&self, partition: PartitionId) -> Option<PartitionReplica> {
        self.inner.partitions.borrow().get(&partition).cloned()
    }

    /// The replicas of the partitions of actors on this node, by partition.
    pub fn partitions(&self) -> Vec<PartitionReplica> {
        self.inner.partitions.borrow().values().cloned().collect()
    }

    /// Returns the restore holds of the partitions that this node leads. Followers are left out,
    /// because they may be far behind.
    pub fn led_holds(&self) -> Vec<Arc<RestoreHold>> {
        self.partitions()
            .iter()
            .filter(|partition| *partition.leading().borrow())
            .map(PartitionReplica::hold)
            .collect()
    }

    /// Watches the partitions of this node. The receiver wakes when one is added or removed.
    pub fn watch_partitions(&self) -> watch::Receiver<HeldPartitions> {
        self.inner.partitions.subscribe()
    }

    /// Counters of the group-commit writer.
    pub fn writer_stats(&self) -> WriterStats {
        self.inner.stores.log.writer.stats()
    }

    /// The age of the running sync of the log, or the slowest sync of the last 10 to 20 seconds if
    /// that took longer.
    pub fn slowest_sync(&self) -> Duration {
        let times = self.inner.stores.log.writer.sync_times();
        times.slowest.max(times.running.unwrap_or_default())
    }

    /// The age of the running sync of the log, or the latest finished sync if that took longer.
    pub fn current_sync(&self) -> Duration {
        self.inner.stores.log.writer.sync_times().current()
    }

    /// Whether a sync of the log has ended within this time.
    pub fn has_synced_within(&self, time: Duration) -> bool {
        self.inner
            .stores
            .log
            .writer
            .sync_times()
            .since_latest
            .is_some_and(|since| since < time)
    }

    /// Syncs the log without a change, and waits until that is done. Without writes, a disk that
    /// hangs would go unnoticed. If a sync has run for `limit` already, this queues no further one.
    pub async fn probe_sync(&self, limit: Duration) {
        let writer = &self.inner.stores.log.writer;
        if writer
            .sync_times()
            .running
            .is_none_or(|running| running < limit)
        {
            // The error is ignored: the write only fails when the node stops.
            let _ = writer
                .write(
                    GroupId::Meta,
                    LogWrite::Append {
                        entries: Vec::new(),
                    },
                )
                .await;
        }
    }

    /// Resolves with the reason when a group or the flusher has ended by itself: the disk failed or
    /// an invariant is broken, and the node has to end.
    pub async fn failed(&self) -> String {
        let mut failure = self.inner.failure.subscribe();
        loop {
            if let Some(reason) = &*failure.borrow_and_update() {
                return reason.clone();
            }
            if failure.changed().await.is_err() {
                return "the groups of this node have ended".to_owned();
            }
        }
    }

    /// Sets the data that local replicas refuse from other nodes because the disk is full.
    pub fn set_refused_data(&self, refused: RefusedData) {
        *self.inner.refused_data.write() = refused;
    }

    /// Whether any of the snapshot budget from the last [`Groups::set_refused_data`] remains.
    pub fn has_snapshot_budget(&self) -> bool {
        self.inner.refused_data.read().has_snapshot_budget()
    }

    /// Returns the bytes that the stores will need beyond the reserve of `plan`: for their next
    /// compactions, and for entries that are not applied yet. The logs keep growing while the state
    /// store stalls.
    pub fn compaction_debt(&self, plan: DiskPlan) -> u64 {
        let stores = &self.inner.stores;
        let replicas = self.inner.replicas.borrow().clone();
        // A witness has stopped applying its log, so its entries will never become rows.
        let applying = replicas
            .iter()
            .filter(|replica| !replica.state.is_witness());
        let unapplied: u64 = applying
            .map(|replica| {
                replica
                    .log
                    .bytes_after(replica.state.applied_index().unwrap_or(0))
            })
            .sum();

        plan.compaction_debt(stores.log.db.next_compaction_bytes())
            + plan.compaction_debt(stores.state.next_compaction_bytes())
            + unapplied.saturating_sub(plan.flush_bytes())
    }

    /// Estimates the mean size of a partition's values and reminders on this node's disk. Unflushed
    /// rows do not count. Returns `None` if the size is currently unknown.
    pub async fn mean_partition_bytes(&self) -> Option<u64> {
        let db = self.inner.stores.state.clone();
        tokio::task::spawn_blocking(move || shared_rows::mean_bytes(&*db.view()?))
            .await
            .ok()?
            .ok()?
    }

    /// Returns the actors, buckets and shards whose values take more than `limit` bytes of this
    /// node's disk, each with its size. Rows that are not flushed do not count. Returns `None` if
    /// the store cannot be read.
    pub async fn places_larger_than(&self, limit: u64) -> Option<Vec<(ActorKey, u64)>> {
        let db = self.inner.stores.state.clone();
        tokio::task::spawn_blocking(move || large_places::find(&*db.view()?, limit))
            .await
            .ok()?
            .ok()
    }

    /// An upper bound for the bytes of rows that the next flush writes.
    pub fn unflushed_bytes(&self) -> u64 {
        self.inner.stores.state.unflushed_bytes()
    }

    /// Stops or resumes the compactions that the stores begin by themselves. It blocks for a few
    /// syncs.
    pub fn pause_compactions(&self, is_paused: bool) {
        self.inner.stores.log.db.pause_compactions(is_paused);
        self.inner.stores.state.pause_compactions(is_paused);
    }

    /// Reclaims the disk space of purged entries and deleted rows.
    ///
    /// This may rewrite the whole store, in steps. If the returned future is dropped, it stops
    /// after the current step. `measure_space` measures the disk.
    ///
    /// # Errors
    ///
    /// As [`Groups::flush`].
    pub async fn compact(
        &self,
        measure_space: impl Fn() -> CompactionSpace + Send + 'static,
    ) -> Result<(), Error> {
        self.flush().await?;

        let log = self.inner.stores.log.db.clone();
        let state = self.inner.stores.state.clone();
        // Dropping this future drops the `Arc`, which tells the blocking task to stop.
        let caller_alive = Arc::new(());
        let caller = Arc::downgrade(&caller_alive);
        let compacting = tokio::task::spawn_blocking(move || {
            let should_continue = || caller.strong_count() > 0;
            log.compact(measure_space(), &should_continue);
            state.compact(measure_space(), &should_continue);
        });
        compacting.await.map_err(|_| Error::Stopped)
    }

    /// Flushes the state of all groups and purges their logs up to the flushed entries, without
    /// waiting for the next round.
    ///
    /// # Errors
    ///
    /// A store cannot be written.
    pub async fn flush(&self) -> Result<(), Error> {
        self.inner.flusher.run_round().await
    }

    /// Stops every group, then flushes the state store.
    pub async fn shutdown(self) {
        let mut tasks = std::mem::take(&mut *self.inner.tasks.lock());
        tasks.shutdown().await;

        let replicas = self.inner.replicas.send_replace(Vec::new());
        futures_util::future::join_all(replicas.iter().map(|replica| replica.shutdown())).await;

        let db = self.inner.stores.state.clone();
        let writer = self.inner.stores.log.writer.clone();
        let log = self.inner.stores.log.db.clone();
        let close_stores = tokio::task::spawn_blocking(move || {
            writer.shutdown();
            db.flush().and_then(|()| log.sync_marks())
        });

        match close_stores.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::error!(
                    %error,
                    "the state could not be flushed, so the next start replays the log"
                )
            }
            Err(error) => tracing::error!(%error, "the task that closes the stores failed"),
        }
    }
}

/// Operations for a cluster of several nodes: handling messages from peers, adding and dropping
/// replicas, and carrying out steps as the leader. Callers decide on the steps.
impl Groups {
    /// Returns a receiver that wakes whenever a role, a leader, a membership or the set of held
    /// replicas has changed.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.changes.subscribe()
    }

    /// Whether this node holds a replica of any group.
    pub fn has_replicas(&self) -> bool {
        !self.inner.replicas.borrow().is_empty()
    }

    /// Resolves when this node holds a replica of any group, at once if it does now.
    pub async fn wait_for_replica(&self) {
        // `wait_for` cannot fail: `self` holds the sender.
        let mut replicas = self.inner.replicas.subscribe();
        let _ = replicas.wait_for(|held| !held.is_empty()).await;
    }

    /// Returns the local replica's view of `group`, or `None` if this node holds no replica of it.
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.inner.replica(group).map(|replica| replica.status())
    }

    /// The status of every replica of this node, ordered by group.
    pub fn statuses(&self) -> Vec<GroupStatus> {
        let mut statuses: Vec<_> = self
            .inner
            .replicas
            .borrow()
            .iter()
            .map(|replica| replica.status())
            .collect();
        statuses.sort_by_key(|status| status.group);
        statuses
    }

    /// Whether this node has lost entries that it had confirmed: it runs with an older copy of its
    /// data, or a file was truncated. It may have got them again since.
    pub fn has_lost_entries(&self) -> bool {
        self.inner
            .replicas
            .borrow()
            .iter()
            .any(|replica| replica.has_lost_entries())
    }

    /// Reports data that this node has lost, and data that it has but its groups have lost.
    pub fn data_alarms(&self) -> DataAlarms {
        let replicas = self.inner.replicas.borrow().clone();
        DataAlarms {
            lacks_writes: replicas.iter().any(|replica| replica.is_missing_entries()),
            has_dropped_writes: replicas.iter().any(|replica| replica.has_dropped_entries()),
            kept_stores: self.inner.kept_stores.lock().clone(),
        }
    }

    /// Sets [`DataAlarms::kept_stores`]. Only the caller knows the data directory.
    pub fn set_kept_stores(&self, directories: Vec<String>) {
        *self.inner.kept_stores.lock() = directories;
    }

    /// Returns the number of groups that started here without the end of their only log. They may
    /// lack acknowledged writes.
    pub fn truncated_logs(&self) -> usize {
        self.inner.stores.log.db.truncated_groups()
    }

    /// Whether this node has replicas and has detected corruption in its data.
    pub fn is_corrupt(&self) -> bool {
        let replicas = self.inner.replicas.borrow();
        let has_witness = replicas.iter().any(|replica| replica.state.is_witness());
        has_witness || (!replicas.is_empty() && self.inner.stores.state.is_corrupt())
    }

    /// Returns the groups whose local replicas have stopped applying writes, because a write needs
    /// corrupt rows.
    pub fn witnesses(&self) -> BTreeSet<GroupId> {
        let replicas = self.inner.replicas.borrow();
        replicas
            .iter()
            .filter(|replica| replica.state.is_witness())
            .map(|replica| replica.group)
            .collect()
    }

    /// Reads all data of this node from the disk, at most `bytes_per_second`, and fails at the
    /// first corruption. Ends early when the returned future is dropped. The store remembers the
    /// result across a restart.
    ///
    /// # Errors
    ///
    /// The first corruption found ([`Error::is_corruption`]), or a read that has failed.
    pub async fn verify(&self, bytes_per_second: u64) -> Result<(), Error> {
        let log = self.inner.stores.log.db.clone();
        let state = self.inner.stores.state.clone();

        // Dropping this future drops the `Arc`, which tells the blocking task to stop.
        let caller_alive = Arc::new(());
        let caller = Arc::downgrade(&caller_alive);
        let reading = tokio::task::spawn_blocking(move || {
            let mut should_continue = |bytes: u64| {
                std::thread::sleep(Duration::from_micros(
                    bytes.saturating_mul(1_000_000) / bytes_per_second.max(1),
                ));
                caller.strong_count() > 0
            };

            // Store first any corruption that a read has already found, because the check may take
            // long.
            state.mark_corrupt(state.is_corrupt());
            let result = log
                .verify(&mut should_continue)
                .and_then(|()| state.verify(&mut should_continue));
            match &result {
                Ok(()) if caller.strong_count() > 0 => state.mark_corrupt(false),
                Err(error) if error.is_corruption() => state.mark_corrupt(true),
                Ok(()) | Err(_) => {}
            }
            result
        });

        let read = reading.await;
        drop(caller_alive);
        read.map_err(|_| Error::Stopped)?
    }

    /// Handles a message that another node sent through
    /// [`RaftTransport::send`].
    ///
    /// # Errors
    ///
    /// `Malformed`: the body is not a message. `NotHere`: its replica is not on this node. `Busy`:
    /// the replica cannot take it now, for example on a full disk. `Stopped`: the replica has
    /// ended.
    pub async fn receive(&self, body: Bytes) -> Result<Bytes, ReceiveError> {
        server::receive(&self.inner, body).await
    }

    /// Adds an empty replica; the group's leader then adds it as a learner. When this returns, it
    /// is on disk that the node holds it. Repeating it does nothing.
    ///
    /// # Errors
    ///
    /// `Taken`: another replica of the group is here. `Used`: this id or a later one was dropped
    /// here. `AwaitsSplit`: a replica here is going to split into this one. `Start`: the stores
    /// have failed.
    pub async fn hold(&self, group: GroupId, replica: ReplicaId) -> Result<(), HoldError> {
        holding::hold(&self.inner, group, replica).await
    }

    /// Forms a new group from an empty replica, in place of a group that has lost all its replicas.
    /// The group's state is empty.
    ///
    /// # Errors
    ///
    /// As [`Groups::hold`], or `Start` if the group does not elect its first leader.
    pub async fn reset(&self, group: GroupId, replica: ReplicaId) -> Result<(), HoldError> {
        holding::hold(&self.inner, group, replica).await?;
        if let Some(held) = self.inner.replica(group) {
            held.initialize().await?;
            held.lead_alone().await?;
        }
        Ok(())
    }

    /// Drops a replica for good: its log and rows are deleted, and its id is never used again.
    /// Repeating it does nothing.
    ///
    /// # Errors
    ///
    /// `Start`: the stores have failed. If the replica was marked as dropped before, the next start
    /// deletes the rest.
    pub async fn drop_replica(&self, group: GroupId, replica: ReplicaId) -> Result<(), HoldError> {
        holding::drop_replica(&self.inner, group, replica).await
    }

    /// Adds a replica without a vote to a group that this node leads. It follows the log.
    ///
    /// # Errors
    ///
    /// `NotLeader`; `Busy` while another change runs, and before a new leader's first commit;
    /// `TimedOut` after 10 s, when the change may still happen; `Stopped`.
    pub async fn add_learner(
        &self,
        group: GroupId,
        replica: ReplicaId,
        node: NodeId,
        address: String,
    ) -> Result<(), ChangeError> {
        self.require_replica(group)?
            .add_learner(replica, node, address)
            .await
    }

    /// Gives the vote in a group that this node leads to exactly these replicas, which are members
    /// already. Former voters stay as learners. If the only voter will be on another node, every
    /// owner lease here ends first.
    ///
    /// # Errors
    ///
    /// `Refused`: `voters` is empty or names a replica that is not a member. `Busy`: a joint
    /// membership must be finished first. `Behind`: the next only voter has not stored the log
    /// within 2 s. Otherwise as [`Groups::add_learner`].
    pub async fn change_voters(
        &self,
        group: GroupId,
        voters: BTreeSet<ReplicaId>,
    ) -> Result<(), ChangeError> {
        self.require_replica(group)?.change_voters(voters).await
    }

    /// Removes a replica without a vote from a group that this node leads.
    ///
    /// # Errors
    ///
    /// `Refused`: the replica has a vote, or is the leader. Otherwise as [`Groups::add_learner`].
    pub async fn remove_learner(
        &self,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), ChangeError> {
        self.require_replica(group)?.remove_learner(replica).await
    }

    /// Transfers the leadership to a voter, once that has stored the log. Every owner lease here
    /// ends before that voter is asked to take over, and stays ended if the transfer fails.
    ///
    /// # Errors
    ///
    /// `Refused`: `to` has no vote. `Behind`: it has not caught up within 2 s. `Busy`: the voters
    /// are changing. These three leave the leases as they are. `NotLeader`: this node does not
    /// lead, or a third replica was elected. `TimedOut`: no leader was elected in time. `Stopped`:
    /// the group has ended.
    pub async fn transfer_leader(&self, group: GroupId, to: ReplicaId) -> Result<(), ChangeError> {
        self.require_replica(group)?.transfer_leader(to).await
    }

    /// Campaigns for the leadership, unless a leader's lease forbids it.
    ///
    /// # Errors
    ///
    /// `NotLeader`: this node holds no replica of the group. `Busy`: the replica has just started
    /// or has lost entries, and may not campaign yet. `Stopped`: the group has ended. A lost
    /// election is not an error.
    pub async fn campaign(&self, group: GroupId) -> Result<(), ChangeError> {
        self.require_replica(group)?.campaign().await
    }

    /// Returns the local replica of `group`, or `NotLeader` if there is none. The replica itself
    /// checks whether it leads.
    fn require_replica(&self, group: GroupId) -> Result<Arc<GroupReplica>, ChangeError> {
        self.inner.replica(group).ok_or(ChangeError::NotLeader {
            group,
            leader: None,
        })
    }
}

/// Opens the log store, and compares the logs of the `held` groups with their marks, the separately
/// stored records of how far each log had come.
async fn open_marked_log(
    stores: StorePair,
    held: BTreeSet<GroupId>,
) -> Result<Arc<MarkedLog>, StartError> {
    let compare = tokio::task::spawn_blocking(move || MarkedLog::open(&stores, &held));
    Ok(Arc::new(compare.await.map_err(|_| Error::Stopped)??))
}
