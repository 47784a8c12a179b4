//! Merges flags, environment and defaults into [`Config`], and reports all errors together.
//!
//! The command line and the environment are arguments, and nothing is opened or bound. A flag
//! has priority over the environment, and the environment over the default. The three names of the
//! binary have different defaults. `daprd` uses fixed ports on all interfaces and requires an app
//! id, as the original does. `dapr` uses free ports on the loopback address. `callboard` uses its
//! default ports on the loopback address, or free ones if they are taken.
//!
//! `app_flags`, `forward_flags`, `log_flags` and `store_flags` read the flags of their topics.
//! `testing_flags` has the rules for a node of `callboard test`.

mod app_flags;
mod forward_flags;
mod log_flags;
mod store_flags;
mod testing_flags;

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use app_flags::app;
use callboard_actors_core::missed;
use callboard_base::held;
use callboard_config::metrics::MetricsSpec;
use callboard_config::{
    Config, HttpConfig, NodeRole, PortPurpose, ServerCertificate, ShutdownConfig,
};
use callboard_os::discovery::RunTemplate;
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use callboard_os::{app_process, data_dir};
use callboard_util::parse::duration::parse_go_duration;
use log_flags::{log_plan, log_settings};
use store_flags::{
    at_least_a_mebibyte, bootstrap, choose_data_dir, read_mode, store_jobs, store_memory, weight,
};

use super::flag_reader::FlagReader;
use super::flags::{FLAGS, FlagGroup, FlagValues};
use super::log_plan::LogPlan;
use super::usage_errors::UsageErrors;
use super::{
    app_id, backup_flags, cluster_flags, enrolment_flags, ingress_flags, logging, port_flags,
    registry_flags, secret_flags, threads,
};

/// The allowed values for the largest header block of a request.
const READ_BUFFER_RANGE: std::ops::RangeInclusive<u64> = 1 << 10..=16 << 20;

/// Whether all addresses in a comma-separated list are loopback addresses.
fn is_on_this_machine(addresses: &str) -> bool {
    addresses.split(',').map(str::trim).all(|address| {
        cluster_flags::is_loopback_host(address.rsplit_once(':').map_or(address, |(host, _)| host))
    })
}

/// Everything that is needed to start a node.
#[derive(Debug)]
pub struct NodeLaunch {
    /// The node's configuration. Its `node_name` and `data` may still change when the data
    /// directory is locked.
    pub config: Config,
    pub data: data_dir::DataDirChoice,
    /// The command of the app, if the node starts the app itself.
    pub child: Option<app_process::AppCommand>,
    pub log: logging::LogSettings,
    /// The log files and destinations, if the app belongs to a run file.
    pub log_plan: Option<LogPlan>,
    /// The run file that the app belongs to.
    pub template: Option<RunTemplate>,
    /// The number of worker threads, if the user has set it.
    pub worker_threads: Option<usize>,
    /// Whether to only check the settings and start nothing (`--check`).
    pub check_only: bool,
    /// Warnings to log once logging has started.
    pub notices: Vec<String>,
    /// Informational messages to log once logging has started.
    pub remarks: Vec<String>,
    /// Files that are read although the user has not named them.
    pub implicit_files: Vec<PathBuf>,
}

/// Makes a [`NodeLaunch`] from flags and environment.
///
/// # Errors
///
/// All errors in the flags and the environment.
pub fn resolve(
    flags: FlagValues,
    env: &ProcessEnv,
    program: ProgramName,
    command: Option<app_process::AppCommand>,
) -> Result<NodeLaunch, UsageErrors> {
    let (launch, errors) = resolve_lenient(flags, env, program, command);
    if errors.is_empty() {
        Ok(launch)
    } else {
        Err(errors)
    }
}

/// Resolves like [`resolve`], but also returns a result after errors, with defaults in place of
/// wrong values. Use it to find further errors and never to start a node.
pub fn resolve_lenient(
    mut flags: FlagValues,
    env: &ProcessEnv,
    program: ProgramName,
    command: Option<app_process::AppCommand>,
) -> (NodeLaunch, UsageErrors) {
    let is_test = testing_flags::is_test(env);
    let mut errors = UsageErrors::default();
    let mut env = Cow::Borrowed(env);
    if is_test {
        errors = testing_flags::restrict(&mut flags);
        env = Cow::Owned(testing_flags::without_cluster_variables(&env));
    }

    flags.fill_from_env(&env);
    let mut reader = FlagReader::new(&flags, &env, program);
    let mut launch = read_launch(&mut reader, command);
    if is_test {
        testing_flags::use_free_ports(&mut launch.config);
    }

    errors.extend(reader.errors);
    (launch, errors)
}

/// Reads all flags. Errors are reported in the order in which the flags are read.
fn read_launch(reader: &mut FlagReader<'_>, child: Option<app_process::AppCommand>) -> NodeLaunch {
    report_ignored_flags(reader);
    warn_blank_variables(reader);

    let (mut config, data) = read_config(reader, child.as_ref());
    port_flags::prefer_join_port(reader, &mut config);
    check_config(reader, &config);
    enrolment_flags::check(reader, &config);
    if reader.flags.text("enable-mtls").is_none() && !config.mtls.is_wanted() {
        config.mtls.is_implied = config.is_reachable(PortPurpose::Peer);
        config.mtls.enabled = config.mtls.is_implied;
    }

    let log = log_settings(reader, &config.app_id);
    let logs = log_plan(reader);
    let template = run_template(reader);
    let check_only = reader.switch("check", false);
    let worker_threads = threads::configured_threads(reader.env).unwrap_or_else(|invalid| {
        reader.errors.extend(invalid);
        None
    });

    NodeLaunch {
        config,
        data,
        child,
        log,
        log_plan: logs,
        template,
        worker_threads,
        check_only,
        notices: std::mem::take(&mut reader.notices),
        remarks: std::mem::take(&mut reader.remarks),
        implicit_files: Vec::new(),
    }
}

/// Reads the node's configuration, and chooses its data directory.
fn read_config(
    reader: &mut FlagReader<'_>,
    child: Option<&app_process::AppCommand>,
) -> (Config, data_dir::DataDirChoice) {
    let app_id = app_id::read(reader, child);
    let cluster = reader.name("cluster", callboard_config::DEFAULT_CLUSTER);
    let node_name = reader.name("node-name", &app_id::default_node_name(reader, &app_id));

    let app = app(reader);
    let http = http(reader);
    let ports = port_flags::read(reader, &app_id, &http);
    let registry = registry_flags::read(reader);
    let ingress = ingress_flags::read(reader);
    port_flags::check_conflicts(reader, &ports, &http, &registry, &ingress, app.as_ref());

    let join = cluster_flags::join(reader);
    let advertise = cluster_flags::advertise(reader);
    let role = role(reader)
        .or(enrolment_flags::enrols(reader).then_some(NodeRole::Gateway))
        .or_else(|| registry_flags::default_role(reader, &registry));
    let peer_listen = cluster_flags::peer_listen(reader, &http.listen, &join, advertise.as_deref());
    let metrics_listen = metrics_listen(reader, &http);

    let data = choose_data_dir(
        reader,
        &cluster,
        &node_name,
        &join,
        advertise.as_deref(),
        role,
    );
    // A cluster name from the environment does not count: a project may export it for all commands,
    // and the ephemeral nodes of its tests must not join that cluster.
    let names_cluster = !join.is_empty() || reader.flags.is_explicit("cluster");

    let wants_name_owners = reader.switch("name-owners", false);
    let base = Config::new(&app_id);
    let config = Config {
        namespace: reader
            .env
            .get("NAMESPACE")
            .unwrap_or(callboard_config::DEFAULT_NAMESPACE)
            .to_owned(),
        zone: reader.flags.text("zone").unwrap_or_default().to_owned(),
        weight: weight(reader),
        app,
        http,
        ports,
        bootstrap: bootstrap(reader, role),
        shutdown: shutdown(reader),
        reads: read_mode(reader),
        limits: node_limits(reader, &base),
        missed_firings: missed_firings(reader),
        worker_ping_interval: worker_ping_interval(reader).unwrap_or(base.worker_ping_interval),
        commit_at_turn_end: reader.flags.list("commit-at-turn-end"),
        resources: reader.paths("resources-path"),
        confirms_built_in_broker: reader.switch("built-in-broker", false),
        confirms_built_in: reader.switch("built-in", false),
        configurations: reader.paths("config"),
        has_explicit_configuration: !reader.paths("config").is_empty(),
        ignored_middleware: reader.flags.list("ignore-middleware"),
        api_token: reader.env.get("DAPR_API_TOKEN").map(str::to_owned),
        app_token: reader.env.get("APP_API_TOKEN").map(str::to_owned),
        api_logging: reader
            .flags
            .has("enable-api-logging")
            .then(|| reader.switch("enable-api-logging", false)),
        wants_name_owners,
        shares_actor_types: !wants_name_owners && reader.flags.text("name-owners").is_some(),
        sync_log: !reader.switch("unsafe-no-sync", false),
        data_check_interval: reader.duration("data-check-interval", base.data_check_interval),
        transfer_rate: at_least_a_mebibyte(reader, "transfer-rate", base.transfer_rate),
        split_size: at_least_a_mebibyte(reader, "split-size", base.split_size),
        store_memory: reader
            .flags
            .has("store-memory")
            .then(|| store_memory(reader)),
        store_jobs: reader.flags.has("store-jobs").then(|| store_jobs(reader)),
        peer_listen,
        metrics_listen,
        console_listen: reader
            .addresses("console-listen-address")
            .unwrap_or_default(),
        api_tls: api_tls(reader),
        metrics: MetricsSpec::default(),
        join,
        standalone: reader.switch("standalone", false),
        needs_ephemeral_cluster: data == data_dir::DataDirChoice::Ephemeral && !names_cluster,
        role,
        advertise,
        kubernetes_credentials: kubernetes_credentials(reader),
        secrets: secret_flags::read(reader),
        mtls: cluster_flags::mtls(reader),
        backup: backup_flags::read(reader),
        forwarding: forward_flags::read(reader, &app_id),
        registry,
        ingress,
        cluster,
        node_name,
        ..base
    };
    (config, data)
}

fn metrics_listen(reader: &mut FlagReader<'_>, http: &HttpConfig) -> Vec<IpAddr> {
    reader
        .addresses("metrics-listen-address")
        .unwrap_or_else(|| match reader.program {
            // As in Dapr, whose pods have their APIs on loopback only.
            ProgramName::Daprd => callboard_config::all_interfaces(),
            ProgramName::Callboard | ProgramName::Dapr => http.listen.clone(),
        })
}

fn node_limits(reader: &mut FlagReader<'_>, base: &Config) -> callboard_config::NodeLimits {
    callboard_config::NodeLimits {
        slow_call: reader.duration("slow-call-after", base.limits.slow_call),
        idempotency_window: reader
            .positive_duration("idempotency-window", base.limits.idempotency_window),
        deadlock: reader.duration("deadlock-after", base.limits.deadlock),
        orphan_timeout: reader.duration("orphan-timeout", base.limits.orphan_timeout),
        ..base.limits.clone()
    }
}

/// Reads Dapr's variable. As there, an invalid value is ignored with a warning.
fn worker_ping_interval(reader: &mut FlagReader<'_>) -> Option<Duration> {
    const NAME: &str = "DAPR_WORKFLOW_HEALTH_PING_INTERVAL";
    let text = reader.env.get(NAME)?;
    let interval = parse_go_duration(text)
        .ok()
        .filter(|interval| *interval >= Duration::from_millis(1));
    if interval.is_none() {
        let notice = format!("{NAME}={text} is ignored: write for example 30s");
        reader.notices.push(notice);
    }
    interval
}

/// Returns the directory with the Kubernetes credentials, if a flag names or needs it.
fn kubernetes_credentials(reader: &FlagReader<'_>) -> Option<PathBuf> {
    ["zone-of-kubernetes-node", "kubernetes-credentials"]
        .into_iter()
        .any(|flag| reader.flags.has(flag))
        .then(|| cluster_flags::kubernetes_credentials(reader.flags).to_owned())
}

/// Rejects settings that contradict each other, and warns about unsafe ones.
fn check_config(reader: &mut FlagReader<'_>, config: &Config) {
    if config.wants_name_owners && !config.registry.scope.is_within(&config.namespace) {
        reader.reject(
            "registry-scope",
            "with --name-owners, the domain is the namespace: write that, or default",
        );
    }

    if config.is_reachable(PortPurpose::Registry) && !reader.flags.has("registry-accounts") {
        reader.errors.add(
            "--registry-accounts",
            "other machines can reach the registry, so give this flag, with a password in \
             CALLBOARD_REGISTRY_ROOT_PASSWORD. --registry-accounts=false lets anyone read and \
             change it",
        );
    }

    if let Some(role) = config.enrolled_role() {
        registry_flags::check_enrolled(reader, role);
        ingress_flags::check_enrolled(reader, role, &config.ingress);
    }

    if config.enrolled_role().is_some() {
        backup_flags::reject_for_enrolled(reader);
    }

    if !config.sync_log {
        reader.notices.push(
            "--unsafe-no-sync: the log is not synced; a power cut loses acknowledged writes".into(),
        );
    }
}

fn run_template(reader: &FlagReader<'_>) -> Option<RunTemplate> {
    reader
        .flags
        .text("run-template-path")
        .map(|path| RunTemplate {
            path: PathBuf::from(path),
            name: reader
                .flags
                .text("run-template-name")
                .unwrap_or_default()
                .to_owned(),
        })
}

/// Reads the certificate of the APIs. An empty flag is an error: the node would otherwise receive
/// the operator's token in clear text.
fn api_tls(reader: &mut FlagReader<'_>) -> Option<ServerCertificate> {
    for flag in ["api-tls-cert", "api-tls-key"] {
        if reader.flags.is_blank(flag) {
            reader.reject_blank(flag);
        }
    }
    reader.certificate("api-tls-cert", "api-tls-key")
}

/// Warns about empty variables that would protect something. As in Dapr, an empty variable counts
/// as absent. But most often a script has failed to fill it.
fn warn_blank_variables(reader: &mut FlagReader<'_>) {
    for name in [
        "DAPR_API_TOKEN",
        "APP_API_TOKEN",
        "CALLBOARD_MTLS",
        "CALLBOARD_JOIN_TOKEN",
        "CALLBOARD_BACKUP_TO",
    ] {
        if reader.env.is_blank(name) {
            reader
                .notices
                .push(format!("{name} is empty, so it protects nothing"));
        }
    }
}

/// Notes for the log which of the given flags are accepted only for compatibility with Dapr.
fn report_ignored_flags(reader: &mut FlagReader<'_>) {
    let used = FLAGS
        .iter()
        .filter(|flag| flag.group == FlagGroup::Ignored && reader.flags.has(flag.name));
    let names: Vec<_> = used.map(|flag| format!("--{}", flag.name)).collect();
    if !names.is_empty() {
        reader.remarks.push(format!(
            "accepted without effect, since nothing of the kind exists here: {}",
            names.join(" ")
        ));
    }

    let placement = reader
        .flags
        .text("placement-host-address")
        .filter(|address| !is_on_this_machine(address));
    if let Some(address) = placement
        && !reader.flags.has("join")
    {
        reader.notices.push(format!(
            "no node asks {address}: for nodes on other machines or in other containers to find \
             each other, give one of them --advertise HOST, and the others --join HOST"
        ));
    }
}

fn role(reader: &mut FlagReader<'_>) -> Option<NodeRole> {
    match reader.flags.text("role")? {
        "storage" => Some(NodeRole::Storage),
        "gateway" => Some(NodeRole::Gateway),
        other => {
            reader
                .errors
                .add(format!("--role {other}"), "write storage or gateway");
            None
        }
    }
}

fn http(reader: &mut FlagReader<'_>) -> HttpConfig {
    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    let listen = reader
        .addresses("dapr-listen-addresses")
        .unwrap_or_else(|| match reader.program {
            ProgramName::Callboard | ProgramName::Dapr => callboard_config::loopback(),
            ProgramName::Daprd => callboard_config::all_interfaces(),
        });
    let public = match reader.port("dapr-public-port") {
        Some(port) if port.number != 0 => {
            let addresses = reader
                .addresses("dapr-public-listen-address")
                .unwrap_or_else(callboard_config::all_interfaces);
            addresses
                .into_iter()
                .map(|ip| SocketAddr::new(ip, port.number))
                .collect()
        }
        Some(_) | None => Vec::new(),
    };

    // Dapr's older flags take a plain number: of KiB for the buffer, and of MiB for the body.
    let read_buffer = reader.size_or_legacy(
        "read-buffer-size",
        "dapr-http-read-buffer-size",
        KIB,
        4 * KIB,
    );
    if !READ_BUFFER_RANGE.contains(&read_buffer) {
        reader.errors.add(
            format!("--read-buffer-size {read_buffer}"),
            "give a size from 1Ki to 16Mi",
        );
    }
    let max_body =
        reader.size_or_legacy("max-body-size", "dapr-http-max-request-size", MIB, 4 * MIB);

    HttpConfig {
        listen,
        public,
        allowed_origins: reader.flags.list("allowed-origins"),
        allowed_hosts: reader.flags.list("allowed-hosts"),
        unix_dir: reader.flags.text("unix-domain-socket").map(PathBuf::from),
        h2c: !reader.env.is_truthy("DAPR_HTTP_DISABLE_H2C"),
        // The largest body must fit, together with the data that nodes send with it.
        body_memory: reader
            .size(
                "max-body-memory",
                held::default_limit(callboard_sys::memory_limit()),
            )
            .max(max_body.saturating_mul(2)),
        max_body,
        read_buffer: usize::try_from(read_buffer).unwrap_or(4 << 10),
    }
}

fn shutdown(reader: &mut FlagReader<'_>) -> ShutdownConfig {
    let default = ShutdownConfig::default();
    // As in Dapr, a negative number stands for the default.
    let grace = reader.number::<i64>("dapr-graceful-shutdown-seconds", -1);
    let grace = u64::try_from(grace).unwrap_or(default.grace.as_secs());
    let block = reader.duration("dapr-block-shutdown-duration", Duration::ZERO);
    ShutdownConfig {
        grace: Duration::from_secs(grace),
        block: (!block.is_zero()).then_some(block),
    }
}

/// Reads the rules that decide which overdue firings of a reminder are still delivered.
fn missed_firings(reader: &mut FlagReader<'_>) -> String {
    let rules = reader.flags.list("missed-firings").join(",");
    if !missed::is_valid_rule_list(&rules) {
        let max_bytes = missed::MAX_RULES_BYTES;
        let problem = format!(
            "write all, latest or none, alone or after TYPE= or TYPE/NAME=, in at most \
             {max_bytes} bytes"
        );
        reader.reject("missed-firings", &problem);
    }
    rules
}

#[cfg(test)]
mod tests;
