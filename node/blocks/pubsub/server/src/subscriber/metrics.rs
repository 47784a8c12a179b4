//! Metrics for the deliveries of events to the app. Names and labels are those of Dapr.

use std::time::Duration;

use callboard_config::metrics::MetricsSpec;
use callboard_telemetry::metrics::Metrics;
use callboard_telemetry::metrics::calls::{latency_histogram, milliseconds, register_counts};
use prometheus::{HistogramVec, IntCounterVec, Opts};

/// The number and the latency of deliveries, by component, topic and result.
pub struct DeliveryCounts {
    namespace: String,
    events: HistogramVec,
    batches: HistogramVec,
    batch_events: IntCounterVec,
}

impl DeliveryCounts {
    /// Creates empty metrics for the components of `namespace`. The metrics page shows them after
    /// [`DeliveryCounts::register`].
    pub fn new(spec: &MetricsSpec, namespace: &str) -> Self {
        let labels = [
            "component",
            "namespace",
            "topic",
            "process_status",
            "status",
        ];
        // Batches have no `status`.
        let batch_labels = &labels[..4];
        let batch_event_opts = Opts::new(
            "dapr_component_pubsub_ingress_bulk_event_count",
            "Events delivered in batches.",
        );

        Self {
            namespace: namespace.to_owned(),
            events: latency_histogram(spec, "dapr_component_pubsub_ingress_latencies", &labels),
            batches: latency_histogram(
                spec,
                "dapr_component_pubsub_ingress_bulk_latencies",
                batch_labels,
            ),
            batch_events: IntCounterVec::new(batch_event_opts, batch_labels)
                .expect("the names are valid"),
        }
    }

    /// Adds the metrics to the node's metrics page.
    pub fn register(&self, metrics: &Metrics) {
        for (latency, count_name, help) in [
            (
                &self.events,
                "dapr_component_pubsub_ingress_count",
                "Deliveries of single events.",
            ),
            (
                &self.batches,
                "dapr_component_pubsub_ingress_bulk_count",
                "Deliveries of batches of events.",
            ),
        ] {
            metrics.register(Ok(latency.clone()));
            register_counts(metrics, latency, &[(count_name, help)]);
        }

        metrics.register(Ok(self.batch_events.clone()));
    }

    /// Counts one attempt for a single event. `topic` is that of a subscription, so publishers
    /// cannot add labels.
    pub fn record_event(
        &self,
        (component, topic): (&str, &str),
        (process_status, status): (&str, &str),
        elapsed: Duration,
    ) {
        let labels = [component, &*self.namespace, topic, process_status, status];
        self.events
            .with_label_values(&labels)
            .observe(milliseconds(elapsed));
    }

    /// Counts one attempt for a batch, by the `process_status` of each of its events. The batch
    /// itself counts as `retry` if one of them does.
    pub fn record_batch(
        &self,
        (component, topic): (&str, &str),
        statuses: &[&str],
        elapsed: Duration,
    ) {
        for status in statuses {
            self.batch_events
                .with_label_values(&[component, &*self.namespace, topic, *status])
                .inc();
        }

        if let Some(status) = ["retry", "success", "drop"]
            .into_iter()
            .find(|status| statuses.contains(status))
        {
            self.batches
                .with_label_values(&[component, &*self.namespace, topic, status])
                .observe(milliseconds(elapsed));
        }
    }
}
