//! The cache of Apigee's `PopulateCache` policy, kept in the built-in store. All nodes of the
//! cluster share it, and it survives crashes.
//!
//! An environment has one bucket, because proxies may share entries. Each look-up reads from the
//! owner of its partition. Changes go through the `writer` at that owner, which enforces each
//! proxy's size budget; `owner` receives and queues them. The entries of `ResponseCache` stay in
//! the `memory` of each node; while a node has some, it polls the owner for the latest `removals`.

mod owner;
mod removals;
mod writer;

use std::time::Duration;

use callboard_actors::Actors;
use callboard_actors::owner::Error as OwnerError;
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem, kinds};
use callboard_ingress_core::cache::{
    CacheEntryId, CacheError, CacheRemoval, CacheRow, CacheWrite, EncodedCacheValue,
};
use callboard_network::peer::PeerRequest;

pub use self::owner::CacheService;
use self::owner::{CacheBucket, ChangeCache, ListCacheRemovals};
use self::writer::CacheChange;
use super::memory::FlowMemory;

/// How long a flow waits for a change. Meanwhile another node can take over the partition.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between polls for removals.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of one such poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The caches that flows use: the shared one of the cluster, and this node's response cache.
pub struct FlowCaches {
    /// The cache that is local to this node.
    pub memory: FlowMemory,
    actors: Actors,
    problems: NodeProblems,
}

impl FlowCaches {
    pub fn new(actors: Actors, problems: NodeProblems) -> Self {
        Self {
            memory: FlowMemory::default(),
            actors,
            problems,
        }
    }

    pub async fn look_up(
        &self,
        environment: &str,
        id: &CacheEntryId,
        timeout: Duration,
    ) -> Result<Option<EncodedCacheValue>, CacheError> {
        let key = self.bucket(environment).actor_key();
        let read = tokio::time::timeout(timeout, Box::pin(self.actors.state(&key, &id.0))).await;
        let Some(stored) = read.map_err(unavailable)?.map_err(unavailable)? else {
            return Ok(None);
        };

        let row = CacheRow::decode(&stored.value).ok_or(CacheError::Unavailable)?;
        Ok(Some(row.value))
    }

    pub async fn populate(&self, environment: &str, write: CacheWrite) -> Result<(), CacheError> {
        let proxy = write.row.proxy.clone();
        let outcome: Result<(), CacheError> = self
            .call_owner(
                environment,
                ChangeCache(self.bucket(environment), CacheChange::Write(write)),
                CHANGE_TIMEOUT,
            )
            .await?;

        if outcome == Err(CacheError::Full) {
            self.problems.record(cache_full(&proxy), 1);
        }
        outcome
    }

    pub async fn invalidate(
        &self,
        environment: &str,
        removal: CacheRemoval,
    ) -> Result<(), CacheError> {
        self.memory
            .remove_older(vec![(removal.clone(), Duration::ZERO)]);
        self.call_owner(
            environment,
            ChangeCache(self.bucket(environment), CacheChange::Remove(removal)),
            CHANGE_TIMEOUT,
        )
        .await?
    }

    /// Drops the responses that flows of other nodes have invalidated. It never returns.
    pub async fn follow_removals(&self, environment: impl Fn() -> String) {
        // No response in memory is affected by a removal before this time.
        let mut synced_until = clock::monotonic();
        loop {
            clock::next_beat(POLL_INTERVAL).await;

            let poll_started = clock::monotonic();
            if !self.memory.is_empty() {
                let request = ListCacheRemovals {
                    max_age: poll_started.saturating_since(synced_until) + POLL_TIMEOUT,
                };
                let Ok(removals) = self.call_owner(&environment(), request, POLL_TIMEOUT).await
                else {
                    continue;
                };
                self.memory.remove_older(removals);
            }
            synced_until = poll_started;
        }
    }

    /// Sends a request to the owner of the environment's bucket.
    async fn call_owner<R: PeerRequest<Refusal = OwnerError>>(
        &self,
        environment: &str,
        request: R,
        timeout: Duration,
    ) -> Result<R::Response, CacheError> {
        let key = self.bucket(environment).actor_key();
        let is_idempotent = true;
        let call = Box::pin(self.actors.call_services(
            |range| range.contains(&key),
            request,
            is_idempotent,
        ));
        let responses = tokio::time::timeout(timeout, call)
            .await
            .map_err(unavailable)?
            .map_err(unavailable)?;

        responses.into_iter().next().ok_or(CacheError::Unavailable)
    }

    fn bucket(&self, environment: &str) -> CacheBucket {
        CacheBucket {
            namespace: self.actors.namespace().to_owned(),
            environment: environment.to_owned(),
        }
    }
}

fn cache_full(proxy: &str) -> Problem {
    let summary = format!("the cache of the proxy {proxy} was full, and has refused entries");
    let advice = "let its entries expire sooner, or raise `cacheMegabytes` in the environment of \
                  the ingress";
    Problem::new(kinds::APP_LIMIT_REACHED, summary, advice).with_subject(format!("cache/{proxy}"))
}

fn unavailable(error: impl std::error::Error) -> CacheError {
    tracing::debug!(%error, "the cache of proxies does not answer");
    CacheError::Unavailable
}
