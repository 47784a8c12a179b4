//! Under load, a node keeps within its memory and its descriptors, serves other clients, and names
//! what it refuses.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_tests::app::{App, Reply};
use callboard_tests::http::request;
use callboard_tests::ingress::IngressNode;
use callboard_tests::lan::skip;
use callboard_tests::node::{Node, Setup};
use callboard_tests::process::{peak_memory, reset_peak_memory};
use callboard_tests::raw::{read_request, send};
use callboard_tests::slots::Slot;
use callboard_tests::wait::{Gate, TIMEOUT, eventually, stays};
use callboard_tests::websocket;
use futures_util::future::join_all;
use rustix::process::{Resource, getrlimit};
use serde_json::json;
use tokio::net::TcpStream;

use crate::floods::raise_own_limit;

const LITTLE_MEMORY: &str = "--max-body-memory=32Mi";
/// By how much the memory of such a node may grow. Without its budget, it needs twice as much.
const MAX_GROWTH: u64 = 200 << 20;

/// The system refuses such a node more memory than 1.4 GB, and more descriptors than 20,000.
const CAPPED: [&str; 3] = ["prlimit", "--data=1400000000", "--nofile=20000:20000"];

fn with_little_memory(setup: Setup) -> Setup {
    setup.arg(LITTLE_MEMORY).wrapped_by(&CAPPED[..2])
}

/// Sends a request, and reads nothing.
async fn send_only(server: SocketAddr, verb: &str, path: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server).await.expect("connect");
    let length = body.len();
    let head = format!("{verb} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}");
    send(&mut stream, &format!("{head}\r\n\r\n{body}")).await;
    stream
}

async fn expect_overload(node: &Node, what: &str) {
    eventually(TIMEOUT, "the status lists the overload", async || {
        let status = node.get("/cluster/v1/status").send().await.expect(200);
        status.json()["problems"]
            .to_string()
            .contains(what)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_do_not_read_lose_their_responses_and_others_are_served() {
    const CLIENTS: usize = 40;
    /// More than the buffers of a socket take.
    const PHOTO_BYTES: usize = 12_000_000;
    let app = App::hosting(&["Cat"]).await;
    let photo = Bytes::from(vec![b'x'; PHOTO_BYTES]);
    app.on("/actors/Cat/", move |_| {
        std::future::ready(Reply::ok().body(photo.clone()))
    });
    let routes = json!({ "routes": { "/cats": "actor:Cat" } });
    let edge = IngressNode::start(&routes, |setup| with_little_memory(setup.app(&app))).await;
    let before = reset_peak_memory(edge.node.id());

    let mut silent = Vec::new();
    for number in 0..CLIENTS {
        silent.push(send_only(edge.address(), "POST", &format!("/cats/{number}/photo"), "").await);
    }
    app.wait_for(CLIENTS, "/actors/Cat/", TIMEOUT).await;

    // Unread responses take no memory from requests, even before their clients count as stalled.
    let upload = edge.post("/cats/felix/photo").body(vec![b'x'; 4_000_000]);
    assert_eq!(upload.send().await.expect(200).body.len(), PHOTO_BYTES);
    let growth = peak_memory(edge.node.id()) - before;
    assert!(growth < MAX_GROWTH, "{growth}");
    expect_overload(&edge.node, "slow clients have lost their responses").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_reads_that_nobody_reads_stay_within_the_budget() {
    let node = with_little_memory(Setup::default()).ready().await;
    let item = json!([{ "key": "large", "value": "x".repeat(1_000_000) }]);
    let save = node.post("/v1.0/state/statestore").json(&item);
    save.send().await.expect_empty();
    let before = reset_peak_memory(node.id());

    let (path, keys) = (
        "/v1.0/state/statestore/bulk",
        json!({ "keys": vec!["large"; 20] }),
    );
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(send_only(node.http(), "POST", path, &keys.to_string()).await);
    }
    for stream in &silent {
        stream.readable().await.expect("a response begins");
    }

    let values = node.post(path).json(&keys).send().await.expect(200);
    assert!(values.body.len() > 20_000_000);
    let growth = peak_memory(node.id()) - before;
    assert!(growth < MAX_GROWTH, "{growth}");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_timers_are_refused_and_large_reminders_wait_beyond_their_share_of_the_memory() {
    let (app, gate) = (App::hosting(&["Cat"]).await, Arc::new(Gate::closed()));
    app.hold_at("/actors/Cat/", &gate);
    let node = with_little_memory(Setup::default().app(&app)).ready().await;
    let schedule = |due| json!({ "dueTime": due, "data": "x".repeat(1_000_000) });

    let set_timer = async |name: usize| {
        let path = format!("/v1.0/actors/Cat/felix/timers/{name}");
        node.post(&path).json(&schedule("1h")).send().await
    };
    for name in 0..8 {
        set_timer(name).await.expect_empty();
    }
    let refused = set_timer(8).await;
    refused.expect_error(500, "ERR_ACTOR_TIMER_CREATE", "--max-body-memory");
    let list = node.get("/v1.0/actors/Cat/felix/timers").send().await;
    list.expect_error(500, "ERR_ACTOR_TIMER_LIST", "read them by name");
    node.get("/v1.0/actors/Cat/felix/timers/0")
        .send()
        .await
        .expect(200);

    for id in 0..20 {
        node.remind("Cat", &id.to_string(), "feed", schedule("0s"))
            .await;
    }
    app.wait_for(6, "/actors/Cat/", TIMEOUT).await;
    let firing = async || app.count("/actors/Cat/");
    stays(Duration::from_millis(300), "the firings", 6, firing).await;
    gate.open();
    app.wait_for(20, "/actors/Cat/", TIMEOUT).await;
}

/// An app whose route `/events` begins an event stream, and keeps it open.
async fn streaming_app() -> App {
    const EVENTS: &str =
        "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";
    App::scripted(|mut stream| async move {
        while let Ok(head) = read_request(&mut stream).await {
            let response = if head.starts_with("GET /events") {
                EVENTS
            } else {
                "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}"
            };
            send(&mut stream, response).await;
        }
    })
    .await
}

/// Opens an event stream, or returns the head of the refusal.
async fn open_events(server: SocketAddr, path: &str) -> Result<TcpStream, String> {
    let mut stream = send_only(server, "GET", path, "").await;
    let head = tokio::time::timeout(TIMEOUT, read_request(&mut stream)).await;
    let head = head.expect("a response in time").expect("a head");
    if head.starts_with("HTTP/1.1 200") {
        Ok(stream)
    } else {
        Err(head)
    }
}

/// Its parts run one after the other, because this process has no descriptors for both.
#[tokio::test(flavor = "multi_thread")]
async fn twenty_thousand_descriptors_suffice_for_five_thousand_streams_and_for_nested_calls() {
    const CALLERS: usize = 1_200;
    if getrlimit(Resource::Nofile)
        .maximum
        .is_some_and(|files| files < 20_000)
    {
        return skip("this needs `ulimit -Hn` of 20,000");
    }
    raise_own_limit();
    let _slot = Slot::for_cluster().await;

    let app = streaming_app().await;
    let routes = json!({ "routes": { "/shop": "app:edge" } });
    let edge = IngressNode::start(&routes, |setup| setup.app(&app).wrapped_by(&CAPPED)).await;
    let mut streams = Vec::new();
    for _ in 0..50 {
        let opened = (0..100).map(|_| open_events(edge.address(), "/shop/events"));
        streams.extend(join_all(opened).await.into_iter().map(Result::unwrap));
    }
    edge.get("/shop/cart").send().await.expect(200);
    let invocation = edge.node.get("/v1.0/invoke/edge/method/cart");
    invocation.send().await.expect(200);
    // Beyond its share, a client is refused at once. That closes no stream, and not the port.
    let refusal = loop {
        match open_events(edge.address(), "/shop/events").await {
            Ok(stream) => streams.push(stream),
            Err(refusal) => break refusal,
        }
    };
    assert!(refusal.contains("503"), "{refusal}");
    edge.get("/shop/cart").send().await.expect(200);
    expect_overload(&edge.node, "too many websockets and event streams").await;
    drop((streams, edge, app));

    // All turns run before the first of them calls another actor.
    let (app, gate) = (App::hosting(&["Cat"]).await, Arc::new(Gate::closed()));
    let node = Setup::default().app(&app).wrapped_by(&CAPPED).ready().await;
    let (api, of_app) = (node.http(), gate.clone());
    app.on("/actors/Cat/outer-", move |call| {
        let gate = of_app.clone();
        async move {
            gate.enter().await;
            let path = format!("/v1.0{}", call.path.replace("outer-", "inner-"));
            Reply::status(request(api, "POST", &path).send().await.status)
        }
    });
    let call = |id| {
        tokio::spawn(
            node.post(&format!("/v1.0/actors/Cat/outer-{id}/method/purr"))
                .send(),
        )
    };
    let calls: Vec<_> = (0..CALLERS).map(call).collect();
    app.wait_for(CALLERS, "/actors/Cat/outer-", TIMEOUT).await;
    gate.open();
    for response in join_all(calls).await {
        response.expect("no panic").expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_beyond_the_share_of_their_host_are_refused_by_name_at_a_gateway() {
    raise_own_limit();
    let _slot = Slot::for_cluster().await;
    let few_files = ["prlimit", "--nofile=1024:1024"];

    for is_websocket in [true, false] {
        let app = if is_websocket {
            websocket::echo_app().await
        } else {
            streaming_app().await
        };
        let host = Setup::new("shop")
            .app(&app)
            .wrapped_by(&few_files)
            .ready()
            .await;
        let gateway = Setup::new("edge")
            .arg(format!("--join={}", host.peer()))
            .ready()
            .await;
        let call = async |method| {
            let path = format!("/v1.0/invoke/shop/method/{method}");
            gateway.get(&path).try_send().await.expect("a response")
        };
        eventually(TIMEOUT, "the gateway reaches the app", async || {
            (call("cart").await.status == 200).then_some(())
        })
        .await;

        let path = "/v1.0/invoke/shop/method/events";
        let mut streams = Vec::new();
        loop {
            let opened = if is_websocket {
                websocket::open(gateway.http(), path)
                    .await
                    .map_err(|status| status.to_string())
            } else {
                open_events(gateway.http(), path).await
            };
            match opened {
                Ok(stream) => streams.push(stream),
                Err(refusal) => break assert!(refusal.contains("503"), "{refusal}"),
            }
        }
        assert_eq!(streams.len(), 33);
        call("cart").await.expect(200);
        expect_overload(&host, "too many websockets and event streams").await;
    }
}
