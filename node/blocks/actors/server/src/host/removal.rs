//! How an instance is removed from the app: its turns end or are cut off, the app gets the
//! `DELETE`, and the fence gets the result.
//!
//! The *fence* is the host's table of instances. It *seals* an instance that is *doubtful*, whose
//! cached state may be outdated, so that it gets no new turn until it is removed. To *cut off* a
//! turn is to stop waiting for it and to refuse its writes.
//!
//! A turn that is cut off is not cancelled in the app. Few apps react to a cancelled request, and
//! the node would no longer see when the handler ends. It must see that, because a handler that
//! still runs may still write state. The instance gets its `DELETE` after the handler has ended:
//! from the next dispatch of the actor, or from the task in the background.
//!
//! Each removal runs in a task of its own, so it continues if its caller leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors_core::fence::{CloseVerdict, DeleteResponse, InstanceRemoval};
use callboard_app::Error as AppError;
use callboard_base::clock;
use callboard_base::problems::Problem;
use callboard_base::shares::PermitShares;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_http::trace_context::SpanContext;
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_types::{ActorKey, FencingToken};
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use http::{Request, Response};
use tokio::sync::oneshot;

use super::deactivation::{self, is_instance_gone, may_have_failed_to_activate};
use super::handlers::{HandlerCommits, turn_context};
use super::instances::{HostTable, HostedInstances};
use crate::counters::HostCounters;
use crate::problems::DEACTIVATION_REFUSED;

/// How many doubtful instances are removed at a time, and a few more of each type. The app must
/// still have time for calls.
const MAX_CONCURRENT_REMOVALS: usize = 256;
/// The interval at which the host retries the remaining removals.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a round in which the app has refused a removal. A call of the actor tries at once.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(5);
/// How long an actor that moves waits for its old app to respond to the `DELETE`. The `DELETE`
/// itself continues. The actor need not wait for it, because what the old app still does for the
/// actor has no effect.
const MOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the host waits for the response to a `DELETE`. Without a response, the instance stays
/// sealed.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);

static NO_RESPONSE_LOG: RepeatedLine = RepeatedLine::new();

/// What happens to running turns when their activation has to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OngoingTurns {
    /// The host waits for them.
    Finish,
    /// The host does not wait for them, and what they still do has no effect.
    Cut,
}

/// Removes instances from this node's app.
pub(crate) struct InstanceRemover {
    instances: Arc<HostedInstances>,
    counters: HostCounters,
    /// The permits for the removals of doubtful instances, by actor type.
    permits: PermitShares,
    tasks: Tasks,
}

impl InstanceRemover {
    pub(super) fn new(
        instances: Arc<HostedInstances>,
        counters: HostCounters,
        tasks: Tasks,
    ) -> Self {
        Self {
            instances,
            counters,
            permits: PermitShares::new(MAX_CONCURRENT_REMOVALS),
            tasks,
        }
    }

    /// Ends an activation because its owner requests it. Returns whether the app has responded to
    /// the `DELETE`, which gets `span`.
    pub async fn deactivate(
        self: &Arc<Self>,
        actor: &ActorKey,
        token: FencingToken,
        ongoing: OngoingTurns,
        span: Option<SpanContext>,
    ) -> DeleteResponse {
        let limit = match ongoing {
            OngoingTurns::Finish => self.instances.turn_limit.saturating_add(DELETE_TIMEOUT),
            OngoingTurns::Cut => MOVE_TIMEOUT,
        };
        let closed = tokio::time::timeout(limit, self.close(actor, token, ongoing, span)).await;
        closed.unwrap_or(DeleteResponse::Missing)
    }

    async fn close(
        self: &Arc<Self>,
        actor: &ActorKey,
        token: FencingToken,
        ongoing: OngoingTurns,
        span: Option<SpanContext>,
    ) -> DeleteResponse {
        loop {
            let removed = self.instances.removed.notified();
            let verdict = {
                let mut table = self.instances.table();
                let verdict = table.fence.close(actor, token);
                if ongoing == OngoingTurns::Cut
                    && matches!(verdict, CloseVerdict::Delete(_) | CloseVerdict::Sealed)
                {
                    self.cut_off(&mut table, actor);
                }
                verdict
            };

            match verdict {
                CloseVerdict::Delete(removal) => {
                    if ongoing == OngoingTurns::Cut {
                        self.counters.record_move(&actor.actor_type);
                    }
                    return self.remove(actor, removal, span).await;
                }
                CloseVerdict::NotActive | CloseVerdict::Fenced => return DeleteResponse::Received,
                CloseVerdict::Sealed => removed.await,
            }
        }
    }

    /// Stops waiting for the running turns of the actor's instance.
    fn cut_off(&self, table: &mut HostTable, actor: &ActorKey) {
        table.fence.cut_off(actor);
        if table.fence.is_cut_off(actor) {
            self.instances.handlers.cut_off(actor);
        }
        if table.watched_for_quiet.remove(actor) {
            self.instances.quiet.notify_waiters();
        }
    }

    /// Runs a removal in a task of its own, and waits for its result.
    pub(super) async fn remove(
        self: &Arc<Self>,
        actor: &ActorKey,
        removal: InstanceRemoval,
        span: Option<SpanContext>,
    ) -> DeleteResponse {
        let (done, response) = oneshot::channel();
        let remover = self.clone();
        let actor = actor.clone();
        self.tasks.spawn(TaskKind::Work, "remove", async move {
            let response = tokio::select! {
                response = remover.run_removal(&actor, removal, span) => response,
                // The node's grace time is over, so it waits no longer for the app.
                () = remover.tasks.stopping() => DeleteResponse::Missing,
            };
            // The caller may have left.
            let _ = done.send(response);
        });

        response.await.unwrap_or(DeleteResponse::Missing)
    }

    /// Waits for the instance's turns, sends the `DELETE` if it is still needed, and reports the
    /// result to the fence.
    async fn run_removal(
        &self,
        actor: &ActorKey,
        removal: InstanceRemoval,
        span: Option<SpanContext>,
    ) -> DeleteResponse {
        if removal.in_flight > 0 {
            // Each request ends within its own limit, but a reentrant one may have begun after the
            // removal. Cut that off.
            self.wait_for_turns(actor, self.instances.turn_limit).await;
            let mut table = self.instances.table();
            if table.fence.is_removing(actor, removal.id) {
                self.cut_off(&mut table, actor);
            }
        }

        let unfinished = UnfinishedRemoval {
            instances: &self.instances,
            actor,
            removal,
            response: DeleteResponse::Missing,
        };
        let outcome = if self.instances.handlers.is_quarantined(actor) {
            // An abandoned handler of the actor may still run, and could create the instance again
            // after the `DELETE`. So the removal is retried later.
            DeleteResponse::Missing
        } else if self.instances.table().fence.is_removing(actor, removal.id) {
            self.delete(actor, span).await
        } else {
            DeleteResponse::Received
        };

        unfinished.end(outcome);
        outcome
    }

    /// Sends the `DELETE`, unless the app has no instance and would crash on it.
    async fn delete(&self, actor: &ActorKey, span: Option<SpanContext>) -> DeleteResponse {
        if self.instances.table().unconfirmed.contains(actor) {
            match self.send(actor, deactivation::probe_request(actor)).await {
                Ok(response)
                    if response.status() == 500 && may_have_failed_to_activate(&response) =>
                {
                    return DeleteResponse::Received;
                }
                Ok(_) => self.instances.table().unconfirmed.remove(actor),
                Err(_) => return DeleteResponse::Missing,
            };
        }

        let result = self
            .send(actor, deactivation::delete_request(actor, span))
            .await;
        self.record_delete(actor, result)
    }

    /// Counts the result of a `DELETE`, and logs a failure.
    fn record_delete(
        &self,
        actor: &ActorKey,
        result: Result<Response<Bytes>, AppError>,
    ) -> DeleteResponse {
        let is_done = result
            .as_ref()
            .is_ok_and(|response| response.status().is_success());
        self.counters
            .record_deactivation(&actor.actor_type, is_done);

        match result {
            Ok(response) if is_instance_gone(&response) => DeleteResponse::Received,
            Ok(response) => {
                let (actor_type, status) = (&actor.actor_type, response.status().as_u16());
                let problem = Problem::new(
                    DEACTIVATION_REFUSED,
                    format!("the app has answered the DELETE of a {actor_type} with {status}"),
                    "let it answer with 200 or 404; until then it does not get that actor again",
                );
                let problem = problem.with_subject(&**actor_type);
                self.tasks.problems().record(problem, 1);
                DeleteResponse::Refused
            }
            Err(error) => {
                if let Some(left_out) = NO_RESPONSE_LOG.record() {
                    tracing::warn!(
                        %actor, %error, left_out,
                        "the app did not answer an actor's deactivation; it is tried again \
                         later"
                    );
                }
                DeleteResponse::Missing
            }
        }
    }

    /// Sends a request even to an app whose health checks fail: the instance must not outlive its
    /// activation.
    async fn send(
        &self,
        actor: &ActorKey,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, AppError> {
        let context = turn_context(
            SpanContext::from_headers(request.headers()),
            request.headers(),
        );
        let handler = self
            .instances
            .handlers
            .begin(actor, context, HandlerCommits::EachWrite);

        let result = tokio::time::timeout(
            DELETE_TIMEOUT,
            self.instances.app.call_ignoring_health(request),
        )
        .await;
        let timed_out = |_elapsed| {
            Err(AppError::TimedOut(format!(
                "no answer within {} s",
                DELETE_TIMEOUT.as_secs()
            )))
        };
        let response = result.unwrap_or_else(timed_out);

        handler.end(&response);
        response
    }

    /// Waits until no turn of the actor's instance runs, for `limit` at most. With
    /// [`OngoingTurns::Cut`], then cuts off what still runs of an old instance, and removes it.
    pub async fn settle(
        self: &Arc<Self>,
        actor: &ActorKey,
        limit: Duration,
        ongoing: OngoingTurns,
    ) {
        self.wait_for_turns(actor, limit).await;
        if ongoing == OngoingTurns::Cut {
            let _elapsed = tokio::time::timeout(MOVE_TIMEOUT, self.remove_superseded(actor)).await;
        }
    }

    /// Cuts off the turns of an instance that a newer token has replaced, and removes it.
    async fn remove_superseded(self: &Arc<Self>, actor: &ActorKey) {
        loop {
            let removed = self.instances.removed.notified();
            let removal = {
                let mut table = self.instances.table();
                if table.fence.current_token(actor).is_some() {
                    return;
                }
                self.cut_off(&mut table, actor);
                if !table.fence.has_instance(actor) {
                    return;
                }
                table.fence.begin_removal(actor)
            };

            match removal {
                Some(removal) => {
                    self.remove(actor, removal, None).await;
                    return;
                }
                None => removed.await,
            }
        }
    }

    /// Waits until no turn of the actor's instance runs, for `limit` at most.
    async fn wait_for_turns(&self, actor: &ActorKey, limit: Duration) {
        let quiet = async {
            loop {
                let ended = self.instances.quiet.notified();
                {
                    let mut table = self.instances.table();
                    if table.fence.in_flight(actor) == 0 {
                        return;
                    }
                    table.watched_for_quiet.insert(actor.clone());
                }
                ended.await;
            }
        };
        let _elapsed = tokio::time::timeout(limit, quiet).await;
    }

    /// Removes all instances from the app because the node stops, including those of owners on
    /// other nodes. Returns how many are left after `limit`.
    pub async fn clear(self: &Arc<Self>, limit: Duration) -> usize {
        self.instances.table().fence.seal_all();
        let _elapsed = tokio::time::timeout(limit, self.remove_sealed()).await;
        self.instances.table().fence.len()
    }

    /// Removes doubtful instances in the background. Each actor type has its own rounds, so a type
    /// whose `DELETE` hangs does not delay the others.
    pub(super) async fn remove_doubtful(self: Arc<Self>) {
        let removing = async {
            let mut rounds = FuturesUnordered::new();
            let mut types_in_round = BTreeSet::<Arc<str>>::new();
            loop {
                let mut tick = std::pin::pin!(clock::next_beat(REMOVAL_INTERVAL));
                loop {
                    tokio::select! {
                        biased;
                        () = &mut tick => break,
                        Some(actor_type) = rounds.next() => {
                            types_in_round.remove::<Arc<str>>(&actor_type);
                        }
                    }
                }

                self.instances.table().expire_adoptions(clock::monotonic());
                if self.instances.view.borrow().healthy {
                    for (actor_type, sealed) in self.sealed_by_type(&types_in_round) {
                        types_in_round.insert(actor_type.clone());
                        rounds.push(self.run_round(actor_type, sealed));
                    }
                }
            }
        };

        tokio::select! {
            biased;
            () = self.tasks.stopping() => {}
            () = removing => {}
        }
    }

    /// Removes doubtful instances of one type for a while, and returns the type.
    async fn run_round(self: &Arc<Self>, actor_type: Arc<str>, sealed: Vec<ActorKey>) -> Arc<str> {
        // A removal that waits for a long turn continues in its own task, and does not hold up the
        // next ones.
        if tokio::time::timeout(DELETE_TIMEOUT, self.remove_each(sealed)).await == Ok(true) {
            tokio::time::sleep(REFUSAL_BACKOFF).await;
        }
        actor_type
    }

    /// Tries once to remove each doubtful instance.
    async fn remove_sealed(self: &Arc<Self>) {
        let mut removals = Vec::new();
        for sealed in self.sealed_by_type(&BTreeSet::new()).into_values() {
            removals.push(self.remove_each(sealed));
        }
        join_all(removals).await;
    }

    /// The doubtful instances that the app can be asked to end, except those of the types in
    /// `except`.
    fn sealed_by_type(&self, except: &BTreeSet<Arc<str>>) -> BTreeMap<Arc<str>, Vec<ActorKey>> {
        let app = &self.instances.app;
        let is_removable = |actor: &ActorKey| {
            !except.contains(&actor.actor_type) && app.can_deactivate(&actor.actor_type)
        };
        let sealed = self
            .instances
            .table()
            .fence
            .pending_removals(usize::MAX, is_removable);

        let mut by_type: BTreeMap<Arc<str>, Vec<ActorKey>> = BTreeMap::new();
        for actor in sealed
            .into_iter()
            .filter(|actor| !self.instances.handlers.is_quarantined(actor))
        {
            by_type
                .entry(actor.actor_type.clone())
                .or_default()
                .push(actor);
        }
        by_type
    }

    /// Tries once to remove each of these instances, some at a time. Returns whether the app has
    /// refused any.
    async fn remove_each(self: &Arc<Self>, sealed: Vec<ActorKey>) -> bool {
        let removals = stream::iter(sealed).map(|actor| async move {
            let _permit = self.permits.permit(&actor.actor_type).await;
            let removal = self.instances.table().fence.begin_removal(&actor)?;
            Some(self.remove(&actor, removal, None).await)
        });
        let responses = removals.buffer_unordered(MAX_CONCURRENT_REMOVALS);
        let responses: Vec<_> = responses.collect().await;
        responses.contains(&Some(DeleteResponse::Refused))
    }
}

/// A removal in progress, which reports to the fence when dropped. If a panic drops it before
/// [`end`](Self::end), it reports that the app did not respond.
struct UnfinishedRemoval<'a> {
    instances: &'a HostedInstances,
    actor: &'a ActorKey,
    removal: InstanceRemoval,
    response: DeleteResponse,
}

impl UnfinishedRemoval<'_> {
    fn end(mut self, response: DeleteResponse) {
        self.response = response;
    }
}

impl Drop for UnfinishedRemoval<'_> {
    fn drop(&mut self) {
        let mut table = self.instances.table();
        // Remove the actor from the journal before the fence frees it. After that, a dispatch may
        // add it again.
        if self.response == DeleteResponse::Received
            && table.fence.is_removing(self.actor, self.removal.id)
        {
            table.record_removed(self.actor);
        }
        table
            .fence
            .finish_removal(self.actor, self.removal.id, self.response);
        drop(table);

        self.instances.removed.notify_waiters();
    }
}
