//! The command line as users know it from Dapr: its launcher, run files, and the log lines that
//! scripts wait for.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};

use callboard_tests::binary::callboard;
use callboard_tests::node::Setup;
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A user with a home directory, and `dapr` in it.
struct User {
    home: TempDir,
}

impl User {
    fn new() -> Self {
        let home = tempfile::tempdir().expect("a folder");
        symlink(callboard(), home.path().join("dapr")).expect("link dapr");
        Self { home }
    }

    fn dapr(&self, words: &[&str]) -> Command {
        let (home, program) = (self.home.path(), self.home.path().join("dapr"));
        let mut command = Command::new(program);
        command
            .args(words)
            .current_dir(home)
            .env("HOME", home)
            .env("XDG_RUNTIME_DIR", home);
        command
            .env_remove("XDG_DATA_HOME")
            .env_remove("DAPR_HTTP_PORT")
            .env_remove("DAPR_API_TOKEN");
        command
    }

    fn start(&self, words: &[&str]) -> Process {
        Process::start(&mut self.dapr(words), &self.home.path().join("log"))
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.home.path().join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("make a folder");
        fs::write(path, text).expect("write a file");
    }
}

/// Checks that the log contains these words in this order.
fn assert_in_order(log: &str, words: &[&str]) {
    let mut rest = log;
    for word in words {
        let Some((_, after)) = rest.split_once(word) else {
            panic!("{word:?} is not there in its turn:\n{log}")
        };
        rest = after;
    }
}

/// A shell's command line for an app that listens on `port`, `after` another command.
fn listens(port: u16, after: &str) -> String {
    format!(
        "{after}; APP_PORT={port} exec {} echo",
        callboard().with_file_name("callboard-bench").display()
    )
}

/// The quickstarts of Dapr check for these lines.
#[tokio::test]
async fn a_short_program_gets_daprs_start_and_exit_lines_and_no_warning() {
    let user = User::new();
    let mut run = user.start(&[
        "run",
        "--app-id",
        "client",
        "--",
        "sh",
        "-c",
        "echo hello; sleep 1; echo bye",
    ]);
    assert_eq!(
        run.wait_exit(TIMEOUT).await.code(),
        Some(0),
        "{}",
        run.log()
    );
    let log = run.log();
    let up = "You're up and running! Both Dapr and your app logs will appear here.";
    assert_in_order(
        &log,
        &[
            "Starting Dapr with id client. HTTP Port: ",
            "== APP == hello",
            "== APP == bye\n",
            "Exited App",
        ],
    );
    assert_in_order(
        &log,
        &[up, "Exited App successfully", "Exited Dapr successfully"],
    );
    assert!(!log.contains("WARN"), "{log}");
}

#[tokio::test]
async fn a_program_that_cannot_be_started_is_not_up_and_running() {
    let user = User::new();
    let mut run = user.start(&["run", "--app-id", "none", "--", "./no-such-program"]);
    assert_eq!(
        run.wait_exit(TIMEOUT).await.code(),
        Some(127),
        "{}",
        run.log()
    );
    let log = run.log();
    assert!(
        log.contains("no-such-program") && !log.contains("up and running"),
        "{log}"
    );
    let check = user
        .dapr(&["run", "--check", "--", "./no-such-program"])
        .output()
        .expect("run the check");
    assert_eq!(check.status.code(), Some(2), "{}", said(&check));
}

/// Dapr's launcher invents a name at each start.
#[tokio::test]
async fn a_generated_app_id_is_stable_and_differs_between_programs() {
    let user = User::new();
    let mut ids = Vec::new();
    for script in ["true", "exit 0", "true"] {
        let mut run = user.start(&["run", "--", "sh", "-c", script]);
        assert_eq!(
            run.wait_exit(TIMEOUT).await.code(),
            Some(0),
            "{}",
            run.log()
        );
        // The log has all starts.
        let log = run.log();
        let (_, last) = log
            .rsplit_once("Starting Dapr with id ")
            .expect("the log names the app");
        ids.push(last.split('.').next().unwrap_or_default().to_owned());
    }
    assert!(ids[0] == ids[2] && ids[0] != ids[1], "{ids:?}");
}

/// The user once ran `dapr init` here: the node reads the files of that command, and none of them
/// causes an error.
#[tokio::test]
async fn the_files_of_dapr_init_are_read_from_the_home() {
    let user = User::new();
    let component = |name: &str, kind: &str| {
        format!(
            "kind: Component\nmetadata: {{name: {name}}}\nspec:\n  type: {kind}\n  metadata: [{{name: redisHost, value: x}}]\n"
        )
    };
    user.write(
        ".dapr/components/statestore.yaml",
        &component("statestore", "state.redis"),
    );
    user.write(
        ".dapr/components/pubsub.yaml",
        &component("pubsub", "pubsub.redis"),
    );
    user.write(".dapr/config.yaml", "kind: [");
    let mut run = user.start(&["run", "--app-id", "old", "--", "sh", "-c", "sleep 1"]);
    assert_eq!(
        run.wait_exit(TIMEOUT).await.code(),
        Some(0),
        "{}",
        run.log()
    );
    let log = run.log();
    assert_eq!(
        log.matches("state store statestore (state.redis) is the built-in one")
            .count(),
        1,
        "{log}"
    );
    assert_eq!(
        log.matches("~/.dapr/config.yaml is not used").count(),
        1,
        "{log}"
    );
    assert_eq!(
        log.matches("pub/sub pubsub (pubsub.redis) is the built-in broker")
            .count(),
        1,
        "{log}"
    );
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[&*output.stdout, &*output.stderr].concat()).into_owned()
}

/// The second app starts when the first one listens. Each log line names its app, and the logs are
/// kept.
#[tokio::test]
async fn the_apps_of_a_run_file_start_one_after_the_other() {
    let user = User::new();
    let port = ports::free();
    let first = listens(port, "echo first begins; sleep 1; echo first listens");
    let file = format!(
        "\u{feff}version: 1\nname: stage\napps:\n- appID: first\n  appDirPath: one\n  appPort: {port}\n  command: [sh, -c, {first:?}]\n\
         - appID: second\n  appDirPath: two\n  env: [{{name: WHO, value: second}}]\n  \
         command: [sh, -c, 'echo \"$WHO begins\"; exec sleep 600']\n"
    );
    user.write("dapr.yaml", &file);
    user.write("one/x", "");
    user.write("two/x", "");
    let mut run = user.start(&["run", "-f", "."]);
    eventually(TIMEOUT, "both have started", async || {
        let log = run.log();
        (log.matches("Writing log files to directory").count() == 2
            && log.contains("== APP - second =="))
        .then_some(())
    })
    .await;
    let log = run.log();
    assert_in_order(
        &log,
        &[
            "Validating config and starting app \"first\"",
            "== APP - first == first listens",
            "Started Dapr with app id \"first\". HTTP Port: ",
            "Validating config and starting app \"second\"",
            "Started Dapr with app id \"second\". HTTP Port: ",
        ],
    );
    assert!(log.contains("== APP - second == second begins\n"), "{log}");
    assert!(
        !log.lines()
            .any(|line| line.starts_with("== APP") && line.contains("INFO")),
        "{log}"
    );
    let logs = user
        .dapr(&["logs", "-a", "second"])
        .output()
        .expect("run logs");
    assert_eq!(said(&logs), "second begins\n");
    is_listed_as_by_dapr(&user, run.id());
    let kept = |kind: &str| {
        let files = fs::read_dir(user.home.path().join("one/.dapr/logs"))
            .expect("the logs")
            .flatten();
        let found = files
            .map(|file| file.path())
            .find(|path: &std::path::PathBuf| name(path).contains(kind));
        fs::read_to_string(found.expect("a log file")).expect("read a log file")
    };
    assert!(kept("_app_").contains("first begins") && kept("_daprd_").contains("INFO"));
    run.signal(Signal::TERM);
    assert_eq!(
        run.wait_exit(TIMEOUT).await.code(),
        Some(0),
        "{}",
        run.log()
    );
    assert_eq!(
        run.log().matches("Exited App successfully").count(),
        2,
        "{}",
        run.log()
    );
}

/// The columns and fields of `dapr list` 1.16, for the second app of the run file.
fn is_listed_as_by_dapr(user: &User, launcher: u32) {
    let list = |words: &[&str]| said(&user.dapr(words).output().expect("run list"));
    let table = list(&["list"]);
    let titles = table
        .lines()
        .next()
        .unwrap_or_default()
        .split("  ")
        .map(str::trim)
        .filter(|title| !title.is_empty());
    let known = "APP ID,HTTP PORT,GRPC PORT,APP PORT,COMMAND,AGE,CREATED,DAPRD PID,CLI PID,APP \
                 PID,RUN TEMPLATE PATH,APP LOG PATH,DAPRD LOG PATH";
    assert_eq!(titles.collect::<Vec<_>>().join(","), known, "{table}");
    let nodes: Vec<Value> = serde_json::from_str(&list(&["list", "-o", "json"])).expect("JSON");
    let second = nodes
        .iter()
        .find(|node| node["appId"] == "second")
        .expect("it is listed");
    for number in [
        "httpPort",
        "grpcPort",
        "appPort",
        "daprdPid",
        "maxRequestBodySize",
        "httpReadBufferSize",
    ] {
        assert!(second[number].is_u64(), "{number}: {second}");
    }
    assert_eq!(
        (&second["metricsEnabled"], &second["cliPid"]),
        (&json!(true), &json!(launcher))
    );
    let app =
        fs::read_to_string(format!("/proc/{}/cmdline", second["appPid"])).expect("the app runs");
    assert!(app.contains("sleep") && !app.contains("callboard"), "{app}");
    for (field, part) in [
        ("command", "sleep 600"),
        ("age", "s"),
        ("created", ":"),
        ("runTemplatePath", "/dapr.yaml"),
        ("runTemplateName", "stage"),
        ("appLogPath", "/second_app_"),
        ("daprdLogPath", "/second_daprd_"),
    ] {
        assert!(
            second[field]
                .as_str()
                .is_some_and(|text| text.contains(part)),
            "{field}: {second}"
        );
    }
    assert!(list(&["list", "-o", "yaml"]).contains("appId: second\n"));
}

fn name(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .expect("a name")
}

/// The app listens on another port than `--app-port` says. The log names the right port.
#[tokio::test]
async fn a_wrong_app_port_is_reported_with_the_right_one() {
    let (wrong, right) = (ports::free(), ports::free());
    let setup = Setup::default().arg(format!("--app-port={wrong}"));
    let node = setup
        .command(&["sh", "-c", &listens(right, "true")])
        .start()
        .await;
    node.wait_log(&format!("give --app-port {right}"), TIMEOUT)
        .await;
    assert!(!node.log().contains("up and running"), "{}", node.log());
    let logs = Command::new(callboard())
        .args(["logs", "--app-id", "myapp"])
        .env("XDG_RUNTIME_DIR", node.setup().home())
        .output()
        .expect("run logs");
    let where_to = node.setup().home().join("log");
    assert!(
        !logs.status.success() && said(&logs).contains(&where_to.display().to_string()),
        "{}",
        said(&logs)
    );
}

/// The node reports the settings of a store that it ignores once, and not again when another file
/// appears.
#[tokio::test]
async fn the_settings_of_a_state_store_are_logged_once() {
    let store = "kind: Component\nmetadata: {name: orders}\nspec: {type: state.redis, metadata: [{name: redisHost, value: x}]}\n";
    let node = Setup::default().resource("store.yaml", store).ready().await;
    node.write_resource(
        "other.yaml",
        "kind: HTTPEndpoint\nmetadata: {name: other}\nspec: {baseUrl: http://x}\n",
    );
    node.wait_log("a resource was added", TIMEOUT).await;
    assert_eq!(node.log().matches("redisHost").count(), 1, "{}", node.log());
}
