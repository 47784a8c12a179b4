//! The request for one turn. It is made once, and the router, the owner and its mailbox all share
//! it.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use callboard_actors_core::deadlock::TurnMark;
use callboard_actors_core::final_drain::{NeededCalls, PendingCall};
use callboard_actors_core::mailbox::RequestKind;
use callboard_app::call::AppCall;
use callboard_base::clock;
use callboard_base::held::HeldMemory;
use callboard_http::trace_context::SpanContext;
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::idempotency::IdempotencyKey;
use callboard_types::{ActorKey, NodeId, ReentrancyId, ShardKey};
use callboard_util::Instant;

/// How long a call waits for its turn. Shorter than the timeouts of the SDKs, so that their
/// clients get the reason.
pub(crate) const TURN_WAIT: Duration = Duration::from_secs(55);
/// The maximum time for which a call waits, whatever its caller allows.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(5 * 60);
/// How many bytes of a method are reported.
const MAX_REPORTED_METHOD_BYTES: usize = 200;

/// A request for a turn: of a call, a timer, a reminder or an exclusive write.
#[derive(Clone)]
pub struct ActorTurn {
    /// The target actor, which need not be active.
    pub actor: ActorKey,
    /// The reentrancy id that came with the call. `None`: the call comes from outside any turn.
    pub chain: Option<ReentrancyId>,
    /// How long the caller waits for the response after the turn has begun. `None`: without a
    /// limit. The turn itself lasts until the app has responded.
    pub response_timeout: Option<Duration>,
    /// The event that the call brings. The turn's writes then commit together with its mark, and
    /// the app is not called if the actor has that mark already.
    pub event: Option<Box<EventMark>>,
    /// The idempotency key of the call. The turn's writes then commit together with the key and the
    /// response, and the app is not called if the key is in use.
    pub key: Option<Box<IdempotencyKey>>,
    pub(crate) kind: RequestKind,
    /// The request that the app gets.
    pub(crate) call: AppCall,
    /// The span that came with the call. Its mark names the turn that has caused the call, if one
    /// has.
    pub(crate) cause: Option<SpanContext>,
    /// The caller's deadline, if it has set one. The router does not retry after that.
    pub(crate) caller_deadline: Option<Instant>,
    /// The deadline by which the call must get its turn. Retries keep it, unless its turn had
    /// begun.
    pub(crate) begins_by: Instant,
    /// The node that the call comes from, if it stops and its app is the only host of the actor's
    /// type. A turn that runs there may need this call in order to end.
    pub(crate) last_host: Option<NodeId>,
    /// Checks that the turn is still needed. Called right before the dispatch, because a reminder
    /// may be deleted while its turn waits.
    pub(crate) is_still_needed: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
    /// The operation that ends the firing of a reminder. If the turn is handed over and succeeds,
    /// the next owner commits it, so that it does not fire the reminder again.
    pub(crate) fired_op: Option<Box<ActorOp>>,
    /// The tick of a timer that requests this turn.
    pub(crate) tick: Option<TickRef>,
    pub(crate) abandoned_body: AbandonedBodyMemory,
}

impl ActorTurn {
    /// Creates the request for a method call. `deadline` is the caller's, if it has set one.
    pub fn call(actor: ActorKey, call: AppCall, deadline: Option<Instant>) -> Self {
        let cause = SpanContext::from_headers(&call.headers);
        Self::call_in_span(actor, call, cause, deadline)
    }

    /// Creates a [`call`](Self::call) whose headers are known to name the span `cause`.
    pub(crate) fn call_in_span(
        actor: ActorKey,
        call: AppCall,
        cause: Option<SpanContext>,
        deadline: Option<Instant>,
    ) -> Self {
        let begins_by = admission_deadline(deadline);
        let mut turn = Self::with_cause(RequestKind::Call, actor, call, cause, begins_by);
        turn.caller_deadline = deadline;
        turn
    }

    pub(crate) fn new(
        kind: RequestKind,
        actor: ActorKey,
        call: AppCall,
        begins_by: Instant,
    ) -> Self {
        let cause = SpanContext::from_headers(&call.headers);
        Self::with_cause(kind, actor, call, cause, begins_by)
    }

    fn with_cause(
        kind: RequestKind,
        actor: ActorKey,
        call: AppCall,
        cause: Option<SpanContext>,
        begins_by: Instant,
    ) -> Self {
        Self {
            actor,
            chain: None,
            response_timeout: None,
            event: None,
            key: None,
            kind,
            cause,
            call,
            caller_deadline: None,
            begins_by,
            last_host: None,
            is_still_needed: None,
            fired_op: None,
            tick: None,
            abandoned_body: AbandonedBodyMemory::default(),
        }
    }

    /// Whether the turn must run behind an output gate, which commits its writes together at its
    /// end, whatever its type is.
    pub(crate) fn needs_gate(&self) -> bool {
        self.event.is_some() || self.key.is_some()
    }

    /// The last part of `/actors/{type}/{id}/method/{method}`, shortened for reports. Empty for an
    /// exclusive write.
    pub(crate) fn method(&self) -> &str {
        let method = self
            .call
            .uri
            .path()
            .splitn(6, '/')
            .nth(5)
            .unwrap_or_default();
        &method[..method.floor_char_boundary(MAX_REPORTED_METHOD_BYTES)]
    }

    /// Whether a node that stops still serves this request. No turn waits for a reminder or a
    /// timer.
    pub(crate) fn is_needed(&self, needed: &NeededCalls) -> bool {
        let call = PendingCall {
            actor_type: &self.actor.actor_type,
            method: self.method(),
            cause: self.cause.map(turn_mark),
            chain: self.chain.as_ref().map(ReentrancyId::as_str),
        };
        !matches!(self.kind, RequestKind::Reminder | RequestKind::Timer) && needed.contains(call)
    }

    /// Returns a copy of the request for another turn. Its wait for the turn begins now.
    #[must_use]
    pub fn for_retry(&self) -> Self {
        Self {
            begins_by: admission_deadline(self.caller_deadline),
            ..self.clone()
        }
    }
}

impl fmt::Debug for ActorTurn {
    /// Omits headers and body, which must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ActorTurn")
            .field("actor", &self.actor)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

/// Extracts the part of a span that names a turn.
pub(crate) fn turn_mark(span: SpanContext) -> TurnMark {
    TurnMark {
        trace: span.trace,
        mark: span.mark(),
    }
}

/// Returns when a call that arrives now stops waiting for its turn.
fn admission_deadline(deadline: Option<Instant>) -> Instant {
    let now = clock::monotonic();
    deadline
        .unwrap_or(now.saturating_add(TURN_WAIT))
        .min(now.saturating_add(MAX_WAIT))
}

/// Counts a turn's body against the node's memory limit once its caller has left. A clone starts
/// empty, because a copy of a turn has a caller again.
#[derive(Default)]
pub(crate) struct AbandonedBodyMemory(pub OnceLock<HeldMemory>);

impl Clone for AbandonedBodyMemory {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// Names one event of a topic, for one consumer group. An actor keeps only the highest stamp of
/// each shard and group, so it must get those events in their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventMark {
    /// The shard that has the event.
    pub shard: ShardKey,
    /// Names the consumer group, and the rule by which it chooses the actors.
    pub group: String,
    /// The number of the event in its shard.
    pub position: u64,
    /// The revision of the entry that has appended it. With the position, this is its stamp.
    pub revision: u64,
}

/// Identifies one tick of a timer. The node that keeps the timer does not deliver the tick if the
/// timer no longer exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TickRef {
    /// The node that keeps the timer.
    pub node: NodeId,
    /// The timer's name, unique among the timers of the actor.
    pub name: String,
    /// A number that changes each time a timer of this name is created.
    pub instance: u64,
    /// Counts the ticks of this instance.
    pub occurrence: u64,
}
