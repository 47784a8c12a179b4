//! Workflows with published packages. Each program is a worker with its client, and runs the same
//! workflows. It prints `output: INSTANCE OUTPUT` for each. It leaves two instances that wait for
//! an event, and outlives its node twice.

use std::fs;
use std::process::Command;

use callboard_tests::docs::{DocumentedRequest, Page, root};
use callboard_tests::node::{Node, Setup};
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::Value;

use super::{GO, JAVA, Kit, SPOKEN_WITHIN, STARTED_WITHIN, class_path, node, program, python};

const OUTPUTS: [&str; 9] = [
    "chain 8",
    // 150 activities. The JavaScript worker drops work when it has more than 110 items.
    "fan-out 22650",
    "timer true",
    "parent 64",
    "retry 3",
    r#"compensation "no pony""#,
    "loop 16",
    "event 42",
    r#"terminated "enough""#,
];

async fn runs_workflows(kit: Kit, words: &[&str]) {
    let mut node = Setup::default().start().await;
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).envs(kit.environment());
    command
        .env("DAPR_HTTP_PORT", node.http().port().to_string())
        .env("DAPR_GRPC_PORT", node.grpc().port().to_string());
    let mut worker = Process::start(&mut command, &node.setup().home().join("worker"));
    let log = eventually(SPOKEN_WITHIN, "the client is content", async || {
        assert!(
            worker.is_running(),
            "the worker has ended: {}",
            worker.log()
        );
        Some(worker.log()).filter(|log| log.contains("the client is content"))
    })
    .await;
    let outputs: Vec<_> = log
        .lines()
        .filter_map(|line| line.strip_prefix("output: "))
        .collect();
    assert_eq!(outputs, OUTPUTS, "{log}");
    node.get("/v1.0/workflows/dapr/terminated")
        .send()
        .await
        .expect(404);

    // The stop comes first: the JavaScript worker gives up if its first stream ends with an error.
    node.terminate();
    assert!(node.wait_exit(TIMEOUT).await.success());
    goes_on_after_restart(&mut node, "after-stop").await;
    node.kill();
    goes_on_after_restart(&mut node, "after-kill").await;
    assert!(!node.log().contains("panicked"));
}

async fn goes_on_after_restart(node: &mut Node, instance: &str) {
    node.restart().await;
    node.post(&format!(
        "/v1.0/workflows/dapr/{instance}/raiseEvent/number"
    ))
    .body("4")
    .send()
    .await
    .expect(202);
    assert_eq!(output_of(node, instance).await, "8");
}

async fn output_of(node: &Node, instance: &str) -> Value {
    eventually(
        STARTED_WITHIN,
        &format!("{instance} completes"),
        async || {
            let state = node
                .get(&format!("/v1.0/workflows/dapr/{instance}"))
                .send()
                .await
                .expect(200)
                .json();
            (state["runtimeStatus"] == "COMPLETED")
                .then(|| state["properties"]["dapr.workflow.output"].clone())
        },
    )
    .await
}

/// `make sdk` runs these.
mod of_python {
    use super::{DocumentedRequest, Kit, Page, Setup, fs, output_of, python, root, runs_workflows};

    #[tokio::test]
    #[ignore = "needs the Python package: make sdk"]
    async fn a_worker_runs_workflows_through_restarts_of_its_node() {
        runs_workflows(
            Kit::Python,
            &[&python(), &Kit::source("python", "workflows.py")],
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "needs the Python package: make sdk"]
    async fn the_example_of_the_help_page_ships_its_order() {
        let page = Page::read(root().join("deploy/docs/workflows.md"));
        let setup = Setup::new("shop");
        let file = setup.home().join("orders.py");
        fs::write(&file, page.blocks("python")[0]).expect("write the app");
        let node = setup
            .command(&[&python(), &file.display().to_string()])
            .start()
            .await;
        for request in page
            .command_lines()
            .iter()
            .filter_map(|words| DocumentedRequest::from_curl(words))
        {
            let response = request.to_request(node.http()).send().await;
            assert!(
                (200..300).contains(&response.status),
                "{request:?}: {}",
                response.text()
            );
        }
        assert_eq!(output_of(&node, "order-1").await, r#""shipped tea""#);
    }
}

#[tokio::test]
#[ignore = "needs the Node.js package: make sdk-all"]
async fn a_js_worker_runs_workflows_through_restarts_of_its_node() {
    runs_workflows(Kit::Js, &[node(), &Kit::source("js", "workflows.js")]).await;
}

#[tokio::test]
#[ignore = "needs the Go package: make sdk-all"]
async fn a_go_worker_runs_workflows_through_restarts_of_its_node() {
    runs_workflows(
        Kit::Go,
        &[
            &program(GO, "the Go package github.com/dapr/go-sdk"),
            "workflows",
        ],
    )
    .await;
}

#[tokio::test]
#[ignore = "needs the Java packages: make sdk-all"]
async fn a_java_worker_runs_workflows_through_restarts_of_its_node() {
    runs_workflows(
        Kit::Java,
        &[
            "java",
            "-cp",
            &class_path(JAVA, "io.dapr"),
            "callboard.Workflows",
        ],
    )
    .await;
}
