//! A cap on the ingress calls that run at the same time on one node. A call over the cap fails at
//! once, and does not wait.

use std::num::NonZeroU32;
use std::sync::Arc;

use parking_lot::Mutex;

/// A non-blocking semaphore for calls. Clones share their permits.
#[derive(Debug, Clone)]
pub(crate) struct ConcurrencyCap {
    free: Arc<Mutex<u32>>,
}

/// The permit of a running call. It is released on drop.
#[derive(Debug)]
pub struct ConcurrencyPermit {
    free: Arc<Mutex<u32>>,
}

impl ConcurrencyCap {
    pub fn new(max_calls: NonZeroU32) -> Self {
        Self {
            free: Arc::new(Mutex::new(max_calls.get())),
        }
    }

    /// Acquires a permit, or returns `None` if all are in use.
    pub fn try_acquire(&self) -> Option<ConcurrencyPermit> {
        let mut free = self.free.lock();
        *free = free.checked_sub(1)?;
        Some(ConcurrencyPermit {
            free: self.free.clone(),
        })
    }
}

impl Drop for ConcurrencyPermit {
    fn drop(&mut self) {
        *self.free.lock() += 1;
    }
}
