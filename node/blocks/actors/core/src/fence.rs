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
//! higher token, a lapsed session, a superseded epoch or a failed `DELETE`, or if an earlier
//! process of this node opened it. Only a successful `DELETE` ends the doubt, or proof that the
//! app's process is gone ([`ActivationFence::on_app_gone`]).
//!
//! A turn that began before the doubt may still write and make calls of its own reentrancy chain,
//! until a higher token comes or its drain time is over. The owner checks its token too, and a
//! short delay must not make a turn lose half of its writes.
//!
//! After a planned change of the owner, an instance gets a token of the new epoch
//! ([`ActivationFence::renew_token`]), even in the middle of a turn. Until then its writes still
//! get the old token. No owner accepts that one, so the writer tries again with the new one.
//!
//! Invariants:
//!
//! - No request reaches the app under a token below the partition's epoch floor or the cluster's
//!   recovery generation.
//! - While the fence remembers an actor, it accepts no token below the highest that it has seen for
//!   it.
//! - The fence requests a `DELETE` only for an instance that this app was given, because some apps
//!   crash on any other. It does not ask while a turn is in the app: the handler could create the
//!   instance after the `DELETE`.
//! - Write numbers rise and are never used twice.
//! - An instance has one removal at a time.
//!
//! The fence also decides when the state that came with a turn may serve a read (`carried`).
//!
//! The fence does not remember the tokens of instances that their owner has closed. No dispatch
//! with such a token comes later: the owner closes after its turns have ended, and the host refuses
//! the frames of older sessions (`session`). A *session* is the exchange of pings by which an owner
//! grants leases to a host.
//!
//! `instance` has the entry of one actor, `verdict` the inputs and results of the fence, and
//! `lease_wait` what a new owner waits for.

mod carried;
mod instance;
pub mod lease_wait;
mod session;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use callboard_types::{ActorKey, AncestorEpoch, Epoch, FencingToken, PartitionId, WriteNumber};
use smallvec::SmallVec;

pub use self::carried::{CarriedRead, WriteResponse};
use self::instance::{HostedInstance, InstanceState, TurnInFlight};
use self::lease_wait::OwnershipChange;
pub use self::session::{
    ADOPTION_TIMEOUT, DispatchPermit, ExpiredHosts, HostLeases, OwnerLeases, SessionConfig,
    SessionId,
};
pub use self::verdict::{
    CloseVerdict, DeleteResponse, DispatchHeader, DispatchVerdict, FenceLimits, InstanceRemoval,
    RemovalId, RemovalProgress, SealReport, SealedActivation, SealedTurn, TokenRenewal, TurnPass,
    WriteToken,
};
use crate::table::ActorTable;

/// The lowest recovery generation and epoch whose tokens are valid in a partition.
type TokenFloor = (u64, Epoch);

/// Tracks the actor instances in one app, and checks each dispatch and write against their fencing
/// tokens.
#[derive(Debug, Clone)]
pub struct ActivationFence {
    limits: FenceLimits,
    instances: ActorTable<HostedInstance>,
    /// The slots of sealed instances whose removal has not begun.
    doubtful: BTreeSet<usize>,
    floors: BTreeMap<PartitionId, TokenFloor>,
    /// The partitions whose latest change of the owner was planned.
    handed_over: BTreeSet<PartitionId>,
    /// The highest token whose activation an owner has ended, by partition.
    closed: BTreeMap<PartitionId, FencingToken>,
    /// The highest recovery generation seen anywhere.
    recovery_generation: u64,
    /// The number of turns in flight, without those that were cut off.
    running: usize,
    /// The last serial number of a pass or a removal.
    serial: u64,
    /// The last write number. All instances share the count, so that a token that is opened twice
    /// never reuses a number.
    last_write: u64,
}

impl ActivationFence {
    /// Creates a fence that knows no instance and no epoch. After a restart,
    /// [`add_leftover`](Self::add_leftover) adds the instances that the app may still have.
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
    pub fn add_leftover(&mut self, actor: ActorKey) {
        if self.instances.find(&actor).is_none() {
            let slot = self.instances.insert(HostedInstance::leftover(actor));
            self.doubtful.insert(slot);
        }
    }

    /// Removes a leftover actor whose instance the earlier process knew to have ended.
    pub fn remove_leftover(&mut self, actor: &ActorKey) {
        if let Some(slot) = self
            .instances
            .find(actor)
            .filter(|slot| self.instances[*slot].highest_token().is_none())
        {
            self.forget(slot);
        }
    }

    /// Decides whether a dispatch may reach the app, following the table in the module docs.
    pub fn open(&mut self, actor: &ActorKey, dispatch: DispatchHeader<'_>) -> DispatchVerdict {
        let token = dispatch.token;
        if self.is_below_floor(&token) {
            return DispatchVerdict::Fenced;
        }
        self.raise_floor(token.partition, (token.recovery_generation, token.epoch));

        let Some(slot) = self.instances.find(actor) else {
            return self.open_new_instance(actor, dispatch);
        };
        let instance = &mut self.instances[slot];
        if instance
            .highest_token()
            .is_some_and(|highest| token.rank() < highest.rank())
        {
            return DispatchVerdict::Fenced;
        }

        let is_same_token = instance.token == Some(token);
        instance.observe_token(token);
        match instance.state {
            InstanceState::Live if is_same_token => self.dispatch(slot, dispatch),
            InstanceState::Sealed | InstanceState::Removing(_)
                if is_same_token && instance.runs_chain(dispatch.chain) =>
            {
                self.dispatch(slot, dispatch)
            }
            InstanceState::Live | InstanceState::Sealed => {
                DispatchVerdict::Seal(self.remove_sealed(slot))
            }
            InstanceState::Closing(_) if is_same_token => DispatchVerdict::Sealed,
            InstanceState::Closing(removal) => {
                instance.state = InstanceState::Removing(removal);
                DispatchVerdict::Sealed
            }
            InstanceState::Removing(_) | InstanceState::CutOff => DispatchVerdict::Sealed,
            InstanceState::Vacant if dispatch.opens => {
                instance.occupy(token);
                self.dispatch_first(slot, dispatch)
            }
            InstanceState::Vacant => DispatchVerdict::NotActive,
        }
    }

    /// Whether a turn that has its pass may still be sent to the app. The host checks this
    /// immediately before it writes the first byte: since the pass was given, the instance may have
    /// been sealed, or the app restarted.
    pub fn may_send(&mut self, actor: &ActorKey, pass: TurnPass) -> bool {
        let Some(slot) = self.instances.find(actor) else {
            return false;
        };
        let instance = &mut self.instances[slot];
        let Some(index) = instance
            .in_flight
            .iter()
            .position(|turn| turn.serial == pass.serial)
        else {
            return false;
        };

        let chain = instance.in_flight[index].chain.as_ref();
        let is_allowed = instance.state == InstanceState::Live
            || (instance.may_finish_turns() && instance.runs_chain(chain));
        instance.in_flight[index].sent |= is_allowed;
        is_allowed
    }

    /// Records the end of a dispatched turn: the app's response is complete, or its process is
    /// gone.
    pub fn end_turn(&mut self, actor: &ActorKey, pass: TurnPass) -> RemovalProgress {
        let Some(slot) = self.remove_turn(actor, pass) else {
            return RemovalProgress::Gone;
        };
        self.instances[slot].has_reached_app = true;
        self.settle_after_turn(slot)
    }

    /// Cancels a turn that had its pass but certainly did not reach the app. If no other turn has
    /// reached it, there is no instance: the fence forgets it, and a removal that waits has nothing
    /// to do.
    pub fn cancel_turn(&mut self, actor: &ActorKey, pass: TurnPass) -> RemovalProgress {
        let Some(slot) = self.remove_turn(actor, pass) else {
            return RemovalProgress::Gone;
        };
        self.settle_after_turn(slot)
    }

    /// Cuts off the instance's turns, because their drain time is over.
    ///
    /// The host stops waiting for them and refuses their writes. But the app gets no other instance
    /// of the actor before the last of them has ended and the app has responded to `DELETE`.
    pub fn cut_off(&mut self, actor: &ActorKey) {
        let Some(slot) = self.instances.find(actor) else {
            return;
        };
        let is_still_valid =
            self.instances[slot].state == InstanceState::Live && self.valid_token(slot).is_some();
        let instance = &mut self.instances[slot];
        if is_still_valid || instance.in_flight.is_empty() {
            return;
        }

        self.running -= instance.running().count();
        // A turn that has not reached the app is not sent any more.
        instance.in_flight.retain(|turn| turn.sent);
        for turn in &mut instance.in_flight {
            turn.is_cut_off = true;
        }

        if !instance.in_flight.is_empty() {
            instance.state = InstanceState::CutOff;
            self.doubtful.remove(&slot);
        }
        self.settle_after_turn(slot);
    }

    /// Whether the removal still has a `DELETE` to send.
    pub fn is_removing(&self, actor: &ActorKey, removal: RemovalId) -> bool {
        self.instances
            .find(actor)
            .is_some_and(|slot| self.instances[slot].state.removal() == Some(removal))
    }

    /// Records the result of a removal. Unless the instance is gone, it stays sealed, and the next
    /// dispatch tries to remove it again.
    pub fn finish_removal(
        &mut self,
        actor: &ActorKey,
        removal: RemovalId,
        response: DeleteResponse,
    ) {
        let Some(slot) = self.instances.find(actor) else {
            return;
        };
        if self.instances[slot].state.removal() != Some(removal) {
            return;
        }

        match response {
            DeleteResponse::Received => self.drop_instance(slot),
            DeleteResponse::Refused | DeleteResponse::Missing => self.leave_sealed(slot),
        }
    }

    /// Handles the owner's request to end the activation with this token.
    pub fn close(&mut self, actor: &ActorKey, token: FencingToken) -> CloseVerdict {
        if self.is_below_floor(&token) {
            return CloseVerdict::Fenced;
        }
        self.record_closed(token);

        let Some(slot) = self.instances.find(actor) else {
            return CloseVerdict::NotActive;
        };
        let instance = &mut self.instances[slot];
        if instance
            .highest_token()
            .is_some_and(|highest| token.rank() < highest.rank())
        {
            return CloseVerdict::Fenced;
        }

        let is_same_token = instance.token == Some(token);
        match instance.state {
            InstanceState::Live if is_same_token => {
                let removal = self.new_removal(slot);
                self.instances[slot].state = InstanceState::Closing(removal.id);
                CloseVerdict::Delete(removal)
            }
            InstanceState::Sealed if is_same_token => {
                CloseVerdict::Delete(self.remove_sealed(slot))
            }
            // The owner's activation was never opened here, and the owner may not end an older
            // instance.
            InstanceState::Live
            | InstanceState::Sealed
            | InstanceState::CutOff
            | InstanceState::Vacant => CloseVerdict::NotActive,
            InstanceState::Closing(_) | InstanceState::Removing(_) => CloseVerdict::Sealed,
        }
    }

    /// Issues the token and number for the next write of the actor's instance. The writes of one
    /// actor must be proposed one after the other in the order of their numbers: the partition
    /// refuses an older number after a newer one.
    pub fn token_for_write(&mut self, actor: &ActorKey) -> WriteToken {
        let Some(slot) = self.instances.find(actor) else {
            return WriteToken::Missing;
        };

        let instance = &self.instances[slot];
        let in_turn = instance.may_finish_turns() && instance.running().any(|turn| turn.sent);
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
                self.begin_write(slot);
                self.last_write += 1;
                WriteToken::Token(token, WriteNumber(self.last_write))
            }
            None if self.instances[slot].state == InstanceState::Vacant => WriteToken::Missing,
            None => WriteToken::Sealed,
        }
    }

    /// Raises the partition's epoch: from here on the fence refuses tokens of older epochs. Returns
    /// their instances and turns that the app still has.
    pub fn seal(&mut self, partition: PartitionId, generation: u64, epoch: Epoch) -> SealReport {
        self.raise_floor(partition, (generation, epoch));
        self.report(|token| token.partition == partition && self.is_below_floor(token))
    }

    /// Lists the app's instances whose token `is_older` accepts, and their turns.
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
                .extend(instance.running().map(|turn| SealedTurn {
                    actor: actor.clone(),
                    chain: turn.chain.clone(),
                }));
        }

        report
    }

    /// [Seals](Self::seal) the partition for a new owner.
    ///
    /// After an unplanned change, instances of older epochs are in doubt. After a planned one, the
    /// new owner decides which of them survive.
    pub fn seal_for_new_owner(
        &mut self,
        partition: PartitionId,
        generation: u64,
        epoch: Epoch,
        change: OwnershipChange,
    ) -> SealReport {
        self.record_ownership_change(partition, (generation, epoch), change);
        if !self.floors.contains_key(&partition) {
            // No token of this partition was ever seen, so there is no need to scan all instances,
            // of which there may be a million.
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

    /// Applies `seal_for_new_owner` to the ancestors of a split partition, because its actors may
    /// still have their tokens. The report also has actors of the other halves, which the new owner
    /// ignores.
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
            self.record_ownership_change(ancestor.partition, floor, change);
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
    fn record_ownership_change(
        &mut self,
        partition: PartitionId,
        floor: TokenFloor,
        change: OwnershipChange,
    ) {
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
                    instance
                        .highest_token()
                        .is_some_and(|token| token.partition == partition)
                })
        })
    }

    /// Whether the host needs the leases of this session: the app may have an instance whose last
    /// dispatch came in it.
    ///
    /// While a turn of an ended epoch runs, the host needs all leases. After a planned move, the
    /// next owner queries only hosts with a lease for their running turns.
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

    /// Gives an instance a token of the next epoch after a planned change of owner.
    ///
    /// Returns `false` if the instance cannot be kept: the owner must then open another activation.
    ///
    /// An instance in a turn may be in doubt, and stays so. The token only lets that turn keep
    /// writing.
    pub fn renew_token(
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

        let Some(slot) = self.instances.find(actor) else {
            return false;
        };
        let instance = &mut self.instances[slot];
        if instance.token != Some(from) {
            return false;
        }

        if is_in_turn && instance.state != InstanceState::CutOff && !instance.has_higher_token() {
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

    /// Begins to remove a sealed instance although no dispatch waits for it. Returns `None` if
    /// there is none, or its removal has begun.
    pub fn begin_removal(&mut self, actor: &ActorKey) -> Option<InstanceRemoval> {
        let slot = self.instances.find(actor)?;
        if self.instances[slot].state != InstanceState::Sealed {
            return None;
        }
        Some(self.remove_sealed(slot))
    }

    /// Forgets all instances without `DELETE`, because the app's process is provably gone. Returns
    /// how many.
    ///
    /// A failed health check or a reset connection is not proof.
    pub fn on_app_gone(&mut self) -> usize {
        let gone = self.instances.len();
        self.running = 0;
        self.instances.clear();
        self.doubtful.clear();
        gone
    }

    /// Handles an app that accepts no further requests and exits after the running ones.
    ///
    /// Forgets the instances without a turn and returns their number. The others are sealed: their
    /// turns may still write.
    pub fn on_app_closing(&mut self) -> usize {
        let is_idle = |state, turns: usize| state != InstanceState::Vacant && turns == 0;
        let idle = self
            .instances
            .iter()
            .filter(|(_, instance)| is_idle(instance.state, instance.in_flight.len()));
        let idle: Vec<usize> = idle.map(|(slot, _)| slot).collect();
        for slot in &idle {
            self.drop_instance(*slot);
        }

        self.seal_all();
        idle.len()
    }

    /// The token of the instance, if the instance is not in doubt.
    pub fn current_token(&self, actor: &ActorKey) -> Option<FencingToken> {
        self.instances
            .find(actor)
            .and_then(|slot| self.valid_token(slot))
    }

    /// Returns up to `max` actors whose instance is sealed and whose removal has not begun.
    ///
    /// `can_delete` says whether the app can be sent a `DELETE` for the actor.
    pub fn pending_removals(
        &self,
        max: usize,
        can_delete: impl Fn(&ActorKey) -> bool,
    ) -> Vec<ActorKey> {
        let doubtful = self
            .doubtful
            .iter()
            .map(|&slot| &self.instances[slot].actor);
        doubtful
            .filter(|actor| can_delete(actor))
            .take(max)
            .cloned()
            .collect()
    }

    /// Returns the number of the actor's instance, if it has one. Each instance gets a different
    /// number, even under the same token.
    pub fn instance_number(&self, actor: &ActorKey) -> Option<u64> {
        let instance = &self.instances[self.instances.find(actor)?];
        (instance.state != InstanceState::Vacant).then_some(instance.number)
    }

    /// Whether the app may have an instance of the actor. An instance that was cut off does not
    /// count.
    pub fn has_instance(&self, actor: &ActorKey) -> bool {
        self.instances.find(actor).is_some_and(|slot| {
            !matches!(
                self.instances[slot].state,
                InstanceState::CutOff | InstanceState::Vacant
            )
        })
    }

    /// How many turns of the actor's instance a removal has to wait for.
    pub fn in_flight(&self, actor: &ActorKey) -> usize {
        self.instances
            .find(actor)
            .map_or(0, |slot| self.instances[slot].running().count())
    }

    /// Whether the app runs a turn of the actor, even one that was cut off, or its deactivation.
    pub fn is_in_turn_or_removal(&self, actor: &ActorKey) -> bool {
        let is_being_removed = |slot| self.instances[slot].state.removal().is_some();
        self.is_in_turn(actor) || self.instances.find(actor).is_some_and(is_being_removed)
    }

    /// Whether the app runs a turn of the actor, even one that was cut off. A deactivation does not
    /// count.
    pub fn is_in_turn(&self, actor: &ActorKey) -> bool {
        self.instances
            .find(actor)
            .is_some_and(|slot| !self.instances[slot].in_flight.is_empty())
    }

    /// Whether the app runs a turn of the actor that may not write any more.
    pub fn is_cut_off(&self, actor: &ActorKey) -> bool {
        self.instances.find(actor).is_some_and(|slot| {
            let instance = &self.instances[slot];
            let is_superseded = instance
                .token
                .is_some_and(|token| self.is_superseded(&token));
            is_superseded || instance.has_higher_token() || instance.state == InstanceState::CutOff
        })
    }

    /// Whether all turns have ended or were cut off.
    pub fn is_quiet(&self) -> bool {
        self.running == 0
    }

    /// Counts the app's valid instances by actor type.
    pub fn live_counts(&self) -> BTreeMap<Arc<str>, usize> {
        let mut counts = BTreeMap::new();
        let live = self
            .instances
            .iter()
            .filter(|(slot, _)| self.valid_token(*slot).is_some());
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

    /// Returns the [`opened`](Self::opened) actors in a range of slots. An instance keeps its slot
    /// until the fence forgets it.
    pub fn opened_in(&self, slots: Range<usize>) -> impl Iterator<Item = &ActorKey> {
        let instances = slots.filter_map(|slot| self.instances.get(slot));
        instances
            .filter(|instance| instance.state != InstanceState::Vacant)
            .map(|instance| &instance.actor)
    }

    /// The exclusive upper bound of the slot numbers.
    pub fn slots(&self) -> usize {
        self.instances.slot_bound()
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
    fn valid_token(&self, slot: usize) -> Option<FencingToken> {
        let instance = &self.instances[slot];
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

    fn open_new_instance(
        &mut self,
        actor: &ActorKey,
        dispatch: DispatchHeader<'_>,
    ) -> DispatchVerdict {
        if !dispatch.opens {
            return DispatchVerdict::NotActive;
        }
        if self.instances.len() >= self.limits.activations {
            return DispatchVerdict::Full;
        }

        let slot = self
            .instances
            .insert(HostedInstance::live(actor.clone(), dispatch.token));
        self.dispatch_first(slot, dispatch)
    }

    fn dispatch_first(&mut self, slot: usize, dispatch: DispatchHeader<'_>) -> DispatchVerdict {
        self.serial += 1;
        self.instances[slot].number = self.serial;
        DispatchVerdict::Go {
            pass: self.issue_pass(slot, dispatch),
            record: true,
        }
    }

    fn dispatch(&mut self, slot: usize, dispatch: DispatchHeader<'_>) -> DispatchVerdict {
        DispatchVerdict::Go {
            pass: self.issue_pass(slot, dispatch),
            record: false,
        }
    }

    /// Registers a turn as in flight and returns its pass.
    fn issue_pass(&mut self, slot: usize, dispatch: DispatchHeader<'_>) -> TurnPass {
        debug_assert_eq!(
            self.instances[slot].token,
            Some(dispatch.token),
            "a turn is dispatched only under the token of its instance"
        );

        self.serial += 1;
        self.running += 1;

        let instance = &mut self.instances[slot];
        instance.session = dispatch.session;
        instance.idle_deadline = dispatch.idle_deadline;
        instance.in_flight.push(TurnInFlight {
            serial: self.serial,
            chain: dispatch.chain.cloned(),
            sent: false,
            is_cut_off: false,
            rows: instance.writes.begin_turn(),
            has_read: false,
        });

        TurnPass {
            serial: self.serial,
            instance: instance.number,
        }
    }

    /// Returns what still runs after a turn has ended. After the last turn, drops an instance that
    /// never reached the app, and seals one that was cut off.
    fn settle_after_turn(&mut self, slot: usize) -> RemovalProgress {
        let instance = &self.instances[slot];
        match (instance.running().count(), instance.in_flight.is_empty()) {
            (0, true) if !instance.has_reached_app => {
                self.drop_instance(slot);
                RemovalProgress::Gone
            }
            (0, true) if instance.state == InstanceState::CutOff => {
                self.leave_sealed(slot);
                RemovalProgress::Gone
            }
            (0, _) => RemovalProgress::Quiet,
            (running, _) => RemovalProgress::Running(running),
        }
    }

    /// Removes a turn from its instance, and returns the instance's slot.
    fn remove_turn(&mut self, actor: &ActorKey, pass: TurnPass) -> Option<usize> {
        let slot = self.instances.find(actor)?;
        let turns = &mut self.instances[slot].in_flight;
        let index = turns.iter().position(|turn| turn.serial == pass.serial)?;

        let was_cut_off = turns.remove(index).is_cut_off;
        if !was_cut_off {
            self.running -= 1;
        }
        if turns.is_empty() {
            // An idle instance needs no memory for turns.
            *turns = Vec::new();
        }
        Some(slot)
    }

    fn new_removal(&mut self, slot: usize) -> InstanceRemoval {
        self.serial += 1;
        let instance = &self.instances[slot];
        let id = RemovalId {
            serial: self.serial,
        };
        InstanceRemoval {
            id,
            previous: instance.token,
            in_flight: instance.running().count(),
        }
    }

    /// Begins the removal of an instance that is, or hereby becomes, sealed. The caller carries it
    /// out.
    fn remove_sealed(&mut self, slot: usize) -> InstanceRemoval {
        let removal = self.new_removal(slot);
        self.doubtful.remove(&slot);
        self.instances[slot].state = InstanceState::Removing(removal.id);
        removal
    }

    /// Seals the instance. Its removal has not begun, or has failed.
    fn leave_sealed(&mut self, slot: usize) {
        self.instances[slot].state = InstanceState::Sealed;
        self.doubtful.insert(slot);
    }

    /// Drops an instance that is not in the app. If a dispatch with a higher token waits, the fence
    /// keeps the entry, so that it can refuse lower tokens.
    fn drop_instance(&mut self, slot: usize) {
        if self.instances[slot].has_higher_token() {
            self.running -= self.instances[slot].running().count();
            self.instances[slot].vacate();
        } else {
            self.forget(slot);
        }
    }

    fn forget(&mut self, slot: usize) {
        self.running -= self.instances.remove(slot).running().count();
        self.doubtful.remove(&slot);

        debug_assert!(
            !self.is_empty() || (self.running == 0 && self.doubtful.is_empty()),
            "running turns and pending removals belong to an instance"
        );
    }

    /// Seals the instances that `selects` accepts, and forgets the vacant entries among them.
    fn mark_doubtful(&mut self, selects: impl Fn(&HostedInstance) -> bool) -> usize {
        let selected: SmallVec<usize, 16> = self
            .instances
            .iter()
            .filter(|(_, instance)| selects(instance))
            .map(|(slot, _)| slot)
            .collect();

        let mut sealed = 0;
        for slot in selected {
            match self.instances[slot].state {
                InstanceState::Live => {
                    self.leave_sealed(slot);
                    sealed += 1;
                }
                InstanceState::Closing(removal) => {
                    self.instances[slot].state = InstanceState::Removing(removal);
                    sealed += 1;
                }
                InstanceState::Sealed | InstanceState::Removing(_) | InstanceState::CutOff => {}
                InstanceState::Vacant => self.forget(slot),
            }
        }
        sealed
    }

    fn raise_floor(&mut self, partition: PartitionId, floor: TokenFloor) {
        let (generation, _) = floor;
        self.recovery_generation = self.recovery_generation.max(generation);
        let known = self.floors.entry(partition).or_insert(floor);
        *known = floor.max(*known);
    }
}

#[cfg(test)]
mod carried_test;
#[cfg(test)]
mod model_test;
#[cfg(test)]
mod tests;
