//! All flags of a node, in the order of the help text. A doc comment is the help of its flag.
//!
//! `values` has the rules for single values. `resolve` has those between flags, and applies the
//! defaults that the texts mention. A flag with a secret is a `String` here, because the error for
//! a value quotes it.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use callboard_cluster_core::placement::ring::MAX_WEIGHT;
use callboard_config::secrets::SecretsStandIn;
use callboard_config::{AppProtocol, NodeRole, PortChoice, ReadMode, RegistryScope};
use callboard_types::{GatewayRole, MAX_PARTITIONS};
use clap::{Arg, ArgAction, Args, Parser};
use ipnet::IpNet;

use super::group;
use super::values::*;
use crate::cli::log_plan::LogDestination;
use crate::cli::logging::{LogFormat, LogLevel};

#[derive(Parser)]
pub struct NodeFlags {
    #[command(flatten, next_help_heading = group::START)]
    pub start: StartFlags,
    #[command(flatten, next_help_heading = group::APP)]
    pub app: AppFlags,
    #[command(flatten, next_help_heading = group::API)]
    pub api: ApiFlags,
    #[command(flatten, next_help_heading = group::CLUSTER)]
    pub cluster: ClusterFlags,
    #[command(flatten, next_help_heading = group::STORAGE)]
    pub storage: StorageFlags,
    #[command(flatten, next_help_heading = group::REGISTRY)]
    pub registry: RegistryFlags,
    #[command(flatten, next_help_heading = group::INGRESS)]
    pub ingress: IngressFlags,
    #[command(flatten, next_help_heading = group::LIMITS)]
    pub limits: LimitsFlags,
    #[command(flatten, next_help_heading = group::LOGS)]
    pub logs: LogsFlags,
    #[command(flatten, next_help_heading = group::HIDDEN)]
    pub hidden: HiddenFlags,
}

#[derive(Args)]
pub struct StartFlags {
    /// Look for mistakes in flags, resources and data folder, go through the security checklist, and start
    /// nothing
    #[arg(long)]
    pub check: bool,
}

#[derive(Args)]
pub struct AppFlags {
    /// Name of the app, under which others invoke it; no dots [default: by its folder and command]
    #[arg(long, short = 'a', value_name = "ID")]
    pub app_id: Option<String>,
    /// Port the app listens on; without it nothing is ever sent to the app
    #[arg(long, short = 'p', value_name = "PORT", value_parser = app_port)]
    pub app_port: Option<u16>,
    /// http, https, h2c, grpc or grpcs [default: http]
    #[arg(long, short = 'P', value_name = "NAME", value_parser = app_protocol)]
    pub app_protocol: Option<AppProtocol>,
    /// Address the app listens on [default: 127.0.0.1]
    #[arg(long, value_name = "HOST")]
    pub app_channel_address: Option<String>,
    /// Requests to the app at a time [default: no limit]
    #[arg(long, alias = "max-concurrency", value_name = "N", value_parser = number::<i64>)]
    pub app_max_concurrency: Option<i64>,
    /// Probe the app; while it fails, nothing is sent to it
    #[arg(long)]
    pub enable_app_health_check: bool,
    /// Path of the probe [default: /healthz]
    #[arg(long, value_name = "PATH")]
    pub app_health_check_path: Option<String>,
    /// Time between probes [default: 5]
    #[arg(long, value_name = "SECONDS", value_parser = number::<i64>)]
    pub app_health_probe_interval: Option<i64>,
    /// Time one probe may take [default: 500]
    #[arg(long, value_name = "MS", value_parser = number::<i64>)]
    pub app_health_probe_timeout: Option<i64>,
    /// Failed probes in a row that count as unhealthy [default: 3]
    #[arg(long, value_name = "N", value_parser = number::<i64>)]
    pub app_health_threshold: Option<i64>,
    /// Probes as in Kubernetes; invocations prefer instances that pass them
    #[arg(long, value_name = "JSON")]
    pub app_readiness_probes: Option<String>,
    /// Take the readiness from the status of this pod instead
    #[arg(long, value_name = "NAME")]
    pub app_readiness_of_pod: Option<String>,
    // Not a doc comment, in which the brackets would be a link.
    #[arg(long, value_name = "RULE,...", env = "CALLBOARD_MISSED_FIRINGS")]
    #[arg(
        help = "Which missed reminders, jobs and timers fire: [TYPE[/NAME]=]all, latest or none [default: all]"
    )]
    pub missed_firings: Vec<String>,
    /// Actor types whose writes commit together when a turn has succeeded [default: none]
    #[arg(long, value_name = "TYPES", env = "CALLBOARD_COMMIT_AT_TURN_END")]
    pub commit_at_turn_end: Vec<String>,
    /// config, subscribe: do not ask the app for them
    #[arg(long, value_name = "LIST", value_parser = init_endpoint)]
    pub disable_init_endpoints: Vec<String>,
}

#[derive(Args)]
pub struct ApiFlags {
    /// HTTP API [default: 3500, or a free one]
    #[arg(long, short = 'H', value_name = "PORT", value_parser = port)]
    pub dapr_http_port: Option<PortChoice>,
    /// gRPC API [default: 50001, or a free one]
    #[arg(long, short = 'G', value_name = "PORT", value_parser = port)]
    pub dapr_grpc_port: Option<PortChoice>,
    /// Other nodes [default: 50002, or a free one]
    #[arg(long, short = 'I', alias = "internal-grpc-port", value_name = "PORT")]
    #[arg(value_parser = port)]
    pub dapr_internal_grpc_port: Option<PortChoice>,
    /// Prometheus metrics [default: 9090, or a free one]
    #[arg(long, short = 'M', value_name = "PORT", value_parser = port)]
    pub metrics_port: Option<PortChoice>,
    /// Serve metrics [default: true]
    #[arg(long)]
    pub enable_metrics: Option<bool>,
    /// Web console [default: 9640, or a free one]
    #[arg(long, value_name = "PORT", value_parser = port)]
    pub console_port: Option<PortChoice>,
    /// Address of the console [default: as the APIs]
    #[arg(long, value_name = "IP", value_parser = listen_address)]
    pub console_listen_address: Vec<ListenAddress>,
    /// Serve the console [default: true]
    #[arg(long)]
    pub enable_console: Option<bool>,
    /// Certificate: other machines need TLS for cluster API and console
    #[arg(long, value_name = "FILE")]
    pub api_tls_cert: Option<PathBuf>,
    /// Its private key; both are read again when they change
    #[arg(long, value_name = "FILE")]
    pub api_tls_key: Option<PathBuf>,
    /// Addresses of both APIs [default: 127.0.0.1,::1]
    #[arg(long, value_name = "IP,...", value_parser = listen_address)]
    pub dapr_listen_addresses: Vec<ListenAddress>,
    /// Address for other nodes [default: loopback, or all once others are named]
    #[arg(long, value_name = "IP", value_parser = listen_address)]
    pub dapr_internal_grpc_listen_address: Vec<ListenAddress>,
    /// Address of the metrics [default: as the APIs; as `daprd`, all]
    #[arg(long, value_name = "IP", value_parser = listen_address)]
    pub metrics_listen_address: Vec<ListenAddress>,
    /// Serve only health and metadata on this port too
    #[arg(long, value_name = "PORT", value_parser = port)]
    pub dapr_public_port: Option<PortChoice>,
    /// Address of the public port [default: all interfaces]
    #[arg(long, value_name = "IP", value_parser = listen_address)]
    pub dapr_public_listen_address: Vec<ListenAddress>,
    /// Serve the APIs on sockets in this folder, not on ports
    #[arg(long, short = 'u', value_name = "DIR")]
    pub unix_domain_socket: Option<PathBuf>,
    /// Further names by which programs on this machine ask for the HTTP API
    #[arg(long, value_name = "HOST,...")]
    pub allowed_hosts: Vec<String>,
    /// Origins that browsers may call from; * = all [default: none]
    #[arg(long, value_name = "LIST")]
    pub allowed_origins: Vec<String>,
    /// Log each API call
    #[arg(long)]
    pub enable_api_logging: Option<bool>,
    /// Folder with YAML resources; repeatable
    #[arg(long, short = 'd', alias = "components-path", value_name = "DIR")]
    pub resources_path: Vec<PathBuf>,
    /// Replace the remote servers of Components
    #[arg(long, env = "CALLBOARD_BUILT_IN")]
    pub built_in: bool,
    /// As --built-in, but only for brokers
    #[arg(long, env = "CALLBOARD_BUILT_IN_BROKER")]
    pub built_in_broker: bool,
    /// HTTP API of a daprd on loopback, for forwarded calls
    #[arg(long, value_name = "ADDRESS", env = "CALLBOARD_FORWARD_TO")]
    pub forward_to: Option<String>,
    /// gRPC port of that daprd
    #[arg(long, value_name = "PORT", env = "CALLBOARD_FORWARD_GRPC_PORT")]
    pub forward_grpc_port: Option<String>,
    /// Components that it serves
    #[arg(long, value_name = "NAME,...", env = "CALLBOARD_FORWARD_COMPONENTS")]
    #[arg(value_parser = resource_name)]
    pub forward_components: Vec<String>,
    /// Apps that it invokes
    #[arg(long, value_name = "ID,...", env = "CALLBOARD_FORWARD_APPS")]
    #[arg(value_parser = resource_name)]
    pub forward_apps: Vec<String>,
    /// Stand-in for remote secret stores: a JSON file, env or env:PREFIX
    #[arg(long, value_name = "SOURCE", env = "CALLBOARD_SECRETS_FROM", value_parser = stand_in)]
    pub secrets_from: Option<SecretsStandIn>,
    /// `kubernetes`: a pod has the secret store of that name
    #[arg(long, value_name = "MODE")]
    pub mode: Option<String>,
    /// Close the store `kubernetes` to the app
    #[arg(long)]
    pub disable_builtin_k8s_secret_store: bool,
    /// Configuration file; repeatable, later ones win
    #[arg(long, short = 'c', value_name = "FILE")]
    pub config: Vec<PathBuf>,
    /// Handlers of HTTP pipelines that the node leaves out
    #[arg(long, value_name = "NAME,...", env = "CALLBOARD_IGNORE_MIDDLEWARE")]
    pub ignore_middleware: Vec<String>,
}

#[derive(Args)]
pub struct ClusterFlags {
    /// The cluster this node belongs to [default: default]
    #[arg(long, value_name = "NAME", env = "CALLBOARD_CLUSTER", value_parser = name)]
    pub cluster: Option<String>,
    /// Name of this node [default: the app id]
    #[arg(long, value_name = "NAME", env = "CALLBOARD_NODE_NAME", value_parser = name)]
    pub node_name: Option<String>,
    /// Failure zone of this node
    #[arg(long, value_name = "NAME", env = "CALLBOARD_ZONE")]
    pub zone: Option<String>,
    /// Take the zone from the label of this machine
    #[arg(long, value_name = "NAME")]
    pub zone_of_kubernetes_node: Option<String>,
    /// Folder with `token` and `ca.crt` for Kubernetes [default: the pod's service account]
    #[arg(long, value_name = "DIR")]
    pub kubernetes_credentials: Option<PathBuf>,
    /// Its share of the data, compared with other nodes, 1 to 16 [default: 1]
    #[arg(long, value_name = "N", env = "CALLBOARD_WEIGHT")]
    #[arg(value_parser = number_in(1..=MAX_WEIGHT))]
    pub weight: Option<u32>,
    /// Bytes a second for copies that are behind [default: 64Mi]
    #[arg(long, value_name = "SIZE", env = "CALLBOARD_TRANSFER_RATE", value_parser = size_from(1))]
    pub transfer_rate: Option<u64>,
    /// storage = holds data, gateway = only routes [default: storage once the app hosts actors]
    #[arg(long, value_name = "NAME", env = "CALLBOARD_ROLE", value_parser = role)]
    pub role: Option<NodeRole>,
    /// Never look for other nodes
    #[arg(long, env = "CALLBOARD_STANDALONE")]
    pub standalone: bool,
    /// Nodes of the cluster; a name may stand for several
    #[arg(long, value_name = "HOST:PORT", env = "CALLBOARD_JOIN", value_parser = peer_address)]
    pub join: Vec<String>,
    /// Nodes that start together and form one cluster [default: 1]
    #[arg(long, value_name = "N", env = "CALLBOARD_BOOTSTRAP_EXPECT")]
    #[arg(value_parser = bootstrap_expect)]
    pub bootstrap_expect: Option<u32>,
    /// Name or IP at which other nodes reach this one; behind NAT an IP [default: detected]
    #[arg(long, value_name = "HOST", env = "CALLBOARD_ADVERTISE")]
    pub advertise: Option<String>,
    /// Encrypt the links between nodes and let only members in; stays on for the life of the cluster
    /// [default: if other machines can reach the node]
    #[arg(long, alias = "mtls", env = "CALLBOARD_MTLS")]
    pub enable_mtls: Option<bool>,
    /// Switch mTLS on node by node: take links without it, too, until all nodes have it
    #[arg(long, env = "CALLBOARD_MTLS_PERMISSIVE")]
    pub mtls_permissive: bool,
    /// Consumer groups and services belong to one app, on all nodes of the cluster, as actor types do. With
    /// =false, this app shares its actor types
    #[arg(long, env = "CALLBOARD_NAME_OWNERS")]
    pub name_owners: Option<bool>,
    /// Secret with which this node joins such a cluster; better set by the environment
    #[arg(long, value_name = "TOKEN", env = "CALLBOARD_JOIN_TOKEN")]
    pub join_token: Option<String>,
    /// Instead of the join token: enrol as a gateway of one app; better set by the environment
    #[arg(long, value_name = "TOKEN", env = "CALLBOARD_ENROLMENT_TOKEN")]
    pub enrolment_token: Option<String>,
    /// Instead of the join token: enrol as the gateway of the pod that has this token
    #[arg(long, value_name = "FILE")]
    pub service_account_token: Option<PathBuf>,
    /// The public key by which such a pod recognises its cluster
    #[arg(long, value_name = "KEY", env = "CALLBOARD_CLUSTER_AUTHORITY")]
    pub cluster_authority: Option<String>,
    /// The role of such a pod: sidecar or ingress [default: sidecar]
    #[arg(long, value_name = "ROLE")]
    pub enrol_as: Option<GatewayRole>,
    /// On a storage node: enrol pods, after Kubernetes has confirmed their tokens
    #[arg(long)]
    pub enrol_pods: bool,
    /// The namespaces whose pods may enrol as sidecars
    #[arg(long, value_name = "NAMES")]
    pub enrol_namespaces: Vec<String>,
    /// The audience of the tokens of these pods; no other cluster may have the same
    #[arg(long, value_name = "TEXT")]
    pub enrol_audience: Option<String>,
    /// The service account whose pods may enrol as an ingress
    #[arg(long, value_name = "NS/NAME")]
    pub enrol_ingress_account: Option<String>,
    /// How long the certificates that this node signs for gateways are valid [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = certificate_lifetime)]
    pub gateway_certificate_lifetime: Option<Duration>,
    /// Certificate of this node, with the intermediate ones, from another CA
    #[arg(long, value_name = "FILE", env = "CALLBOARD_TLS_CERT")]
    pub tls_cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", env = "CALLBOARD_TLS_KEY")]
    pub tls_key: Option<PathBuf>,
    /// CA certificates that are trusted; all three files are read again when they change
    #[arg(long, value_name = "FILE", env = "CALLBOARD_TLS_CA")]
    pub tls_ca: Option<PathBuf>,
    /// Partitions that a new cluster begins with, 1 to 128 [default: 1]
    #[arg(long, value_name = "N", env = "CALLBOARD_PARTITIONS")]
    #[arg(value_parser = number_in(1..=MAX_PARTITIONS))]
    pub partitions: Option<u32>,
    /// A new cluster doubles its partitions as it grows [default: true]
    #[arg(long, env = "CALLBOARD_AUTO_SPLIT")]
    pub auto_split: Option<bool>,
    /// Mean size at which the partitions double [default: 4Gi]
    #[arg(long, value_name = "SIZE", env = "CALLBOARD_SPLIT_SIZE", value_parser = size_from(1))]
    pub split_size: Option<u64>,
    /// Cache and write buffers [default: 1/8 of the memory]
    #[arg(long, value_name = "SIZE", env = "CALLBOARD_STORE_MEMORY", value_parser = size_from(8))]
    pub store_memory: Option<u64>,
    /// Threads that flush and compact, 2 to 64 [default: half the cores]
    #[arg(long, value_name = "N", env = "CALLBOARD_STORE_JOBS")]
    #[arg(value_parser = number_in(2_u8..=64))]
    pub store_jobs: Option<u8>,
    /// Copies of each partition in a new cluster; later see `callboard replicas` [default: 3]
    #[arg(long, value_name = "N", env = "CALLBOARD_REPLICAS", value_parser = replicas)]
    pub replicas: Option<u32>,
    /// lease = reads cost no round trip, index = one each [default: lease]
    #[arg(long, value_name = "MODE", env = "CALLBOARD_READS", value_parser = read_mode)]
    pub reads: Option<ReadMode>,
}

#[derive(Args)]
pub struct StorageFlags {
    /// Where this node alone keeps its data [default: a store that the nodes of this machine share]
    #[arg(long, value_name = "DIR", env = "CALLBOARD_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Keep data in a temporary folder, removed at exit
    #[arg(long, env = "CALLBOARD_EPHEMERAL")]
    pub ephemeral: bool,
    /// How often the node reads its data on disk to find damage [default: 24h]
    #[arg(long, value_name = "TIME", env = "CALLBOARD_DATA_CHECK_INTERVAL")]
    #[arg(value_parser = duration)]
    pub data_check_interval: Option<Duration>,
    /// Back up all the time, to a folder, s3://, gs:// or az://
    #[arg(long, value_name = "URL", env = "CALLBOARD_BACKUP_TO")]
    pub backup_to: Option<String>,
    /// Time from one full backup to the next [default: 24h]
    #[arg(long, value_name = "TIME", env = "CALLBOARD_BACKUP_EVERY", value_parser = backup_period)]
    pub backup_every: Option<Duration>,
    /// How long old backups stay [default: 168h]
    #[arg(long, value_name = "TIME", env = "CALLBOARD_BACKUP_KEEP", value_parser = backup_period)]
    pub backup_keep: Option<Duration>,
    /// Key that encrypts backups
    #[arg(long, value_name = "FILE", env = "CALLBOARD_BACKUP_KEY_FILE")]
    pub backup_key_file: Option<PathBuf>,
    /// Back up without a key, and so without secrets
    #[arg(long, env = "CALLBOARD_BACKUP_WITHOUT_SECRETS")]
    pub backup_without_secrets: bool,
}

#[derive(Args)]
pub struct RegistryFlags {
    /// Serve the registry on a port of its own, and configuration on a second one [alone: 30100,30110]
    #[arg(long, value_name = "PORT[,PORT]")]
    #[arg(num_args = 0..=1, default_missing_value = "30100,30110", value_parser = port)]
    pub registry_port: Vec<PortChoice>,
    /// Serve the registry to clients of Nacos, on this port and the one that is 1000 higher [alone: 8848]
    #[arg(long, value_name = "PORT")]
    #[arg(num_args = 0..=1, default_missing_value = "8848", value_parser = nacos_ports)]
    pub nacos_port: Vec<NacosPorts>,
    /// Addresses of these ports [default: those of --dapr-listen-addresses]
    #[arg(long, value_name = "IP,...", value_parser = listen_address)]
    pub registry_listen_addresses: Vec<ListenAddress>,
    /// Each new engine gets one of these ports [default: 30200-30399]
    #[arg(long, value_name = "FIRST-LAST", value_parser = port_range)]
    pub registry_engine_ports: Option<RangeInclusive<u16>>,
    /// Certificate of these ports, with the intermediate ones: they speak TLS
    #[arg(long, value_name = "FILE")]
    pub registry_tls_cert: Option<PathBuf>,
    /// Its private key; both are read again when they change
    #[arg(long, value_name = "FILE")]
    pub registry_tls_key: Option<PathBuf>,
    /// How many proxies or load balancers are before the node: wrong passwords are counted for the clients
    /// behind them [default: 0]
    #[arg(long, value_name = "N", value_parser = number::<usize>)]
    pub registry_proxies: Option<usize>,
    /// OpenAPI document of the app, for clients of the registry and for its catalogue
    #[arg(long, value_name = "FILE", value_parser = existing_file)]
    pub app_contract: Option<PathBuf>,
    /// Properties of the app in the registry; context-path and management.port say where a Spring app tells
    /// its methods
    #[arg(long, value_name = "NAME=VALUE,...", value_parser = pair)]
    pub app_metadata: Vec<Pair>,
    /// Where clients of the registry reach this node's app [default: a free port]
    #[arg(long, value_name = "PORT", value_parser = port)]
    pub registry_app_port: Option<PortChoice>,
    /// Domain/project/application/environment of the app, and of services it calls [default:
    /// default/default/default/]
    #[arg(long, value_name = "PATH", value_parser = registry_scope)]
    pub registry_scope: Option<RegistryScope>,
    /// Limits: services and instances of a project; schemas, tags, rules and idle-versions of a service;
    /// accounts, roles, engines; configuration-values of a domain
    #[arg(long, value_name = "WHAT=N,...")]
    pub registry_quota: Vec<String>,
    /// Contracts of services in production may be changed [default: true]
    #[arg(long)]
    pub registry_editable_schemas: Option<bool>,
    /// Ask registered instances for their contracts, and check those that send no heartbeats [default:
    /// true]
    #[arg(long)]
    pub registry_call_instances: Option<bool>,
    /// With accounts, clients read the configuration values of the domain default without a token
    #[arg(long)]
    pub registry_open_configuration: bool,
    /// Services of default/default that consumers of every domain and project find
    #[arg(long, value_name = "NAME,...")]
    pub registry_shared_services: Vec<String>,
    /// Properties that every instance has, whatever its program sends
    #[arg(long, value_name = "NAME=VALUE,...", value_parser = pair)]
    pub registry_instance_properties: Vec<Pair>,
    /// The catalogue shows types and paths of methods as the manual of the SAE does: as a text in a list
    #[arg(long)]
    pub registry_double_encoding: bool,
    /// Callers of the registry need an account, at every node of the cluster [default: as it was]
    #[arg(long)]
    pub registry_accounts: Option<bool>,
    /// Password of the account root when it is made; better set by the environment
    #[arg(
        long,
        value_name = "PASSWORD",
        env = "CALLBOARD_REGISTRY_ROOT_PASSWORD"
    )]
    pub registry_root_password: Option<String>,
}

#[derive(Args)]
pub struct IngressFlags {
    /// Serve API proxies and routes on this port, and with TLS on a second one [alone: 8000]
    #[arg(long, value_name = "PORT[,PORT]")]
    #[arg(num_args = 0..=1, default_missing_value = "8000", value_parser = port)]
    pub ingress_port: Vec<PortChoice>,
    /// Addresses of the ingress [default: those of --dapr-listen-addresses]
    #[arg(long, value_name = "IP,...", value_parser = listen_address)]
    pub ingress_listen_addresses: Vec<ListenAddress>,
    /// Addresses or networks of proxies whose X-Forwarded headers count [default: none]
    #[arg(long, value_name = "NET,...", value_parser = network)]
    pub ingress_trusted_proxies: Vec<IpNet>,
    /// Publish under a path: /shop=app:shop, /carts=actor:Cart, /stock=service:stock
    #[arg(long, value_name = "PATH=TARGET,...", value_parser = route)]
    pub ingress_route: Vec<Pair>,
    /// Folder with bundles of API proxies; changes count at once
    #[arg(long, value_name = "DIR", value_parser = existing_path)]
    pub proxies_path: Option<PathBuf>,
    /// What bundles need here: target servers, keys, maps, certificates; changes count at once
    #[arg(long, value_name = "FILE", value_parser = existing_path)]
    pub ingress_environment: Option<PathBuf>,
}

#[derive(Args)]
pub struct LimitsFlags {
    /// Largest request body [default: 4Mi]
    #[arg(long, value_name = "SIZE", value_parser = size_or_default)]
    pub max_body_size: Option<SizeOrDefault>,
    /// Memory for requests in progress; sizes that for responses, too [default: a quarter, at most 1Gi]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub max_body_memory: Option<u64>,
    /// Largest header block of a request [default: 4Ki]
    #[arg(long, value_name = "SIZE", value_parser = size_or_default)]
    pub read_buffer_size: Option<SizeOrDefault>,
    /// Log a longer turn or wait; 0s = never [default: 5s]
    #[arg(long, value_name = "TIME", env = "CALLBOARD_SLOW_CALL_AFTER", value_parser = duration)]
    pub slow_call_after: Option<Duration>,
    /// How long an idempotency key lasts [default: 24h]
    #[arg(long, value_name = "TIME", env = "CALLBOARD_IDEMPOTENCY_WINDOW")]
    #[arg(value_parser = positive_duration)]
    pub idempotency_window: Option<Duration>,
    /// Fail one call of an older cycle; 0s = never [default: 5s]
    #[arg(long, value_name = "TIME", env = "CALLBOARD_DEADLOCK_AFTER", value_parser = duration)]
    pub deadlock_after: Option<Duration>,
    /// How long a handler may outlive its node [default: 30s]
    #[arg(long, value_name = "TIME", env = "CALLBOARD_ORPHAN_TIMEOUT", value_parser = duration)]
    pub orphan_timeout: Option<Duration>,
    /// Time to finish after the signal to stop [default: 5]
    #[arg(long, value_name = "N", value_parser = number::<i64>)]
    pub dapr_graceful_shutdown_seconds: Option<i64>,
    /// Keep serving this long after the signal
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub dapr_block_shutdown_duration: Option<Duration>,
}

#[derive(Args)]
pub struct LogsFlags {
    /// debug, info, warn or error [default: info]
    #[arg(long, value_name = "LEVEL", value_parser = log_level)]
    pub log_level: Option<LogLevel>,
    /// text or json [default: text]
    #[arg(long, value_name = "NAME", env = "CALLBOARD_LOG_FORMAT", value_parser = log_format)]
    pub log_format: Option<LogFormat>,
    /// Same as --log-format json
    #[arg(long)]
    pub log_as_json: bool,
    /// Append the log to this file, instead of printing it
    #[arg(long, value_name = "FILE")]
    pub log_file: Option<String>,
    /// Write the log to each of these: stdout, stderr or a file
    #[arg(long, value_name = "PLACE")]
    pub log_outputs: Vec<String>,
}

#[derive(Args)]
pub struct HiddenFlags {
    /// --app-protocol https
    #[arg(long)]
    pub app_ssl: bool,
    /// --max-body-size in megabytes
    #[arg(long, alias = "http-max-request-size", value_name = "MB", value_parser = number::<i64>)]
    pub dapr_http_max_request_size: Option<i64>,
    /// --read-buffer-size in kilobytes
    #[arg(long, alias = "http-read-buffer-size", value_name = "KB", value_parser = number::<i64>)]
    pub dapr_http_read_buffer_size: Option<i64>,
    /// Given by `run -f`: keep logs here, and name the app on each line
    #[arg(long, value_name = "DIR")]
    pub log_folder: Option<PathBuf>,
    /// console, file or fileAndConsole, with --log-folder
    #[arg(long, value_name = "NAME", value_parser = log_destination)]
    pub app_log_destination: Option<LogDestination>,
    /// The same of the node
    #[arg(long, value_name = "NAME", value_parser = log_destination)]
    pub daprd_log_destination: Option<LogDestination>,
    /// Given by `run -f`, for `list`
    #[arg(long, value_name = "FILE")]
    pub run_template_path: Option<PathBuf>,
    /// The same
    #[arg(long, value_name = "NAME")]
    pub run_template_name: Option<String>,
    /// Wait until a node on --dapr-http-port answers, then exit
    #[arg(long)]
    pub wait: bool,
    /// Print the version and exit
    #[arg(long)]
    pub build_info: bool,
    /// Do not sync the log: acknowledged writes can be lost
    #[arg(long)]
    pub unsafe_no_sync: bool,
}

/// The flags of `daprd` and `dapr` that mean nothing here, but keep existing command lines working.
pub(super) fn ignored() -> impl Iterator<Item = Arg> {
    let names = [
        "scheduler-host-address",
        "scheduler-job-streams",
        "actors-service",
        "reminders-service",
        "actors-disseminate-timeout",
        "actors-placement-startup-timeout",
        "hot-reload-reconcile-interval",
        "log-file-max-size",
        "log-file-max-backups",
        "log-file-max-age",
        "log-file-compression",
        "log-timestamp-format",
        "sentry-address",
        "sentry-request-jwt-audiences",
        "control-plane-address",
        "control-plane-trust-domain",
        "control-plane-namespace",
        "profile-port",
        "app-binding-options-timeout",
        "runtime-path",
        "image",
    ];
    let flag = |name: &'static str| Arg::new(name).long(name).help_heading(group::IGNORED);
    let special = [
        flag("placement-host-address").alias("placement-address"),
        flag("enable-profiling")
            .action(ArgAction::SetTrue)
            .value_parser(switch),
    ];
    special.into_iter().chain(names.map(flag))
}
