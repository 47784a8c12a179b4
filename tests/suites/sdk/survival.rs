//! Tests that a host built with each SDK package keeps its state when its node is killed, its own
//! process is killed, and its actors move.
//!
//! The packages keep an actor's state in its instance. When an actor has moved to another app and
//! returns, the first app must have removed its old instance. The test checks that: every call adds
//! a meal, and the response contains all of them.

use std::process::Command;
use std::time::Duration;

use callboard_tests::http::request;
use callboard_tests::node::Node;
use callboard_tests::ports;
use callboard_tests::process::Process;
use callboard_tests::wait::eventually;
use futures_util::future::join_all;
use serde_json::json;

use super::{APP, GUEST, Kit, STARTED_WITHIN, hosts_hobbits, joining};

/// Enough actors that some of them move to a second host, for any ids of the nodes.
const HOBBITS: usize = 24;
/// Actors move some time after the apps have changed, a few at a time.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// A host whose process is started and killed separately from its node.
struct SdkHost {
    kit: Kit,
    port: u16,
    node: Node,
    app: Process,
}

impl SdkHost {
    async fn open(kit: Kit, namespace: &str) -> Self {
        let port = ports::free();
        let setup = joining(APP, namespace)
            .await
            .app_at(([127, 0, 0, 1], port).into());
        let setup = if kit == Kit::PythonGrpc {
            setup.arg("--app-protocol=grpc")
        } else {
            setup
        };

        let node = setup.start().await;
        let app = start_app(kit, port, &node);
        let mut host = Self {
            kit,
            port,
            node,
            app,
        };
        hosts_hobbits(&mut host.node).await;
        host
    }

    /// Ends the app's process and starts it again.
    async fn restart_app(&mut self) {
        self.app.kill();
        eventually(
            STARTED_WITHIN,
            "the node knows that its app is gone",
            async || {
                self.node
                    .log()
                    .contains("the app's port is closed")
                    .then_some(())
            },
        )
        .await;

        self.app = start_app(self.kit, self.port, &self.node);
        hosts_hobbits(&mut self.node).await;
    }
}

/// Starts the app of a host as `callboard run` does.
fn start_app(kit: Kit, port: u16, node: &Node) -> Process {
    Process::start(
        &mut app_command(node, kit, port, &kit.host(port)),
        &node.setup().home().join("app"),
    )
}

/// Builds the command that runs an app beside this node.
pub fn app_command(node: &Node, kit: Kit, port: u16, args: &[String]) -> Command {
    let mut command = Command::new(&args[0]);
    command
        .args(&args[1..])
        .envs(kit.environment())
        .env("APP_ID", APP)
        .env("APP_PORT", port.to_string());
    command
        .env("DAPR_HTTP_PORT", node.http().port().to_string())
        .env("DAPR_GRPC_PORT", node.grpc().port().to_string());
    command
}

fn hobbits() -> impl Iterator<Item = String> {
    (0..HOBBITS).map(|n| format!("hobbit-{n}"))
}

/// Gives each hobbit one more meal, through a node that has no app.
async fn eat(guest: &Node, kit: Kit, meals: &[&str]) {
    let method = if kit == Kit::Go { "Eat" } else { "eat" };
    let [.., meal] = meals else {
        panic!("nothing to eat")
    };

    join_all(hobbits().map(async |id| {
        let path = format!("/v1.0/actors/Hobbit/{id}/method/{method}");
        let response = guest
            .post(&path)
            .json(&json!([meal]))
            .send()
            .await
            .expect(200);
        assert_eq!(response.json(), json!({ "meals": meals }), "{id}");
    }))
    .await;
}

/// Checks that no meal is lost when actors move, a node is killed or stopped, or an app restarts.
pub async fn check_survival(kit: Kit) {
    let namespace = format!("{kit:?}-survives");
    let mut first = SdkHost::open(kit, &namespace).await;
    let guest = joining(GUEST, &namespace).await.ready().await;
    eat(&guest, kit, &["toast"]).await;

    let mut second = SdkHost::open(kit, &namespace).await;
    eventually(
        MOVE_TIMEOUT,
        "some have moved to the second host",
        async || {
            // Actors that get no calls are deactivated, and do not move.
            let method = if kit == Kit::Go { "Eaten" } else { "eaten" };
            join_all(hobbits().map(async |id| guest.call("Hobbit", &id, method).await.expect(200)))
                .await;
            (second.node.active_actors("Hobbit").await > 0).then_some(())
        },
    )
    .await;
    eat(&guest, kit, &["toast", "honey"]).await;

    // The app of the killed node keeps running, with the state that its instances remember.
    first.node.kill();
    // A call that was running at a node when it was killed may have no response.
    guest.wait_peer_down(&first.node, STARTED_WITHIN).await;
    eat(&guest, kit, &["toast", "honey", "ale"]).await;

    first.node.restart().await;
    hosts_hobbits(&mut first.node).await;
    second.node.terminate();
    second.node.wait_exit(STARTED_WITHIN).await;
    eat(&guest, kit, &["toast", "honey", "ale", "cheese"]).await;

    first.restart_app().await;
    eat(&guest, kit, &["toast", "honey", "ale", "cheese", "cake"]).await;
    assert!(
        second.app.is_running() && first.app.is_running(),
        "a host has ended by itself"
    );
}

/// The Go package sends `drainRebalancedActors: false` although its user has set nothing.
#[tokio::test]
#[ignore = "needs the Go package: make sdk-all"]
async fn a_rollout_lets_a_turn_of_a_go_host_finish() {
    let namespace = "go-drains";
    let host = SdkHost::open(Kit::Go, namespace).await;
    let guest = joining(GUEST, namespace).await.ready().await;
    let nap = tokio::spawn(guest.post("/v1.0/actors/Hobbit/sam/method/Nap").send());
    eventually(STARTED_WITHIN, "the turn has begun", async || {
        let events = request(([127, 0, 0, 1], host.port).into(), "GET", "/events");
        events.send().await.text().contains("napping").then_some(())
    })
    .await;

    host.node.terminate();
    nap.await.expect("no panic").expect(200);
}
