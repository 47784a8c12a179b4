//! Stores which service depends on which, as revealed by a consumer's request to discover a
//! provider.
//!
//! Discovery runs on any node and only reads. The node queues new dependencies and sends them to
//! the leader in batches.

use std::time::Duration;

use callboard_base::clock;
use callboard_registry_core::v4::dependencies::store_discovered_request;
use callboard_registry_core::{HandlerResponse, NewDependency, RegistryRequest};
use tokio::sync::{mpsc, watch};

use crate::context::RETRY_DELAY;

/// The capacity of the queue. Excess dependencies are dropped, since the next discovery reveals
/// them again.
const QUEUE_CAPACITY: usize = 1_024;
/// The maximum number of dependencies in one request.
const MAX_BATCH: usize = 256;
/// How many attempts a request has.
const MAX_ATTEMPTS: usize = 10;

/// The queue of dependencies discovered on this node.
pub struct DependencyQueue {
    sender: mpsc::Sender<NewDependency>,
    /// The number of queued dependencies that the leader has not stored yet.
    unstored: watch::Sender<usize>,
}

/// Takes dependencies from the [`DependencyQueue`], and has the leader store them.
pub struct DependencyWriter {
    receiver: mpsc::Receiver<NewDependency>,
    unstored: watch::Sender<usize>,
}

impl DependencyQueue {
    pub fn new() -> (Self, DependencyWriter) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let unstored = watch::Sender::default();

        let queue = Self {
            sender,
            unstored: unstored.clone(),
        };
        let writer = DependencyWriter { receiver, unstored };
        (queue, writer)
    }

    /// Queues dependencies, dropping those that do not fit.
    pub fn enqueue(&self, dependencies: Vec<NewDependency>) {
        for dependency in dependencies {
            let Ok(permit) = self.sender.try_reserve() else {
                return;
            };
            // The count goes up first, because the writer may store the dependency and count it
            // down before `send` returns.
            self.unstored.send_modify(|unstored| *unstored += 1);
            permit.send(dependency);
        }
    }

    /// Waits at most `limit` until all queued dependencies are stored.
    pub async fn wait_until_stored(&self, limit: Duration) {
        let mut unstored = self.unstored.subscribe();
        // Only the timeout can fail the wait, because the sender lives as long as `self`.
        let _ = tokio::time::timeout(limit, unstored.wait_for(|count| *count == 0)).await;
    }
}

impl DependencyWriter {
    /// Sends batches to the leader through `send`, until the queue is dropped.
    pub async fn run<A: Future<Output = HandlerResponse>>(
        mut self,
        send: impl Fn(RegistryRequest) -> A,
    ) {
        let mut batch = Vec::new();
        while self.receiver.recv_many(&mut batch, MAX_BATCH).await > 0 {
            store_with_retries(&batch, &send).await;
            self.unstored
                .send_modify(|unstored| *unstored -= batch.len());
            batch.clear();
        }
    }
}

async fn store_with_retries<A: Future<Output = HandlerResponse>>(
    batch: &[NewDependency],
    send: &impl Fn(RegistryRequest) -> A,
) {
    for _ in 0..MAX_ATTEMPTS {
        let response = send(store_discovered_request(batch, clock::wall().as_secs())).await;
        if response.status.is_success() {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    tracing::warn!(
        "the registry cannot store which services use which; the next searches try again"
    );
}
