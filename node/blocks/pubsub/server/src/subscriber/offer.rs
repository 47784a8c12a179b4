//! Derives an offer from a subscription and its component.
//!
//! The node announces the offer to the owners of the topic's shards. It tells them how to deliver:
//! for which consumer group, in what order, and how many calls at a time (the *window*).

use std::time::Duration;

use callboard_dapr::pubsub::broker_kind::BrokerKind;
use callboard_dapr::pubsub::broker_rules::SubscriptionTerms;
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_dapr::pubsub::group_start::{GroupStart, UUID_PLACEHOLDER};
use callboard_dapr::pubsub::subscription::TopicSubscription;
use callboard_pubsub_core::registration::GroupSettings;
use callboard_pubsub_core::shard::directory::SubscriberOffer;

use super::parts::SubscriberParts;

/// How many calls of one subscription are in flight by default, as with Dapr's component for Redis.
const DEFAULT_CONCURRENCY: u32 = 10;
/// The default for events that go to actors. Those may be spread over many apps.
const DEFAULT_ACTOR_CONCURRENCY: u32 = 64;
const MAX_CONCURRENCY: u32 = 10_000;

/// Builds the offer that the node announces for a subscription.
pub(super) fn build_offer(
    parts: &SubscriberParts,
    subscription: &TopicSubscription,
    component: &PubsubComponent,
    terms: SubscriptionTerms,
) -> SubscriberOffer {
    let settings = &component.settings;
    let default_concurrency = if subscription.actor.is_some() {
        DEFAULT_ACTOR_CONCURRENCY
    } else {
        DEFAULT_CONCURRENCY
    };
    let window = settings
        .concurrency
        .unwrap_or(default_concurrency)
        .min(terms.max_calls)
        .clamp(1, MAX_CONCURRENCY);
    // Serial is weaker than ordered: this instance takes one event at a time, but other instances
    // work meanwhile, and a failed event holds no others back.
    let is_serial =
        component.rules.is_serial && settings.concurrency.is_none() && subscription.actor.is_none();
    let is_ordered = window == 1 || terms.is_ordered;
    let window = if is_serial { 1 } else { window };

    let subscription_group = terms.group.as_ref();
    let is_ephemeral = subscription_group.map_or(component.is_group_ephemeral, |group| {
        group.contains(UUID_PLACEHOLDER)
    });
    let start = settings.start.unwrap_or(GroupStart::default_for(
        BrokerKind::from_component_type(&component.kind),
        is_ephemeral,
    ));
    let actor_target = subscription
        .actor
        .as_ref()
        .map(|target| target.fingerprint());

    SubscriberOffer {
        namespace: parts.namespace.clone(),
        app_id: parts.app_id.clone(),
        pubsub: component.stored_name().to_owned(),
        topic: component.stored_topic(&terms.pattern),
        group: subscription_group
            .unwrap_or(&component.group)
            .replace(UUID_PLACEHOLDER, &parts.resources.current().uuid),
        window,
        batch: subscription
            .bulk
            .map_or(1, |bulk| u32::try_from(bulk.max_events).unwrap_or(u32::MAX)),
        linger: subscription
            .bulk
            .map_or(Duration::ZERO, |bulk| bulk.max_wait),
        is_ordered,
        is_single_active: terms.is_single_active,
        bindings: terms.bindings,
        actor_id: subscription
            .actor
            .as_ref()
            .map(|target| target.id.as_str().to_owned()),
        is_raw: subscription.is_raw,
        group_settings: GroupSettings {
            start,
            retention: settings.retention,
            is_ephemeral,
            actor_target,
        },
        max_events: settings.max_events,
        max_bytes: settings.max_bytes,
        drops_oldest: settings.drops_oldest,
    }
}
