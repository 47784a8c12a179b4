//! Runs one request of a turn in the app, if the activation fence admits it. The fence keeps the
//! app from having two instances of an actor, and gives each admitted request a *pass*.
//!
//! From top to bottom: the request is checked, gets its pass once the actor's previous instance is
//! gone, goes to the app, and gives the pass back.
//!
//! An in-flight request is a value that reports its end to the fence when it is dropped. So
//! neither a panic nor a shutdown leaves an actor blocked.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use callboard_actors_core::carried_state::CarriedState;
use callboard_actors_core::fence::{
    DeleteResponse, DispatchHeader, DispatchVerdict, RemovalProgress, SessionId, TurnPass,
};
use callboard_app::Error as AppError;
use callboard_app::call::{ACTIVATION_ID, AppCall, OCCURRENCE};
use callboard_base::clock;
use callboard_base::tasks::pin_in_place;
use callboard_http::internal_headers;
use callboard_http::rare_headers::RareHeaders;
use callboard_http::trace_context::SpanContext;
use callboard_types::{ActorKey, FencingToken, ReentrancyId};
use callboard_util::Instant;
use http::Response;

use super::actor_host::{ActorHost, classify_lost_connection, report_failure};
use super::deactivation::may_have_failed_to_activate;
use super::dispatch_record::DispatchRecord;
use super::handlers::HandlerCommits;
use super::instances::HostedInstances;
use crate::counters::Callback;
use crate::protocol::host_error::Error;
use crate::protocol::{BoxedResponse, CrowdedHost, StateWasRead, TURN_WAIT, TickRef};

/// The number of actors that stay active even if memory is short.
const MIN_RESIDENT_ACTORS: usize = 1_000;

/// One request of a turn, on its way to the app.
pub(crate) struct TurnDispatch {
    pub token: FencingToken,
    /// Whether the request may create the actor's instance in the app.
    pub opens: bool,
    /// Whether the owner has another host for the instance that this request would create.
    pub has_other_host: bool,
    pub chain: Option<ReentrancyId>,
    pub idle_deadline: Instant,
    /// The session with an owner on another node; `None`: the owner is on this one.
    pub session: Option<SessionId>,
    /// The tick of a timer that asked for the turn.
    pub tick: Option<TickRef>,
    /// Whether the owner buffers the turn's writes in an output gate until the turn ends.
    pub is_gated: bool,
    /// The actor's state, which an owner on another node has sent along to save the app's reads a
    /// round trip.
    pub state: Option<Box<CarriedState>>,
    /// The span that the headers of `call` name.
    pub span: Option<SpanContext>,
    pub call: AppCall,
}

impl ActorHost {
    /// Runs one request of a turn in the app.
    ///
    /// `permitted` says whether the caller still owns the partition. It is called right before the
    /// first byte goes to the app, together with a check of the fence, because the wait for a
    /// connection may be longer than a lease.
    ///
    /// Once the request has gone to the app, it is followed to its end even if the caller leaves.
    /// Until then, no other instance of the actor is opened.
    pub(crate) async fn dispatch(
        &self,
        actor: &ActorKey,
        mut turn: TurnDispatch,
        permitted: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<BoxedResponse, Error> {
        self.check_gated(actor, &turn)?;

        // The ingress sets this header on calls that must not reach the methods that receive
        // events.
        let has_closed_header = turn
            .call
            .headers
            .remove_rare(&internal_headers::EVENT_METHODS_DENIED)
            .is_some();
        if has_closed_header
            && let Some(refusal) = Box::pin(
                self.inner
                    .instances
                    .app
                    .method_refusal(turn.call.uri.path()),
            )
            .await?
        {
            return Err(Error::Callback(refusal));
        }

        if turn.has_other_host && self.handlers().may_run_orphan(actor) {
            return Err(Error::Quarantined);
        }

        let dispatch = DispatchHeader {
            token: turn.token,
            opens: turn.opens,
            session: turn.session,
            chain: turn.chain.as_ref(),
            idle_deadline: turn.idle_deadline,
        };
        let pass = self.acquire_pass(actor, dispatch).await?;
        let is_crowded = turn.opens && self.is_crowded();
        let instances = self.inner.instances.clone();
        turn.call
            .headers
            .insert(ACTIVATION_ID, instances.activation_id(pass));
        let in_flight = InFlightTurn {
            instances,
            actor: actor.clone(),
            pass: Some(pass),
            opens: turn.opens,
            is_gated: turn.is_gated,
            has_remote_owner: turn.session.is_some(),
        };
        if let Some(state) = turn.state {
            self.table().fence.carry(actor, pass, state);
        }

        if turn
            .tick
            .as_ref()
            .is_some_and(|tick| !self.accept_tick(actor, tick))
        {
            in_flight.finish(RequestDelivery::NotSent);
            self.inner.counters.record_dropped_tick(&actor.actor_type);
            return Err(Error::Unwanted);
        }

        let callback = turn_callback(turn.tick.as_ref(), &turn.call);
        let began = clock::monotonic();
        let work = pin_in_place(|| in_flight.run(turn.call, turn.span, permitted));
        let response = self
            .inner
            .tasks
            .run_to_completion("turn-in-app", work)
            .until_stop()
            .await;

        self.inner.counters.record_turn(
            &actor.actor_type,
            clock::monotonic().saturating_since(began),
        );
        if let Some(callback) = callback {
            self.inner
                .counters
                .record_firing(callback, &actor.actor_type, &response);
            report_failure(callback.name(), actor, &response);
        }

        let mut response = response?;
        if is_crowded {
            response.extensions_mut().insert(CrowdedHost);
        }
        Ok(response)
    }

    /// Refuses a turn whose writes the owner does not buffer, if its type commits at the end of a
    /// turn.
    fn check_gated(&self, actor: &ActorKey, turn: &TurnDispatch) -> Result<(), Error> {
        if !turn.is_gated
            && self
                .type_config(&actor.actor_type)
                .is_some_and(|config| config.commit_at_turn_end)
        {
            return Err(AppError::NotSent(
                "the actor's owner has not heard of --commit-at-turn-end yet".into(),
            )
            .into());
        }
        Ok(())
    }

    /// Gets a pass from the fence, after the actor's previous instance is removed if there is one.
    async fn acquire_pass(
        &self,
        actor: &ActorKey,
        dispatch: DispatchHeader<'_>,
    ) -> Result<TurnPass, Error> {
        let mut waits_until = None;
        loop {
            if self.handlers().is_quarantined(actor) {
                return Err(Error::Quarantined);
            }

            // Created before the fence is asked, so that no removal is missed. It costs nothing
            // unless it is awaited.
            let removed = self.inner.instances.removed.notified();
            match self.inner.instances.open(actor, dispatch) {
                DispatchVerdict::Go { pass, .. } => return Ok(pass),
                DispatchVerdict::NotActive => return Err(Error::NotActive),
                DispatchVerdict::Fenced => return Err(Error::Fenced),
                DispatchVerdict::Full => return Err(Error::Full),
                DispatchVerdict::Seal(removal) => {
                    let removal = Box::pin(wait_for_previous(
                        &mut waits_until,
                        self.inner.remover.remove(actor, removal, None),
                    ));
                    match removal.await? {
                        DeleteResponse::Received => {}
                        DeleteResponse::Refused => return Err(Error::Quarantined),
                        DeleteResponse::Missing => {
                            let reason = "the actor's previous instance cannot be removed";
                            return Err(AppError::NotSent(reason.into()).into());
                        }
                    }
                }
                DispatchVerdict::Sealed => {
                    Box::pin(wait_for_previous(&mut waits_until, removed)).await?
                }
            }
        }
    }

    /// Whether the app has nearly as many actors as it may have, or the machine is short of memory.
    fn is_crowded(&self) -> bool {
        let table = self.table();
        table.fence.is_crowded()
            || (self.inner.memory.is_short() && table.fence.len() > MIN_RESIDENT_ACTORS)
    }

    /// Whether the timer of a tick still exists. The timer may be on the node that hosted the actor
    /// before, and the actor may have created it again here. In that case the newer timer wins, and
    /// an older local one is removed.
    fn accept_tick(&self, actor: &ActorKey, tick: &TickRef) -> bool {
        let timers = &self.inner.timers;
        if tick.node == self.inner.node {
            timers.is_current(actor, &tick.name, tick.instance, tick.occurrence)
        } else {
            timers.yield_to_newer(actor, &tick.name, tick.instance)
        }
    }
}

/// Waits for the end of an actor's previous instance, no longer than a call waits for its turn. The
/// first wait of a request sets `until`.
///
/// The limit breaks a deadlock that no mailbox shows: a handler of that instance, cut off by a
/// move, may itself wait for this request.
async fn wait_for_previous<T>(
    until: &mut Option<Instant>,
    ended: impl Future<Output = T>,
) -> Result<T, AppError> {
    let now = clock::monotonic();
    let remaining = until
        .get_or_insert(now.saturating_add(TURN_WAIT))
        .saturating_since(now);
    tokio::time::timeout(remaining, ended)
        .await
        .map_err(|_elapsed| {
            let reason = format!(
                "a handler of the actor's previous instance has not ended within {TURN_WAIT:?}"
            );
            AppError::NotSent(reason + ". It may wait for this call: that is a deadlock")
        })
}

/// A turn's request that the fence has admitted. It ends with [`finish`](Self::finish), or when
/// a panic or the node's shutdown drops it.
struct InFlightTurn {
    instances: Arc<HostedInstances>,
    actor: ActorKey,
    pass: Option<TurnPass>,
    opens: bool,
    is_gated: bool,
    has_remote_owner: bool,
}

impl InFlightTurn {
    /// Sends the request, and waits for the app's response.
    async fn run(
        self,
        mut call: AppCall,
        span: Option<SpanContext>,
        permitted: impl Fn() -> bool + Send + Sync,
    ) -> Result<BoxedResponse, Error> {
        let instances = &self.instances;
        let record = DispatchRecord::begin(instances.app.stats(), &self.actor, &mut call, span);

        // For a reminder, an app that has ended differs from an app that does not respond: only the
        // second uses up an attempt. The end of the app is noticed a moment after its connections
        // break, so remember how the app was before.
        let is_reminder = call.headers.has_rare(&OCCURRENCE);
        let app_before =
            is_reminder.then(|| (instances.view.borrow().clone(), instances.view.clone()));

        let fence_allows = || {
            self.pass
                .is_some_and(|pass| instances.table().fence.may_send(&self.actor, pass))
        };
        // Remember whether the request was refused because the owner lease had expired. The
        // activation is then still valid.
        let lapsed = AtomicBool::new(false);
        let may_send = || {
            let permits = permitted();
            lapsed.store(!permits, Ordering::Relaxed);
            permits && fence_allows()
        };

        let commits = if self.is_gated {
            HandlerCommits::AtTurnEnd
        } else {
            HandlerCommits::EachWrite
        };
        let handler = instances
            .handlers
            .begin(&self.actor, record.context, commits);
        let timed_result = tokio::time::timeout(
            instances.turn_limit,
            instances.app.call_gated(call.into_request(), &may_send),
        )
        .await;
        let result = timed_result.unwrap_or_else(|_elapsed| {
            Err(AppError::TimedOut(format!(
                "no answer within {} s",
                instances.turn_limit.as_secs()
            )))
        });

        if result.is_ok() && instances.table().fence.is_cut_off(&self.actor) {
            handler.end_too_late();
        } else {
            handler.end(&result);
        }
        record.end(&result);
        if self.opens && result.as_ref().is_ok_and(may_have_failed_to_activate) {
            instances.table().unconfirmed.insert(self.actor.clone());
        }
        let has_shut_down = result.is_err() && instances.table().has_shut_down();
        let delivery = RequestDelivery::from_result(&result);
        let result = result.map(|response| self.note_read(Box::new(response)));
        self.finish(delivery);

        let result = match (result, app_before) {
            (Err(AppError::Lost(_)), _) if has_shut_down => return Err(Error::Cut),
            (Err(AppError::Lost(reason)), Some((before, app))) => {
                Err(Box::pin(classify_lost_connection(reason, &before, app)).await)
            }
            (result, _) => result,
        };
        result.map_err(|error| match error {
            AppError::Forbidden if lapsed.load(Ordering::Relaxed) => Error::Lapsed,
            AppError::Forbidden => Error::NotActive,
            error @ (AppError::NotInitialized
            | AppError::Unhealthy
            | AppError::NotSent(_)
            | AppError::Overloaded
            | AppError::Lost(_)
            | AppError::Unresponsive(_)
            | AppError::TimedOut(_)
            | AppError::Invalid(_)
            | AppError::TooLarge { .. }) => Error::App(error),
        })
    }

    /// Tells an owner on another node that the app has read the state.
    fn note_read(&self, mut response: BoxedResponse) -> BoxedResponse {
        let has_read = |pass| self.instances.table().fence.has_read(&self.actor, pass);
        if self.has_remote_owner && self.pass.is_some_and(has_read) {
            response.extensions_mut().insert(StateWasRead);
        }
        response
    }

    fn finish(mut self, delivery: RequestDelivery) {
        self.release_pass(delivery);
    }

    /// Reports the end of the turn to the fence, once, and wakes the tasks that wait for it.
    fn release_pass(&mut self, delivery: RequestDelivery) {
        let Some(pass) = self.pass.take() else { return };
        let instances = &self.instances;
        let mut table = instances.table();
        let progress = match delivery {
            RequestDelivery::NotSent => table.fence.cancel_turn(&self.actor, pass),
            RequestDelivery::MaybeSent => table.fence.end_turn(&self.actor, pass),
        };

        if delivery == RequestDelivery::NotSent
            && progress == RemovalProgress::Gone
            && table.fence.instance_number(&self.actor).is_none()
        {
            table.record_removed(&self.actor);
        }
        let watched = table.take_quiet_watch(&self.actor, progress);
        drop(table);

        if progress == RemovalProgress::Gone {
            instances.removed.notify_waiters();
        }
        if watched {
            instances.quiet.notify_waiters();
        }
    }
}

impl Drop for InFlightTurn {
    fn drop(&mut self) {
        self.release_pass(RequestDelivery::MaybeSent);
    }
}

/// Whether a turn's request reached the app.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestDelivery {
    /// The request certainly did not reach the app.
    NotSent,
    MaybeSent,
}

impl RequestDelivery {
    fn from_result(result: &Result<Response<Bytes>, AppError>) -> Self {
        match result {
            Err(
                AppError::NotInitialized
                | AppError::Unhealthy
                | AppError::NotSent(_)
                | AppError::Overloaded
                | AppError::Forbidden
                | AppError::Invalid(_),
            ) => RequestDelivery::NotSent,
            Ok(_)
            | Err(
                AppError::Lost(_)
                | AppError::Unresponsive(_)
                | AppError::TimedOut(_)
                | AppError::TooLarge { .. },
            ) => RequestDelivery::MaybeSent,
        }
    }
}

/// Returns which callback of the runtime a turn is, or `None` for an ordinary call.
fn turn_callback(tick: Option<&TickRef>, call: &AppCall) -> Option<Callback> {
    match tick {
        Some(_) => Some(Callback::Timer),
        None => call
            .headers
            .has_rare(&OCCURRENCE)
            .then_some(Callback::Reminder),
    }
}
