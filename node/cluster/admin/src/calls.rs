//! Responses of the cluster API that describe current activity: turns, the calls that wait for
//! them, deadlocks, and active actors.
//!
//! The lists cover all namespaces unless `namespace` names one. `limit` is 100 unless given, and at
//! most 1,000. `activation` needs `type` and `id`; without `namespace` it takes that of the node.
//! Nodes are identified by name.

use serde::{Deserialize, Serialize};

/// The turns and deliveries of the whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RunningCalls {
    /// The running turns, longest first.
    pub turns: Vec<RunningTurn>,
    /// The events and jobs that apps handle, the longest first. An event for an actor is among the
    /// turns.
    pub deliveries: Vec<DeliveryLine>,
    /// Deadlocks, the certain ones first.
    pub cycles: Vec<CallCycle>,
    /// How many turns and deliveries run, including those beyond `limit`.
    pub running: usize,
    /// How many of them are deliveries.
    pub delivering: usize,
    /// How many calls wait.
    pub waiting: usize,
    /// Nodes that did not respond. Their calls are missing.
    pub silent: Vec<String>,
}

/// A running turn, and the calls that wait for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RunningTurn {
    /// The running call and its age.
    #[serde(flatten)]
    pub call: CallSummary,
    /// The node whose app runs the turn.
    pub host: Option<String>,
    /// The node that has the actor's mailbox.
    pub owner: String,
    /// How many calls wait for the actor.
    pub waiting: usize,
    /// The first waiting calls, in order.
    pub waiters: Vec<CallSummary>,
}

/// An event or a job to which an app has not responded yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DeliveryLine {
    /// The namespace of the app.
    pub namespace: String,
    /// The app id.
    pub app: String,
    /// `event`, `binding` or `job`.
    pub kind: String,
    /// The topic of the subscription, or the name of the binding or the job.
    pub name: String,
    /// The publisher of an event.
    pub caller: Option<String>,
    /// The node beside the app.
    pub host: String,
    /// How long it has run, in milliseconds.
    pub age_ms: u64,
}

/// A call that runs or waits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CallSummary {
    /// The namespace of the actor.
    pub namespace: String,
    /// The type of the actor.
    pub actor_type: String,
    /// The id of the actor.
    pub actor_id: String,
    /// A method, `remind/NAME`, `timer/NAME`, `(deactivate)`, or `(write)` for a change from
    /// outside the app.
    pub method: String,
    /// The app id of the node where the call came in. `None` for work that the runtime starts.
    pub caller: Option<String>,
    /// Whether it still waits for its turn.
    pub waits: bool,
    /// How long it has run, or how long it has waited, in milliseconds.
    pub age_ms: u64,
    /// The certainty of the cycle, if the call is part of one.
    pub cycle: Option<CycleCertainty>,
}

/// Calls that wait for each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CallCycle {
    /// Whether the cycle is certain or only suspected.
    pub certainty: CycleCertainty,
    /// The cycle as it appears in the log:
    /// `Account/a.transfer -> Account/b.deposit -> Account/a.balance`.
    pub text: String,
    /// The calls in the cycle. Each waits for the next one, and the last one for the first.
    pub calls: Vec<CallSummary>,
    /// How long the cycle has existed, in milliseconds.
    pub age_ms: u64,
}

/// How the node knows of a cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub enum CycleCertainty {
    /// Each call carries the context of the turn that has caused it. If the cycle stays, its last
    /// call fails.
    Certain,
    /// The node guesses from times and callers. No call fails because of it.
    Suspected,
}

/// One page of the active actors, in the order of their partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ActivationPage {
    /// The actors of this page, longest turn first.
    pub actors: Vec<ActiveActor>,
    /// The cursor to send as `after` for the next page, or `None` on the last page.
    pub next: Option<String>,
    /// How many actors are active in the cluster, whatever the filter is.
    pub active: usize,
    /// Nodes that did not respond. Their actors are missing.
    pub silent: Vec<String>,
}

/// An actor that an app has in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ActiveActor {
    /// The namespace of the actor.
    pub namespace: String,
    /// The type of the actor.
    pub actor_type: String,
    /// The id of the actor.
    pub actor_id: String,
    /// The node whose app has it.
    pub host: Option<String>,
    /// The node that has its mailbox.
    pub owner: String,
    /// The method of the running turn, or `None` if the actor is idle.
    pub method: Option<String>,
    /// Milliseconds since its last turn began.
    pub last_turn_ms: u64,
    /// How many calls wait for it.
    pub waiting: usize,
}

/// The current activity of one actor. Querying it does not activate the actor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct LiveActor {
    /// The partition that stores the actor.
    pub partition: u32,
    /// The node that owns the partition, or `None` if there is no owner or it does not respond.
    pub owner: Option<String>,
    /// The activation, or `None` if the actor is not active.
    pub activation: Option<ActiveActor>,
    /// The running turn. There are several if a call chain has entered the actor again.
    pub running: Vec<CallSummary>,
    /// The calls that wait, in order.
    pub waiting: Vec<CallSummary>,
    /// The actor's timers, sorted by name.
    pub timers: Vec<LiveTimer>,
    /// Nodes that did not respond.
    pub silent: Vec<String>,
}

/// A timer of an actor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct LiveTimer {
    /// The name, which is unique among the actor's timers.
    pub name: String,
    /// The node that keeps the timer.
    pub node: String,
    /// The period as the app has written it. Empty if the timer ticks once.
    pub period: String,
    /// Milliseconds until the next tick. `None` while a tick runs.
    pub due_in_ms: Option<u64>,
}
