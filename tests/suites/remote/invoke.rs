//! Invocation of apps beside other nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use callboard_tests::app::{App, Reply, TRUNCATED_RESPONSE};
use callboard_tests::grpc::client;
use callboard_tests::grpc::common::InvokeRequest;
use callboard_tests::grpc::runtime::InvokeServiceRequest;
use callboard_tests::http::{TestResponse, read_body_length, send_chunks};
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::process::{peak_memory, reset_peak_memory};
use callboard_tests::wait::{TIMEOUT, busy, eventually, stays};
use callboard_tests::websocket;
use futures_util::future::join_all;
use serde_json::json;

use crate::stage::{guest, guest_setup, stage};

const MIB: usize = 1 << 20;
/// The most that a transfer may add to the memory of each node, by dapr.md 1.8.
const MEMORY: u64 = 80 << 20;

/// Waits until a node knows the app.
async fn known(node: &Node, app_id: &str) {
    eventually(TIMEOUT, "the app is known", async || {
        let response = node
            .get(&format!("/v1.0/invoke/{app_id}/method/healthz"))
            .send()
            .await;
        (response.status == 200).then_some(())
    })
    .await;
}

/// A node that calls, and a node whose app is called. That app has the id `callee`.
async fn pair(callee: &str, app: &App, change: impl Fn(Setup) -> Setup) -> (Node, Node) {
    let called = guest(change(Setup::new(callee).app(app))).await;
    let calling = guest(change(Setup::new(&format!("{callee}-caller")))).await;
    known(&calling, callee).await;
    (calling, called)
}

/// The app's node runs, but the app does not listen on its port yet.
#[tokio::test]
async fn an_app_that_starts_beside_another_node_is_waited_for_and_called_once() {
    let port = ports::free();
    let _node = guest_setup(Setup::new("late").app_at(([127, 0, 0, 1], port).into()))
        .await
        .start()
        .await;
    let caller = stage().await.node(0);
    let path = "/v1.0/invoke/late/method/healthz";
    eventually(
        TIMEOUT,
        "the caller knows the node, and says that its app has not answered",
        async || {
            let response = caller.post(path).body("x").send().await;
            response
                .text()
                .contains("does not accept connections on its --app-port within 5.0 s")
                .then_some(())
        },
    )
    .await;
    let call = tokio::spawn(caller.post(path).body("x").send());
    stays(
        Duration::from_millis(500),
        "that the call is answered",
        false,
        async || call.is_finished(),
    )
    .await;
    let app = App::listening(serde_json::json!({}), port).await;
    call.await.expect("sent").expect(200);
    assert_eq!(app.count("/healthz"), 1);
}

/// While the app restarts, nodes still assume that it listens.
#[tokio::test]
async fn calls_wait_for_an_app_that_has_just_closed_its_port() {
    let mut app = App::plain().await;
    let (calling, called) = pair("restarted", &app, |setup| setup).await;
    let path = "/v1.0/invoke/restarted/method/healthz";
    app.die().await;
    let restart = async {
        called.wait_log("the app's port is closed", TIMEOUT).await;
        app.start_again().await;
    };
    let call = |node: &Node| node.post(path).body("x").send();
    let (one, other, ()) = tokio::join!(call(&calling), call(&called), restart);
    one.expect(200);
    other.expect(200);
}

#[tokio::test]
async fn callbacks_of_the_app_of_another_node_cannot_be_invoked() {
    let app = App::hosting(&["Cart"]).await;
    let (calling, _called) = pair("carts", &app, |setup| setup).await;
    let call = calling.put("/v1.0/invoke/carts/method/actors/Cart/alice/method/pay");
    call.send().await.expect_error(
        403,
        "ERR_DIRECT_INVOKE",
        "only the node of the app may call",
    );
    assert_eq!(app.count("/actors/Cart"), 0);
}

#[tokio::test]
async fn a_websocket_reaches_the_app_of_its_node_and_of_another_one() {
    let app = websocket::echo_app().await;
    let (calling, called) = pair("socket", &app, |setup| setup).await;
    for node in [&calling, &called] {
        websocket::expect_echo(node.http(), "/v1.0/invoke/socket/method/live?x=1").await;
    }
}

/// Dapr's dashboards show which app calls which.
#[tokio::test]
async fn calls_between_nodes_are_counted_by_app_at_both_of_them() {
    let app = App::plain().await;
    let (calling, called) = pair("counted", &app, |setup| setup).await;
    let counted =
        |name: &str, labels: &str| format!("dapr_runtime_service_invocation_{name}{{{labels}}}");
    let (callee, caller) = ("app_id=\"counted\"", "_app_id=\"counted-caller\"");
    let asked = calling
        .metric(&counted(
            "req_sent_total",
            "dst_app_id=\"counted\",type=\"unary\"",
        ))
        .await;
    assert!(asked > 0);
    for name in ["res_recv_total", "res_recv_latency_ms_count"] {
        assert_eq!(
            calling
                .metric(&counted(name, "src_app_id=\"counted\",status=\"200\""))
                .await,
            asked,
            "{name}"
        );
    }
    for name in ["req_recv_total", "res_sent_total"] {
        assert_eq!(
            called
                .metric(&counted(name, &format!("{callee},{caller}")))
                .await,
            asked,
            "{name}"
        );
    }
}

/// daprd/serviceinvocation/http/contentlength.go
#[tokio::test]
async fn a_response_body_of_another_nodes_app_comes_back_byte_for_byte() {
    let app = App::plain().await;
    let _node = guest(Setup::new("lengths").app(&app)).await;
    let caller = stage().await.node(0);
    known(caller, "lengths").await;
    let texts = ["null", "", "{\"a\": 1}", "some text", "false", "0", "\"\""]
        .map(|text| text.as_bytes().to_vec());
    for body in texts.into_iter().chain([vec![b'x'; 8_192]]) {
        let sent = body.clone();
        app.on("/body", move |_| {
            let reply = Reply::ok().body(sent.clone());
            async { reply }
        });
        let response = caller
            .get("/v1.0/invoke/lengths/method/body")
            .send()
            .await
            .expect(200);
        assert!(
            response
                .header("content-length")
                .is_none_or(|length| length == body.len().to_string())
        );
        assert_eq!(response.body, body);
    }
}

/// daprd/serviceinvocation/http/contentlength.go: a response shorter than its Content-Length. Dapr
/// forwards it.
#[tokio::test]
async fn a_truncated_answer_of_another_nodes_app_is_an_error() {
    let app = App::raw(json!({}), |_| TRUNCATED_RESPONSE.into()).await;
    let _node = guest(Setup::new("too-long").app(&app)).await;
    let caller = stage().await.node(0);
    known(caller, "too-long").await;
    // The node may notice the end before or after it has sent the head.
    for _ in 0..20 {
        let response = caller
            .get("/v1.0/invoke/too-long/method/stale")
            .try_send()
            .await;
        let is_refusal = |response: &TestResponse| {
            response.status >= 500 && response.text().contains("unexpected EOF")
        };
        assert!(response.as_ref().map_or(true, is_refusal), "{response:?}");
    }
}

/// daprd/serviceinvocation/http/appapitoken/remotereceiverhastoken.go
#[tokio::test]
async fn an_app_sees_the_token_of_its_own_node() {
    let app = App::plain().await;
    let _node = guest(Setup::new("tokened").app(&app).env("APP_API_TOKEN", "abc")).await;
    let caller = stage().await.node(0);
    known(caller, "tokened").await;
    let path = "/v1.0/invoke/tokened/method/healthz";
    caller
        .get(path)
        .header("dapr-api-token", "other")
        .send()
        .await
        .expect(200);
    assert!(
        app.calls_to("/healthz")
            .iter()
            .all(|call| call.header("dapr-api-token") == Some("abc"))
    );
}

/// daprd/serviceinvocation/http/appapitoken/remotereceivernotoken.go
#[tokio::test]
async fn an_app_does_not_see_the_token_of_the_callers_app() {
    let (app, calling) = (App::plain().await, App::plain().await);
    let _node = guest(Setup::new("tokenless").app(&app)).await;
    let caller = guest(
        Setup::new("tokenless-caller")
            .app(&calling)
            .env("APP_API_TOKEN", "abc"),
    )
    .await;
    known(&caller, "tokenless").await;
    assert!(
        app.calls_to("/healthz")
            .iter()
            .all(|call| call.header("dapr-api-token").is_none())
    );
}

/// dapr.md 1.4: which headers the node adds, and that a caller cannot choose its own identity.
#[tokio::test]
async fn an_app_beside_another_node_gets_the_callers_identity_and_address() {
    let app = App::plain().await;
    app.respond_with("/who", 200, "");
    let (calling, _called) = pair("asked", &app, |setup| setup).await;
    let request = calling
        .get("/v1.0/invoke/asked/method/who")
        .header("dapr-caller-app-id", "liar");
    request
        .header("x-forwarded-for", "192.0.2.1")
        .send()
        .await
        .expect(200);
    let call = &app.calls_to("/who")[0];
    let said = [
        "dapr-caller-app-id",
        "dapr-caller-namespace",
        "dapr-callee-app-id",
    ]
    .map(|name| call.header(name));
    assert_eq!(said, [Some("asked-caller"), Some("default"), Some("asked")]);
    let (ip, host) = (calling.peer().ip(), rustix::system::uname());
    let host = host.nodename().to_str().expect("a name in ASCII");
    let all = |name: &str| {
        call.headers
            .get_all(name)
            .iter()
            .map(|value| value.to_str().expect("text").to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        all("x-forwarded-for"),
        ["192.0.2.1".to_owned(), ip.to_string()]
    );
    assert_eq!(all("x-forwarded-host"), [host]);
    assert_eq!(all("forwarded"), [format!("for={ip};by={ip};host={host}")]);
}

/// dapr.md 9: metadata may be much larger than the head of an HTTP request. The calls of a node
/// share a connection.
#[tokio::test]
async fn large_metadata_reaches_an_app_beside_another_node() {
    let app = App::plain().await;
    app.respond_with("/m", 200, "");
    let (caller, _called) = pair("metadata", &app, |setup| setup).await;
    let message = Some(InvokeRequest {
        method: "m".to_owned(),
        ..InvokeRequest::default()
    });
    let mut request = tonic::Request::new(InvokeServiceRequest {
        id: "metadata".to_owned(),
        message,
    });
    request
        .metadata_mut()
        .insert("x-large", "x".repeat(300_000).parse().expect("a value"));
    client(&caller)
        .await
        .invoke_service(request)
        .await
        .expect("an answer");
    assert_eq!(
        app.invocations()
            .pop()
            .expect("a call")
            .header("x-large")
            .map(str::len),
        Some(300_000)
    );
}

/// DESIGN 2.4: for calls with a hash key, a hash ring selects the instance of the app.
#[tokio::test]
async fn calls_with_one_hash_key_meet_one_instance_and_few_keys_move_when_there_is_another() {
    let keys: Vec<_> = (0..64).map(|n| format!("key-{n}")).collect();
    let instance = async |n: usize| {
        let app = App::plain().await;
        app.respond_with("/who", 200, &n.to_string());
        (guest(Setup::new("keyed").app(&app)).await, app)
    };
    let mut instances = vec![instance(0).await, instance(1).await, instance(2).await];
    let caller = stage().await.node(0);
    let met = async || {
        let call = |key: &String| {
            caller
                .get("/v1.0/invoke/keyed/method/who")
                .header("callboard-hash-key", key)
                .send()
        };
        let responses = join_all(keys.iter().map(call)).await;
        responses
            .into_iter()
            .map(|response| response.expect(200).text())
            .collect::<Vec<_>>()
    };
    // An instance may appear or be lost in the middle of one round.
    let all_met = async |count: usize| {
        eventually(
            TIMEOUT,
            "every instance has its share, and keeps it",
            async || {
                let (first, second) = (met().await, met().await);
                let is_settled =
                    first.iter().collect::<BTreeSet<_>>().len() == count && second == first;
                if !is_settled {
                    println!("keys met {first:?}, then {second:?}");
                }
                is_settled.then_some(first)
            },
        )
        .await
    };
    let before = all_met(3).await;
    instances.push(instance(3).await);
    let after = all_met(4).await;
    let moved: Vec<_> = before
        .iter()
        .zip(&after)
        .filter(|(before, after)| before != after)
        .collect();
    assert!(
        moved.iter().all(|(_, after)| *after == "3") && moved.len() <= keys.len() / 2,
        "{moved:?}"
    );
    let (mut last, _app) = instances.pop().expect("there are four");
    last.terminate();
    last.wait_exit(TIMEOUT).await;
    assert_eq!(all_met(3).await, before, "what it had goes back");
}

/// daprd/serviceinvocation/http/streaming/responsememory.go, and requestmemory.go on two nodes
#[tokio::test]
async fn transfers_of_256_mebibytes_between_two_nodes_grow_neither_by_more_than_80() {
    let app = App::plain().await;
    app.on_stream("/up", async |request| {
        Reply::ok().body(read_body_length(request.into_body()).await.to_string())
    });
    app.on("/down", async |_| {
        let (reply, sender) = Reply::ok().stream();
        tokio::spawn(send_chunks(sender, Bytes::from(vec![b'd'; MIB]), 256));
        reply
    });
    let (calling, called) = pair("large", &app, |setup| setup.arg("--max-body-size=512Mi")).await;
    let nodes = [&calling, &called];
    let before = nodes.map(|node| reset_peak_memory(node.id()));
    let (request, sender) = calling.post("/v1.0/invoke/large/method/up").chunked();
    tokio::spawn(send_chunks(sender, Bytes::from(vec![b'u'; MIB]), 256));
    let response = request
        .timeout(Duration::from_secs(120))
        .send()
        .await
        .expect(200);
    assert_eq!(response.text(), (256 * MIB).to_string());
    let response = calling
        .get("/v1.0/invoke/large/method/down")
        .open()
        .await
        .expect("an answer");
    assert_eq!(response.status(), 200);
    assert_eq!(read_body_length(response.into_body()).await, 256 * MIB);
    for (node, before) in nodes.iter().zip(before) {
        let grown = peak_memory(node.id()).saturating_sub(before);
        assert!(
            grown < MEMORY,
            "{} has grown by {} MiB",
            node.app_id(),
            grown >> 20
        );
    }
}

/// daprd/serviceinvocation/http/streaming/idlepurge.go: the part that users see.
#[tokio::test]
async fn a_slow_stream_from_another_node_is_not_cut_as_idle() {
    /// Longer than a connection to an app may idle; those between nodes stay.
    const BETWEEN: Duration = Duration::from_secs(5);
    let app = App::plain().await;
    app.on("/slow", async |_| {
        let (reply, sender) = Reply::ok()
            .header("content-type", "text/event-stream")
            .stream();
        tokio::spawn(async move {
            for _ in 0..2 {
                sender
                    .send(Bytes::from_static(b"data: tick\n\n"))
                    .await
                    .expect("the node reads on");
                busy(BETWEEN).await;
            }
        });
        reply
    });
    let (calling, _called) = pair("slow", &app, |setup| setup).await;
    let response = calling
        .get("/v1.0/invoke/slow/method/slow")
        .send()
        .await
        .expect(200);
    assert_eq!(response.text(), "data: tick\n\n".repeat(2));
}

#[tokio::test]
async fn a_body_that_grows_over_the_limit_is_refused_with_the_name_of_the_limit() {
    let app = App::plain().await;
    app.respond_with("/up", 200, "");
    let (calling, _called) = pair("growing", &app, |setup| setup.arg("--max-body-size=1Mi")).await;
    let (request, sender) = calling.post("/v1.0/invoke/growing/method/up").chunked();
    // Only the last byte is over the limit, and the body does not end. A later write could meet the
    // closed connection.
    sender
        .send(Bytes::from(vec![b'x'; MIB + 1]))
        .await
        .expect("there is room for a chunk");
    let response = request.send().await;
    assert!(
        response.status >= 400 && response.text().contains("--max-body-size"),
        "{}",
        response.text()
    );
}
