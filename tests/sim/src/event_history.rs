//! Checks what the simulation's publishers have sent against what subscribers have received.
//!
//! **Orders.** A publisher numbers them from 0 and assigns them to its keys round robin. It retries
//! a request until it gets 204, so an order may arrive twice. But a handler may begin only when the
//! earlier orders of its key are handled.
//!
//! **Increments** (the topic `ones`). Each adds 1 to the count of its request, in the state of one
//! actor. These requests are never retried, so each count must end as the size of its request. Only
//! a request without a 204 may leave 0. Some of the requests are delayed: later events overtake
//! them, and no turn for them may begin before they are due.

use std::collections::{BTreeMap, BTreeSet};

use crate::Verdict;

/// The consumer groups of the orders.
pub const GROUPS: [&str; 2] = ["billing", "audit"];
/// The number of partition keys per publisher.
const KEYS: u64 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NumberedOrder {
    pub publisher: u64,
    pub number: u64,
}

impl NumberedOrder {
    /// Returns the order's `partitionKey`.
    pub fn key(self) -> String {
        format!("{}-{}", self.publisher, self.number % KEYS)
    }

    /// Returns the number of earlier orders with the same key.
    fn rank(self) -> u64 {
        self.number / KEYS
    }
}

/// One publish request of `size` increments.
#[derive(Debug, Clone, Copy)]
pub struct IncrementBatch {
    pub size: u64,
    pub is_acknowledged: bool,
    /// The highest count that a turn has written. That turn may have failed.
    pub written: u64,
}

impl IncrementBatch {
    /// Returns whether the stored `count` is final. Fails if an event has taken effect twice.
    pub fn is_final_count(self, count: u64) -> Verdict<bool> {
        if count > self.size {
            return Err(format!(
                "{} events have added {count} to an actor",
                self.size
            ));
        }
        Ok(count == self.size || count == 0 && !self.is_acknowledged)
    }
}

#[derive(Default)]
pub struct EventHistory {
    /// The groups that have received an event.
    pub started_groups: BTreeSet<String>,
    /// The number of orders that each publisher has sent.
    pub sent: BTreeMap<u64, u64>,
    /// The number of orders acknowledged with 204.
    pub acknowledged: u64,
    /// How often a group has handled an order again.
    pub duplicates: u64,
    /// The batches of increments, indexed by request number.
    pub increments: Vec<IncrementBatch>,
    /// The number of distinct orders handled, per group and key.
    handled: BTreeMap<(String, String), u64>,
}

impl EventHistory {
    /// Checks that a handler may begin: the order was sent, and the earlier orders of its key are
    /// handled.
    pub fn check_delivery(&self, group: &str, order: NumberedOrder) -> Verdict {
        if order.number >= self.sent.get(&order.publisher).copied().unwrap_or(0) {
            return Err(format!("{group} gets {order:?}, which was never sent"));
        }

        let handled = self
            .handled
            .get(&(group.to_owned(), order.key()))
            .copied()
            .unwrap_or(0);
        if order.rank() > handled {
            return Err(format!(
                "{group} gets {order:?} after {handled} orders of its key, not {}",
                order.rank()
            ));
        }
        Ok(())
    }

    /// Records that a handler has succeeded. Its response may be lost.
    pub fn record_handled(&mut self, group: &str, order: NumberedOrder) {
        let handled = self
            .handled
            .entry((group.to_owned(), order.key()))
            .or_default();
        if order.rank() < *handled {
            self.duplicates += 1;
        } else {
            *handled += 1;
        }
    }

    /// Returns the number of unhandled orders over all groups, and the number of acknowledged
    /// increments that no turn has written.
    pub fn missing(&self) -> (u64, u64) {
        let orders = GROUPS.len() as u64 * self.sent.values().sum::<u64>()
            - self.handled.values().sum::<u64>();
        let acknowledged = self
            .increments
            .iter()
            .filter(|request| request.is_acknowledged);
        let increments = acknowledged
            .map(|request| request.size.saturating_sub(request.written))
            .sum();
        (orders, increments)
    }

    /// Returns the number of increments acknowledged with 204.
    pub fn acknowledged_increments(&self) -> u64 {
        self.increments
            .iter()
            .filter(|request| request.is_acknowledged)
            .map(|request| request.size)
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_that_overtakes_is_missing_or_was_never_sent_is_found() {
        let mut history = EventHistory {
            sent: [(0, KEYS + 1)].into(),
            ..EventHistory::default()
        };
        let [first, second, unsent] = [0, KEYS, KEYS + 1].map(|number| NumberedOrder {
            publisher: 0,
            number,
        });
        assert_eq!(history.check_delivery("audit", first), Ok(()));
        assert!(
            history.check_delivery("audit", second).is_err(),
            "the first handler has not ended"
        );
        history.record_handled("audit", first);
        assert_eq!(history.check_delivery("audit", second), Ok(()));
        assert!(
            history.check_delivery("billing", second).is_err()
                && history.check_delivery("audit", unsent).is_err()
        );
        history.record_handled("audit", first);
        assert_eq!(
            (history.duplicates, history.missing()),
            (1, (2 * KEYS + 1, 0))
        );
    }

    #[test]
    fn a_count_is_the_size_of_its_request_or_zero_without_an_acknowledgement() {
        for (is_acknowledged, expected) in [(true, Some(false)), (false, Some(true))] {
            let request = IncrementBatch {
                size: 2,
                is_acknowledged,
                written: 0,
            };
            let judged = [0, 1, 2, 3].map(|count| request.is_final_count(count).ok());
            assert_eq!(judged, [expected, Some(false), Some(true), None]);
        }
    }
}
