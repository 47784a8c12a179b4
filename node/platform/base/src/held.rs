//! Limits the memory of all bodies that the node buffers completely. Without a common limit, many
//! requests that are each small enough could together use all memory of the machine.
//!
//! A body counts with its declared length (`Body::counted`), from its first bytes until
//! the request has its response.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use callboard_util::work::OverBudget;

/// The default limit is the memory divided by this number, and at most [`MAX_DEFAULT_LIMIT`].
const DEFAULT_LIMIT_DIVISOR: u64 = 4;
const MAX_DEFAULT_LIMIT: u64 = 1 << 30;

/// Smaller responses do not count: the number of concurrent requests is limited, so they need
/// little memory.
const SMALL_RESPONSE: usize = 64 << 10;
/// The size above which a body counts as large in [`HeldMemory::with_headroom`].
const LARGE_BODY: u64 = 1 << 20;

/// The bodies of this process.
static BODIES: BodyMemory = BodyMemory {
    held: AtomicU64::new(0),
    limit: AtomicU64::new(u64::MAX),
};

/// The large heads of HTTP/2 requests. They have a limit of their own, because a client needs no
/// token to send them.
static HEADS: BodyMemory = BodyMemory {
    held: AtomicU64::new(0),
    limit: AtomicU64::new(64 << 20),
};
/// The number of bytes of each head that do not count.
const SMALL_HEAD: usize = 16 << 10;
/// The memory that a header needs besides its text, in a map that has just doubled its capacity.
const FIELD_BYTES: usize = 144;

/// A process-wide count of held bytes, with its limit.
#[derive(Debug)]
struct BodyMemory {
    held: AtomicU64,
    limit: AtomicU64,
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

/// Returns the default limit for a process that may use `memory` bytes.
pub fn default_limit(memory: u64) -> u64 {
    (memory / DEFAULT_LIMIT_DIVISOR).min(MAX_DEFAULT_LIMIT)
}

/// The memory of one body. It counts until this is dropped.
#[derive(Debug)]
pub struct HeldMemory {
    pool: &'static BodyMemory,
    bytes: AtomicU64,
    leaves_headroom: bool,
}

impl Default for HeldMemory {
    fn default() -> Self {
        Self::in_pool(&BODIES)
    }
}

impl HeldMemory {
    /// Creates an empty reservation for a body from which nothing has been read yet.
    pub fn for_unread_body() -> Arc<Self> {
        Arc::default()
    }

    /// Creates an empty reservation for an external body, or for a parsed tree, which a few input
    /// bytes can make large.
    ///
    /// Such reservations leave a sixteenth of the limit to the calls of apps, and large ones leave
    /// a quarter.
    pub fn with_headroom() -> Self {
        Self {
            pool: &BODIES,
            bytes: AtomicU64::new(0),
            leaves_headroom: true,
        }
    }

    /// Reserves memory for a body whose length is known.
    ///
    /// # Errors
    ///
    /// All bodies together would be larger than the limit.
    pub fn for_body(bytes: u64) -> Result<Self, BodyMemoryFull> {
        let memory = Self::in_pool(&BODIES);
        memory.grow_to(bytes)?;
        Ok(memory)
    }

    /// Reserves memory for the head of an HTTP/2 request. Returns `None` if the head needs more
    /// than 16 KiB and such heads would exceed 64 MiB together.
    pub fn for_head(fields: usize, bytes: usize) -> Option<Self> {
        let memory = Self::in_pool(&HEADS);
        memory
            .grow_to((fields * FIELD_BYTES + bytes).saturating_sub(SMALL_HEAD) as u64)
            .ok()?;
        Some(memory)
    }

    /// Reserves memory for a tree that is parsed from a body outside of the compute pool.
    ///
    /// # Errors
    ///
    /// [`OverBudget::TooLarge`] or [`OverBudget::NoMemory`].
    pub fn for_tree(bytes: u64) -> Result<Self, OverBudget> {
        Self::for_body(bytes).map_err(|_full| {
            if bytes > Self::default().limit() {
                OverBudget::TooLarge
            } else {
                OverBudget::NoMemory
            }
        })
    }

    /// Reserves memory for a response, or for a body that the node keeps after its request has
    /// ended. It counts even above the limit, so that new bodies are refused.
    pub fn without_limit(bytes: u64) -> Self {
        BODIES.held.fetch_add(bytes, Ordering::Relaxed);
        Self {
            pool: &BODIES,
            bytes: AtomicU64::new(bytes),
            leaves_headroom: false,
        }
    }

    const fn in_pool(pool: &'static BodyMemory) -> Self {
        Self {
            pool,
            bytes: AtomicU64::new(0),
            leaves_headroom: false,
        }
    }

    /// The number of reserved bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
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

    /// The limit for all bodies, in bytes.
    pub fn limit(&self) -> u64 {
        self.pool.limit.load(Ordering::Relaxed)
    }

    /// How many bytes all bodies together may have when this one has grown to `bytes`.
    pub(crate) fn limit_at(&self, bytes: u64) -> u64 {
        let limit = self.pool.limit.load(Ordering::Relaxed);
        if !self.leaves_headroom {
            return limit;
        }
        let headroom_divisor = if bytes > LARGE_BODY { 4 } else { 16 };
        limit - limit / headroom_divisor
    }

    pub(crate) fn shrink_by(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.pool.held.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(crate) fn grow_by(&self, additional: u64) -> Result<(), BodyMemoryFull> {
        if additional == 0 {
            return Ok(());
        }

        let limit = self.limit_at(self.bytes().saturating_add(additional));
        let grown = |held: u64| held.checked_add(additional).filter(|held| *held <= limit);
        self.pool
            .held
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, grown)
            .map_err(|_held| BodyMemoryFull)?;
        self.bytes.fetch_add(additional, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.pool
            .held
            .fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}

/// A response that counts until nothing needs its bytes any more.
pub struct HeldResponse {
    bytes: Bytes,
    _memory: HeldMemory,
}

impl HeldResponse {
    /// Wraps `bytes` so that they count until they are dropped. `memory` is the result of
    /// [`reserve_declared`](Self::reserve_declared).
    pub fn hold(bytes: Bytes, memory: Option<HeldMemory>) -> Bytes {
        if bytes.len() < SMALL_RESPONSE {
            return bytes;
        }
        let memory = memory.unwrap_or_else(|| HeldMemory::without_limit(bytes.len() as u64));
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
    pub fn try_hold(bytes: Bytes) -> Result<Bytes, BodyMemoryFull> {
        if bytes.len() < SMALL_RESPONSE {
            return Ok(bytes);
        }
        let memory = HeldMemory::for_body(bytes.len() as u64)?;
        Ok(Self::hold(bytes, Some(memory)))
    }

    /// Reserves memory for a response whose length is declared. Returns `None` if the length is
    /// unknown or small.
    pub fn reserve_declared(length: Option<u64>) -> Option<HeldMemory> {
        length
            .filter(|length| *length >= SMALL_RESPONSE as u64)
            .map(HeldMemory::without_limit)
    }
}

impl AsRef<[u8]> for HeldResponse {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_inputs_leave_room_for_small_ones_and_those_for_apps() {
        static MEMORY: BodyMemory = BodyMemory {
            held: AtomicU64::new(0),
            limit: AtomicU64::new(16 << 20),
        };
        let fill = |mebibytes: u64, leaves_headroom: bool| -> Vec<HeldMemory> {
            let bodies = std::iter::repeat_with(|| HeldMemory {
                pool: &MEMORY,
                bytes: AtomicU64::new(0),
                leaves_headroom,
            });
            bodies
                .take_while(|body| body.grow_to(mebibytes << 20).is_ok())
                .collect()
        };
        let held = [fill(2, true), fill(1, true), fill(1, false)];
        assert_eq!(held.map(|bodies| bodies.len()), [6, 3, 1]);
    }

    #[test]
    fn bodies_have_one_limit_together_and_count_until_they_are_dropped() {
        static MEMORY: BodyMemory = BodyMemory {
            held: AtomicU64::new(0),
            limit: AtomicU64::new(100),
        };
        let (first, second, third) = (
            HeldMemory::in_pool(&MEMORY),
            HeldMemory::in_pool(&MEMORY),
            HeldMemory::in_pool(&MEMORY),
        );
        first.grow_to(60).unwrap();
        assert!(second.grow_to(41).is_err());
        second.grow_to(20).unwrap();
        second.grow_to(40).unwrap();
        second.grow_to(30).unwrap();
        assert!(second.grow_to(41).is_err() && third.grow_to(1).is_err());
        drop(first);
        third.grow_to(60).unwrap();
        drop((second, third));
        assert_eq!(MEMORY.held.load(Ordering::Relaxed), 0);
        assert_eq!([400, u64::MAX].map(default_limit), [100, 1 << 30]);
    }
}
