//! Invocations follow the readiness probes of an app.

use std::time::{Duration, Instant};

use callboard_tests::app::{App, Reply};
use callboard_tests::grpc;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

use crate::stage::{guest, stage};

const GRPC_CHECK: &str = "/grpc.health.v1.Health/Check";
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const CALLS: usize = 40;

/// The number of calls that the probed instance gets of [`CALLS`]. Half of them have a key.
async fn measure_share(caller: &Node) -> usize {
    let mut share = 0;
    for number in 0..CALLS {
        let mut call = caller.get("/v1.0/invoke/probed/method/who");
        if number % 2 == 0 {
            call = call.header("callboard-hash-key", &number.to_string());
        }
        share += usize::from(call.send().await.expect(200).text() == "probed");
    }
    share
}

async fn wait_for_share(caller: &Node, what: &str, is_expected: fn(usize) -> bool) {
    eventually(TIMEOUT, what, async || {
        is_expected(measure_share(caller).await).then_some(())
    })
    .await;
}

/// Waits until the probed instance gets no calls. It must then get none for at least two whole
/// periods of its probes.
async fn expect_avoided(caller: &Node, app: &App, what: &str) {
    wait_for_share(caller, what, |share| share == 0).await;

    let last_probe = app.count("/ready") + 3;
    eventually(TIMEOUT, "the probes go on", async || {
        assert_eq!(measure_share(caller).await, 0, "{what}");
        (app.count("/ready") >= last_probe).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_instance_that_fails_a_probe_is_invoked_only_while_no_other_is_ready() {
    let mut socket = App::plain().await;
    let app = App::plain().await;
    app.respond_with("/who", 200, "probed");
    app.on("/moved", async |_| {
        Reply::status(307).header("location", "/ready?deep=1")
    });
    app.respond_with("/ready", 503, "");
    app.on(GRPC_CHECK, async |_| grpc::ok_reply(&SERVING));

    let mut probes = [
        json!({ "httpGet": { "port": app.port(), "path": "moved", "httpHeaders": [{ "name": "Host", "value": "shop" }] } }),
        json!({ "grpc": { "port": app.port(), "service": "orders" } }),
        json!({ "tcpSocket": { "port": socket.port() } }),
    ];
    for probe in &mut probes {
        probe["periodSeconds"] = json!(1);
        probe["timeoutSeconds"] = json!(TIMEOUT.as_secs());
        probe["failureThreshold"] = json!(1);
    }
    let node = guest(
        Setup::new("probed")
            .app(&app)
            .arg(format!("--app-readiness-probes={}", json!(probes))),
    )
    .await;
    let caller = stage().await.node(0);
    wait_for_share(caller, "the only instance gets all calls", |share| {
        share == CALLS
    })
    .await;

    let other = App::plain().await;
    other.respond_with("/who", 200, "other");
    let _other = guest(Setup::new("probed").app(&other)).await;
    assert_eq!(
        app.wait_for(2, "/ready", TIMEOUT).await[0].header("host"),
        Some("shop")
    );
    expect_avoided(caller, &app, "the HTTP probe fails").await;
    wait_for_share(&node, "its own calls reach the ready instance", |share| {
        share == 0
    })
    .await;
    node.post("/v1.0/state/statestore")
        .json(&json!([{ "key": "k", "value": 1 }]))
        .send()
        .await
        .expect(204);
    node.get("/v1.0/healthz").send().await.expect(204);
    app.respond_with("/ready", 200, "");
    wait_for_share(caller, "all probes pass", |share| share > 0).await;

    assert_eq!(
        grpc::message::<String>(app.calls_to(GRPC_CHECK)[0].body.clone()),
        "orders"
    );
    app.on(GRPC_CHECK, async |_| grpc::ok_reply(&NOT_SERVING));
    expect_avoided(caller, &app, "the gRPC probe fails").await;
    app.on(GRPC_CHECK, async |_| grpc::ok_reply(&SERVING));
    wait_for_share(caller, "all probes pass again", |share| share > 0).await;

    socket.die().await;
    expect_avoided(caller, &app, "the TCP probe fails").await;
}

#[tokio::test]
async fn the_initial_delay_counts_from_the_open_port_and_a_startup_probe_passes_once() {
    let mut app = App::plain().await;
    app.respond_with("/started", 200, "");
    app.respond_with("/ready", 200, "");
    app.die().await;

    let probes = json!([
        {
            "httpGet": { "port": app.port(), "path": "/started" },
            "periodSeconds": 1,
            "timeoutSeconds": TIMEOUT.as_secs(),
            "failureThreshold": u32::MAX,
        },
        { "httpGet": { "port": app.port(), "path": "/ready" }, "initialDelaySeconds": 2 },
    ]);
    let _node = Setup::new("delayed")
        .app(&app)
        .arg(format!("--app-readiness-probes={probes}"))
        .start()
        .await;

    let before_open = Instant::now();
    app.start_again().await;
    app.wait_for(1, "/ready", TIMEOUT).await;
    assert!(before_open.elapsed() >= Duration::from_secs(2));
    assert_eq!(app.count("/started"), 1);
}
