//! Tracks which nodes have a healthy subscriber of each consumer group.
//!
//! Each node announces its subscriptions as *offers*. They spread by gossip, so they are only
//! hints: a node that no longer has the subscriber gives the events back. A node may send any
//! offer, so only those that pass [`valid_offers`] count.
//!
//! *Bindings* are routing-key filters, as in `RabbitMQ`, where a consumer group is a *queue*.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_dapr::pubsub::broker_rules::{BindingKey, MAX_BINDINGS_BYTES, ROUTING_KEY};
use callboard_dapr::pubsub::expression::MAX_EXPRESSION_BYTES;
use callboard_machine::partition::topic::TopicOp;
use callboard_machine::partition::{ActorOp, check_op};
use callboard_types::{NodeId, TopicKey, covers};
use serde::{Deserialize, Serialize};

use crate::registration::GroupSettings;

use crate::topic_index::TopicIndex;

/// The maximum number of binding keys that a group keeps from its former instances. Each event is
/// compared with them.
const MAX_KEPT_BINDINGS: usize = 1_024;
/// The maximum number of subscriptions from files and the app's list that a node serves. The same
/// limit applies to streams.
pub const MAX_SUBSCRIPTIONS: usize = 1_000;

/// A node's announcement of one subscription whose app or stream accepts events.
///
/// Most fields are required in JSON. Otherwise each `{}` in a list would take hundreds of bytes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SubscriberOffer {
    /// The namespace of the node's app.
    pub namespace: String,
    /// The id of the node's app.
    pub app_id: String,
    /// The stored name of the component: the one under which all its aliases keep their topics.
    pub pubsub: String,
    /// The stored name of the topic, or a pattern for [`covers`].
    pub topic: String,
    /// The name of the consumer group.
    pub group: String,
    /// How many requests one shard may have in flight to this node.
    pub window: u32,
    /// The maximum number of events in one request. It is 1 without bulk delivery.
    pub batch: u32,
    /// How long a request that is not full may wait for more events, while another one is in
    /// flight.
    pub linger: Duration,
    /// Whether events without a key are delivered one at a time and in order, as if they had the
    /// same key (`concurrency: 1`).
    pub is_ordered: bool,
    /// Whether one instance of the group gets all events (`singleActiveConsumer`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_single_active: bool,
    /// The routing keys that the group wants. Empty: all events.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub bindings: BTreeSet<BindingKey>,
    /// The expression for the id of the actor, if the events go to actors.
    pub actor_id: Option<String>,
    /// Whether the subscription has `rawPayload`.
    pub is_raw: bool,
    /// What the node registers for the group.
    pub group_settings: GroupSettings,
    /// The component's `maxEvents`, for its dead letter topics.
    pub max_events: Option<u64>,
    /// The component's `maxBytes`, for its dead letter topics.
    pub max_bytes: Option<u64>,
    /// Whether the component has `whenFull: dropOldest`, for its dead letter topics.
    pub drops_oldest: bool,
}

impl SubscriberOffer {
    /// Whether the subscription gets the events of the topic with this stored name.
    pub fn covers(&self, topic: &str) -> bool {
        covers(&self.topic, topic)
    }

    /// Whether the bindings let an event with this metadata through.
    pub fn is_bound_to(&self, metadata: &[(String, String)]) -> bool {
        if self.bindings.is_empty() {
            return true;
        }

        let found = metadata
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(ROUTING_KEY));
        let key = found.map_or("", |(_, key)| key.as_str());
        self.bindings.iter().any(|binding| binding.matches(key))
    }

    /// Widens the bindings to include the events that `other` wants. A queue has the bindings of
    /// all its consumers.
    pub fn add_bindings(&mut self, other: &Self) {
        if self.bindings.is_empty() || other.bindings.is_empty() {
            self.bindings.clear();
        } else {
            self.bindings.extend(other.bindings.iter().cloned());
        }
    }

    /// The fingerprint of a subscription for actors. See [`GroupSettings::actor_target`].
    pub fn actor_target(&self) -> Option<u64> {
        self.group_settings.actor_target
    }

    /// The name under which the subscription's expressions are charged in the compute pool.
    pub fn compute_user(&self) -> String {
        format!("events/{}/{}", self.namespace, self.app_id)
    }

    /// Whether the same events have to wait for each other under both offers.
    pub fn has_same_ordering(&self, other: &Self) -> bool {
        (self.is_ordered, &self.actor_id) == (other.is_ordered, &other.actor_id)
            && self.actor_target() == other.actor_target()
            && (self.actor_id.is_none() || self.is_raw == other.is_raw)
    }

    /// Whether the log accepts its names, and its expression and bindings have a size that a
    /// subscription may have.
    fn is_within_limits(&self) -> bool {
        let join = ActorOp::Topic {
            shard: TopicKey::new(&*self.namespace, &*self.pubsub, &*self.topic).shard(0),
            op: TopicOp::join_at_oldest(self.group.clone()),
        };
        let binding_bytes: usize = self
            .bindings
            .iter()
            .map(|(BindingKey::Exact(key) | BindingKey::Filter(key))| key.len())
            .sum();
        let expression_bytes = self.actor_id.as_ref().map_or(0, String::len);

        check_op(&join).is_ok()
            && binding_bytes <= MAX_BINDINGS_BYTES
            && expression_bytes <= MAX_EXPRESSION_BYTES
    }
}

/// Returns the `offers` that a node of this app may make: those in the name of that app, and within
/// the limits of subscriptions. So a node gets no events of another namespace.
pub fn valid_offers<'a>(
    offers: &'a [SubscriberOffer],
    namespace: &'a str,
    app_id: &'a str,
) -> impl Iterator<Item = &'a SubscriberOffer> {
    offers
        .iter()
        .take(2 * MAX_SUBSCRIPTIONS)
        .filter(move |offer| offer.namespace == namespace && offer.app_id == app_id)
        .filter(|offer| offer.is_within_limits())
}

/// The instances of one group, by node.
pub type GroupOffers = BTreeMap<NodeId, SubscriberOffer>;

/// Keeps the instances that may get events which were classified under `terms`. All owners choose
/// the same single active consumer: the one with the lowest node id.
pub(super) fn retain_active(offers: &mut GroupOffers, terms: &SubscriberOffer) {
    offers.retain(|_, offer| offer.has_same_ordering(terms) && offer.bindings == terms.bindings);
    if offers.values().any(|offer| offer.is_single_active) {
        *offers = offers.pop_first().into_iter().collect();
    }
}

/// Gives each instance the bindings of all. Otherwise one of them would skip events that another
/// one wants.
fn share_bindings(offers: &mut GroupOffers) {
    let Some(mut merged) = offers
        .values()
        .find(|offer| !offer.bindings.is_empty())
        .cloned()
    else {
        return;
    };

    for offer in offers.values() {
        merged.add_bindings(offer);
    }
    for offer in offers.values_mut() {
        offer.bindings.clone_from(&merged.bindings);
    }
}

/// The namespace, the component, the topic and the group of an offer.
type QueueName = [String; 4];
/// The node and the binding keys of each instance of a group.
type BoundInstances<'a> = BTreeSet<(NodeId, &'a BTreeSet<BindingKey>)>;

fn queue_name(offer: &SubscriberOffer) -> QueueName {
    [&offer.namespace, &offer.pubsub, &offer.topic, &offer.group].map(String::clone)
}

/// The offers of all nodes at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SubscriberDirectory {
    offers: Vec<(NodeId, SubscriberOffer)>,
    by_topic: TopicIndex,
    /// The binding keys of instances that have left a group while others stayed.
    kept_bindings: BTreeMap<QueueName, BTreeSet<BindingKey>>,
}

impl SubscriberDirectory {
    /// Creates a directory from these offers, which may be in any order.
    pub fn new(offers: impl IntoIterator<Item = (NodeId, SubscriberOffer)>) -> Self {
        let mut offers: Vec<_> = offers.into_iter().collect();
        offers.sort_by_key(|(node, _)| *node);
        Self {
            by_topic: TopicIndex::new(offers.iter().map(|(_, offer)| offer.topic.as_str())),
            offers,
            kept_bindings: BTreeMap::new(),
        }
    }

    /// Carries over from `previous` the bindings of instances that have left their group.
    ///
    /// A queue keeps its bindings until its last consumer leaves, as in `RabbitMQ`. Otherwise a
    /// group would skip the events of an instance that restarts.
    pub fn inherit_bindings(&mut self, previous: &Self) {
        let queues = self.bindings_by_queue();
        let mut kept_bindings = BTreeMap::<QueueName, BTreeSet<BindingKey>>::new();
        for (queue, former) in previous.bindings_by_queue() {
            let Some(current) = queues.get(&queue) else {
                continue;
            };
            if former.iter().any(|instance| current.contains(instance)) {
                let earlier = previous.kept_bindings.get(&queue).into_iter().flatten();
                let departed_keys = former.difference(current).flat_map(|(_, keys)| keys.iter());
                let inherited = departed_keys
                    .chain(earlier)
                    .take(MAX_KEPT_BINDINGS)
                    .cloned()
                    .collect();
                kept_bindings.insert(queue, inherited);
            }
        }

        kept_bindings.retain(|_, inherited| !inherited.is_empty());
        self.kept_bindings = kept_bindings;
    }

    fn bindings_by_queue(&self) -> BTreeMap<QueueName, BoundInstances<'_>> {
        let mut queues = BTreeMap::<QueueName, BoundInstances<'_>>::new();
        for (node, offer) in self
            .offers
            .iter()
            .filter(|(_, offer)| !offer.bindings.is_empty())
        {
            queues
                .entry(queue_name(offer))
                .or_default()
                .insert((*node, &offer.bindings));
        }
        queues
    }

    fn with_kept_bindings(&self, offer: &SubscriberOffer) -> SubscriberOffer {
        let mut offer = offer.clone();
        if !offer.bindings.is_empty()
            && let Some(kept) = self.kept_bindings.get(&queue_name(&offer))
        {
            offer.bindings.extend(kept.iter().cloned());
        }
        offer
    }

    /// Returns the groups that have a subscriber of the topic. If a node has several offers for a
    /// group, the one with the exact name counts.
    pub fn groups_for(&self, topic: &TopicKey) -> BTreeMap<String, GroupOffers> {
        let mut groups: BTreeMap<String, GroupOffers> = BTreeMap::new();
        for position in self.by_topic.candidates(&topic.name) {
            let (node, offer) = &self.offers[position];
            if *offer.namespace == *topic.namespace
                && *offer.pubsub == *topic.pubsub
                && offer.covers(&topic.name)
            {
                let offers = groups.entry(offer.group.clone()).or_default();
                if offers
                    .get(node)
                    .is_none_or(|existing| *existing.topic != *topic.name)
                {
                    offers.insert(*node, self.with_kept_bindings(offer));
                }
            }
        }

        groups.values_mut().for_each(share_bindings);
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_single_active_consumer_has_the_bindings_of_all_instances() {
        let offer = |key: &str| SubscriberOffer {
            topic: "t".to_owned(),
            is_single_active: true,
            bindings: [BindingKey::Exact(key.to_owned())].into(),
            ..SubscriberOffer::default()
        };
        let directory =
            SubscriberDirectory::new([(NodeId(2), offer("b")), (NodeId(1), offer("a"))]);
        let mut offers = directory
            .groups_for(&TopicKey::new("", "", "t"))
            .remove("")
            .unwrap();
        let terms = offers[&NodeId(1)].clone();
        let wanted = ["a", "b", "c"]
            .map(|key| terms.is_bound_to(&[(ROUTING_KEY.to_owned(), key.to_owned())]));
        assert_eq!(wanted, [true, true, false]);
        retain_active(&mut offers, &terms);
        assert_eq!(offers.keys().collect::<Vec<_>>(), [&NodeId(1)]);
        retain_active(&mut offers, &offer("a"));
        assert!(offers.is_empty(), "a window with former bindings ends");
    }

    #[test]
    fn a_topic_has_the_offers_of_its_namespace_and_component_that_cover_its_name() {
        let offer = |node: u64, [namespace, pubsub, topic, group]: [&str; 4]| {
            let [namespace, pubsub, topic, group] =
                [namespace, pubsub, topic, group].map(str::to_owned);
            (
                NodeId(node),
                SubscriberOffer {
                    namespace,
                    pubsub,
                    topic,
                    group,
                    ..SubscriberOffer::default()
                },
            )
        };
        let directory = SubscriberDirectory::new([
            offer(2, ["prod", "p", "ord*", "a"]),
            offer(1, ["prod", "p", "orders", "a"]),
            offer(1, ["prod", "p", "*", "a"]),
            offer(3, ["prod", "p", "orders*", "longer"]),
            offer(3, ["test", "p", "orders", "other namespace"]),
            offer(3, ["prod", "q", "orders", "other component"]),
        ]);
        let groups = directory.groups_for(&TopicKey::new("prod", "p", "orders"));
        assert_eq!(groups.keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!(
            groups["a"]
                .values()
                .map(|offer| offer.topic.as_str())
                .collect::<Vec<_>>(),
            ["orders", "ord*"]
        );
    }

    #[test]
    fn a_group_keeps_the_keys_of_a_stopped_instance_while_another_one_stays() {
        let mut before = SubscriberDirectory::default();
        // Each letter is an instance with that key.
        for (running, bound) in [
            ("ab", "ab"),
            ("a", "ab"),
            ("a", "ab"),
            ("ac", "abc"),
            ("d", "d"),
        ] {
            let key = |letter: char| BindingKey::Exact(letter.to_string());
            let offer = |letter| SubscriberOffer {
                topic: "t".to_owned(),
                bindings: [key(letter)].into(),
                ..SubscriberOffer::default()
            };
            let mut directory =
                SubscriberDirectory::new((1..).map(NodeId).zip(running.chars().map(offer)));
            directory.inherit_bindings(&before);
            let groups = directory.groups_for(&TopicKey::new("", "", "t"));
            assert_eq!(
                groups[""][&NodeId(1)].bindings,
                bound.chars().map(key).collect::<BTreeSet<_>>()
            );
            before = directory;
        }
    }

    fn offer_of(namespace: &str, app_id: &str) -> SubscriberOffer {
        SubscriberOffer {
            namespace: namespace.to_owned(),
            app_id: app_id.to_owned(),
            topic: "*".to_owned(),
            ..SubscriberOffer::default()
        }
    }

    #[test]
    fn a_node_makes_offers_only_for_its_own_app() {
        let offers = [
            offer_of("prod", "blog"),
            offer_of("dev", "blog"),
            offer_of("dev", "shop"),
        ];
        let valid: Vec<_> = valid_offers(&offers, "dev", "blog").collect();
        assert_eq!(valid, [&offers[1]]);
    }

    #[test]
    fn offers_beyond_the_limits_of_subscriptions_do_not_count() {
        let long = "x".repeat(5_000);
        let mut offers = vec![offer_of("dev", "blog"); 5];
        offers[0].pubsub.clone_from(&long);
        offers[1].topic.clone_from(&long);
        offers[2].group.clone_from(&long);
        offers[3].actor_id = Some(long.clone());
        offers[4].bindings.insert(BindingKey::Filter(long));
        assert_eq!(valid_offers(&offers, "dev", "blog").count(), 0);

        let flood = vec![offer_of("dev", "blog"); 3 * MAX_SUBSCRIPTIONS];
        assert_eq!(
            valid_offers(&flood, "dev", "blog").count(),
            2 * MAX_SUBSCRIPTIONS
        );
    }

    #[test]
    fn an_offer_survives_json_and_an_empty_object_is_none() {
        let offer = offer_of("dev", "blog");
        let json = serde_json::to_vec(&offer).unwrap();
        assert_eq!(serde_json::from_slice(&json).ok(), Some(offer));
        assert!(serde_json::from_str::<SubscriberOffer>("{}").is_err());
    }
}
