//! Callers that work during a fault, and the check of all answers and turns.
//!
//! Callers work in lanes. The callers of a lane use the same register, and change to the next one
//! after [`WINDOW`] operations. So some calls always meet at one actor, and every history is short
//! enough to be checked.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::cluster::Cluster;
use callboard_tests::http::{Answer, Session, request};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use futures_util::future::join_all;
use tokio::task::JoinHandle;

use crate::history::{Doing, Operation, wrong};
use crate::register::{ATTEMPT, KIND, Turns, read};

/// Operations on one register.
const WINDOW: u64 = 48;
const PER_LANE: usize = 3;
/// One of this many operations is a read without a turn.
const READ_EVERY: u64 = 5;
/// The pause after a call without the expected answer.
const AFTER_TROUBLE: Duration = Duration::from_millis(100);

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
    answered: AtomicUsize,
    failed: AtomicUsize,
    /// The pause between two calls of one caller.
    pause: Duration,
}

impl Load {
    /// `rate`: the calls per second of all callers together, if each answer comes at once.
    pub fn start(name: &str, entrances: &[SocketAddr], lanes: usize, rate: f64) -> Self {
        let pause = Duration::from_secs_f64((lanes * PER_LANE) as f64 / rate);
        let shared = Arc::new(Shared {
            name: name.to_owned(),
            stop: AtomicBool::new(false),
            begun: (0..lanes).map(|_| AtomicU64::new(0)).collect(),
            answered: AtomicUsize::new(0),
            failed: AtomicUsize::new(0),
            pause,
        });
        let callers = (0..lanes * PER_LANE).map(|caller| {
            let entrance = entrances[caller % entrances.len()];
            tokio::spawn(call(shared.clone(), caller, caller / PER_LANE, entrance))
        });
        Self {
            callers: callers.collect(),
            shared,
        }
    }

    pub fn answered(&self) -> usize {
        self.shared.answered.load(Ordering::SeqCst)
    }

    /// Waits until this many more have been answered.
    pub async fn more(&self, count: usize) {
        let wanted = self.answered() + count;
        eventually(TIMEOUT, "the callers are answered", async || {
            (self.answered() >= wanted).then_some(())
        })
        .await;
    }

    /// Lets each caller finish, reads the last value of every register, and returns all operations.
    pub async fn stop(self, entrances: &[SocketAddr]) -> Seen {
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
        let share = registers.len().div_ceil(8).max(1);
        let reading = registers
            .chunks(share)
            .enumerate()
            .map(|(n, registers)| async move {
                let to = entrances[n % entrances.len()];
                let session = Session::default();
                let mut reads = Vec::new();
                for register in registers {
                    let begun = Instant::now();
                    let value = read(&session, to, register).await;
                    let value =
                        value.unwrap_or_else(|| panic!("{register} cannot be read through {to}"));
                    let told = Some((Instant::now(), value));
                    reads.push(Operation {
                        caller: usize::MAX,
                        register: register.clone(),
                        doing: Doing::Read,
                        begun,
                        told,
                    });
                }
                reads
            });
        operations.extend(join_all(reading).await.concat());
        Seen {
            operations,
            failed: self.shared.failed.load(Ordering::SeqCst),
        }
    }
}

async fn call(shared: Arc<Shared>, caller: usize, lane: usize, to: SocketAddr) -> Vec<Operation> {
    let session = Session::default();
    let mut operations = Vec::new();
    busy(shared.pause.mul_f64(rand::random())).await;
    while !shared.stop.load(Ordering::SeqCst) {
        let n = shared.begun[lane].fetch_add(1, Ordering::SeqCst);
        let register = format!("{}-{lane}-{}", shared.name, n / WINDOW);
        let doing = if n.is_multiple_of(READ_EVERY) {
            Doing::Read
        } else {
            Doing::Swap(n + 1)
        };
        let begun = Instant::now();
        let value = match doing {
            Doing::Read => read(&session, to, &register).await,
            Doing::Swap(value) => swap(&session, to, &register, value).await,
        };
        let told = value.map(|value| (Instant::now(), value));
        operations.push(Operation {
            caller,
            register,
            doing,
            begun,
            told,
        });
        match told {
            Some(_) => drop(shared.answered.fetch_add(1, Ordering::SeqCst)),
            None => {
                shared.failed.fetch_add(1, Ordering::SeqCst);
                busy(AFTER_TROUBLE).await;
            }
        }
        busy(shared.pause.saturating_sub(begun.elapsed())).await;
    }
    operations
}

async fn swap(session: &Session, to: SocketAddr, register: &str, value: u64) -> Option<u64> {
    let path = format!("/v1.0/actors/{KIND}/{register}/method/swap");
    answered(
        &path,
        session
            .send(request(to, "POST", &path).json(&value).within(ATTEMPT))
            .await,
    )?
    .json()
    .as_u64()
}

/// The answer of a turn. Any other result is printed, because it helps to find out why a call was
/// lost.
fn answered(path: &str, answer: Result<Answer, impl std::fmt::Display>) -> Option<Answer> {
    match answer {
        Ok(answer) if answer.status == 200 => return Some(answer),
        Ok(answer) => println!("{path}: {} {}", answer.status, answer.text()),
        Err(error) => println!("{path}: {error}"),
    }
    None
}

/// What the callers of one load received.
pub struct Seen {
    pub operations: Vec<Operation>,
    /// Calls without the expected answer.
    pub failed: usize,
}

impl Seen {
    /// Every acknowledged write is stored, all callers saw the same order, and no turns with an
    /// effect overlapped.
    pub fn verify(&self, turns: &Turns) {
        let wrong = wrong(&self.operations);
        assert!(
            wrong.is_empty(),
            "{} registers do not add up:\n{}",
            wrong.len(),
            wrong[..wrong.len().min(3)].join("\n")
        );
        let overlaps = turns.overlaps();
        assert!(overlaps.is_empty(), "{overlaps:#?}");
    }

    /// The sorted durations of the calls that were made between two moments.
    pub fn latencies(
        &self,
        from: Instant,
        until: Instant,
        which: impl Fn(&str) -> bool,
    ) -> Vec<Duration> {
        let within = self
            .operations
            .iter()
            .filter(|one| one.begun >= from && one.begun < until && which(&one.register));
        let mut all: Vec<_> = within
            .filter_map(|one| Some(one.told?.0 - one.begun))
            .collect();
        all.sort();
        all
    }
}

/// This share of the sorted values is at or below the returned one.
pub fn quantile(sorted: &[Duration], share: f64) -> Duration {
    sorted
        .get(((sorted.len().max(1) - 1) as f64 * share).ceil() as usize)
        .copied()
        .unwrap_or_default()
}

/// The addresses through which the callers reach the cluster.
pub fn entrances(cluster: &Cluster, places: &[usize]) -> Vec<SocketAddr> {
    places.iter().map(|at| cluster.node(*at).http()).collect()
}
