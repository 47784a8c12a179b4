//! Apps of other nodes: chooses an instance for a call, and sends the call to its node.
//!
//! Each call is an HTTP/2 request to the peer port of the instance's node, and streams in both
//! directions. That node passes it to its app. All calls to a node share its connections. If its
//! port cannot be reached, they use a tunnel, as the links between nodes do (see `PeerReach`).
//!
//! The header `callboard-hash-key` selects the instance by consistent hashing, so that calls with
//! the same key go to the same instance. Without it, this node's own app is preferred, then the
//! less loaded of two instances chosen at random (Michael Mitzenmacher, "The Power of Two Choices
//! in Randomized Load Balancing", 2001).
//!
//! Instances that are not ready are chosen only while no ready one serves. A node that has refused
//! or lost a call is *ejected*: calls avoid it for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use callboard_app::caller::CALLER_APP_ID;
use callboard_app::response;
use callboard_app::response::AppResponse;
use callboard_base::clock;
use callboard_base::sockets::TcpStream;
use callboard_base::tasks::Tasks;
use callboard_cluster_core::balancer::{InstanceId, InvokeCandidate, pick, pick_by_key};
use callboard_cluster_core::restarting::RestartingSet;
use callboard_cluster_core::view::{AppInstance, ClusterView, NodePresence, NodeReport};
use callboard_http::body::Body;
use callboard_http::client::http1::{ALWAYS_OPEN, SendError};
use callboard_http::client::http2::{Http2Pool, Http2Response as Exchange};
use callboard_http::client::net::{DialError, ServerAddress, TlsTarget};
use callboard_http::{internal_headers, tunnel};
use callboard_network::mtls::{SecuredLinks, TlsMaterial};
use callboard_network::peer::{
    AddressDirectory, INVOKE_PATH, MAX_HEADER_LIST_BYTES, NodeLinks, PeerReach,
};
use callboard_policy::resiliency::ejection::{CALLEE_EJECTION, OutlierDetector};
use callboard_telemetry::traces::span;
use callboard_telemetry::traces::span::Span;
use callboard_types::{ClusterId, NodeId};
use callboard_util::Instant;
use http::header::{HeaderName, HeaderValue};
use http::{HeaderMap, Request, Response, Uri};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use super::app_service::AppService;
use super::enrolled::IntendedCallee;
use super::headers::{CLUSTER, CallerMachine, append_forwarded, value_or_empty};
use super::identity;

/// Calls with the same key go to the same instance.
pub(crate) const HASH_KEY: HeaderName = HeaderName::from_static("callboard-hash-key");
/// How long to wait for a new connection to another node.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long app connections stay on a tunnel that the links do not need, before the node's port is
/// tried again.
const TUNNEL_FALLBACK_TTL: Duration = Duration::from_secs(60);

/// The apps of other nodes, and the connections to these nodes.
pub struct RemoteApps {
    node: NodeId,
    machine: CallerMachine,
    cluster: HeaderValue,
    view: watch::Receiver<Arc<ClusterView>>,
    directory: AddressDirectory,
    reach: PeerReach,
    /// The TLS settings, if links between nodes are encrypted.
    secured: Option<SecuredLinks>,
    nodes: Mutex<BTreeMap<NodeId, Arc<NodeConnection>>>,
    /// Apps whose only node stops, by namespace and id.
    restarting: Mutex<RestartingSet<(String, String)>>,
    tasks: Tasks,
}

/// The connections to one node.
pub(crate) struct NodeConnection {
    callee: IntendedCallee,
    address: String,
    /// The certificate that this node presents. With a new certificate, new calls use a new
    /// `NodeConnection`; the old one closes when its calls have ended.
    certificate: Option<Arc<TlsMaterial>>,
    /// Whether the links to the node use a tunnel. When that changes, new calls use a new
    /// `NodeConnection`, too: the links notice a closed port much sooner than these connections.
    is_tunnelled: bool,
    /// When a connection first took a tunnel, although the links need none.
    fell_back_at: Arc<OnceLock<Instant>>,
    connections: Arc<Http2Pool>,
    /// Calls that have no response yet.
    in_flight: AtomicU32,
    outlier: OutlierDetector,
}

/// Where the chosen instance of an app is.
pub(crate) enum InstanceLocation {
    Local,
    Remote(Arc<NodeConnection>),
}

impl RemoteApps {
    /// Creates the client from this node's `node`, `machine` and `cluster`. Connections are opened
    /// on demand.
    pub fn new(
        node: NodeId,
        machine: CallerMachine,
        cluster: ClusterId,
        view: watch::Receiver<Arc<ClusterView>>,
        links: &NodeLinks,
        tasks: &Tasks,
    ) -> Self {
        let cluster = value_or_empty(&cluster.to_string());
        Self {
            node,
            machine,
            cluster,
            view,
            directory: links.directory().clone(),
            reach: links.reach(),
            secured: links.secured(),
            nodes: Mutex::default(),
            restarting: Mutex::default(),
            tasks: tasks.clone(),
        }
    }

    /// Chooses an instance of an app, or returns `None` if there is no healthy one with a known
    /// address.
    ///
    /// This node's own app is a candidate only if `allows_local`.
    pub(crate) fn choose(
        &self,
        namespace: &str,
        app_id: &str,
        key: Option<&HeaderValue>,
        allows_local: bool,
    ) -> Option<InstanceLocation> {
        let view = self.view.borrow().clone();
        let instances = view.instances(namespace, app_id)?;
        let can_serve = |instance: &AppInstance| {
            instance.healthy && (allows_local || instance.node != self.node)
        };
        let has_ready = instances
            .nodes()
            .iter()
            .any(|instance| can_serve(instance) && instance.ready);

        let pick_instance = |allows_ejected: bool| {
            let to_candidate = |instance: &AppInstance| {
                let (load, is_ejected) = self.load_and_ejection(instance.node);
                let local = instance.node == self.node;
                let healthy = can_serve(instance)
                    && (instance.ready || !has_ready)
                    && (allows_ejected || !is_ejected);
                InvokeCandidate {
                    id: instance.node.into(),
                    local,
                    healthy,
                    load,
                }
            };
            let candidates: Vec<_> = instances.nodes().iter().map(to_candidate).collect();
            let healthy = |id: InstanceId| {
                candidates
                    .iter()
                    .any(|instance| instance.id == id && instance.healthy)
            };
            match key {
                Some(key) => pick_by_key(instances.ring(), key.as_bytes(), healthy),
                None => pick(&candidates, [rand::random(), rand::random()]),
            }
        };

        // Ejected instances are the last resort.
        let node = NodeId(pick_instance(false).or_else(|| pick_instance(true))?.0);
        if node == self.node {
            Some(InstanceLocation::Local)
        } else {
            self.connection(node, namespace, app_id)
                .map(InstanceLocation::Remote)
        }
    }

    /// Whether a running node has this app, healthy or not.
    pub(crate) fn has_app(&self, namespace: &str, app_id: &str) -> bool {
        self.view
            .borrow()
            .instances(namespace, app_id)
            .is_some_and(|instances| !instances.nodes().is_empty())
    }

    /// Returns the ids of the apps in `namespace` that the view has.
    pub(crate) fn app_ids(&self, namespace: &str) -> BTreeSet<String> {
        let view = self.view.borrow().clone();
        view.nodes()
            .filter(|report| *report.namespace == *namespace)
            .filter_map(|report| Some(report.app.as_ref()?.id.to_string()))
            .collect()
    }

    /// Whether a node of this app is stopping gracefully, or has just stopped and may restart.
    ///
    /// A stop is only noticed by a call of this function, so a waiting caller must poll.
    pub(crate) fn awaits_restart(&self, namespace: &str, app_id: &str) -> bool {
        let view = self.view.borrow().clone();
        let name = (namespace.to_owned(), app_id.to_owned());
        let is_stopping = |report: &Arc<NodeReport>| {
            let has_app = report.app.as_ref().is_some_and(|app| *app.id == *app_id);
            report.presence == NodePresence::Leaving && *report.namespace == *namespace && has_app
        };
        let stopping_app = view.nodes().any(is_stopping).then(|| name.clone());

        let mut restarting = self.restarting.lock();
        restarting.observe(clock::monotonic(), stopping_app);
        restarting.contains(&name)
    }

    /// Finds the namespace of an app on this machine. See [`ClusterView::local_namespace`].
    pub(crate) fn namespace_here(&self, app_id: &str) -> Option<Arc<str>> {
        self.view
            .borrow()
            .local_namespace(self.node, app_id)
            .cloned()
    }

    /// Subscribes to changes of the cluster view.
    pub(crate) fn views(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.view.clone()
    }

    /// Returns the number of in-flight calls to the node, and whether it is ejected.
    fn load_and_ejection(&self, node: NodeId) -> (u32, bool) {
        let nodes = self.nodes.lock();
        nodes.get(&node).map_or((0, false), |node| {
            (node.in_flight.load(Ordering::Relaxed), node.is_ejected())
        })
    }

    /// Sends a request to the app of the other node.
    pub(crate) async fn call(
        &self,
        node: &NodeConnection,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, SendError> {
        // The ingress has already named its client in these headers. If this machine were appended,
        // an app that reads the last value would take an outside client for a node.
        if request.headers().get(CALLER_APP_ID) != Some(&identity::INGRESS) {
            append_forwarded(request.headers_mut(), &self.machine);
        }

        tunnel::encode_request(&mut request);
        let mut response = self.send(node, request).await?;
        tunnel::decode_response(&mut response);
        let (head, exchange) = response.into_parts();
        Ok(Response::from_parts(
            head,
            response::stream_body(AppResponse::Http2(exchange)).await,
        ))
    }

    /// Forwards a gRPC call unchanged. Unlike with [`call`](Self::call), the response keeps its
    /// trailers.
    pub(crate) async fn proxy_grpc(
        &self,
        node: &NodeConnection,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, SendError> {
        request
            .headers_mut()
            .insert(internal_headers::PROXIED, HeaderValue::from_static("1"));
        Ok(self
            .send(node, request)
            .await?
            .map(|exchange| exchange.into_body(())))
    }

    async fn send(
        &self,
        node: &NodeConnection,
        mut request: Request<Body>,
    ) -> Result<Response<Exchange>, SendError> {
        let path = request
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str());
        *request.uri_mut() = Uri::try_from(format!("{INVOKE_PATH}{path}"))
            .map_err(|error| SendError::NotSent(error.to_string()))?;
        request.headers_mut().insert(CLUSTER, self.cluster.clone());

        let _in_flight = CountedCall::new(node);
        let mut span = Span::child(request.headers_mut(), span::SpanKind::Client, || {
            "InvokeNode".to_owned()
        });
        span.set_attribute("server.address", &node.address);
        let response = node.connections.send(request, ALWAYS_OPEN).await;
        span.set_outcome(&response);
        response
    }

    /// Returns the connections to a node of an app, replacing them if its app, its address, the
    /// certificate or the route has changed.
    fn connection(
        &self,
        node: NodeId,
        namespace: &str,
        app_id: &str,
    ) -> Option<Arc<NodeConnection>> {
        let address = self.directory.addresses(node).into_iter().next()?;
        let secured = self
            .secured
            .as_ref()
            .filter(|secured| secured.encrypts_to(node));
        let certificate = secured.map(SecuredLinks::material);
        self.reach.keep_link(node);
        let is_tunnelled = self.reach.is_tunnelled(node);

        let is_reusable = |cached: &&Arc<NodeConnection>| {
            cached.callee.is_app(namespace, app_id)
                && cached.address == address
                && cached.certificate.as_ref().map(Arc::as_ptr)
                    == certificate.as_ref().map(Arc::as_ptr)
                && cached.is_tunnelled == is_tunnelled
                && cached.fell_back_at.get().is_none_or(|since| {
                    clock::monotonic().saturating_since(*since) < TUNNEL_FALLBACK_TTL
                })
        };
        let mut nodes = self.nodes.lock();
        if let Some(cached) = nodes.get(&node).filter(is_reusable) {
            return Some(cached.clone());
        }

        let (host, port) = address.rsplit_once(':')?;
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let tls = secured.map(|secured| TlsTarget {
            config: secured.client(),
            name: SecuredLinks::server_name(),
        });
        let server = ServerAddress {
            host,
            port: port.parse().ok()?,
            tls,
            timeout: DIAL_TIMEOUT,
            is_external: false,
        };
        let connections =
            Http2Pool::to_node(server, MAX_HEADER_LIST_BYTES as usize, self.tasks.clone()).ok()?;
        let fell_back_at = Arc::<OnceLock<Instant>>::default();
        let reach = self.reach.clone();
        let shared_fell_back_at = fell_back_at.clone();
        connections.set_opener(Box::new(move |server| {
            Box::pin(connect(
                reach.clone(),
                node,
                server,
                shared_fell_back_at.clone(),
            ))
        }));

        let callee = IntendedCallee::new(node, namespace, app_id);
        if let Some(secured) = secured {
            connections.set_certificate_check(callee.certificate_check(secured));
        }

        let connection = Arc::new(NodeConnection {
            callee,
            address,
            certificate,
            is_tunnelled,
            fell_back_at,
            connections,
            in_flight: AtomicU32::new(0),
            outlier: OutlierDetector::default(),
        });

        // Forget nodes that are gone. A node without data has a new id at each start, so their
        // entries would pile up.
        nodes.retain(|cached, _| !self.directory.addresses(*cached).is_empty());
        nodes.insert(node, connection.clone());
        Some(connection)
    }

    /// Whether the request comes from a node of this cluster.
    pub(crate) fn is_from_this_cluster(&self, headers: &HeaderMap) -> bool {
        headers.get(&CLUSTER) == Some(&self.cluster)
    }
}

/// Opens a connection to the peer port of a node, directly or through a tunnel.
async fn connect(
    reach: PeerReach,
    node: NodeId,
    server: ServerAddress,
    fell_back_at: Arc<OnceLock<Instant>>,
) -> Result<TcpStream, DialError> {
    if reach.is_tunnelled(node)
        && let Some(stream) = reach.tunnel(node).await
    {
        return Ok(stream);
    }

    let error = match server.connect().await {
        Ok(stream) => return Ok(stream),
        Err(error) => error,
    };
    let stream = reach.tunnel(node).await.ok_or(error)?;
    fell_back_at.get_or_init(clock::monotonic);
    Ok(stream)
}

impl NodeConnection {
    /// Opens a connection if there is none. Sends no request.
    pub async fn ensure_connected(&self) -> Result<(), SendError> {
        self.connections
            .ensure_connected()
            .await
            .inspect_err(|_| self.eject())
    }

    /// Makes calls avoid the node for a while.
    pub fn eject(&self) {
        self.outlier.eject(&CALLEE_EJECTION, clock::monotonic());
    }

    /// Whether the node has recently refused or lost a call.
    pub fn is_ejected(&self) -> bool {
        self.outlier.is_ejected(clock::monotonic)
    }
}

/// Counts a call as load of its node until the head of the response has arrived.
struct CountedCall<'a>(&'a NodeConnection);

impl<'a> CountedCall<'a> {
    fn new(node: &'a NodeConnection) -> Self {
        node.in_flight.fetch_add(1, Ordering::Relaxed);
        Self(node)
    }
}

impl Drop for CountedCall<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}
