//! Deployments of workers. The node recognises three failures of each package by their texts: an
//! unknown activity, an unknown workflow, and non-determinism.
//!
//! Each package has the same program, in three versions:
//!
//! - `old` has the activity `pay` and three workflows. `Call` calls the activity that its input
//!   names. `Order` calls `pay`, and returns the sum of the events `first` and `second`. `Parent`
//!   calls the child `Missing`, and fails with the child's error after the event `first`.
//! - `new` also has the activity `sms`, and the workflow `Refund`, which returns the event `first`.
//! - `changed` is like `old`, but its `Order` does not call `pay`.
//!
//! `Order` and `Parent` set a custom status before they wait.

use callboard_tests::node::{Node, Setup};
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use super::{
    output_of, raise, start_instance, start_worker, state_of, wait_status, wait_worker_count,
    worker_count,
};
use crate::Kit;

/// How many instances use each of the two new names while old and new workers run side by side.
const MIXED_INSTANCES: u32 = 10;

/// Takes the program that `words` start through deployments and rollbacks.
pub async fn survives_deployments(kit: Kit, words: &[&str]) {
    let app = DeployedApp {
        node: Setup::default().start().await,
        kit,
        words,
    };

    let first = app.deploy("old").await;
    app.unknown_names_fail().await;
    app.start_and_wait("Parent", "parent").await;
    app.start_and_wait("Order", "order").await;
    app.retire(first).await;

    let changed = app.deploy("changed").await;
    app.wrapped_failure_fails("parent").await;
    app.non_determinism_stalls("order").await;
    app.retire(changed).await;

    let _old = app.deploy("old").await;
    assert_eq!(output_of(&app.node, "order").await, "3");

    let new = app.deploy("new").await;
    app.new_names_reach_the_new_worker().await;
    app.retire(new).await;

    app.new_names_wait_for_a_new_worker().await;
    assert!(!app.node.log().contains("panicked"));
}

/// A node, and the command of its workers.
struct DeployedApp<'a> {
    node: Node,
    kit: Kit,
    words: &'a [&'a str],
}

impl DeployedApp<'_> {
    /// With the app's first and only worker, no deployment is in progress.
    async fn unknown_names_fail(&self) {
        self.start("Refund", "no-workflow", Value::Null).await;
        self.start("Call", "no-activity", json!("sms")).await;

        self.wait_failure("no-workflow", "Refund").await;
        self.wait_failure("no-activity", "sms").await;
    }

    /// The workers have changed, so the parent would stall if its error were taken for that of its
    /// child.
    async fn wrapped_failure_fails(&self, parent: &str) {
        raise(&self.node, parent, "first", 1).await;
        self.wait_failure(parent, "Missing").await;
    }

    async fn non_determinism_stalls(&self, order: &str) {
        raise(&self.node, order, "first", 1).await;
        self.wait_stall(order, "Non-determinism").await;
        eventually(TIMEOUT, "the stall is listed", async || {
            self.node.find_problem("workflows-stalled").await
        })
        .await;

        raise(&self.node, order, "second", 2).await;
    }

    async fn new_names_reach_the_new_worker(&self) {
        for number in 0..MIXED_INSTANCES {
            let refund = format!("refund-{number}");
            self.start("Refund", &refund, Value::Null).await;
            raise(&self.node, &refund, "first", number).await;
            self.start("Call", &format!("sms-{number}"), json!("sms"))
                .await;
        }

        for number in 0..MIXED_INSTANCES {
            let refunded = output_of(&self.node, &format!("refund-{number}")).await;
            assert_eq!(refunded, number.to_string());
            let sent = output_of(&self.node, &format!("sms-{number}")).await;
            assert_eq!(sent, r#""sent""#);
        }
    }

    async fn new_names_wait_for_a_new_worker(&self) {
        self.start("Call", "sms", json!("sms")).await;
        self.start("Refund", "refund", Value::Null).await;

        self.wait_stall("sms", "no worker has registered the activity `sms`")
            .await;
        let name = self.workflow_name("Refund");
        let reason = format!("no worker has registered the workflow `{name}`");
        self.wait_stall("refund", &reason).await;
        raise(&self.node, "refund", "first", 7).await;

        let _new = self.deploy("new").await;
        assert_eq!(output_of(&self.node, "sms").await, r#""sent""#);
        assert_eq!(output_of(&self.node, "refund").await, "7");
    }

    /// Starts one more worker, and waits until it has connected.
    async fn deploy(&self, version: &str) -> Process {
        let count = worker_count(&self.node).await;
        let words = [self.words, &[version]].concat();
        let worker = start_worker(&self.node, self.kit, &words, version);
        wait_worker_count(&self.node, count + 1).await;
        worker
    }

    /// Kills a worker, and waits until the node knows that.
    async fn retire(&self, mut worker: Process) {
        let count = worker_count(&self.node).await;
        worker.kill();
        wait_worker_count(&self.node, count - 1).await;
    }

    /// The Java package names a workflow after its class.
    fn workflow_name(&self, workflow: &str) -> String {
        if self.kit == Kit::Java {
            format!("callboard.Deployment.{workflow}")
        } else {
            workflow.to_owned()
        }
    }

    async fn start(&self, workflow: &str, instance: &str, input: Value) {
        start_instance(&self.node, &self.workflow_name(workflow), instance, input).await;
    }

    /// Starts an instance, and waits until it waits for its first event.
    async fn start_and_wait(&self, workflow: &str, instance: &str) {
        self.start(workflow, instance, Value::Null).await;

        eventually(TIMEOUT, &format!("{instance} waits"), async || {
            let state = state_of(&self.node, instance).await;
            let status = state["properties"]["dapr.workflow.custom_status"].as_str()?;
            status.contains("waiting").then_some(())
        })
        .await;
    }

    /// Waits until an instance has failed, with an error that has this name in it.
    async fn wait_failure(&self, instance: &str, name: &str) {
        let state = wait_status(&self.node, instance, "FAILED").await;
        let message = &state["properties"]["dapr.workflow.failure.error_message"];
        assert!(message.to_string().contains(name), "{state}");
    }

    async fn wait_stall(&self, instance: &str, reason: &str) {
        // Dapr's HTTP API has no name for a stall.
        wait_status(&self.node, instance, "UNKNOWN").await;

        let app = self.node.app_id();
        let path = format!("/cluster/v1/workflow?app={app}&id={instance}");
        let details = self.node.get(&path).send().await.expect(200).json();
        assert!(details["waiting"].to_string().contains(reason), "{details}");
    }
}
