//! OAuth tokens in the built-in store. All nodes of the cluster share them, and they survive
//! crashes.
//!
//! Each key has a bucket of its own, so the tokens are spread over all partitions. A node uses what
//! it has read for [`KNOWN_FOR`]. After that it asks the owner again, and it refuses the token if
//! the owner does not answer.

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
const KNOWN_FOR: Duration = Duration::from_millis(500);
/// How long a flow waits for a read or a write. Meanwhile another node can take over the partition.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
/// How often a read or a write is sent.
const ATTEMPTS: usize = 3;
/// The maximum size of all values that the node keeps in memory, in bytes.
const KNOWN_BYTES: u64 = 16 << 20;

pub struct ReplicatedTokens {
    actors: Actors,
    /// By environment and key.
    known: Cache<(String, String), KnownToken>,
}

#[derive(Clone)]
struct KnownToken {
    /// `None`: this node has written the key, and has not read it since.
    read: Option<Option<StoredToken>>,
    /// When the read began, or when the write ended.
    since: Instant,
}

impl KnownToken {
    /// What was read, if a reader may use it at `now`.
    fn usable(self, freshness: TokenFreshness, now: Instant) -> Option<Option<StoredToken>> {
        let read = self
            .read
            .filter(|_| now.saturating_since(self.since) < KNOWN_FOR)?;
        match freshness {
            TokenFreshness::Latest => None,
            TokenFreshness::RecentIfPresent => read.map(Some),
            TokenFreshness::Recent => Some(read),
        }
    }
}

impl ReplicatedTokens {
    pub fn new(actors: Actors) -> Self {
        let weight = |_: &(String, String), known: &KnownToken| {
            let size = known
                .read
                .iter()
                .flatten()
                .map(|stored| stored.value.len())
                .sum::<usize>()
                + 300;
            u32::try_from(size).unwrap_or(u32::MAX)
        };
        Self {
            actors,
            known: Cache::builder()
                .max_capacity(KNOWN_BYTES)
                .weigher(weight)
                .build(),
        }
    }

    pub async fn read(
        &self,
        environment: &str,
        key: &str,
        freshness: TokenFreshness,
    ) -> Result<Option<StoredToken>, TokenStoreUnavailable> {
        let (place, begun) = ((environment.to_owned(), key.to_owned()), clock::monotonic());
        if let Some(read) = self
            .known
            .get(&place)
            .and_then(|known| known.usable(freshness, begun))
        {
            return Ok(read);
        }
        let bucket = self.bucket(environment, key);
        let read = tokio::time::timeout(ANSWERED_WITHIN, Box::pin(self.stored(&bucket, key))).await;
        let read = read.unwrap_or(Err(TokenStoreUnavailable))?;
        // Tokens that a stranger invents must not take the place of real ones.
        if read.is_some() || freshness == TokenFreshness::Recent {
            let known = KnownToken {
                read: Some(read.clone()),
                since: begun,
            };
            self.known
                .entry(place)
                .or_insert_with_if(|| known, |other| other.since < begun);
        }
        Ok(read)
    }

    pub async fn write(
        &self,
        environment: &str,
        write: TokenWrite,
    ) -> Result<bool, TokenStoreUnavailable> {
        let bucket = self.bucket(environment, &write.key);
        let written =
            tokio::time::timeout(ANSWERED_WITHIN, Box::pin(self.commit(&bucket, &write))).await;
        self.known.insert(
            (environment.to_owned(), write.key),
            KnownToken {
                read: None,
                since: clock::monotonic(),
            },
        );
        written.unwrap_or(Err(TokenStoreUnavailable))
    }

    async fn stored(
        &self,
        bucket: &ActorKey,
        key: &str,
    ) -> Result<Option<StoredToken>, TokenStoreUnavailable> {
        for _ in 0..ATTEMPTS {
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

    /// After a failure, a read shows what has happened. The condition makes it safe to send the
    /// write again.
    async fn commit(
        &self,
        bucket: &ActorKey,
        write: &TokenWrite,
    ) -> Result<bool, TokenStoreUnavailable> {
        let expires_at = Some(Timestamp::from_micros(
            write.kept_until.saturating_mul(1_000),
        ));
        for _ in 0..ATTEMPTS {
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
            let stored = self.stored(bucket, &write.key).await?;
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
        bucket.place()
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
            let usable = KnownToken {
                read,
                since: Instant(0),
            }
            .usable(freshness, Instant(milliseconds * 1_000));
            assert_eq!(
                usable.is_some(),
                is_used,
                "{freshness:?} after {milliseconds} ms"
            );
        }
    }
}
