//! Converts between the messages of `calls.proto` and the program's types.
//!
//! Encoding cannot fail. Decoding checks what the program relies on: actor keys are complete,
//! numbers are in range, and headers and URIs are valid in HTTP.
//!
//! This file has the fields that many messages share. Whole messages are in `owner` and `host`.

mod host;
mod owner;

use std::time::Duration;

use bytes::Bytes;
use callboard_actors_core::carried_state::{CarriedState, CarriedValue};
use callboard_actors_core::handlers::WriteOrigin;
use callboard_app::call::AppCall;
use callboard_proto::calls as wire;
use callboard_types::{
    Activation, ActorKey, ClusterId, Epoch, FencingToken, NodeId, PartitionId, ReentrancyId,
    Timestamp,
};
use callboard_util::Instant;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Uri};

pub use self::host::{
    decode_hosted, decode_seal, decode_seal_report, encode_hosted, encode_seal, encode_seal_report,
};
pub(super) use self::host::{decode_type, encode_type};
pub use self::owner::{
    decode_actor_request, decode_actor_response, encode_actor_request, encode_actor_response,
    encode_ops,
};
pub(super) use self::owner::{decode_imported, decode_ops, encode_imported};
use super::BoxedResponse;
use super::{CrowdedHost, StateWasRead, TickRef};

/// Why a message cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum InvalidMessage {
    /// The named field is required, and is absent or empty.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// The number in the named field does not fit its type.
    #[error("{0} is out of range")]
    Range(&'static str),
    /// A field has content that cannot be parsed.
    #[error("{what}: {why}")]
    Malformed {
        /// The field.
        what: &'static str,
        /// The parser's error.
        why: String,
    },
}

/// Returns a required field, or an error that names it.
pub(super) fn require<T>(name: &'static str, field: Option<T>) -> Result<T, InvalidMessage> {
    field.ok_or(InvalidMessage::Missing(name))
}

/// Returns a function that turns a parser's error into an error about the named field.
pub(super) fn malformed<E: std::fmt::Display>(what: &'static str) -> impl Fn(E) -> InvalidMessage {
    move |error| InvalidMessage::Malformed {
        what,
        why: error.to_string(),
    }
}

/// Encodes a duration as milliseconds, rounded up so that a short wait does not become zero.
/// `u64::MAX` stands for "no limit".
pub(crate) fn encode_duration(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
}

pub(crate) fn decode_duration(millis: u64) -> Duration {
    if millis == u64::MAX {
        Duration::MAX
    } else {
        Duration::from_millis(millis)
    }
}

pub(crate) fn encode_actor(actor: &ActorKey) -> wire::ActorKey {
    wire::ActorKey {
        namespace: actor.namespace.as_ref().into(),
        actor_type: actor.actor_type.as_ref().into(),
        actor_id: actor.actor_id.as_ref().into(),
    }
}

pub(crate) fn decode_actor(actor: Option<wire::ActorKey>) -> Result<ActorKey, InvalidMessage> {
    let actor = require("actor", actor)?;
    if actor.actor_type.is_empty() || actor.actor_id.is_empty() {
        return Err(InvalidMessage::Missing("actor type or id"));
    }
    Ok(ActorKey::new(
        actor.namespace,
        actor.actor_type,
        actor.actor_id,
    ))
}

pub(crate) fn encode_token(token: &FencingToken) -> wire::Token {
    wire::Token {
        generation: token.recovery_generation,
        partition: token.partition.0,
        epoch: token.epoch.0,
        activation: token.activation.0,
    }
}

/// Decodes a fencing token of `cluster`. The message does not name the cluster, because only nodes
/// of the same cluster can connect.
pub(crate) fn decode_token(
    cluster: ClusterId,
    token: Option<wire::Token>,
) -> Result<FencingToken, InvalidMessage> {
    let token = require("token", token)?;
    Ok(FencingToken {
        cluster,
        recovery_generation: token.generation,
        partition: PartitionId(token.partition),
        epoch: Epoch(token.epoch),
        activation: Activation(token.activation),
    })
}

pub(crate) fn encode_chain(chain: Option<&ReentrancyId>) -> Option<String> {
    chain.map(|chain| chain.as_str().to_owned())
}

pub(crate) fn decode_chain(chain: Option<String>) -> Option<ReentrancyId> {
    chain.map(ReentrancyId::from)
}

pub(crate) fn encode_headers(headers: &HeaderMap) -> Vec<wire::Header> {
    let header = |(name, value): (&HeaderName, &HeaderValue)| wire::Header {
        name: name.as_str().to_owned(),
        value: Bytes::copy_from_slice(value.as_bytes()),
    };
    headers.iter().map(header).collect()
}

pub(crate) fn decode_headers(headers: Vec<wire::Header>) -> Result<HeaderMap, InvalidMessage> {
    let mut map = HeaderMap::try_with_capacity(headers.len()).map_err(malformed("headers"))?;
    for header in headers {
        let name =
            HeaderName::from_bytes(header.name.as_bytes()).map_err(malformed("header name"))?;
        let value =
            HeaderValue::from_maybe_shared(header.value).map_err(malformed("header value"))?;
        map.try_append(name, value).map_err(malformed("headers"))?;
    }
    Ok(map)
}

pub(crate) fn encode_request(call: &AppCall) -> wire::AppRequest {
    wire::AppRequest {
        path_and_query: call
            .uri
            .path_and_query()
            .map_or("/", |path| path.as_str())
            .to_owned(),
        headers: encode_headers(&call.headers),
        body: call.body.clone(),
    }
}

pub(crate) fn decode_request(request: Option<wire::AppRequest>) -> Result<AppCall, InvalidMessage> {
    let request = require("request", request)?;
    let uri = Uri::try_from(request.path_and_query).map_err(malformed("path"))?;
    Ok(AppCall {
        uri,
        headers: decode_headers(request.headers)?,
        body: request.body,
    })
}

pub(crate) fn encode_response(response: Response<Bytes>) -> wire::AppResponse {
    let (head, body) = response.into_parts();
    let crowded = head.extensions.get::<CrowdedHost>().is_some();
    let state_was_read = head.extensions.get::<StateWasRead>().is_some();
    let status = u32::from(head.status.as_u16());

    wire::AppResponse {
        status,
        headers: encode_headers(&head.headers),
        body,
        crowded,
        state_was_read,
    }
}

pub(crate) fn decode_response(
    response: wire::AppResponse,
) -> Result<BoxedResponse, InvalidMessage> {
    let status = u16::try_from(response.status).map_err(|_| InvalidMessage::Range("status"))?;
    let mut decoded = Response::new(response.body);
    *decoded.status_mut() = StatusCode::from_u16(status).map_err(malformed("status"))?;
    *decoded.headers_mut() = decode_headers(response.headers)?;

    if response.crowded {
        decoded.extensions_mut().insert(CrowdedHost);
    }
    if response.state_was_read {
        decoded.extensions_mut().insert(StateWasRead);
    }

    Ok(Box::new(decoded))
}

pub(crate) fn encode_carried(state: CarriedState) -> wire::CarriedState {
    let row = |(key, carried): (String, CarriedValue)| wire::CarriedRow {
        key,
        value: carried.value,
        expires_at: carried.expires_at.map(Timestamp::as_micros),
        revision: carried.revision,
    };

    wire::CarriedState {
        rows: state.rows.into_iter().map(row).collect(),
        until: state.until.0,
    }
}

pub(crate) fn decode_carried(state: wire::CarriedState) -> CarriedState {
    let decode_row = |row: wire::CarriedRow| {
        let value = CarriedValue {
            value: row.value,
            expires_at: row.expires_at.map(Timestamp::from_micros),
            revision: row.revision,
        };
        (row.key, value)
    };

    CarriedState {
        rows: state.rows.into_iter().map(decode_row).collect(),
        until: Instant(state.until),
    }
}

pub(crate) fn encode_tick(tick: &TickRef) -> wire::Tick {
    wire::Tick {
        node: tick.node.0,
        name: tick.name.clone(),
        instance: tick.instance,
        occurrence: tick.occurrence,
    }
}

pub(crate) fn decode_tick(tick: wire::Tick) -> TickRef {
    TickRef {
        node: NodeId(tick.node),
        name: tick.name,
        instance: tick.instance,
        occurrence: tick.occurrence,
    }
}

/// Encodes an instant as the milliseconds left until it, because nodes do not share a monotonic
/// clock.
pub(crate) fn encode_instant(instant: Instant, now: Instant) -> u64 {
    if instant == Instant::MAX {
        u64::MAX
    } else {
        encode_duration(instant.saturating_since(now))
    }
}

pub(crate) fn decode_instant(millis: u64, now: Instant) -> Instant {
    if millis == u64::MAX {
        Instant::MAX
    } else {
        now.saturating_add(decode_duration(millis))
    }
}

pub(super) fn encode_origin(origin: WriteOrigin) -> wire::commit::Origin {
    match origin {
        WriteOrigin::Turn => wire::commit::Origin::Turn,
        WriteOrigin::Unknown => wire::commit::Origin::Unknown,
        WriteOrigin::OtherTrace => wire::commit::Origin::OtherTrace,
    }
}

pub(super) fn decode_origin(origin: wire::commit::Origin) -> WriteOrigin {
    match origin {
        wire::commit::Origin::Turn => WriteOrigin::Turn,
        wire::commit::Origin::Unknown => WriteOrigin::Unknown,
        wire::commit::Origin::OtherTrace => WriteOrigin::OtherTrace,
    }
}
