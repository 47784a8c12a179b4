//! Ends an epoch in order, and lists its running turns for the next owner.
//!
//! A hand-over waits for no app: calls pause only for the commits that are in flight. The epoch then
//! ends in one event. Before it, this owner ends each turn and takes each write. After it, this
//! owner does neither, and the notice has every turn that may be in an app.
//!
//! Three things cannot be handed over: an exclusive turn (a delete or an import), a turn whose host
//! has not confirmed its token, and buffered writes that do not fit into the notice. While one of
//! them lasts, the owner alternates between pausing and serving calls, because it may need one of
//! these calls in order to end. At the deadline, it is given up.
//!
//! ```text
//!   Resumed --> Paused --> Settling --no commit in flight--> the notice
//!      ^                      |
//!      +--cannot hand over----+
//! ```

use std::time::Duration;

use callboard_types::{ActorKey, Backoff, FencingToken, NodeId};
use callboard_util::Instant;

use super::{HandedTurn, HandoverNotice, Owner, Phase, TurnOrigin};
use crate::deadlock::LiveCall;
use crate::mailbox::{MailboxEffect, RunningEntry, TurnId, TurnKind};

/// The minimum wait for the commits in flight, even after the deadline.
const MIN_SETTLE_TIME: Duration = Duration::from_millis(100);
/// How long calls are paused, and then served, after two attempts have failed. The time doubles up
/// to `MAX_PERIOD`.
const FIRST_PERIOD: Duration = Duration::from_millis(50);
const MAX_PERIOD: Duration = Duration::from_millis(1_600);

/// What a hand-over needs from its driver at the moment when the epoch ends.
pub trait HandoverDriver {
    /// A copy of an output gate.
    type Gate;
    /// A handle for a turn in the node's [`Origin`](super::Origin).
    type Request;
    /// The maximum size of the turns in a notice.
    const MAX_NOTICE_BYTES: usize;

    /// Copies the output gate of the activation, if it has one with a running turn.
    fn copy_gate(&self, actor: &ActorKey, token: FencingToken) -> Option<Self::Gate>;
    /// Describes a running call for operators.
    fn describe(&self, entry: &RunningEntry) -> Option<Box<LiveCall>>;
    /// An upper bound for the bytes of the turn in a notice.
    fn encoded_size(turn: &HandedTurn<Self::Gate>) -> usize;
    /// Adds a call to the node's [`Origin`](super::Origin). Returns its number and its handle, unless
    /// the origin refuses it.
    fn add_to_origin(&mut self, turn: &HandedTurn<Self::Gate>) -> Option<(u64, Self::Request)>;
    /// The other nodes of the cluster.
    fn other_nodes(&self) -> impl Iterator<Item = NodeId>;
}

/// What the driver does after [`Handover::poll`].
#[derive(Debug)]
pub enum HandoverProgress<G> {
    /// Run the effects. Poll again after the next event of the owner, at `until` at the latest.
    Wait {
        /// The next timeout.
        until: Instant,
        /// The calls that start because an attempt has failed.
        effects: Vec<MailboxEffect>,
    },
    /// The epoch is over. Give the lease up, and send the notice to the next owner.
    Ended(HandoverNotice<G>),
    /// Commits were in flight until the deadline, or the epoch has ended by itself. Give the lease
    /// up: the next owner begins as after a failure.
    Failed,
}

/// The hand-over of one epoch. A driver that abandons it must call [`Owner::resume`].
#[derive(Debug, Clone)]
pub struct Handover {
    deadline: Instant,
    stage: HandoverStage,
    /// When the stage ends.
    until: Instant,
    /// The length of the stages `Paused` and `Resumed` in this attempt.
    period: Duration,
    backoff: Backoff,
}

#[derive(Debug, Clone, Copy)]
enum HandoverStage {
    Resumed,
    /// No turn starts. Running turns write and end.
    Paused,
    /// No write begins, either.
    Settling {
        is_last_attempt: bool,
    },
}

impl Handover {
    /// Prepares a hand-over that gives turns up at `deadline`. It begins with the first poll.
    pub fn new(deadline: Instant) -> Self {
        Self {
            deadline,
            stage: HandoverStage::Resumed,
            until: Instant::ZERO,
            period: Duration::ZERO,
            backoff: Backoff::new(FIRST_PERIOD, MAX_PERIOD),
        }
    }

    /// Advances the hand-over as far as it can go now.
    pub fn poll<D: HandoverDriver>(
        &mut self,
        now: Instant,
        owner: &mut Owner<D::Request>,
        driver: &mut D,
    ) -> HandoverProgress<D::Gate> {
        if owner.is_over() {
            return HandoverProgress::Failed;
        }

        let is_settled = !owner.has_commits() && owner.mailboxes.counts().unresolved == 0;
        let mut effects = Vec::new();
        loop {
            let is_due = now >= self.until;
            let period_end = now.saturating_add(self.period).min(self.deadline);
            match self.stage {
                HandoverStage::Resumed if is_due => {
                    owner.mailboxes.quiesce();
                    (self.stage, self.until) = (HandoverStage::Paused, period_end);
                }
                HandoverStage::Paused if is_due => {
                    owner.phase = Phase::Settling;
                    let is_last_attempt = now >= self.deadline;
                    self.stage = HandoverStage::Settling { is_last_attempt };
                    self.until = self.deadline.max(now.saturating_add(MIN_SETTLE_TIME));
                }
                HandoverStage::Settling { is_last_attempt } if is_settled || is_due => {
                    if is_settled && let Some(turns) = owner.list_turns(driver, is_last_attempt) {
                        return HandoverProgress::Ended(owner.hand_over(now, turns, driver));
                    }
                    if is_last_attempt {
                        return HandoverProgress::Failed;
                    }

                    effects = owner.resume(now);
                    (self.stage, self.until) = (HandoverStage::Resumed, period_end);
                    self.period = self.backoff.next_delay();
                    // The driver must know of the calls that have started before the epoch ends.
                    break;
                }
                HandoverStage::Resumed | HandoverStage::Paused | HandoverStage::Settling { .. } => {
                    break;
                }
            }
        }

        HandoverProgress::Wait {
            until: self.until,
            effects,
        }
    }
}

/// The running calls that go into a notice, each with its id in the mailboxes.
type ListedTurns<G> = Vec<(TurnId, HandedTurn<G>)>;

impl<R> Owner<R> {
    /// Lists the turns for the notice. Returns `None` if one of them cannot be handed over, unless
    /// `may_give_up` allows to give it up.
    fn list_turns<D: HandoverDriver>(
        &self,
        driver: &D,
        may_give_up: bool,
    ) -> Option<ListedTurns<D::Gate>> {
        if self.is_renewing_tokens() && !may_give_up {
            return None;
        }

        let mut turns = Vec::new();
        let mut bytes = 0;
        for entry in self.mailboxes.running() {
            if entry.kind == TurnKind::Exclusive && !may_give_up {
                return None;
            }
            let Some(mut turn) = self.to_handed(&entry, driver) else {
                continue;
            };

            if bytes + D::encoded_size(&turn) > D::MAX_NOTICE_BYTES {
                if !may_give_up {
                    return None;
                }
                abandon_writes(&mut turn);
            }
            bytes += D::encoded_size(&turn);
            turns.push((entry.turn, turn));
        }
        Some(turns)
    }

    /// Describes an entry for the next owner, without its origin. Returns `None` if the entry has
    /// not been dispatched and its activation need not end.
    fn to_handed<D: HandoverDriver>(
        &self,
        entry: &RunningEntry,
        driver: &D,
    ) -> Option<HandedTurn<D::Gate>> {
        let token = self.mailboxes.token(entry.activation);
        let deactivation = HandedTurn {
            actor: entry.actor.clone(),
            kind: TurnKind::Deactivate,
            chain: None,
            host: entry.host?,
            token,
            status: entry.status,
            origin: None,
            gate: None,
            description: None,
        };

        // An activation that must end goes as a deactivation. Otherwise the next owner would take it
        // for an idle one, and keep it.
        match entry.kind {
            TurnKind::Call | TurnKind::Reminder | TurnKind::Timer if entry.is_dispatched => {
                Some(HandedTurn {
                    kind: entry.kind,
                    chain: entry.chain.clone(),
                    gate: driver.copy_gate(&entry.actor, token),
                    description: driver.describe(entry),
                    ..deactivation
                })
            }
            TurnKind::Call | TurnKind::Reminder | TurnKind::Timer => {
                (entry.status.is_opened && entry.status.is_ending).then_some(deactivation)
            }
            TurnKind::Exclusive => entry.status.is_opened.then_some(deactivation),
            TurnKind::Deactivate => Some(deactivation),
        }
    }

    /// Ends the epoch, and returns the notice.
    fn hand_over<D: HandoverDriver<Request = R>>(
        &mut self,
        now: Instant,
        listed: ListedTurns<D::Gate>,
        driver: &mut D,
    ) -> HandoverNotice<D::Gate> {
        self.phase = Phase::HandedOver;
        self.mailboxes.end_all();

        let mut turns = Vec::with_capacity(listed.len());
        for (id, mut turn) in listed {
            if turn.kind != TurnKind::Deactivate {
                let Some(origin) = self.origin_of(id, &turn, driver) else {
                    continue;
                };
                turn.origin = Some(origin);
            }
            turns.push(turn);
        }

        // The next owner must hear from the hosts of these turns, even if their leases have lapsed.
        let has_no_turn = |host: &NodeId| turns.iter().all(|turn| turn.host != *host);
        let idle_hosts = driver.other_nodes().filter(has_no_turn);
        HandoverNotice {
            epoch: self.epoch,
            expired: self.host_leases.expired_hosts(now, idle_hosts),
            turns,
        }
    }

    /// Returns the node that waits for the app's response: this one, unless it has inherited the
    /// turn itself.
    fn origin_of<D: HandoverDriver<Request = R>>(
        &mut self,
        id: TurnId,
        turn: &HandedTurn<D::Gate>,
        driver: &mut D,
    ) -> Option<TurnOrigin> {
        self.inherited.remove(&id).or_else(|| {
            let (number, request) = driver.add_to_origin(turn)?;
            self.handed.insert(id, request);
            let node = self.node;
            Some(TurnOrigin { node, number })
        })
    }
}

/// Makes the turn one whose commit has failed: it keeps its lock, but leaves nothing, and its
/// caller gets an error.
fn abandon_writes<G>(turn: &mut HandedTurn<G>) {
    turn.description = None;
    if turn.gate.take().is_some() {
        turn.status.is_ending = true;
        turn.status.is_closed = true;
    }
}
