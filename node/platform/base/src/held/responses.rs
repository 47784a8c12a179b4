//! Limits the memory of large responses, from when the node begins to read one until its client has
//! taken it.
//!
//! The node cannot refuse a response whose request has had its effect. So it makes room in two other
//! ways. A producer waits for a [`ResponseRoom`] before it reads. And a server keeps each large
//! response here, as an [`UnreadResponse`], from which it can be taken away if its client is slow.
//! The client that has read nothing for the longest time is the first to lose its response.
//!
//! | responses together | what happens |
//! |---|---|
//! | half of the limit | producers wait, and drop stalled clients, and then those that take long |
//! | the limit | each new response drops stalled clients |
//! | twice the limit | it drops the slowest clients, even if they have not stalled |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf, Bytes};
use callboard_util::Instant;
use parking_lot::Mutex;

use super::{BodyOrigin, RETRY_INTERVAL, SMALL_RESPONSE};
use crate::clock;

/// A client that has read nothing for this long has stalled.
const STALL_TIME: Duration = Duration::from_millis(250);

/// A client that takes longer than this for a response loses it if a producer waits for the room.
const MAX_READ_TIME: Duration = Duration::from_secs(2);

static RESPONSES: Mutex<ResponseTable> = Mutex::new(ResponseTable::new());
/// Producers wait for this lock, which is fair.
static WAITING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The memory for a response that the node still reads or builds. It counts until this is dropped.
#[derive(Debug)]
pub struct ResponseRoom {
    bytes: u64,
}

impl ResponseRoom {
    /// Waits until there is room, and reserves `bytes`.
    pub async fn wait_for(bytes: u64) -> Self {
        let _first = WAITING.lock().await;
        loop {
            if let Some(room) = Self::reserve(bytes) {
                return room;
            }
            let dropped = RESPONSES.lock().pop_for_producer(clock::monotonic());
            match dropped {
                Some(entry) => (entry.on_dropped)(),
                None => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Reserves `bytes` if there is room, and no other producer waits for it.
    pub fn try_reserve(bytes: u64) -> Option<Self> {
        let _first = WAITING.try_lock().ok()?;
        Self::reserve(bytes)
    }

    /// Grows the reservation without waiting, because producers that hold some room must not wait
    /// for each other.
    pub fn grow_to(&mut self, bytes: u64) {
        if bytes > self.bytes {
            RESPONSES.lock().bytes += bytes - self.bytes;
            self.bytes = bytes;
        }
    }

    /// The last reservation may exceed the room, so that a response of any size gets its turn.
    fn reserve(bytes: u64) -> Option<Self> {
        let mut table = RESPONSES.lock();
        (table.bytes < super::limit() / 2).then(|| {
            table.bytes += bytes;
            Self { bytes }
        })
    }
}

impl Drop for ResponseRoom {
    fn drop(&mut self) {
        RESPONSES.lock().bytes -= self.bytes;
    }
}

/// The part of a response that its client has not read yet.
#[derive(Debug)]
pub struct UnreadResponse {
    key: UnreadKey,
    remaining: usize,
}

impl UnreadResponse {
    /// Keeps `bytes` for a client of this `origin`. `on_dropped` is called if the client loses them.
    pub fn new(
        bytes: Bytes,
        origin: BodyOrigin,
        on_dropped: impl FnOnce() + Send + 'static,
    ) -> Self {
        let remaining = bytes.len();
        let now = clock::monotonic();
        let (key, dropped) = {
            let mut table = RESPONSES.lock();
            let dropped = table.make_room(now, super::limit());
            (
                table.insert(now, bytes, origin, Box::new(on_dropped)),
                dropped,
            )
        };

        for entry in dropped {
            (entry.on_dropped)();
        }
        Self { key, remaining }
    }

    /// How many bytes are left.
    pub fn remaining(&self) -> usize {
        self.remaining
    }

    /// Takes up to `max` bytes. Returns `None` if the client has lost the response.
    pub fn take(&mut self, max: usize) -> Option<Bytes> {
        let piece = RESPONSES
            .lock()
            .advance(&mut self.key, max, clock::monotonic())?;
        self.remaining -= piece.len();

        // A slice would keep the whole response in memory.
        Some(Bytes::copy_from_slice(&piece))
    }
}

impl Drop for UnreadResponse {
    fn drop(&mut self) {
        let _freed_without_lock = RESPONSES.lock().remove(self.key);
    }
}

/// Makes room for a request's body of this `origin`: takes a response that may count against that
/// room from the client that has stalled for the longest time. Returns `false` if there is none.
pub(super) fn drop_stalled(origin: BodyOrigin) -> bool {
    let is_in_the_way = |entry: &UnreadEntry| {
        entry.size >= SMALL_RESPONSE as u64 && (origin == BodyOrigin::Own || entry.origin == origin)
    };
    let dropped = RESPONSES
        .lock()
        .pop_slowest(clock::monotonic(), STALL_TIME, is_in_the_way);
    dropped.map(|entry| (entry.on_dropped)()).is_some()
}

/// When the client last read, and a number that makes the key unique.
type UnreadKey = (Instant, u64);

struct UnreadEntry {
    rest: Bytes,
    /// The first length of `rest`. All of it stays allocated.
    size: u64,
    origin: BodyOrigin,
    /// When the client got the response.
    since: Instant,
    on_dropped: Box<dyn FnOnce() + Send>,
}

struct ResponseTable {
    /// The bytes of all rooms and of all unread responses.
    bytes: u64,
    unread: BTreeMap<UnreadKey, UnreadEntry>,
    last_number: u64,
}

impl ResponseTable {
    const fn new() -> Self {
        Self {
            bytes: 0,
            unread: BTreeMap::new(),
            last_number: 0,
        }
    }

    fn insert(
        &mut self,
        now: Instant,
        rest: Bytes,
        origin: BodyOrigin,
        on_dropped: Box<dyn FnOnce() + Send>,
    ) -> UnreadKey {
        let size = rest.len() as u64;
        self.bytes += size;
        self.last_number += 1;

        let key = (now, self.last_number);
        let entry = UnreadEntry {
            rest,
            size,
            origin,
            since: now,
            on_dropped,
        };
        self.unread.insert(key, entry);
        key
    }

    fn advance(&mut self, key: &mut UnreadKey, max: usize, now: Instant) -> Option<Bytes> {
        let mut entry = self.unread.remove(key)?;
        let piece = entry.rest.copy_to_bytes(max.min(entry.rest.len()));

        key.0 = now;
        self.unread.insert(*key, entry);
        Some(piece)
    }

    fn remove(&mut self, key: UnreadKey) -> Option<UnreadEntry> {
        let entry = self.unread.remove(&key)?;
        self.bytes -= entry.size;
        Some(entry)
    }

    /// Removes the responses that must go before another one is added.
    fn make_room(&mut self, now: Instant, limit: u64) -> Vec<UnreadEntry> {
        let mut dropped = Vec::new();
        while self.bytes > limit {
            let min_stall = if self.bytes > limit.saturating_mul(2) {
                Duration::ZERO
            } else {
                STALL_TIME
            };
            match self.pop_slowest(now, min_stall, |_| true) {
                Some(entry) => dropped.push(entry),
                None => break,
            }
        }
        dropped
    }

    /// Removes a stalled response, or else the oldest one if its client takes too long.
    fn pop_for_producer(&mut self, now: Instant) -> Option<UnreadEntry> {
        self.pop_slowest(now, STALL_TIME, |_| true).or_else(|| {
            let (&key, oldest) = self.unread.iter().min_by_key(|(_, entry)| entry.since)?;
            let is_overdue = now.saturating_since(oldest.since) >= MAX_READ_TIME;
            is_overdue.then(|| self.remove(key))?
        })
    }

    fn pop_slowest(
        &mut self,
        now: Instant,
        min_stall: Duration,
        is_eligible: impl Fn(&UnreadEntry) -> bool,
    ) -> Option<UnreadEntry> {
        let entries = self.unread.iter();
        let mut stalled =
            entries.take_while(|((read_at, _), _)| now.saturating_since(*read_at) >= min_stall);
        let (&key, _) = stalled.find(|(_, entry)| is_eligible(entry))?;
        self.remove(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 20;

    /// Adds responses of ten bytes, each of which consists of its number.
    fn table_of(count: u8) -> (ResponseTable, Vec<UnreadKey>) {
        let mut table = ResponseTable::new();
        let keys = (0..count)
            .map(|number| {
                table.insert(
                    Instant(1),
                    vec![number; 10].into(),
                    BodyOrigin::Own,
                    Box::new(|| {}),
                )
            })
            .collect();
        (table, keys)
    }

    fn numbers(dropped: &[UnreadEntry]) -> Vec<u8> {
        dropped.iter().map(|entry| entry.rest[0]).collect()
    }

    #[test]
    fn above_the_limit_only_stalled_clients_lose_their_responses() {
        let (mut table, mut keys) = table_of(4);
        assert!(table.make_room(Instant(2), LIMIT).is_empty());

        let later = Instant(1).saturating_add(STALL_TIME);
        assert_eq!(table.advance(&mut keys[0], 3, later).unwrap(), [0; 3][..]);
        assert_eq!(numbers(&table.make_room(later, LIMIT)), [1, 2]);

        assert!(table.advance(&mut keys[1], 3, later).is_none());
        assert_eq!(table.advance(&mut keys[0], 9, later).unwrap(), [0; 7][..]);
        assert_eq!(table.bytes, LIMIT);
    }

    #[test]
    fn a_waiting_producer_drops_a_client_that_reads_steadily_but_takes_too_long() {
        let (mut table, mut keys) = table_of(1);
        for (after, is_dropped) in [(MAX_READ_TIME / 2, false), (MAX_READ_TIME, true)] {
            let now = Instant(1).saturating_add(after);
            table.advance(&mut keys[0], 1, now);
            assert_eq!(table.pop_for_producer(now).is_some(), is_dropped);
        }
    }

    #[test]
    fn above_twice_the_limit_the_slowest_client_loses_its_response_at_once() {
        let (mut table, mut keys) = table_of(5);
        table.advance(&mut keys[0], 1, Instant(2));
        assert_eq!(numbers(&table.make_room(Instant(3), LIMIT)), [1]);
    }
}
