//! The OAuth tokens of API proxies, kept in the built-in store. All nodes of the cluster share
//! them, and they survive crashes.
//!
//! Each key has a bucket of its own, so the tokens are spread over all partitions. A node uses what
//! it has read for [`CACHE_TTL`]. After that it queries the owner again, and it refuses the token
//! if the owner does not respond.

use std::time::Duration;

use callboard_actors::Actors;
use callboard_base::clock;
use callboard_ingress_core::outside::tokens::{
    StoredToken, TokenFreshness, TokenStoreUnavailable, TokenWrite,
};
use callboard_machine::partition::ActorOp;
use callboard_types::bucket::{OAUTH_STORE, StateBucket};
use callboard_types::{ActorKey, Timestamp};
use callboard_util::Instant;
use moka::sync::Cache;

/// How long a revoked token may still be accepted.
const CACHE_TTL: Duration = Duration::from_millis(500);
/// How long a flow waits for a read or a write. Meanwhile another node can take over the partition.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of attempts for a read or a write.
const MAX_ATTEMPTS: usize = 3;
/// The maximum size of all values that the node keeps in memory, in bytes.
const MAX_CACHE_BYTES: u64 = 16 << 20;
/// The estimated memory of a cache entry, besides its value.
const ENTRY_OVERHEAD_BYTES: usize = 300;

/// The cluster's OAuth token store, with a short-lived local cache.
pub struct ReplicatedTokens {
    actors: Actors,
    /// The recent reads, by environment and key.
    cache: Cache<(String, String), CachedTokenRead>,
}

#[derive(Clone)]
struct CachedTokenRead {
    /// The result of the last read, or `None` if this node has written the key since.
    read: Option<Option<StoredToken>>,
    /// When the read began, or when the write ended.
    since: Instant,
}

impl CachedTokenRead {
    /// Returns the cached result if it satisfies `freshness` at `now`.
    fn into_fresh(self, freshness: TokenFreshness, now: Instant) -> Option<Option<StoredToken>> {
        let read = self
            .read
            .filter(|_| now.saturating_since(self.since) < CACHE_TTL)?;
        match freshness {
            TokenFreshness::Latest => None,
            TokenFreshness::RecentIfPresent => read.map(Some),
            TokenFreshness::Recent => Some(read),
        }
    }
}

impl ReplicatedTokens {
    pub fn new(actors: Actors) -> Self {
        let weight = |_: &(String, String), cached: &CachedTokenRead| {
            let value_bytes = match &cached.read {
                Some(Some(stored)) => stored.value.len(),
                Some(None) | None => 0,
            };
            let size = value_bytes + ENTRY_OVERHEAD_BYTES;
            u32::try_from(size).unwrap_or(u32::MAX)
        };

        Self {
            actors,
            cache: Cache::builder()
                .max_capacity(MAX_CACHE_BYTES)
                .weigher(weight)
                .build(),
        }
    }

    /// Reads a token, from the cache if `freshness` allows it.
    pub async fn read(
        &self,
        environment: &str,
        key: &str,
        freshness: TokenFreshness,
    ) -> Result<Option<StoredToken>, TokenStoreUnavailable> {
        let cache_key = (environment.to_owned(), key.to_owned());
        let started = clock::monotonic();
        if let Some(read) = self
            .cache
            .get(&cache_key)
            .and_then(|cached| cached.into_fresh(freshness, started))
        {
            return Ok(read);
        }

        let bucket = self.bucket(environment, key);
        let read =
            tokio::time::timeout(STORE_TIMEOUT, Box::pin(self.read_from_store(&bucket, key))).await;
        let read = read.unwrap_or(Err(TokenStoreUnavailable))?;

        // A miss is cached only for `Recent`, so that tokens which an unauthenticated client makes
        // up cannot evict real ones.
        if read.is_some() || freshness == TokenFreshness::Recent {
            let cached = CachedTokenRead {
                read: Some(read.clone()),
                since: started,
            };
            self.cache
                .entry(cache_key)
                .or_insert_with_if(|| cached, |other| other.since < started);
        }
        Ok(read)
    }

    /// Writes a token, and invalidates its cache entry. Returns `false` if the key has a different
    /// revision.
    pub async fn write(
        &self,
        environment: &str,
        write: TokenWrite,
    ) -> Result<bool, TokenStoreUnavailable> {
        let bucket = self.bucket(environment, &write.key);
        let written =
            tokio::time::timeout(STORE_TIMEOUT, Box::pin(self.commit(&bucket, &write))).await;

        // Leave a marker instead of removing the entry, so that a read which began before this
        // write cannot cache the old value.
        self.cache.insert(
            (environment.to_owned(), write.key),
            CachedTokenRead {
                read: None,
                since: clock::monotonic(),
            },
        );
        written.unwrap_or(Err(TokenStoreUnavailable))
    }

    async fn read_from_store(
        &self,
        bucket: &ActorKey,
        key: &str,
    ) -> Result<Option<StoredToken>, TokenStoreUnavailable> {
        for _ in 0..MAX_ATTEMPTS {
            match self.actors.state(bucket, key).await {
                Ok(read) => {
                    return Ok(read.map(|read| StoredToken {
                        value: read.value,
                        revision: read.revision,
                    }));
                }
                Err(error) => tracing::debug!(%error, "an OAuth token cannot be read"),
            }
        }
        Err(TokenStoreUnavailable)
    }

    /// Writes a token if its key has the expected revision.
    ///
    /// After a failure, a read shows whether the write took effect. The condition makes a retry
    /// safe.
    async fn commit(
        &self,
        bucket: &ActorKey,
        write: &TokenWrite,
    ) -> Result<bool, TokenStoreUnavailable> {
        let expires_at = Some(Timestamp::from_micros(
            write.kept_until.saturating_mul(1_000),
        ));

        for _ in 0..MAX_ATTEMPTS {
            let ops = vec![
                ActorOp::Expect {
                    key: write.key.clone(),
                    revision: write.replaces,
                },
                ActorOp::Upsert {
                    key: write.key.clone(),
                    value: write.value.clone(),
                    expires_at,
                },
            ];
            match self.actors.write(bucket, ops, clock::wall()).await {
                Ok(()) => return Ok(true),
                Err(error) => tracing::debug!(%error, "the write of an OAuth token has failed"),
            }

            let stored = self.read_from_store(bucket, &write.key).await?;
            if stored
                .as_ref()
                .is_some_and(|stored| stored.value == write.value)
            {
                return Ok(true);
            }
            if stored.map(|stored| stored.revision) != write.replaces {
                return Ok(false);
            }
        }

        Err(TokenStoreUnavailable)
    }

    fn bucket(&self, environment: &str, key: &str) -> ActorKey {
        let bucket = StateBucket {
            namespace: self.actors.namespace().to_owned(),
            store: OAUTH_STORE.to_owned(),
            prefix: environment.replace('\0', ""),
            partition_key: key.to_owned(),
        };
        bucket.storage_key()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_has_read_counts_for_less_than_a_second() {
        use TokenFreshness::{Latest, Recent, RecentIfPresent};
        let token = Some(StoredToken {
            value: "a".into(),
            revision: 1,
        });
        for (read, freshness, milliseconds, is_used) in [
            (Some(token.clone()), RecentIfPresent, 499, true),
            (Some(token.clone()), RecentIfPresent, 500, false),
            (Some(token), Latest, 0, false),
            (Some(None), RecentIfPresent, 0, false),
            (Some(None), Recent, 499, true),
            (Some(None), Recent, 500, false),
            (None, Recent, 0, false),
        ] {
            let usable = CachedTokenRead {
                read,
                since: Instant(0),
            }
            .into_fresh(freshness, Instant(milliseconds * 1_000));
            assert_eq!(
                usable.is_some(),
                is_used,
                "{freshness:?} after {milliseconds} ms"
            );
        }
    }
}
