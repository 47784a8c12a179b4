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

    /// Returns the label value that a call to `path` gets while there is room for more values.
    pub fn candidate<'a>(&'a self, path: &'a str) -> PathCandidate<'a> {
        let pattern = self
            .patterns
            .as_ref()
            .and_then(|patterns| patterns.find(path));
        match pattern {
            Some(pattern) => PathCandidate::whole(pattern, None),
            None if !self.labels_unmatched => {
                PathCandidate::whole(if path == APP_CONFIG_PATH { path } else { "" }, None)
            }
            None => match strip_ids(path) {
                Some(parts) => PathCandidate {
                    parts,
                    limit: Some(&self.without_ids),
                },
                None => PathCandidate::whole(path, Some(&self.values)),
            },
        }
    }
}

/// The label value of a path before the limit on values is applied. Building it allocates nothing.
pub(super) struct PathCandidate<'a> {
    /// The value is these texts in a row.
    pub parts: [&'a str; 3],
    /// `None` for a value that callers cannot choose.
    limit: Option<&'a BoundedLabel>,
}

impl<'a> PathCandidate<'a> {
    fn whole(value: &'a str, limit: Option<&'a BoundedLabel>) -> Self {
        Self {
            parts: [value, "", ""],
            limit,
        }
    }

    /// Returns the label value under which the call is recorded. Once that has been the candidate
    /// itself, it always is.
    pub fn bound(&self, evidence: LabelEvidence) -> Cow<'a, str> {
        let value = Cow::Owned(self.parts.concat());
        match self.limit {
            Some(limit) => limit.bound(value, evidence),
            None => value,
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

/// Removes ids and keys from a path of the Dapr API, and returns the parts of what remains. Returns
/// `None` for any other path, and for one without a leading slash.
fn strip_ids(path: &str) -> Option<[&str; 3]> {
    // The positions of the first slashes. Those that the path lacks are at its end.
    let mut slashes = [path.len(); 6];
    let mut count = 0;
    for (slash, found) in slashes
        .iter_mut()
        .zip(memchr::memchr_iter(b'/', path.as_bytes()))
    {
        *slash = found;
        count += 1;
    }
    if slashes[0] != 0 || count < 3 {
        return None;
    }
    let segment = |index: usize| &path[slashes[index] + 1..slashes[index + 1]];
    let first = |segments: usize| &path[..slashes[segments]];

    if segment(0) == "actors" {
        // Requests from a node to its app. Dapr's dashboards expect them without the first slash.
        return Some([&first(2)[1..], "/{id}", &path[slashes[3]..]]);
    }
    if !segment(0).starts_with("v1.0") {
        return None;
    }

    match (segment(1), count) {
        ("actors", 5..) => Some([first(3), "/{id}/", segment(4)]),
        ("state" | "secrets" | "configuration", _) => Some([first(3), "", ""]),
        ("jobs", 3) => Some([first(2), "/{name}", ""]),
        ("workflows", 4) => Some([first(3), "/{instanceId}", ""]),
        ("workflows", 5..) if segment(4) != "start" => {
            Some([first(3), "/{instanceId}/", segment(4)])
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use callboard_config::metrics::{HttpMetricsSpec, LabelRule, MetricRule};

    fn labels(spec: &MetricsSpec) -> impl Fn(&str) -> String + use<> {
        let labels = PathLabels::new(spec, "dapr_http_server");
        move |path| {
            labels
                .candidate(path)
                .bound(LabelEvidence::Confirmed)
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
