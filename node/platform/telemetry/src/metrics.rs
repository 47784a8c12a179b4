//! The metrics of a node, in Prometheus' text format on a port of their own. Each part registers
//! its own metrics.
//!
//! Metrics that Dapr also has keep Dapr's names, so that its dashboards and alerts work: see
//! [`calls`]. The node's own metrics begin with `callboard_`. All have the label `app_id`. The
//! library `prometheus` counts them and writes the page. Values that the node has anyway are read
//! when a client requests the page ([`Metrics::register_computed`]).
//!
//! `path_labels` and `histogram_limit` limit the number of label values. `path_patterns` and
//! `label_rules` apply the user's patterns and rewrites.
//!
//! Sources: Prometheus' page "Exposition formats" (text format 0.0.4), and Dapr's page "Configure
//! metrics".

pub mod calls;
mod histogram_limit;
mod label_rules;
mod path_labels;
mod path_patterns;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_config::metrics::MetricsSpec;
use callboard_http::body::Body;
use callboard_http::error::text;
use callboard_http::server::{RequestHandler, ResponseFuture, ServedResponse};
use callboard_util::human;
use histogram_limit::HistogramLimit;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use label_rules::LabelRules;
pub use path_labels::{BoundedLabel, LabelEvidence};
use prometheus::core::{Collector, Desc};
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Histogram, HistogramOpts, IntCounterVec, Opts, Registry, TextEncoder};

/// The request count and latency of a port that Dapr does not have.
pub struct PortResponses {
    requests: IntCounterVec,
    seconds: Histogram,
}

impl PortResponses {
    /// Adds empty metrics to the page. Their names begin with `callboard_{port}`.
    pub fn register(metrics: &Metrics, port: &str) -> Self {
        let requests = Opts::new(
            format!("callboard_{port}_requests_total"),
            format!("Requests to the {port}, by status."),
        );
        let help = "Time from the headers of a request to the headers of its response.";
        let seconds = seconds_histogram(&format!("callboard_{port}_request_seconds"), help);

        Self {
            requests: metrics.register(IntCounterVec::new(requests, &["status"])),
            seconds: metrics.register(Histogram::with_opts(seconds)),
        }
    }

    /// Counts one response.
    pub fn record(&self, status: StatusCode, elapsed: Duration) {
        self.requests.with_label_values(&[status.as_str()]).inc();
        self.seconds.observe(elapsed.as_secs_f64());
    }
}

/// The metrics of one node. They have a registry of their own, since a process may run two nodes.
pub struct Metrics {
    registry: Registry,
    rules: LabelRules,
    histograms: HistogramLimit,
}

impl Metrics {
    /// Creates a registry with the metrics of the process. All metrics get the label `app_id`,
    /// including those registered later.
    pub fn new(app_id: &str, spec: &MetricsSpec) -> Arc<Self> {
        let labels = HashMap::from([("app_id".to_owned(), app_id.to_owned())]);
        let registry = Registry::new_custom(None, Some(labels))
            .expect("there is no prefix that could be empty");
        let metrics = Self {
            registry,
            rules: LabelRules::new(spec),
            histograms: HistogramLimit::default(),
        };

        // The library has the metrics of the process only on Linux.
        #[cfg(target_os = "linux")]
        {
            let process = prometheus::process_collector::ProcessCollector::for_self();
            metrics.register_computed(move || process.collect());
        }
        Arc::new(metrics)
    }

    /// Builds the response to a Prometheus scrape.
    pub fn page(&self) -> Response<Body> {
        let mut response = Response::new(Body::full(self.render()));
        let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        response
    }

    /// Adds a metric to the page. A wrong or duplicate name is an error in this program, so it
    /// panics at every start.
    pub fn register<C: Collector + Clone + 'static>(&self, metric: prometheus::Result<C>) -> C {
        let register = |metric: C| {
            self.registry
                .register(Box::new(metric.clone()))
                .map(|()| metric)
        };
        metric
            .and_then(register)
            .expect("each metric has a valid name of its own")
    }

    /// Adds metrics that `read` computes for each request of the page. The names that it returns
    /// must be new.
    pub fn register_computed(&self, read: impl Fn() -> Vec<MetricFamily> + Send + Sync + 'static) {
        let desc = |metric: &MetricFamily| {
            Desc::new(
                metric.name().to_owned(),
                metric.help().to_owned(),
                Vec::new(),
                HashMap::new(),
            )
        };
        let descs: prometheus::Result<_> = read().iter().map(desc).collect();
        self.register(descs.map(|descs| ComputedMetrics {
            descs,
            read: Arc::new(read),
        }));
    }

    /// Renders all metrics in Prometheus' text format.
    pub fn render(&self) -> String {
        let mut page = self.registry.gather();
        self.rules.apply(&mut page);
        self.histograms.apply(&mut page);
        page.iter_mut().for_each(escape_labels);

        // Dapr sorts labels by name, and scripts search its page for such lines. The library puts
        // `app_id` last.
        for family in page
            .iter_mut()
            .filter(|family| family.name().starts_with("dapr_"))
        {
            for sample in family.mut_metric() {
                sample
                    .mut_label()
                    .sort_by(|left, right| left.name().cmp(right.name()));
            }
        }

        let text = TextEncoder::new().encode_to_string(&page);
        text.expect("the registry leaves out metrics without samples")
    }
}

/// Apps choose label values, which must not control the terminal of someone who reads the page.
fn escape_labels(family: &mut MetricFamily) {
    let mut labels = family.get_metric().iter().flat_map(Metric::get_label);
    if labels.any(|label| label.value().contains(human::is_unprintable)) {
        label_rules::rewrite_labels(family, |_, value| human::escape_unprintable(value));
    }
}

#[derive(Clone)]
struct ComputedMetrics {
    descs: Vec<Desc>,
    read: Arc<dyn Fn() -> Vec<MetricFamily> + Send + Sync>,
}

impl Collector for ComputedMetrics {
    fn desc(&self) -> Vec<&Desc> {
        self.descs.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        (self.read)()
    }
}

/// Builds a computed metric without labels.
pub fn computed(kind: MetricType, name: &str, help: &str, value: f64) -> MetricFamily {
    computed_with_labels(kind, name, help, [([], value)])
}

/// Builds a computed metric with a value for each set of labels.
pub fn computed_with_labels<const LABELS: usize>(
    kind: MetricType,
    name: &str,
    help: &str,
    values: impl IntoIterator<Item = ([(&'static str, String); LABELS], f64)>,
) -> MetricFamily {
    let pair = |(name, value): (&str, String)| {
        let mut pair = LabelPair::default();
        pair.set_name(name.to_owned());
        pair.set_value(value);
        pair
    };

    let metric = |(labels, value): ([_; LABELS], f64)| {
        let mut metric = Metric::from_label(labels.map(pair).into());
        // Set both values. The page shows only the one that `kind` selects.
        let mut counter = Counter::default();
        let mut gauge = Gauge::default();
        counter.set_value(value);
        gauge.set_value(value);
        metric.set_counter(counter);
        metric.set_gauge(gauge);
        metric
    };

    let mut family = MetricFamily::default();
    family.set_name(name.to_owned());
    family.set_help(help.to_owned());
    family.set_field_type(kind);
    family.set_metric(values.into_iter().map(metric).collect());
    family
}

/// Returns the options for a histogram of durations. All such histograms have the same buckets.
pub fn seconds_histogram(name: &str, help: &str) -> HistogramOpts {
    let buckets = [
        1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
        10.0,
    ];
    HistogramOpts::new(name, help).buckets(buckets.to_vec())
}

/// The request handler of the metrics port.
#[derive(Clone)]
pub struct MetricsPort(pub Arc<Metrics>);

impl RequestHandler for MetricsPort {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(async move {
            let is_read = request.method() == Method::GET || request.method() == Method::HEAD;
            if !is_read || !matches!(request.uri().path(), "/" | "/metrics") {
                return text(
                    StatusCode::NOT_FOUND,
                    "not found; the metrics are at /metrics\n",
                )
                .map(ServedResponse::from);
            }
            self.0.page().map(ServedResponse::from)
        })
    }
}

#[cfg(test)]
mod tests {
    use prometheus::IntCounter;

    use super::*;

    #[test]
    fn values_are_read_when_the_page_is_asked_for() {
        let metrics = Metrics::new("", &MetricsSpec::default());
        let count = metrics.register(IntCounter::new("s_total", "A counter."));
        let labels = |kind: &str| [("b", kind.to_owned()), ("a", "\"".to_owned())];
        metrics.register_computed(move || {
            let values = [(labels("x"), 1.0), (labels("y"), -2.5)];
            vec![
                computed_with_labels(MetricType::GAUGE, "g", "A gauge.", values),
                computed_with_labels(
                    MetricType::GAUGE,
                    "none",
                    "Without samples.",
                    Vec::<([_; 0], f64)>::new(),
                ),
            ]
        });
        count.inc_by(3);
        let text = metrics.render();
        for line in [
            "# TYPE g gauge",
            r#"g{b="x",a="\"",app_id=""} 1"#,
            r#"g{b="y",a="\"",app_id=""} -2.5"#,
            "# HELP s_total A counter.",
            r#"s_total{app_id=""} 3"#,
        ] {
            assert!(text.lines().any(|other| other == line), "{line}\n{text}");
        }
        assert!(!text.contains("Without samples"), "{text}");
    }
}
