//! The metrics, traces and call statistics of a node.
//!
//! | module | provides |
//! |---|---|
//! | [`metrics`] | the page for Prometheus, with Dapr's names |
//! | [`traces`] | spans, and their export to OpenTelemetry or Zipkin |
//! | [`stats`] | what the node remembers of recent calls, for operators |
//!
//! In the statistics, a call counts once, at the node where it came in. Each node also keeps its
//! most recent *steps*: the timed parts of calls, such as a wait in a mailbox or a write. It keeps
//! those of slow or failed calls for longer.

pub mod metrics;
pub mod stats;
pub mod traces;
