//! The parts of Configuration files for logs, traces and metrics.
//!
//! Changes to the log of API calls and to the sampling rate of traces apply while the node runs.
//! The node reads the others only when it starts.

use std::collections::BTreeMap;

use callboard_config::metrics::MetricsSpec;
use callboard_telemetry::traces::spec::{ApiLoggingSpec, TracingSpec};
use callboard_telemetry::traces::{export, settings};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_yaml_ng::Value;

use super::document::EnvVars;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LoggingSpec {
    #[serde(default)]
    api_logging: Option<ApiLoggingSpec>,
}

/// The merged settings for logs, traces and metrics.
#[derive(Debug, Default, PartialEq)]
pub struct TelemetryParts {
    pub api_logging: ApiLoggingSpec,
    pub tracing: TracingSpec,
    pub metrics: MetricsSpec,
}

impl TelemetryParts {
    /// Adds the parts of a later file. One with an error changes nothing.
    pub(super) fn merge(&mut self, parts: &BTreeMap<String, Value>) {
        if let Some(spec) =
            parse_part::<LoggingSpec>(parts, "logging").and_then(|logging| logging.api_logging)
        {
            self.api_logging = spec;
        }
        if let Some(spec) = parse_part(parts, "tracing") {
            self.tracing = spec;
        }
        if let Some(spec) =
            parse_part::<MetricsSpec>(parts, "metrics").or_else(|| parse_part(parts, "metric"))
        {
            self.metrics = spec.or(std::mem::take(&mut self.metrics));
        }
    }

    /// Applies the sampling rate, if it has changed. Returns the other parts that have changed and
    /// are read only when the node starts.
    pub(super) fn apply_changes(&self, previous: &Self, env: EnvVars) -> Vec<&'static str> {
        if self.tracing != previous.tracing {
            // The rate may also come from the environment. It is the same for all collectors.
            // Only the rate is used here, which does not depend on these names.
            let (app_id, node_name) = ("", "");
            match settings::resolve(&self.tracing, env, app_id, node_name) {
                Ok(collectors) => {
                    if let Some(collector) = collectors.first() {
                        export::set_rate(collector.rate);
                    }
                }
                Err(error) => tracing::warn!("the changed spec.tracing is not used: {error}"),
            }
        }

        let needs_restart = [
            ("spec.metrics", self.metrics != previous.metrics),
            (
                "spec.tracing",
                !self.tracing.has_same_collectors(&previous.tracing),
            ),
        ];
        needs_restart
            .into_iter()
            .filter(|(_, has_changed)| *has_changed)
            .map(|(part, _)| part)
            .collect()
    }
}

fn parse_part<T: DeserializeOwned>(parts: &BTreeMap<String, Value>, key: &str) -> Option<T> {
    serde_yaml_ng::from_value(parts.get(key)?.clone()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_needs_a_restart_is_told_apart_from_others() {
        let parts = |yaml: &str| {
            let mut parts = TelemetryParts::default();
            parts.merge(&serde_yaml_ng::from_str(yaml).unwrap());
            parts
        };
        let before = parts(
            "tracing: {samplingRate: 0, zipkin: {endpointAddress: http://a}}\nmetrics: {enabled: true}",
        );
        let late = |yaml: &str| parts(yaml).apply_changes(&before, |_| None);
        let none: [&str; 0] = [];
        let same = "zipkin: {endpointAddress: http://a}}\nmetrics: {enabled: true}";
        assert_eq!(
            late(&format!(
                "tracing: {{samplingRate: 1, {same}\nlogging: {{apiLogging: {{enabled: true}}}}"
            )),
            none
        );
        assert_eq!(
            late(&format!("tracing: {{{same}\nmetric: {{rules: []}}")),
            none
        );
        assert_eq!(
            late("tracing: {zipkin: {endpointAddress: http://b}}\nmetrics: {enabled: true}"),
            ["spec.tracing"]
        );
        assert_eq!(
            late("metric: {enabled: false}"),
            ["spec.metrics", "spec.tracing"]
        );
    }
}
