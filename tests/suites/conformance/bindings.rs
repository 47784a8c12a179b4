//! Bindings over HTTP and gRPC: cron, web servers and files. Mail goes to a real server in
//! `suites/sdk/mail.rs`.

use std::time::Duration;

use callboard_tests::app::{App, Reply};
use callboard_tests::grpc::runtime::{
    BindingEventRequest, BindingEventResponse, InvokeBindingRequest, ListInputBindingsResponse,
    ListJobsRequest,
};
use callboard_tests::grpc::{client, message, metadata_value, ok_reply, reason};
use callboard_tests::http::TestResponse;
use callboard_tests::node::{Node, Setup, binding, document};
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use serde_json::{Value, json};
use tonic::Code;

const FAILED: &str = "ERR_INVOKE_OUTPUT_BINDING";
const LIST: &str = "/dapr.proto.runtime.v1.AppCallback/ListInputBindings";
const ON_EVENT: &str = "/dapr.proto.runtime.v1.AppCallback/OnBindingEvent";
const OFTEN: (&str, &str) = ("schedule", "@every 100ms");
/// Several ticks of that schedule.
const A_WHILE: Duration = Duration::from_millis(400);

async fn call(node: &Node, name: &str, body: Value) -> TestResponse {
    node.post(&format!("/v1.0/bindings/{name}"))
        .json(&body)
        .send()
        .await
}

/// A Resiliency with two retries for one binding.
fn retries(name: &str, direction: &str) -> String {
    let policies =
        json!({"retries": {"twice": {"policy": "constant", "duration": "1ms", "maxRetries": 2}}});
    let targets = json!({"components": {name: {direction: {"retry": "twice"}}}});
    document(
        "Resiliency",
        "retries",
        json!({"policies": policies, "targets": targets}),
    )
}

/// The jobs as an operator sees them, without the dropped firings behind them.
fn listed_jobs(node: &Node) -> String {
    let listed = node.run_command(&["jobs"]);
    assert!(
        listed.status.success(),
        "{}",
        String::from_utf8_lossy(&listed.stderr)
    );
    String::from_utf8_lossy(&listed.stdout)
        .split("The latest dropped")
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// pubsub.md 35
#[tokio::test]
async fn a_cron_binding_calls_the_app_with_its_token_while_it_is_healthy() {
    let app = App::plain().await;
    app.respond_with("/tick", 200, "");
    let checked = [
        "--enable-app-health-check",
        "--app-health-probe-interval=1",
        "--app-health-threshold=1",
    ];
    let tick = binding("tick", "cron", &[OFTEN, ("direction", "input")]);
    let setup = Setup::default()
        .app(&app)
        .args(&checked)
        .env("APP_API_TOKEN", "of-the-app");
    let node = setup.resource("tick.yaml", &tick).ready().await;
    let first = app.wait_for(2, "/tick", TIMEOUT).await.remove(0);
    assert_eq!((first.method.as_str(), first.text().as_str()), ("POST", ""));
    assert_eq!(
        (first.header("dapr-api-token"), first.header("timezone")),
        (Some("of-the-app"), Some("UTC"))
    );
    assert!(
        first
            .header("readtimeutc")
            .is_some_and(|time| time.ends_with(" +0000 UTC"))
    );
    assert!(
        node.metric(r#"dapr_component_input_binding_count{component="tick",success="true"}"#)
            .await
            > 0
    );
    let jobs = client(&node)
        .await
        .list_jobs(ListJobsRequest {})
        .await
        .expect("a list")
        .into_inner()
        .jobs;
    assert!(
        jobs.is_empty(),
        "the app does not see the job of its binding: {jobs:?}"
    );
    node.delete("/v1.0/jobs/dapr.internal.cron.tick")
        .send()
        .await
        .expect_error(400, "ERR_BAD_REQUEST", "reserved");
    let target = node
        .post("/cluster/v1/restore/target")
        .send()
        .await
        .expect(200)
        .json();
    assert!(
        target["data"].is_null(),
        "a cluster with only this job can take a backup: {target}"
    );

    app.respond_with("/healthz", 503, "");
    node.wait_log("health checks fail", TIMEOUT).await;
    // A tick may have been on its way.
    let most = app.count("/tick") + 1;
    stays(
        A_WHILE,
        "an unhealthy app gets no ticks",
        true,
        async || app.count("/tick") <= most,
    )
    .await;
    app.respond_with("/healthz", 200, "");
    app.wait_for(most + 1, "/tick", TIMEOUT).await;
    assert_eq!(app.count_with_method("OPTIONS", "/tick"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_app_chooses_its_cron_bindings_and_their_files_may_change() {
    let app = App::plain().await;
    app.on("/beat", async |call| {
        Reply::status(if call.method == "OPTIONS" { 405 } else { 500 })
    });
    let node = Setup::default()
        .app(&app)
        .resource(
            "wanted.yaml",
            &binding("wanted", "cron", &[OFTEN, ("route", "/beat")]),
        )
        .resource("unwanted.yaml", &binding("unwanted", "cron", &[OFTEN]))
        .resource("retries.yaml", &retries("wanted", "inbound"))
        .ready()
        .await;
    let calls = app.wait_for(5, "/beat", TIMEOUT).await;
    let ticks: Vec<_> = calls[1..5]
        .iter()
        .map(|call| call.header("callboard-job-occurrence"))
        .collect();
    assert_eq!(calls[0].method, "OPTIONS");
    assert!(
        ticks[0] == ticks[2] && ticks[2] != ticks[3],
        "a tick has the three attempts of its policy: {ticks:?}"
    );
    assert_eq!(
        (
            app.count_with_method("OPTIONS", "/unwanted"),
            app.count_with_method("POST", "/unwanted")
        ),
        (1, 0)
    );
    assert!(listed_jobs(&node).contains("dapr.internal.cron.wanted"));

    app.respond_with("/added", 200, "");
    node.write_resource("wanted.yaml", &binding("added", "cron", &[OFTEN]));
    app.wait_for(2, "/added", TIMEOUT).await;
    eventually(
        TIMEOUT,
        "the job of the removed binding is deleted",
        async || (!listed_jobs(&node).contains("dapr.internal.cron.wanted")).then_some(()),
    )
    .await;
}

#[tokio::test]
async fn a_grpc_app_lists_its_bindings_and_may_answer_with_data_for_others() {
    let (app, server) = (App::plain().await, App::plain().await);
    app.on(LIST, async |_| {
        ok_reply(&ListInputBindingsResponse {
            bindings: vec!["tick".to_owned()],
        })
    });
    app.on(ON_EVENT, async |_| {
        ok_reply(&BindingEventResponse {
            to: vec!["web".to_owned()],
            data: "beat".into(),
        })
    });
    server.respond_with("/", 200, "");
    let _node = Setup::default()
        .app(&app)
        .arg("--app-protocol=grpc")
        .resource("tick.yaml", &binding("tick", "cron", &[OFTEN]))
        .resource("other.yaml", &binding("other", "cron", &[OFTEN]))
        .resource(
            "web.yaml",
            &binding(
                "web",
                "http",
                &[("url", &format!("http://{}/in", server.address))],
            ),
        )
        .ready()
        .await;
    let passed_on = server.wait_for(3, "/in", TIMEOUT).await.remove(0);
    assert_eq!(
        (passed_on.method.as_str(), passed_on.text().as_str()),
        ("POST", "beat")
    );
    for call in app.calls_to(ON_EVENT) {
        let event: BindingEventRequest = message(call.body);
        assert_eq!(
            (event.name.as_str(), event.metadata["timeZone"].as_str()),
            ("tick", "UTC")
        );
    }
}

/// pubsub.md 36
#[tokio::test]
async fn an_http_binding_passes_on_the_answer_and_the_status_of_its_server() {
    let (server, elsewhere) = (App::plain().await, App::plain().await);
    server.on("/v1/orders", async |call| {
        Reply::status(201).header("x-order", "7").body(call.body)
    });
    server.respond_with("/v1/large", 200, &"a".repeat(2_000));
    elsewhere.respond_with("/", 200, "moved");
    let location = format!("http://{}/new", elsewhere.address);
    server.on("/v1/old", move |_| {
        std::future::ready(Reply::status(307).header("location", &location))
    });
    let url = format!("http://{}/v1", server.address);
    let token = [("securityTokenHeader", "X-Key"), ("securityToken", "hush")];
    let web = binding(
        "web",
        "http",
        &[
            ("url", &url),
            ("maxResponseBodySize", "1k"),
            token[0],
            token[1],
        ],
    );
    let setup = Setup::default()
        .resource("web.yaml", &web)
        .resource("retries.yaml", &retries("web", "outbound"));
    let node = setup.ready().await;
    let get = async |path: &str| {
        call(
            &node,
            "web",
            json!({"operation": "get", "metadata": {"path": path}}),
        )
        .await
    };

    let order = json!({"operation": "create", "data": {"tea": 2}, "metadata": {"path": "/orders", "X-Shop": "a"}});
    let made = call(&node, "web", order).await.expect(200);
    assert_eq!(made.json(), json!({"tea": 2}));
    assert_eq!(
        (
            made.header("metadata.statuscode"),
            made.header("metadata.x-order")
        ),
        (Some("201"), Some("7"))
    );
    let seen = server.calls_to("/v1/orders").remove(0);
    assert_eq!(
        (
            seen.method.as_str(),
            seen.header("x-shop"),
            seen.header("x-key")
        ),
        ("POST", Some("a"), Some("hush"))
    );

    let missing = get("none")
        .await
        .expect_error(500, FAILED, "received status code 404");
    assert_eq!(
        (
            missing.header("metadata.statuscode"),
            server.count("/v1/none")
        ),
        (Some("404"), 3)
    );
    let lenient =
        json!({"operation": "get", "metadata": {"path": "none", "errorIfNot2XX": "false"}});
    assert_eq!(
        call(&node, "web", lenient)
            .await
            .expect(200)
            .header("metadata.statuscode"),
        Some("404")
    );
    get("large")
        .await
        .expect_error(500, FAILED, "maxResponseBodySize");
    assert_eq!(get("old").await.expect(200).text(), "moved");
    assert_eq!(
        elsewhere.calls_to("/new")[0].header("x-key"),
        None,
        "the token stays with its host"
    );

    let over_grpc = |path: &str| InvokeBindingRequest {
        name: "web".to_owned(),
        operation: "put".to_owned(),
        data: "not JSON".into(),
        metadata: [("path".to_owned(), path.to_owned())].into(),
    };
    let mut api = client(&node).await;
    let made = api
        .invoke_binding(over_grpc("orders"))
        .await
        .expect("an answer")
        .into_inner();
    assert_eq!(
        (&made.data[..], made.metadata["X-Order"].as_str()),
        (&b"not JSON"[..], "7")
    );
    let missing = api
        .invoke_binding(over_grpc("none"))
        .await
        .expect_err("404");
    assert_eq!(
        (missing.code(), reason(&missing).as_str()),
        (Code::Internal, FAILED)
    );
    assert_eq!(
        metadata_value(missing.metadata(), "metadata.statuscode"),
        Some("404")
    );
    let counted =
        r#"dapr_component_output_binding_count{component="web",operation="put",success="false"}"#;
    assert_eq!(node.metric(counted).await, 1);
}

#[tokio::test]
async fn files_are_kept_and_wrong_calls_say_what_is_wrong() {
    let setup = Setup::default();
    let (directory, own_url) = (
        setup.home().join("files"),
        format!("http://{}/v1.0", setup.http()),
    );
    let mail = [
        ("host", "169.254.169.254"),
        ("port", "25"),
        ("subject", "Hello"),
    ];
    let node = setup
        .resource(
            "files.yaml",
            &binding(
                "files",
                "localstorage",
                &[("rootPath", &directory.display().to_string())],
            ),
        )
        .resource("own.yaml", &binding("own", "http", &[("url", &own_url)]))
        .resource("mail.yaml", &binding("mail", "smtp", &mail))
        .resource("db.yaml", &binding("db", "postgres", &[]))
        .ready()
        .await;
    let file = |verb: &str, name: &str| json!({"operation": verb, "data": "Tea!", "metadata": {"fileName": name}});
    assert_eq!(
        call(&node, "files", file("create", "a/b"))
            .await
            .expect(200)
            .json(),
        json!({"fileName": "a/b"})
    );
    assert_eq!(
        std::fs::read_to_string(directory.join("a/b")).expect("the file"),
        "Tea!"
    );
    assert_eq!(
        call(&node, "files", file("get", "a/b"))
            .await
            .expect(200)
            .text(),
        "Tea!"
    );
    call(&node, "files", file("delete", "a/b"))
        .await
        .expect_empty();

    let letter = json!({"operation": "create", "metadata": {"emailFrom": "a@example.com", "emailTo": "b@example.com"}});
    for (name, body, why) in [
        (
            "files",
            file("get", "../resources/own.yaml"),
            "may not contain ..",
        ),
        (
            "files",
            file("", "a"),
            "operation field is missing from request",
        ),
        (
            "files",
            file("move", "a"),
            "does not support operation move. supported operations:create get list delete",
        ),
        (
            "none",
            file("get", "a"),
            "error invoking output binding none: couldn't find output binding none",
        ),
        (
            "db",
            file("get", "a"),
            "its type bindings.postgres is not supported",
        ),
        (
            "own",
            json!({"operation": "get", "metadata": {"path": "metadata"}}),
            "this address may not be called",
        ),
        ("mail", letter, "this address may not be called"),
    ] {
        call(&node, name, body).await.expect_error(500, FAILED, why);
    }
    node.post("/v1.0/bindings/files")
        .body("{")
        .send()
        .await
        .expect_error(400, "ERR_MALFORMED_REQUEST", "");
    let metadata = node.metadata().await;
    let shown = json!({"name": "mail", "type": "bindings.smtp", "version": "v1", "capabilities": ["OUTPUT_BINDING"]});
    assert!(
        metadata["components"]
            .as_array()
            .expect("components")
            .contains(&shown),
        "{metadata}"
    );
}
