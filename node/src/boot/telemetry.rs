//! Starts the node's metrics and the export of its traces.

use std::sync::Arc;

use callboard_api::NodeContext;
use callboard_telemetry::metrics::Metrics;
use callboard_telemetry::traces::export;

use super::sources::read_trace_settings;

/// Creates the registry of metrics, and begins to export traces where the configuration says so.
pub fn start(node: &Arc<NodeContext>) -> Arc<Metrics> {
    let metrics = Metrics::new(&node.config.app_id, &node.config.metrics);
    let start = |traces| export::start(traces, &metrics, node.tasks()).map_err(anyhow::Error::from);
    if let Err(error) = read_trace_settings(&node.config).and_then(start) {
        tracing::warn!("traces are not exported: {error:#}");
    }
    metrics
}
