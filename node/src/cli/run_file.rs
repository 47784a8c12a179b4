//! `run -f`: starts every app of a multi-app run file, each with its own node.
//!
//! The file has the format of `dapr run -f`. Each app becomes one `run` of this binary with the
//! flags of its entry, so all flags have their usual meaning. This module only translates the
//! entries, starts the processes and waits for them. Fields without a flag are logged once. Apps
//! are listed in the order in which they need each other, so each app is started when the one
//! before it responds. All apps end with this process, and this process ends when the last app has
//! ended.
//!
//! `parse` reads the file, `variables` keeps the values of variables as they were written, and
//! `start` waits for an app to respond.

mod parse;
mod start;
mod variables;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use callboard_base::tasks::ShutdownSignal;
use callboard_os::app_process;
use callboard_os::app_process::{AppCommand, AppOutput};
use callboard_os::discovery::NodeRegistry;
use callboard_os::program_name::ProgramName;
use callboard_sys::this_binary;
use clap::{Arg, ArgMatches, Command};
use parse::resolve_file;
use tokio::task::JoinSet;

use super::flags::{self, FlagSpec, group};
use super::usage_errors::UsageErrors;

pub use parse::{MAX_APPS, find_in_project, parse_apps, read};
pub use start::AppStart;

/// How long each node may drain. The node's own limit is shorter.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// If the binary is called `dapr`, each of these flags that the file does not set gets a free port.
const PORT_FLAGS: &[&str] = &[
    "dapr-http-port",
    "dapr-grpc-port",
    "dapr-internal-grpc-port",
    "metrics-port",
];
/// Flags beside `--run-file` that apply to all apps. They decide which data the apps change.
const FORWARDED_FLAGS: [&str; 2] = ["cluster", "ephemeral"];
/// The log directory of an app and its node, in the app's directory.
const LOG_DIRECTORY: &str = ".dapr/logs";

/// The arguments of `run -f`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunFileArgs {
    file: PathBuf,
    /// `--check` with its value. Passed to each `run`.
    check: Option<String>,
    /// The given flags of [`FORWARDED_FLAGS`] with their values. Passed to each `run`.
    forwarded: Vec<String>,
    /// The other given flags that are safe to ignore. They have no effect, since the file has the
    /// flags of each app.
    ignored: Vec<String>,
    /// Errors for given flags that may matter for security or data. Ignoring such a flag would be
    /// unsafe, so it prevents the start.
    refused: UsageErrors,
}

/// Whether the apps are as safe without this flag as with it.
fn is_safe_to_ignore(flag: &FlagSpec) -> bool {
    match flag.group {
        group::START | group::LIMITS | group::LOGS | group::IGNORED => true,
        group::APP | group::HIDDEN => !["app-protocol", "app-ssl"].contains(&flag.name),
        group::API => PORT_FLAGS.contains(&flag.name) || flag.name == "enable-api-logging",
        _ => false,
    }
}

/// Adds `--run-file` to `run`.
pub fn augment(command: Command) -> Command {
    let file = Arg::new("run-file")
        .long("run-file")
        .short('f')
        .value_name("FILE");
    command.arg(file.help("Start every app of this run file (dapr.yaml) instead"))
}

impl RunFileArgs {
    /// Reads the arguments, or returns `None` without `--run-file`.
    pub fn from_matches(matches: &ArgMatches) -> Option<Self> {
        let file = PathBuf::from(matches.get_one::<String>("run-file")?);
        let values = flags::read_values(matches);
        let check = values.text("check").map(|value| format!("--check={value}"));

        // Each node reports a blank value itself.
        let forwarded = FORWARDED_FLAGS
            .into_iter()
            .filter(|flag| values.has(flag))
            .map(|flag| format!("--{flag}={}", values.text(flag).unwrap_or_default()))
            .collect();

        let mut ignored = Vec::new();
        let mut refused = UsageErrors::default();
        let others = flags::FLAGS
            .iter()
            .filter(|flag| flag.name != "check" && !FORWARDED_FLAGS.contains(&flag.name));
        for flag in others.filter(|flag| values.has(flag.name)) {
            let name = format!("--{}", flag.name);
            if is_safe_to_ignore(flag) {
                ignored.push(name);
                continue;
            }
            let instead = flag
                .env
                .unwrap_or("a field of the file if there is one, or else a separate `run`");
            refused.add(
                name,
                format!("has no effect beside --run-file: use {instead}"),
            );
        }

        Some(Self {
            file,
            check,
            forwarded,
            ignored,
            refused,
        })
    }

    /// Returns the flags that the node of `app` gets besides those of its entry.
    fn node_flags(&self, app: &RunFileApp) -> Vec<String> {
        let file = resolve_file(&self.file);
        let file = file.canonicalize().unwrap_or(file);
        let mut flags = vec![
            format!("--log-folder={}", app.log_directory().display()),
            format!("--run-template-path={}", file.display()),
        ];
        flags.extend(self.forwarded.iter().chain(&self.check).cloned());
        flags
    }
}

/// One app of the file as a command line for `run`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunFileApp {
    /// The value of the field `appID`, or else the name of the app's directory.
    pub app_id: String,
    /// The flags of `run`, each as one word that begins with `--`.
    pub flags: Vec<String>,
    command: Vec<String>,
    /// The working directory of the node and the app.
    pub dir: PathBuf,
    /// The variables of the node and the app.
    pub env: BTreeMap<String, String>,
    /// Fields without a flag.
    unknown_fields: Vec<String>,
}

/// Returns the app ids in a file.
///
/// # Errors
///
/// If the file cannot be read.
pub fn app_ids(file: &Path) -> anyhow::Result<Vec<String>> {
    Ok(read(file)?.into_iter().map(|app| app.app_id).collect())
}

/// Starts all apps and waits until they have ended. Returns the first exit code that is not 0.
///
/// # Errors
///
/// A flag would have no effect, the file cannot be read, or an app cannot be started.
pub async fn run(
    args: &RunFileArgs,
    program: ProgramName,
    shutdown: ShutdownSignal,
) -> anyhow::Result<u8> {
    if !args.refused.is_empty() {
        return Err(args.refused.clone().into());
    }

    let registry = NodeRegistry::for_current_user();
    let is_check = args.check.is_some();
    if !args.ignored.is_empty() {
        let ignored = args.ignored.join(" ");
        print_line(&format!(
            "⚠️  Ignored beside --run-file: {ignored}. Use fields of the file, or variables"
        ));
    }

    let mut nodes = JoinSet::new();
    for mut app in read(&args.file)? {
        if shutdown.graceful.is_cancelled() {
            break;
        }

        if !is_check {
            print_line(&format!(
                "ℹ️  Validating config and starting app \"{}\"",
                app.app_id
            ));
        }
        if !app.unknown_fields.is_empty() {
            tracing::info!(
                app = app.app_id,
                "fields without effect: {}",
                app.unknown_fields.join(" ")
            );
        }

        if program == ProgramName::Dapr {
            app.use_free_ports();
        }
        app.flags.extend(args.node_flags(&app));
        let mut start = AppStart::new(&app, &registry);
        let node = app.start(&app.node_command(AppOutput::Inherited))?;

        let stop = shutdown.graceful.clone();
        let ended = start.ended.clone();
        let app_id = app.app_id.clone();
        nodes.spawn(async move {
            let code = match node
                .run_until_drained(&stop, &ShutdownSignal::default(), STOP_TIMEOUT)
                .await
            {
                app_process::AppEnd::ByItself(code) => code,
                app_process::AppEnd::Requested => 0,
                app_process::AppEnd::Killed => 1,
            };
            ended.cancel();

            match code {
                // The node has printed its errors.
                _ if is_check => {}
                0 => print_line(&format!("✅  Exited App successfully: {app_id}")),
                _ => print_line(&format!(
                    "❌  The App process exited with error code: {code} ({app_id})"
                )),
            }
            code
        });

        if !is_check {
            start.wait(&shutdown).await;
        }
    }

    let mut exit_code = 0;
    while let Some(code) = nodes.join_next().await {
        let code = code.unwrap_or(1);
        if exit_code == 0 {
            exit_code = code;
        }
    }
    Ok(exit_code)
}

/// Prints a line for the user. The texts are those of Dapr's launcher.
fn print_line(line: &str) {
    // The line may be lost if stdout is closed.
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

impl RunFileApp {
    /// Creates an entry for the working directory, whose program is a shell command, if any.
    pub fn from_shell(app_id: &str, command: Option<&str>) -> Self {
        let command = command.map(|command| ["sh", "-c", command].map(str::to_owned));
        Self {
            app_id: app_id.to_owned(),
            flags: vec![format!("--app-id={app_id}")],
            command: command.into_iter().flatten().collect(),
            dir: PathBuf::from("."),
            env: BTreeMap::new(),
            unknown_fields: Vec::new(),
        }
    }

    /// Returns the value that the entry has for a flag. Of several, the last one counts.
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.flags
            .iter()
            .rev()
            .find_map(|flag| flag_value(flag, name))
    }

    /// Requests a free port for each port that the entry does not set.
    fn use_free_ports(&mut self) {
        for port in PORT_FLAGS {
            if self.flag(port).is_none() {
                self.flags.push(format!("--{port}=0"));
            }
        }
    }

    /// Removes the ports and the sockets that the entry sets for the node.
    pub fn remove_node_ports(&mut self) {
        for name in PORT_FLAGS.iter().chain(&["unix-domain-socket"]) {
            self.flags.retain(|flag| flag_value(flag, name).is_none());
        }
    }

    /// Whether the node starts a program.
    pub fn has_command(&self) -> bool {
        !self.command.is_empty()
    }

    fn log_directory(&self) -> PathBuf {
        self.dir.join(LOG_DIRECTORY)
    }

    /// Returns the command line of a node with this app beside it.
    pub fn node_command(&self, output: AppOutput) -> AppCommand {
        let mut args = vec![OsString::from("run")];
        args.extend(self.flags.iter().map(OsString::from));
        if self.has_command() {
            args.push("--".into());
            args.extend(self.command.iter().map(OsString::from));
        }

        AppCommand::new(this_binary().into(), args, output).in_dir(Some(self.dir.clone()))
    }

    /// Starts a [`node_command`](Self::node_command) with the variables of this app.
    ///
    /// # Errors
    ///
    /// The process cannot be started.
    pub fn start(&self, command: &AppCommand) -> anyhow::Result<app_process::AppGroup> {
        // The node gets the app's variables, too: some may be its own settings, and resource files
        // may refer to others.
        let app_variables = (
            app_process::APP_VARIABLES.to_owned(),
            serde_json::to_string(&self.env)?,
        );
        let env: Vec<_> = self
            .env
            .clone()
            .into_iter()
            .chain([app_variables])
            .collect();
        command
            .start(&env)
            .with_context(|| format!("cannot start {}", self.app_id))
    }
}

/// Returns the value of an argument `--name=value`, if it has this name.
fn flag_value<'a>(argument: &'a str, name: &str) -> Option<&'a str> {
    argument
        .strip_prefix("--")?
        .strip_prefix(name)?
        .strip_prefix('=')
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::parse::{MAX_FILE_BYTES, read_limited, resolve_path};
    use super::*;

    const FILE: &str = r#"
version: 1
common:
  resourcesPath: ./resources
  env: { SHARED: "1", WHO: common }
apps:
  - appID: cart
    appDirPath: .
    appPort: 8001
    daprHTTPPort: 3510
    enableAppHealthCheck: true
    appLogDestination: console
    placementHostAddress: ""
    env: { WHO: cart, N: 7 }
    command: ["python3", "app.py", "--x=1"]
  - appDirPath: .
    resourcesPaths: [a, b]
"#;

    #[test]
    fn the_fields_of_an_app_become_flags() {
        let dir = tempfile::tempdir().unwrap();
        let members = parse_apps(FILE, dir.path()).unwrap();
        let cart = &members[0];
        let resources = format!(
            "--resources-path={}",
            dir.path().join("./resources").display()
        );
        for flag in [
            "--app-id=cart",
            "--app-port=8001",
            "--dapr-http-port=3510",
            "--enable-app-health-check=true",
            &resources,
        ] {
            assert!(
                cart.flags.iter().any(|given| given == flag),
                "{flag} is not among {:?}",
                cart.flags
            );
        }
        assert_eq!(cart.command, ["python3", "app.py", "--x=1"]);
        assert_eq!(cart.env["WHO"], "cart");
        assert_eq!(cart.env["SHARED"], "1");
        assert_eq!(cart.env["N"], "7");
        assert!(
            cart.flags
                .iter()
                .any(|flag| flag == "--app-log-destination=console")
        );
        assert_eq!(cart.unknown_fields, ["placementHostAddress"]);
    }

    #[test]
    fn an_app_without_an_id_has_the_name_of_its_folder() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().canonicalize().unwrap();
        let second = &parse_apps(FILE, &directory).unwrap()[1];
        assert_eq!(
            second.app_id,
            directory.file_name().unwrap().to_string_lossy()
        );
        assert!(
            second.flags.iter().any(|flag| flag.ends_with("/b")),
            "{:?}",
            second.flags
        );
    }

    #[test]
    fn an_apps_own_paths_are_relative_to_its_folder_and_replace_the_common_ones() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("usual/.dapr/resources")).unwrap();
        let file = "
common: { resourcesPath: shared, configFilePath: c.yaml }
apps:
  - { appID: plain, appDirPath: one }
  - { appID: own, appDirPath: one, resourcesPath: ../theirs, configFilePath: o.yaml }
  - { appID: usual, appDirPath: usual }
";
        let found = parse_apps(file, dir.path()).unwrap();
        for (member, [resources, config]) in found.iter().zip([
            ["shared", "c.yaml"],
            ["one/../theirs", "one/o.yaml"],
            ["usual/.dapr/resources", "c.yaml"],
        ]) {
            let paths: Vec<_> = member
                .flags
                .iter()
                .filter(|flag| !flag.starts_with("--app-id"))
                .collect();
            let at = |path: &str| dir.path().join(path).display().to_string();
            assert_eq!(
                paths,
                [
                    &format!("--resources-path={}", at(resources)),
                    &format!("--config={}", at(config))
                ]
            );
        }
    }

    #[test]
    fn environment_variables_can_be_a_map_or_a_list() {
        let dir = tempfile::tempdir().unwrap();
        let read = |env: &str| parse_apps(&format!("apps: [{{appID: a, env: {env}}}]"), dir.path());
        for env in [
            "{A: 1, B: x=y}",
            "[{name: A, value: 1}, {name: B, value: x=y}]",
            "[A=1, B=x=y]",
        ] {
            let found = &read(env).unwrap()[0].env;
            assert_eq!(
                found
                    .iter()
                    .map(|(name, value)| format!("{name}={value}"))
                    .collect::<Vec<_>>(),
                ["A=1", "B=x=y"]
            );
        }
        assert!(read("null").unwrap()[0].env.is_empty());
        for env in [
            "A=1",
            "[A]",
            "[{name: A, valueFrom: {secretKeyRef: {name: s}}}]",
            "[{value: 1}]",
            "[[A, 1]]",
        ] {
            let error = format!("{:#}", read(env).unwrap_err());
            assert!(error.contains("env of a"), "{env}: {error}");
        }
    }

    #[test]
    fn an_app_gets_its_variables_as_they_are_written() {
        let dir = tempfile::tempdir().unwrap();
        let common = "common: {env: {VERSION: 3.10, DEBUG: False}}";
        for env in [
            "{DEBUG: True, ID: 0x1F, NONE: }",
            "[DEBUG=True, {name: ID, value: 0x1F}, {name: NONE}]",
        ] {
            let text = format!("{common}\napps: [{{appID: a}}, {{appID: b, env: {env}}}]");
            let found = &parse_apps(&text, dir.path()).unwrap()[1].env;
            let found: Vec<_> = found
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            assert_eq!(found, ["DEBUG=True", "ID=0x1F", "NONE=", "VERSION=3.10"]);
        }
    }

    #[test]
    fn flags_beside_a_run_file_are_forwarded_or_known_to_have_no_effect() {
        let grammar = augment(flags::augment(Command::new("run")));
        let matches = grammar.try_get_matches_from([
            "run",
            "-f",
            ".",
            "--check",
            "--ephemeral",
            "--cluster=a",
            "--app-port=1",
        ]);
        let args = RunFileArgs::from_matches(&matches.unwrap()).unwrap();

        assert_eq!(args.forwarded, ["--cluster=a", "--ephemeral=true"]);
        assert_eq!(args.ignored, ["--app-port"]);
    }

    #[test]
    fn flags_and_fields_that_protect_something_are_never_dropped() {
        for flag in [
            "--enable-mtls",
            "--config=c",
            "--tls-ca=c",
            "--api-tls-cert=c",
            "--registry-accounts",
            "--data-dir=d",
        ] {
            let grammar = augment(flags::augment(Command::new("run")));
            let matches = grammar
                .try_get_matches_from(["run", "-f", ".", flag])
                .unwrap();
            assert!(
                !RunFileArgs::from_matches(&matches)
                    .unwrap()
                    .refused
                    .is_empty(),
                "{flag}"
            );
        }
        for text in [
            "apps: [{appID: a, configFilepath: c}]",
            "commons: {}\napps: [{appID: a}]",
        ] {
            assert!(parse_apps(text, Path::new("/x")).is_err(), "{text}");
        }
        let text = "base: &base {configFilePath: c}\ncommon: {env: &env {A: 1.10}}\n\
                    apps: [{<<: *base, appID: a, env: {<<: *env, B: 2.10}}]";
        let app = parse_apps(text, Path::new("/x")).unwrap().remove(0);
        assert!(
            app.flags.iter().any(|flag| flag == "--config=/x/./c"),
            "{:?}",
            app.flags
        );
        assert_eq!(app.env.values().collect::<Vec<_>>(), ["1.10", "2.10"]);
    }

    #[test]
    fn a_path_may_begin_at_the_home_folder() {
        let home = std::env::var_os("HOME").map(PathBuf::from).unwrap();
        for (path, expected) in [
            ("~/a", home.join("a")),
            ("a/~/b", "/x/a/~/b".into()),
            ("/a", "/a".into()),
        ] {
            assert_eq!(resolve_path(Path::new("/x"), path), expected);
        }
    }

    #[test]
    fn under_the_name_dapr_an_app_gets_free_ports() {
        let dir = tempfile::tempdir().unwrap();
        let mut cart = parse_apps(FILE, dir.path()).unwrap().remove(0);
        cart.use_free_ports();
        let ports: Vec<_> = cart
            .flags
            .iter()
            .filter(|flag| flag.starts_with("--dapr-") || flag.contains("metrics"))
            .collect();
        assert_eq!(
            ports,
            [
                "--dapr-http-port=3510",
                "--dapr-grpc-port=0",
                "--dapr-internal-grpc-port=0",
                "--metrics-port=0"
            ]
        );
    }

    #[test]
    fn a_file_without_apps_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert!(parse_apps("version: 1", dir.path()).is_err());
        assert!(parse_apps("apps: []", dir.path()).is_err());
        assert!(parse_apps("just text", dir.path()).is_err());
    }

    #[test]
    fn oversized_input_is_refused() {
        let input = |size: u64| std::io::repeat(b'#').take(size);
        assert!(read_limited(input(MAX_FILE_BYTES)).is_ok());
        assert!(read_limited(input(MAX_FILE_BYTES + 1)).is_err());
    }
}
