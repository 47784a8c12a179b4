//! Takes over a partition: the steps between a node's claim of an epoch and its first turn.
//!
//! 1. It seals the partition at every host: from then on hosts refuse tokens of older epochs. If a
//!    host does not respond, the node waits until its lease from any earlier owner must have
//!    expired. A server of leases recovers in the same way (Gray and Cheriton, "Leases", 1989,
//!    section 2).
//! 2. After a planned move, it inherits the running turns that the former owner has listed in its
//!    *notice*, and the activations that hosts have reported. It gives them tokens of its own
//!    epoch, so that they continue.
//! 3. If another turn of an older epoch still runs in an app, its actor waits for the end of that
//!    turn, for a short time at most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::drain::failover_drain_time;
use callboard_actors_core::fence::{
    ADOPTION_TIMEOUT, ExpiredHosts, HostLeases, SealReport, SealedActivation, TokenRenewal,
};
use callboard_actors_core::lease_wait::{self, OwnershipChange};
use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_raft::{OwnerLease, PartitionReplica};
use callboard_types::{ActorKey, NodeId};
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::context::OwnerContext;
use super::host_client::HostClient;
use super::scheduler::TurnScheduler;
use super::state::OwnerState;
use super::table::mailbox_config;
use crate::host::OngoingTurns;
use crate::protocol::handover::{EpochSeal, HandoverNotice};

/// The delay before a seal or a token renewal is sent again to a host that did not respond.
const SEAL_RETRY_DELAY: Duration = Duration::from_millis(50);

/// What each host reported when it sealed the partition.
type SealReports = Vec<(NodeId, SealReport)>;
/// The new tokens for one host.
type TokenRenewals = Vec<(ActorKey, TokenRenewal)>;

/// The procedure that begins one epoch.
pub(super) struct EpochTakeover<'a> {
    pub partition: &'a PartitionReplica,
    pub context: &'a OwnerContext,
}

impl EpochTakeover<'_> {
    /// Begins an epoch: seals the partition at every host, takes over what was handed over, and
    /// holds actors whose old turns still run. `handover` has the last notice of a former owner,
    /// which this takes.
    pub async fn begin_epoch(
        &self,
        lease: OwnerLease,
        handover: &Mutex<Option<HandoverNotice>>,
    ) -> Arc<OwnerState> {
        let epoch = lease.epoch();
        let host_leases = HostLeases::new(self.context.session, clock::monotonic());

        // A notice counts only if it comes from the epoch right before this one.
        let notice = handover
            .lock()
            .take()
            .filter(|notice| notice.epoch.next() == epoch);
        let change = OwnershipChange::for_claim(epoch, notice.as_ref().map(|notice| notice.epoch));
        let expired = notice
            .as_ref()
            .map(|notice| notice.expired.clone())
            .unwrap_or_default();

        let seal = EpochSeal {
            partition: self.partition.id(),
            recovery_generation: self.context.recovery_generation,
            epoch,
            change,
            ancestors: self.partition.lineage().ancestors.clone(),
        };
        let mut sealed = self.seal(&seal, &host_leases, &expired).await;

        // Tokens from before a split do not say in which half their actors are, so hosts report
        // both halves. Keep only this partition's actors.
        let range = self.partition.range(self.context.partitions.map());
        for (_, report) in &mut sealed {
            report
                .activations
                .retain(|activation| range.contains(&activation.actor));
            report.running.retain(|turn| range.contains(&turn.actor));
        }

        let state = Arc::new(OwnerState::new(
            self.context,
            self.partition,
            lease,
            host_leases,
        ));
        if let Some(mut notice) = notice {
            notice.turns.retain(|turn| range.contains(&turn.actor));
            // Handed-over turns continue in this epoch, so their actors need not be held for them.
            for (host, report) in &mut sealed {
                let handed: BTreeSet<_> = notice
                    .turns
                    .iter()
                    .filter(|turn| turn.host == *host)
                    .map(|turn| &turn.actor)
                    .collect();
                report.running.retain(|turn| !handed.contains(&turn.actor));
            }
            self.inherit(&state, &sealed, notice).await;
        }

        self.hold_busy_actors(&state.scheduler, &sealed);
        state
    }

    /// Seals the partition at every node. Each node is retried until it responds, or until its
    /// lease from any earlier owner must have expired.
    async fn seal(
        &self,
        seal: &EpochSeal,
        host_leases: &HostLeases,
        expired: &ExpiredHosts,
    ) -> SealReports {
        let hosts = &self.context.hosts;
        let (without_lease, others): (Vec<_>, Vec<_>) = hosts
            .other_nodes()
            .into_iter()
            .partition(|host| expired.hosts.contains(host));

        // The former owner says that these hosts hold no lease, so there is no need to wait for
        // them. They still get the seal, because it tells them at once where to forward calls.
        for host in without_lease {
            let (hosts, seal) = (hosts.clone(), seal.clone());
            self.context
                .tasks
                .spawn(TaskKind::Work, "seal", async move {
                    drop(hosts.seal(host, &seal).await)
                });
        }

        // The former owner may have given leases to hosts that this node does not know.
        let min_other_hosts = if hosts.is_only_node() { 0 } else { 1 };
        let leases_end = seal.change.leases_end(
            clock::monotonic(),
            host_leases,
            others.len().max(min_other_hosts),
        );

        let seals = std::iter::once(self.context.node)
            .chain(others)
            .map(|host| async move {
                let timeout = host_leases
                    .lease_expires_at(host)
                    .saturating_since(clock::monotonic());
                let seal_with_retries = async {
                    loop {
                        match hosts.seal(host, seal).await {
                            Some(report) => return report,
                            None => tokio::time::sleep(SEAL_RETRY_DELAY).await,
                        }
                    }
                };
                tokio::time::timeout(timeout, seal_with_retries)
                    .await
                    .ok()
                    .map(|report| (host, report))
            });
        let sealed = join_all(seals).await.into_iter().flatten().collect();
        tokio::time::sleep(leases_end.saturating_since(clock::monotonic())).await;
        sealed
    }

    /// Takes over the turns and the activations that the former owner handed over: they get tokens
    /// of this epoch.
    async fn inherit(&self, state: &OwnerState, sealed: &SealReports, notice: HandoverNotice) {
        let HandoverNotice {
            epoch,
            expired,
            mut turns,
        } = notice;
        // Inherit deactivations, which have no origin, last. If the same actor has a request in the
        // app, that gets the lock, and the deactivation follows it.
        turns.sort_by_key(|turn| turn.origin.is_none());

        let turns: Vec<_> = turns
            .into_iter()
            .filter_map(|turn| state.inherited.inherit(turn))
            .collect();

        let mut by_host: BTreeMap<NodeId, TokenRenewals> = BTreeMap::new();
        for turn in &turns {
            by_host
                .entry(turn.host)
                .or_default()
                .push((turn.actor.clone(), turn.renewal));
        }
        for (host, activations) in lease_wait::surviving_activations(sealed, epoch, &expired) {
            let adopted = activations
                .into_iter()
                .filter_map(|activation| self.adopt(&state.scheduler, host, activation));
            by_host.entry(host).or_default().extend(adopted);
        }

        let renewed = by_host
            .into_iter()
            .filter(|(_, renewals)| !renewals.is_empty())
            .map(|(host, renewals)| async move {
                let has_responded = sealed.iter().any(|(sealed_host, _)| *sealed_host == host);
                let is_renewed =
                    has_responded && self.context.hosts.renew_tokens(host, &renewals).await;
                if !is_renewed {
                    self.renew_later(&state.scheduler, host, renewals);
                }
            });
        join_all(renewed).await;

        for turn in turns {
            state.inherited.resume(turn);
        }
    }

    /// Takes over an idle activation. Returns `None` if its actor has an inherited turn, or if the
    /// configuration of its type is unknown.
    fn adopt(
        &self,
        scheduler: &TurnScheduler,
        host: NodeId,
        activation: &SealedActivation,
    ) -> Option<(ActorKey, TokenRenewal)> {
        let config = self
            .context
            .hosts
            .catalog()
            .last_config(&activation.actor)?;
        let mut table = scheduler.table();
        let number = table
            .mailboxes
            .adopt(
                &activation.actor,
                host,
                mailbox_config(config),
                activation.idle_deadline,
            )
            .ok()?;

        Some((
            activation.actor.clone(),
            TokenRenewal {
                from: activation.token,
                to: table.mailboxes.token(number),
                is_in_turn: false,
            },
        ))
    }

    /// Gives the turns on a slow host their tokens in the background, so that the other actors need
    /// not wait for that host. The writes of these turns wait meanwhile.
    fn renew_later(
        &self,
        scheduler: &Arc<TurnScheduler>,
        host: NodeId,
        mut renewals: TokenRenewals,
    ) {
        renewals.retain(|(_, renewal)| renewal.is_in_turn);
        if renewals.is_empty() {
            return;
        }

        let mut table = scheduler.table();
        for (actor, renewal) in &renewals {
            table.unrenewed.insert(actor.clone());
            // The token may arrive after the end of its activation. No later owner may take that
            // instance for a current one.
            table.host_leases.leave_behind(host, renewal.to.activation);
        }
        drop(table);

        let scheduler = scheduler.clone();
        let hosts = self.context.hosts.clone();
        self.context
            .tasks
            .spawn(TaskKind::Work, "retoken", async move {
                let deadline = clock::monotonic().saturating_add(ADOPTION_TIMEOUT);
                while !hosts.renew_tokens(host, &renewals).await
                    && !scheduler.is_over()
                    && clock::monotonic() < deadline
                {
                    tokio::time::sleep(SEAL_RETRY_DELAY).await;
                }

                let mut table = scheduler.table();
                for (actor, _) in &renewals {
                    table.unrenewed.remove(actor);
                }
            });
    }

    /// Holds the actors whose turns of older epochs still run: they get no turn until the old one
    /// has ended.
    fn hold_busy_actors(&self, scheduler: &Arc<TurnScheduler>, sealed: &SealReports) {
        // An actor may have such turns on several hosts: one owner after the other has lost the
        // connection to a host.
        let mut busy: BTreeMap<&ActorKey, Vec<NodeId>> = BTreeMap::new();
        let old_turns = sealed
            .iter()
            .flat_map(|(host, report)| report.running.iter().map(move |turn| (*host, turn)));
        for (host, turn) in old_turns {
            let is_held = scheduler
                .table()
                .mailboxes
                .hold(&turn.actor, turn.chain.clone())
                .is_ok();
            if is_held {
                busy.entry(&turn.actor).or_default().push(host);
            }
        }

        for (actor, hosts) in busy {
            let release = release_after_old_turn(
                scheduler.clone(),
                self.context.hosts.clone(),
                hosts,
                actor.clone(),
            );
            self.context.tasks.spawn(TaskKind::Work, "hold", release);
        }
    }
}

/// Waits for the actor's old turn, for [`failover_drain_time`] at most, then releases the actor.
///
/// A turn that takes longer is cut off if the actor continues in another app. If it continues in
/// the same app, the next turn waits for the end of the old one, because the node could not tell
/// the writes of the two turns apart.
async fn release_after_old_turn(
    scheduler: Arc<TurnScheduler>,
    hosts: HostClient,
    busy_hosts: Vec<NodeId>,
    actor: ActorKey,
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

    let effects = scheduler
        .table()
        .mailboxes
        .release(clock::monotonic(), &actor);
    scheduler.run_effects(effects);
}
