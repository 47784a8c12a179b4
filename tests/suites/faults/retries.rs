//! Calls that are repeated with their idempotency keys while nodes are killed.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use callboard_tests::app::Reply;
use callboard_tests::cluster::Cluster;
use callboard_tests::events::until_counted;
use callboard_tests::http::{Session, request};
use callboard_tests::node::Setup;
use callboard_tests::wait::{Gate, eventually};
use futures_util::future::join_all;
use serde_json::json;

use crate::dose::{INCREMENTS, dose};
use crate::events::{COUNTER, add_one, expect_no_panic};
use crate::scene::report;

const CALLERS: usize = 16;
/// After a crash, an actor may have to wait until an old handler cannot run any more.
const SUCCEEDS_WITHIN: Duration = Duration::from_secs(180);

/// The callers of the counter. Increment n has the key n.
#[derive(Default)]
struct RetryingCallers {
    nodes: Vec<SocketAddr>,
    session: Session,
    /// Lets each round of faults have its share of the increments.
    pace: Gate,
    answered: AtomicU64,
    failed: AtomicU64,
    replayed: AtomicU64,
}

impl RetryingCallers {
    /// Makes these increments one after the other. Returns each one with the count in its answer.
    async fn run(&self, numbers: impl Iterator<Item = usize>) -> Vec<(usize, usize)> {
        let mut counts = Vec::new();
        for number in numbers {
            self.pace.enter().await;
            counts.push((number, self.increment(number).await));
            self.answered.fetch_add(1, Ordering::Relaxed);
        }
        counts
    }

    /// Tries one node after the other until the call succeeds.
    async fn increment(&self, number: usize) -> usize {
        let mut nodes = self.nodes.iter().cycle().skip(number % self.nodes.len());
        let answer = eventually(SUCCEEDS_WITHIN, "the increment succeeds", async || {
            let call = request(*nodes.next()?, "POST", &format!("{COUNTER}/method/add"));
            let answer = self.session.send(call.header("callboard-idempotency-key", &number.to_string())).await;
            let answer = answer.ok().filter(|answer| answer.status == 200);
            self.failed.fetch_add(u64::from(answer.is_none()), Ordering::Relaxed);
            answer
        })
        .await;
        let is_replayed = answer.header("callboard-idempotency-replayed").is_some();
        self.replayed.fetch_add(u64::from(is_replayed), Ordering::Relaxed);
        answer.text().parse().expect("a count")
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn increments_that_are_repeated_with_their_keys_while_nodes_are_killed_leave_their_number() {
    let total = dose(INCREMENTS, 600);
    let rounds = (total / 1_000).max(3);
    let share = total / rounds;
    // A key belongs to its app, so all nodes have the same app id.
    let prepare = |at: usize, setup: Setup| setup.named("counters").arg(format!("--node-name=app-{at}"));
    let configs = vec![json!({"entities": ["counter"]}); 3];
    let mut cluster = Cluster::prepared(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    cluster.cast(|_at, app, node| {
        let session = Arc::new(Session::default());
        app.on("/actors/counter/one/method/add", move |_call| {
            let session = session.clone();
            async move {
                let count = add_one(&session, node).await;
                count.map_or_else(|| Reply::status(500), |count| Reply::ok().body(count.to_string()))
            }
        });
    });
    let nodes = (0..3).map(|at| cluster.node(at).http()).collect();
    let callers = RetryingCallers { nodes, ..RetryingCallers::default() };
    let all = || join_all((0..CALLERS).map(|first| callers.run((first..total).step_by(CALLERS))));
    let until =
        |count: usize| until_counted("answers", count as u64, async || callers.answered.load(Ordering::Relaxed));
    let faults = async {
        for round in 0..rounds {
            callers.pace.let_through(share);
            until(round * share + share / 4).await;
            if round % 5 == 4 {
                cluster.kill_all();
                cluster.restart_all().await;
            } else {
                cluster.kill(round % 3);
                until(round * share + share / 2).await;
                cluster.node_mut(round % 3).restart_ready().await;
            }
            cluster.settled().await;
        }
        callers.pace.open();
    };
    let (answers, ()) = tokio::join!(all(), faults);
    let failed = callers.failed.load(Ordering::Relaxed);
    let replayed = callers.replayed.load(Ordering::Relaxed);
    assert!(failed > 0, "no fault has hit a call");

    let mut counts: Vec<usize> = answers.iter().flatten().map(|(_, count)| *count).collect();
    counts.sort_unstable();
    assert_eq!(counts.into_iter().zip(1..).find(|(count, expected)| count != expected), None);
    assert!(all().await == answers, "a repetition has got another answer");
    assert_eq!(cluster.node(0).stored_state("counter", "one", "count").await, Some(json!(total)));
    expect_no_panic(&cluster);
    report(
        "calls that add 1 are repeated with their idempotency keys while nodes die",
        &format!("{total} calls, {rounds} times"),
        &format!("the actor has exactly {total}; {failed} attempts failed, and {replayed} got a stored answer"),
    );
}
