//! Tracks the leases of instances and decides when they expire.
//!
//! An instance stays in the registry as long as its app sends heartbeats. The log does not hold
//! them: the node that leads the registry's group keeps the time of each instance in a
//! [`LeaseTable`]. This node
//!
//! - creates the table with [`LeaseTable::from_store`] when it becomes the leader, and drops it
//!   when it no longer is;
//! - calls [`LeaseTable::apply_change`] with every row change, and [`LeaseTable::renew`] with every
//!   key in [`Transaction::renewed`](crate::Transaction::renewed);
//! - polls once a second for the [`LeaseTable::expired`] instances, and commits what
//!   [`remove_expired`](super::instances::remove_expired) writes;
//! - checks the [`LeaseTable::pulled`] instances, which send no heartbeats, and renews the leases
//!   of those that respond;
//! - calls [`LeaseTable::restart`] after it was paused, or cut off from the clients: their
//!   heartbeats could not arrive.
//!
//! Every `now` is the time of a monotonic clock.
//!
//! If most instances stop sending heartbeats at the same time, the cause is probably the network.
//! Then an old list is better for clients than an empty one. So if at least 80 % of all instances
//! are unresponsive, expired ones stay for another lifetime. An instance that unregisters is
//! removed at once.
//!
//! An instance is unresponsive when half of its lifetime has passed without a heartbeat. The end of
//! its lease would be too late: heartbeats are spread over their interval, so the first instances
//! would be removed before the leases of the others end.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::keys::{RegistryTable, decode_parts};
use crate::model::{HealthCheck, MicroServiceInstance};
use crate::store::{RowChange, RowStore};

/// How long an instance stays after its lease has expired, as in ServiceComb's Service Center.
const EXPIRY_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The minimum number of leases for the protection against mass expiry to apply.
const MIN_PROTECTED: usize = 6;
/// The maximum extra lifetime of instances that expired together.
const MAX_EXTENSION: Duration = Duration::from_secs(600);
/// The maximum number of instances that [`LeaseTable::expired`] returns, for removal in one
/// transaction.
pub(crate) const MAX_EXPIRED: usize = 1_000;
/// The maximum number of leases that [`LeaseTable::expired`] examines, so that it does not delay
/// heartbeats.
const MAX_SCANNED: usize = 20_000;

/// Applies defaults and minimums to the health check that an instance requested.
pub(crate) fn effective_check(requested: Option<HealthCheck>) -> HealthCheck {
    let default = HealthCheck {
        mode: "push".to_owned(),
        interval: 30,
        times: 3,
        ..HealthCheck::default()
    };

    match requested {
        None => default,
        Some(pull) if pull.mode == "pull" => HealthCheck {
            interval: default.interval,
            times: default.times,
            ..pull
        },
        Some(push) => HealthCheck {
            interval: push.interval.max(5),
            times: push.times.max(3),
            ..push
        },
    }
}

/// Returns how long an instance stays after a heartbeat.
pub(crate) fn time_to_live(check: Option<HealthCheck>) -> Duration {
    let HealthCheck {
        interval, times, ..
    } = effective_check(check);
    Duration::from_secs(
        interval
            .saturating_mul(times.saturating_add(1))
            .unsigned_abs(),
    )
}

/// The leases of all instances, by row key. There may be many, so leases and timers share each key.
#[derive(Debug, Clone, Default)]
pub struct LeaseTable {
    leases: HashMap<Arc<[u8]>, InstanceLease>,
    /// When to check each lease next. A heartbeat updates only the lease, and its timer is
    /// rescheduled when it fires.
    timers: BTreeSet<(Duration, Arc<[u8]>)>,
    /// The number of leases that are not in [`LeasePhase::Live`].
    unresponsive_count: usize,
    /// The instances with the health mode `pull`.
    pulled: BTreeSet<Bytes>,
    /// The persistent instances of Nacos, which have no lease.
    persistent: BTreeSet<Bytes>,
}

#[derive(Debug, Clone)]
struct InstanceLease {
    time_to_live: Duration,
    expires_at: Duration,
    /// When its entry in the timers is due.
    timer: Duration,
    phase: LeasePhase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeasePhase {
    Live,
    /// Half of the lifetime has passed without a heartbeat.
    Unresponsive,
    /// The instance is to be removed when its timer next fires.
    Ending,
}

impl LeaseTable {
    /// Builds the table for a new leader, giving every instance a full lease.
    pub fn from_store(store: &RowStore, now: Duration) -> Self {
        let mut table = Self::default();
        for row in store.scan(&[RegistryTable::Instance as u8]) {
            table.begin_row(row.key(), row.value(), now);
        }
        table
    }

    /// The number of instances that have a lease.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether no instance has a lease.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Begins or ends a lease if the change adds or removes an instance, or changes its lifetime.
    pub fn apply_change(&mut self, change: &RowChange, now: Duration) {
        if !RegistryTable::Instance.contains(&change.key) {
            return;
        }

        match (&change.before, &change.after) {
            (None, Some(row)) => self.begin_row(&change.key, row.value(), now),
            (_, None) => self.end(&change.key),
            (Some(old), Some(new)) if lease_terms(old.value()) != lease_terms(new.value()) => {
                self.begin_row(&change.key, new.value(), now);
            }
            (Some(_), Some(_)) => {}
        }
    }

    fn begin_row(&mut self, key: &[u8], row: &[u8], now: Duration) {
        let Some(check) = lease_terms(row) else {
            self.end(key);
            self.persistent.insert(Bytes::copy_from_slice(key));
            return;
        };

        let is_pulled = check.mode == "pull";
        self.begin(key, time_to_live(Some(check)), now);
        if is_pulled {
            self.pulled.insert(Bytes::copy_from_slice(key));
        }
    }

    /// The row keys of the instances with the health mode `pull`.
    pub fn pulled(&self) -> Vec<Bytes> {
        self.pulled.iter().cloned().collect()
    }

    /// The row keys of the persistent instances of Nacos.
    pub fn persistent(&self) -> Vec<Bytes> {
        self.persistent.iter().cloned().collect()
    }

    /// Gives the instance with this row key a lease that begins at `now`, the time of a monotonic
    /// clock.
    pub fn begin(&mut self, key: &[u8], time_to_live: Duration, now: Duration) {
        self.end(key);
        let key: Arc<[u8]> = key.into();
        let timer = now.saturating_add(time_to_live / 2);
        let expires_at = now.saturating_add(time_to_live);

        self.timers.insert((timer, key.clone()));
        self.leases.insert(
            key,
            InstanceLease {
                time_to_live,
                expires_at,
                timer,
                phase: LeasePhase::Live,
            },
        );
    }

    /// Renews the lease of an instance. If it has none, the instance is gone, and nothing happens.
    pub fn renew(&mut self, key: &[u8], now: Duration) {
        if let Some(lease) = self.leases.get_mut(key) {
            if lease.phase != LeasePhase::Live {
                self.unresponsive_count -= 1;
            }
            lease.renew(now);
        }
    }

    pub(crate) fn end(&mut self, key: &[u8]) {
        self.pulled.remove(key);
        self.persistent.remove(key);
        if let Some((key, lease)) = self.leases.remove_entry(key) {
            if lease.phase != LeasePhase::Live {
                self.unresponsive_count -= 1;
            }
            self.timers.remove(&(lease.timer, key));
        }
    }

    /// Lets the leases of the instances with these ids expire at `now`. A heartbeat still saves
    /// them.
    pub fn end_early(&mut self, instance_ids: &BTreeSet<String>, now: Duration) {
        if instance_ids.is_empty() {
            return;
        }

        for (key, lease) in &mut self.leases {
            if decode_parts(key)
                .last()
                .is_some_and(|id| instance_ids.contains(id))
            {
                self.unresponsive_count += usize::from(lease.phase == LeasePhase::Live);
                self.timers.remove(&(lease.timer, key.clone()));
                self.timers.insert((now, key.clone()));
                (lease.phase, lease.timer) = (LeasePhase::Ending, now);
            }
        }
    }

    /// Gives every instance a full lease again.
    pub fn restart(&mut self, now: Duration) {
        for lease in self.leases.values_mut() {
            lease.renew(now);
        }
        self.unresponsive_count = 0;
    }

    /// Fires the due timers and returns the instances to remove, at most `MAX_EXPIRED`.
    ///
    /// An instance that is not removed is returned again after two seconds, unless a heartbeat
    /// arrives.
    pub fn expired(&mut self, now: Duration) -> Vec<Bytes> {
        debug_assert_eq!(
            self.timers.len(),
            self.leases.len(),
            "each lease has one timer"
        );
        debug_assert!(
            self.unresponsive_count <= self.leases.len(),
            "an unresponsive lease is counted once"
        );

        let mut expired = Vec::new();
        for _ in 0..MAX_SCANNED {
            if expired.len() == MAX_EXPIRED
                || self.timers.first().is_none_or(|(due_at, _)| *due_at > now)
            {
                break;
            }
            let Some((due_at, key)) = self.timers.pop_first() else {
                break;
            };

            // At least 80 % are unresponsive: see the module's documentation.
            let is_mass_expiry = self.leases.len() >= MIN_PROTECTED
                && self.unresponsive_count * 5 >= self.leases.len() * 4;
            let Some(lease) = self.leases.get_mut(&key) else {
                continue;
            };

            (lease.phase, lease.timer) = match lease.phase {
                // A heartbeat has come since the timer was set.
                LeasePhase::Live if lease.unresponsive_at() > due_at => {
                    (LeasePhase::Live, lease.unresponsive_at())
                }
                LeasePhase::Live => {
                    self.unresponsive_count += 1;
                    (
                        LeasePhase::Unresponsive,
                        lease.expires_at.saturating_add(EXPIRY_GRACE_PERIOD),
                    )
                }
                LeasePhase::Unresponsive if is_mass_expiry => (
                    LeasePhase::Ending,
                    lease
                        .expires_at
                        .saturating_add(lease.time_to_live.min(MAX_EXTENSION)),
                ),
                LeasePhase::Unresponsive | LeasePhase::Ending => {
                    expired.push(Bytes::copy_from_slice(&key));
                    (LeasePhase::Ending, now.saturating_add(EXPIRY_GRACE_PERIOD))
                }
            };
            self.timers.insert((lease.timer, key));
        }

        expired
    }
}

impl InstanceLease {
    fn renew(&mut self, now: Duration) {
        self.expires_at = now.saturating_add(self.time_to_live);
        self.phase = LeasePhase::Live;
    }

    /// When the instance becomes unresponsive, unless a heartbeat arrives first.
    fn unresponsive_at(&self) -> Duration {
        self.expires_at.saturating_sub(self.time_to_live / 2)
    }
}

/// Returns the health check of an instance, or `None` if it is persistent and so has no lease.
fn lease_terms(row: &[u8]) -> Option<HealthCheck> {
    // A row that cannot be read gets the default lifetime, so that it does not stay forever.
    let instance: MicroServiceInstance = serde_json::from_slice(row).unwrap_or_default();
    (!instance.is_persistent()).then(|| effective_check(instance.health_check))
}

#[cfg(test)]
mod tests;
