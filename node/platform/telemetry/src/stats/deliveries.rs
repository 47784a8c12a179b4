//! Tracks the events and jobs that the app is handling, for operators. Also limits the names under
//! which publishers are counted, because publishers can invent any number of them.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_util::Instant;

use super::counts::{DeliveryKind, OTHER, SLOT_SECONDS, SLOTS, hash_key};
use super::text::ShortText;

/// How many lists of publishers there are. A topic's hash selects its list.
const PUBLISHER_LISTS: u64 = 64;
const MAX_PUBLISHERS_PER_LIST: usize = 16;
/// How long an idle publisher stays in its list: until its last event has left the statistics.
const PUBLISHER_IDLE_TIMEOUT: Duration = Duration::from_secs(SLOT_SECONDS * SLOTS as u64);
const PUBLISHER_BYTES: usize = 64;

/// A delivery to which the app has not responded yet.
#[derive(Clone, Copy)]
pub(super) struct UnansweredDelivery {
    pub kind: DeliveryKind,
    pub name: ShortText<128>,
    pub caller: ShortText<PUBLISHER_BYTES>,
    pub began: Instant,
}

/// The running deliveries and recent publishers of one node.
#[derive(Default)]
pub(super) struct DeliveryMemory {
    /// The deliveries in flight, oldest first. The concurrency of subscriptions and jobs limits
    /// their number.
    pub running: BTreeMap<u64, UnansweredDelivery>,
    last_key: u64,
    /// The hashed names in each list, with the times of their last events.
    publishers: BTreeMap<u64, BTreeMap<u64, Instant>>,
}

impl DeliveryMemory {
    /// Records the start of a delivery, and returns its key in `running`.
    pub fn begin(&mut self, delivery: UnansweredDelivery) -> u64 {
        self.last_key += 1;
        self.running.insert(self.last_key, delivery);
        self.last_key
    }

    /// Returns the caller under which an event is counted. Its `source` is an app id by default,
    /// but a publisher may give each event a different one.
    pub fn publisher<'a>(&mut self, topic: &str, source: &'a str, now: Instant) -> &'a str {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=PUBLISHER_BYTES).contains(&source.len()) || !source.bytes().all(is_plain) {
            return OTHER;
        }

        let publishers = self
            .publishers
            .entry(hash_key(topic) % PUBLISHER_LISTS)
            .or_default();
        let key = hash_key(source);
        if !publishers.contains_key(&key) {
            publishers.retain(|_, last| now.saturating_since(*last) < PUBLISHER_IDLE_TIMEOUT);
            if publishers.len() >= MAX_PUBLISHERS_PER_LIST {
                return OTHER;
            }
        }

        publishers.insert(key, now);
        source
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_has_few_publishers_and_idle_ones_make_room() {
        let mut memory = DeliveryMemory::default();
        let now = Instant(0);
        assert_eq!(
            ["shop", "", "/users/7"].map(|source| memory.publisher("t", source, now)),
            ["shop", OTHER, OTHER]
        );
        let named = (0..1_000)
            .filter(|n| memory.publisher("t", &format!("device-{n}"), now) != OTHER)
            .count();
        assert_eq!(named, MAX_PUBLISHERS_PER_LIST - 1);
        assert_eq!(memory.publisher("t", "shop", now), "shop");
        assert_eq!(
            memory.publisher("t", "bank", now.saturating_add(PUBLISHER_IDLE_TIMEOUT)),
            "bank"
        );
    }
}
