//! A write load on a cluster's actors, with logs that show torn or lost transactions.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use serde_json::json;
use tokio::task::JoinHandle;

use super::{Cluster, parse_relayed, relay_body};
use crate::http::{Session, request};
use crate::wait::{TIMEOUT, eventually};

/// The transactions that one writer attempted, and those that were acknowledged.
///
/// Transaction n sets the keys `a`, `b` and `k<n>` of the writer's actor to n.
#[derive(Debug, Clone, Default)]
pub struct WriterLog {
    pub actor: String,
    pub attempted: u64,
    pub acknowledged: BTreeSet<u64>,
}

impl WriterLog {
    /// Creates an empty log for each writer, each with its own actor.
    pub fn fresh(writers: usize) -> Vec<Self> {
        (0..writers)
            .map(|n| Self {
                actor: format!("writer-{n}"),
                ..Self::default()
            })
            .collect()
    }

    /// Reads the actor's state, and describes any transaction that is torn, lost or was never
    /// attempted.
    pub(super) async fn compare(&self, address: SocketAddr, actor_type: &str) -> Vec<String> {
        let Self {
            actor,
            attempted,
            acknowledged,
        } = self;
        let session = Session::default();
        let read = async |key: &str| {
            let path = format!("/v1.0/actors/{actor_type}/{actor}/state/{key}");
            let response = session.send(request(address, "GET", &path)).await;
            let response =
                response.unwrap_or_else(|error| panic!("{path} through {address}: {error}"));
            match response.status {
                200 => Some(
                    response
                        .json()
                        .as_u64()
                        .unwrap_or_else(|| panic!("{path}: {}", response.text())),
                ),
                204 => None,
                other => panic!(
                    "{path} through {address}: status {other}: {}",
                    response.text()
                ),
            }
        };

        let mut violations = Vec::new();
        let a = read("a").await;
        let b = read("b").await;
        if a != b {
            violations.push(format!("{actor}: a and b are {a:?} and {b:?}"));
        }

        let newest = a.unwrap_or(0);
        if newest > *attempted || acknowledged.last().is_some_and(|last| newest < *last) {
            violations.push(format!(
                "{actor}: {newest} is there, {attempted} attempted, {:?} acknowledged",
                acknowledged.last()
            ));
        }

        for n in acknowledged {
            let value = read(&format!("k{n}")).await;
            if value != Some(*n) {
                violations.push(format!("{actor}: k{n} was acknowledged and is {value:?}"));
            }
        }

        violations
    }
}

/// Tasks that write to actors, each through one of the given nodes.
pub struct Writers {
    stop: Arc<AtomicBool>,
    writers: Vec<JoinHandle<WriterLog>>,
}

impl Writers {
    pub fn start(
        cluster: &Cluster,
        entry_nodes: &[usize],
        actor_type: &'static str,
        logs: Vec<WriterLog>,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let writers = logs.into_iter().enumerate().map(|(n, log)| {
            let address = cluster.node(entry_nodes[n % entry_nodes.len()]).http();
            tokio::spawn(write(address, actor_type, log, stop.clone()))
        });
        Self {
            writers: writers.collect(),
            stop,
        }
    }

    /// Stops the writers after their current calls, and returns their logs.
    pub async fn stop(self) -> Vec<WriterLog> {
        self.stop.store(true, Ordering::SeqCst);
        let ended = join_all(self.writers).await;
        ended
            .into_iter()
            .map(|result| result.expect("a writer does not panic"))
            .collect()
    }
}

async fn write(
    address: SocketAddr,
    actor_type: &str,
    mut log: WriterLog,
    stop: Arc<AtomicBool>,
) -> WriterLog {
    let actor = log.actor.clone();
    let session = Session::default();
    while !stop.load(Ordering::SeqCst) {
        let n = log.attempted + 1;
        log.attempted = n;
        let upsert =
            |key: &str| json!({"operation": "upsert", "request": {"key": key, "value": n}});
        let operations = json!([upsert("a"), upsert(&format!("k{n}")), upsert("b")]);
        let relay_request = relay_body(
            "PUT",
            &format!("/v1.0/actors/{actor_type}/{actor}/state"),
            operations,
        );
        let path = format!("/v1.0/actors/{actor_type}/{actor}/method/relay");

        // Only a 204 from the app's node acknowledges the write. After any other outcome it may be
        // stored or not.
        if let Ok(response) = session
            .send(request(address, "POST", &path).json(&relay_request))
            .await
            && response.status == 200
            && parse_relayed(&response.json()).status == 204
        {
            log.acknowledged.insert(n);
        }
    }

    log
}

/// Returns the total number of acknowledged transactions.
pub fn acknowledged(logs: &[WriterLog]) -> usize {
    logs.iter().map(|log| log.acknowledged.len()).sum()
}

/// Waits until an actor's writer is past transaction `before`.
pub async fn until_written(
    cluster: &Cluster,
    entry_node: usize,
    actor_type: &str,
    actor: &str,
    before: u64,
) {
    let description = format!("{actor} is written to");
    eventually(TIMEOUT, &description, async || {
        let response = cluster
            .node(entry_node)
            .get_state(actor_type, actor, "a")
            .await;
        if response.status != 200 {
            return None;
        }
        let newest = response.json().as_u64()?;
        (newest > before).then_some(())
    })
    .await;
}
