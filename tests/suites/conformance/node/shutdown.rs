//! The end of a node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_tests::app::{App, Reply};
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::time_limit;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::json;

/// An app whose `/block` waits at a gate, and a call that waits there.
async fn blocked(setup: Setup) -> (App, Arc<Gate>, Node, tokio::task::JoinHandle<Option<u16>>) {
    let app = App::plain().await;
    let gate = Arc::new(Gate::closed());
    let door = gate.clone();
    app.on("/block", move |_| {
        let door = door.clone();
        async move {
            door.enter().await;
            Reply::ok().body("done")
        }
    });
    app.respond_with("/quick", 200, "");
    let node = setup.app(&app).ready().await;
    let request = node.get("/v1.0/invoke/myapp/method/block");
    let call = tokio::spawn(async move {
        request
            .try_send()
            .await
            .ok()
            .map(|response| response.status)
    });
    app.wait_for(1, "/block", TIMEOUT).await;
    (app, gate, node, call)
}

/// daprd/shutdown/api/graceful.go (twin of gracefulgrpc.go); dapr.md 7.3
#[tokio::test]
async fn shutdown_by_the_api_ends_with_code_0() {
    let app = App::plain().await;
    let mut node = Setup::default().app(&app).ready().await;
    node.post("/v1.0/shutdown").send().await.expect_empty();
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}

/// daprd/shutdown/api/force.go (twin of forcegrpc.go); dapr.md 7.3
#[tokio::test]
async fn a_forced_shutdown_answers_and_ends_with_code_1() {
    for value in ["true", "True"] {
        // A node that waited for the call would outlast the wait for its exit.
        let (_app, _gate, mut node, _call) =
            blocked(Setup::default().arg("--dapr-graceful-shutdown-seconds=60")).await;
        node.post("/v1.0/shutdown")
            .header("dapr-force-shutdown", value)
            .send()
            .await
            .expect_empty();
        assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(1));
    }
}

/// daprd/shutdown/graceful/timein.go
#[tokio::test]
async fn an_idle_node_ends_within_its_grace() {
    let app = App::plain().await;
    let mut node = Setup::default()
        .app(&app)
        .arg("--dapr-graceful-shutdown-seconds=60")
        .ready()
        .await;
    node.terminate();
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}

/// daprd/shutdown/graceful/timeout.go
#[tokio::test]
async fn a_call_that_outlasts_the_grace_is_cut_and_the_node_ends_with_code_1() {
    let (_app, _gate, mut node, call) =
        blocked(Setup::default().arg("--dapr-graceful-shutdown-seconds=2")).await;
    let begun = Instant::now();
    node.terminate();
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(1));
    assert!(
        begun.elapsed() >= Duration::from_millis(1900),
        "after {:?}",
        begun.elapsed()
    );
    assert!(
        call.await.expect("sent").is_none_or(|status| status >= 500),
        "the caller sees no success"
    );
}

/// daprd/shutdown/graceful/invocation/http/local.go
#[tokio::test]
async fn a_call_under_way_finishes_and_later_ones_fail() {
    let (app, gate, mut node, call) =
        blocked(Setup::default().arg("--dapr-graceful-shutdown-seconds=20")).await;
    node.terminate();
    eventually(TIMEOUT, "new calls are refused", async || {
        let response = node
            .get("/v1.0/invoke/myapp/method/quick")
            .timeout(Duration::from_secs(5))
            .try_send()
            .await;
        (!response.is_ok_and(|response| response.status == 200)).then_some(())
    })
    .await;
    assert!(node.is_running());
    gate.open();
    assert_eq!(call.await.expect("sent"), Some(200));
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
    assert_eq!(app.count("/block"), 1);
}

/// daprd/shutdown/graceful/httpendpoints.go
#[tokio::test]
async fn a_call_to_an_endpoint_under_way_finishes() {
    let outside = App::plain().await;
    let gate = Arc::new(Gate::closed());
    outside.hold_at("/block", &gate);
    let mut node = Setup::default()
        .arg("--dapr-graceful-shutdown-seconds=20")
        .ready()
        .await;
    let request = node.get(&format!(
        "/v1.0/invoke/http://127.0.0.1:{}/method/block",
        outside.port()
    ));
    let call = tokio::spawn(request.send());
    outside.wait_for(1, "/block", TIMEOUT).await;
    node.terminate();
    gate.open();
    call.await.expect("sent").expect(200);
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}

/// On the console, the first interrupt drains the node and the second one ends it at once.
#[tokio::test]
async fn a_second_interrupt_ends_at_once() {
    let (_app, _gate, mut node, _call) =
        blocked(Setup::default().arg("--dapr-graceful-shutdown-seconds=60")).await;
    node.interrupt();
    eventually(TIMEOUT, "new calls are refused", async || {
        let response = node
            .get("/v1.0/invoke/myapp/method/quick")
            .timeout(Duration::from_secs(5))
            .try_send()
            .await;
        (!response.is_ok_and(|response| response.status == 200)).then_some(())
    })
    .await;
    assert!(node.is_running());
    // An interrupt right after the first one is the same request, passed on by a wrapper.
    eventually(TIMEOUT, "another interrupt ends it", async || {
        node.interrupt();
        (!node.is_running()).then_some(())
    })
    .await;
    let status = node.wait_exit(TIMEOUT).await;
    assert!(!status.success(), "{status}");
}

/// Kubernetes sends its signal right after a `preStop` command such as `callboard leave`, which has
/// begun the drain.
#[tokio::test]
async fn the_first_signal_does_not_cut_a_drain_that_has_begun_before() {
    let (_app, gate, mut node, call) =
        blocked(Setup::default().arg("--dapr-graceful-shutdown-seconds=20")).await;
    node.post("/v1.0/shutdown").send().await.expect_empty();
    node.terminate();
    eventually(TIMEOUT, "new calls are refused", async || {
        let response = node
            .get("/v1.0/invoke/myapp/method/quick")
            .timeout(Duration::from_secs(5))
            .try_send()
            .await;
        (!response.is_ok_and(|response| response.status == 200)).then_some(())
    })
    .await;
    gate.open();
    assert_eq!(call.await.expect("sent"), Some(200));
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}

/// daprd/shutdown/block/timeout.go; dapr.md 7.3
#[tokio::test]
async fn a_blocked_shutdown_serves_until_its_duration_has_passed() {
    let app = App::plain().await;
    app.respond_with("/quick", 200, "");
    let mut node = Setup::default()
        .app(&app)
        .arg("--dapr-block-shutdown-duration=3s")
        .ready()
        .await;
    let begun = Instant::now();
    node.terminate();
    while begun.elapsed() < Duration::from_secs(2) {
        node.get("/v1.0/invoke/myapp/method/quick")
            .send()
            .await
            .expect(200);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
    assert!(
        begun.elapsed() >= Duration::from_secs(3),
        "after {:?}",
        begun.elapsed()
    );
}

/// daprd/shutdown/block/app/{healthy,unhealthy}.go
#[tokio::test]
async fn a_blocked_shutdown_ends_when_the_app_turns_unhealthy() {
    let app = App::plain().await;
    app.respond_with("/quick", 200, "");
    let setup = Setup::default()
        .app(&app)
        .args(&["--enable-app-health-check", "--app-health-probe-interval=1"]);
    let mut node = setup
        .args(&[
            "--app-health-threshold=1",
            "--dapr-block-shutdown-duration=180s",
        ])
        .ready()
        .await;
    node.terminate();
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(2) {
        node.get("/v1.0/invoke/myapp/method/quick")
            .send()
            .await
            .expect(200);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    app.respond_with("/healthz", 503, "");
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}

/// daprd/shutdown/block/app/invocation/callee.go; here one node has both the caller and the callee
#[tokio::test]
async fn a_call_under_way_finishes_in_a_blocked_shutdown() {
    let (_app, gate, mut node, call) =
        blocked(Setup::default().arg("--dapr-block-shutdown-duration=2s")).await;
    node.terminate();
    gate.open();
    assert_eq!(call.await.expect("sent"), Some(200));
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
}

/// dapr.md 2.1; DESIGN 2.4: the end of an activation is a turn, which may save. The node refuses
/// new calls, because it is stopping.
#[tokio::test]
async fn while_a_node_drains_an_ending_actor_may_save_and_new_calls_are_503() {
    let app = App::hosting(&["cat"]).await;
    let mut node = Setup::default()
        .app(&app)
        .arg("--dapr-graceful-shutdown-seconds=20")
        .ready()
        .await;
    let gate = Arc::new(Gate::closed());
    let (door, address) = (gate.clone(), node.http());
    app.on("/actors/cat/a", move |call| {
        let door = door.clone();
        async move {
            if call.method == "DELETE" {
                door.enter().await;
                let last =
                    json!([{"operation": "upsert", "request": {"key": "last", "value": "words"}}]);
                let saved = request(address, "PUT", "/v1.0/actors/cat/a/state")
                    .json(&last)
                    .try_send()
                    .await;
                return Reply::status(if saved.is_ok_and(|saved| saved.status == 204) {
                    200
                } else {
                    500
                });
            }
            Reply::ok()
        }
    });
    node.call("cat", "a", "foo").await.expect(200);
    node.terminate();
    eventually(TIMEOUT, "the DELETE is sent", async || {
        (app.count_with_method("DELETE", "/actors/cat/a") == 1).then_some(())
    })
    .await;
    let response = node
        .post("/v1.0/actors/cat/b/method/foo")
        .timeout(Duration::from_secs(10))
        .send()
        .await;
    response.expect_error(503, "ERR_ACTOR_RUNTIME_CLOSED", "actor runtime is closed");
    assert_eq!(app.count("/actors/cat/b"), 0);
    gate.open();
    assert_eq!(node.wait_exit(TIMEOUT).await.code(), Some(0));
    node.restart_ready().await;
    assert_eq!(
        node.get_state("cat", "a", "last").await.expect(200).json(),
        "words"
    );
}

#[tokio::test]
async fn a_node_that_stops_does_not_flood_an_app_that_answers_no_delete() {
    let app = App::hosting(&["cat"]).await;
    let mut node = Setup::default()
        .app(&app)
        .arg("--dapr-graceful-shutdown-seconds=60")
        .ready()
        .await;
    app.on("/actors/cat/a", async |call| {
        if call.method == "DELETE" {
            Reply::hang_up()
        } else {
            Reply::ok()
        }
    });
    node.call("cat", "a", "foo").await.expect(200);
    node.terminate();
    node.wait_exit(TIMEOUT).await;
    let asked = app.count_with_method("DELETE", "/actors/cat/a");
    assert!(
        (1..10).contains(&asked),
        "{asked} times: once a second is enough"
    );
}

#[tokio::test]
async fn an_app_that_is_slow_to_end_an_actor_does_not_hold_its_node() {
    const GRACE: Duration = Duration::from_secs(3);
    let (app, gate) = (App::hosting(&["cat"]).await, Arc::new(Gate::closed()));
    let mut node = Setup::default()
        .app(&app)
        .arg("--dapr-graceful-shutdown-seconds=3")
        .ready()
        .await;
    node.call("cat", "a", "foo").await.expect(200);
    app.hold_at("/actors/cat/a", &gate);
    let begun = Instant::now();
    node.terminate();
    let status = node.wait_exit(TIMEOUT).await;
    assert_eq!(status.code(), Some(0), "{}", node.log());
    time_limit::check("the node ends", begun.elapsed(), 3 * GRACE);
}
