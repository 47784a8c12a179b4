//! Calls with an idempotency key: whether such a call runs, and what is stored of its answer.
//!
//! The call has the actor's turn when its key is looked up, so a repetition waits until the first
//! attempt has ended. The key and the answer join the writes of a turn that succeeds. A turn that
//! fails leaves nothing, so its key stays free.
//!
//! The log checks the key, too. That covers an earlier commit whose outcome the owner has not
//! learned.

use bytes::Bytes;
use callboard_base::clock;
use callboard_machine::limits::{MAX_ANSWER_BYTES, MAX_KEPT_ANSWER_BYTES, MAX_KEYS};
use callboard_machine::partition::idempotency::{
    IdempotencyKey, KeyOp, KeyRefusal, KeyUsage, USAGE_KEY, UsedKey,
};
use callboard_machine::partition::{ActorOp, CommandRejection};
use callboard_proto::calls as wire;
use callboard_types::keys_place;
use http::{HeaderName, HeaderValue, Response};
use prost::Message;

use super::gates::{ActivationGate, HeldRow};
use super::reads::OwnerReads;
use super::writes::OwnerWrites;
use crate::protocol::convert;
use crate::protocol::owner_error::Error;

/// Marks an answer that comes from the store.
const REPLAYED: HeaderName = HeaderName::from_static("callboard-idempotency-replayed");

/// What its key means for a call.
pub(super) enum KeyedCall {
    /// The key is free, so the app is called.
    First(Box<IdempotencyKey>),
    /// The app is not called, and the caller gets this.
    Answered(Box<Result<Response<Bytes>, Error>>),
}

/// Looks the key up. The commit of the first attempt may still be on its way, so the gate is asked
/// before the store.
pub(super) async fn look_up(
    gate: &ActivationGate,
    reads: &OwnerReads,
    writes: &OwnerWrites,
    key: &IdempotencyKey,
) -> Result<KeyedCall, Error> {
    let place = keys_place(&gate.actor);
    let held = gate
        .held()
        .get(&key_row(key))
        .and_then(|held| used_by(&held.op));
    let used = match held {
        Some(used) => Some(used),
        None => reads
            .state(&place, &key.id)
            .await?
            .as_ref()
            .map(UsedKey::of),
    };
    if let Some(used) = used {
        return Ok(KeyedCall::Answered(Box::new(replay(used, key))));
    }
    let usage = KeyUsage::of(
        reads.state(&place, USAGE_KEY).await?.as_ref(),
        clock::wall(),
    );
    let room = check_usage(usage.keys(), usage.bytes())
        .and_then(|()| writes.check_disk(&[use_op(key, None)]));
    Ok(match room {
        Ok(()) => KeyedCall::First(Box::new(key.clone())),
        Err(error) => KeyedCall::Answered(Box::new(Err(error))),
    })
}

fn key_row(key: &IdempotencyKey) -> HeldRow {
    HeldRow::Key(key.id.clone())
}

/// The operation that commits the key with this answer. Of an answer that is too large, only the
/// key is kept.
pub(super) fn answer_op(key: &IdempotencyKey, response: &Response<Bytes>) -> ActorOp {
    let answer = wire::AppResponse {
        crowded: false,
        ..convert::encode_response(response.clone())
    };
    use_op(
        key,
        (answer.encoded_len() <= MAX_ANSWER_BYTES).then(|| answer.encode_to_vec().into()),
    )
}

pub(super) fn refused(refusal: KeyRefusal) -> Error {
    CommandRejection::Key(refusal).into()
}

/// The limits are checked before the turn, because a refusal by the log would fail all turns of the
/// commit. So an actor may exceed them by what its gate holds.
fn check_usage(keys: u64, bytes: u64) -> Result<(), Error> {
    if keys < MAX_KEYS && bytes < MAX_KEPT_ANSWER_BYTES {
        Ok(())
    } else {
        Err(refused(KeyRefusal::Full))
    }
}

fn use_op(key: &IdempotencyKey, answer: Option<Bytes>) -> ActorOp {
    ActorOp::Key(KeyOp::Use {
        key: Box::new(key.clone()),
        answer,
        max_keys: u64::MAX,
    })
}

fn used_by(op: &ActorOp) -> Option<UsedKey> {
    let ActorOp::Key(KeyOp::Use { key, answer, .. }) = op else {
        return None;
    };
    Some(UsedKey {
        fingerprint: key.fingerprint.clone(),
        answer: answer.clone(),
    })
}

fn replay(used: UsedKey, key: &IdempotencyKey) -> Result<Response<Bytes>, Error> {
    if !used.is_repeated_by(key) {
        return Err(refused(KeyRefusal::Reused));
    }
    let answer = used.answer.ok_or_else(|| refused(KeyRefusal::Repeated))?;
    let response = wire::AppResponse::decode(answer)
        .ok()
        .and_then(|answer| convert::decode_response(answer).ok());
    let mut response = response
        .ok_or_else(|| Error::Storage("the answer of an idempotency key is damaged".into()))?;
    response
        .headers_mut()
        .insert(REPLAYED, HeaderValue::from_static("true"));
    Ok(response)
}
