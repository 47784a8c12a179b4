//! Tracks which nodes are up, down or lost: what gossip reports, delayed so that data does not move
//! too early.
//!
//! Gossip takes about a second to report a node as dead, and about as long to report it as alive
//! again. Leadership follows that immediately. Replicas do not: copying a node's data costs more
//! than waiting for its restart. So an unresponsive node keeps its replicas for
//! [`LivenessConfig::lost_after`], and one that responds again counts as present only after
//! [`LivenessConfig::settle`]. A node that has always responded counts immediately.
//!
//! The leader of the meta group, the Raft group that stores the placement table, measures these
//! times from what it has seen itself, so after a change of the leader they begin again. That only
//! makes a wait longer.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_types::NodeId;
use callboard_util::Instant;

use super::NodeStanding;

/// How long to wait before replicas move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LivenessConfig {
    /// How long a node may be unresponsive before its replicas are recreated on other nodes.
    pub lost_after: Duration,
    /// How long a node must have been responsive again before it gets replicas or becomes a leader.
    pub settle: Duration,
}

impl Default for LivenessConfig {
    fn default() -> Self {
        Self {
            lost_after: Duration::from_secs(300),
            settle: Duration::from_secs(10),
        }
    }
}

/// Tracks since when each registered node has been up or down.
#[derive(Debug, Clone)]
pub struct LivenessTracker {
    config: LivenessConfig,
    nodes: BTreeMap<NodeId, ObservedLiveness>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ObservedLiveness {
    /// The node has responded since the first observation.
    AlwaysUp,
    Recovered {
        since: Instant,
    },
    Unresponsive {
        since: Instant,
    },
}

impl LivenessTracker {
    /// Creates a tracker that knows no node before the first [`observe`](Self::observe).
    pub const fn new(config: LivenessConfig) -> Self {
        Self {
            config,
            nodes: BTreeMap::new(),
        }
    }

    /// Records which of the registered nodes respond at `now`. A node that leaves is included,
    /// since it leads until its groups have moved. Nodes that are not registered any more are
    /// removed.
    pub fn observe(
        &mut self,
        now: Instant,
        registered: impl IntoIterator<Item = NodeId>,
        is_live: impl Fn(NodeId) -> bool,
    ) {
        let before = std::mem::take(&mut self.nodes);
        let next_state = |node: NodeId| match (before.get(&node), is_live(node)) {
            (None, true) => ObservedLiveness::AlwaysUp,
            (
                None | Some(ObservedLiveness::AlwaysUp | ObservedLiveness::Recovered { .. }),
                false,
            ) => ObservedLiveness::Unresponsive { since: now },
            (Some(ObservedLiveness::Unresponsive { .. }), true) => {
                ObservedLiveness::Recovered { since: now }
            }
            (Some(&unchanged), _) => unchanged,
        };

        self.nodes = registered
            .into_iter()
            .map(|node| (node, next_state(node)))
            .collect();
    }

    /// Whether the node responds. One that is not registered does not.
    pub fn is_live(&self, node: NodeId) -> bool {
        match self.nodes.get(&node) {
            Some(ObservedLiveness::AlwaysUp | ObservedLiveness::Recovered { .. }) => true,
            Some(ObservedLiveness::Unresponsive { .. }) | None => false,
        }
    }

    /// Whether the node has responded for long enough to get replicas or to become a leader.
    pub fn is_settled(&self, node: NodeId, now: Instant) -> bool {
        match self.nodes.get(&node) {
            Some(ObservedLiveness::AlwaysUp) => true,
            Some(ObservedLiveness::Recovered { since }) => {
                now.saturating_since(*since) >= self.config.settle
            }
            Some(ObservedLiveness::Unresponsive { .. }) | None => false,
        }
    }

    /// Whether the node has been unresponsive for so long that its replicas are created again on
    /// other nodes.
    pub fn is_lost(&self, node: NodeId, now: Instant) -> bool {
        let has_timed_out = |seen: &ObservedLiveness| match seen {
            ObservedLiveness::Unresponsive { since } => {
                now.saturating_since(*since) >= self.config.lost_after
            }
            ObservedLiveness::AlwaysUp | ObservedLiveness::Recovered { .. } => false,
        };
        self.nodes.get(&node).is_some_and(has_timed_out)
    }

    /// Returns the standing of a registered storage node that is not leaving.
    pub fn standing(&self, node: NodeId, now: Instant) -> NodeStanding {
        if self.is_lost(node, now) {
            NodeStanding::Lost
        } else if self.is_settled(node, now) {
            NodeStanding::Live
        } else {
            NodeStanding::Down
        }
    }

    /// Returns the [`standing`](Self::standing), taking announced stops into account.
    ///
    /// While another node stops, one that has just come back counts as live immediately, because it
    /// may be the only one left.
    pub fn standing_with_stops(
        &self,
        node: NodeId,
        now: Instant,
        is_stopping: impl Fn(NodeId) -> bool,
    ) -> NodeStanding {
        let is_live = |node: &NodeId| self.is_live(*node);
        let standing = self.standing(node, now);

        if is_live(&node) && is_stopping(node) {
            NodeStanding::Stopping
        } else if standing == NodeStanding::Down
            && is_live(&node)
            && self
                .nodes
                .keys()
                .any(|other| is_live(other) && is_stopping(*other))
        {
            NodeStanding::Live
        } else {
            standing
        }
    }

    /// Returns the next instant at which a node's standing changes through time alone.
    pub fn next_change(&self, now: Instant) -> Option<Instant> {
        let changes = self.nodes.values().filter_map(|seen| match seen {
            ObservedLiveness::AlwaysUp => None,
            ObservedLiveness::Recovered { since } => Some(since.saturating_add(self.config.settle)),
            ObservedLiveness::Unresponsive { since } => {
                Some(since.saturating_add(self.config.lost_after))
            }
        });
        changes.filter(|change| *change > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const A: NodeId = NodeId(1);

    #[test]
    fn a_node_that_has_just_come_back_counts_while_another_one_stops_but_not_while_it_stops_itself()
    {
        const B: NodeId = NodeId(2);
        let mut liveness = LivenessTracker::new(LivenessConfig::default());
        for (second, a_is_live) in [(0, true), (1, false), (2, true)] {
            liveness.observe(at(second), [A, B], |node| node == B || a_is_live);
        }
        let standing = |stopping: &[NodeId]| {
            [A, B].map(|node| {
                liveness.standing_with_stops(node, at(3), |one| stopping.contains(&one))
            })
        };
        assert_eq!(standing(&[]), [NodeStanding::Down, NodeStanding::Live]);
        assert_eq!(standing(&[B]), [NodeStanding::Live, NodeStanding::Stopping]);
        assert_eq!(standing(&[A]), [NodeStanding::Stopping, NodeStanding::Live]);
    }

    fn at(seconds: u64) -> Instant {
        Instant(seconds * SECOND)
    }

    fn seen(history: &[(u64, bool)]) -> LivenessTracker {
        let mut liveness = LivenessTracker::new(LivenessConfig::default());
        for &(second, live) in history {
            liveness.observe(at(second), [A], |_| live);
        }
        liveness
    }

    #[test]
    fn a_node_that_has_always_answered_is_live_at_once() {
        let liveness = seen(&[(7, true)]);
        assert_eq!(
            (liveness.is_live(A), liveness.is_settled(A, at(7))),
            (true, true)
        );
        assert_eq!(liveness.standing(A, at(7)), NodeStanding::Live);
        assert_eq!(liveness.next_change(at(7)), None);
    }

    #[test]
    fn a_node_that_does_not_answer_is_down_at_once_and_lost_after_the_wait() {
        let liveness = seen(&[(0, true), (10, false), (60, false)]);
        assert_eq!(
            (liveness.is_live(A), liveness.standing(A, at(10))),
            (false, NodeStanding::Down)
        );
        assert_eq!(liveness.standing(A, at(309)), NodeStanding::Down);
        assert_eq!(liveness.next_change(at(60)), Some(at(310)));
        assert_eq!(liveness.standing(A, at(310)), NodeStanding::Lost);
        assert_eq!(liveness.next_change(at(310)), None);
    }

    #[test]
    fn the_wait_begins_with_the_first_observation() {
        assert_eq!(
            seen(&[(1_000, false)]).standing(A, at(1_299)),
            NodeStanding::Down
        );
        assert_eq!(
            seen(&[(1_000, false)]).standing(A, at(1_300)),
            NodeStanding::Lost
        );
    }

    #[test]
    fn a_node_that_comes_back_gets_nothing_more_until_it_has_stayed() {
        let liveness = seen(&[(0, true), (10, false), (400, true)]);
        assert_eq!(
            (liveness.is_live(A), liveness.is_settled(A, at(409))),
            (true, false)
        );
        assert_eq!(liveness.standing(A, at(409)), NodeStanding::Down);
        assert_eq!(liveness.next_change(at(400)), Some(at(410)));
        assert_eq!(
            (
                liveness.standing(A, at(410)),
                liveness.is_settled(A, at(410))
            ),
            (NodeStanding::Live, true)
        );
    }

    #[test]
    fn a_node_that_comes_and_goes_is_never_lost() {
        let mut history = vec![(0, true)];
        history.extend(
            (0..10).flat_map(|round| [(round * 200 + 10, false), (round * 200 + 150, true)]),
        );
        assert_eq!(seen(&history).standing(A, at(2_200)), NodeStanding::Live);
        history.push((2_010, false));
        assert_eq!(seen(&history).standing(A, at(2_200)), NodeStanding::Down);
    }

    #[test]
    fn a_node_that_is_not_registered_is_not_live() {
        let mut liveness = seen(&[(0, true)]);
        liveness.observe(at(1), [], |_| true);
        assert_eq!(
            (liveness.is_live(A), liveness.standing(A, at(1))),
            (false, NodeStanding::Down)
        );
    }
}
