//! A limit for work that waits: permits for all users, and a few that are reserved for each one. A
//! user is a name, such as that of an actor type or an app.
//!
//! If the work of one user hangs, it can hold all common permits. The other users then continue
//! with their reserved ones. While common permits are left, the user does not matter.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of users above which those that neither hold a reserved permit nor wait are removed.
const MAX_USERS: usize = 1_024;
/// How many permits [`PermitShares::new`] reserves for each user.
const RESERVED: usize = 16;

/// Permits of which no user can hold all.
#[derive(Debug)]
pub struct PermitShares {
    common: Arc<Semaphore>,
    reserved_per_user: usize,
    reserved: Mutex<HashMap<String, Arc<Semaphore>>>,
}

impl PermitShares {
    /// Creates `common` permits for all users, and 16 more for each one.
    pub fn new(common: usize) -> Self {
        Self::with_reserved(common, RESERVED)
    }

    /// Creates `common` permits for all users, and `reserved_per_user` more for each one.
    pub fn with_reserved(common: usize, reserved_per_user: usize) -> Self {
        Self {
            common: Arc::new(Semaphore::new(common)),
            reserved_per_user,
            reserved: Mutex::default(),
        }
    }

    /// Creates `permits` for each user, and no common ones. In front of a queue, this limits how
    /// many places of it one user can take.
    pub fn per_user(permits: usize) -> Self {
        Self::with_reserved(0, permits)
    }

    /// The permits for all users.
    pub fn common(&self) -> &Semaphore {
        &self.common
    }

    /// Takes a common permit or a reserved one. Returns `None` if the user would have to wait.
    pub fn try_permit(&self, user: &str) -> Option<OwnedSemaphorePermit> {
        self.common
            .clone()
            .try_acquire_owned()
            .or_else(|_full| self.reserved_for(user).try_acquire_owned())
            .ok()
    }

    /// Waits for a common permit or a reserved one. Returns `None` if [`common`](Self::common) was
    /// closed.
    pub async fn permit(&self, user: &str) -> Option<OwnedSemaphorePermit> {
        if let Some(permit) = self.try_permit(user) {
            return Some(permit);
        }

        let common = self.common.clone();
        let reserved = self.reserved_for(user);
        tokio::select! {
            biased;
            permit = common.acquire_owned() => permit.ok(),
            permit = reserved.acquire_owned() => permit.ok(),
        }
    }

    fn reserved_for(&self, user: &str) -> Arc<Semaphore> {
        let mut users = self.reserved.lock();
        if let Some(existing) = users.get(user) {
            return existing.clone();
        }

        if users.len() >= MAX_USERS {
            users.retain(|_, permits| Arc::strong_count(permits) > 1);
        }
        let permits = Arc::new(Semaphore::new(self.reserved_per_user));
        users.insert(user.to_owned(), permits.clone());
        permits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_user_whose_work_hangs_leaves_permits_to_the_others() {
        let permits = PermitShares::with_reserved(2, 1);
        let mut held: Vec<_> = (0..10).map_while(|_| permits.try_permit("hangs")).collect();
        assert_eq!(held.len(), 3);
        let mut next = Box::pin(permits.permit("hangs"));
        assert!(futures_util::poll!(&mut next).is_pending());
        assert!(permits.try_permit("works").is_some());
        held.pop();
        assert!(next.await.is_some());
    }
}
