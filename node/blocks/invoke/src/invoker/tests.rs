//! Tests of invocation with real apps and real external servers.

use std::io::Write;

use callboard_app::ChannelLimits;
use callboard_app::metrics::AppCalls;
use callboard_config::AppConfig;
use callboard_resources::{ResourceReader, Resources};
use callboard_tests::app::{App, Reply};
use callboard_tests::tls::Authority;
use parking_lot::Mutex;
use serde_json::json;

use super::*;

#[test]
fn statistics_show_only_the_host_of_a_url() {
    for (target, shown) in [
        ("shop.prod", "shop.prod"),
        ("https://me:secret@a.test:8443/b?key=secret", "a.test:8443"),
    ] {
        assert_eq!(redact_target(target), shown);
    }
}

struct InvokeRig {
    tasks: Tasks,
    invoker: ServiceInvoker,
}

impl InvokeRig {
    fn new(tasks: &Tasks, app: Option<&App>, yaml: &str) -> Self {
        let mut config = Config::new("own");
        config.app = app.map(|app| AppConfig {
            read_config: false,
            ..AppConfig::new(app.port())
        });
        let mut file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
        file.write_all(yaml.as_bytes()).unwrap();
        let reader = ResourceReader {
            app_id: "own",
            namespace: None,
            env: |_| None,
            secrets: &Default::default(),
            app_speaks_grpc: false,
            own_files: &Default::default(),
            ignored_middleware: &[],
            forwarded: &[],
        };
        let resources =
            LiveResources::new(Resources::load(&[file.path().to_owned()], &[], reader).unwrap());
        let token = Some("app-token".to_owned());
        let (limits, counted) = (ChannelLimits::from_config(&config), AppCalls::default());
        let app = AppChannel::start(
            config.app.clone(),
            &config.app_id,
            token,
            tasks,
            limits,
            counted,
        );
        Self {
            tasks: tasks.clone(),
            invoker: ServiceInvoker::start(&config, app, resources, tasks),
        }
    }

    async fn get(&self, path: &str) -> (StatusCode, String) {
        self.send(Request::builder().uri(path).body(Body::empty()).unwrap())
            .await
    }

    async fn send(&self, request: Request<Body>) -> (StatusCode, String) {
        let (head, body) = self.invoker.handle(request).await.into_parts();
        let body = body.collect(1 << 24).await.unwrap();
        (head.status, String::from_utf8_lossy(&body).into_owned())
    }

    async fn message(&self, path: &str) -> (u16, String) {
        let (status, body) = self.get(path).await;
        let json: serde_json::Value =
            serde_json::from_str(&body).unwrap_or_else(|_| panic!("{body}"));
        assert_eq!(json["errorCode"], "ERR_DIRECT_INVOKE");
        (
            status.as_u16(),
            json["message"].as_str().unwrap().to_owned(),
        )
    }

    async fn end(self) {
        self.tasks.join().await;
    }
}

/// An app that responds with what it was asked: `<path>|<query>`.
async fn telling() -> App {
    let app = App::plain().await;
    app.on("/", async |call| {
        Reply::ok().body(format!("{}|{}", call.path, call.query.unwrap_or_default()))
    });
    app
}

#[tokio::test]
async fn the_own_app_is_reached_by_path_and_by_header() {
    let tasks = Tasks::new();
    let app = telling().await;
    let rig = InvokeRig::new(&tasks, Some(&app), "");
    for (path, expected) in [
        (
            "/v1.0/invoke/own/method/foo/bar?a=1&b=%20",
            "/foo/bar|a=1&b=%20",
        ),
        ("/v1.0//invoke//own/method//foo", "/foo|"),
        ("/v1.0/invoke/own.default/method/foo", "/foo|"),
        ("/v1.0/invoke/own/method/admin/../public", "/public|"),
        ("/v1.0/invoke/own/method/x%2Fy%3Fz%2500", "/x%2Fy%3Fz%2500|"),
        ("/v1.0/invoke/own/method/stream?x", "/stream|x"),
        ("/v1.0/invoke/own/method/a%22b", "/a%22b|"),
        ("/v1.0/invoke/own/method/a\"b", "/a\"b|"),
        ("/v1.0/invoke/own/method/a*b", "/a*b|"),
        ("/v1.0/invoke/own/method/a%5Cb", "/a%5Cb|"),
        ("/v1.0/invoke/own/method/foo/", "/foo/|"),
        ("/v1.0/invoke/own/method", "/|"),
    ] {
        assert_eq!(
            rig.get(path).await,
            (StatusCode::OK, expected.to_owned()),
            "{path}"
        );
    }
    for (name, value) in [
        ("dapr-app-id", "own"),
        ("authorization", "Basic ZGFwci1hcHAtaWQ6b3du"),
    ] {
        for (path, expected) in [("/x/y?q", "/x/y|q"), ("/", "/|"), ("/a/../b", "/b|")] {
            let request = Request::builder()
                .uri(path)
                .header(name, value)
                .body(Body::empty())
                .unwrap();
            assert_eq!(
                rig.send(request).await,
                (StatusCode::OK, expected.to_owned()),
                "{name} {path}"
            );
        }
    }
    rig.end().await;
}

#[tokio::test]
async fn methods_that_apps_read_in_different_ways_are_400() {
    let tasks = Tasks::new();
    let app = telling().await;
    let rig = InvokeRig::new(&tasks, Some(&app), "");
    for (path, expected) in [
        (
            "a%0Db",
            r#"method contains control character at position 2: "/a\rb""#,
        ),
        (
            "a%2F..%2Fb",
            r#"method hides a '..' behind escapes: "/a/../b""#,
        ),
        ("a%zz", r#"invalid URL escape "%zz""#),
    ] {
        let (status, message) = rig
            .message(&format!("/v1.0/invoke/own/method/{path}"))
            .await;
        let start = "failed to invoke, id: own, err: rpc error: code = InvalidArgument desc = \
                     invalid method: ";
        assert_eq!(
            (status, message),
            (400, format!("{start}{expected}")),
            "{path}"
        );
    }
    rig.end().await;
}

#[tokio::test]
async fn the_app_gets_the_callers_headers_without_hop_by_hop_ones_and_with_those_of_the_node() {
    let tasks = Tasks::new();
    let app = App::plain().await;
    app.on("/", async |_| {
        let headers = [
            ("x-mine", "1"),
            ("keep-alive", "x"),
            ("dapr-app-id", "x"),
            ("content-type", "a; b"),
        ];
        headers
            .into_iter()
            .fold(Reply::status(418), |reply, (name, value)| {
                reply.header(name, value)
            })
            .body("teapot")
    });
    let rig = InvokeRig::new(&tasks, Some(&app), "");
    let request = Request::builder()
        .method("PATCH")
        .uri("/v1.0/invoke/own/method/m")
        .header("x-kept", "1")
        .header("x-kept", "2")
        .header("content-type", "application/json; utf-8")
        .header("connection", "x-hop")
        .header("x-hop", "1")
        .header("te", "trailers")
        .header("dapr-api-token", "of the node")
        .header("dapr-caller-app-id", "pretended")
        .header("host", "elsewhere")
        .body(Body::full("{}"))
        .unwrap();
    let response = rig.invoker.handle(request).await;
    assert_eq!(response.status(), 418);
    assert_eq!(
        (
            &response.headers()["x-mine"],
            &response.headers()["content-type"]
        ),
        (&"1".parse().unwrap(), &"a; b".parse().unwrap())
    );
    for gone in ["keep-alive", "dapr-app-id", "content-length"] {
        assert!(!response.headers().contains_key(gone), "{gone}");
    }
    let seen = &app.calls()[0];
    assert_eq!(
        (seen.method.as_str(), seen.body.as_ref()),
        ("PATCH", &b"{}"[..])
    );
    assert_eq!(seen.headers.get_all("x-kept").iter().count(), 2);
    for (name, value) in [
        ("content-type", "application/json; utf-8"),
        ("dapr-api-token", "app-token"),
        ("dapr-caller-app-id", "own"),
        ("dapr-caller-namespace", "default"),
        ("dapr-callee-app-id", "own"),
        ("host", app.address.to_string().as_str()),
    ] {
        assert_eq!(seen.headers[name], value, "{name}");
    }
    for gone in ["te", "x-hop", "connection", "x-forwarded-for", "forwarded"] {
        assert!(!seen.headers.contains_key(gone), "{gone}");
    }
    rig.end().await;
}

#[tokio::test]
async fn statuses_and_bodies_of_the_app_pass_unchanged() {
    let tasks = Tasks::new();
    let app = App::plain().await;
    app.on("/", async |call| {
        let status = call.path.trim_start_matches('/').parse().unwrap();
        let body = if status == 204 || status == 304 {
            ""
        } else {
            "null"
        };
        Reply::status(status)
            .header("location", "/elsewhere")
            .body(body)
    });
    let rig = InvokeRig::new(&tasks, Some(&app), "");
    for status in [200, 201, 204, 301, 302, 304, 307, 400, 404, 500, 503, 599] {
        let (answered, body) = rig.get(&format!("/v1.0/invoke/own/method/{status}")).await;
        let expected = if status == 204 || status == 304 {
            ""
        } else {
            "null"
        };
        assert_eq!((answered.as_u16(), body.as_str()), (status, expected));
    }
    rig.end().await;
}

#[tokio::test]
async fn every_verb_arrives_as_it_is_except_connect() {
    let tasks = Tasks::new();
    let app = App::plain().await;
    app.on("/", async |call| Reply::ok().body(call.method.to_string()));
    let rig = InvokeRig::new(&tasks, Some(&app), "");
    for verb in ["GET", "OPTIONS", "PATCH", "BREW"] {
        let request = Request::builder()
            .method(verb)
            .uri("/v1.0/invoke/own/method/m")
            .body(Body::empty())
            .unwrap();
        assert_eq!(rig.send(request).await.1, verb);
    }
    let request = Request::builder()
        .method("CONNECT")
        .uri("/v1.0/invoke/own/method/m")
        .body(Body::empty())
        .unwrap();
    assert_eq!(rig.send(request).await.0, 500);
    rig.end().await;
}

#[tokio::test]
async fn a_request_without_a_target_or_a_method_is_refused_with_the_reason() {
    let tasks = Tasks::new();
    let rig = InvokeRig::new(&tasks, None, "");
    let no_app_id = "failed getting app id either from the URL path or the header dapr-app-id";
    for path in [
        "/",
        "/v1.0/nothing",
        "/v1.0/invoke",
        "/v1.0/actors/t/i/method/m",
    ] {
        assert_eq!(
            rig.message(path).await,
            (404, no_app_id.to_owned()),
            "{path}"
        );
    }
    for path in [
        "/v1.0/invoke/app",
        "/v1.0/invoke/app/",
        "/v1.0/invoke/app/x",
    ] {
        assert_eq!(rig.message(path).await.0, 400, "{path}");
    }
    let (status, message) = rig.message("/v1.0/invoke/a.b.c/method/m").await;
    let text = "failed to invoke, id: a.b.c, err: invalid app id a.b.c, and no service of this \
                name is registered";
    assert_eq!((status, message.as_str()), (500, text));
    let (status, message) = rig.message("/v1.0/invoke/own/method/m").await;
    let text =
        "failed to invoke, id: own, err: cannot invoke local endpoint: app channel not initialized";
    assert_eq!((status, message.as_str()), (500, text));
    rig.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_unknown_app_is_looked_up_four_times_or_twice_if_the_bodys_length_is_unknown() {
    let tasks = Tasks::new();
    let rig = InvokeRig::new(&tasks, None, "");
    let started = tokio::time::Instant::now();
    let (status, message) = rig.message("/v1.0/invoke/stranger/method/m").await;
    let text = "failed to invoke, id: stranger, err: failed to invoke target stranger after 3 \
                retries. Error: couldn't find service: stranger";
    assert_eq!((status, message.as_str()), (500, text));
    assert_eq!(started.elapsed().as_secs(), 3);
    let (_sender, body) = Body::channel(1);
    let request = Request::builder()
        .uri("/v1.0/invoke/own.other/method/m")
        .body(body)
        .unwrap();
    let started = tokio::time::Instant::now();
    let (_, body) = rig.send(request).await;
    assert!(body.contains("after 0 retries"), "{body}");
    assert_eq!(
        started.elapsed().as_secs(),
        1,
        "the app may have started a moment ago"
    );
    rig.end().await;
}

#[tokio::test]
async fn a_node_that_stops_refuses_calls_of_its_own_app_if_there_is_no_other_instance() {
    let tasks = Tasks::new();
    let app = telling().await;
    let rig = InvokeRig::new(&tasks, Some(&app), "");
    rig.invoker.local_app().channel.drain();
    let (status, message) = rig.message("/v1.0/invoke/own/method/foo").await;
    let why = "failed to invoke, id: own, err: invoke API is not ready: this node is stopping";
    assert_eq!((status, message.as_str()), (500, why));
    assert_eq!(app.count("/foo"), 0);
    rig.end().await;
}

#[tokio::test]
async fn a_caller_with_a_short_deadline_gets_the_reason_before_it_gives_up() {
    let tasks = Tasks::new();
    let app = telling().await;
    let port = app.port();
    let rig = InvokeRig::new(&tasks, Some(&app), "");
    app.stop().await;
    let expected =
        format!("the app at port {port} has not answered within 0.9 s; nothing was sent to it");
    // The node may have met the app before it ended.
    loop {
        let request = Request::builder()
            .uri("/v1.0/invoke/own/method/m")
            .header("grpc-timeout", "1S");
        let (status, body) = rig.send(request.body(Body::empty()).unwrap()).await;
        if status == 500 && body.contains(&expected) {
            break;
        }
        assert!(body.contains("refused"), "{status} {body}");
    }
    rig.end().await;
}

#[tokio::test]
async fn redirects_are_followed_for_an_endpoint_and_not_for_a_url() {
    let tasks = Tasks::new();
    let outside = App::plain().await;
    outside.on("/hello", async |call| match call.query.as_deref() {
        Some("a=1") => Reply::ok().body("outside"),
        _ => Reply::status(404),
    });
    outside.on("/moved", async |_| {
        Reply::status(301).header("location", "/hello?a=1")
    });
    let at = outside.address;
    let yaml = format!(
        "kind: HTTPEndpoint\nmetadata:\n  name: ext.end.point\nspec:\n  baseUrl: http://{at}\n  headers:\n  - {{name: x-key, value: k}}\n"
    );
    let rig = InvokeRig::new(&tasks, None, &yaml);
    for target in [
        format!("http://{at}"),
        format!("http%3A%2F%2F{at}"),
        "ext.end.point".to_owned(),
    ] {
        let answered = rig
            .get(&format!("/v1.0/invoke/{target}/method/hello?a=1"))
            .await;
        assert_eq!(answered, (StatusCode::OK, "outside".to_owned()), "{target}");
        let seen = outside.calls().pop().unwrap();
        assert_eq!(
            seen.headers.contains_key("x-key"),
            target == "ext.end.point"
        );
        assert_eq!(seen.headers["host"], at.to_string().as_str());
        assert!(
            !seen.headers.contains_key("dapr-caller-app-id")
                && !seen.headers.contains_key("dapr-api-token")
        );
    }
    assert_eq!(
        rig.get(&format!("/v1.0/invoke/http://{at}/method/moved"))
            .await
            .0,
        301
    );
    assert_eq!(
        rig.get("/v1.0/invoke/ext.end.point/method/moved").await,
        (StatusCode::OK, "outside".to_owned())
    );
    let posted = Request::builder()
        .method("POST")
        .uri("/v1.0/invoke/ext.end.point/method/moved");
    assert_eq!(
        rig.send(posted.body(Body::full("x")).unwrap()).await.1,
        "outside"
    );
    rig.end().await;
}

#[tokio::test]
async fn events_are_marked_and_arrive_one_by_one() {
    let tasks = Tasks::new();
    let outside = App::plain().await;
    let (reply, next) = Reply::ok().stream();
    let reply = Arc::new(Mutex::new(Some(reply)));
    outside.on("/events", move |_| {
        let reply = reply.lock().take().unwrap();
        async { reply }
    });
    let rig = InvokeRig::new(&tasks, None, "");
    let request = Request::builder()
        .uri(format!(
            "/v1.0/invoke/http://{}/method/events",
            outside.address
        ))
        .header("accept", " Text/Event-Stream ")
        .body(Body::empty())
        .unwrap();
    let response = rig.invoker.handle(request).await;
    for (name, value) in [
        ("content-type", "text/event-stream"),
        ("cache-control", "no-cache"),
        ("connection", "keep-alive"),
    ] {
        assert_eq!(response.headers()[name], value);
    }
    let mut body = response.into_body();
    for event in ["data: 1\n\n", "data: 2\n\n"] {
        next.send(event.into()).await.unwrap();
        assert_eq!(body.next_chunk().await.unwrap().unwrap(), event);
    }
    drop(next);
    assert!(body.next_chunk().await.unwrap().is_none());
    rig.end().await;
}

#[tokio::test]
async fn a_body_that_becomes_too_large_on_its_way_is_500_with_the_reason() {
    let tasks = Tasks::new();
    let app = telling().await;
    let rig = InvokeRig::new(&tasks, Some(&app), "");
    let (sender, body) = Body::channel(2);
    sender
        .send(Ok(bytes::Bytes::from_static(b"so far")))
        .await
        .unwrap();
    sender
        .send(Err(callboard_http::body::Error::TooLarge))
        .await
        .unwrap();
    let request = Request::builder()
        .method("POST")
        .uri("/v1.0/invoke/own/method/m")
        .body(body)
        .unwrap();
    let (status, body) = rig.send(request).await;
    assert_eq!(status, 500);
    assert!(
        body.contains("failed to invoke, id: own, err: stream too large"),
        "{body}"
    );
    rig.end().await;
}

fn endpoint(name: &str, port: u16, root: Option<&str>, client: &(String, String)) -> String {
    let block = |field: &str, pem: &str| {
        let lines: String = pem
            .lines()
            .map(|line| format!("        {line}\n"))
            .collect();
        format!("    {field}:\n      value: |\n{lines}")
    };
    let mut yaml = format!(
        "---\nkind: HTTPEndpoint\nmetadata:\n  name: {name}\nspec:\n  baseUrl: https://localhost:{port}\n  clientTLS:\n    renegotiation: RenegotiateNever\n"
    );
    if let Some(root) = root {
        yaml += &block("rootCA", root);
    }
    yaml + &block("certificate", &client.0) + &block("privateKey", &client.1)
}

#[tokio::test]
async fn a_tls_endpoint_needs_the_right_root_and_the_right_client_certificate() {
    let tasks = Tasks::new();
    let (authority, stranger) = (Authority::new("own"), Authority::new("stranger"));
    let server = App::with_tls(json!({}), authority.server_config()).await;
    server.respond_with("/x", 200, "ok-TLS");
    let (port, root) = (server.port(), authority.pem());
    let (right, wrong) = (authority.issue(), stranger.issue());
    let yaml = [
        endpoint("right", port, Some(&root), &right),
        endpoint("wrong-client", port, Some(&root), &wrong),
        endpoint("wrong-root", port, Some(&stranger.pem()), &right),
        endpoint("no-root", port, None, &right),
    ]
    .concat();
    let rig = InvokeRig::new(&tasks, None, &yaml);
    assert_eq!(
        rig.get("/v1.0/invoke/right/method/x").await,
        (StatusCode::OK, "ok-TLS".to_owned())
    );
    assert_eq!(
        rig.message("/v1.0/invoke/wrong-client/method/x").await.0,
        500
    );
    for name in ["wrong-root", "no-root"] {
        let (status, message) = rig.message(&format!("/v1.0/invoke/{name}/method/x")).await;
        assert_eq!(status, 500);
        assert!(
            message.contains("tls: failed to verify certificate"),
            "{message}"
        );
    }
    rig.end().await;
}
