//! Callers that count, and the check of their responses.
//!
//! Each call adds one to an actor that keeps nothing in memory. So the numbers that each caller
//! receives rise, and each number comes once. In the end the actor has counted every answered call,
//! and none of them twice.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::http::{Session, request};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use futures_util::future::join_all;
use tokio::task::JoinHandle;

/// Callers of each actor.
const CALLERS: usize = 2;
/// Between two calls of one caller.
const PAUSE: Duration = Duration::from_millis(20);
/// A caller that gets no response for this long asks the next node.
const ATTEMPT: Duration = Duration::from_secs(20);

/// One call that reached a node.
#[derive(Debug, Clone)]
pub struct CounterCall {
    pub actor: String,
    pub begun: Instant,
    /// The time of its response and the count in it, or the error.
    pub told: Result<(Instant, u64), String>,
}

pub struct MachineLoad {
    shared: Arc<Shared>,
    callers: Vec<JoinHandle<Vec<CounterCall>>>,
}

struct Shared {
    /// The nodes, and whether callers use each of them now.
    nodes: Vec<(SocketAddr, AtomicBool)>,
    stop: AtomicBool,
    answered: AtomicUsize,
}

impl MachineLoad {
    /// Calls actors (`<type>/<id>`) through these nodes. Callers skip a node that does not listen.
    pub fn start(actors: &[String], nodes: &[SocketAddr]) -> Self {
        let nodes = nodes
            .iter()
            .map(|node| (*node, AtomicBool::new(true)))
            .collect();
        let shared = Arc::new(Shared {
            nodes,
            stop: AtomicBool::new(false),
            answered: AtomicUsize::new(0),
        });
        let callers = (0..actors.len() * CALLERS).map(|caller| {
            tokio::spawn(call(
                actors[caller / CALLERS].clone(),
                caller,
                shared.clone(),
            ))
        });
        Self {
            callers: callers.collect(),
            shared,
        }
    }

    /// Whether callers use a node: before a node is told to stop, the test waits until its callers
    /// have finished.
    pub fn uses(&self, node: usize, uses: bool) {
        self.shared.nodes[node].1.store(uses, Ordering::SeqCst);
    }

    /// Waits until this many more calls have been answered.
    pub async fn more(&self, count: usize) {
        let answered = || self.shared.answered.load(Ordering::SeqCst);
        let wanted = answered() + count;
        eventually(TIMEOUT, "the callers are answered", async || {
            (answered() >= wanted).then_some(())
        })
        .await;
    }

    /// The final count of each actor, read through one node.
    pub async fn last(actors: &[String], node: SocketAddr) -> BTreeMap<String, u64> {
        let read = actors.iter().map(async |actor| {
            let (kind, id) = actor.split_once('/').expect("a type and an id");
            let path = format!("/cluster/v1/state?type={kind}&id={id}&key=count");
            let response = request(node, "GET", &path).send().await;
            let count = if response.status == 404 {
                Some(0)
            } else {
                response.expect(200).json()["value"].as_u64()
            };
            (actor.clone(), count.expect("a count"))
        });
        join_all(read).await.into_iter().collect()
    }

    pub async fn stop(self) -> Vec<CounterCall> {
        self.shared.stop.store(true, Ordering::SeqCst);
        join_all(self.callers)
            .await
            .into_iter()
            .flat_map(|caller| caller.expect("no caller panics"))
            .collect()
    }
}

async fn call(actor: String, caller: usize, shared: Arc<Shared>) -> Vec<CounterCall> {
    let path = format!("/v1.0/actors/{actor}/method/add");
    let session = Session::default();
    let mut calls = Vec::new();
    for at in caller.. {
        if shared.stop.load(Ordering::SeqCst) {
            break;
        }
        let at = at % shared.nodes.len();
        let (node, is_used) = &shared.nodes[at];
        if !is_used.load(Ordering::SeqCst) {
            busy(PAUSE).await;
            continue;
        }
        let begun = Instant::now();
        let response = session
            .send(request(*node, "POST", &path).timeout(ATTEMPT))
            .await;
        let told = match response {
            Ok(response) if response.status == 200 => {
                shared.answered.fetch_add(1, Ordering::SeqCst);
                Ok((Instant::now(), response.json().as_u64().expect("a count")))
            }
            Ok(response) => Err(format!("{} {}", response.status, response.text())),
            Err(error) if is_refused(&*error) => {
                busy(PAUSE).await;
                continue;
            }
            Err(error) => Err(error.to_string()),
        };
        calls.push(CounterCall {
            actor: actor.clone(),
            begun,
            told,
        });
        busy(PAUSE).await;
    }
    calls
}

/// Whether no process listens there.
fn is_refused(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| (**error).source());
    causes.any(|cause| {
        cause
            .downcast_ref()
            .is_some_and(|error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused)
    })
}

/// Finds contradictions between the responses and the final count of each actor.
pub fn wrong(calls: &[CounterCall], last: &BTreeMap<String, u64>) -> Vec<String> {
    let mut by_actor: BTreeMap<&str, Vec<&CounterCall>> = BTreeMap::new();
    for call in calls {
        by_actor.entry(&call.actor).or_default().push(call);
    }
    by_actor
        .into_iter()
        .flat_map(|(actor, calls)| wrong_of(actor, &calls, last[actor]))
        .collect()
}

fn wrong_of(actor: &str, calls: &[&CounterCall], last: u64) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut told: Vec<_> = calls
        .iter()
        .filter_map(|call| Some((call.begun, *call.told.as_ref().ok()?)))
        .collect();
    told.sort_by_key(|(_, (when, _))| *when);
    let mut seen = BTreeSet::new();
    for (_, (_, count)) in &told {
        if !seen.insert(*count) {
            wrong.push(format!("{actor}: {count} was told twice"));
        }
    }
    let highest = told.iter().scan(0, |highest, (_, (_, count))| {
        *highest = *count.max(highest);
        Some(*highest)
    });
    let highest: Vec<u64> = highest.collect();
    for (begun, (_, count)) in &told {
        let known = match told.partition_point(|(_, (when, _))| when < begun) {
            0 => 0,
            before => highest[before - 1],
        };
        if *count <= known {
            wrong.push(format!(
                "{actor}: {count} was told to a call that began when {known} was known"
            ));
        }
    }
    let most = seen.last().copied().unwrap_or(0);
    if last < most {
        wrong.push(format!(
            "{actor}: counts {last} in the end, {most} was told"
        ));
    }
    if last > calls.len() as u64 {
        wrong.push(format!(
            "{actor}: counts {last} in the end after {} calls",
            calls.len()
        ));
    }
    wrong
}

/// Tests the check.
#[test]
fn a_decreasing_repeated_or_lost_count_is_detected() {
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    let call = |begun, told: Option<(u64, u64)>| CounterCall {
        actor: "a".to_owned(),
        begun: at(begun),
        told: told
            .map(|(when, count)| (at(when), count))
            .ok_or_else(|| "no answer".to_owned()),
    };
    let judged = |calls: &[CounterCall], last| wrong(calls, &[("a".to_owned(), last)].into()).len();
    let right = [
        call(0, Some((3, 2))),
        call(1, Some((5, 1))),
        call(6, None),
        call(8, Some((9, 4))),
    ];
    assert_eq!(judged(&right, 4), 0);
    assert_eq!(judged(&right, 3), 1, "the last one is lost");
    assert_eq!(judged(&right, 5), 1, "one is counted twice");
    assert_eq!(
        judged(&[call(0, Some((1, 1))), call(2, Some((3, 1)))], 1),
        2,
        "told twice, and not higher"
    );
    assert_eq!(
        judged(&[call(0, Some((1, 2))), call(2, Some((3, 1)))], 2),
        1,
        "goes back"
    );
}
