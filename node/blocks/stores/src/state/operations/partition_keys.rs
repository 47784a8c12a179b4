//! Decides whether the metadata `partitionKey` selects a bucket.
//!
//! The type of the Component gives the default. But types differ between nodes and change with a
//! reload, and values that were saved with one choice are not found with the other. So the cluster
//! records the choice for each store and prefix in a row, the *mark*, which overrides the type:
//!
//! - A request with a partition key saves only after the mark is committed.
//! - The mark is written only if it is absent, and never changes. So nodes cache it without expiry.
//! - A store that has values under partition keys but no mark, such as one from an older backup,
//!   keeps using them.
//! - A read does not mark an empty store, so that any backup can still be restored into it.
//!
//! Requests without a partition key have the same bucket with both choices, and need no mark.

use std::time::Duration;

use bytes::Bytes;
use callboard_actors::Error;
use callboard_base::clock;
use callboard_base::problems::Problem;
use callboard_machine::partition::ActorOp;
use callboard_resources::StateComponent;
use callboard_types::ActorKey;
use callboard_types::bucket::{PARTITION_KEY_MARK, PartitionBy, PartitionKeyUse};

use super::changes::StateChange;
use super::{PARTITION_KEY, RequestMetadata, bucket_key, layout};
use crate::bucket::bucket_unchecked;
use crate::problems::STORE_LAYOUT_KEPT;
use crate::state::context::StateApi;
use crate::state::layouts::CachedKeyUse;

/// How long a read waits for the mark to commit. Reads must also work while disks are full.
const READ_MARK_TIMEOUT: Duration = Duration::from_secs(1);

/// Chooses the buckets for the keys of one request.
#[derive(Debug, Clone, Copy)]
pub struct BucketSelector {
    partition_by: PartitionBy,
    key_use: PartitionKeyUse,
    /// Whether `key_use` is only assumed, because the store has no mark and may be empty.
    is_assumed: bool,
}

impl BucketSelector {
    /// Returns the selector for a write of these changes. Marks the store if they need that.
    pub async fn for_write(
        api: &StateApi,
        store: &StateComponent,
        changes: &[StateChange],
    ) -> Result<Self, Error> {
        // A deletion adds no value that a later mark could hide, and must work on a full disk.
        if let [StateChange::Delete(item)] = changes {
            return Self::for_read(api, store, &item.metadata).await;
        }

        if changes
            .iter()
            .all(|change| requested_key(&change.item().metadata).is_none())
        {
            return Ok(Self::new(store, PartitionKeyUse::Used));
        }
        if let Some(recorded) = read_mark(api, store).await? {
            return Ok(Self::new(store, recorded));
        }

        let proposed = Box::pin(infer_use(api, store)).await?;
        let recorded = Box::pin(write_mark(api, store, proposed)).await?;
        Ok(Self::new(store, recorded))
    }

    /// Returns the selector for a read. Call [`Self::confirm`] if the read finds a value.
    pub async fn for_read(
        api: &StateApi,
        store: &StateComponent,
        metadata: &RequestMetadata,
    ) -> Result<Self, Error> {
        let Some(requested) = requested_key(metadata) else {
            return Ok(Self::new(store, PartitionKeyUse::Used));
        };
        match read_mark(api, store).await? {
            Some(recorded) => Ok(Self::new(store, recorded)),
            None => Box::pin(Self::for_unmarked_read(api, store, requested)).await,
        }
    }

    async fn for_unmarked_read(
        api: &StateApi,
        store: &StateComponent,
        requested: &str,
    ) -> Result<Self, Error> {
        if store.partition_key_use() == PartitionKeyUse::Ignored {
            let common = layout::common_bucket(api, store);
            let (rows, _) = api.actors.state_page(&common, None).await?;
            if !rows.is_empty() {
                let proposed = infer_use(api, store).await?;
                let recorded = try_write_mark(api, store, proposed).await;
                return Ok(Self::new(store, recorded.unwrap_or(proposed)));
            }

            // No value is under an invalid partition key, and this type must not refuse one.
            if bucket_key(api, store, requested).is_err() {
                return Ok(Self::new(store, PartitionKeyUse::Ignored));
            }
        }

        // If the value exists, it is under its partition key.
        Ok(Self {
            is_assumed: true,
            ..Self::new(store, PartitionKeyUse::Used)
        })
    }

    fn new(store: &StateComponent, key_use: PartitionKeyUse) -> Self {
        Self {
            partition_by: store.partition_by,
            key_use,
            is_assumed: false,
        }
    }

    /// Marks an unmarked store after a read has found a value under a partition key.
    pub async fn confirm(self, api: &StateApi, store: &StateComponent) {
        if self.is_assumed {
            Box::pin(try_write_mark(api, store, self.key_use)).await;
        }
    }

    /// Returns the partition key of the bucket that stores `key`.
    pub fn partition_key(self, key: &str, metadata: &RequestMetadata) -> String {
        // A store that was emptied may have changed to `partitionBy: key` since it was marked.
        let is_used =
            self.key_use == PartitionKeyUse::Used || self.partition_by == PartitionBy::Key;
        match requested_key(metadata) {
            Some(requested) if is_used => requested.clone(),
            Some(_) | None => self.partition_by.partition_key(key),
        }
    }

    /// Whether the other `partitionBy` would choose another bucket, so that the setting must be
    /// checked against the stored values.
    pub fn depends_on_partition_by(self, metadata: &RequestMetadata) -> bool {
        self.key_use == PartitionKeyUse::Ignored || requested_key(metadata).is_none()
    }
}

/// Returns the partition key in the metadata. An empty one counts as none.
fn requested_key(metadata: &RequestMetadata) -> Option<&String> {
    metadata.get(PARTITION_KEY).filter(|key| !key.is_empty())
}

/// Chooses the mark for a store that has none. This may query all partitions.
async fn infer_use(api: &StateApi, store: &StateComponent) -> Result<PartitionKeyUse, Error> {
    if store.partition_key_use() == PartitionKeyUse::Ignored
        && layout::first_partitioned_key(api, store).await?.is_none()
    {
        Ok(PartitionKeyUse::Ignored)
    } else {
        Ok(PartitionKeyUse::Used)
    }
}

/// Writes the mark on behalf of a read. After a failure, a later request tries again.
async fn try_write_mark(
    api: &StateApi,
    store: &StateComponent,
    proposed: PartitionKeyUse,
) -> Option<PartitionKeyUse> {
    let write = Box::pin(write_mark(api, store, proposed));
    tokio::time::timeout(READ_MARK_TIMEOUT, write)
        .await
        .ok()?
        .ok()
}

/// Writes the mark if it is absent, and returns the one that the store has afterwards.
async fn write_mark(
    api: &StateApi,
    store: &StateComponent,
    proposed: PartitionKeyUse,
) -> Result<PartitionKeyUse, Error> {
    let ops = vec![
        ActorOp::Expect {
            key: PARTITION_KEY_MARK.to_owned(),
            revision: None,
        },
        ActorOp::Upsert {
            key: PARTITION_KEY_MARK.to_owned(),
            value: Bytes::from_static(proposed.to_mark()),
            expires_at: None,
        },
    ];

    let bucket = mark_bucket(api, store);
    if let Err(error) = api.actors.write(&bucket, ops, clock::wall()).await {
        // Another request may have written it first.
        return read_mark(api, store).await?.ok_or(error);
    }

    cache_and_report(api, store, proposed);
    Ok(proposed)
}

/// Returns the store's mark, from the cache if possible.
async fn read_mark(
    api: &StateApi,
    store: &StateComponent,
) -> Result<Option<PartitionKeyUse>, Error> {
    let bucket = mark_bucket(api, store);
    let cached = api.key_uses.lock().get(&bucket).copied();
    if let Some(cached) = cached.filter(|cached| cached.configured == store.partition_key_use()) {
        return Ok(Some(cached.recorded));
    }

    let Some(mark) = Box::pin(api.actors.state(&bucket, PARTITION_KEY_MARK)).await? else {
        return Ok(None);
    };
    let recorded = PartitionKeyUse::from_mark(&mark.value);
    cache_and_report(api, store, recorded);
    Ok(Some(recorded))
}

/// Caches the mark, and warns if it overrides the type of the Component.
fn cache_and_report(api: &StateApi, store: &StateComponent, recorded: PartitionKeyUse) {
    let configured = store.partition_key_use();
    let entry = CachedKeyUse {
        configured,
        recorded,
    };
    if api.key_uses.lock().insert(mark_bucket(api, store), entry) == Some(entry) {
        return;
    }

    let StateComponent { name, kind, .. } = store;
    let problems = api.node.tasks.problems();
    // The default store has no type that the mark could contradict.
    if recorded == configured || store.partition_by == PartitionBy::Key || store.is_default {
        problems.clear(STORE_LAYOUT_KEPT, name);
        return;
    }

    let (behavior, fitting_type) = match recorded {
        PartitionKeyUse::Used => ("keeps partitionKey as a part of the key", "state.callboard"),
        PartitionKeyUse::Ignored => ("ignores partitionKey", "its former one"),
    };
    let problem = Problem::new(
        STORE_LAYOUT_KEPT,
        format!("state store {name} {behavior}, unlike {kind}, because values were saved that way"),
        format!(
            "change the type to {fitting_type}, or copy the values to a store with another name. \
             See `callboard help reference/state-stores`"
        ),
    );
    tracing::warn!("{problem}");
    problems.raise(problem.with_subject(name));
}

fn mark_bucket(api: &StateApi, store: &StateComponent) -> ActorKey {
    bucket_unchecked(&api.actors, store, "")
        .mark_bucket()
        .storage_key()
}
