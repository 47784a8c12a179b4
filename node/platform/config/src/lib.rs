//! The resolved settings of one node: flags, environment and defaults are merged, and all errors
//! were reported.
//!
//! Every value can be used as it is: units have types, names are checked, and paths are absolute or
//! relative to the working directory, as the user wrote them. In the binary only `cli::resolve`
//! makes a [`Config`]. [`Config::new`] has all defaults; `cli::resolve` and the tests start from
//! it. The settings do not include the origin of a value, log settings and the app's command line.
//! Only the command line needs those.
//!
//! Source: flags that Dapr also has follow its page "Dapr arguments and annotations for daprd, CLI,
//! and Kubernetes".

mod app;
mod forwarding;
pub mod metrics;
mod ports;
pub mod readiness;
mod registry;
pub mod secrets;
mod tls;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use metrics::MetricsSpec;
use secrets::SecretsConfig;

pub use app::{AppConfig, AppProtocol, HealthCheck};
pub use forwarding::{FORWARDING_HINT, ForwardingConfig, qualified_app_id};
pub use ports::{PortChoice, PortConfig, PortPurpose, all_interfaces, loopback};
pub use registry::{AccountsConfig, RegistryConfig, RegistryScope};
pub use tls::{
    CertificateFiles, EnrolmentConfig, IssuerConfig, MtlsConfig, ProofSource, ServerCertificate,
};

/// All settings of a node.
#[derive(Debug, Clone)]
pub struct Config {
    /// The app id: not empty, without dots.
    pub app_id: String,
    /// `NAMESPACE`, default `default`.
    pub namespace: String,
    /// `--cluster`: the name of the cluster.
    pub cluster: String,
    /// `--node-name`: the node's human-readable name. Default: the app id.
    pub node_name: String,
    /// `--zone`: nodes of one zone may fail together. Empty: none.
    pub zone: String,
    /// The directory with the token for the Kubernetes API, if a flag makes the node query it.
    pub kubernetes_credentials: Option<PathBuf>,
    /// Where the secrets of stores that are not local come from.
    pub secrets: SecretsConfig,
    /// `--weight`: the node's share of the data, compared with other nodes.
    pub weight: u32,
    /// Where the node keeps its data.
    pub data: DataDir,
    /// The node's app. `None` without `--app-port`: this node is not the sidecar of an app.
    pub app: Option<AppConfig>,
    /// The addresses and limits of the APIs for clients.
    pub http: HttpConfig,
    /// The ports that the node requests. It may bind others, if these are only defaults.
    pub ports: PortConfig,
    /// The settings of a cluster that this node forms.
    pub bootstrap: BootstrapConfig,
    /// The time limits of a shutdown.
    pub shutdown: ShutdownConfig,
    /// The limits of queues, waits and retries.
    pub limits: NodeLimits,
    /// How an owner checks its ownership before a read. Default: by its lease.
    pub reads: ReadMode,
    /// `--missed-firings`: validated, comma-separated rules for the app's reminders and jobs.
    pub missed_firings: String,
    /// The idle time after which a workflow worker gets a ping, so that proxies keep its stream open.
    pub worker_ping_interval: Duration,
    /// `--commit-at-turn-end`: the actor types of the app whose writes commit together at the end
    /// of a turn.
    pub commit_at_turn_end: Vec<String>,
    /// `--resources-path`: directories of YAML resources.
    pub resources: Vec<PathBuf>,
    /// Whether a state store with the default name is added to those of `resources`, because the
    /// user has not named these directories.
    pub default_store: bool,
    /// `--built-in-broker`: whether the user has confirmed that the built-in broker replaces one
    /// that a Component names on another host. No problem is then reported.
    pub confirms_built_in_broker: bool,
    /// `--built-in`: the same for stores of all kinds, and brokers.
    pub confirms_built_in: bool,
    /// Whether `data` is temporary only because the default directory cannot be created. The node
    /// then refuses the writes of apps.
    pub lacks_data_dir: bool,
    /// `--config`: Configuration files. For each top-level key of the spec the last file counts.
    pub configurations: Vec<PathBuf>,
    /// Whether the user has given `--config`. Otherwise `configurations` has at most the file in
    /// the home directory.
    pub has_explicit_configuration: bool,
    /// `--ignore-middleware`: the handlers of pipelines that do not run, by name or type.
    pub ignored_middleware: Vec<String>,
    /// The `dapr-api-token` that clients must send, from `DAPR_API_TOKEN`.
    pub api_token: Option<String>,
    /// Whether `spec.httpPipeline`, as of startup, requires a bearer token from clients.
    pub requires_bearer: bool,
    /// The `dapr-api-token` that the node sends to its app, from `APP_API_TOKEN`.
    pub app_token: Option<String>,
    /// `--enable-api-logging`. `None`: the Configuration files decide.
    pub api_logging: Option<bool>,
    /// Whether the log is synced to disk. Only turned off to show in tests that durability depends
    /// on it.
    pub sync_log: bool,
    /// `--name-owners`: names, such as those of actor types, belong to apps (see
    /// `deploy/docs/operate/owners.md`). This also applies if another node of the cluster has the flag.
    pub wants_name_owners: bool,
    /// `--name-owners=false`: the app hosts its actor types together with any other app, unless
    /// another node has turned the flag on.
    pub shares_actor_types: bool,
    /// `--data-check-interval`: how often the node checks its data on disk. Zero: only after a read
    /// has found corruption.
    pub data_check_interval: Duration,
    /// `--transfer-rate`: the total bytes per second that the node sends to lagging replicas.
    pub transfer_rate: u64,
    /// `--split-size`: the node requests more partitions when its own have more bytes on disk than
    /// this, on average.
    pub split_size: u64,
    /// `--store-memory`: bytes for the cache and the write buffers of the store. `None`: chosen to
    /// suit the machine.
    pub store_memory: Option<u64>,
    /// `--store-jobs`: threads for the flushes and compactions of the store. `None`: chosen to suit
    /// the machine.
    pub store_jobs: Option<u8>,
    /// `--dapr-internal-grpc-listen-address`: the addresses for other nodes.
    pub peer_listen: Vec<IpAddr>,
    /// `--metrics-listen-address`.
    pub metrics_listen: Vec<IpAddr>,
    /// `--console-listen-address`. If empty, the addresses of the APIs apply.
    pub console_listen: Vec<IpAddr>,
    /// `--api-tls-cert` and `--api-tls-key`: the ports of the HTTP API and of the console also take
    /// TLS. Other machines must use it for the cluster API and the console.
    pub api_tls: Option<ServerCertificate>,
    /// `spec.metrics` of the Configuration files.
    pub metrics: MetricsSpec,
    /// `--join`: nodes of the cluster to join, as `host:port`. A host name may stand for several
    /// nodes.
    pub join: Vec<String>,
    /// `--standalone`: do not look for other nodes on this machine.
    pub standalone: bool,
    /// `--ephemeral` without `--join` and `--cluster`: the node joins no cluster that keeps its
    /// data.
    pub needs_ephemeral_cluster: bool,
    /// `--role`. `None`: the node decides, for example by whether its app hosts actors.
    pub role: Option<NodeRole>,
    /// `--advertise` or `DAPR_HOST_IP`: the address or name at which other nodes reach this one.
    /// `None`: the node detects it.
    pub advertise: Option<String>,
    /// Whether and how the links between nodes are encrypted.
    pub mtls: MtlsConfig,
    /// The `--registry-*` flags.
    pub registry: RegistryConfig,
    /// The `--ingress-*` flags.
    pub ingress: IngressConfig,
    /// The `--backup-*` flags. `None`: the node makes no backups.
    pub backup: Option<BackupConfig>,
    /// The `--forward-*` flags. `None`: the node serves all calls itself.
    pub forwarding: Option<ForwardingConfig>,
}

impl Config {
    /// Whether clients of the registry can call the node's app on a separate port. They are not
    /// authenticated. So the user must request this port if other machines could reach it, or if a
    /// token guards the other ways to the app.
    pub fn opens_app_endpoint(&self) -> bool {
        let is_harmless = self
            .app_endpoint_addresses()
            .iter()
            .all(IpAddr::is_loopback)
            && self.api_token.is_none()
            && self.app_token.is_none();
        self.app.is_some() && (self.registry.app_port.is_some() || is_harmless)
    }

    /// Clients that reach the registry must reach the app that they find there.
    fn app_endpoint_addresses(&self) -> Vec<IpAddr> {
        if self.registry.has_own_ports() {
            self.listen_addresses(PortPurpose::Registry)
        } else {
            self.peer_listen.clone()
        }
    }

    /// Returns the addresses on which the ports with this purpose listen, or none if the node has
    /// no such port.
    pub fn listen_addresses(&self, purpose: PortPurpose) -> Vec<IpAddr> {
        let or_api_addresses = |configured: &Vec<IpAddr>| {
            if configured.is_empty() {
                self.http.listen.clone()
            } else {
                configured.clone()
            }
        };
        let has_registry = self.registry.has_own_ports();

        let (is_open, addresses) = match purpose {
            // As in Dapr, Unix sockets take the place of the HTTP port and the gRPC port.
            PortPurpose::Api => (self.http.unix_dir.is_none(), self.http.listen.clone()),
            PortPurpose::Peer => (true, self.peer_listen.clone()),
            PortPurpose::Metrics => (self.ports.metrics.is_some(), self.metrics_listen.clone()),
            PortPurpose::Console => (
                self.ports.console.is_some(),
                or_api_addresses(&self.console_listen),
            ),
            PortPurpose::Public => (true, self.http.public.iter().map(SocketAddr::ip).collect()),
            PortPurpose::Registry => (has_registry, or_api_addresses(&self.registry.listen)),
            PortPurpose::AppEndpoint => (self.opens_app_endpoint(), self.app_endpoint_addresses()),
            PortPurpose::Ingress => (
                self.ingress.port.is_some(),
                or_api_addresses(&self.ingress.listen),
            ),
        };

        if is_open { addresses } else { Vec::new() }
    }

    /// Whether other machines can reach the ports with this purpose.
    pub fn is_reachable(&self, purpose: PortPurpose) -> bool {
        !self
            .listen_addresses(purpose)
            .iter()
            .all(IpAddr::is_loopback)
    }

    /// Returns the names of `--forward-components`.
    pub fn forwarded_components(&self) -> &[String] {
        self.forwarding
            .as_ref()
            .map_or(&[], |forwarding| &forwarding.components)
    }

    /// Whether the node runs beside an app. A gateway may serve an app that has no port.
    pub fn is_sidecar(&self) -> bool {
        self.app.is_some() || self.role == Some(NodeRole::Gateway)
    }

    /// Returns the role of this node if it is an enrolled gateway, and `None` for a full member.
    pub fn enrolled_role(&self) -> Option<callboard_types::GatewayRole> {
        self.mtls.enrolment.as_ref().map(|enrolment| enrolment.role)
    }

    /// Whether operators must present a token because of this node: other machines can reach it, or
    /// its user has set a token or mTLS.
    pub fn wants_operator_token(&self) -> bool {
        PortPurpose::ALL
            .into_iter()
            .any(|purpose| self.is_reachable(purpose))
            || self.api_token.is_some()
            || self.requires_bearer
            || self.mtls.is_wanted()
    }

    /// Returns the settings of `callboard run --app-id <app_id>` without other flags, and with an
    /// ephemeral data directory.
    pub fn new(app_id: &str) -> Self {
        Self {
            app_id: app_id.to_owned(),
            namespace: DEFAULT_NAMESPACE.to_owned(),
            cluster: DEFAULT_CLUSTER.to_owned(),
            node_name: app_id.to_owned(),
            zone: String::new(),
            kubernetes_credentials: None,
            secrets: SecretsConfig::default(),
            weight: 1,
            data: DataDir::Ephemeral,
            app: None,
            http: HttpConfig::default(),
            ports: PortConfig::default(),
            bootstrap: BootstrapConfig::default(),
            shutdown: ShutdownConfig::default(),
            limits: NodeLimits::default(),
            reads: ReadMode::Lease,
            missed_firings: String::new(),
            worker_ping_interval: Duration::from_secs(30),
            commit_at_turn_end: Vec::new(),
            resources: Vec::new(),
            default_store: false,
            confirms_built_in_broker: false,
            confirms_built_in: false,
            lacks_data_dir: false,
            configurations: Vec::new(),
            has_explicit_configuration: false,
            ignored_middleware: Vec::new(),
            api_token: None,
            requires_bearer: false,
            app_token: None,
            api_logging: None,
            sync_log: true,
            wants_name_owners: false,
            shares_actor_types: false,
            data_check_interval: Duration::from_secs(24 * 60 * 60),
            transfer_rate: 64 << 20,
            split_size: 4 << 30,
            store_memory: None,
            store_jobs: None,
            peer_listen: loopback(),
            metrics_listen: loopback(),
            console_listen: Vec::new(),
            api_tls: None,
            metrics: MetricsSpec::default(),
            join: Vec::new(),
            needs_ephemeral_cluster: false,
            standalone: false,
            role: None,
            advertise: None,
            mtls: MtlsConfig::default(),
            registry: RegistryConfig::default(),
            ingress: IngressConfig::default(),
            backup: None,
            forwarding: None,
        }
    }
}

/// The namespace of a node whose environment has no `NAMESPACE`.
pub const DEFAULT_NAMESPACE: &str = "default";
/// The Dapr version whose interface a node implements. Dapr's SDKs, launchers and editors query it.
pub const DAPR_VERSION: &str = "1.19.0";
/// The app id that the HTTP ingress of a node uses when it calls apps.
pub const INGRESS_APP: &str = "ingress";
/// The beginning of every value of `--join-token`.
pub const JOIN_TOKEN_PREFIX: &str = "callboard-join-";
/// The beginning of every value of `--enrolment-token`.
pub const ENROLMENT_TOKEN_PREFIX: &str = "callboard-gateway-";
/// The cluster's name without `--cluster`.
pub const DEFAULT_CLUSTER: &str = "default";
/// The app id of a node without an app.
pub const WITHOUT_APP: &str = "app";

/// The settings of continuous backups.
#[derive(Clone, PartialEq, Eq)]
pub struct BackupConfig {
    /// `--backup-to`, as the user wrote it. It was checked, and may have a secret.
    pub url: String,
    /// The directory that `url` names. `None`: it names a bucket.
    pub directory: Option<PathBuf>,
    /// The names of the variables that are set, and that the client of the bucket reads.
    pub variables: Vec<String>,
    /// `--backup-every`: the time from one full backup to the next.
    pub interval: Duration,
    /// `--backup-keep`: how long old backups stay.
    pub retention: Duration,
    /// `--backup-key-file`.
    pub key_file: Option<PathBuf>,
    /// `CALLBOARD_BACKUP_KEY`. The file takes precedence.
    pub key: Option<String>,
}

impl std::fmt::Debug for BackupConfig {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("BackupConfig")
            .field("every", &self.interval)
            .field("keep", &self.retention)
            .finish_non_exhaustive()
    }
}

/// `--role`: whether a node stores data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRole {
    /// Stores replicas of partitions.
    Storage,
    /// Stores none and only routes requests.
    Gateway,
}

/// The location of a node's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataDir {
    /// A directory that outlives the process.
    Path(PathBuf),
    /// A temporary directory that is removed at exit. Acknowledged writes are lost with the
    /// process.
    Ephemeral,
}

/// The addresses and limits of the HTTP API and the gRPC API.
#[derive(Debug, Clone)]
pub struct HttpConfig {
    /// `--dapr-listen-addresses`.
    pub listen: Vec<IpAddr>,
    /// `--dapr-public-port` on `--dapr-public-listen-address`.
    pub public: Vec<SocketAddr>,
    /// `--allowed-origins`. Empty: no CORS headers. `*`: all origins.
    pub allowed_origins: Vec<String>,
    /// `--allowed-hosts`: further host names that requests to the API may have.
    pub allowed_hosts: Vec<String>,
    /// `--unix-domain-socket`: where the HTTP and gRPC APIs have sockets, in place of ports.
    pub unix_dir: Option<PathBuf>,
    /// Whether HTTP/2 without TLS is accepted. Off with `DAPR_HTTP_DISABLE_H2C`.
    pub h2c: bool,
    /// `--max-body-memory`: the total memory for bodies that the node reads whole, in bytes.
    pub body_memory: u64,
    /// `--max-body-size`, in bytes.
    pub max_body: u64,
    /// `--read-buffer-size`, in bytes: the largest header block of a request.
    pub read_buffer: usize,
}

/// The HTTP ingress on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IngressConfig {
    /// `--ingress-port`. `None`: this node serves no proxies.
    pub port: Option<PortChoice>,
    /// The second port of `--ingress-port`, for TLS.
    pub tls_port: Option<PortChoice>,
    /// `--ingress-listen-addresses`. Empty: those of the HTTP API.
    pub listen: Vec<IpAddr>,
    /// `--ingress-trusted-proxies`: the ingress trusts the headers `X-Forwarded-*` of peers in
    /// these networks.
    pub trusted_proxies: Vec<IpNet>,
    /// `--ingress-route`: path and target, such as `/shop` and `app:shop`.
    pub routes: Vec<(String, String)>,
    /// `--proxies-path`: a directory with the bundles that define API proxies.
    pub proxies: Option<PathBuf>,
    /// `--ingress-environment`: an environment file, in place of the cluster's.
    pub environment: Option<PathBuf>,
}

/// Upper limit for gRPC metadata. Links between nodes can carry twice as much.
const MAX_METADATA: usize = 8 << 20;

impl HttpConfig {
    /// The largest metadata of one gRPC call, in bytes. As in Dapr, much larger than the header
    /// block of an HTTP request.
    pub fn max_metadata_bytes(&self) -> usize {
        // With the default read buffer of 4 KiB, this is 4 MiB.
        self.read_buffer.saturating_mul(1 << 10).min(MAX_METADATA)
    }
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            listen: loopback(),
            public: Vec::new(),
            allowed_origins: Vec::new(),
            allowed_hosts: Vec::new(),
            unix_dir: None,
            h2c: true,
            body_memory: 1 << 30,
            max_body: 4 << 20,
            read_buffer: 4 << 10,
        }
    }
}

/// The settings of a cluster that is being formed. A node that joins a cluster takes that
/// cluster's.
#[derive(Debug, Clone)]
pub struct BootstrapConfig {
    /// `--partitions`: the number to begin with, 1 to 128.
    pub partitions: u32,
    /// `--auto-split`: whether the cluster doubles its partitions when it gets more nodes or data.
    pub auto_split: bool,
    /// `--replicas`, default 3.
    pub replicas: u32,
    /// `--bootstrap-expect`: the number of nodes that form the cluster together. With 1, this node
    /// can form it by itself.
    pub expect: u32,
    /// Whether the user has given `--bootstrap-expect`. Otherwise a node with `--join` only joins.
    pub is_expect_given: bool,
}

impl Default for BootstrapConfig {
    fn default() -> Self {
        Self {
            partitions: 1,
            auto_split: true,
            replicas: 3,
            expect: 1,
            is_expect_given: false,
        }
    }
}

/// The time limits of a graceful shutdown.
#[derive(Debug, Clone)]
pub struct ShutdownConfig {
    /// `--dapr-graceful-shutdown-seconds`: after this time the node exits with code 1.
    pub grace: Duration,
    /// `--dapr-block-shutdown-duration`.
    pub block: Option<Duration>,
}

impl Default for ShutdownConfig {
    fn default() -> Self {
        Self {
            grace: Duration::from_secs(5),
            block: None,
        }
    }
}

/// The limits of a node, apart from those of the protocols. When a limit is reached, the caller
/// gets an error and never waits without end.
#[derive(Debug, Clone)]
pub struct NodeLimits {
    /// The maximum number of calls that wait for the turn of one activation.
    pub mailbox: usize,
    /// The maximum number of activations per partition.
    pub activations: usize,
    /// The maximum number of running and waiting turns per partition. Further turns are refused,
    /// except calls from inside a turn.
    pub turns: usize,
    /// The maximum number of requests in progress on the HTTP API. Further ones get 503 with
    /// `Retry-After`.
    pub requests: usize,
    /// The maximum number of timers on this node.
    pub timers: usize,
    /// The maximum number of reminders of one actor.
    pub reminders_per_actor: usize,
    /// The maximum number of deactivations that this node begins by itself at a time. A few more
    /// are reserved for each actor type.
    pub deactivations: usize,
    /// The maximum number of reminder turns that begin at the same time on this node.
    pub reminder_turns: usize,
    /// The maximum number of further reminder turns, which have waited or run for some seconds.
    /// Both limits together leave connections to the app free for other calls.
    pub late_reminder_turns: usize,
    /// How long the router retries a call that certainly did not start.
    pub retry_for: Duration,
    /// How long a call waits for a host of its actor type.
    pub host_wait: Duration,
    /// How long a turn waits for the app's response.
    pub turn: Duration,
    /// A turn or a wait that lasts this long is logged. Zero: never.
    pub slow_call: Duration,
    /// The lifetime of an idempotency key that this node has received.
    pub idempotency_window: Duration,
    /// When a cycle of calls has lasted this long, one of them fails. Zero: never.
    pub deadlock: Duration,
    /// How long a handler may still run after the node has lost its request. Its actor is kept away
    /// from the app for that time.
    pub orphan_timeout: Duration,
}

impl Default for NodeLimits {
    fn default() -> Self {
        Self {
            mailbox: 1_024,
            activations: 2_000_000,
            turns: 8_192,
            requests: 8_192,
            timers: 100_000,
            reminders_per_actor: 10_000,
            deactivations: 256,
            reminder_turns: 256,
            late_reminder_turns: 512,
            retry_for: Duration::from_secs(15),
            host_wait: Duration::from_secs(5),
            turn: Duration::from_secs(30 * 60),
            slow_call: Duration::from_secs(5),
            idempotency_window: Duration::from_secs(24 * 3_600),
            deadlock: Duration::from_secs(5),
            orphan_timeout: Duration::from_secs(30),
        }
    }
}

/// How an owner checks that it still owns the partition before it serves a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// Relies on the leader lease, without a round trip.
    Lease,
    /// Queries a majority for each read.
    Index,
}
