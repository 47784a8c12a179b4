//! The rule "`partitionBy` does not change on a store with values". With the other setting, no
//! request would find them.
//!
//! The *common bucket* of a store and prefix, the one without a partition key, shows which setting
//! has been used:
//!
//! - With `prefix`, it has the values. Each write there has the condition that the bucket has no
//!   mark.
//! - With `key`, it has only the mark. A node writes that before its first value, and then checks
//!   that no value has come.
//!
//! So of two nodes with different settings, at most one gets a write through. A request that names
//! a partition key has the same bucket with both settings, and needs no check. Neither does a read
//! that finds its value.

use std::time::Duration;

use bytes::Bytes;
use callboard_actors::Error;
use callboard_actors::owner::Error as OwnerError;
use callboard_base::clock;
use callboard_base::problems::{Problem, ProblemKind};
use callboard_http::error::ApiError;
use callboard_http::grpc;
use callboard_machine::partition::{ActorOp, CommandRejection, check_ops};
use callboard_resources::StateComponent;
use callboard_types::ActorKey;
use callboard_types::bucket::{BY_KEY_MARK, BY_KEY_VALUE, PartitionBy};

use super::bucket_place;
use super::errors::StoreOperation;
use crate::context::NodeContext;
use crate::store_layouts::{KnownLayout, StoredLayout};

/// A common bucket is read again after this time. An import or an operator may have changed it.
const READ_AGAIN: Duration = Duration::from_secs(5);
/// If that takes longer, the last result stays. A spread store must not depend on this one
/// partition.
const READ_AGAIN_WITHIN: Duration = Duration::from_secs(1);

/// Adds the condition to a write of the common bucket. For a command that is at a limit without it,
/// reads the mark instead.
pub async fn guard(
    node: &NodeContext,
    store: &StateComponent,
    operation: StoreOperation<'_>,
    ops: &mut Vec<ActorOp>,
) -> Result<(), ApiError> {
    ops.insert(
        0,
        ActorOp::Expect {
            key: BY_KEY_MARK.to_owned(),
            revision: None,
        },
    );
    if check_ops(ops).is_ok() {
        return Ok(());
    }
    ops.remove(0);
    verdict(node, Box::pin(read(node, store)).await, store, operation)
}

/// The error for a write that has failed, perhaps at its guard.
pub fn write_error(
    node: &NodeContext,
    store: &StateComponent,
    operation: StoreOperation<'_>,
    error: &Error,
) -> ApiError {
    let is_guard = matches!(error, Error::Owner(OwnerError::Rejected(CommandRejection::Unexpected { key, .. })) if key == BY_KEY_MARK);
    if is_guard {
        refusal(node, store, operation)
    } else {
        operation.answer(store, error)
    }
}

/// Deletes the mark, for a user who goes back to [`PartitionBy::Prefix`]. Fails while a value lies
/// in another bucket.
pub async fn delete_mark(node: &NodeContext, store: &StateComponent) -> Result<(), ApiError> {
    let operation = StoreOperation::Delete(BY_KEY_MARK);
    // All other buckets of the store and prefix sort behind the common one, and their ids begin
    // with its id.
    let (common, next) = (
        bucket_place(node, store, ""),
        bucket_place(node, store, "\0"),
    );
    let found = node
        .actors
        .scan_state(Some((next, String::new())), 1)
        .await
        .map_err(|error| operation.answer(store, &error))?;
    let is_of_store = |place: &ActorKey| {
        (&place.namespace, &place.actor_type) == (&common.namespace, &common.actor_type)
            && place.actor_id.starts_with(&*common.actor_id)
    };
    if let Some(row) = found.rows.first().filter(|row| is_of_store(&row.actor)) {
        return Err(ApiError::bad_request(format_args!(
            "state store {} still has values, such as {}",
            store.name, row.key
        )));
    }
    unmark(node, store)
        .await
        .map_err(|error| operation.answer(store, &error))
}

async fn unmark(node: &NodeContext, store: &StateComponent) -> Result<(), Error> {
    let (bucket, key) = (bucket_place(node, store, ""), BY_KEY_MARK.to_owned());
    node.actors
        .write(&bucket, vec![ActorOp::Delete { key }], clock::wall())
        .await?;
    node.store_layouts.lock().remove(&bucket);
    Ok(())
}

/// Called when a read has found no value. Fails if that may be due to the setting.
pub async fn check_missing(
    node: &NodeContext,
    store: &StateComponent,
    operation: StoreOperation<'_>,
) -> Result<(), ApiError> {
    verdict(node, known(node, store).await, store, operation)
}

/// Called before a write that [`PartitionBy::Key`] has placed.
pub async fn mark_by_key(
    node: &NodeContext,
    store: &StateComponent,
    operation: StoreOperation<'_>,
) -> Result<(), ApiError> {
    let marked = async {
        if known(node, store).await? == StoredLayout::Same {
            return Ok(StoredLayout::Same);
        }
        match read(node, store).await? {
            StoredLayout::Unmarked => {}
            found @ (StoredLayout::Same | StoredLayout::Other) => return Ok(found),
        }
        let (bucket, key) = (bucket_place(node, store, ""), BY_KEY_MARK.to_owned());
        let mark = ActorOp::Upsert {
            key,
            value: Bytes::from_static(BY_KEY_VALUE),
            expires_at: None,
        };
        node.actors
            .write(&bucket, vec![mark], clock::wall())
            .await?;
        let found = read(node, store).await?;
        if found == StoredLayout::Other {
            // A node with the other setting was faster. The store is its own.
            unmark(node, store).await?;
        }
        Ok(found)
    };
    verdict(node, marked.await, store, operation)
}

fn verdict(
    node: &NodeContext,
    found: Result<StoredLayout, Error>,
    store: &StateComponent,
    operation: StoreOperation<'_>,
) -> Result<(), ApiError> {
    match found.map_err(|error| operation.answer(store, &error))? {
        StoredLayout::Same | StoredLayout::Unmarked => Ok(()),
        StoredLayout::Other => Err(refusal(node, store, operation)),
    }
}

/// Lists the problem, and returns the error for the request.
fn refusal(node: &NodeContext, store: &StateComponent, operation: StoreOperation<'_>) -> ApiError {
    let (stored, wanted) = match store.partition_by {
        PartitionBy::Prefix => ("key", "prefix"),
        PartitionBy::Key => ("prefix", "key"),
    };
    let what = format!(
        "state store {} has partitionBy: {wanted}, but its values were saved with partitionBy: \
         {stored}",
        store.name
    );
    let advice = "change the Component back, or use a store with another name. See `callboard \
                  help state-stores`";
    let problem = Problem::new(ProblemKind::StoreRefused, what, advice).about(&store.name);
    let error = operation
        .failed(store, &problem)
        .with_grpc(grpc::Code::FailedPrecondition);
    node.tasks().problems().record(problem, 1);
    error
}

/// The last result. If that is old, one request reads the bucket again, and the others go on
/// meanwhile.
async fn known(node: &NodeContext, store: &StateComponent) -> Result<StoredLayout, Error> {
    let now = clock::monotonic();
    let last = {
        let mut all = node.store_layouts.lock();
        match all
            .get_mut(&bucket_place(node, store, ""))
            .filter(|known| known.setting == store.partition_by)
        {
            Some(known) if now.saturating_since(known.read_at) < READ_AGAIN => {
                return Ok(known.found);
            }
            Some(known) => {
                known.read_at = now;
                Some(known.found)
            }
            None => None,
        }
    };
    let Some(last) = last else {
        return read(node, store).await;
    };
    Ok(tokio::time::timeout(READ_AGAIN_WITHIN, read(node, store))
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or(last))
}

async fn read(node: &NodeContext, store: &StateComponent) -> Result<StoredLayout, Error> {
    let (bucket, setting) = (bucket_place(node, store, ""), store.partition_by);
    let found = match setting {
        PartitionBy::Prefix => match node.actors.state(&bucket, BY_KEY_MARK).await? {
            Some(_) => StoredLayout::Other,
            None => StoredLayout::Same,
        },
        PartitionBy::Key => match node.actors.state_page(&bucket, None).await? {
            (rows, more) if more || rows.iter().any(|row| row.key != BY_KEY_MARK) => {
                StoredLayout::Other
            }
            (rows, _) if rows.is_empty() => StoredLayout::Unmarked,
            _ => StoredLayout::Same,
        },
    };
    node.store_layouts.lock().insert(
        bucket,
        KnownLayout {
            setting,
            found,
            read_at: clock::monotonic(),
        },
    );
    Ok(found)
}
