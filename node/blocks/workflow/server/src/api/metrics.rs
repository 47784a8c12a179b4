//! Metrics for the app's operations on workflow instances. Names and labels are those of Dapr.

use callboard_base::clock;
use callboard_config::metrics::MetricsSpec;
use callboard_telemetry::metrics::Metrics;
use callboard_telemetry::metrics::calls::{latency_histogram, milliseconds, register_counts};
use prometheus::HistogramVec;

/// The number and the latency of operations, by their result.
pub struct WorkflowOperationCounts {
    namespace: String,
    latency: HistogramVec,
}

impl WorkflowOperationCounts {
    /// Creates the metrics. They are exported after [`Self::register`].
    pub fn new(spec: &MetricsSpec, namespace: &str) -> Self {
        let latency = latency_histogram(
            spec,
            "dapr_runtime_workflow_operation_latency",
            &["namespace", "operation", "status"],
        );
        Self {
            namespace: namespace.to_owned(),
            latency,
        }
    }

    /// Registers the metrics for export.
    pub fn register(&self, metrics: &Metrics) {
        metrics.register(Ok(self.latency.clone()));
        register_counts(
            metrics,
            &self.latency,
            &[(
                "dapr_runtime_workflow_operation_count",
                "Workflow operations.",
            )],
        );
    }

    /// Runs an operation, and records its latency and whether it has succeeded.
    pub async fn measure<T, E>(
        &self,
        operation: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let started = clock::monotonic();
        let result = work.await;

        let labels = [
            self.namespace.as_str(),
            operation,
            if result.is_ok() { "success" } else { "failed" },
        ];
        self.latency
            .with_label_values(&labels)
            .observe(milliseconds(clock::monotonic().saturating_since(started)));
        result
    }
}
