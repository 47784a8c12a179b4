//! The statistics that a node reports to the node that an operator queries. A *step* is one timed
//! part of a call, a *series* has the calls of one caller, callee and method, and a *slot* is ten
//! seconds. These types travel as JSON; times are microseconds.

use serde::{Deserialize, Serialize};

use super::counts::{CallCounts, DeliveryKind, SeriesName};
use super::steps::{CallStepKind, StepLink};

/// The calls that came in at one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReportedCounts {
    /// The series that have calls in the period.
    pub series: Vec<(SeriesName<String>, CallCounts)>,
    /// The real length of the period in seconds. It ends now, and begins with a slot or with the
    /// node's start.
    pub seconds: f64,
    /// All series together, for each slot, with the seconds that the node has counted in it. The
    /// latest comes first.
    pub history: Vec<(CallCounts, f64)>,
}

/// One step of a trace.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReportedStep {
    /// The id of the trace.
    pub trace: u128,
    /// The span that the headers of the call named in this step.
    pub span: u64,
    /// The kind of work that the node did.
    pub kind: CallStepKind,
    /// The actor or the app, and the method.
    pub name: String,
    /// The start time, since the Unix epoch.
    pub began: i64,
    /// The duration of the step.
    pub took: u64,
    /// The error, if the step failed.
    pub error: Option<String>,
    /// The link to the call's own trace, if it has one.
    pub link: Option<StepLink>,
}

/// The steps that one node has of some traces.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ReportedSteps {
    /// The steps, in no particular order.
    pub steps: Vec<ReportedStep>,
    /// Whether a trace had more steps than are listed.
    pub is_truncated: bool,
}

/// A slow or failed call.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReportedCall {
    /// The whole call.
    pub step: ReportedStep,
    /// The namespace in the call's [`SeriesName`].
    pub namespace: String,
    /// The callee in the call's [`SeriesName`].
    pub callee: String,
}

/// One of the last turns of an actor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReportedTurn {
    /// The id of its trace.
    pub trace: u128,
    /// The method, with the name of a reminder or a timer.
    pub method: String,
    /// When it reached the mailbox, since the Unix epoch.
    pub arrived: i64,
    /// How long it waited there.
    pub waited: u64,
    /// How long it ran.
    pub ran: u64,
    /// The status of the app's response, if there was one.
    pub status: Option<u16>,
}

/// The deliveries that the app of one node has not answered yet.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ReportedDeliveries {
    /// The namespace of the app.
    pub namespace: String,
    /// The app id.
    pub app: String,
    /// The number of deliveries in flight.
    pub running: usize,
    /// The oldest deliveries in flight.
    pub oldest: Vec<ReportedDelivery>,
}

/// A delivery in flight.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReportedDelivery {
    /// The kind of delivery, which determines the meaning of `name`.
    pub kind: DeliveryKind,
    /// The topic, the binding or the job.
    pub name: String,
    /// The publisher of an event, or empty.
    pub caller: String,
    /// How long it has run.
    pub age: u64,
}
