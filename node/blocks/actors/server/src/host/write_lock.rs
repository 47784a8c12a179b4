//! A lock per actor, so that only one write of an actor is in flight at a time.
//!
//! The writes of an activation are numbered, and the partition refuses a number that comes after a
//! higher one. A write therefore holds the actor's lock from when it gets its number until it has
//! a response. Different actors do not wait for each other.

use std::collections::HashMap;
use std::sync::Arc;

use callboard_types::ActorKey;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

type ActorLocks = Arc<Mutex<HashMap<ActorKey, Arc<AsyncMutex<()>>>>>;

/// The locks of all actors that have a write in flight; clones share them.
#[derive(Clone, Default)]
pub struct WriteLock {
    locks: ActorLocks,
}

/// Holds an actor's lock while one write is in flight.
pub struct WriteLockGuard {
    locks: ActorLocks,
    actor: ActorKey,
    held: Option<OwnedMutexGuard<()>>,
}

impl WriteLock {
    /// Waits until no earlier write of the actor is in flight.
    pub async fn acquire(&self, actor: &ActorKey) -> WriteLockGuard {
        // Created before the wait, so that its drop also cleans up if the caller leaves while it
        // waits.
        let mut guard = WriteLockGuard {
            locks: self.locks.clone(),
            actor: actor.clone(),
            held: None,
        };
        let lock = self.locks.lock().entry(actor.clone()).or_default().clone();
        guard.held = Some(lock.lock_owned().await);
        guard
    }
}

impl Drop for WriteLockGuard {
    fn drop(&mut self) {
        let mut locks = self.locks.lock();
        self.held = None;
        // If the map has the only reference, no task uses the actor's lock, and none can get it
        // while the map is locked.
        if locks
            .get(&self.actor)
            .is_some_and(|lock| Arc::strong_count(lock) == 1)
        {
            locks.remove(&self.actor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_second_write_of_an_actor_waits_and_another_actor_does_not() {
        let write_lock = WriteLock::default();
        let (a, b) = (ActorKey::new("ns", "t", "a"), ActorKey::new("ns", "t", "b"));
        let first = write_lock.acquire(&a).await;
        let other = write_lock.acquire(&b).await;
        let mut second = Box::pin(write_lock.acquire(&a));
        assert!(futures_util::poll!(&mut second).is_pending());
        drop(first);
        drop(second.await);
        drop(other);
        assert!(write_lock.locks.lock().is_empty());
    }

    #[tokio::test]
    async fn a_waiter_that_leaves_does_not_block_the_next_write() {
        let write_lock = WriteLock::default();
        let a = ActorKey::new("ns", "t", "a");
        let first = write_lock.acquire(&a).await;
        {
            let mut waiter = Box::pin(write_lock.acquire(&a));
            assert!(futures_util::poll!(&mut waiter).is_pending());
        }
        drop(first);
        drop(write_lock.acquire(&a).await);
        assert!(write_lock.locks.lock().is_empty());
    }

    #[tokio::test]
    async fn the_lock_is_removed_if_a_waiter_leaves_after_the_holder() {
        let write_lock = WriteLock::default();
        let a = ActorKey::new("ns", "t", "a");
        let first = write_lock.acquire(&a).await;
        let mut waiter = Box::pin(write_lock.acquire(&a));
        assert!(futures_util::poll!(&mut waiter).is_pending());
        drop(first);
        drop(waiter);
        assert!(write_lock.locks.lock().is_empty());
    }
}
