//! Delays an item (a workflow turn or an activity) until the app's concurrency limits allow it to
//! start. [`ConcurrencyLedger`] defines the rule: each item draws a *ticket*, and starts when few
//! enough items of all nodes are ahead of it.
//!
//! Of the items with one name, only the oldest draws tickets, so they start in the order of their
//! age.
//!
//! The node queries every other node of the app. While one of them is unresponsive but not yet
//! known to be down, no item starts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_types::{GatewayIdentity, NodeId, Timestamp};
use callboard_workflow_core::workers::{
    ConcurrencyLedger, LimitClass, LimitScope, LimitTicket, WorkKind,
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::context::WorkersContext;
use crate::lanes::Keyed;
use crate::lines::WorkLine;
use crate::senders::is_sidecar_of;

/// How often a waiting item polls the other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Asks a node how many of its items come before a ticket.
#[derive(Serialize, Deserialize)]
pub struct CountAhead {
    namespace: String,
    app: String,
    class: LimitClass,
    ticket: LimitTicket,
}

callboard_network::declare_calls! {
    // The count, or `None` if the node does not know the sender yet and so would not count the
    // sender's items.
    "workflow-limit" from GatewaysIf(may_count): CountAhead => Option<usize>;
}

/// Whether an enrolled gateway may send this query: a sidecar, about the limits of its own app.
fn may_count(query: &CountAhead, sender: &GatewayIdentity) -> bool {
    is_sidecar_of(sender, &query.namespace, &query.app)
}

/// Enforces the app's concurrency limits, together with the app's other nodes.
pub struct ConcurrencyLimiter {
    context: WorkersContext,
    ledger: Mutex<ConcurrencyLedger>,
    lines: Keyed<(WorkKind, String), WorkLine>,
    freed: Notify,
}

/// An item's slot under one limit. Dropping it frees the slot.
pub struct LimitPermit {
    limiter: Arc<ConcurrencyLimiter>,
    class: LimitClass,
    ticket: LimitTicket,
}

impl ConcurrencyLimiter {
    pub fn new(context: WorkersContext) -> Arc<Self> {
        Arc::new(Self {
            context,
            ledger: Mutex::default(),
            lines: Keyed::default(),
            freed: Notify::new(),
        })
    }

    /// Acquires a permit for each limit that applies to an item that became due at `since`. Returns
    /// `None` if there is no capacity by the deadline.
    pub async fn acquire(
        self: &Arc<Self>,
        kind: WorkKind,
        name: &str,
        since: Timestamp,
        deadline: Instant,
    ) -> Option<Vec<LimitPermit>> {
        let limits = LimitClass::limits_for(
            &self.context.resources.current().configuration.workflow,
            kind,
            name,
        );
        if limits.is_empty() {
            return Some(Vec::new());
        }

        let line = self
            .lines
            .get_or_create((kind, name.to_owned()), || WorkLine::new(1));
        let place = line.join(since);
        loop {
            timeout_at(deadline, place.reach_front()).await.ok()?;
            tokio::select! {
                biased;
                () = place.leave_front() => {}
                permits = Box::pin(self.acquire_all(&limits, deadline)) => return permits,
            }
        }
    }

    async fn acquire_all(
        self: &Arc<Self>,
        limits: &[(LimitClass, usize)],
        deadline: Instant,
    ) -> Option<Vec<LimitPermit>> {
        let mut permits = Vec::new();
        for (class, limit) in limits {
            let permit = LimitPermit {
                limiter: self.clone(),
                class: class.clone(),
                ticket: self.ledger.lock().draw(class, self.context.node),
            };
            self.wait_for_capacity(&permit, *limit, deadline).await?;
            permits.push(permit);
        }
        Some(permits)
    }

    /// Counts the local items ahead of another node's ticket. Returns `None` if that node is not
    /// known yet.
    pub fn count_ahead(&self, query: &CountAhead) -> Option<usize> {
        let config = &self.context.config;
        if query.namespace != config.namespace || query.app != config.app_id {
            return Some(0);
        }

        let is_known = self
            .other_nodes(&query.class)
            .contains(&query.ticket.node());
        is_known.then(|| self.ledger.lock().count_ahead(&query.class, query.ticket))
    }

    async fn wait_for_capacity(
        &self,
        permit: &LimitPermit,
        limit: usize,
        deadline: Instant,
    ) -> Option<()> {
        loop {
            let freed = self.freed.notified();
            let capacity =
                limit.saturating_sub(self.ledger.lock().count_ahead(&permit.class, permit.ticket));
            if capacity > 0 && self.try_begin(permit, capacity).await {
                return Some(());
            }

            let now = clock::runtime();
            if now >= deadline {
                return None;
            }
            // `freed` fires only for local items, so those of other nodes must be polled.
            let wake_at = if capacity > 0 {
                now + POLL_INTERVAL
            } else {
                deadline
            };
            let _ = timeout_at(wake_at, freed).await;
        }
    }

    /// Starts the item if the other nodes have fewer than `capacity` items ahead of it.
    async fn try_begin(&self, permit: &LimitPermit, capacity: usize) -> bool {
        let config = &self.context.config;
        let queries = self.context.queries.wait().await;
        let query = CountAhead {
            namespace: config.namespace.clone(),
            app: config.app_id.clone(),
            class: permit.class.clone(),
            ticket: permit.ticket,
        };

        let peers = self.other_nodes(&permit.class);
        let counts = join_all(peers.iter().map(|node| queries.query(*node, &query))).await;
        // A node that gives no count is assumed to use all the capacity.
        let ahead = counts
            .into_iter()
            .map(|count| count.flatten().unwrap_or(capacity))
            .fold(0, usize::saturating_add);

        let mut ledger = self.ledger.lock();
        // A node that has joined meanwhile may have drawn an earlier ticket.
        let may_begin = ahead < capacity && self.other_nodes(&permit.class).is_subset(&peers);
        if may_begin {
            ledger.begin(&permit.class, permit.ticket);
        }
        may_begin
    }

    /// Returns the other nodes whose items count towards a limit.
    fn other_nodes(&self, LimitClass(_, scope): &LimitClass) -> BTreeSet<NodeId> {
        if *scope == LimitScope::Node {
            BTreeSet::new()
        } else {
            self.context.other_app_nodes()
        }
    }
}

impl Drop for LimitPermit {
    fn drop(&mut self) {
        self.limiter.ledger.lock().leave(&self.class, self.ticket);
        self.limiter.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::senders::tests::assert_only_own_app;

    #[test]
    fn a_sidecar_counts_only_the_items_of_its_app() {
        assert_only_own_app(|namespace, app, sender| {
            let class = LimitClass(WorkKind::Activity, LimitScope::App);
            let ticket = ConcurrencyLedger::default().draw(&class, NodeId(1));
            may_count(
                &CountAhead {
                    namespace,
                    app,
                    class,
                    ticket,
                },
                sender,
            )
        });
    }
}
