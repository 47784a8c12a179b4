//! Test runs and second projects beside the apps of a user.

use std::path::Path;
use std::process::Command;

use callboard_tests::binary::callboard;
use callboard_tests::node::{Setup, set_home};
use callboard_tests::wait::TIMEOUT;

use crate::service::{CAT, Service, wait_until_reachable};

/// Adds one to the counter of an actor, and returns the result.
async fn count(service: &Service) -> u64 {
    service
        .node
        .call(CAT, "tom", "add")
        .await
        .expect(200)
        .json()
        .as_u64()
        .expect("a number")
}

async fn start_ephemeral(home: &Path, name: &str, flags: &[&str]) -> Service {
    Service::start_with(home, name, |setup| setup.arg("--ephemeral").args(flags)).await
}

/// Starts a node with the app port of `holder`, and expects it to exit with this message.
async fn expect_refusal_of_port(home: &Path, holder: &Service, flags: &[&str], message: &str) {
    let mut node = Setup::new("second")
        .app(&holder.app)
        .user_home(home)
        .args(flags)
        .spawn();
    assert!(!node.wait_exit(TIMEOUT).await.success());
    assert!(node.log().contains(message), "{}", node.log());
}

/// Returns what a command prints. With `parent`, the app of that service runs it.
fn run_command(home: &Path, parent: Option<&Service>, args: &[&str]) -> String {
    let mut command = Command::new(callboard());
    set_home(&mut command, home);
    command.envs(parent.map(|service| ("DAPR_HTTP_PORT", service.node.http().port().to_string())));

    let output = command.args(args).output().expect("run the command");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ephemeral_node_reaches_real_data_only_if_it_names_the_cluster() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    let shop = Service::start(home, "shop").await;
    assert_eq!([count(&shop).await, count(&shop).await], [1, 2]);

    for flags in [&["--ephemeral"][..], &["--ephemeral", "--cluster=tests"]] {
        expect_refusal_of_port(home, &shop, flags, "belongs to the running app shop").await;
    }

    let test = start_ephemeral(home, "shop", &[]).await;
    assert_eq!([count(&test).await, count(&shop).await], [1, 3]);
    expect_refusal_of_port(
        home,
        &test,
        &[],
        "belongs to an ephemeral run of the app shop",
    )
    .await;

    // A command does not guess which shop is meant, unless the test itself runs it.
    for args in [
        &["status"][..],
        &["invoke", "--app-id=shop", "--method=hello"],
    ] {
        let output = run_command(home, None, args);
        assert!(
            output.contains(&format!("--address {}  (ephemeral node", test.node.http())),
            "{output}"
        );
    }
    let output = run_command(home, Some(&test), &["status", "--app-id=shop"]);
    assert!(output.contains("Data: temporary"), "{output}");

    let named = start_ephemeral(home, "tool", &["--cluster=default"]).await;
    assert_eq!(count(&named).await, 4);

    // The next one joins the test, although an ephemeral node of the real cluster runs, and a
    // variable names that cluster.
    let till = Service::start_with(home, "till", |setup| {
        setup.arg("--ephemeral").env("CALLBOARD_CLUSTER", "default")
    })
    .await;
    wait_until_reachable(test.node.http(), "till").await;
    assert_eq!(count(&till).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_that_starts_during_an_ephemeral_run_keeps_its_data() {
    for flags in [&[][..], &["--node-name=shop", "--cluster=default"]] {
        let home = tempfile::tempdir().expect("a directory");
        let test = start_ephemeral(home.path(), "shop", &[]).await;
        assert_eq!(count(&test).await, 1);

        let shop = Service::start_with(home.path(), "shop", |setup| setup.args(flags)).await;
        assert_eq!(count(&shop).await, 1, "{flags:?}");

        drop(test);
        assert_eq!(count(&shop).await, 2, "{flags:?}");
    }
}

#[tokio::test]
async fn the_app_of_an_ephemeral_run_inherits_no_endpoint_of_another_node() {
    let home = tempfile::tempdir().expect("a directory");
    let mut node = Setup::new("shop")
        .user_home(home.path())
        .env("DAPR_HTTP_ENDPOINT", "http://127.0.0.1:3500")
        .env("DAPR_GRPC_ENDPOINT", "127.0.0.1:50001")
        .arg("--ephemeral")
        .command(&[
            "sh",
            "-c",
            "echo endpoints=[$DAPR_HTTP_ENDPOINT$DAPR_GRPC_ENDPOINT]",
        ])
        .spawn();

    assert!(node.wait_exit(TIMEOUT).await.success(), "{}", node.log());
    assert!(node.log().contains("endpoints=[]"), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_type_belongs_to_the_first_project_until_it_is_shared() {
    let home = tempfile::tempdir().expect("a directory");
    let owns_types = |setup: Setup| setup.without_arg("--name-owners=false");
    let mut pharmacy = Service::start_with(home.path(), "pharmacy", owns_types).await;
    assert_eq!(count(&pharmacy).await, 1);
    pharmacy.stop().await;

    let bookshop = Service::start_with(home.path(), "bookshop", owns_types).await;
    let node = &bookshop.node;
    node.wait_log("because it belongs to pharmacy", TIMEOUT)
        .await;
    assert_ne!(node.get_state(CAT, "tom", "count").await.status, 200);
    node.call("bookshop", "own", "hello").await.expect(200);
    assert_eq!(bookshop.app.count(&format!("/actors/{CAT}")), 0);

    let share = ["names", "share", "actor-type", CAT, "--with", "bookshop"];
    assert!(node.run_command(&share).status.success());
    assert_eq!(count(&bookshop).await, 2);
}
