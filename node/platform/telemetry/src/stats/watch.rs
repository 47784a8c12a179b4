//! Guards that each time one step of a call, such as the wait in a mailbox or the turn in the app,
//! like a stopwatch. They feed the node's `CallStats`.
//!
//! A step ends when its guard is dropped, so cancelling the call ends it, too.

mod names;

use std::borrow::Borrow;
use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_http::trace_context::{SpanContext, TRACEPARENT};
use callboard_types::ActorKey;
use callboard_util::Instant;
use callboard_util::human::failed_response;
use http::{HeaderMap, Method, Response, StatusCode};

pub use self::names::method_from_path;
use self::names::{
    MAX_PART_BYTES, actor_step_name, app_step_name, decoded_method, strip_callback_name,
};
use super::counts::{CalleeKind, DeliveryKind, OTHER, SeriesName, hash_key};
use super::deliveries::UnansweredDelivery;
use super::memory::CallStats;
use super::steps::{CallStep, CallStepKind, StepContext, StepLink};
use super::text::{ShortText, truncate};
use super::turns::RememberedTurn;

/// The text of an error is truncated to this many bytes.
const MAX_ERROR_BYTES: usize = 400;

/// Begins the name of the step that stands for a whole request to the ingress. Its kind is
/// [`CallStepKind::Invoke`].
pub(super) const INGRESS_STEP_PREFIX: &str = "ingress: ";

/// Returns the body of a response, or nothing if there is no response.
pub fn response_body<E>(response: &Result<impl Borrow<Response<Bytes>>, E>) -> &[u8] {
    response
        .as_ref()
        .map_or(&[], |response| response.borrow().body())
}

/// Converts the result of a request to the outcome that the watches take.
///
/// # Errors
///
/// The error of the request.
pub fn response_status<B, E>(
    response: &Result<impl Borrow<Response<B>>, E>,
) -> Result<StatusCode, &E> {
    response.as_ref().map(|response| response.borrow().status())
}

/// Methods that start timing a step.
impl CallStats {
    /// Starts timing an actor call that arrives at this node.
    ///
    /// `caller` is an app id, or empty for a reminder or a timer. `chain` is the reentrancy id of
    /// the call. If the headers name no trace, they get one that is not recorded.
    pub fn actor_call<'a>(
        &self,
        caller: &'a str,
        actor: &'a ActorKey,
        method: &'a str,
        chain: Option<&str>,
        headers: &mut HeaderMap,
    ) -> CallWatch<'a> {
        let span = SpanContext::from_headers(headers).unwrap_or_else(|| {
            let StepContext { trace, span } = fresh_context();
            let fresh = SpanContext {
                trace,
                span,
                is_sampled: false,
            };
            // If the header map is full, only this node has steps of the call.
            let _ = headers.try_insert(TRACEPARENT, fresh.to_header());
            fresh
        });
        let context = context_from_span(span);

        let reentrant_turn = chain
            .map(hash_key)
            .and_then(|key| self.turns(key).running(key));
        let cause = if caller.is_empty() {
            None
        } else if let Some(turn) = reentrant_turn {
            Some(CallCause {
                turn,
                is_guess: false,
            })
        } else {
            // Never guess the called actor's own turn: another caller is more likely.
            self.guess_cause(context.trace)
                .filter(|(key, _)| *key != hash_key(actor))
                .map(|(_, turn)| CallCause {
                    turn,
                    is_guess: true,
                })
        };

        let namespace = &*actor.namespace;
        let callee = &*actor.actor_type;
        let method = strip_callback_name(method);
        CallWatch {
            name: Some(SeriesName {
                kind: CalleeKind::Actor,
                caller,
                namespace,
                callee,
                method,
            }),
            step: self.begin(CallStepKind::Call, context, actor_step_name(actor, method)),
            span: Some(span),
            cause,
            is_known: None,
        }
    }

    /// Starts timing an actor call that an event causes. It is not linked to a turn of this node's
    /// app.
    pub fn actor_event<'a>(
        &self,
        publisher: &'a str,
        actor: &'a ActorKey,
        method: &'a str,
        headers: &mut HeaderMap,
    ) -> CallWatch<'a> {
        // Without a caller, no cause is guessed. The publisher is filled in afterwards.
        let (caller, chain) = ("", None);
        let mut watch = self.actor_call(caller, actor, method, chain, headers);
        watch.name = watch.name.map(|name| SeriesName {
            caller: publisher,
            ..name
        });
        watch
    }

    /// Starts timing the delivery of an event or a job to this node's app.
    ///
    /// `name` is its topic, binding or job. `caller` is the [publisher](Self::publisher), or empty.
    pub fn delivery(
        &self,
        kind: DeliveryKind,
        name: &str,
        caller: &str,
        headers: &HeaderMap,
    ) -> DeliveryWatch {
        let context = context_from_headers(headers).unwrap_or_else(fresh_context);
        let [_, app_id] = self.app();
        let title = ShortText::from_parts(&[truncate(app_id, MAX_PART_BYTES), ": ", name]);
        let step = self.begin(CallStepKind::Delivery(kind), context, title);

        let name = ShortText::from_parts(&[name]);
        let caller = ShortText::from_parts(&[caller]);
        let number = self.deliveries().begin(UnansweredDelivery {
            kind,
            name,
            caller,
            began: step.step.began,
        });

        // The span cannot be the key here: the events of one publish share it.
        let key = hash_key((kind, number));
        let outer = self.enter_app(key, context);
        DeliveryWatch {
            in_app: AppWatch {
                step,
                key,
                outer,
                chain: None,
            },
            number,
        }
    }

    /// Starts timing an invocation of `callee` that arrives at this node.
    pub fn invocation<'a>(
        &self,
        (namespace, caller): (&'a str, &'a str),
        callee: &'a str,
        path: &str,
        headers: &HeaderMap,
    ) -> CallWatch<'a> {
        let context = context_from_headers(headers).unwrap_or_else(fresh_context);
        // Before the step begins, which makes its trace a running one.
        let cause = self.guess_cause(context.trace);
        CallWatch {
            name: Some(SeriesName {
                kind: CalleeKind::App,
                caller,
                namespace,
                callee,
                method: "",
            }),
            step: self.begin(CallStepKind::Invoke, context, app_step_name(callee, path)),
            span: None,
            cause: cause.map(|(_, turn)| CallCause {
                turn,
                is_guess: true,
            }),
            is_known: None,
        }
    }

    /// Starts timing a client's request to the route or proxy at `base_path`.
    pub fn ingress_request<'a>(
        &self,
        method: &Method,
        base_path: &'a str,
        span: SpanContext,
    ) -> IngressWatch<'a> {
        let name = ShortText::from_parts(&[INGRESS_STEP_PREFIX, method.as_str(), " ", base_path]);
        IngressWatch {
            step: self.begin(CallStepKind::Invoke, context_from_span(span), name),
            base_path,
        }
    }

    /// Starts timing a request for a turn that has reached the actor's mailbox.
    ///
    /// `path` is the path that the app gets, and `span` is the span of the request.
    pub fn mailbox(
        &self,
        actor: &ActorKey,
        path: &str,
        span: Option<SpanContext>,
        arrived: Instant,
    ) -> MailboxWatch {
        let context = span.map_or_else(fresh_context, context_from_span);
        let method = decoded_method(path);
        let wait = self.begin_at(
            arrived,
            CallStepKind::Mailbox,
            context,
            actor_step_name(actor, &method),
        );

        let method = ShortText::from_parts(&[&*method]);
        let turn = RememberedTurn {
            trace: context.trace,
            method,
            arrived,
            waited: Duration::ZERO,
            ran: Duration::ZERO,
            status: None,
        };
        MailboxWatch {
            wait,
            actor: hash_key(actor),
            turn,
        }
    }

    /// Starts timing a turn in this node's app. `chain` is the reentrancy id that the app gets.
    pub fn turn(
        &self,
        actor: &ActorKey,
        path: &str,
        chain: Option<&str>,
        span: Option<SpanContext>,
    ) -> AppWatch {
        let context = span.map_or_else(fresh_context, context_from_span);
        let key = hash_key(actor);
        let outer = self.enter_app(key, context);
        let chain = chain
            .map(hash_key)
            .map(|chain| (chain, self.turns(chain).begin(chain, context)));

        AppWatch {
            step: self.begin(
                CallStepKind::Turn,
                context,
                actor_step_name(actor, &decoded_method(path)),
            ),
            key,
            outer,
            chain,
        }
    }

    /// Starts timing an invocation in this node's app.
    pub fn app_invocation(&self, app_id: &str, path: &str, headers: &HeaderMap) -> AppWatch {
        let context = context_from_headers(headers).unwrap_or_else(fresh_context);
        let outer = self.enter_app(context.span, context);
        let step = self.begin(CallStepKind::App, context, app_step_name(app_id, path));
        AppWatch {
            step,
            key: context.span,
            outer,
            chain: None,
        }
    }

    /// Starts timing a write of an actor's state, or returns `None` if no turn of the actor is
    /// running.
    ///
    /// The step joins the trace of the turn, so the write needs no trace context.
    pub fn write(&self, actor: &ActorKey) -> Option<StepWatch> {
        let key = hash_key(actor);
        let context = self.turns(key).running(key)?;
        Some(self.begin(CallStepKind::Write, context, actor_step_name(actor, "")))
    }

    fn begin(&self, kind: CallStepKind, context: StepContext, name: ShortText<104>) -> StepWatch {
        self.begin_at(clock::monotonic(), kind, context, name)
    }

    fn begin_at(
        &self,
        began: Instant,
        kind: CallStepKind,
        context: StepContext,
        name: ShortText<104>,
    ) -> StepWatch {
        self.running_steps(context.trace)
            .fetch_add(1, Ordering::Relaxed);
        let step = CallStep {
            context,
            kind,
            name,
            began,
            duration: Duration::ZERO,
            error: None,
            link: None,
        };
        StepWatch {
            stats: self.clone(),
            step,
            has_ended: false,
        }
    }
}

/// Times one step, and records it when it ends.
#[must_use = "a step ends when it is dropped"]
pub struct StepWatch {
    stats: CallStats,
    step: CallStep,
    has_ended: bool,
}

impl StepWatch {
    /// Ends the step, with the error if it failed.
    pub fn end(mut self, error: Option<impl Display>) {
        self.finish(error);
    }

    fn finish(&mut self, error: Option<impl Display>) {
        self.step.duration = clock::monotonic().saturating_since(self.step.began);
        self.step.error = error.map(|error| truncate(&error.to_string(), MAX_ERROR_BYTES).into());
        self.has_ended = true;
        self.stats.add_step(&self.step);
    }

    /// Ends the step with the outcome of its request.
    ///
    /// An actor call fails with any status but 2xx. An invocation fails only with 5xx: other
    /// statuses are ordinary responses. The error of a failed response quotes its `body`.
    fn finish_with_outcome(&mut self, outcome: Result<StatusCode, impl Display>, body: &[u8]) {
        let is_invoked = matches!(self.step.kind, CallStepKind::Invoke | CallStepKind::App);
        match outcome {
            Ok(status) if status.is_success() || (is_invoked && !status.is_server_error()) => {
                self.finish(None::<&str>)
            }
            Ok(status) => self.finish(Some(failed_response(status, body))),
            Err(error) => self.finish(Some(error)),
        }
    }

    fn finish_if_abandoned(&mut self) {
        if !self.has_ended {
            self.finish(Some("the caller has stopped waiting"));
        }
    }
}

impl Drop for StepWatch {
    fn drop(&mut self) {
        self.finish_if_abandoned();
        self.stats
            .running_steps(self.step.context.trace)
            .fetch_sub(1, Ordering::Relaxed);
    }
}

/// The turn that has made a call.
#[derive(Clone, Copy)]
struct CallCause {
    turn: StepContext,
    /// Whether the call did not identify the turn, but the app was handling nothing else.
    is_guess: bool,
}

/// Times a whole call at the node where it arrived, and counts it on drop.
#[must_use = "a call ends when it is dropped"]
pub struct CallWatch<'a> {
    /// The series of the call, or `None` if it is not counted.
    name: Option<SeriesName<&'a str>>,
    step: StepWatch,
    span: Option<SpanContext>,
    cause: Option<CallCause>,
    /// Checks whether the callee exists. Without a check, it is assumed to exist.
    is_known: Option<&'a (dyn Fn() -> bool + Sync)>,
}

impl<'a> CallWatch<'a> {
    /// The span that the headers of an actor call name.
    pub fn span(&self) -> Option<SpanContext> {
        self.span
    }

    /// Sets the check for whether the callee exists.
    ///
    /// Calls to unknown callees count under [`OTHER`], so that their names do not displace real
    /// ones. `is_known` is called only if the call fails or is cancelled.
    pub fn with_callee_check(mut self, is_known: &'a (dyn Fn() -> bool + Sync)) -> Self {
        self.is_known = Some(is_known);
        self
    }

    /// Ends the call with the status of its response, or with the reason why it has none.
    pub fn end(self, outcome: Result<StatusCode, impl Display>) {
        self.end_with_body(outcome, &[]);
    }

    /// Like [`Self::end`], for a response whose `body` may explain a failure.
    pub fn end_with_body(mut self, outcome: Result<StatusCode, impl Display>, body: &[u8]) {
        self.step.finish_with_outcome(outcome, body);
    }

    /// Discards the call without counting it, because a reminder or a timer did not fire after all.
    pub fn discard(mut self) {
        self.step.has_ended = true;
        self.name = None;
        drop(self);
    }
}

impl Drop for CallWatch<'_> {
    fn drop(&mut self) {
        self.step.finish_if_abandoned();
        let Some(name) = self.name else { return };

        let StepWatch { stats, step, .. } = &self.step;
        let is_unknown = step.error.is_some() && self.is_known.is_some_and(|is_known| !is_known());
        let name = if is_unknown {
            SeriesName {
                callee: OTHER,
                method: OTHER,
                ..name
            }
        } else {
            name
        };
        stats.count(name, step);

        // Most SDKs do not pass the trace context on. Then the turn's trace gets a copy of the
        // call.
        if let Some(CallCause { turn, is_guess }) = self.cause
            && turn.trace != step.context.trace
        {
            let link = Some(StepLink {
                trace: step.context.trace,
                turn: turn.span,
                is_guess,
            });
            stats.add_step(&CallStep {
                context: StepContext {
                    trace: turn.trace,
                    ..step.context
                },
                link,
                ..step.clone()
            });
        }
    }
}

/// Times a request to the ingress. It is not counted, because the calls that it makes are.
#[must_use = "a request ends when it is dropped"]
pub struct IngressWatch<'a> {
    step: StepWatch,
    base_path: &'a str,
}

impl IngressWatch<'_> {
    /// Ends the request, with the error if it failed.
    pub fn end(mut self, error: Option<impl Display>) {
        self.step.finish(error);
        let StepWatch { stats, step, .. } = &self.step;
        let [namespace, _app_id] = stats.app();
        stats.keep_if_notable([namespace, self.base_path], step);
    }
}

/// Times a request for a turn at the owner, and adds it to the actor's last turns on drop.
#[must_use = "a turn ends when it is dropped"]
pub struct MailboxWatch {
    wait: StepWatch,
    actor: u64,
    turn: RememberedTurn,
}

impl MailboxWatch {
    /// Ends the wait in the mailbox, with the refusal if the call gets no turn.
    pub fn end_wait(&mut self, refusal: Option<impl Display>) {
        self.wait.finish(refusal);
    }

    /// Returns the instant at which the wait ended.
    pub fn waited_until(&self) -> Instant {
        debug_assert!(self.wait.has_ended, "the wait is over");
        self.turn.arrived.saturating_add(self.wait.step.duration)
    }

    /// Ends the turn. `status` is that of the app's response, if there is one.
    pub fn end(mut self, status: Option<StatusCode>) {
        self.turn.status = status;
        drop(self);
    }
}

impl Drop for MailboxWatch {
    fn drop(&mut self) {
        self.wait.finish_if_abandoned();
        self.turn.waited = self.wait.step.duration;
        if self.wait.step.error.is_none() {
            self.turn.ran = clock::monotonic()
                .saturating_since(self.turn.arrived)
                .saturating_sub(self.turn.waited);
        }

        self.wait
            .stats
            .turns(self.actor)
            .remember(self.actor, self.turn);
    }
}

/// Times a turn or an invocation in this node's app.
#[must_use = "a step ends when it is dropped"]
pub struct AppWatch {
    step: StepWatch,
    /// The key under which the app's writes and calls find the step.
    key: u64,
    /// The enclosing step under the same key.
    outer: Option<StepContext>,
    /// The key and the enclosing step for the reentrancy id.
    chain: Option<(u64, Option<StepContext>)>,
}

impl AppWatch {
    /// Ends the step with the status of the app's response, or with the reason why there is none.
    pub fn end(self, outcome: Result<StatusCode, impl Display>) {
        self.end_with_body(outcome, &[]);
    }

    /// Like [`Self::end`], for a response whose `body` may explain a failure.
    pub fn end_with_body(mut self, outcome: Result<StatusCode, impl Display>, body: &[u8]) {
        self.step.finish_with_outcome(outcome, body);
    }
}

impl Drop for AppWatch {
    fn drop(&mut self) {
        self.step.stats.leave_app(self.key, self.outer);
        if let Some((chain, outer)) = self.chain {
            self.step.stats.turns(chain).end(chain, outer);
        }
    }
}

/// Times one attempt to deliver an event or a job to this node's app. It counts as a call when it
/// is dropped.
#[must_use = "a delivery ends when it is dropped"]
pub struct DeliveryWatch {
    in_app: AppWatch,
    /// The key among the running deliveries.
    number: u64,
}

impl DeliveryWatch {
    /// Ends the attempt, with the error if it failed.
    pub fn end(mut self, error: Option<impl Display>) {
        self.in_app.step.finish(error);
    }

    /// Discards the attempt without counting it, because the app could not accept it.
    pub fn discard(mut self) {
        self.in_app.step.has_ended = true;
        self.in_app
            .step
            .stats
            .deliveries()
            .running
            .remove(&self.number);
    }
}

impl Drop for DeliveryWatch {
    fn drop(&mut self) {
        self.in_app.step.finish_if_abandoned();
        let StepWatch { stats, step, .. } = &self.in_app.step;
        let Some(delivery) = stats.deliveries().running.remove(&self.number) else {
            return;
        };

        let [namespace, callee] = stats.app();
        let kind = CalleeKind::Handler(delivery.kind);
        let method = if delivery.kind == DeliveryKind::Job {
            ""
        } else {
            delivery.name.as_str()
        };
        stats.count(
            SeriesName {
                kind,
                caller: delivery.caller.as_str(),
                namespace,
                callee,
                method,
            },
            step,
        );
    }
}

fn context_from_headers(headers: &HeaderMap) -> Option<StepContext> {
    SpanContext::from_headers(headers).map(context_from_span)
}

const fn context_from_span(span: SpanContext) -> StepContext {
    StepContext {
        trace: span.trace,
        span: span.span,
    }
}

fn fresh_context() -> StepContext {
    StepContext {
        trace: rand::random::<u128>().max(1),
        span: rand::random::<u64>().max(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;
    use callboard_config::metrics::MetricsSpec;

    const PATH: &str = "/actors/Cat/felix/method/purr";
    const OK: Result<StatusCode, &str> = Ok(StatusCode::OK);

    fn cat(id: &str) -> ActorKey {
        ActorKey::new("default", "Cat", id)
    }

    fn kinds(stats: &CallStats, trace: u128) -> Vec<&'static str> {
        stats
            .steps(&[trace])
            .steps
            .iter()
            .map(|step| step.kind.name())
            .collect()
    }

    #[test]
    fn the_method_of_a_turn_has_no_name_of_a_reminder() {
        let methods = [
            ("a/method/purr", "purr"),
            ("method/method/a/b", "a/b"),
            ("a/method/remind/x", "remind"),
        ];
        for (rest, method) in methods {
            assert_eq!(method_from_path(&format!("/actors/Cat/{rest}")), method);
        }
    }

    #[tokio::test]
    async fn each_node_keeps_its_steps_of_a_failed_call_without_a_traceparent() {
        let ([entrance, owner, host], felix) =
            ([(); 3].map(|()| CallStats::default()), cat("felix"));
        let mut headers = HeaderMap::new();
        let call = entrance.actor_call("shop", &felix, "purr", None, &mut headers);
        let mut wait = owner.mailbox(
            &felix,
            PATH,
            SpanContext::from_headers(&headers),
            clock::monotonic(),
        );
        wait.end_wait(None::<&str>);
        let turn = host.turn(&felix, PATH, None, SpanContext::from_headers(&headers));
        host.write(&felix).unwrap().end(None::<&str>);
        turn.end(OK);
        assert!(host.write(&felix).is_none());
        wait.end(Some(StatusCode::OK));
        call.end(Err::<StatusCode, _>("the answer was lost"));

        let (notices, listed) = (entrance.next_notices().await, entrance.notable_calls());
        let trace = listed[0].step.trace;
        let notices = &notices[&listed[0].namespace];
        assert_eq!(
            (listed[0].step.name.as_str(), notices[0].trace),
            ("Cat/felix.purr", trace)
        );
        assert_eq!(host.find_traces(&[trace.into()]), [trace]);
        host.keep(notices);
        (0..20_000).for_each(|_| host.turn(&felix, PATH, None, None).end(OK));
        let all = [&entrance, &owner, &host].map(|node| kinds(node, trace));
        assert_eq!(all, [vec!["call"], vec!["mailbox"], vec!["write", "turn"]]);
        assert_eq!(owner.last_turns(&felix)[0].status, Some(200));
    }

    #[test]
    fn a_call_without_the_context_is_linked_with_its_turn_by_the_chain_or_by_a_guess() {
        let (stats, felix, tom) = (CallStats::default(), cat("felix"), cat("tom"));
        let turn = stats.turn(&felix, PATH, Some("chain"), None);
        let trace = turn.step.step.context.trace;
        let call = |actor: &ActorKey, chain: Option<&str>| {
            stats
                .actor_call("shop", actor, "purr", chain, &mut HeaderMap::new())
                .end(OK);
        };
        call(&tom, None);
        call(&felix, None);
        let _second = stats.turn(&tom, PATH, None, None);
        call(&cat("anna"), None);
        call(&tom, Some("chain"));
        let guesses: Vec<_> = stats
            .steps(&[trace])
            .steps
            .iter()
            .map(|step| step.link.unwrap().is_guess)
            .collect();
        assert_eq!(guesses, [true, false]);
    }

    #[test]
    fn a_call_counts_once_for_statistics_and_metrics_also_if_its_caller_leaves() {
        let (stats, felix, metrics) = (
            CallStats::default(),
            cat("felix"),
            Metrics::new("a", &MetricsSpec::default()),
        );
        stats.register(&metrics);
        let call = || stats.actor_call("shop", &felix, "purr", None, &mut HeaderMap::new());
        call().end(OK);
        drop(call());
        call().discard();
        let series = stats.counts(60, |_| true).series;
        assert_eq!(
            (series.len(), series[0].1.calls(), series[0].1.errors),
            (1, 2, 1)
        );
        let line = r#"callboard_turn_seconds_count{actor_type="Cat",method="purr",app_id="a"} 2"#;
        let page = metrics.render();
        assert!(page.lines().any(|other| other == line), "{page}");
    }

    #[test]
    fn a_delivery_runs_until_it_ends_and_counts_unless_the_app_was_away() {
        let stats = CallStats::default();
        let [done, failed, away, left] = ["a", "b", "c", "d"]
            .map(|job| stats.delivery(DeliveryKind::Job, job, "", &HeaderMap::new()));
        done.end(None::<&str>);
        let report = stats.running_deliveries(1);
        assert_eq!(
            (
                report.running,
                report.oldest.len(),
                report.oldest[0].name.as_str()
            ),
            (3, 1, "b")
        );
        failed.end(Some("no fish"));
        away.discard();
        drop(left);
        assert_eq!(stats.running_deliveries(1).running, 0);
        let series = stats.counts(60, |_| true).series;
        assert_eq!(
            (series.len(), series[0].1.calls(), series[0].1.errors),
            (1, 3, 2)
        );
    }

    #[test]
    fn calls_to_unknown_types_leave_the_room_to_real_ones() {
        let stats = CallStats::default();
        for number in 0..2_000 {
            let junk = ActorKey::new("default", format!("Junk{number}"), "a");
            let call = stats
                .actor_call("shop", &junk, "go", None, &mut HeaderMap::new())
                .with_callee_check(&|| false);
            // The other callers leave.
            if number < 1_000 {
                call.end(Err::<StatusCode, _>("no app hosts the type"));
            }
        }
        let felix = cat("felix");
        let call = || stats.actor_call("shop", &felix, "purr", None, &mut HeaderMap::new());
        drop(call().with_callee_check(&|| true));
        call().with_callee_check(&|| false).end(OK);
        let series = stats.counts(60, |_| true).series;
        let mut counted: Vec<_> = series
            .iter()
            .map(|(name, sum)| (&*name.callee, &*name.method, sum.calls()))
            .collect();
        counted.sort_unstable();
        assert_eq!(counted, [(OTHER, OTHER, 2_000), ("Cat", "purr", 2)]);
    }
}
