//! An app with two instances under load. No request may fail, be lost or take effect twice.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use callboard_tests::app::App;
use callboard_tests::events::subscribed;
use callboard_tests::http::request;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub, Worker, decode};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::apps::{self, AppNode, send};
use crate::installation::Installation;

pub const APP: &str = "shop";
const TOPIC: &str = "sales";
/// Each workload goes round this many actors or keys, so that it reaches all partitions.
const SPREAD: u64 = 32;
/// The number of requests that each workload must complete in each state of the cluster.
const PROGRESS: u64 = SPREAD;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Workload {
    ActorCalls,
    Invocations,
    StateStore,
    Events,
    Workflows,
}

const WORKLOADS: [Workload; 5] = [
    Workload::ActorCalls,
    Workload::Invocations,
    Workload::StateStore,
    Workload::Events,
    Workload::Workflows,
];

/// Sends the requests of one workload through one node, one after the other.
struct LoadClient {
    workload: Workload,
    /// The start of the ids and keys that only this client uses.
    prefix: String,
    node: SocketAddr,
    hub: TaskHub,
    /// The number of requests that have succeeded, which is also the number of the next one.
    completed: AtomicU64,
    is_paused: AtomicBool,
}

impl LoadClient {
    async fn run(self: Arc<Self>) {
        while !self.is_paused.load(Ordering::SeqCst) {
            let number = self.completed();
            if let Err(error) = self.send(number).await {
                panic!("{:?} {} {number}: {error}", self.workload, self.prefix);
            }
            self.completed.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn completed(&self) -> u64 {
        self.completed.load(Ordering::SeqCst)
    }

    async fn send(&self, number: u64) -> Result<(), String> {
        let post = |path: &str| request(self.node, "POST", &format!("/v1.0/{path}"));
        let id = format!("{}-{number}", self.prefix);
        let key = format!("{}-{}", self.prefix, number % SPREAD);
        let round = number / SPREAD;

        match self.workload {
            Workload::ActorCalls => {
                let count = send(post(&format!("actors/Counter/{key}/method/add"))).await?;
                expect_equal(count, (round + 1).into())
            }
            Workload::Invocations => {
                let call = post(&format!("invoke/{APP}/method/sell")).json(&id);
                send(call.header("callboard-hash-key", &id)).await.map(drop)
            }
            Workload::StateStore => {
                let path = format!("/v1.0/state/statestore/{key}");
                let stored = send(request(self.node, "GET", &path)).await?;
                expect_equal(stored, round.checked_sub(1).into())?;

                let items = json!([{"key": key, "value": round}]);
                send(post("state/statestore").json(&items)).await.map(drop)
            }
            Workload::Events => {
                let path = format!("publish/pubsub/{TOPIC}?metadata.partitionKey={key}");
                send(post(&path).json(&id)).await.map(drop)
            }
            Workload::Workflows => {
                let started = self.hub.start("chain", &id, json!(2)).await;
                started.map_err(|status| status.to_string())?;
                expect_equal(decode(&self.hub.wait_ended(&id).await.output), json!(2))
            }
        }
    }
}

fn expect_equal(actual: Value, expected: Value) -> Result<(), String> {
    if actual == expected {
        Ok(())
    } else {
        Err(format!("{actual} instead of {expected}"))
    }
}

/// One instance of the app, with a client for each workload.
pub struct LoadedInstance {
    pub instance: AppNode,
    clients: Vec<Arc<LoadClient>>,
    tasks: Vec<JoinHandle<()>>,
    _worker: Worker,
}

impl LoadedInstance {
    /// Starts an instance beside a gateway that has `token` in `variable`. Its clients are paused.
    pub async fn start(site: &Installation, variable: &str, token: &str) -> Self {
        let app = App::hosting(&["Counter"]).await;
        let setup = site.gateway_setup(APP).app(&app).env(variable, token);
        apps::install_actors(&app, setup.http());
        for route in ["/sell", &format!("/{TOPIC}")] {
            app.respond_with(route, 200, "");
        }
        let node = subscribed(setup, TOPIC, json!({})).ready().await;

        let hub = TaskHub::for_node(&node);
        let clients = WORKLOADS.map(|workload| {
            Arc::new(LoadClient {
                workload,
                prefix: node.http().port().to_string(),
                node: node.http(),
                hub: hub.clone(),
                completed: AtomicU64::new(0),
                is_paused: AtomicBool::new(true),
            })
        });
        Self {
            instance: AppNode { app, node },
            clients: clients.into(),
            tasks: Vec::new(),
            _worker: hub.worker(&Program::samples()).await,
        }
    }

    pub fn resume(&mut self) {
        for client in &self.clients {
            client.is_paused.store(false, Ordering::SeqCst);
            self.tasks.push(tokio::spawn(client.clone().run()));
        }
    }

    /// Lets the running requests end, as an app does when it stops. Panics if a request has failed.
    pub async fn pause(&mut self) {
        for client in &self.clients {
            client.is_paused.store(true, Ordering::SeqCst);
        }
        for task in self.tasks.drain(..) {
            task.await.expect("no request fails");
        }
    }

    /// Waits until each workload has reached all its actors or keys once more.
    pub async fn wait_for_progress(&self) {
        let targets: Vec<_> = self
            .clients
            .iter()
            .map(|client| client.completed() + PROGRESS)
            .collect();

        for ((client, task), target) in self.clients.iter().zip(&self.tasks).zip(targets) {
            let description = format!("{:?} go on", client.workload);
            eventually(TIMEOUT * 2, &description, async || {
                assert!(!task.is_finished(), "{:?} have failed", client.workload);
                (client.completed() >= target).then_some(())
            })
            .await;
        }
    }

    /// The ids of the completed requests of a workload.
    fn completed_ids(&self, workload: Workload) -> impl Iterator<Item = String> {
        self.clients
            .iter()
            .filter(move |client| client.workload == workload)
            .flat_map(|client| (0..client.completed()).map(|n| format!("{}-{n}", client.prefix)))
    }
}

/// Ends the load. Each invocation must have reached the app once, and each event at least once.
pub async fn finish(instances: &mut [LoadedInstance]) {
    for loaded in &mut *instances {
        loaded.pause().await;
    }
    let sent = |workload| -> BTreeSet<_> {
        let ids = instances
            .iter()
            .flat_map(|loaded| loaded.completed_ids(workload));
        ids.collect()
    };
    let received = |path: &str, pointer: &str| -> Vec<String> {
        let calls = instances
            .iter()
            .flat_map(|loaded| loaded.instance.app.calls_to(path));
        calls
            .filter_map(|call| Some(call.json().pointer(pointer)?.as_str()?.to_owned()))
            .collect()
    };

    let mut invoked = received("/sell", "");
    invoked.sort();
    assert!(
        invoked.iter().eq(&sent(Workload::Invocations)),
        "an invocation was lost or repeated"
    );

    let events = sent(Workload::Events);
    eventually(TIMEOUT, "every event arrives", async || {
        let delivered = BTreeSet::from_iter(received(&format!("/{TOPIC}"), "/data"));
        (delivered == events).then_some(())
    })
    .await;

    for workload in WORKLOADS {
        println!(
            "{workload:?}: {}, and none has failed",
            sent(workload).len()
        );
    }
}
