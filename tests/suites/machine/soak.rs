//! Services that start and stop at random, while callers count.
//!
//! A seed decides which service starts, stops or is killed, and when. `make soak` runs it; [`SEED`]
//! replays the sequence of an earlier run.

use std::env;
use std::fmt::Debug;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::cluster::ids;
use callboard_tests::process::has_open_file_under;
use callboard_tests::wait::{TIMEOUT, busy};
use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::prelude::*;
use rand::rngs::StdRng;
use rustix::process::Signal;
use tokio::task::JoinHandle;

use crate::counter::{MachineLoad, wrong};
use crate::service::{CAT, Service, TAKEOVER_TIMEOUT, shared_store_dir};

const ROUNDS: &str = "CALLBOARD_SOAK_ROUNDS";
pub const SEED: &str = "CALLBOARD_SOAK_SEED";
const SERVICES: usize = 4;
const ACTORS: usize = 8;
/// The time between two checks of which process holds the store.
const LOOK_AGAIN: Duration = Duration::from_millis(10);
/// The longest time between two steps of a round.
const APART: Duration = Duration::from_millis(800);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Act {
    Start,
    /// `SIGTERM`.
    Stop,
    /// `kill -9`.
    Kill,
}

/// What happens to one service, and the time since the step before.
#[derive(Debug, Clone, Copy)]
struct SoakStep {
    after: Duration,
    service: usize,
    act: Act,
}

/// Some of the services change in each round, and at least one runs at its end.
fn plan(seed: u64, rounds: usize) -> Vec<Vec<SoakStep>> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut runs = [true; SERVICES];
    let mut round = || loop {
        let mut next = runs;
        let mut chosen: Vec<_> = (0..SERVICES).collect();
        chosen.shuffle(&mut rng);
        chosen.truncate(rng.random_range(1..=SERVICES));
        let steps = chosen.into_iter().map(|service| {
            let act = if !next[service] {
                Act::Start
            } else if rng.random() {
                Act::Stop
            } else {
                Act::Kill
            };
            next[service] = !next[service];
            SoakStep {
                after: APART.mul_f64(rng.random()),
                service,
                act,
            }
        });
        let steps = steps.collect();
        if next.contains(&true) {
            runs = next;
            return steps;
        }
    };
    (0..rounds).map(|_| round()).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn services_that_come_and_go_at_random_lose_nothing_and_never_hold_the_store_twice() {
    let seed = given(SEED).unwrap_or_else(rand::random::<u32>);
    let rounds = given(ROUNDS).unwrap_or(20);
    println!("{rounds} rounds; {SEED}={seed} replays them");
    let home = tempfile::tempdir().expect("a folder");
    let names: Vec<_> = ids("service", SERVICES);
    let mut services = join_all(names.iter().map(|name| Service::start(home.path(), name))).await;
    let holders = Holders::watch(home.path(), &services);
    let actors: Vec<_> = ids("a", ACTORS)
        .iter()
        .map(|id| format!("{CAT}/{id}"))
        .collect();
    let nodes: Vec<_> = services.iter().map(|service| service.node.http()).collect();
    let load = MachineLoad::start(&actors, &nodes);
    let mut runs = [true; SERVICES];
    for (number, steps) in plan(seed.into(), rounds).into_iter().enumerate() {
        let mut text = String::new();
        for SoakStep {
            after,
            service,
            act,
        } in steps
        {
            busy(after).await;
            text += &format!(" {act:?} {service}");
            runs[service] = act == Act::Start;
            load.uses(service, false);
            change(&mut services[service], act).await;
            load.uses(service, runs[service]);
            holders.know(service, services[service].node.id());
        }
        let quiet = Instant::now();
        load.more(actors.len()).await;
        let served = quiet.elapsed();
        println!(
            "round {}/{rounds}:{text}; served {served:.1?} later",
            number + 1
        );
        assert!(served < TAKEOVER_TIMEOUT, "{served:?}");
    }
    for (at, service) in services.iter_mut().enumerate() {
        if !runs[at] {
            change(service, Act::Start).await;
            holders.know(at, service.node.id());
        }
        service.node.wait_ready().await;
    }
    load.more(100).await;
    let calls = load.stop().await;
    let last = MachineLoad::last(&actors, nodes[0]).await;
    let (answered, all) = (
        calls.iter().filter(|call| call.told.is_ok()).count(),
        calls.len(),
    );
    println!("{answered} of {all} calls were answered");
    assert_eq!(wrong(&calls, &last), Vec::<String>::new());
    assert_eq!(holders.end().await, Vec::<String>::new());
}

pub fn given<T: FromStr<Err: Debug>>(variable: &str) -> Option<T> {
    env::var(variable).ok().map(|value| {
        value
            .parse()
            .unwrap_or_else(|_| panic!("{variable} is no number"))
    })
}

async fn change(service: &mut Service, act: Act) {
    match act {
        Act::Kill => service.node.kill(),
        Act::Stop => service.node.terminate(),
        Act::Start => {
            // A service that was told to stop must end first.
            ends(service).await;
            service.node.respawn();
        }
    }
}

async fn ends(service: &mut Service) {
    let status = service.node.wait_exit(TIMEOUT).await;
    let in_order = status.success() || status.signal() == Some(Signal::KILL.as_raw());
    assert!(
        in_order,
        "{}: {status}\n{}",
        service.name(),
        service.node.log()
    );
}

/// Checks all the time which processes have the store open.
struct Holders {
    processes: Arc<Mutex<Vec<u32>>>,
    over: Arc<AtomicBool>,
    watching: JoinHandle<Vec<String>>,
}

impl Holders {
    fn watch(home: &Path, services: &[Service]) -> Self {
        let processes = Arc::new(Mutex::new(
            services
                .iter()
                .map(|service| service.node.id())
                .collect::<Vec<_>>(),
        ));
        let over = Arc::<AtomicBool>::default();
        let (store, known, ends) = (shared_store_dir(home), processes.clone(), over.clone());
        let watching = tokio::spawn(async move {
            let mut twice = Vec::new();
            while !ends.load(Ordering::SeqCst) {
                let processes: Vec<u32> = known.lock().clone();
                let look = || {
                    processes
                        .iter()
                        .copied()
                        .filter(|id| has_open_file_under(*id, &store))
                        .collect::<Vec<_>>()
                };
                // The store may have moved from one process to the other during the first look. If
                // a second look shows the same processes, both have it open.
                let seen = look();
                if seen.len() > 1 && look() == seen {
                    twice.push(format!("processes {seen:?} have the store open"));
                }
                busy(LOOK_AGAIN).await;
            }
            twice
        });
        Self {
            processes,
            over,
            watching,
        }
    }

    /// A service may have a new process.
    fn know(&self, service: usize, process: u32) {
        self.processes.lock()[service] = process;
    }

    /// Returns the times at which two processes had the store open.
    async fn end(self) -> Vec<String> {
        self.over.store(true, Ordering::SeqCst);
        self.watching.await.expect("the watch does not panic")
    }
}
