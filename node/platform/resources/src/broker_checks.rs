//! Finds the subscriptions that the built-in broker cannot honour, for `--check`.

use std::sync::Arc;

use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_dapr::pubsub::subscription::TopicSubscription;

use crate::error::ResourceFault;

/// Returns a `--check` error for each subscription that the broker cannot honour.
pub(super) fn refused_subscriptions(
    components: &[Arc<PubsubComponent>],
    subscriptions: &[Arc<TopicSubscription>],
) -> Vec<ResourceFault> {
    let refusal = |subscription: &Arc<TopicSubscription>| {
        let component = components
            .iter()
            .find(|candidate| candidate.name == subscription.pubsub)?;
        let reason = subscription.terms(component).err()?.to_string();
        Some(ResourceFault {
            subject: format!(
                "Subscription to {:?} of {:?}",
                subscription.topic, subscription.pubsub
            ),
            reason,
        })
    };
    subscriptions.iter().filter_map(refusal).collect()
}
