//! The definitions of all flags of a node. The arguments of `FlagSpec::new` are the name, how the
//! flag takes its value, its section in the help, the name of its value, and its help text.
//!
//! `resolve` gives the values their meaning and applies the defaults that the texts mention.

use super::FlagGroup::{
    Api, App, Cluster, Hidden, Ingress, Limits, Logs, Registry, Start, Storage,
};
use super::FlagKind::{Switch, Value, Values, ValuesOr};
use super::FlagSpec;

/// All flags, in the order of the help text.
pub static FLAGS: &[FlagSpec] = &[
    FlagSpec::new(
        "check",
        Switch,
        Start,
        "",
        "Look for mistakes in flags, resources and data folder, go through the security \
         checklist, and start nothing",
    ),
    FlagSpec::new(
        "app-id",
        Value,
        App,
        "ID",
        "Name of the app, under which others invoke it; no dots [default: by its folder and \
         command]",
    )
    .short('a'),
    FlagSpec::new(
        "app-port",
        Value,
        App,
        "PORT",
        "Port the app listens on; without it nothing is ever sent to the app",
    )
    .short('p'),
    FlagSpec::new(
        "app-protocol",
        Value,
        App,
        "NAME",
        "http, https, h2c, grpc or grpcs [default: http]",
    )
    .short('P'),
    FlagSpec::new(
        "app-channel-address",
        Value,
        App,
        "HOST",
        "Address the app listens on [default: 127.0.0.1]",
    ),
    FlagSpec::new(
        "app-max-concurrency",
        Value,
        App,
        "N",
        "Requests to the app at a time [default: no limit]",
    )
    .alias(&["max-concurrency"]),
    FlagSpec::new(
        "enable-app-health-check",
        Switch,
        App,
        "",
        "Probe the app; while it fails, nothing is sent to it",
    ),
    FlagSpec::new(
        "app-health-check-path",
        Value,
        App,
        "PATH",
        "Path of the probe [default: /healthz]",
    ),
    FlagSpec::new(
        "app-health-probe-interval",
        Value,
        App,
        "SECONDS",
        "Time between probes [default: 5]",
    ),
    FlagSpec::new(
        "app-health-probe-timeout",
        Value,
        App,
        "MS",
        "Time one probe may take [default: 500]",
    ),
    FlagSpec::new(
        "app-health-threshold",
        Value,
        App,
        "N",
        "Failed probes in a row that count as unhealthy [default: 3]",
    ),
    FlagSpec::new(
        "app-readiness-probes",
        Value,
        App,
        "JSON",
        "Probes as in Kubernetes; invocations prefer instances that pass them",
    ),
    FlagSpec::new(
        "app-readiness-of-pod",
        Value,
        App,
        "NAME",
        "Take the readiness from the status of this pod instead",
    ),
    FlagSpec::new(
        "missed-firings",
        Values,
        App,
        "RULE,...",
        "Which missed reminders, jobs and timers fire: [TYPE[/NAME]=]all, latest or none [default: all]",
    )
    .env("CALLBOARD_MISSED_FIRINGS"),
    FlagSpec::new(
        "commit-at-turn-end",
        Values,
        App,
        "TYPES",
        "Actor types whose writes commit together when a turn has succeeded [default: none]",
    )
    .env("CALLBOARD_COMMIT_AT_TURN_END"),
    FlagSpec::new(
        "disable-init-endpoints",
        Values,
        App,
        "LIST",
        "config, subscribe: do not ask the app for them",
    ),
    FlagSpec::new(
        "dapr-http-port",
        Value,
        Api,
        "PORT",
        "HTTP API [default: 3500, or a free one]",
    )
    .short('H'),
    FlagSpec::new(
        "dapr-grpc-port",
        Value,
        Api,
        "PORT",
        "gRPC API [default: 50001, or a free one]",
    )
    .short('G'),
    FlagSpec::new(
        "dapr-internal-grpc-port",
        Value,
        Api,
        "PORT",
        "Other nodes [default: 50002, or a free one]",
    )
    .short('I')
    .alias(&["internal-grpc-port"]),
    FlagSpec::new(
        "metrics-port",
        Value,
        Api,
        "PORT",
        "Prometheus metrics [default: 9090, or a free one]",
    )
    .short('M'),
    FlagSpec::new(
        "enable-metrics",
        Switch,
        Api,
        "",
        "Serve metrics [default: true]",
    ),
    FlagSpec::new(
        "console-port",
        Value,
        Api,
        "PORT",
        "Web console [default: 9640, or a free one]",
    ),
    FlagSpec::new(
        "console-listen-address",
        Values,
        Api,
        "IP",
        "Address of the console [default: as the APIs]",
    ),
    FlagSpec::new(
        "enable-console",
        Switch,
        Api,
        "",
        "Serve the console [default: true]",
    ),
    FlagSpec::new(
        "api-tls-cert",
        Value,
        Api,
        "FILE",
        "Certificate: other machines need TLS for cluster API and console",
    ),
    FlagSpec::new(
        "api-tls-key",
        Value,
        Api,
        "FILE",
        "Its private key; both are read again when they change",
    ),
    FlagSpec::new(
        "dapr-listen-addresses",
        Values,
        Api,
        "IP,...",
        "Addresses of both APIs [default: 127.0.0.1,::1]",
    ),
    FlagSpec::new(
        "dapr-internal-grpc-listen-address",
        Values,
        Api,
        "IP",
        "Address for other nodes [default: loopback, or all once others are named]",
    ),
    FlagSpec::new(
        "metrics-listen-address",
        Values,
        Api,
        "IP",
        "Address of the metrics [default: as the APIs; as `daprd`, all]",
    ),
    FlagSpec::new(
        "dapr-public-port",
        Value,
        Api,
        "PORT",
        "Serve only health and metadata on this port too",
    ),
    FlagSpec::new(
        "dapr-public-listen-address",
        Values,
        Api,
        "IP",
        "Address of the public port [default: all interfaces]",
    ),
    FlagSpec::new(
        "unix-domain-socket",
        Value,
        Api,
        "DIR",
        "Serve the APIs on sockets in this folder, not on ports",
    )
    .short('u'),
    FlagSpec::new(
        "allowed-hosts",
        Values,
        Api,
        "HOST,...",
        "Further names by which programs on this machine ask for the HTTP API",
    ),
    FlagSpec::new(
        "allowed-origins",
        Values,
        Api,
        "LIST",
        "Origins that browsers may call from; * = all [default: none]",
    ),
    FlagSpec::new("enable-api-logging", Switch, Api, "", "Log each API call"),
    FlagSpec::new(
        "resources-path",
        Values,
        Api,
        "DIR",
        "Folder with YAML resources; repeatable",
    )
    .short('d')
    .alias(&["components-path"]),
    FlagSpec::new(
        "built-in",
        Switch,
        Api,
        "",
        "Replace the remote servers of Components",
    )
    .env("CALLBOARD_BUILT_IN"),
    FlagSpec::new(
        "built-in-broker",
        Switch,
        Api,
        "",
        "As --built-in, but only for brokers",
    )
    .env("CALLBOARD_BUILT_IN_BROKER"),
    FlagSpec::new(
        "forward-to",
        Value,
        Api,
        "ADDRESS",
        "HTTP API of a daprd on loopback, for forwarded calls",
    )
    .env("CALLBOARD_FORWARD_TO"),
    FlagSpec::new(
        "forward-grpc-port",
        Value,
        Api,
        "PORT",
        "gRPC port of that daprd",
    )
    .env("CALLBOARD_FORWARD_GRPC_PORT"),
    FlagSpec::new(
        "forward-components",
        Values,
        Api,
        "NAME,...",
        "Components that it serves",
    )
    .env("CALLBOARD_FORWARD_COMPONENTS"),
    FlagSpec::new(
        "forward-apps",
        Values,
        Api,
        "ID,...",
        "Apps that it invokes",
    )
    .env("CALLBOARD_FORWARD_APPS"),
    FlagSpec::new(
        "secrets-from",
        Value,
        Api,
        "SOURCE",
        "Stand-in for remote secret stores: a JSON file, env or env:PREFIX",
    )
    .env("CALLBOARD_SECRETS_FROM"),
    FlagSpec::new(
        "mode",
        Value,
        Api,
        "MODE",
        "`kubernetes`: a pod has the secret store of that name",
    ),
    FlagSpec::new(
        "disable-builtin-k8s-secret-store",
        Switch,
        Api,
        "",
        "Close the store `kubernetes` to the app",
    ),
    FlagSpec::new(
        "config",
        Values,
        Api,
        "FILE",
        "Configuration file; repeatable, later ones win",
    )
    .short('c'),
    FlagSpec::new(
        "ignore-middleware",
        Values,
        Api,
        "NAME,...",
        "Handlers of HTTP pipelines that the node leaves out",
    )
    .env("CALLBOARD_IGNORE_MIDDLEWARE"),
    FlagSpec::new(
        "cluster",
        Value,
        Cluster,
        "NAME",
        "The cluster this node belongs to [default: default]",
    )
    .env("CALLBOARD_CLUSTER"),
    FlagSpec::new(
        "node-name",
        Value,
        Cluster,
        "NAME",
        "Name of this node [default: the app id]",
    )
    .env("CALLBOARD_NODE_NAME"),
    FlagSpec::new("zone", Value, Cluster, "NAME", "Failure zone of this node")
        .env("CALLBOARD_ZONE"),
    FlagSpec::new(
        "zone-of-kubernetes-node",
        Value,
        Cluster,
        "NAME",
        "Take the zone from the label of this machine",
    ),
    FlagSpec::new(
        "kubernetes-credentials",
        Value,
        Cluster,
        "DIR",
        "Folder with `token` and `ca.crt` for Kubernetes [default: the pod's service account]",
    ),
    FlagSpec::new(
        "weight",
        Value,
        Cluster,
        "N",
        "Its share of the data, compared with other nodes, 1 to 16 [default: 1]",
    )
    .env("CALLBOARD_WEIGHT"),
    FlagSpec::new(
        "transfer-rate",
        Value,
        Cluster,
        "SIZE",
        "Bytes a second for copies that are behind [default: 64Mi]",
    )
    .env("CALLBOARD_TRANSFER_RATE"),
    FlagSpec::new(
        "role",
        Value,
        Cluster,
        "NAME",
        "storage = holds data, gateway = only routes [default: storage once the app hosts actors]",
    )
    .env("CALLBOARD_ROLE"),
    FlagSpec::new(
        "standalone",
        Switch,
        Cluster,
        "",
        "Never look for other nodes",
    )
    .env("CALLBOARD_STANDALONE"),
    FlagSpec::new(
        "join",
        Values,
        Cluster,
        "HOST:PORT",
        "Nodes of the cluster; a name may stand for several",
    )
    .env("CALLBOARD_JOIN"),
    FlagSpec::new(
        "bootstrap-expect",
        Value,
        Cluster,
        "N",
        "Nodes that start together and form one cluster [default: 1]",
    )
    .env("CALLBOARD_BOOTSTRAP_EXPECT"),
    FlagSpec::new(
        "advertise",
        Value,
        Cluster,
        "HOST",
        "Name or IP at which other nodes reach this one; behind NAT an IP [default: detected]",
    )
    .env("CALLBOARD_ADVERTISE"),
    FlagSpec::new(
        "enable-mtls",
        Switch,
        Cluster,
        "",
        "Encrypt the links between nodes and let only members in; stays on for the life of the \
         cluster [default: if other machines can reach the node]",
    )
    .alias(&["mtls"])
    .env("CALLBOARD_MTLS"),
    FlagSpec::new(
        "mtls-permissive",
        Switch,
        Cluster,
        "",
        "Switch mTLS on node by node: take links without it, too, until all nodes have it",
    )
    .env("CALLBOARD_MTLS_PERMISSIVE"),
    FlagSpec::new(
        "name-owners",
        Switch,
        Cluster,
        "",
        "Consumer groups and services belong to one app, on all nodes of the cluster, as actor types \
         do. With =false, this app shares its actor types",
    )
    .env("CALLBOARD_NAME_OWNERS"),
    FlagSpec::new(
        "join-token",
        Value,
        Cluster,
        "TOKEN",
        "Secret with which this node joins such a cluster; better set by the environment",
    )
    .env("CALLBOARD_JOIN_TOKEN"),
    FlagSpec::new(
        "enrolment-token",
        Value,
        Cluster,
        "TOKEN",
        "Instead of the join token: enrol as a gateway of one app; better set by the environment",
    )
    .env("CALLBOARD_ENROLMENT_TOKEN"),
    FlagSpec::new(
        "service-account-token",
        Value,
        Cluster,
        "FILE",
        "Instead of the join token: enrol as the gateway of the pod that has this token",
    ),
    FlagSpec::new(
        "cluster-authority",
        Value,
        Cluster,
        "KEY",
        "The public key by which such a pod recognises its cluster",
    )
    .env("CALLBOARD_CLUSTER_AUTHORITY"),
    FlagSpec::new(
        "enrol-as",
        Value,
        Cluster,
        "ROLE",
        "The role of such a pod: sidecar or ingress [default: sidecar]",
    ),
    FlagSpec::new(
        "enrol-pods",
        Switch,
        Cluster,
        "",
        "On a storage node: enrol pods, after Kubernetes has confirmed their tokens",
    ),
    FlagSpec::new(
        "enrol-namespaces",
        Values,
        Cluster,
        "NAMES",
        "The namespaces whose pods may enrol as sidecars",
    ),
    FlagSpec::new(
        "enrol-audience",
        Value,
        Cluster,
        "TEXT",
        "The audience of the tokens of these pods; no other cluster may have the same",
    ),
    FlagSpec::new(
        "enrol-ingress-account",
        Value,
        Cluster,
        "NS/NAME",
        "The service account whose pods may enrol as an ingress",
    ),
    FlagSpec::new(
        "gateway-certificate-lifetime",
        Value,
        Cluster,
        "DURATION",
        "How long the certificates that this node signs for gateways are valid [default: 24h]",
    ),
    FlagSpec::new(
        "tls-cert",
        Value,
        Cluster,
        "FILE",
        "Certificate of this node, with the intermediate ones, from another CA",
    )
    .env("CALLBOARD_TLS_CERT"),
    FlagSpec::new("tls-key", Value, Cluster, "FILE", "Its private key").env("CALLBOARD_TLS_KEY"),
    FlagSpec::new(
        "tls-ca",
        Value,
        Cluster,
        "FILE",
        "CA certificates that are trusted; all three files are read again when they change",
    )
    .env("CALLBOARD_TLS_CA"),
    FlagSpec::new(
        "partitions",
        Value,
        Cluster,
        "N",
        "Partitions that a new cluster begins with, 1 to 128 [default: 1]",
    )
    .env("CALLBOARD_PARTITIONS"),
    FlagSpec::new(
        "auto-split",
        Switch,
        Cluster,
        "",
        "A new cluster doubles its partitions as it grows [default: true]",
    )
    .env("CALLBOARD_AUTO_SPLIT"),
    FlagSpec::new(
        "split-size",
        Value,
        Cluster,
        "SIZE",
        "Mean size at which the partitions double [default: 4Gi]",
    )
    .env("CALLBOARD_SPLIT_SIZE"),
    FlagSpec::new(
        "store-memory",
        Value,
        Cluster,
        "SIZE",
        "Cache and write buffers [default: 1/8 of the memory]",
    )
    .env("CALLBOARD_STORE_MEMORY"),
    FlagSpec::new(
        "store-jobs",
        Value,
        Cluster,
        "N",
        "Threads that flush and compact, 2 to 64 [default: half the cores]",
    )
    .env("CALLBOARD_STORE_JOBS"),
    FlagSpec::new(
        "replicas",
        Value,
        Cluster,
        "N",
        "Copies of each partition in a new cluster; later see `callboard replicas` [default: 3]",
    )
    .env("CALLBOARD_REPLICAS"),
    FlagSpec::new(
        "reads",
        Value,
        Cluster,
        "MODE",
        "lease = reads cost no round trip, index = one each [default: lease]",
    )
    .env("CALLBOARD_READS"),
    FlagSpec::new(
        "data-dir",
        Value,
        Storage,
        "DIR",
        "Where this node alone keeps its data [default: a store that the nodes of this machine \
         share]",
    )
    .env("CALLBOARD_DATA_DIR"),
    FlagSpec::new(
        "ephemeral",
        Switch,
        Storage,
        "",
        "Keep data in a temporary folder, removed at exit",
    )
    .env("CALLBOARD_EPHEMERAL"),
    FlagSpec::new(
        "data-check-interval",
        Value,
        Storage,
        "TIME",
        "How often the node reads its data on disk to find damage [default: 24h]",
    )
    .env("CALLBOARD_DATA_CHECK_INTERVAL"),
    FlagSpec::new(
        "backup-to",
        Value,
        Storage,
        "URL",
        "Back up all the time, to a folder, s3://, gs:// or az://",
    )
    .env("CALLBOARD_BACKUP_TO"),
    FlagSpec::new(
        "backup-every",
        Value,
        Storage,
        "TIME",
        "Time from one full backup to the next [default: 24h]",
    )
    .env("CALLBOARD_BACKUP_EVERY"),
    FlagSpec::new(
        "backup-keep",
        Value,
        Storage,
        "TIME",
        "How long old backups stay [default: 168h]",
    )
    .env("CALLBOARD_BACKUP_KEEP"),
    FlagSpec::new(
        "backup-key-file",
        Value,
        Storage,
        "FILE",
        "Key that encrypts backups",
    )
    .env("CALLBOARD_BACKUP_KEY_FILE"),
    FlagSpec::new(
        "backup-without-secrets",
        Switch,
        Storage,
        "",
        "Back up without a key, and so without secrets",
    )
    .env("CALLBOARD_BACKUP_WITHOUT_SECRETS"),
    FlagSpec::new(
        "registry-port",
        ValuesOr("30100,30110"),
        Registry,
        "PORT[,PORT]",
        "Serve the registry on a port of its own, and configuration on a second one [alone: \
         30100,30110]",
    ),
    FlagSpec::new(
        "nacos-port",
        ValuesOr("8848"),
        Registry,
        "PORT",
        "Serve the registry to clients of Nacos, on this port and the one that is 1000 higher \
         [alone: 8848]",
    ),
    FlagSpec::new(
        "registry-listen-addresses",
        Values,
        Registry,
        "IP,...",
        "Addresses of these ports [default: those of --dapr-listen-addresses]",
    ),
    FlagSpec::new(
        "registry-engine-ports",
        Value,
        Registry,
        "FIRST-LAST",
        "Each new engine gets one of these ports [default: 30200-30399]",
    ),
    FlagSpec::new(
        "registry-tls-cert",
        Value,
        Registry,
        "FILE",
        "Certificate of these ports, with the intermediate ones: they speak TLS",
    ),
    FlagSpec::new(
        "registry-tls-key",
        Value,
        Registry,
        "FILE",
        "Its private key; both are read again when they change",
    ),
    FlagSpec::new(
        "registry-proxies",
        Value,
        Registry,
        "N",
        "How many proxies or load balancers are before the node: wrong passwords are counted for \
         the clients behind them [default: 0]",
    ),
    FlagSpec::new(
        "app-contract",
        Value,
        Registry,
        "FILE",
        "OpenAPI document of the app, for clients of the registry and for its catalogue",
    ),
    FlagSpec::new(
        "app-metadata",
        Values,
        Registry,
        "NAME=VALUE,...",
        "Properties of the app in the registry; context-path and management.port say where a \
         Spring app tells its methods",
    ),
    FlagSpec::new(
        "registry-app-port",
        Value,
        Registry,
        "PORT",
        "Where clients of the registry reach this node's app [default: a free port]",
    ),
    FlagSpec::new(
        "registry-scope",
        Value,
        Registry,
        "PATH",
        "Domain/project/application/environment of the app, and of services it calls [default: \
         default/default/default/]",
    ),
    FlagSpec::new(
        "registry-quota",
        Values,
        Registry,
        "WHAT=N,...",
        "Limits: services and instances of a project; schemas, tags, rules and idle-versions of \
         a service; accounts, roles, engines; configuration-values of a domain",
    ),
    FlagSpec::new(
        "registry-editable-schemas",
        Switch,
        Registry,
        "",
        "Contracts of services in production may be changed [default: true]",
    ),
    FlagSpec::new(
        "registry-call-instances",
        Switch,
        Registry,
        "",
        "Ask registered instances for their contracts, and check those that send no heartbeats \
         [default: true]",
    ),
    FlagSpec::new(
        "registry-open-configuration",
        Switch,
        Registry,
        "",
        "With accounts, clients read the configuration values of the domain default without a \
         token",
    ),
    FlagSpec::new(
        "registry-shared-services",
        Values,
        Registry,
        "NAME,...",
        "Services of default/default that consumers of every domain and project find",
    ),
    FlagSpec::new(
        "registry-instance-properties",
        Values,
        Registry,
        "NAME=VALUE,...",
        "Properties that every instance has, whatever its program sends",
    ),
    FlagSpec::new(
        "registry-double-encoding",
        Switch,
        Registry,
        "",
        "The catalogue shows types and paths of methods as the manual of the SAE does: as a text \
         in a list",
    ),
    FlagSpec::new(
        "registry-accounts",
        Switch,
        Registry,
        "",
        "Callers of the registry need an account, at every node of the cluster [default: as it \
         was]",
    ),
    FlagSpec::new(
        "registry-root-password",
        Value,
        Registry,
        "PASSWORD",
        "Password of the account root when it is made; better set by the environment",
    )
    .env("CALLBOARD_REGISTRY_ROOT_PASSWORD"),
    FlagSpec::new(
        "ingress-port",
        ValuesOr("8000"),
        Ingress,
        "PORT[,PORT]",
        "Serve API proxies and routes on this port, and with TLS on a second one [alone: 8000]",
    ),
    FlagSpec::new(
        "ingress-listen-addresses",
        Values,
        Ingress,
        "IP,...",
        "Addresses of the ingress [default: those of --dapr-listen-addresses]",
    ),
    FlagSpec::new(
        "ingress-trusted-proxies",
        Values,
        Ingress,
        "NET,...",
        "Addresses or networks of proxies whose X-Forwarded headers count [default: none]",
    ),
    FlagSpec::new(
        "ingress-route",
        Values,
        Ingress,
        "PATH=TARGET,...",
        "Publish under a path: /shop=app:shop, /carts=actor:Cart, /stock=service:stock",
    ),
    FlagSpec::new(
        "proxies-path",
        Value,
        Ingress,
        "DIR",
        "Folder with bundles of API proxies; changes count at once",
    ),
    FlagSpec::new(
        "ingress-environment",
        Value,
        Ingress,
        "FILE",
        "What bundles need here: target servers, keys, maps, certificates; changes count at once",
    ),
    FlagSpec::new(
        "max-body-size",
        Value,
        Limits,
        "SIZE",
        "Largest request body [default: 4Mi]",
    ),
    FlagSpec::new(
        "max-body-memory",
        Value,
        Limits,
        "SIZE",
        "Memory for requests in progress; sizes that for responses, too [default: a quarter, at most 1Gi]",
    ),
    FlagSpec::new(
        "read-buffer-size",
        Value,
        Limits,
        "SIZE",
        "Largest header block of a request [default: 4Ki]",
    ),
    FlagSpec::new(
        "slow-call-after",
        Value,
        Limits,
        "TIME",
        "Log a longer turn or wait; 0s = never [default: 5s]",
    )
    .env("CALLBOARD_SLOW_CALL_AFTER"),
    FlagSpec::new(
        "idempotency-window",
        Value,
        Limits,
        "TIME",
        "How long an idempotency key lasts [default: 24h]",
    )
    .env("CALLBOARD_IDEMPOTENCY_WINDOW"),
    FlagSpec::new(
        "deadlock-after",
        Value,
        Limits,
        "TIME",
        "Fail one call of an older cycle; 0s = never [default: 5s]",
    )
    .env("CALLBOARD_DEADLOCK_AFTER"),
    FlagSpec::new(
        "orphan-timeout",
        Value,
        Limits,
        "TIME",
        "How long a handler may outlive its node [default: 30s]",
    )
    .env("CALLBOARD_ORPHAN_TIMEOUT"),
    FlagSpec::new(
        "dapr-graceful-shutdown-seconds",
        Value,
        Limits,
        "N",
        "Time to finish after the signal to stop [default: 5]",
    ),
    FlagSpec::new(
        "dapr-block-shutdown-duration",
        Value,
        Limits,
        "TIME",
        "Keep serving this long after the signal",
    ),
    FlagSpec::new(
        "log-level",
        Value,
        Logs,
        "LEVEL",
        "debug, info, warn or error [default: info]",
    ),
    FlagSpec::new(
        "log-format",
        Value,
        Logs,
        "NAME",
        "text or json [default: text]",
    )
    .env("CALLBOARD_LOG_FORMAT"),
    FlagSpec::new("log-as-json", Switch, Logs, "", "Same as --log-format json"),
    FlagSpec::new(
        "log-file",
        Value,
        Logs,
        "FILE",
        "Append the log to this file, instead of printing it",
    ),
    FlagSpec::new(
        "log-outputs",
        Values,
        Logs,
        "PLACE",
        "Write the log to each of these: stdout, stderr or a file",
    ),
    FlagSpec::new("app-ssl", Switch, Hidden, "", "--app-protocol https"),
    FlagSpec::new(
        "dapr-http-max-request-size",
        Value,
        Hidden,
        "MB",
        "--max-body-size in megabytes",
    )
    .alias(&["http-max-request-size"]),
    FlagSpec::new(
        "dapr-http-read-buffer-size",
        Value,
        Hidden,
        "KB",
        "--read-buffer-size in kilobytes",
    )
    .alias(&["http-read-buffer-size"]),
    FlagSpec::new(
        "log-folder",
        Value,
        Hidden,
        "DIR",
        "Given by `run -f`: keep logs here, and name the app on each line",
    ),
    FlagSpec::new(
        "app-log-destination",
        Value,
        Hidden,
        "NAME",
        "console, file or fileAndConsole, with --log-folder",
    ),
    FlagSpec::new(
        "daprd-log-destination",
        Value,
        Hidden,
        "NAME",
        "The same of the node",
    ),
    FlagSpec::new(
        "run-template-path",
        Value,
        Hidden,
        "FILE",
        "Given by `run -f`, for `list`",
    ),
    FlagSpec::new("run-template-name", Value, Hidden, "NAME", "The same"),
    FlagSpec::new(
        "wait",
        Switch,
        Hidden,
        "",
        "Wait until a node on --dapr-http-port answers, then exit",
    ),
    FlagSpec::new(
        "build-info",
        Switch,
        Hidden,
        "",
        "Print the version and exit",
    ),
    FlagSpec::new(
        "unsafe-no-sync",
        Switch,
        Hidden,
        "",
        "Do not sync the log: acknowledged writes can be lost",
    ),
    FlagSpec::ignored("placement-host-address", Value).alias(&["placement-address"]),
    FlagSpec::ignored("scheduler-host-address", Value),
    FlagSpec::ignored("scheduler-job-streams", Value),
    FlagSpec::ignored("actors-service", Value),
    FlagSpec::ignored("reminders-service", Value),
    FlagSpec::ignored("actors-disseminate-timeout", Value),
    FlagSpec::ignored("actors-placement-startup-timeout", Value),
    FlagSpec::ignored("hot-reload-reconcile-interval", Value),
    FlagSpec::ignored("log-file-max-size", Value),
    FlagSpec::ignored("log-file-max-backups", Value),
    FlagSpec::ignored("log-file-max-age", Value),
    FlagSpec::ignored("log-file-compression", Value),
    FlagSpec::ignored("log-timestamp-format", Value),
    FlagSpec::ignored("sentry-address", Value),
    FlagSpec::ignored("sentry-request-jwt-audiences", Value),
    FlagSpec::ignored("control-plane-address", Value),
    FlagSpec::ignored("control-plane-trust-domain", Value),
    FlagSpec::ignored("control-plane-namespace", Value),
    FlagSpec::ignored("profile-port", Value),
    FlagSpec::ignored("enable-profiling", Switch),
    FlagSpec::ignored("app-binding-options-timeout", Value),
    FlagSpec::ignored("runtime-path", Value),
    FlagSpec::ignored("image", Value),
];
