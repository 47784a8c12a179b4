//! Checks that nodes which start at the same time become ready quickly and can reach each other
//! once healthy.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use crate::node::Node;
use crate::time_limit;
use crate::wait::{TIMEOUT, eventually};

/// All nodes must be ready within this time after their cluster's store is open. The product
/// promises a third of it, but only for an optimised binary on an idle machine.
const MAX_READY_TIME: Duration = Duration::from_millis(1_500);
/// Text common to all warnings about apps in different clusters. No other line contains it, so the
/// level is not checked.
const SEPARATE_CLUSTERS_WARNING: &str = "reach each other";

/// Asserts that freshly started nodes become ready in time and reach each other.
///
/// The store counts as open once any log contains `open_message`. Each node has an app that serves
/// `/hello` and hosts an actor type named after the app. When all nodes are healthy, each calls
/// every other app and an actor there. Calls are not retried, because healthy must imply reachable.
pub async fn expect_ready_and_reachable(mut nodes: Vec<&mut Node>, open_message: &str) {
    let opened_at = eventually(
        TIMEOUT,
        &format!("a log says {open_message:?}"),
        async || {
            nodes
                .iter()
                .any(|node| node.log().contains(open_message))
                .then(Instant::now)
        },
    )
    .await;
    join_all(nodes.iter_mut().map(|node| node.wait_ready())).await;
    let ready_after = opened_at.elapsed();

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

    let failures: Vec<String> = join_all(calls).await.into_iter().flatten().collect();
    let completed_after = opened_at.elapsed();
    println!(
        "after the store was open: all nodes are ready after {ready_after:?}, all calls are \
         answered after {completed_after:?}"
    );

    assert!(failures.is_empty(), "all nodes were healthy: {failures:#?}");
    time_limit::check("all nodes are ready", ready_after, MAX_READY_TIME);
    for node in nodes {
        let log = node.log();
        assert_eq!(
            log.lines()
                .find(|line| line.contains(SEPARATE_CLUSTERS_WARNING)),
            None,
            "{} reaches the others",
            node.app_id()
        );
    }
}

/// Sends one request to a node. Returns a description of the failure, or `None` for status 200.
async fn call_once(from: &Node, method: &str, path: String) -> Option<String> {
    let response = match from.request(method, &path).try_send().await {
        Ok(response) if response.status == 200 => return None,
        Ok(response) => format!("{} {}", response.status, response.text()),
        Err(error) => error.to_string(),
    };
    Some(format!(
        "{method} {path} through {}: {response}",
        from.app_id()
    ))
}
