//! A stand-in for the pool of threads to which a node moves costly flows. In tests, all work stays
//! on the caller's thread, and memory has no limit.

use std::sync::Arc;
use std::task::Poll;

use callboard_util::work::{OverBudget, REQUEST_STEPS, WorkBudget, WorkHost};

/// Whether work gets a thread.
#[derive(Debug, Clone, Copy)]
pub enum TestPool {
    /// Work gets a thread immediately.
    Free,
    /// Work never gets a thread.
    Busy,
}

/// The budget of one request in a free pool.
pub fn budget() -> WorkBudget {
    TestPool::Free.budget()
}

impl TestPool {
    pub(super) fn budget(self) -> WorkBudget {
        WorkBudget::new(REQUEST_STEPS, Some(Arc::new(self)))
    }
}

impl WorkHost for TestPool {
    fn is_cancelled(&self) -> bool {
        false
    }

    fn reserve(&self, _: u64) -> Result<(), OverBudget> {
        Ok(())
    }

    fn release(&self, _: u64) {}

    fn poll_offload(&self) -> Poll<Result<(), OverBudget>> {
        Poll::Ready(match self {
            Self::Free => Ok(()),
            Self::Busy => Err(OverBudget::Busy),
        })
    }

    fn isolate(&self, request: &[&str], _: &WorkBudget) -> Result<Vec<String>, OverBudget> {
        Ok(crate::extract::evaluate(request))
    }
}
