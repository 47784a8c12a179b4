//! Writes of this node's app: state and reminders of actors that are active in it.
//!
//! Each such write carries the fencing token of the actor's activation. The owner refuses the token
//! of an activation that has been replaced. A write whose response may get lost also has a number:
//! the log returns the first result for a repeated number. A write that a hand-over has
//! overtaken is sent again under the activation's new token.
//!
//! A write gets that token only if it cannot come from a handler whose turn was *cut off*, which
//! means that the node has stopped waiting for it ([`callboard_actors_core::handlers`]).

use std::sync::Arc;

use callboard_actors_core::fence::{WriteResponse, WriteToken};
use callboard_actors_core::handlers::{TurnContext, WriteOrigin, WriteTarget};
use callboard_base::problems::Problem;
use callboard_base::tasks::{Tasks, pin_in_place};
use callboard_http::trace_context::SpanContext;
use callboard_machine::partition::ActorOp;
use callboard_types::{ActorKey, Timestamp};
use http::HeaderMap;

use crate::error::Error;
use crate::host::ActorHost;
use crate::host::handlers::turn_context;
use crate::host::write_lock::{WriteLock, WriteLockGuard};
use crate::problems::WRITES_IN_DOUBT;
use crate::protocol::owner_error::Error as OwnerError;
use crate::protocol::{ActorRequest, WriteAuthor};
use crate::router::ActorRouter;
use crate::stop_flags::StopFlags;

/// The sender of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteSource {
    /// A caller of the Dapr API: a handler of the app, or another client.
    App(TurnContext),
    /// An operator, or the node itself. It is not part of any turn.
    Node,
}

impl WriteSource {
    /// Creates the source for a request of the Dapr API. `span` is `None` if it came without a
    /// `traceparent`.
    pub fn from_request(span: Option<SpanContext>, headers: &HeaderMap) -> Self {
        Self::App(turn_context(span, headers))
    }
}

/// Commits writes in the name of the activation that makes them.
pub(crate) struct AppWrites {
    router: Arc<ActorRouter>,
    host: ActorHost,
    write_lock: WriteLock,
    stop: Arc<StopFlags>,
    tasks: Tasks,
}

/// The activation that writes, the number of the write, and the lock that keeps the activation's
/// writes in order.
struct WriteTicket {
    author: WriteAuthor,
    /// Which instance in the app writes; see [`ActorHost::instance_number`].
    instance: Option<u64>,
    /// The lock, held until the owner has responded to the write.
    write_guard: WriteLockGuard,
}

impl AppWrites {
    pub fn new(
        router: Arc<ActorRouter>,
        host: ActorHost,
        stop: Arc<StopFlags>,
        tasks: Tasks,
    ) -> Self {
        Self {
            router,
            host,
            write_lock: WriteLock::default(),
            stop,
            tasks,
        }
    }

    /// Commits a transaction of the app for an actor that is active in it. The data is on disk when
    /// this returns.
    pub async fn transact(
        &self,
        actor: &ActorKey,
        source: WriteSource,
        ops: Vec<ActorOp>,
        now: Timestamp,
    ) -> Result<(), Error> {
        let write_stats = self.host.stats().write(actor);
        let result = self.save(actor, source, ops, now).await;
        if let Some(write_stats) = write_stats {
            write_stats.end(result.as_ref().err());
        }
        result
    }

    /// Determines where the write comes from. The error means that it may come from a handler whose
    /// turn was cut off.
    pub fn origin(
        &self,
        actor: &ActorKey,
        source: WriteSource,
        target: WriteTarget,
    ) -> Result<WriteOrigin, Error> {
        match source {
            WriteSource::App(context) => Ok(self.host.handlers().origin(actor, context, target)?),
            WriteSource::Node => Ok(WriteOrigin::OtherTrace),
        }
    }

    async fn save(
        &self,
        actor: &ActorKey,
        source: WriteSource,
        ops: Vec<ActorOp>,
        now: Timestamp,
    ) -> Result<(), Error> {
        // Use the instance that sent the request. The app may have restarted while the write was
        // queued, and may have a new instance of the actor.
        let instance = self.host.instance_number(actor);
        let origin = match source {
            WriteSource::App(context) => {
                let write = self.host.handlers().check_state_write(actor, context)?;
                if write.is_in_doubt {
                    self.tasks.problems().record(writes_in_doubt(actor), 1);
                }
                write.origin
            }
            WriteSource::Node => WriteOrigin::OtherTrace,
        };

        if self.stop.is_closed() {
            return Box::pin(self.save_during_shutdown(actor, origin, ops, now)).await;
        }

        let ticket = self
            .acquire_ticket(actor, origin)
            .await?
            .filter(|ticket| ticket.instance == instance);
        let mut ticket = ticket.ok_or(Error::NotActive)?;

        // If the owner of the token's epoch is on this node, the write needs no message, so its
        // response cannot get lost. It then needs no number.
        let token = ticket.author.token;
        if self
            .router
            .serving_state(token.partition)
            .is_ok_and(|owner| owner.epoch() == token.epoch)
        {
            ticket.author.number = None;
        }
        self.write_as(ticket, actor, ops, now).await
    }

    /// Writes while the node stops. If the actor's activation has already ended, the app may still
    /// save its state, as long as no other app can have had the actor. A turn that was cut off may
    /// not.
    async fn save_during_shutdown(
        &self,
        actor: &ActorKey,
        origin: WriteOrigin,
        ops: Vec<ActorOp>,
        now: Timestamp,
    ) -> Result<(), Error> {
        // Check this here, because the owner sees only the hosts that still run. One that has ended
        // may have written newer state.
        let may_be_stale =
            self.host.is_leftover(actor) || self.router.catalog.was_hosted_elsewhere(actor);

        let mut unknown_outcome = None;
        if let Ok(Some(ticket)) = self.acquire_ticket(actor, origin).await {
            match self.write_as(ticket, actor, ops.clone(), now).await {
                Err(Error::Owner(OwnerError::Fenced)) => {}
                // The owner may have crashed, and the next one refuses the activation. Try again
                // below: saving twice changes nothing.
                Err(error @ Error::Owner(OwnerError::Unknown(_))) => unknown_outcome = Some(error),
                result => return result,
            }
        }

        if may_be_stale || self.host.is_in_turn(actor) {
            return Err(unknown_outcome.unwrap_or(Error::NotActive));
        }

        let result = self
            .router
            .call_owner(actor, ActorRequest::LastSave { ops, now })
            .await;
        match (result, unknown_outcome) {
            (Ok(()), _) => Ok(()),
            (Err(_), Some(unknown_outcome)) => Err(unknown_outcome),
            (Err(Error::Owner(OwnerError::Fenced)), None) => Err(Error::NotActive),
            (Err(error), None) => Err(error),
        }
    }

    /// Commits the operation with the fencing token of the actor's activation, if the actor is
    /// active in this node's app. An activation that was replaced then cannot change reminders. A
    /// request of another trace commits by itself, so that it does not fail with a running turn.
    pub async fn change_reminder(
        &self,
        actor: &ActorKey,
        source: WriteSource,
        op: ActorOp,
        now: Timestamp,
    ) -> Result<(), Error> {
        // After an unknown outcome, an operation may be repeated, except for a creation without
        // overwriting: it could fail on the reminder that its first attempt has made.
        let may_repeat = !matches!(
            op,
            ActorOp::PutReminder {
                overwrite: false,
                ..
            }
        );
        let mut ended_token = None;
        let mut unknown_outcome = None;

        while let Some(ticket) = self
            .acquire_reminder_ticket(actor, source)
            .await
            .map_err(|error| unknown_outcome.take().unwrap_or(error))?
        {
            let token = ticket.author.token;
            let result = self.write_as(ticket, actor, vec![op.clone()], now).await;

            // The activation may simply have ended in the meantime, maybe because its owner has
            // crashed. That must not fail a request that comes from outside the actor, so try again
            // with the next activation, or without one.
            let has_ended = matches!(result, Err(Error::Owner(OwnerError::Fenced)))
                || may_repeat && matches!(result, Err(Error::Owner(OwnerError::Unknown(_))));
            let has_failed_before = ended_token == Some(token);
            if !has_ended || has_failed_before {
                return result.map_err(|error| unknown_outcome.unwrap_or(error));
            }
            ended_token = Some(token);

            // If the next attempt fails, this one may still have taken effect.
            if let Err(error @ Error::Owner(OwnerError::Unknown(_))) = result {
                unknown_outcome = Some(error);
            }
        }

        self.write(actor, vec![op], now)
            .await
            .map_err(|error| unknown_outcome.unwrap_or(error))
    }

    /// Commits a write that belongs to no activation. The data is on disk when this returns. The
    /// router does not retry the write if it may have had an effect.
    pub async fn write(
        &self,
        key: &ActorKey,
        ops: Vec<ActorOp>,
        now: Timestamp,
    ) -> Result<(), Error> {
        self.router
            .call_owner(
                key,
                ActorRequest::Commit {
                    author: None,
                    ops,
                    now,
                },
            )
            .await
    }

    /// Commits a write of an activation. The write continues if the caller leaves, so that the
    /// activation's next write gets its number only after this one has a response.
    fn write_as(
        &self,
        ticket: WriteTicket,
        actor: &ActorKey,
        ops: Vec<ActorOp>,
        now: Timestamp,
    ) -> impl Future<Output = Result<(), Error>> + use<> {
        let WriteTicket {
            mut author,
            instance,
            write_guard,
        } = ticket;
        let router = self.router.clone();
        let host = self.host.clone();
        let actor = actor.clone();

        let write = pin_in_place(|| async move {
            let _write_guard = write_guard;
            let mut request = ActorRequest::Commit {
                author: Some(author),
                ops,
                now,
            };
            loop {
                let result = router.route(&actor, &mut request).await;
                // The host tracks writes to know whether the state that a remote owner sends along
                // with a turn is current. A write without a number has its owner on this node,
                // which sends no state.
                if author.number.is_some() {
                    host.finish_write(&actor, author.token, classify_write(&result));
                }

                // The partition may have been handed over. The write has had no effect then, and
                // the instance has a token of the next owner. Each further attempt needs another
                // hand-over.
                let is_fenced = matches!(result, Err(Error::Owner(OwnerError::Fenced)));
                let renewed = if is_fenced {
                    host.renewed_token(&actor, instance, author.token)
                } else {
                    None
                };
                let (Some((token, number)), ActorRequest::Commit { author: sent, .. }) =
                    (renewed, &mut request)
                else {
                    return result;
                };

                author = WriteAuthor {
                    token,
                    number: Some(number),
                    ..author
                };
                *sent = Some(author);
            }
        });
        self.tasks.run_to_completion("write", write)
    }

    /// Waits for the actor's earlier writes, then returns its activation in this node's app, if it
    /// has one.
    async fn acquire_ticket(
        &self,
        actor: &ActorKey,
        origin: WriteOrigin,
    ) -> Result<Option<WriteTicket>, Error> {
        let write_guard = self.write_lock.acquire(actor).await;
        match self.host.write_token(actor) {
            (WriteToken::Token(token, number), instance) => {
                let author = WriteAuthor {
                    token,
                    number: Some(number),
                    origin,
                };
                Ok(Some(WriteTicket {
                    author,
                    instance,
                    write_guard,
                }))
            }
            (WriteToken::Missing, _) => Ok(None),
            (WriteToken::Sealed, _) => Err(Error::NotActive),
        }
    }

    /// Acquires the ticket for a change of a reminder.
    ///
    /// Also returns `None` if the request comes from outside the instance: it has a different
    /// trace, or the instance awaits its removal and has no turn.
    async fn acquire_reminder_ticket(
        &self,
        actor: &ActorKey,
        source: WriteSource,
    ) -> Result<Option<WriteTicket>, Error> {
        let origin = self.origin(actor, source, WriteTarget::Reminder)?;
        if origin == WriteOrigin::OtherTrace {
            return Ok(None);
        }
        match self.acquire_ticket(actor, origin).await {
            Err(Error::NotActive) if !self.host.is_in_turn_or_removal(actor) => Ok(None),
            ticket => ticket,
        }
    }
}

/// Classifies the result of a write. Only success and the refusal of its content prove that a write
/// will not take effect later.
fn classify_write(result: &Result<(), Error>) -> WriteResponse {
    if matches!(result, Ok(()) | Err(Error::Owner(OwnerError::Rejected(_)))) {
        WriteResponse::Final
    } else {
        WriteResponse::Uncertain
    }
}

fn writes_in_doubt(actor: &ActorKey) -> Problem {
    let actor_type = &actor.actor_type;
    let summary = format!(
        "a handler of {actor_type} was abandoned in this app; if it ran on, it may have written \
         during a later turn"
    );
    let advice = "restart the app, or run a second instance of it";
    Problem::new(WRITES_IN_DOUBT, summary, advice).with_subject(&**actor_type)
}
