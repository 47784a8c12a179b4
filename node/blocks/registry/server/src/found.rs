//! Stores the dependencies that finds show.
//!
//! A find runs on any node and only reads. If it shows a dependency that the registry does not know
//! yet, the node sends this to the leader afterwards, many at once.

use std::time::Duration;

use callboard_base::clock;
use callboard_registry_core::v4::dependencies::store_discovered_request;
use callboard_registry_core::{HandlerResponse, NewDependency, RegistryRequest};
use tokio::sync::{mpsc, watch};

use crate::context::RETRY_DELAY;

/// How many new dependencies may wait. Others are dropped: the next find shows them again.
const QUEUE_CAPACITY: usize = 1_024;
/// Dependencies that are stored by one request.
const MAX_BATCH: usize = 256;
/// How many attempts a request has.
const MAX_ATTEMPTS: usize = 10;

/// The dependencies that finds have shown on this node.
pub struct DependencyQueue {
    sender: mpsc::Sender<NewDependency>,
    /// How many of them the leader has not stored yet.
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
        (
            Self {
                sender: sender,
                unstored: unstored.clone(),
            },
            DependencyWriter {
                receiver: receiver,
                unstored,
            },
        )
    }

    /// Adds dependencies, as far as the queue has room.
    pub fn enqueue(&self, dependencies: Vec<NewDependency>) {
        for dependency in dependencies {
            let Ok(permit) = self.sender.try_reserve() else {
                return;
            };
            // Counted first: it may be stored before `send` returns.
            self.unstored.send_modify(|unstored| *unstored += 1);
            permit.send(dependency);
        }
    }

    /// Waits until the dependencies that earlier finds on this node have shown are stored, at most
    /// for `limit`.
    pub async fn wait_until_stored(&self, limit: Duration) {
        // The sender lives as long as `self`.
        let _ = tokio::time::timeout(
            limit,
            self.unstored
                .subscribe()
                .wait_for(|unstored| *unstored == 0),
        )
        .await;
    }
}

impl DependencyWriter {
    /// Sends its requests by `send`, until the queue is dropped.
    pub async fn run<A: Future<Output = HandlerResponse>>(
        mut self,
        send: impl Fn(RegistryRequest) -> A,
    ) {
        let mut batch = Vec::new();
        while self.receiver.recv_many(&mut batch, MAX_BATCH).await > 0 {
            store(&batch, &send).await;
            self.unstored
                .send_modify(|unstored| *unstored -= batch.len());
            batch.clear();
        }
    }
}

async fn store<A: Future<Output = HandlerResponse>>(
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
