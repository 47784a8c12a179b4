//! Nodes and apps that many tests share, so that those tests start no process.
//!
//! Each test uses its own ids ([`unique`]) or paths and installs its handlers under them, so that
//! tests do not disturb each other. A test starts its own node if it needs flags or a restart, or
//! if it counts metrics, log lines or all calls of the app. The reaper ends the processes when the
//! test binary ends.

use callboard_tests::app::App;
pub use callboard_tests::app::{actor_path_prefix, unique};
use callboard_tests::node::{Node, ResourceCounts, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;
use tokio::sync::OnceCell;

/// A running node and its app.
pub struct Stage {
    pub node: Node,
    pub app: App,
}

impl Stage {
    /// Starts a node of app `myapp` with default flags for this app.
    pub async fn start(app: App) -> Self {
        Self {
            node: Setup::default().app(&app).ready().await,
            app,
        }
    }
}

/// An actor type with default settings.
pub const CAT: &str = "cat";
pub const DOG: &str = "dog";
/// An actor type that becomes idle after one second.
pub const BRIEF: &str = "brief";
/// A reentrant actor type with the default depth.
pub const LOOP: &str = "loop";
/// A reentrant actor type with depth 23.
pub const DEEP: &str = "deep";
/// A reentrant actor type with depth 12.
pub const LOW: &str = "low";
/// An actor type whose own configuration block disables reentrancy.
pub const PLAIN: &str = "plain";

/// Returns the shared node of app `myapp` and its app. At the top level reentrancy is on with depth
/// 2, so that every block shows that it replaces these settings.
pub async fn stage() -> &'static Stage {
    static STAGE: OnceCell<Stage> = OnceCell::const_new();
    STAGE
        .get_or_init(async || {
            let app = App::configured(json!({
                "entities": [CAT, DOG, BRIEF, LOOP, DEEP, LOW, PLAIN, "shallow"],
                "reentrancy": {"enabled": true, "maxStackDepth": 2},
                "entitiesConfig": [
                    {"entities": [CAT, DOG]},
                    {"entities": [BRIEF], "actorIdleTimeout": "1s"},
                    {"entities": [LOOP], "reentrancy": {"enabled": true}},
                    {"entities": [DEEP], "reentrancy": {"enabled": true, "maxStackDepth": 23}},
                    {"entities": [LOW], "reentrancy": {"enabled": true, "maxStackDepth": 12}},
                    {"entities": [PLAIN], "reentrancy": {"enabled": false}}
                ]
            }))
            .await;
            Stage::start(app).await
        })
        .await
}

/// Returns a shared node whose app hosts no actors. Handlers and counts match by prefix, so the
/// path of one test must not begin with the path of another one.
pub async fn plain_stage() -> &'static Stage {
    static STAGE: OnceCell<Stage> = OnceCell::const_new();
    STAGE
        .get_or_init(async || Stage::start(App::plain().await).await)
        .await
}

/// Returns a shared node with default flags, no app and no resources.
pub async fn node_without_app() -> &'static Node {
    static NODE: OnceCell<Node> = OnceCell::const_new();
    NODE.get_or_init(async || Setup::default().ready().await)
        .await
}

/// The number of the store's open files may differ by this much from one moment to the next.
const STORE_FILES_TOLERANCE: usize = 8;

/// Returns the resources that the node holds when it is idle.
///
/// Waits for several equal readings in a row, with no open connection to the app.
pub async fn idle_resources(node: &Node, app: &App) -> ResourceCounts {
    const EQUAL_READINGS: usize = 5;

    let mut equal_readings: Vec<ResourceCounts> = Vec::new();
    eventually(
        TIMEOUT,
        "connections to the app are closed and what is held stays the same",
        async || {
            let held = node.resource_counts().await;
            equal_readings.retain(|earlier| *earlier == held);
            if app.connections() > 0 {
                equal_readings.clear();
            } else {
                equal_readings.push(held);
            }

            if equal_readings.len() >= EQUAL_READINGS {
                equal_readings.pop()
            } else {
                None
            }
        },
    )
    .await
}

/// Waits until the node holds no more resources than before.
pub async fn wait_for_release(node: &Node, app: &App, before: &ResourceCounts) {
    let mut last = None;
    eventually(TIMEOUT, "what is held is given back", async || {
        let held = node.resource_counts().await;
        let is_released = app.connections() == 0
            && held.sockets <= before.sockets
            && held.files <= before.files + STORE_FILES_TOLERANCE
            && held.threads <= before.threads
            && held.tasks <= before.tasks
            && held.requests <= before.requests
            && held.actors <= before.actors
            && held.turns <= before.turns
            && held.waiting <= before.waiting
            && held.timers <= before.timers;

        // If the test fails, its output shows the last reading.
        if last.as_ref() != Some(&held) {
            println!("{held:?}, before {before:?}");
        }
        last = Some(held);
        is_released.then_some(())
    })
    .await;
}
