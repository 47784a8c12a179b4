//! Invocations between the apps of different nodes. Names and labels are those of Dapr.

use std::borrow::Cow;
use std::time::Duration;

use callboard_config::metrics::MetricsSpec;
use callboard_policy::access::CallerIdentity;
use callboard_telemetry::metrics::calls::{latencies, milliseconds};
use callboard_telemetry::metrics::{BoundedLabel, LabelEvidence, Metrics};
use http::StatusCode;
use prometheus::{HistogramVec, IntCounterVec, Opts};

/// How requests and answers are passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    /// One request with one answer. Only such calls have a latency.
    Unary,
    /// A gRPC call that this node forwards unchanged.
    Streaming,
}

impl CallKind {
    const fn label(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::Streaming => "streaming",
        }
    }
}

/// The invocations that this node sends and receives, and the decisions of its access control.
pub struct InvocationCalls {
    asked: IntCounterVec,
    answers: IntCounterVec,
    latency: HistogramVec,
    received: IntCounterVec,
    replies: IntCounterVec,
    access: AccessDecisions,
    apps: BoundedLabel,
    /// Namespaces and trust domains.
    origins: BoundedLabel,
}

/// What access control has decided, by the policy of the caller's app or by the default action.
struct AccessDecisions {
    allowed: DecidedBy,
    blocked: DecidedBy,
}

struct DecidedBy {
    app: IntCounterVec,
    default: IntCounterVec,
}

impl DecidedBy {
    fn new(outcome: &str) -> Self {
        let counter = |policy, by| {
            let name = format!("dapr_runtime_acl_{policy}_policy_action_{outcome}_total");
            let opts = Opts::new(
                name,
                format!("Calls {outcome} by {by} of the access control."),
            );
            IntCounterVec::new(opts, &["trustDomain", "namespace"]).expect("the names are valid")
        };
        Self {
            app: counter("app", "an app's policy"),
            default: counter("global", "the default action"),
        }
    }
}

impl InvocationCalls {
    /// Empty metrics, with the buckets of `spec`. The page shows them after
    /// [`InvocationCalls::register`].
    pub fn new(spec: &MetricsSpec) -> Self {
        let counter = |name, help, labels: &[&str]| {
            let opts = Opts::new(format!("dapr_runtime_service_invocation_{name}"), help);
            IntCounterVec::new(opts, labels).expect("the names are valid")
        };
        let latency = "dapr_runtime_service_invocation_res_recv_latency_ms";
        Self {
            asked: counter(
                "req_sent_total",
                "Requests to apps of other nodes.",
                &["dst_app_id", "type"],
            ),
            answers: counter(
                "res_recv_total",
                "Answers of those apps.",
                &["src_app_id", "status", "type"],
            ),
            latency: latencies(spec, latency, &["src_app_id", "status"]),
            received: counter(
                "req_recv_total",
                "Requests of apps of other nodes.",
                &["src_app_id", "type"],
            ),
            replies: counter(
                "res_sent_total",
                "Answers to those apps.",
                &["dst_app_id", "status", "type"],
            ),
            access: AccessDecisions {
                allowed: DecidedBy::new("allowed"),
                blocked: DecidedBy::new("blocked"),
            },
            apps: BoundedLabel::default(),
            origins: BoundedLabel::default(),
        }
    }

    /// Adds them to the page.
    pub fn register(&self, metrics: &Metrics) {
        for counter in [&self.asked, &self.answers, &self.received, &self.replies] {
            metrics.register(Ok(counter.clone()));
        }
        for outcome in [&self.access.allowed, &self.access.blocked] {
            metrics.register(Ok(outcome.app.clone()));
            metrics.register(Ok(outcome.default.clone()));
        }
        metrics.register(Ok(self.latency.clone()));
    }

    /// Access control has decided about a call of another app. `is_named`: the caller has a policy
    /// of its own.
    pub fn decided(&self, caller: Option<&CallerIdentity>, is_named: bool, is_allowed: bool) {
        let outcome = if is_allowed {
            &self.access.allowed
        } else {
            &self.access.blocked
        };
        let counter = if is_named {
            &outcome.app
        } else {
            &outcome.default
        };
        let origin = caller.map_or(["", ""], |caller| {
            [&*caller.trust_domain, &*caller.namespace]
        });
        let [trust_domain, namespace] = origin.map(|name| {
            self.origins
                .bound(Cow::Borrowed(name), LabelEvidence::of_success(is_allowed))
        });
        counter
            .with_label_values(&[&*trust_domain, &*namespace])
            .inc();
    }

    /// This node sends a request to the app `callee`.
    pub fn ask(&self, callee: &str, kind: CallKind) {
        self.asked
            .with_label_values(&[&*self.app(callee), kind.label()])
            .inc();
    }

    /// The app `callee` has answered after `took`.
    pub fn answered(&self, callee: &str, kind: CallKind, status: StatusCode, took: Duration) {
        let callee = self.app(callee);
        self.answers
            .with_label_values(&[&*callee, status.as_str(), kind.label()])
            .inc();
        if kind == CallKind::Unary {
            self.latency
                .with_label_values(&[&*callee, status.as_str()])
                .observe(milliseconds(took));
        }
    }

    /// The app `caller` has sent this node a request.
    pub fn receive(&self, caller: &str, kind: CallKind) {
        self.received
            .with_label_values(&[&*self.app(caller), kind.label()])
            .inc();
    }

    /// This node's app has answered `caller`.
    pub fn reply(&self, caller: &str, kind: CallKind, status: StatusCode) {
        self.replies
            .with_label_values(&[&*self.app(caller), status.as_str(), kind.label()])
            .inc();
    }

    /// Only the apps of nodes get here: a call to an invented app id finds no node.
    fn app<'a>(&self, app_id: &'a str) -> Cow<'a, str> {
        self.apps
            .bound(Cow::Borrowed(app_id), LabelEvidence::Confirmed)
    }
}
