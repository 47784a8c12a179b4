//! Converts the messages that one owner of a partition exchanges with the next, as
//! [`convert`] does for all others.
//!
//! The *notice* lists the turns that still run, each with its *gate* of uncommitted writes and its
//! *origin*, the node that waits for the app's response. The origin later reports the *outcome* of
//! the turn. The types are in `handover`.

use bytes::Bytes;
use callboard_actors_core::fence::ExpiredHosts;
use callboard_actors_core::mailbox::{ActivationStatus, TurnEnd, TurnKind};
use callboard_actors_core::owner::TurnOrigin;
use callboard_machine::partition::{ActorCommand, ActorOp};
use callboard_proto::calls as wire;
use callboard_proto::calls::{handed_turn, turn_outcome};
use callboard_types::{Activation, ActorKey, ClusterId, Epoch, NodeId, PartitionId, Timestamp};

use super::convert::{self, InvalidMessage, require};
use super::handover::{
    HandedGate, HandedTurn, HandedWrite, HandoverNotice, HeldWrites, StoreHandover, TurnOutcome,
};

/// Encodes the notice for the next owner of the partition.
pub fn encode_notice(
    partition: PartitionId,
    notice: &HandoverNotice<HandedGate>,
) -> wire::HandoverNotice {
    let left_behind = notice.expired.left_behind.iter();
    wire::HandoverNotice {
        partition: partition.0,
        epoch: notice.epoch.0,
        silent: notice.expired.hosts.iter().map(|host| host.0).collect(),
        left_behind: left_behind
            .map(|(host, last)| wire::LeftBehind {
                node: host.0,
                activation: last.0,
            })
            .collect(),
        turns: notice.turns.iter().map(encode_turn).collect(),
    }
}

/// Decodes the partition and the notice of its former owner.
///
/// # Errors
///
/// A turn is missing its actor, token or origin, or one of its writes is corrupt.
pub fn decode_notice(
    cluster: ClusterId,
    mut message: wire::HandoverNotice,
) -> Result<(PartitionId, HandoverNotice<HandedGate>), InvalidMessage> {
    let turns = std::mem::take(&mut message.turns)
        .into_iter()
        .map(|turn| decode_turn(cluster, turn));
    let turns = turns.collect::<Result<_, _>>()?;
    let (partition, notice) = decode_notice_without_turns(message);
    Ok((partition, HandoverNotice { turns, ..notice }))
}

fn decode_notice_without_turns(
    message: wire::HandoverNotice,
) -> (PartitionId, HandoverNotice<HandedGate>) {
    let expired = ExpiredHosts {
        hosts: message.silent.into_iter().map(NodeId).collect(),
        left_behind: message
            .left_behind
            .iter()
            .map(|entry| (NodeId(entry.node), Activation(entry.activation)))
            .collect(),
    };
    let notice = HandoverNotice {
        epoch: Epoch(message.epoch),
        expired,
        turns: Vec::new(),
    };

    (PartitionId(message.partition), notice)
}

/// Encodes the record that a process leaves in the directory of the shared store. Its notices have
/// no turns.
pub fn encode_store_handover(handover: &StoreHandover) -> wire::StoreHandover {
    let partitions = handover
        .partitions
        .iter()
        .map(|(partition, notice)| encode_notice(*partition, notice));
    let types = handover
        .types
        .iter()
        .map(|((namespace, name), config)| wire::ConfiguredType {
            namespace: namespace.as_ref().into(),
            r#type: Some(convert::encode_type(name, config)),
        });

    wire::StoreHandover {
        partitions: partitions.collect(),
        types: types.collect(),
    }
}

/// Decodes the record that a process has left in the shared store's directory. An entry without a
/// type is left out.
pub fn decode_store_handover(message: wire::StoreHandover) -> StoreHandover {
    let types = message.types.into_iter().filter_map(|entry| {
        let (name, config) = convert::decode_type(entry.r#type?);
        Some(((entry.namespace.into(), name), config))
    });
    let partitions = message
        .partitions
        .into_iter()
        .map(decode_notice_without_turns);
    StoreHandover {
        partitions: partitions.collect(),
        types: types.collect(),
    }
}

fn encode_turn(turn: &HandedTurn<HandedGate>) -> wire::HandedTurn {
    let kind = match turn.kind {
        TurnKind::Call => handed_turn::Kind::Call,
        TurnKind::Reminder => handed_turn::Kind::Reminder,
        TurnKind::Timer => handed_turn::Kind::Timer,
        TurnKind::Deactivate | TurnKind::Exclusive => handed_turn::Kind::Deactivation,
    };

    wire::HandedTurn {
        actor: Some(convert::encode_actor(&turn.actor)),
        kind: kind.into(),
        chain: convert::encode_chain(turn.chain.as_ref()),
        host: turn.host.0,
        token: Some(convert::encode_token(&turn.token)),
        opened: turn.status.is_opened,
        ending: turn.status.is_ending,
        closed: turn.status.is_closed,
        origin: turn.origin.map(|origin| wire::TurnOrigin {
            node: origin.node.0,
            number: origin.number,
        }),
        gate: turn
            .gate
            .as_ref()
            .map(|gate| encode_gate(&turn.actor, gate)),
        description: turn
            .description
            .as_ref()
            .and_then(|call| serde_json::to_vec(call).ok())
            .unwrap_or_default()
            .into(),
    }
}

fn decode_turn(
    cluster: ClusterId,
    turn: wire::HandedTurn,
) -> Result<HandedTurn<HandedGate>, InvalidMessage> {
    let kind = match turn.kind() {
        handed_turn::Kind::Call => TurnKind::Call,
        handed_turn::Kind::Reminder => TurnKind::Reminder,
        handed_turn::Kind::Timer => TurnKind::Timer,
        handed_turn::Kind::Deactivation => TurnKind::Deactivate,
    };
    let origin = if kind == TurnKind::Deactivate {
        None
    } else {
        Some(require("origin", turn.origin)?)
    };
    let actor = convert::decode_actor(turn.actor)?;

    Ok(HandedTurn {
        kind,
        chain: convert::decode_chain(turn.chain),
        host: NodeId(turn.host),
        token: convert::decode_token(cluster, turn.token)?,
        status: ActivationStatus {
            is_opened: turn.opened,
            is_ending: turn.ending,
            is_closed: turn.closed,
        },
        origin: origin.map(|origin| TurnOrigin {
            node: NodeId(origin.node),
            number: origin.number,
        }),
        gate: turn
            .gate
            .map(|gate| decode_gate(&actor, gate))
            .transpose()?,
        description: serde_json::from_slice(&turn.description).ok(),
        actor,
    })
}

fn encode_gate(actor: &ActorKey, gate: &HandedGate) -> wire::HandedGate {
    let writes = gate.writes.iter().map(|write| wire::Commit {
        command: convert::encode_ops(actor, write.now, std::slice::from_ref(&write.op)),
        origin: convert::encode_origin(write.origin).into(),
        ..wire::Commit::default()
    });
    wire::HandedGate {
        of_all_turns: gate.covers_all_turns,
        writes: writes.collect(),
    }
}

fn decode_gate(actor: &ActorKey, gate: wire::HandedGate) -> Result<HandedGate, InvalidMessage> {
    let mut writes = Vec::with_capacity(gate.writes.len());
    for write in gate.writes {
        let origin = convert::decode_origin(write.origin());
        let ActorCommand { ops, now, .. } = convert::decode_ops(actor, &write.command)?;
        writes.extend(ops.into_iter().map(|op| HandedWrite { op, now, origin }));
    }
    Ok(HandedGate {
        covers_all_turns: gate.of_all_turns,
        writes,
    })
}

pub(crate) fn encode_outcome(actor: &ActorKey, outcome: &TurnOutcome) -> wire::TurnOutcome {
    let end = match outcome.end {
        TurnEnd::Done | TurnEnd::Failed => turn_outcome::End::Done,
        TurnEnd::NotDispatched => turn_outcome::End::NotDispatched,
        TurnEnd::Lost => turn_outcome::End::Lost,
        TurnEnd::Cut => turn_outcome::End::Cut,
    };
    let (held_writes, extra_ops) = match &outcome.held_writes {
        None => (None, [].as_slice()),
        Some(HeldWrites::Commit(ops)) => (Some(turn_outcome::HeldWrites::Commit), ops.as_slice()),
        Some(HeldWrites::DiscardIfAny) => {
            (Some(turn_outcome::HeldWrites::DiscardIfAny), [].as_slice())
        }
        Some(HeldWrites::Discard) => (Some(turn_outcome::HeldWrites::Discard), [].as_slice()),
    };
    let after_turn = outcome
        .after_turn
        .as_deref()
        .map(std::slice::from_ref)
        .unwrap_or_default();

    // The owner gives these operations its own time.
    let encode = |ops: &[ActorOp]| convert::encode_ops(actor, Timestamp::from_secs(0), ops);
    wire::TurnOutcome {
        end: end.into(),
        has_failed: outcome.end == TurnEnd::Failed,
        has_response: outcome.has_response,
        held_writes: held_writes.map(Into::into),
        with_held_writes: encode(extra_ops),
        after_turn: encode(after_turn),
    }
}

pub(crate) fn decode_outcome(
    actor: &ActorKey,
    outcome: &wire::TurnOutcome,
) -> Result<TurnOutcome, InvalidMessage> {
    let decode = |record: &Bytes| convert::decode_ops(actor, record).map(|command| command.ops);
    let end = match outcome.end() {
        turn_outcome::End::Done if outcome.has_failed => TurnEnd::Failed,
        turn_outcome::End::Done => TurnEnd::Done,
        turn_outcome::End::NotDispatched => TurnEnd::NotDispatched,
        turn_outcome::End::Lost => TurnEnd::Lost,
        turn_outcome::End::Cut => TurnEnd::Cut,
    };
    // The getter returns a default for an absent field, so check the raw field for presence.
    let held_writes = match outcome.held_writes.map(|_| outcome.held_writes()) {
        None => None,
        Some(turn_outcome::HeldWrites::Commit) => {
            Some(HeldWrites::Commit(decode(&outcome.with_held_writes)?))
        }
        Some(turn_outcome::HeldWrites::DiscardIfAny) => Some(HeldWrites::DiscardIfAny),
        Some(turn_outcome::HeldWrites::Discard) => Some(HeldWrites::Discard),
    };
    let after_turn = decode(&outcome.after_turn)?.pop().map(Box::new);

    Ok(TurnOutcome {
        end,
        has_response: outcome.has_response,
        held_writes,
        after_turn,
    })
}

#[cfg(test)]
mod tests {
    use callboard_actors_core::handlers::WriteOrigin;
    use callboard_types::FencingToken;

    use super::*;

    fn delete(key: &str) -> ActorOp {
        ActorOp::Delete {
            key: key.to_owned(),
        }
    }

    #[test]
    fn a_notice_arrives_with_all_of_its_turns() {
        let (cluster, partition, epoch) = (ClusterId(1), PartitionId(2), Epoch(3));
        let write = HandedWrite {
            op: delete("food"),
            now: Timestamp(5),
            origin: WriteOrigin::OtherTrace,
        };
        let call = HandedTurn {
            actor: ActorKey::new("default", "Cat", "felix"),
            kind: TurnKind::Call,
            chain: Some("chain".into()),
            host: NodeId(4),
            token: FencingToken {
                cluster,
                recovery_generation: 6,
                partition,
                epoch,
                activation: Activation(7),
            },
            status: ActivationStatus {
                is_opened: true,
                is_ending: false,
                is_closed: true,
            },
            origin: Some(TurnOrigin {
                node: NodeId(8),
                number: 9,
            }),
            gate: Some(HandedGate {
                covers_all_turns: true,
                writes: vec![write],
            }),
            description: Some(Box::default()),
        };
        let deactivation = HandedTurn {
            kind: TurnKind::Deactivate,
            origin: None,
            gate: None,
            ..call.clone()
        };
        let notice = HandoverNotice {
            epoch,
            expired: ExpiredHosts::default(),
            turns: vec![call, deactivation],
        };

        let mut message = encode_notice(partition, &notice);
        assert_eq!(
            decode_notice(cluster, message.clone()).unwrap(),
            (partition, notice)
        );

        message.turns[0].origin = None;
        assert!(matches!(
            decode_notice(cluster, message),
            Err(InvalidMessage::Missing("origin"))
        ));
    }

    #[test]
    fn an_outcome_arrives_as_it_was_sent() {
        let actor = ActorKey::new("default", "Cat", "felix");
        for (end, held_writes, after_turn) in [
            (
                TurnEnd::Done,
                Some(HeldWrites::Commit(vec![delete("a")])),
                Some(Box::new(delete("b"))),
            ),
            (TurnEnd::NotDispatched, Some(HeldWrites::DiscardIfAny), None),
            (TurnEnd::Failed, None, None),
            (TurnEnd::Lost, Some(HeldWrites::Discard), None),
            (TurnEnd::Cut, None, None),
        ] {
            let outcome = TurnOutcome {
                end,
                has_response: end == TurnEnd::Done,
                held_writes,
                after_turn,
            };
            assert_eq!(
                decode_outcome(&actor, &encode_outcome(&actor, &outcome)).unwrap(),
                outcome
            );
        }
    }
}
