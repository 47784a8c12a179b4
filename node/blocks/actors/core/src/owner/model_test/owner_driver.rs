//! The owners of the model. This does what `callboard-actors` does with the decisions of an
//! [`Owner`], with a message in place of each `await`.

use std::collections::BTreeMap;

use callboard_types::{ActorKey, Epoch, FencingToken, NodeId};
use callboard_util::Instant;

use super::{Buffered, Call, Caller, Calls, Cluster, HOST, Message, NODES, Shared};
use crate::deadlock::LiveCall;
use crate::fence::SealReport;
use crate::lease_wait::OwnershipChange;
use crate::mailbox::{
    CallId, MailboxEffect, MailboxTypeConfig, RequestKind, RunningEntry, TurnAdmission, TurnEnd,
    TurnId, TurnStart, WriteOutcome,
};
use crate::output_gate::{CommitFate, CommitNumber, GateBatch, GateLimits, OutputGate};
use crate::owner::tests::{WHOLE_RANGE, admit, cat, new_owner};
use crate::owner::{
    HandedTurn, Handover, HandoverDriver, HandoverProgress, NoticeInbox, Origin, Owner,
    PossibleHosts, Takeover, TakeoverEffect, TakeoverEvent, TurnEnding, TurnOrigin, WriteRefusal,
};

/// Time stands still, except for the timeout of a take-over.
const NOW: Instant = Instant::ZERO;

/// What a node keeps from one epoch to the next.
#[derive(Debug, Clone)]
pub struct Node {
    pub notices: NoticeInbox<Buffered>,
    /// The call of each handed turn, and its outcome.
    pub origin: Origin<(Call, Option<TurnEnd>)>,
}

impl Node {
    pub fn new() -> Self {
        Self {
            notices: NoticeInbox::new(None),
            origin: Origin::default(),
        }
    }
}

#[derive(Debug, Clone)]
pub struct EpochDriver {
    node: NodeId,
    pub owner: Owner<u64>,
    takeover: Option<Takeover<Buffered>>,
    handover: Option<Handover>,
    gate: Option<(FencingToken, OutputGate<(), Calls>)>,
    queued: BTreeMap<CallId, Call>,
    dispatched: BTreeMap<Call, (CallId, TurnId)>,
    inherited: Vec<(TurnOrigin, TurnId)>,
    /// Turns that have ended, and whose responses wait for a commit of the gate.
    ended: Vec<(Recipient, TurnEnd, CommitNumber)>,
}

/// Who learns whether the response of a turn may be released.
#[derive(Debug, Clone, Copy)]
enum Recipient {
    Caller(Call),
    Origin(TurnOrigin),
}

impl EpochDriver {
    /// The first epoch.
    pub fn serving(node: NodeId) -> Self {
        Self::new(node, 1)
    }

    fn new(node: NodeId, epoch: u64) -> Self {
        Self {
            node,
            owner: new_owner(node, epoch, 1),
            takeover: None,
            handover: None,
            gate: None,
            queued: BTreeMap::new(),
            dispatched: BTreeMap::new(),
            inherited: Vec::new(),
            ended: Vec::new(),
        }
    }

    pub fn is_finished(&self) -> bool {
        self.owner.is_over() && self.dispatched.is_empty()
    }

    pub fn is_handing_over(&self) -> bool {
        self.handover.is_some()
    }

    /// An activation ends only after the commits of its gate.
    pub fn has_settled_gate(&self) -> bool {
        self.gate.as_ref().is_none_or(|(_, gate)| gate.is_settled())
    }

    /// Begins a turn in the gate of this activation.
    fn enter_gate(&mut self, token: FencingToken, buffered: Buffered) {
        let limits = GateLimits { keys: 1, bytes: 1 };
        self.gate.take_if(|(other, _)| *other != token);
        let (_, gate) = (self.gate).get_or_insert_with(|| (token, OutputGate::new(limits)));
        // A gate that has failed stays closed.
        if gate.begin_turn().is_ok()
            && let Some(state) = buffered
        {
            gate.hold(None, batch(state)).expect("it is open");
        }
    }
}

fn batch(state: Calls) -> GateBatch<(), Calls> {
    let mut batch = GateBatch::default();
    batch.put((), state, 1);
    batch
}

/// A turn.
impl Cluster {
    fn driver(&mut self, epoch: u64) -> &mut EpochDriver {
        self.epochs.get_mut(&epoch).expect("it has not finished")
    }

    fn has_lease(&self, epoch: u64) -> bool {
        epoch == self.claimed
            && self
                .epochs
                .get(&epoch)
                .is_some_and(|it| !it.owner.is_over())
    }

    pub fn owner_node(&self) -> Option<NodeId> {
        self.has_lease(self.claimed)
            .then(|| self.epochs[&self.claimed].node)
    }

    fn serving_epoch(&self) -> Option<u64> {
        let epoch = self.claimed;
        (self.has_lease(epoch) && self.epochs[&epoch].takeover.is_none()).then_some(epoch)
    }

    pub fn route(&mut self, call: Call) -> Option<()> {
        let epoch = self.serving_epoch()?;
        self.callers[call] = Caller::WaitsAt(self.epochs[&epoch].node);
        let (id, admission) = admit(&mut self.driver(epoch).owner, "felix", RequestKind::Call);
        self.on_admission(epoch, call, id, admission);
        Some(())
    }

    fn on_admission(&mut self, epoch: u64, call: Call, id: CallId, admission: TurnAdmission) {
        match admission {
            TurnAdmission::Start(start) => self.dispatch(epoch, call, id, start),
            TurnAdmission::Queued { .. } => drop(self.driver(epoch).queued.insert(id, call)),
            TurnAdmission::Refused(_) => self.callers[call] = Caller::Routing,
        }
    }

    fn run_effects(&mut self, epoch: u64, effects: impl IntoIterator<Item = MailboxEffect>) {
        for effect in effects {
            match effect {
                MailboxEffect::Start { call: id, start } => {
                    let call = self.driver(epoch).queued.remove(&id).expect("it waits");
                    self.dispatch(epoch, call, id, start);
                }
                MailboxEffect::Deactivate(ending) => {
                    let token = self.driver(epoch).owner.mailboxes.token(ending.activation);
                    self.send(Message::Deactivate(epoch, ending.turn, token));
                }
                MailboxEffect::Drained => {}
            }
        }
    }

    fn dispatch(&mut self, epoch: u64, call: Call, id: CallId, start: TurnStart) {
        if !self.has_lease(epoch) {
            self.callers[call] = Caller::Routing;
            return self.finish(epoch, start.turn, TurnEnd::NotDispatched);
        }

        let is_gated = self.is_gated;
        let driver = self.driver(epoch);
        driver.owner.mailboxes.assign_host(start.turn, HOST);
        let token = driver
            .owner
            .mailboxes
            .dispatch(start.turn)
            .expect("it runs");
        if is_gated {
            driver.enter_gate(token, None);
        }
        driver.dispatched.insert(call, (id, start.turn));
        self.send(Message::Dispatch(epoch, call, token, start.opens));
    }

    /// Returns `None` if the router has to try again later.
    pub fn on_write(&mut self, call: Call, token: FencingToken, state: Calls) -> Option<()> {
        let epoch = self.serving_epoch()?;
        let EpochDriver { owner, gate, .. } = self.driver(epoch);
        if let Some((_, gate)) = gate.as_mut().filter(|(of, _)| *of == token) {
            owner.begin_commit().ok()?;
            let is_buffered = gate.hold(None, batch(state)).is_ok();
            owner.end_commit();
            let end = if is_buffered {
                TurnEnd::Done
            } else {
                TurnEnd::Failed
            };
            self.app_learns(call, end);
            return Some(());
        }

        match owner.begin_write(&cat("felix"), token) {
            Ok(()) => self.send(Message::Proposal(epoch, Some(call), state)),
            Err(WriteRefusal::Fenced) => self.app_writes(call, Some(token)),
            Err(WriteRefusal::Moving | WriteRefusal::Mailbox(_)) => return None,
        }
        Some(())
    }

    pub fn on_proposed(&mut self, epoch: u64, call: Option<Call>, is_applied: bool) {
        let is_running = self
            .epochs
            .get(&epoch)
            .is_some_and(|it| !it.owner.is_over());
        if let Some(call) = call {
            let (end, outcome) = if is_applied && is_running {
                (TurnEnd::Done, WriteOutcome::Definite)
            } else {
                (TurnEnd::Failed, WriteOutcome::Fenced)
            };
            self.app_learns(call, end);
            if is_running {
                let mailboxes = &mut self.driver(epoch).owner.mailboxes;
                let effects = mailboxes.resolve_write(NOW, &cat("felix"), outcome);
                self.run_effects(epoch, effects);
            }
        } else if is_running {
            let driver = self.driver(epoch);
            let (_, gate) = driver.gate.as_mut().expect("it has proposed");
            if is_applied {
                gate.finish_commit();
            } else {
                gate.fail();
            }
            driver.owner.end_commit();
            self.commit_gate(epoch);
        }
    }

    /// Returns `None` if a refused call has to wait for the commits of its activation.
    pub fn on_response(&mut self, epoch: u64, call: Call, end: Option<TurnEnd>) -> Option<()> {
        // The owner may have crashed.
        let Some(driver) = self.epochs.get_mut(&epoch) else {
            return Some(());
        };
        let Some((id, turn)) = driver.dispatched.remove(&call) else {
            return Some(());
        };

        if end.is_none() && !driver.owner.is_over() {
            driver.has_settled_gate().then_some(())?;
            driver.gate = None;
            let (admission, effects) = driver.owner.reopen(NOW, turn);
            self.on_admission(epoch, call, id, admission);
            self.run_effects(epoch, effects);
            return Some(());
        }

        let end = end.unwrap_or(TurnEnd::NotDispatched);
        let node = driver.node;
        match driver.owner.begin_end(turn) {
            TurnEnding::Here(()) => self.end_turn(epoch, turn, end, Recipient::Caller(call)),
            TurnEnding::HandedOver(number) => {
                if let Some((_, (_, outcome))) = self.node_mut(node).origin.get_mut(number) {
                    *outcome = Some(end);
                }
            }
            TurnEnding::EpochOver => self.respond(Recipient::Caller(call), end, false),
        }
        Some(())
    }

    fn end_turn(&mut self, epoch: u64, turn: TurnId, end: TurnEnd, recipient: Recipient) {
        let driver = self.driver(epoch);
        let Some((token, gate)) = &mut driver.gate else {
            driver.owner.end_commit();
            self.respond(recipient, end, self.has_lease(epoch));
            return self.finish(epoch, turn, end);
        };

        let commit = match end {
            TurnEnd::Done | TurnEnd::NotDispatched => gate.keep_turn(),
            TurnEnd::Failed | TurnEnd::Lost | TurnEnd::Cut => {
                let mailboxes = &mut driver.owner.mailboxes;
                mailboxes.close_writes(&cat("felix"), token.activation);
                gate.discard_turn()
            }
        };
        driver.ended.push((recipient, end, commit));
        self.commit_gate(epoch);
        self.finish(epoch, turn, end);
    }

    pub fn finish(&mut self, epoch: u64, turn: TurnId, end: TurnEnd) {
        let effects = self.driver(epoch).owner.finish(NOW, turn, end);
        self.run_effects(epoch, effects);
    }

    /// Proposes the gate's next commit, and releases the responses that wait for none.
    fn commit_gate(&mut self, epoch: u64) {
        let has_lease = self.has_lease(epoch);
        let driver = self.driver(epoch);
        let Some((_, gate)) = &mut driver.gate else {
            return;
        };
        let next = gate
            .begin_commit()
            .and_then(|it| it.values().next().copied());
        if next.is_some() {
            driver.owner.continue_commit();
        }

        let mut responses = Vec::new();
        driver.ended.retain(|&(recipient, end, commit)| {
            let Some(fate) = gate.outcome(commit) else {
                return true;
            };
            driver.owner.end_commit();
            responses.push((recipient, end, has_lease && fate == CommitFate::Durable));
            false
        });
        for (recipient, end, is_released) in responses {
            self.respond(recipient, end, is_released);
        }
        if let Some(state) = next {
            self.send(Message::Proposal(epoch, None, state));
        }
    }

    fn respond(&mut self, recipient: Recipient, end: TurnEnd, is_released: bool) {
        match (recipient, end) {
            (Recipient::Origin(origin), _) => {
                let is_lost = matches!(end, TurnEnd::Lost | TurnEnd::Cut);
                self.send(Message::Verdict(origin, is_released && !is_lost));
            }
            (Recipient::Caller(call), TurnEnd::NotDispatched) => {
                self.callers[call] = Caller::Routing;
            }
            (Recipient::Caller(call), TurnEnd::Done) if is_released => {
                self.callers[call] = Caller::Succeeded;
            }
            (Recipient::Caller(call), _) => self.callers[call] = Caller::Failed,
        }
    }
}

/// The end of an epoch.
impl Cluster {
    pub fn begin_handover(&mut self) -> Option<()> {
        let driver = &self.epochs[&self.serving_epoch()?];
        (!driver.is_handing_over() && !driver.owner.is_renewing_tokens()).then_some(())?;
        self.driver(self.claimed).handover = Some(Handover::new(Instant::MAX));
        Some(())
    }

    pub fn poll_handovers(&mut self) {
        let epochs = self.epochs.iter().filter(|(_, it)| it.is_handing_over());
        for epoch in epochs.map(|(epoch, _)| *epoch).collect::<Vec<_>>() {
            let driver = &mut **self.epochs.get_mut(&epoch).expect("it was listed");
            let node = driver.node;
            let mut running = RunningTurns {
                gate: driver.gate.as_ref().map(|(_, gate)| gate),
                call: driver.dispatched.keys().next().copied(),
                node: &mut self.nodes[node.0 as usize],
            };

            let handover = driver.handover.as_mut().expect("it was listed");
            match handover.poll(NOW, &mut driver.owner, &mut running) {
                HandoverProgress::Wait { effects, .. } => self.run_effects(epoch, effects),
                HandoverProgress::Failed => unreachable!("it has no deadline"),
                HandoverProgress::Ended(notice) => {
                    self.node_mut(node).notices.receive(notice.clone());
                    self.send(Message::Notice(NODES[1 - node.0 as usize], notice));
                    self.end_epoch(epoch);
                }
            }
        }
    }

    pub fn end_epoch(&mut self, epoch: u64) {
        let driver = self.driver(epoch);
        driver.owner.end();
        (driver.takeover, driver.handover, driver.gate) = (None, None, None);
        let queued = std::mem::take(&mut driver.queued);
        let ended = std::mem::take(&mut driver.ended);
        let mut inherited = std::mem::take(&mut driver.inherited);
        inherited.retain(|(_, turn)| {
            driver.owner.begin_end_of_inherited(*turn) == TurnEnding::EpochOver
        });

        for call in queued.into_values() {
            self.callers[call] = Caller::Routing;
        }
        for (recipient, end, _) in ended {
            self.respond(recipient, end, false);
        }
        for (origin, _) in inherited {
            self.send(Message::Verdict(origin, false));
        }
    }

    pub fn crash(&mut self, node: NodeId) {
        if self.owner_node().is_none_or(|owner| owner == node) {
            self.candidates = [true; 2];
        }
        *self.node_mut(node) = Node::new();
        self.epochs.retain(|_, driver| driver.node != node);
        for caller in &mut self.callers {
            if *caller == Caller::WaitsAt(node) {
                *caller = Caller::Failed;
            }
        }
    }
}

/// What a hand-over needs from the model.
struct RunningTurns<'a> {
    gate: Option<&'a OutputGate<(), Calls>>,
    call: Option<Call>,
    node: &'a mut Shared<Node>,
}

impl HandoverDriver for RunningTurns<'_> {
    type Gate = Buffered;
    type Request = u64;
    const MAX_NOTICE_BYTES: usize = 0;

    fn copy_gate(&self, _: &ActorKey, _: FencingToken) -> Option<Buffered> {
        let gate = self.gate.filter(|gate| gate.is_in_turn())?;
        Some(gate.turn_values().next().copied())
    }

    fn describe(&self, _: &RunningEntry) -> Option<Box<LiveCall>> {
        None
    }

    fn encoded_size(_: &HandedTurn<Buffered>) -> usize {
        0
    }

    fn add_to_origin(&mut self, turn: &HandedTurn<Buffered>) -> Option<(u64, u64)> {
        let (call, token) = (self.call.expect("it is dispatched"), turn.token);
        let origin = &mut self.node.origin;
        let number = origin.add(turn.actor.clone(), token, token.epoch.0, (call, None))?;
        Some((number, number))
    }

    fn other_nodes(&self) -> impl Iterator<Item = NodeId> {
        [HOST].into_iter()
    }
}

/// The beginning of an epoch, and its inherited turns.
impl Cluster {
    pub fn claim(&mut self, node: NodeId) {
        let own = self.epochs.iter().filter(|(_, it)| it.node == node);
        for epoch in own.map(|(epoch, _)| *epoch).collect::<Vec<_>>() {
            self.end_epoch(epoch);
        }
        self.claimed += 1;
        self.candidates = [false; 2];

        let epoch = self.claimed;
        let mut driver = EpochDriver::new(node, epoch);
        let hosts = PossibleHosts {
            others: [NODES[1 - node.0 as usize], HOST].into(),
            is_only_node: false,
        };
        let notice = self.node_mut(node).notices.take();
        let (takeover, effects) = Takeover::begin(NOW, &driver.owner, WHOLE_RANGE, notice, hosts);
        driver.takeover = Some(takeover);
        self.epochs.insert(epoch, Shared::new(driver));
        self.run_takeover_effects(epoch, effects);
    }

    pub fn on_renewed(&mut self, epoch: u64, is_confirmed: bool) {
        let host = HOST;
        self.on_takeover_event(epoch, TakeoverEvent::Renewed { host, is_confirmed });
    }

    pub fn on_takeover_event(&mut self, epoch: u64, event: TakeoverEvent) {
        self.handle_takeover_event(NOW, epoch, event);
    }

    pub fn time_out_takeover(&mut self, epoch: u64) -> Option<()> {
        let timeout = self.epochs.get(&epoch)?.takeover.as_ref()?.timeout()?;
        self.host.expire_leases(epoch);
        self.handle_takeover_event(timeout, epoch, TakeoverEvent::Timeout);
        Some(())
    }

    fn handle_takeover_event(&mut self, now: Instant, epoch: u64, event: TakeoverEvent) {
        if let Some(driver) = self.epochs.get_mut(&epoch).map(|it| &mut **it)
            && let Some(takeover) = &mut driver.takeover
        {
            let config = |_: &ActorKey| Some(MailboxTypeConfig::default());
            let effects = takeover.handle(now, event, &mut driver.owner, config);
            self.run_takeover_effects(epoch, effects);
        }
    }

    fn run_takeover_effects(&mut self, epoch: u64, effects: Vec<TakeoverEffect<Buffered>>) {
        for effect in effects {
            let driver = self.driver(epoch);
            match effect {
                TakeoverEffect::Seal(to) | TakeoverEffect::Announce(to) => {
                    let change = driver.takeover.as_ref().expect("it runs").change();
                    if to == driver.node {
                        self.on_seal(to, epoch, change);
                        let sealed = TakeoverEvent::Sealed(to, SealReport::default());
                        self.on_takeover_event(epoch, sealed);
                    } else {
                        self.send(Message::Seal(epoch, to, change));
                    }
                }
                TakeoverEffect::RenewTokens(_, renewals) => {
                    self.send(Message::Renew(epoch, renewals, true));
                }
                TakeoverEffect::KeepRenewing(_, renewals) => {
                    self.send(Message::Renew(epoch, renewals, false));
                }
                TakeoverEffect::AwaitOutcome(call) => {
                    if let Some(buffered) = call.gate {
                        driver.enter_gate(call.token, buffered);
                    }
                    driver.inherited.push((call.origin, call.start.turn));
                    self.send(Message::AwaitTurn(epoch, call.origin));
                }
                TakeoverEffect::Deactivate(turn) => {
                    self.run_effects(epoch, [MailboxEffect::Deactivate(turn)]);
                }
                TakeoverEffect::AwaitOldTurns(..) => self.send(Message::AwaitOldTurns(epoch)),
                TakeoverEffect::Serve => driver.takeover = None,
            }
        }
    }

    pub fn unblock(&mut self, epoch: u64) {
        if let Some(driver) = self.epochs.get_mut(&epoch) {
            let effects = driver.owner.mailboxes.unblock(NOW, &cat("felix"));
            self.run_effects(epoch, effects);
        }
    }

    pub fn on_outcome(&mut self, epoch: u64, origin: TurnOrigin, end: TurnEnd) {
        if let Some(driver) = self.epochs.get_mut(&epoch)
            && let Some(index) = driver.inherited.iter().position(|(it, _)| *it == origin)
        {
            let (_, turn) = driver.inherited.remove(index);
            let ending = driver.owner.begin_end_of_inherited(turn);
            assert_eq!(ending, TurnEnding::Here(()));
            self.end_turn(epoch, turn, end, Recipient::Origin(origin));
        }
    }
}

/// The origin of handed turns.
impl Cluster {
    /// Returns `None` while the app has not responded.
    pub fn outcome_at(&mut self, origin: TurnOrigin) -> Option<TurnEnd> {
        match self.node_mut(origin.node).origin.get_mut(origin.number) {
            Some((_, (_, outcome))) => *outcome,
            None => Some(TurnEnd::Cut),
        }
    }

    pub fn on_verdict(&mut self, origin: TurnOrigin, is_ok: bool) {
        if let Some(turn) = self.node_mut(origin.node).origin.remove(origin.number) {
            self.conclude(turn, is_ok);
        }
    }

    pub fn time_out_verdict(&mut self, node: NodeId, number: u64) -> Option<()> {
        let origin = TurnOrigin { node, number };
        self.outcome_at(origin)?;
        self.on_verdict(origin, false);
        Some(())
    }

    pub fn on_seal(&mut self, node: NodeId, epoch: u64, change: OwnershipChange) {
        let origin = &mut self.node_mut(node).origin;
        for orphan in origin.on_new_epoch(WHOLE_RANGE, Epoch(epoch), change) {
            self.conclude(orphan, false);
        }
    }

    fn conclude(&mut self, (call, outcome): (Call, Option<TurnEnd>), is_ok: bool) {
        if outcome.is_none() {
            // The turn is cut off: its task stops waiting for the host.
            for driver in self.epochs.values_mut() {
                driver.dispatched.remove(&call);
            }
        }
        let end = outcome.unwrap_or(TurnEnd::Cut);
        self.respond(Recipient::Caller(call), end, is_ok);
    }
}
