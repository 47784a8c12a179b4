//! The requests of other nodes to the owners and to the host of this node, each kind with its handler.

use std::sync::Arc;

use callboard_engine::Instant;
use callboard_network::peer::{PeerFailure, PeerHandlers, PeerId};
use callboard_proto::calls as wire;
use callboard_types::{Epoch, PartitionId};

use crate::host::service::HostService;
use crate::owner::host_client::HostClient;
use crate::protocol::{HostLeaseEnd, convert};
use crate::runtime::Actors;

/// Adds what actor calls need: the requests to owners, and the requests of owners to their hosts.
pub fn serve(handlers: PeerHandlers, host: HostService, hosts: HostClient, actors: Actors) -> PeerHandlers {
    let host = Arc::new(host);
    actors
        .answer_peers(handlers)
        .serve_from(&host, HostService::dispatch)
        .serve(&host, HostService::deactivate)
        .serve(&host, HostService::run_job)
        .serve_from(&host, HostService::retoken)
        .serve(&host, HostService::quiet)
        .serve(&host, answer_hosted)
        .serve(&actors, answer_handover)
        .serve_from(&(actors.clone(), host), answer_seal)
        .serve_from(&(actors.clone(), hosts), answer_ping)
}

async fn answer_hosted(host: Arc<HostService>, _: wire::HostedQuery) -> Result<wire::Hosted, PeerFailure> {
    Ok(host.hosted())
}

async fn answer_handover(actors: Actors, notice: wire::HandoverNotice) -> Result<wire::Nothing, PeerFailure> {
    let (partition, handed) = convert::decode_handover(notice);
    let owner =
        actors.owners().get(partition).ok_or_else(|| PeerFailure::rejected("the partition is not held here"))?;
    owner.expect_handover(handed);
    Ok(wire::Nothing {})
}

async fn answer_seal(
    (actors, host): (Actors, Arc<HostService>),
    from: Arc<PeerId>,
    seal: wire::Seal,
) -> Result<wire::SealReport, PeerFailure> {
    // Only a node that has claimed the partition sends this, so it is the owner.
    actors.partitions().learn(PartitionId(seal.partition));
    actors.owner_cache().update(PartitionId(seal.partition), Epoch(seal.epoch), from.node);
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
    let lease_end = HostLeaseEnd { session: ping.session, at: Instant(ping.lease_end) };
    let (owned, others): (Vec<_>, Vec<_>) =
        actors.owners().all().into_iter().partition(|owner| owner.confirm(host, lease_end));
    let handing = others.iter().filter(|owner| owner.hands_over());
    Ok(wire::Pong {
        partitions: owned.iter().map(|owner| owner.id().0).collect(),
        handing: handing.map(|owner| owner.id().0).collect(),
    })
}
