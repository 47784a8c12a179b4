//! Stores the dependencies that finds show.
//!
//! A find runs on any node and only reads. If it shows a dependency that the registry does not know
//! yet, the node sends this to the leader afterwards, many at once.

use std::time::Duration;

use callboard_base::clock;
use callboard_registry_core::v4::dependencies::found_request;
use callboard_registry_core::{NewDependency, RegistryAnswer, RegistryRequest};
use tokio::sync::{mpsc, watch};

use crate::context::RETRY_PAUSE;

/// How many new dependencies may wait. Others are dropped: the next find shows them again.
const MAX_WAITING: usize = 1_024;
/// Dependencies that are stored by one request.
const MAX_STORED: usize = 256;
/// How many attempts a request has.
const MAX_TRIES: usize = 10;

/// The dependencies that finds have shown on this node.
pub struct FoundQueue {
    waiting: mpsc::Sender<NewDependency>,
    /// How many of them the leader has not stored yet.
    unstored: watch::Sender<usize>,
}

/// Takes dependencies from the [`FoundQueue`], and has the leader store them.
pub struct FoundWriter {
    waiting: mpsc::Receiver<NewDependency>,
    unstored: watch::Sender<usize>,
}

impl FoundQueue {
    pub fn new() -> (Self, FoundWriter) {
        let (sender, receiver) = mpsc::channel(MAX_WAITING);
        let unstored = watch::Sender::default();
        (
            Self {
                waiting: sender,
                unstored: unstored.clone(),
            },
            FoundWriter {
                waiting: receiver,
                unstored,
            },
        )
    }

    /// Adds dependencies, as far as the queue has room.
    pub fn note(&self, found: Vec<NewDependency>) {
        for dependency in found {
            let Ok(place) = self.waiting.try_reserve() else {
                return;
            };
            // Counted first: it may be stored before `send` returns.
            self.unstored.send_modify(|unstored| *unstored += 1);
            place.send(dependency);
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

impl FoundWriter {
    /// Sends its requests by `send`, until the queue is dropped.
    pub async fn run<A: Future<Output = RegistryAnswer>>(
        mut self,
        send: impl Fn(RegistryRequest) -> A,
    ) {
        let mut found = Vec::new();
        while self.waiting.recv_many(&mut found, MAX_STORED).await > 0 {
            store(&found, &send).await;
            self.unstored
                .send_modify(|unstored| *unstored -= found.len());
            found.clear();
        }
    }
}

async fn store<A: Future<Output = RegistryAnswer>>(
    found: &[NewDependency],
    send: &impl Fn(RegistryRequest) -> A,
) {
    for _ in 0..MAX_TRIES {
        let answer = send(found_request(found, clock::wall().as_secs())).await;
        if answer.status.is_success() {
            return;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    tracing::warn!(
        "the registry cannot store which services use which; the next searches try again"
    );
}
