//! Nodes that start at the same moment: how soon they are ready, and whether a healthy node is
//! reached by the others.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use crate::node::Node;
use crate::wait::{TIMEOUT, eventually};

/// All nodes must be ready within this time after their cluster's store is open. The promise is a
/// third of it, for an optimised binary on an idle machine.
const READY_WITHIN: Duration = Duration::from_millis(1_500);
/// All warnings about apps in different clusters have these words. No other line has them, so the
/// level is not checked.
const APART: &str = "reach each other";

/// Checks nodes that were started a moment ago. The first log with the text `open` says that the
/// store is open.
///
/// Each node has an app that answers `/hello` and hosts actors of a type with the name of the app.
/// When all nodes are healthy, each calls every other app and an actor there. It does so only once,
/// because healthy means reachable.
pub async fn expect_ready_and_reachable(mut nodes: Vec<&mut Node>, open: &str) {
    let opened = eventually(TIMEOUT, &format!("a log says {open:?}"), async || {
        nodes
            .iter()
            .any(|node| node.log().contains(open))
            .then(Instant::now)
    })
    .await;
    join_all(nodes.iter_mut().map(|node| node.wait_ready())).await;
    let ready = opened.elapsed();

    let nodes: Vec<&Node> = nodes.into_iter().map(|node| &*node).collect();
    let mut calls = Vec::new();
    for from in &nodes {
        let caller = from.app_id();
        for callee in nodes
            .iter()
            .map(|node| node.app_id())
            .filter(|callee| *callee != caller)
        {
            calls.push(call_once(
                from,
                "GET",
                format!("/v1.0/invoke/{callee}/method/hello"),
            ));
            calls.push(call_once(
                from,
                "POST",
                format!("/v1.0/actors/{callee}/{caller}/method/add"),
            ));
        }
    }
    let failed: Vec<String> = join_all(calls).await.into_iter().flatten().collect();
    let answered = opened.elapsed();
    println!(
        "after the store was open: all nodes are ready after {ready:?}, all calls are answered \
         after {answered:?}"
    );
    assert!(failed.is_empty(), "all nodes were healthy: {failed:#?}");
    assert!(
        ready < READY_WITHIN,
        "ready {ready:?} after the store was open"
    );
    for node in nodes {
        let log = node.log();
        assert_eq!(
            log.lines().find(|line| line.contains(APART)),
            None,
            "{} reaches the others",
            node.app_id()
        );
    }
}

/// Sends one request to a node. `None`: the answer is 200.
async fn call_once(from: &Node, method: &str, path: String) -> Option<String> {
    let answer = match from.request(method, &path).try_send().await {
        Ok(answer) if answer.status == 200 => return None,
        Ok(answer) => format!("{} {}", answer.status, answer.text()),
        Err(error) => error.to_string(),
    };
    Some(format!(
        "{method} {path} through {}: {answer}",
        from.app_id()
    ))
}
