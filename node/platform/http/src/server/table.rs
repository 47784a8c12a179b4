//! Tracks the open connections of a port, and chooses which to evict when the port is full. Without
//! eviction, one client could lock out all others by holding connections open.
//!
//! While there is capacity, every client gets a connection, however many it has. When the port is
//! full:
//!
//! 1. Idle connections are closed, including those that have sent nothing, part of a head or part
//!    of a TLS handshake.
//! 2. If there are none, a connection whose client has not read its response for some seconds is
//!    cut.
//! 3. If there is none, a client that has many more connections than the new client loses one.
//! 4. Otherwise the new client is refused.
//!
//! A port can always use its own share, and can borrow more while the other ports of its
//! [`PortGroup`] do not use theirs. When one of them needs its share, the borrower evicts
//! connections by the same steps. In step 3, its largest client always loses a connection.
//!
//! Websockets and event streams take nothing of that share. They only reduce what can be borrowed.
//!
//! The table is locked when a connection begins and ends. Requests do not touch it.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_base::clock;
use callboard_base::descriptors::MAX_CONNECTIONS;
use callboard_base::shares::{USER_SHARE_FACTOR, client_network};
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::activity::{ConnectionActivity, ConnectionState};

/// How long a new connection is safe from eviction. In a burst of legitimate clients, connections
/// look idle although their requests have arrived, because the node has not read them yet.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(50);
/// The idle time after which a connection is evicted first, regardless of its client.
const LONG_IDLE: Duration = Duration::from_secs(1);
/// How long a client must have left a response unread before its connection may be cut.
const LONG_UNREAD: Duration = Duration::from_secs(5);
/// The inverse of the fraction of connections that is evicted at a time. Batching keeps a flood
/// from costing one search per connection.
const EVICTION_BATCH_DIVISOR: usize = 32;
/// How many times a new connection tries to get a slot.
const MAX_ADMIT_ATTEMPTS: usize = 100;
/// How long each attempt waits for a slot to become free.
const ADMIT_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(10);
/// The number of free slots in a group that are never lent. Without them, a flooded port would
/// borrow each slot again as soon as it had returned it.
const RESERVED_SLOTS: usize = 8;

/// Ports that lend each other the connections that they do not use. Clones are the same group.
#[derive(Clone, Default)]
pub struct PortGroup {
    /// The tables of the group's ports. Locked while a port takes a slot, and before any table.
    tables: Arc<Mutex<Vec<Weak<ConnectionTable>>>>,
}

/// Why a new connection has no slot yet.
enum SlotShortage {
    /// The port uses its share, and cannot borrow more.
    Full,
    /// Another port has borrowed the slot, and must evict a connection.
    Lent(Arc<ConnectionTable>, EvictionPlan),
}

/// The connections that one or several listeners have accepted.
pub struct ConnectionTable {
    /// The number of connections that is guaranteed to this port.
    share: usize,
    group: PortGroup,
    open: Mutex<HashMap<u64, (IpAddr, Arc<ConnectionActivity>)>>,
    /// How many of the open connections carry a stream.
    streams: Arc<AtomicUsize>,
    last_id: AtomicU64,
    freed: Notify,
    /// Whether the warning about a full table has been logged. Reset when the table is half empty.
    has_warned: AtomicBool,
}

/// The slot of one connection. It must live as long as the socket.
pub struct ConnectionSlot {
    table: Arc<ConnectionTable>,
    id: u64,
    pub(super) activity: Arc<ConnectionActivity>,
}

impl ConnectionTable {
    /// Creates an empty table for `capacity` connections.
    pub fn new(capacity: usize) -> Arc<Self> {
        Self::in_group(capacity, &PortGroup::default())
    }

    /// Creates an empty table that adds `share` slots to `group`.
    pub(super) fn in_group(share: usize, group: &PortGroup) -> Arc<Self> {
        let table = Arc::new(Self {
            share,
            group: group.clone(),
            open: Mutex::default(),
            streams: Arc::default(),
            last_id: AtomicU64::new(0),
            freed: Notify::new(),
            has_warned: AtomicBool::new(false),
        });
        group.tables.lock().push(Arc::downgrade(&table));
        table
    }

    /// Takes a slot for a connection of `client`, or returns `None` if none can be freed.
    ///
    /// If the table is full, this waits up to a second for other connections to be evicted. The
    /// listener must not accept connections in the meantime.
    pub async fn admit(self: &Arc<Self>, client: IpAddr) -> Option<ConnectionSlot> {
        let client = client_network(client);
        for _ in 0..MAX_ADMIT_ATTEMPTS {
            // Created before the table is read, so that no notification is missed.
            let freed = self.freed.notified();
            match self.try_admit(client) {
                Ok(slot) => return Some(slot),
                Err(SlotShortage::Lent(borrower, plan)) => {
                    borrower.evict(plan, borrower.freed.notified()).await
                }
                Err(SlotShortage::Full) => {
                    if !self.has_warned.swap(true, Ordering::Relaxed) {
                        let most = self.count();
                        tracing::warn!(
                            %client,
                            most,
                            "a port is full: idle connections are closed to make room"
                        );
                    }

                    let plan = self.plan(Some(client));
                    if plan == EvictionPlan::Refuse {
                        // A connection may have ended since the last try.
                        return self.try_admit(client).ok();
                    }
                    self.evict(plan, freed).await;
                }
            }
        }
        None
    }

    /// Resolves when no connection is open.
    pub async fn wait_until_empty(&self) {
        loop {
            let freed = self.freed.notified();
            if self.open.lock().is_empty() {
                return;
            }
            freed.await;
        }
    }

    /// How many connections have a request in flight, or a response that is not sent yet.
    pub(super) fn busy_count(&self) -> usize {
        let open = self.open.lock();
        let states = open.values().map(|(_, connection)| connection.state());
        states
            .filter(|state| matches!(state, ConnectionState::Busy | ConnectionState::Unread(_)))
            .count()
    }

    fn count(&self) -> usize {
        self.open.lock().len()
    }

    fn count_without_streams(&self) -> usize {
        self.count()
            .saturating_sub(self.streams.load(Ordering::Relaxed))
    }

    fn try_admit(self: &Arc<Self>, client: IpAddr) -> Result<ConnectionSlot, SlotShortage> {
        let group = self.group.tables.lock();
        let tables = || group.iter().filter_map(Weak::upgrade);
        let capacity: usize = tables().map(|table| table.share).sum();
        let free = capacity.saturating_sub(tables().map(|table| table.count()).sum());
        let count = self.count_without_streams();
        if count >= self.share && (free <= RESERVED_SLOTS || count >= MAX_CONNECTIONS) {
            return Err(SlotShortage::Full);
        }
        // If streams have taken the free slots, this port still gets its share. That exceeds the
        // group's capacity, but streams have their own limit.
        if free == 0
            && let Some((borrower, plan)) = choose_borrower(tables())
        {
            return Err(SlotShortage::Lent(borrower, plan));
        }

        if count < self.share / 2 {
            self.has_warned.store(false, Ordering::Relaxed);
        }

        let id = self.last_id.fetch_add(1, Ordering::Relaxed);
        let activity = ConnectionActivity::new(clock::monotonic(), self.streams.clone());
        self.open.lock().insert(id, (client, activity.clone()));
        Ok(ConnectionSlot {
            table: self.clone(),
            id,
            activity,
        })
    }

    /// Applies [`plan_eviction`] to a snapshot of the open connections.
    fn plan(&self, newcomer: Option<IpAddr>) -> EvictionPlan {
        let open = self.open.lock();
        let snapshots: Vec<_> = open
            .iter()
            .map(|(id, (client, activity))| ConnectionSnapshot {
                id: *id,
                client: *client,
                opened: activity.opened,
                state: activity.state(),
            })
            .collect();
        plan_eviction(&snapshots, newcomer, clock::monotonic())
    }

    /// Signals the connections in `plan` to close, and waits briefly for a free slot.
    async fn evict(&self, plan: EvictionPlan, freed: Notified<'_>) {
        let connection = |id: u64| {
            self.open
                .lock()
                .get(&id)
                .map(|(_, activity)| activity.clone())
        };
        match plan {
            EvictionPlan::Close(ids) => {
                for idle in ids.into_iter().filter_map(connection) {
                    idle.close_if_idle();
                }
            }
            EvictionPlan::Cut(id) => {
                if let Some(busy) = connection(id) {
                    busy.cut();
                }
            }
            EvictionPlan::Wait | EvictionPlan::Refuse => {}
        }

        let _elapsed = tokio::time::timeout(ADMIT_ATTEMPT_TIMEOUT, freed).await;
    }
}

/// Chooses the table that must return a borrowed slot, and its plan. Prefers a table with an idle
/// connection, then the one that has borrowed most.
fn choose_borrower(
    tables: impl Iterator<Item = Arc<ConnectionTable>>,
) -> Option<(Arc<ConnectionTable>, EvictionPlan)> {
    let borrowed =
        |table: &ConnectionTable| table.count_without_streams().saturating_sub(table.share);
    let plans = tables
        .filter(|table| borrowed(table) > 0)
        .filter_map(|table| {
            let plan = table.plan(None);
            (plan != EvictionPlan::Refuse).then_some((table, plan))
        });
    plans.min_by_key(|(table, plan)| {
        (
            matches!(plan, EvictionPlan::Cut(_)),
            Reverse(borrowed(table)),
        )
    })
}

impl ConnectionSlot {
    /// Resolves when the connection is evicted. Its task must then drop it.
    pub async fn evicted(&self) {
        self.activity.evicted().await;
    }

    /// Exempts the connection from eviction for the rest of its life.
    pub fn exempt_from_eviction(&self) {
        self.activity.exempt_from_eviction();
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.activity.set_stream(false);
        self.table.open.lock().remove(&self.id);
        self.table.freed.notify_waiters();
    }
}

#[derive(Debug, Clone, Copy)]
struct ConnectionSnapshot {
    id: u64,
    client: IpAddr,
    opened: Instant,
    state: ConnectionState,
}

/// How a full table frees a slot.
#[derive(Debug, PartialEq, Eq)]
enum EvictionPlan {
    /// Close these connections, unless a request arrives first.
    Close(Vec<u64>),
    /// Cut this connection, even during a request.
    Cut(u64),
    /// The connections that would have to close are too young.
    Wait,
    /// No connection can be evicted.
    Refuse,
}

/// An idle connection that may be closed. Fields compare in this order, and the least closes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct IdleCandidate {
    is_recent: bool,
    client_connections: Reverse<usize>,
    since: Instant,
    opened: Instant,
    id: u64,
}

/// Decides how a full table frees a slot for a connection of `newcomer`, which is `None` if another
/// port needs its slot back.
fn plan_eviction(
    open: &[ConnectionSnapshot],
    newcomer: Option<IpAddr>,
    now: Instant,
) -> EvictionPlan {
    let mut counts: HashMap<IpAddr, usize> = HashMap::new();
    for connection in open {
        *counts.entry(connection.client).or_default() += 1;
    }
    let count = |client: IpAddr| counts.get(&client).copied().unwrap_or(0);

    let mut idle = Vec::new();
    let mut unread = Vec::new();
    let mut busy = Vec::new();
    for &ConnectionSnapshot {
        id,
        client,
        opened,
        state,
    } in open
    {
        match state {
            // A request has just ended, so count the connection as busy. The client may be sending
            // the next one, and could not know its outcome if the connection closed.
            ConnectionState::Idle(since)
                if since > opened && now.saturating_since(since) < FIRST_REQUEST_GRACE =>
            {
                busy.push((count(client), opened, id));
            }
            ConnectionState::Idle(since) => {
                idle.push(IdleCandidate {
                    is_recent: now.saturating_since(since) < LONG_IDLE,
                    client_connections: Reverse(count(client)),
                    since,
                    opened,
                    id,
                });
            }
            ConnectionState::Unread(since) if now.saturating_since(since) >= LONG_UNREAD => {
                unread.push((since, id))
            }
            ConnectionState::Unread(_) | ConnectionState::Busy => {
                busy.push((count(client), opened, id))
            }
            ConnectionState::Exempt => {}
        }
    }

    idle.sort_unstable();
    if let Some(first) = idle.first() {
        if now.saturating_since(first.opened) < FIRST_REQUEST_GRACE {
            return EvictionPlan::Wait;
        }

        let batch = idle
            .iter()
            .skip(1)
            .take(open.len() / EVICTION_BATCH_DIVISOR)
            .take_while(|candidate| now.saturating_since(candidate.since) >= FIRST_REQUEST_GRACE)
            .map(|candidate| candidate.id);
        return EvictionPlan::Close(std::iter::once(first.id).chain(batch).collect());
    }

    // A client loses a busy connection only if it has more than `SHARE` times as many as the
    // newcomer would have.
    let may_keep = newcomer.map_or(0, |newcomer| USER_SHARE_FACTOR * (count(newcomer) + 1));
    // The newest connection of the largest client: it has done the least work.
    let largest = busy
        .into_iter()
        .max()
        .filter(|(connections, ..)| *connections > may_keep);
    let cut = unread
        .into_iter()
        .min()
        .map(|(_, id)| id)
        .or(largest.map(|(.., id)| id));
    cut.map_or(EvictionPlan::Refuse, EvictionPlan::Cut)
}

#[cfg(test)]
mod tests {
    use super::ConnectionState::{Busy, Exempt, Idle, Unread};
    use super::*;

    const NOW: Instant = Instant(100_000_000);

    fn before(millis: u64) -> Instant {
        Instant(NOW.0 - millis * 1_000)
    }

    /// The plan for a connection of client 9. Each open one: its client, its age in milliseconds,
    /// and its state.
    fn plan(open: &[(u8, u64, ConnectionState)]) -> EvictionPlan {
        let client = |number: u8| IpAddr::from([192, 0, 2, number]);
        let mut seen = Vec::new();
        for (id, &(number, age, state)) in (0..).zip(open) {
            seen.push(ConnectionSnapshot {
                id,
                client: client(number),
                opened: before(age),
                state,
            });
        }
        plan_eviction(&seen, Some(client(9)), NOW)
    }

    #[test]
    fn an_idle_connection_makes_room_before_any_other() {
        let stalled = (1, 9_000, Unread(before(8_000)));
        assert_eq!(
            plan(&[stalled, (1, 900, Busy), (2, 90, Idle(before(90)))]),
            EvictionPlan::Close(vec![2])
        );
        assert_eq!(plan(&[stalled, (1, 900, Busy)]), EvictionPlan::Cut(0));
        assert_eq!(
            plan(&[(1, 900, Unread(before(800))), (1, 900, Exempt)]),
            EvictionPlan::Refuse
        );
    }

    #[test]
    fn a_flood_of_one_client_does_not_close_the_handshake_of_another() {
        let (handshake, flood) = ((2, 300, Idle(before(300))), (1, 60, Idle(before(60))));
        assert_eq!(
            plan(&[handshake, flood, flood]),
            EvictionPlan::Close(vec![1])
        );
        let forgotten = (2, 2_000, Idle(before(2_000)));
        assert_eq!(
            plan(&[forgotten, flood, flood]),
            EvictionPlan::Close(vec![0])
        );
    }

    #[test]
    fn a_new_connection_has_time_for_its_first_request() {
        assert_eq!(plan(&[(1, 10, Idle(before(10)))]), EvictionPlan::Wait);
    }

    #[test]
    fn a_connection_between_two_requests_does_not_count_as_idle() {
        assert_eq!(plan(&[(9, 900, Idle(before(10)))]), EvictionPlan::Refuse);
    }

    #[test]
    fn a_client_with_all_connections_gives_one_to_another_client_but_not_to_itself() {
        let of = |client| {
            [
                (client, 400, Busy),
                (client, 100, Busy),
                (client, 300, Busy),
                (client, 200, Busy),
            ]
        };
        assert_eq!(plan(&of(1)), EvictionPlan::Cut(1));
        assert_eq!(plan(&of(9)), EvictionPlan::Refuse);
        assert_eq!(plan(&of(1)[..3]), EvictionPlan::Refuse);
    }

    #[test]
    fn a_flood_gives_a_place_back_before_a_newer_client_of_any_port() {
        let group = PortGroup::default();
        let [modest, flooded, lender] =
            [1, 1, 20].map(|share| ConnectionTable::in_group(share, &group));
        let mut open = Vec::new();
        for (table, client, connections) in [
            (&flooded, 1, 6),
            (&flooded, 2, 1),
            (&modest, 3, 2),
            (&lender, 4, 13),
        ] {
            for _ in 0..connections {
                let Ok(place) = table.try_admit(IpAddr::from([192, 0, 2, client])) else {
                    panic!("there is room")
                };
                open.push((place.activity.on_request(), place));
            }
        }
        let Err(SlotShortage::Lent(borrower, plan)) =
            lender.try_admit(IpAddr::from([192, 0, 2, 4]))
        else {
            panic!("the group is full")
        };
        assert!(Arc::ptr_eq(&borrower, &flooded));
        assert_eq!((plan, open.len()), (EvictionPlan::Cut(5), 22));
    }

    #[tokio::test]
    async fn a_port_borrows_free_places_and_gives_them_back_even_if_they_are_busy() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let group = PortGroup::default();
        let flooded = ConnectionTable::in_group(10, &group);
        let lender = ConnectionTable::in_group(30, &group);
        let mut flood = tokio::task::JoinSet::new();
        while let Some(place) = flooded.admit(client).await {
            let request = place.activity.on_request();
            flood.spawn(async move {
                place.evicted().await;
                drop(request);
            });
        }
        assert_eq!(flooded.count(), 40 - RESERVED_SLOTS);
        let mut own = Vec::new();
        for _ in 0..30 {
            own.push(
                lender
                    .admit(client)
                    .await
                    .expect("a port gets its whole share"),
            );
            assert!(flooded.count() + lender.count() <= 40);
            assert!(flooded.admit(client).await.is_none());
        }
        assert_eq!(flooded.count(), 10);
        assert!(matches!(lender.try_admit(client), Err(SlotShortage::Full)));
    }
}
