//! Ends an epoch gracefully, and describes its running turns for the next owner.
//!
//! A turn has two parts. Its *request* is in the app, and this node waits for the response. Its
//! *lock* and its *held* writes, which are buffered until it ends, are in the epoch's table. A
//! hand-over gives the second part to the next owner ([`InheritedTurns`](super::inherited)), and
//! keeps the first ([`HandedTurns`]). So it waits for no app: calls pause only for the commits that
//! are in flight.
//!
//! The epoch ends in one step, under the table's lock. Before it, this owner ends each turn, and
//! takes each write. After it, this owner takes none, and the *notice* that it sends to the next
//! owner has all turns that may be in an app.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::mailbox::{ActivationStatus, RunningEntry, TurnKind};
use callboard_base::clock;
use callboard_machine::partition;
use callboard_network::node_client::MAX_BODY;
use callboard_raft::OwnerLease;
use callboard_types::{Backoff, NodeId};
use callboard_util::Instant;

use super::context::OwnerContext;
use super::handed_turns::HandedTurns;
use super::host_client::HostClient;
use super::scheduler::TurnScheduler;
use super::table::{HandoverPhase, OwnerTable};
use crate::protocol::handover::{HandedTurn, HandoverNotice, TurnOrigin};

/// How often a hand-over checks whether the commits in flight have ended. Calls wait meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The minimum wait for the commits in flight, even after the deadline of the hand-over.
const MIN_SETTLE_TIME: Duration = Duration::from_millis(100);
/// While a turn cannot be handed over, calls are alternately paused and served. This is the first
/// length of each phase, which doubles up to `MAX_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(1_600);
/// The maximum size of the turns in a notice, in bytes.
const MAX_NOTICE_BYTES: usize = MAX_BODY / 2;
/// The size of a turn or a held write in a notice without its names and values, in bytes.
const ENTRY_OVERHEAD: usize = 128;
/// The size of a turn's description without the name of its actor, in bytes.
const DESCRIPTION_BYTES: usize = 1_024;

/// The hand-over of one epoch.
pub(super) struct EpochHandover {
    node: NodeId,
    lease: OwnerLease,
    scheduler: Arc<TurnScheduler>,
    handed: HandedTurns,
    hosts: HostClient,
}

impl EpochHandover {
    pub fn new(context: &OwnerContext, lease: OwnerLease, scheduler: Arc<TurnScheduler>) -> Self {
        Self {
            node: context.node,
            lease,
            scheduler,
            handed: context.handed_turns.clone(),
            hosts: context.hosts.clone(),
        }
    }

    /// Ends the epoch, and returns the notice for the next owner.
    ///
    /// A write from outside the app is waited for, and so are turns whose held writes do not fit
    /// into the notice. At `deadline`, these are abandoned.
    ///
    /// Returns `None` if the epoch has ended by itself, or commits were in flight until `deadline`.
    /// The next owner then begins as after a failure.
    pub async fn end_epoch(&self, deadline: Instant) -> Option<HandoverNotice> {
        let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        let mut pause = Duration::ZERO;
        while !self.scheduler.is_over() {
            let paused = CallsPaused::begin(&self.scheduler);
            sleep_capped(pause, deadline).await;
            let is_last_attempt = clock::monotonic() >= deadline;
            if let Some(notice) = self.try_end_epoch(deadline, is_last_attempt).await {
                return Some(notice);
            }
            if is_last_attempt {
                tracing::warn!(
                    partition = %self.scheduler.partition(),
                    "the partition moves without its running turns"
                );
                break;
            }

            drop(paused);
            sleep_capped(pause, deadline).await;
            pause = backoff.next_delay();
        }

        self.lease.resign();
        None
    }

    /// Waits for a moment without a commit, and ends the epoch then. Only the last attempt gives
    /// turns up.
    async fn try_end_epoch(
        &self,
        deadline: Instant,
        is_last_attempt: bool,
    ) -> Option<HandoverNotice> {
        let deadline = deadline.max(clock::monotonic().saturating_add(MIN_SETTLE_TIME));
        loop {
            {
                let mut table = self.scheduler.table();
                if table.mailboxes.is_ended() {
                    return None;
                }
                table.phase = HandoverPhase::Settling;
                if table.pending_commits == 0 && table.mailboxes.counts().unresolved == 0 {
                    return self.take_turns(&mut table, is_last_attempt);
                }
            }
            if clock::monotonic() >= deadline {
                return None;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends the epoch and moves its running turns into a notice.
    ///
    /// Unless `is_last_attempt`, returns `None` and changes nothing if an exclusive write runs or
    /// the notice would be too large.
    fn take_turns(&self, table: &mut OwnerTable, is_last_attempt: bool) -> Option<HandoverNotice> {
        let running: Vec<_> = table.mailboxes.running().collect();
        if !is_last_attempt
            && running
                .iter()
                .any(|entry| entry.kind == TurnKind::Exclusive)
        {
            return None;
        }

        let mut described: Vec<_> = running
            .iter()
            .filter_map(|entry| Some((entry, self.describe(table, entry)?)))
            .collect();
        let mut bytes = 0;
        for (_, turn) in &mut described {
            if bytes + max_encoded_size(turn) > MAX_NOTICE_BYTES {
                if !is_last_attempt {
                    return None;
                }
                abandon_writes(turn);
            }
            bytes += max_encoded_size(turn);
        }

        self.lease.resign();
        table.phase = HandoverPhase::HandedOver;
        table.mailboxes.end_all();
        self.scheduler.gates.hand_over();

        let mut turns = Vec::with_capacity(described.len());
        for (entry, mut turn) in described {
            if turn.kind != TurnKind::Deactivate {
                turn.origin = Some(self.register_origin(table, entry));
            }
            turns.push(turn);
        }

        // The next owner must hear from the hosts of these turns, even if their leases have lapsed.
        let without_turn = |host: &NodeId| turns.iter().all(|turn| turn.host != *host);
        let expired = table.host_leases.expired_hosts(
            clock::monotonic(),
            self.hosts.other_nodes().into_iter().filter(without_turn),
        );
        Some(HandoverNotice {
            epoch: self.lease.epoch(),
            expired,
            turns,
        })
    }

    /// Describes an entry for the next owner, without its origin. Returns `None` if the entry has
    /// not been dispatched and its activation need not end.
    fn describe(&self, table: &OwnerTable, entry: &RunningEntry) -> Option<HandedTurn> {
        let mut turn = HandedTurn {
            actor: entry.actor.clone(),
            kind: entry.kind,
            chain: entry.chain.clone(),
            host: entry.host?,
            token: table.mailboxes.token(entry.activation),
            status: entry.status,
            origin: None,
            gate: None,
            description: None,
        };

        if entry.is_dispatched && !matches!(entry.kind, TurnKind::Deactivate | TurnKind::Exclusive)
        {
            let gate = self
                .scheduler
                .gates
                .get(&entry.actor)
                .filter(|gate| gate.token == turn.token);
            turn.gate = gate.and_then(|gate| gate.to_handed());
            turn.description = self
                .scheduler
                .calls
                .describe_turn(&entry.actor, entry.turn)
                .map(Box::new);
            return Some(turn);
        }

        // Hand an activation that must end over as a deactivation. Otherwise the next owner would
        // take it for an idle one, and keep it.
        let is_ending = entry.status.is_ending || entry.kind == TurnKind::Exclusive;
        let must_end = entry.kind == TurnKind::Deactivate || (is_ending && entry.status.is_opened);
        must_end.then_some(HandedTurn {
            kind: TurnKind::Deactivate,
            chain: None,
            ..turn
        })
    }

    /// Returns the node that waits for the response of the entry: this node, unless it has
    /// inherited the turn itself.
    fn register_origin(&self, table: &mut OwnerTable, entry: &RunningEntry) -> TurnOrigin {
        if let Some(origin) = table.inherited.remove(&entry.turn) {
            return origin;
        }

        let request = self.handed.add(
            &entry.actor,
            entry.activation,
            &self.scheduler.cut_activations,
        );
        let origin = TurnOrigin {
            node: self.node,
            number: request.number(),
        };
        table.handed.insert(entry.turn, request);
        origin
    }
}

/// A guard that keeps turns from starting. If the epoch has not ended when it is dropped, calls and
/// writes resume.
struct CallsPaused<'a>(&'a Arc<TurnScheduler>);

impl<'a> CallsPaused<'a> {
    fn begin(scheduler: &'a Arc<TurnScheduler>) -> Self {
        scheduler.table().mailboxes.quiesce();
        Self(scheduler)
    }
}

impl Drop for CallsPaused<'_> {
    fn drop(&mut self) {
        let mut table = self.0.table();
        if table.phase == HandoverPhase::Settling {
            table.phase = HandoverPhase::Serving;
        }
        drop(table);
        self.0.start_waiting_calls();
    }
}

async fn sleep_capped(time: Duration, deadline: Instant) {
    let time = time.min(deadline.saturating_since(clock::monotonic()));
    if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

/// Makes the turn one whose commit has failed: it keeps its lock, but leaves nothing, and its
/// caller gets an error.
fn abandon_writes(turn: &mut HandedTurn) {
    turn.description = None;
    if turn.gate.take().is_some() {
        turn.status = ActivationStatus {
            is_ending: true,
            is_closed: true,
            ..turn.status
        };
    }
}

/// An upper bound for the bytes of the turn in a notice.
fn max_encoded_size(turn: &HandedTurn) -> usize {
    let names = [
        &turn.actor.namespace,
        &turn.actor.actor_type,
        &turn.actor.actor_id,
    ];
    let per_entry = ENTRY_OVERHEAD + names.iter().map(|name| name.len()).sum::<usize>();
    let chain = turn.chain.as_ref().map_or(0, |chain| chain.as_str().len());
    let writes = turn.gate.iter().flat_map(|gate| &gate.writes);
    let writes_size: usize = writes
        .map(|write| per_entry + partition::check_op(&write.op).unwrap_or(0))
        .sum();
    let description = if turn.description.is_some() {
        per_entry + DESCRIPTION_BYTES
    } else {
        0
    };

    per_entry + chain + description + writes_size
}
