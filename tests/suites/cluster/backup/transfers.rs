//! A workload whose writes depend on each other, which exposes an inconsistent backup.
//!
//! Round `n` of a worker has three writes to three actors. Each is sent when the previous one is
//! acknowledged: the payer gives the `n`th coin, the payee gets it, and one link of a chain records
//! it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_tests::cluster::relay_body;
use callboard_tests::http::{Session, request};
use callboard_tests::node::Node;
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::exported;
use crate::CAT;

const WORKERS: usize = 4;
const LINKS: usize = 8;
/// The delay before a failed call is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A running transfer workload. Its workers run until it is dropped.
pub struct TransferLoad {
    records: Arc<Mutex<TransferRecords>>,
    _workers: JoinSet<()>,
}

#[derive(Default)]
struct TransferRecords {
    /// The time at which each round was acknowledged, per worker.
    rounds: [Vec<Instant>; WORKERS],
    latencies: Vec<Duration>,
    failed: usize,
}

impl TransferLoad {
    pub fn start(endpoints: &[SocketAddr]) -> Self {
        let records = Arc::<Mutex<TransferRecords>>::default();
        let mut workers = JoinSet::new();
        for worker in 0..WORKERS {
            workers.spawn(run_worker(
                endpoints[worker % endpoints.len()],
                worker,
                records.clone(),
            ));
        }

        Self {
            records,
            _workers: workers,
        }
    }

    /// Waits until each worker has completed another full round. Returns their round counts.
    pub async fn wait_for_progress(&self) -> Vec<usize> {
        let rounds = || {
            self.records
                .lock()
                .rounds
                .iter()
                .map(Vec::len)
                .collect::<Vec<_>>()
        };

        let before = rounds();
        eventually(TIMEOUT, "all workers go on", async || {
            Some(rounds()).filter(|now| {
                now.iter()
                    .zip(&before)
                    .all(|(now, before)| *now > before + 1)
            })
        })
        .await
    }

    /// Returns the p99 latency and the number of failed calls, and resets both.
    pub fn take_stats(&self) -> (Duration, usize) {
        let mut records = self.records.lock();
        let mut latencies = std::mem::take(&mut records.latencies);
        latencies.sort();

        let p99 = latencies
            .get(latencies.len() * 99 / 100)
            .copied()
            .unwrap_or_default();
        (p99, std::mem::take(&mut records.failed))
    }

    /// Returns when the oldest lost round was acknowledged, given each worker's restored round
    /// count.
    pub fn first_lost(&self, restored: &[usize]) -> Option<Instant> {
        let records = self.records.lock();
        records
            .rounds
            .iter()
            .zip(restored)
            .filter_map(|(rounds, restored_count)| rounds.get(*restored_count).copied())
            .min()
    }
}

async fn run_worker(endpoint: SocketAddr, worker: usize, records: Arc<Mutex<TransferRecords>>) {
    let session = Session::default();
    for n in 1..i64::MAX {
        let writes = [
            (
                format!("payer-{worker}"),
                json!({"coins": n, "balance": -n}),
            ),
            (format!("payee-{worker}"), json!({"coins": n, "balance": n})),
            (
                format!("link-{worker}-{}", n as usize % LINKS),
                json!({"last": n, (n.to_string()): n}),
            ),
        ];

        for (id, values) in writes {
            let started_at = Instant::now();
            while !try_save(&session, endpoint, &id, &values).await {
                records.lock().failed += 1;
                busy(RETRY_DELAY).await;
            }
            records.lock().latencies.push(started_at.elapsed());
        }
        records.lock().rounds[worker].push(Instant::now());
    }
}

/// Saves the fields of `values` in one transaction, inside a turn. Returns whether that is
/// acknowledged.
async fn try_save(session: &Session, endpoint: SocketAddr, id: &str, values: &Value) -> bool {
    let fields = values.as_object().expect("an object").iter();
    let operations: Value = fields
        .map(|(key, value)| json!({"operation": "upsert", "request": {"key": key, "value": value}}))
        .collect();
    let relayed = relay_body("PUT", &format!("/v1.0/actors/{CAT}/{id}/state"), operations);
    let call = request(
        endpoint,
        "POST",
        &format!("/v1.0/actors/{CAT}/{id}/method/relay"),
    )
    .json(&relayed);

    session
        .send(call)
        .await
        .is_ok_and(|response| response.status == 200 && response.json()["status"] == 204)
}

pub async fn save(endpoint: SocketAddr, id: &str, values: Value) {
    let session = Session::default();
    eventually(TIMEOUT, "the value is saved", async || {
        try_save(&session, endpoint, id, &values)
            .await
            .then_some(())
    })
    .await;
}

/// Asserts that each actor's state is consistent, and that no write exists without its
/// predecessors. Returns the number of complete rounds of each worker.
pub async fn restored_transfers(node: &Node) -> Vec<usize> {
    let mut values: BTreeMap<(String, String), i64> = BTreeMap::new();
    for row in exported(node, CAT).await {
        let text = |name: &str| row[name].as_str().expect("a text").to_owned();
        values.insert(
            (text("id"), text("stateKey")),
            row["value"].as_i64().expect("a number"),
        );
    }

    let value = |id: &str, key: &str| {
        values
            .get(&(id.to_owned(), key.to_owned()))
            .copied()
            .unwrap_or(0)
    };

    let rounds = (0..WORKERS).map(|worker| {
        let (payer, payee) = (format!("payer-{worker}"), format!("payee-{worker}"));
        let (paid, received) = (value(&payer, "coins"), value(&payee, "coins"));
        assert_eq!(
            (value(&payer, "balance"), value(&payee, "balance")),
            (-paid, received),
            "worker {worker}"
        );

        let mut chain: Vec<i64> = Vec::new();
        for link in (0..LINKS).map(|link| format!("link-{worker}-{link}")) {
            let recorded = values
                .iter()
                .filter(|((id, key), _)| *id == link && key != "last");
            let recorded: Vec<i64> = recorded.map(|(_, n)| *n).collect();
            assert_eq!(
                recorded.iter().copied().max().unwrap_or(0),
                value(&link, "last"),
                "{link} is not whole"
            );
            chain.extend(recorded);
        }

        chain.sort_unstable();
        let rounds = chain.len() as i64;
        assert!(
            chain.iter().copied().eq(1..=rounds),
            "the chain of worker {worker} has a gap: {chain:?}"
        );

        let is_in_order = rounds <= received && received <= paid && paid <= rounds + 1;
        assert!(
            is_in_order,
            "worker {worker}: {paid} paid, {received} received, {rounds} noted"
        );
        chain.len()
    });
    rounds.collect()
}
