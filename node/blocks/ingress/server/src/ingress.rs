//! Assembles and starts the HTTP ingress of a node: the deployed API proxies, and the connections,
//! caches and limits that all their requests share.

use std::sync::Arc;

use bytes::Bytes;
use callboard_base::tasks::TaskKind;
use callboard_http::body::Body;
use callboard_telemetry::metrics::PortResponses;
use http::header::HeaderValue;
use http::{Request, Response};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::background::{self, BackgroundWork};
use super::caches::FlowCaches;
use super::client::OutboundClient;
use super::context::IngressContext;
use super::deployments::ServedProxies;
use super::follow::LiveDeployments;
use super::management::{ManagedSubject, ManagementApi, ManagementError};
use super::maps::KeyValueMaps;
use super::oauth_tokens::ReplicatedTokens;
use super::scripts::ScriptPool;
use super::syslog::SyslogQueues;
use super::traces::TraceRequests;

/// The largest body that policies read, unless the user allows more.
const DEFAULT_MAX_PARSED_BODY: u64 = 10 << 20;

/// The ingress of a node: the deployed proxies, and the connections, caches and limits that their
/// requests share.
pub struct Ingress {
    pub(crate) context: IngressContext,
    pub(crate) deployments: Arc<LiveDeployments>,
    pub(crate) client: OutboundClient,
    pub(crate) caches: FlowCaches,
    pub(crate) scripts: ScriptPool,
    pub(crate) maps: KeyValueMaps,
    pub(crate) oauth_tokens: ReplicatedTokens,
    /// Users who wait for the trace of a request.
    pub traces: TraceRequests,
    /// Callouts without a response.
    pub(crate) detached: BackgroundWork,
    /// Flows that run after the response.
    pub(crate) post_client_flows: BackgroundWork,
    pub(crate) syslog: SyslogQueues,
    pub(crate) responses: PortResponses,
}

impl Ingress {
    /// Starts the ingress.
    ///
    /// Without `--ingress-port` it serves nothing, but bundles can be imported and deployed through
    /// it.
    ///
    /// # Errors
    ///
    /// The environment file cannot be read, or is invalid. A broken bundle is not an error: the
    /// others are served.
    pub fn start(context: IngressContext) -> anyhow::Result<Arc<Self>> {
        let failures = context.metrics.register(background::failure_counter());
        let ingress = Arc::new(Self {
            deployments: Arc::new(LiveDeployments::new(&context)),
            client: OutboundClient::start(&context.tasks),
            caches: FlowCaches::new(context.store.clone(), context.tasks.problems().clone()),
            scripts: ScriptPool::default(),
            maps: KeyValueMaps::new(context.store.clone()),
            oauth_tokens: ReplicatedTokens::new(context.store.clone()),
            traces: TraceRequests::default(),
            detached: BackgroundWork::new("callout", &failures),
            post_client_flows: BackgroundWork::new("post-client-flow", &failures),
            syslog: SyslogQueues::new(&failures),
            responses: PortResponses::register(&context.metrics, "ingress"),
            context,
        });

        ingress.deployments.clone().start()?;
        if ingress.deployments.is_serving() {
            ingress.follow_cache_removals();
        }
        Ok(ingress)
    }

    fn follow_cache_removals(self: &Arc<Self>) {
        let ingress = self.clone();
        self.context
            .tasks
            .spawn(TaskKind::Service, "ingress-cache", async move {
                let environment = || ingress.served().environment.settings.name.clone();
                tokio::select! {
                    biased;
                    () = ingress.context.tasks.stopping() => {}
                    () = ingress.caches.follow_removals(environment) => {}
                }
            });
    }

    /// What is served at this moment. A later deployment does not change the returned value.
    pub fn served(&self) -> Arc<ServedProxies> {
        self.deployments.served()
    }

    /// Handles a request of the management API; see
    /// [`subject_for_path`](crate::management::subject_for_path).
    pub async fn manage(&self, subject: ManagedSubject, request: Request<Body>) -> Response<Body> {
        ManagementApi {
            deployments: &self.deployments,
            maps: &self.maps,
        }
        .handle(subject, request)
        .await
    }

    /// Replaces the cluster's environment file, if everything that is deployed can run with it.
    ///
    /// # Errors
    ///
    /// 400 if the file is invalid or would break a proxy; otherwise the status with which the
    /// registry has failed.
    pub async fn set_environment(&self, text: Bytes) -> Result<(), ManagementError> {
        ManagementApi {
            deployments: &self.deployments,
            maps: &self.maps,
        }
        .set_environment(text)
        .await
    }

    /// The largest body of a request that policies read.
    pub(crate) fn max_parsed_body(&self) -> u64 {
        self.context.max_body.max(DEFAULT_MAX_PARSED_BODY)
    }

    /// Encodes the number of ingresses that a request has passed, with a checksum that only a node
    /// of this cluster can compute. The count ends requests that loop.
    pub(crate) fn write_hops(&self, hops: u32) -> HeaderValue {
        let text = format!(
            "{hops}-{:016x}",
            xxh3_64_with_seed(&self.context.cluster.0.to_be_bytes(), hops.into())
        );
        HeaderValue::from_str(&text).unwrap_or(HeaderValue::from_static(""))
    }

    /// Decodes the hop count. Returns 0 if the value is malformed or its checksum is wrong.
    pub(crate) fn read_hops(&self, value: &HeaderValue) -> u32 {
        let claimed = value.to_str().ok().and_then(|text| {
            let (hops, _checksum) = text.split_once('-')?;
            hops.parse::<u32>().ok()
        });
        match claimed {
            Some(hops) if self.write_hops(hops) == *value => hops,
            Some(_) | None => 0,
        }
    }
}
