//! `callboard workflows`, the cluster API below it, and the pages of the console.

use std::net::SocketAddr;
use std::time::Duration;

use callboard_proto::taskhub::OrchestrationStatus;
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub, Work};
use serde_json::{Value, json};

use crate::stage::{HOUR, dedicated_node, wait_history};

const HOSTILE: &str = "<script>\x1b[2J";

/// The output of the command, or its error.
pub fn command(node: &Node, line: &str) -> Result<String, String> {
    let output = node.run_command(
        &["workflow"]
            .into_iter()
            .chain(line.split(' '))
            .collect::<Vec<_>>(),
    );
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stderr))
    }
}

#[track_caller]
pub fn prints(node: &Node, line: &str, part: &str) {
    let text = command(node, line).expect(line);
    assert!(
        text.contains(part) && !text.contains('\x1b'),
        "{line}: {text}"
    );
}

#[track_caller]
pub fn refuses(node: &Node, line: &str, part: &str) {
    let text = command(node, line).expect_err(line);
    assert!(text.contains(part), "{line}: {text}");
}

pub fn ids(node: &Node, filter: &str) -> Vec<String> {
    command(node, &format!("list -o ids {filter}"))
        .expect(filter)
        .lines()
        .map(str::to_owned)
        .collect()
}

async fn details(node: &Node, query: &str) -> Value {
    node.get(&format!("/cluster/v1/workflow?app=shop&{query}"))
        .send()
        .await
        .expect(200)
        .json()
}

async fn console_address(node: &Node) -> SocketAddr {
    let entry = node
        .get("/cluster/v1/console")
        .send()
        .await
        .expect(200)
        .json();
    SocketAddr::new(
        node.http().ip(),
        entry["port"].as_u64().unwrap().try_into().unwrap(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_retry_shows_its_attempts_and_its_last_error() {
    let limits = json!({"activityConcurrencyLimits": [{"name": "fail", "maxConcurrent": 2}]});
    let setup = Setup::new("shop").configuration("limits", json!({"workflow": limits}));
    let (node, hub) = dedicated_node(setup).await;
    let program = Program::samples().workflow("insist", |flow, input| {
        flow.retry(
            Work::activity("fail", input),
            3,
            Duration::from_millis(HOUR),
        )
    });
    let _worker = hub.worker(&program).await;
    hub.start("insist", "stuck", json!("declined"))
        .await
        .unwrap();
    wait_history(&hub, "stuck", "TF0").await;

    prints(
        &node,
        "show stuck",
        "waits to retry the activity `fail` at ",
    );
    prints(
        &node,
        "show stuck",
        "after 1 attempt. The last error: declined\n",
    );
    let steps = details(&node, "id=stuck&steps=true").await["steps"].take();
    assert_eq!(steps.as_array().unwrap().len(), 2, "{steps}");
    assert_eq!(steps[1]["state"], "retrying");

    let console = console_address(&node).await;
    for (path, parts) in [
        (
            "/workflow?app=shop&id=stuck",
            ["next attempt", "Error: declined"],
        ),
        ("/workflows?app=shop", ["Running 1", "2 of fail"]),
    ] {
        let html = request(console, "GET", path)
            .send()
            .await
            .expect(200)
            .text();
        assert!(
            parts.iter().all(|part| html.contains(part)),
            "{path}: {html}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_finds_understands_and_changes_instances() {
    let node = Setup::new("shop").ready().await;
    let hub = TaskHub::for_node(&node);
    refuses(&node, "run dapr.internal.mcp", "no MCP workflows");
    prints(
        &node,
        "run wait -i first",
        "Workflow instance started successfully: first\n",
    );
    prints(
        &node,
        "show first",
        "PENDING\nIt waits for its code to run: there is no worker of `shop` since ",
    );
    prints(&node, "show first", "Started, queued");
    let _worker = hub.worker(&Program::samples()).await;
    events_reach_an_instance(&node, &hub).await;
    a_timeline_has_children_and_errors(&node, &hub).await;
    a_rerun_begins_at_a_step(&node, &hub).await;
    a_purge_deletes_only_what_matches(&node, &hub).await;
}

async fn events_reach_an_instance(node: &Node, hub: &TaskHub) {
    hub.wait_status("first", OrchestrationStatus::Running).await;
    prints(node, "suspend first -r audit", "suspended successfully");
    prints(node, "show first", "it waits for a request to resume it.");
    prints(node, "resume first", "resumed successfully");
    let broken = node
        .post("/cluster/v1/workflow/raise?app=shop&id=first&event=go")
        .body("{a")
        .send()
        .await;
    broken.expect_error(400, "ERR_BAD_REQUEST", "not JSON");
    prints(
        node,
        r#"raise-event first/go -x {"a":1}"#,
        "raised event 'go' successfully",
    );
    assert_eq!(hub.output("first").await, json!({"a": 1}));
    prints(node, "show first", "audit");
    refuses(node, "raise-event first/go", "has ended as COMPLETED");
    refuses(node, "show first -a other", "404");
    refuses(node, "show first -a shop -n other", "404");
}

async fn a_timeline_has_children_and_errors(node: &Node, hub: &TaskHub) {
    let message = format!("{HOSTILE}{}", "x".repeat(100_000));
    hub.start(
        "parent",
        "root",
        json!({"name": "fail", "input": message, "id": "leaf"}),
    )
    .await
    .unwrap();
    hub.failure("root").await;
    for line in [
        "show root",
        "show leaf",
        "history root -o wide",
        "list -o wide -s FAILED",
    ] {
        prints(node, line, "<script> [2J");
    }
    prints(node, "show leaf", "Parent: root of shop\n");
    let page = details(node, "id=root&after=4&limit=1").await;
    let [event] = page["events"].as_array().unwrap().as_slice() else {
        panic!("{page}")
    };
    assert_eq!(
        [&event["type"], &event["instance"]["id"], &page["next"]],
        ["ChildWorkflowFailed", "leaf", "5"]
    );
    assert!(event.to_string().len() < 3_000 && page["error"].as_str().unwrap().ends_with('…'));

    let console = console_address(node).await;
    for path in ["/workflows?status=FAILED", "/workflow?app=shop&id=root"] {
        let html = request(console, "GET", path)
            .send()
            .await
            .expect(200)
            .text();
        assert!(
            html.contains("id=leaf\"") && html.contains("[2J") && !html.contains("<script>"),
            "{path}: {html}"
        );
    }

    let download = request(
        console,
        "GET",
        "/workflow/payload?app=shop&id=leaf&payload=input",
    );
    assert_eq!(download.send().await.expect(200).json(), message);
}

async fn a_rerun_begins_at_a_step(node: &Node, hub: &TaskHub) {
    assert_eq!(hub.run("chain", "sum", json!(2)).await, 2);
    let history: Vec<Value> =
        serde_json::from_str(&command(node, "history sum -o json").unwrap()).unwrap();
    let last = history
        .iter()
        .rfind(|event| event["type"] == "TaskScheduled")
        .unwrap();
    assert_eq!([&last["name"], &last["attrs"]], ["increment", "input=1"]);
    prints(
        node,
        "rerun sum -x 10 --new-instance-id whole",
        "Rerunning workflow instance: whole\n",
    );
    prints(
        node,
        &format!(
            "rerun sum -x 10 --new-instance-id rest -e {}",
            last["eventId"]
        ),
        "rest\n",
    );
    assert_eq!(
        [hub.output("whole").await, hub.output("rest").await],
        [12, 11]
    );
}

async fn a_purge_deletes_only_what_matches(node: &Node, hub: &TaskHub) {
    hub.start("call", "open", json!({"name": "echo", "app": "bank"}))
        .await
        .unwrap();
    prints(
        node,
        "show open",
        "the activity `echo`: there is no worker of `bank` since ",
    );
    prints(node, "show open", "Activity called, open  echo at bank");
    let listed = node.get("/cluster/v1/workflows?diagnose=true&limit=2");
    let lines = listed.send().await.expect(200).json()["instances"].take();
    let reason = lines[0]["blocked"].as_str().expect("`open` is blocked");
    assert!(reason.contains("no worker of `bank`") && lines[1]["blocked"].is_null());

    assert_eq!(ids(node, "-w chain -m 1h"), ["sum", "whole", "rest"]);
    assert_eq!(ids(node, "-s completed --limit 1"), ["rest"]);
    assert_eq!(ids(node, "--id-prefix r"), ["root", "rest"]);
    prints(node, "purge --all-older-than 1h", "Purged 0 instances.");
    prints(node, "purge --all -a other", "Purged 0 instances.");
    refuses(node, "purge open", "not yet completed");
    refuses(node, "purge --all --status running", "needs force");
    refuses(node, "--status failed purge --all", "put the flags behind");
    prints(node, "purge --all --name chain", "Purged 3 instances.");
    prints(
        node,
        "purge --all-older-than 0s --all-filter-status FAILED",
        "Purged 2 instances.",
    );
    assert_eq!(ids(node, "-a shop"), ["first", "open"]);

    // These fill more than one page.
    for _ in 0..101 {
        node.post("/cluster/v1/workflows?app=shop&name=echo")
            .send()
            .await
            .expect(200);
    }
    eventually(TIMEOUT, "all have ended", async || {
        (ids(node, "-w echo -s completed").len() == 101).then_some(())
    })
    .await;
    prints(node, "purge --all --force", "Purged 102 instances.");
    prints(node, "terminate open -o 7", "terminated successfully");
    prints(node, "show open", "Output: 7\n");
    prints(node, "purge open", "Purged workflow instance \"open\"\n");
    prints(node, "list --json", "[]\n");
}
