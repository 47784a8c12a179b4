//! Limits the memory of the work that the node begins by itself, such as the firings of reminders
//! and the deliveries of events. Such work can wait, and its data stays in the store meanwhile.
//!
//! Together it gets half as much as request bodies. The last quarter of that is for the first piece
//! of each *user*, an actor type or a consumer group. So one whose handlers hang stops no other.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::SMALL_RESPONSE;

static USAGE: Mutex<BackgroundUsage> = Mutex::new(BackgroundUsage::new());
static FREED: Notify = Notify::const_new();

/// The memory of one piece of such work.
#[derive(Debug)]
pub struct BackgroundMemory {
    /// The user and the bytes. `None` for small work, whose number has a limit.
    counted: Option<(String, u64)>,
}

impl BackgroundMemory {
    /// Waits until there is room, and reserves `bytes`.
    pub async fn wait_for(user: &str, bytes: usize) -> Self {
        loop {
            // Created before the attempt, so that no notification is missed.
            let freed = FREED.notified();
            match Self::try_reserve(user, bytes) {
                Some(memory) => return memory,
                None => freed.await,
            }
        }
    }

    /// Reserves `bytes` if there is room.
    pub fn try_reserve(user: &str, bytes: usize) -> Option<Self> {
        if bytes < SMALL_RESPONSE {
            return Some(Self { counted: None });
        }

        let has_room = USAGE.lock().add(user, bytes as u64, super::limit() / 2);
        has_room.then(|| Self {
            counted: Some((user.to_owned(), bytes as u64)),
        })
    }
}

impl Drop for BackgroundMemory {
    fn drop(&mut self) {
        if let Some((user, bytes)) = &self.counted {
            USAGE.lock().remove(user, *bytes);
            FREED.notify_waiters();
        }
    }
}

/// The reserved bytes.
struct BackgroundUsage {
    total: u64,
    by_user: BTreeMap<String, u64>,
}

impl BackgroundUsage {
    const fn new() -> Self {
        Self {
            total: 0,
            by_user: BTreeMap::new(),
        }
    }

    /// Returns whether there was room. A first piece may exceed it, so that work of any size gets its
    /// turn.
    fn add(&mut self, user: &str, bytes: u64, capacity: u64) -> bool {
        let has_room = match self.by_user.contains_key(user) {
            true => self.total + bytes <= capacity / 4 * 3,
            false => self.total < capacity,
        };
        if has_room {
            self.total += bytes;
            *self.by_user.entry(user.to_owned()).or_default() += bytes;
        }
        has_room
    }

    fn remove(&mut self, user: &str, bytes: u64) {
        self.total -= bytes;
        if let Some(used) = self.by_user.get_mut(user) {
            *used -= bytes;
            if *used == 0 {
                self.by_user.remove(user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_that_hangs_leaves_room_for_others() {
        let mut usage = BackgroundUsage::new();
        assert_eq!((0..9).filter(|_| usage.add("hangs", 10, 80)).count(), 6);

        assert!(usage.add("other", 50, 80));
        assert!(!usage.add("other", 1, 80) && !usage.add("third", 1, 80));
        usage.remove("other", 50);
        assert!(usage.add("other", 50, 80));
    }
}
