//! Key value maps: the values that flows have written. All nodes of the cluster share them, and
//! they survive restarts.
//!
//! The built-in store has one bucket for each map. A node reads a value at most once in
//! [`KNOWN_FOR`], so that flows can read their settings from a map. If the map's owner does not
//! answer, the last known value counts.

use std::time::Duration;

use bytes::Bytes;
use callboard_actors::Actors;
use callboard_base::clock;
use callboard_ingress_core::organization::WrittenEntries;
use callboard_ingress_core::outside::ScopedKey;
use callboard_machine::partition::{ActorOp, check_actor, check_ops};
use callboard_types::ActorKey;
use callboard_types::bucket::{MAPS_STORE, StateBucket};
use callboard_util::Instant;
use moka::sync::Cache;

/// How long another node's flows may see the former value.
const KNOWN_FOR: Duration = Duration::from_secs(1);
/// How long a flow waits for a value.
const READ_WITHIN: Duration = Duration::from_secs(1);
/// How long a flow waits until its value is stored. Meanwhile another node can take over the map.
const WRITTEN_WITHIN: Duration = Duration::from_secs(5);
/// The maximum size of all values that the node keeps in memory, in bytes.
const KNOWN_BYTES: u64 = 16 << 20;

const SILENT: &str = "the owner of the map does not answer";

/// What a flow has written under a key. `None`: it has deleted the value of the environment or of
/// the bundle.
type WrittenValue = Option<String>;

pub struct KeyValueMaps {
    actors: Actors,
    known: Cache<(String, ScopedKey), KnownValue>,
}

#[derive(Clone)]
struct KnownValue {
    /// The last value that was read or written; `None`: no flow has changed the key. Or why it was
    /// never read.
    last: Result<Option<WrittenValue>, String>,
    since: Instant,
}

impl KnownValue {
    fn now(last: Result<Option<WrittenValue>, String>) -> Self {
        Self {
            last,
            since: clock::monotonic(),
        }
    }
}

impl KeyValueMaps {
    pub fn new(actors: Actors) -> Self {
        let weight = |(_, key): &(String, ScopedKey), value: &KnownValue| {
            let size = key.key.len()
                + value
                    .last
                    .iter()
                    .flatten()
                    .flatten()
                    .map(String::len)
                    .sum::<usize>()
                + 100;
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

    /// `None`: no flow has changed this key.
    ///
    /// # Errors
    ///
    /// The owner of the map does not answer, and this node has never read the value.
    pub async fn read(
        &self,
        environment: &str,
        key: &ScopedKey,
    ) -> Result<Option<WrittenValue>, String> {
        let (place, begun) = ((environment.to_owned(), key.clone()), clock::monotonic());
        let known = self.known.get(&place);
        if let Some(known) = known
            .as_ref()
            .filter(|known| begun.saturating_since(known.since) < KNOWN_FOR)
        {
            return known.last.clone();
        }
        let stored = tokio::time::timeout(READ_WITHIN, self.stored(environment, key)).await;
        let read = stored
            .unwrap_or_else(|_| Err(SILENT.to_owned()))
            .or_else(|why| {
                tracing::debug!(
                    map = key.store,
                    key = key.key,
                    why,
                    "the value of a map cannot be read"
                );
                known.and_then(|known| known.last.ok()).ok_or(why)
            });
        // A flow of this node may have written the key meanwhile.
        let entry = self
            .known
            .entry(place)
            .or_insert_with_if(|| KnownValue::now(read), |known| known.since <= begun);
        entry.into_value().last
    }

    async fn stored(
        &self,
        environment: &str,
        key: &ScopedKey,
    ) -> Result<Option<WrittenValue>, String> {
        let bucket = self.bucket(environment, key)?;
        let stored = self
            .actors
            .state(&bucket, &key.key)
            .await
            .map_err(|error| error.to_string())?;
        let read = stored
            .map(|stored| serde_json::from_slice(&stored.value))
            .transpose();
        read.map_err(|error| error.to_string())
    }

    /// All that flows have written into the map of this key.
    ///
    /// # Errors
    ///
    /// The owner of the map does not answer, or the map is too large to be listed.
    pub async fn written(
        &self,
        environment: &str,
        map: &ScopedKey,
    ) -> Result<WrittenEntries, String> {
        let (bucket, mut all, mut bytes) =
            (self.bucket(environment, map)?, WrittenEntries::new(), 0);
        loop {
            let after = all.keys().next_back().cloned();
            let page = Box::pin(self.actors.state_page(&bucket, after.as_deref())).await;
            let (rows, more) = page.map_err(|error| error.to_string())?;
            let is_last = !more || rows.is_empty();
            for row in rows {
                bytes += (row.key.len() + row.value.value.len() + 100) as u64;
                all.insert(
                    row.key,
                    serde_json::from_slice(&row.value.value).map_err(|error| error.to_string())?,
                );
            }
            if bytes > KNOWN_BYTES {
                return Err(format!(
                    "flows have written more than {} MiB into this map",
                    KNOWN_BYTES >> 20
                ));
            }
            if is_last {
                return Ok(all);
            }
        }
    }

    /// `None`: the key counts as one that no flow has changed.
    ///
    /// # Errors
    ///
    /// The value is too large, or the owner of the map does not answer.
    pub async fn write(
        &self,
        environment: &str,
        key: ScopedKey,
        value: Option<WrittenValue>,
    ) -> Result<(), String> {
        let bucket = self.bucket(environment, &key)?;
        let name = key.key.clone();
        let op = match &value {
            Some(value) => {
                let value =
                    Bytes::from(serde_json::to_vec(value).map_err(|error| error.to_string())?);
                ActorOp::Upsert {
                    key: name,
                    value,
                    expires_at: None,
                }
            }
            None => ActorOp::Delete { key: name },
        };
        let ops = vec![op];
        check_ops(&ops).map_err(|exceeded| exceeded.to_string())?;
        let written = tokio::time::timeout(
            WRITTEN_WITHIN,
            self.actors.write(&bucket, ops, clock::wall()),
        )
        .await;
        written
            .map_err(|_| SILENT.to_owned())?
            .map_err(|error| error.to_string())?;
        self.known
            .insert((environment.to_owned(), key), KnownValue::now(Ok(value)));
        Ok(())
    }

    fn bucket(&self, environment: &str, key: &ScopedKey) -> Result<ActorKey, String> {
        let bucket = StateBucket {
            namespace: self.actors.namespace().to_owned(),
            store: MAPS_STORE.to_owned(),
            prefix: format!("{environment}/{}{}", key.scope, key.store).replace('\0', ""),
            partition_key: String::new(),
        };
        let bucket = bucket.place();
        check_actor(&bucket).map_err(|exceeded| exceeded.to_string())?;
        Ok(bucket)
    }
}
