//! A flood does not end a node, and no actor type or client takes all of a limit that others need.

use std::net::SocketAddr;
use std::sync::Arc;

use callboard_tests::app::{App, Reply};
use callboard_tests::ingress::IngressNode;
use callboard_tests::node::Setup;
use callboard_tests::raw::RawConnection;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use http::Method;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

/// The usual limit of open files, which the node cannot raise.
const FEW_FILES: [&str; 2] = ["prlimit", "--nofile=1024:1024"];
/// More connections than such a node has descriptors.
const FLOOD: usize = 1_100;

/// Lets this process open the connections of a flood.
fn raise_own_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            ..limit
        },
    )
    .expect("raise the soft limit");
}

/// Opens connections that send nothing, or half a head.
async fn flood(port: SocketAddr) -> Vec<RawConnection> {
    let mut open = Vec::new();
    for number in 0..FLOOD {
        let mut connection = RawConnection::connect(port).await;
        if number % 2 == 0 {
            // The node may have closed it already.
            let _ = connection.write(b"GET /shop/cart HTTP/1.1\r\nhost").await;
        }
        open.push(connection);
    }
    open
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_take_neither_the_descriptors_of_the_store_nor_the_places_of_honest_clients()
 {
    raise_own_limit();
    let app = App::hosting(&["Cat"]).await;
    app.respond_with("/cart", 200, "empty");
    let change = |setup: Setup| {
        setup
            .app(&app)
            .wrapped_by(&FEW_FILES)
            .arg("--ingress-route=/shop=app:edge")
    };
    let mut edge = IngressNode::start(&json!({}), change).await;
    let mut open = Vec::new();
    for port in [edge.address(), edge.node.http()] {
        open.push(flood(port).await);
        assert_eq!(
            edge.get("/shop/cart").send().await.expect(200).text(),
            "empty"
        );
        edge.node.call("Cat", "felix", "stroke").await.expect(200);
        edge.node
            .put_state("Cat", "felix", "mood", json!("calm"))
            .await
            .expect_empty();
        let held = edge.node.resource_counts().await;
        assert!(held.sockets < 512, "{held:?}");
    }
    assert!(edge.node.is_running(), "{}", edge.node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_callers_of_a_type_that_hangs_leave_room_for_other_types_and_for_invocations() {
    /// More than the node has connections, to its API and to its app.
    const CALLERS: usize = 300;
    raise_own_limit();
    let (app, gate) = (
        App::hosting(&["Hangs", "Works"]).await,
        Arc::new(Gate::closed()),
    );
    app.hold_at("/actors/Hangs/", &gate);
    app.respond_with("/cart", 200, "empty");
    let node = Setup::new("shop")
        .app(&app)
        .wrapped_by(&FEW_FILES)
        .ready()
        .await;
    let call = |id: usize| {
        tokio::spawn(
            node.post(&format!("/v1.0/actors/Hangs/{id}/method/nap"))
                .try_send(),
        )
    };
    let callers: Vec<_> = (0..CALLERS).map(call).collect();
    eventually(
        TIMEOUT,
        "the callers above the share of the type are refused",
        async || {
            (callers.iter().filter(|caller| caller.is_finished()).count() >= CALLERS / 2)
                .then_some(())
        },
    )
    .await;
    app.wait_for(100, "/actors/Hangs/", TIMEOUT).await;
    node.call("Works", "felix", "stroke").await.expect(200);
    node.get("/v1.0/invoke/shop/method/cart")
        .send()
        .await
        .expect(200);
    gate.open();
}

#[tokio::test(flavor = "multi_thread")]
async fn deactivations_that_hang_do_not_delay_those_of_another_type_on_a_quiet_machine() {
    /// More than the node deactivates at a time.
    const HANGING: usize = 600;
    raise_own_limit();
    let app =
        App::configured(json!({"entities": ["Hangs", "Works"], "actorIdleTimeout": "100ms"})).await;
    let gate = Arc::new(Gate::closed());
    app.on("/actors/Hangs/", {
        let gate = gate.clone();
        move |call| {
            let gate = gate.clone();
            async move {
                if call.method == Method::DELETE {
                    gate.enter().await;
                }
                Reply::ok()
            }
        }
    });
    let node = Setup::default().app(&app).ready().await;
    for id in 0..HANGING {
        node.call("Hangs", &id.to_string(), "nap").await.expect(200);
    }
    let deleted =
        |actor_type: &str| app.count_with_method("DELETE", &format!("/actors/{actor_type}/"));
    eventually(TIMEOUT, "the common permits are in use", async || {
        (deleted("Hangs") >= 256).then_some(())
    })
    .await;
    node.call("Works", "felix", "stroke").await.expect(200);
    eventually(TIMEOUT, "the other type is deactivated", async || {
        (deleted("Works") == 1).then_some(())
    })
    .await;
    assert!(
        !node
            .log()
            .contains("did not answer an actor's deactivation"),
        "it has waited for a time limit"
    );
    gate.open();
    eventually(TIMEOUT, "no actor is forgotten", async || {
        (deleted("Hangs") >= HANGING).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_raises_its_limit_of_open_files_and_its_app_keeps_the_old_one() {
    let setup = Setup::default().wrapped_by(&["prlimit", "--nofile=1000:4096"]);
    let node = setup
        .command(&[
            "sh",
            "-c",
            "echo \"the app may open $(ulimit -Sn) files\"; exec sleep 600",
        ])
        .spawn();
    node.wait_log("the app may open 1000 files", TIMEOUT).await;
    let limits =
        std::fs::read_to_string(format!("/proc/{}/limits", node.id())).expect("read the limits");
    let files = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))
        .expect("it lists open files");
    assert_eq!(files.split_whitespace().next(), Some("4096"));
}
