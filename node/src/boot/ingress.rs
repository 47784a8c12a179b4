//! Starts the HTTP ingress (the API gateway) of a node: connects it to actors, invocation and the
//! registry, and serves it on its plain and TLS ports.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use callboard_actors::api::ActorApi;
use callboard_api::NodeContext;
use callboard_base::clock;
use callboard_base::sockets::BoundTcp;
use callboard_http::server::{HttpServer, PortGroup, ServerLimits, ServerProtocols};
use callboard_ingress_server::quotas::{QuotaCounts, SharedQuotas};
use callboard_ingress_server::server::IngressServer;
use callboard_ingress_server::{ActorCaller, Ingress, IngressContext, tls};
use callboard_invoke::ServiceInvoker;
use callboard_os::own_files::OwnFiles;
use callboard_telemetry::metrics::Metrics;

/// The lowest limit for the size of a request head at the ingress. Browsers send long cookies.
const MIN_HEAD_LIMIT: usize = 64 << 10;
/// How long a client may read nothing while its response waits. Otherwise clients that are gone, or
/// that only wait, could use up all request slots.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);

/// The handles through which the ingress calls apps and actors.
pub struct IngressTargets {
    pub invoker: ServiceInvoker,
    pub actors: ActorApi,
}

/// Serves the ingress on its ports, if it has any.
pub fn start(
    node: &Arc<NodeContext>,
    targets: IngressTargets,
    metrics: Arc<Metrics>,
    counts: QuotaCounts,
    limits: ServerLimits,
    group: &PortGroup,
    (plain, secured): (Vec<BoundTcp>, Vec<BoundTcp>),
) -> anyhow::Result<HttpServer> {
    let config = &node.config;
    let limits = ServerLimits {
        head: limits.head.max(MIN_HEAD_LIMIT),
        unread_timeout: UNREAD_TIMEOUT,
        ..limits
    };
    let http = HttpServer::in_group(
        node.tasks().clone(),
        ServerProtocols::Http1AndH2c,
        limits,
        group,
    );

    let ingress = Ingress::start(IngressContext {
        config: config.ingress.clone(),
        invoker: targets.invoker.for_ingress(),
        actors: actor_caller(targets.actors),
        store: node.blocks.actors.clone(),
        registry: node.blocks.registry.clone(),
        quotas: SharedQuotas {
            node: node.cluster.joined.node(),
            counts,
            members: node.cluster.joined.meta.clone(),
            view: node.cluster.gossip.view(),
            started: clock::monotonic(),
        },
        metrics,
        stats: node.app().stats().clone(),
        namespace: config.namespace.clone(),
        tasks: node.tasks().clone(),
        max_body: config.http.max_body,
        dir: node.cluster.joined.local.dir.clone(),
        own_files: OwnFiles::from_config(config),
        cluster: node.cluster.joined.cluster()?,
    });
    let ingress = ingress.context("the HTTP ingress")?;
    // This cannot fail, because the ingress is started only once.
    let _ = node.ingress.set(ingress.clone());
    let proxy_queries = &node.blocks.proxy_queries;
    proxy_queries.connect(&ingress, node.ports.ingress);

    let connections = callboard_base::descriptors::budget().ports;
    let server = IngressServer::new(ingress.clone(), config.limits.requests, connections);
    for listener in plain {
        http.serve("ingress", listener, server.clone())?;
    }
    for listener in secured {
        let acceptor = tls::acceptor(ingress.clone()).context("the HTTP ingress")?;
        http.serve_tls("ingress-tls", listener, acceptor, server.with_tls())?;
    }
    Ok(http)
}

/// Lets the ingress call methods of actors, with the checks and errors of the actors API.
fn actor_caller(api: ActorApi) -> ActorCaller {
    let api = Arc::new(api);
    Arc::new(move |actor_type, id, request| {
        let api = api.clone();
        Box::pin(async move { api.call_from_ingress(actor_type, id, request).await })
    })
}
