//! The requests of other nodes to the owners and to the host of this node, each kind with its
//! handler.

use std::sync::Arc;

use callboard_network::peer::{PeerFailure, PeerHandlers, PeerId};
use callboard_proto::calls as wire;
use callboard_types::{Epoch, PartitionId};
use callboard_util::Instant;

use crate::host::service::HostService;
use crate::owner::host_client::HostClient;
use crate::owner::{HandedTurns, PartitionOwner};
use crate::protocol::{HostLeaseEnd, convert_handover, failure};
use crate::runtime::Actors;

/// Adds what actor calls need: the requests to owners, and the requests of owners to their hosts.
pub fn serve(
    handlers: PeerHandlers,
    host: HostService,
    hosts: HostClient,
    actors: Actors,
) -> PeerHandlers {
    let host = Arc::new(host);
    actors
        .answer_peers(handlers)
        .serve_from(&host, HostService::dispatch)
        .serve(&host, HostService::deactivate)
        .serve(&host, HostService::run_job)
        .serve_from(&host, HostService::retoken)
        .serve(&host, HostService::quiet)
        .serve(&host, answer_hosted)
        .serve(&(actors.clone(), host.clone()), answer_offer)
        .serve(&(actors.clone(), host.clone()), answer_handover)
        .serve(actors.owners().handed_turns(), answer_outcome)
        .serve(actors.owners().handed_turns(), answer_verdict)
        .serve_from(&(actors.clone(), host), answer_seal)
        .serve_from(&(actors.clone(), hosts), answer_ping)
}

async fn answer_hosted(
    host: Arc<HostService>,
    _: wire::HostedQuery,
) -> Result<wire::Hosted, PeerFailure> {
    Ok(host.hosted())
}

async fn answer_offer(
    (actors, host): (Actors, Arc<HostService>),
    offer: wire::HandoverOffer,
) -> Result<wire::Nothing, PeerFailure> {
    if host.host.is_draining() {
        return Err(PeerFailure::rejected("this node stops"));
    }
    // The registry has a log, but no actors.
    let partition = PartitionId(offer.partition);
    if partition != PartitionId::REGISTRY {
        owner_of(&actors, partition)?;
    }
    Ok(wire::Nothing {})
}

async fn answer_handover(
    (actors, host): (Actors, Arc<HostService>),
    notice: wire::HandoverNotice,
) -> Result<wire::Nothing, PeerFailure> {
    let (partition, notice) = convert_handover::decode_notice(host.cluster, notice)?;
    owner_of(&actors, partition)?.expect_handover(notice);
    Ok(wire::Nothing {})
}

fn owner_of(actors: &Actors, partition: PartitionId) -> Result<Arc<PartitionOwner>, PeerFailure> {
    actors
        .owners()
        .get(partition)
        .ok_or_else(|| PeerFailure::rejected("the partition is not held here"))
}

async fn answer_outcome(
    handed: HandedTurns,
    turn: wire::AwaitTurn,
) -> Result<wire::TurnOutcome, PeerFailure> {
    Ok(match handed.outcome(turn.number).await {
        Some((actor, outcome)) => convert_handover::encode_outcome(&actor, &outcome),
        None => wire::TurnOutcome {
            end: wire::turn_outcome::End::Cut.into(),
            ..wire::TurnOutcome::default()
        },
    })
}

async fn answer_verdict(
    handed: HandedTurns,
    verdict: wire::TurnVerdict,
) -> Result<wire::Nothing, PeerFailure> {
    let error = verdict.error.map(|error| failure::decode(error).0);
    handed.conclude(verdict.number, error.map_or(Ok(()), Err));
    Ok(wire::Nothing {})
}

async fn answer_seal(
    (actors, host): (Actors, Arc<HostService>),
    from: Arc<PeerId>,
    seal: wire::Seal,
) -> Result<wire::SealReport, PeerFailure> {
    // Only a node that has claimed the partition sends this, so it is the owner.
    actors.partitions().learn(PartitionId(seal.partition));
    actors
        .owner_cache()
        .update(PartitionId(seal.partition), Epoch(seal.epoch), from.node);
    Ok(host.seal(from.node, seal))
}

/// Answers the ping of a host with the partitions that this node owns at this moment.
async fn answer_ping(
    (actors, hosts): (Actors, HostClient),
    from: Arc<PeerId>,
    ping: wire::Ping,
) -> Result<wire::Pong, PeerFailure> {
    let host = from.node;
    hosts.host_answered(host, ping.session);
    // The next owner waits only for the leases of registered hosts. No other host may get a lease.
    if !hosts.is_registered(host) {
        return Ok(wire::Pong::default());
    }
    let lease_end = HostLeaseEnd {
        session: ping.session,
        at: Instant(ping.lease_end),
    };
    let (owned, others): (Vec<_>, Vec<_>) = actors
        .owners()
        .all()
        .into_iter()
        .partition(|owner| owner.confirm(host, lease_end));
    let handing = others.iter().filter(|owner| owner.hands_over());
    Ok(wire::Pong {
        partitions: owned.iter().map(|owner| owner.id().0).collect(),
        handing: handing.map(|owner| owner.id().0).collect(),
    })
}
