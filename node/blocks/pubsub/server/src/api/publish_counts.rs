//! Metrics for the publishes of the app. Names and labels are those of Dapr.

use std::borrow::Cow;
use std::time::Duration;

use callboard_config::metrics::MetricsSpec;
use callboard_telemetry::metrics::calls::{latency_histogram, milliseconds, register_counts};
use callboard_telemetry::metrics::{BoundedLabel, LabelEvidence, Metrics};
use prometheus::{HistogramVec, IntCounterVec, Opts};

/// The number and the latency of publishes, by component, topic and result.
pub struct PublishCounts {
    namespace: String,
    topics: BoundedLabel,
    events: HistogramVec,
    batches: HistogramVec,
    batch_events: IntCounterVec,
}

impl PublishCounts {
    /// Creates the metrics for the components of `namespace`. They are exported after
    /// [`PublishCounts::register`].
    pub fn new(spec: &MetricsSpec, namespace: &str) -> Self {
        let labels = ["component", "namespace", "topic", "success"];
        let batch_events_opts = Opts::new(
            "dapr_component_pubsub_egress_bulk_event_count",
            "Events of bulk publishes.",
        );

        Self {
            namespace: namespace.to_owned(),
            topics: BoundedLabel::new(spec, "dapr_component_pubsub_egress", "topic"),
            events: latency_histogram(spec, "dapr_component_pubsub_egress_latencies", &labels),
            batches: latency_histogram(
                spec,
                "dapr_component_pubsub_egress_bulk_latencies",
                &labels,
            ),
            batch_events: IntCounterVec::new(batch_events_opts, &labels)
                .expect("the names are valid"),
        }
    }

    /// Registers the metrics for export.
    pub fn register(&self, metrics: &Metrics) {
        for (latency, count, help) in [
            (
                &self.events,
                "dapr_component_pubsub_egress_count",
                "Publishes of single events.",
            ),
            (
                &self.batches,
                "dapr_component_pubsub_egress_bulk_count",
                "Bulk publishes.",
            ),
        ] {
            metrics.register(Ok(latency.clone()));
            register_counts(metrics, latency, &[(count, help)]);
        }
        metrics.register(Ok(self.batch_events.clone()));
    }

    /// Counts the publish of one event. The component must exist, because only the number of topic
    /// labels is limited.
    pub fn record_event<T, E>(
        &self,
        (component, topic): (&str, &str),
        result: &Result<T, E>,
        elapsed: Duration,
    ) {
        let topic = self.topics.bound(
            Cow::Borrowed(topic),
            LabelEvidence::from_success(result.is_ok()),
        );
        let labels = [
            component,
            &*self.namespace,
            &*topic,
            if result.is_ok() { "true" } else { "false" },
        ];

        self.events
            .with_label_values(&labels)
            .observe(milliseconds(elapsed));
    }

    /// Counts a bulk publish. It is a success if none of its events has failed.
    pub fn record_batch(
        &self,
        (component, topic): (&str, &str),
        stored: usize,
        failed: usize,
        elapsed: Duration,
    ) {
        let topic = self.topics.bound(
            Cow::Borrowed(topic),
            LabelEvidence::from_success(stored > 0),
        );
        let [success_labels, failure_labels] =
            ["true", "false"].map(|success| [component, &*self.namespace, &*topic, success]);

        let batch_labels = if failed == 0 {
            success_labels
        } else {
            failure_labels
        };
        self.batches
            .with_label_values(&batch_labels)
            .observe(milliseconds(elapsed));

        for (labels, count) in [(success_labels, stored), (failure_labels, failed)]
            .into_iter()
            .filter(|(_, count)| *count > 0)
        {
            self.batch_events
                .with_label_values(&labels)
                .inc_by(count as u64);
        }
    }
}
