//! Flags and environment.

use std::net::TcpListener;
use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::node::{InvokedAs, Setup};
use callboard_tests::wait::{TIMEOUT, stays};
use serde_json::json;

/// daprd/config/http/disabledconfigendpoint.go
#[tokio::test]
async fn the_request_for_the_apps_configuration_can_be_disabled() {
    let app = App::hosting(&["cat"]).await;
    let node = Setup::default()
        .app(&app)
        .arg("--disable-init-endpoints=config")
        .ready()
        .await;
    stays(
        Duration::from_secs(1),
        "requests for the configuration",
        0,
        async || app.count("/dapr/config"),
    )
    .await;
    assert!(
        node.metadata().await["actorRuntime"]["activeActors"]
            .as_array()
            .is_none_or(Vec::is_empty)
    );
    assert!(
        node.log()
            .contains("the app's configuration endpoint is disabled: /dapr/config is not called"),
        "{}",
        node.log()
    );
}

#[tokio::test]
async fn only_the_invalid_part_of_a_configuration_is_ignored() {
    let broken = json!({"tracing": {"otel": 3}, "metrics": {"enabled": [1]}, "features": "all", "logging": true});
    let setup = Setup::default().configuration("broken", broken);
    let node = setup
        .configuration(
            "sound",
            json!({"features": [{"name": "One", "enabled": true}]}),
        )
        .ready()
        .await;
    for part in [
        "spec.tracing",
        "spec.metrics",
        "spec.features",
        "spec.logging",
    ] {
        node.wait_log(part, TIMEOUT).await;
    }
    assert!(
        node.metadata().await["enabledFeatures"]
            .to_string()
            .contains("One")
    );
}

#[tokio::test]
async fn rules_that_cannot_be_read_deny_what_they_guard_and_the_node_starts() {
    let broken =
        json!({"accessControl": 7, "api": {"allowed": "state"}, "secrets": {"scopes": "vault"}});
    let setup = Setup::default().configuration("broken", broken);
    let parts = ["spec.accessControl", "spec.api", "spec.secrets"];
    let mut node = setup.clone().start().await;
    for part in parts {
        node.wait_log(part, TIMEOUT).await;
    }
    node.get("/v1.0/metadata").send().await.expect(404);
    node.terminate();
    node.wait_exit(TIMEOUT).await;
    let mut checked = setup.arg("--check").spawn();
    assert_eq!(checked.wait_exit(TIMEOUT).await.code(), Some(2));
    assert!(
        parts.iter().all(|part| checked.log().contains(*part)),
        "{}",
        checked.log()
    );
}

/// daprd/multipleconfigs/multipleconfigs.go: only the list of the last file is used.
#[tokio::test]
async fn features_of_a_later_configuration_file_replace_those_of_the_one_before() {
    let feature = |name: &str, enabled: bool| format!("  - name: {name}\n    enabled: {enabled}\n");
    let mut setup = Setup::default();
    for (file, features) in [
        (
            "one.yaml",
            feature("One", true) + &feature("Both", false) + &feature("Gone", true),
        ),
        (
            "two.yaml",
            feature("Two", true) + &feature("Both", true) + &feature("Gone", false),
        ),
    ] {
        let path = setup.home().join(file);
        let head = "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata:\n  name: c\nspec:\n  features:\n";
        std::fs::write(&path, format!("{head}{features}")).expect("write a configuration");
        setup = setup.arg(format!("--config={}", path.display()));
    }
    let node = setup.ready().await;
    // The first feature is always on, and the second one is on unless a file switches it off.
    assert_eq!(
        node.metadata().await["enabledFeatures"],
        serde_json::json!(["ActorStateTTL", "HotReload", "Two", "Both"])
    );
}

/// daprd/startup/appchannel/withapp.go
#[tokio::test]
async fn a_found_app_is_named_in_the_log() {
    let app = App::plain().await;
    let node = Setup::default().app(&app).ready().await;
    node.wait_log("application discovered on port", TIMEOUT)
        .await;
    assert!(node.log().contains(&app.port().to_string()));
    assert!(
        !node.log().contains("waiting for the application"),
        "{}",
        node.log()
    );
}

/// daprd/startup/appchannel/noappport.go; dapr.md 8
#[tokio::test]
async fn without_an_app_port_nothing_waits() {
    let node = Setup::default().ready().await;
    assert!(
        !node.log().to_lowercase().contains("waiting for"),
        "{}",
        node.log()
    );
    assert!(
        node.metadata()
            .await
            .get("appConnectionProperties")
            .is_none_or(|found| found.get("port").is_none())
    );
}

/// dapr.md 8: flags without a meaning here are accepted and logged once;
/// daprd/actors/emptyaddress.go: blank addresses.
#[tokio::test]
async fn flags_of_parts_that_do_not_exist_here_are_accepted() {
    let app = App::hosting(&["cat"]).await;
    for address in ["127.0.0.1:1", "", "\"\"", "''", " "] {
        let node = Setup::default()
            .app(&app)
            .arg(format!("--placement-host-address={address}"))
            .arg("--scheduler-host-address=127.0.0.1:2")
            .args(&[
                "--scheduler-job-streams=3",
                "--mode=standalone",
                "--control-plane-trust-domain=localhost",
            ])
            .invoked_as(InvokedAs::Daprd)
            .args(&[
                "-log-level",
                "debug",
                "--enable-mtls=false",
                "--actors-disseminate-timeout=30s",
            ])
            .args(&[
                "--disable-builtin-k8s-secret-store",
                "--sentry-request-jwt-audiences=callers",
            ])
            .args(&[
                "--hot-reload-reconcile-interval=60s",
                "--sentry-address=127.0.0.1:3",
                "--profile-port=7777",
            ])
            .ready()
            .await;
        node.call("cat", "a", "foo").await.expect(200);
    }
}

/// dapr.md 8, 1.3
#[tokio::test]
async fn mistakes_on_the_command_line_end_with_a_message() {
    for (setup, said) in [
        (Setup::new("with.dot"), "app"),
        (Setup::new("").invoked_as(InvokedAs::Daprd), "app"),
        (Setup::new(""), "--app-id: empty"),
        (Setup::default().arg("--cluster="), "--cluster: empty"),
        (
            Setup::default().arg("--max-body-size=lots"),
            "max-body-size",
        ),
        (Setup::default().arg("--no-such-flag=1"), "no-such-flag"),
        (Setup::default().arg("--partitions=0"), "partitions"),
        (Setup::default().arg("--partitions=129"), "partitions"),
        (
            Setup::default().args(&[
                "--enable-app-health-check",
                "--app-health-probe-interval=1",
                "--app-health-probe-timeout=2000",
            ]),
            "health",
        ),
    ] {
        let mut node = setup.spawn();
        let status = node.wait_exit(TIMEOUT).await;
        assert!(!status.success(), "{status}");
        assert!(node.log().contains(said), "{}", node.log());
        assert!(!node.log().contains("panicked"), "{}", node.log());
    }
    let setup = Setup::default();
    let same = ([127, 0, 0, 1], setup.http_port()).into();
    let mut node = setup.app_at(same).spawn();
    assert!(
        !node.wait_exit(TIMEOUT).await.success(),
        "the app's port is a port of the node"
    );
}

/// A port that the user gives and that is in use is an error that names the process that has it.
#[tokio::test]
async fn a_given_port_that_is_taken_is_an_error_that_says_so() {
    for manner in [InvokedAs::Run, InvokedAs::Daprd] {
        let setup = Setup::default().invoked_as(manner);
        let port = setup.http_port();
        let _holder = TcpListener::bind(("0.0.0.0", port)).expect("the port is free");
        let mut node = setup.spawn();
        assert!(!node.wait_exit(TIMEOUT).await.success());
        assert!(node.log().contains(&port.to_string()), "{}", node.log());
        assert!(
            node.log().contains(&std::process::id().to_string()),
            "the holder is not named: {}",
            node.log()
        );
    }
}

/// A data directory that the user gives and that is in use is an error that names the process that
/// has it.
#[tokio::test]
async fn a_data_directory_in_use_is_an_error_that_names_its_holder() {
    let first = Setup::default().start().await;
    let mut second = Setup::new("other")
        .arg(format!("--data-dir={}", first.data().display()))
        .spawn();
    assert!(!second.wait_exit(TIMEOUT).await.success());
    assert!(
        second.log().contains(&first.data().display().to_string()),
        "{}",
        second.log()
    );
    assert!(
        second.log().contains(&first.id().to_string()),
        "the holder is not named: {}",
        second.log()
    );
    first
        .get("/v1.0/healthz/outbound")
        .send()
        .await
        .expect_empty();
}

/// The node stores the cluster's name with its data.
#[tokio::test]
async fn data_of_another_cluster_is_refused() {
    let mut node = Setup::default().arg("--cluster=one").start().await;
    node.terminate();
    node.wait_exit(TIMEOUT).await;
    let mut other = node.setup().clone().arg("--cluster=two").spawn();
    let status = other.wait_exit(TIMEOUT).await;
    assert!(!status.success(), "{status}");
    assert!(
        other.log().contains("one") && other.log().contains("two"),
        "{}",
        other.log()
    );
}

/// The log of a node with `--ephemeral` says what the node does not promise, and the node leaves no
/// files.
#[tokio::test]
async fn an_ephemeral_node_says_so_and_leaves_no_data() {
    let temporary = tempfile::tempdir().expect("a folder");
    let left = || {
        std::fs::read_dir(temporary.path())
            .expect("a folder")
            .count()
    };
    let setup = Setup::default().env("TMPDIR", temporary.path().display().to_string());
    let mut node = setup.arg("--ephemeral").start().await;
    assert_eq!(left(), 1, "its data is there");
    let said = node.log();
    assert!(said.contains("--ephemeral"), "{said}");
    assert!(
        said.contains("acknowledged writes do not survive the end of this process"),
        "{said}"
    );
    node.terminate();
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
    assert_eq!(left(), 0);
}

/// A directory that cannot be used: one log line names it, the failed operation, and the system's
/// reason once.
#[tokio::test]
async fn an_unusable_data_directory_is_reported_in_one_line() {
    let home = tempfile::tempdir().expect("a folder");
    let (file, taken) = (home.path().join("file"), home.path().join("taken"));
    std::fs::write(&file, "").expect("write a file");
    std::fs::create_dir(&taken).expect("make a folder");
    std::fs::write(taken.join("store"), "").expect("write a file");
    for (path, tried) in [
        (file.clone(), "cannot use it, since it is not a folder: "),
        (file.join("below"), "cannot make it, since "),
        ("/proc/nowhere/data".into(), "cannot make it in /proc: "),
        (taken, "the store in "),
    ] {
        let mut node = Setup::default()
            .arg(format!("--data-dir={}", path.display()))
            .spawn();
        assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(1));
        let log = node.log();
        let lines: Vec<_> = log
            .lines()
            .filter(|line| line.starts_with("callboard: "))
            .collect();
        assert_eq!(lines.len(), 1, "{log}");
        assert!(
            lines[0].contains(&path.display().to_string()) && lines[0].contains(tried),
            "{log}"
        );
        assert_eq!(lines[0].matches("os error").count(), 1, "{log}");
    }
}

/// `--check` starts nothing, and reports all errors at once that a start would report one after the
/// other.
#[tokio::test]
async fn a_check_says_ok_or_lists_every_mistake() {
    let node = Setup::default().start().await;
    let check = async |setup: Setup| {
        let mut checked = setup.arg("--check").spawn();
        let status = checked.wait_exit(TIMEOUT).await;
        (status.code(), checked.log())
    };
    // The check runs beside the node that uses the directory and the ports.
    let (code, log) = check(node.setup().clone()).await;
    assert_eq!(code, Some(0), "{log}");
    assert!(log.lines().any(|line| line == "ok"), "{log}");
    node.get("/v1.0/healthz/outbound")
        .send()
        .await
        .expect_empty();
    for manner in [InvokedAs::Run, InvokedAs::Daprd] {
        let setup = Setup::default().invoked_as(manner);
        let none = setup.home().join("none");
        let (code, log) = check(setup.args(&[
            "--no-such-flag=1",
            "--app-port=x",
            &format!("--resources-path={}", none.display()),
            &format!("--config={}", none.join("c.yaml").display()),
        ]))
        .await;
        assert_eq!(code, Some(2), "{log}");
        assert!(log.contains("4 things are wrong:"), "{log}");
        for subject in [
            "--no-such-flag: ",
            "--app-port x: ",
            "none (--resources-path)",
            "c.yaml",
        ] {
            assert!(log.contains(subject), "{subject:?} is not in {log}");
        }
        assert!(!log.lines().any(|line| line == "ok"), "{log}");
    }
    let setup = Setup::default().arg("--check=false");
    setup
        .start()
        .await
        .get("/v1.0/healthz/outbound")
        .send()
        .await
        .expect_empty();
}

/// dapr.md 8: quantities and switches.
#[tokio::test]
async fn metrics_can_be_switched_off_and_api_logging_on() {
    let node = Setup::default()
        .args(&["--enable-metrics=false", "--enable-api-logging"])
        .ready()
        .await;
    assert!(
        tokio::net::TcpStream::connect(node.metrics())
            .await
            .is_err()
    );
    node.get("/v1.0/metadata").send().await.expect(200);
    node.wait_log("/v1.0/metadata", TIMEOUT).await;
}

/// dapr.md 8: JSON logs, with the fields of Dapr's.
#[tokio::test]
async fn logs_are_json_when_asked_for() {
    for (manner, flag) in [
        (InvokedAs::Daprd, "--log-as-json"),
        (InvokedAs::Run, "--log-as-json"),
        (InvokedAs::Run, "--log-format=json"),
    ] {
        let node = Setup::default().invoked_as(manner).arg(flag).ready().await;
        let log = node.log();
        // `callboard run` also tells its user that the node is ready.
        let is_log = |line: &&str| manner == InvokedAs::Daprd || line.starts_with('{');
        let lines: Vec<_> = log.lines().filter(is_log).collect();
        assert!(!lines.is_empty(), "{log}");
        for line in lines {
            let line: serde_json::Value =
                serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
            for field in ["time", "level", "msg", "scope", "app_id", "instance", "ver"] {
                assert!(
                    line[field].as_str().is_some_and(|text| !text.is_empty()),
                    "{field} of {line}"
                );
            }
            assert_eq!(
                (&line["type"], &line["app_id"]),
                (&"log".into(), &node.app_id().into())
            );
        }
    }
}

/// A program that collects the log also reads why a node has not started.
#[tokio::test]
async fn an_error_that_ends_the_start_is_a_json_line_too() {
    for manner in [InvokedAs::Run, InvokedAs::Daprd] {
        for (wrong, subject, code) in [
            ("--app-port=x", "--app-port x: ", 2),
            ("--data-dir=/proc/nowhere/data", "/proc/nowhere/data: ", 1),
        ] {
            let mut node = Setup::default()
                .invoked_as(manner)
                .args(&["--log-as-json", wrong])
                .spawn();
            assert_eq!(
                node.wait_exit(TIMEOUT).await.code(),
                Some(code),
                "{}",
                node.log()
            );
            let log = node.log();
            let line: serde_json::Value =
                serde_json::from_str(log.lines().last().expect("a line")).expect("JSON");
            assert!(
                line["msg"]
                    .as_str()
                    .is_some_and(|text| text.contains(subject)),
                "{log}"
            );
            assert_eq!(
                (&line["level"], &line["app_id"]),
                (&"fatal".into(), &node.app_id().into())
            );
            for field in ["time", "scope", "instance", "type", "ver"] {
                assert!(line[field].is_string(), "{field} of {line}");
            }
        }
    }
}

/// dapr.md 8: `--version` prints the version and starts nothing.
#[tokio::test]
async fn version_and_help_print_and_end() {
    for flag in ["--version", "--help"] {
        let output = std::process::Command::new(callboard_tests::binary::callboard())
            .arg(flag)
            .output()
            .expect("run");
        assert!(output.status.success(), "{flag}");
        assert!(!output.stdout.is_empty(), "{flag}");
    }
}
