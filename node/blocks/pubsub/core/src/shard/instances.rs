//! Chooses the instance of a consumer group that gets the next delivery of a shard.
//!
//! The instance with the fewest deliveries in flight wins. Ties go to the owner's own node, which
//! saves a round trip, and then round robin. So one busy shard uses all instances, and a slow
//! instance gets less.
//!
//! An instance that fails immediately always has the fewest deliveries in flight, and would attract
//! all events. So it is *ejected*, left out for a while, unless all instances are. After its
//! ejection it gets one first attempt at a time until one succeeds. A retry waits for an instance
//! that is not failing, preferably not the one of its last attempt.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_policy::resiliency::ejection::{CALLEE_EJECTION, OutlierDetector};
use callboard_types::NodeId;
use callboard_util::Instant;

use super::directory::{GroupOffers, SubscriberOffer};
use super::outcome::DeliveryOutcome;

/// An instance that has given events back gets no others for this long.
const GIVE_BACK_PAUSE: Duration = Duration::from_millis(200);
/// The maximum number of requests in flight from one shard to one instance, whatever it offers.
const MAX_WINDOW: u32 = 1_024;
/// A retry stops waiting for an instance that has handled no event of the shard for this long.
const RETRY_WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a retry waits for a busy instance if it would otherwise go to a failing one. All shards
/// queue at a slow instance, so one of them may see no response for minutes.
const BUSY_RETRY_WAIT_TIMEOUT: Duration = Duration::from_secs(1_800);

/// The kind of an event's next attempt, which decides the instances that may get it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextAttempt {
    First,
    Retry {
        due: Instant,
        /// The instance of the last attempt, if this owner knows it.
        failed_on: Option<NodeId>,
    },
}

/// Least loaded first, then the local node, then round robin. Fields compare in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct InstanceRank {
    in_flight: u32,
    is_remote: bool,
    was_used_in_this_round: bool,
}

/// The instances of one group, and the deliveries that one shard has in flight to each.
#[derive(Debug)]
pub(super) struct GroupInstances {
    local_node: NodeId,
    offers: GroupOffers,
    /// The number of deliveries in flight, by node. No value is 0. It may include nodes whose offer
    /// is gone.
    in_flight: BTreeMap<NodeId, u32>,
    paused_until: BTreeMap<NodeId, Instant>,
    /// The outlier detector of each instance, shared by all shards of the topic.
    outliers: BTreeMap<NodeId, Arc<OutlierDetector>>,
    succeeded_at: BTreeMap<NodeId, Instant>,
    last_used: Option<NodeId>,
}

impl GroupInstances {
    pub fn new(local_node: NodeId) -> Self {
        Self {
            local_node,
            offers: GroupOffers::new(),
            in_flight: BTreeMap::new(),
            paused_until: BTreeMap::new(),
            outliers: BTreeMap::new(),
            succeeded_at: BTreeMap::new(),
            last_used: None,
        }
    }

    pub fn offers(&self) -> &GroupOffers {
        &self.offers
    }

    pub fn set_offers(&mut self, offers: GroupOffers) {
        self.paused_until
            .retain(|node, _| offers.contains_key(node));
        self.succeeded_at
            .retain(|node, _| offers.contains_key(node));
        self.offers = offers;
    }

    pub fn set_outliers(&mut self, detector_for: impl Fn(NodeId) -> Arc<OutlierDetector>) {
        self.outliers = self
            .offers
            .keys()
            .map(|node| (*node, detector_for(*node)))
            .collect();
    }

    /// Returns the best instance for the attempt, or `None` if no eligible instance has capacity.
    pub fn choose(&self, attempt: NextAttempt, now: Instant) -> Option<(NodeId, &SubscriberOffer)> {
        self.available(now)
            .filter(|(node, _)| self.is_eligible(*node, attempt, now))
            .min_by_key(|(node, _)| InstanceRank {
                in_flight: self.load(*node),
                is_remote: *node != self.local_node,
                was_used_in_this_round: Some(*node) <= self.last_used,
            })
    }

    pub fn has_capacity(&self, now: Instant) -> bool {
        self.available(now).next().is_some()
    }

    /// Whether `node` may get the attempt. An attempt waits for a better instance if there is one.
    pub fn is_eligible(&self, node: NodeId, attempt: NextAttempt, now: Instant) -> bool {
        let mut nodes = self.offers.keys().copied();
        match attempt {
            NextAttempt::First if self.is_ejected(node, now) => {
                nodes.all(|other| self.is_ejected(other, now))
            }
            NextAttempt::First => {
                !self.is_failing(node)
                    || self.load(node) == 0
                    || nodes.all(|other| self.is_failing(other))
            }
            NextAttempt::Retry { due, failed_on } => {
                // Lower is better: healthy before failing, then any other before the last one
                // tried.
                let risk = |node: NodeId| (self.is_failing(node), Some(node) == failed_on);
                let is_worth_waiting_for = |other: NodeId| {
                    let since = self.succeeded_at.get(&other).map_or(due, |at| due.max(*at));
                    let is_only_slow = self.is_failing(node) && self.load(other) > 0;
                    let timeout = if is_only_slow {
                        BUSY_RETRY_WAIT_TIMEOUT
                    } else {
                        RETRY_WAIT_TIMEOUT
                    };
                    now.saturating_since(since) < timeout
                };
                !nodes.any(|other| risk(other) < risk(node) && is_worth_waiting_for(other))
            }
        }
    }

    /// Reports the outcomes of a delivery to the instance's outlier detector. One handled event
    /// makes a batch a success.
    pub fn observe(&mut self, node: NodeId, outcomes: &[DeliveryOutcome], now: Instant) {
        let Some(outlier) = self.outliers.get(&node) else {
            return;
        };

        if outcomes
            .iter()
            .any(|outcome| matches!(outcome, DeliveryOutcome::Done))
        {
            outlier.record_success();
            self.succeeded_at.insert(node, now);
        } else if outcomes.iter().any(|outcome| {
            matches!(
                outcome,
                DeliveryOutcome::Retry { .. } | DeliveryOutcome::Failed { .. }
            )
        }) {
            outlier.record_failure(&CALLEE_EJECTION, now);
        }
    }

    pub fn begin_delivery(&mut self, node: NodeId) {
        *self.in_flight.entry(node).or_default() += 1;
        self.last_used = Some(node);
    }

    pub fn end_delivery(&mut self, node: NodeId) {
        debug_assert!(
            self.in_flight.contains_key(&node),
            "a delivery ends once, at the instance where it began"
        );
        if let Some(load) = self.in_flight.remove(&node).filter(|load| *load > 1) {
            self.in_flight.insert(node, load - 1);
        }
    }

    pub fn pause(&mut self, node: NodeId, now: Instant) {
        self.paused_until
            .insert(node, now.saturating_add(GIVE_BACK_PAUSE));
    }

    /// When the next pause ends.
    pub fn resumes_at(&self, now: Instant) -> Option<Instant> {
        self.paused_until
            .values()
            .copied()
            .filter(|until| now < *until)
            .min()
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    fn available(&self, now: Instant) -> impl Iterator<Item = (NodeId, &SubscriberOffer)> {
        self.offers
            .iter()
            .map(|(node, offer)| (*node, offer))
            .filter(move |(node, offer)| {
                let is_paused = self
                    .paused_until
                    .get(node)
                    .is_some_and(|until| now < *until);
                self.load(*node) < offer.window.clamp(1, MAX_WINDOW) && !is_paused
            })
    }

    fn load(&self, node: NodeId) -> u32 {
        self.in_flight.get(&node).copied().unwrap_or(0)
    }

    fn is_ejected(&self, node: NodeId, now: Instant) -> bool {
        self.outliers
            .get(&node)
            .is_some_and(|outlier| outlier.is_ejected(|| now))
    }

    fn is_failing(&self, node: NodeId) -> bool {
        self.outliers
            .get(&node)
            .is_some_and(|outlier| outlier.is_failing(&CALLEE_EJECTION))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three(own: u64) -> GroupInstances {
        let mut instances = GroupInstances::new(NodeId(own));
        let offer = SubscriberOffer {
            window: 2,
            ..SubscriberOffer::default()
        };
        instances.set_offers([1, 2, 3].map(|node| (NodeId(node), offer.clone())).into());
        instances
    }

    fn begin(instances: &mut GroupInstances, now: Instant) -> Option<u64> {
        let (node, _) = instances.choose(NextAttempt::First, now)?;
        instances.begin_delivery(node);
        Some(node.0)
    }

    #[test]
    fn the_own_instance_is_first_and_none_gets_more_than_its_window() {
        let mut instances = three(2);
        let chosen: Vec<_> = std::iter::from_fn(|| begin(&mut instances, Instant::ZERO)).collect();
        assert_eq!(chosen, [2, 3, 1, 2, 3, 1]);
    }

    fn eject(instances: &mut GroupInstances, node: u64) {
        let failure = [DeliveryOutcome::Retry {
            after: Duration::ZERO,
            reason: String::new(),
        }];
        for _ in 0..CALLEE_EJECTION.max_failures {
            instances.observe(NodeId(node), &failure, Instant::ZERO);
        }
    }

    #[test]
    fn an_instance_that_fails_in_one_shard_is_ejected_in_all_and_then_gets_one_first_attempt() {
        let mut first = three(1);
        let mut second = three(1);
        first.set_outliers(|_| Arc::default());
        second.set_outliers(|node| first.outliers[&node].clone());
        eject(&mut first, 1);
        let chosen: Vec<_> = std::iter::from_fn(|| begin(&mut second, Instant::ZERO)).collect();
        assert_eq!(chosen, [2, 3, 2, 3]);
        let later = Instant::ZERO.saturating_add(CALLEE_EJECTION.duration);
        assert_eq!(
            second.choose(
                NextAttempt::Retry {
                    due: later,
                    failed_on: Some(NodeId(2))
                },
                later
            ),
            None
        );
        assert_eq!(
            [begin(&mut second, later), begin(&mut second, later)],
            [Some(1), None]
        );
        first.observe(NodeId(1), &[DeliveryOutcome::Done], later);
        assert_eq!(begin(&mut second, later), Some(1));
    }

    #[test]
    fn if_all_instances_are_ejected_all_get_events() {
        let mut instances = three(1);
        instances.set_outliers(|_| Arc::default());
        (1..=3).for_each(|node| eject(&mut instances, node));
        let retry = NextAttempt::Retry {
            due: Instant::ZERO,
            failed_on: Some(NodeId(1)),
        };
        assert_eq!(
            instances.choose(retry, Instant::ZERO).map(|(node, _)| node),
            Some(NodeId(2))
        );
        assert_eq!(
            std::iter::from_fn(|| begin(&mut instances, Instant::ZERO)).count(),
            6
        );
    }

    #[test]
    fn idle_instances_of_other_nodes_take_turns_except_in_a_pause() {
        let mut instances = three(9);
        instances.pause(NodeId(2), Instant::ZERO);
        let later = instances.resumes_at(Instant::ZERO).unwrap();
        let chosen = [Instant::ZERO, Instant::ZERO, later, later, later].map(|now| {
            let node = begin(&mut instances, now).unwrap();
            instances.end_delivery(NodeId(node));
            node
        });
        assert_eq!(chosen, [1, 3, 1, 2, 3]);
        assert!(instances.is_idle());
    }

    #[test]
    fn a_retry_does_not_go_back_to_a_broken_instance_because_the_others_are_slow() {
        let mut instances = three(1);
        instances.set_outliers(|_| Arc::default());
        eject(&mut instances, 1);
        assert_eq!(
            std::iter::from_fn(|| begin(&mut instances, Instant::ZERO)).count(),
            4
        );
        let retry = NextAttempt::Retry {
            due: Instant::ZERO,
            failed_on: Some(NodeId(1)),
        };
        let chosen = |wait| {
            instances
                .choose(retry, Instant::ZERO.saturating_add(wait))
                .map(|(node, _)| node)
        };
        assert_eq!(
            [RETRY_WAIT_TIMEOUT, BUSY_RETRY_WAIT_TIMEOUT].map(chosen),
            [None, Some(NodeId(1))]
        );
    }
}
