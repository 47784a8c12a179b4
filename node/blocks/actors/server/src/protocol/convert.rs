//! Converts between the messages of `calls.proto` and the program's types.
//!
//! Encoding cannot fail. Decoding checks what the program relies on: actor keys are complete,
//! numbers are in range, and headers and URIs are valid in HTTP.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors_core::carried_state::{CarriedState, CarriedValue};
use callboard_actors_core::fence::{SealReport, SealedActivation, SealedTurn};
use callboard_actors_core::handlers::WriteOrigin;
use callboard_actors_core::lease_wait::OwnershipChange;
use callboard_actors_core::mailbox::RequestKind;
use callboard_app::call::AppCall;
use callboard_base::clock;
use callboard_dapr::actor_config::{ActorTypeConfig, HostedTypes, ReentrancyConfig};
use callboard_machine::partition::idempotency::IdempotencyKey;
use callboard_machine::partition::{ActorCommand, ActorOp, StateValue, StoredReminder};
use callboard_proto::calls as wire;
use callboard_raft::Storable;
use callboard_types::{
    Activation, ActorKey, AncestorEpoch, ClusterId, Epoch, FencingToken, HashRange, NodeId,
    PartitionId, ReentrancyId, Timestamp, TopicKey, WriteNumber,
};
use callboard_util::Instant;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Uri};

use super::handover::EpochSeal;
use super::{
    ActorRequest, ActorResponse, ActorTurn, CrowdedHost, EventMark, ImportCounts, ImportedRows,
    LoadTerms, ServiceRequest, StateWasRead, TickRef, WriteAuthor,
};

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
) -> Result<Response<Bytes>, InvalidMessage> {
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

    Ok(decoded)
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

fn encode_mark(mark: &EventMark) -> wire::TurnEvent {
    let topic = &mark.shard.topic;
    wire::TurnEvent {
        namespace: topic.namespace.to_string(),
        pubsub: topic.pubsub.to_string(),
        topic: topic.name.to_string(),
        shard: mark.shard.number,
        group: mark.group.clone(),
        position: mark.position,
        revision: mark.revision,
    }
}

fn decode_mark(event: wire::TurnEvent) -> EventMark {
    let shard = TopicKey::new(event.namespace, event.pubsub, event.topic).shard(event.shard);
    EventMark {
        shard,
        group: event.group,
        position: event.position,
        revision: event.revision,
    }
}

fn encode_key(key: &IdempotencyKey) -> wire::TurnKey {
    wire::TurnKey {
        id: key.id.clone(),
        fingerprint: key.fingerprint.clone(),
        window_micros: key.window_micros,
    }
}

fn decode_key(
    wire::TurnKey {
        id,
        fingerprint,
        window_micros,
    }: wire::TurnKey,
) -> IdempotencyKey {
    IdempotencyKey {
        id,
        fingerprint,
        window_micros,
    }
}

/// Encodes a deadline as the milliseconds left until it. An instant of this machine's clock means
/// nothing on another machine.
fn encode_deadline(deadline: Instant) -> u64 {
    encode_duration(deadline.saturating_since(clock::monotonic()))
}

fn decode_deadline(timeout_ms: u64) -> Instant {
    clock::monotonic().saturating_add(decode_duration(timeout_ms))
}

/// Encodes a request for the actor's owner. Its deadline is sent as the time that is left.
pub fn encode_actor_request(actor: &ActorKey, request: &ActorRequest) -> wire::ActorRequest {
    use wire::actor_request::Request as WireRequest;

    let encoded = match request {
        ActorRequest::Turn(turn) => WireRequest::Turn(encode_turn(turn)),
        ActorRequest::Commit { author, ops, now } => WireRequest::Commit(wire::Commit {
            token: author.map(|author| encode_token(&author.token)),
            number: author
                .and_then(|author| author.number)
                .map_or(0, |number| number.0),
            command: encode_ops(actor, *now, ops),
            origin: author.map_or(0, |author| encode_origin(author.origin).into()),
        }),
        ActorRequest::LastSave { ops, now } => WireRequest::LastSave(wire::Commit {
            command: encode_ops(actor, *now, ops),
            ..wire::Commit::default()
        }),
        ActorRequest::State { key, .. } => WireRequest::State(key.clone()),
        ActorRequest::Reminder { name, .. } => WireRequest::Reminder(name.clone()),
        ActorRequest::Reminders { limit, .. } => WireRequest::Reminders(*limit as u64),
        ActorRequest::Delete { begins_by } => WireRequest::Delete(wire::Delete {
            timeout_ms: encode_deadline(*begins_by),
        }),
        ActorRequest::Edit { ops, begins_by } => WireRequest::Edit(wire::Edit {
            timeout_ms: encode_deadline(*begins_by),
            command: encode_ops(actor, Timestamp::from_secs(0), ops),
        }),
        ActorRequest::Import {
            ops,
            terms,
            begins_by,
        } => WireRequest::Import(wire::Import {
            timeout_ms: encode_deadline(*begins_by),
            command: encode_ops(actor, Timestamp::from_secs(0), ops),
            overwrite: terms.overwrite,
            run: terms.run,
        }),
        ActorRequest::Service(request) => WireRequest::Service(wire::ServiceCall {
            service: request.service.to_string(),
            partition: request.range.partition.0,
            modulus: request.range.modulus,
            body: request.body.clone(),
        }),
    };

    let app_node = if let ActorRequest::State { app, .. }
    | ActorRequest::Reminder { app, .. }
    | ActorRequest::Reminders { app, .. } = request
    {
        app.map(|node| node.0)
    } else {
        None
    };

    wire::ActorRequest {
        actor: Some(encode_actor(actor)),
        request: Some(encoded),
        app_node,
    }
}

fn encode_turn(turn: &ActorTurn) -> wire::Turn {
    let kind = if turn.tick.is_some() {
        wire::turn::Kind::Timer
    } else {
        wire::turn::Kind::Call
    };

    wire::Turn {
        kind: kind.into(),
        chain: encode_chain(turn.chain.as_ref()),
        request: Some(encode_request(&turn.call)),
        timeout_ms: encode_deadline(turn.begins_by),
        tick: turn.tick.as_ref().map(encode_tick),
        limit_ms: turn.response_timeout.map(encode_duration),
        last_host: turn.last_host.map(|host| host.0),
        event: turn.event.as_deref().map(encode_mark).map(Box::new),
        key: turn.key.as_deref().map(encode_key).map(Box::new),
    }
}

/// Encodes operations as a stored command.
pub fn encode_ops(actor: &ActorKey, now: Timestamp, ops: &[ActorOp]) -> Bytes {
    // The record needs an epoch. The owner replaces it by its own.
    ActorCommand {
        epoch: Epoch::NONE,
        actor: actor.clone(),
        write: None,
        now,
        ops: ops.to_vec(),
    }
    .encode()
}

pub(super) fn decode_ops(actor: &ActorKey, record: &Bytes) -> Result<ActorCommand, InvalidMessage> {
    let command = ActorCommand::decode(record).map_err(malformed("command"))?;
    if command.actor == *actor {
        Ok(command)
    } else {
        Err(InvalidMessage::Missing("the actor of the command"))
    }
}

/// Decodes the actor and the request to its owner. A deadline counts from now.
///
/// # Errors
///
/// A required field is missing, a URI or header is not valid in HTTP, or the command is corrupt or
/// names another actor.
pub fn decode_actor_request(
    cluster: ClusterId,
    message: wire::ActorRequest,
) -> Result<(ActorKey, ActorRequest), InvalidMessage> {
    use wire::actor_request::Request as WireRequest;

    let actor = decode_actor(message.actor)?;
    let app = message.app_node.map(NodeId);

    let request = match require("request", message.request)? {
        WireRequest::Turn(turn) => ActorRequest::Turn(Arc::new(decode_turn(&actor, turn)?)),
        WireRequest::Commit(commit) => decode_commit(cluster, &actor, commit)?,
        WireRequest::LastSave(commit) => {
            let command = decode_ops(&actor, &commit.command)?;
            ActorRequest::LastSave {
                ops: command.ops,
                now: command.now,
            }
        }
        WireRequest::State(key) => ActorRequest::State { key, app },
        WireRequest::Reminder(name) => ActorRequest::Reminder { name, app },
        WireRequest::Reminders(limit) => ActorRequest::Reminders {
            limit: usize::try_from(limit).unwrap_or(usize::MAX),
            app,
        },
        WireRequest::Delete(delete) => ActorRequest::Delete {
            begins_by: decode_deadline(delete.timeout_ms),
        },
        WireRequest::Edit(edit) => ActorRequest::Edit {
            ops: decode_ops(&actor, &edit.command)?.ops,
            begins_by: decode_deadline(edit.timeout_ms),
        },
        WireRequest::Import(import) => ActorRequest::Import {
            ops: decode_ops(&actor, &import.command)?.ops,
            terms: LoadTerms {
                overwrite: import.overwrite,
                run: import.run,
            },
            begins_by: decode_deadline(import.timeout_ms),
        },
        WireRequest::Service(call) => ActorRequest::Service(Box::new(ServiceRequest {
            service: call.service.into(),
            range: HashRange {
                partition: PartitionId(call.partition),
                modulus: call.modulus,
            },
            body: call.body,
            // Only the node that has sent the request repeats it.
            is_idempotent: false,
        })),
    };
    Ok((actor, request))
}

fn decode_turn(actor: &ActorKey, turn: wire::Turn) -> Result<ActorTurn, InvalidMessage> {
    let kind = match (turn.kind(), &turn.tick) {
        (wire::turn::Kind::Call, None) => RequestKind::Call,
        (wire::turn::Kind::Timer, Some(_)) => RequestKind::Timer,
        (wire::turn::Kind::Call, Some(_)) | (wire::turn::Kind::Timer, None) => {
            return Err(InvalidMessage::Missing("timer"));
        }
    };

    Ok(ActorTurn {
        chain: decode_chain(turn.chain),
        response_timeout: turn.limit_ms.map(decode_duration),
        last_host: turn.last_host.map(NodeId),
        tick: turn.tick.map(decode_tick),
        event: turn.event.map(|event| Box::new(decode_mark(*event))),
        key: turn.key.map(|key| Box::new(decode_key(*key))),
        ..ActorTurn::new(
            kind,
            actor.clone(),
            decode_request(turn.request)?,
            decode_deadline(turn.timeout_ms),
        )
    })
}

fn decode_commit(
    cluster: ClusterId,
    actor: &ActorKey,
    commit: wire::Commit,
) -> Result<ActorRequest, InvalidMessage> {
    let origin = decode_origin(commit.origin());
    let number = (commit.number > 0).then_some(WriteNumber(commit.number));
    let token = commit
        .token
        .map(|token| decode_token(cluster, Some(token)))
        .transpose()?;
    let author = token.map(|token| WriteAuthor {
        token,
        number,
        origin,
    });

    let command = decode_ops(actor, &commit.command)?;
    Ok(ActorRequest::Commit {
        author,
        ops: command.ops,
        now: command.now,
    })
}

/// Encodes the owner's response for the node that has forwarded the request.
pub fn encode_actor_response(response: ActorResponse) -> wire::ActorResponse {
    use wire::actor_response::Outcome as WireOutcome;

    let encoded = match response {
        ActorResponse::Response(response) => WireOutcome::Response(encode_response(response)),
        ActorResponse::Done => WireOutcome::Done(wire::Nothing {}),
        ActorResponse::State(value) => WireOutcome::State(match value {
            Some(StateValue {
                value,
                expires_at,
                revision,
            }) => wire::State {
                value: Some(value),
                expires_at: expires_at.map(Timestamp::as_micros),
                revision,
            },
            None => wire::State::default(),
        }),
        ActorResponse::Reminder(reminder) => {
            WireOutcome::Reminder(reminder.map_or_else(Bytes::new, |reminder| reminder.encode()))
        }
        ActorResponse::Reminders(reminders) => WireOutcome::Reminders(wire::Reminders {
            reminders: reminders
                .into_iter()
                .map(|(name, reminder)| wire::NamedReminder {
                    name,
                    reminder: reminder.encode(),
                })
                .collect(),
        }),
        ActorResponse::Imported(rows) => WireOutcome::Imported(encode_imported(rows)),
        ActorResponse::Service(body) => WireOutcome::Service(body),
    };

    wire::ActorResponse {
        outcome: Some(encoded),
    }
}

/// Decodes the response of an owner on another node.
///
/// # Errors
///
/// A required field is missing, a status or header is not valid in HTTP, or a stored reminder is
/// corrupt.
pub fn decode_actor_response(
    message: wire::ActorResponse,
) -> Result<ActorResponse, InvalidMessage> {
    use wire::actor_response::Outcome as WireOutcome;
    let reminder = |record: &Bytes| StoredReminder::decode(record).map_err(malformed("reminder"));

    Ok(match require("outcome", message.outcome)? {
        WireOutcome::Response(response) => ActorResponse::Response(decode_response(response)?),
        WireOutcome::Done(wire::Nothing {}) => ActorResponse::Done,
        WireOutcome::State(wire::State {
            value,
            expires_at,
            revision,
        }) => ActorResponse::State(value.map(|value| {
            let expires_at = expires_at.map(Timestamp::from_micros);
            StateValue {
                value,
                expires_at,
                revision,
            }
        })),
        WireOutcome::Reminder(record) if record.is_empty() => ActorResponse::Reminder(None),
        WireOutcome::Reminder(record) => ActorResponse::Reminder(Some(reminder(&record)?)),
        WireOutcome::Reminders(reminders) => {
            let named = |named: wire::NamedReminder| Ok((named.name, reminder(&named.reminder)?));
            ActorResponse::Reminders(
                reminders
                    .reminders
                    .into_iter()
                    .map(named)
                    .collect::<Result<_, InvalidMessage>>()?,
            )
        }
        WireOutcome::Imported(imported) => ActorResponse::Imported(decode_imported(imported)?),
        WireOutcome::Service(body) => ActorResponse::Service(body),
    })
}

pub(super) fn encode_imported(rows: ImportedRows) -> wire::Imported {
    wire::Imported {
        state: Some(encode_counts(rows.state)),
        reminders: Some(encode_counts(rows.reminders)),
    }
}

fn encode_counts(counts: ImportCounts) -> wire::Fates {
    wire::Fates {
        written: counts.written,
        kept: counts.kept,
        same: counts.same,
    }
}

pub(super) fn decode_imported(imported: wire::Imported) -> Result<ImportedRows, InvalidMessage> {
    Ok(ImportedRows {
        state: decode_counts(imported.state)?,
        reminders: decode_counts(imported.reminders)?,
    })
}

fn decode_counts(counts: Option<wire::Fates>) -> Result<ImportCounts, InvalidMessage> {
    let counts = require("fates", counts)?;
    Ok(ImportCounts {
        written: counts.written,
        kept: counts.kept,
        same: counts.same,
    })
}

/// Encodes an instant as the milliseconds left until it.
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

/// Encodes a seal for a host on another node.
pub fn encode_seal(seal: &EpochSeal) -> wire::Seal {
    let ancestor = |ancestor: &AncestorEpoch| wire::AncestorEpoch {
        partition: ancestor.partition.0,
        generation: ancestor.recovery_generation,
        epoch: ancestor.epoch.0,
    };

    wire::Seal {
        partition: seal.partition.0,
        generation: seal.recovery_generation,
        epoch: seal.epoch.0,
        planned: seal.change == OwnershipChange::Planned,
        ancestors: seal.ancestors.iter().map(ancestor).collect(),
    }
}

/// Decodes a seal that [`encode_seal`] has encoded.
pub fn decode_seal(seal: wire::Seal) -> EpochSeal {
    let ancestor = |ancestor: wire::AncestorEpoch| AncestorEpoch {
        partition: PartitionId(ancestor.partition),
        recovery_generation: ancestor.generation,
        epoch: Epoch(ancestor.epoch),
    };

    EpochSeal {
        partition: PartitionId(seal.partition),
        recovery_generation: seal.generation,
        epoch: Epoch(seal.epoch),
        change: if seal.planned {
            OwnershipChange::Planned
        } else {
            OwnershipChange::Unplanned
        },
        ancestors: seal.ancestors.into_iter().map(ancestor).collect(),
    }
}

/// Encodes a host's response to a seal. Idle deadlines are sent as the time that is left at `now`.
/// `session` is the number of its session with that owner, or 0.
pub fn encode_seal_report(report: &SealReport, session: u64, now: Instant) -> wire::SealReport {
    let activations = report
        .activations
        .iter()
        .map(|activation| wire::Activation {
            actor: Some(encode_actor(&activation.actor)),
            token: Some(encode_token(&activation.token)),
            idle_ms: encode_instant(activation.idle_deadline, now),
        });
    let running = report.running.iter().map(|turn| wire::RunningTurn {
        actor: Some(encode_actor(&turn.actor)),
        chain: encode_chain(turn.chain.as_ref()),
    });

    wire::SealReport {
        activations: activations.collect(),
        running: running.collect(),
        session,
    }
}

/// Decodes a host's report of its activations and turns in a partition. Idle deadlines count from
/// `now`.
///
/// # Errors
///
/// [`InvalidMessage::Missing`] if an entry has no complete actor key, or an activation has no
/// token.
pub fn decode_seal_report(
    cluster: ClusterId,
    report: wire::SealReport,
    now: Instant,
) -> Result<SealReport, InvalidMessage> {
    let decode_activation = |entry: wire::Activation| {
        let token = decode_token(cluster, entry.token)?;
        let idle_deadline = decode_instant(entry.idle_ms, now);
        Ok(SealedActivation {
            actor: decode_actor(entry.actor)?,
            token,
            idle_deadline,
        })
    };
    let turn = |turn: wire::RunningTurn| {
        Ok(SealedTurn {
            actor: decode_actor(turn.actor)?,
            chain: decode_chain(turn.chain),
        })
    };

    Ok(SealReport {
        activations: report
            .activations
            .into_iter()
            .map(decode_activation)
            .collect::<Result<_, InvalidMessage>>()?,
        running: report
            .running
            .into_iter()
            .map(turn)
            .collect::<Result<_, InvalidMessage>>()?,
    })
}

/// Encodes the actor types of an app, with their configuration. A time too long for 64 bits of
/// nanoseconds means "no limit".
pub fn encode_hosted(hosted: &HostedTypes) -> wire::Hosted {
    wire::Hosted {
        types: hosted
            .types
            .iter()
            .map(|(name, config)| encode_type(name, config))
            .collect(),
    }
}

/// Decodes the actor types of another node's app. A stack depth of 0 becomes 1.
pub fn decode_hosted(hosted: wire::Hosted) -> HostedTypes {
    HostedTypes::new(
        hosted.types.into_iter().map(decode_type).collect(),
        Vec::new(),
    )
}

pub(super) fn encode_type(name: &str, config: &ActorTypeConfig) -> wire::HostedType {
    let nanos = |span: Duration| u64::try_from(span.as_nanos()).ok();
    wire::HostedType {
        name: name.into(),
        idle_ns: nanos(config.idle_timeout),
        drain_ns: config
            .drain_timeout
            .map(|timeout| nanos(timeout).unwrap_or(u64::MAX)),
        drain_rebalanced: config.drain_rebalanced,
        reentrant: config.reentrancy.enabled,
        max_stack_depth: config.reentrancy.max_stack_depth,
        commit_at_turn_end: config.commit_at_turn_end,
    }
}

pub(super) fn decode_type(hosted: wire::HostedType) -> (Arc<str>, ActorTypeConfig) {
    let config = ActorTypeConfig {
        idle_timeout: hosted.idle_ns.map_or(Duration::MAX, Duration::from_nanos),
        drain_timeout: hosted.drain_ns.map(Duration::from_nanos),
        drain_rebalanced: hosted.drain_rebalanced,
        reentrancy: ReentrancyConfig {
            enabled: hosted.reentrant,
            max_stack_depth: hosted.max_stack_depth.max(1),
        },
        commit_at_turn_end: hosted.commit_at_turn_end,
    };
    (hosted.name.into(), config)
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
