//! Work that continues after clients have their responses, or that clients do not wait for.

use callboard_tests::app::{App, Reply};
use callboard_tests::ingress::{IngressNode, hosts, write_proxy};
use callboard_tests::wait::TIMEOUT;
use serde_json::json;
use tempfile::TempDir;

/// Sends the request to a log server, and does not wait for the response.
const LOG: &str = "<ServiceCallout name='Log'><Request><Set><Path>/log{proxy.pathsuffix}</Path></Set></Request>\
    <HTTPTargetConnection><URL>http://stub.example</URL></HTTPTargetConnection></ServiceCallout>";
const AFTER: &str =
    "<PostClientFlow><Response><Step><Name>Log</Name></Step></Response></PostClientFlow>";
/// More than the limit of parallel calls for one server or proxy.
const MANY: usize = 210;

async fn start(server: &App, directory: &TempDir) -> IngressNode {
    let environment = json!({ "hosts": hosts(&["stub.example"], server.address) });
    let proxies = format!("--proxies-path={}", directory.path().display());
    IngressNode::start(&environment, |setup| setup.arg(proxies)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_server_that_hangs_blocks_no_answer() {
    let (server, directory) = (App::plain().await, TempDir::new().expect("make a folder"));
    server.on("/log", |_| async {
        tokio::time::sleep(TIMEOUT).await;
        Reply::ok()
    });
    let endpoint = "<PreFlow><Request><Step><Name>Log</Name></Step></Request></PreFlow><RouteRule name='none'/>";
    write_proxy(directory.path(), "logs", endpoint, &[("Log", LOG)]);
    let node = start(&server, &directory).await;
    for _ in 0..MANY {
        node.get("/logs").send().await.expect(200);
    }
    let left_out = node
        .node
        .metric("callboard_ingress_background_failures_total{reason=\"left-out\"}")
        .await;
    assert!(left_out > 0, "some of them are not sent");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_callout_without_a_response_fails_if_there_is_no_such_app() {
    let (app, directory) = (App::plain().await, TempDir::new().expect("make a folder"));
    app.respond_with("/log", 200, "");
    let endpoint = "<PreFlow><Request><Step><Name>Log</Name></Step></Request></PreFlow><RouteRule name='none'/>";
    for name in ["edge", "gone"] {
        let url = format!("<URL>callboard://app/{name}/log</URL>");
        let callout = format!(
            "<ServiceCallout name='Log'><HTTPTargetConnection>{url}</HTTPTargetConnection></ServiceCallout>"
        );
        write_proxy(
            &directory.path().join(name),
            name,
            endpoint,
            &[("Log", &callout)],
        );
    }
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&json!({}), |setup| setup.app(&app).arg(proxies)).await;
    node.get("/edge").send().await.expect(200);
    app.wait_for(1, "/log", TIMEOUT).await;
    let failed = node.get("/gone").send().await.expect(500).text();
    assert!(failed.contains("Host not reachable"), "{failed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_clients_leave_places_for_the_steps_that_follow_other_answers() {
    let (server, directory) = (App::plain().await, TempDir::new().expect("make a folder"));
    server.on("/endless", |_| async {
        let (reply, sender) = Reply::ok().stream();
        tokio::spawn(async move {
            // The client may leave early.
            let _ = sender.send("x".into()).await;
            tokio::time::sleep(TIMEOUT * 2).await;
        });
        reply
    });
    server.respond_with("/short", 200, "");
    let endpoint = format!("{AFTER}<RouteRule name='r'><URL>http://stub.example</URL></RouteRule>");
    write_proxy(directory.path(), "after", &endpoint, &[("Log", LOG)]);
    let node = start(&server, &directory).await;
    let mut open = Vec::new();
    for _ in 0..MANY {
        open.push(node.get("/after/endless").open().await.expect("a head"));
    }
    node.get("/after/short").send().await.expect(200);
    server.wait_for(1, "/log/short", TIMEOUT).await;
    assert_eq!(
        server.count("/log/endless"),
        0,
        "these answers are still being sent"
    );
    drop(open);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_another_one_calls_runs_all_its_steps_and_shows_them() {
    let (server, directory) = (App::plain().await, TempDir::new().expect("make a folder"));
    let call = "<ServiceCallout name='Call'><Response>r</Response><LocalTargetConnection><APIProxy>inner</APIProxy>\
        </LocalTargetConnection></ServiceCallout>";
    let outer = "<PreFlow><Request><Step><Name>Call</Name></Step></Request></PreFlow><RouteRule name='none'/>";
    write_proxy(
        &directory.path().join("outer"),
        "outer",
        outer,
        &[("Call", call)],
    );
    let inner = format!("{AFTER}<RouteRule name='none'/>");
    write_proxy(
        &directory.path().join("inner"),
        "inner",
        &inner,
        &[("Log", LOG)],
    );
    let node = start(&server, &directory).await;
    node.get("/outer").send().await.expect(200);
    server.wait_for(1, "/log", TIMEOUT).await;
    let waiting = node
        .node
        .get("/cluster/v1/proxies/inner/trace?wait=30")
        .send();
    let asking = async {
        loop {
            node.get("/outer").send().await.expect(200);
        }
    };
    let trace = tokio::select! {
        trace = waiting => trace.expect(200).json(),
        () = asking => unreachable!("requests come until the trace is there"),
    };
    assert_eq!(
        (&trace["proxy"], &trace["steps"][0]["step"]),
        (&json!("inner"), &json!("Log")),
        "{trace:#}"
    );
}
