//! Calls with an idempotency key: whether such a call runs, and what is stored of its response.
//!
//! The call has the actor's turn when its key is looked up, so a repetition waits until the first
//! attempt has ended. The key and the response join the writes of a turn that succeeds. A turn that
//! fails leaves nothing, so its key stays free.
//!
//! The log checks the key, too. That covers an earlier commit whose outcome the owner has not
//! learned.

use bytes::Bytes;
use callboard_base::clock;
use callboard_machine::limits::{
    MAX_IDEMPOTENCY_KEYS, MAX_KEPT_RESPONSE_BYTES, MAX_RESPONSE_BYTES,
};
use callboard_machine::partition::idempotency::{
    IdempotencyKey, KeyOp, KeyRefusal, KeyUsage, USAGE_KEY, UsedKey,
};
use callboard_machine::partition::{ActorOp, CommandRejection};
use callboard_proto::calls as wire;
use callboard_types::idempotency_storage_key;
use http::{HeaderName, HeaderValue, Response};
use prost::Message;

use super::gates::{ActivationGate, HeldRow};
use super::reads::OwnerReads;
use super::writes::OwnerWrites;
use crate::protocol::BoxedResponse;
use crate::protocol::convert;
use crate::protocol::owner_error::Error;

/// Marks a response that comes from the store.
const REPLAYED: HeaderName = HeaderName::from_static("callboard-idempotency-replayed");

/// The result of looking up a call's idempotency key.
pub(super) enum KeyedCall {
    /// The key is free, so the app is called.
    First(Box<IdempotencyKey>),
    /// The app is not called, and the caller gets this.
    Resolved(Box<Result<BoxedResponse, Error>>),
}

/// Looks the key up. The commit of the first attempt may still be in flight, so the output gate,
/// which has the uncommitted writes, is read before the store.
pub(super) async fn look_up(
    gate: &ActivationGate,
    reads: &OwnerReads,
    writes: &OwnerWrites,
    key: &IdempotencyKey,
) -> Result<KeyedCall, Error> {
    let keys_location = idempotency_storage_key(&gate.actor);
    let held = gate
        .held()
        .get(&key_row(key))
        .and_then(|held| to_used_key(&held.op));
    let used = match held {
        Some(used) => Some(used),
        None => reads
            .state(&keys_location, &key.id)
            .await?
            .as_ref()
            .map(UsedKey::decode),
    };
    if let Some(used) = used {
        return Ok(KeyedCall::Resolved(Box::new(replay(used, key))));
    }

    let usage = KeyUsage::decode(
        reads.state(&keys_location, USAGE_KEY).await?.as_ref(),
        clock::wall(),
    );
    let capacity_check = check_usage(usage.keys(), usage.bytes())
        .and_then(|()| writes.check_disk(&[use_op(key, None)]));
    Ok(match capacity_check {
        Ok(()) => KeyedCall::First(Box::new(key.clone())),
        Err(error) => KeyedCall::Resolved(Box::new(Err(error))),
    })
}

fn key_row(key: &IdempotencyKey) -> HeldRow {
    HeldRow::Key(key.id.clone())
}

/// Returns the operation that commits the key with this response. If the response is too large,
/// only the key is stored.
pub(super) fn store_response_op(key: &IdempotencyKey, response: &Response<Bytes>) -> ActorOp {
    let wire_response = wire::AppResponse {
        crowded: false,
        ..convert::encode_response(response.clone())
    };
    let fits = wire_response.encoded_len() <= MAX_RESPONSE_BYTES;
    let stored_response: Option<Bytes> = fits.then(|| wire_response.encode_to_vec().into());
    use_op(key, stored_response)
}

pub(super) fn refusal_error(refusal: KeyRefusal) -> Error {
    CommandRejection::Key(refusal).into()
}

/// Checks the limits on an actor's idempotency keys.
///
/// They are checked before the turn, because a refusal by the log would fail all turns of the
/// commit. So an actor may exceed them by what its gate holds.
fn check_usage(keys: u64, bytes: u64) -> Result<(), Error> {
    if keys < MAX_IDEMPOTENCY_KEYS && bytes < MAX_KEPT_RESPONSE_BYTES {
        Ok(())
    } else {
        Err(refusal_error(KeyRefusal::Full))
    }
}

/// Builds the operation that uses up the key. It sets no limit, because `check_usage` has run.
fn use_op(key: &IdempotencyKey, response: Option<Bytes>) -> ActorOp {
    ActorOp::Key(KeyOp::Use {
        key: Box::new(key.clone()),
        response,
        max_keys: u64::MAX,
    })
}

fn to_used_key(op: &ActorOp) -> Option<UsedKey> {
    let ActorOp::Key(KeyOp::Use { key, response, .. }) = op else {
        return None;
    };
    Some(UsedKey {
        fingerprint: key.fingerprint.clone(),
        response: response.clone(),
    })
}

/// Returns the stored response for a call that repeats an earlier one.
fn replay(used: UsedKey, key: &IdempotencyKey) -> Result<BoxedResponse, Error> {
    if !used.is_repeated_by(key) {
        return Err(refusal_error(KeyRefusal::Reused));
    }

    let stored = used
        .response
        .ok_or_else(|| refusal_error(KeyRefusal::Repeated))?;
    let response = wire::AppResponse::decode(stored)
        .ok()
        .and_then(|stored| convert::decode_response(stored).ok());
    let mut response = response
        .ok_or_else(|| Error::Storage("the answer of an idempotency key is damaged".into()))?;

    response
        .headers_mut()
        .insert(REPLAYED, HeaderValue::from_static("true"));
    Ok(response)
}
