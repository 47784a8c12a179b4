//! Admission of requests, the same for HTTP and gRPC: whether the API is offered, the limit of
//! requests in progress, the tokens, and the log of API calls.
//!
//! Requests that wait for others have limits of their own. While an app handles a call, it makes
//! requests of its own (state, reminders, timers). With a single limit, many calls could use it up,
//! and the requests that they need would be refused. Likewise, the start of a workflow waits for
//! the response of a worker.

use std::sync::Arc;
use std::time::Duration;

use callboard_config::Config;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::server::{OpenCount, OpenCounter};
use callboard_machine::meta::OperatorSecret;
use callboard_resources::api::{ApiProtocol, EndpointGroup};
use callboard_resources::{LiveResources, ResourcePart};
use callboard_telemetry::metrics::{Metrics, computed};
use callboard_telemetry::traces::spec::ApiLoggingSpec;
use http::HeaderMap;
use http::header::USER_AGENT;
use prometheus::proto::MetricType::GAUGE;
use tokio::sync::watch;

use crate::metrics::{ApiMetrics, Label};
use crate::rights::AcceptedTokens;

/// The `Retry-After` of a refused request.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Admits requests of the API. HTTP and gRPC share it.
pub struct RequestAdmission {
    pub(crate) tokens: AcceptedTokens,
    /// The flag for the log of API calls. It overrides the Configuration.
    logs_calls: Option<bool>,
    pub(crate) metrics: Arc<ApiMetrics>,
    calls: Arc<OpenCounter>,
    others: Arc<OpenCounter>,
    /// Counts requests to the registry, which may wait for minutes until a configuration value
    /// changes.
    registry: Arc<OpenCounter>,
    workflows: Arc<OpenCounter>,
    workflow_workers: Arc<OpenCounter>,
    /// Counts requests that wait for a workflow. They may last for days, so a node that stops does
    /// not wait for them.
    workflow_waits: Arc<OpenCounter>,
    pub(crate) resources: Arc<LiveResources>,
}

impl RequestAdmission {
    pub(crate) fn new(
        config: &Config,
        metrics: Arc<Metrics>,
        resources: Arc<LiveResources>,
        operator_secret: watch::Receiver<Option<OperatorSecret>>,
    ) -> Self {
        let counters = [(); 6].map(|()| OpenCounter::new(config.limits.requests));
        let [
            calls,
            others,
            registry,
            workflows,
            workflow_workers,
            workflow_waits,
        ] = counters.clone();

        metrics.compute(move || {
            let count = counters
                .iter()
                .map(|counter| counter.count())
                .sum::<usize>() as f64;
            vec![computed(
                GAUGE,
                "callboard_http_requests_in_flight",
                "Requests of the API in progress.",
                count,
            )]
        });

        let tokens = AcceptedTokens {
            app_token: config.api_token.clone(),
            operator_secret,
        };
        let metrics = Arc::new(ApiMetrics::register(&config.metrics, metrics));
        Self {
            tokens,
            logs_calls: config.api_logging,
            metrics,
            calls,
            others,
            registry,
            workflows,
            workflow_workers,
            workflow_waits,
            resources,
        }
    }

    /// Whether the configuration allows this part of the API over `protocol`.
    pub(crate) fn offers(&self, protocol: ApiProtocol, label: Label) -> bool {
        self.offers_group(protocol, endpoint_group(label))
    }

    /// Whether the configuration allows releasing a lock, which is a separate group in Dapr.
    pub(crate) fn offers_unlock(&self, protocol: ApiProtocol) -> bool {
        self.offers_group(
            protocol,
            Some(EndpointGroup {
                name: "unlock",
                version: "v1alpha1",
            }),
        )
    }

    fn offers_group(&self, protocol: ApiProtocol, group: Option<EndpointGroup>) -> bool {
        let Some(resources) = self.resources.current_with(ResourcePart::Api) else {
            return true;
        };
        let rules = resources.configuration.api.as_ref().zip(group);
        rules.is_none_or(|(rules, group)| rules.offers(protocol, group))
    }

    /// Counts a request against its limit until the returned value is dropped. Returns `None` if
    /// the limit is reached.
    pub(crate) fn admit(&self, label: Label) -> Option<OpenCount> {
        self.counter(label).try_acquire()
    }

    fn counter(&self, label: Label) -> &Arc<OpenCounter> {
        match label {
            Label::Invoke | Label::Bindings | Label::ActorMethod => &self.calls,
            Label::ActorState
            | Label::ActorReminder
            | Label::ActorTimer
            | Label::ActorDelete
            | Label::ActorEvents
            | Label::TopicEvents
            | Label::State
            | Label::Secrets
            | Label::Configuration
            | Label::Lock
            | Label::Publish
            | Label::Jobs
            | Label::Metadata
            | Label::Health
            | Label::Shutdown
            | Label::Admin
            | Label::Refused => &self.others,
            Label::Registry => &self.registry,
            Label::Workflows => &self.workflows,
            Label::WorkflowWorker => &self.workflow_workers,
            Label::WorkflowWait => &self.workflow_waits,
        }
    }

    /// Returns the number of app requests served since the start. Failures of the node or of a
    /// callee do not count.
    pub fn served(&self) -> u64 {
        self.metrics.served()
    }

    /// Returns the number of requests in progress, without those that wait for a workflow.
    pub fn in_progress(&self) -> usize {
        let counters = [
            &self.calls,
            &self.others,
            &self.registry,
            &self.workflows,
            &self.workflow_workers,
        ];
        counters.iter().map(|counter| counter.count()).sum()
    }

    /// Begins an entry for the log of API calls, or returns `None` if the call is not logged.
    ///
    /// The argument of `method` says whether paths must be obfuscated.
    pub(crate) fn begin_log(
        &self,
        label: Label,
        headers: &HeaderMap,
        method: impl FnOnce(bool) -> String,
    ) -> Option<ApiLog> {
        let logging = self.resources.current_with(ResourcePart::ApiLogging);
        let ApiLoggingSpec {
            enabled,
            obfuscate_urls,
            omit_health_checks,
        } = logging
            .map(|resources| resources.configuration.telemetry.api_logging)
            .unwrap_or_default();

        let is_logged = self.logs_calls.or(enabled).unwrap_or(false)
            && !(omit_health_checks && label == Label::Health);
        let user_agent = || {
            headers
                .get(USER_AGENT)
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
        };
        is_logged.then(|| ApiLog {
            method: method(obfuscate_urls),
            user_agent: user_agent(),
        })
    }
}

/// Returns the name that a Configuration uses for a part of the API, or `None` if the part cannot
/// be switched off.
fn endpoint_group(label: Label) -> Option<EndpointGroup> {
    let (name, version) = match label {
        Label::Invoke => ("invoke", "v1"),
        Label::ActorMethod
        | Label::ActorState
        | Label::ActorReminder
        | Label::ActorTimer
        | Label::ActorDelete => ("actors", "v1"),
        Label::ActorEvents => ("actors", "v1alpha1"),
        Label::TopicEvents => ("subscribe", "v1alpha1"),
        Label::State => ("state", "v1"),
        Label::Secrets => ("secrets", "v1"),
        Label::Configuration => ("configuration", "v1"),
        Label::Lock => ("lock", "v1alpha1"),
        Label::Jobs => ("jobs", "v1alpha1"),
        Label::Bindings => ("bindings", "v1"),
        Label::Publish => ("publish", "v1"),
        Label::Workflows | Label::WorkflowWait | Label::WorkflowWorker => ("workflows", "v1"),
        Label::Metadata => ("metadata", "v1"),
        Label::Shutdown => ("shutdown", "v1"),
        Label::Health | Label::Admin | Label::Registry | Label::Refused => return None,
    };
    Some(EndpointGroup { name, version })
}

pub fn overloaded() -> ApiError {
    ApiError::new(
        ApiCode::Overloaded,
        "too many requests in progress on this node",
    )
    .retry_after(RETRY_AFTER)
}

/// An entry of the log of API calls. Its fields are Dapr's.
#[derive(Debug)]
pub struct ApiLog {
    method: String,
    user_agent: Option<String>,
}

impl ApiLog {
    /// Writes the entry to the log.
    ///
    /// `protocol` is HTTP or gRPC, `code` a status of that protocol, and `size` the length of the
    /// response.
    pub fn write(self, protocol: &str, code: u16, size: Option<u64>, elapsed: Duration) {
        let duration = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let Self { method, user_agent } = self;
        tracing::info!(
            method,
            useragent = user_agent,
            code,
            size,
            duration,
            "{protocol} API Called"
        );
    }
}

#[cfg(test)]
mod tests {
    use callboard_config::metrics::MetricsSpec;

    use super::*;

    #[test]
    fn calls_into_apps_and_workflows_do_not_use_up_the_limit_for_other_requests() {
        let mut config = Config::new("own");
        config.limits.requests = 1;
        let admission = RequestAdmission::new(
            &config,
            Metrics::new("own", &MetricsSpec::default()),
            Arc::default(),
            watch::channel(None).1,
        );
        let call = admission.admit(Label::ActorMethod);
        assert!(call.is_some() && admission.admit(Label::Invoke).is_none());
        let held = [Label::WorkflowWait, Label::Workflows, Label::WorkflowWorker]
            .map(|label| admission.admit(label));
        assert!(held.iter().all(Option::is_some) && admission.admit(Label::WorkflowWait).is_none());
        assert_eq!(admission.in_progress(), 3);
        assert!(admission.admit(Label::ActorState).is_some());
    }
}
