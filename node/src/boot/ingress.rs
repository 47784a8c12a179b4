//! Starts the HTTP ingress of a node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use callboard_api::{NodeContext, actor_caller};
use callboard_base::clock;
use callboard_base::sockets::BoundTcp;
use callboard_http::server::{HttpServer, PortGroup, ServerLimits, ServerProtocols};
use callboard_ingress_server::quotas::{QuotaCounts, SharedQuotas};
use callboard_ingress_server::server::IngressServer;
use callboard_ingress_server::{Ingress, IngressContext, tls};
use callboard_invoke::ServiceInvoker;
use callboard_os::own_files::OwnFiles;
use callboard_telemetry::metrics::Metrics;

/// The lowest limit for the size of a request head at the ingress. Browsers send long cookies.
const MIN_HEAD_LIMIT: usize = 64 << 10;
/// How long a client may read nothing while its response waits. Otherwise clients that are gone, or
/// that only wait, could use up all request slots.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the ingress on its ports, if it has any.
pub fn start(
    node: &Arc<NodeContext>,
    invoker: &ServiceInvoker,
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
        invoker: invoker.for_ingress(),
        actors: actor_caller(node),
        store: node.actors.clone(),
        registry: node.registry.clone(),
        quotas: SharedQuotas {
            node: node.cluster.joined.node(),
            counts,
            members: node.cluster.joined.meta.clone(),
            view: node.cluster.gossip.view(),
            started: clock::monotonic(),
        },
        metrics,
        tasks: node.tasks().clone(),
        max_body: config.http.max_body,
        dir: node.cluster.joined.local.dir.clone(),
        own_files: OwnFiles::from_config(config),
        cluster: node.cluster.joined.cluster()?,
    });
    let ingress = ingress.context("the HTTP ingress")?;
    // The node does this once, when it starts.
    let _ = node.ingress.set(ingress.clone());

    let server = IngressServer::new(ingress.clone(), config.limits.requests, limits.connections);
    for listener in plain {
        http.serve("ingress", listener, server.clone())?;
    }
    for listener in secured {
        let acceptor = tls::acceptor(ingress.clone()).context("the HTTP ingress")?;
        http.serve_tls("ingress-tls", listener, acceptor, server.with_tls())?;
    }
    Ok(http)
}
