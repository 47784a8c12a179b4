//! The scenes that change the workers of the shop: a deployment with a rollback, and one more
//! worker for a backlog.

use std::net::SocketAddr;
use std::time::Duration;

use callboard_tests::http::request;
use callboard_tests::wait::eventually;
use serde_json::Value;

use super::site::{Program, ShopSite};

/// How many instances of each of the two workflows start in each phase of the deployment.
const INSTANCES_PER_PHASE: usize = 5;
/// The number of steps of each `restock`. It is high enough that many outlast their phase.
const RESTOCK_STEPS: u64 = 20;
/// How long one worker would need for the backlog.
const BACKLOG_SECONDS: u64 = 40;
const WORKFLOW_TIMEOUT: Duration = Duration::from_secs(180);

/// Deploys the new code, rolls it back, and deploys it again. Instances start in every phase, and
/// all must complete. Returns a report.
pub async fn deploy_with_rollback(site: &mut ShopSite) -> String {
    let client = WorkflowClient(site.endpoints()[0]);
    let mut instances = Vec::new();

    site.add_pod(Program::NewWorker).await;
    instances.extend(client.start_batch("deploying").await);
    site.remove_oldest_pod(Program::Worker).await;
    instances.extend(client.start_batch("deployed").await);

    site.add_pod(Program::Worker).await;
    instances.extend(client.start_batch("rolling-back").await);
    site.remove_oldest_pod(Program::NewWorker).await;
    instances.extend(client.start_batch("rolled-back").await);

    let stalled = client.count_stalled(&instances).await;
    assert!(
        stalled >= INSTANCES_PER_PHASE,
        "the old code has no `relabel`, but only {stalled} instances are stalled"
    );

    site.add_pod(Program::NewWorker).await;
    instances.extend(client.start_batch("rolling-forward").await);
    site.remove_oldest_pod(Program::Worker).await;
    instances.extend(client.start_batch("rolled-forward").await);

    for instance in &instances {
        assert_eq!(client.output(instance).await, RESTOCK_STEPS, "{instance}");
    }
    format!(
        "{} instances have completed and none has failed; {stalled} were stalled by the rollback",
        instances.len()
    )
}

/// Adds a second worker while the first has a backlog, and removes the first afterwards. The second
/// must get at least a quarter of the remaining work. Returns a report.
pub async fn add_worker_to_backlog(site: &mut ShopSite) -> String {
    let client = WorkflowClient(site.endpoints()[0]);
    client.start("shipping", "shipping", BACKLOG_SECONDS).await;
    eventually(WORKFLOW_TIMEOUT, "the first worker packs", async || {
        (parcels_of_worker(site, 0) > 0).then_some(())
    })
    .await;

    site.add_pod(Program::NewWorker).await;
    let begun_before = parcels_of_worker(site, 0);
    let total = client.output("shipping").await;

    let remaining = total.saturating_sub(begun_before);
    let share = parcels_of_worker(site, 1);
    let report =
        format!("the new worker ran {share} of the remaining {remaining} of {total} activities");
    assert!(remaining >= total / 4, "it came too late: {report}");
    assert!(share * 4 >= remaining, "{report}");

    site.remove_oldest_pod(Program::NewWorker).await;
    report
}

/// How many parcels a worker has begun to pack. The oldest worker has the index 0.
fn parcels_of_worker(site: &ShopSite, index: usize) -> u64 {
    site.worker_log(index).matches("packing a parcel").count() as u64
}

/// The workflow API of a caller's sidecar.
struct WorkflowClient(SocketAddr);

impl WorkflowClient {
    /// Starts instances of the patched workflow and of the new one, and waits until a worker has
    /// seen each. Returns their ids.
    async fn start_batch(&self, phase: &str) -> Vec<String> {
        let mut instances = Vec::new();
        for number in 0..INSTANCES_PER_PHASE {
            for workflow in ["restock", "relabel"] {
                let instance = format!("{workflow}-{phase}-{number}");
                self.start(workflow, &instance, RESTOCK_STEPS).await;
                instances.push(instance);
            }
        }

        for instance in &instances {
            eventually(
                WORKFLOW_TIMEOUT,
                &format!("{instance} begins"),
                async || (self.state(instance).await["runtimeStatus"] != "PENDING").then_some(()),
            )
            .await;
        }
        instances
    }

    async fn start(&self, workflow: &str, instance: &str, input: u64) {
        let path = format!("/v1.0/workflows/dapr/{workflow}/start?instanceID={instance}");
        request(self.0, "POST", &path)
            .json(&input)
            .send()
            .await
            .expect(202);
    }

    async fn count_stalled(&self, instances: &[String]) -> usize {
        let mut stalled = 0;
        for instance in instances {
            // Dapr's HTTP API has no name for a stall.
            stalled += usize::from(self.state(instance).await["runtimeStatus"] == "UNKNOWN");
        }
        stalled
    }

    /// Waits until an instance has completed, and returns its output.
    async fn output(&self, instance: &str) -> u64 {
        let state = eventually(
            WORKFLOW_TIMEOUT,
            &format!("{instance} completes"),
            async || {
                Some(self.state(instance).await)
                    .filter(|state| state["runtimeStatus"] == "COMPLETED")
            },
        )
        .await;

        let output = state["properties"]["dapr.workflow.output"].as_str();
        output.and_then(|text| text.parse().ok()).expect("a number")
    }

    /// Returns the state of an instance, which must not have failed.
    async fn state(&self, instance: &str) -> Value {
        let path = format!("/v1.0/workflows/dapr/{instance}");
        let state = request(self.0, "GET", &path)
            .send()
            .await
            .expect(200)
            .json();
        assert!(state["runtimeStatus"] != "FAILED", "{state}");
        state
    }
}
