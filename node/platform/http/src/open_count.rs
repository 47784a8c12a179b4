//! Counts what is open, such as connections or requests, up to a limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use callboard_base::shares::FairPermit;
use tokio::sync::Notify;

/// Counts open connections or requests, up to a limit. Each one holds an [`OpenCount`] until it
/// ends.
#[derive(Debug)]
pub struct OpenCounter {
    open: AtomicUsize,
    limit: usize,
    reached_zero: Notify,
}

/// One open connection or request. Dropping it lowers the count.
#[derive(Debug)]
pub struct OpenCount {
    counter: Arc<OpenCounter>,
    _permit: Option<Box<FairPermit>>,
}

impl OpenCounter {
    /// A counter at 0 that allows `limit` at a time.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            open: AtomicUsize::new(0),
            limit,
            reached_zero: Notify::new(),
        })
    }

    /// Counts one more. `None` if the limit is reached.
    pub fn try_acquire(self: &Arc<Self>) -> Option<OpenCount> {
        if self.open.fetch_add(1, Ordering::AcqRel) < self.limit {
            return Some(OpenCount {
                counter: self.clone(),
                _permit: None,
            });
        }
        self.release();
        None
    }

    /// How many are open. A refused [`take`](Self::try_acquire) counts for a moment.
    pub fn count(&self) -> usize {
        self.open.load(Ordering::Acquire)
    }

    /// Resolves when the count is 0.
    pub async fn wait_for_zero(&self) {
        loop {
            let mut notified = std::pin::pin!(self.reached_zero.notified());
            // Registered before the count is read, so that no end is missed.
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

impl OpenCount {
    /// Holds a permit in another limit for as long as this counts.
    #[must_use]
    pub fn holding(mut self, permit: FairPermit) -> Self {
        self._permit = Some(Box::new(permit));
        self
    }
}

impl Drop for OpenCount {
    fn drop(&mut self) {
        self.counter.release();
    }
}
