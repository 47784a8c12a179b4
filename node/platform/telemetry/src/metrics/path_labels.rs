//! Computes the metric label `path` of HTTP calls. Each distinct value is a time series that stays
//! in memory.
//!
//! As in Dapr, the labels for the Dapr API contain no ids: `/v1.0/actors/Cat/{id}/method`. Callers
//! choose the paths of apps, so the number of labels has a limit. All further paths share one
//! label. An unauthenticated client can invent paths, so those that have never succeeded have a
//! small limit of their own.

use std::borrow::Cow;
use std::collections::HashSet;

use callboard_config::metrics::MetricsSpec;
use parking_lot::RwLock;
use smallvec::SmallVec;

use super::label_rules::{LabelRewrite, apply_rewrites, rules_for};
use super::path_patterns::PathPatterns;

/// The maximum number of confirmed values of one label.
const MAX_VALUES: usize = 500;
/// The maximum number of values that have had no successful call.
const MAX_UNCONFIRMED: usize = 100;
/// The maximum length of a value, in bytes. The metrics page repeats the value for each bucket of a
/// histogram.
const MAX_LENGTH: usize = 512;
/// The label for all values that have no label of their own.
pub(super) const OTHER: &str = "_";
/// The only unmatched path that keeps its label when `increasedCardinality` is off.
const APP_CONFIG_PATH: &str = "/dapr/config";

/// Maps request paths to a bounded set of label values.
pub(super) struct PathLabels {
    patterns: Option<PathPatterns>,
    /// Whether a path that matches no pattern has a label of its own.
    labels_unmatched: bool,
    values: BoundedLabel,
    /// Paths of actors, state and jobs. They have their own limit, which an app that responds to
    /// every path cannot use up.
    without_ids: BoundedLabel,
}

impl PathLabels {
    /// Creates the path labels for the metrics whose names begin with `metric`.
    pub fn new(spec: &MetricsSpec, metric: &str) -> Self {
        let http = spec.http.clone().unwrap_or_default();
        Self {
            patterns: http.path_matching.as_deref().map(PathPatterns::new),
            labels_unmatched: http.increased_cardinality.unwrap_or(true),
            values: BoundedLabel::new(spec, metric, "path"),
            without_ids: BoundedLabel::new(spec, metric, "path"),
        }
    }

    /// Returns the label value under which a call to `path` is recorded.
    pub fn label_for<'a>(&'a self, path: &'a str, evidence: LabelEvidence) -> Cow<'a, str> {
        if let Some(pattern) = self
            .patterns
            .as_ref()
            .and_then(|patterns| patterns.find(path))
        {
            return Cow::Borrowed(pattern);
        }

        if !self.labels_unmatched {
            return Cow::Borrowed(if path == APP_CONFIG_PATH {
                APP_CONFIG_PATH
            } else {
                ""
            });
        }

        match strip_ids(path) {
            whole @ Cow::Borrowed(_) => self.values.bound(whole, evidence),
            shortened @ Cow::Owned(_) => self.without_ids.bound(shortened, evidence),
        }
    }
}

/// Whether a call has shown that the value of a label names something real.
#[derive(Debug, Clone, Copy)]
pub enum LabelEvidence {
    /// A call with this value has succeeded.
    Confirmed,
    /// A caller may have invented the value.
    Unconfirmed,
}

impl LabelEvidence {
    /// Returns the evidence of a call that has succeeded or failed.
    pub const fn from_success(is_success: bool) -> Self {
        if is_success {
            Self::Confirmed
        } else {
            Self::Unconfirmed
        }
    }
}

/// Limits the number of values of a label whose values callers choose.
#[derive(Default)]
pub struct BoundedLabel {
    confirmed: LabelValues,
    unconfirmed: LabelValues,
    rules: Vec<LabelRewrite>,
}

impl BoundedLabel {
    /// Creates a label for the metrics whose names begin with `metric`.
    pub fn new(spec: &MetricsSpec, metric: &str, label: &str) -> Self {
        Self {
            rules: rules_for(spec, metric, label),
            ..Self::default()
        }
    }

    /// Returns the label value to record for `value`.
    ///
    /// Within the limit, this is the value itself. Beyond it, it is the value as rewritten by the
    /// user's rules, or else `_`.
    pub fn bound<'a>(&self, value: Cow<'a, str>, evidence: LabelEvidence) -> Cow<'a, str> {
        let (values, other_values, limit) = match evidence {
            LabelEvidence::Confirmed => (&self.confirmed, &self.unconfirmed, MAX_VALUES),
            LabelEvidence::Unconfirmed => (&self.unconfirmed, &self.confirmed, MAX_UNCONFIRMED),
        };
        let admits = |value: &str, limit: usize| {
            other_values.known.read().contains(value) || values.try_admit(value, limit)
        };

        if admits(&value, limit) {
            return value;
        }

        let rewritten = apply_rewrites(self.rules.iter(), &value);
        // Rewritten values have a higher limit. They need one too, because the rules may keep a
        // part that callers choose.
        if rewritten != *value && admits(&rewritten, 2 * limit) {
            Cow::Owned(rewritten)
        } else {
            Cow::Borrowed(OTHER)
        }
    }
}

#[derive(Default)]
struct LabelValues {
    known: RwLock<HashSet<Box<str>, foldhash::fast::RandomState>>,
}

impl LabelValues {
    /// Adds the value if it is short enough and the set is below `limit`. Returns whether it is in
    /// the set.
    fn try_admit(&self, value: &str, limit: usize) -> bool {
        let (is_known, is_full) = {
            let known = self.known.read();
            (known.contains(value), known.len() >= limit)
        };
        if is_known || is_full || value.len() > MAX_LENGTH {
            return is_known;
        }

        let mut known = self.known.write();
        if known.len() < limit {
            known.insert(value.into());
        }
        known.contains(value)
    }
}

/// Removes ids and keys from a path of the Dapr API. Any other path is returned borrowed.
fn strip_ids(path: &str) -> Cow<'_, str> {
    let names = path.strip_prefix('/').unwrap_or(path);

    match split_segments(names)[..] {
        // Requests from a node to its app. Dapr's dashboards expect them without the first slash.
        ["actors", actor_type, id, ..] => {
            let rest = &names["actors//".len() + actor_type.len() + id.len()..];
            ["actors/", actor_type, "/{id}", rest].concat().into()
        }
        [
            version,
            api @ ("state" | "secrets" | "configuration"),
            store,
            ..,
        ] if version.starts_with("v1.0") => format!("/{version}/{api}/{store}").into(),
        [version, "jobs", _] if version.starts_with("v1.0") => {
            format!("/{version}/jobs/{{name}}").into()
        }
        [version, "workflows", component, _] if version.starts_with("v1.0") => {
            format!("/{version}/workflows/{component}/{{instanceId}}").into()
        }
        [version, "workflows", component, _, verb, ..]
            if version.starts_with("v1.0") && verb != "start" =>
        {
            format!("/{version}/workflows/{component}/{{instanceId}}/{verb}").into()
        }
        [version, "actors", actor_type, _, part, ..] if version.starts_with("v1.0") => {
            ["/", version, "/actors/", actor_type, "/{id}/", part]
                .concat()
                .into()
        }
        _ => path.into(),
    }
}

/// Splits a path into at most six parts, like `splitn`. Every call of an actor does this twice, and
/// a scan of the bytes is cheaper than a search for each short segment.
fn split_segments(path: &str) -> SmallVec<[&str; 6]> {
    let mut segments = SmallVec::new();
    let mut rest = path;
    while segments.len() < 5
        && let Some(slash) = rest.bytes().position(|byte| byte == b'/')
    {
        segments.push(&rest[..slash]);
        rest = &rest[slash + 1..];
    }
    segments.push(rest);
    segments
}

#[cfg(test)]
mod tests {
    use super::*;
    use callboard_config::metrics::{HttpMetricsSpec, LabelRule, MetricRule};

    fn labels(spec: &MetricsSpec) -> impl Fn(&str) -> String + use<> {
        let labels = PathLabels::new(spec, "dapr_http_server");
        move |path| {
            labels
                .label_for(path, LabelEvidence::Confirmed)
                .into_owned()
        }
    }

    fn http(http: HttpMetricsSpec) -> MetricsSpec {
        MetricsSpec {
            http: Some(http),
            ..MetricsSpec::default()
        }
    }

    /// daprd/metrics/http/cardinality/{high,low}.go
    #[test]
    fn paths_have_no_ids_and_none_at_all_if_the_user_says_so() {
        let of = labels(&MetricsSpec::default());
        let no = labels(&http(HttpMetricsSpec {
            increased_cardinality: Some(false),
            ..HttpMetricsSpec::default()
        }));
        for (path, expected) in [
            (
                "/v1.0/invoke/myapp/method/hi",
                "/v1.0/invoke/myapp/method/hi",
            ),
            ("/v1.0/state/mystore/myvalue", "/v1.0/state/mystore"),
            ("/v1.0/state/mystore", "/v1.0/state/mystore"),
            (
                "/v1.0/actors/cat/felix/method/stroke",
                "/v1.0/actors/cat/{id}/method",
            ),
            ("/v1.0-alpha1/jobs/nightly", "/v1.0-alpha1/jobs/{name}"),
            (
                "/v1.0/workflows/dapr/order/start",
                "/v1.0/workflows/dapr/order/start",
            ),
            (
                "/v1.0/workflows/dapr/7",
                "/v1.0/workflows/dapr/{instanceId}",
            ),
            (
                "/v1.0/workflows/dapr/7/raiseEvent/paid",
                "/v1.0/workflows/dapr/{instanceId}/raiseEvent",
            ),
            (
                "/actors/cat/felix/method/remind/feed",
                "actors/cat/{id}/method/remind/feed",
            ),
            ("/actors/cat/felix", "actors/cat/{id}"),
            ("/orders/state/1", "/orders/state/1"),
            ("/", "/"),
        ] {
            assert_eq!(
                (of(path), no(path)),
                (expected.to_owned(), String::new()),
                "{path}"
            );
        }
        assert_eq!(no("/dapr/config"), "/dapr/config");
    }

    /// daprd/metrics/http/pathmatching/{high,low}.go
    #[test]
    fn a_path_that_matches_a_pattern_has_it_as_its_label() {
        let patterns = ["/orders/{orderID}", "/orders/1234", "/files/"].map(str::to_owned);
        let path_matching = Some(patterns.into());
        let few = HttpMetricsSpec {
            increased_cardinality: Some(false),
            path_matching,
            ..HttpMetricsSpec::default()
        };
        let many = HttpMetricsSpec {
            increased_cardinality: None,
            ..few.clone()
        };
        let invoked = "/v1.0/invoke/{app_id}/method/orders/{orderID}";
        for (path, by_few, by_many) in [
            ("/orders/1111", "/orders/{orderID}", "/orders/{orderID}"),
            ("/orders/1234", "/orders/1234", "/orders/1234"),
            ("/files/a/b", "/files/", "/files/"),
            ("/v1.0/invoke/shop/method/orders/1", invoked, invoked),
            (
                "/v1.0/invoke/shop/method/items/1",
                "",
                "/v1.0/invoke/shop/method/items/1",
            ),
            ("/items/1", "", "/items/1"),
        ] {
            assert_eq!(labels(&http(few.clone()))(path), by_few, "{path}");
            assert_eq!(labels(&http(many.clone()))(path), by_many, "{path}");
        }
    }

    #[test]
    fn when_there_are_too_many_paths_the_rules_of_the_user_shorten_others() {
        let regex = [
            ("/orders/".to_owned(), "/orders/.+".to_owned()),
            ("x".to_owned(), "(".to_owned()),
        ]
        .into();
        let labels_of_rule = vec![LabelRule {
            name: "path".into(),
            regex,
        }];
        let rule = MetricRule {
            name: "dapr_http_server_request_count".into(),
            labels: labels_of_rule,
        };
        let of = labels(&MetricsSpec {
            rules: Some(vec![rule]),
            ..MetricsSpec::default()
        });
        for number in 0..MAX_VALUES {
            assert_eq!(
                of(&format!("/orders/{number}")),
                format!("/orders/{number}")
            );
        }
        assert_eq!(
            ["/orders/a746", "/orders/a747", "/items/a746"].map(of),
            ["/orders/", "/orders/", "_"]
        );
    }

    #[test]
    fn callers_cannot_make_labels_without_end() {
        let of = labels(&MetricsSpec::default());
        for number in 0..MAX_VALUES {
            assert_eq!(of(&format!("/{number}")), format!("/{number}"));
        }
        assert_eq!(
            (of("/one-more"), of("/0")),
            ("_".to_owned(), "/0".to_owned())
        );
    }
}
