//! `kill -9` of a node whose actors commit at the end of a turn: no response shows a value that the
//! crash takes back.

use std::net::SocketAddr;

use callboard_tests::app::{App, Reply};
use callboard_tests::http::request;
use callboard_tests::node::Setup;
use futures_util::future::join_all;
use serde_json::json;

use crate::dose::{ROUNDS, dose};
use crate::ledger::{KIND, work_for_a_while};
use crate::scene::report;

const CALLERS: usize = 8;
const ACTOR: &str = "/v1.0/actors/cat/hot";

/// Answers with the counter. `add` first raises it, in two keys and two requests.
async fn count(node: SocketAddr, path: &str) -> Option<u64> {
    let read = request(node, "GET", &format!("{ACTOR}/state/a"))
        .try_send()
        .await
        .ok()?;
    let old = if read.status == 204 {
        0
    } else {
        read.text().parse::<u64>().ok()?
    };
    if !path.ends_with("/add") {
        return Some(old);
    }
    for key in ["a", "b"] {
        let operations =
            json!([{"operation": "upsert", "request": {"key": key, "value": old + 1}}]);
        let written = request(node, "POST", &format!("{ACTOR}/state"))
            .json(&operations)
            .try_send()
            .await;
        written.ok().filter(|response| response.status == 204)?;
    }
    Some(old + 1)
}

/// Calls until the node is gone. Returns the highest value in a response.
async fn highest_response(node: SocketAddr, method: &str) -> u64 {
    let mut highest = 0_u64;
    while let Ok(response) = request(node, "POST", &format!("{ACTOR}/method/{method}"))
        .try_send()
        .await
    {
        highest = highest.max(response.text().parse().unwrap_or(0));
    }
    highest
}

#[tokio::test(flavor = "multi_thread")]
async fn after_kill_9_every_answered_turn_is_there_and_no_turn_is_torn() {
    let rounds = dose(ROUNDS, 1).min(20);
    let app = App::hosting(&[KIND]).await;
    let mut node = Setup::default()
        .app(&app)
        .arg(format!("--commit-at-turn-end={KIND}"))
        .ready()
        .await;
    let mut stored = 0;
    for round in 1..=rounds {
        let to = node.http();
        app.on("/actors/cat/hot/method/", move |call| async move {
            count(to, &call.path).await.map_or_else(
                || Reply::status(500),
                |value| Reply::ok().body(value.to_string()),
            )
        });
        let first = node
            .call(KIND, "hot", "add")
            .await
            .expect(200)
            .json()
            .as_u64()
            .expect("a number");
        let callers =
            join_all((0..CALLERS).map(|n| highest_response(to, if n < 2 { "get" } else { "add" })));
        let crash = async {
            work_for_a_while().await;
            node.kill();
        };
        let (responses, ()) = tokio::join!(callers, crash);
        node.restart_ready().await;
        let (a, b) = (
            node.stored_state(KIND, "hot", "a").await,
            node.stored_state(KIND, "hot", "b").await,
        );
        assert_eq!(a, b, "round {round}: a turn is torn");
        stored = a.and_then(|a| a.as_u64()).unwrap_or(0);
        let shown = responses.into_iter().fold(first, u64::max);
        assert!(
            stored >= shown,
            "round {round}: an answer has shown {shown}, and {stored} is stored"
        );
    }
    assert!(!node.log().contains("panicked"));
    let result = format!("{stored} turns, all whole; no answer was taken back");
    report(
        "`kill -9` with commits at the end of a turn",
        &format!("{rounds} times"),
        &result,
    );
}
