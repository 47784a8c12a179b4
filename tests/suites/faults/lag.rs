//! A subscriber that hangs becomes a listed problem. The node's wall clock runs fast, so the test
//! needs no minute.

use std::sync::Arc;

use callboard_tests::app::{App, Reply};
use callboard_tests::events::{keyed_bulk, subscribed};
use callboard_tests::faketime;
use callboard_tests::lan::skip;
use callboard_tests::node::Setup;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::json;

#[tokio::test]
async fn a_group_that_falls_behind_is_listed_until_it_catches_up() {
    let Some(library) = faketime::library() else {
        return skip("libfaketime is missing: install the package faketime");
    };
    let app = App::plain().await;
    let gate = Arc::new(Gate::closed());
    let held = gate.clone();
    app.on("/orders", move |_| {
        let held = held.clone();
        async move {
            held.enter().await;
            Reply::status(200)
        }
    });
    let setup = subscribed(Setup::new("shop").app(&app), "orders", json!({}));
    let time = setup.home().join("clock");
    let node = faketime::faked(&library, &time, setup).ready().await;
    keyed_bulk(
        node.http(),
        "orders",
        (0..50).map(|n| (format!("key-{n}"), json!(n))),
    )
    .send()
    .await
    .expect_empty();
    let mut ahead = 0;
    eventually(TIMEOUT, "a problem", async || {
        ahead += 5;
        faketime::set(&time, ahead);
        node.find_problem("lag-growing").await
    })
    .await;
    gate.open();
    eventually(TIMEOUT, "its end", async || {
        node.find_problem("lag-growing")
            .await
            .is_none()
            .then_some(())
    })
    .await;
}
