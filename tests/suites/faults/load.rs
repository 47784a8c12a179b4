//! Callers that generate load during a fault, and the check of all responses and turns.
//!
//! Callers work in lanes. The callers of a lane use the same register, and change to the next one
//! after [`WINDOW`] operations. So some calls always meet at one actor, and every history is short
//! enough to be checked.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::cluster::Cluster;
use callboard_tests::http::{Session, TestResponse, request};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use futures_util::future::join_all;
use tokio::task::JoinHandle;

use crate::history::{Doing, Operation, wrong};
use crate::register::{ATTEMPT_TIMEOUT, KIND, Turns, read};

/// The number of operations on one register.
const WINDOW: u64 = 48;
const CALLERS_PER_LANE: usize = 3;
/// One of this many operations is a read without a turn.
const OPERATIONS_PER_READ: u64 = 5;
/// The delay after a call that did not get the expected response.
const FAILURE_BACKOFF: Duration = Duration::from_millis(100);

/// A set of running callers that swap and read registers.
pub struct Load {
    shared: Arc<Shared>,
    callers: Vec<JoinHandle<Vec<Operation>>>,
}

struct Shared {
    /// The prefix of this load's registers.
    name: String,
    stop: AtomicBool,
    /// The number of operations that were started in each lane.
    begun: Vec<AtomicU64>,
    succeeded: AtomicUsize,
    failed: AtomicUsize,
    /// The interval between two calls of one caller.
    call_interval: Duration,
}

impl Load {
    /// Starts the callers.
    ///
    /// `rate` is their total number of calls per second, if each response is immediate.
    pub fn start(name: &str, endpoints: &[SocketAddr], lanes: usize, rate: f64) -> Self {
        let call_interval = Duration::from_secs_f64((lanes * CALLERS_PER_LANE) as f64 / rate);
        let shared = Arc::new(Shared {
            name: name.to_owned(),
            stop: AtomicBool::new(false),
            begun: (0..lanes).map(|_| AtomicU64::new(0)).collect(),
            succeeded: AtomicUsize::new(0),
            failed: AtomicUsize::new(0),
            call_interval,
        });

        let callers = (0..lanes * CALLERS_PER_LANE).map(|caller| {
            let endpoint = endpoints[caller % endpoints.len()];
            tokio::spawn(run_caller(
                shared.clone(),
                caller,
                caller / CALLERS_PER_LANE,
                endpoint,
            ))
        });
        Self {
            callers: callers.collect(),
            shared,
        }
    }

    pub fn success_count(&self) -> usize {
        self.shared.succeeded.load(Ordering::SeqCst)
    }

    /// Waits until `count` more calls have succeeded.
    pub async fn wait_for_calls(&self, count: usize) {
        let target = self.success_count() + count;
        eventually(TIMEOUT, "the callers are answered", async || {
            (self.success_count() >= target).then_some(())
        })
        .await;
    }

    /// Lets each caller finish, reads the last value of every register, and returns all operations.
    pub async fn stop(self, endpoints: &[SocketAddr]) -> LoadHistory {
        self.shared.stop.store(true, Ordering::SeqCst);
        let callers = join_all(self.callers).await;
        let mut operations: Vec<_> = callers
            .into_iter()
            .flat_map(|caller| caller.expect("no caller panics"))
            .collect();

        let mut registers: Vec<_> = operations
            .iter()
            .map(|operation| operation.register.clone())
            .collect();
        registers.sort();
        registers.dedup();

        let chunk_size = registers.len().div_ceil(8).max(1);
        let final_reads =
            registers
                .chunks(chunk_size)
                .enumerate()
                .map(|(n, registers)| async move {
                    let endpoint = endpoints[n % endpoints.len()];
                    let session = Session::default();
                    let mut reads = Vec::new();
                    for register in registers {
                        let begun = Instant::now();
                        let value = read(&session, endpoint, register).await;
                        let value = value.unwrap_or_else(|| {
                            panic!("{register} cannot be read through {endpoint}")
                        });
                        let outcome = Some((Instant::now(), value));
                        reads.push(Operation {
                            caller: usize::MAX,
                            register: register.clone(),
                            doing: Doing::Read,
                            begun,
                            told: outcome,
                        });
                    }
                    reads
                });
        operations.extend(join_all(final_reads).await.concat());

        LoadHistory {
            operations,
            failed: self.shared.failed.load(Ordering::SeqCst),
        }
    }
}

async fn run_caller(
    shared: Arc<Shared>,
    caller: usize,
    lane: usize,
    endpoint: SocketAddr,
) -> Vec<Operation> {
    let session = Session::default();
    let mut operations = Vec::new();
    busy(shared.call_interval.mul_f64(rand::random())).await;

    while !shared.stop.load(Ordering::SeqCst) {
        let n = shared.begun[lane].fetch_add(1, Ordering::SeqCst);
        let register = format!("{}-{lane}-{}", shared.name, n / WINDOW);
        let action = if n.is_multiple_of(OPERATIONS_PER_READ) {
            Doing::Read
        } else {
            Doing::Swap(n + 1)
        };

        let begun = Instant::now();
        let value = match action {
            Doing::Read => read(&session, endpoint, &register).await,
            Doing::Swap(value) => swap(&session, endpoint, &register, value).await,
        };
        let outcome = value.map(|value| (Instant::now(), value));
        operations.push(Operation {
            caller,
            register,
            doing: action,
            begun,
            told: outcome,
        });

        match outcome {
            Some(_) => drop(shared.succeeded.fetch_add(1, Ordering::SeqCst)),
            None => {
                shared.failed.fetch_add(1, Ordering::SeqCst);
                busy(FAILURE_BACKOFF).await;
            }
        }
        busy(shared.call_interval.saturating_sub(begun.elapsed())).await;
    }
    operations
}

async fn swap(session: &Session, endpoint: SocketAddr, register: &str, value: u64) -> Option<u64> {
    let path = format!("/v1.0/actors/{KIND}/{register}/method/swap");
    let response = session
        .send(
            request(endpoint, "POST", &path)
                .json(&value)
                .timeout(ATTEMPT_TIMEOUT),
        )
        .await;
    successful_response(&path, response)?.json().as_u64()
}

/// Returns the response of a successful turn. Any other result is printed, because it helps to find
/// out why a call was lost.
fn successful_response(
    path: &str,
    response: Result<TestResponse, impl std::fmt::Display>,
) -> Option<TestResponse> {
    match response {
        Ok(response) if response.status == 200 => return Some(response),
        Ok(response) => println!("{path}: {} {}", response.status, response.text()),
        Err(error) => println!("{path}: {error}"),
    }
    None
}

/// The operations of all callers of one load, with their results.
pub struct LoadHistory {
    pub operations: Vec<Operation>,
    /// The number of calls that did not get the expected response.
    pub failed: usize,
}

impl LoadHistory {
    /// Asserts that every acknowledged write is stored, all callers saw the same order, and no
    /// turns with an effect overlapped.
    pub fn verify(&self, turns: &Turns) {
        let violations = wrong(&self.operations);
        assert!(
            violations.is_empty(),
            "{} registers do not add up:\n{}",
            violations.len(),
            violations[..violations.len().min(3)].join("\n")
        );

        let overlaps = turns.overlaps();
        assert!(overlaps.is_empty(), "{overlaps:#?}");
    }

    /// Returns the sorted durations of the calls that were made between two moments.
    pub fn latencies(
        &self,
        from: Instant,
        until: Instant,
        register_filter: impl Fn(&str) -> bool,
    ) -> Vec<Duration> {
        let selected = self.operations.iter().filter(|operation| {
            operation.begun >= from
                && operation.begun < until
                && register_filter(&operation.register)
        });
        let mut latencies: Vec<_> = selected
            .filter_map(|operation| Some(operation.told?.0 - operation.begun))
            .collect();
        latencies.sort();
        latencies
    }
}

/// Returns the value at or below which `share` of the sorted values lie.
pub fn quantile(sorted: &[Duration], share: f64) -> Duration {
    sorted
        .get(((sorted.len().max(1) - 1) as f64 * share).ceil() as usize)
        .copied()
        .unwrap_or_default()
}

/// Returns the addresses through which the callers reach the cluster.
pub fn http_endpoints(cluster: &Cluster, node_indexes: &[usize]) -> Vec<SocketAddr> {
    node_indexes
        .iter()
        .map(|index| cluster.node(*index).http())
        .collect()
}
