//! A service of a user: its app in the test's own process, and the node beside it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use callboard_tests::app::{App, Call, Reply};
use callboard_tests::http::{encode, request};
use callboard_tests::node::{Node, Setup};
use callboard_tests::process::has_open_file_under;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

/// The actor type that every app hosts. Each app also hosts a type with its own name.
pub const CAT: &str = "cat";
/// After the holder of the store was killed, other nodes must serve it within this time. The
/// promise is a third of it, for an optimised binary on an idle machine.
pub const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(9);

pub struct Service {
    pub app: App,
    pub node: Node,
}

impl Service {
    /// Starts a service in the home directory of a user.
    pub async fn start(home: &Path, name: &str) -> Self {
        Self::start_with(home, name, |setup| setup).await
    }

    pub async fn start_with(home: &Path, name: &str, change: impl FnOnce(Setup) -> Setup) -> Self {
        let (app, setup) = Self::prepare(home, name).await;
        Self {
            app,
            node: change(setup).ready().await,
        }
    }

    /// Starts services at the same moment, without waiting for them to be ready. `change` also gets
    /// the name of the service.
    pub async fn spawn_together(
        home: &Path,
        names: &[&str],
        change: impl Fn(&str, Setup) -> Setup,
    ) -> Vec<Self> {
        let prepared = join_all(names.iter().map(|name| Self::prepare(home, name))).await;
        let services = names.iter().zip(prepared);
        services
            .map(|(name, (app, setup))| Self {
                app,
                node: change(name, setup).spawn(),
            })
            .collect()
    }

    /// Starts the app, and returns it with the setup of its node.
    pub async fn prepare(home: &Path, name: &str) -> (App, Setup) {
        let app = App::hosting(&[CAT, name]).await;
        let setup = Setup::new(name).app(&app).user_home(home).sharing_types();
        install_counters(&app, setup.http());
        app.respond_with("/hello", 200, name);
        (app, setup)
    }

    pub fn name(&self) -> &str {
        self.node.app_id()
    }

    /// Writes data of every kind: a key of the state API, an actor with state, and a reminder.
    pub async fn seed_data(&self) {
        seed_data(self.node.http(), self.name()).await;
    }

    /// Stops the node gracefully; its app keeps running.
    pub async fn stop(&mut self) {
        self.node.terminate();
        let status = self.node.wait_exit(TIMEOUT).await;

        assert_eq!(
            status.code(),
            Some(0),
            "{}: {status}\n{}",
            self.name(),
            self.node.log()
        );
        assert!(
            !self.node.log().contains("the shared store is still in use"),
            "{}",
            self.node.log()
        );
    }

    /// Whether its process holds the store that the nodes of this user share.
    pub fn holds_store(&self, home: &Path) -> bool {
        has_open_file_under(self.node.id(), &shared_store_dir(home))
    }
}

/// The directory of the store that the nodes of this user share.
pub fn shared_store_dir(home: &Path) -> PathBuf {
    home.join("share/callboard/default/@shared/data/store")
}

/// Installs actors in an app that keep nothing in memory. `add` reads a number, writes the next
/// one, and responds with it.
pub fn install_counters(app: &App, sidecar: SocketAddr) {
    app.on("/actors/", move |call| handle_call(sidecar, call));
}

async fn handle_call(sidecar: SocketAddr, call: Call) -> Reply {
    let Some(actor) = call.path.strip_suffix("/method/add") else {
        return Reply::ok();
    };
    match add(sidecar, actor).await {
        Ok(count) => Reply::ok().json(&count),
        Err(reason) => Reply::status(500).body(reason),
    }
}

/// Adds one to the state of the actor at `/actors/<type>/<id>`.
pub async fn add(sidecar: SocketAddr, actor: &str) -> Result<u64, String> {
    let state = format!("/v1.0{actor}/state");
    let read = request(sidecar, "GET", &format!("{state}/count"))
        .try_send()
        .await;
    let read = read.map_err(|error| format!("read: {error}"))?;
    let count = match read.status {
        200 => read.json().as_u64().ok_or("no number")? + 1,
        204 => 1,
        other => return Err(format!("read: {other} {}", read.text())),
    };

    let operations = json!([{"operation": "upsert", "request": {"key": "count", "value": count}}]);
    let written = request(sidecar, "PUT", &state)
        .json(&operations)
        .try_send()
        .await;
    let written = written.map_err(|error| format!("write: {error}"))?;
    if written.status == 204 {
        Ok(count)
    } else {
        Err(format!("write: {} {}", written.status, written.text()))
    }
}

/// Writes a state key, an actor with state, and a reminder through the node at `endpoint`.
pub async fn seed_data(endpoint: SocketAddr, name: &str) {
    let items = json!([{"key": "made-by", "value": name}]);
    request(endpoint, "POST", "/v1.0/state/statestore")
        .json(&items)
        .send()
        .await
        .expect_empty();

    let actor = format!("/v1.0/actors/{CAT}/{name}");
    request(endpoint, "POST", &format!("{actor}/method/add"))
        .send()
        .await
        .expect(200);

    let reminder = json!({"dueTime": "0s", "period": "1s"});
    request(endpoint, "POST", &format!("{actor}/reminders/r"))
        .json(&reminder)
        .send()
        .await
        .expect_empty();
}

/// Checks the data that these services have written, through the node at `endpoint`. `apps` are all
/// running apps.
pub async fn assert_seeded_data(endpoint: SocketAddr, names: &[&str], apps: &[&App]) {
    for name in names {
        let key = encode(&format!("{name}||made-by"));
        let rows = request(endpoint, "GET", &format!("/cluster/v1/state?prefix={key}"))
            .send()
            .await
            .expect(200);
        let value = rows.text().lines().next().and_then(|row| {
            serde_json::from_str::<Value>(row)
                .ok()?
                .get("value")
                .cloned()
        });
        assert_eq!(value, Some(json!(name)), "{}", rows.text());

        let add = request(
            endpoint,
            "POST",
            &format!("/v1.0/actors/{CAT}/{name}/method/add"),
        )
        .send()
        .await
        .expect(200);
        assert!(
            add.json().as_u64() > Some(1),
            "the actor of {name} counts from the beginning: {}",
            add.text()
        );

        let reminder = format!("/actors/{CAT}/{name}/method/remind/r");
        let fired = || apps.iter().map(|app| app.count(&reminder)).sum::<usize>();
        let before = fired();
        eventually(
            TIMEOUT,
            &format!("the reminder of {name} fires"),
            async || (fired() > before).then_some(()),
        )
        .await;
    }
}

/// Waits until this node can invoke the app `other`, and call an actor that only that app hosts.
pub async fn wait_until_reachable(from: SocketAddr, other: &str) {
    let description = format!("{other} is reached through {from}");
    eventually(TIMEOUT, &description, async || {
        let invoked = request(from, "GET", &format!("/v1.0/invoke/{other}/method/hello"))
            .try_send()
            .await
            .ok()?;
        let called = request(from, "POST", &format!("/v1.0/actors/{other}/a/method/add"))
            .try_send()
            .await
            .ok()?;
        (invoked.status == 200 && invoked.text() == other && called.status == 200).then_some(())
    })
    .await;
}

/// Fetches the role of a node from its cluster's list of nodes.
pub async fn role(node: &Node) -> Value {
    let nodes = node
        .get("/cluster/v1/nodes")
        .send()
        .await
        .expect(200)
        .json();
    let node_row = nodes["nodes"]
        .as_array()
        .and_then(|rows| rows.iter().find(|row| row["name"] == node.app_id()));
    node_row.unwrap_or_else(|| panic!("{} is not in {nodes}", node.app_id()))["role"].clone()
}
