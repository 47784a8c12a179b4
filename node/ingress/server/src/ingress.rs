//! The ingress of a node: what all its requests share, and what it needs from the rest of the node.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use callboard_actors::Actors;
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_config::IngressConfig;
use callboard_http::body::Body;
use callboard_ingress_core::variable::context::FlowClock;
use callboard_invoke::ServiceInvoker;
use callboard_os::own_files::OwnFiles;
use callboard_registry_server::ServiceRegistry;
use callboard_telemetry::metrics::{Metrics, PortAnswers};
use callboard_types::ClusterId;
use futures_util::future::BoxFuture;
use http::header::HeaderValue;
use http::{Request, Response};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::background::{self, BackgroundWork};
use super::client::OutboundClient;
use super::deployments::ServedProxies;
use super::follow::LiveDeployments;
use super::management::{ManagedSubject, ManagementApi, ManagementError};
use super::maps::KeyValueMaps;
use super::memory::FlowMemory;
use super::oauth_tokens::ReplicatedTokens;
use super::quotas::SharedQuotas;
use super::scripts::ScriptPool;
use super::syslog::SyslogQueues;
use super::traces::TraceRequests;

/// The largest body that policies read, unless the user allows more.
const LARGEST_BODY: u64 = 10 << 20;

/// Calls a method of an actor: its type, its id, and the request.
pub type ActorCaller = Arc<dyn Fn(String, String, Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// The parts of the node that the ingress uses.
pub struct IngressContext {
    /// The ports, routes, folder and environment file from the command line.
    pub config: IngressConfig,
    /// Calls apps and services; from [`ServiceInvoker::for_ingress`].
    pub invoker: ServiceInvoker,
    /// Calls the targets that are actors.
    pub actors: ActorCaller,
    /// Has the values of key value maps, and OAuth tokens.
    pub store: Actors,
    /// Has the bundles and the deployments of the cluster.
    pub registry: Arc<ServiceRegistry>,
    /// Counts the requests of `Quota` policies.
    pub quotas: SharedQuotas,
    /// The ingress registers its own metrics here.
    pub metrics: Arc<Metrics>,
    /// Runs probes, work after answers, and the task that watches deployments.
    pub tasks: Tasks,
    /// The largest body of a request.
    pub max_body: u64,
    /// The node's data directory.
    pub dir: PathBuf,
    /// An environment cannot name the secrets among them.
    pub own_files: OwnFiles,
    /// Goes into the checksum of the header that counts hops.
    pub cluster: ClusterId,
}

/// The ingress of a node: the deployed proxies, and the connections, caches and limits that their requests share.
pub struct Ingress {
    pub(crate) context: IngressContext,
    pub(crate) deployments: Arc<LiveDeployments>,
    pub(crate) client: OutboundClient,
    pub(crate) memory: FlowMemory,
    pub(crate) scripts: ScriptPool,
    pub(crate) maps: KeyValueMaps,
    pub(crate) oauth_tokens: ReplicatedTokens,
    /// Users who wait for the trace of a request.
    pub traces: TraceRequests,
    /// Callouts without a response.
    pub(crate) detached: BackgroundWork,
    /// Flows that run after the answer.
    pub(crate) after_answers: BackgroundWork,
    pub(crate) syslog: SyslogQueues,
    pub(crate) answers: PortAnswers,
}

impl Ingress {
    /// Without `--ingress-port` it serves nothing, but bundles can be imported and deployed through it.
    ///
    /// # Errors
    ///
    /// The environment file cannot be read, or is invalid. A broken bundle is no error: the others are served.
    pub fn start(context: IngressContext) -> anyhow::Result<Arc<Self>> {
        let failures = context.metrics.register(background::failures());
        let ingress = Arc::new(Self {
            deployments: Arc::new(LiveDeployments::new(&context)),
            client: OutboundClient::start(&context.tasks),
            memory: FlowMemory::default(),
            scripts: ScriptPool::default(),
            maps: KeyValueMaps::new(context.store.clone()),
            oauth_tokens: ReplicatedTokens::new(context.store.clone()),
            traces: TraceRequests::default(),
            detached: BackgroundWork::new("callout", &failures),
            after_answers: BackgroundWork::new("post-client-flow", &failures),
            syslog: SyslogQueues::new(&failures),
            answers: PortAnswers::register(&context.metrics, "ingress"),
            context,
        });
        ingress.deployments.clone().start()?;
        Ok(ingress)
    }

    /// What is served at this moment. A later deployment does not change the returned value.
    pub fn served(&self) -> Arc<ServedProxies> {
        self.deployments.served()
    }

    /// Answers a request of the management API; see [`subject_of`](crate::management::subject_of).
    pub async fn manage(&self, subject: ManagedSubject, request: Request<Body>) -> Response<Body> {
        ManagementApi { deployments: &self.deployments, maps: &self.maps }.answer(subject, request).await
    }

    /// Replaces the cluster's environment file, if everything that is deployed can run with it.
    ///
    /// # Errors
    ///
    /// 400 if the file is invalid or would break a proxy; otherwise the status with which the registry has failed.
    pub async fn set_environment(&self, text: Bytes) -> Result<(), ManagementError> {
        ManagementApi { deployments: &self.deployments, maps: &self.maps }.set_environment(text).await
    }

    /// The largest body of a request that policies read.
    pub(crate) fn largest_body(&self) -> u64 {
        self.context.max_body.max(LARGEST_BODY)
    }

    /// Tells the next ingress how many ingresses a request has passed. Only a node of this cluster can write it.
    pub(crate) fn write_hops(&self, hops: u32) -> HeaderValue {
        let text = format!("{hops}-{:016x}", xxh3_64_with_seed(&self.context.cluster.0.to_be_bytes(), hops.into()));
        HeaderValue::from_str(&text).unwrap_or(HeaderValue::from_static(""))
    }

    pub(crate) fn read_hops(&self, value: &HeaderValue) -> u32 {
        let hops = value.to_str().ok().and_then(|text| text.split_once('-')?.0.parse().ok());
        hops.filter(|hops| self.write_hops(*hops) == *value).unwrap_or(0)
    }
}

/// The clock of the node, for flows.
pub(crate) struct NodeClock;

impl FlowClock for NodeClock {
    fn now(&self) -> i64 {
        clock::wall().as_micros() / 1_000
    }

    fn steady(&self) -> i64 {
        clock::steady().as_micros() / 1_000
    }

    fn random(&self) -> u128 {
        rand::random()
    }
}
