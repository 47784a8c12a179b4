//! Takes a partition over: all that happens between the claim of an epoch and its first turn.
//!
//! 1. The owner *seals* the partition at every host. From then on the host refuses older epochs, and
//!    it reports its instances and their running turns. If a host does not respond, and after every
//!    fail-over, the owner waits until all leases of earlier owners must have expired (Gray and
//!    Cheriton, "Leases", 1989, section 2).
//! 2. After a hand-over, it inherits the turns of the notice, and adopts the idle activations that
//!    the hosts have reported. The hosts get tokens of this epoch for them, so that they continue.
//! 3. If another turn of an older epoch still runs in an app, its actor is blocked until that turn
//!    has ended. The other actors are served.

use std::collections::{BTreeMap, BTreeSet};

use callboard_types::{ActorKey, FencingToken, HashRange, NodeId};
use callboard_util::Instant;

use super::{HandedTurn, HandoverNotice, Owner, TurnOrigin};
use crate::deadlock::LiveCall;
use crate::fence::{SealReport, SealedActivation, TokenRenewal};
use crate::lease_wait::{OwnershipChange, surviving_activations};
use crate::mailbox::{DeactivationTurn, InheritedEntry, MailboxTypeConfig, TurnStart};

/// The new tokens for one host.
pub type TokenRenewals = Vec<(ActorKey, TokenRenewal)>;

/// The nodes that may host actors, beside the owner itself.
#[derive(Debug, Clone)]
pub struct PossibleHosts {
    /// The other nodes of the cluster, as far as this node knows them.
    pub others: BTreeSet<NodeId>,
    /// Whether there certainly is no other node.
    pub is_only_node: bool,
}

/// What the driver reports to a [`Takeover`].
#[derive(Debug, Clone)]
pub enum TakeoverEvent {
    /// A host has responded to [`TakeoverEffect::Seal`].
    Sealed(NodeId, SealReport),
    /// The request of [`TakeoverEffect::RenewTokens`] has ended.
    Renewed {
        /// The host that was asked.
        host: NodeId,
        /// Whether it has responded.
        is_confirmed: bool,
    },
    /// [`Takeover::timeout`] has come.
    Timeout,
}

/// What the driver has to do for a [`Takeover`], in the order given.
#[derive(Debug, Clone)]
pub enum TakeoverEffect<G> {
    /// Send the seal to this host, and repeat it until the host responds.
    Seal(NodeId),
    /// Send the seal once, and do not wait. The host has no lease, but learns who the owner is.
    Announce(NodeId),
    /// Send the host these tokens, once.
    RenewTokens(NodeId, TokenRenewals),
    /// Keep sending these tokens in the background, then call [`Owner::end_renewal`]. The writes of
    /// their turns wait meanwhile.
    KeepRenewing(NodeId, TokenRenewals),
    /// Ask the origin for the outcome of this call, then call [`Owner::begin_end_of_inherited`].
    AwaitOutcome(InheritedCall<G>),
    /// Run a deactivation that the former owner has not completed.
    Deactivate(DeactivationTurn),
    /// Wait for the actor's old turns at these hosts, then call
    /// [`Mailboxes::unblock`](crate::mailbox::Mailboxes::unblock).
    AwaitOldTurns(ActorKey, Vec<NodeId>),
    /// Serve calls. This is the last effect.
    Serve,
}

/// A call that began in an earlier epoch, and has its actor's lock in this one.
#[derive(Debug, Clone)]
pub struct InheritedCall<G> {
    /// The actor that is called.
    pub actor: ActorKey,
    /// The node whose app runs the call.
    pub host: NodeId,
    /// The token of its activation in this epoch.
    pub token: FencingToken,
    /// Its entry in the mailboxes.
    pub start: TurnStart,
    /// The node that gets the app's response.
    pub origin: TurnOrigin,
    /// The writes that the turn has buffered, if it has an output gate.
    pub gate: Option<G>,
    /// The description for operators.
    pub description: Option<Box<LiveCall>>,
}

/// The take-over of one epoch.
#[derive(Debug, Clone)]
pub struct Takeover<G> {
    node: NodeId,
    /// The actors of the partition. After a split, notices and reports also name the other half.
    range: HashRange,
    change: OwnershipChange,
    notice: Option<HandoverNotice<G>>,
    reports: Vec<(NodeId, SealReport)>,
    stage: TakeoverStage,
    /// The effects that continue the inherited turns, once their hosts have the tokens.
    continuations: Vec<TakeoverEffect<G>>,
}

#[derive(Debug, Clone)]
enum TakeoverStage {
    Sealing {
        unanswered: BTreeSet<NodeId>,
        /// The end of this stage if all hosts respond. After a fail-over that is not at once: the former
        /// owner may have given leases to hosts that this node does not know.
        earliest_end: Instant,
        /// When it ends if some do not.
        latest_end: Instant,
    },
    /// These hosts have been sent their tokens, of which those of running turns are kept here.
    Renewing(BTreeMap<NodeId, TokenRenewals>),
    Done,
}

impl<G> Takeover<G> {
    /// Begins the take-over for a new `owner`. `notice` is the latest one that the node knows.
    pub fn begin<R>(
        now: Instant,
        owner: &Owner<R>,
        range: HashRange,
        notice: Option<HandoverNotice<G>>,
        hosts: PossibleHosts,
    ) -> (Self, Vec<TakeoverEffect<G>>) {
        let handed_over = notice.as_ref().map(|notice| notice.epoch);
        let change = OwnershipChange::for_claim(owner.epoch, handed_over);
        let mut notice = notice.filter(|_| change == OwnershipChange::Planned);
        if let Some(notice) = &mut notice {
            notice.turns.retain(|turn| range.contains(&turn.actor));
        }

        let has_no_lease = |host: &NodeId| {
            notice
                .as_ref()
                .is_some_and(|notice| notice.expired.hosts.contains(host))
        };
        let (without_lease, mut awaited): (BTreeSet<_>, BTreeSet<_>) =
            hosts.others.into_iter().partition(has_no_lease);
        awaited.insert(owner.node);

        let announcements = without_lease.into_iter().map(TakeoverEffect::Announce);
        let seals = awaited.iter().copied().map(TakeoverEffect::Seal);
        let effects = announcements.chain(seals).collect();
        let takeover = Self {
            node: owner.node,
            range,
            change,
            notice,
            reports: Vec::new(),
            stage: TakeoverStage::Sealing {
                unanswered: awaited,
                earliest_end: change.leases_end(now, &owner.host_leases, hosts.is_only_node),
                latest_end: owner.host_leases.previous_leases_end(),
            },
            continuations: Vec::new(),
        };
        (takeover, effects)
    }

    /// Whether this is a hand-over or a fail-over. The seal tells the hosts.
    pub const fn change(&self) -> OwnershipChange {
        self.change
    }

    /// When to report [`TakeoverEvent::Timeout`], if no other event comes first.
    pub fn timeout(&self) -> Option<Instant> {
        let TakeoverStage::Sealing {
            unanswered,
            earliest_end,
            latest_end,
        } = &self.stage
        else {
            return None;
        };

        if unanswered.is_empty() {
            return Some(*earliest_end);
        }
        // The owner's own host has no lease that could expire.
        (!unanswered.contains(&self.node)).then_some(*latest_end)
    }

    /// Handles an event. `config` returns the settings of an actor's type, if they are known.
    pub fn handle<R>(
        &mut self,
        now: Instant,
        event: TakeoverEvent,
        owner: &mut Owner<R>,
        config: impl Fn(&ActorKey) -> Option<MailboxTypeConfig>,
    ) -> Vec<TakeoverEffect<G>> {
        let mut effects = Vec::new();
        match (&mut self.stage, event) {
            (
                TakeoverStage::Sealing { unanswered, .. },
                TakeoverEvent::Sealed(host, mut report),
            ) => {
                let range = self.range;
                report.activations.retain(|it| range.contains(&it.actor));
                report.running.retain(|it| range.contains(&it.actor));
                unanswered.remove(&host);
                self.reports.push((host, report));
                if !unanswered.is_empty() {
                    return effects;
                }
            }
            (TakeoverStage::Renewing(sent), TakeoverEvent::Renewed { host, is_confirmed }) => {
                if let Some(renewals) = sent.remove(&host).filter(|_| !is_confirmed) {
                    effects.extend(owner.postpone_renewals(host, renewals));
                }
            }
            // A timeout, or a response that comes too late.
            _ => {}
        }

        if self.timeout().is_some_and(|timeout| timeout <= now) {
            let renewals = self.inherit(now, owner, &config);
            let mut sent = BTreeMap::new();
            for (host, renewals) in renewals {
                // An idle activation without a token is opened again by its next turn.
                let of_turns = renewals.iter().filter(|(_, renewal)| renewal.is_in_turn);
                let of_turns = of_turns.cloned().collect();
                if self.reports.iter().any(|(other, _)| *other == host) {
                    sent.insert(host, of_turns);
                    effects.push(TakeoverEffect::RenewTokens(host, renewals));
                } else {
                    effects.extend(owner.postpone_renewals(host, of_turns));
                }
            }
            self.stage = TakeoverStage::Renewing(sent);
        }

        if matches!(&self.stage, TakeoverStage::Renewing(sent) if sent.is_empty()) {
            effects.append(&mut self.continuations);
            effects.extend(self.block_busy_actors(owner));
            effects.push(TakeoverEffect::Serve);
            self.stage = TakeoverStage::Done;
        }
        effects
    }

    /// Puts the turns of the notice and the surviving activations into the mailboxes. Returns their
    /// new tokens by host.
    fn inherit<R>(
        &mut self,
        now: Instant,
        owner: &mut Owner<R>,
        config: &impl Fn(&ActorKey) -> Option<MailboxTypeConfig>,
    ) -> BTreeMap<NodeId, TokenRenewals> {
        let mut renewals: BTreeMap<NodeId, TokenRenewals> = BTreeMap::new();
        let Some(mut notice) = self.notice.take() else {
            return renewals;
        };

        // These turns continue, so they need not block their actors.
        let handed: BTreeSet<_> = notice.turns.iter().map(|it| (it.host, &it.actor)).collect();
        for (host, report) in &mut self.reports {
            report
                .running
                .retain(|turn| !handed.contains(&(*host, &turn.actor)));
        }

        // Deactivations come last. If their actor has a call in the app, that gets the lock, and
        // ends the activation afterwards.
        notice.turns.sort_by_key(|turn| turn.origin.is_none());
        for turn in notice.turns {
            let (host, actor) = (turn.host, turn.actor.clone());
            let config = config(&actor).unwrap_or_default();
            if let Some((renewal, continuation)) = owner.inherit(now, turn, config) {
                renewals.entry(host).or_default().push((actor, renewal));
                self.continuations.push(continuation);
            }
        }

        for (host, idle) in surviving_activations(&self.reports, notice.epoch, &notice.expired) {
            for activation in idle {
                if let Some(config) = config(&activation.actor)
                    && let Some(renewal) = owner.adopt(host, activation, config)
                {
                    let actor = activation.actor.clone();
                    renewals.entry(host).or_default().push((actor, renewal));
                }
            }
        }
        renewals
    }

    /// Blocks the actors whose turns of older epochs still run.
    fn block_busy_actors<R>(&mut self, owner: &mut Owner<R>) -> Vec<TakeoverEffect<G>> {
        // An actor may have such turns on several hosts: one owner after the other has lost the
        // connection to a host.
        let mut busy: BTreeMap<ActorKey, Vec<NodeId>> = BTreeMap::new();
        for (host, report) in self.reports.drain(..) {
            for turn in report.running {
                owner.mailboxes.block(&turn.actor, turn.chain);
                busy.entry(turn.actor).or_default().push(host);
            }
        }
        busy.into_iter()
            .map(|(actor, hosts)| TakeoverEffect::AwaitOldTurns(actor, hosts))
            .collect()
    }
}

impl<R> Owner<R> {
    /// Gives a handed turn its actor's lock. Returns its new token, and the effect that continues
    /// it. Returns `None` for a deactivation whose actor has inherited a call.
    fn inherit<G>(
        &mut self,
        now: Instant,
        turn: HandedTurn<G>,
        config: MailboxTypeConfig,
    ) -> Option<(TokenRenewal, TakeoverEffect<G>)> {
        let entry = InheritedEntry {
            actor: &turn.actor,
            call: turn.origin.map(|_| self.next_call()),
            kind: turn.kind,
            chain: turn.chain.as_ref(),
            host: turn.host,
            status: turn.status,
            config,
        };
        let start = self.mailboxes.inherit(now, entry).ok()?;
        let renewal = TokenRenewal {
            from: turn.token,
            to: self.mailboxes.token(start.activation),
            is_in_turn: true,
        };

        let Some(origin) = turn.origin else {
            let deactivation = DeactivationTurn {
                actor: turn.actor,
                turn: start.turn,
                activation: start.activation,
                host: Some(turn.host),
                reason: turn.status.end_reason(),
            };
            return Some((renewal, TakeoverEffect::Deactivate(deactivation)));
        };

        self.inherited.insert(start.turn, origin);
        let call = InheritedCall {
            actor: turn.actor,
            host: turn.host,
            token: renewal.to,
            start,
            origin,
            gate: turn.gate,
            description: turn.description,
        };
        Some((renewal, TakeoverEffect::AwaitOutcome(call)))
    }

    /// Takes over an idle activation. Returns `None` if its actor has an inherited turn, or the
    /// mailboxes are full.
    fn adopt(
        &mut self,
        host: NodeId,
        activation: &SealedActivation,
        config: MailboxTypeConfig,
    ) -> Option<TokenRenewal> {
        let number = self
            .mailboxes
            .adopt(&activation.actor, host, config, activation.idle_deadline)
            .ok()?;
        Some(TokenRenewal {
            from: activation.token,
            to: self.mailboxes.token(number),
            is_in_turn: false,
        })
    }

    /// Serves without a slow host's confirmation, so that other actors need not wait for it.
    fn postpone_renewals<G>(
        &mut self,
        host: NodeId,
        renewals: TokenRenewals,
    ) -> Option<TakeoverEffect<G>> {
        for (actor, renewal) in &renewals {
            self.unrenewed.insert(actor.clone());
            // The token may arrive after the end of its activation. No later owner may take that
            // instance for a current one.
            self.host_leases.leave_behind(host, renewal.to.activation);
        }
        (!renewals.is_empty()).then_some(TakeoverEffect::KeepRenewing(host, renewals))
    }

    /// Records the end of a [`TakeoverEffect::KeepRenewing`], whether the host has responded or not.
    pub fn end_renewal(&mut self, renewals: &TokenRenewals) {
        for (actor, _) in renewals {
            self.unrenewed.remove(actor);
        }
    }
}
