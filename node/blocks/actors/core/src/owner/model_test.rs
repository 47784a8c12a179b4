//! Checks every order of events for two owners, a host, and a few calls of one actor.
//!
//! The decisions are those of the product: [`Owner`], [`Handover`], [`Takeover`], [`Origin`], the
//! mailboxes, the output gate and the host's fence. The model supplies what the server does around
//! them (`owner_driver`, `host_driver`), a log that refuses old epochs, and a network that delivers
//! in any order. At any moment a node may crash, a message may be lost, or the other node may be
//! elected while the owner is paused.
//!
//! Each turn adds its call to the set that its instance has cached, and writes the whole set. So a
//! stale instance, or a write out of order, removes an acknowledged call from the log.
//!
//! The model has no second host, no split, no reentrancy and no deadline of a hand-over. The
//! simulation has them.

mod host_driver;
mod owner_driver;

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use callboard_types::{FencingToken, NodeId};
use stateright::{Checker, HasDiscoveries, Model, Property};

use self::host_driver::Host;
use self::owner_driver::{EpochDriver, Node};
use super::*;
use crate::fence::SealReport;

const NODES: [NodeId; 2] = [NodeId(0), NodeId(1)];
const HOST: NodeId = NodeId(9);

/// The number of a call.
type Call = usize;
/// The actor's state: a bit for each call that has had its effect.
type Calls = u8;
/// A copy of an output gate: the state that the turn has buffered, if any.
type Buffered = Option<Calls>;

/// The size of one check.
struct Scenario {
    calls: usize,
    moves: u8,
    faults: u8,
    /// Whether writes commit at the end of their turn.
    is_gated: bool,
}

#[derive(Debug, Clone, PartialEq, Hash)]
struct Cluster {
    /// The latest claim in the log. Only this epoch has a valid owner lease.
    claimed: u64,
    stored: Calls,
    /// Which nodes may be elected without a further fault.
    candidates: [bool; 2],
    nodes: [Shared<Node>; 2],
    /// The epochs that have not ended, or that still wait for a host.
    epochs: BTreeMap<u64, Shared<EpochDriver>>,
    host: Shared<Host>,
    /// Sorted, so that the order of sending makes no difference.
    network: Vec<Shared<Message>>,
    callers: Vec<Caller>,
    moves: u8,
    faults: u8,
    has_lost_message: bool,
    is_gated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Hash)]
enum Caller {
    /// The router looks for the owner, for the first time or after an attempt without effect.
    Routing,
    WaitsAt(NodeId),
    Succeeded,
    Failed,
}

/// A message, mostly with the epoch that has sent or awaits it.
#[derive(Debug, Clone)]
enum Message {
    Dispatch(u64, Call, FencingToken, bool),
    /// `None`: the host has refused the activation.
    Response(u64, Call, Option<TurnEnd>),
    /// A write of the app, on its way to whichever node is the owner.
    Write(Call, FencingToken, Calls),
    /// An entry for the log: the write of this call, or a commit of the output gate.
    Proposal(u64, Option<Call>, Calls),
    Deactivate(u64, TurnId, FencingToken),
    Notice(NodeId, HandoverNotice<Buffered>),
    Seal(u64, NodeId, OwnershipChange),
    Sealed(u64, NodeId, SealReport),
    /// `true`: the take-over waits for the response.
    Renew(u64, TokenRenewals, bool),
    Renewed(u64),
    AwaitOldTurns(u64),
    AwaitTurn(u64, TurnOrigin),
    Outcome(u64, TurnOrigin, TurnEnd),
    Verdict(TurnOrigin, bool),
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    Route(Call),
    Deliver(Shared<Message>),
    AppResponds(Call),
    AppDeletes,
    Move,
    Elect(NodeId),
    /// A replaced owner notices it.
    EndLease(u64),
    TakeoverTimeout(u64),
    VerdictTimeout(NodeId, u64),
    Fault(Fault),
}

#[derive(Debug, Clone, PartialEq)]
enum Fault {
    /// The node loses its memory, and starts again.
    Crash(NodeId),
    Lose(Shared<Message>),
    /// The node is elected, and the owner does not know it.
    Usurp(NodeId),
    /// The take-over times out although its messages are on their way.
    SlowHost(u64),
}

impl Model for Scenario {
    type State = Cluster;
    type Action = Action;

    fn init_states(&self) -> Vec<Cluster> {
        let first = Shared::new(EpochDriver::serving(NODES[0]));
        vec![Cluster {
            claimed: 1,
            stored: 0,
            candidates: [false; 2],
            nodes: NODES.map(|_| Shared::new(Node::new())),
            epochs: [(1, first)].into(),
            host: Shared::new(Host::new()),
            network: Vec::new(),
            callers: vec![Caller::Routing; self.calls],
            moves: self.moves,
            faults: self.faults,
            has_lost_message: false,
            is_gated: self.is_gated,
        }]
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Action>) {
        // Calls are alike, so it is enough to route them in their order.
        let routing = cluster.callers.iter().position(|it| *it == Caller::Routing);
        actions.extend(routing.map(Action::Route));
        actions.extend(cluster.network.iter().cloned().map(Action::Deliver));
        actions.extend((0..self.calls).map(Action::AppResponds));
        actions.extend([Action::AppDeletes, Action::Move]);
        actions.extend(NODES.map(Action::Elect));
        for &epoch in cluster.epochs.keys() {
            actions.extend([Action::EndLease(epoch), Action::TakeoverTimeout(epoch)]);
        }
        // Only a lost message may leave a caller waiting for this long timeout.
        for node in NODES.into_iter().filter(|_| cluster.has_lost_message) {
            let turns = cluster.node(node).origin.iter();
            actions.extend(turns.map(|(number, _)| Action::VerdictTimeout(node, number)));
        }

        if cluster.faults > 0 {
            let faults = (NODES.map(Fault::Crash).into_iter())
                .chain(NODES.map(Fault::Usurp))
                .chain(cluster.network.iter().cloned().map(Fault::Lose))
                .chain([Fault::SlowHost(cluster.claimed)]);
            actions.extend(faults.map(Action::Fault));
        }
    }

    fn next_state(&self, before: &Cluster, action: Action) -> Option<Cluster> {
        let mut cluster = before.clone();
        cluster.apply(action)?;
        cluster.poll_handovers();
        cluster.epochs.retain(|_, epoch| !epoch.is_finished());
        cluster.network.sort_by_key(Shared::fingerprint);
        (cluster != *before).then_some(cluster)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        /// The check has tried each fault while a turn was being handed over, at this message.
        macro_rules! reaches {
            ($step:literal, $message:pat) => {
                Property::<Self>::sometimes($step, |scenario, cluster| {
                    cluster.faults == scenario.faults
                        && cluster.nodes.iter().any(|it| it.origin.iter().count() > 0)
                        && cluster.network.iter().any(|it| matches!(**it, $message))
                })
            };
        }

        vec![
            Property::<Self>::always("turns never overlap", |_, cluster| {
                cluster.host.running.len() <= 1
            }),
            Property::<Self>::always("no call runs twice", |_, cluster| {
                !cluster.host.has_repeated
            }),
            Property::<Self>::always("an acknowledged write stays", |_, cluster| {
                let mut callers = cluster.callers.iter().enumerate();
                callers.all(|(call, it)| *it != Caller::Succeeded || cluster.stored & 1 << call > 0)
            }),
            Property::<Self>::always("only a fault fails a call", |scenario, cluster| {
                cluster.faults < scenario.faults || !cluster.callers.contains(&Caller::Failed)
            }),
            Property::<Self>::eventually("every caller gets a response", |_, cluster| {
                let mut callers = cluster.callers.iter();
                callers.all(|it| matches!(it, Caller::Succeeded | Caller::Failed))
            }),
            Property::<Self>::sometimes("the wait for commits", |scenario, cluster| {
                cluster.faults == scenario.faults
                    && cluster.epochs.values().any(|it| it.is_handing_over())
            }),
            reaches!("the notice", Message::Notice(..)),
            reaches!("the seal", Message::Seal(..)),
            reaches!("the report", Message::Sealed(..)),
            reaches!("the new token", Message::Renew(..)),
            reaches!("its confirmation", Message::Renewed(..)),
            reaches!("the wait for the outcome", Message::AwaitTurn(..)),
            reaches!("the outcome", Message::Outcome(..)),
            reaches!("the commit", Message::Proposal(..)),
            reaches!("the verdict", Message::Verdict(..)),
        ]
    }
}

impl Cluster {
    /// Returns `None` if the action cannot happen now.
    fn apply(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Route(call) => self.route(call),
            Action::Deliver(message) => self.deliver(message),
            Action::AppResponds(call) => self.app_responds(call),
            Action::AppDeletes => self.app_deletes(),
            Action::Move => {
                self.moves = self.moves.checked_sub(1)?;
                self.begin_handover()
            }
            Action::Elect(node) => self.candidates[node.0 as usize].then(|| self.claim(node)),
            Action::EndLease(epoch) => (epoch < self.claimed).then(|| self.end_epoch(epoch)),
            Action::TakeoverTimeout(epoch) => (!self.is_sealing(epoch))
                .then(|| self.time_out_takeover(epoch))
                .flatten(),
            Action::VerdictTimeout(node, number) => self.time_out_verdict(node, number),
            Action::Fault(fault) => {
                self.faults -= 1;
                self.inject(fault)
            }
        }
    }

    fn inject(&mut self, fault: Fault) -> Option<()> {
        match fault {
            Fault::Crash(node) => self.crash(node),
            Fault::Usurp(node) if self.owner_node() == Some(node) => return None,
            Fault::Usurp(node) => self.claim(node),
            Fault::SlowHost(epoch) => return self.time_out_takeover(epoch),
            Fault::Lose(message) => {
                self.remove(&message);
                self.has_lost_message = true;
                return self.lose(&message);
            }
        }
        Some(())
    }

    fn deliver(&mut self, message: Shared<Message>) -> Option<()> {
        self.remove(&message);
        match (*message).clone() {
            Message::Dispatch(epoch, call, token, opens) => {
                if !self.host_dispatches(epoch, call, token, opens) {
                    self.network.push(message);
                }
            }
            Message::Deactivate(epoch, turn, token) => {
                self.epochs.get(&epoch)?.has_settled_gate().then_some(())?;
                if self.host_closes(token) {
                    self.finish(epoch, turn, TurnEnd::Done);
                } else {
                    self.network.push(message);
                }
            }
            Message::Response(epoch, call, end) => self.on_response(epoch, call, end)?,
            Message::Write(call, token, state) => self.on_write(call, token, state)?,
            Message::Proposal(epoch, call, state) => {
                let is_applied = epoch == self.claimed;
                if is_applied {
                    self.stored = state;
                }
                self.on_proposed(epoch, call, is_applied);
            }
            Message::Notice(to, notice) => {
                self.candidates[to.0 as usize] |= notice.epoch.0 == self.claimed;
                self.node_mut(to).notices.receive(notice);
            }
            Message::Seal(epoch, to, change) => {
                let report = if to == HOST {
                    self.host_seals(epoch, change)
                } else {
                    self.on_seal(to, epoch, change);
                    SealReport::default()
                };
                self.send(Message::Sealed(epoch, to, report));
            }
            Message::Sealed(epoch, host, report) => {
                self.on_takeover_event(epoch, TakeoverEvent::Sealed(host, report));
            }
            Message::Renew(epoch, renewals, is_awaited) => {
                self.host_renews(epoch, &renewals);
                if is_awaited {
                    self.send(Message::Renewed(epoch));
                } else if let Some(driver) = self.epochs.get_mut(&epoch) {
                    driver.owner.end_renewal(&renewals);
                }
            }
            Message::Renewed(epoch) => self.on_renewed(epoch, true),
            Message::AwaitOldTurns(epoch) => self.unblock(epoch),
            Message::AwaitTurn(epoch, origin) => {
                let end = self.outcome_at(origin)?;
                self.send(Message::Outcome(epoch, origin, end));
            }
            Message::Outcome(epoch, origin, end) => self.on_outcome(epoch, origin, end),
            Message::Verdict(origin, is_ok) => self.on_verdict(origin, is_ok),
        }
        Some(())
    }

    /// Does what the sender does if it gets no response. Returns `None` for a message that the
    /// sender repeats until it arrives.
    fn lose(&mut self, message: &Message) -> Option<()> {
        match *message {
            Message::Dispatch(epoch, call, ..) | Message::Response(epoch, call, _) => {
                self.on_response(epoch, call, Some(TurnEnd::Lost))?;
            }
            Message::Notice(to, ref notice) => {
                self.candidates[1 - to.0 as usize] |= notice.epoch.0 == self.claimed;
            }
            Message::Renew(epoch, _, true) | Message::Renewed(epoch) => {
                self.on_renewed(epoch, false);
            }
            Message::AwaitTurn(epoch, origin) | Message::Outcome(epoch, origin, _) => {
                self.on_outcome(epoch, origin, TurnEnd::Lost);
            }
            Message::Seal(..) | Message::Sealed(..) | Message::Verdict(..) => {}
            Message::Write(..)
            | Message::Proposal(..)
            | Message::Deactivate(..)
            | Message::Renew(..)
            | Message::AwaitOldTurns(_) => return None,
        }
        Some(())
    }

    fn is_sealing(&self, epoch: u64) -> bool {
        self.network.iter().any(
            |it| matches!(**it, Message::Seal(of, ..) | Message::Sealed(of, ..) if of == epoch),
        )
    }

    fn send(&mut self, message: Message) {
        self.network.push(Shared::new(message));
    }

    fn remove(&mut self, message: &Shared<Message>) {
        let index = self.network.iter().position(|it| it == message);
        self.network.remove(index.expect("it is on its way"));
    }

    fn node(&self, node: NodeId) -> &Node {
        &self.nodes[node.0 as usize]
    }

    fn node_mut(&mut self, node: NodeId) -> &mut Node {
        &mut self.nodes[node.0 as usize]
    }
}

/// A part of the state, copied on write. Its `Debug` text identifies it, so the product's types
/// need no `Hash`.
#[derive(Clone)]
struct Shared<T>(Arc<(T, OnceLock<u64>)>);

impl<T: Debug> Shared<T> {
    fn new(value: T) -> Self {
        Self(Arc::new((value, OnceLock::new())))
    }

    fn fingerprint(&self) -> u64 {
        *self.0.1.get_or_init(|| {
            let mut text = String::with_capacity(4_096);
            write!(text, "{self:?}").expect("a string takes any text");
            let mut hasher = DefaultHasher::new();
            text.hash(&mut hasher);
            hasher.finish()
        })
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.0
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        let (value, fingerprint) = Arc::make_mut(&mut self.0);
        fingerprint.take();
        value
    }
}

impl<T: Debug> Debug for Shared<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.0.fmt(formatter)
    }
}

impl<T: Debug> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint() == other.fingerprint()
    }
}

impl<T: Debug> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.fingerprint().hash(hasher);
    }
}

/// Checks the scenario with both kinds of writes.
fn check(calls: usize, moves: u8, faults: u8) {
    for is_gated in [true, false] {
        let scenario = Scenario {
            calls,
            moves,
            faults,
            is_gated,
        };
        let checker = scenario.checker().finish_when(HasDiscoveries::AnyFailures);
        let checker = checker.spawn_bfs().join();
        println!("{} states", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn three_calls_succeed_in_a_hand_over() {
    check(3, 1, 0);
}

#[test]
fn two_calls_survive_any_fault_in_a_hand_over() {
    check(2, 1, 1);
}

#[test]
fn a_call_survives_any_fault_in_two_hand_overs() {
    check(1, 2, 1);
}
