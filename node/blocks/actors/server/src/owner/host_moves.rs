//! Moves activations when the hosts of their type change.
//!
//! If a host stops hosting a type, its activations leave at once: idle ones immediately, the others
//! after their turn. A turn that takes longer than its drain time is cut off, and its caller learns
//! that the outcome is not known. If the host's node stops, its turns continue: that node waits for
//! them. Gossip may be late, so the owner asks the host before it cuts a turn off.
//!
//! If a better host appears, activations move there only when the hosts have been the same for a
//! while, only while they are idle, and only a few at a time. A call then waits for one `DELETE` at
//! most. An actor that is never idle does not move.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::activation::EndReason;
use callboard_actors_core::drain::host_drain_time;
use callboard_actors_core::hosts::REBALANCE_DELAY;
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_cluster_core::view::NodePresence;
use callboard_network::node_client::LinkError;
use callboard_types::{Activation, ActorKey, NodeId};

use super::context::OwnerContext;
use super::host_catalog::HostCatalog;
use super::host_client::HostClient;
use super::scheduler::{SLOTS_PER_LOCK, TurnScheduler};

/// How often this checks whether a node that stops still lets its turns end.
const LEAVING_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often this checks whether a turn in its drain time has ended.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two passes over all activations.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(5);
/// How many activations of a partition move at a time, and the interval between two such batches.
const MOVE_BATCH_SIZE: usize = 16;
const MOVE_INTERVAL: Duration = Duration::from_millis(50);

/// Moves the activations of one epoch between hosts.
#[derive(Clone)]
pub(super) struct HostMoves {
    scheduler: Arc<TurnScheduler>,
    catalog: Arc<HostCatalog>,
    hosts: HostClient,
    tasks: Tasks,
}

impl HostMoves {
    pub fn new(context: &OwnerContext, scheduler: Arc<TurnScheduler>) -> Self {
        Self {
            scheduler,
            catalog: context.hosts.catalog().clone(),
            hosts: context.hosts.clone(),
            tasks: context.tasks.clone(),
        }
    }

    /// Ends activations on hosts that stop hosting their type, as long as the epoch lasts.
    pub async fn leave_withdrawn_hosts(&self) {
        let mut app = self.catalog.local().app();
        let mut directory = self.catalog.directory();
        loop {
            // Check before the first change, too: activations that this owner has just taken over
            // may be on hosts that stopped hosting their type earlier.
            app.mark_unchanged();
            directory.mark_unchanged();
            self.cut_withdrawn_turns();
            self.scheduler
                .end_activations(EndReason::Withdrawn, |actor, host| {
                    self.must_leave(actor, host)
                })
                .await;

            let changed = tokio::select! {
                changed = app.changed() => changed,
                changed = directory.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Whether the host of an activation does not host the actor's type any more.
    fn must_leave(&self, actor: &ActorKey, host: Option<NodeId>) -> bool {
        host.is_some_and(|host| self.catalog.has_withdrawn(host, actor))
    }

    /// Whether the host has stopped gracefully. A turn that was lost there counts as cut off by the
    /// end of its grace time.
    pub fn has_stopped(&self, host: NodeId, actor: &ActorKey) -> bool {
        self.catalog.has_announced_stop(host) && self.must_leave(actor, Some(host))
    }

    /// Whether the host is down, and has not announced that. That is not a planned change, so its
    /// turns are not cut off. They end with the link.
    pub fn has_crashed(&self, host: NodeId) -> bool {
        self.catalog.presence(host) == Some(NodePresence::Down)
            && !self.catalog.has_announced_stop(host)
    }

    /// Whether the host's node is stopping, and still lets its turns end.
    fn is_leaving(&self, host: NodeId) -> bool {
        self.catalog.presence(host) == Some(NodePresence::Leaving)
    }

    /// Ends the actor's activation if its host does not host the type any more: at once, or after
    /// its running turn.
    ///
    /// Each call checks this first, because [`Self::leave_withdrawn_hosts`] may reach the actor
    /// late: it works in small groups, and a new owner serves before it has begun. A turn would
    /// then start in an app that hangs, or whose node has no time left for it.
    pub fn leave_if_withdrawn(&self, actor: &ActorKey) {
        let mut table = self.scheduler.table();
        if self.must_leave(actor, table.owner.mailboxes.host(actor)) {
            let effects =
                table
                    .owner
                    .mailboxes
                    .deactivate(clock::monotonic(), actor, EndReason::Withdrawn);
            drop(table);
            self.scheduler.run_effects(effects);
        }
    }

    /// Cuts off turns on hosts that do not host their type any more, each after its drain time.
    fn cut_withdrawn_turns(&self) {
        let running: Vec<_> = {
            let table = self.scheduler.table();
            table
                .owner
                .mailboxes
                .running()
                .filter(|turn| turn.call.is_some() && self.must_leave(&turn.actor, turn.host))
                .collect()
        };

        for turn in running {
            let Some(host) = turn.host else { continue };
            let cut = self
                .clone()
                .cut_when_overdue(turn.actor, turn.activation, host);
            self.tasks.spawn(TaskKind::Work, "drain", cut);
        }
    }

    /// Cuts the activation's turn off after its drain time, unless the host hosts the type again by
    /// then.
    async fn cut_when_overdue(self, actor: ActorKey, activation: Activation, host: NodeId) {
        let drain_time = host_drain_time(&self.catalog.last_config(&actor).unwrap_or_default());

        let mut wait = drain_time;
        while self.becomes_overdue(&actor, activation, host, wait).await {
            if self.confirms_withdrawal(host, &actor).await {
                // The turn may have ended during the query, or gossip may have caught up.
                let is_overdue = self.becomes_overdue(&actor, activation, host, Duration::ZERO);
                if is_overdue.await {
                    self.scheduler.cut_activations.cancel([activation]);
                }
                return;
            }

            // Keep watching: if the app withdraws again before gossip has caught up, the directory
            // does not change.
            wait = drain_time.max(DRAIN_POLL_INTERVAL);
        }
    }

    /// Whether the host itself says that it does not host the type, or cannot be reached.
    ///
    /// An app that restarts may be back before gossip has spread its exit. The turn then runs in
    /// the new process, which has withdrawn nothing.
    async fn confirms_withdrawal(&self, host: NodeId, actor: &ActorKey) -> bool {
        if self.catalog.is_local(host) {
            return true;
        }

        match self.hosts.query_types(host).await {
            Ok(hosted) => !hosted.types.contains_key(&actor.actor_type),
            // The host is up, but has no capacity for the query.
            Err(LinkError::Refused { .. }) => false,
            Err(LinkError::NotSent(_) | LinkError::Lost(_)) => true,
        }
    }

    fn is_current(&self, actor: &ActorKey, activation: Activation) -> bool {
        let table = self.scheduler.table();
        table.owner.mailboxes.is_current(actor, activation)
    }

    /// Waits for `drain_time`, and for a host that stops. Returns whether the activation is then
    /// still on a host that has withdrawn its type.
    async fn becomes_overdue(
        &self,
        actor: &ActorKey,
        activation: Activation,
        host: NodeId,
        drain_time: Duration,
    ) -> bool {
        let cuts_at = clock::monotonic().saturating_add(drain_time);

        while self.is_current(actor, activation) {
            let remaining = cuts_at.saturating_since(clock::monotonic());
            if remaining.is_zero()
                && (!self.catalog.has_withdrawn(host, actor) || self.has_crashed(host))
            {
                return false;
            }
            if remaining.is_zero() && !self.is_leaving(host) {
                return true;
            }

            let interval = if remaining.is_zero() {
                LEAVING_POLL_INTERVAL
            } else {
                remaining.min(DRAIN_POLL_INTERVAL)
            };
            tokio::select! {
                biased;
                () = self.tasks.stopping() => return false,
                () = tokio::time::sleep(interval) => {}
            }
        }
        false
    }

    /// Moves idle activations to the host that a new activation would get, as long as the epoch
    /// lasts.
    pub async fn rebalance(&self) {
        // A new owner moves nothing at first, even if the hosts have been the same for long.
        tokio::time::sleep(REBALANCE_DELAY).await;

        loop {
            let mut next_slot = if self.catalog.has_other_hosts() {
                Some(0)
            } else {
                None
            };
            while let Some(from) = next_slot {
                let (at_rest, next) = self
                    .scheduler
                    .table()
                    .owner
                    .mailboxes
                    .find_at_rest(from, SLOTS_PER_LOCK);
                next_slot = next;
                self.move_to_better_hosts(at_rest).await;
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(REBALANCE_INTERVAL).await;
        }
    }

    async fn move_to_better_hosts(&self, at_rest: Vec<(ActorKey, NodeId)>) {
        let now = clock::monotonic();
        let moving: Vec<ActorKey> = at_rest
            .into_iter()
            .filter(|(actor, host)| self.catalog.belongs_elsewhere(now, actor, *host))
            .map(|(actor, _host)| actor)
            .collect();

        for batch in moving.chunks(MOVE_BATCH_SIZE) {
            let deactivations: Vec<_> = {
                let mut table = self.scheduler.table();
                let now = clock::monotonic();
                let deactivate = |actor| {
                    table
                        .owner
                        .mailboxes
                        .deactivate_at_rest(now, actor, EndReason::Moved)
                };
                batch.iter().filter_map(deactivate).collect()
            };
            for deactivation in deactivations {
                self.scheduler.spawn_deactivation(deactivation, None);
            }
            tokio::time::sleep(MOVE_INTERVAL).await;
        }
    }
}
