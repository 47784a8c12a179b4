//! Counts requests against quotas, in memory, for the `Quota` and `SpikeArrest` policies.
//!
//! Each key, usually a client, has a time window. A calendar window has fixed boundaries, a
//! flexible one begins with its first request, and a rolling one always covers the recent past. For
//! a distributed quota, the caller sends all requests of a key to one node's book.

use std::collections::HashMap;

use crate::outside::{QuotaKind, QuotaRequest, QuotaResponse, ScopedKey};

/// The maximum number of keys that one policy tracks. Expired windows are dropped to make space.
const MAX_KEYS: usize = 100_000;
/// The minimum time between scans for expired windows.
const CLEANUP_INTERVAL_MS: u64 = 1_000;
/// The number of time buckets into which a rolling window is divided.
const ROLLING_BUCKETS: i64 = 20;
/// How far in the future a count may be before the clock is assumed to have been set back.
const CLOCK_ROLLBACK_THRESHOLD_MS: i64 = 1_000;

/// The current windows of all quotas that one node counts.
#[derive(Debug, Default)]
pub struct QuotaBook {
    /// The windows of each policy, by store and scope. Each policy has its own limit of keys, so
    /// clients of one proxy do not affect others.
    policies: HashMap<(String, String), PolicyWindows>,
}

#[derive(Debug, Default)]
struct PolicyWindows {
    windows: HashMap<String, QuotaWindow>,
    cleaned_at: i64,
}

impl PolicyWindows {
    /// Returns the window of a key, creating it if needed, or `None` if there are too many keys.
    fn get_or_create(&mut self, key: &str, now: i64) -> Option<&mut QuotaWindow> {
        debug_assert!(
            self.windows.len() <= MAX_KEYS,
            "a policy tracks a limited number of keys"
        );

        if self.windows.len() >= MAX_KEYS && !self.windows.contains_key(key) {
            if now.abs_diff(self.cleaned_at) >= CLEANUP_INTERVAL_MS {
                self.cleaned_at = now;
                self.windows
                    .retain(|_, window| window.ends_at > now && !window.has_future_counts(now));
            }
            if self.windows.len() >= MAX_KEYS {
                return None;
            }
        }

        Some(self.windows.entry(key.to_owned()).or_default())
    }
}

#[derive(Debug, Default)]
struct QuotaWindow {
    /// The end of the window, in milliseconds since 1970.
    ends_at: i64,
    /// The start time and the count of each time bucket, the oldest first. Windows that do not roll
    /// have one.
    buckets: Vec<(i64, u64)>,
}

impl QuotaWindow {
    fn used(&self) -> u64 {
        self.buckets
            .iter()
            .map(|(_, count)| *count)
            .fold(0, u64::saturating_add)
    }

    /// Whether the clock was set back after the last count.
    fn has_future_counts(&self, now: i64) -> bool {
        self.buckets.last().is_some_and(|(started_at, _)| {
            *started_at > now.saturating_add(CLOCK_ROLLBACK_THRESHOLD_MS)
        })
    }

    /// Drops the counts that are outside of the window at `now`.
    fn advance(&mut self, request: &QuotaRequest, now: i64) {
        let window_ms = i64::try_from(request.window).unwrap_or(i64::MAX).max(1);

        // After the clock was set back, counts would stay until it reaches their time again. A
        // calendar window ends according to the new time anyway.
        if !matches!(request.kind, QuotaKind::Calendar { .. }) && self.has_future_counts(now) {
            self.buckets.clear();
            self.ends_at = now;
        }

        match request.kind {
            QuotaKind::Rolling => {
                self.buckets
                    .retain(|(started_at, _)| started_at.saturating_add(window_ms) > now);
                self.ends_at = now.saturating_add(window_ms);
            }
            QuotaKind::Flexible if now < self.ends_at => {}
            QuotaKind::Calendar { start } => {
                if now >= self.ends_at {
                    self.buckets.clear();
                }
                // Set each time: a late request from another node may have used the length of the
                // last month.
                self.ends_at = now
                    .saturating_sub(now.saturating_sub(start).rem_euclid(window_ms))
                    .saturating_add(window_ms);
            }
            QuotaKind::Flexible => {
                self.buckets.clear();
                self.ends_at = now.saturating_add(window_ms);
            }
        }
    }

    fn add(&mut self, request: &QuotaRequest, now: i64) {
        let bucket_ms = match request.kind {
            QuotaKind::Rolling => {
                (i64::try_from(request.window).unwrap_or(i64::MAX) / ROLLING_BUCKETS).max(1)
            }
            QuotaKind::Calendar { .. } | QuotaKind::Flexible => i64::MAX,
        };

        match self.buckets.last_mut() {
            Some((started_at, count)) if now.saturating_sub(*started_at) < bucket_ms => {
                *count = count.saturating_add(request.weight)
            }
            Some(_) | None => self.buckets.push((now, request.weight)),
        }
    }
}

impl QuotaBook {
    fn policy(&mut self, key: &ScopedKey) -> &mut PolicyWindows {
        self.policies
            .entry((key.store.clone(), key.scope.clone()))
            .or_default()
    }

    /// Whether the book has a window for this key.
    pub fn contains_key(&mut self, key: &ScopedKey) -> bool {
        self.policy(key).windows.contains_key(&key.key)
    }

    /// Returns the count of the request's key in the current window.
    pub fn used(&mut self, request: &QuotaRequest, now: i64) -> u64 {
        let window = self.policy(&request.key).windows.get_mut(&request.key.key);
        window.map_or(0, |window| {
            window.advance(request, now);
            window.used()
        })
    }

    /// Starts with the count of another node, unless this node already counts the key.
    pub fn take_over(&mut self, request: &QuotaRequest, used: u64, now: i64) {
        if used > 0
            && !self.contains_key(&request.key)
            && let Some(window) = self
                .policy(&request.key)
                .get_or_create(&request.key.key, now)
        {
            window.advance(request, now);
            window.buckets.push((now, used));
        }
    }

    /// Counts a request if it is allowed. `now` is in milliseconds since 1970.
    pub fn count(&mut self, request: &QuotaRequest, now: i64) -> QuotaResponse {
        let Some(window) = self
            .policy(&request.key)
            .get_or_create(&request.key.key, now)
        else {
            // There are too many keys, so requests of new clients are refused.
            return QuotaResponse {
                is_allowed: false,
                used: request.allowed,
                expires_at: now,
            };
        };

        window.advance(request, now);
        let is_allowed = window.used().saturating_add(request.weight) <= request.allowed;
        if is_allowed && request.weight > 0 {
            window.add(request, now);
        }

        QuotaResponse {
            is_allowed,
            used: window.used(),
            expires_at: window.ends_at,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(book: &mut QuotaBook, kind: QuotaKind, now: i64) -> bool {
        let key = ScopedKey {
            store: "Q".to_owned(),
            scope: String::new(),
            key: format!("{kind:?}"),
        };
        let request = QuotaRequest {
            key,
            allowed: 2,
            window: 1_000,
            kind,
            weight: 1,
            is_distributed: false,
        };
        book.count(&request, now).is_allowed
    }

    #[test]
    fn each_kind_has_its_window() {
        let mut book = QuotaBook::default();
        let mut at = |kind, times: &[i64]| {
            times
                .iter()
                .map(|now| allowed(&mut book, kind, *now))
                .collect::<Vec<_>>()
        };
        let calendar = QuotaKind::Calendar { start: 100 };
        assert_eq!(
            at(calendar, &[900, 950, 1_050, 1_100, 1_101, 1_102]),
            [true, true, false, true, true, false]
        );
        assert_eq!(
            at(QuotaKind::Flexible, &[900, 950, 1_850, 1_900]),
            [true, true, false, true]
        );
        assert_eq!(
            at(QuotaKind::Rolling, &[900, 1_500, 1_850, 1_900, 1_950]),
            [true, true, false, true, false]
        );
    }

    #[test]
    fn a_window_does_not_last_until_a_clock_that_was_set_back_has_caught_up() {
        let mut book = QuotaBook::default();
        for kind in [QuotaKind::Flexible, QuotaKind::Rolling] {
            let at = [90_000, 90_001, 90_002, 10_000, 10_001, 10_002];
            assert_eq!(
                at.map(|now| allowed(&mut book, kind, now)),
                [true, true, false, true, true, false],
                "{kind:?}"
            );
        }
    }

    #[test]
    fn a_late_request_does_not_lengthen_the_next_month() {
        let month = |start, window| QuotaRequest {
            key: ScopedKey {
                store: "Q".to_owned(),
                scope: String::new(),
                key: "a".to_owned(),
            },
            allowed: 2,
            window,
            kind: QuotaKind::Calendar { start },
            weight: 1,
            is_distributed: true,
        };
        let (january, february) = (month(0, 31), month(31, 28));
        let mut book = QuotaBook::default();
        let used = [
            (&january, 30),
            (&january, 31),
            (&february, 32),
            (&february, 59),
        ];
        assert_eq!(
            used.map(|(request, now)| book.count(request, now).used),
            [1, 1, 2, 1]
        );
    }

    #[test]
    fn another_node_goes_on_with_the_count() {
        let key = ScopedKey {
            store: "Q".to_owned(),
            scope: String::new(),
            key: "a".to_owned(),
        };
        let kind = QuotaKind::Calendar { start: 0 };
        let request = QuotaRequest {
            key,
            allowed: 3,
            window: 1_000,
            kind,
            weight: 1,
            is_distributed: true,
        };
        let (mut before, mut after) = (QuotaBook::default(), QuotaBook::default());
        assert_eq!(
            [100, 101].map(|now| before.count(&request, now).used),
            [1, 2]
        );
        let used = before.used(&request, 200);
        // Two requests may ask at the same time.
        (0..2).for_each(|_| after.take_over(&request, used, 200));
        assert_eq!(
            [300, 400].map(|now| after.count(&request, now).is_allowed),
            [true, false]
        );
        assert!(after.count(&request, 1_000).is_allowed);
        assert_eq!(before.used(&request, 1_000), 0);
    }
}
