//! Checks the health of target servers, as the load balancers of bundles say.

use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_base::tasks::{TaskKind, Tasks};
use callboard_http::body::Body;
use callboard_http::client::http1::{Http1Pool, OPEN, PoolLimits};
use callboard_http::client::net::{ServerAddress, TlsTarget};
use callboard_http::client::tls;
use callboard_ingress_core::target::{HealthMonitor, LoadBalancer, ProbeRequest};
use http::header::{HOST, HeaderName, HeaderValue};
use http::{Method, Request};

use super::environment::LoadedEnvironment;
use super::{ServedProxies, client};

/// A probe has a connection of its own.
const LIMITS: PoolLimits = PoolLimits {
    connections: 1,
    idle: 0,
    idle_for: Duration::ZERO,
    head: 64 << 10,
};

/// Probes the servers of these proxies until the next deployment replaces them.
pub fn start(served: &Arc<ServedProxies>, tasks: &Tasks) {
    for (balancer, monitor) in served.table.proxies().flat_map(|proxy| &proxy.monitored) {
        for server in 0..balancer.servers.len() {
            let (balancer, monitor) = (balancer.clone(), monitor.clone());
            let (served, stopping) = (Arc::downgrade(served), tasks.clone());
            tasks.spawn(TaskKind::Work, "target-probe", async move {
                tokio::select! {
                    biased;
                    () = stopping.stopping() => {}
                    () = probe_often(&served, &balancer, &monitor, server) => {}
                }
            });
        }
    }
}

async fn probe_often(
    served: &Weak<ServedProxies>,
    balancer: &LoadBalancer,
    monitor: &HealthMonitor,
    server: usize,
) {
    while let Some(now) = served.upgrade() {
        let environment = now.environment.clone();
        drop(now);
        let asked = tokio::time::timeout(
            monitor.timeout,
            probe(&environment, balancer, monitor, server),
        )
        .await;
        balancer.probed(server, asked.unwrap_or(false));
        tokio::time::sleep(monitor.every).await;
    }
}

async fn probe(
    environment: &LoadedEnvironment,
    balancer: &LoadBalancer,
    monitor: &HealthMonitor,
    server: usize,
) -> bool {
    let chosen = &balancer.servers[server];
    let port = monitor.port.unwrap_or(chosen.port);
    let (is_tls, host, port) = match environment
        .replacement(&chosen.host, port)
        .map(client::replaced)
    {
        Some(Ok((is_tls, host, port))) => (is_tls, host, port),
        Some(Err(_)) => return false,
        None => {
            let wanted = monitor.request.as_ref().and_then(|request| request.is_tls);
            (wanted.unwrap_or(chosen.is_tls), chosen.host.clone(), port)
        }
    };
    let tls = match (is_tls, &chosen.tls) {
        (false, _) => None,
        // The same settings as for calls: the server may need a client certificate.
        (true, Some(choice)) => match client::tls_target(choice, &host, environment) {
            Ok(tls) => Some(tls),
            Err(_) => return false,
        },
        (true, None) => {
            let Ok(name) = host.clone().try_into() else {
                return false;
            };
            Some(TlsTarget {
                config: tls::unverified(),
                name,
            })
        }
    };
    let address = ServerAddress {
        host,
        port,
        tls,
        timeout: monitor.timeout,
        is_external: true,
    };
    let Some(request) = &monitor.request else {
        return address.connect().await.is_ok();
    };
    let host = address.authority();
    let Some(sent) = request_of(request, &host) else {
        return false;
    };
    match Http1Pool::new(address, LIMITS).send(sent, OPEN).await {
        Ok(answer) => {
            let has = |(name, value): &(String, String)| {
                answer
                    .headers()
                    .get(name)
                    .is_some_and(|found| found == value)
            };
            request.success.contains(&answer.status().as_u16())
                && request.success_headers.iter().all(has)
        }
        Err(_) => false,
    }
}

fn request_of(probe: &ProbeRequest, host: &str) -> Option<Request<Body>> {
    let mut request = Request::new(Body::full(probe.payload.clone()));
    *request.method_mut() = Method::from_bytes(probe.verb.as_bytes()).ok()?;
    *request.uri_mut() = probe.path.parse().ok()?;
    request
        .headers_mut()
        .insert(HOST, HeaderValue::from_str(host).ok()?);
    for (name, value) in &probe.headers {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        request
            .headers_mut()
            .insert(name, HeaderValue::from_str(value).ok()?);
    }
    Some(request)
}
