//! Limits the memory of all bodies that the node buffers completely. Without a common limit, many
//! requests that are each small enough could together use all memory of the machine.
//!
//! A request body counts with the bytes that have arrived (`Body::counted`), until the request has
//! its response. A declared length costs its sender nothing, so it reserves nothing.
//!
//! Each reservation has a [`BodyOrigin`]. Whatever external clients send or leave unread, the
//! node's own work can use a quarter of the limit.
//!
//! The response of an app cannot be refused, and takes no memory from requests: `responses` limits
//! it. A response that the node builds counts here too ([`HeldResponse`]), and a stalled client loses
//! it before a reservation fails. `background` limits the work that the node begins by itself.

mod background;
mod responses;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use std::time::Duration;

pub use background::BackgroundMemory;
use bytes::Bytes;
use callboard_util::work::OverBudget;
pub use responses::{ResponseRoom, UnreadResponse};

/// The size up to which a request body may exceed the share of its origin, so that logins and
/// heartbeats get through a flood. External clients can overdraw by a quarter of the limit.
pub const SMALL_BODY: u64 = 16 << 10;

/// The default limit is the memory divided by this number, and at most [`MAX_DEFAULT_LIMIT`].
const DEFAULT_LIMIT_DIVISOR: u64 = 4;
const MAX_DEFAULT_LIMIT: u64 = 1 << 30;

/// Smaller responses do not count: the number of concurrent requests is limited, so they need
/// little memory.
pub const SMALL_RESPONSE: usize = 64 << 10;
/// A reservation above this size leaves a sixteenth of the limit to smaller ones.
const LARGE_BODY: u64 = 1 << 20;

/// How often the first in a queue for memory looks for room.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The bodies of this process.
static BODIES: BodyMemory = BodyMemory::new(u64::MAX);

/// How many [`HeldResponse`]s exist. Without one, no slow client is in the way of a request.
static HELD_RESPONSES: AtomicU64 = AtomicU64::new(0);

/// The large bodies that the node must read to find their token. They have a limit of their own, so
/// that a client without an account cannot fill the share of the other external clients.
static UNAUTHENTICATED_BODIES: BodyMemory = BodyMemory::new(32 << 20);

/// The large heads of HTTP/2 requests. They have a limit of their own, because a client needs no
/// token to send them.
static HEADS: BodyMemory = BodyMemory::new(64 << 20);
/// The number of bytes of each head that do not count.
const SMALL_HEAD: usize = 16 << 10;
/// The memory that a header needs besides its text, in a map that has just doubled its capacity.
const FIELD_BYTES: usize = 144;

/// For whom the node holds a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyOrigin {
    /// The node's own work: the calls of apps, of operators and of other nodes.
    Own,
    /// A client of the ingress or of the registry, or a caller that has not logged in. Together
    /// they get at most three quarters of the limit.
    External,
}

/// One more body would take the bodies of this process above their [`set_limit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the bodies of the calls in progress need too much memory: --max-body-memory sets the limit"
)]
pub struct BodyMemoryFull;

/// Sets the limit of this process in bytes.
pub fn set_limit(bytes: u64) {
    BODIES.limit.store(bytes, Ordering::Relaxed);
}

/// Returns the limit of this process in bytes.
pub fn limit() -> u64 {
    BODIES.limit.load(Ordering::Relaxed)
}

/// Returns the default limit for a process that may use `memory` bytes.
pub fn default_limit(memory: u64) -> u64 {
    (memory / DEFAULT_LIMIT_DIVISOR).min(MAX_DEFAULT_LIMIT)
}

/// The memory of one body. It counts until this is dropped.
#[derive(Debug)]
pub struct HeldMemory {
    pool: &'static BodyMemory,
    origin: BodyOrigin,
    bytes: AtomicU64,
    /// This body's part of the pool's overdraft.
    overdraft: AtomicU64,
}

impl HeldMemory {
    /// Creates an empty reservation.
    pub const fn new(origin: BodyOrigin) -> Self {
        Self::in_pool(&BODIES, origin)
    }

    /// Creates an empty reservation that a body and its reader share.
    pub fn for_unread_body(origin: BodyOrigin) -> Arc<Self> {
        Arc::new(Self::new(origin))
    }

    /// Creates an empty reservation for a large body that may contain its sender's token. Such
    /// bodies have 32 MiB together, apart from the limit of all others.
    pub fn for_unauthenticated_body() -> Arc<Self> {
        Arc::new(Self::in_pool(&UNAUTHENTICATED_BODIES, BodyOrigin::External))
    }

    /// Reserves memory for a body that the node already has.
    ///
    /// # Errors
    ///
    /// The bodies of this origin would need more memory than is left for them.
    pub fn for_body(origin: BodyOrigin, bytes: u64) -> Result<Self, BodyMemoryFull> {
        let memory = Self::new(origin);
        memory.grow_to(bytes)?;
        Ok(memory)
    }

    /// Reserves memory for a request body that has arrived in one piece, as a forwarded call does.
    ///
    /// # Errors
    ///
    /// The same as for [`HeldMemory::receive`].
    pub fn for_received_body(origin: BodyOrigin, bytes: u64) -> Result<Self, BodyMemoryFull> {
        let memory = Self::new(origin);
        memory.receive(bytes)?;
        Ok(memory)
    }

    /// Reserves memory for the head of an HTTP/2 request. Returns `None` if the head needs more
    /// than 16 KiB and such heads would exceed 64 MiB together.
    pub fn for_head(fields: usize, bytes: usize) -> Option<Self> {
        // Heads have no shares, because the node does not know their senders yet.
        let memory = Self::in_pool(&HEADS, BodyOrigin::Own);
        memory
            .grow_to((fields * FIELD_BYTES + bytes).saturating_sub(SMALL_HEAD) as u64)
            .ok()?;
        Some(memory)
    }

    /// Reserves memory for a tree that is parsed from the body of an app, outside of the compute
    /// pool.
    ///
    /// # Errors
    ///
    /// [`OverBudget::TooLarge`] if it can never fit, and otherwise [`OverBudget::NoMemory`].
    pub fn for_tree(bytes: u64) -> Result<Self, OverBudget> {
        let memory = Self::new(BodyOrigin::Own);
        if bytes > memory.max_bytes() {
            return Err(OverBudget::TooLarge);
        }

        memory
            .grow_to(bytes)
            .map_err(|_full| OverBudget::NoMemory)?;
        Ok(memory)
    }

    /// Reserves memory for a response, or for a body that the node keeps after its request has
    /// ended. It counts even above the limit, so that new bodies are refused.
    pub fn without_limit(origin: BodyOrigin, bytes: u64) -> Self {
        let memory = Self::new(origin);
        memory.grow_without_limit(bytes);
        memory
    }

    const fn in_pool(pool: &'static BodyMemory, origin: BodyOrigin) -> Self {
        Self {
            pool,
            origin,
            bytes: AtomicU64::new(0),
            overdraft: AtomicU64::new(0),
        }
    }

    /// The origin whose share this reservation uses.
    pub const fn origin(&self) -> BodyOrigin {
        self.origin
    }

    /// The number of reserved bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Records that `bytes` of a body have arrived so far. Only the body's reader may call this.
    ///
    /// # Errors
    ///
    /// The same as for [`HeldMemory::for_body`], but see [`SMALL_BODY`]. The reader must then drop
    /// what it has, because a larger body's reservation is released in the same step. Otherwise
    /// bodies that arrive together could all be refused for each other's parts.
    pub fn receive(&self, bytes: u64) -> Result<(), BodyMemoryFull> {
        let reserved = self.bytes();
        let additional = bytes.saturating_sub(reserved);
        if bytes <= SMALL_BODY {
            return self
                .grow_by(additional)
                .or_else(|_full| self.overdraw(additional));
        }

        let capacity = self.make_room(bytes, additional);
        let fits = |held: u64| held.saturating_add(additional) <= capacity;
        let (Ok(held) | Err(held)) =
            self.counter()
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |held| {
                    Some(if fits(held) {
                        held + additional
                    } else {
                        held - reserved
                    })
                });

        if !fits(held) {
            self.bytes.store(0, Ordering::Relaxed);
            return Err(BodyMemoryFull);
        }
        self.bytes.fetch_add(additional, Ordering::Relaxed);
        Ok(())
    }

    /// Grows the reservation to `bytes`. Only the body's reader may call this.
    ///
    /// # Errors
    ///
    /// The same as for [`HeldMemory::for_body`].
    pub fn grow_to(&self, bytes: u64) -> Result<(), BodyMemoryFull> {
        self.grow_by(bytes.saturating_sub(self.bytes()))
    }

    /// Grows or shrinks the reservation to `bytes`.
    ///
    /// # Errors
    ///
    /// The same as for [`HeldMemory::for_body`].
    pub fn resize(&self, bytes: u64) -> Result<(), BodyMemoryFull> {
        self.shrink_by(self.bytes().saturating_sub(bytes));
        self.grow_to(bytes)
    }

    /// The size that a large reservation of this origin can reach if there is no other.
    pub(crate) fn max_bytes(&self) -> u64 {
        let limit = self.pool.limit.load(Ordering::Relaxed);
        self.origin.share(limit) - headroom(limit)
    }

    pub(crate) fn shrink_by(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.counter().fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(crate) fn grow_by(&self, additional: u64) -> Result<(), BodyMemoryFull> {
        if additional == 0 {
            return Ok(());
        }

        let bytes = self.bytes().saturating_add(additional);
        let capacity = self.make_room(bytes, additional);
        let grown = |held: u64| {
            held.checked_add(additional)
                .filter(|held| *held <= capacity)
        };
        self.counter()
            .try_update(Ordering::Relaxed, Ordering::Relaxed, grown)
            .map_err(|_held| BodyMemoryFull)?;
        self.bytes.fetch_add(additional, Ordering::Relaxed);
        Ok(())
    }

    /// Drops stalled clients until this reservation can grow by `additional` to `bytes`, or none is
    /// left. Returns the capacity of its origin.
    fn make_room(&self, bytes: u64, additional: u64) -> u64 {
        loop {
            let capacity = self.pool.capacity(self.origin, bytes);
            let needed = self
                .counter()
                .load(Ordering::Relaxed)
                .saturating_add(additional);
            let may_help = std::ptr::eq(self.pool, &BODIES)
                && bytes <= self.max_bytes()
                && HELD_RESPONSES.load(Ordering::Relaxed) > 0;
            if needed <= capacity || !may_help || !responses::drop_stalled(self.origin) {
                return capacity;
            }
        }
    }

    /// Grows a small body beyond the share of its origin.
    ///
    /// The overdraft has its own counter, so that unread responses cannot use it up. The node's own
    /// small bodies are bounded only by the limits on concurrent requests.
    fn overdraw(&self, additional: u64) -> Result<(), BodyMemoryFull> {
        if self.origin == BodyOrigin::External {
            let ceiling = max_overdraft(self.pool.limit.load(Ordering::Relaxed));
            self.pool
                .overdraft
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |held| {
                    Some(held + additional).filter(|held| *held <= ceiling)
                })
                .map_err(|_held| BodyMemoryFull)?;
            self.overdraft.fetch_add(additional, Ordering::Relaxed);
        }

        self.grow_without_limit(additional);
        Ok(())
    }

    fn grow_without_limit(&self, additional: u64) {
        self.counter().fetch_add(additional, Ordering::Relaxed);
        self.bytes.fetch_add(additional, Ordering::Relaxed);
    }

    fn counter(&self) -> &AtomicU64 {
        match self.origin {
            BodyOrigin::Own => &self.pool.own,
            BodyOrigin::External => &self.pool.external,
        }
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.counter().fetch_sub(self.bytes(), Ordering::Relaxed);

        let overdraft = *self.overdraft.get_mut();
        if overdraft > 0 {
            self.pool.overdraft.fetch_sub(overdraft, Ordering::Relaxed);
        }
    }
}

/// The held bytes of a process by origin, and their common limit.
#[derive(Debug)]
struct BodyMemory {
    own: AtomicU64,
    external: AtomicU64,
    /// The bytes of small external bodies that were accepted beyond the share.
    overdraft: AtomicU64,
    limit: AtomicU64,
}

impl BodyMemory {
    const fn new(limit: u64) -> Self {
        Self {
            own: AtomicU64::new(0),
            external: AtomicU64::new(0),
            overdraft: AtomicU64::new(0),
            limit: AtomicU64::new(limit),
        }
    }

    /// Returns how many bytes the reservations of `origin` may have together, if one of them grows
    /// to `bytes`.
    fn capacity(&self, origin: BodyOrigin, bytes: u64) -> u64 {
        let limit = self.limit.load(Ordering::Relaxed);
        let taken_by_others = match origin {
            // Small bodies and responses may take the external clients beyond their share. That
            // must not shrink the node's own.
            BodyOrigin::Own => {
                let external = self.external.load(Ordering::Relaxed);
                external.min(BodyOrigin::External.share(limit))
            }
            BodyOrigin::External => self.own.load(Ordering::Relaxed),
        };

        let capacity = origin
            .share(limit)
            .min(limit.saturating_sub(taken_by_others));
        if bytes > LARGE_BODY {
            capacity.saturating_sub(headroom(limit))
        } else {
            capacity
        }
    }
}

impl BodyOrigin {
    /// Returns the most that this origin gets of `limit`.
    const fn share(self, limit: u64) -> u64 {
        match self {
            Self::Own => limit,
            Self::External => limit - limit / 4,
        }
    }
}

/// Returns the part of `limit` that large reservations leave to smaller ones.
const fn headroom(limit: u64) -> u64 {
    limit / 16
}

/// Returns by how much the small bodies of external clients may exceed their share of `limit`.
const fn max_overdraft(limit: u64) -> u64 {
    limit / 4
}

/// A response of the node itself, which counts until nothing needs its bytes any more.
pub struct HeldResponse {
    bytes: Bytes,
    _memory: HeldMemory,
}

impl HeldResponse {
    /// Wraps `bytes` so that they count until they are dropped, even above the limit. `memory` may
    /// already cover them.
    pub fn hold(bytes: Bytes, memory: HeldMemory) -> Bytes {
        if bytes.len() < SMALL_RESPONSE {
            return bytes;
        }

        memory.grow_without_limit((bytes.len() as u64).saturating_sub(memory.bytes()));
        HELD_RESPONSES.fetch_add(1, Ordering::Relaxed);
        Bytes::from_owner(Self {
            bytes,
            _memory: memory,
        })
    }

    /// Counts the bytes like [`hold`](Self::hold), for a response that the node can still refuse.
    ///
    /// # Errors
    ///
    /// The same as for [`HeldMemory::for_body`].
    pub fn try_hold(origin: BodyOrigin, bytes: Bytes) -> Result<Bytes, BodyMemoryFull> {
        if bytes.len() < SMALL_RESPONSE {
            return Ok(bytes);
        }

        let memory = HeldMemory::for_body(origin, bytes.len() as u64)?;
        Ok(Self::hold(bytes, memory))
    }
}

impl Drop for HeldResponse {
    fn drop(&mut self) {
        HELD_RESPONSES.fetch_sub(1, Ordering::Relaxed);
    }
}

impl AsRef<[u8]> for HeldResponse {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use BodyOrigin::{External, Own};

    use super::*;

    const MIB: u64 = 1 << 20;

    fn pool(limit: u64) -> &'static BodyMemory {
        Box::leak(Box::new(BodyMemory::new(limit)))
    }

    /// Reserves `bytes` as often as they fit.
    fn fill(pool: &'static BodyMemory, origin: BodyOrigin, bytes: u64) -> Vec<HeldMemory> {
        std::iter::repeat_with(|| HeldMemory::in_pool(pool, origin))
            .take_while(|body| body.grow_to(bytes).is_ok())
            .collect()
    }

    #[test]
    fn large_bodies_leave_memory_to_small_ones_and_external_clients_to_the_node() {
        let pool = pool(32 * MIB);
        let held = [
            fill(pool, External, 2 * MIB),
            fill(pool, External, MIB),
            fill(pool, Own, 2 * MIB),
            fill(pool, Own, MIB),
        ];
        assert_eq!(held.map(|bodies| bodies.len()), [11, 2, 3, 2]);
    }

    #[test]
    fn unread_responses_of_external_clients_leave_the_node_its_share() {
        let pool = pool(32 * MIB);
        let responses = HeldMemory::in_pool(pool, External);
        responses.grow_without_limit(100 * MIB);

        assert_eq!(fill(pool, External, MIB).len(), 0);
        assert_eq!(fill(pool, Own, MIB).len(), 8);
    }

    #[test]
    fn the_node_may_use_all_memory_and_a_small_body_still_arrives() {
        let pool = pool(32 * MIB);
        let own = fill(pool, Own, MIB);
        assert_eq!(own.len(), 32);

        let login = HeldMemory::in_pool(pool, External);
        assert_eq!(login.receive(SMALL_BODY), Ok(()));
        assert_eq!(login.receive(SMALL_BODY + 1), Err(BodyMemoryFull));
    }

    #[test]
    fn small_external_bodies_have_a_ceiling_that_unread_responses_do_not_lower() {
        let pool = pool(32 * MIB);
        let receive_small_bodies = |origin| -> Vec<_> {
            std::iter::repeat_with(|| HeldMemory::in_pool(pool, origin))
                .take(10_000)
                .take_while(|body| body.receive(SMALL_BODY).is_ok())
                .collect()
        };
        assert_eq!(
            receive_small_bodies(External).len() as u64,
            32 * MIB / SMALL_BODY
        );

        let responses = HeldMemory::in_pool(pool, External);
        responses.grow_without_limit(100 * MIB);
        let flood = receive_small_bodies(External);
        assert_eq!(flood.len() as u64, 8 * MIB / SMALL_BODY);
        assert_eq!(receive_small_bodies(Own).len(), 10_000);
    }

    #[test]
    fn of_bodies_that_arrive_together_as_many_complete_as_fit() {
        let pool = pool(10 * MIB);
        let mut bodies: Vec<_> = (0..10).map(|_| HeldMemory::in_pool(pool, Own)).collect();
        let mut refused = Vec::new();
        for arrived in 1..=3 * 16 {
            refused.extend(bodies.extract_if(.., |body| body.receive(arrived * MIB / 16).is_err()));
        }
        assert_eq!(bodies.len(), 3);

        drop((bodies, refused));
        assert_eq!(pool.own.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn bodies_have_one_limit_together_and_count_until_they_are_dropped() {
        let pool = pool(100);
        let [first, second, third] = [(); 3].map(|()| HeldMemory::in_pool(pool, Own));
        first.grow_to(60).unwrap();
        assert!(second.grow_to(41).is_err());
        second.grow_to(20).unwrap();
        second.grow_to(40).unwrap();
        second.grow_to(30).unwrap();
        assert!(second.grow_to(41).is_err() && third.grow_to(1).is_err());

        drop(first);
        third.grow_to(60).unwrap();
        drop((second, third));
        assert_eq!(pool.own.load(Ordering::Relaxed), 0);
        assert_eq!([400, u64::MAX].map(default_limit), [100, 1 << 30]);
    }
}
