//! Admission of requests, the same for HTTP and gRPC: whether the API is offered, the limit of
//! requests in progress, the tokens, and the log of API calls.
//!
//! Requests that wait for others have limits of their own. While an app handles a call, it makes
//! requests of its own (state, reminders, timers). With a single limit, many calls could use it up,
//! and the requests that they need would be refused. So each [`RequestPool`] has a limit.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::problems::NodeProblems;
use callboard_config::Config;
use callboard_handler::{RequestClass, RequestPool};
use callboard_http::error::{ApiCode, ApiError, report_overload};
use callboard_http::server::{OpenCounter, OpenGuard};
use callboard_machine::meta::OperatorSecret;
use callboard_resources::api::ApiProtocol;
use callboard_resources::{LiveResources, ResourcePart};
use callboard_telemetry::metrics::{Metrics, computed};
use callboard_telemetry::traces::spec::ApiLoggingSpec;
use http::HeaderMap;
use http::header::USER_AGENT;
use prometheus::proto::MetricType::GAUGE;
use tokio::sync::watch;

use crate::metrics::ApiMetrics;
use crate::rights::AcceptedTokens;

/// The `Retry-After` of a refused request.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Admits requests of the API. HTTP and gRPC share it.
pub struct RequestAdmission {
    pub(crate) tokens: AcceptedTokens,
    /// The command-line flag for the log of API calls. It overrides the Dapr Configuration
    /// resource.
    logs_calls: Option<bool>,
    pub(crate) metrics: Arc<ApiMetrics>,
    calls: Arc<OpenCounter>,
    general: Arc<OpenCounter>,
    long_polls: Arc<OpenCounter>,
    work_control: Arc<OpenCounter>,
    workers: Arc<OpenCounter>,
    work_waits: Arc<OpenCounter>,
    pub(crate) resources: Arc<LiveResources>,
    problems: NodeProblems,
}

impl RequestAdmission {
    pub(crate) fn new(
        config: &Config,
        metrics: Arc<Metrics>,
        resources: Arc<LiveResources>,
        operator_secret: watch::Receiver<Option<OperatorSecret>>,
        problems: NodeProblems,
    ) -> Self {
        let counters = [(); 6].map(|()| OpenCounter::new(config.limits.requests));
        let [
            calls,
            general,
            long_polls,
            work_control,
            workers,
            work_waits,
        ] = counters.clone();

        metrics.register_computed(move || {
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
            general,
            long_polls,
            work_control,
            workers,
            work_waits,
            resources,
            problems,
        }
    }

    /// Whether the configuration allows requests of this class over `protocol`.
    pub(crate) fn offers(&self, protocol: ApiProtocol, class: &RequestClass) -> bool {
        let Some(resources) = self.resources.current_with(ResourcePart::Api) else {
            return true;
        };
        let (Some(rules), Some(group)) = (resources.configuration.api.as_ref(), class.group) else {
            return true;
        };
        rules.offers(protocol, group)
    }

    /// Counts a request against its limit until the returned value is dropped. Returns `None` if
    /// the limit is reached.
    pub(crate) fn admit(&self, class: &RequestClass) -> Option<OpenGuard> {
        let slot = self.counter(class.pool).try_acquire();
        if slot.is_none() {
            report_overload(&self.problems, "requests", &overloaded().message);
        }
        slot
    }

    fn counter(&self, pool: RequestPool) -> &Arc<OpenCounter> {
        match pool {
            RequestPool::Calls => &self.calls,
            RequestPool::General => &self.general,
            RequestPool::LongPolls => &self.long_polls,
            RequestPool::WorkControl => &self.work_control,
            RequestPool::Workers => &self.workers,
            RequestPool::WorkWaits => &self.work_waits,
        }
    }

    /// Returns the number of app requests served since the start. Failures of the node or of a
    /// callee do not count.
    pub fn served(&self) -> u64 {
        self.metrics.served()
    }

    /// Returns the number of requests in progress, without those in [`RequestPool::WorkWaits`].
    pub fn in_progress(&self) -> usize {
        let counters = [
            &self.calls,
            &self.general,
            &self.long_polls,
            &self.work_control,
            &self.workers,
        ];
        counters.iter().map(|counter| counter.count()).sum()
    }

    /// Begins an entry for the log of API calls, or returns `None` if the call is not logged.
    ///
    /// `method` returns the name of the call, or `None` if the settings omit such calls.
    pub(crate) fn begin_log(
        &self,
        headers: &HeaderMap,
        method: impl FnOnce(ApiLoggingSpec) -> Option<String>,
    ) -> Option<ApiLog> {
        let logging = self.resources.current_with(ResourcePart::ApiLogging);
        let spec = logging
            .map(|resources| resources.configuration.telemetry.api_logging)
            .unwrap_or_default();
        if !self.logs_calls.or(spec.enabled).unwrap_or(false) {
            return None;
        }

        Some(ApiLog {
            method: method(spec)?,
            user_agent: headers
                .get(USER_AGENT)
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()),
        })
    }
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
    use crate::grpc::method::CalledMethod;

    #[test]
    fn calls_into_apps_and_workflows_do_not_use_up_the_limit_for_other_requests() {
        let mut config = Config::new("own");
        config.limits.requests = 1;
        let admission = RequestAdmission::new(
            &config,
            Metrics::new("own", &MetricsSpec::default()),
            Arc::default(),
            watch::channel(None).1,
            NodeProblems::default(),
        );
        let admit = |path: String| admission.admit(CalledMethod::from_path(&path).class());
        let dapr = |name: &str| admit(format!("/dapr.proto.runtime.v1.Dapr/{name}"));
        let task_hub = |name: &str| admit(format!("/TaskHubSidecarService/{name}"));

        let call = dapr("InvokeActor");
        assert!(call.is_some() && dapr("InvokeService").is_none());
        let held = ["WaitForInstanceStart", "StartInstance", "GetWorkItems"].map(task_hub);
        assert!(held.iter().all(Option::is_some) && task_hub("WaitForInstanceStart").is_none());
        assert_eq!(admission.in_progress(), 3);
        assert!(dapr("GetActorState").is_some());
    }
}
