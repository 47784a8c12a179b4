//! `callboard test`: runs a user's tests against a cluster that exists only for them.
//!
//! Each app gets a node, as with `run -f`, and a free port. The nodes find each other through the
//! test's directory ([`TestDir`]), which also makes them ephemeral (`resolve::testing_flags`). The
//! first node has all data, and the tests talk to it. They start when all apps are ready.
//!
//! The tests get the terminal and the standard output. Apps and nodes write to the standard error.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use callboard_base::tasks::ShutdownSignal;
use callboard_cluster_core::OperatorRole;
use callboard_os::app_process::{self, AppGroup, AppOutput};
use callboard_os::discovery::RunningNode;
use callboard_os::env::TEST_DIR;
use callboard_os::testing::{ReservedPort, TestDir};
use callboard_os::{port_holder, shell};
use callboard_util::parse::duration::parse_go_duration;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::oneshot;

use super::flags::{self, FlagValues};
use super::run_file::{self, AppStart, RunFileApp};
use super::usage_errors::UsageErrors;

/// The id of the app of `--app`, unless `--app-id` names one.
const DEFAULT_APP_ID: &str = "app";
/// How long the tests may take to end after a signal. Ctrl-C has reached them, too.
const INTERRUPT_GRACE: Duration = Duration::from_secs(2);
/// The exit code of a shell for a program that Ctrl-C has ended.
const INTERRUPTED: u8 = 130;
/// The variables that lead an SDK to a node. Those of a run file name a real one.
const PORT_VARIABLES: [&str; 2] = ["DAPR_HTTP_PORT", "DAPR_GRPC_PORT"];

const EXAMPLES: &str = "\
Flags of `callboard run`, such as --app-id or --ingress-environment, apply to each node.
`callboard help testing` shows how a test moves the clock.

Examples:
  callboard test -- npm test                           with the apps of dapr.yaml
  callboard test --app 'python app.py' -- pytest       with one app, which listens on $APP_PORT";

#[derive(Debug, Args)]
struct TestOptions {
    /// Start every app of this run file [default: the project's dapr.yaml]
    #[arg(long, short = 'f', value_name = "FILE")]
    run_file: Option<PathBuf>,
    /// Start one app with this shell command instead
    #[arg(long, value_name = "COMMAND", conflicts_with = "run_file")]
    app: Option<String>,
    /// Keep the ports of the run file, for apps that do not read APP_PORT
    #[arg(long)]
    fixed_app_ports: bool,
    /// How long each app may take to start
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_go_duration)]
    start_timeout: Duration,
    /// For fixtures: print the variables of the tests as JSON, and run until standard input ends
    #[arg(long, conflicts_with = "command")]
    serve: bool,
    /// The command that runs the tests; its exit code is passed on
    #[arg(last = true, required_unless_present = "serve")]
    command: Vec<OsString>,
}

/// The arguments of `callboard test`.
#[derive(Debug)]
pub struct TestArgs {
    options: TestOptions,
    /// The flags of `run`, for each node.
    node_flags: FlagValues,
}

/// Returns the grammar of the command.
pub fn grammar() -> Command {
    let command = TestOptions::augment_args(Command::new("test"))
        .about("Run your tests against a temporary cluster, whose clock they can move")
        .args_override_self(true)
        .after_help(EXAMPLES);
    flags::augment_hidden(command)
}

impl TestArgs {
    /// Reads what [`grammar`] has matched.
    pub fn from_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        // Each node runs in the directory of its app.
        let mut node_flags = flags::read_values(matches);
        node_flags.make_paths_absolute();
        Ok(Self {
            options: TestOptions::from_arg_matches(matches)?,
            node_flags,
        })
    }

    /// Returns the apps: that of `--app`, those of the run file, or else one without a program.
    fn apps(&self) -> anyhow::Result<Vec<RunFileApp>> {
        let TestOptions { app, run_file, .. } = &self.options;
        let file = run_file.clone().or_else(run_file::find_in_project);
        let mut apps = match (app, file) {
            (None, Some(file)) => run_file::read(&file)?,
            _ => vec![RunFileApp::from_shell(DEFAULT_APP_ID, app.as_deref())],
        };

        let mut errors = UsageErrors::default();
        for flag in ["check", "wait"] {
            if self.node_flags.has(flag) {
                errors.add(format!("--{flag}"), "only for `callboard run`");
            }
        }
        for flag in ["app-id", "app-port"] {
            if apps.len() > 1 && self.node_flags.has(flag) {
                errors.add(format!("--{flag}"), "the run file has several apps");
            }
        }
        if !errors.is_empty() {
            return Err(errors.into());
        }

        if let Some(app_id) = self.node_flags.text("app-id") {
            app_id.clone_into(&mut apps[0].app_id);
        }
        Ok(apps)
    }

    /// Whether the app gets a free port in place of its own.
    fn needs_free_port(&self, app: &RunFileApp) -> bool {
        let has_port = app.flag("app-port").is_some_and(|port| port != "0");
        let is_chosen =
            self.node_flags.has("app-port") || (has_port && self.options.fixed_app_ports);
        !is_chosen && (has_port || self.options.app.is_some())
    }
}

/// Starts the cluster, runs the tests and stops the cluster. Returns the exit code of the tests.
///
/// # Errors
///
/// An app or the tests cannot be started, or an app has failed although the tests have passed.
pub async fn run(args: &TestArgs, shutdown: &ShutdownSignal) -> anyhow::Result<u8> {
    let mut cluster = TestCluster {
        directory: TestDir::create()?,
        nodes: Vec::new(),
    };
    let result = run_tests(&mut cluster, args, shutdown).await;
    let failed_app = cluster.stop().await;

    match (result?, failed_app) {
        (0, Some((app_id, code))) => {
            bail!("the app {app_id} has ended with exit code {code} during the tests")
        }
        (code, _) => Ok(code),
    }
}

async fn run_tests(
    cluster: &mut TestCluster,
    args: &TestArgs,
    shutdown: &ShutdownSignal,
) -> anyhow::Result<u8> {
    let Some(started) = shutdown
        .graceful
        .run_until_cancelled(cluster.start(args))
        .await
    else {
        return Ok(INTERRUPTED);
    };
    let variables = started?;

    match args.options.command.split_first() {
        Some((program, arguments)) => run_command(program, arguments, &variables, shutdown).await,
        None => serve(&variables, shutdown).await,
    }
}

/// The environment variables by which tests find their cluster.
type TestVariables = BTreeMap<&'static str, String>;

struct TestCluster {
    directory: TestDir,
    /// In the order of their starts.
    nodes: Vec<TestNode>,
}

struct TestNode {
    app_id: String,
    process: AppGroup,
    _app_port: Option<ReservedPort>,
}

impl TestCluster {
    /// Starts the apps one after the other, and returns when all are ready.
    async fn start(&mut self, args: &TestArgs) -> anyhow::Result<TestVariables> {
        let mut ready = Vec::new();
        let mut variables = TestVariables::new();
        for app in args.apps()? {
            if ready.is_empty()
                && let Some(token) = app.env.get("DAPR_API_TOKEN")
            {
                variables.insert("DAPR_API_TOKEN", token.clone());
            }
            ready.push(self.start_node(app, args).await?);
        }

        let first = ready.first().context("there is no app")?;
        let ingress_port = ready.iter().find_map(|node| node.ingress_port);
        let ports = [
            ("DAPR_HTTP_PORT", Some(first.http_port)),
            ("DAPR_GRPC_PORT", Some(first.grpc_port)),
            ("APP_PORT", first.app_port),
            ("CALLBOARD_INGRESS_PORT", ingress_port),
        ];
        for (name, port) in ports {
            variables.extend(port.map(|port| (name, port.to_string())));
        }
        variables.insert("APP_ID", first.app_id.clone());
        variables.insert("NAMESPACE", first.namespace.clone());
        variables.insert(TEST_DIR, self.path());

        // The file exists if the cluster requires tokens. Moving the clock then needs this one.
        if let Ok(token) = first.read_file(&OperatorRole::Operator.token_file(&first.data_dir)) {
            variables.insert("CALLBOARD_OPERATOR_TOKEN", token.trim().to_owned());
        }
        Ok(variables)
    }

    async fn start_node(
        &mut self,
        mut app: RunFileApp,
        args: &TestArgs,
    ) -> anyhow::Result<RunningNode> {
        let app_port = args
            .needs_free_port(&app)
            .then(ReservedPort::find)
            .transpose()?;
        self.isolate(&mut app, args, app_port.as_ref());
        check_app_port(&app)?;

        let mut command = app.node_command(AppOutput::Stderr);
        if args.options.serve {
            // The input is the pipe of the fixture, on which a debugger would wait forever.
            command = command.without_input();
        }

        let registry = self.directory.registry();
        let start = AppStart::new(&app, &registry);
        let app_id = &app.app_id;
        let node = self.nodes.push_mut(TestNode {
            app_id: app_id.clone(),
            process: app.start(&command)?,
            _app_port: app_port,
        });

        let timeout = args.options.start_timeout;
        tokio::select! {
            biased;
            ready = start.wait_until_healthy() => Ok(ready),
            code = node.process.exited() => bail!(
                "the app {app_id} or its node has ended with exit code {code} before it was ready"
            ),
            () = tokio::time::sleep(timeout) => bail!(
                "the app {app_id} was not ready within {timeout:?}. It must listen on the port in \
                 APP_PORT; if it only needs more time, raise --start-timeout"
            ),
        }
    }

    /// Turns the entry of a run file into the next node of this cluster.
    fn isolate(&self, app: &mut RunFileApp, args: &TestArgs, app_port: Option<&ReservedPort>) {
        app.remove_node_ports();
        for variable in PORT_VARIABLES.iter().chain(app_process::ENDPOINT_VARIABLES) {
            app.env.remove(*variable);
        }
        app.env.insert(TEST_DIR.to_owned(), self.path());

        let mut flags = args.node_flags.clone();
        if let Some(port) = app_port {
            app.env.remove("APP_PORT");
            flags.set("app-port", port.number.to_string());
        }
        let is_first = self.nodes.is_empty();
        flags.set("role", if is_first { "storage" } else { "gateway" });

        // Each line gets the name of its app, and no log file is left in the project.
        flags.set("log-folder", self.path());
        flags.set("app-log-destination", "console");
        flags.set("daprd-log-destination", "console");
        app.flags.extend(flags.to_args());
    }

    fn path(&self) -> String {
        self.directory.path().display().to_string()
    }

    /// Stops the nodes. Returns the id and the exit code of an app that had failed before.
    async fn stop(self) -> Option<(String, u8)> {
        // A node passes on the exit code of an app that has ended by itself.
        let stop = async |node: TestNode| {
            let code = node.process.stop(run_file::STOP_TIMEOUT).await;
            (code != 0).then_some((node.app_id, code))
        };

        // The first node stops last, because the other apps may save state when they end.
        let mut nodes = self.nodes.into_iter();
        let first = nodes.next()?;
        let others = join_all(nodes.map(stop)).await;
        stop(first)
            .await
            .or_else(|| others.into_iter().flatten().next())
    }
}

/// Refuses to start an app whose port is in use. The node would take the other program for its app,
/// and that program may have real data.
fn check_app_port(app: &RunFileApp) -> anyhow::Result<()> {
    let port = app
        .flag("app-port")
        .and_then(|port| port.parse::<u16>().ok());
    if let Some(port) = port.filter(|_| app.has_command()) {
        ensure!(
            !port_holder::is_port_in_use(port),
            "port {port} of the app {} is in use: stop that program, or let the test choose a port",
            app.app_id
        );
    }
    Ok(())
}

/// Runs the tests in the foreground, and returns their exit code.
async fn run_command(
    program: &OsString,
    arguments: &[OsString],
    variables: &TestVariables,
    shutdown: &ShutdownSignal,
) -> anyhow::Result<u8> {
    let mut command = tokio::process::Command::new(program);
    for variable in app_process::ENDPOINT_VARIABLES {
        command.env_remove(variable);
    }
    let mut tests = command
        .args(arguments)
        .envs(variables)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))?;

    if let Some(status) = shutdown.graceful.run_until_cancelled(tests.wait()).await {
        return Ok(shell::exit_code(status?));
    }

    if tokio::time::timeout(INTERRUPT_GRACE, tests.wait())
        .await
        .is_err()
    {
        if let Some(pid) = tests.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // An error means that the tests have just ended.
            let _ = kill_process(pid, Signal::TERM);
        }
        let _ = tokio::time::timeout(INTERRUPT_GRACE, tests.wait()).await;
    }
    Ok(INTERRUPTED)
}

/// Prints the variables, and waits for the end of the standard input. That also comes when the
/// parent is killed.
async fn serve(variables: &TestVariables, shutdown: &ShutdownSignal) -> anyhow::Result<u8> {
    writeln!(io::stdout(), "{}", serde_json::to_string(variables)?)?;

    // A plain thread, because the runtime would wait for a blocked read when it shuts down.
    let (closed, input_ended) = oneshot::channel::<()>();
    std::thread::Builder::new().spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(closed);
    })?;

    shutdown.graceful.run_until_cancelled(input_ended).await;
    Ok(0)
}
