//! `callboard test` starts the apps, runs the tests, and leaves nothing behind.

use std::net::{TcpListener, TcpStream};
use std::path::Path;

use callboard_tests::app::App;
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, eventually};
use rustix::process::Signal;
use serde_json::json;

use super::{RunningTests, UserProject, assert_contains, wait_for_output};

/// An app that serves the files of its directory.
const FILE_SERVER: &str = "exec python3 -m http.server --bind 127.0.0.1 $APP_PORT";

fn write_two_apps(project: &UserProject, port: u16) {
    let app = |id: &str| {
        let command = ["sh", "-c", FILE_SERVER];
        json!({ "appID": id, "appPort": port, "daprHTTPPort": port, "command": command })
    };
    let file = json!({
        "common": { "env": { "CALLBOARD_DATA_DIR": "real-data", "APP_PORT": port } },
        "apps": [app("shop"), app("stock")],
    });
    project.write("dapr.yaml", &file.to_string());
    project.write("count", "7");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flag_names_its_file_from_the_working_directory_also_if_the_app_has_another() {
    let project = UserProject::new();
    let command = ["sh", "-c", FILE_SERVER];
    let app = json!({ "appID": "shop", "appDirPath": "shop", "appPort": 8080, "command": command });
    project.write("dapr.yaml", &json!({ "apps": [app] }).to_string());
    project.write("shop/count", "7");
    project.write("ingress.yaml", "routes: { /shop: app:shop }");

    let tests = project
        .start_tests(&["--ingress-environment=ingress.yaml"])
        .await;
    let count = request(
        tests.address("CALLBOARD_INGRESS_PORT"),
        "GET",
        "/shop/count",
    );
    assert_eq!(count.send().await.expect(200).text(), "7");
    tests.terminate().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_runs_of_one_project_share_neither_ports_nor_data_nor_clocks() {
    let project = UserProject::new();
    let taken = TcpListener::bind(ports::free_address()).expect("a port");
    write_two_apps(&project, taken.local_addr().expect("an address").port());
    let flags = ["--ingress-route=/stock=app:stock"];
    let (first, second) = tokio::join!(project.start_tests(&flags), project.start_tests(&flags));

    for (tests, key) in [(&first, "first"), (&second, "second")] {
        assert_eq!(tests.variables["APP_ID"], "shop");
        let count = request(
            tests.address("CALLBOARD_INGRESS_PORT"),
            "GET",
            "/stock/count",
        );
        assert_eq!(count.send().await.expect(200).text(), "7");

        let item = json!([{ "key": key, "value": 1, "metadata": { "ttlInSeconds": "3600" } }]);
        let save = tests.request("POST", "/v1.0/state/statestore").json(&item);
        save.send().await.expect(204);
    }
    let status = async |tests: &RunningTests, key: &str| {
        let path = format!("/v1.0/state/statestore/{key}");
        tests.request("GET", &path).send().await.status
    };
    assert_eq!(status(&first, "second").await, 204);

    let advance = first.request("POST", "/cluster/v1/clock/advance?by=1h");
    advance.send().await.expect(200);
    assert_eq!(status(&first, "first").await, 204);
    assert_eq!(status(&second, "second").await, 200);

    // A command sees the nodes of its own test, and no others.
    let mut list = project.command(&["list"]);
    assert!(!project.finish(&mut list, 0).await.contains("stock"));
    list.env("CALLBOARD_TEST_DIR", &first.variables["CALLBOARD_TEST_DIR"]);
    let listed = project.finish(&mut list, 0).await;
    assert_eq!(listed.matches("http.server").count(), 2, "{listed}");

    let variables = first.variables.clone();
    let app = first.address("APP_PORT");
    tokio::join!(first.terminate(), second.terminate());
    assert!(TcpStream::connect(app).is_err(), "the app still runs");
    assert!(!Path::new(&variables["CALLBOARD_TEST_DIR"]).exists());
    assert!(!project.path().join("real-data").exists());
    assert!(!project.path().join(".dapr").exists());
}

#[tokio::test]
async fn the_clock_waits_for_a_subscriber_of_another_app_that_has_just_started() {
    let project = UserProject::new();
    write_two_apps(&project, 8080);
    let subscription = json!({
        "kind": "Subscription",
        "metadata": { "name": "orders" },
        "spec": { "pubsubname": "pubsub", "topic": "orders", "route": "/orders" },
        "scopes": ["stock"],
    });
    std::fs::create_dir(project.path().join("resources")).expect("make a folder");
    project.write("resources/orders.yaml", &subscription.to_string());
    let tests = project.start_tests(&["--resources-path=resources"]).await;

    // The file server fails each POST, so the event stays open.
    let publication = tests
        .request("POST", "/v1.0/publish/pubsub/orders")
        .json(&json!({}));
    publication.send().await.expect(204);
    let advance = tests.request("POST", "/cluster/v1/clock/advance?by=0s&wait=1");

    assert_contains(
        &advance.send().await.expect(200).text(),
        "events of topic orders",
    );
    tests.terminate().await;
}

#[tokio::test]
async fn the_exit_code_is_that_of_the_tests() {
    let project = UserProject::new();
    project.run(&["test", "--", "true"], 0).await;
    project.run(&["test", "--", "sh", "-c", "exit 7"], 7).await;

    let output = project.run(&["test", "--", "no-such-program"], 1).await;
    assert_contains(&output, "cannot start no-such-program");
}

#[tokio::test]
async fn the_tests_do_not_run_without_their_app() {
    let project = UserProject::new();
    let test = async |flags: &[&str]| {
        let args = [&["test"], flags, &["--", "touch", "ran"]].concat();
        project.run(&args, 1).await
    };

    let output = test(&["--app=echo broken; exit 3"]).await;
    assert_contains(&output, "== APP - app == broken");
    assert_contains(&output, "exit code 3 before it was ready");

    let output = test(&["--app=exec sleep 600", "--start-timeout=1s"]).await;
    assert_contains(&output, "It must listen on the port in APP_PORT");

    assert_contains(
        &test(&["--join=localhost"]).await,
        "--join: not for a test cluster",
    );
    assert!(!project.path().join("ran").exists());
}

#[tokio::test]
async fn tests_that_pass_fail_if_their_app_has_crashed() {
    let project = UserProject::new();
    let app = "--app=echo $PPID > supervisor; until [ -e crash ]; do sleep 0.01; done; exit 3";
    // The node has noticed the crash when it has reaped the supervisor. It then still drains.
    let tests = "until [ -s supervisor ]; do sleep 0.01; done; touch crash; \
                 while [ -e /proc/$(cat supervisor) ]; do sleep 0.01; done";

    let args = ["test", app, "--app-port=0", "--", "sh", "-c", tests];
    assert_contains(&project.run(&args, 1).await, "exit code 3 during the tests");
}

#[tokio::test]
async fn neither_the_variables_of_an_app_nor_its_port_lead_a_test_to_a_real_node() {
    let (project, app) = (UserProject::new(), App::plain().await);
    let real = Setup::new("shop")
        .splitting()
        .user_home(project.path())
        .app(&app)
        .ready()
        .await;
    let port = format!("--app-port={}", app.port());

    let output = project.run(&["test", &port, "--", "true"], 1).await;
    assert_contains(&output, "which has real data");
    let output = project
        .run(&["test", &port, "--app=true", "--", "true"], 1)
        .await;
    assert_contains(&output, "is in use");

    let env = json!({ "DAPR_HTTP_PORT": real.http().port(), "DAPR_GRPC_ENDPOINT": real.grpc() });
    let command = [
        "sh",
        "-c",
        "echo node=$DAPR_HTTP_PORT,$DAPR_GRPC_ENDPOINT.; exec sleep 600",
    ];
    let file = json!({ "apps": [{ "appID": "shop", "env": env, "command": command }] });
    project.write("dapr.yaml", &file.to_string());
    let mut tests = project.start_tests(&[]).await;
    let expected = format!("node={},.", tests.variables["DAPR_HTTP_PORT"]);
    wait_for_output(&mut tests.process, &expected).await;
    tests.terminate().await;
}

#[tokio::test]
async fn tests_in_a_subfolder_get_the_tokens_of_the_run_file() {
    let project = UserProject::new();
    project.write(
        "dapr.yaml",
        "apps: [{appID: shop, env: {DAPR_API_TOKEN: secret}}]",
    );
    let folder = project.path().join("tests");
    std::fs::create_dir(&folder).expect("make a folder");
    let tests = project.start_tests_in(&folder, &[]).await;

    assert_eq!(tests.variables["DAPR_API_TOKEN"], "secret");
    let bearer = format!("Bearer {}", tests.variables["CALLBOARD_OPERATOR_TOKEN"]);
    let advance = tests.request("POST", "/cluster/v1/clock/advance?by=1h");
    advance
        .header("authorization", &bearer)
        .send()
        .await
        .expect(200);
    tests.terminate().await;
}

#[tokio::test]
async fn the_cluster_ends_with_a_command_that_is_killed() {
    let project = UserProject::new();
    let tests = project.start_tests(&["--app", FILE_SERVER]).await;

    tests.process.signal(Signal::KILL);

    for port in ["APP_PORT", "DAPR_HTTP_PORT"] {
        eventually(TIMEOUT, "the port is closed", async || {
            TcpStream::connect(tests.address(port)).err()
        })
        .await;
    }
}
