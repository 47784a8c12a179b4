//! A bounded counter of open connections or requests. It enforces a limit without making anyone
//! wait, and lets a closing server wait until all have ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use callboard_base::shares::FairPermit;
use tokio::sync::Notify;

/// Counts open connections or requests, up to a limit. Each one holds an [`OpenGuard`] until it
/// ends.
#[derive(Debug)]
pub struct OpenCounter {
    open: AtomicUsize,
    limit: usize,
    reached_zero: Notify,
}

/// One open connection or request. Dropping it lowers the count.
#[derive(Debug)]
pub struct OpenGuard {
    counter: Arc<OpenCounter>,
    _permit: Option<Box<FairPermit>>,
}

impl OpenCounter {
    /// Creates a counter that starts at 0 and counts up to `limit`.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            open: AtomicUsize::new(0),
            limit,
            reached_zero: Notify::new(),
        })
    }

    /// Increments the count. Returns `None` if the limit is reached.
    pub fn try_acquire(self: &Arc<Self>) -> Option<OpenGuard> {
        if self.open.fetch_add(1, Ordering::AcqRel) < self.limit {
            return Some(OpenGuard {
                counter: self.clone(),
                _permit: None,
            });
        }
        self.release();
        None
    }

    /// Returns the current count, which may briefly include a refused
    /// [`try_acquire`](Self::try_acquire).
    pub fn count(&self) -> usize {
        self.open.load(Ordering::Acquire)
    }

    /// Resolves when the count is 0.
    pub async fn wait_for_zero(&self) {
        loop {
            let mut notified = std::pin::pin!(self.reached_zero.notified());
            // Registered before the count is read, so that no notification is missed.
            notified.as_mut().enable();
            if self.count() == 0 {
                return;
            }
            notified.await;
        }
    }

    fn release(&self) {
        if self.open.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.reached_zero.notify_waiters();
        }
    }
}

impl OpenGuard {
    /// Attaches a permit of another limit, which is released when this value is dropped.
    #[must_use]
    pub fn holding(mut self, permit: FairPermit) -> Self {
        self._permit = Some(Box::new(permit));
        self
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.counter.release();
    }
}
