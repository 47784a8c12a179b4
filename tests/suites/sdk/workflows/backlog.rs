//! A Python worker with six threads (`tests/sdk/python/backlog.py`) has a backlog of activities of
//! one second. It queues what it cannot run yet, and runs that whatever happens to the instance or
//! the node. So it must get little more than it can run.

use callboard_tests::node::{Node, Setup};
use callboard_tests::process::Process;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

use super::{output_of, start_instance, start_worker, wait_status, wait_worker_count};
use crate::{Kit, python};

const ACTIVITIES: usize = 300;
const MAX_NEEDLESS_RUNS: usize = 30;
/// How many activities begin before the disturbance. The worker's window has adapted by then.
const WARM_UP_RUNS: usize = 18;

pub async fn check_termination() {
    let backlog = ActivityBacklog::start().await;

    let runs_before = backlog.runs();
    let terminate = "/v1.0/workflows/dapr/backlog/terminate";
    backlog.node.post(terminate).send().await.expect(202);
    wait_status(&backlog.node, "backlog", "TERMINATED").await;

    let needless = backlog.final_runs().await - runs_before;
    println!("after a termination, {needless} of {ACTIVITIES} activities began");
    assert!(needless <= MAX_NEEDLESS_RUNS, "{needless} activities began");
}

pub async fn check_restart() {
    let mut backlog = ActivityBacklog::start().await;

    backlog.node.terminate();
    assert!(backlog.node.wait_exit(TIMEOUT).await.success());
    backlog.node.restart().await;
    let output = output_of(&backlog.node, "backlog").await;
    assert_eq!(output, ACTIVITIES.to_string());

    let needless = backlog.final_runs().await - ACTIVITIES;
    println!("after a restart, {needless} of {ACTIVITIES} activities ran twice");
    assert!(
        needless <= MAX_NEEDLESS_RUNS,
        "{needless} activities ran twice"
    );
}

/// A node and a worker that are busy with the instance `backlog`.
struct ActivityBacklog {
    node: Node,
    worker: Process,
}

impl ActivityBacklog {
    async fn start() -> Self {
        let node = Setup::default().start().await;
        let words: &[&str] = &[&python(), &Kit::source("python", "backlog.py")];
        let worker = start_worker(&node, Kit::Python, words, "worker");
        wait_worker_count(&node, 1).await;
        let backlog = Self { node, worker };

        start_instance(&backlog.node, "fan_out", "backlog", json!(ACTIVITIES)).await;
        eventually(TIMEOUT, "the worker is busy", async || {
            (backlog.runs() >= WARM_UP_RUNS).then_some(())
        })
        .await;
        backlog
    }

    /// How many runs of the instance's activities have begun.
    fn runs(&self) -> usize {
        self.worker.log().matches("begun: backlog ").count()
    }

    /// Counts the runs when no more can begin.
    ///
    /// The node and the worker both take activities of one name in order. So when a later one has
    /// finished, none of the instance's is left in a queue.
    async fn final_runs(&self) -> usize {
        start_instance(&self.node, "fan_out", "marker", json!(1)).await;
        assert_eq!(output_of(&self.node, "marker").await, "1");
        self.runs()
    }
}
