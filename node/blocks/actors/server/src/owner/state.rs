//! Assembles the components of an owner for one epoch. They all share one lease and one table. The
//! parent module says what each of them does.

use std::sync::Arc;

use callboard_actors_core::lease_wait::OwnershipChange;
use callboard_actors_core::mailbox::ActivationSummary;
use callboard_machine::partition::StoredReminder;
use callboard_raft::{DueCursor, DueReminder, OwnerLease, PartitionReplica};
use callboard_types::{ActorKey, Epoch, PartitionId};
use callboard_util::Instant;

use super::context::OwnerContext;
use super::drain::{NextOwner, OwnerDrain};
use super::handover::EpochHandover;
use super::host_moves::HostMoves;
use super::inherited::InheritedTurns;
use super::intents::ReminderIntents;
use super::maintenance::OwnerMaintenance;
use super::reads::OwnerReads;
use super::reminder_firing::ReminderRunner;
use super::requests::OwnerRequests;
use super::scheduler::TurnScheduler;
use super::services::{EpochServices, OwnedEpoch};
use super::table::OwnerTable;
use super::turn::TurnRunner;
use super::turn_commits::TurnCommits;
use super::writes::OwnerWrites;
use crate::protocol::handover::TypeKey;

/// The state of one epoch. It is never used again after the epoch: a node that leads again claims
/// the next one.
pub struct OwnerState {
    pub(super) lease: OwnerLease,
    pub(crate) scheduler: Arc<TurnScheduler>,
    pub(crate) reads: OwnerReads,
    pub(super) writes: Arc<OwnerWrites>,
    pub(crate) drain: Arc<OwnerDrain>,
    pub(super) handover: EpochHandover,
    pub(super) inherited: Arc<InheritedTurns>,
    pub(super) moves: HostMoves,
    pub(super) intents: Arc<ReminderIntents>,
    pub(super) maintenance: OwnerMaintenance,
    pub(super) services: Arc<EpochServices>,
    pub(crate) requests: OwnerRequests,
}

impl OwnerState {
    /// Creates the components of the epoch, each after those that it depends on.
    pub(super) fn new(
        context: &OwnerContext,
        partition: &PartitionReplica,
        lease: OwnerLease,
    ) -> Self {
        let range = partition.range(context.partitions.map());
        let table = OwnerTable::new(context, partition.id(), lease.epoch());
        let scheduler = Arc::new(TurnScheduler::new(context, partition.id(), table));

        let reads = OwnerReads::new(partition.clone(), lease.clone(), context.reads);
        let writes = Arc::new(OwnerWrites::new(
            context,
            partition.clone(),
            lease.clone(),
            scheduler.clone(),
        ));
        let drain = Arc::new(OwnerDrain::new(context, scheduler.clone()));
        let moves = HostMoves::new(context, scheduler.clone());

        let commits = TurnCommits::new(
            context,
            lease.clone(),
            scheduler.clone(),
            writes.clone(),
            reads.clone(),
            range,
        );
        let intents = commits.intents.clone();
        let turns = TurnRunner::new(
            context,
            lease.clone(),
            scheduler.clone(),
            drain.clone(),
            writes.clone(),
            commits,
        );
        let turns = Arc::new(turns);

        let services = Arc::new(EpochServices::new(OwnedEpoch {
            range,
            clock: context.clock.clone(),
            lease: lease.clone(),
            scheduler: scheduler.clone(),
            reads: reads.clone(),
            writes: writes.clone(),
        }));

        let handover = EpochHandover::new(context, lease.clone(), scheduler.clone());
        let inherited = InheritedTurns::new(
            context,
            lease.clone(),
            scheduler.clone(),
            turns.clone(),
            writes.clone(),
        );
        let inherited = Arc::new(inherited);

        let reminders = Arc::new(ReminderRunner {
            partition: partition.clone(),
            lease: lease.clone(),
            scheduler: scheduler.clone(),
            turns: turns.clone(),
            writes: writes.clone(),
            drain: drain.clone(),
            services: services.clone(),
            context: context.clone(),
        });
        let maintenance = OwnerMaintenance::new(
            context,
            partition.clone(),
            lease.clone(),
            scheduler.clone(),
            reminders,
        );

        let requests = OwnerRequests::new(
            context,
            range,
            scheduler.clone(),
            turns,
            writes.clone(),
            reads.clone(),
            services.clone(),
        );

        Self {
            lease,
            scheduler,
            reads,
            writes,
            drain,
            handover,
            inherited,
            moves,
            intents,
            maintenance,
            services,
            requests,
        }
    }

    /// The partition that this node owns in the epoch.
    pub fn id(&self) -> PartitionId {
        self.scheduler.partition()
    }

    /// The number of the claim with which the epoch began.
    pub fn epoch(&self) -> Epoch {
        self.lease.epoch()
    }

    /// Whether this node may act as the owner at this moment.
    pub(crate) fn holds_lease(&self) -> bool {
        self.lease.check().is_ok()
    }

    /// The types that have a due reminder or job in the partition, and no host.
    pub(crate) fn parked_types(&self) -> Vec<TypeKey> {
        self.scheduler.table().parked.keys().cloned().collect()
    }

    /// Returns the actor of one parked reminder or job of the partition, if there is any.
    pub(crate) async fn find_parked_reminder(&self) -> Option<ActorKey> {
        let before_parked = DueCursor {
            due: StoredReminder::PARKED,
            actor: ActorKey::new("", "", ""),
            name: String::new(),
        };
        let found = self.reads.scan(move |reader| {
            let Some(DueReminder { cursor, .. }) = reader.scan_due(Some(&before_parked), 1)?.pop()
            else {
                return Ok(None);
            };
            let reminder = reader.reminder(&cursor.actor, &cursor.name)?;
            Ok(reminder
                .filter(StoredReminder::is_parked)
                .map(|_| cursor.actor))
        });
        found.await.ok()?
    }

    /// How many actors of the partition are active.
    pub(crate) fn active_count(&self) -> usize {
        self.scheduler.table().owner.mailboxes.counts().activations
    }

    pub(crate) fn activation(&self, actor: &ActorKey) -> Option<ActivationSummary> {
        self.scheduler.table().owner.mailboxes.activation(actor)
    }

    /// Returns the matching activations in a range of mailbox slots, given as its start and its
    /// length, and the slot at which to continue.
    pub(crate) fn activations_from(
        &self,
        slots: (usize, usize),
        filter: impl Fn(&ActorKey) -> bool,
    ) -> (Vec<(usize, ActivationSummary)>, Option<usize>) {
        self.scheduler
            .table()
            .owner
            .mailboxes
            .activations_from(slots, filter)
    }

    /// Whether a turn, a commit or a job runs.
    pub fn is_busy(&self) -> bool {
        self.drain.is_busy()
    }

    /// Stops firing reminders because the node is about to stop. Calls are still served.
    pub fn stop_firing(&self) {
        self.drain.stop_firing();
    }

    /// Waits for a moment in which none of these partitions has a running turn. From that moment
    /// on, none begins. Returns false if there is no such moment before `deadline`.
    pub async fn quiesce(
        partitions: &[Arc<Self>],
        next_owner: NextOwner,
        deadline: Instant,
    ) -> bool {
        let drains: Vec<_> = partitions.iter().map(|state| &*state.drain).collect();
        OwnerDrain::quiesce_all(&drains, next_owner, deadline).await
    }

    /// Ends the epoch, and wakes every task that waits for one of its turns or writes. Returns
    /// whether it was handed over.
    pub(super) fn end(&self) -> OwnershipChange {
        let change = self.scheduler.end();
        self.writes.notify_epoch_ended();
        self.services.end();
        change
    }
}
