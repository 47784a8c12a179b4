//! The end of a node while a call between it and another node is running.

use std::sync::Arc;
use std::time::Duration;

use callboard_tests::app::{App, Reply};
use callboard_tests::events::subscribed;
use callboard_tests::http::read_body_length;
use callboard_tests::node::{Node, Setup};
use callboard_tests::ports;
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually};
use callboard_tests::websocket;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;

use crate::stage::{CAT, PLAIN, guest, stage, turns, unique};

const GRACE: &str = "--dapr-graceful-shutdown-seconds=20";
const BLOCK: &str = "--dapr-block-shutdown-duration=1s";

/// A call from the first node to the app of the second, which waits at a gate.
struct RunningCall {
    app: App,
    gate: Arc<Gate>,
    caller: Node,
    callee: Node,
    response: JoinHandle<Option<u16>>,
}

async fn under_way(name: &str, ending: &str) -> RunningCall {
    let app = App::plain().await;
    let gate = Arc::new(Gate::closed());
    app.hold_at("/block", &gate);
    let callee = guest(Setup::new(name).app(&app).arg(ending)).await;
    let caller = guest(Setup::new(&format!("{name}-caller")).arg(ending)).await;
    let quick = format!("/v1.0/invoke/{name}/method/healthz");
    eventually(TIMEOUT, "the app is known", async || {
        (caller.get(&quick).send().await.status == 200).then_some(())
    })
    .await;
    let request = caller.get(&format!("/v1.0/invoke/{name}/method/block"));
    let response = tokio::spawn(async move {
        request
            .try_send()
            .await
            .ok()
            .map(|response| response.status)
    });
    app.wait_for(1, "/block", TIMEOUT).await;
    RunningCall {
        app,
        gate,
        caller,
        callee,
        response,
    }
}

async fn finishes(call: RunningCall, ends: impl Fn(&mut RunningCall) -> &mut Node) {
    let mut call = call;
    ends(&mut call).terminate();
    // After this time the node waits only for this call.
    busy(Duration::from_secs(2)).await;
    call.gate.open();
    assert_eq!((&mut call.response).await.expect("sent"), Some(200));
    assert_eq!(ends(&mut call).wait_exit(TIMEOUT).await.code(), Some(0));
    assert_eq!(call.app.count("/block"), 1);
}

#[tokio::test]
async fn a_websocket_stays_open_while_the_node_of_its_client_stops() {
    let app = websocket::echo_app().await;
    let _callee = guest(Setup::new("live").app(&app)).await;
    let mut caller = guest(Setup::new("live-caller").arg(GRACE)).await;
    let open = async || {
        websocket::open(caller.http(), "/v1.0/invoke/live/method/x")
            .await
            .ok()
    };
    let mut socket = eventually(TIMEOUT, "the websocket is open", open).await;
    caller.terminate();
    // After this time the node waits only for the websocket.
    busy(Duration::from_secs(5)).await;
    socket.write_all(b"x").await.expect("the node reads");
    assert_eq!(
        tokio::time::timeout(TIMEOUT, socket.read_u8())
            .await
            .expect("in time")
            .ok(),
        Some(b'x')
    );
    drop(socket);
    assert_eq!(caller.wait_exit(TIMEOUT).await.code(), Some(0));
}

#[tokio::test]
async fn a_node_that_stops_ends_the_streams_of_its_app_without_waiting_for_the_grace() {
    let (sockets, events) = (websocket::echo_app().await, App::plain().await);
    let (open, _kept) = tokio::sync::mpsc::unbounded_channel();
    events.on("/events", move |_| {
        let (reply, chunks) = Reply::ok()
            .header("content-type", "text/event-stream")
            .stream();
        open.send(chunks).expect("the test keeps the stream open");
        std::future::ready(reply)
    });

    let long_grace = "--dapr-graceful-shutdown-seconds=600";
    let mut node = Setup::new("live")
        .app(&sockets)
        .arg(long_grace)
        .ready()
        .await;
    let socket = websocket::open(node.http(), "/v1.0/invoke/live/method/x").await;
    node.terminate();
    let end = tokio::time::timeout(TIMEOUT, socket.expect("a websocket").read(&mut [0])).await;
    assert_eq!(end.expect("in time").expect("no reset"), 0);
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));

    // A blocked shutdown, too, ends the deliveries.
    let blocked = subscribed(Setup::new("live").app(&events), "bids", json!({}))
        .arg("--dapr-block-shutdown-duration=600s")
        .ready()
        .await;
    blocked
        .post("/v1.0/publish/pubsub/bids")
        .json(&json!(1))
        .send()
        .await
        .expect_empty();
    events.wait_for(1, "/bids", TIMEOUT).await;
    let stream = blocked.get("/v1.0/invoke/live/method/events").open().await;
    blocked.terminate();
    let end = read_body_length(stream.expect("a head").into_body());
    assert_eq!(
        tokio::time::timeout(TIMEOUT, end).await.expect("in time"),
        0
    );
    drop(blocked);

    let mut node = Setup::new("live")
        .app(&events)
        .arg(long_grace)
        .ready()
        .await;
    let stream = node.get("/v1.0/invoke/live/method/events").open().await;
    node.terminate();
    let end = tokio::time::timeout(
        TIMEOUT,
        read_body_length(stream.expect("a head").into_body()),
    );
    assert_eq!(end.await.expect("in time"), 0);
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}

/// Otherwise an app could not finish its last requests if they need another instance of the same
/// app.
#[tokio::test]
async fn a_node_that_stops_calls_the_other_instances_of_its_app() {
    let (leaving, staying, gate) = (
        App::plain().await,
        App::plain().await,
        Arc::new(Gate::closed()),
    );
    leaving.respond_with("/who", 200, "leaving");
    leaving.hold_at("/block", &gate);
    staying.respond_with("/who", 200, "staying");
    let mut node = guest(Setup::new("twin").app(&leaving).arg(GRACE)).await;
    let _other = guest(Setup::new("twin").app(&staying)).await;
    eventually(TIMEOUT, "the other instance is known", async || {
        let request = node
            .get("/v1.0/invoke/twin/method/who")
            .header("callboard-hash-key", &unique("key"));
        (request.send().await.expect(200).text() == "staying").then_some(())
    })
    .await;
    let last = tokio::spawn(node.get("/v1.0/invoke/twin/method/block").send());
    leaving.wait_for(1, "/block", TIMEOUT).await;
    node.terminate();
    eventually(TIMEOUT, "the other instance answers", async || {
        let response = node
            .get("/v1.0/invoke/twin/method/who")
            .send()
            .await
            .expect(200);
        (response.text() == "staying").then_some(())
    })
    .await;
    gate.open();
    last.await.expect("sent").expect(200);
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}

/// A safe request changes nothing, so it may run again. Others may not: the first instance may have
/// executed them.
#[tokio::test]
async fn a_safe_request_whose_node_is_killed_is_answered_by_another_instance() {
    let (apps, gate) = (
        [App::plain().await, App::plain().await],
        Arc::new(Gate::closed()),
    );
    apps.iter()
        .for_each(|app| app.respond_with("/hello", 200, ""));
    apps.iter().for_each(|app| app.hold_at("/block", &gate));
    let mut nodes = [
        guest(Setup::new("killed").app(&apps[0])).await,
        guest(Setup::new("killed").app(&apps[1])).await,
    ];
    let caller = guest(Setup::new("killed-caller")).await;
    eventually(TIMEOUT, "both instances are known", async || {
        caller
            .get("/v1.0/invoke/killed/method/hello")
            .send()
            .await
            .expect(200);
        apps.iter().all(|app| app.count("/hello") > 0).then_some(())
    })
    .await;
    let key = unique("key");
    let call = |verb| {
        caller
            .request(verb, "/v1.0/invoke/killed/method/block")
            .header("callboard-hash-key", &key)
            .send()
    };
    let (safe, other) = (tokio::spawn(call("GET")), tokio::spawn(call("POST")));
    let first = async || apps.iter().position(|app| app.count("/block") == 2);
    let first = eventually(TIMEOUT, "an instance has both", first).await;
    nodes[first].kill();
    other.await.expect("sent").expect(500);
    apps[1 - first].wait_for(1, "/block", TIMEOUT).await;
    gate.open();
    safe.await.expect("sent").expect(200);
    assert_eq!(apps[1 - first].count("/block"), 1);
}

#[tokio::test]
async fn an_app_answers_its_own_safe_request_if_the_other_instance_is_killed() {
    let (here, there, gate) = (
        App::plain().await,
        App::plain().await,
        Arc::new(Gate::closed()),
    );
    [&here, &there]
        .into_iter()
        .for_each(|app| app.respond_with("/key", 200, ""));
    here.respond_with("/block", 200, "");
    there.hold_at("/block", &gate);
    let node = guest(Setup::new("own-killed").app(&here)).await;
    let mut other = guest(Setup::new("own-killed").app(&there)).await;
    let call = |method: &str, key: &str| {
        node.get(&format!("/v1.0/invoke/own-killed/method/{method}"))
            .header("callboard-hash-key", key)
            .send()
    };
    let key = eventually(TIMEOUT, "a key of the other instance", async || {
        let key = unique("key");
        call(&key, &key).await.expect(200);
        (there.count(&format!("/{key}")) == 1).then_some(key)
    })
    .await;
    let asked = tokio::spawn(call("block", &key));
    there.wait_for(1, "/block", TIMEOUT).await;
    other.kill();
    asked.await.expect("sent").expect(200);
    assert_eq!(here.count("/block"), 1);
}

/// While an app ends, it can still reach state, actors and apps at other nodes.
#[tokio::test]
async fn an_app_saves_calls_actors_and_apps_of_other_nodes_at_its_end() {
    let cluster = stage().await;
    let (setup, port) = (Setup::new("saves-last"), ports::free());
    let report = setup.home().join("report");
    let (id, other) = (unique("last"), cluster.node(PLAIN).app_id());
    let (call, invoke) = (
        format!("/v1.0/actors/{CAT}/{id}/method/foo"),
        format!("/v1.0/invoke/{other}/method/healthz"),
    );
    let words = [
        [
            env!("CARGO_BIN_EXE_saver"),
            report.to_str().expect("a plain path"),
            "own",
        ],
        [
            "POST",
            "/v1.0/state/statestore",
            r#"[{"key":"last","value":"words"}]"#,
        ],
        ["POST", &call, "{}"],
        ["GET", &invoke, ""],
    ];
    let mut node = guest(
        setup
            .arg(GRACE)
            .arg(format!("--app-port={port}"))
            .command(&words.concat()),
    )
    .await;
    node.terminate();
    assert_eq!(
        node.wait_exit(TIMEOUT).await.code(),
        Some(0),
        "{}",
        node.log()
    );
    let said = std::fs::read_to_string(&report).expect("a report of the app");
    assert_eq!(
        said,
        format!("POST /v1.0/state/statestore: 204\nPOST {call}: 200\nGET {invoke}: 200\n")
    );
    assert_eq!(turns(cluster, CAT, &id), 1);
}

/// By then another app may host the actor, and may have written its state.
#[tokio::test]
async fn an_app_that_ends_saves_nothing_for_an_actor_that_another_app_hosts_or_has_hosted() {
    for (kind, has_other_ended) in [("passed-on", false), ("passed-back", true)] {
        let app = App::hosting(&[kind]).await;
        let mut other = guest(Setup::new(&format!("takes-{kind}")).app(&app)).await;
        let setup = Setup::new(&format!("gives-{kind}"))
            .arg(GRACE)
            .arg(format!("--app-port={}", ports::free()));
        let report = setup.home().join("report");
        let state = format!("/v1.0/actors/{kind}/a/state");
        let words = [
            [
                env!("CARGO_BIN_EXE_saver"),
                report.to_str().expect("a plain path"),
                kind,
            ],
            [
                "POST",
                &state,
                r#"[{"operation":"upsert","request":{"key":"last","value":"old"}}]"#,
            ],
        ];
        let mut node = guest(setup.command(&words.concat())).await;
        let knows_other = async || {
            let nodes = node
                .get("/cluster/v1/nodes")
                .send()
                .await
                .expect(200)
                .json();
            let is_other = |one: &serde_json::Value| {
                one["name"] == format!("takes-{kind}") && one["types"][0] == kind
            };
            nodes["nodes"]
                .as_array()?
                .iter()
                .any(is_other)
                .then_some(())
        };
        eventually(TIMEOUT, "the node knows the other host", knows_other).await;
        if has_other_ended {
            other.terminate();
            other.wait_exit(TIMEOUT).await;
        }
        node.terminate();
        assert!(node.wait_exit(TIMEOUT).await.success(), "{}", node.log());
        let said = std::fs::read_to_string(&report).expect("a report of the app");
        assert!(said.contains("ERR_ACTOR_INSTANCE_MISSING"), "{said}");
        assert_eq!(
            stage().await.node(0).stored_state(kind, "a", "last").await,
            None
        );
    }
}

/// Apps start and stop, each with its own node. A node without data leaves nothing behind in the
/// cluster.
#[tokio::test]
async fn a_gateway_that_has_stopped_is_forgotten_and_registers_again_when_it_starts() {
    let known = async || {
        let nodes = stage()
            .await
            .node(0)
            .get("/cluster/v1/nodes")
            .send()
            .await
            .expect(200)
            .json();
        nodes["nodes"]
            .as_array()
            .expect("a list")
            .iter()
            .any(|node| node["name"] == "passing")
    };
    let mut node = guest(Setup::new("passing")).await;
    for _ in 0..2 {
        eventually(TIMEOUT, "the node is registered", async || {
            known().await.then_some(())
        })
        .await;
        node.terminate();
        assert!(node.wait_exit(TIMEOUT).await.success());
        eventually(TIMEOUT, "it is forgotten", async || {
            (!known().await).then_some(())
        })
        .await;
        node.restart_ready().await;
    }
}

/// daprd/shutdown/graceful/invocation/http/caller.go
#[tokio::test]
async fn a_call_to_another_node_under_way_finishes_when_the_caller_ends() {
    finishes(under_way("ends-caller", GRACE).await, |call| {
        &mut call.caller
    })
    .await;
}

/// daprd/shutdown/graceful/invocation/http/callee.go (twin of grpc/callee.go)
#[tokio::test]
async fn a_call_from_another_node_under_way_finishes_when_the_callee_ends() {
    finishes(under_way("ends-callee", GRACE).await, |call| {
        &mut call.callee
    })
    .await;
}

/// daprd/shutdown/block/app/invocation/caller.go
#[tokio::test]
async fn a_call_to_another_node_under_way_finishes_in_a_blocked_shutdown_of_the_caller() {
    finishes(under_way("blocks-caller", BLOCK).await, |call| {
        &mut call.caller
    })
    .await;
}

/// daprd/shutdown/block/app/invocation/callee.go
#[tokio::test]
async fn a_call_from_another_node_under_way_finishes_in_a_blocked_shutdown_of_the_callee() {
    finishes(under_way("blocks-callee", BLOCK).await, |call| {
        &mut call.callee
    })
    .await;
}
