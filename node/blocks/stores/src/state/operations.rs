//! The operations of the state API: keys of a state store that belong to no actor.
//!
//! The HTTP API, too, passes requests as messages of the gRPC API. A *bucket* is the set of keys
//! with the same store, key prefix and partition key, and is stored in one partition. All changes
//! of a request in one bucket are one command, so they take effect together or not at all.
//! Conditions on etags are checked when the log applies the command. Reads are always linearizable,
//! whatever consistency the request specifies.
//!
//! The store's `partitionBy` chooses the bucket of a key for which the request names none. `layout`
//! refuses a setting that does not fit the stored values. `partition_keys` decides whether the
//! request's own partition key counts. `changes` builds the command, `outbox` adds the events of a
//! transaction, and `errors` has Dapr's errors.

mod changes;
mod errors;
mod layout;
mod outbox;
mod partition_keys;

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use callboard_actors::Error;
use callboard_actors::api::expiry;
use callboard_base::clock;
use callboard_base::held::{ResponseRoom, SMALL_RESPONSE};
use callboard_handler::large_requests::reserve_metadata_copies;
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::limits;
use callboard_machine::partition::StateValue;
use callboard_proto::dapr::common::StateItem;
use callboard_proto::dapr::runtime::TransactionalStateOperation;
use callboard_resources::StateComponent;
use callboard_types::ActorKey;
use callboard_types::bucket::{BY_KEY_MARK, PartitionBy, is_reserved};
use futures_util::future::{join_all, try_join_all};
use http::request::Parts;

use super::context::StateApi;
use crate::bucket::bucket_key_unchecked;
use crate::item_history::ItemHistory;
use crate::metrics::ComponentKind;
use changes::{StateChange, StateChanges};
use errors::StoreOperation;
use outbox::OutboxEvents;
pub use outbox::StateValueForm;

use partition_keys::BucketSelector;

/// The metadata of a request.
pub type RequestMetadata = HashMap<String, String>;

/// The metadata entry that puts keys into a bucket of their own, unless the store ignores it.
const PARTITION_KEY: &str = "partitionKey";
/// How many keys are read at a time for one request. The number is small, because each may have a
/// large value.
const MAX_CONCURRENT_READS: usize = 10;
/// How many buckets of one request are written at a time.
const MAX_CONCURRENT_WRITES: usize = 64;
/// The maximum total size of the values in one response.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The result of a bulk read.
pub struct BulkValues {
    /// One for each key of the request, in the same order.
    pub items: Vec<BulkItem>,
    /// The memory of large values. Keep it until the response is encoded.
    pub room: Option<ResponseRoom>,
}

/// A stored value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundValue {
    pub data: Bytes,
    pub etag: String,
    /// When the value expires, if it does.
    pub expires: Option<String>,
}

/// The value of one key in a bulk response, or why it is missing.
pub struct BulkItem {
    pub key: String,
    pub result: Result<Option<FoundValue>, String>,
}

/// Checks that there is a store of this name. The HTTP API does this before it parses a request.
pub fn check_store_exists(api: &StateApi, store: &str) -> Result<(), ApiError> {
    errors::find_store(api, store).map(|_| ())
}

/// Returns the value of a key, or `None` if it has none.
pub async fn get(
    api: &StateApi,
    store: &str,
    key: &str,
    metadata: &RequestMetadata,
) -> Result<Option<FoundValue>, ApiError> {
    let store = &errors::find_store(api, store)?;

    let started_at = clock::monotonic();
    let result = read(api, store, key, metadata).await;
    api.component_metrics.record(
        ComponentKind::State,
        (&store.name, "get"),
        started_at,
        &result,
    );
    result
}

async fn read(
    api: &StateApi,
    store: &StateComponent,
    key: &str,
    metadata: &RequestMetadata,
) -> Result<Option<FoundValue>, ApiError> {
    errors::check_key(store, key)?;

    let operation = StoreOperation::Get(key);
    let selector = BucketSelector::for_read(api, store, metadata)
        .await
        .map_err(|error| operation.to_api_error(store, &error))?;
    let bucket = bucket_key(api, store, &selector.partition_key(key, metadata))?;
    let value = api
        .actors
        .state(&bucket, key)
        .await
        .map_err(|error| operation.to_api_error(store, &error))?;

    if value.is_some() {
        selector.confirm(api, store).await;
    } else if selector.depends_on_partition_by(metadata) {
        // The value may be missing only because `partitionBy` has changed.
        Box::pin(layout::check_missing(api, store, operation)).await?;
    }
    decode_value(store, value).map_err(|reason| operation.error(store, reason))
}

/// Returns the values in the order of the keys. If one value cannot be decrypted or does not fit in
/// the response, only its item has an error.
pub async fn get_bulk(
    api: &StateApi,
    store: &str,
    keys: Vec<String>,
    parallelism: i64,
    metadata: &RequestMetadata,
) -> Result<BulkValues, ApiError> {
    let store = &errors::find_store(api, store)?;

    let started_at = clock::monotonic();
    let result = read_bulk(api, store, keys, parallelism, metadata).await;
    api.component_metrics.record(
        ComponentKind::State,
        (&store.name, "bulk_get"),
        started_at,
        &result,
    );
    result
}

async fn read_bulk(
    api: &StateApi,
    store: &StateComponent,
    keys: Vec<String>,
    parallelism: i64,
    metadata: &RequestMetadata,
) -> Result<BulkValues, ApiError> {
    for key in &keys {
        errors::check_key(store, key)?;
    }
    if keys.len() > limits::MAX_OPS {
        return Err(ApiError::bad_request(format_args!(
            "{} keys are asked for, the limit is {}",
            keys.len(),
            limits::MAX_OPS
        )));
    }

    let selector = BucketSelector::for_read(api, store, metadata)
        .await
        .map_err(|error| StoreOperation::GetBulk.to_api_error(store, &error))?;
    let read_key = async |key: &String| {
        let bucket = bucket_key(api, store, &selector.partition_key(key, metadata))?;
        api.actors
            .state(&bucket, key)
            .await
            .map_err(|error| StoreOperation::GetBulk.to_api_error(store, &error))
    };
    let concurrency = usize::try_from(parallelism)
        .ok()
        .filter(|requested| *requested > 0)
        .unwrap_or(MAX_CONCURRENT_READS)
        .min(MAX_CONCURRENT_READS);
    let left_out = || {
        Err(format!(
            "left out: the answer would have more than {MAX_RESPONSE_BYTES} bytes"
        ))
    };

    let mut results = Vec::with_capacity(keys.len());
    let mut bytes = 0;
    let mut room = None;
    let size = |value: &Option<StateValue>| value.as_ref().map_or(0, |value| value.value.len());
    for chunk in keys.chunks(concurrency) {
        let read_chunk = || try_join_all(chunk.iter().map(&read_key));
        let mut values = read_chunk().await?;

        let total = bytes + values.iter().map(size).sum::<usize>();
        if room.is_none() && total >= SMALL_RESPONSE {
            let per_key = total / (results.len() + chunk.len());
            let expected = (per_key * keys.len()).min(MAX_RESPONSE_BYTES) as u64;
            room = ResponseRoom::try_reserve(expected);
            if room.is_none() {
                // A request that waits must hold no large values.
                drop(values);
                room = Some(ResponseRoom::wait_for(expected).await);
                values = read_chunk().await?;
            }
        }
        if let Some(room) = &mut room {
            room.grow_to(total.min(MAX_RESPONSE_BYTES) as u64);
        }

        for value in values {
            bytes += size(&value);
            results.push(if bytes > MAX_RESPONSE_BYTES {
                left_out()
            } else {
                decode_value(store, value)
            });
        }
        if bytes > MAX_RESPONSE_BYTES {
            break;
        }
    }

    if results.iter().any(|result| matches!(result, Ok(Some(_)))) {
        selector.confirm(api, store).await;
    }
    if results.iter().any(|result| matches!(result, Ok(None)))
        && selector.depends_on_partition_by(metadata)
    {
        Box::pin(layout::check_missing(api, store, StoreOperation::GetBulk)).await?;
    }

    results.resize_with(keys.len(), left_out);
    let items = keys.into_iter().zip(results);
    Ok(BulkValues {
        items: items
            .map(|(key, result)| BulkItem { key, result })
            .collect(),
        room,
    })
}

/// Reads one page of a store's values: those after the key `after`, in key order. Also returns
/// whether there may be more.
pub async fn read_page(
    api: &StateApi,
    store: &StateComponent,
    after: Option<&str>,
) -> Result<(Vec<BulkItem>, bool), ApiError> {
    let bucket = bucket_key(api, store, "")?;
    let (rows, has_more) = api
        .actors
        .state_page(&bucket, after)
        .await
        .map_err(|error| StoreOperation::GetBulk.to_api_error(store, &error))?;

    let items = rows.into_iter().map(|row| BulkItem {
        key: row.key,
        result: decode_value(store, Some(row.value)),
    });
    Ok((items.collect(), has_more))
}

pub async fn save(api: &StateApi, store: &str, items: Vec<StateItem>) -> Result<(), ApiError> {
    commit_changes(
        api,
        store,
        StoreOperation::Save,
        items.into_iter().map(StateChange::Set),
        None,
    )
    .await
}

pub async fn delete(api: &StateApi, store: &str, item: StateItem) -> Result<(), ApiError> {
    let key = item.key.clone();
    // Deleting this reserved key is how a user takes an empty store back to `partitionBy: prefix`.
    if key == BY_KEY_MARK {
        return Box::pin(layout::delete_mark(api, &*errors::find_store(api, store)?)).await;
    }

    commit_changes(
        api,
        store,
        StoreOperation::Delete(&key),
        [StateChange::Delete(item)],
        None,
    )
    .await
}

pub async fn delete_bulk(
    api: &StateApi,
    store: &str,
    items: Vec<StateItem>,
) -> Result<(), ApiError> {
    commit_changes(
        api,
        store,
        StoreOperation::DeleteBulk,
        items.into_iter().map(StateChange::Delete),
        None,
    )
    .await
}

/// Applies the operations atomically, and publishes their events if the store has an outbox.
///
/// `metadata` applies to each operation that does not have the same entry itself. `request` is for
/// the outbox: the head of the request, and how its values are encoded.
pub async fn transact(
    api: &StateApi,
    store: &str,
    mut operations: Vec<TransactionalStateOperation>,
    metadata: &RequestMetadata,
    request: (&Parts, StateValueForm),
) -> Result<(), ApiError> {
    let component = &errors::find_store(api, store)?;
    if operations.len() > limits::MAX_OPS {
        return Err(errors::too_many_operations(component, operations.len()));
    }

    // Each operation gets a copy of the metadata, which counts against the node's memory limit.
    let _copies = reserve_metadata_copies(metadata.iter(), operations.len())?;
    inherit_metadata(&mut operations, metadata);

    let events = match &component.outbox {
        Some(settings) => Some(Box::new(
            Box::pin(OutboxEvents::new(
                api,
                (&**component, settings),
                request,
                &operations,
            ))
            .await?,
        )),
        None => None,
    };
    let changes = transaction_changes(operations)?;

    commit_changes(
        api,
        store,
        StoreOperation::Transact,
        changes,
        events.as_deref(),
    )
    .await?;
    if let Some(events) = events {
        Box::pin(events.after_commit()).await;
    }
    Ok(())
}

/// Copies each entry of `metadata` to the operations that do not have it.
fn inherit_metadata(operations: &mut [TransactionalStateOperation], metadata: &RequestMetadata) {
    for operation in operations {
        let item = operation.request.get_or_insert_default();
        for (name, value) in metadata {
            item.metadata
                .entry(name.clone())
                .or_insert_with(|| value.clone());
        }
    }
}

/// Converts the operations of a transaction into changes.
fn transaction_changes(
    operations: Vec<TransactionalStateOperation>,
) -> Result<Vec<StateChange>, ApiError> {
    let mut changes = Vec::with_capacity(operations.len());
    for operation in operations {
        let item = operation.request.unwrap_or_default();
        if outbox::is_projection(&item) && operation.operation_type == "upsert" {
            continue;
        }
        changes.push(match operation.operation_type.as_str() {
            "upsert" => StateChange::Set(item),
            "delete" => StateChange::Delete(item),
            other => {
                let reason = format!("operation type {other} not supported");
                return Err(ApiError::new(ApiCode::StateNotSupportedOperation, reason));
            }
        });
    }
    Ok(changes)
}

/// Builds the error for a transaction whose keys are in several buckets.
fn several_buckets_error(store: &StateComponent) -> ApiError {
    let reason = match store.partition_by {
        PartitionBy::Prefix => String::new(),
        PartitionBy::Key => format!(
            ": state store {} has partitionBy: key, so give the transaction this metadata, and \
             read its keys with it",
            store.name
        ),
    };
    ApiError::bad_request(format_args!(
        "the operations of a transaction have one {PARTITION_KEY}{reason}"
    ))
}

/// Returns the error for queries, which no store supports.
pub fn query_error(api: &StateApi, store: &str) -> ApiError {
    match errors::find_store(api, store) {
        Ok(store) => errors::query_unsupported(&store),
        Err(unknown_store) => unknown_store,
    }
}

/// Commits the changes with one command per bucket. Most requests have only one bucket, and those
/// with `events` always do.
async fn commit_changes(
    api: &StateApi,
    store: &str,
    operation: StoreOperation<'_>,
    changes: impl IntoIterator<Item = StateChange>,
    events: Option<&OutboxEvents<'_>>,
) -> Result<(), ApiError> {
    let store = &errors::find_store(api, store)?;

    let started_at = clock::monotonic();
    // Boxed, because the future is large.
    let result = Box::pin(write(api, store, operation, changes, events)).await;
    api.component_metrics.record(
        ComponentKind::State,
        (&store.name, operation.label()),
        started_at,
        &result,
    );
    result
}

async fn write(
    api: &StateApi,
    store: &StateComponent,
    operation: StoreOperation<'_>,
    changes: impl IntoIterator<Item = StateChange>,
    events: Option<&OutboxEvents<'_>>,
) -> Result<(), ApiError> {
    let changes = Vec::from_iter(changes);
    let selector = BucketSelector::for_write(api, store, &changes)
        .await
        .map_err(|error| operation.to_api_error(store, &error))?;

    let now = clock::wall();
    let mut buckets: BTreeMap<String, StateChanges> = BTreeMap::new();
    let mut uses_partition_by = false;
    for change in changes {
        let item = change.item();
        errors::check_key(store, &item.key)?;
        uses_partition_by |= selector.depends_on_partition_by(&item.metadata);
        let bucket = buckets
            .entry(selector.partition_key(&item.key, &item.metadata))
            .or_default();
        bucket
            .add(store, change, now)
            .map_err(|error| operation.invalid_request(store, error))?;
    }
    if operation == StoreOperation::Transact && buckets.len() > 1 {
        return Err(several_buckets_error(store));
    }

    let mut commands = Vec::with_capacity(buckets.len());
    for (partition_key, changes) in buckets {
        let bucket = bucket_key(api, store, &partition_key)?;
        let mut ops = changes.into_ops();
        ops.extend(events.and_then(|events| events.publish_op(&bucket)));
        callboard_machine::partition::check_ops(&ops)
            .map_err(|exceeded| operation.to_api_error(store, &Error::Owner(exceeded.into())))?;
        if partition_key.is_empty() {
            layout::guard_write(api, store, operation, &mut ops).await?;
        }
        commands.push((bucket, ops));
    }

    if uses_partition_by && store.partition_by == PartitionBy::Key {
        Box::pin(layout::mark_by_key(api, store, operation)).await?;
    }

    let has_history = store.is_configuration() && api.node.config.enrolled_role().is_none();
    let history = has_history.then(|| {
        let (namespace, encryption) = (api.actors.namespace(), store.encryption.as_deref());
        ItemHistory::new(&api.actors, namespace, &store.name, encryption)
    });
    let commit = async |(bucket, ops): (ActorKey, _)| match &history {
        Some(history) if bucket == *history.items() => Box::pin(history.write(ops, now)).await,
        Some(_) | None => api.actors.write(&bucket, ops, now).await,
    };
    let mut commands = commands.into_iter().peekable();
    while commands.peek().is_some() {
        for written in join_all(commands.by_ref().take(MAX_CONCURRENT_WRITES).map(&commit)).await {
            written.map_err(|error| layout::write_error(api, store, operation, &error))?;
        }
    }
    Ok(())
}

/// Validates a request's partition key, and returns its bucket. All reads and writes of the state
/// API find their bucket here.
fn bucket_key(
    api: &StateApi,
    store: &StateComponent,
    partition_key: &str,
) -> Result<ActorKey, ApiError> {
    if is_reserved(partition_key) {
        return Err(ApiError::bad_request(format_args!(
            "the {PARTITION_KEY} {partition_key} is reserved"
        )));
    }

    let key = bucket_key_unchecked(&api.actors, store, partition_key);
    // The names of store and prefix were checked when the resources were read, so only the
    // partition key can be too long.
    callboard_machine::partition::check_actor(&key)
        .map_err(|_| ApiError::bad_request(format_args!("{PARTITION_KEY} is too long")))?;
    Ok(key)
}

/// Converts a stored value for a response, and decrypts it if the store is encrypted.
fn decode_value(
    store: &StateComponent,
    value: Option<StateValue>,
) -> Result<Option<FoundValue>, String> {
    let Some(value) = value else { return Ok(None) };

    let expires = expiry(&value);
    let etag = value.revision.to_string();
    let data = match &store.encryption {
        Some(encryption) => encryption
            .open(&value.value)
            .map_err(|error| error.to_string())?
            .into(),
        None => value.value,
    };
    Ok(Some(FoundValue {
        data,
        etag,
        expires,
    }))
}
