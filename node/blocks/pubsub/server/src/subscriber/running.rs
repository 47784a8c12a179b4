//! The deliveries in flight on this node.
//!
//! The next owner of a shard does not know what the former one has sent, so it sends those events
//! again. Such a delivery waits for the outcome of the first one, so that the app does not get the
//! event again while its handler still works on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_pubsub_core::shard::outcome::DeliveryOutcome;
use callboard_types::ShardKey;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Position, shard and group.
type DeliveryKey = (u64, ShardKey, String);

/// The events that wait for a slot or are in flight. Their number is bounded, because each owner
/// sends only a limited number at a time.
#[derive(Default)]
pub struct RunningDeliveries(Mutex<BTreeMap<DeliveryKey, AwaitedOutcome>>);

/// The right to deliver an event. If it is dropped without an outcome, the event is given back to
/// the owner of its shard.
pub struct DeliveryClaim {
    running: Arc<RunningDeliveries>,
    key: DeliveryKey,
    outcome: watch::Sender<Option<DeliveryOutcome>>,
}

/// The outcome of a claim.
#[derive(Clone)]
pub struct AwaitedOutcome(watch::Receiver<Option<DeliveryOutcome>>);

impl RunningDeliveries {
    /// Claims the delivery of an event, and returns a handle to its outcome. The claim is `None` if
    /// another delivery holds it.
    pub fn claim(
        self: &Arc<Self>,
        shard: &ShardKey,
        group: &str,
        position: u64,
    ) -> (Option<DeliveryClaim>, AwaitedOutcome) {
        let key = (position, shard.clone(), group.to_owned());
        let mut running = self.0.lock();
        if let Some(first) = running.get(&key) {
            return (None, first.clone());
        }

        let (outcome, awaited) = watch::channel(None);
        running.insert(key.clone(), AwaitedOutcome(awaited.clone()));
        (
            Some(DeliveryClaim {
                running: self.clone(),
                key,
                outcome,
            }),
            AwaitedOutcome(awaited),
        )
    }
}

impl DeliveryClaim {
    pub fn end(self, outcome: DeliveryOutcome) {
        // The claim ends first, so that the next attempt cannot find the outcome of this one.
        let sender = self.outcome.clone();
        drop(self);
        sender.send_replace(Some(outcome));
    }
}

impl Drop for DeliveryClaim {
    fn drop(&mut self) {
        self.running.0.lock().remove(&self.key);
    }
}

impl AwaitedOutcome {
    pub async fn wait(mut self) -> DeliveryOutcome {
        let outcome = self
            .0
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|outcome| (*outcome).clone());
        outcome.unwrap_or(DeliveryOutcome::GivenBack)
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::TopicKey;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn an_event_at_work_is_not_delivered_a_second_time() {
        let (running, shard) = (
            Arc::<RunningDeliveries>::default(),
            TopicKey::new("n", "p", "t").shard(0),
        );
        let (first, _) = running.claim(&shard, "g", 7);
        let (second, awaited) = running.claim(&shard, "g", 7);
        assert!(second.is_none());
        assert!(
            running.claim(&shard, "other", 7).0.is_some()
                && running.claim(&shard, "g", 8).0.is_some()
        );
        assert_eq!(awaited.clone().wait().now_or_never(), None);
        first.expect("the first claim").end(DeliveryOutcome::Done);
        assert_eq!(awaited.wait().now_or_never(), Some(DeliveryOutcome::Done));

        let (later, awaited) = running.claim(&shard, "g", 7);
        drop(later.expect("the event is not at work"));
        assert_eq!(
            awaited.wait().now_or_never(),
            Some(DeliveryOutcome::GivenBack)
        );
    }
}
