//! A limit that refuses a user who has many more permits than are free, so that no user can starve
//! the others. A user is any hashable key, such as an actor type or a client.
//!
//! The users are not in a table, which would need a lock and a limit of its own. Each user counts
//! in two counters that its hash selects, and the lower one is its count: a count-min sketch. Two
//! users share both counters once in a million cases. A client cannot cause that, because the hash
//! has a random key.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use http::Version;

/// A user may have this many times as many permits as are free. So one user leaves a quarter of all
/// permits, and several of them leave some, too.
pub const USER_SHARE_FACTOR: usize = 3;
/// The factor that applies to all users of a group together. They leave an eighth of the permits.
const GROUP_SHARE_FACTOR: usize = 7;
/// How many counters each of the two rows has.
const ROW_LEN: usize = 1_024;

/// A number of permits, of which no user gets all.
#[derive(Debug)]
pub struct FairShares {
    capacity: usize,
    taken: AtomicUsize,
    counters: Box<[AtomicU32]>,
    hasher: RandomState,
}

/// One permit. It is free again when this is dropped.
#[derive(Debug)]
pub struct FairPermit {
    shares: Arc<FairShares>,
    /// The hashes under which it counts.
    user_hash: u64,
    group_hash: Option<u64>,
}

impl FairShares {
    /// Creates a limit of `capacity` permits.
    pub fn new(capacity: usize) -> Arc<Self> {
        let counters = (0..2 * ROW_LEN).map(|_| AtomicU32::new(0)).collect();
        Arc::new(Self {
            capacity,
            taken: AtomicUsize::new(0),
            counters,
            hasher: RandomState::new(),
        })
    }

    /// Takes a permit for `user`. Returns `None` if it already has its share, or all permits are
    /// taken.
    pub fn try_acquire(self: &Arc<Self>, user: impl Hash) -> Option<FairPermit> {
        self.try_acquire_hashed(self.hasher.hash_one(user), None)
    }

    /// Takes a permit like [`try_acquire`](Self::try_acquire), for one of the users of a group. The
    /// group as a whole leaves permits, too.
    pub fn try_acquire_in_group(
        self: &Arc<Self>,
        group: impl Hash,
        user: impl Hash,
    ) -> Option<FairPermit> {
        let group = self.hasher.hash_one(group);
        self.try_acquire_hashed(self.hasher.hash_one((group, user)), Some(group))
    }

    /// Whether less than an eighth of the permits is free. A single user does not cause that.
    pub fn is_crowded(&self) -> bool {
        self.capacity
            .saturating_sub(self.taken.load(Ordering::Relaxed))
            < self.capacity / 8
    }

    fn try_acquire_hashed(self: &Arc<Self>, user: u64, group: Option<u64>) -> Option<FairPermit> {
        // `free` includes the requested permit.
        let free = self
            .capacity
            .saturating_sub(self.taken.fetch_add(1, Ordering::Relaxed));
        let user_count = self.increment(user);
        let group_count = match group {
            Some(group) => self.increment(group),
            None => 0,
        };

        // Create the permit before the check: if it is refused, dropping it lowers the counts
        // again.
        let permit = FairPermit {
            shares: self.clone(),
            user_hash: user,
            group_hash: group,
        };
        let is_within_share = user_count <= free.saturating_mul(USER_SHARE_FACTOR)
            && group_count <= free.saturating_mul(GROUP_SHARE_FACTOR);
        is_within_share.then_some(permit)
    }

    /// Counts one more permit under `hash`, and returns how many it has then.
    fn increment(&self, hash: u64) -> usize {
        let [first, second] = self
            .counters_for(hash)
            .map(|counter| counter.fetch_add(1, Ordering::Relaxed));
        first.min(second) as usize + 1
    }

    fn counters_for(&self, hash: u64) -> [&AtomicU32; 2] {
        [
            &self.counters[hash as usize % ROW_LEN],
            &self.counters[ROW_LEN + (hash >> 32) as usize % ROW_LEN],
        ]
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        for hash in std::iter::once(self.user_hash).chain(self.group_hash) {
            for counter in self.shares.counters_for(hash) {
                counter.fetch_sub(1, Ordering::Relaxed);
            }
        }
        self.shares.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The requests in progress on a port; clones share it. A request over HTTP/1 also occupies a
/// connection, and the port may have fewer of those.
#[derive(Debug, Clone)]
pub struct RequestShares {
    requests: Arc<FairShares>,
    connections: Arc<FairShares>,
}

/// The permits of one request. They are free again when this is dropped.
#[derive(Debug)]
pub struct RequestPermit {
    _request: FairPermit,
    _connection: Option<FairPermit>,
}

impl RequestShares {
    /// Creates the shares from the limits of a port. An eighth of the connections stays
    /// for other requests, and for refusals.
    pub fn new(requests: usize, connections: usize) -> Self {
        Self {
            requests: FairShares::new(requests),
            connections: FairShares::new(connections - connections / 8),
        }
    }

    /// Takes the permits for a request of this HTTP `version`. See [`FairShares::try_acquire`].
    pub fn try_acquire(&self, version: Version, user: impl Hash) -> Option<RequestPermit> {
        self.try_acquire_both(version, self.requests.hasher.hash_one(user), None)
    }

    /// Takes the permits for a user of a group. See [`FairShares::try_acquire_in_group`].
    pub fn try_acquire_in_group(
        &self,
        version: Version,
        group: impl Hash,
        user: impl Hash,
    ) -> Option<RequestPermit> {
        let group = self.requests.hasher.hash_one(group);
        self.try_acquire_both(
            version,
            self.requests.hasher.hash_one((group, user)),
            Some(group),
        )
    }

    /// Takes a request permit and, except for HTTP/2, a connection permit. Both count under the
    /// same hashes.
    fn try_acquire_both(
        &self,
        version: Version,
        user: u64,
        group: Option<u64>,
    ) -> Option<RequestPermit> {
        let connection = if version == Version::HTTP_2 {
            None
        } else {
            Some(self.connections.try_acquire_hashed(user, group)?)
        };
        Some(RequestPermit {
            _request: self.requests.try_acquire_hashed(user, group)?,
            _connection: connection,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn as_many_as_possible<T>(take: impl Fn() -> Option<T>) -> Vec<T> {
        (0..200).map_while(|_| take()).collect()
    }

    #[test]
    fn users_that_hang_leave_permits_for_others() {
        let shares = FairShares::new(100);
        let first = as_many_as_possible(|| shares.try_acquire("hangs"));
        assert!(!shares.is_crowded());
        let second = as_many_as_possible(|| shares.try_acquire("hangs, too"));
        assert_eq!((first.len(), second.len()), (75, 19));
        assert!(shares.is_crowded());
        assert!(shares.try_acquire("lives").is_some() && shares.try_acquire("hangs").is_none());
        drop(first);
        assert!(shares.try_acquire("hangs").is_some());
    }

    #[test]
    fn many_users_get_no_more_than_all_permits() {
        let shares = FairShares::new(10);
        let taken: Vec<_> = (0..20)
            .filter_map(|user| shares.try_acquire(user))
            .collect();
        assert_eq!(taken.len(), 10);
    }

    #[test]
    fn a_user_leaves_permits_to_its_group_and_a_group_to_other_groups() {
        let shares = FairShares::new(100);
        let first = as_many_as_possible(|| shares.try_acquire_in_group("hangs", 0));
        let others: Vec<_> = (1..100)
            .filter_map(|client| shares.try_acquire_in_group("hangs", client))
            .collect();
        assert_eq!((first.len(), others.len()), (75, 13));
        assert!(shares.try_acquire_in_group("lives", 0).is_some());
    }

    #[test]
    fn only_requests_over_http1_are_limited_by_connections() {
        let shares = RequestShares::new(100, 32);
        let over_http1 = as_many_as_possible(|| shares.try_acquire(Version::HTTP_11, "hangs"));
        let over_http2 = as_many_as_possible(|| shares.try_acquire(Version::HTTP_2, "hangs"));
        assert_eq!((over_http1.len(), over_http2.len()), (21, 75 - 21));
        assert!(shares.try_acquire(Version::HTTP_11, "lives").is_some());
    }
}
