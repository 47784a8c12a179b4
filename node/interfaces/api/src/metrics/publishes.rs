//! Publishes of the app. Names and labels are those of Dapr.

use std::borrow::Cow;
use std::time::Duration;

use callboard_config::metrics::MetricsSpec;
use callboard_telemetry::metrics::calls::{latencies, milliseconds, register_counts};
use callboard_telemetry::metrics::{BoundedLabel, LabelEvidence, Metrics};
use prometheus::{HistogramVec, IntCounterVec, Opts};

/// The number and the latency of publishes, by component, topic and result.
pub struct PublishCounts {
    namespace: String,
    topics: BoundedLabel,
    events: HistogramVec,
    batches: HistogramVec,
    events_of_batches: IntCounterVec,
}

impl PublishCounts {
    /// Empty metrics for the components of `namespace`. The page shows them after
    /// [`PublishCounts::register`].
    pub fn new(spec: &MetricsSpec, namespace: &str) -> Self {
        let labels = ["component", "namespace", "topic", "success"];
        let of_batches = Opts::new(
            "dapr_component_pubsub_egress_bulk_event_count",
            "Events of bulk publishes.",
        );
        Self {
            namespace: namespace.to_owned(),
            topics: BoundedLabel::new(spec, "dapr_component_pubsub_egress", "topic"),
            events: latencies(spec, "dapr_component_pubsub_egress_latencies", &labels),
            batches: latencies(spec, "dapr_component_pubsub_egress_bulk_latencies", &labels),
            events_of_batches: IntCounterVec::new(of_batches, &labels)
                .expect("the names are valid"),
        }
    }

    /// Adds them to the page.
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
        metrics.register(Ok(self.events_of_batches.clone()));
    }

    /// Counts the publish of one event. There must be a component with this name.
    pub fn event<T, E>(
        &self,
        (component, topic): (&str, &str),
        result: &Result<T, E>,
        took: Duration,
    ) {
        let topic = self.topics.bound(
            Cow::Borrowed(topic),
            LabelEvidence::of_success(result.is_ok()),
        );
        let labels = [
            component,
            &*self.namespace,
            &*topic,
            if result.is_ok() { "true" } else { "false" },
        ];
        self.events
            .with_label_values(&labels)
            .observe(milliseconds(took));
    }

    /// Counts a bulk publish. It is a success if none of its events has failed.
    pub fn batch(
        &self,
        (component, topic): (&str, &str),
        stored: usize,
        failed: usize,
        took: Duration,
    ) {
        let topic = self
            .topics
            .bound(Cow::Borrowed(topic), LabelEvidence::of_success(stored > 0));
        let [good, bad] =
            ["true", "false"].map(|success| [component, &*self.namespace, &*topic, success]);
        let of_batch = if failed == 0 { good } else { bad };
        self.batches
            .with_label_values(&of_batch)
            .observe(milliseconds(took));
        for (labels, count) in [(good, stored), (bad, failed)]
            .into_iter()
            .filter(|(_, count)| *count > 0)
        {
            self.events_of_batches
                .with_label_values(&labels)
                .inc_by(count as u64);
        }
    }
}
