//! Workflows on a node: instances at the owners of partitions, and the streams of workers.
//!
//! ```text
//! client ── StartInstance, RaiseEvent, ...
//!   handle            Workflows: one method for each operation
//!   client            brings a request to the owner of the instance, and walks trees of children
//!   owner/partition   answers a read from the rows, and gives a change to the instance's task
//!   owner/runner      that task: lets a worker replay, commits the step, and only then answers and acts
//!   workers           chooses a stream, on this node or another one
//! worker ── GetWorkItems
//! ```
//!
//! The rules are in `callboard-workflow-core`. The owner is often no node of the instance's app, so it uses none of its
//! own settings: `access` asks a node of the app, and `telemetry` reports to one.

pub mod access;
mod answers;
mod client;
mod error;
mod handle;
mod lanes;
mod load;
mod owner;
mod protocol;
pub mod search;
mod suspects;
mod telemetry;
pub mod workers;

pub use error::Error;
pub use handle::{WorkflowParts, Workflows};
pub use telemetry::InstanceTelemetry;
