//! The command line: starts a node, or runs a command that talks to one.
//!
//! To start a node, `main` parses the command line, resolves the settings, locks the data
//! directory, binds the ports, registers the node on this machine, runs it, and turns its end into
//! an exit code. All settings are checked here, so the node itself never rejects a flag. Exit
//! codes: 0 for an orderly end, 1 for a failure or a forced end, 2 for a wrong command line (with
//! `--check` also for wrong files), otherwise the app's exit code.
//!
//! - Parsing: `command` and `flags`.
//! - Settings: `resolve` builds them with `flag_reader`, `names`, `app_id`, `home` and the `*_flags`
//!   modules; `startup` takes the directory and the ports.
//! - Help and errors: `help`, `command_groups`, `markdown`, `report` and `usage_errors`.
//! - The log: `logging`, `dapr_lines` (Dapr's format), and `log_plan` and `logs` (the files of
//!   `run -f`).
//! - Other commands: `check`, `wait`, `run_file` (several apps at once), `testing`,
//!   `new_project`, `reset`, `compose` and `kubernetes`.

mod app_id;
mod backup_flags;
mod check;
mod cluster_flags;
mod command;
mod command_groups;
mod compose;
mod dapr_lines;
mod earlier_data;
mod enrolment_flags;
mod flag_reader;
mod flags;
mod help;
mod home;
mod ingress_flags;
mod kubernetes;
mod log_plan;
mod logging;
mod logs;
mod markdown;
mod names;
mod new_project;
mod port_flags;
mod registry_flags;
mod report;
mod reset;
mod resolve;
pub(crate) mod run_file;
mod startup;
mod testing;
mod threads;
mod usage_errors;
mod wait;

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;

use callboard_base::compute::evaluator;
use callboard_base::descriptors;
use callboard_base::tasks::ShutdownSignal;
use callboard_cluster::corrupt_data;
use callboard_commands::error_text::describe_error;
use callboard_commands::terminal::TerminalScreen;
use callboard_ingress_server::script_process;
use callboard_os::app_process::AppOutput;
use callboard_os::env::ProcessEnv;
use callboard_os::program_name::ProgramName;
use callboard_os::shell::quote;
use callboard_os::{app_process, signals, supervisor, terminal};
use callboard_sys::this_binary;
use command::{CliAction, ParseStop};
use report::{EXIT_USAGE, report};
use startup::{prepare, resolve_launch, unix_seconds};

use self::threads::NodeWorkload;
use crate::boot::NodeStart;

pub(crate) use startup::prepare_from;

/// Runs what the command line requests, and returns the exit code of the process. If that is a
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
    terminal::restore_mode();
    ExitCode::from(result.unwrap_or_else(|error| report(&error, None)))
}

fn perform(action: CliAction, env: &ProcessEnv, program: ProgramName) -> anyhow::Result<u8> {
    if matches!(action, CliAction::Run(_) | CliAction::Client(_)) {
        callboard_os::testing::follow_clock()?;
    }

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
        CliAction::Test(args) => {
            // Until the signals are watched, they kill the process. An interrupted test must not
            // look as if it had passed.
            let shutdown = ShutdownSignal::default();
            threads::command_runtime(env)?.block_on(async {
                let _signals = signals::watch(&shutdown)?;
                run_unless_forced(&shutdown, testing::run(&args, &shutdown)).await
            })
        }
        CliAction::New(args) => perform(CliAction::Print(new_project::run(&args)?), env, program),
        CliAction::Reset(args) => reset::run(&args, env),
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
        CliAction::Client(command) => {
            threads::command_runtime(env)?.block_on(command.run(env, program))
        }
        CliAction::Compose(args) => {
            let file = compose::run(&args.files, &args.image, env)?;
            perform(CliAction::Print(file), env, program)
        }
        CliAction::Bench(args) => Err(exec_bench(&args)),
        CliAction::Page(page) => {
            let text = page.render(TerminalScreen::detect(env));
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
    if let Ok(launch) = defaults {
        let _ = logging::init(&launch.log);
    }

    threads::command_runtime(env)?.block_on(async {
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
        return wait::run(&run.flags, env);
    }

    signals::outlive_hangup(program)?;
    // A check that is interrupted must not look as if it had passed.
    if !run.flags.has("check") {
        signals::exit_while_starting()?;
    }
    // A check sends nothing, so it does not ask Kubernetes for the zone.
    if run.flags.has(kubernetes::zone::FLAG) && !run.flags.has("check") {
        let zone =
            threads::command_runtime(env)?.block_on(kubernetes::zone::find(&run.flags, env))?;
        run.flags.set("zone", zone);
    }

    let output = match program {
        ProgramName::Callboard | ProgramName::Daprd => AppOutput::Inherited,
        ProgramName::Dapr => AppOutput::Lines(app_process::LineOutput {
            prefix: Some(app_process::DAPR_OUTPUT_PREFIX.to_owned()),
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
    let worker_threads = launch.worker_threads;
    serve(prepare(launch, program)?, worker_threads, program, &log)
}

/// Runs the node on its own runtime until it ends by itself, on request or by force.
fn serve(
    start: NodeStart,
    worker_threads: Option<usize>,
    program: ProgramName,
    log: &logging::LogSettings,
) -> anyhow::Result<u8> {
    let runtime = threads::node_runtime(worker_threads, NodeWorkload::from_config(&start.config))?;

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
                if let Some(directory) = &temporary {
                    let _ = std::fs::remove_dir_all(directory);
                }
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
    // An upgrade may have replaced the file, in which case its path no longer exists.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let program = program.unwrap_or_else(this_binary);

    // Restore the original limit on open files, because the next process must pass it on to its
    // app.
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
    terminal::restore_mode();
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
}
