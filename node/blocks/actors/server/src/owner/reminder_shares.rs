//! Waits for the permits of reminder turns, and counts the waiting reminders of each actor type for
//! operators.
//!
//! All types share the permits of [`NodeLimits::reminder_turns`](callboard_config::NodeLimits). If
//! the handlers of one type hang, its turns can hold them all until they time out. The other types
//! then use their reserved permits ([`PermitShares`]).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use callboard_base::clock;
use callboard_base::shares::PermitShares;
use callboard_http::server::OpenCounter;
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

/// The number of types at which those without a running or waiting turn are removed.
const MAX_TYPES: usize = 1_024;
/// The shortest time between two warnings about the same type.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The waiting reminders of all types. The owners of a node share one of these.
#[derive(Default)]
pub struct ReminderShares {
    types: Mutex<HashMap<Arc<str>, Arc<TypeShare>>>,
}

/// The waiting reminders of one type.
pub(super) struct TypeShare {
    /// Due reminders that wait for a permit.
    waiting: Arc<OpenCounter>,
    /// The time of the last warning, in microseconds of the monotonic clock.
    warned_at: AtomicU64,
}

impl ReminderShares {
    pub(super) fn for_type(&self, actor_type: &Arc<str>) -> Arc<TypeShare> {
        let mut types = self.types.lock();
        if types.len() >= MAX_TYPES && !types.contains_key(actor_type) {
            types.retain(|_, share| Arc::strong_count(share) > 1);
        }

        let share = types.entry(actor_type.clone());
        let new_share = TypeShare {
            waiting: OpenCounter::new(usize::MAX),
            warned_at: AtomicU64::new(0),
        };
        share.or_insert_with(|| Arc::new(new_share)).clone()
    }

    /// How many due reminders wait, by their type.
    pub(super) fn waiting(&self) -> BTreeMap<String, u64> {
        let types = self.types.lock();
        let waiting = types
            .iter()
            .map(|(name, share)| (name.to_string(), share.waiting.count() as u64));
        waiting.filter(|(_, count)| *count > 0).collect()
    }
}

impl TypeShare {
    /// Waits for a shared permit or a reserved one. Returns `None` if the node stops.
    pub async fn permit(
        &self,
        permits: &PermitShares,
        actor_type: &str,
    ) -> Option<OwnedSemaphorePermit> {
        if let Some(permit) = permits.try_permit(actor_type) {
            return Some(permit);
        }
        self.warn(actor_type);
        let _counted_as_waiting = self.waiting.try_acquire();
        permits.permit(actor_type).await
    }

    fn warn(&self, actor_type: &str) {
        let now = clock::monotonic();
        let warned_at = Instant(self.warned_at.load(Ordering::Relaxed));
        if warned_at == Instant::ZERO || now.saturating_since(warned_at) >= WARN_INTERVAL {
            self.warned_at.store(now.0, Ordering::Relaxed);
            tracing::warn!(
                actor_type,
                "reminders of this type wait: as many reminder turns run on this node as it \
                 allows; do handlers hang?"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;

    const OWN_PERMITS: usize = 16;

    #[tokio::test(start_paused = true)]
    async fn a_type_whose_turns_hang_leaves_permits_to_the_others() {
        let (shares, common) = (
            ReminderShares::default(),
            PermitShares::with_reserved(2, OWN_PERMITS),
        );
        let (hangs, works) = (
            shares.for_type(&"Hangs".into()),
            shares.for_type(&"Works".into()),
        );
        let mut held = Vec::new();
        for _ in 0..2 + OWN_PERMITS {
            held.push(hangs.permit(&common, "Hangs").await.expect("a permit"));
        }
        let mut next = std::pin::pin!(hangs.permit(&common, "Hangs"));
        let waits =
            std::future::poll_fn(|cx| Poll::Ready(next.as_mut().poll(cx).is_pending())).await;
        assert!(waits);
        assert_eq!(shares.waiting(), BTreeMap::from([("Hangs".to_owned(), 1)]));
        let own =
            tokio::time::timeout(Duration::from_secs(5), works.permit(&common, "Works")).await;
        drop(own.expect("it does not wait").expect("a permit of its own"));
        held.pop();
        assert!(next.await.is_some());
        assert!(shares.waiting().is_empty());
    }
}
