//! What a node tells about its work.
//!
//! | module | what it hands out |
//! |---|---|
//! | [`metrics`] | the page for Prometheus, with Dapr's names |
//! | [`traces`] | spans, and their export to OpenTelemetry or Zipkin |
//! | [`stats`] | what the node remembers of recent calls, for operators |

pub mod metrics;
pub mod stats;
pub mod traces;
