//! Callers that add 1 to a counter, and repeat each call with its idempotency key until it
//! succeeds. If no increment is applied twice or lost during faults, each sum occurs exactly once.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;

use crate::events::until_counted;
use crate::http::{Session, request};
use crate::wait::{Gate, eventually};

const CALLERS: usize = 16;
/// How long one increment may be retried. It is long because, after a crash, an actor may have to
/// wait until an old handler cannot run any more.
const INCREMENT_TIMEOUT: Duration = Duration::from_secs(180);

/// The callers of one counter. Increment n has the key n.
#[derive(Default)]
pub struct RetryingCallers {
    nodes: Vec<SocketAddr>,
    /// The path of the method that adds 1 and returns the sum.
    path: String,
    session: Session,
    /// A gate that each increment must pass, so that the test can spread the increments over its
    /// rounds of faults.
    pub pace: Gate,
    completed: AtomicU64,
    /// The number of failed attempts.
    pub failed: AtomicU64,
    /// The number of attempts that received a stored response.
    pub replayed: AtomicU64,
}

impl RetryingCallers {
    pub fn new(nodes: Vec<SocketAddr>, path: &str) -> Self {
        Self {
            nodes,
            path: path.to_owned(),
            ..Self::default()
        }
    }

    /// Performs `total` increments and returns the sum from each response. Asserts that each sum
    /// occurs exactly once.
    pub async fn run(&self, total: usize) -> Vec<usize> {
        let callers = (0..CALLERS).map(|first| self.run_caller((first..total).step_by(CALLERS)));
        let sums = join_all(callers).await.concat();

        let mut sorted = sums.clone();
        sorted.sort_unstable();
        assert_eq!(
            sorted
                .into_iter()
                .zip(1..)
                .find(|(sum, expected)| sum != expected),
            None
        );
        sums
    }

    /// Waits until `count` increments have completed.
    pub async fn wait_completed(&self, count: usize) {
        until_counted("answers", count as u64, async || {
            self.completed.load(Ordering::Relaxed)
        })
        .await;
    }

    async fn run_caller(&self, numbers: impl Iterator<Item = usize>) -> Vec<usize> {
        let mut sums = Vec::new();
        for number in numbers {
            self.pace.enter().await;
            sums.push(self.increment(number).await);
            self.completed.fetch_add(1, Ordering::Relaxed);
        }
        sums
    }

    /// Tries one node after the other until the call succeeds.
    async fn increment(&self, number: usize) -> usize {
        let mut nodes = self.nodes.iter().cycle().skip(number % self.nodes.len());
        let response = eventually(INCREMENT_TIMEOUT, "the increment succeeds", async || {
            let call = request(*nodes.next()?, "POST", &self.path);
            let response = self
                .session
                .send(call.header("callboard-idempotency-key", &number.to_string()))
                .await;
            let response = response.ok().filter(|response| response.status == 200);
            if response.is_none() {
                self.failed.fetch_add(1, Ordering::Relaxed);
            }
            response
        })
        .await;

        let is_replayed = response.header("callboard-idempotency-replayed").is_some();
        if is_replayed {
            self.replayed.fetch_add(1, Ordering::Relaxed);
        }
        response.text().parse().expect("a sum")
    }
}
