//! A cap on the calls that run at the same time on one node. A call over the cap fails at once, and
//! does not wait.

use std::num::NonZeroU32;
use std::sync::Arc;

use parking_lot::Mutex;

/// Clones share their places.
#[derive(Debug, Clone)]
pub(crate) struct ConcurrencyCap {
    free: Arc<Mutex<u32>>,
}

/// The place of a running call. It is free again when this is dropped.
#[derive(Debug)]
pub struct CallPlace {
    free: Arc<Mutex<u32>>,
}

impl ConcurrencyCap {
    pub fn new(most: NonZeroU32) -> Self {
        Self {
            free: Arc::new(Mutex::new(most.get())),
        }
    }

    /// `None`: all places are taken.
    pub fn take(&self) -> Option<CallPlace> {
        let mut free = self.free.lock();
        *free = free.checked_sub(1)?;
        Some(CallPlace {
            free: self.free.clone(),
        })
    }
}

impl Drop for CallPlace {
    fn drop(&mut self) {
        *self.free.lock() += 1;
    }
}
