//! The cluster that the tests share: three nodes whose apps host the same types, and one whose app
//! hosts none.
//!
//! Each test uses its own ids ([`unique`]), so that tests do not disturb each other. A test that
//! needs a special app starts a guest: a node that joins, holds no data, and leaves only its name
//! in the cluster when it stops.

use std::sync::Arc;

pub use callboard_tests::app::{actor_path_prefix, unique};
use callboard_tests::cluster::Cluster;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::json;
use tokio::sync::OnceCell;

/// An actor type with default settings.
pub const CAT: &str = "cat";
/// A reentrant actor type with the default depth.
pub const LOOP: &str = "loop";
/// A reentrant actor type with depth 23.
pub const DEEP: &str = "deep";
/// An actor type that becomes idle after a nanosecond.
pub const MAYFLY: &str = "mayfly";

/// The nodes whose apps host all of these types.
pub const HOSTS: [usize; 3] = [0, 1, 2];
/// The node whose app hosts nothing.
pub const PLAIN: usize = 3;

/// Returns the shared cluster, which starts on first use.
pub async fn stage() -> &'static Cluster {
    static STAGE: OnceCell<Cluster> = OnceCell::const_new();
    STAGE
        .get_or_init(async || {
            let hosting = json!({
                "entities": [CAT, LOOP, DEEP, MAYFLY],
                "entitiesConfig": [
                    {"entities": [LOOP], "reentrancy": {"enabled": true}},
                    {"entities": [DEEP], "reentrancy": {"enabled": true, "maxStackDepth": 23}},
                    {"entities": [MAYFLY], "actorIdleTimeout": "1ns"}
                ]
            });
            Cluster::from_configs(&[hosting.clone(), hosting.clone(), hosting, json!({})]).await
        })
        .await
}

pub fn method_path(kind: &str, id: &str) -> String {
    format!("/v1.0/actors/{kind}/{id}/method/foo")
}

/// Starts a node that joins the stage for one test and holds no data.
pub async fn guest(setup: Setup) -> Node {
    guest_setup(setup).await.ready().await
}

/// Configures a node to join the stage as a gateway.
pub async fn guest_setup(setup: Setup) -> Setup {
    let peer = stage().await.node(0).peer();
    setup
        .sharing_types()
        .args(&["--role=gateway", &format!("--join={peer}")])
}

/// Finds two actors, one hosted on each of the two nodes.
pub async fn find_actor_on_each(prefix: &str, nodes: [usize; 2]) -> [String; 2] {
    [
        find_actor_on(prefix, nodes[0]).await,
        find_actor_on(prefix, nodes[1]).await,
    ]
}

/// Finds an actor of the type `cat` that the app of this node hosts.
pub async fn find_actor_on(prefix: &str, node: usize) -> String {
    let cluster = stage().await;
    eventually(TIMEOUT, "an actor lives there", async || {
        let id = unique(prefix);
        let response = cluster.node(PLAIN).call(CAT, &id, "who").await;
        (response.status == 200 && response.text() == node.to_string()).then_some(id)
    })
    .await
}

/// Makes every turn of an actor wait at a gate, wherever it runs.
pub fn hold(cluster: &Cluster, kind: &str, id: &str) -> Arc<Gate> {
    let gate = Arc::new(Gate::closed());
    for host in HOSTS {
        cluster
            .app(host)
            .hold_at(&actor_path_prefix(kind, id), &gate);
    }
    gate
}

/// The number of requests that the apps received for an actor, without `DELETE`.
pub fn turns(cluster: &Cluster, kind: &str, id: &str) -> usize {
    HOSTS
        .iter()
        .map(|host| cluster.app(*host).count(&actor_path_prefix(kind, id)))
        .sum()
}
