//! Runs one turn of an actor. From top to bottom: the call is accepted and waits for the actor's lock,
//! gets a host, is dispatched there, and ends.
//!
//! A turn that has started continues if its caller leaves. It ends when the app has responded or is
//! gone; only then can the actor's next turn begin.
//!
//! The lease is checked three times: before the dispatch, before the first byte goes to this node's
//! app, and before the response is released. If the partition is handed over meanwhile, the next
//! owner ends the turn and makes the last check ([`TurnRunner::end_turn`]).
//!
//! A turn is *gated* if an output gate buffers its writes, so that they commit together at its
//! end (`turn_commits`). It is *cut* off when the node stops waiting for the app.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::mailbox::{CallId, RequestKind, TurnEnd, TurnRefusal, TurnStart};
use callboard_actors_core::owner::TurnEnding;
use callboard_app::Error as AppError;
use callboard_app::call::API_CALL;
use callboard_app::caller::body_origin;
use callboard_base::held::HeldMemory;
use callboard_base::problems::Problem;
use callboard_base::shares::{FairPermit, FairShares};
use callboard_base::tasks::{Tasks, pin_in_place};
use callboard_dapr::actor_config::ActorTypeConfig;
use callboard_machine::partition::CommandRejection;
use callboard_machine::partition::idempotency::KeyRefusal;
use callboard_raft::OwnerLease;
use callboard_resources::executor::CallTimeout;
use callboard_types::NodeId;

use super::context::OwnerContext;
use super::drain::OwnerDrain;
use super::host_client::HostClient;
use super::host_moves::HostMoves;
use super::scheduler::{StartedTurn, TurnScheduler};
use super::state_carrier::StateCarrier;
use super::turn_commits::{GatedTurn, TurnCommits, is_success};
use super::turn_gate::TurnGate;
use super::turn_keys;
use super::turn_record::TurnRecord;
use super::writes::{LEASE_CONFIRM_TIMEOUT, OwnerWrites};
use crate::host::TurnDispatch;
use crate::problems::TURNS_CUT;
use crate::protocol::handover::TurnOutcome;
use crate::protocol::host_error::Error as HostError;
use crate::protocol::owner_error::Error;
use crate::protocol::{ActorTurn, BoxedResponse};

/// The error message for an event to a reentrant actor type. A write does not name its turn, so a
/// gate cannot hold the writes of turns that overlap.
const REENTRANT_EVENT: &str = "a reentrant actor type cannot commit an event together with its \
     turn: switch reentrancy off, or give the subscription the metadata `transactional: false`";

/// Runs the turns of one epoch.
pub(super) struct TurnRunner {
    lease: Arc<OwnerLease>,
    pub scheduler: Arc<TurnScheduler>,
    drain: Arc<OwnerDrain>,
    moves: HostMoves,
    pub writes: Arc<OwnerWrites>,
    pub commits: Arc<TurnCommits>,
    carrier: StateCarrier,
    /// The permits for turns that wait or run, by actor type.
    permits: Arc<FairShares>,
    pub hosts: HostClient,
    pub tasks: Tasks,
}

impl TurnRunner {
    pub fn new(
        context: &OwnerContext,
        lease: OwnerLease,
        scheduler: Arc<TurnScheduler>,
        drain: Arc<OwnerDrain>,
        writes: Arc<OwnerWrites>,
        commits: TurnCommits,
    ) -> Self {
        Self {
            lease: Arc::new(lease),
            moves: HostMoves::new(context, scheduler.clone()),
            carrier: StateCarrier::new(context, scheduler.clone(), commits.reads.clone()),
            scheduler,
            drain,
            writes,
            commits: Arc::new(commits),
            permits: FairShares::new(context.limits.turns),
            hosts: context.hosts.clone(),
            tasks: context.tasks.clone(),
        }
    }

    /// Runs a turn and returns the app's response. A response with an error status is `Ok`, too.
    pub async fn run(self: &Arc<Self>, mut turn: Arc<ActorTurn>) -> Result<BoxedResponse, Error> {
        let (config, permit) = self.accept(&turn)?;
        self.writes.expect_write();

        let mut record =
            TurnRecord::begin(&mut turn, &self.scheduler.calls, self.hosts.local().stats());
        let (call, start) = record
            .wait(pin!(self.scheduler.wait_for_turn(&turn, config)))
            .await?;
        let gate = self.gate_for(&turn, config);
        let timeout = response_timeout(&turn, config);

        // The turn continues if the caller leaves.
        let mut caller = WaitingCaller {
            unfinished_turn: Some(&turn),
        };
        let work = {
            let runner = self.clone();
            let turn = turn.clone();
            let gate = gate.clone();
            pin_in_place(|| async move {
                let _permit = permit;
                let response = runner.run_turn(&turn, &record, call, start, &gate).await;
                record.end(&response);
                response
            })
        };

        tokio::select! {
            biased;
            response = self.tasks.run_to_completion("turn", work).until_stop() => {
                caller.unfinished_turn = None;
                response
            }
            () = self.drain.stopped() => Err(Error::Cut),
            Some(limit) = sleep_if_some(timeout) => {
                // The event may still commit, so this must not count as a failed attempt. Otherwise
                // the broker could park the event as failed, and a later redelivery would repeat
                // its effect.
                if turn.event.is_some() && gate.is_committing() {
                    return Err(Error::Unknown("the time-out has ended during the commit".into()));
                }
                Err(Error::App(AppError::TimedOut(CallTimeout(limit).to_string())))
            }
        }
    }

    /// Validates a turn before it enters the mailbox. Returns the configuration of the actor's
    /// type, and the call's permit.
    fn accept(&self, turn: &ActorTurn) -> Result<(ActorTypeConfig, Option<FairPermit>), Error> {
        let hosts = self.hosts.catalog();
        // The only host of a type no longer offers it while it stops, but still serves the calls
        // that its running turns need.
        let last_config = || turn.last_host.and_then(|_| hosts.last_config(&turn.actor));
        let config = hosts
            .type_config(&turn.actor)
            .or_else(last_config)
            .ok_or(Error::NoHost)?;

        if turn.key.is_some() && config.reentrancy.enabled {
            return Err(turn_keys::refusal_error(KeyRefusal::Reentrant));
        }
        if turn.event.is_some() && config.reentrancy.enabled {
            return Err(Error::App(AppError::Invalid(REENTRANT_EVENT.to_owned())));
        }

        self.moves.leave_if_withdrawn(&turn.actor);

        // A call from inside a turn needs no permit: the running turn may need this call in order
        // to end.
        if turn.chain.is_some() {
            return Ok((config, None));
        }

        let permit = self
            .permits
            .try_acquire(&turn.actor.actor_type)
            .ok_or(Error::Refused(TurnRefusal::TooManyWaiting))?;
        Ok((config, Some(permit)))
    }

    /// Decides whether the turn's writes are held until its end.
    fn gate_for(&self, turn: &ActorTurn, config: ActorTypeConfig) -> TurnGate {
        if turn.event.is_some() {
            return TurnGate::for_event();
        }
        let has_gate = config.commit_at_turn_end
            || self
                .hosts
                .catalog()
                .commits_at_turn_end_elsewhere(&turn.actor)
            || turn.needs_gate()
            || self.scheduler.gates.get(&turn.actor).is_some();
        if has_gate {
            TurnGate::for_call()
        } else {
            TurnGate::Absent
        }
    }

    /// Dispatches the turn until the app has responded or the turn has failed. Ends the turn before
    /// it returns the response, so that the caller's next call does not find the actor busy.
    async fn run_turn(
        &self,
        turn: &Arc<ActorTurn>,
        record: &TurnRecord,
        call: CallId,
        mut start: TurnStart,
        gate: &TurnGate,
    ) -> Result<BoxedResponse, Error> {
        // The hosts that have refused the actor, because their app may still have an old instance
        // or an abandoned handler of it.
        let mut avoided = Vec::new();
        // Whether a host may still refuse it only because there is another one.
        let mut has_choice = true;
        loop {
            let started = self.scheduler.guard_turn(start.turn);
            start.host = self.choose_host(turn, &start, &avoided);
            if start.host.is_none() && avoided.len() > 1 && std::mem::take(&mut has_choice) {
                avoided.clear();
                start.host = self.choose_host(turn, &start, &avoided);
            }
            if start.host.is_none() && !avoided.is_empty() {
                started.finish(TurnEnd::NotDispatched);
                return Err(Error::Quarantined);
            }

            let mut gated = None;
            if gate.is_present() {
                // The caller's timeout keeps running if the turn restarts.
                gated = Box::pin(self.commits.enter(turn, &start, record.admitted_at())).await?;
                if let Some(repeat) = gated.take_if(|gated| gated.is_repeat()) {
                    let done = Ok(BoxedResponse::default());
                    return Box::pin(self.end_turn(
                        turn,
                        started,
                        Some(repeat),
                        TurnEnd::NotDispatched,
                        done,
                    ))
                    .await;
                }
                gate.set_committing(false);
            }

            let has_other_host = has_choice && self.has_other_host(turn, &start, &avoided);
            let (response, end) = tokio::select! {
                biased;
                dispatched = self.dispatch(turn, record, &start, gated.as_deref(), has_other_host) => {
                    dispatched
                }
                () = self.scheduler.cut_activations.cancelled(start.activation) => {
                    (Err(Error::Cut), DispatchEnd::Ended(TurnEnd::Cut))
                }
            };
            if matches!(response, Err(Error::Cut)) {
                self.report_cut(turn);
            }
            if let DispatchEnd::Ended(end) = end {
                if gated.is_some() {
                    gate.set_committing(response.is_ok());
                }
                return self.end_turn(turn, started, gated, end, response).await;
            }

            // The host has refused the activation. If the epoch is over, a new activation would be
            // refused, too, once the next owner has announced itself to the host.
            if self.scheduler.is_over() {
                let response = Err(Error::NotServing(self.scheduler.partition()));
                return Box::pin(self.end_turn(
                    turn,
                    started,
                    gated,
                    TurnEnd::NotDispatched,
                    response,
                ))
                .await;
            }

            if matches!(response, Err(Error::Quarantined)) {
                avoided.extend(start.host);
            }
            if let Some(gated) = gated {
                Box::pin(gated.abandon()).await;
            }
            record.record_restart();
            start = self.scheduler.reopen(turn, call, started).await?;
        }
    }

    /// Returns the host of the turn's activation, choosing one if the activation is new.
    fn choose_host(
        &self,
        turn: &ActorTurn,
        start: &TurnStart,
        avoided: &[NodeId],
    ) -> Option<NodeId> {
        if let Some(host) = start.host {
            return Some(host);
        }

        let last_host = turn.last_host.filter(|host| !avoided.contains(host));
        let host = self
            .hosts
            .catalog()
            .choose_except(&turn.actor, avoided)
            .or(last_host)?;
        let mut table = self.scheduler.table();
        table.owner.mailboxes.assign_host(start.turn, host);
        if !avoided.is_empty() {
            table.owner.mailboxes.pin_to_host(start.turn);
        }
        Some(host)
    }

    /// Whether the turn opens an activation that another host, which has not refused it, could take.
    fn has_other_host(&self, turn: &ActorTurn, start: &TurnStart, avoided: &[NodeId]) -> bool {
        let Some(host) = start.host.filter(|_| start.opens) else {
            return false;
        };
        let tried = [avoided, &[host]].concat();
        let hosts = self.hosts.catalog();
        hosts.choose_except(&turn.actor, &tried).is_some()
    }

    /// Sends the turn's request to the host once.
    async fn dispatch(
        &self,
        turn: &ActorTurn,
        record: &TurnRecord,
        start: &TurnStart,
        gated: Option<&GatedTurn>,
        has_other_host: bool,
    ) -> (Result<BoxedResponse, Error>, DispatchEnd) {
        // This may wait for the disk, so it comes before the checks.
        let remote_host = start
            .host
            .filter(|host| !self.hosts.catalog().is_local(*host));
        let rows = match remote_host {
            Some(host) => Box::pin(self.carrier.rows_for(turn, start, host)).await,
            None => None,
        };

        let not_dispatched = DispatchEnd::Ended(TurnEnd::NotDispatched);
        // A restore may have begun while the call was waiting.
        if self.writes.restore_hold().covers(&turn.actor) {
            return (Err(CommandRejection::Restoring.into()), not_dispatched);
        }
        if turn
            .is_still_needed
            .as_ref()
            .is_some_and(|is_still_needed| !is_still_needed())
        {
            return (Err(Error::Unwanted), not_dispatched);
        }
        if let Err(lease_error) = self.lease.check() {
            return (Err(lease_error.into()), not_dispatched);
        }
        let Some(host) = start.host else {
            return (Err(Error::NoHost), not_dispatched);
        };
        let Some(token) = self.scheduler.table().owner.mailboxes.dispatch(start.turn) else {
            return (
                Err(Error::NotServing(self.scheduler.partition())),
                not_dispatched,
            );
        };

        // Pass the chain's id on even if this type is not reentrant: the chain may call an earlier
        // actor again.
        let mut call = turn
            .call
            .with_chain(start.chain.as_ref().or(turn.chain.as_ref()));
        let span = record.record_dispatch(turn, start, host, &mut call.headers);
        let dispatch = TurnDispatch {
            token,
            opens: start.opens,
            has_other_host,
            chain: start.chain.clone(),
            idle_deadline: start.idle_deadline,
            session: None,
            tick: turn.tick.clone(),
            is_gated: gated.is_some(),
            state: None,
            span,
            call,
        };

        let result = if self.hosts.catalog().is_local(host) {
            let lease = self.lease.clone();
            self.hosts
                .local()
                .dispatch(&turn.actor, dispatch, move || lease.check().is_ok())
                .await
        } else {
            let result = Box::pin(self.hosts.dispatch(host, &turn.actor, dispatch, rows)).await;
            result.map(|response| self.carrier.record_response(start, response))
        };

        if start.opens && self.scheduler.needs_eviction(&result) {
            self.scheduler.evict_idle_activations(host);
        }
        if turn.last_host == Some(host) {
            self.moves.leave_if_withdrawn(&turn.actor);
        }
        self.classify_response(turn, host, result)
    }

    /// Maps the host's response to the caller's result and to the way in which the dispatch has
    /// ended.
    fn classify_response(
        &self,
        turn: &ActorTurn,
        host: NodeId,
        response: Result<BoxedResponse, HostError>,
    ) -> (Result<BoxedResponse, Error>, DispatchEnd) {
        let not_dispatched = DispatchEnd::Ended(TurnEnd::NotDispatched);
        match response {
            Ok(response) if is_success(&response) => {
                (Ok(response), DispatchEnd::Ended(TurnEnd::Done))
            }
            Ok(response) => (Ok(response), DispatchEnd::Ended(TurnEnd::Failed)),
            Err(HostError::NotActive | HostError::Fenced) => {
                (Err(Error::Fenced), DispatchEnd::HostRefused)
            }
            Err(HostError::Quarantined) => (Err(Error::Quarantined), DispatchEnd::HostRefused),
            Err(HostError::Unwanted) => (Err(Error::Unwanted), not_dispatched),
            Err(HostError::Callback(refusal)) => (Err(Error::Callback(refusal)), not_dispatched),
            Err(HostError::Lapsed) => {
                // If the owner's own lease has lapsed, report that instead of the host's.
                let error = match self.lease.check() {
                    Ok(()) => Error::App(AppError::NotSent(HostError::Lapsed.to_string())),
                    Err(lease_error) => Error::from(lease_error),
                };
                (Err(error), not_dispatched)
            }
            Err(HostError::Full) => (Err(TurnRefusal::TooManyActivations.into()), not_dispatched),
            Err(HostError::Cut) => (Err(Error::Cut), DispatchEnd::Ended(TurnEnd::Lost)),
            Err(HostError::App(AppError::Lost(_))) if self.moves.has_stopped(host, &turn.actor) => {
                (Err(Error::Cut), DispatchEnd::Ended(TurnEnd::Lost))
            }
            Err(HostError::App(error)) => {
                let end = match &error {
                    AppError::NotInitialized
                    | AppError::Unhealthy
                    | AppError::NotSent(_)
                    | AppError::Overloaded
                    | AppError::Forbidden
                    | AppError::Invalid(_) => TurnEnd::NotDispatched,
                    AppError::Lost(_) | AppError::Unresponsive(_) | AppError::TimedOut(_) => {
                        TurnEnd::Lost
                    }
                    AppError::TooLarge { .. } => TurnEnd::Failed,
                };
                (Err(Error::App(error)), DispatchEnd::Ended(end))
            }
        }
    }

    /// Ends a turn whose request has ended, at the owner that has its lock by now. Returns the
    /// result for the caller.
    async fn end_turn(
        &self,
        turn: &ActorTurn,
        started: StartedTurn,
        mut gated: Option<Box<GatedTurn>>,
        end: TurnEnd,
        result: Result<BoxedResponse, Error>,
    ) -> Result<BoxedResponse, Error> {
        let ungated = TurnOutcome {
            has_response: result.is_ok(),
            ..TurnOutcome::without_response(end)
        };
        let (mut result, mut outcome) = match &mut gated {
            Some(gated) => gated.conclude(end, result),
            None => (result, ungated),
        };
        let has_response = outcome.has_response;

        let verdict = match started.begin_end() {
            TurnEnding::Here(pending) => {
                let finished = self.finish(started, gated, outcome).await;
                // A hand-over must wait until the firing is committed, or the next owner would
                // repeat it.
                if let Ok(response) = &mut result
                    && turn.fired_op.is_some()
                {
                    response.extensions_mut().insert(Arc::new(pending));
                }
                finished
            }
            TurnEnding::HandedOver(request) => {
                let has_succeeded = result.as_deref().is_ok_and(is_success);
                outcome.after_turn = if has_succeeded {
                    turn.fired_op.clone()
                } else {
                    None
                };
                Box::pin(request.end(outcome)).await
            }
            TurnEnding::EpochOver if end == TurnEnd::NotDispatched => {
                Err(Error::NotServing(self.scheduler.partition()))
            }
            TurnEnding::EpochOver => Err(Error::Unknown(
                "another node may own the partition by now".into(),
            )),
        };

        if has_response {
            verdict?;
        }
        result
    }

    /// Ends a turn at this owner. `Ok` means that its response may be released: only an owner may
    /// decide that, because a later owner may have run turns that this one does not know of.
    ///
    /// The caller has a [`PendingCommit`](super::scheduler::PendingCommit).
    pub async fn finish(
        &self,
        started: StartedTurn,
        gated: Option<Box<GatedTurn>>,
        outcome: TurnOutcome,
    ) -> Result<(), Error> {
        if let Some(gated) = gated {
            return Box::pin(gated.finish(started, outcome)).await;
        }

        let is_withheld = outcome.has_response
            && self
                .lease
                .wait_until_valid(LEASE_CONFIRM_TIMEOUT)
                .await
                .is_err();
        started.finish(outcome.end);
        if is_withheld {
            return Err(Error::Unknown(
                "another node may own the partition by now".into(),
            ));
        }
        if outcome.has_response && outcome.held_writes.is_some() {
            // An inherited turn whose gate had failed before the hand-over.
            return Err(Error::Unknown(
                "the commit of the actor's last turns has failed".into(),
            ));
        }
        Ok(())
    }

    /// Logs a turn that was cut off, and records a problem if it was a call. Reminders, timers and
    /// events are not recorded, because they are delivered again.
    fn report_cut(&self, turn: &ActorTurn) {
        tracing::info!(actor = %turn.actor, "a turn is cut off: it has outlasted its drain time, \
             the stop of its app or a node, or the owner that had inherited it");

        if turn.kind == RequestKind::Call && turn.event.is_none() {
            let actor_type = &*turn.actor.actor_type;
            let summary = format!(
                "turns of {actor_type} were cut off, so their calls may have taken effect only \
                 in part; the last was of {actor_type}/{}",
                turn.actor.actor_id
            );
            let advice = "unless a node has failed, let apps and nodes that stop wait longer, and check \
                          drainOngoingCallTimeout and drainRebalancedActors";
            self.tasks.problems().record(
                Problem::new(TURNS_CUT, summary, advice).with_subject(actor_type),
                1,
            );
        }
    }
}

/// A guard that exists while a caller waits. After the caller has left, the body still counts as
/// held memory until the turn ends. Otherwise callers that leave at once could use up all memory.
struct WaitingCaller<'a> {
    /// `None` once the caller has its response.
    unfinished_turn: Option<&'a ActorTurn>,
}

impl Drop for WaitingCaller<'_> {
    fn drop(&mut self) {
        if let Some(turn) = self.unfinished_turn {
            let origin = body_origin(&turn.call.headers);
            let headers = turn.call.headers.iter();
            let head_bytes: usize = headers
                .map(|(name, value)| name.as_str().len() + value.len())
                .sum();
            let chain_bytes = turn.chain.as_ref().map_or(0, |chain| chain.as_str().len());
            let bytes = head_bytes + chain_bytes + turn.call.body.len();
            let memory = HeldMemory::without_limit(origin, bytes as u64);
            let _ = turn.abandoned_body.0.set(memory);
        }
    }
}

/// Returns how long the caller waits for a turn that has begun: the shorter of its own limit and that
/// of the hosting app. The latter applies only to calls of the API.
fn response_timeout(turn: &ActorTurn, config: ActorTypeConfig) -> Option<Duration> {
    let of_host = config
        .call_timeout
        .filter(|_| turn.call.headers.contains_key(API_CALL));
    turn.response_timeout.into_iter().chain(of_host).min()
}

/// Sleeps for `timeout` and returns it. Without a timeout, returns `None` at once and creates no
/// timer.
async fn sleep_if_some(timeout: Option<Duration>) -> Option<Duration> {
    tokio::time::sleep(timeout?).await;
    timeout
}

/// How one dispatch ended.
enum DispatchEnd {
    /// The turn is over.
    Ended(TurnEnd),
    /// The host does not accept the activation, so the call needs another one.
    HostRefused,
}
