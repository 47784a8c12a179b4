//! Wires the parts of the registry together, and exposes them to the rest of the node.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_cluster_core::view::ClusterView;
use callboard_http::body::Body;
use callboard_network::peer::PeerHandlers;
use callboard_registry_core::accounts::guard::client_address;
use callboard_registry_core::accounts::root_password::{
    RootPasswordError, reset_request, reset_result,
};
use callboard_registry_core::draft::LargeRow;
use callboard_registry_core::nacos::NacosEndpoint;
use callboard_registry_core::names::is_app_with_namespace;
use callboard_registry_core::v4::callable::{
    CallableService, ServiceName, callable_revision, find_callable,
};
use callboard_registry_core::v4::sidecar::RegisteredStatus;
use callboard_registry_core::{
    Draft, HandlerResponse, RegistryRequest, RegistrySettings, RowStore, Tenant, check_login,
};
use futures_util::FutureExt;
use http::{HeaderMap, Request, Response};
use parking_lot::RwLockReadGuard;
use prometheus::proto::MetricFamily;
use tokio::sync::watch;

use crate::committer::RequestCommitter;
use crate::context::{REQUEST_TIMEOUT, RegistryAudience, RegistryContext};
use crate::flushes::flush_first_rows;
use crate::follow::RowFollower;
use crate::found::{DependencyQueue, DependencyWriter};
use crate::large::LargeRowReader;
use crate::leader::RegistryLeader;
use crate::leader_client::LeaderClient;
use crate::learner::{ContractLearner, DescribedApp};
use crate::metrics::table_sizes;
use crate::nacos::{NacosConnection, NacosHttpApi, NacosSessions, SessionParts};
use crate::names::NameKeeper;
use crate::peers::RegistryPeerService;
use crate::polls::LongPolls;
use crate::presence::{InstanceKeeper, OwnInstance};
use crate::readiness::Readiness;
use crate::refusals::failure_response;
use crate::replica_client::RegistryReplicaClient;
use crate::requests::RequestRouter;
use crate::rows::LocalRows;
use crate::runner::HandlerRunner;
use crate::settings::SharedSettings;
use crate::sockets::SocketServer;
use crate::startup::{catch_up_once, switch_accounts};
use crate::subscribers::NacosSubscribers;
use crate::watchers::WatcherTable;

/// The service registry of one node. Every node has one, even without a replica.
pub struct ServiceRegistry {
    context: Arc<RegistryContext>,
    rows: Arc<LocalRows>,
    router: Arc<RequestRouter>,
    sockets: Arc<SocketServer>,
    nacos: Arc<NacosSessions>,
    nacos_http: NacosHttpApi,
    names: Arc<NameKeeper>,
    peers: RegistryPeerService,
}

impl ServiceRegistry {
    /// Tells the registry which nodes are up. Only the first call has an effect.
    pub fn connect_gossip(&self, view: watch::Receiver<Arc<ClusterView>>) {
        self.context.view.get_or_init(|| view);
    }

    /// Starts the registry and its background tasks, which run until the node's tasks stop.
    pub fn start(context: RegistryContext, settings: RegistrySettings) -> Arc<Self> {
        let context = Arc::new(context);
        let rows = Arc::new(LocalRows::default());
        let settings = Arc::new(SharedSettings::new(RegistrySettings {
            is_enrolled: context.enrolled_role.is_some(),
            ..settings
        }));
        let watchers = Arc::new(WatcherTable::default());
        let (dependencies, dependency_writer) = DependencyQueue::new();
        let dependencies = Arc::new(dependencies);
        let polls = Arc::new(LongPolls::new(
            rows.clone(),
            settings.clone(),
            context.shutdown.clone(),
        ));

        let runner = Arc::new(HandlerRunner::new(
            rows.clone(),
            settings.clone(),
            context.tasks.clone(),
        ));
        let leader = Arc::new(RegistryLeader::new(
            context.clone(),
            rows.clone(),
            settings.clone(),
        ));
        let committer = Arc::new(RequestCommitter::new(
            context.clone(),
            rows.clone(),
            settings.clone(),
            leader.clone(),
            runner.clone(),
            dependencies.clone(),
            polls.clone(),
        ));

        let learner = Arc::new(ContractLearner::new(context.clone()));
        let router = Arc::new(RequestRouter {
            learner,
            is_configuration_open: context.is_configuration_open,
            last_warning: Default::default(),
            settings: settings.clone(),
            readiness: Readiness::new(rows.clone(), settings.clone(), &context.accounts),
            polls: polls.clone(),
            runner,
            large_rows: LargeRowReader::new(context.clone(), rows.clone()),
            dependencies,
            leader: LeaderClient::new(context.clone(), rows.clone(), committer.clone()),
            replicas: RegistryReplicaClient::new(context.clone(), rows.clone(), settings.clone()),
            enrolled: context.enrolled_caller(),
        });

        let sockets = Arc::new(SocketServer::new(
            context.clone(),
            rows.clone(),
            watchers.clone(),
            router.clone(),
        ));
        let peers =
            RegistryPeerService::new(context.clone(), rows.clone(), committer, router.clone());
        let names = Arc::new(NameKeeper::new(
            context.clone(),
            rows.clone(),
            router.clone(),
        ));

        let subscribers = NacosSubscribers::new();
        let nacos_parts = Arc::new(SessionParts {
            context: context.clone(),
            rows: rows.clone(),
            router: router.clone(),
            names: names.clone(),
            watchers: watchers.clone(),
            subscribers: subscribers.clone(),
        });

        let follower = RowFollower {
            context: context.clone(),
            rows: rows.clone(),
            settings,
            leader,
            watchers,
            subscribers,
            polls,
            names: names.clone(),
        };

        let registry = Self {
            context,
            rows,
            router,
            sockets,
            nacos: NacosSessions::new(nacos_parts.clone()),
            nacos_http: NacosHttpApi::new(nacos_parts),
            names,
            peers,
        };
        registry.spawn_tasks(follower, dependency_writer);
        Arc::new(registry)
    }

    fn spawn_tasks(&self, follower: RowFollower, dependency_writer: DependencyWriter) {
        let tasks = &self.context.tasks;
        let leader = follower.leader.clone();
        let watchers = follower.watchers.clone();
        let names = self.names.clone();
        let was_enabled = names.is_enabled();
        spawn_until_stop(tasks, TaskKind::Service, "registry-names", async move {
            futures_util::future::join(
                names.follow_setting(was_enabled, &watchers),
                names.follow_refused_services(),
            )
            .await;
        });

        tasks.spawn(TaskKind::Service, "registry-rows", follower.run());
        spawn_until_stop(tasks, TaskKind::Service, "registry-leader", async move {
            leader.run().await
        });

        let nacos = self.nacos.clone();
        spawn_until_stop(tasks, TaskKind::Service, "registry-nacos", async move {
            nacos.run_renewals().await
        });

        let router = self.router.clone();
        spawn_until_stop(tasks, TaskKind::Service, "registry-found", async move {
            dependency_writer
                .run(|request| router.dispatch(request))
                .await;
        });

        let (context, rows) = (self.context.clone(), self.rows.clone());
        spawn_until_stop(tasks, TaskKind::Work, "registry-flushes", async move {
            flush_first_rows(&rows, &context.groups).await;
        });

        let (context, router) = (self.context.clone(), self.router.clone());
        spawn_until_stop(tasks, TaskKind::Work, "registry-accounts", async move {
            switch_accounts(&router, &context.accounts).await;
        });

        let router = self.router.clone();
        spawn_until_stop(tasks, TaskKind::Work, "registry-current", async move {
            catch_up_once(&router).await
        });
    }

    /// Handles a request of a client. Apart from a long poll, this takes a few seconds at most,
    /// even if the registry has no leader.
    pub async fn handle_request(&self, request: RegistryRequest) -> HandlerResponse {
        if let Some(endpoint) = NacosEndpoint::find(&request) {
            let result = self.nacos_http.handle(endpoint, request).boxed().await;
            return result.unwrap_or_else(|refusal| endpoint.refusal(refusal));
        }

        let response = self.router.dispatch(request).await;
        self.names.on_response(&response);
        response
    }

    /// Returns the refusal of a request whose head shows no login, while accounts are on. Such a
    /// client may send only a small body.
    pub fn login_refusal(&self, request: &RegistryRequest) -> Option<HandlerResponse> {
        let failure = check_login(request, &self.router.settings.get()).err()?;
        Some(failure_response(request, failure))
    }

    /// The names that the app of this node may use.
    pub fn names(&self) -> &Arc<NameKeeper> {
        &self.names
    }

    /// Gives the account `root` this password, revokes its tokens, and lifts its lockouts after
    /// wrong passwords. This also works while accounts are switched off. It checks no permission:
    /// the caller must have verified that an operator requests this.
    ///
    /// # Errors
    ///
    /// The password is too weak, accounts have never been on, or the registry has not confirmed the
    /// change.
    pub(crate) async fn reset_root_password(
        &self,
        password: &str,
    ) -> Result<(), RootPasswordError> {
        let request = reset_request(password, callboard_base::clock::wall().as_secs())?;
        reset_result(&self.router.dispatch(request).await)
    }

    /// Accepts a websocket and serves it in the background. Returns `None` if the endpoint has no
    /// websocket.
    pub async fn accept_socket(
        &self,
        request: &mut Request<()>,
        registry_request: &RegistryRequest,
    ) -> Option<Response<Body>> {
        self.sockets.accept(request, registry_request).await
    }

    /// Creates the handler for a new connection to the Nacos gRPC port.
    pub fn nacos_connection(&self, audience: RegistryAudience) -> NacosConnection {
        NacosConnection::new(self.nacos.clone(), audience)
    }

    /// Returns the key under which a client's failed logins are counted. `peer` is the remote
    /// address of its connection.
    pub fn client_key(&self, peer: IpAddr, headers: &HeaderMap) -> String {
        client_address(peer, headers, self.context.trusted_proxies)
    }

    /// Keeps an instance registered until the node stops. `to_status` derives the instance's status
    /// from `state`.
    pub async fn keep_registered<F, T>(
        self: Arc<Self>,
        instance: OwnInstance<F>,
        state: watch::Receiver<T>,
        to_status: impl Fn(&T) -> RegisteredStatus,
    ) where
        F: Fn(RegisteredStatus, i64) -> RegistryRequest,
    {
        InstanceKeeper {
            router: &self.router,
            names: &self.names,
            kind: instance.kind,
            context: &self.context,
        }
        .run(instance, state, to_status)
        .await;
        self.context.tasks.stopping().await;
    }

    /// Lets the registry fetch the contract of this node's app on demand. Only the first call has
    /// an effect.
    pub fn connect_app(&self, app: DescribedApp) {
        self.router.learner.set_app(app);
    }

    /// Fetches the contracts of this node's app for Java Chassis 3, which takes a few seconds at
    /// most.
    ///
    /// Returns a JSON object with an OpenAPI 3 text for each schema id, or `None` if the app has no
    /// contract.
    pub async fn chassis_contracts(&self) -> Option<Bytes> {
        self.router.learner.for_chassis().await
    }

    /// The id under which this node registers its instances.
    pub fn own_instance_id(&self) -> String {
        self.context.node.to_string()
    }

    /// Locks the rows of this node for reading. They are empty until the node has received them.
    pub fn rows(&self) -> RwLockReadGuard<'_, RowStore> {
        self.rows.read()
    }

    /// Returns the numbers of services, instances and contracts in each domain.
    pub fn computed_metrics(&self) -> Vec<MetricFamily> {
        table_sizes(&self.rows())
    }

    /// Waits for the rows of this node and calls `read` on them. Returns `None` if they do not
    /// arrive in time.
    pub async fn read_rows<T>(&self, read: impl FnOnce(&RowStore) -> T) -> Option<T> {
        // The index is 0 until the node has received the rows.
        tokio::time::timeout(REQUEST_TIMEOUT, self.rows.wait_for_index(1))
            .await
            .ok()?;
        Some(read(&self.rows.read()))
    }

    /// Reads a large row from a replica that is as recent as this node. Returns `None` if no
    /// replica responds.
    pub async fn read_large(&self, key: Bytes) -> Option<LargeRow> {
        self.router.large_rows.read(key).await
    }

    /// Returns the instances of a service that the app `caller` can call, with the revision of the
    /// result.
    ///
    /// Returns `None` if the revision is still `cached_revision`. With `--name-owners`, the domain
    /// is the namespace of this node.
    pub fn find_callable(
        &self,
        tenant: &Tenant,
        service: ServiceName<'_>,
        caller: (&str, &str),
        cached_revision: Option<u64>,
    ) -> Option<(u64, CallableService)> {
        let [.., name] = service;
        if self.names.is_enabled() && is_app_with_namespace(&self.rows.read(), name) {
            return Some((0, CallableService::ProvidedByNodes));
        }

        let domain = self.context.confined_domain().unwrap_or(&tenant.domain);
        let tenant = &Tenant {
            domain: domain.to_owned(),
            project: tenant.project.clone(),
        };

        let rows = self.rows.read();
        let draft = Draft::new(&rows, &|_| None, 0);
        let result = callable_revision(tenant, service, caller, &draft).and_then(|revision| {
            if cached_revision == Some(revision) {
                return Ok(None);
            }
            let callable = find_callable(tenant, service, caller, &draft)?;
            Ok(Some((revision, callable)))
        });
        result.unwrap_or_else(|failure| {
            tracing::error!(?failure, "a service of the registry cannot be read");
            Some((0, CallableService::Unknown))
        })
    }

    /// The log index up to which this node has the rows, or 0 if it has none yet.
    pub fn index(&self) -> u64 {
        self.rows.index()
    }

    /// Wakes when the rows of this node have changed. The value is that of [`Self::index`].
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.rows.watch()
    }

    /// Waits until this node has everything that the leader has now. Returns `false` if this takes
    /// too long, or no leader can be reached.
    pub async fn catch_up(&self) -> bool {
        self.router.leader.catch_up().await
    }

    /// Changes the settings for the handlers that begin from now on, on this node only.
    pub fn change_settings(&self, change: impl FnOnce(&mut RegistrySettings)) {
        self.router.settings.change(change);
    }

    /// Registers the handlers for other nodes: for requests to the leader, for reading rows, and
    /// for verifying tokens.
    pub fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        handlers
            .serve_from(&self.peers, RegistryPeerService::handle_call)
            .serve_from(&self.peers, RegistryPeerService::handle_follow)
            .serve_from(&self.peers, RegistryPeerService::handle_read)
            .serve(&self.peers, RegistryPeerService::handle_token)
    }
}

/// Spawns work that may be dropped at any `await`. It is dropped when the tasks stop.
fn spawn_until_stop(
    tasks: &Tasks,
    kind: TaskKind,
    name: &'static str,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let node_tasks = tasks.clone();
    tasks.spawn(kind, name, async move {
        tokio::select! {
            biased;
            () = node_tasks.stopping() => {}
            () = work => {}
        }
    });
}
