//! The commands of the packages' tutorials: `dapr run` with an app and only the flags of the
//! tutorial. One app hosts actors and methods, one calls them and saves state, and one uses
//! secrets, configuration, locks and jobs.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use callboard_tests::binary;
use callboard_tests::node::{document, set_home};
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::eventually;
use rustix::process::Signal;
use serde_json::json;

use super::{APP, GUEST, Kit, SPOKEN_WITHIN, STARTED_WITHIN, blocks};

async fn runs(kit: Kit) {
    let home = tempfile::tempdir().expect("a temporary folder");
    symlink(binary::callboard(), home.path().join("dapr")).expect("link dapr");
    fs::create_dir(home.path().join("components")).expect("make a folder");
    fs::write(home.path().join("components/all.yaml"), blocks::COMPONENTS)
        .expect("write the components");
    let dapr = |app_id: &str, flags: &[String], command: &[String]| {
        let mut run = Command::new(home.path().join("dapr"));
        run.args(["run", "--app-id", app_id])
            .args(flags)
            .args(command);
        run.current_dir(home.path())
            .envs(kit.environment())
            .env("HOBBIT", "frodo");
        set_home(&mut run, home.path());
        Process::start(&mut run, &home.path().join(app_id))
    };

    let port = ports::free();
    let mut host = dapr(
        APP,
        &["--app-port".to_owned(), port.to_string(), "--".to_owned()],
        &kit.host(port),
    );
    eventually(STARTED_WITHIN, "the first app is up", async || {
        assert!(host.is_running(), "{}", host.log());
        host.log()
            .contains("You're up and running! Both Dapr and your app logs will appear here.")
            .then_some(())
    })
    .await;

    let client = kit.client(kit, GUEST);
    let words = std::iter::once(client.get_program()).chain(client.get_args());
    let words: Vec<_> = words
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let mut client = dapr(GUEST, &["--".to_owned()], &words);
    let status = client.wait_exit(SPOKEN_WITHIN).await;
    let said = client.log();
    assert!(
        status.success() && said.contains("the client is content"),
        "{said}\n{}",
        host.log()
    );
    assert!(said.contains("Exited App successfully"), "{said}");

    // Other tutorials have no `--` before the app, and more flags.
    let (command, mut flags) = blocks::program_of(kit);
    let scope =
        json!({"storeName": "secrets", "defaultAccess": "deny", "allowedSecrets": ["HOBBIT"]});
    let config = document(
        "Configuration",
        "config",
        json!({"secrets": {"scopes": [scope]}}),
    );
    fs::write(home.path().join("config.yaml"), config).expect("write the configuration");
    let (http, grpc) = (ports::free().to_string(), ports::free().to_string());
    for (flag, value) in [
        ("--components-path", "./components"),
        ("--config", "config.yaml"),
        ("--dapr-http-port", http.as_str()),
        ("--dapr-grpc-port", grpc.as_str()),
        ("--log-level", "debug"),
    ] {
        flags.extend([flag.to_owned(), value.to_owned()]);
    }
    let mut user = dapr("rivendell", &flags, &command);
    let status = user.wait_exit(SPOKEN_WITHIN).await;
    assert!(
        status.success() && user.log().contains("all of them work"),
        "{}",
        user.log()
    );

    host.signal(Signal::INT);
    let status = host.wait_exit(SPOKEN_WITHIN).await;
    assert!(
        status.success() && host.log().contains("Exited Dapr successfully"),
        "{}",
        host.log()
    );
}

#[tokio::test]
#[ignore = "needs Python packages: run by `make sdk-all`"]
async fn python_apps_run_by_the_commands_of_tutorials() {
    runs(Kit::Python).await;
}

#[tokio::test]
#[ignore = "needs Node.js packages: run by `make sdk-all`"]
async fn js_apps_run_by_the_commands_of_tutorials() {
    runs(Kit::Js).await;
}

#[tokio::test]
#[ignore = "needs Go packages: run by `make sdk-all`"]
async fn go_apps_run_by_the_commands_of_tutorials() {
    runs(Kit::Go).await;
}

#[tokio::test]
#[ignore = "needs Java packages: run by `make sdk-all`"]
async fn java_apps_run_by_the_commands_of_tutorials() {
    runs(Kit::Java).await;
}
