//! `spec.metrics` of a Configuration: which labels the metrics of calls have.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The `spec.metrics` section. Each setting is `None` if no file has it.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MetricsSpec {
    /// Whether the node has a port for metrics.
    pub enabled: Option<bool>,
    /// Upper bounds of latencies, in milliseconds.
    pub latency_distribution_buckets: Option<Vec<f64>>,
    /// Which labels the metrics of HTTP calls have.
    pub http: Option<HttpMetricsSpec>,
    /// The rules that rewrite label values.
    pub rules: Option<Vec<MetricRule>>,
}

impl MetricsSpec {
    /// Fills in the missing settings from an earlier file.
    #[must_use]
    pub fn or(self, earlier: Self) -> Self {
        Self {
            enabled: self.enabled.or(earlier.enabled),
            latency_distribution_buckets: self
                .latency_distribution_buckets
                .or(earlier.latency_distribution_buckets),
            http: self.http.or(earlier.http),
            rules: self.rules.or(earlier.rules),
        }
    }
}

/// `spec.metrics.http`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HttpMetricsSpec {
    /// Whether the label `path` has the paths that callers choose. It has them unless this is
    /// `false`.
    pub increased_cardinality: Option<bool>,
    /// Patterns such as `/orders/{id}`. A path that matches one has the pattern as its label.
    pub path_matching: Option<Vec<String>>,
    /// Whether the label `method` is empty.
    pub exclude_verbs: Option<bool>,
}

/// An entry of `spec.metrics.rules`: it rewrites labels of one metric.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct MetricRule {
    /// The metric.
    pub name: String,
    /// One entry for each label that is rewritten.
    pub labels: Vec<LabelRule>,
}

/// How the values of one label are rewritten.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct LabelRule {
    /// The label, such as `path`.
    pub name: String,
    /// Regular expressions. The key of each is the text that replaces what it matches.
    pub regex: BTreeMap<String, String>,
}
