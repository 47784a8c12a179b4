//! The metrics, traces and call statistics of a node.
//!
//! | module | provides |
//! |---|---|
//! | [`metrics`] | the page for Prometheus, with Dapr's names |
//! | [`traces`] | spans, and their export to OpenTelemetry or Zipkin |
//! | [`stats`] | what the node remembers of recent calls, for operators |
//!
//! **Statistics:** a call counts once, where it came in. Each node keeps its latest steps, and
//! those of slow or failed calls for longer (`stats`).
//!
//! # Terms
//!
//! - A *step* of a trace is one timed part of a call on one node.

pub mod metrics;
pub mod stats;
pub mod traces;
