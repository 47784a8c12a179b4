//! Routes to apps, actors and services, streams, websockets and TLS.

use callboard_proto::otlp::{ExportTraceServiceRequest, Span};
use callboard_tests::app::{App, Reply};
use callboard_tests::grpc;
use callboard_tests::grpc::common::InvokeResponse;
use callboard_tests::http::send_chunks;
use callboard_tests::ingress::{IngressNode, write_proxy};
use callboard_tests::node::Setup;
use callboard_tests::ports;
use callboard_tests::tls::Authority;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::websocket;
use prost::Message;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn an_app_is_published_under_a_path_except_for_the_routes_of_its_node() {
    let app = App::hosting(&["Cart"]).await;
    app.on("/list", |call| async move {
        Reply::ok().body(call.header("dapr-caller-app-id").unwrap_or("?").to_owned())
    });
    let node = IngressNode::start(
        &json!({ "routes": { "/also": "app:edge/list" } }),
        |setup| {
            setup
                .app(&app)
                .arg("--ingress-route=/shop=app:edge,/svc=service:edge")
        },
    )
    .await;
    assert_eq!(
        node.get("/shop/list").send().await.expect(200).text(),
        "ingress"
    );
    assert_eq!(node.get("/also").send().await.expect(200).text(), "ingress");
    assert_eq!(
        node.get("/also").h2().send().await.expect(200).text(),
        "ingress"
    );
    for path in [
        "/shop/actors/Cart/a/method/x",
        "/shop/%61ctors/Cart/a",
        "/shop/dapr/config",
        "/svc/actors/Cart/a/method/x",
    ] {
        node.get(path).send().await.expect(403);
    }
    node.get("/shop/actors/Cart/a/method/timer/t%2f..%2f..%2f..%2f..%2f..%2f..%2fx")
        .send()
        .await
        .expect(400);
    assert_eq!(app.count("/actors/Cart/a"), 0);
    node.get("/other").send().await.expect(404);
    redirect_to_own_address(&app);
    assert_eq!(
        node.get("/shop/items")
            .send()
            .await
            .expect(307)
            .header("location"),
        Some("/shop/items/")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_calls_an_actor_and_a_registered_service() {
    let (app, stock) = (App::hosting(&["Cart"]).await, App::plain().await);
    app.respond_with("/actors/Cart/alice/method/add", 200, "of the actor");
    stock.respond_with("/price", 200, "of the service");
    let directory = tempfile::tempdir().expect("make a folder");
    for (name, url) in [
        ("cart", "callboard://actor/Cart/alice/add"),
        ("stock", "callboard://service/stock/price"),
        (
            "flow",
            "callboard://actor/dapr.internal.default.edge.workflow/a/add",
        ),
    ] {
        let endpoint = format!("<RouteRule name='to'><URL>{url}</URL></RouteRule>");
        write_proxy(&directory.path().join(name), name, &endpoint, &[]);
    }
    let proxies = format!("--proxies-path={}", directory.path().display());
    let environment = json!({ "routes": { "/all": "service:stock" } });
    let node = IngressNode::start(&environment, |setup| setup.app(&app).arg(proxies)).await;
    let service = json!({
        "service": { "serviceName": "stock", "appId": "default", "version": "1.0.0" },
        "instances": [{ "hostName": "a", "endpoints": [format!("rest://{}", stock.address)] }],
    });
    node.node
        .post("/v4/default/registry/microservices")
        .json(&service)
        .send()
        .await
        .expect(200);
    assert_eq!(
        node.post("/cart").send().await.expect(200).text(),
        "of the actor"
    );
    assert_eq!(
        node.post("/flow").send().await.expect(403).json()["errorCode"],
        "ERR_ACTOR_TYPE_RESERVED"
    );
    assert_eq!(
        node.get("/stock").send().await.expect(200).text(),
        "of the service"
    );
    redirect_to_own_address(&stock);
    assert_eq!(
        node.get("/all/items")
            .send()
            .await
            .expect(307)
            .header("location"),
        Some("/all/items/")
    );
}

/// Adds a slash to `/items`, as FastAPI does.
fn redirect_to_own_address(app: &App) {
    app.on("/items", |call| async move {
        Reply::status(307).header(
            "location",
            &format!("http://{}/items/", call.header("host").unwrap_or_default()),
        )
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_environment_says_how_long_an_app_behind_a_route_may_send_nothing() {
    let app = App::plain().await;
    app.on("/x", |_| async {
        tokio::time::sleep(TIMEOUT).await;
        Reply::ok()
    });
    let environment = json!({ "routes": { "/a": "app:edge" }, "routeSeconds": 1 });
    let node = IngressNode::start(&environment, |setup| {
        setup.app(&app).arg("--ingress-route=/b=app:edge")
    })
    .await;
    for path in ["/a/x", "/b/x"] {
        node.get(path).send().await.expect(504);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_checks_a_key_limits_and_compresses_and_a_proxy_logs_to_syslog() {
    let (app, directory) = (App::plain().await, tempfile::tempdir().expect("a folder"));
    app.on("/", |_| async {
        Reply::ok()
            .header("content-type", "text/plain")
            .body("a".repeat(5_000))
    });
    let syslog = tokio::net::UdpSocket::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let port = syslog.local_addr().expect("its address").port();
    let log = format!(
        "<MessageLogging name='L'><Syslog><Message>got {{request.verb}}</Message><Host>127.0.0.1</Host>\
         <Port>{port}</Port></Syslog></MessageLogging>"
    );
    let flow =
        "<PreFlow><Request><Step><Name>L</Name></Step></Request></PreFlow><RouteRule name='none'/>";
    write_proxy(directory.path(), "logged", flow, &[("L", &log)]);
    let route = json!({
        "to": format!("http://127.0.0.1:{}", app.port()),
        "apiKey": true,
        "rateLimit": "1/hour",
        "allowFrom": ["127.0.0.0/8"],
        "compress": true,
        "maxConcurrent": 5,
    });
    let environment = json!({ "routes": { "/text": route }, "apiKeys": [{ "key": "abc" }] });
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&environment, |setup| setup.arg(proxies)).await;

    assert_eq!(
        node.get("/text").send().await.expect(401).json()["error"],
        "Unauthorized"
    );
    let ask = || {
        node.get("/text")
            .header("x-api-key", "abc")
            .header("accept-encoding", "gzip")
            .send()
    };
    assert_eq!(
        ask().await.expect(200).header("content-encoding"),
        Some("gzip")
    );
    assert!(ask().await.expect(429).header("retry-after").is_some());

    node.get("/logged").send().await.expect(200);
    let mut line = [0; 100];
    let length = tokio::time::timeout(TIMEOUT, syslog.recv(&mut line))
        .await
        .expect("a line")
        .expect("a datagram");
    assert_eq!(&line[..length], b"got GET");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_cannot_run_the_jobs_of_an_app_without_actors() {
    let app = App::plain().await;
    app.respond_with("/job/backup", 200, "");
    let node = IngressNode::start(&json!({}), |setup| {
        setup.app(&app).arg("--ingress-route=/shop=app:edge")
    })
    .await;
    node.post("/shop/job/backup").send().await.expect(403);
    node.get("/shop/job/backup").send().await.expect(403);
    assert_eq!(app.count("/job/backup"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_no_policy_reads_streams_in_both_directions() {
    let app = App::plain().await;
    app.on_stream("/echo", |request| async move {
        let (reply, sender) = Reply::ok().stream();
        tokio::spawn(async move {
            let mut body = request.into_body();
            while let Some(Ok(frame)) = http_body_util::BodyExt::frame(&mut body).await {
                if let Ok(data) = frame.into_data()
                    && sender.send(data).await.is_err()
                {
                    return;
                }
            }
        });
        reply
    });
    let node = IngressNode::start(&json!({}), |setup| {
        setup.app(&app).arg("--ingress-route=/a=app:edge")
    })
    .await;
    let (request, sender) = node.post("/a/echo").chunked();
    let opened = tokio::spawn(request.open());
    sender.send("one".into()).await.expect("the node reads");
    let mut response = opened.await.expect("no panic").expect("a head").into_body();
    let first = tokio::time::timeout(TIMEOUT, http_body_util::BodyExt::frame(&mut response)).await;
    let first = first
        .expect("the first part comes before the request ends")
        .expect("a frame")
        .expect("data");
    assert_eq!(first.into_data().expect("data"), "one");
}

/// An app with gRPC gets the body in one message, so the node must read all of it first.
#[tokio::test(flavor = "multi_thread")]
async fn a_body_for_an_app_that_speaks_grpc_has_a_limit() {
    const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";
    let app = App::plain().await;
    app.on(ON_INVOKE, async |_| {
        grpc::ok_reply(&InvokeResponse::default())
    });
    let node = IngressNode::start(&json!({}), |setup| {
        setup
            .app(&app)
            .arg("--app-protocol=grpc")
            .arg("--ingress-route=/a=app:edge")
    })
    .await;
    node.post("/a/x")
        .body(vec![b'x'; 3 << 20])
        .send()
        .await
        .expect(200);
    let (endless, sender) = node.post("/a/x").chunked();
    let (refused, ()) = tokio::join!(
        endless.send(),
        send_chunks(sender, vec![b'x'; 1 << 20].into(), 6)
    );
    refused.expect(502);
    assert_eq!(app.count(ON_INVOKE), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn websockets_pass_to_a_target_behind_the_flows() {
    let server = websocket::echo_app().await;
    let directory = tempfile::TempDir::new().expect("make a folder");
    write_proxy(
        directory.path(),
        "ws",
        "<RouteRule name='r'><TargetEndpoint>t</TargetEndpoint></RouteRule>",
        &[],
    );
    let targets = directory.path().join("apiproxy/targets");
    std::fs::create_dir_all(&targets).expect("make a folder");
    let target = "<TargetEndpoint name='t'><HTTPTargetConnection><LoadBalancer><Server \
                  name='a'/><Server \
                  name='b'/></LoadBalancer></HTTPTargetConnection></TargetEndpoint>";
    std::fs::write(targets.join("t.xml"), target).expect("write the target");
    let next = "<TargetEndpoint name='next'><LocalTargetConnection><Path>/ws</Path></LocalTargetConnection></TargetEndpoint>";
    std::fs::write(targets.join("next.xml"), next).expect("write the target");
    let chained = "<ProxyEndpoint name='chained'><HTTPProxyConnection><BasePath>/chained</BasePath>\
        </HTTPProxyConnection><RouteRule name='r'><TargetEndpoint>next</TargetEndpoint></RouteRule></ProxyEndpoint>";
    std::fs::write(
        directory.path().join("apiproxy/proxies/chained.xml"),
        chained,
    )
    .expect("write the endpoint");
    let entry = |name: &str, port: u16| json!({ "name": name, "host": "127.0.0.1", "port": port });
    // Nothing listens on the port of the first server.
    let environment =
        json!({ "targetServers": [entry("a", ports::free()), entry("b", server.port())] });
    let proxies = format!("--proxies-path={}", directory.path().display());
    let node = IngressNode::start(&environment, |setup| {
        setup
            .app(&server)
            .arg(proxies)
            .arg("--ingress-route=/app=app:edge,/none=app:none")
    })
    .await;
    for path in ["/ws", "/chained", "/app/socket"] {
        websocket::expect_echo(node.address(), path).await;
    }
    assert_eq!(
        websocket::open(node.address(), "/none/socket").await.err(),
        Some(503)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_port_for_tls_shows_the_certificate_of_the_host() {
    let (port, authority, next) = (
        ports::free(),
        Authority::new("ours"),
        Authority::new("next"),
    );
    let environment = |authority: &Authority| {
        let pair = |host: &str| {
            let (certificate, key) = authority.issue_for(host);
            json!({ "certificate": certificate, "key": key })
        };
        let certificates =
            json!({ "localhost": pair("localhost"), "*.shop.example": pair("*.shop.example") });
        json!({ "certificates": certificates, "routes": { "/": "app:edge" } })
    };
    let app = App::plain().await;
    app.on("/", |call| async move {
        Reply::ok().body(call.header("x-forwarded-proto").unwrap_or("?").to_owned())
    });
    let setup = |setup: Setup| setup.app(&app).arg(format!("--ingress-port={port}"));
    let node = IngressNode::start(&environment(&authority), setup).await;
    let asked = async {
        for host in ["localhost", "eu.shop.example"] {
            assert_eq!(authority.get(port, host, "/x").await, "https");
            assert_eq!(authority.get_h2(port, host, "/x").await, "https");
        }
        assert!(
            authority.connect(port, "shop.example", &[]).await.is_err(),
            "this host has no certificate"
        );
    };
    tokio::time::timeout(TIMEOUT, asked)
        .await
        .expect("answers in time");
    node.set_environment(&environment(&next));
    eventually(TIMEOUT, "the port has the next certificates", async || {
        next.connect(port, "localhost", &[]).await.ok().map(drop)
    })
    .await;
}

/// The callout has a message of its own, without headers of the client.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_and_the_calls_of_its_flow_are_one_trace() {
    const CLIENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let (server, collector) = (App::plain().await, App::plain().await);
    server.respond_with("/", 200, "");
    collector.respond_with("/v1/traces", 200, "");
    let directory = tempfile::TempDir::new().expect("make a folder");
    let url = |path: &str| format!("<URL>http://{}{path}</URL>", server.address);
    let callout = format!(
        "<ServiceCallout name='SC'><Request><Set><Payload contentType='application/json'>{{\"k\":1}}</Payload></Set>\
         </Request><Response>r</Response><HTTPTargetConnection>{}</HTTPTargetConnection></ServiceCallout>",
        url("/ask")
    );
    let steps = "<PreFlow><Request><Step><Name>SC</Name></Step></Request></PreFlow>";
    let endpoint = format!("{steps}<RouteRule name='r'>{}</RouteRule>", url("/get"));
    write_proxy(
        directory.path(),
        "traced",
        &endpoint,
        &[("SC", callout.as_str())],
    );
    let node = IngressNode::start(&json!({}), |setup| {
        let setup = setup.arg(format!("--proxies-path={}", directory.path().display()));
        let setup = setup.env(
            "OTEL_EXPORTER_OTLP_ENDPOINT",
            format!("http://{}", collector.address),
        );
        setup.env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")
    })
    .await;
    node.get("/traced")
        .header("traceparent", CLIENT)
        .send()
        .await
        .expect(200);
    let [asked, got] = ["/ask", "/get"].map(|path| server.calls_to(path).remove(0));
    let headers =
        ["content-type", "content-length"].map(|name| asked.header(name).unwrap_or_default());
    assert_eq!(
        (asked.method.as_str(), &*asked.text(), headers),
        ("POST", "{\"k\":1}", ["application/json", "7"])
    );

    let mut spans = eventually(
        TIMEOUT,
        "the spans of the request and of two calls",
        async || {
            let exports = collector.calls_to("/v1/traces").into_iter();
            let exports =
                exports.map(|call| ExportTraceServiceRequest::decode(call.body).expect("spans"));
            let scopes = exports
                .flat_map(|export| export.resource_spans)
                .flat_map(|resource| resource.scope_spans);
            let spans: Vec<Span> = scopes.flat_map(|scope| scope.spans).collect();
            (spans.len() >= 3).then_some(spans)
        },
    )
    .await;
    spans.sort_by_key(|span| span.start_time_unix_nano);
    let names: Vec<_> = spans.iter().map(|span| &*span.name).collect();
    assert_eq!(names, ["CallProxy/traced", "CallServer", "CallServer"]);
    let hex = |id: &[u8]| {
        id.iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    for (call, span) in [&asked, &got].into_iter().zip(&spans[1..]) {
        let named = format!("00-{}-{}-01", hex(&span.trace_id), hex(&span.span_id));
        assert_eq!(call.header("traceparent"), Some(&*named));
        assert_eq!(span.parent_span_id, spans[0].span_id);
    }
    assert!(
        CLIENT.contains(&hex(&spans[0].trace_id))
            && CLIENT.contains(&hex(&spans[0].parent_span_id))
    );

    node.get("/traced").send().await.expect(200);
    let traces = ["/ask", "/get"].map(|path| {
        let parent = server
            .calls_to(path)
            .remove(1)
            .header("traceparent")
            .expect("a new trace")
            .to_owned();
        parent.split('-').nth(1).map(str::to_owned)
    });
    assert!(
        traces[0] == traces[1] && traces[0] != Some(hex(&spans[0].trace_id)),
        "{traces:?}"
    );
}
