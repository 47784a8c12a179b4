//! Declares and handles the requests that other nodes send to this node's owners and to its host.

use std::sync::Arc;

use callboard_network::peer::{FieldLimitedBodies, PeerFailure, PeerHandlers, PeerId};
use callboard_proto::calls as wire;
use callboard_types::PartitionId;
use callboard_util::Instant;

use crate::host::service::HostService;
use crate::owner::host_client::HostClient;
use crate::owner::{HandedTurns, PartitionOwner};
use crate::protocol::gateway_rights::is_from_host;
use crate::protocol::{HostLeaseEnd, convert, convert_handover, failure};
use crate::runtime::Actors;

callboard_network::declare_calls! {
    for Actors;
    // To the owner of a partition. `GatewayRights` checks the content of the first two.
    ActorRequest from Any:
        wire::ActorRequest => wire::ActorResponse, wire::ActorError, CancelWithCaller,
        FieldLimitedBodies;
    Scan from Any: wire::Scan => wire::Scanned, wire::ActorError, CancelWithCaller;
    Prove from Any: wire::Prove => wire::Nothing, wire::ActorError, CancelWithCaller;
    Load from Members: wire::Load => wire::Loaded, wire::ActorError, CancelWithCaller;
    HostPing from GatewaysIf(is_from_host): wire::Ping => wire::Pong, PeerFailure, RunToCompletion;
    // Between one owner of a partition and the next. The cluster declares `HandoverOffer`.
    Handover from Members: wire::HandoverNotice => wire::Nothing, PeerFailure, RunToCompletion;
    AwaitTurn from Members: wire::AwaitTurn => wire::TurnOutcome, PeerFailure, CancelWithCaller;
    TurnVerdict from Members: wire::TurnVerdict => wire::Nothing, PeerFailure, RunToCompletion;
    // To a host. If a turn or a job fails, the failure contains an `ActorError`.
    Dispatch from Members:
        wire::Dispatch => wire::AppResponse, PeerFailure, CancelWithCaller, FieldLimitedBodies;
    RunJob from Members:
        wire::RunJob => wire::AppResponse, PeerFailure, CancelWithCaller, FieldLimitedBodies;
    Deactivate from Members: wire::Deactivate => wire::Deactivated, PeerFailure, RunToCompletion;
    Seal from Members: wire::Seal => wire::SealReport, PeerFailure, RunToCompletion;
    Retoken from Members: wire::Retoken => wire::Retokened, PeerFailure, RunToCompletion;
    Quiet from Members: wire::Quiet => wire::Nothing, PeerFailure, CancelWithCaller;
    Hosted from Any:
        wire::HostedQuery => wire::Hosted, PeerFailure, RunToCompletion, FieldLimitedBodies;
}

impl Actors {
    /// Registers the handlers for requests to owners, and for requests of owners to their hosts.
    pub(crate) fn serve_peers(
        &self,
        handlers: PeerHandlers,
        host: HostService,
        hosts: HostClient,
    ) -> PeerHandlers {
        let host = Arc::new(host);
        self.serve_owner_requests(handlers)
            .serve_from(&host, HostService::dispatch)
            .serve(&host, HostService::deactivate)
            .serve(&host, HostService::run_job)
            .serve_from(&host, HostService::retoken)
            .serve(&host, HostService::wait_quiet)
            .serve_from(&(self.clone(), host.clone()), handle_hosted_query)
            .serve(&(self.clone(), host.clone()), handle_handover_offer)
            .serve(&(self.clone(), host.clone()), handle_handover_notice)
            .serve(self.owners().handed_turns(), handle_await_turn)
            .serve(self.owners().handed_turns(), handle_turn_verdict)
            .serve_from(&(self.clone(), host), handle_seal)
            .serve_from(&(self.clone(), hosts), handle_ping)
    }
}

/// Returns the actor types of this node's app. An enrolled gateway gets only those of its own
/// namespace, because it calls no other actors.
async fn handle_hosted_query(
    (actors, host): (Actors, Arc<HostService>),
    from: Arc<PeerId>,
    _: wire::HostedQuery,
) -> Result<wire::Hosted, PeerFailure> {
    if let Some(gateway) = &from.gateway
        && !gateway.is_in(actors.namespace())
    {
        return Err(from.refuse("a query for the actor types of another namespace"));
    }
    Ok(host.hosted())
}

async fn handle_handover_offer(
    (actors, host): (Actors, Arc<HostService>),
    offer: wire::HandoverOffer,
) -> Result<wire::Nothing, PeerFailure> {
    if host.host.is_draining() {
        return Err(PeerFailure::rejected("this node stops"));
    }

    // The service registry's partition has a log but no actors, so it has no `PartitionOwner`.
    let partition = PartitionId(offer.partition);
    if partition != PartitionId::REGISTRY {
        find_owner(&actors, partition)?;
    }
    Ok(wire::Nothing {})
}

async fn handle_handover_notice(
    (actors, host): (Actors, Arc<HostService>),
    notice: wire::HandoverNotice,
) -> Result<wire::Nothing, PeerFailure> {
    let (partition, notice) = convert_handover::decode_notice(host.cluster, notice)?;
    find_owner(&actors, partition)?.expect_handover(notice);
    Ok(wire::Nothing {})
}

fn find_owner(actors: &Actors, partition: PartitionId) -> Result<Arc<PartitionOwner>, PeerFailure> {
    actors
        .owners()
        .get(partition)
        .ok_or_else(|| PeerFailure::rejected("the partition is not held here"))
}

/// Returns the outcome of a handed-over turn to the owner that has inherited it.
async fn handle_await_turn(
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

async fn handle_turn_verdict(
    handed: HandedTurns,
    verdict: wire::TurnVerdict,
) -> Result<wire::Nothing, PeerFailure> {
    let result = match verdict.error.map(failure::decode) {
        Some((error, _owner_hint)) => Err(error),
        None => Ok(()),
    };
    handed.conclude(verdict.number, result);
    Ok(wire::Nothing {})
}

/// Handles a *seal*, by which a new owner makes this host refuse the tokens of older epochs.
async fn handle_seal(
    (actors, host): (Actors, Arc<HostService>),
    from: Arc<PeerId>,
    seal: wire::Seal,
) -> Result<wire::SealReport, PeerFailure> {
    // Only a node that has claimed the partition sends this, so it is the owner.
    let seal = convert::decode_seal(seal);
    actors.partitions().learn(seal.partition);
    actors
        .owner_cache()
        .update(seal.partition, seal.epoch, from.node);

    // If this node has missed a split, turns of the other half get an unknown outcome, too.
    let range = actors.partitions().map().range(seal.partition);
    actors.owners().handed_turns().on_seal(range, &seal);
    Ok(host.seal(from.node, &seal))
}

/// Responds to the ping of a host with the partitions that this node owns at this moment, which
/// renews the host's leases for them.
async fn handle_ping(
    (actors, hosts): (Actors, HostClient),
    from: Arc<PeerId>,
    ping: wire::Ping,
) -> Result<wire::Pong, PeerFailure> {
    let host = from.node;
    hosts.record_session(host, ping.session);
    // The next owner waits only for the leases of registered hosts. No other host may get a lease.
    if !hosts.is_registered(host) {
        return Ok(wire::Pong::default());
    }

    let lease_end = HostLeaseEnd {
        session: ping.session,
        at: Instant(ping.lease_end),
    };
    let mut partitions = Vec::new();
    let mut others = Vec::new();
    for owner in actors.owners().all() {
        let is_renewed = owner.renew_host_lease(host, lease_end);
        if is_renewed {
            partitions.push(owner.id().0);
        } else {
            others.push(owner);
        }
    }
    let handing = others.iter().filter(|owner| owner.is_handing_over());

    Ok(wire::Pong {
        partitions,
        handing: handing.map(|owner| owner.id().0).collect(),
    })
}
