//! Converts the requests to an actor's owner, and its responses, to and from the protobuf messages
//! in which a router forwards them to another node.

use std::sync::Arc;

use bytes::Bytes;
use callboard_actors_core::mailbox::RequestKind;
use callboard_base::clock;
use callboard_machine::partition::idempotency::IdempotencyKey;
use callboard_machine::partition::{ActorCommand, ActorOp, StateValue, StoredReminder};
use callboard_proto::calls as wire;
use callboard_raft::Storable;
use callboard_types::{
    ActorKey, ClusterId, Epoch, HashRange, NodeId, PartitionId, Timestamp, TopicKey, WriteNumber,
};
use callboard_util::Instant;

use super::{
    InvalidMessage, decode_actor, decode_chain, decode_duration, decode_origin, decode_request,
    decode_response, decode_tick, decode_token, encode_actor, encode_chain, encode_duration,
    encode_origin, encode_request, encode_response, encode_tick, encode_token, malformed, require,
};
use crate::protocol::{
    ActorRequest, ActorResponse, ActorTurn, EventMark, ImportCounts, ImportedRows, LoadTerms,
    ServiceRequest, WriteAuthor,
};

fn encode_event_mark(mark: &EventMark) -> wire::TurnEvent {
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

fn decode_event_mark(event: wire::TurnEvent) -> EventMark {
    let shard = TopicKey::new(event.namespace, event.pubsub, event.topic).shard(event.shard);
    EventMark {
        shard,
        group: event.group,
        position: event.position,
        revision: event.revision,
    }
}

fn encode_idempotency_key(key: &IdempotencyKey) -> wire::TurnKey {
    wire::TurnKey {
        id: key.id.clone(),
        fingerprint: key.fingerprint.clone(),
        window_micros: key.window_micros,
    }
}

fn decode_idempotency_key(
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
        // An edit and an import get their time from the owner, so the one in the command is a
        // placeholder.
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
        event: turn.event.as_deref().map(encode_event_mark).map(Box::new),
        key: turn
            .key
            .as_deref()
            .map(encode_idempotency_key)
            .map(Box::new),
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

pub(in crate::protocol) fn decode_ops(
    actor: &ActorKey,
    record: &Bytes,
) -> Result<ActorCommand, InvalidMessage> {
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
/// names a different actor.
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
            // Only the node that has sent the request repeats it, so the flag is not used here.
            is_idempotent: false,
            sender: None,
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
        event: turn.event.map(|event| Box::new(decode_event_mark(*event))),
        key: turn.key.map(|key| Box::new(decode_idempotency_key(*key))),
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
        ActorResponse::Response(response) => WireOutcome::Response(encode_response(*response)),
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
    let decode_reminder =
        |record: &Bytes| StoredReminder::decode(record).map_err(malformed("reminder"));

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
        WireOutcome::Reminder(record) => ActorResponse::Reminder(Some(decode_reminder(&record)?)),
        WireOutcome::Reminders(reminders) => {
            let named =
                |named: wire::NamedReminder| Ok((named.name, decode_reminder(&named.reminder)?));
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

pub(in crate::protocol) fn encode_imported(rows: ImportedRows) -> wire::Imported {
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

pub(in crate::protocol) fn decode_imported(
    imported: wire::Imported,
) -> Result<ImportedRows, InvalidMessage> {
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
