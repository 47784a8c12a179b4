//! Invocation if the caller, the app or both use gRPC.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use callboard_http::escaping::{PlusMeaning, percent_decode};
use callboard_proto::Any;
use callboard_tests::app::{App, Call, MAX_STREAMS, Reply};
use callboard_tests::grpc::common::http_extension::Verb;
use callboard_tests::grpc::common::{HttpExtension, InvokeRequest, InvokeResponse};
use callboard_tests::grpc::runtime::InvokeServiceRequest;
use callboard_tests::grpc::{client, message, metadata_value, ok_reply, reason, refusal};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually, stays};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tonic::Code;

use crate::stage::{Stage, plain_stage};

const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";

fn asked(method: &str, verb: Verb, data: &str) -> InvokeServiceRequest {
    InvokeServiceRequest {
        id: "myapp".to_owned(),
        message: Some(InvokeRequest {
            method: method.to_owned(),
            data: Some(Any {
                type_url: String::new(),
                value: data.as_bytes().to_vec(),
            }),
            content_type: "text/plain".to_owned(),
            http_extension: Some(HttpExtension {
                verb: verb.into(),
                querystring: "a=1&b=%20".to_owned(),
            }),
        }),
    }
}

/// An app that answers with the request that it got, and refuses the method `fail`.
async fn echo(setup: Setup) -> (App, Node) {
    let app = App::plain().await;
    app.on(ON_INVOKE, |call| async move {
        let request: InvokeRequest = message(call.body);
        if request.method == "fail" {
            return refusal(Code::NotFound, "not%20here");
        }
        let content_type = request.content_type;
        ok_reply(&InvokeResponse {
            data: request.data,
            content_type,
        })
        .header("x-own", "1")
    });
    let node = setup.app(&app).arg("--app-protocol=grpc").ready().await;
    (app, node)
}

fn seen(call: &Call) -> InvokeRequest {
    message(call.body.clone())
}

#[tokio::test]
async fn a_query_reaches_a_grpc_app_as_it_is_and_an_http_app_escaped() {
    const QUERY: &str = "q=\"a b\"#1&rate=5%20\n ";
    let mut request = asked("find", Verb::Get, "");
    let message = request.message.as_mut().unwrap();
    message.http_extension.as_mut().unwrap().querystring = QUERY.to_owned();

    let (app, node) = echo(Setup::default()).await;
    client(&node)
        .await
        .invoke_service(request.clone())
        .await
        .unwrap();
    let call = app.calls_to(ON_INVOKE).remove(0);
    assert_eq!(seen(&call).http_extension.unwrap().querystring, QUERY);
    assert_eq!(call.header("callboard-query"), None);

    let app = App::plain().await;
    app.respond_with("/find", 200, "");
    let node = Setup::default().app(&app).ready().await;
    client(&node).await.invoke_service(request).await.unwrap();
    let call = app.calls_to("/find").remove(0);
    assert_eq!(
        call.query.as_deref(),
        Some("q=%22a%20b%22%231&rate=5%20%0A%20")
    );
    assert_eq!(call.header("callboard-query"), None);
}

#[tokio::test]
async fn the_callbacks_of_an_app_never_pass_the_proxy() {
    let (app, node) = echo(Setup::default()).await;
    for path in [
        ON_INVOKE,
        "/dapr.proto.runtime.v1.AppCallbackAlpha/OnJobEventAlpha1",
    ] {
        let call = callboard_tests::http::request(node.grpc(), "POST", path)
            .h2()
            .header("content-type", "application/grpc")
            .header("dapr-app-id", "myapp");
        let refused = call.body(callboard_tests::grpc::frame(&())).send().await;

        assert_eq!(refused.header("grpc-status"), Some("7"), "{path}");
        assert_eq!(app.count(path), 0);
    }
}

/// daprd/serviceinvocation/grpc/fuzz.go
#[tokio::test]
async fn random_methods_and_data_of_a_grpc_caller_reach_an_http_app_unchanged() {
    const LETTERS: &str = "aZ09 -_~!$&'()*+,;=:@\"<>[]{}|^`\u{e4}\u{3bb}\u{732b}";
    let app = App::plain().await;
    app.on("/", |call| async move { Reply::ok().body(call.body) });
    let node = Setup::default().app(&app).ready().await;
    let mut client = client(&node).await;
    let mut dice = StdRng::seed_from_u64(0x0067_7270_6303);
    for _ in 0..200 {
        let length = dice.random_range(1..24);
        let method: String = (0..length)
            .filter_map(|_| LETTERS.chars().choose(&mut dice))
            .collect();
        let value: Vec<u8> = (0..dice.random_range(0..512))
            .map(|_| dice.random())
            .collect();
        let mut request = asked(&method, Verb::Put, "");
        request.message.as_mut().expect("a message").data = Some(Any {
            type_url: String::new(),
            value: value.clone(),
        });
        let response = client
            .invoke_service(request)
            .await
            .unwrap_or_else(|status| panic!("{method:?}: {status}"));
        assert_eq!(
            response.into_inner().data.expect("data").value,
            value,
            "{method:?}"
        );
        let seen = app.invocations().pop().expect("a call");
        let path = percent_decode(seen.path.as_bytes(), PlusMeaning::Literal).expect("a path");
        assert_eq!(
            (String::from_utf8_lossy(&path), seen.query.as_deref()),
            (format!("/{method}").into(), Some("a=1&b=%20"))
        );
    }
}

#[tokio::test]
async fn a_percent_sign_in_a_grpc_method_is_literal() {
    let Stage { node, app } = plain_stage().await;
    app.respond_with("/100%25", 200, "");
    client(node)
        .await
        .invoke_service(asked("100%", Verb::Get, ""))
        .await
        .expect("an answer");
    assert_eq!(app.calls_to("/100").pop().expect("a call").path, "/100%25");
}

/// dapr.md 1.4, 1.5, 9.9
#[tokio::test]
async fn a_grpc_caller_reaches_an_http_app() {
    let app = App::plain().await;
    app.on("/", |call| async move {
        let query = call.query.clone().unwrap_or_default();
        let status = if call.path == "/teapot" { 404 } else { 201 };
        Reply::status(status)
            .header("content-type", "c/d")
            .header("x-own", "2")
            .body(format!("{} {query} {}", call.path, call.text()))
    });
    let node = Setup::default().app(&app).ready().await;
    let mut client = client(&node).await;
    let mut request = tonic::Request::new(asked("a/../b%2Fc", Verb::Put, "in"));
    request
        .metadata_mut()
        .insert("x-mine", "3".parse().expect("a value"));
    let response = client.invoke_service(request).await.expect("an answer");
    let metadata = |name| metadata_value(response.metadata(), name);
    assert_eq!(
        (metadata("dapr-http-status"), metadata("x-own")),
        (Some("201"), Some("2"))
    );
    let response = response.into_inner();
    assert_eq!(
        (
            response.content_type.as_str(),
            &response.data.expect("data").value[..]
        ),
        ("c/d", &b"/b%2Fc a=1&b=%20 in"[..])
    );
    let call = app.invocations().pop().expect("a call");
    assert_eq!(
        (
            call.method.as_str(),
            call.header("content-type"),
            call.header("x-mine")
        ),
        ("PUT", Some("text/plain"), Some("3"))
    );
    assert_eq!(
        (call.header("dapr-caller-app-id"), call.header("te")),
        (Some("myapp"), None)
    );

    let refused = client
        .invoke_service(asked("teapot", Verb::Get, "in"))
        .await
        .expect_err("404");
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::NotFound, "Not Found")
    );
    assert_eq!(
        metadata_value(refused.metadata(), "dapr-http-status"),
        Some("404")
    );
    assert_eq!(reason(&refused), "Not Found");

    let nowhere = InvokeServiceRequest {
        id: "a.b.c".to_owned(),
        ..asked("m", Verb::Get, "")
    };
    let refused = client
        .invoke_service(nowhere)
        .await
        .expect_err("no such app");
    let text = "failed to invoke, id: a.b.c, err: invalid app id a.b.c, and no service of this \
                name is registered";
    assert_eq!((refused.code(), refused.message()), (Code::Internal, text));
    assert_eq!(reason(&refused), "ERR_DIRECT_INVOKE");
}

/// daprd/serviceinvocation/grpc/contentlength.go; dapr.md 1.5, 1.10
#[tokio::test]
async fn an_http_caller_reaches_a_grpc_app() {
    let (app, node) = echo(Setup::default()).await;
    let request = node
        .put("/v1.0/invoke/myapp/method/a/b?x=1&y")
        .header("content-type", "a/b")
        .header("x-mine", "3");
    let answered = request
        .header("accept", "c/d")
        .body("in")
        .send()
        .await
        .expect(200);
    assert_eq!(
        (answered.text().as_str(), answered.header("content-type")),
        ("in", Some("a/b"))
    );
    assert_eq!(answered.header("x-own"), Some("1"));
    let call = app.calls_to(ON_INVOKE).pop().expect("a call");
    let request = seen(&call);
    let extension = request.http_extension.clone().expect("a verb");
    assert_eq!(
        (
            request.method.as_str(),
            extension.verb(),
            extension.querystring.as_str()
        ),
        ("a/b", Verb::Put, "x=1&y")
    );
    assert_eq!(
        (call.header("x-mine"), call.header("dapr-accept")),
        (Some("3"), Some("c/d"))
    );
    assert!(
        call.header("grpc-trace-bin").is_some()
            && call.header("content-type") == Some("application/grpc")
    );

    let refused = node
        .post("/v1.0/invoke/myapp/method/fail")
        .send()
        .await
        .expect(404);
    assert_eq!(
        refused.json(),
        serde_json::json!({"code": 5, "message": "not here"})
    );
    assert!(
        !refused
            .headers
            .keys()
            .any(|name| name.as_str().starts_with("callboard-")),
        "{:?}",
        refused.headers
    );
}

/// dapr.md 1.2, 1.5, 1.10: when caller and app both speak gRPC, nothing is lost between them.
#[tokio::test]
async fn a_grpc_caller_reaches_a_grpc_app_with_types_and_statuses() {
    let (app, node) = echo(Setup::default()).await;
    let mut client = client(&node).await;
    let mut request = asked("a%2Fb", Verb::Post, "in");
    let sent = request.message.as_mut().expect("a message");
    sent.data = Some(Any {
        type_url: "type.googleapis.com/x.Y".to_owned(),
        value: b"in".to_vec(),
    });
    sent.content_type = String::new();
    let answered = client
        .invoke_service(request)
        .await
        .expect("an answer")
        .into_inner();
    let data = answered.data.expect("data");
    assert_eq!(
        (data.type_url.as_str(), &data.value[..]),
        ("type.googleapis.com/x.Y", &b"in"[..])
    );
    assert_eq!(answered.content_type, "application/x-protobuf");
    assert_eq!(
        seen(&app.calls_to(ON_INVOKE)[0]).method,
        "a%2Fb",
        "escapes are the app's business"
    );
    let refused = client
        .invoke_service(asked("fail", Verb::Post, ""))
        .await
        .expect_err("it refuses");
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::NotFound, "not here")
    );
}

/// daprd/serviceinvocation/grpc/appapitoken/selfwithtoken.go, selfnotoken.go and
/// daprapitoken/remotenotoken.go (its own half)
#[tokio::test]
async fn an_app_sees_its_own_token_and_never_the_nodes() {
    for token in [Some("of the app"), None] {
        let setup = Setup::default().env("DAPR_API_TOKEN", "of the node");
        let setup = token
            .into_iter()
            .fold(setup, |setup, token| setup.env("APP_API_TOKEN", token));
        let (app, node) = echo(setup).await;
        let mut request = tonic::Request::new(asked("m", Verb::Post, ""));
        request
            .metadata_mut()
            .insert("dapr-api-token", "of the node".parse().expect("a value"));
        client(&node)
            .await
            .invoke_service(request)
            .await
            .expect("an answer");
        assert_eq!(app.calls_to(ON_INVOKE)[0].header("dapr-api-token"), token);
    }
}

/// daprd/serviceinvocation/grpc/connpool.go: calls share a connection, and calls beyond the app's
/// limit wait.
#[tokio::test]
async fn calls_over_the_concurrency_limit_of_an_app_wait() {
    static UNDER_WAY: AtomicUsize = AtomicUsize::new(0);
    static MOST: AtomicUsize = AtomicUsize::new(0);
    let (app, node) = echo(Setup::default()).await;
    app.on(ON_INVOKE, |_| async {
        MOST.fetch_max(
            UNDER_WAY.fetch_add(1, Ordering::SeqCst) + 1,
            Ordering::SeqCst,
        );
        busy(Duration::from_millis(100)).await;
        UNDER_WAY.fetch_sub(1, Ordering::SeqCst);
        ok_reply(&InvokeResponse::default())
    });
    let client = client(&node).await;
    let calls = (0..150).map(async |_| {
        client
            .clone()
            .invoke_service(asked("m", Verb::Post, "in"))
            .await
    });
    assert!(join_all(calls).await.iter().all(Result::is_ok));
    let most = MOST.load(Ordering::SeqCst);
    assert!(
        (20..=MAX_STREAMS as usize).contains(&most),
        "{most} at a time"
    );
    assert!(app.connections() <= 3, "{}", app.connections());
}

/// daprd/serviceinvocation/grpc/connpoolgrow.go
#[tokio::test]
async fn calls_over_the_limit_of_a_shared_connection_open_another_one() {
    /// Calls that share a connection to an app.
    const SHARED: usize = 2_048;
    static GATE: Gate = Gate::closed();
    let (app, node) = echo(Setup::default()).await;
    app.on(ON_INVOKE, |_| async {
        GATE.enter().await;
        ok_reply(&InvokeResponse::default())
    });
    // One connection of a client carries a thousand calls at a time.
    let clients = [
        client(&node).await,
        client(&node).await,
        client(&node).await,
    ];
    let calls = (0..SHARED + 2).map(|n| {
        let mut client = clients[n % clients.len()].clone();
        tokio::spawn(async move {
            client
                .invoke_service(asked("m", Verb::Post, ""))
                .await
                .is_ok()
        })
    });
    let calls: Vec<_> = calls.collect();
    eventually(TIMEOUT, "there is another connection", async || {
        (app.connections() >= 2).then_some(())
    })
    .await;
    GATE.open();
    for call in calls {
        assert!(call.await.expect("sent"));
    }
}

/// The node does not ask for subscriptions, so each call that the app sees is one of the test.
const ONLY_INVOKED: [&str; 2] = ["--app-protocol=grpc", "--disable-init-endpoints=subscribe"];

/// daprd/serviceinvocation/grpc/appconnredial.go
#[tokio::test]
async fn an_app_whose_port_accepts_and_says_nothing_is_reached_when_it_speaks() {
    let silent = TcpListener::bind(("127.0.0.1", 0))
        .await
        .expect("a free port");
    let address = silent.local_addr().expect("its address");
    let accepted = Arc::new(Semaphore::new(0));
    let stalls = tokio::spawn({
        let accepted = accepted.clone();
        async move {
            let mut streams = Vec::new();
            while let Ok((stream, _)) = silent.accept().await {
                streams.push(stream);
                accepted.add_permits(1);
            }
        }
    });
    let node = Setup::default()
        .app_at(address)
        .args(&ONLY_INVOKED)
        .ready()
        .await;
    let mut client = client(&node).await;
    // The first connections come from the node itself, which looks for its app.
    accepted.forget_permits(usize::MAX >> 3);
    let early = tokio::spawn({
        let mut client = client.clone();
        async move { client.invoke_service(asked("m", Verb::Post, "")).await }
    });
    let _connected = accepted.acquire().await.expect("it is open");
    stalls.abort();
    early
        .await
        .expect("sent")
        .expect_err("the app has not answered");
    let app = App::listening(serde_json::json!({}), address.port()).await;
    app.on(ON_INVOKE, |_| async {
        ok_reply(&InvokeResponse::default())
    });
    eventually(TIMEOUT, "the app is found", async || {
        client
            .invoke_service(asked("m", Verb::Post, ""))
            .await
            .ok()
            .map(drop)
    })
    .await;
}

/// Servers in Python and Go close a connection on which a client pings them more often than every
/// five minutes.
#[tokio::test]
async fn an_app_that_takes_long_to_answer_is_not_pinged() {
    /// Earlier versions pinged every 10 seconds.
    const QUIET: Duration = Duration::from_secs(12);
    const SETTINGS: u8 = 4;
    const HEADERS: u8 = 1;
    const PING: u8 = 6;
    let (calls, pings) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (called, pinged) = (calls.clone(), pings.clone());
    // This app accepts calls, and answers none.
    let app = App::scripted(move |mut stream| {
        let (called, pinged) = (called.clone(), pinged.clone());
        async move {
            let (mut preface, mut head) = ([0; 24], [0; 9]);
            if stream.read_exact(&mut preface).await.is_err()
                || stream.write_all(&settings(0)).await.is_err()
            {
                return;
            }
            while stream.read_exact(&mut head).await.is_ok() {
                let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
                let mut payload = vec![0; length as usize];
                if stream.read_exact(&mut payload).await.is_err() {
                    return;
                }
                match (head[3], head[4] & 1) {
                    (SETTINGS, 0) => drop(stream.write_all(&settings(1)).await),
                    (HEADERS, _) => drop(called.fetch_add(1, Ordering::SeqCst)),
                    (PING, 0) => drop(pinged.fetch_add(1, Ordering::SeqCst)),
                    _ => {}
                }
            }
        }
    })
    .await;
    let node = Setup::default().app(&app).args(&ONLY_INVOKED).ready().await;
    let before = calls.load(Ordering::SeqCst);
    let mut client = client(&node).await;
    let call = tokio::spawn(async move { client.invoke_service(asked("m", Verb::Post, "")).await });
    eventually(TIMEOUT, "the app has the call", async || {
        (calls.load(Ordering::SeqCst) > before).then_some(())
    })
    .await;
    stays(QUIET, "the number of pings", 0, async || {
        pings.load(Ordering::SeqCst)
    })
    .await;
    assert!(!call.is_finished());
}

/// A frame of HTTP/2 without settings.
const fn settings(flags: u8) -> [u8; 9] {
    [0, 0, 0, 4, flags, 0, 0, 0, 0]
}

/// The same if no process listens on the app's port for a while.
#[tokio::test]
async fn an_app_that_was_down_is_reached_again() {
    let (app, mut node) = echo(Setup::default()).await;
    let port = app.port();
    app.stop().await;
    let mut client = client(&node).await;
    let refused = client
        .invoke_service(asked("m", Verb::Post, ""))
        .await
        .expect_err("the app is down");
    assert_eq!(refused.code(), Code::Internal);
    let back = App::listening(serde_json::json!({}), port).await;
    back.on(ON_INVOKE, |_| async {
        ok_reply(&InvokeResponse::default())
    });
    node.wait_ready().await;
    client
        .invoke_service(asked("m", Verb::Post, ""))
        .await
        .expect("it is back");
    back.wait_for(1, ON_INVOKE, TIMEOUT).await;
}

/// dapr.md 3.2: the node checks health over gRPC; an app that does not implement the health service
/// counts as healthy.
#[tokio::test]
async fn a_grpc_app_is_asked_for_its_health() {
    const HEALTH: &str = "/dapr.proto.runtime.v1.AppCallbackHealthCheck/HealthCheck";
    let app = App::plain().await;
    app.on(HEALTH, |_| async { refusal(Code::Unimplemented, "") });
    app.on(ON_INVOKE, |_| async {
        ok_reply(&InvokeResponse::default())
    });
    let setup = Setup::default()
        .app(&app)
        .args(&["--app-protocol=grpc", "--enable-app-health-check"]);
    let node = setup
        .args(&[
            "--app-health-probe-interval=1",
            "--app-health-probe-timeout=1000",
            "--app-health-threshold=2",
        ])
        .ready()
        .await;
    let mut client = client(&node).await;
    client
        .invoke_service(asked("m", Verb::Post, ""))
        .await
        .expect("it is well");
    app.on(HEALTH, |_| async { refusal(Code::Unavailable, "") });
    node.wait_log("health checks fail", TIMEOUT).await;
    let failed = "dapr_grpc_io_healthprobes_completed_count{grpc_client_status=\"Unavailable\"}";
    assert!(node.metric(failed).await >= 2);
    let among_calls =
        format!("dapr_grpc_io_client_completed_rpcs{{grpc_client_method=\"{HEALTH}\"}}");
    assert_eq!(node.metric(&among_calls).await, 0);
    let refused = client
        .invoke_service(asked("m", Verb::Post, ""))
        .await
        .expect_err("it is unwell");
    assert!(
        refused.message().contains("app is not in a healthy state"),
        "{refused:?}"
    );
    app.hold_at(HEALTH, &Arc::new(Gate::closed()));
    let late = "dapr_grpc_io_healthprobes_completed_count{grpc_client_status=\"DeadlineExceeded\"}";
    eventually(TIMEOUT, late, async || {
        (node.metric(late).await > 0).then_some(())
    })
    .await;
}
