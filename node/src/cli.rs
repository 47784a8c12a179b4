//! The command line: starts a node, or runs a command that talks to one.
//!
//! To start a node, `main` parses the command line, resolves the settings, locks the data
//! directory, binds the ports, registers the node on this machine, runs it, and turns its end into
//! an exit code. All settings are checked here, so the node itself never rejects a flag. Exit
//! codes: 0 for an orderly end, 1 for a failure or a forced end, 2 for a wrong command line (with
//! `--check` also for wrong files), otherwise the app's exit code.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use callboard_base::compute::child::this_binary;
use callboard_base::compute::evaluator;
use callboard_base::descriptors::{self, OptionalParts};
use callboard_base::tasks::ShutdownSignal;
use callboard_cluster::corrupt_data;
use callboard_commands::error_text::describe_error;
use callboard_commands::terminal::TerminalScreen;
use callboard_config::{Config, DataDir, NodeRole};
use callboard_os::program_name::ProgramName;
use tokio::runtime::Runtime;

mod app_id;
mod backup_flags;
mod check;
mod cluster_flags;
mod command;
mod command_groups;
mod dapr_lines;
mod flag_reader;
mod flags;
mod help;
mod home;
mod ingress_flags;
mod kubernetes;
mod logging;
mod logs;
mod markdown;
mod port_flags;
mod registry_flags;
mod report;
mod resolve;
pub(crate) mod run_file;
mod secret_flags;
mod usage_errors;
mod wait;

use app_process::AppOutput;
use callboard_ingress_server::script_process;
use callboard_os::discovery::{NodeRealm, RunningNode, UNIX_SOCKET};
use callboard_os::{
    app_dir, app_process, data_dir, env, listeners, port_holder, shell, signals, supervisor,
};
use command::{CliAction, ParseStop};
use data_dir::DataDirChoice;
use env::ProcessEnv;
use report::{EXIT_USAGE, report};
use shell::quote;
use usage_errors::UsageErrors;

use crate::boot::{NodeStart, announcer};

/// The maximum number of threads for blocking work. During a write stall of the store, each
/// partition may wait on one of them.
const MAX_BLOCKING_THREADS: usize = 64 + callboard_types::MAX_PARTITIONS as usize;
/// How long such a thread waits for more work. It is shorter than the time between two checks of
/// the node's files. Otherwise these checks would keep all idle threads alive.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_millis(400);

/// Runs what the command line asks for, and returns the exit code of the process. If that is a
/// node, it ends the process itself.
pub fn main() -> ExitCode {
    let mut argv: Vec<OsString> = std::env::args_os().collect();
    // Deployment files for Dapr's containers have `daprd` as the first word of the arguments.
    if argv
        .get(1)
        .is_some_and(|arg| ProgramName::from_argv0(arg) == ProgramName::Daprd)
    {
        argv.remove(0);
    }

    // Helper processes of a node run this binary with an internal subcommand.
    let is_subcommand = |name: &str| argv.get(1).is_some_and(|arg| arg == name);
    if is_subcommand(supervisor::SUBCOMMAND) {
        return supervisor::main(argv.into_iter().skip(2));
    }
    if is_subcommand(script_process::SUBCOMMAND) {
        return script_process::main();
    }
    if is_subcommand(evaluator::SUBCOMMAND) {
        return evaluator::main(callboard_ingress_core::extract::evaluate);
    }

    let program = ProgramName::from_argv0(
        argv.first()
            .map_or("callboard".as_ref(), OsString::as_os_str),
    );
    let env = ProcessEnv::from_process();
    let result = match command::parse(&argv, program) {
        Ok(action) => perform(action, &env, program),
        Err(ParseStop::Clap(error)) => {
            // Printing help may fail because of a closed pipe. That is not an error.
            let _ = error.print();
            Ok(u8::try_from(error.exit_code()).unwrap_or(EXIT_USAGE))
        }
        Err(ParseStop::Usage(errors)) => Err(errors.into()),
    };
    ExitCode::from(result.unwrap_or_else(|error| report(&error, None)))
}

fn perform(action: CliAction, env: &ProcessEnv, program: ProgramName) -> anyhow::Result<u8> {
    match action {
        CliAction::Run(run) => run_node_command(run, env, program),
        CliAction::RunMany(args) => {
            let shutdown = ShutdownSignal::default();
            run_until_signal(
                env,
                &shutdown,
                run_file::run(&args, program, shutdown.clone()),
            )
        }
        CliAction::Injector(args) => {
            let shutdown = ShutdownSignal::default();
            run_until_signal(env, &shutdown, kubernetes::injector::run(args, &shutdown))
        }
        CliAction::Provisioner(args) => {
            let shutdown = ShutdownSignal::default();
            run_until_signal(
                env,
                &shutdown,
                kubernetes::provisioner::run(args, env, &shutdown),
            )
        }
        CliAction::Client(command) => build_runtime()?.block_on(command.run(env, program)),
        CliAction::Bench(args) => Err(exec_bench(&args)),
        CliAction::Page(page) => {
            let text = markdown::render(page, TerminalScreen::detect(env));
            perform(CliAction::Print(text), env, program)
        }
        CliAction::Print(text) => match std::io::stdout().write_all(text.as_bytes()) {
            // The reader has closed the pipe, as in `callboard help clusters | head`.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(0),
            result => Ok(result.map(|()| 0)?),
        },
    }
}

/// Runs a server that is not a node. It has the default log, and signals end it through `shutdown`.
fn run_until_signal(
    env: &ProcessEnv,
    shutdown: &ShutdownSignal,
    server: impl Future<Output = anyhow::Result<u8>>,
) -> anyhow::Result<u8> {
    signals::outlive_hangup(ProgramName::Callboard)?;
    signals::exit_while_starting()?;

    let defaults = resolve::resolve(
        flags::FlagValues::default(),
        env,
        ProgramName::Callboard,
        None,
    );
    defaults.map(|launch| logging::init(&launch.log)).ok();

    build_runtime()?.block_on(async {
        let _signals = signals::watch(shutdown)?;
        run_unless_forced(shutdown, server).await
    })
}

/// Starts a node and waits until it has ended.
fn run_node_command(
    mut run: command::RunCommand,
    env: &ProcessEnv,
    program: ProgramName,
) -> anyhow::Result<u8> {
    if run.flags.has("build-info") {
        std::io::stdout().write_all(command::version_text().as_bytes())?;
        return Ok(0);
    }
    if run.flags.has("wait") {
        return wait::run(&run.flags);
    }

    signals::outlive_hangup(program)?;
    // A check that is interrupted must not look as if it had passed.
    if !run.flags.has("check") {
        signals::exit_while_starting()?;
    }
    // A check sends nothing.
    if run.flags.has(kubernetes::zone::FLAG) && !run.flags.has("check") {
        let zone = build_runtime()?.block_on(kubernetes::zone::find(&run.flags, env))?;
        run.flags.set("zone", zone);
    }

    let output = match program {
        ProgramName::Callboard | ProgramName::Daprd => AppOutput::Inherited,
        ProgramName::Dapr => AppOutput::Lines(app_process::LineOutput {
            prefix: Some(app_process::PREFIX.to_owned()),
            file: None,
        }),
    };
    let (launch, errors) = resolve_launch(run, env, program, output);
    if launch.check_only {
        return Ok(check::run(&launch, errors)?);
    }

    let log = launch.log.clone();
    let result = if errors.is_empty() {
        start(launch, program)
    } else {
        Err(errors.into())
    };
    Ok(result.unwrap_or_else(|error| report(&error, Some(&log))))
}

/// Starts a node with valid settings, and waits until it has ended.
fn start(launch: resolve::NodeLaunch, program: ProgramName) -> anyhow::Result<u8> {
    if let Some(child) = launch.child.as_ref().filter(|child| child.is_missing()) {
        let program = child.program.to_string_lossy();
        let error = match program.starts_with('-') {
            true => anyhow::anyhow!("{program}: there is no such flag; `help run` lists all"),
            false => anyhow::anyhow!("cannot start {program}: there is no such program"),
        };
        report(&error, Some(&launch.log));
        return Ok(supervisor::NOT_FOUND);
    }

    logging::init(&launch.log).map_err(anyhow::Error::msg)?;
    let log = launch.log.clone();
    serve(prepare(launch, program)?, program, &log)
}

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
fn prepare(launch: resolve::NodeLaunch, program: ProgramName) -> anyhow::Result<NodeStart> {
    log_notices(&launch);
    let mut config = launch.config;
    descriptors::init_budget(OptionalParts {
        app: config.app.is_some(),
        ingress: config.ingress.port.is_some() || config.ingress.tls_port.is_some(),
        registry: config.registry.has_own_ports(),
    });

    let data = data_dir::hold(&launch.data, &config.cluster, callboard_raft::held_groups)?;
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
            .shared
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
/// another running node has that.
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
/// containers often have no home directory, and Dapr's sidecar needs none. But a directory that
/// exists may have data of an earlier start: without it the app would begin empty, and lose its new
/// writes at the end. A node that holds data for a cluster needs its directory, too.
fn fall_back_to_ephemeral(launch: &mut resolve::NodeLaunch) {
    let holds_data = match launch.config.role {
        Some(NodeRole::Storage) => true,
        Some(NodeRole::Gateway) => false,
        // This is the directory of a node with `--join` or `--bootstrap-expect`.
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
            "{error}. What this node stores is gone when it ends"
        ));
        launch.data = DataDirChoice::Ephemeral;
    }
}

/// Logs notes about the settings. Called after logging has started.
fn log_notices(launch: &resolve::NodeLaunch) {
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
    launch
        .remarks
        .iter()
        .for_each(|remark| tracing::info!("{remark}"));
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
fn resolve_launch(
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
    if !launch.has_mtls_flag {
        launch
            .notices
            .extend(cluster_flags::apply_configured_mtls(&mut launch.config));
    }
    // A user who names a directory for data expects `callboard` to use it. Dapr starts without one.
    if program != ProgramName::Callboard || env.get("XDG_DATA_HOME").is_none() {
        fall_back_to_ephemeral(&mut launch);
    }
    if !launch.check_only {
        logs::redirect_to_files(&mut launch, unix_seconds());
    }

    errors.extend(value_errors);
    (launch, errors)
}

/// Runs the node on its own runtime until it ends by itself, on request or by force.
fn serve(start: NodeStart, program: ProgramName, log: &logging::LogSettings) -> anyhow::Result<u8> {
    let runtime = build_runtime()?;
    let shutdown = ShutdownSignal::default();
    let temporary = start
        .data
        .is_ephemeral()
        .then(|| start.data.path().to_owned());
    let data = start.data.shared().unwrap_or(start.data.path()).to_owned();

    let result = runtime.block_on(async {
        let _signals = signals::watch_node(&shutdown, program, start.reload.clone())?;
        tokio::select! {
            biased;
            () = shutdown.forced.cancelled() => {
                // After an orderly end, dropping the node removes the temporary directory. Here
                // nothing is dropped.
                temporary.as_deref().map(std::fs::remove_dir_all);
                exit_process(1)
            }
            result = crate::boot::run(start, shutdown.clone()) => result,
        }
    });
    runtime.shutdown_background();

    if shutdown.is_restart() {
        if let Err(error) = result {
            tracing::warn!("this node starts again: {}", describe_error(&error));
        }
        return Err(restart_process());
    }
    exit_process(result.unwrap_or_else(|error| report(&with_remedy(error, &data), Some(log))))
}

/// Replaces this process by a new one with the same program and arguments. Returns only if that
/// fails.
fn restart_process() -> anyhow::Error {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_else(|| "callboard".into());
    // An upgrade may have replaced the file.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let program = program.unwrap_or_else(this_binary);

    // The next process must know the limit for its app, too.
    if let Some(files) = descriptors::inherited_limit() {
        descriptors::set_soft_limit(files);
    }
    let error = std::process::Command::new(program)
        .arg0(name)
        .args(args)
        .exec();
    anyhow::Error::new(error).context("the node cannot start again by itself: start it")
}

/// Replaces this process by `callboard-bench`, which is in the same directory. Returns only if that
/// fails.
fn exec_bench(args: &[OsString]) -> anyhow::Error {
    let program = match std::env::current_exe() {
        Ok(program) => program.with_file_name("callboard-bench"),
        Err(error) => return error.into(),
    };
    let error = std::process::Command::new(&program).args(args).exec();
    let install_hint = "the packages have it, and `make install` installs it";
    anyhow::Error::new(error).context(format!(
        "the benchmark is a separate program ({install_hint}): {}",
        program.display()
    ))
}

/// Ends the process without running the static destructors of C++. Threads of the store may still
/// use the objects that these destroy, and the process would crash after an orderly end. All values
/// of this program are dropped by now, or need no drop.
fn exit_process(code: u8) -> ! {
    let _ = std::io::stdout().flush();
    signal_hook::low_level::exit(i32::from(code))
}

/// Returns the result of `node`, or 1 as soon as the end is forced.
async fn run_unless_forced(
    shutdown: &ShutdownSignal,
    node: impl Future<Output = anyhow::Result<u8>>,
) -> anyhow::Result<u8> {
    tokio::select! {
        biased;
        () = shutdown.forced.cancelled() => Ok(1),
        result = node => result,
    }
}

/// Builds a runtime with a thread for each core, or as many as tokio's `TOKIO_WORKER_THREADS` says.
fn build_runtime() -> anyhow::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("callboard")
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
        .build()
        .context("cannot start the runtime")
}

/// Builds the entry by which `callboard list`, `stop` and `invoke` find this node.
fn discovery_entry(
    config: &Config,
    listeners: &listeners::BoundListeners,
    data: &data_dir::HeldDataDir,
    child: Option<&app_process::AppCommand>,
) -> RunningNode {
    let address = listeners
        .http
        .iter()
        .filter_map(|listener| listener.local_addr().ok())
        .next();
    let socket = listeners
        .http_unix
        .as_ref()
        .and_then(|socket| std::path::absolute(socket.path()).ok());
    let socket = socket
        .map(|path| format!("{UNIX_SOCKET}{}", path.display()))
        .unwrap_or_default();
    let local = address.map_or(socket, |address| match address.ip().is_unspecified() {
        true => format!("127.0.0.1:{}", address.port()),
        false => address.to_string(),
    });

    let pid = std::process::id();
    RunningNode {
        app_id: config.app_id.clone(),
        node_name: config.node_name.clone(),
        namespace: config.namespace.clone(),
        cluster: config.cluster.clone(),
        standalone: config.standalone,
        pid,
        started_ticks: port_holder::start_ticks(pid).unwrap_or_default(),
        created: unix_seconds(),
        http_port: listeners.ports.http,
        grpc_port: listeners.ports.grpc,
        peer_port: listeners.ports.peer,
        metrics_port: listeners.ports.metrics,
        app_port: config.app.as_ref().map(|app| app.port),
        http_address: local,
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
pub(crate) fn unix_seconds() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or(Duration::ZERO)
        .as_secs()
}

/// Adds recovery instructions to the error if data is corrupt.
fn with_remedy(error: anyhow::Error, data: &Path) -> anyhow::Error {
    // A group that finds corruption while it runs fails with an untyped message, but the store has
    // counted the location.
    if !corrupt_data::is_corruption(&error) && callboard_storage::corruption_count() == 0 {
        return error;
    }

    let text = describe_error(&error);
    let aside = format!("{}.damaged-{}", data.display(), unix_seconds());
    let data = quote(data);
    let aside = quote(aside);
    anyhow::anyhow!(
        "{text}. If other nodes of the cluster run, they have the data: `mv {data} {aside}`, and \
         start this node again, with --join and the address of one of them. Otherwise restore a \
         backup"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_runs_the_remedy_for_damaged_data_as_it_is_written() {
        let damage = callboard_storage::Error::Corrupt {
            what: "store",
            why: "a block".to_owned(),
        };
        let error = with_remedy(damage.into(), Path::new("/srv/my data"));
        assert!(
            error
                .to_string()
                .contains("`mv '/srv/my data' '/srv/my data.damaged-"),
            "{error}"
        );
    }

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
    fn mtls_of_a_configuration_counts_if_other_machines_reach_the_node() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("c.yaml");
        std::fs::write(&file, "spec: {mtls: {enabled: true}}").unwrap();
        for (advertise, is_wanted) in [("localhost", false), ("board-0", true)] {
            let launch = settled(
                &[("config", file.to_str().unwrap()), ("advertise", advertise)],
                home.path(),
            );
            assert_eq!(launch.config.mtls.enabled, is_wanted, "{advertise}");
            assert!(
                launch
                    .notices
                    .iter()
                    .any(|notice| notice.contains("spec.mtls")),
                "{:?}",
                launch.notices
            );
        }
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
                .join(data_dir::LOCK),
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
