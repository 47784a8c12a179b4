//! This host's sessions with owners on other nodes. The host pings an owner, and each response
//! renews the leases of the partitions that the owner confirms.
//!
//! It pings only while the app has actors of that owner, or has lately had a request from it.
//! Otherwise the session is *idle*: its leases expire, and the owner's next request waits for one
//! ping. So an owner's load follows its actors, and not the number of sidecars.
//!
//! On a node that stops, a session goes idle as soon as its last actor is gone. If the node ended
//! with a lease, a partition that moves at that moment would have to wait for the end of that
//! lease.
//!
//! A request of another node's owner may reach the app only while the lease is valid;
//! `HostSessions::permits` checks that right before the first byte. When a lease expires, or
//! *lapses*, the activations of that owner become *doubtful*: their actors may have run elsewhere
//! since, so they are removed from the app before they are used again.
//!
//! The rule itself is in [`OwnerLeases`] (`node/blocks/actors/core/src/fence/session.rs`). As in
//! Gray and Cheriton, "Leases", 1989, the host counts a lease from before it was granted, so that
//! it expires at the host first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::fence::{DispatchPermit, OwnerLeases, SessionConfig, SessionId};
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_network::node_client::NodeClient;
use callboard_proto::calls as wire;
use callboard_types::{NodeId, PartitionId};
use callboard_util::Instant;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::actor_host::ActorHost;

/// The interval between two pings of one owner. The lease lasts three intervals, so it survives one
/// lost ping.
pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(200);
/// The length of a ping period. A session goes idle after one to two periods without a request,
/// unless the app has actors of it.
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check an owner that gossip no longer lists but that still confirms partitions.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the response to a ping. A dispatch whose lease has expired waits for it,
/// too.
const PING_TIMEOUT: Duration = Duration::from_millis(500);

/// Handle of the sessions; clones share them.
#[derive(Clone)]
pub struct HostSessions {
    inner: Arc<HostSessionsInner>,
}

struct HostSessionsInner {
    host: ActorHost,
    node_client: Arc<dyn NodeClient>,
    table: Mutex<OwnerLeases>,
    /// A signal for each owner with a session, notified by each of its requests.
    requests: Mutex<BTreeMap<NodeId, Arc<Notify>>>,
    /// Wakes the task that watches for expired leases, because a lease was added or renewed.
    confirmed: Notify,
    tasks: Tasks,
}

impl HostSessions {
    /// Starts the tasks that keep a session with each of `owners`.
    pub fn start(
        host: ActorHost,
        node_client: Arc<dyn NodeClient>,
        config: SessionConfig,
        owners: watch::Receiver<Arc<BTreeSet<NodeId>>>,
        tasks: &Tasks,
    ) -> Self {
        // The wall clock gives a number above those of the node's previous process.
        let number = u64::try_from(clock::wall().as_micros()).unwrap_or(0);
        let table = Mutex::new(OwnerLeases::new(config, number));
        let inner = HostSessionsInner {
            host,
            node_client,
            table,
            requests: Mutex::default(),
            confirmed: Notify::new(),
            tasks: tasks.clone(),
        };
        let sessions = Self {
            inner: Arc::new(inner),
        };

        tasks.spawn(
            TaskKind::Service,
            "host-sessions",
            sessions.clone().follow_owners(owners),
        );
        tasks.spawn(
            TaskKind::Service,
            "host-lapses",
            sessions.clone().watch_lapses(),
        );
        sessions
    }

    /// Whether a request of this session may reach the app at this moment.
    pub(super) fn permits(&self, session: SessionId, partition: PartitionId) -> bool {
        matches!(
            self.inner
                .table
                .lock()
                .permit(clock::monotonic(), session, partition),
            DispatchPermit::Granted { .. }
        )
    }

    /// Checks [`permits`](Self::permits), pinging the owner first if there is no valid lease.
    pub(super) async fn ensure_lease(&self, session: SessionId, partition: PartitionId) -> bool {
        // Resume pinging even if the request names an old session: the next ping tells the owner
        // the current one.
        self.wake(session.owner);

        let permit = self
            .inner
            .table
            .lock()
            .permit(clock::monotonic(), session, partition);
        match permit {
            DispatchPermit::Granted { .. } => true,
            DispatchPermit::OldSession => false,
            DispatchPermit::Lapsed => {
                self.ping(session).await;
                self.permits(session, partition)
            }
        }
    }

    /// The number of the session with this owner, or 0 if there is none.
    pub(super) fn number(&self, owner: NodeId) -> u64 {
        self.inner
            .table
            .lock()
            .current(owner)
            .map_or(0, |session| session.number)
    }

    /// Keeps the session with this owner from going idle for a while.
    pub(super) fn wake(&self, owner: NodeId) {
        if let Some(requests) = self.inner.requests.lock().get(&owner) {
            requests.notify_one();
        }
    }

    /// Records that the owner has taken over activations of the partition.
    pub(super) fn record_adoption(&self, session: SessionId, partition: PartitionId) {
        self.inner.table.lock().record_adoption(session, partition);
        self.wake(session.owner);
    }

    /// Begins a session with each new owner, and ends those with former owners.
    async fn follow_owners(self, mut owners: watch::Receiver<Arc<BTreeSet<NodeId>>>) {
        let mut current = BTreeSet::new();
        loop {
            let mut desired = BTreeSet::clone(&owners.borrow_and_update());
            // A node that still confirms partitions is an owner, even if it is not in the list:
            // gossip about its claim may be on its way.
            let is_confirmed = |owner: &&NodeId| {
                self.inner
                    .table
                    .lock()
                    .is_confirmed(clock::monotonic(), **owner)
            };
            let lingering: Vec<_> = current
                .difference(&desired)
                .filter(is_confirmed)
                .copied()
                .collect();
            let lingers = !lingering.is_empty();
            desired.extend(lingering);

            for &owner in desired.difference(&current) {
                let (session, former) = self.inner.table.lock().begin(owner);
                self.mark_session_lapsed(former);
                let requests = self.inner.requests.lock().entry(owner).or_default().clone();
                self.inner.tasks.spawn(
                    TaskKind::Work,
                    "host-pings",
                    self.clone().ping_until_ended(session, requests),
                );
            }

            for &owner in current.difference(&desired) {
                let former = self.inner.table.lock().end(owner);
                // The task that pings this owner may wait for a request. Wake it, so that it ends.
                if let Some(requests) = self.inner.requests.lock().remove(&owner) {
                    requests.notify_one();
                }
                self.mark_session_lapsed(former);
            }
            current = desired;

            tokio::select! {
                biased;
                () = self.inner.tasks.stopping() => return,
                changed = owners.changed() => if changed.is_err() {
                    return self.inner.tasks.stopping().await;
                },
                () = tokio::time::sleep(POLL_INTERVAL), if lingers => {}
            }
        }
    }

    fn mark_session_lapsed(&self, former: Option<SessionId>) {
        if let Some(former) = former {
            self.inner.host.mark_lapsed(former, None);
        }
    }

    fn is_alive(&self, session: SessionId) -> bool {
        !self.inner.tasks.is_stopping() && self.inner.table.lock().is_current(session)
    }

    /// Tells the owner the number of a new session: pings until it has responded once.
    async fn introduce(&self, session: SessionId, requests: &Notify) {
        let end = clock::monotonic().saturating_add(SESSION_IDLE_TIMEOUT);
        while self.is_alive(session) {
            let has_responded = self.ping(session).await;
            if has_responded || clock::monotonic() >= end {
                return;
            }

            tokio::select! {
                biased;
                () = requests.notified() => return self.ping_for_period(session).await,
                () = clock::next_beat(PING_INTERVAL) => {}
            }
        }
    }

    /// Pings one owner as long as the session lasts, except while it is idle.
    async fn ping_until_ended(self, session: SessionId, requests: Arc<Notify>) {
        self.introduce(session, &requests).await;
        while self.is_alive(session) {
            // A request in the last period has left a notification. Without one, the session goes
            // idle, unless the app still has instances of this owner.
            let had_request = requests.notified().now_or_never().is_some();
            if !had_request && !self.inner.host.needs_leases(session) {
                tokio::select! {
                    biased;
                    () = self.inner.tasks.stopping() => return,
                    () = requests.notified() => {}
                }
            }
            self.ping_for_period(session).await;
        }
    }

    /// Pings for [`SESSION_IDLE_TIMEOUT`]. On a node that stops, the period has only one ping.
    async fn ping_for_period(&self, session: SessionId) {
        let end = clock::monotonic().saturating_add(SESSION_IDLE_TIMEOUT);
        while self.is_alive(session) {
            // In a task of its own, so that a slow ping does not delay the next one.
            let sessions = self.clone();
            self.inner.tasks.spawn(TaskKind::Work, "ping", async move {
                sessions.ping(session).await;
            });

            tokio::select! {
                biased;
                () = self.inner.tasks.stopping() => return,
                () = clock::next_beat(PING_INTERVAL) => {}
            }
            if clock::monotonic() >= end || self.inner.host.is_draining() {
                return;
            }
        }
    }

    /// Sends one ping. The lease counts from when the ping is sent. Returns whether the owner has
    /// responded.
    async fn ping(&self, session: SessionId) -> bool {
        self.inner.host.counters().record_ping();
        let sent = clock::monotonic();
        let ping = wire::Ping {
            session: session.number,
            lease_end: self.inner.table.lock().lease_end(sent).0,
        };
        let Ok(pong) = self
            .inner
            .node_client
            .request(session.owner, &ping, PING_TIMEOUT)
            .await
        else {
            return false;
        };

        let mut table = self.inner.table.lock();
        let now = clock::monotonic();
        let confirmed = pong.partitions.into_iter().map(PartitionId);
        // Lapse expired leases first, so that this response does not renew them. After a suspension
        // of the machine, `watch_lapses` is late: its timer does not count that time.
        for (session, partition) in table.lapse(now) {
            self.mark_lapsed(session, partition);
        }
        for partition in table.confirm(now, session, sent, confirmed) {
            self.mark_lapsed(session, partition);
        }
        table.pause_for_handover(session, sent, pong.handing.into_iter().map(PartitionId));
        drop(table);

        self.inner.confirmed.notify_one();
        true
    }

    /// Marks the activations under an expired lease as doubtful. The caller holds the lock of the
    /// sessions, so that no new lease can begin before that.
    fn mark_lapsed(&self, session: SessionId, partition: PartitionId) {
        let doubtful = self.inner.host.mark_lapsed(session, Some(partition));
        if doubtful > 0 {
            tracing::info!(
                %partition, owner = %session.owner, doubtful,
                "the owner does not answer; its actors in this app are removed before they are \
                 used again"
            );
        }
    }

    /// Waits for leases to expire, and then marks their activations as doubtful.
    async fn watch_lapses(self) {
        loop {
            let now = clock::monotonic();
            let next = {
                let mut table = self.inner.table.lock();
                for (session, partition) in table.lapse(now) {
                    self.mark_lapsed(session, partition);
                }
                table.next_lapse()
            };

            let wait = next.unwrap_or(Instant::MAX).saturating_since(now);
            tokio::select! {
                biased;
                () = self.inner.tasks.stopping() => return,
                () = self.inner.confirmed.notified() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
