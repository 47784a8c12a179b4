//! Metrics for operations on state, configuration and secret stores. Names and labels are those of
//! Dapr.

use callboard_base::clock;
use callboard_config::metrics::MetricsSpec;
use callboard_telemetry::metrics::Metrics;
use callboard_telemetry::metrics::calls::{latency_histogram, milliseconds, register_counts};
use callboard_util::Instant;
use prometheus::HistogramVec;

/// What a component stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComponentKind {
    /// Counted in `dapr_component_state_*`.
    State,
    /// Counted in `dapr_component_configuration_*`.
    Configuration,
    /// Counted in `dapr_component_secret_*`.
    Secret,
}

/// The number and the latency of operations, by component.
pub struct ComponentCalls {
    namespace: String,
    state: HistogramVec,
    configuration: HistogramVec,
    secret: HistogramVec,
}

impl ComponentCalls {
    /// Creates the metrics for the components of `namespace`. The state API registers them.
    pub fn new(spec: &MetricsSpec, namespace: &str) -> Self {
        let histogram = |name| {
            latency_histogram(
                spec,
                name,
                &["component", "namespace", "operation", "success"],
            )
        };

        Self {
            namespace: namespace.to_owned(),
            state: histogram("dapr_component_state_latencies"),
            configuration: histogram("dapr_component_configuration_latencies"),
            secret: histogram("dapr_component_secret_latencies"),
        }
    }

    /// Registers the metrics for export.
    pub(crate) fn register(&self, metrics: &Metrics) {
        for (latency, count_name, help) in [
            (
                &self.state,
                "dapr_component_state_count",
                "Operations on state stores.",
            ),
            (
                &self.configuration,
                "dapr_component_configuration_count",
                "Operations on configuration stores.",
            ),
            (
                &self.secret,
                "dapr_component_secret_count",
                "Operations on secret stores.",
            ),
        ] {
            metrics.register(Ok(latency.clone()));
            register_counts(metrics, latency, &[(count_name, help)]);
        }
    }

    /// Counts an operation that began at `started_at` and has ended now. There must be a component
    /// with this name, or requests could create any number of labels.
    pub(crate) fn record<T, E>(
        &self,
        kind: ComponentKind,
        (component, operation): (&str, &str),
        started_at: Instant,
        result: &Result<T, E>,
    ) {
        let latency = match kind {
            ComponentKind::State => &self.state,
            ComponentKind::Configuration => &self.configuration,
            ComponentKind::Secret => &self.secret,
        };
        let success = if result.is_ok() { "true" } else { "false" };
        let elapsed = clock::monotonic().saturating_since(started_at);

        latency
            .with_label_values(&[component, &*self.namespace, operation, success])
            .observe(milliseconds(elapsed));
    }
}
