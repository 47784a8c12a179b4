//! A node's in-memory record of recent calls: their counts, the last turns of actors, and the
//! *steps* (timed parts, such as a wait or a write) of slow and failed calls. It needs neither
//! Prometheus nor a collector of traces, and its memory is limited.
//!
//! ```text
//!   watch       the guards with which other crates measure a call, a wait, a turn or a write
//!   memory      the tables below in shards, each with a lock; what operators read
//!   waterfall   arranges the steps that all nodes have of one trace
//!   reports     what a node sends to other nodes
//!   deliveries  which events and jobs the app handles, and who has published them
//!   turns       which turns run, and the last ones of each actor
//!   steps       recent steps, and the traces that are kept
//!   counts      calls by caller, callee, method and duration
//!   text        stores names without an allocation
//! ```
//!
//! A call counts once, at the node where it came in. The metric `callboard_turn_seconds` is read
//! from the same counts. Steps belong to the trace that `traceparent` names, which every request of
//! the API has. They are not [spans](crate::traces::span): a span exists only if its trace was
//! sampled at its beginning, when it is not known yet whether the call will be slow. An ordinary
//! call allocates nothing here.

mod counts;
mod deliveries;
mod memory;
mod reports;
mod steps;
mod text;
mod turns;
mod watch;
pub mod waterfall;

pub use counts::{CallCounts, CalleeKind, DeliveryKind, OTHER, SLOT_SECONDS, SLOTS, SeriesName};
pub use memory::{CallStats, SLOW_THRESHOLD, TraceFingerprint};
pub use reports::{
    ReportedCall, ReportedCounts, ReportedDeliveries, ReportedDelivery, ReportedStep,
    ReportedSteps, ReportedTurn,
};
pub use steps::{CallStepKind, StepLink, TraceNotice};
pub use turns::MAX_TURNS_PER_ACTOR;
pub use watch::{
    AppWatch, CallWatch, DeliveryWatch, IngressWatch, MailboxWatch, StepWatch, method_from_path,
    response_body, response_status,
};
