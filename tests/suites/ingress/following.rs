//! An operator follows a request from the ingress to its target.

use callboard_tests::app::App;
use callboard_tests::ingress::IngressNode;
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

fn trace_id(traceparent: Option<&str>) -> String {
    traceparent.expect("a traceparent")[3..35].to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_target_gets_the_trace_that_the_client_can_open() {
    let (app, server) = (App::hosting(&["Cart"]).await, App::plain().await);
    let routes = json!({
        "/app": "app:edge",
        "/cart": "actor:Cart",
        "/url": format!("http://{}", server.address),
    });
    let edge = IngressNode::start(&json!({ "routes": routes }), |setup| setup.app(&app)).await;

    for (route, path, target, called, step) in [
        ("/app", "/list", &app, "/list", "    app edge/list"),
        (
            "/cart",
            "/bob/add",
            &app,
            "/actors/Cart/bob",
            "    turn Cart/bob.add",
        ),
        ("/url", "/price", &server, "/price", "  invoke 127.0.0.1:"),
    ] {
        target.respond_with(called, 200, "");
        let response = edge
            .post(&format!("{route}{path}"))
            .header("tracestate", "vendor=of-another-trace")
            .send()
            .await
            .expect(200);
        let trace = trace_id(response.header("traceparent"));
        let call = &target.calls_to(called)[0];
        assert_eq!(trace_id(call.header("traceparent")), trace);
        assert_eq!(call.header("tracestate"), None);

        let printed = edge.node.printed(&["traces", &trace]);
        for expected in ["no error", &format!("invoke ingress: POST {route}"), step] {
            assert!(printed.contains(expected), "{expected}: {printed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_to_a_dead_url_are_counted_and_listed_with_their_cause() {
    let server = format!("127.0.0.1:{}", ports::free());
    let routes = json!({ "/dead": format!("http://{server}/hooks/secret-key") });
    let edge = IngressNode::start(&json!({ "routes": routes }), |setup| setup).await;
    for _ in 0..31 {
        edge.get("/dead").send().await.expect(503);
    }

    let stats = edge
        .node
        .get("/cluster/v1/stats")
        .send()
        .await
        .expect(200)
        .json();
    assert_eq!(stats["apps"][0]["app"], server);
    assert_eq!(stats["total"]["errors"], 31);
    let failed = edge.node.printed(&["traces", "--failed"]);
    assert!(
        failed.contains("ingress: GET /dead") && failed.contains("refused"),
        "{failed}"
    );
    let routes = edge.node.printed(&["proxies", "list"]);
    assert!(routes.contains(&format!("http://{server}/")), "{routes}");
    assert!(!(failed + &routes).contains("secret-key"));

    let mut command = edge
        .node
        .client_command(&["proxies", "trace", "/dead", "--json"]);
    let tracing = tokio::task::spawn_blocking(move || command.output());
    eventually(TIMEOUT, "the command traces a request", async || {
        edge.get("/dead").send().await.expect(503);
        tracing.is_finished().then_some(())
    })
    .await;
    let output = tracing.await.expect("no panic").expect("the command runs");
    let trace: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(trace["status"], 503);
    assert_eq!(trace["steps"][0]["step"], "target");
}
