//! Workflows of all kinds through a split, moves, a network cut, and crashes of workers, owners and
//! all nodes.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use callboard_bench::relay::{LinkConditions, RelayNetwork};
use callboard_tests::cluster::Cluster;
use callboard_tests::events::until_counted;
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use callboard_tests::workflow_load::WorkflowLoad;
use callboard_tests::workflows::{TaskHub, Worker};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use crate::dose::{ROUNDS, dose};
use crate::events::expect_no_panic;
use crate::scene::report;

/// The app of each node. The last one runs only activities, but its node owns instances, too.
const APPS: [&str; 3] = ["shop", "shop", "stock"];
const CLIENTS: usize = 8;
const PAUSE: Duration = Duration::from_millis(100);
/// So many instances start between two faults.
const BETWEEN: u64 = 32;
/// Long enough for a fail-over, and for wake-ups to find that an app has no worker.
const OUTAGE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
enum WorkflowFault {
    Split,
    /// SIGTERM. The node's partitions move away, and come back after its start.
    PlannedStop(usize),
    Worker(usize),
    AllWorkers,
    /// `kill -9` of a node. Its worker keeps running.
    Owner(usize),
    /// No message passes between this node and the others.
    Cut(usize),
    AllNodes,
}

struct WorkflowScene {
    cluster: Cluster,
    relays: Arc<RelayNetwork>,
    load: Arc<WorkflowLoad>,
    workers: Vec<Worker>,
}

impl WorkflowScene {
    async fn begin() -> Self {
        let relays = Arc::new(RelayNetwork::start().expect("start the relays"));
        let network = relays.clone();
        let configs = APPS.map(|_| json!({}));
        let cluster =
            Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), move |at, setup| {
                let relay = network.add(setup.peer()).expect("open a relay");
                setup
                    .with_app_id(APPS[at])
                    .args(&["--role=storage", "--partitions=4"])
                    .advertise(relay.address().ip())
            });
        let load = WorkflowLoad::new(APPS[2], Duration::ZERO);
        let mut scene = Self {
            cluster: cluster.await,
            relays,
            load,
            workers: Vec::new(),
        };
        scene.start_workers();
        scene
    }

    fn start_workers(&mut self) {
        self.workers = (0..APPS.len()).map(|at| self.worker(at)).collect();
    }

    fn worker(&self, at: usize) -> Worker {
        self.load
            .worker(TaskHub::for_node(self.cluster.node(at)), at)
    }

    async fn ask(&self, path: String) -> Value {
        self.cluster
            .node(0)
            .get(&format!("/cluster/v1/{path}"))
            .send()
            .await
            .expect(200)
            .json()
    }

    async fn go_through(&mut self, fault: WorkflowFault) {
        until_counted(
            "started instances",
            self.load.started() + BETWEEN,
            async || self.load.started(),
        )
        .await;
        match fault {
            WorkflowFault::Split => {
                assert!(
                    self.cluster
                        .node(0)
                        .put("/cluster/v1/partitions?count=8")
                        .send()
                        .await
                        .status
                        < 300
                );
                let total =
                    async || self.ask("status".to_owned()).await["partitions"]["total"].take();
                eventually(TIMEOUT, "8 partitions", async || {
                    (total().await == 8).then_some(())
                })
                .await;
            }
            WorkflowFault::PlannedStop(at) => {
                self.cluster.node(at).terminate();
                assert!(self.cluster.node_mut(at).wait_exit(TIMEOUT).await.success());
                self.cluster.node_mut(at).restart_ready().await;
            }
            WorkflowFault::Worker(at) => self.workers[at] = self.worker(at),
            WorkflowFault::AllWorkers => {
                self.workers.clear();
                busy(OUTAGE).await;
                self.start_workers();
            }
            WorkflowFault::Owner(at) => {
                self.cluster.kill(at);
                busy(OUTAGE).await;
                self.cluster.node_mut(at).restart_ready().await;
            }
            WorkflowFault::Cut(at) => {
                self.relays.set(
                    at,
                    LinkConditions {
                        blocked: true,
                        ..LinkConditions::PERFECT
                    },
                );
                busy(OUTAGE).await;
                self.relays.set(at, LinkConditions::PERFECT);
            }
            WorkflowFault::AllNodes => {
                self.cluster.kill_all();
                self.cluster.restart_all().await;
            }
        }
        self.cluster.wait_settled().await;
        println!(
            "{fault:?}: {} instances so far, {} runs again",
            self.load.started(),
            self.load.repeated_runs()
        );
        assert_eq!(self.load.violation(), None, "after {fault:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn each_instance_ends_with_the_right_output_and_none_is_left_running() {
    use WorkflowFault::{AllNodes, AllWorkers, Cut, Owner, PlannedStop, Split, Worker};
    let mut scene = WorkflowScene::begin().await;
    let load = scene.load.clone();
    let hubs = [0, 1].map(|at| TaskHub::for_node(scene.cluster.node(at)));
    let entrance = Arc::new(move |choice: usize| hubs[choice % hubs.len()].clone());
    let clients: Vec<_> = (0..CLIENTS)
        .map(|_| tokio::spawn(load.clone().run_client(entrance.clone(), PAUSE)))
        .collect();

    scene.go_through(Split).await;
    assert_eq!(load.repeated_runs(), 0, "a split has repeated activities");
    assert_eq!(load.failures().first(), None, "a split has failed a call");
    let rounds = dose(ROUNDS, 1).min(6);
    for round in 0..rounds {
        let [first, second, third] = [0, 1, 2].map(|next| (round + next) % APPS.len());
        // A new owner and a new worker wake instances that were forgotten. So the last fault
        // differs with the dose.
        let mut faults = [
            PlannedStop(first),
            Worker(first),
            AllWorkers,
            AllNodes,
            Cut(third),
            Owner(second),
        ];
        faults.rotate_left(round);
        for fault in faults {
            scene.go_through(fault).await;
        }
    }

    load.stop();
    let ended = tokio::time::timeout(TIMEOUT, try_join_all(clients)).await;
    assert!(
        matches!(ended, Ok(Ok(_))),
        "a client gets no answer after the faults: {:?}",
        load.failures().last()
    );
    let summary = load
        .verify(TaskHub::for_node(scene.cluster.node(0)), |path| {
            scene.ask(path)
        })
        .await;
    expect_no_panic(&scene.cluster);
    report(
        "workflows: a split; a planned move, a network cut; one worker, all workers, one node \
         and all nodes die",
        &format!("{rounds} times"),
        &summary.unwrap_or_else(|violation| panic!("{violation:#}")),
    );
}
