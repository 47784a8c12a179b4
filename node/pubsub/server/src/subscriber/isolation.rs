//! After a crash of the app, each event that was at work is tried alone. If the app crashes again, that event is the cause.
//!
//! The owners of the shards remember which events these are. Only the subscriber's node sees the events of all shards
//! and topics, so it keeps them apart. Both waits have a limit, so that a handler that hangs does not stop all others.

use std::sync::Arc;
use std::time::Duration;

use callboard_http::server::{OpenCount, OpenCounter};
use tokio::sync::RwLock;
use tokio_util::sync::CancellationToken;

/// How long an isolated event waits for the events at work.
const OTHERS_END_WITHIN: Duration = Duration::from_secs(10);
/// How long the other events wait for an isolated one.
const ALONE_FOR: Duration = Duration::from_secs(60);

/// Lets attempts begin, first in, first out. It counts those that have begun since the last isolated one.
pub struct IsolationGate(RwLock<Arc<OpenCounter>>);

impl Default for IsolationGate {
    fn default() -> Self {
        Self(RwLock::new(OpenCounter::new(usize::MAX)))
    }
}

impl IsolationGate {
    /// Waits until no isolated attempt is ahead. The caller holds the result during its own attempt.
    pub async fn enter(&self) -> Option<OpenCount> {
        self.0.read().await.take()
    }

    /// Runs an attempt while no other one runs. `None`: it has not begun, because `closed` was cancelled.
    pub async fn alone<T>(&self, closed: &CancellationToken, attempt: impl Future<Output = T>) -> Option<T> {
        let mut at_work = closed.run_until_cancelled(self.0.write()).await?;
        let _ = closed.run_until_cancelled(tokio::time::timeout(OTHERS_END_WITHIN, at_work.ended())).await?;
        // The next isolated attempt does not wait for the same slow handlers again.
        *at_work = OpenCounter::new(usize::MAX);
        let mut attempt = std::pin::pin!(attempt);
        if let Ok(outcome) = tokio::time::timeout(ALONE_FOR, &mut attempt).await {
            return Some(outcome);
        }
        drop(at_work);
        Some(attempt.await)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn an_isolated_attempt_waits_for_earlier_ones_and_later_ones_wait_for_it() {
        let gate = IsolationGate::default();
        let closed = CancellationToken::new();
        let earlier = gate.enter().await;
        let mut isolated = gate.alone(&closed, async { gate.enter().now_or_never().is_none() }).boxed();
        assert_eq!((&mut isolated).now_or_never(), None);
        drop(earlier);
        assert_eq!(isolated.await, Some(true));
        assert!(gate.enter().now_or_never().is_some());
    }
}
