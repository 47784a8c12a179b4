//! Prepares the start of a node: completes its settings, locks its data directory and binds its
//! ports.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use callboard_base::descriptors::{self, OptionalParts};
use callboard_config::{Config, DataDir, NodeRole};
use callboard_os::app_process::AppOutput;
use callboard_os::data_dir::DataDirChoice;
use callboard_os::discovery::{NodeRealm, RunningNode, UNIX_SOCKET_PREFIX};
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use callboard_os::{app_dir, app_process, data_dir, env, listeners, port_holder};

use super::command::CliAction;
use super::usage_errors::UsageErrors;
use super::{command, earlier_data, home, logs, resolve};
use crate::boot::{NodeStart, announcer};

/// Reads the command line of a node, and takes its data directory and its ports, but changes
/// no process-wide state.
pub(crate) fn prepare_from(argv: &[OsString]) -> anyhow::Result<NodeStart> {
    let program = ProgramName::Daprd;
    let Ok(CliAction::Run(run)) = command::parse(argv, program) else {
        anyhow::bail!("{argv:?} starts no node")
    };

    let (launch, errors) = resolve_launch(
        run,
        &ProcessEnv::from_process(),
        program,
        AppOutput::Inherited,
    );
    if errors.is_empty() {
        prepare(launch, program)
    } else {
        Err(errors.into())
    }
}

/// Locks the data directory and binds the ports.
pub(super) fn prepare(
    launch: resolve::NodeLaunch,
    program: ProgramName,
) -> anyhow::Result<NodeStart> {
    log_notices(&launch);
    let mut config = launch.config;
    descriptors::init_budget(OptionalParts {
        // A gateway whose app has no port still carries that app's streams.
        app: config.is_sidecar(),
        ingress: config.ingress.port.is_some() || config.ingress.tls_port.is_some(),
        registry: config.registry.has_own_ports(),
    });

    earlier_data::check(&launch.data, &config)?;
    let data = data_dir::hold(&launch.data, &config.cluster, callboard_raft::held_groups)?;
    earlier_data::record_app(&data, &config);
    let app_dir = app_dir::hold(&launch.data, &config)
        .context("make the folder for the notes about the app")?;
    config.data = if data.is_ephemeral() {
        DataDir::Ephemeral
    } else {
        DataDir::Path(data.path().to_owned())
    };
    adopt_node_name(&mut config, &data);

    config.metrics =
        callboard_resources::metrics(&config.configurations, |name| std::env::var(name).ok())?;
    if config.metrics.enabled == Some(false) {
        config.ports.metrics = None;
    }
    let listeners = listeners::bind(&config)?;
    log_start(&config, &listeners, &data);

    let entry = RunningNode {
        node_log: launch
            .log
            .shared_console
            .as_ref()
            .and_then(|label| label.file.clone()),
        template: launch.template,
        ..discovery_entry(&config, &listeners, &data, launch.child.as_ref())
    };
    let announcer = announcer::StartupAnnouncer::new(
        program,
        launch.child.is_some(),
        launch.log_plan.is_some(),
    );
    announcer.print_starting(&config, &listeners.ports);

    let reload = Arc::default();
    Ok(NodeStart {
        config,
        listeners,
        data,
        app_dir,
        entry,
        child: launch.child,
        announcer,
        reload,
    })
}

/// Takes the node's name from its data directory. The name differs from the configured one if
/// another running node already has the configured name.
fn adopt_node_name(config: &mut Config, data: &data_dir::HeldDataDir) {
    let Some(name) = data.node_name() else {
        return;
    };

    if name != config.node_name {
        let wanted = &config.node_name;
        let store = if data.shared().is_some() {
            ""
        } else {
            ", with a store of its own"
        };
        tracing::info!("a node named {wanted} is already running; this one is named {name}{store}");
    }
    name.clone_into(&mut config.node_name);
}

/// Logs the node's version, identity, ports and data directory.
fn log_start(config: &Config, listeners: &listeners::BoundListeners, data: &data_dir::HeldDataDir) {
    tracing::info!(
        app_id = config.app_id,
        node = config.node_name,
        cluster = config.cluster,
        http = listeners.ports.http,
        grpc = listeners.ports.grpc,
        peer = listeners.ports.peer,
        metrics = listeners.ports.metrics,
        console = listeners.ports.console,
        registry = listeners.ports.registry,
        nacos = listeners.ports.nacos,
        ingress = listeners.ports.ingress,
        data = %data.shared().unwrap_or(data.path()).display(),
        "callboard {} starts",
        env!("CARGO_PKG_VERSION")
    );
}

/// Chooses a temporary directory if the default one does not exist and cannot be made. Users of
/// containers often have no home directory, and Dapr's sidecar needs none. Such a node passes calls
/// on, but stores nothing of apps itself. A directory that exists may have data of an earlier start,
/// so the node needs it. So does a node that holds data for a cluster.
fn fall_back_to_ephemeral(launch: &mut resolve::NodeLaunch) {
    let holds_data = match launch.config.role {
        Some(NodeRole::Storage) => true,
        Some(NodeRole::Gateway) => false,
        // Only a node with `--join` or `--bootstrap-expect` gets this kind of directory, and such a
        // node may hold replicas.
        None => matches!(launch.data, DataDirChoice::Default { .. }),
    };

    if holds_data || launch.data.is_explicit() || launch.data == DataDirChoice::Ephemeral {
        return;
    }
    if let Err(error @ data_dir::Error::Unusable { path, .. }) =
        &data_dir::check(&launch.data, &launch.config.cluster)
        && !path.exists()
    {
        launch.notices.push(format!(
            "{error}. Until then, this node refuses the writes that it would have to store"
        ));
        launch.config.lacks_data_dir = true;
        launch.data = DataDirChoice::Ephemeral;
    }
}

/// Logs notes about the settings. Called after logging has started.
pub(super) fn log_notices(launch: &resolve::NodeLaunch) {
    let default = std::env::temp_dir();
    let temporary = callboard_os::discovery::temp_dir();
    if default != temporary {
        let (default, temporary) = (default.display(), temporary.display());
        tracing::warn!(
            "{default} cannot be written: commands and other nodes find this one with \
             TMPDIR={temporary}"
        );
    }

    for notice in &launch.notices {
        tracing::warn!("{notice}");
    }
    for remark in &launch.remarks {
        tracing::info!("{remark}");
    }
    if !launch.implicit_files.is_empty() {
        let files: Vec<_> = launch
            .implicit_files
            .iter()
            .map(|path| path.display().to_string())
            .collect();
        tracing::info!(
            "no other files are named, so these are read: {}",
            files.join(", ")
        );
    }
}

/// Resolves the settings, and collects all errors of the command line: unknown flags and wrong
/// values.
pub(super) fn resolve_launch(
    run: command::RunCommand,
    env: &ProcessEnv,
    program: ProgramName,
    output: AppOutput,
) -> (resolve::NodeLaunch, UsageErrors) {
    let mut errors = run.errors;
    let ignored = run.ignored;
    let (mut launch, value_errors) = resolve::resolve_lenient(
        run.flags,
        env,
        program,
        app_process::AppCommand::from_args(run.app, output),
    );
    if !ignored.is_empty() {
        let words = ignored
            .iter()
            .map(|arg| format!("{arg:?}"))
            .collect::<Vec<_>>()
            .join(" ");
        launch.notices.push(format!(
            "words without effect, since they are no flags (write --flag=value): {words}"
        ));
    }

    if let Some(backup) = &launch.config.backup {
        env::protect_bucket_variables(&backup.variables);
    }
    home::add_default_files(&mut launch, env, program);
    // A user who sets `XDG_DATA_HOME` expects `callboard` to store its data there, so it gets no
    // fallback. Under Dapr's program names the node must start anyway, as Dapr does.
    if program != ProgramName::Callboard || env.get("XDG_DATA_HOME").is_none() {
        fall_back_to_ephemeral(&mut launch);
    }
    if !launch.check_only {
        logs::redirect_to_files(&mut launch, unix_seconds());
    }

    errors.extend(value_errors);
    (launch, errors)
}

/// Builds the entry by which `callboard list`, `stop` and `invoke` find this node.
fn discovery_entry(
    config: &Config,
    listeners: &listeners::BoundListeners,
    data: &data_dir::HeldDataDir,
    child: Option<&app_process::AppCommand>,
) -> RunningNode {
    let tcp_address = listeners
        .http
        .iter()
        .filter_map(|listener| listener.local_addr().ok())
        .next();
    let socket = listeners
        .http_unix
        .as_ref()
        .and_then(|socket| std::path::absolute(socket.path()).ok());
    let socket = socket
        .map(|path| format!("{UNIX_SOCKET_PREFIX}{}", path.display()))
        .unwrap_or_default();
    let http_address = match tcp_address {
        Some(address) if address.ip().is_unspecified() => format!("127.0.0.1:{}", address.port()),
        Some(address) => address.to_string(),
        None => socket,
    };

    let pid = std::process::id();
    RunningNode {
        app_id: config.app_id.clone(),
        node_name: config.node_name.clone(),
        namespace: config.namespace.clone(),
        cluster: config.cluster.clone(),
        standalone: config.standalone,
        is_enrolled: config.enrolled_role().is_some(),
        pid,
        started_ticks: port_holder::start_ticks(pid).unwrap_or_default(),
        created: unix_seconds(),
        http_port: listeners.ports.http,
        grpc_port: listeners.ports.grpc,
        peer_port: listeners.ports.peer,
        metrics_port: listeners.ports.metrics,
        ingress_port: listeners.ports.ingress,
        app_port: config.app.as_ref().map(|app| app.port),
        http_address,
        command: child.map(app_process::AppCommand::text).unwrap_or_default(),
        data_dir: data.path().to_owned(),
        app_log: child
            .and_then(app_process::AppCommand::log_file)
            .map(Path::to_owned),
        node_log: None,
        template: None,
        max_body: config.http.max_body,
        read_buffer: config.http.read_buffer,
        cluster_id: None,
        realm: NodeRealm::default(),
    }
}

/// The wall clock, only for display and file names.
#[allow(clippy::disallowed_methods)] // also used without a node, and so without its clock
pub(super) fn unix_seconds() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or(Duration::ZERO)
        .as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::flags;

    fn settled(flags: &[(&'static str, &str)], home: &Path) -> resolve::NodeLaunch {
        let mut given = flags::FlagValues::default();
        flags
            .iter()
            .for_each(|(flag, value)| given.set(flag, *value));
        let run = command::RunCommand {
            flags: given,
            app: Vec::new(),
            errors: UsageErrors::default(),
            ignored: Vec::new(),
        };
        let env = ProcessEnv::from([("HOME", home.to_str().unwrap())]);
        resolve_launch(run, &env, ProgramName::Callboard, AppOutput::Inherited).0
    }

    #[test]
    fn a_node_that_may_hold_data_for_a_cluster_never_falls_back_to_a_temporary_folder() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for flag in [
            ("join", "board"),
            ("bootstrap-expect", "3"),
            ("role", "storage"),
        ] {
            assert_ne!(
                settled(&[flag], file.path()).data,
                DataDirChoice::Ephemeral,
                "{flag:?}"
            );
        }
        assert_eq!(
            settled(&[("join", "board"), ("role", "gateway")], file.path()).data,
            DataDirChoice::Ephemeral
        );
    }

    #[test]
    fn a_node_needs_no_data_folder_but_never_ignores_one_that_exists_or_is_named() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("file");
        std::fs::write(&file, "").unwrap();
        // A directory in place of the lock file: no user can open it, not even root.
        std::fs::create_dir_all(
            home.path()
                .join("callboard/default/@apps/shop")
                .join(data_dir::LOCK_FILE),
        )
        .unwrap();
        for (program, variable, directory, is_kept) in [
            (ProgramName::Daprd, "XDG_DATA_HOME", &*file, false),
            (ProgramName::Callboard, "XDG_DATA_HOME", &*file, true),
            (ProgramName::Callboard, "HOME", &*file, false),
            (ProgramName::Daprd, "XDG_DATA_HOME", home.path(), true),
        ] {
            let mut given = flags::FlagValues::default();
            given.set("app-id", "shop");
            let (errors, ignored) = (UsageErrors::default(), Vec::new());
            let run = command::RunCommand {
                flags: given,
                app: Vec::new(),
                errors,
                ignored,
            };
            let env = ProcessEnv::from([(variable, directory.to_str().unwrap())]);
            let (launch, _) = resolve_launch(run, &env, program, AppOutput::Inherited);
            assert_eq!(
                launch.data != DataDirChoice::Ephemeral,
                is_kept,
                "{program:?} {variable}={}",
                directory.display()
            );
            assert_eq!(launch.notices.is_empty(), is_kept, "{:?}", launch.notices);
        }
    }
}
