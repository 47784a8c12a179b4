//! Rewrites metric labels with the regular expressions in `spec.metrics.rules` of a Configuration.
//!
//! The rules are applied when a client scrapes the metrics. A rule therefore changes only the
//! metric that it names, even if the node derives two metrics from the same data.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use callboard_config::metrics::{LabelRule, MetricRule, MetricsSpec};
use prometheus::proto::{Bucket, Counter, Gauge, Metric, MetricFamily};
use regex::Regex;

/// The rules for each metric.
pub(super) struct LabelRules(BTreeMap<String, Vec<LabelRewrite>>);

/// Replaces what a regular expression matches in the values of a label.
pub(super) struct LabelRewrite {
    label: String,
    regex: Regex,
    replacement: String,
}

impl LabelRules {
    /// Compiles the rules of `spec`. Invalid regular expressions are logged and ignored.
    pub fn new(spec: &MetricsSpec) -> Self {
        let mut rules = BTreeMap::<_, Vec<_>>::new();
        for rule in spec.rules.iter().flatten() {
            rules
                .entry(measure_name(&rule.name))
                .or_default()
                .extend(compile_rule(rule));

            for regex in rule.labels.iter().flat_map(|label| label.regex.values()) {
                if let Err(error) = Regex::new(regex) {
                    tracing::warn!(
                        %error,
                        "spec.metrics.rules: the regular expression {regex:?} is ignored"
                    );
                }
            }
        }

        Self(rules)
    }

    /// Rewrites the labels of these metrics, and merges samples whose labels become equal.
    pub fn apply(&self, page: &mut [MetricFamily]) {
        if self.0.is_empty() {
            return;
        }

        for family in page {
            let Some(rules) = self.0.get(&measure_name(family.name())) else {
                continue;
            };

            rewrite_labels(family, |label, value| {
                apply_rewrites(rules.iter().filter(|rule| rule.label == label), value)
            });
        }
    }
}

/// Replaces the value of each label, and adds up the samples whose labels become equal. `rewrite`
/// gets the name and the value.
pub(super) fn rewrite_labels(family: &mut MetricFamily, rewrite: impl Fn(&str, &str) -> String) {
    let mut samples = BTreeMap::<Vec<String>, Metric>::new();
    for mut sample in family.take_metric() {
        let mut values = Vec::new();
        for label in sample.mut_label() {
            let value = rewrite(label.name(), label.value());
            label.set_value(value.clone());
            values.push(value);
        }

        match samples.entry(values) {
            Entry::Vacant(slot) => {
                slot.insert(sample);
            }
            Entry::Occupied(mut existing) => merge_sample(existing.get_mut(), &sample),
        }
    }
    family.set_metric(samples.into_values().collect());
}

/// Returns the rules for `label` of all metrics whose names begin with `prefix`.
pub(super) fn rules_for(spec: &MetricsSpec, prefix: &str, label: &str) -> Vec<LabelRewrite> {
    let prefix = measure_name(prefix);
    let rules = spec
        .rules
        .iter()
        .flatten()
        .filter(|rule| measure_name(&rule.name).starts_with(&prefix));
    rules
        .flat_map(compile_rule)
        .filter(|rewrite| rewrite.label == label)
        .collect()
}

/// Applies the rules one after the other. As in Dapr, a label without a value stays as it is.
pub(super) fn apply_rewrites<'a>(
    rules: impl Iterator<Item = &'a LabelRewrite>,
    value: &str,
) -> String {
    let mut value = value.to_owned();
    for rule in rules {
        if !value.is_empty() {
            value = rule
                .regex
                .replace_all(&value, rule.replacement.as_str())
                .into_owned();
        }
    }
    value
}

/// Compiles the regular expressions of a rule, skipping invalid ones.
fn compile_rule(rule: &MetricRule) -> Vec<LabelRewrite> {
    let compile_label = |LabelRule { name, regex }: &LabelRule| {
        let compile = |(replacement, regex): (&String, &String)| {
            Some(LabelRewrite {
                label: name.clone(),
                regex: Regex::new(regex).ok()?,
                replacement: replacement.clone(),
            })
        };
        regex.iter().filter_map(compile).collect::<Vec<_>>()
    };
    rule.labels.iter().flat_map(compile_label).collect()
}

/// Returns Dapr's internal name for a metric. A rule may use that name, such as
/// `http/server/latency`, or the one on the page.
fn measure_name(name: &str) -> String {
    name.strip_prefix("dapr_")
        .unwrap_or(name)
        .replace(['_', '.'], "/")
}

/// Adds the values of another sample. A metric has only a counter, a gauge or a histogram, and the
/// other two are zero or ignored.
fn merge_sample(sum: &mut Metric, sample: &Metric) {
    let mut counter = Counter::default();
    counter.set_value(sum.get_counter().get_value() + sample.get_counter().get_value());
    let mut gauge = Gauge::default();
    gauge.set_value(sum.get_gauge().get_value() + sample.get_gauge().get_value());

    let mut histogram = sum.get_histogram().clone();
    let other = sample.get_histogram();
    // All samples of a histogram have the same bounds.
    let merge_buckets = |(left, other): (&Bucket, &Bucket)| {
        let mut bucket = left.clone();
        bucket.set_cumulative_count(left.cumulative_count() + other.cumulative_count());
        bucket
    };
    let buckets: Vec<_> = histogram
        .get_bucket()
        .iter()
        .zip(other.get_bucket())
        .map(merge_buckets)
        .collect();
    histogram.set_bucket(buckets);
    histogram.set_sample_count(histogram.get_sample_count() + other.get_sample_count());
    histogram.set_sample_sum(histogram.get_sample_sum() + other.get_sample_sum());

    sum.set_counter(counter);
    sum.set_gauge(gauge);
    sum.set_histogram(histogram);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use callboard_http::grpc::Code;

    use crate::metrics::Metrics;
    use crate::metrics::calls::GrpcCalls;

    #[test]
    fn a_rule_changes_one_label_of_one_metric_and_merges_what_is_then_equal() {
        let spec = "
rules:
- name: dapr_grpc_io_server_completed_rpcs
  labels: [{name: grpc_server_method, regex: {/orders/: /orders/.+, broken: (}}]
- name: grpc.io/server/server_latency
  labels: [{name: grpc_server_status, regex: {any: .+}}, {name: none, regex: {x: .+}}]
";
        let spec = serde_yaml_ng::from_str(spec).unwrap();
        let metrics = Metrics::new("shop", &spec);
        let calls = GrpcCalls::for_server(&spec);
        calls.register(&metrics);
        for (method, status, milliseconds) in [
            ("/orders/1", Code::Ok, 2),
            ("/orders/1", Code::Internal, 9),
            ("/orders/2", Code::Ok, 9),
        ] {
            calls.record(method, status, None, Duration::from_millis(milliseconds));
        }
        let text = metrics.render();
        let counted = |method: &str, status: &str| {
            format!(
                "{{app_id=\"shop\",grpc_server_method=\"{method}\",grpc_server_status=\"{status}\""
            )
        };
        for line in [
            format!(
                "dapr_grpc_io_server_completed_rpcs{}}} 2",
                counted("/orders/", "OK")
            ),
            format!(
                "dapr_grpc_io_server_completed_rpcs{}}} 1",
                counted("/orders/", "Internal")
            ),
            format!(
                "dapr_grpc_io_server_server_latency_count{}}} 2",
                counted("/orders/1", "any")
            ),
            format!(
                "dapr_grpc_io_server_server_latency_sum{}}} 11",
                counted("/orders/1", "any")
            ),
            format!(
                "dapr_grpc_io_server_server_latency_bucket{},le=\"5\"}} 1",
                counted("/orders/1", "any")
            ),
            format!(
                "dapr_grpc_io_server_server_latency_bucket{},le=\"10\"}} 2",
                counted("/orders/1", "any")
            ),
            format!(
                "dapr_grpc_io_server_server_latency_count{}}} 1",
                counted("/orders/2", "any")
            ),
        ] {
            assert!(text.lines().any(|other| other == line), "{line}\n{text}");
        }
    }
}
