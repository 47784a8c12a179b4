//! Starting an app beside the node, and the names under which the binary can be called.

use std::os::unix::fs::symlink;
use std::process::Command;

use callboard_tests::app::App;
use callboard_tests::binary::callboard;
use callboard_tests::http::request;
use callboard_tests::node::{InvokedAs, Setup, set_home};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// sdk-clients 3.1; dapr.md 8
#[tokio::test]
async fn the_child_gets_the_environment_sdks_read() {
    let setup = Setup::default();
    let file = setup.home().join("environment");
    let script = format!(
        "env > {0}.part; mv {0}.part {0}; echo the child speaks; exec sleep 600",
        file.display()
    );
    let (http, port) = (setup.http_port(), ports::free());
    let node = setup
        .arg(format!("--app-port={port}"))
        .env("DAPR_API_TOKEN", "secret")
        .env("APP_API_TOKEN", "own")
        .env("PASSED_THROUGH", "yes")
        .env("CALLBOARD_REGISTRY_ROOT_PASSWORD", "of the node")
        .command(&["sh", "-c", &script])
        .start()
        .await;
    let environment = eventually(TIMEOUT, "the child has started", async || {
        std::fs::read_to_string(&file).ok()
    })
    .await;
    for expected in [
        format!("DAPR_HTTP_PORT={http}"),
        format!("DAPR_GRPC_PORT={}", node.grpc().port()),
        format!("APP_PORT={port}"),
        "APP_ID=myapp".to_owned(),
        "DAPR_API_TOKEN=secret".to_owned(),
        "APP_API_TOKEN=own".to_owned(),
        "PASSED_THROUGH=yes".to_owned(),
    ] {
        assert!(
            environment.lines().any(|line| line == expected),
            "{expected} is missing:\n{environment}"
        );
    }
    assert!(
        !environment.contains("of the node"),
        "a secret of the node:\n{environment}"
    );
    node.wait_log("the child speaks", TIMEOUT).await;
}

/// sdk-clients 3.1: `run` under the name `dapr` prints both lines that other tools wait for, and
/// ends with its child.
#[tokio::test]
async fn run_as_dapr_prints_the_ready_lines_and_ends_the_child() {
    let directory = tempfile::tempdir().expect("a folder");
    let dapr = directory.path().join("dapr");
    symlink(callboard(), &dapr).expect("link dapr");
    let app = App::hosting(&["cat"]).await;
    let (http, grpc) = (ports::free(), ports::free());
    let mut command = Command::new(&dapr);
    command.args([
        "run",
        "--app-id",
        "myapp",
        "--app-port",
        &app.port().to_string(),
    ]);
    command.args([
        "--dapr-http-port",
        &http.to_string(),
        &format!("--dapr-grpc-port={grpc}"),
    ]);
    command.args([
        &format!("--dapr-internal-grpc-port={}", ports::free()),
        &format!("--metrics-port={}", ports::free()),
    ]);
    command.args(["--", "sh", "-c", "echo child $$; exec sleep 600"]);
    command
        .env("XDG_DATA_HOME", directory.path())
        .env("XDG_RUNTIME_DIR", directory.path())
        .env("HOME", directory.path());
    let mut run = Process::start(&mut command, &directory.path().join("log"));
    for line in [
        "You're up and running!",
        "dapr initialized. Status: Running.",
    ] {
        eventually(TIMEOUT, line, async || {
            run.log().contains(line).then_some(())
        })
        .await;
    }
    let child: i32 = eventually(TIMEOUT, "the child speaks", async || {
        run.log()
            .lines()
            .find_map(|line| line.split("child ").nth(1)?.trim().parse().ok())
    })
    .await;
    let stop = tokio::process::Command::new(&dapr)
        .args(["stop", "--app-id", "myapp"])
        .env("XDG_DATA_HOME", directory.path())
        .env("XDG_RUNTIME_DIR", directory.path())
        .env("HOME", directory.path())
        .output();
    // Both run at the same time: the test must collect the process so that `stop` sees its end.
    let (stop, _) = tokio::join!(stop, run.wait_exit(TIMEOUT));
    let stop = stop.expect("run stop");
    let said = [stop.stdout, stop.stderr].concat();
    assert!(stop.status.success(), "{}", String::from_utf8_lossy(&said));
    eventually(TIMEOUT, "the child has ended", async || {
        // A zombie has ended, even if its parent has not collected it yet.
        let state = std::fs::read_to_string(format!("/proc/{child}/stat")).ok();
        state
            .is_none_or(|stat| {
                stat.rsplit(')')
                    .next()
                    .is_some_and(|rest| rest.trim_start().starts_with('Z'))
            })
            .then_some(())
    })
    .await;
}

/// Multi-app run files: each app has a node of its own, and they call each other.
#[tokio::test]
async fn the_apps_of_a_run_file_start_together_reach_each_other_and_end_together() {
    let directory = tempfile::tempdir().expect("a folder");
    let (shop, till) = (App::plain().await, App::plain().await);
    shop.respond_with("/buy", 200, "sold");
    let entry = |name: &str, app: &App, http: u16| {
        let free = [ports::free(), ports::free(), ports::free()];
        json!({
            "appID": name, "appPort": app.port(), "daprHTTPPort": http,
            "daprGRPCPort": free[0], "daprInternalGRPCPort": free[1], "metricsPort": free[2],
        })
    };
    let http = [ports::free(), ports::free()];
    let apps = json!({"version": 1, "apps": [entry("shop", &shop, http[0]), entry("till", &till, http[1])]});
    let file = directory.path().join("dapr.yaml");
    std::fs::write(&file, apps.to_string()).expect("write a run file");
    let mut command = Command::new(callboard());
    command.args(["run", "-f"]).arg(&file);
    command
        .env("XDG_DATA_HOME", directory.path())
        .env("XDG_RUNTIME_DIR", directory.path())
        .env("HOME", directory.path());
    let mut run = Process::start(&mut command, &directory.path().join("log"));
    eventually(TIMEOUT, "one app calls the other", async || {
        let address = ([127, 0, 0, 1], http[1]).into();
        let response = request(address, "GET", "/v1.0/invoke/shop/method/buy")
            .try_send()
            .await
            .ok()?;
        (response.status == 200 && response.text() == "sold").then_some(())
    })
    .await;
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

/// dapr.md 8: under the name `daprd`, it accepts daprd's flags in daprd's way.
#[tokio::test]
async fn as_daprd_it_serves_the_same_api() {
    let app = App::hosting(&["cat"]).await;
    let setup = Setup::default()
        .invoked_as(InvokedAs::Daprd)
        .app(&app)
        .resource(
            "orders.yaml",
            "apiVersion: dapr.io/v1alpha1\nkind: Subscription\nmetadata: {name: orders}\n\
             spec: {pubsubname: pubsub, topic: orders, route: /orders}",
        )
        .args(&["-log-level", "info"]);
    let node = setup.ready().await;
    node.call("cat", "a", "foo").await.expect(200);

    for line in [
        &format!("API gRPC server is running on port {}", node.grpc().port()),
        "HTTP server is running on port",
        "Internal gRPC server is running",
        &format!("application discovered on port {}", app.port()),
        "app is subscribed to the following topics: [[orders]] through pubsub=pubsub",
        "Actor runtime started",
    ] {
        node.wait_log(line, TIMEOUT).await;
    }
}

/// Gives a program a terminal as its stdin.
const IN_TERMINAL: [&str; 3] = [
    "python3",
    "-c",
    "import os, sys; own, its = os.openpty(); os.set_inheritable(own, True); os.dup2(its, 0); \
     os.execvp(sys.argv[1], sys.argv[1:])",
];

/// A container may give its sidecar a terminal, too, but there is no window that a user could
/// close.
#[tokio::test]
async fn only_run_in_a_terminal_ends_when_the_window_is_closed() {
    for manner in [InvokedAs::Run, InvokedAs::Daprd] {
        let mut node = Setup::default()
            .invoked_as(manner)
            .wrapped_by(&IN_TERMINAL)
            .start()
            .await;
        node.hang_up();
        match manner {
            InvokedAs::Run => assert_eq!(
                node.wait_exit(TIMEOUT).await.code(),
                Some(0),
                "{}",
                node.log()
            ),
            InvokedAs::Daprd => {
                node.wait_log("SIGHUP: the files with resources are read again", TIMEOUT)
                    .await
            }
        }
    }
}

/// SIGHUP only asks a node to read its files, also while the node waits for its data directory.
#[tokio::test]
async fn a_hang_up_does_not_end_a_node_that_starts() {
    let setup = Setup::default().arg("--unsafe-no-sync");
    std::fs::create_dir_all(setup.data()).expect("make a folder");
    let path = setup.data().join("lock");
    // A node waits for the lock of another one that drains.
    std::fs::write(&path, "draining\n").expect("write the lock file");
    let lock = std::fs::File::open(&path).expect("open the lock file");
    lock.lock().expect("lock the folder");
    let mut node = setup.spawn();
    // It says this before it locks its directory.
    node.wait_log("--unsafe-no-sync", TIMEOUT).await;
    node.hang_up();
    drop(lock);
    node.wait_outbound().await;
}

/// When the child ends, `run` ends with the same exit code.
#[tokio::test]
async fn run_ends_when_its_child_does() {
    let mut node = Setup::default()
        .command(&["sh", "-c", "sleep 1; exit 7"])
        .spawn();
    let status = node.wait_exit(TIMEOUT).await;
    assert_eq!(status.code(), Some(7), "{status}");
}

/// The user forgot the `--`: the error contains the command line that works.
#[tokio::test]
async fn an_app_command_without_the_separator_gets_a_usage_hint() {
    let home = tempfile::tempdir().expect("a folder");
    let mut command = Command::new(callboard());
    command.args(["run", "--app-id", "x", "python", "app.py", "--debug"]);
    command
        .env("XDG_DATA_HOME", home.path())
        .env("XDG_RUNTIME_DIR", home.path());
    let mut run = Process::start(&mut command, &home.path().join("log"));
    assert_eq!(
        run.wait_exit(TIMEOUT).await.code(),
        Some(2),
        "{}",
        run.log()
    );
    assert!(
        run.log()
            .contains("run --app-id x -- python app.py --debug\n"),
        "{}",
        run.log()
    );
}

/// The reader of the log has ended, as with `callboard run | head`. The node keeps serving, and
/// ends when it gets the signal.
#[tokio::test]
async fn a_node_whose_output_is_not_read_serves_and_stops_gracefully() {
    let setup = Setup::default();
    let mut command = tokio::process::Command::from(setup.command_line());
    command
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped())
        .kill_on_drop(true);
    let mut node = command.spawn().expect("start the node");
    drop((node.stdout.take(), node.stderr.take()));
    let address = ([127, 0, 0, 1], setup.http_port()).into();
    eventually(TIMEOUT, "the node answers", async || {
        let response = request(address, "GET", "/v1.0/healthz")
            .try_send()
            .await
            .ok()?;
        (response.status == 204).then_some(())
    })
    .await;
    let id = node
        .id()
        .and_then(|id| i32::try_from(id).ok())
        .and_then(Pid::from_raw)
        .expect("it runs");
    kill_process(id, Signal::TERM).expect("signal an own child");
    let status = tokio::time::timeout(TIMEOUT, node.wait())
        .await
        .expect("it ends")
        .expect("wait for it");
    assert_eq!(status.code(), Some(0), "{status}");
}

/// The node logs the loss of its app as a warning, and the app's return without one.
#[tokio::test]
async fn the_loss_of_the_app_is_a_warning() {
    let app = App::hosting(&["cat"]).await;
    let port = app.port();
    let setup = Setup::default()
        .app(&app)
        .args(&["--enable-app-health-check", "--app-health-threshold=1"]);
    let node = setup.args(&["--app-health-probe-interval=1"]).ready().await;
    let said = async |level: &str, words: &str| {
        let what = format!("a line of {level} with {words:?}");
        let found = |log: String| {
            log.lines()
                .any(|line| line.contains(level) && line.contains(words))
        };
        eventually(TIMEOUT, &what, async || found(node.log()).then_some(())).await;
    };
    said("INFO", "the app is healthy").await;
    app.respond_with("/healthz", 500, "");
    said("WARN", "health checks fail").await;
    app.stop().await;
    said("WARN", "the app's port is closed").await;
    let _back = App::listening(json!({"entities": ["cat"]}), port).await;
    eventually(TIMEOUT, "the app is found again", async || {
        (node.log().matches("application discovered").count() == 2).then_some(())
    })
    .await;
    let calm = |log: String| {
        !log.lines()
            .any(|line| line.contains("WARN") && line.contains("discovered"))
    };
    assert!(calm(node.log()), "{}", node.log());
    let mut ended = Setup::default()
        .command(&["sh", "-c", "sleep 1; exit 3"])
        .spawn();
    assert_eq!(ended.wait_exit(TIMEOUT).await.code(), Some(3));
    assert!(
        ended
            .log()
            .lines()
            .any(|line| line.contains("WARN") && line.contains("the app has ended"))
    );
}

/// The node never reaches its app, so the measurement does not begin.
#[tokio::test]
async fn a_bench_that_is_interrupted_during_its_start_leaves_nothing() {
    let home = tempfile::tempdir().expect("a folder");
    let mut command = Command::new(callboard().with_file_name("callboard-bench"));
    command.args(["--self", "--", "--app-channel-address=127.0.0.2"]);
    set_home(&mut command, home.path());
    let mut bench = Process::start(&mut command, &home.path().join("log"));
    let (data, name) = (
        home.path().join("share/callboard"),
        format!("bench-{}-0-alone", bench.id()),
    );
    let directories = || {
        std::fs::read_dir(&data)
            .into_iter()
            .flatten()
            .flatten()
            .map(|directory| directory.path())
    };
    let node: u32 = eventually(TIMEOUT, "the node has locked its data", async || {
        let lock = directories().find_map(|directory| {
            std::fs::read_to_string(directory.join(&name).join("lock")).ok()
        })?;
        lock.strip_prefix("process ")?
            .split(' ')
            .next()?
            .parse()
            .ok()
    })
    .await;
    bench.signal(Signal::INT);
    assert_eq!(
        bench.wait_exit(TIMEOUT).await.code(),
        Some(130),
        "{}",
        bench.log()
    );
    assert_eq!(
        directories().count(),
        0,
        "its data is left in {}",
        data.display()
    );
    assert!(
        !std::fs::exists(format!("/proc/{node}")).expect("look for the node"),
        "{}",
        bench.log()
    );
}

/// dapr.md 8: `--wait` polls until the outbound API answers.
#[tokio::test]
async fn wait_ends_when_the_outbound_api_answers() {
    let node = Setup::default().start().await;
    let link = node.setup().home().join("daprd");
    if !link.exists() {
        symlink(callboard(), &link).expect("link daprd");
    }
    let port = node.http().port().to_string();
    let run = async || {
        let mut command = tokio::process::Command::new(&link);
        command
            .args(["--app-id", "myapp", "--wait", "--dapr-http-port", &port])
            .kill_on_drop(true);
        tokio::time::timeout(TIMEOUT, command.output())
            .await
            .expect("it ends")
            .expect("run")
    };
    let output = run().await;
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
