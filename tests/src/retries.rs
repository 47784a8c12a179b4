//! Callers that add 1 to a counter, and repeat each call with its idempotency key until it
//! succeeds.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;

use crate::events::until_counted;
use crate::http::{Session, request};
use crate::wait::{Gate, eventually};

const CALLERS: usize = 16;
/// After a crash, an actor may have to wait until an old handler cannot run any more.
const SUCCEEDS_WITHIN: Duration = Duration::from_secs(180);

/// The callers of one counter. Increment n has the key n.
#[derive(Default)]
pub struct RetryingCallers {
    nodes: Vec<SocketAddr>,
    /// The method that adds 1, and answers with the sum.
    path: String,
    session: Session,
    /// Each increment passes it, so that each round of faults has its share of them.
    pub pace: Gate,
    answered: AtomicU64,
    /// The attempts that have failed.
    pub failed: AtomicU64,
    /// The attempts that have got a stored answer.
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

    /// Makes the increments below `total`, and returns the sum in the answer of each. Each sum must
    /// come once.
    pub async fn run(&self, total: usize) -> Vec<usize> {
        let sums =
            join_all((0..CALLERS).map(|first| self.one_by_one((first..total).step_by(CALLERS))))
                .await
                .concat();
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

    /// Waits until so many increments have their answer.
    pub async fn until_answered(&self, count: usize) {
        until_counted("answers", count as u64, async || {
            self.answered.load(Ordering::Relaxed)
        })
        .await;
    }

    async fn one_by_one(&self, numbers: impl Iterator<Item = usize>) -> Vec<usize> {
        let mut sums = Vec::new();
        for number in numbers {
            self.pace.enter().await;
            sums.push(self.increment(number).await);
            self.answered.fetch_add(1, Ordering::Relaxed);
        }
        sums
    }

    /// Tries one node after the other until the call succeeds.
    async fn increment(&self, number: usize) -> usize {
        let mut nodes = self.nodes.iter().cycle().skip(number % self.nodes.len());
        let answer = eventually(SUCCEEDS_WITHIN, "the increment succeeds", async || {
            let call = request(*nodes.next()?, "POST", &self.path);
            let answer = self
                .session
                .send(call.header("callboard-idempotency-key", &number.to_string()))
                .await;
            let answer = answer.ok().filter(|answer| answer.status == 200);
            self.failed
                .fetch_add(u64::from(answer.is_none()), Ordering::Relaxed);
            answer
        })
        .await;
        let is_replayed = answer.header("callboard-idempotency-replayed").is_some();
        self.replayed
            .fetch_add(u64::from(is_replayed), Ordering::Relaxed);
        answer.text().parse().expect("a sum")
    }
}
