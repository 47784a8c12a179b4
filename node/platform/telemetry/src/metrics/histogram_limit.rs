//! Limits the series of each histogram on the metrics page.
//!
//! A series of a histogram takes about forty lines, where that of a counter takes one. So only the
//! first names of topics, paths and types keep their own, and the others are added up as `_`. The
//! counters beside the histograms keep more names.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use prometheus::proto::{MetricFamily, MetricType};

use super::label_rules::rewrite_labels;
use super::path_labels::OTHER;

/// How many names a histogram has.
const MAX_NAMES: usize = 100;
/// The labels of which a node may have very many values.
const NAME_LABELS: [&str; 7] = [
    "activity_name",
    "actor_type",
    "grpc_client_method",
    "grpc_server_method",
    "path",
    "topic",
    "workflow_name",
];

/// The names that each histogram has shown. They stay, so that no series ever goes down.
#[derive(Default)]
pub(super) struct HistogramLimit(Mutex<BTreeMap<String, BTreeSet<String>>>);

impl HistogramLimit {
    pub fn apply(&self, page: &mut [MetricFamily]) {
        let mut histograms = self.0.lock();
        for family in page {
            if family.get_field_type() != MetricType::HISTOGRAM {
                continue;
            }

            let kept = histograms.entry(family.name().to_owned()).or_default();
            let mut further = names_by_use(family);
            further.retain(|name| !kept.contains(name));
            let room = (MAX_NAMES - kept.len()).min(further.len());
            kept.extend(further.drain(..room));

            if !further.is_empty() {
                rewrite_labels(family, |label, value| {
                    let is_kept = !NAME_LABELS.contains(&label) || kept.contains(value);
                    (if is_kept { value } else { OTHER }).to_owned()
                });
            }
        }
    }
}

/// Returns the names in a histogram, those with the most samples first.
fn names_by_use(family: &MetricFamily) -> Vec<String> {
    let mut samples = BTreeMap::<&str, u64>::new();
    for series in family.get_metric() {
        let labels = series.get_label().iter();
        for label in labels.filter(|label| NAME_LABELS.contains(&label.name())) {
            *samples.entry(label.value()).or_default() += series.get_histogram().get_sample_count();
        }
    }

    let mut names = Vec::from_iter(samples);
    names.sort_by_key(|(_, samples)| Reverse(*samples));
    names.into_iter().map(|(name, _)| name.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use callboard_config::metrics::MetricsSpec;

    use super::super::Metrics;
    use super::super::calls::latency_histogram;

    #[test]
    fn the_busiest_names_keep_their_series_for_good_and_the_others_are_added_up() {
        let spec = MetricsSpec::default();
        let metrics = Metrics::new("shop", &spec);
        let latency = metrics.register(Ok(latency_histogram(&spec, "dapr_latency", &["topic"])));
        let observe = |topic: &str| latency.with_label_values(&[topic]).observe(1.0);
        let counts = || {
            let page = metrics.render();
            let lines = page
                .lines()
                .filter(|line| line.contains("dapr_latency_count"));
            lines.map(str::to_owned).collect::<Vec<_>>()
        };
        let line = |topic, count| {
            format!("dapr_latency_count{{app_id=\"shop\",topic=\"{topic}\"}} {count}")
        };

        for number in (0..1_000).chain([999]) {
            observe(&number.to_string());
        }
        let first = counts();
        assert_eq!(first.len(), 101);
        assert!(first.contains(&line("999", 2)) && first.contains(&line("_", 900)));

        for _ in 0..5 {
            observe("998");
        }
        assert!(counts().contains(&line("_", 905)));
    }
}
