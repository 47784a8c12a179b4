//! The mutable state of an owner during one epoch.
//!
//! It is one value behind one lock, because decisions span its parts: a hand-over takes the running
//! turns at a moment without a commit, and a job begins only while the mailboxes are open.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::sync::Arc;

use callboard_actors_core::due::{self, DueTable, ReminderFiring, ReminderId};
use callboard_actors_core::fence::HostLeases;
use callboard_actors_core::mailbox::{
    self, CallId, EpochToken, MailboxLimits, MailboxTypeConfig as MailboxConfig, Mailboxes,
    TurnAdmission, TurnId, TurnRefusal, TurnRequest, TurnStart,
};
use callboard_base::clock;
use callboard_dapr::actor_config::ActorTypeConfig;
use callboard_types::{ActorKey, Epoch, NodeId, PartitionId, ReentrancyId, Timestamp};
use callboard_util::Instant;
use tokio::sync::oneshot;

use super::context::OwnerContext;
use super::handed_turns::HandedRequest;
use crate::protocol::handover::{TurnOrigin, TypeKey};
use crate::protocol::{ActorTurn, HostLeaseEnd};

/// The table of one epoch. [`TurnScheduler`](super::scheduler::TurnScheduler) has its lock.
pub(super) struct OwnerTable {
    pub mailboxes: Mailboxes,
    /// The senders that notify each waiting call that its turn begins. The senders are dropped at
    /// the end of the epoch, which wakes the calls.
    pub grants: HashMap<CallId, TurnGrant>,
    /// The reminders that are due next.
    pub due: DueTable,
    /// One due reminder for each actor or job type that `due` has *parked*, set aside because it
    /// has no host. The reminder proves that the type still has work, which is reported to
    /// operators.
    pub parked: BTreeMap<TypeKey, ReminderId>,
    last_call: u64,
    pub next_wakes: MaintenanceWakes,
    /// When each host's lease expires, and what hosts with an expired lease may still have.
    pub host_leases: HostLeases,
    /// The lease end that each host has reported in a ping that `host_leases` has counted.
    pub lease_ends: HashMap<NodeId, HostLeaseEnd>,
    /// Whether the node is stopping, in which case no reminder fires.
    pub closing: bool,
    /// How many jobs of apps and of services run: see [`RunningJob`](super::RunningJob).
    pub running_jobs: usize,
    /// The number of active pauses of jobs. While it is not 0, no job begins, because a handover
    /// waits for the running ones.
    pub job_pauses: usize,
    /// How many [`PendingCommit`](super::scheduler::PendingCommit)s exist.
    pub pending_commits: usize,
    pub phase: HandoverPhase,
    /// The running calls that began under an earlier epoch, and who waits for their responses.
    pub inherited: HashMap<TurnId, TurnOrigin>,
    /// The actors with an inherited turn whose host has not confirmed the new token.
    pub unrenewed: HashSet<ActorKey>,
    /// The handed-over calls that were dispatched under this epoch, and that the next
    /// owner ends.
    pub handed: HashMap<TurnId, HandedRequest>,
}

/// A call that waits for its turn.
pub(super) struct TurnGrant {
    pub turn: Arc<ActorTurn>,
    pub sender: oneshot::Sender<TurnStart>,
}

/// How far the hand-over of an epoch has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandoverPhase {
    Serving,
    /// The hand-over waits for the commits in flight, so activations may begin no write. The router
    /// sends a refused write again, to this owner or to the next.
    Settling,
    /// The epoch has ended gracefully.
    HandedOver,
}

/// When the maintenance task wakes next for idle actors and for due reminders.
#[derive(Debug, Clone, Copy)]
pub(super) struct MaintenanceWakes {
    pub idle: Instant,
    pub due: Timestamp,
}

impl OwnerTable {
    /// Creates an empty table, whose activations get tokens of `epoch`.
    pub fn new(
        context: &OwnerContext,
        partition: PartitionId,
        epoch: Epoch,
        host_leases: HostLeases,
    ) -> Self {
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

        Self {
            mailboxes: Mailboxes::new(epoch_token, limits),
            grants: HashMap::new(),
            due: DueTable::new(due::DueLimits::default()),
            parked: BTreeMap::new(),
            last_call: 0,
            next_wakes: MaintenanceWakes {
                idle: Instant(0),
                due: Timestamp::MIN,
            },
            host_leases,
            lease_ends: HashMap::new(),
            closing: false,
            running_jobs: 0,
            job_pauses: 0,
            pending_commits: 0,
            phase: HandoverPhase::Serving,
            inherited: HashMap::new(),
            unrenewed: HashSet::new(),
            handed: HashMap::new(),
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

    /// Returns an id that no other call of the epoch has.
    pub fn next_call(&mut self) -> CallId {
        self.last_call += 1;
        CallId(self.last_call)
    }

    /// Requests a turn from the mailbox. If the call has to wait, the receiver gets its turn later.
    ///
    /// If `max_turns` turns are running, only calls from inside a turn are admitted: running turns
    /// may need them to end.
    pub fn admit(
        &mut self,
        turn: &Arc<ActorTurn>,
        config: ActorTypeConfig,
        max_turns: usize,
    ) -> (TurnAdmission, CallId, Option<oneshot::Receiver<TurnStart>>) {
        let call = self.next_call();
        if turn.chain.is_none() && self.mailboxes.counts().running >= max_turns {
            return (
                TurnAdmission::Refused(TurnRefusal::TooManyWaiting),
                call,
                None,
            );
        }

        let config = mailbox_config(config);
        let request = TurnRequest {
            actor: &turn.actor,
            call,
            kind: turn.kind,
            chain: turn.chain.as_ref(),
            config,
        };
        let admission = self
            .mailboxes
            .admit(clock::monotonic(), request, new_chain_id);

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
