//! Chooses the instance of a consumer group that gets the next delivery of a shard.
//!
//! The instance with the fewest deliveries at work gets it. Among equals the owner's own node comes first, because that
//! saves a round trip; the others take turns. So one busy shard uses all instances, and a slow instance gets less.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_engine::Instant;
use callboard_types::NodeId;

use super::directory::{GroupOffers, SubscriberOffer};

/// An instance that has given events back gets no others for this long.
const PAUSE: Duration = Duration::from_millis(200);
/// The most requests of one shard at one instance, whatever it offers.
const MAX_WINDOW: u32 = 1_024;

/// The instances of one group, and what one shard has at work in each.
#[derive(Debug)]
pub(super) struct GroupInstances {
    own: NodeId,
    offers: GroupOffers,
    /// Never 0. It may have nodes whose offer is gone.
    at_work: BTreeMap<NodeId, u32>,
    paused_until: BTreeMap<NodeId, Instant>,
    last: Option<NodeId>,
}

impl GroupInstances {
    pub fn new(own: NodeId) -> Self {
        Self { own, offers: GroupOffers::new(), at_work: BTreeMap::new(), paused_until: BTreeMap::new(), last: None }
    }

    pub fn offers(&self) -> &GroupOffers {
        &self.offers
    }

    pub fn set_offers(&mut self, offers: GroupOffers) {
        self.paused_until.retain(|node, _| offers.contains_key(node));
        self.offers = offers;
    }

    /// `None`: no instance has room.
    pub fn choose(&self, now: Instant) -> Option<(NodeId, &SubscriberOffer)> {
        let load = |node: NodeId| self.at_work.get(&node).copied().unwrap_or(0);
        let is_paused = |node: NodeId| self.paused_until.get(&node).is_some_and(|until| now < *until);
        let offers = self.offers.iter().map(|(node, offer)| (*node, offer));
        offers
            .filter(|(node, offer)| load(*node) < offer.window.clamp(1, MAX_WINDOW) && !is_paused(*node))
            .min_by_key(|(node, _)| (load(*node), *node != self.own, Some(*node) <= self.last))
    }

    pub fn begin(&mut self, node: NodeId) {
        *self.at_work.entry(node).or_default() += 1;
        self.last = Some(node);
    }

    pub fn end(&mut self, node: NodeId) {
        debug_assert!(self.at_work.contains_key(&node), "a delivery ends once, at the instance where it began");
        if let Some(load) = self.at_work.remove(&node).filter(|load| *load > 1) {
            self.at_work.insert(node, load - 1);
        }
    }

    pub fn pause(&mut self, node: NodeId, now: Instant) {
        self.paused_until.insert(node, now.saturating_add(PAUSE));
    }

    /// When the next pause ends.
    pub fn resumes_at(&self, now: Instant) -> Option<Instant> {
        self.paused_until.values().copied().filter(|until| now < *until).min()
    }

    pub fn is_idle(&self) -> bool {
        self.at_work.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three(own: u64) -> GroupInstances {
        let mut instances = GroupInstances::new(NodeId(own));
        let offer = SubscriberOffer { window: 2, ..SubscriberOffer::default() };
        instances.set_offers([1, 2, 3].map(|node| (NodeId(node), offer.clone())).into());
        instances
    }

    fn begin(instances: &mut GroupInstances, now: Instant) -> Option<u64> {
        let (node, _) = instances.choose(now)?;
        instances.begin(node);
        Some(node.0)
    }

    #[test]
    fn the_own_instance_is_first_and_none_gets_more_than_its_window() {
        let mut instances = three(2);
        let chosen: Vec<_> = std::iter::from_fn(|| begin(&mut instances, Instant::ZERO)).collect();
        assert_eq!(chosen, [2, 3, 1, 2, 3, 1]);
    }

    #[test]
    fn idle_instances_of_other_nodes_take_turns_except_in_a_pause() {
        let mut instances = three(9);
        instances.pause(NodeId(2), Instant::ZERO);
        let later = instances.resumes_at(Instant::ZERO).unwrap();
        let chosen = [Instant::ZERO, Instant::ZERO, later, later, later].map(|now| {
            let node = begin(&mut instances, now).unwrap();
            instances.end(NodeId(node));
            node
        });
        assert_eq!(chosen, [1, 3, 1, 2, 3]);
        assert!(instances.is_idle());
    }
}
