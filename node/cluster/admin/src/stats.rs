//! Responses of the cluster API with statistics of the last five minutes, the last turns of an
//! actor, and slow and failed calls.
//!
//! A call is a call of an actor, a firing of a reminder or a timer, an invocation of an app, or an
//! attempt to deliver an event or a job. Each call counts once, at the node where it came in or was
//! delivered.
//!
//! A *waterfall* shows the steps of one trace, on all nodes, as bars on a time axis.
//!
//! Nodes keep all of this in memory. So a response lacks the part of each node in `silent`, and a
//! node that starts again begins with nothing. Nodes are identified by name. Times are in
//! RFC 3339.

use serde::{Deserialize, Serialize};

/// The placeholder for names that did not fit into the statistics.
pub const OTHER_NAMES: &str = "(other)";

/// The calls of a period.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CallFigures {
    /// How many calls have ended.
    pub calls: u64,
    /// How many of them have failed.
    pub errors: u64,
    /// Calls per second.
    pub calls_per_second: f64,
    /// Failed calls per second.
    pub errors_per_second: f64,
    /// The median of their durations, in milliseconds. 0 without calls.
    pub p50_ms: f64,
    /// The 99th percentile, in milliseconds. 0 without calls.
    pub p99_ms: f64,
}

/// The calls of the cluster. Each list but `history` covers the same period, and begins with the
/// most calls.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ClusterStats {
    /// The requested period.
    pub seconds: u64,
    /// The period that the figures cover. Nodes count in slots of ten seconds, so it may be up to
    /// that much longer. It is shorter if the nodes have just started.
    #[serde(default)]
    pub covered_seconds: u64,
    /// All calls together.
    pub total: CallFigures,
    /// The last five minutes in 30 points, the oldest first. Points without calls are there, too.
    pub history: Vec<StatsPoint>,
    /// The calls by the node where the calls came in.
    pub nodes: Vec<NodeStats>,
    /// The calls by the app that was called.
    pub apps: Vec<AppStats>,
    /// The calls by actor type. At most 500.
    pub types: Vec<TypeStats>,
    /// The calls by actor type and method. At most 500.
    pub methods: Vec<MethodStats>,
    /// Deliveries to apps, by topic or binding. At most 500.
    pub handlers: Vec<HandlerStats>,
    /// The edges of the call graph. Reminders, timers, bindings and jobs are left out. At most 500.
    pub edges: Vec<CallEdge>,
    /// The nodes that did not respond.
    pub silent: Vec<String>,
}

/// Ten seconds of the history. The last point is not complete yet; its rates take that into
/// account.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StatsPoint {
    /// The start of the interval.
    pub at: String,
    /// The call counts and latencies.
    pub figures: CallFigures,
}

/// The calls that came in at one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodeStats {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub id: String,
    /// The call counts and latencies.
    pub figures: CallFigures,
}

/// The calls of one app and of its actors.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct AppStats {
    /// The app's namespace.
    pub namespace: String,
    /// The app id, or the name of a service or an external server.
    pub app: String,
    /// The call counts and latencies.
    pub figures: CallFigures,
}

/// The calls of one actor type.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TypeStats {
    /// The type's namespace.
    pub namespace: String,
    /// The actor type, or `(other)`.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// The app that hosts the type. Empty if there is none.
    pub app: String,
    /// The call counts and latencies.
    pub figures: CallFigures,
}

/// The calls of one method of an actor type.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct MethodStats {
    /// The type's namespace.
    pub namespace: String,
    /// The actor type, or `(other)`.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// The method, or `(other)`. All reminders are `remind`, and all timers `timer`.
    pub method: String,
    /// The call counts and latencies.
    pub figures: CallFigures,
}

/// The deliveries to one handler of an app.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct HandlerStats {
    /// The app's namespace.
    pub namespace: String,
    /// The app id.
    pub app: String,
    /// `event`, `binding` or `job`.
    pub kind: String,
    /// The topic of the subscription, the binding, or `(other)`. Empty for jobs: they count
    /// together.
    pub name: String,
    /// The counts and latencies of the delivery attempts.
    pub figures: CallFigures,
}

/// The calls of one app to another app, or to one actor type.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CallEdge {
    /// The namespace of the callee.
    pub namespace: String,
    /// The app id of the node where the calls came in, or `ingress`. For events, their `source` or
    /// `(other)`.
    pub from: String,
    /// The app that was called, or that hosts the actor type. Empty if no app hosts the type.
    pub to: String,
    /// The actor type, or `None` if the calls are invocations of the app, or events for it.
    #[serde(rename = "type")]
    pub actor_type: Option<String>,
    /// The topic, if the calls are events.
    pub topic: Option<String>,
    /// The call counts and latencies.
    pub figures: CallFigures,
}

/// The last turns of one actor. A node remembers those of the actors that were called last.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct LastTurns {
    /// At most 10 turns, latest first.
    pub turns: Vec<PastTurn>,
    /// The nodes that did not respond.
    pub silent: Vec<String>,
}

/// A turn that has ended, or a call that got no turn.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct PastTurn {
    /// When the call reached the actor's mailbox.
    pub at: String,
    /// The method; `remind/NAME` or `timer/NAME` for a callback. A long one is truncated.
    pub method: String,
    /// How long it waited in the mailbox, in milliseconds.
    pub waited_ms: f64,
    /// How long it ran after that, in milliseconds.
    pub ran_ms: f64,
    /// The status of the app's response, or `None` if there was none.
    pub status: Option<u16>,
    /// Whether it has failed.
    pub failed: bool,
    /// The id of its trace. `GET traces/{trace}` knows it if the call was slow, has failed, or is
    /// recent.
    pub trace: String,
}

/// The slow and failed calls of the last 15 minutes. If there are many, this is a sample.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NotableCalls {
    /// One call for each trace, the latest first.
    pub calls: Vec<NotableCall>,
    /// The threshold for a slow call, in milliseconds.
    pub slow_ms: u64,
    /// The nodes that did not respond.
    pub silent: Vec<String>,
}

/// A call that was slow or has failed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NotableCall {
    /// The id of its trace, as in `traceparent`: 32 hexadecimal digits.
    pub trace: String,
    /// When it began.
    pub at: String,
    /// The name, such as `Account/a.transfer`, `shop/orders` for an invocation, or `shop: orders`
    /// for a delivery. A long one is truncated.
    pub name: String,
    /// The namespace of the callee.
    pub namespace: String,
    /// The node where it came in.
    pub node: String,
    /// The duration in milliseconds.
    pub took_ms: f64,
    /// The error, or `None` if the call was only slow.
    pub error: Option<String>,
}

/// The steps of one trace on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Waterfall {
    /// The id of the trace.
    pub trace: String,
    /// When the first step began.
    pub at: String,
    /// The time from `at` to the end of the last step, in milliseconds.
    pub took_ms: f64,
    /// The steps in drawing order: each is followed by those that it caused.
    pub steps: Vec<WaterfallStep>,
    /// Whether a step has failed. Guessed calls and their steps do not count.
    #[serde(default)]
    pub failed: bool,
    /// Whether the trace had more steps than the nodes keep.
    pub truncated: bool,
    /// The nodes that did not respond.
    pub silent: Vec<String>,
}

/// One bar of a waterfall.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct WaterfallStep {
    /// `call`, `mailbox` (the wait for the turn), `turn` (in the app), `write` (of state), `invoke`
    /// (an invocation at its caller, or a request to the ingress), `app` (an invocation in the app that was called), or a
    /// delivery: `event`, `binding` or `job`.
    pub kind: String,
    /// The name, as in [`NotableCall::name`]. For a write, the actor.
    pub name: String,
    /// The node that ran the step.
    pub node: String,
    /// The nesting depth in the tree of steps.
    pub depth: usize,
    /// When it began, in milliseconds after the first step. It depends on the node's clock.
    pub start_ms: f64,
    /// The duration in milliseconds.
    pub took_ms: f64,
    /// The error, if the step failed.
    pub error: Option<String>,
    /// Whether the parent is a guess: the call had no trace context, and the parent was the app's
    /// only running turn.
    pub guessed: bool,
}
