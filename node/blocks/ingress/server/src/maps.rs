//! The values that API proxies have written to Apigee's key value maps. All nodes of the cluster
//! share them, and they survive restarts.
//!
//! The built-in store has one bucket for each map. A node reads a value at most once in
//! [`CACHE_TTL`], so that flows can read their settings from a map. If the map's owner does not
//! respond, the last known value is used.

use std::time::Duration;

use bytes::Bytes;
use callboard_actors::Actors;
use callboard_base::clock;
use callboard_ingress_core::organization::WrittenEntries;
use callboard_ingress_core::outside::{KeyValueMapError, ScopedKey};
use callboard_machine::partition::{ActorOp, check_actor, check_ops};
use callboard_types::ActorKey;
use callboard_types::bucket::{MAPS_STORE, StateBucket};
use callboard_util::Instant;
use moka::sync::Cache;

/// How long another node's flows may see the former value.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// How long a flow waits for a value.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a flow waits until its value is stored. Meanwhile another node can take over the map.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of all values that the node keeps in memory, in bytes.
const MAX_CACHE_BYTES: u64 = 16 << 20;
/// The estimated memory of an entry, besides its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 100;

/// The value that a flow has written under a key, or `None` if it has deleted the value from the
/// environment or the bundle.
type WrittenValue = Option<String>;

/// The cluster's key value maps, with a short-lived local cache.
pub struct KeyValueMaps {
    actors: Actors,
    cache: Cache<(String, ScopedKey), CachedMapValue>,
}

#[derive(Clone)]
struct CachedMapValue {
    /// The last value that was read or written, or the error if no read has succeeded. `Ok(None)`
    /// means that no flow has changed the key.
    last: Result<Option<WrittenValue>, KeyValueMapError>,
    cached_at: Instant,
}

impl CachedMapValue {
    fn new(last: Result<Option<WrittenValue>, KeyValueMapError>) -> Self {
        Self {
            last,
            cached_at: clock::monotonic(),
        }
    }
}

impl KeyValueMaps {
    pub fn new(actors: Actors) -> Self {
        let weight = |(_, key): &(String, ScopedKey), value: &CachedMapValue| {
            let value_bytes = match &value.last {
                Ok(Some(Some(text))) => text.len(),
                Ok(Some(None) | None) | Err(_) => 0,
            };
            let size = key.key.len() + value_bytes + ENTRY_OVERHEAD_BYTES;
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

    /// Reads the value that flows have written, or `None` if no flow has changed this key.
    ///
    /// # Errors
    ///
    /// The owner of the map does not respond, and this node has never read the value.
    pub async fn read(
        &self,
        environment: &str,
        key: &ScopedKey,
    ) -> Result<Option<WrittenValue>, KeyValueMapError> {
        let cache_key = (environment.to_owned(), key.clone());
        let started = clock::monotonic();
        let cached = self.cache.get(&cache_key);
        if let Some(cached) = &cached
            && started.saturating_since(cached.cached_at) < CACHE_TTL
        {
            return cached.last.clone();
        }

        let stored =
            tokio::time::timeout(READ_TIMEOUT, self.read_from_store(environment, key)).await;
        let read = stored
            .unwrap_or(Err(KeyValueMapError::Timeout))
            .or_else(|why| {
                tracing::debug!(
                    map = key.store,
                    key = key.key,
                    why = why.to_string(),
                    "the value of a map cannot be read"
                );
                cached.and_then(|cached| cached.last.ok()).ok_or(why)
            });

        // A flow of this node may have written the key meanwhile, and that newer value must not be
        // replaced.
        let entry = self.cache.entry(cache_key).or_insert_with_if(
            || CachedMapValue::new(read),
            |cached| cached.cached_at <= started,
        );
        entry.into_value().last
    }

    async fn read_from_store(
        &self,
        environment: &str,
        key: &ScopedKey,
    ) -> Result<Option<WrittenValue>, KeyValueMapError> {
        let bucket = self.bucket(environment, key)?;
        let stored = self
            .actors
            .state(&bucket, &key.key)
            .await
            .map_err(|error| KeyValueMapError::Store(error.to_string()))?;
        let read = stored
            .map(|stored| serde_json::from_slice(&stored.value))
            .transpose();
        read.map_err(|error| KeyValueMapError::Json(error.to_string()))
    }

    /// Lists all entries that flows have written to a map.
    ///
    /// # Errors
    ///
    /// The owner of the map does not respond, or the map is too large to be listed.
    pub async fn list_written(
        &self,
        environment: &str,
        map: &ScopedKey,
    ) -> Result<WrittenEntries, KeyValueMapError> {
        let bucket = self.bucket(environment, map)?;
        let mut entries = WrittenEntries::new();
        let mut bytes = 0;

        loop {
            let after = entries.keys().next_back().cloned();
            let page = Box::pin(self.actors.state_page(&bucket, after.as_deref())).await;
            let (rows, more) = page.map_err(|error| KeyValueMapError::Store(error.to_string()))?;
            let is_last = !more || rows.is_empty();
            for row in rows {
                bytes += (row.key.len() + row.value.value.len() + ENTRY_OVERHEAD_BYTES) as u64;
                entries.insert(
                    row.key,
                    serde_json::from_slice(&row.value.value)
                        .map_err(|error| KeyValueMapError::Json(error.to_string()))?,
                );
            }

            if bytes > MAX_CACHE_BYTES {
                return Err(KeyValueMapError::TooLargeToList {
                    max_bytes: MAX_CACHE_BYTES,
                });
            }
            if is_last {
                return Ok(entries);
            }
        }
    }

    /// Stores a value. `None` resets the key, as if no flow had changed it.
    ///
    /// # Errors
    ///
    /// The value is too large, or the owner of the map does not respond.
    pub async fn write(
        &self,
        environment: &str,
        key: ScopedKey,
        value: Option<WrittenValue>,
    ) -> Result<(), KeyValueMapError> {
        let bucket = self.bucket(environment, &key)?;
        let name = key.key.clone();
        let op = match &value {
            Some(value) => {
                let value = Bytes::from(
                    serde_json::to_vec(value)
                        .map_err(|error| KeyValueMapError::Json(error.to_string()))?,
                );
                ActorOp::Upsert {
                    key: name,
                    value,
                    expires_at: None,
                }
            }
            None => ActorOp::Delete { key: name },
        };
        let ops = vec![op];
        check_ops(&ops).map_err(|exceeded| KeyValueMapError::OverLimit(exceeded.to_string()))?;

        let written = tokio::time::timeout(
            WRITE_TIMEOUT,
            self.actors.write(&bucket, ops, clock::wall()),
        )
        .await;
        written
            .map_err(|_| KeyValueMapError::Timeout)?
            .map_err(|error| KeyValueMapError::Store(error.to_string()))?;

        self.cache.insert(
            (environment.to_owned(), key),
            CachedMapValue::new(Ok(value)),
        );
        Ok(())
    }

    fn bucket(&self, environment: &str, key: &ScopedKey) -> Result<ActorKey, KeyValueMapError> {
        let bucket = StateBucket {
            namespace: self.actors.namespace().to_owned(),
            store: MAPS_STORE.to_owned(),
            prefix: format!("{environment}/{}{}", key.scope, key.store).replace('\0', ""),
            partition_key: String::new(),
        };
        let bucket = bucket.storage_key();
        check_actor(&bucket)
            .map_err(|exceeded| KeyValueMapError::OverLimit(exceeded.to_string()))?;
        Ok(bucket)
    }
}
