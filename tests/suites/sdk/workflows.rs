//! Workflows with published packages. Each program is a worker with its client, and runs the same
//! workflows. It prints `output: INSTANCE OUTPUT` for each. It leaves two instances that wait for
//! an event, and outlives its node twice.
//!
//! [`deployments`] and [`backlog`] have programs of their own, which are only workers.

mod backlog;
mod deployments;

use std::process::Command;

use callboard_tests::node::{Node, Setup};
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use self::deployments::survives_deployments;
use super::{
    GO, JAVA_WORKFLOWS, Kit, SPOKEN_WITHIN, STARTED_WITHIN, class_path, node, program, python,
};

const OUTPUTS: [&str; 9] = [
    "chain 8",
    // 150 activities, more than a worker gets at first.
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
    let mut worker = start_worker(&node, kit, words, "worker");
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

    // The kill comes first: the JavaScript worker gives up if its first stream ends with an error,
    // and an orderly stop would end that stream without one.
    node.kill();
    goes_on_after_restart(&mut node, "after-kill").await;
    node.terminate();
    assert!(node.wait_exit(TIMEOUT).await.success());
    goes_on_after_restart(&mut node, "after-stop").await;
    assert!(!node.log().contains("panicked"));
}

async fn goes_on_after_restart(node: &mut Node, instance: &str) {
    node.restart().await;
    raise(node, instance, "number", 4).await;
    assert_eq!(output_of(node, instance).await, "8");
}

/// Starts the program of a package beside the node. `log` names the file of its output.
fn start_worker(node: &Node, kit: Kit, words: &[&str], log: &str) -> Process {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).envs(kit.environment());
    command
        .env("DAPR_HTTP_PORT", node.http().port().to_string())
        .env("DAPR_GRPC_PORT", node.grpc().port().to_string());
    Process::start(&mut command, &node.setup().home().join(log))
}

async fn worker_count(node: &Node) -> u64 {
    let metadata = node.metadata().await;
    metadata["workflows"]["connectedWorkers"]
        .as_u64()
        .unwrap_or(0)
}

async fn wait_worker_count(node: &Node, count: u64) {
    eventually(
        STARTED_WITHIN,
        &format!("the node has {count} workers"),
        async || (worker_count(node).await == count).then_some(()),
    )
    .await;
}

async fn start_instance(node: &Node, workflow: &str, instance: &str, input: Value) {
    let path = format!("/v1.0/workflows/dapr/{workflow}/start?instanceID={instance}");
    node.post(&path).json(&input).send().await.expect(202);
}

async fn raise(node: &Node, instance: &str, event: &str, number: u32) {
    let path = format!("/v1.0/workflows/dapr/{instance}/raiseEvent/{event}");
    node.post(&path).json(&number).send().await.expect(202);
}

async fn state_of(node: &Node, instance: &str) -> Value {
    let path = format!("/v1.0/workflows/dapr/{instance}");
    node.get(&path).send().await.expect(200).json()
}

/// Waits until an instance has this status, and returns its state. It must not end with another.
async fn wait_status(node: &Node, instance: &str, status: &str) -> Value {
    eventually(
        SPOKEN_WITHIN,
        &format!("{instance} is {status}"),
        async || {
            let state = state_of(node, instance).await;
            let current = &state["runtimeStatus"];
            if *current == status {
                return Some(state);
            }

            assert!(
                *current != "COMPLETED" && *current != "FAILED",
                "not {status}: {state}"
            );
            None
        },
    )
    .await
}

async fn output_of(node: &Node, instance: &str) -> Value {
    let state = wait_status(node, instance, "COMPLETED").await;
    state["properties"]["dapr.workflow.output"].clone()
}

/// `make sdk` runs these.
mod of_python {
    use super::{Kit, backlog, python, runs_workflows, survives_deployments};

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
    async fn a_deployment_of_workers_fails_no_instance() {
        survives_deployments(
            Kit::Python,
            &[&python(), &Kit::source("python", "deployment.py")],
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "needs the Python package: make sdk"]
    async fn few_activities_of_a_backlog_begin_after_a_termination() {
        backlog::check_termination().await;
    }
}

#[tokio::test]
#[ignore = "needs the Node.js package: make sdk-all"]
async fn a_js_worker_runs_workflows_through_restarts_of_its_node() {
    runs_workflows(Kit::Js, &[node(), &Kit::source("js", "workflows.js")]).await;
}

#[tokio::test]
#[ignore = "needs the Node.js package: make sdk-all"]
async fn a_late_result_of_a_js_worker_without_tokens_is_not_that_of_the_next_generation() {
    let mut node = Setup::default().start().await;
    let words = [super::node(), &Kit::source("js", "billing.js")];
    let worker = start_worker(&node, Kit::Js, &words, "worker");
    wait_worker_count(&node, 1).await;
    start_instance(&node, "months", "billing", json!([])).await;
    eventually(STARTED_WITHIN, "month 1 has begun", async || {
        worker.log().contains("is slow").then_some(())
    })
    .await;

    node.restart().await;
    assert_eq!(output_of(&node, "billing").await, r#"["bill 1","bill 2"]"#);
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
            &class_path(JAVA_WORKFLOWS, "io.dapr"),
            "callboard.Workflows",
        ],
    )
    .await;
}

#[tokio::test]
#[ignore = "needs the Node.js package: make sdk-all"]
async fn a_deployment_of_js_workers_fails_no_instance() {
    survives_deployments(Kit::Js, &[node(), &Kit::source("js", "deployment.js")]).await;
}

#[tokio::test]
#[ignore = "needs the Go package: make sdk-all"]
async fn a_deployment_of_go_workers_fails_no_instance() {
    let worker = program(GO, "the Go package github.com/dapr/go-sdk");
    survives_deployments(Kit::Go, &[&worker, "deployment"]).await;
}

#[tokio::test]
#[ignore = "needs the Java packages: make sdk-all"]
async fn a_deployment_of_java_workers_fails_no_instance() {
    let classes = class_path(JAVA_WORKFLOWS, "io.dapr");
    survives_deployments(
        Kit::Java,
        &["java", "-cp", &classes, "callboard.Deployment"],
    )
    .await;
}

#[tokio::test]
#[ignore = "needs the Python package, and takes a minute: make sdk-all"]
async fn few_activities_of_a_backlog_run_twice_after_a_restart_of_the_node() {
    backlog::check_restart().await;
}
