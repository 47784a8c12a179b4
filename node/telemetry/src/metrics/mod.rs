//! The metrics of a node, in Prometheus' text format on a port of their own.
//!
//! Metrics that Dapr also has keep Dapr's names, so that its dashboards and alerts work: see [`calls`]. The node's own
//! metrics begin with `callboard_`. All have the label `app_id`. The library `prometheus` counts them and writes the
//! page. Values that the node has anyway are read when a client requests the page ([`Metrics::compute`]).
//!
//! Sources: Prometheus' page "Exposition formats" (text format 0.0.4), and Dapr's page "Configure metrics".

pub mod bindings;
pub mod calls;
pub mod components;
pub mod deliveries;
pub mod invocations;
mod label_rules;
mod path_labels;
pub mod publishes;
pub mod spec;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use callboard_http::body::Body;
use callboard_http::error::{ApiCode, text};
use callboard_http::grpc;
use callboard_http::server::{RequestHandler, ServedAnswer};
use calls::{GrpcCalls, HttpCall, HttpCalls};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use label_rules::LabelRules;
use prometheus::core::{Collector, Desc};
use prometheus::process_collector::ProcessCollector;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Histogram, HistogramOpts, IntCounterVec, Opts, Registry, TextEncoder};
use spec::MetricsSpec;

/// Which part of the API answered, over HTTP or gRPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Label {
    /// A call of another app, or of an external endpoint.
    Invoke,
    /// A call of an actor's method.
    ActorMethod,
    /// A read or a transaction of an actor's state.
    ActorState,
    /// A reminder is set, read or deleted.
    ActorReminder,
    /// A timer is set or deleted.
    ActorTimer,
    /// An actor is deleted.
    ActorDelete,
    /// An app hosts actors over a stream.
    ActorEvents,
    /// An app gets the events of a topic over a stream.
    TopicEvents,
    /// General state: `/v1.0/state`.
    State,
    /// A read of a secret store.
    Secrets,
    /// A read of a configuration store, or a subscription to it.
    Configuration,
    /// A lock is taken or released.
    Lock,
    /// A job is scheduled, read or deleted.
    Jobs,
    /// A call of an output binding.
    Bindings,
    /// Events are published.
    Publish,
    /// The description of the node: `/v1.0/metadata`.
    Metadata,
    /// A probe of the node's health.
    Health,
    /// A request to end the node.
    Shutdown,
    /// The cluster API: `/cluster/v1`.
    Admin,
    /// The service registry.
    Registry,
    /// The HTTP ingress.
    Ingress,
    /// Refused before it was routed.
    Refused,
}

impl Label {
    /// Whether apps use this part of the API for their work.
    const fn is_of_apps(self) -> bool {
        match self {
            Label::Invoke
            | Label::ActorMethod
            | Label::ActorState
            | Label::ActorReminder
            | Label::ActorTimer
            | Label::ActorDelete
            | Label::State
            | Label::Secrets
            | Label::Configuration
            | Label::Lock
            | Label::Publish
            | Label::Bindings
            | Label::Jobs => true,
            Label::ActorEvents
            | Label::TopicEvents
            | Label::Metadata
            | Label::Health
            | Label::Shutdown
            | Label::Admin
            | Label::Registry
            | Label::Ingress
            | Label::Refused => false,
        }
    }
}

/// Answers of a port that Dapr does not have.
struct PortAnswers {
    requests: IntCounterVec,
    seconds: Histogram,
}

impl PortAnswers {
    fn new(registry: &Registry, port: &str) -> Self {
        let requests =
            Opts::new(format!("callboard_{port}_requests_total"), format!("Requests to the {port}, by status."));
        let help = "Time from the headers of a request to the headers of its answer.";
        let seconds = seconds(&format!("callboard_{port}_request_seconds"), help);
        Self {
            requests: register(registry, IntCounterVec::new(requests, &["status"])),
            seconds: register(registry, Histogram::with_opts(seconds)),
        }
    }

    fn record(&self, status: StatusCode, took: Duration) {
        self.requests.with_label_values(&[status.as_str()]).inc();
        self.seconds.observe(took.as_secs_f64());
    }
}

/// The metrics of one node. They have a registry of their own, since a process may run two nodes.
pub struct Metrics {
    registry: Registry,
    http: HttpCalls,
    grpc: GrpcCalls,
    ingress: PortAnswers,
    registry_port: PortAnswers,
    errors: IntCounterVec,
    rules: LabelRules,
    /// See [`served`](Self::served).
    served: AtomicU64,
}

impl Metrics {
    /// The metrics of the APIs and of the process. All get the label `app_id`, also those that are registered later.
    pub fn new(app_id: &str, spec: &MetricsSpec) -> Arc<Self> {
        let labels = HashMap::from([("app_id".to_owned(), app_id.to_owned())]);
        let registry = Registry::new_custom(None, Some(labels)).expect("there is no prefix that could be empty");
        let errors = Opts::new("dapr_error_code_total", "Error answers of the API, by code.");
        let metrics = Self {
            http: HttpCalls::answered(spec),
            grpc: GrpcCalls::answered(spec),
            ingress: PortAnswers::new(&registry, "ingress"),
            registry_port: PortAnswers::new(&registry, "registry"),
            errors: register(&registry, IntCounterVec::new(errors, &["category", "error_code"])),
            rules: LabelRules::new(spec),
            served: AtomicU64::new(0),
            registry,
        };
        metrics.http.register(&metrics);
        metrics.grpc.register(&metrics);
        metrics.register(Ok(SharedCollector(Arc::new(ProcessCollector::for_self()))));
        Arc::new(metrics)
    }

    /// Counts one answer of the HTTP API.
    pub fn answered(&self, label: Label, call: &HttpCall<'_>, code: Option<ApiCode>) {
        self.http.record(call);
        self.failed(code);
        self.serves(label, call.status.as_u16() < 400);
    }

    /// Counts one answer of the HTTP ingress.
    pub fn answered_ingress(&self, status: StatusCode, took: Duration) {
        self.ingress.record(status, took);
    }

    /// Counts one answer of the registry's own ports.
    pub fn answered_registry(&self, status: StatusCode, took: Duration) {
        self.registry_port.record(status, took);
    }

    /// Counts one answer of the gRPC API. For `method` and `lengths` see [`calls::AppCalls::record_grpc`].
    pub fn answered_grpc(
        &self,
        label: Label,
        method: &str,
        status: grpc::Code,
        code: Option<ApiCode>,
        lengths: Option<[u64; 2]>,
        took: Duration,
    ) {
        self.grpc.record(method, status, lengths, took);
        self.failed(code);
        self.serves(label, !matches!(status, grpc::Code::Cancelled | grpc::Code::Internal | grpc::Code::Unavailable));
    }

    /// The number of answered requests of apps to this node. Answers that report a failure of the node or of a callee
    /// do not count, because callers may keep asking a node that stops.
    pub fn served(&self) -> u64 {
        self.served.load(Ordering::Relaxed)
    }

    fn serves(&self, label: Label, is_served: bool) {
        if is_served && label.is_of_apps() {
            self.served.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn failed(&self, code: Option<ApiCode>) {
        if let Some(code) = code {
            self.errors.with_label_values(&[code.category(), code.as_str()]).inc();
        }
    }

    /// All metrics, as Prometheus reads them.
    pub fn page(&self) -> Response<Body> {
        let mut response = Response::new(Body::full(self.render()));
        let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, kind);
        response
    }

    /// Adds a metric to the page.
    pub fn register<C: Collector + Clone + 'static>(&self, metric: prometheus::Result<C>) -> C {
        register(&self.registry, metric)
    }

    /// Adds metrics that `read` computes for each request of the page. The names that it returns must be new.
    pub fn compute(&self, read: impl Fn() -> Vec<MetricFamily> + Send + Sync + 'static) {
        let desc = |metric: &MetricFamily| {
            Desc::new(metric.name().to_owned(), metric.help().to_owned(), Vec::new(), HashMap::new())
        };
        let descs: prometheus::Result<_> = read().iter().map(desc).collect();
        self.register(descs.map(|descs| ComputedMetrics { descs, read: Arc::new(read) }));
    }

    /// The page.
    pub fn render(&self) -> String {
        let mut page = self.registry.gather();
        self.rules.apply(&mut page);
        let text = TextEncoder::new().encode_to_string(&page);
        text.expect("the registry leaves out metrics without samples")
    }
}

/// A wrong or duplicate name is a mistake in this program, so it panics at every start.
fn register<C: Collector + Clone + 'static>(registry: &Registry, metric: prometheus::Result<C>) -> C {
    let register = |metric: C| registry.register(Box::new(metric.clone())).map(|()| metric);
    metric.and_then(register).expect("each metric has a valid name of its own")
}

/// A collector that cannot be cloned.
#[derive(Clone)]
struct SharedCollector(Arc<dyn Collector>);

impl Collector for SharedCollector {
    fn desc(&self) -> Vec<&Desc> {
        self.0.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.0.collect()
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

/// A computed metric without labels.
pub fn computed(kind: MetricType, name: &str, help: &str, value: f64) -> MetricFamily {
    computed_by(kind, name, help, [([], value)])
}

/// A computed metric with a value for each set of labels.
pub fn computed_by<const LABELS: usize>(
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
        // The page shows only the one that `kind` selects.
        let (mut counter, mut gauge) = (Counter::default(), Gauge::default());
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

/// A histogram of times. All of them have the same buckets.
pub fn seconds(name: &str, help: &str) -> HistogramOpts {
    let buckets = [1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
    HistogramOpts::new(name, help).buckets(buckets.to_vec())
}

/// The metrics port.
#[derive(Clone)]
pub struct MetricsPort(pub Arc<Metrics>);

impl RequestHandler for MetricsPort {
    async fn handle(&self, request: Request<Incoming>) -> Response<ServedAnswer> {
        let is_read = request.method() == Method::GET || request.method() == Method::HEAD;
        if !is_read || !matches!(request.uri().path(), "/" | "/metrics") {
            return text(StatusCode::NOT_FOUND, "not found; the metrics are at /metrics\n").map(ServedAnswer::from);
        }
        self.0.page().map(ServedAnswer::from)
    }
}

#[cfg(test)]
mod tests {
    use prometheus::IntCounter;

    use super::*;

    #[test]
    fn errors_and_answers_to_apps_are_counted() {
        let metrics = Metrics::new("shop", &MetricsSpec::default());
        let call = |status| HttpCall {
            method: &Method::GET,
            path: "/v1.0/state/mystore/k",
            status,
            asked: 0,
            answered: 0,
            took: Duration::from_micros(100),
        };
        metrics.answered(Label::State, &call(StatusCode::OK), None);
        metrics.answered(Label::State, &call(StatusCode::BAD_REQUEST), Some(ApiCode::StateStoreNotFound));
        metrics.answered(Label::Health, &call(StatusCode::NO_CONTENT), None);
        let path = "/dapr.proto.runtime.v1.Dapr/GetState";
        metrics.answered_grpc(
            Label::State,
            path,
            grpc::Code::NotFound,
            Some(ApiCode::StateStoreNotFound),
            None,
            Duration::ZERO,
        );
        metrics.answered_grpc(Label::State, path, grpc::Code::Unavailable, None, None, Duration::ZERO);
        assert_eq!(metrics.served(), 2);
        let text = metrics.render();
        let counted =
            "dapr_error_code_total{category=\"state\",error_code=\"ERR_STATE_STORE_NOT_FOUND\",app_id=\"shop\"} 2";
        assert!(text.lines().any(|line| line == counted), "{text}");
        assert!(text.contains("process_start_time_seconds{app_id=\"shop\"} "), "{text}");
    }

    #[test]
    fn values_are_read_when_the_page_is_asked_for() {
        let metrics = Metrics::new("", &MetricsSpec::default());
        let count = metrics.register(IntCounter::new("s_total", "A counter."));
        let labels = |kind: &str| [("b", kind.to_owned()), ("a", "\"".to_owned())];
        metrics.compute(move || {
            let values = [(labels("x"), 1.0), (labels("y"), -2.5)];
            vec![
                computed_by(MetricType::GAUGE, "g", "A gauge.", values),
                computed_by(MetricType::GAUGE, "none", "Without samples.", Vec::<([_; 0], f64)>::new()),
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
