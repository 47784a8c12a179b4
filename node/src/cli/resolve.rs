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
use callboard_config::secrets::SecretsConfig;
use callboard_config::{
    Config, HttpConfig, NodeLimits, NodeRole, PortPurpose, ServerCertificate, ShutdownConfig,
};
use callboard_os::discovery::RunTemplate;
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use callboard_os::{app_process, data_dir};
use callboard_util::parse::duration::parse_go_duration;
use log_flags::{log_plan, log_settings};
use store_flags::{bootstrap, choose_data_dir};

use super::flag_reader::{FlagReader, addresses, positive};
use super::flags::values::SizeOrDefault;
use super::flags::{FLAGS, FlagValues, NodeFlags, group};
use super::log_plan::LogPlan;
use super::usage_errors::UsageErrors;
use super::{
    app_id, backup_flags, cluster_flags, enrolment_flags, ingress_flags, logging, port_flags,
    registry_flags, threads,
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
    let (mut launch, found) =
        FlagReader::apply(&flags, &env, program, |reader| read_launch(reader, command));
    if is_test {
        testing_flags::use_free_ports(&mut launch.config);
    }

    errors.extend(found);
    (launch, errors)
}

fn read_launch(reader: &mut FlagReader<'_>, child: Option<app_process::AppCommand>) -> NodeLaunch {
    report_ignored_flags(reader);
    warn_blank_variables(reader);

    let (mut config, data) = read_config(reader, child.as_ref());
    port_flags::prefer_join_port(reader, &mut config);
    check_config(reader, &config);
    enrolment_flags::check(reader, &config);
    if reader.flags.cluster.enable_mtls.is_none() && !config.mtls.is_wanted() {
        config.mtls.is_implied = config.is_reachable(PortPurpose::Peer);
        config.mtls.enabled = config.mtls.is_implied;
    }

    let log = log_settings(reader, &config.app_id);
    let worker_threads = threads::configured_threads(reader.env).unwrap_or_else(|invalid| {
        reader.errors.extend(invalid);
        None
    });

    NodeLaunch {
        config,
        data,
        child,
        log,
        log_plan: log_plan(reader.flags),
        template: run_template(reader.flags),
        worker_threads,
        check_only: reader.flags.start.check,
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
    let flags = reader.flags;
    let app_id = app_id::read(reader, child);
    reader.reject_blank(&["cluster", "node-name"]);
    let cluster = flags
        .cluster
        .cluster
        .as_deref()
        .unwrap_or(callboard_config::DEFAULT_CLUSTER);
    let node_name = flags.cluster.node_name.clone();
    let node_name = node_name.unwrap_or_else(|| app_id::default_node_name(reader, &app_id));

    let app = app(reader);
    let http = http(reader);
    let ports = port_flags::read(reader, &app_id, &http);
    let registry = registry_flags::read(reader);
    let ingress = ingress_flags::read(reader);
    port_flags::check_conflicts(reader, &ports, &http, &registry, &ingress, app.as_ref());

    let join = &flags.cluster.join;
    let advertise = cluster_flags::advertise(reader);
    // A node that serves the registry's ports holds data, unless it is ephemeral.
    let holds_registry = registry.has_own_ports() && !flags.storage.ephemeral;
    let role = flags
        .cluster
        .role
        .or(enrolment_flags::enrols(flags).then_some(NodeRole::Gateway))
        .or(holds_registry.then_some(NodeRole::Storage));

    let data = choose_data_dir(reader, cluster, &node_name, advertise.as_deref(), role);
    // A cluster name from the environment does not count: a project may export it for all commands,
    // and the ephemeral nodes of its tests must not join that cluster.
    let names_cluster = !join.is_empty() || reader.given.is_explicit("cluster");

    let base = Config::new(&app_id);
    let config = Config {
        namespace: reader
            .env
            .get("NAMESPACE")
            .unwrap_or(callboard_config::DEFAULT_NAMESPACE)
            .to_owned(),
        zone: flags.cluster.zone.clone().unwrap_or_default(),
        weight: flags.cluster.weight.unwrap_or(base.weight),
        peer_listen: cluster_flags::peer_listen(flags, &http.listen, advertise.as_deref()),
        metrics_listen: metrics_listen(reader, &http),
        app,
        http,
        ports,
        bootstrap: bootstrap(reader, role),
        shutdown: shutdown(flags),
        reads: flags.cluster.reads.unwrap_or(base.reads),
        limits: node_limits(flags, &base.limits),
        missed_firings: missed_firings(reader),
        worker_ping_interval: worker_ping_interval(reader).unwrap_or(base.worker_ping_interval),
        commit_at_turn_end: flags.app.commit_at_turn_end.clone(),
        resources: flags.api.resources_path.clone(),
        confirms_built_in_broker: flags.api.built_in_broker,
        confirms_built_in: flags.api.built_in,
        configurations: flags.api.config.clone(),
        has_explicit_configuration: !flags.api.config.is_empty(),
        ignored_middleware: flags.api.ignore_middleware.clone(),
        api_token: reader.env.get("DAPR_API_TOKEN").map(str::to_owned),
        app_token: reader.env.get("APP_API_TOKEN").map(str::to_owned),
        api_logging: flags.api.enable_api_logging,
        wants_name_owners: flags.cluster.name_owners == Some(true),
        shares_actor_types: flags.cluster.name_owners == Some(false),
        sync_log: !flags.hidden.unsafe_no_sync,
        data_check_interval: flags
            .storage
            .data_check_interval
            .unwrap_or(base.data_check_interval),
        transfer_rate: flags.cluster.transfer_rate.unwrap_or(base.transfer_rate),
        split_size: flags.cluster.split_size.unwrap_or(base.split_size),
        store_memory: flags.cluster.store_memory,
        store_jobs: flags.cluster.store_jobs,
        console_listen: addresses(&flags.api.console_listen_address).unwrap_or_default(),
        api_tls: api_tls(reader),
        metrics: MetricsSpec::default(),
        join: join.clone(),
        standalone: flags.cluster.standalone,
        needs_ephemeral_cluster: data == data_dir::DataDirChoice::Ephemeral && !names_cluster,
        role,
        advertise,
        kubernetes_credentials: kubernetes_credentials(reader),
        secrets: secrets(reader),
        mtls: cluster_flags::mtls(reader),
        backup: backup_flags::read(reader),
        forwarding: forward_flags::read(reader, &app_id),
        registry,
        ingress,
        cluster: cluster.to_owned(),
        node_name,
        ..base
    };
    (config, data)
}

fn secrets(reader: &FlagReader<'_>) -> SecretsConfig {
    let api = &reader.flags.api;
    SecretsConfig {
        kubernetes: cluster_flags::kubernetes_access(reader.flags, reader.env),
        is_kubernetes_mode: api.mode.as_deref() == Some("kubernetes"),
        hides_builtin_store: api.disable_builtin_k8s_secret_store,
        stand_in: api.secrets_from.clone(),
    }
}

fn metrics_listen(reader: &FlagReader<'_>, http: &HttpConfig) -> Vec<IpAddr> {
    addresses(&reader.flags.api.metrics_listen_address).unwrap_or_else(|| match reader.program {
        // As in Dapr, whose pods have their APIs on loopback only.
        ProgramName::Daprd => callboard_config::all_interfaces(),
        ProgramName::Callboard | ProgramName::Dapr => http.listen.clone(),
    })
}

fn node_limits(flags: &NodeFlags, base: &NodeLimits) -> NodeLimits {
    let limits = &flags.limits;
    NodeLimits {
        slow_call: limits.slow_call_after.unwrap_or(base.slow_call),
        idempotency_window: limits.idempotency_window.unwrap_or(base.idempotency_window),
        deadlock: limits.deadlock_after.unwrap_or(base.deadlock),
        orphan_timeout: limits.orphan_timeout.unwrap_or(base.orphan_timeout),
        ..base.clone()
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
    let cluster = &reader.flags.cluster;
    (cluster.zone_of_kubernetes_node.is_some() || cluster.kubernetes_credentials.is_some())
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

    if config.is_reachable(PortPurpose::Registry) && !reader.given.has("registry-accounts") {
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
        backup_flags::reject_for_enrolled(reader);
    }

    if !config.sync_log {
        reader.notices.push(
            "--unsafe-no-sync: the log is not synced; a power cut loses acknowledged writes".into(),
        );
    }
}

fn run_template(flags: &NodeFlags) -> Option<RunTemplate> {
    Some(RunTemplate {
        path: flags.hidden.run_template_path.clone()?,
        name: flags.hidden.run_template_name.clone().unwrap_or_default(),
    })
}

/// Reads the certificate of the APIs. An empty flag is an error: the node would otherwise receive
/// the operator's token in clear text.
fn api_tls(reader: &mut FlagReader<'_>) -> Option<ServerCertificate> {
    let api = &reader.flags.api;
    reader.reject_blank(&["api-tls-cert", "api-tls-key"]);
    reader.certificate("api-tls", [&api.api_tls_cert, &api.api_tls_key])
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
        .filter(|flag| flag.group == group::IGNORED && reader.given.has(flag.name));
    let names: Vec<_> = used.map(|flag| format!("--{}", flag.name)).collect();
    if !names.is_empty() {
        reader.remarks.push(format!(
            "accepted without effect, since nothing of the kind exists here: {}",
            names.join(" ")
        ));
    }

    let placement = reader
        .given
        .text("placement-host-address")
        .filter(|address| !is_on_this_machine(address));
    if let Some(address) = placement
        && !reader.given.has("join")
    {
        reader.notices.push(format!(
            "no node asks {address}: for nodes on other machines or in other containers to find \
             each other, give one of them --advertise HOST, and the others --join HOST"
        ));
    }
}

fn http(reader: &mut FlagReader<'_>) -> HttpConfig {
    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    let NodeFlags {
        api,
        limits,
        hidden,
        ..
    } = reader.flags;
    let listen = addresses(&api.dapr_listen_addresses).unwrap_or_else(|| match reader.program {
        ProgramName::Callboard | ProgramName::Dapr => callboard_config::loopback(),
        ProgramName::Daprd => callboard_config::all_interfaces(),
    });
    let public = match api.dapr_public_port {
        Some(port) if port.number != 0 => addresses(&api.dapr_public_listen_address)
            .unwrap_or_else(callboard_config::all_interfaces)
            .into_iter()
            .map(|ip| SocketAddr::new(ip, port.number))
            .collect(),
        Some(_) | None => Vec::new(),
    };

    // Dapr's older flags take a plain number: of KiB for the buffer, and of MiB for the body.
    let size = |flag: Option<SizeOrDefault>, older_flag: Option<i64>, unit: u64| {
        let bytes = flag
            .unwrap_or_else(|| positive(older_flag).map(|count: u64| count.saturating_mul(unit)));
        bytes.unwrap_or(4 * unit)
    };
    let read_buffer = size(
        limits.read_buffer_size,
        hidden.dapr_http_read_buffer_size,
        KIB,
    );
    if !READ_BUFFER_RANGE.contains(&read_buffer) {
        reader.errors.add(
            format!("--read-buffer-size {read_buffer}"),
            "give a size from 1Ki to 16Mi",
        );
    }
    let max_body = size(limits.max_body_size, hidden.dapr_http_max_request_size, MIB);

    HttpConfig {
        listen,
        public,
        allowed_origins: api.allowed_origins.clone(),
        allowed_hosts: api.allowed_hosts.clone(),
        unix_dir: api.unix_domain_socket.clone(),
        h2c: !reader.env.is_truthy("DAPR_HTTP_DISABLE_H2C"),
        // The largest body must fit, together with the data that nodes send with it.
        body_memory: limits
            .max_body_memory
            .unwrap_or_else(|| held::default_limit(callboard_sys::memory_limit()))
            .max(max_body.saturating_mul(2)),
        max_body,
        read_buffer: usize::try_from(read_buffer).unwrap_or(4 << 10),
    }
}

fn shutdown(flags: &NodeFlags) -> ShutdownConfig {
    let limits = &flags.limits;
    // As in Dapr, a negative number stands for the default.
    let seconds = limits
        .dapr_graceful_shutdown_seconds
        .and_then(|seconds| seconds.try_into().ok());
    ShutdownConfig {
        grace: seconds.map_or(ShutdownConfig::default().grace, Duration::from_secs),
        block: limits
            .dapr_block_shutdown_duration
            .filter(|block| !block.is_zero()),
    }
}

/// Reads the rules that decide which overdue firings of a reminder are still delivered.
fn missed_firings(reader: &mut FlagReader<'_>) -> String {
    let rules = reader.flags.app.missed_firings.join(",");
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
