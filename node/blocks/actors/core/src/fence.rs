//! The activation fence of a host: whether a request to its app, or a call from it, is still valid.
//!
//! An owner can be superseded without knowing it, and an app keeps an actor's instance, with its
//! cached state, until it gets a `DELETE`. So the fence remembers for each instance in its app the
//! fencing token that opened it, and compares that with the token of each dispatch. The higher
//! token wins, but first the app must delete the instance of the lower one, because its cached
//! state may be outdated.
//!
//! | instance | equal token | higher token | lower token |
//! |---|---|---|---|
//! | none | go if the dispatch opens; else `NotActive` | same | (not remembered) |
//! | live | go | seal, delete, ask again | `Fenced` |
//! | closing (the owner's own `DELETE`) | wait | seal, wait | `Fenced` |
//! | sealed | delete, ask again | delete, ask again | `Fenced` |
//! | cut off (a turn that was cut off still runs; removed after it) | wait | wait | `Fenced` |
//! | vacant (deleted for a higher token) | go if the dispatch opens; else `NotActive` | same | `Fenced` |
//!
//! A *sealed* instance gets no other turn: its running turns end, then the app gets a `DELETE`. The
//! fence seals an instance that is *in doubt*, which means that its state may be outdated: after a
//! higher token, a lapsed session, a superseded epoch or an unanswered `DELETE`, or if an earlier
//! process of this node opened it. Only an answer to `DELETE` ends the doubt, or proof that the
//! app's process is gone ([`ActivationFence::app_gone`]).
//!
//! A turn that began before the doubt may still write and make calls of its own chain, until a
//! higher token comes or its drain time is over. The owner checks its token too, and a short delay
//! must not make a turn lose half of its writes.
//!
//! After a planned change of the owner, an instance gets a token of the new epoch
//! ([`ActivationFence::retoken`]), even in the middle of a turn. Until then its writes still get
//! the old token. No owner accepts that one, so the writer tries again with the new one.
//!
//! Invariants:
//!
//! - No request reaches the app under a token below the partition's epoch floor or the cluster's
//!   recovery generation.
//! - While the fence remembers an actor, it accepts no token below the highest that it has seen for
//!   it.
//! - The fence asks for a `DELETE` only for an instance that this app was given, because some apps
//!   crash on any other. It does not ask while a turn is in the app: the handler could create the
//!   instance after the `DELETE`.
//! - Write numbers rise and are never used twice.
//! - An instance has one removal at a time.
//!
//! The fence also says when the state that came with a turn may answer a read (`carried`).
//!
//! The fence does not remember the tokens of instances that their owner has closed. No dispatch
//! with such a token comes later: the owner closes after its turns have ended, and the host refuses
//! the frames of older sessions (`session`).

mod carried;
mod instance;
pub mod lease_wait;
mod session;
mod verdict;

#[cfg(test)]
mod carried_test;
#[cfg(test)]
mod model_test;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use callboard_types::{ActorKey, AncestorEpoch, Epoch, FencingToken, PartitionId, WriteNumber};
use smallvec::SmallVec;

pub use self::carried::{CarriedRead, WriteAnswer};
use self::instance::{HostedInstance, InstanceState, TurnInFlight};
use self::lease_wait::OwnershipChange;
pub use self::session::{
    ADOPTED_WITHIN, DispatchPermit, ExpiredHosts, HostLeases, OwnerLeases, SessionConfig, SessionId,
};
pub use self::verdict::{
    CloseVerdict, DeleteAnswer, DispatchHeader, DispatchVerdict, FenceLimits, InstanceRemoval,
    RemovalId, RemovalProgress, SealReport, SealedActivation, SealedTurn, TokenRenewal, TurnPass,
    WriteToken,
};
use crate::table::ActorTable;

/// The lowest recovery generation and epoch whose tokens are valid in a partition.
type TokenFloor = (u64, Epoch);

/// The instances of one app.
#[derive(Debug)]
pub struct ActivationFence {
    limits: FenceLimits,
    instances: ActorTable<HostedInstance>,
    /// Sealed instances without a removal under way.
    doubtful: BTreeSet<usize>,
    floors: BTreeMap<PartitionId, TokenFloor>,
    /// The partitions whose latest change of the owner was planned.
    handed_over: BTreeSet<PartitionId>,
    /// The highest token whose activation an owner has ended, by partition.
    closed: BTreeMap<PartitionId, FencingToken>,
    /// The highest recovery generation seen anywhere.
    recovery_generation: u64,
    /// Turns in flight, without those that were cut off.
    running: usize,
    /// The last serial number of a pass or a removal.
    serial: u64,
    /// The last write number. All instances share the count, so that a token that is opened twice
    /// has no number twice.
    last_write: u64,
}

impl ActivationFence {
    /// A fence that knows no instance and no epoch. After a restart, [`list`](Self::list) adds the
    /// instances that the app may still have.
    pub fn new(limits: FenceLimits) -> Self {
        Self {
            limits,
            instances: ActorTable::default(),
            doubtful: BTreeSet::new(),
            floors: BTreeMap::new(),
            handed_over: BTreeSet::new(),
            closed: BTreeMap::new(),
            recovery_generation: 0,
            running: 0,
            serial: 0,
            last_write: 0,
        }
    }

    /// Adds an actor whose instance an earlier process of this node may have left in the app.
    pub fn list(&mut self, actor: ActorKey) {
        if self.instances.find(&actor).is_none() {
            let at = self.instances.insert(HostedInstance::listed(actor));
            self.doubtful.insert(at);
        }
    }

    /// Removes a listed actor: the earlier process knew that its instance had ended.
    pub fn unlist(&mut self, actor: &ActorKey) {
        if let Some(at) = self
            .instances
            .find(actor)
            .filter(|at| self.instances[*at].highest().is_none())
        {
            self.forget(at);
        }
    }

    /// Whether a dispatch may reach the app.
    pub fn open(&mut self, actor: &ActorKey, dispatch: DispatchHeader<'_>) -> DispatchVerdict {
        let token = dispatch.token;
        if self.is_below_floor(&token) {
            return DispatchVerdict::Fenced;
        }
        self.raise_floor(token.partition, (token.recovery_generation, token.epoch));
        let Some(at) = self.instances.find(actor) else {
            return self.open_newcomer(actor, dispatch);
        };
        let instance = &mut self.instances[at];
        if instance
            .highest()
            .is_some_and(|highest| token.rank() < highest.rank())
        {
            return DispatchVerdict::Fenced;
        }
        let same = instance.token == Some(token);
        instance.saw(token);
        match instance.state {
            InstanceState::Live if same => self.dispatch(at, dispatch),
            InstanceState::Sealed | InstanceState::Removing(_)
                if same && instance.is_in(dispatch.chain) =>
            {
                self.dispatch(at, dispatch)
            }
            InstanceState::Live | InstanceState::Sealed => {
                DispatchVerdict::Seal(self.remove_sealed(at))
            }
            InstanceState::Closing(_) if same => DispatchVerdict::Sealed,
            InstanceState::Closing(removal) => {
                instance.state = InstanceState::Removing(removal);
                DispatchVerdict::Sealed
            }
            InstanceState::Removing(_) | InstanceState::CutOff => DispatchVerdict::Sealed,
            InstanceState::Vacant if dispatch.opens => {
                instance.occupy(token);
                self.dispatch_first(at, dispatch)
            }
            InstanceState::Vacant => DispatchVerdict::NotActive,
        }
    }

    /// Whether a turn that has its pass may still be sent to the app. The host asks immediately
    /// before it writes the first byte: since the pass was given, the instance may have been
    /// sealed, or the app restarted.
    pub fn may_send(&mut self, actor: &ActorKey, pass: TurnPass) -> bool {
        let Some(at) = self.instances.find(actor) else {
            return false;
        };
        let instance = &mut self.instances[at];
        let Some(which) = instance
            .in_flight
            .iter()
            .position(|flight| flight.serial == pass.serial)
        else {
            return false;
        };
        let chain = instance.in_flight[which].chain.as_ref();
        let may = instance.state == InstanceState::Live
            || (instance.keeps_running() && instance.is_in(chain));
        instance.in_flight[which].sent |= may;
        may
    }

    /// A dispatched turn has ended: the app's answer is complete, or its process is gone.
    pub fn ended(&mut self, actor: &ActorKey, pass: TurnPass) -> RemovalProgress {
        let Some(at) = self.complete_flight(actor, pass) else {
            return RemovalProgress::Gone;
        };
        self.instances[at].given = true;
        self.left_in_flight(at)
    }

    /// A turn that had its pass certainly did not reach the app. If no other turn has reached it,
    /// there is no instance: the fence forgets it, and a removal that waits has nothing to do.
    pub fn not_dispatched(&mut self, actor: &ActorKey, pass: TurnPass) -> RemovalProgress {
        let Some(at) = self.complete_flight(actor, pass) else {
            return RemovalProgress::Gone;
        };
        self.left_in_flight(at)
    }

    /// The drain time of the instance's turns is over. The host stops waiting for them, and refuses
    /// their writes. But the app gets no other instance of the actor before the last of them has
    /// ended and `DELETE` is answered.
    pub fn cut_off(&mut self, actor: &ActorKey) {
        let Some(at) = self.instances.find(actor) else {
            return;
        };
        let lives_on =
            self.instances[at].state == InstanceState::Live && self.counting_token(at).is_some();
        let instance = &mut self.instances[at];
        if lives_on || instance.in_flight.is_empty() {
            return;
        }
        self.running -= instance.running().count();
        // A turn that has not reached the app is not sent any more.
        instance.in_flight.retain(|flight| flight.sent);
        instance
            .in_flight
            .iter_mut()
            .for_each(|flight| flight.cut = true);
        if !instance.in_flight.is_empty() {
            instance.state = InstanceState::CutOff;
            self.doubtful.remove(&at);
        }
        self.left_in_flight(at);
    }

    /// Whether the removal still has a `DELETE` to send.
    pub fn still_removing(&self, actor: &ActorKey, removal: RemovalId) -> bool {
        self.instances
            .find(actor)
            .is_some_and(|at| self.instances[at].state.removal() == Some(removal))
    }

    /// A removal is over. Without an answer the instance stays sealed, and the next dispatch tries
    /// to remove it again.
    pub fn removed(&mut self, actor: &ActorKey, removal: RemovalId, answer: DeleteAnswer) {
        let Some(at) = self.instances.find(actor) else {
            return;
        };
        if self.instances[at].state.removal() != Some(removal) {
            return;
        }
        match answer {
            DeleteAnswer::Answered => self.remove_at_once(at),
            DeleteAnswer::NoAnswer => self.leave_sealed(at),
        }
    }

    /// The owner ends an activation.
    pub fn close(&mut self, actor: &ActorKey, token: FencingToken) -> CloseVerdict {
        if self.is_below_floor(&token) {
            return CloseVerdict::Fenced;
        }
        self.note_closed(token);
        let Some(at) = self.instances.find(actor) else {
            return CloseVerdict::NotActive;
        };
        let instance = &mut self.instances[at];
        if instance
            .highest()
            .is_some_and(|highest| token.rank() < highest.rank())
        {
            return CloseVerdict::Fenced;
        }
        let same = instance.token == Some(token);
        match instance.state {
            InstanceState::Live if same => {
                let removal = self.removal_of(at);
                self.instances[at].state = InstanceState::Closing(removal.id);
                CloseVerdict::Delete(removal)
            }
            InstanceState::Sealed if same => CloseVerdict::Delete(self.remove_sealed(at)),
            // The owner's activation was never opened here, and the owner may not end an older
            // instance.
            InstanceState::Live
            | InstanceState::Sealed
            | InstanceState::CutOff
            | InstanceState::Vacant => CloseVerdict::NotActive,
            InstanceState::Closing(_) | InstanceState::Removing(_) => CloseVerdict::Sealed,
        }
    }

    /// Token and number for the next write of the actor's instance. The writes of one actor must be
    /// proposed one after the other in the order of their numbers: the partition refuses an older
    /// number after a newer one.
    pub fn token_for_write(&mut self, actor: &ActorKey) -> WriteToken {
        let Some(at) = self.instances.find(actor) else {
            return WriteToken::Missing;
        };
        let instance = &self.instances[at];
        let in_turn = instance.keeps_running() && instance.running().any(|flight| flight.sent);
        let may_write = in_turn
            || matches!(
                instance.state,
                InstanceState::Live | InstanceState::Closing(_)
            );
        match instance
            .token
            .filter(|token| may_write && !self.is_superseded(token))
        {
            Some(token) => {
                self.begin_write(at);
                self.last_write += 1;
                WriteToken::Token(token, WriteNumber(self.last_write))
            }
            None if self.instances[at].state == InstanceState::Vacant => WriteToken::Missing,
            None => WriteToken::Sealed,
        }
    }

    /// Raises the partition's epoch: from here on the fence refuses tokens of older epochs. Returns
    /// their instances and turns that the app still has.
    pub fn seal(&mut self, partition: PartitionId, generation: u64, epoch: Epoch) -> SealReport {
        self.raise_floor(partition, (generation, epoch));
        self.report(|token| token.partition == partition && self.is_below_floor(token))
    }

    /// The instances with such a token that the app still has, and their turns.
    fn report(&self, is_older: impl Fn(&FencingToken) -> bool) -> SealReport {
        let mut report = SealReport::default();
        for (_, instance) in self.instances.iter() {
            let Some(token) = instance.token.filter(&is_older) else {
                continue;
            };
            if matches!(
                instance.state,
                InstanceState::CutOff | InstanceState::Vacant
            ) {
                continue;
            }
            let actor = &instance.actor;
            report.activations.push(SealedActivation {
                actor: actor.clone(),
                token,
                idle_deadline: instance.idle_deadline,
            });
            report
                .running
                .extend(instance.running().map(|flight| SealedTurn {
                    actor: actor.clone(),
                    chain: flight.chain.clone(),
                }));
        }
        report
    }

    /// [`seal`](Self::seal) by a new owner. After an unplanned change, instances of older epochs
    /// are in doubt; after a planned one, the new owner says which of them live on.
    pub fn succeed(
        &mut self,
        partition: PartitionId,
        generation: u64,
        epoch: Epoch,
        change: OwnershipChange,
    ) -> SealReport {
        self.note_change(partition, (generation, epoch), change);
        if !self.floors.contains_key(&partition) {
            // No token of this partition was ever seen, so there is no need to look at a million
            // instances.
            self.raise_floor(partition, (generation, epoch));
            return SealReport::default();
        }
        let mut report = self.seal(partition, generation, epoch);
        if change == OwnershipChange::Unplanned {
            self.supersede(partition);
            report.activations.clear();
        }
        report
    }

    /// [`succeed`](Self::succeed) for the partitions from which the owner's has split off: its
    /// actors may still have their tokens. The report also has actors of the other halves, which
    /// the owner leaves out.
    pub fn succeed_ancestors(
        &mut self,
        ancestors: &[AncestorEpoch],
        change: OwnershipChange,
    ) -> SealReport {
        let has_seen_any = ancestors
            .iter()
            .any(|ancestor| self.floors.contains_key(&ancestor.partition));
        for ancestor in ancestors {
            let floor = (ancestor.recovery_generation, ancestor.epoch.next());
            self.note_change(ancestor.partition, floor, change);
            self.raise_floor(ancestor.partition, floor);
        }
        if !has_seen_any {
            return SealReport::default();
        }
        let is_inherited =
            |token: &FencingToken| ancestors.iter().any(|ancestor| ancestor.has_issued(token));
        let mut report = self.report(is_inherited);
        if change == OwnershipChange::Unplanned {
            self.mark_doubtful(|instance| instance.token.as_ref().is_some_and(is_inherited));
            report.activations.clear();
        }
        report
    }

    /// Remembers whether the partition's latest change of the owner was planned. A late seal of an
    /// older epoch does not count.
    fn note_change(&mut self, partition: PartitionId, floor: TokenFloor, change: OwnershipChange) {
        if self
            .floors
            .get(&partition)
            .is_some_and(|known| floor < *known)
        {
            return;
        }
        match change {
            OwnershipChange::Planned => self.handed_over.insert(partition),
            OwnershipChange::Unplanned => self.handed_over.remove(&partition),
        };
    }

    /// Seals instances of older epochs that the partition's next owner has not taken over. Returns
    /// how many.
    pub fn supersede(&mut self, partition: PartitionId) -> usize {
        let floor = self.floors.get(&partition).copied();
        self.mark_doubtful(|instance| {
            instance.token.is_some_and(|token| {
                token.partition == partition
                    && floor.is_some_and(|floor| (token.recovery_generation, token.epoch) < floor)
            })
        })
    }

    /// Seals all instances, because the node or the app stops. Returns how many.
    pub fn seal_all(&mut self) -> usize {
        self.mark_doubtful(|_| true)
    }

    /// Seals the instances of a type, because the app does not host it any more, or serves it on
    /// another event stream. The app's process may still run. Returns how many.
    pub fn withdraw(&mut self, actor_type: &str) -> usize {
        self.mark_doubtful(|instance| *instance.actor.actor_type == *actor_type)
    }

    /// Seals the instances whose last dispatch came in a session that has lapsed, for one partition
    /// or (`None`) for all. Returns how many.
    pub fn mark_lapsed(&mut self, session: SessionId, partition: Option<PartitionId>) -> usize {
        self.mark_doubtful(|instance| {
            instance.session == Some(session)
                && partition.is_none_or(|partition| {
                    instance.highest().is_some_and(|t| t.partition == partition)
                })
        })
    }

    /// Whether the host needs the leases of this session: the app may have an instance whose last
    /// dispatch came in it.
    ///
    /// While a turn of an ended epoch runs, the host needs all leases. After a planned move, the
    /// next owner asks only hosts with a lease for their running turns.
    pub fn needs_leases(&self, session: SessionId) -> bool {
        self.instances.iter().any(|(_, instance)| {
            let is_outdated = || {
                instance
                    .token
                    .is_some_and(|token| self.is_below_floor(&token))
            };
            (instance.session == Some(session) && instance.state != InstanceState::Vacant)
                || (instance.running().next().is_some() && is_outdated())
        })
    }

    /// After a planned change of owner, gives an instance a token of the next epoch. Returns false
    /// if it cannot live on: the owner must then open another activation.
    ///
    /// An instance in a turn may be in doubt, and stays so. Only that turn gains by the token: it
    /// may go on writing.
    pub fn retoken(
        &mut self,
        actor: &ActorKey,
        renewal: TokenRenewal,
        session: Option<SessionId>,
    ) -> bool {
        let TokenRenewal {
            from,
            to,
            is_in_turn,
        } = renewal;
        if self.is_below_floor(&to) || to.rank() <= from.rank() {
            return false;
        }
        let Some(at) = self.instances.find(actor) else {
            return false;
        };
        let instance = &mut self.instances[at];
        if instance.token != Some(from) {
            return false;
        }

        if is_in_turn && instance.state != InstanceState::CutOff && !instance.is_waited_for() {
            instance.token = Some(to);
        } else if instance.state == InstanceState::Live && instance.in_flight.is_empty() {
            instance.occupy(to);
        } else {
            return false;
        }
        instance.session = session;
        self.raise_floor(to.partition, (to.recovery_generation, to.epoch));
        true
    }

    /// Begins to remove a sealed instance although no dispatch waits for it. `None`: there is none,
    /// or its removal is under way.
    pub fn begin_removal(&mut self, actor: &ActorKey) -> Option<InstanceRemoval> {
        let at = self.instances.find(actor)?;
        if self.instances[at].state != InstanceState::Sealed {
            return None;
        }
        Some(self.remove_sealed(at))
    }

    /// The app's process is provably gone, and its instances with it: the fence forgets them all
    /// without `DELETE`. Returns how many. A failed health check or a reset connection is no proof.
    pub fn app_gone(&mut self) -> usize {
        let gone = self.instances.len();
        self.running = 0;
        self.instances.clear();
        self.doubtful.clear();
        gone
    }

    /// The app takes no further requests, and ends when it has answered the running ones. The fence
    /// forgets instances without a turn. It seals the others: their turns may still write. Returns
    /// how many it has forgotten.
    pub fn app_closes(&mut self) -> usize {
        let is_at_rest = |state, turns: usize| state != InstanceState::Vacant && turns == 0;
        let at_rest = self
            .instances
            .iter()
            .filter(|(_, one)| is_at_rest(one.state, one.in_flight.len()));
        let at_rest: Vec<usize> = at_rest.map(|(at, _)| at).collect();
        at_rest.iter().for_each(|at| self.remove_at_once(*at));
        self.seal_all();
        at_rest.len()
    }

    /// The token of the instance, if the instance is not in doubt.
    pub fn current_token(&self, actor: &ActorKey) -> Option<FencingToken> {
        self.instances
            .find(actor)
            .and_then(|at| self.counting_token(at))
    }

    /// At most `max` actors whose instance is sealed and whose removal has not begun. `can_end`:
    /// whether the app can be asked to delete the actor.
    pub fn must_delete(&self, max: usize, can_end: impl Fn(&ActorKey) -> bool) -> Vec<ActorKey> {
        let doubtful = self.doubtful.iter().map(|&at| &self.instances[at].actor);
        doubtful
            .filter(|actor| can_end(actor))
            .take(max)
            .cloned()
            .collect()
    }

    /// The number of the actor's instance. Each instance gets another number, even under the same
    /// token. `None`: there is no instance.
    pub fn life(&self, actor: &ActorKey) -> Option<u64> {
        let instance = &self.instances[self.instances.find(actor)?];
        (instance.state != InstanceState::Vacant).then_some(instance.life)
    }

    /// Whether the app may have an instance of the actor. An instance that was cut off does not
    /// count.
    pub fn has_instance(&self, actor: &ActorKey) -> bool {
        self.instances.find(actor).is_some_and(|at| {
            !matches!(
                self.instances[at].state,
                InstanceState::CutOff | InstanceState::Vacant
            )
        })
    }

    /// How many turns of the actor's instance a removal has to wait for.
    pub fn in_flight(&self, actor: &ActorKey) -> usize {
        self.instances
            .find(actor)
            .map_or(0, |at| self.instances[at].running().count())
    }

    /// Whether the app runs a turn of the actor, even one that was cut off, or its deactivation.
    pub fn has_turn(&self, actor: &ActorKey) -> bool {
        let is_removed = |at| self.instances[at].state.removal().is_some();
        self.is_in_turn(actor) || self.instances.find(actor).is_some_and(is_removed)
    }

    /// Whether the app runs a turn of the actor, even one that was cut off. A deactivation does not
    /// count.
    pub fn is_in_turn(&self, actor: &ActorKey) -> bool {
        self.instances
            .find(actor)
            .is_some_and(|at| !self.instances[at].in_flight.is_empty())
    }

    /// Whether the app runs a turn of the actor that may not write any more.
    pub fn is_cut_off(&self, actor: &ActorKey) -> bool {
        self.instances.find(actor).is_some_and(|at| {
            let instance = &self.instances[at];
            let is_superseded = instance
                .token
                .is_some_and(|token| self.is_superseded(&token));
            is_superseded || instance.is_waited_for() || instance.state == InstanceState::CutOff
        })
    }

    /// Whether all turns have ended or were cut off.
    pub fn is_quiet(&self) -> bool {
        self.running == 0
    }

    /// How many valid instances of each type the app has.
    pub fn live(&self) -> BTreeMap<Arc<str>, usize> {
        let mut counts = BTreeMap::new();
        let live = self
            .instances
            .iter()
            .filter(|(at, _)| self.counting_token(*at).is_some());
        for (_, instance) in live {
            *counts.entry(instance.actor.actor_type.clone()).or_default() += 1;
        }
        counts
    }

    /// Whether the app has nearly as many instances as it may have.
    pub fn is_crowded(&self) -> bool {
        self.instances.is_crowded(self.limits.activations)
    }

    /// The actors that the app may have instances of.
    pub fn opened(&self) -> impl Iterator<Item = &ActorKey> {
        self.opened_in(0..self.slots())
    }

    /// Those of [`opened`](Self::opened) in some slots. An instance keeps its slot until the fence
    /// forgets it.
    pub fn opened_in(&self, slots: Range<usize>) -> impl Iterator<Item = &ActorKey> {
        let instances = slots.filter_map(|at| self.instances.get(at));
        instances
            .filter(|instance| instance.state != InstanceState::Vacant)
            .map(|instance| &instance.actor)
    }

    /// All slot numbers are below this one.
    pub fn slots(&self) -> usize {
        self.instances.end()
    }

    /// How many instances the fence remembers.
    pub fn len(&self) -> usize {
        self.instances.len()
    }

    /// Whether the fence remembers no instance, not even a vacant one.
    pub fn is_empty(&self) -> bool {
        self.instances.len() == 0
    }

    /// The token of an instance whose calls are valid.
    fn counting_token(&self, at: usize) -> Option<FencingToken> {
        let instance = &self.instances[at];
        match instance.state {
            InstanceState::Live | InstanceState::Closing(_) => {
                instance.token.filter(|token| !self.is_below_floor(token))
            }
            InstanceState::Sealed
            | InstanceState::Removing(_)
            | InstanceState::CutOff
            | InstanceState::Vacant => None,
        }
    }

    /// Whether the token's epoch has ended, and no new token can follow it.
    fn is_superseded(&self, token: &FencingToken) -> bool {
        let may_be_renewed = token.recovery_generation == self.recovery_generation
            && self.handed_over.contains(&token.partition);
        self.is_below_floor(token) && !may_be_renewed
    }

    fn is_below_floor(&self, token: &FencingToken) -> bool {
        token.recovery_generation < self.recovery_generation
            || self
                .floors
                .get(&token.partition)
                .is_some_and(|&floor| (token.recovery_generation, token.epoch) < floor)
    }

    fn open_newcomer(&mut self, actor: &ActorKey, dispatch: DispatchHeader<'_>) -> DispatchVerdict {
        if !dispatch.opens {
            return DispatchVerdict::NotActive;
        }
        if self.instances.len() >= self.limits.activations {
            return DispatchVerdict::Full;
        }
        let at = self
            .instances
            .insert(HostedInstance::live(actor.clone(), dispatch.token));
        self.dispatch_first(at, dispatch)
    }

    fn dispatch_first(&mut self, at: usize, dispatch: DispatchHeader<'_>) -> DispatchVerdict {
        self.serial += 1;
        self.instances[at].life = self.serial;
        DispatchVerdict::Go {
            pass: self.pass(at, dispatch),
            record: true,
        }
    }

    fn dispatch(&mut self, at: usize, dispatch: DispatchHeader<'_>) -> DispatchVerdict {
        DispatchVerdict::Go {
            pass: self.pass(at, dispatch),
            record: false,
        }
    }

    fn pass(&mut self, at: usize, dispatch: DispatchHeader<'_>) -> TurnPass {
        self.serial += 1;
        self.running += 1;
        let instance = &mut self.instances[at];
        instance.session = dispatch.session;
        instance.idle_deadline = dispatch.idle_deadline;
        instance.in_flight.push(TurnInFlight {
            serial: self.serial,
            chain: dispatch.chain.cloned(),
            sent: false,
            cut: false,
            rows: instance.writes.begin_turn(),
            has_read: false,
        });
        TurnPass {
            serial: self.serial,
        }
    }

    /// What still runs after a turn has ended.
    fn left_in_flight(&mut self, at: usize) -> RemovalProgress {
        let instance = &self.instances[at];
        match (instance.running().count(), instance.in_flight.is_empty()) {
            (0, true) if !instance.given => {
                self.remove_at_once(at);
                RemovalProgress::Gone
            }
            (0, true) if instance.state == InstanceState::CutOff => {
                self.leave_sealed(at);
                RemovalProgress::Gone
            }
            (0, _) => RemovalProgress::Quiet,
            (running, _) => RemovalProgress::Running(running),
        }
    }

    /// Takes a turn out of its instance's list.
    fn complete_flight(&mut self, actor: &ActorKey, pass: TurnPass) -> Option<usize> {
        let at = self.instances.find(actor)?;
        let flights = &mut self.instances[at].in_flight;
        let flight = flights
            .iter()
            .position(|flight| flight.serial == pass.serial)?;
        self.running -= usize::from(!flights.remove(flight).cut);
        if flights.is_empty() {
            // An instance at rest needs no memory for turns.
            *flights = Vec::new();
        }
        Some(at)
    }

    fn removal_of(&mut self, at: usize) -> InstanceRemoval {
        self.serial += 1;
        let instance = &self.instances[at];
        let id = RemovalId {
            serial: self.serial,
        };
        InstanceRemoval {
            id,
            previous: instance.token,
            in_flight: instance.running().count(),
        }
    }

    fn remove_sealed(&mut self, at: usize) -> InstanceRemoval {
        let removal = self.removal_of(at);
        self.doubtful.remove(&at);
        self.instances[at].state = InstanceState::Removing(removal.id);
        removal
    }

    /// Seals the instance. Its removal has not begun, or has failed.
    fn leave_sealed(&mut self, at: usize) {
        self.instances[at].state = InstanceState::Sealed;
        self.doubtful.insert(at);
    }

    /// The instance is not in the app. If a dispatch with a higher token waits, the fence keeps the
    /// entry, so that it can refuse lower tokens.
    fn remove_at_once(&mut self, at: usize) {
        if self.instances[at].is_waited_for() {
            self.running -= self.instances[at].running().count();
            self.instances[at].leave_flight();
        } else {
            self.forget(at);
        }
    }

    fn forget(&mut self, at: usize) {
        self.running -= self.instances.remove(at).running().count();
        self.doubtful.remove(&at);
    }

    /// Seals the instances that `selects` accepts, and forgets the vacant entries among them.
    fn mark_doubtful(&mut self, selects: impl Fn(&HostedInstance) -> bool) -> usize {
        let selected: SmallVec<[usize; 16]> = self
            .instances
            .iter()
            .filter(|(_, instance)| selects(instance))
            .map(|(at, _)| at)
            .collect();
        let mut sealed = 0;
        for at in selected {
            match self.instances[at].state {
                InstanceState::Live => {
                    self.leave_sealed(at);
                    sealed += 1;
                }
                InstanceState::Closing(removal) => {
                    self.instances[at].state = InstanceState::Removing(removal);
                    sealed += 1;
                }
                InstanceState::Sealed | InstanceState::Removing(_) | InstanceState::CutOff => {}
                InstanceState::Vacant => self.forget(at),
            }
        }
        sealed
    }

    fn raise_floor(&mut self, partition: PartitionId, floor: TokenFloor) {
        self.recovery_generation = self.recovery_generation.max(floor.0);
        let known = self.floors.entry(partition).or_insert(floor);
        *known = floor.max(*known);
    }
}
