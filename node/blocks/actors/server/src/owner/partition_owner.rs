//! How a node becomes the owner of a partition, and how it stops being the owner.
//!
//! Each partition has one loop:
//!
//! 1. Wait until this replica leads the partition's Raft group.
//! 2. Claim the next epoch in the group's log.
//! 3. Take the partition over from earlier owners ([`take_over`]).
//! 4. Serve, until the owner lease ends. The epoch's [`OwnerState`] is then never used again: a
//!    node that leads again later claims a new epoch.
//!
//! A planned move ([`PartitionOwner::hand_over`]) ends the epoch gracefully. Activations and
//! running turns then continue at the next owner, which learns of them from a *notice*. A split is
//! such a hand-over from this node to itself: it commits the split before step 2, and the halves
//! claim their next epochs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use callboard_actors_core::fence::ADOPTION_TIMEOUT;
use callboard_actors_core::lease_wait::OwnershipChange;
use callboard_actors_core::mailbox::MailboxCounts;
use callboard_actors_core::owner::NoticeInbox;
use callboard_base::clock;
use callboard_cluster_core::clocks::LogClockLead;
use callboard_cluster_core::placement::DrainCause;
use callboard_dapr::actor_config::MAX_DRAIN;
use callboard_machine::partition::{PartitionEffect, SplitCommand};
use callboard_raft::{OwnerLease, PartitionReplica, ProposeError};
use callboard_types::{Backoff, Epoch, HashRange, NodeId, PartitionId, ReplicaId};
use callboard_util::Instant;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedMutexGuard};
use tokio_util::sync::CancellationToken;

use super::context::OwnerContext;
use super::drain::JobPause;
use super::services::OwnerServices;
use super::state::OwnerState;
use super::takeover::take_over;
use crate::protocol::HostLeaseEnd;
use crate::protocol::handover::{EpochSeal, HandedGate, HandoverNotice};
use crate::protocol::owner_error::Error;

/// How long a request waits for the epoch to begin after this node has become the leader. It is
/// less than one second, because the router assumes that an owner has accepted any attempt that
/// takes longer.
const EPOCH_START_TIMEOUT: Duration = Duration::from_millis(750);
/// The first backoff after a failed claim, which doubles up to `MAX_CLAIM_BACKOFF`. A new leader
/// refuses proposals for some milliseconds, and the calls of the partition wait meanwhile.
const INITIAL_CLAIM_BACKOFF: Duration = Duration::from_millis(3);
const MAX_CLAIM_BACKOFF: Duration = Duration::from_millis(50);
/// How long an elected corrupt replica delays its claim. By then, the node knows whether an intact
/// replica is alive.
const CORRUPT_CLAIM_DELAY: Duration = Duration::from_secs(2);

/// The owner of one partition. It exists as long as the node holds a replica, and owns the
/// partition only while it has a state.
pub struct PartitionOwner {
    partition: PartitionReplica,
    context: OwnerContext,
    services: OwnerServices,
    /// The current epoch, or `None` while this node does not own the partition.
    state: RwLock<Option<Arc<OwnerState>>>,
    /// Notified when an epoch of this node begins.
    epoch_started: Notify,
    /// Held during a claim and during a hand-over, so that the two exclude each other.
    claim_lock: Arc<AsyncMutex<()>>,
    notices: Mutex<NoticeInbox<HandedGate>>,
    /// The time until which this node tells hosts that it is handing the partition over.
    hands_over_until: Mutex<Instant>,
    /// Whether an intact replica on another node can take the partition.
    has_intact_replica: AtomicBool,
    /// Cancelled when the node drops its replica.
    retired: CancellationToken,
}

/// The end of an epoch by [`PartitionOwner::hand_over`].
pub(crate) struct EndedEpoch {
    /// The latest notice that this node knows. The next owner ignores it if another epoch has begun
    /// since.
    pub notice: Option<HandoverNotice<HandedGate>>,
    _claiming: OwnedMutexGuard<()>,
}

impl PartitionOwner {
    pub(crate) fn new(
        partition: PartitionReplica,
        context: OwnerContext,
        services: OwnerServices,
    ) -> Arc<Self> {
        let notice = context.handovers.lock().remove(&partition.id());
        Arc::new(Self {
            partition,
            context,
            services,
            state: RwLock::new(None),
            epoch_started: Notify::new(),
            claim_lock: Arc::default(),
            notices: Mutex::new(NoticeInbox::new(notice)),
            hands_over_until: Mutex::new(Instant::ZERO),
            has_intact_replica: AtomicBool::new(false),
            retired: CancellationToken::new(),
        })
    }

    /// Owns the partition whenever this replica leads it, until the node drops the replica or
    /// stops.
    pub(crate) async fn run_until_retired(self: Arc<Self>) {
        tokio::select! {
            biased;
            () = self.context.tasks.stopping() => {}
            () = self.own_while_leading() => {}
            () = self.drain_for_splits() => {}
        }

        if let Some(state) = self.state.write().take() {
            state.end();
        }
    }

    /// Claims and runs one epoch after another, until the owner is retired.
    async fn own_while_leading(&self) {
        while let Some(Some((lease, claiming))) = self
            .retired
            .run_until_cancelled(self.claim_when_leading())
            .await
        {
            self.run_epoch(lease, claiming).await;
        }
    }

    /// Waits until this replica leads, and has claimed an epoch. Returns `None` if it never will.
    async fn claim_when_leading(&self) -> Option<(OwnerLease, OwnedMutexGuard<()>)> {
        let mut leading = self.partition.leading();
        let mut backoff = Backoff::new(INITIAL_CLAIM_BACKOFF, MAX_CLAIM_BACKOFF);

        loop {
            leading.wait_for(|leads| *leads).await.ok()?;
            self.context.clock.wait_until_good().await;
            if self.partition.is_corrupt() {
                tokio::time::sleep(CORRUPT_CLAIM_DELAY).await;
                if self.has_intact_replica.load(Ordering::Acquire) {
                    continue;
                }
            }

            // A claim and a hand-over exclude each other. A hand-over that comes during a claim
            // waits until the epoch has begun, because only then are there turns that it can drain.
            let claiming = self.claim_lock.clone().lock_owned().await;
            // A hand-over on another thread may have retired the owner while this task was running.
            // Another epoch would make its notice invalid, and so end the active actors.
            if self.retired.is_cancelled() {
                return None;
            }
            if !*leading.borrow() {
                continue;
            }

            match self.claim().await {
                Ok(lease) => return Some((lease, claiming)),
                Err(error) => {
                    drop(claiming);
                    tracing::debug!(
                        partition = %self.id(),
                        %error,
                        "cannot claim the partition; trying again"
                    );
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Claims the next epoch. A split that is due comes first, so no epoch runs while the partition
    /// splits.
    async fn claim(&self) -> Result<OwnerLease, ProposeError> {
        if let Some(split) = self.due_split() {
            if let Some(notice) = self.latest_notice()
                && split.forks
            {
                // The child partition inherits activations and turns, too.
                let [_, child] = self.range().halves();
                self.context
                    .handovers
                    .lock()
                    .insert(child.partition, notice);
            }
            self.partition.split(split).await?;
        }

        self.partition
            .claim(rand::random(), clock::wall(), self.context.max_clock_offset)
            .await
    }

    /// Returns the split that is due, if this replica can commit it.
    ///
    /// A corrupt replica could not create the child partition. It keeps the whole partition until
    /// an intact one leads.
    fn due_split(&self) -> Option<SplitCommand> {
        let split = self.context.meta.state().due_split(self.range())?;
        let split = SplitCommand {
            recovery_generation: self.context.recovery_generation,
            ..split
        };
        (!split.forks || !self.partition.is_corrupt()).then_some(split)
    }

    /// Ends the epoch gracefully whenever a split is due.
    async fn drain_for_splits(&self) {
        let mut meta = self.context.meta.watch();
        loop {
            let epoch_started = self.epoch_started.notified();
            if let Ok(state) = self.serving_state()
                && !state.lease.has_ended()
                && self.due_split().is_some()
            {
                self.hand_over(DrainCause::OwnerMove).await;
            }

            tokio::select! {
                biased;
                () = epoch_started => {}
                changed = meta.changed() => if changed.is_err() { return },
            }
        }
    }

    fn range(&self) -> HashRange {
        self.partition.range(self.context.partitions.map())
    }

    fn latest_notice(&self) -> Option<HandoverNotice<HandedGate>> {
        self.notices.lock().latest().cloned()
    }

    /// Runs one epoch, from the claim until the owner lease ends or the owner is retired.
    async fn run_epoch(&self, lease: OwnerLease, claiming: OwnedMutexGuard<()>) {
        let epoch = lease.epoch();
        self.context.partitions.learn(self.id());
        let state = Arc::new(OwnerState::new(&self.context, &self.partition, lease));

        tokio::select! {
            biased;
            () = self.retired.cancelled() => {}
            () = state.lease.ended() => {
                tracing::info!(partition = %self.id(), %epoch, "no longer owns the partition");
            }
            () = self.take_over_and_serve(&state, claiming) => {}
        }
        *self.state.write() = None;
        self.stop_owning(epoch, state.end());
    }

    /// Returns only if the node gives the partition up.
    async fn take_over_and_serve(&self, state: &Arc<OwnerState>, claiming: OwnedMutexGuard<()>) {
        let notice = self.notices.lock().take();
        take_over(&self.context, &self.partition, state, notice).await;

        let epoch = state.epoch();
        tracing::debug!(partition = %self.id(), %epoch, "owns the partition");
        *self.hands_over_until.lock() = Instant::ZERO;
        *self.state.write() = Some(state.clone());
        drop(claiming);
        self.epoch_started.notify_waiters();

        tokio::select! {
            biased;
            () = self.context.clock.wait_until_off() => {
                tracing::info!(
                    partition = %self.id(),
                    %epoch,
                    "gives up the partition: this node's clock is off"
                );
            }
            () = state.maintenance.run() => {}
            () = state.intents.run() => {}
            () = state.moves.rebalance() => {}
            () = state.moves.leave_withdrawn_hosts() => {}
            () = state.services.run(&self.services) => {}
        }
    }

    /// Makes this node's own host refuse the tokens of `epoch`. Activations in the local app have
    /// no lease that could expire, so the host must be notified that the epoch is over. After a
    /// planned change it removes them only if the next owner does not take them over in time.
    fn stop_owning(&self, epoch: Epoch, change: OwnershipChange) {
        self.context.hosts.local().seal(&EpochSeal {
            partition: self.id(),
            recovery_generation: self.context.recovery_generation,
            epoch: epoch.next(),
            change,
            ancestors: Vec::new(),
        });
    }

    /// Records whether an intact replica on another node can take the partition. While one can, a
    /// corrupt replica claims nothing.
    pub fn set_has_intact_replica(&self, has_intact_replica: bool) {
        self.has_intact_replica
            .store(has_intact_replica, Ordering::Release);
    }

    /// Keeps the notice of the former owner for the next claim of this node.
    pub fn expect_handover(&self, notice: HandoverNotice<HandedGate>) {
        self.notices.lock().receive(notice);
    }

    /// Ends this node's epoch gracefully, for a next owner that needs no notice from it, such as
    /// this node itself.
    pub(crate) async fn hand_over(&self, cause: DrainCause) -> EndedEpoch {
        let _no_jobs = self.finish_jobs(cause).await;
        self.end_epoch(cause).await
    }

    /// Waits for the running jobs while calls continue: the first step of a hand-over. No job
    /// begins until the result is dropped.
    pub(crate) async fn finish_jobs(&self, cause: DrainCause) -> Option<JobPause> {
        Some(self.serving_state().ok()?.drain.finish_jobs(cause).await)
    }

    /// Ends the epoch: the second step of a hand-over. Running turns continue, and waiting calls
    /// return to the router.
    ///
    /// This node claims no further epoch until the result is dropped. Meanwhile the caller sends
    /// the notice to the next owner, and makes that node the leader. If it does not, this node
    /// succeeds itself, and inherits its own turns.
    pub(crate) async fn end_epoch(&self, cause: DrainCause) -> EndedEpoch {
        // Held even if there is no epoch to end. Otherwise one could begin meanwhile, and the
        // transfer of the leadership would invalidate its turns.
        let claiming = self.claim_lock.clone().lock_owned().await;
        let deadline = match cause {
            DrainCause::OwnerMove => clock::monotonic().saturating_add(MAX_DRAIN),
            DrainCause::Shutdown { by: deadline } => deadline,
        };

        if let Ok(state) = self.serving_state()
            && let Some(notice) = state.handover.end_epoch(deadline).await
        {
            tracing::debug!(
                partition = %self.id(),
                turns = notice.turns.len(),
                "has ended its epoch in order"
            );
            *self.hands_over_until.lock() = clock::monotonic().saturating_add(ADOPTION_TIMEOUT);
            self.expect_handover(notice);
        }

        // Between two epochs, this passes on the notice that was meant for this node's own claim.
        EndedEpoch {
            notice: self.latest_notice(),
            _claiming: claiming,
        }
    }

    /// Claims the partition again if the clock of this node was set back, because only a claim
    /// lowers the clock of the log. Until then, writes of locks and of other values with a time to
    /// live wait.
    pub async fn lower_log_clock(&self) {
        let logged = self.partition.reader().clock().unwrap_or_default();
        let lead = LogClockLead::classify(logged, clock::wall(), self.context.max_clock_offset);
        if self.is_serving() && lead == LogClockLead::Large {
            self.hand_over(DrainCause::OwnerMove).await;
        }
    }

    /// Stops owning the partition permanently, because the node drops its replica.
    pub fn retire(&self) {
        self.retired.cancel();
    }

    /// Handles a host's ping. Returns whether this node owns the partition at the moment, which
    /// extends the host's lease.
    pub(crate) fn renew_host_lease(&self, host: NodeId, lease_end: HostLeaseEnd) -> bool {
        let Ok(state) = self.serving_state() else {
            return false;
        };

        let mut table = state.scheduler.table();
        // Recorded before the response is sent, so that the host's lease never outlasts what this
        // owner remembers. A hand-over lists the hosts without a lease under the same lock, and the
        // check below fails from then on.
        table
            .owner
            .host_leases
            .record_grant(clock::monotonic(), host);
        table.lease_ends.insert(host, lease_end);
        drop(table);

        state.lease.check().is_ok()
    }

    /// Whether this node is handing the partition over gracefully. The next owner then says which
    /// activations continue.
    pub fn is_handing_over(&self) -> bool {
        clock::monotonic() < *self.hands_over_until.lock()
    }

    /// The partition, whether this node owns it at the moment or not.
    pub fn id(&self) -> PartitionId {
        self.partition.id()
    }

    pub(crate) fn replica_id(&self) -> ReplicaId {
        self.partition.replica_id()
    }

    /// The state of the current epoch, if this node owns the partition.
    ///
    /// # Errors
    ///
    /// [`Error::NotServing`] if it does not: another node leads, or the epoch has not begun yet.
    pub fn serving_state(&self) -> Result<Arc<OwnerState>, Error> {
        self.state
            .read()
            .clone()
            .ok_or(Error::NotServing(self.id()))
    }

    /// Returns the [`serving_state`](Self::serving_state) for a request about all keys of `range`.
    /// After a split, the response would lack half of them.
    pub(crate) fn serving_state_for_range(
        &self,
        range: HashRange,
    ) -> Result<Arc<OwnerState>, Error> {
        self.serving_state()
            .and_then(|state| state.requests.expect_range(range).map(|()| state))
    }

    /// Returns the [`serving_state`](Self::serving_state), waiting up to [`EPOCH_START_TIMEOUT`] if
    /// this node leads the partition and has not begun its epoch yet.
    ///
    /// Without the wait, many calls would retry in a loop and slow the claim down.
    pub(crate) async fn wait_until_serving(&self) -> Result<Arc<OwnerState>, Error> {
        if let Ok(state) = self.serving_state() {
            return Ok(state);
        }

        let mut leading = self.partition.leading();
        if *leading.borrow() {
            let settled = async {
                tokio::select! {
                    biased;
                    () = self.retired.cancelled() => {}
                    () = self.wait_for_epoch() => {}
                    _ = leading.wait_for(|leads| !*leads) => {}
                }
            };
            let _ = tokio::time::timeout(EPOCH_START_TIMEOUT, settled).await;
        }
        self.serving_state()
    }

    /// Whether an epoch of this node has begun and not ended. This is not a check of the lease.
    pub fn is_serving(&self) -> bool {
        self.state.read().is_some()
    }

    /// Waits until this node owns the partition.
    pub(crate) async fn wait_for_epoch(&self) {
        loop {
            let epoch_started = self.epoch_started.notified();
            tokio::pin!(epoch_started);
            epoch_started.as_mut().enable();
            if self.is_serving() {
                return;
            }
            epoch_started.await;
        }
    }

    /// Receives the effects of a log entry that this replica has applied.
    pub(crate) fn on_applied(&self, effects: &[PartitionEffect]) {
        if let Some(state) = self.state.read().as_ref() {
            state.maintenance.on_applied(effects);
            state.services.notify_applied(effects);
        }
    }

    /// The epoch of the last hand-over that this node knows of. `None` while the node owns the
    /// partition itself.
    pub(crate) fn handed_over_epoch(&self) -> Option<Epoch> {
        if self.serving_state().is_ok() {
            return None;
        }
        self.notices.lock().latest().map(|notice| notice.epoch)
    }

    /// How many calls wait for the actors of each type, where this node owns the partition.
    pub fn waiting_by_type(&self) -> BTreeMap<Arc<str>, usize> {
        let state = self.serving_state().ok();
        state
            .map(|state| state.scheduler.table().owner.mailboxes.waiting_by_type())
            .unwrap_or_default()
    }

    pub(crate) fn waiting_reminders(&self) -> BTreeMap<String, u64> {
        self.context.reminder_shares.waiting()
    }

    /// Totals of the mailboxes. `None` while this node does not own the partition.
    pub fn counts(&self) -> Option<MailboxCounts> {
        self.serving_state()
            .ok()
            .map(|state| state.scheduler.table().owner.mailboxes.counts())
    }
}

#[cfg(test)]
mod tests {
    use callboard_actors_core::fence::WriteToken;
    use futures_util::future::join;

    use super::*;
    use crate::owner::stage_test::{Stage, cat, with_timeout};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_owner_that_is_retired_during_its_hand_over_claims_no_further_epoch() {
        let stage = Stage::open().await;
        let owner = &stage.partition;
        let ended = with_timeout(owner.hand_over(DrainCause::OwnerMove)).await;
        owner.retire();
        drop(ended);

        // `own_while_leading` stops this loop only where it has to wait.
        assert!(with_timeout(owner.claim_when_leading()).await.is_none());
        let notice = owner.latest_notice().expect("no epoch has taken it");
        assert_eq!(notice.epoch, stage.owner.epoch());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_retired_owner_makes_its_own_host_refuse_its_tokens() {
        let mut stage = Stage::open().await;
        let mut call = stage.call("felix");
        stage.next_app_request(&mut call).await.respond();
        with_timeout(call).await.expect("a response");

        // The next epoch adopts the activation, and is then retired.
        let owner = stage.partition.clone();
        with_timeout(owner.hand_over(DrainCause::OwnerMove)).await;
        *owner.state.write() = None;
        let write_token = || stage.context.hosts.local().write_token(&cat("felix")).0;
        let retire = async {
            owner.wait_for_epoch().await;
            assert!(matches!(write_token(), WriteToken::Token(..)));
            owner.retire();
        };
        with_timeout(join(owner.clone().run_until_retired(), retire)).await;

        assert_eq!(write_token(), WriteToken::Sealed);
    }
}
