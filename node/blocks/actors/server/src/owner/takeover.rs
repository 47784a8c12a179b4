//! Drives the [`Takeover`] of an epoch: sends its requests to the hosts, and starts the tasks that
//! continue the work of the former owner.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::drain::failover_drain_time;
use callboard_actors_core::fence::ADOPTION_TIMEOUT;
use callboard_actors_core::owner::{
    PossibleHosts, Takeover, TakeoverEffect, TakeoverEvent, TokenRenewals,
};
use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_raft::PartitionReplica;
use callboard_types::{ActorKey, NodeId};
use callboard_util::Instant;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::context::OwnerContext;
use super::host_client::HostClient;
use super::scheduler::TurnScheduler;
use super::state::OwnerState;
use super::table::mailbox_config;
use crate::host::OngoingTurns;
use crate::protocol::handover::{EpochSeal, HandedGate, HandoverNotice};

/// The delay before a seal or a token renewal is sent again to a host that did not respond.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns when the epoch of `state` may serve. `notice` is the latest one of a former owner.
pub(super) async fn take_over(
    context: &OwnerContext,
    partition: &PartitionReplica,
    state: &OwnerState,
    notice: Option<HandoverNotice<HandedGate>>,
) {
    let OwnerContext { hosts, tasks, .. } = context;
    let scheduler = &state.scheduler;
    let range = partition.range(context.partitions.map());
    let known = PossibleHosts {
        is_only_node: hosts.is_only_node(),
        others: hosts.other_nodes(),
    };
    let (mut takeover, mut effects) =
        scheduler.report(|owner| Takeover::begin(clock::monotonic(), owner, range, notice, known));

    let seal = EpochSeal {
        partition: partition.id(),
        recovery_generation: context.recovery_generation,
        epoch: state.epoch(),
        change: takeover.change(),
        ancestors: partition.lineage().ancestors.clone(),
    };
    context.handed_turns.on_seal(range, &seal);

    let mut requests = FuturesUnordered::new();
    loop {
        for effect in effects {
            match effect {
                TakeoverEffect::Seal(host) => requests.push(seal_at(hosts, host, &seal).boxed()),
                TakeoverEffect::Announce(host) => {
                    let (hosts, seal) = (hosts.clone(), seal.clone());
                    let announce = async move { drop(hosts.seal(host, &seal).await) };
                    tasks.spawn(TaskKind::Work, "seal", announce);
                }
                TakeoverEffect::RenewTokens(host, renewals) => {
                    requests.push(renew_at(hosts, host, renewals).boxed());
                }
                TakeoverEffect::KeepRenewing(host, renewals) => {
                    let renew = keep_renewing(scheduler.clone(), hosts.clone(), host, renewals);
                    tasks.spawn(TaskKind::Work, "retoken", renew);
                }
                TakeoverEffect::AwaitOutcome(call) => state.inherited.spawn(call),
                TakeoverEffect::Deactivate(turn) => scheduler.spawn_deactivation(turn, None),
                TakeoverEffect::AwaitOldTurns(actor, busy) => {
                    let wait = await_old_turns(scheduler.clone(), hosts.clone(), actor, busy);
                    tasks.spawn(TaskKind::Work, "old-turn", wait);
                }
                TakeoverEffect::Serve => return,
            }
        }

        let timeout = takeover.timeout().unwrap_or(Instant::MAX);
        let event = tokio::select! {
            biased;
            Some(response) = requests.next() => response,
            () = tokio::time::sleep(timeout.saturating_since(clock::monotonic())) => {
                TakeoverEvent::Timeout
            }
        };
        let config = |actor: &ActorKey| hosts.catalog().last_config(actor).map(mailbox_config);
        effects =
            scheduler.report(|owner| takeover.handle(clock::monotonic(), event, owner, config));
    }
}

async fn seal_at(hosts: &HostClient, host: NodeId, seal: &EpochSeal) -> TakeoverEvent {
    loop {
        match hosts.seal(host, seal).await {
            Some(report) => return TakeoverEvent::Sealed(host, report),
            None => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

async fn renew_at(hosts: &HostClient, host: NodeId, renewals: TokenRenewals) -> TakeoverEvent {
    let is_confirmed = hosts.renew_tokens(host, &renewals).await;
    TakeoverEvent::Renewed { host, is_confirmed }
}

/// Sends the tokens until the host responds, or gives its instances up.
async fn keep_renewing(
    scheduler: Arc<TurnScheduler>,
    hosts: HostClient,
    host: NodeId,
    renewals: TokenRenewals,
) {
    let deadline = clock::monotonic().saturating_add(ADOPTION_TIMEOUT);
    while !hosts.renew_tokens(host, &renewals).await
        && !scheduler.is_over()
        && clock::monotonic() < deadline
    {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    scheduler.report(|owner| owner.end_renewal(&renewals));
}

/// Waits for the actor's old turns, for [`failover_drain_time`] at most, then unblocks the actor.
///
/// A turn that takes longer is cut off if the actor continues in another app. If it continues in
/// the same app, the next turn waits for the end of the old one, because the node could not tell
/// the writes of the two turns apart.
async fn await_old_turns(
    scheduler: Arc<TurnScheduler>,
    hosts: HostClient,
    actor: ActorKey,
    busy_hosts: Vec<NodeId>,
) {
    let timeout = failover_drain_time(&hosts.catalog().last_config(&actor).unwrap_or_default());
    let next_host = hosts.catalog().choose(&actor);
    let settled = busy_hosts.into_iter().map(|host| {
        let ongoing = if next_host == Some(host) {
            OngoingTurns::Finish
        } else {
            OngoingTurns::Cut
        };
        hosts.settle(host, &actor, timeout, ongoing)
    });
    join_all(settled).await;

    let effects = scheduler.report(|owner| owner.mailboxes.unblock(clock::monotonic(), &actor));
    scheduler.run_effects(effects);
}
