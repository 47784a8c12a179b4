//! The mutable state of an owner during one epoch.
//!
//! It is one value behind one lock: the [`Owner`], which decides, and what its driver keeps beside it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use callboard_actors_core::due::{self, DueTable, ReminderFiring, ReminderId};
use callboard_actors_core::fence::HostLeases;
use callboard_actors_core::mailbox::{
    self, CallId, EpochToken, MailboxLimits, MailboxTypeConfig as MailboxConfig, TurnAdmission,
    TurnRequest, TurnStart,
};
use callboard_actors_core::owner::Owner;
use callboard_base::clock;
use callboard_dapr::actor_config::ActorTypeConfig;
use callboard_types::{Epoch, NodeId, PartitionId, ReentrancyId, Timestamp};
use callboard_util::Instant;
use tokio::sync::oneshot;

use super::context::OwnerContext;
use super::handed_turns::HandedRequest;
use crate::protocol::handover::TypeKey;
use crate::protocol::{ActorTurn, HostLeaseEnd};

/// The state machine of an epoch, as this crate drives it.
pub(super) type EpochOwner = Owner<HandedRequest>;

/// The table of one epoch. [`TurnScheduler`](super::scheduler::TurnScheduler) has its lock.
pub(super) struct OwnerTable {
    pub owner: EpochOwner,
    /// The senders that notify each waiting call that its turn begins. The senders are dropped at
    /// the end of the epoch, which wakes the calls.
    pub grants: HashMap<CallId, TurnGrant>,
    /// The reminders that are due next.
    pub due: DueTable,
    /// One due reminder for each actor or job type that `due` has *parked*, set aside because it
    /// has no host. The reminder proves that the type still has work, which is reported to
    /// operators.
    pub parked: BTreeMap<TypeKey, ReminderId>,
    pub next_wakes: MaintenanceWakes,
    /// The lease end that each host has reported in a ping that the owner has counted.
    pub lease_ends: HashMap<NodeId, HostLeaseEnd>,
}

/// A call that waits for its turn.
pub(super) struct TurnGrant {
    pub turn: Arc<ActorTurn>,
    pub sender: oneshot::Sender<TurnStart>,
}

/// When the maintenance task wakes next for idle actors and for due reminders.
#[derive(Debug, Clone, Copy)]
pub(super) struct MaintenanceWakes {
    pub idle: Instant,
    pub due: Timestamp,
}

impl OwnerTable {
    /// Creates an empty table, whose activations get tokens of `epoch`.
    pub fn new(context: &OwnerContext, partition: PartitionId, epoch: Epoch) -> Self {
        let epoch_token = EpochToken {
            cluster: context.cluster,
            recovery_generation: context.recovery_generation,
            partition,
            epoch,
        };
        let limits = MailboxLimits {
            activations: context.limits.activations,
            mailbox: context.limits.mailbox,
            ..MailboxLimits::default()
        };

        let host_leases = HostLeases::new(context.session, clock::monotonic());
        Self {
            owner: Owner::new(context.node, epoch_token, limits, host_leases),
            grants: HashMap::new(),
            due: DueTable::new(due::DueLimits::default()),
            parked: BTreeMap::new(),
            next_wakes: MaintenanceWakes {
                idle: Instant(0),
                due: Timestamp::MIN,
            },
            lease_ends: HashMap::new(),
        }
    }

    /// Parks the type of a firing that has no host. Returns false as [`DueTable::park`] does, and
    /// if the reminder has changed.
    pub fn park(&mut self, firing: &ReminderFiring) -> bool {
        let actor = &firing.id.actor;
        if actor.is_service_key() {
            return self.due.park(firing);
        }

        let is_parked = self.due.is_current(firing) && self.due.park(firing);
        if is_parked {
            self.parked.insert(
                (actor.namespace.clone(), actor.actor_type.clone()),
                firing.id.clone(),
            );
        }
        is_parked
    }

    /// Handles a reminder that was replaced or deleted. If it was the proof for a parked type, the
    /// due table looks for another one.
    pub fn recheck_parked(&mut self, changed: &ReminderId) {
        if self.parked.is_empty() {
            return;
        }

        let key = (
            changed.actor.namespace.clone(),
            changed.actor.actor_type.clone(),
        );
        if self.parked.get(&key) == Some(changed) {
            self.parked.remove(&key);
            let (parked_namespace, parked_type) = key;
            self.due.refire(|namespace, actor_type| {
                namespace == &*parked_namespace && actor_type == &*parked_type
            });
        }
    }

    /// Requests a turn from the mailbox. If the call has to wait, the receiver gets its turn later.
    pub fn admit(
        &mut self,
        turn: &Arc<ActorTurn>,
        config: ActorTypeConfig,
        max_turns: usize,
    ) -> (TurnAdmission, CallId, Option<oneshot::Receiver<TurnStart>>) {
        let call = self.owner.next_call();
        let config = mailbox_config(config);
        let request = TurnRequest {
            actor: &turn.actor,
            call,
            kind: turn.kind,
            chain: turn.chain.as_ref(),
            config,
        };
        let admission = self
            .owner
            .admit(clock::monotonic(), request, max_turns, new_chain_id);

        if !matches!(admission, TurnAdmission::Queued { .. }) {
            return (admission, call, None);
        }

        let (sender, granted) = oneshot::channel();
        self.grants.insert(
            call,
            TurnGrant {
                turn: turn.clone(),
                sender,
            },
        );
        (admission, call, Some(granted))
    }
}

/// Extracts the part of a type's configuration that the mailbox needs.
pub(super) fn mailbox_config(config: ActorTypeConfig) -> MailboxConfig {
    let reentrancy = config.reentrancy;
    MailboxConfig {
        idle_timeout: config.idle_timeout,
        reentrancy: mailbox::ReentrancyPolicy {
            enabled: reentrancy.enabled,
            max_depth: reentrancy.max_stack_depth,
        },
    }
}

/// Generates the id of a call chain that begins with this turn.
fn new_chain_id() -> ReentrancyId {
    ReentrancyId::from(uuid::Uuid::new_v4().to_string())
}
