//! The handlers of the cluster API for the HTTP ingress. With them, operators list the proxies that
//! this node serves, trace a request, and replace the environment file.
//!
//! An enrolled ingress serves no operators. So a full member lists and traces its proxies for them.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use callboard_admin::cluster::{
    DeployedProxyRow, ProxiesAnswer, ProxyTraceAnswer, ProxyTraceStep, ProxyTraceVariable,
};
use callboard_admin::requests::{ListProxies, SetEnvironment, TraceProxy};
use callboard_cluster_core::OperatorRole;
use callboard_http::error::{ApiCode, ApiError};
use callboard_ingress_core::routing::ROUTE_NAME_PREFIX;
use callboard_network::peer::{PeerFailure, PeerHandlers};
use callboard_network::queries::NodeQueryClient;
use callboard_types::NodeId;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use serde::{Deserialize, Serialize};

use crate::deployments::DEFAULT_ENVIRONMENT;
use crate::ingress::Ingress;
use crate::management::ManagementError;
use crate::traces::RequestTrace;

/// The default time that a caller waits for a request to trace.
const DEFAULT_WAIT_SECS: u64 = 30;
const MAX_WAIT_SECS: u64 = 300;
/// How much longer than the wait an enrolled ingress has for its response.
const RESPONSE_MARGIN: Duration = Duration::from_secs(2);
/// The maximum number of enrolled ingresses that one request of an operator queries.
const MAX_INGRESSES: usize = 64;

/// Queries an enrolled ingress for its proxies.
#[derive(Serialize, Deserialize)]
struct ProxyListQuery;

/// Waits at one node for the next request to a proxy.
#[derive(Serialize, Deserialize)]
struct ProxyTraceQuery {
    proxy: String,
    wait_secs: u64,
    /// Whether the trace may have the values of variables.
    shows_values: bool,
}

/// Why a node has no trace. Of several reasons, the operator gets the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum NoTrace {
    UnknownProxy,
    NoRequest,
    Unresponsive,
    TooManyCallers,
}

type TraceOutcome = Result<ProxyTraceAnswer, NoTrace>;

callboard_network::declare_calls! {
    "proxy-list" from Members: ProxyListQuery => ProxiesAnswer;
    "proxy-trace" from Members: ProxyTraceQuery => TraceOutcome;
}

/// Serves the queries of full members about this node's proxies. Clones share it.
#[derive(Clone, Default)]
pub struct ProxyQueryService {
    /// The ingress and its bound port. The ingress starts after the node has begun to serve peers.
    started: Arc<OnceLock<(Weak<Ingress>, Option<u16>)>>,
}

impl ProxyQueryService {
    /// Registers the handlers. They refuse until [`connect`](Self::connect) is called.
    pub fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        handlers.serve(self, Self::list).serve(self, Self::trace)
    }

    /// Sets the ingress of this node, and its bound port. Only the first call has an effect.
    pub fn connect(&self, ingress: &Arc<Ingress>, port: Option<u16>) {
        self.started.get_or_init(|| (Arc::downgrade(ingress), port));
    }

    async fn list(self, _: ProxyListQuery) -> Result<ProxiesAnswer, PeerFailure> {
        let (ingress, port) = self.ingress()?;
        Ok(local_proxies(&ingress, port))
    }

    async fn trace(self, query: ProxyTraceQuery) -> Result<TraceOutcome, PeerFailure> {
        let (ingress, _) = self.ingress()?;
        Ok(local_trace(&ingress, &query).await)
    }

    fn ingress(&self) -> Result<(Arc<Ingress>, Option<u16>), PeerFailure> {
        self.started
            .get()
            .and_then(|(ingress, port)| Some((ingress.upgrade()?, *port)))
            .ok_or_else(|| PeerFailure::busy("the ingress is not running"))
    }
}

/// Lists what is deployed at this node. `port` is the bound port of the ingress. Without one, the
/// list is that of the first enrolled ingress that responds, if there is one.
///
/// # Errors
///
/// Never fails. All handlers of the cluster API return a `Result`.
pub async fn proxies(
    ingress: &Ingress,
    queries: &NodeQueryClient,
    _: ListProxies,
    port: Option<u16>,
) -> Result<ProxiesAnswer, ApiError> {
    let local = local_proxies(ingress, port);
    if port.is_some() {
        return Ok(local);
    }

    let lists = enrolled_ingresses(queries)
        .map(|node| async move { Some((node, queries.query(node, &ProxyListQuery).await?)) });
    let mut lists = join_all(lists).await.into_iter().flatten();
    Ok(match lists.find(|(_, list)| list.port.is_some()) {
        Some((node, list)) => ProxiesAnswer {
            ingress: Some(queries.name(node)),
            // Commands deploy to this environment, so a gateway must not choose it.
            environment: local.environment,
            ..list
        },
        None => local,
    })
}

fn enrolled_ingresses(queries: &NodeQueryClient) -> impl Iterator<Item = NodeId> {
    queries.enrolled_ingresses().into_iter().take(MAX_INGRESSES)
}

fn local_proxies(ingress: &Ingress, port: Option<u16>) -> ProxiesAnswer {
    let served = ingress.served();
    let deployed = served.deployed.iter().map(|bundle| {
        let endpoints = served
            .table
            .proxy(&bundle.name)
            .map(|proxy| &*proxy.endpoints)
            .unwrap_or_default();
        DeployedProxyRow {
            name: bundle.name.clone(),
            kind: bundle.kind_name().to_owned(),
            revision: bundle.revision,
            environment: bundle.environment.clone(),
            paths: endpoints
                .iter()
                .map(|endpoint| String::from(&*endpoint.identity.base_path))
                .collect(),
            target: None,
            error: bundle.error.as_ref().map(ToString::to_string),
        }
    });

    let environment = &served.environment.settings.name;
    let environment = if environment.is_empty() {
        DEFAULT_ENVIRONMENT
    } else {
        environment
    };

    let routes = served.table.proxies().filter_map(|proxy| {
        let path = proxy.name.strip_prefix(ROUTE_NAME_PREFIX)?;
        Some(DeployedProxyRow {
            name: path.to_owned(),
            kind: "route".to_owned(),
            revision: 0,
            environment: environment.to_owned(),
            paths: vec![path.to_owned()],
            target: proxy.route_target.as_deref().map(without_secrets),
            error: None,
        })
    });

    ProxiesAnswer {
        ingress: None,
        port,
        environment: environment.to_owned(),
        proxies: deployed.chain(routes).collect(),
    }
}

/// Reduces a URL to its origin, because its other parts may contain a key. Other targets stay whole.
fn without_secrets(target: &str) -> String {
    let Some((scheme, rest)) = target.split_once("://") else {
        return target.to_owned();
    };

    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let host = authority.rsplit('@').next().unwrap_or_default();
    let omitted = if path.len() > 1 { "/\u{2026}" } else { "" };
    format!("{scheme}://{host}{omitted}")
}

/// Waits for the next request to a proxy or a route, at this node and at the enrolled ingresses, and returns
/// its trace. An operator with the role `Reader` gets no variable values: any of them may be a
/// secret from a key value map, even indirectly through a cache, a script or an encoding.
///
/// # Errors
///
/// None of these nodes serves the proxy, too many callers wait, or no request arrives in time.
pub async fn trace(
    ingress: &Ingress,
    queries: &NodeQueryClient,
    request: TraceProxy,
    role: Option<OperatorRole>,
) -> Result<ProxyTraceAnswer, ApiError> {
    let query = &ProxyTraceQuery::new(request, role);
    let timeout = Duration::from_secs(query.wait_secs) + RESPONSE_MARGIN;

    let outcomes = FuturesUnordered::new();
    outcomes.push(local_trace(ingress, query).boxed());
    for node in enrolled_ingresses(queries) {
        let response = queries.query_within(node, query, timeout);
        let outcome = response.map(|outcome| outcome.unwrap_or(Err(NoTrace::Unresponsive)));
        outcomes.push(outcome.boxed());
    }

    let first = first_trace(outcomes).await;
    first.map_err(|reason| trace_error(reason, query))
}

impl ProxyTraceQuery {
    fn new(request: TraceProxy, role: Option<OperatorRole>) -> Self {
        Self {
            proxy: request.name,
            wait_secs: request.wait.unwrap_or(DEFAULT_WAIT_SECS).min(MAX_WAIT_SECS),
            shows_values: role != Some(OperatorRole::Reader),
        }
    }
}

/// Returns the first trace. Dropping `outcomes` then ends the waits at the other nodes.
async fn first_trace(mut outcomes: impl Stream<Item = TraceOutcome> + Unpin) -> TraceOutcome {
    let mut reason = NoTrace::UnknownProxy;
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(trace) => return Ok(trace),
            Err(other) => reason = reason.max(other),
        }
    }
    Err(reason)
}

async fn local_trace(ingress: &Ingress, query: &ProxyTraceQuery) -> TraceOutcome {
    let name = [
        query.proxy.clone(),
        format!("{ROUTE_NAME_PREFIX}{}", query.proxy),
    ]
    .into_iter()
    .find(|name| ingress.served().table.proxy(name).is_some())
    .ok_or(NoTrace::UnknownProxy)?;

    let next = ingress.traces.subscribe_next(&name);
    let next = next.ok_or(NoTrace::TooManyCallers)?;
    let wait = Duration::from_secs(query.wait_secs.min(MAX_WAIT_SECS));
    let Ok(Ok(mut trace)) = tokio::time::timeout(wait, next).await else {
        return Err(NoTrace::NoRequest);
    };

    if !query.shows_values {
        for step in &mut trace.steps {
            step.hide_values();
        }
    }
    Ok(trace_response(trace))
}

fn trace_error(reason: NoTrace, query: &ProxyTraceQuery) -> ApiError {
    let (name, wait) = (&query.proxy, query.wait_secs);
    match reason {
        NoTrace::UnknownProxy => ApiError::new(
            ApiCode::NotFound,
            format!(
                "this node serves no proxy or route {name}, and no enrolled ingress does; --app-id or \
                 --address asks another node"
            ),
        ),
        NoTrace::NoRequest => ApiError::new(
            ApiCode::NotFound,
            format!("no request came for {name} within {wait} seconds"),
        ),
        NoTrace::Unresponsive => ApiError::new(
            ApiCode::Unavailable,
            format!("no trace came for {name}, and an enrolled ingress has not responded"),
        ),
        NoTrace::TooManyCallers => {
            ApiError::new(ApiCode::Overloaded, "too many callers wait for traces")
        }
    }
}

fn trace_response(
    RequestTrace {
        proxy,
        revision,
        request,
        status,
        took,
        steps,
    }: RequestTrace,
) -> ProxyTraceAnswer {
    let steps = steps.into_iter().map(|step| {
        let [read, written] = [step.read, step.written].map(|variables| {
            variables
                .into_iter()
                .map(|variable| ProxyTraceVariable {
                    name: variable.name,
                    value: variable.value,
                })
                .collect::<Vec<_>>()
        });
        ProxyTraceStep {
            flow: step.flow,
            step: step.step,
            skipped: step.skipped,
            begun: step.begun,
            took: step.took,
            fault: step.fault,
            read,
            written,
        }
    });

    ProxyTraceAnswer {
        proxy,
        revision,
        request,
        status,
        took,
        steps: steps.collect(),
    }
}

/// Replaces the cluster's environment file.
///
/// # Errors
///
/// The file is invalid or cannot be stored. The error has the format of the management API.
pub async fn set_environment(
    ingress: &Ingress,
    _: SetEnvironment,
    text: Bytes,
) -> Result<(), ManagementError> {
    ingress.set_environment(text).await
}

#[cfg(test)]
mod tests {
    use callboard_network::peer::PeerRequest;
    use callboard_types::{GatewayIdentity, GatewayRole, ProofId};
    use futures_util::stream;

    use super::*;

    fn query(role: Option<OperatorRole>) -> ProxyTraceQuery {
        let request = TraceProxy {
            name: "weather".to_owned(),
            wait: Some(u64::MAX),
        };
        ProxyTraceQuery::new(request, role)
    }

    #[test]
    fn only_full_members_list_and_trace_the_proxies_of_another_node() {
        assert!(ProxyTraceQuery::SENDERS.allows(&query(None), None));

        for role in [GatewayRole::Sidecar, GatewayRole::Ingress] {
            let gateway = GatewayIdentity {
                role,
                namespace: "dev".to_owned(),
                app_id: "blog".to_owned(),
                proof: ProofId(1),
            };
            assert!(!ProxyTraceQuery::SENDERS.allows(&query(None), Some(&gateway)));
            assert!(!ProxyListQuery::SENDERS.allows(&ProxyListQuery, Some(&gateway)));
        }
    }

    #[test]
    fn the_query_of_a_reader_asks_for_no_values_and_every_wait_is_limited() {
        assert!(!query(Some(OperatorRole::Reader)).shows_values);
        assert!(query(Some(OperatorRole::Operator)).shows_values);
        assert_eq!(query(None).wait_secs, MAX_WAIT_SECS);
    }

    #[tokio::test]
    async fn the_first_trace_ends_the_wait_and_a_failure_does_not() {
        let trace = Ok(ProxyTraceAnswer::default());
        let outcomes = stream::iter([Err(NoTrace::Unresponsive), trace.clone()]);
        assert_eq!(first_trace(outcomes.chain(stream::pending())).await, trace);

        let failures = stream::iter([Err(NoTrace::NoRequest), Err(NoTrace::UnknownProxy)]);
        assert_eq!(first_trace(failures).await, Err(NoTrace::NoRequest));
    }
}
