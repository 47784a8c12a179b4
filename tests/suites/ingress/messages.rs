//! Bodies and headers over real connections.

use std::sync::Arc;

use callboard_tests::app::{App, Reply};
use callboard_tests::http::{request, send_chunks};
use callboard_tests::ingress::{IngressNode, write_proxy};
use callboard_tests::node::Setup;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::json;
use tempfile::TempDir;

/// A step of the request's PreFlow that copies a value of a JSON body into the header `x-found`.
const READS: &str = "<PreFlow><Request><Step><Name>Read</Name></Step><Step><Name>Show</Name></Step></Request></PreFlow>";
const READ: &str = "<ExtractVariables name='Read'><JSONPayload><Variable name='found'><JSONPath>$.a</JSONPath></Variable>\
    </JSONPayload></ExtractVariables>";
const SHOW: &str = "<AssignMessage name='Show'><Set><Headers><Header name='x-found'>{found}</Header></Headers></Set></AssignMessage>";

/// Three proxies: the first forwards bodies, the second reads them, and the third calls the second
/// one.
async fn start(server: &App) -> (IngressNode, TempDir) {
    let directory = TempDir::new().expect("make a folder");
    let route = format!(
        "<RouteRule name='r'><URL>http://{}</URL></RouteRule>",
        server.address
    );
    let read = format!("{READS}{route}");
    write_proxy(&directory.path().join("passes"), "passes", &route, &[]);
    write_proxy(
        &directory.path().join("reads"),
        "reads",
        &read,
        &[("Read", READ), ("Show", SHOW)],
    );
    let chained = "<RouteRule name='r'><TargetEndpoint>next</TargetEndpoint></RouteRule>";
    write_proxy(&directory.path().join("calls"), "calls", chained, &[]);
    let targets = directory.path().join("calls/apiproxy/targets");
    std::fs::create_dir_all(&targets).expect("make a folder");
    let next = "<TargetEndpoint name='next'><LocalTargetConnection><APIProxy>reads</APIProxy></LocalTargetConnection></TargetEndpoint>";
    std::fs::write(targets.join("next.xml"), next).expect("write the target");
    let proxies = format!("--proxies-path={}", directory.path().display());
    let setup = |setup: Setup| setup.arg(proxies).env("CALLBOARD_LOG", "info,access=debug");
    (IngressNode::start(&json!({}), setup).await, directory)
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_reach_their_targets_whole() {
    let server = App::plain().await;
    server.on("/x", |call| async move {
        let found = call.header("x-found").unwrap_or("-").to_owned();
        let length = call.header("content-length").unwrap_or("-").to_owned();
        Reply::ok().body(format!("{found} {length} {}", call.body.len()))
    });
    let (node, _proxies) = start(&server).await;
    let post = async |path: &str, body: Vec<u8>| {
        let response = node
            .post(path)
            .header("content-type", "application/json")
            .body(body)
            .send()
            .await;
        (response.status, response.text())
    };
    assert_eq!(
        post("/reads/x", b"{\"a\":1}".to_vec()).await,
        (200, "1 7 7".to_owned())
    );
    assert_eq!(
        post("/calls/x", b"{\"a\":2}".to_vec()).await,
        (200, "2 7 7".to_owned())
    );
    assert_eq!(
        post("/passes/x", Vec::new()).await,
        (200, "- 0 0".to_owned())
    );
    // No policy reads this body, so it may exceed the limit for policies.
    assert_eq!(post("/passes/x", vec![b'a'; 12 << 20]).await.0, 200);
    let (status, text) = post("/reads/x", vec![b'a'; 11 << 20]).await;
    assert!(
        status == 413 && text.contains("protocol.http.TooBigBody"),
        "{status} {text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn long_headers_are_forwarded_and_hop_by_hop_headers_are_not() {
    let server = App::plain().await;
    server.on("/x", |call| async move {
        let names = ["cookie", "x-private", "x-kept", "x-forwarded-proto"];
        let names = names.map(|name| call.header(name).map_or(0, str::len));
        Reply::ok().json(&json!(names))
    });
    let (node, _proxies) = start(&server).await;
    let request = node
        .get("/passes/x")
        .header("cookie", &"a".repeat(20_000))
        .header("x-kept", "b");
    // A client cannot remove a header that the node adds.
    let request = request
        .header("connection", "x-private, x-forwarded-proto")
        .header("x-private", "c");
    assert_eq!(
        request.send().await.expect(200).json(),
        json!([20_000, 0, 1, "http".len()])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_gets_x_forwarded_headers_and_the_access_log_has_no_query() {
    let server = App::plain().await;
    server.respond_with("/x", 200, "");
    let (node, _proxies) = start(&server).await;
    // The client claims to be a proxy, and the ingress does not trust it.
    let request = node
        .get("/passes/x?key=hidden")
        .header("x-forwarded-for", "10.0.0.9");
    request
        .header("x-forwarded-proto", "https")
        .send()
        .await
        .expect(200);
    let call = server.calls_to("/x").remove(0);
    let names = [
        "x-forwarded-for",
        "x-forwarded-proto",
        "x-forwarded-host",
        "x-forwarded-prefix",
    ];
    let values = names.iter().flat_map(|name| call.headers.get_all(*name));
    let forwarded: Vec<&str> = values
        .map(|value| value.to_str().expect("a text"))
        .collect();
    assert_eq!(
        forwarded,
        ["127.0.0.1", "http", &*node.address().to_string(), "/passes"]
    );
    assert_eq!(call.query.as_deref(), Some("key=hidden"));
    node.node.wait_log("GET /passes/x", TIMEOUT).await;
    assert!(!node.node.log().contains("hidden"));
}

/// Many servers close a connection that was idle for 5 seconds. A request that is sent at this
/// moment would be lost.
#[tokio::test(flavor = "multi_thread")]
async fn the_node_closes_an_unused_connection_before_the_server_does() {
    let server = App::plain().await;
    server.respond_with("/x", 200, "");
    let (node, _proxies) = start(&server).await;
    node.get("/passes/x").send().await.expect(200);
    eventually(TIMEOUT, "the connection is closed", async || {
        (server.connections() == 0).then_some(())
    })
    .await;
}

/// The path that a condition checks must be the path that the target gets.
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_path_is_closed_in_every_spelling() {
    let server = App::plain().await;
    server.respond_with("/", 200, "open");
    let directory = TempDir::new().expect("make a folder");
    let endpoint = format!(
        "<Flows><Flow name='closed'><Condition>proxy.pathsuffix MatchesPath \
         \"/admin/**\"</Condition><Request><Step><Name>No</Name></Step></Request></Flow></Flows><RouteRule \
         name='r'><URL>http://{}</URL></RouteRule>",
        server.address
    );
    let no = "<RaiseFault name='No'><FaultResponse><Set><StatusCode>403</StatusCode></Set></FaultResponse></RaiseFault>";
    write_proxy(directory.path(), "site", &endpoint, &[("No", no)]);
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&json!({}), |setup| setup.arg(proxies)).await;
    for path in [
        "/site/admin/x",
        "/site//admin/x",
        "/site/%61dmin/x",
        "/site/y/../admin/x",
        "/site/y/%2e%2e/admin/x",
    ] {
        node.get(path).send().await.expect(403);
    }
    assert_eq!(server.count("/admin"), 0);
    node.get("/site/other").send().await.expect(200);
}

/// A callout to another proxy does not consume the client's body, and copied headers must fit the
/// answer.
#[tokio::test(flavor = "multi_thread")]
async fn messages_keep_their_own_bodies_and_lengths() {
    let server = App::plain().await;
    server.on("/x", |call| async move {
        Reply::ok().body(format!("{} bytes came", call.body.len()))
    });
    let directory = TempDir::new().expect("make a folder");
    let callout = "<ServiceCallout name='Ask'><Request><Set><Payload>abc</Payload></Set></Request><Response>r</Response>\
        <LocalTargetConnection><APIProxy>other</APIProxy></LocalTargetConnection></ServiceCallout>";
    let copy = "<AssignMessage name='Copy'><AssignTo>response</AssignTo><Copy source='request'><Headers/></Copy></AssignMessage>";
    let steps = "<PreFlow><Request><Step><Name>Ask</Name></Step></Request><Response><Step><Name>Copy</Name></Step></Response></PreFlow>";
    let route = format!(
        "<RouteRule name='r'><URL>http://{}</URL></RouteRule>",
        server.address
    );
    write_proxy(
        &directory.path().join("main"),
        "main",
        &format!("{steps}{route}"),
        &[("Ask", callout), ("Copy", copy)],
    );
    write_proxy(
        &directory.path().join("other"),
        "other",
        "<RouteRule name='none'/>",
        &[],
    );
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&json!({}), |setup| setup.arg(proxies)).await;
    let response = node
        .post("/main/x")
        .body(vec![b'a'; 500])
        .send()
        .await
        .expect(200);
    assert_eq!(response.text(), "500 bytes came");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answer_to_a_head_says_how_long_the_body_would_be() {
    let server = App::plain().await;
    server.on("/x", |_| async { Reply::ok().body("12345") });
    let (node, _proxies) = start(&server).await;
    let head = || request(node.address(), "HEAD", "/passes/x");
    for response in [head().send().await, head().h2().send().await] {
        let response = response.expect(200);
        assert_eq!(
            (response.header("content-length"), response.body.len()),
            (Some("5"), 0),
            "{:?}",
            response.version
        );
    }
}

/// HTTP/2 sends the host in a pseudo-header.
#[tokio::test(flavor = "multi_thread")]
async fn flows_see_the_host_in_every_version_of_http() {
    let directory = TempDir::new().expect("make a folder");
    let show = "<AssignMessage name='Show'><Set><Payload>{request.header.host}</Payload></Set></AssignMessage>";
    let endpoint = "<PreFlow><Response><Step><Name>Show</Name></Step></Response></PreFlow><RouteRule name='none'/>";
    write_proxy(directory.path(), "host", endpoint, &[("Show", show)]);
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&json!({}), |setup| setup.arg(proxies)).await;
    let host = node.address().to_string();
    assert_eq!(node.get("/host").send().await.expect(200).text(), host);
    assert_eq!(node.get("/host").h2().send().await.expect(200).text(), host);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_body_passes_to_one_of_several_servers() {
    let server = App::plain().await;
    server.on("/x", |call| async move {
        Reply::ok().body(call.body.len().to_string())
    });
    let directory = TempDir::new().expect("make a folder");
    write_proxy(
        directory.path(),
        "two",
        "<RouteRule name='r'><TargetEndpoint>t</TargetEndpoint></RouteRule>",
        &[],
    );
    let targets = directory.path().join("apiproxy/targets");
    std::fs::create_dir_all(&targets).expect("make a folder");
    let target = "<TargetEndpoint name='t'><HTTPTargetConnection><LoadBalancer><Server \
                  name='a'/><Server \
                  name='b'/></LoadBalancer></HTTPTargetConnection></TargetEndpoint>";
    std::fs::write(targets.join("t.xml"), target).expect("write the target");
    let entry = |name: &str| json!({ "name": name, "host": "127.0.0.1", "port": server.port() });
    let environment = json!({ "targetServers": [entry("a"), entry("b")] });
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&environment, |setup| setup.arg(proxies)).await;
    for size in [3, 12 << 20] {
        let response = node
            .post("/two/x")
            .body(vec![b'a'; size])
            .send()
            .await
            .expect(200);
        assert_eq!(response.text(), size.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bodies_that_flows_read_have_one_limit_together() {
    let (server, gate) = (App::plain().await, Arc::new(Gate::closed()));
    server.hold_at("/x", &gate);
    let directory = TempDir::new().expect("make a folder");
    // It keeps no copy of the body, which would count, too.
    let read = "<AssertCondition name='Read'><Condition>request.content != \
                null</Condition></AssertCondition>";
    let endpoint = format!(
        "<PreFlow><Request><Step><Name>Read</Name></Step></Request></PreFlow>\
         <RouteRule name='r'><URL>http://{}</URL></RouteRule>",
        server.address
    );
    write_proxy(directory.path(), "reads", &endpoint, &[("Read", read)]);
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&json!({}), |setup| {
        setup.arg(proxies).arg("--max-body-memory=12Mi")
    })
    .await;
    let post = || node.post("/reads/x").body(vec![b'a'; 8 << 20]).send();
    let first = tokio::spawn(post());
    server.wait_for(1, "/x", TIMEOUT).await;
    let (chunked, sender) = node.post("/reads/x").chunked();
    let (of_unknown_length, ()) = tokio::join!(
        chunked.send(),
        send_chunks(sender, vec![b'a'; 1 << 20].into(), 8)
    );
    for refused in [post().await, of_unknown_length] {
        let refused = refused.expect(503);
        assert!(
            refused.header("retry-after").is_some() && refused.text().contains("--max-body-memory"),
            "{refused:?}"
        );
    }
    gate.open();
    first.await.expect("no panic").expect(200);
    post().await.expect(200);
}
