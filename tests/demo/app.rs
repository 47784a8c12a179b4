//! The demo app, which hosts the actor type `cat`.
//!
//! It handles four kinds of request from its node: the list of hosted types, method calls,
//! reminders, and deactivations. It reads and writes state at the node with plain HTTP, without a
//! library. It uses the HTTP server of the test apps, which handles the routes that all actor hosts
//! share.

use std::env;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use callboard_tests::app::{App, Call, Reply};
use callboard_tests::http::{Session, request};
use serde_json::{Value, json};

/// How often to discard the calls that the HTTP server records for tests.
const CLEAR_CALLS_INTERVAL: Duration = Duration::from_secs(10);

/// Serves on `APP_PORT`, with the node at `DAPR_HTTP_PORT`: the names every Dapr SDK reads.
pub async fn serve() -> anyhow::Result<()> {
    let port_from_env = |name: &str| {
        anyhow::Ok(
            env::var(name)
                .with_context(|| format!("read {name}"))?
                .parse::<u16>()?,
        )
    };
    let node = Arc::new(SidecarClient {
        address: ([127, 0, 0, 1], port_from_env("DAPR_HTTP_PORT")?).into(),
        session: Session::default(),
    });

    let app = App::listening(json!({"entities": ["cat"]}), port_from_env("APP_PORT")?).await;
    app.respond_with(
        "/hello",
        200,
        &json!(format!("hello from {}", node_name())).to_string(),
    );
    app.respond_with("/menu", 200, "\"trout\"");
    app.on("/actors/cat/", move |call| {
        let node = node.clone();
        async move {
            handle_actor_call(&node, &call)
                .await
                .unwrap_or_else(|error| Reply::status(500).body(format!("{error:#}")))
        }
    });

    loop {
        tokio::time::sleep(CLEAR_CALLS_INTERVAL).await;
        app.forget_calls();
    }
}

/// A client of the node beside this app.
struct SidecarClient {
    address: SocketAddr,
    session: Session,
}

async fn handle_actor_call(node: &SidecarClient, call: &Call) -> anyhow::Result<Reply> {
    let path: Vec<&str> = call.path.trim_start_matches('/').split('/').collect();
    Ok(match (call.method.as_str(), path.as_slice()) {
        ("PUT", ["actors", "cat", id, "method", "feed"]) => {
            Reply::ok().json(&feed(node, id, &call.body).await?)
        }
        ("PUT", ["actors", "cat", id, "method", "remind", "dinner"]) => {
            let fed = feed(node, id, b"\"dinner\"").await?;
            println!("it is dinner time for {id}");
            Reply::ok().json(&fed)
        }
        ("DELETE", ["actors", "cat", _]) => Reply::ok(),
        _ => Reply::status(404),
    })
}

/// Appends a meal to the cat's state, in one turn. No lock is needed, since turns of one cat never
/// overlap, wherever they run.
async fn feed(node: &SidecarClient, id: &str, meal: &[u8]) -> anyhow::Result<Value> {
    let path = format!("/v1.0/actors/cat/{id}/state");
    let send = async |request| {
        node.session
            .send(request)
            .await
            .map_err(anyhow::Error::from_boxed)
    };

    let stored = send(request(node.address, "GET", &format!("{path}/meals"))).await?;
    let mut meals = if stored.status == 200 {
        stored.json()
    } else {
        json!([])
    };

    let list = meals.as_array_mut().context("meals are a list")?;
    list.push(serde_json::from_slice(meal)?);
    let count = list.len();

    let change = json!([{"operation": "upsert", "request": {"key": "meals", "value": meals}}]);
    let written = send(request(node.address, "POST", &path).json(&change)).await?;
    anyhow::ensure!(written.status == 204, "not written: {}", written.text());
    Ok(json!({"meals": count, "served by": node_name()}))
}

/// The name of this node, or of the machine.
fn node_name() -> String {
    let name = env::var("CALLBOARD_NODE_NAME").or_else(|_| env::var("HOSTNAME"));
    name.unwrap_or_else(|_| "the app".to_owned())
}
