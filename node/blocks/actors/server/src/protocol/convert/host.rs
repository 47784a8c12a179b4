//! Converts the messages of a host to and from protobuf: the *seal*, by which a new owner makes it
//! refuse older epochs; its report in response; and the actor types that it hosts.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::fence::{SealReport, SealedActivation, SealedTurn};
use callboard_actors_core::lease_wait::OwnershipChange;
use callboard_dapr::actor_config::{ActorTypeConfig, HostedTypes, ReentrancyConfig};
use callboard_proto::calls as wire;
use callboard_types::{AncestorEpoch, ClusterId, Epoch, PartitionId};
use callboard_util::Instant;

use super::{
    InvalidMessage, decode_actor, decode_chain, decode_instant, decode_token, encode_actor,
    encode_chain, encode_instant, encode_token,
};
use crate::protocol::handover::EpochSeal;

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
    let types = hosted.types.into_iter().map(decode_type).collect();
    let warnings = Vec::new();
    HostedTypes::new(types, warnings)
}

pub(in crate::protocol) fn encode_type(name: &str, config: &ActorTypeConfig) -> wire::HostedType {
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
        call_timeout_ns: config.call_timeout.and_then(nanos),
    }
}

pub(in crate::protocol) fn decode_type(hosted: wire::HostedType) -> (Arc<str>, ActorTypeConfig) {
    let config = ActorTypeConfig {
        idle_timeout: hosted.idle_ns.map_or(Duration::MAX, Duration::from_nanos),
        drain_timeout: hosted.drain_ns.map(Duration::from_nanos),
        drain_rebalanced: hosted.drain_rebalanced,
        reentrancy: ReentrancyConfig {
            enabled: hosted.reentrant,
            max_stack_depth: hosted.max_stack_depth.max(1),
        },
        commit_at_turn_end: hosted.commit_at_turn_end,
        call_timeout: hosted.call_timeout_ns.map(Duration::from_nanos),
    };
    (hosted.name.into(), config)
}
