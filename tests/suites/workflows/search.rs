//! What lists show of instances: the search, the ids, and the problems. Other lists and APIs do not
//! reach them.

use callboard_proto::taskhub::{ListInstanceIDsRequest, OrchestrationStatus};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub};
use chrono::{SecondsFormat, Utc};
use serde_json::{Value, json};

/// The actor type of the instances of `shop`.
pub const OF_SHOP: &str = "dapr.internal.default.shop.workflow";

/// Runs a command that must succeed, and returns its output.
pub async fn printed(node: &Node, args: &[&str]) -> String {
    let mut command = node.client_command(args);
    let output = tokio::task::spawn_blocking(move || command.output())
        .await
        .expect("a thread")
        .expect("a process");
    assert!(
        output.status.success(),
        "{args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("text")
}

/// The ids that a search finds, read in pages of two.
pub async fn found(node: &Node, query: &str) -> Vec<String> {
    let mut ids = Vec::new();
    let mut after = String::new();
    loop {
        let page = node
            .get(&format!("/cluster/v1/workflows?limit=2&{query}{after}"))
            .send()
            .await
            .expect(200)
            .json();
        ids.extend(
            page["instances"]
                .as_array()
                .expect("a list")
                .iter()
                .map(|one| one["id"].as_str().expect("an id").to_owned()),
        );
        let Some(next) = page["next"].as_str() else {
            return ids;
        };
        after = format!("&after={next}");
    }
}

/// The number of instances that match, with any status.
pub async fn counted(node: &Node, query: &str) -> u64 {
    let request = node.get(&format!("/cluster/v1/workflows/counts?{query}"));
    let response = request.send().await.expect(200).json();

    let counts = response["counts"].as_array().expect("a list");
    counts
        .iter()
        .map(|count| count["count"].as_u64().expect("a number"))
        .sum()
}

pub async fn pages_of_ids(hub: &TaskHub, prefix: &str) -> Vec<String> {
    let mut request = ListInstanceIDsRequest {
        continuation_token: None,
        page_size: Some(2),
        instance_id_prefix: Some(prefix.to_owned()),
    };
    let mut pages = Vec::new();
    while pages.is_empty() || request.continuation_token.is_some() {
        let page = hub
            .raw()
            .list_instance_i_ds(request.clone())
            .await
            .expect("a page")
            .into_inner();
        pages.push(page.instance_ids.join(" "));
        request.continuation_token = page.continuation_token;
    }
    pages
}

#[tokio::test]
async fn a_search_finds_each_instance_once_and_the_newest_first_also_after_splits() {
    let node = Setup::new("shop").splitting().ready().await;
    let hub = TaskHub::for_node(&node);
    let _worker = hub.worker(&Program::samples()).await;
    let mut times = Vec::new();
    for (name, id) in [
        ("wait", "b1"),
        ("echo", "a1"),
        ("fail", "b2"),
        ("wait", "a2"),
        ("chain", "c"),
        ("echo", "b3"),
    ] {
        times.push(Utc::now().to_rfc3339_opts(SecondsFormat::Micros, true));
        hub.start(name, id, Value::Null).await.expect("a start");
    }
    hub.wait_ended("b2").await;
    printed(
        &node,
        &[
            "workflows",
            "run",
            "wait",
            "--app-id=shop2",
            "--instance-id=b4",
        ],
    )
    .await;
    for partitions in ["--to=2", "--to=4"] {
        printed(&node, &["partitions", "split", partitions]).await;
        for (query, ids) in [
            ("namespace=default", "b4 b3 c a2 b2 a1 b1"),
            ("namespace=other", ""),
            ("app=shop", "b3 c a2 b2 a1 b1"),
            ("name=wait", "b4 a2 b1"),
            ("status=FAILED", "b2"),
            ("status=COMPLETED&name=echo", "b3 a1"),
            ("idPrefix=b", "b4 b3 b2 b1"),
            ("idPrefix=b&status=RUNNING", "b1"),
            (
                &format!("since={}&before={}", times[1], times[4]),
                "a2 b2 a1",
            ),
        ] {
            assert_eq!(found(&node, query).await.join(" "), ids, "{query}");
            // A count has neither of these filters.
            if !query.contains("status") && !query.contains("idPrefix") {
                let expected = ids.split_whitespace().count() as u64;
                assert_eq!(counted(&node, query).await, expected, "{query}");
            }
        }
        assert_eq!(pages_of_ids(&hub, "").await, ["a1 a2", "b1 b2", "b3 c"]);
        assert_eq!(pages_of_ids(&hub, "b").await, ["b1 b2", "b3"]);
    }
    node.get("/cluster/v1/workflows?after=*")
        .send()
        .await
        .expect(400);
}

#[tokio::test]
async fn problems_outlive_a_restart_and_end_by_themselves() {
    let mut node = Setup::new("shop").ready().await;
    let hub = TaskHub::for_node(&node);
    let program =
        |version| Program::samples().version("order", version, |flow, _| flow.event("go"));
    let first = hub.worker(&program("v1")).await;
    hub.start("order", "old", Value::Null)
        .await
        .expect("a start");
    drop(first);
    let second = hub.worker(&program("v2")).await;
    hub.raise("old", "go", Value::Null).await.expect("an event");
    hub.wait_status("old", OrchestrationStatus::Stalled).await;
    hub.start("call", "lonely", json!({"name": "echo", "app": "bank"}))
        .await
        .expect("a start");
    let listed = async |node: &Node| {
        [
            node.find_problem("workflows-stalled").await,
            node.find_problem("workflows-without-worker").await,
        ]
    };
    let both = async |node: &Node| {
        let [stalled, absent] = listed(node).await;
        Some(
            [stalled?, absent?]
                .map(|problem| [problem["subject"].clone(), problem["since"].clone()]),
        )
    };
    let before = eventually(TIMEOUT, "both problems", async || both(&node).await).await;
    assert_eq!(
        [&before[0][0], &before[1][0]],
        ["default/shop", "default/bank"]
    );
    assert!(before.iter().all(|[_, since]| since.is_string()));
    node.kill();
    node.restart_ready().await;
    assert_eq!(
        eventually(TIMEOUT, "both problems again", async || both(&node).await).await,
        before
    );

    drop(second);
    let _first = hub.worker(&program("v1")).await;
    hub.terminate("lonely").await.expect("an end");
    eventually(TIMEOUT, "no problem", async || {
        (listed(&node).await == [None, None]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_apis_of_actors_and_state_do_not_reach_instances() {
    let node = Setup::new("shop").ready().await;
    let hub = TaskHub::for_node(&node);
    let worker = hub.worker(&Program::samples()).await;
    hub.start("sleep", "hidden", json!(3_600_000))
        .await
        .expect("a start");
    drop(worker);
    hub.raise("hidden", "go", Value::Null)
        .await
        .expect("an event");
    let rows = printed(&node, &["state", "export"]).await;
    // The event has a wake-up, or an entry in a queue if the node has noticed that the worker left.
    let has_companion = rows.contains("wake") || rows.contains("queue");
    assert!(rows.contains("hidden") && has_companion, "{rows}");

    for list in [
        "actors",
        "reminders",
        "firings",
        "jobs",
        "state?prefix=",
        &format!("actors?type={OF_SHOP}"),
    ] {
        let shown = node
            .get(&format!("/cluster/v1/{list}"))
            .send()
            .await
            .expect(200)
            .text();
        assert!(!shown.contains("dapr.internal"), "{list}: {shown}");
    }
    for (verb, route) in [
        ("GET", "actor?"),
        ("DELETE", "actor?"),
        ("POST", "actor/call?method=m&"),
        ("PUT", "actor/state?key=meta&"),
        ("DELETE", "actor/state?key=meta&"),
        ("GET", "state?key=meta&"),
        ("POST", "reminders/fire?"),
        ("DELETE", "reminders?"),
    ] {
        let request = node.request(
            verb,
            &format!("/cluster/v1/{route}type={OF_SHOP}&id=hidden"),
        );
        let response = if verb == "PUT" {
            request.json(&json!(1))
        } else {
            request
        }
        .send()
        .await;
        let refusal = response.expect(400).text();
        assert!(
            refusal.contains("reserved for workflows"),
            "{verb} {route}: {refusal}"
        );
    }
    node.call(OF_SHOP, "hidden", "m").await.expect(403);
    node.delete(&format!("/v1.0/actors/{OF_SHOP}/hidden"))
        .send()
        .await
        .expect(403);
    node.delete(&format!(
        "/v1.0/state/statestore/{OF_SHOP}%7C%7Chidden%7C%7Cmeta"
    ))
    .send()
    .await
    .expect(400);
    assert_eq!(printed(&node, &["state", "export"]).await, rows);
}
