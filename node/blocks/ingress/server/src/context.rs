//! What the ingress needs from the rest of the node.

use std::path::PathBuf;
use std::sync::Arc;

use callboard_actors::Actors;
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_config::IngressConfig;
use callboard_http::body::Body;
use callboard_ingress_core::variable::context::FlowClock;
use callboard_invoke::ServiceInvoker;
use callboard_os::own_files::OwnFiles;
use callboard_registry_server::ServiceRegistry;
use callboard_telemetry::metrics::Metrics;
use callboard_telemetry::stats::CallStats;
use callboard_types::ClusterId;
use futures_util::future::BoxFuture;
use http::{Request, Response};

use super::quotas::SharedQuotas;

/// Calls a method of an actor: its type, its id, and the request.
pub type ActorCaller =
    Arc<dyn Fn(String, String, Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// The parts of the node that the ingress uses.
pub struct IngressContext {
    /// The ports, routes, directory and environment file from the command line.
    pub config: IngressConfig,
    /// Calls apps and services; from [`ServiceInvoker::for_ingress`].
    pub invoker: ServiceInvoker,
    /// Calls the targets that are actors.
    pub actors: ActorCaller,
    /// Stores the values of key value maps, and OAuth tokens.
    pub store: Actors,
    /// Stores the bundles and the deployments of the cluster.
    pub registry: Arc<ServiceRegistry>,
    /// Counts the requests of `Quota` policies.
    pub quotas: SharedQuotas,
    /// The ingress registers its own metrics here.
    pub metrics: Arc<Metrics>,
    /// Records requests and their calls for operators.
    pub stats: CallStats,
    /// The namespace of the node.
    pub namespace: String,
    /// Runs probes, work after responses, and the task that watches deployments.
    pub tasks: Tasks,
    /// The largest body of a request.
    pub max_body: u64,
    /// The node's data directory.
    pub dir: PathBuf,
    /// The node's own files, whose secrets an environment must not name.
    pub own_files: OwnFiles,
    /// The cluster id, which is part of the checksum of the hop-count header.
    pub cluster: ClusterId,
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
