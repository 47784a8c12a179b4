//! Reacts to disks that are nearly full (*short*) or that hang, on this node or on others.
//!
//! - A node whose disk is short announces that, and hands over the groups that it leads. A write
//!   only needs space on a majority of the replicas, so the next owners can store more.
//! - A node whose disk hangs or is slow does the same. The transfer needs no write here: the other
//!   voters elect the next leader. If most disks are slow, nothing moves, because an election needs
//!   their syncs and would only stop the calls.
//! - Where most replicas have no space, the owner refuses to store more
//!   ([`DiskMonitor::is_short_for`]).
//! - On a full disk, the replicas accept no more data from other nodes, and get the rest later
//!   (`Groups::set_refused_data`). This applies only to groups that can store without this replica.
//!   In the others, a replica catches up only as far as its disk has space
//!   ([`DiskMonitor::space_for_backlog`]).
//! - Where the pub/sub topics are over their disk budget on the node of one replica, the owner
//!   refuses events for shards with a backlog. At the hard limit there, it refuses all events. A
//!   disk that becomes short keeps these limits for [`PRESSURE_HOLD`], and then sets none.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_cluster_core::view::ClusterView;
use callboard_network::gossip::GossipHandle;
use callboard_os::disk_space::{DiskMonitor, LimitedGroups, TopicPressure};
use callboard_raft::{GroupStatus, RefusedData};
use callboard_types::{GroupId, NodeId, ReplicaId};
use callboard_util::Instant;
use futures_util::future::join_all;

use crate::health::{SLOW_SYNC, is_keeping_up};
use crate::joined_node::JoinedNode;
use crate::placement::{GroupLeadership, has_recent_contact};

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How long snapshots are refused after one did not fit. Its leader would otherwise fill the disk
/// again at once.
const SNAPSHOT_BACKOFF: Duration = Duration::from_secs(10);
/// How long a node keeps leading with a short or slow disk. By then, nodes on the same disk have
/// reported it too.
const HANDOVER_DELAY: Duration = Duration::from_secs(3);
/// How long a short disk goes on limiting the topics.
///
/// A compaction makes a disk short for a moment, and topics that had no limit then would fill it.
/// But a disk that stays short must not stop them: its replicas may not get the purge that would
/// relieve it.
const PRESSURE_HOLD: Duration = Duration::from_secs(30);

/// Acts on the free space and the speed of this node's disk, and on what gossip says of the others.
#[derive(Clone)]
pub struct ShortDiskWatch {
    pub joined: Arc<JoinedNode>,
    pub gossip: GossipHandle,
    pub leadership: GroupLeadership,
    pub disk: DiskMonitor,
}

impl ShortDiskWatch {
    pub fn start(self) {
        let tasks = self.joined.tasks().clone();
        tasks.spawn(
            TaskKind::Service,
            "short-disks",
            self.clone().publish_and_limit_writes(),
        );
        tasks.spawn(
            TaskKind::Service,
            "leave-short-disk",
            self.hand_over_while_unfit(),
        );
    }

    /// Publishes the state of the disk by gossip, and limits what this node's replicas accept.
    async fn publish_and_limit_writes(self) {
        let disk = &self.disk;
        let mut was_slow = false;
        let mut snapshots_refused_since: Option<Instant> = None;
        let mut held_pressure = HeldPressure::default();

        loop {
            // The log follows the slowest recent sync, not the current one, so that a disk with
            // occasional slow syncs does not flood it.
            let is_slow_lately = self.joined.groups().slowest_sync() >= SLOW_SYNC;
            match (was_slow, is_slow_lately) {
                (false, true) => tracing::warn!(
                    sync = ?self.joined.groups().slowest_sync(),
                    "the disk of this node hangs or is slow: a sync of the log takes a second or \
                     longer"
                ),
                (true, false) => tracing::info!("the disk of this node syncs in time again"),
                (false, false) | (true, true) => {}
            }
            was_slow = is_slow_lately;

            let now = clock::monotonic();
            let measured = disk.topic_pressure();
            let pressure = if disk.is_short() {
                measured.min(held_pressure.get(now))
            } else {
                held_pressure.set(measured, now);
                measured
            };

            let is_slow = self.is_slow();
            self.gossip.publish(|announcement| {
                announcement.topics_over_budget = pressure > TopicPressure::WithinBudget;
                announcement.topics_at_limit = pressure == TopicPressure::AtLimit;
                announcement.evicts_events = disk.should_evict_events();
                announcement.disk_short = disk.is_short();
                announcement.disk_slow = is_slow;
            });

            let view = self.gossip.view().borrow().clone();
            let statuses = if disk.is_full() {
                self.joined.groups().statuses()
            } else {
                Vec::new()
            };
            let spared = statuses
                .iter()
                .filter(|status| can_store(status, &view))
                .map(|status| status.group);

            snapshots_refused_since = match snapshots_refused_since {
                Some(at) => (now.saturating_since(at) < SNAPSHOT_BACKOFF).then_some(at),
                None => (!self.joined.groups().has_snapshot_budget()).then_some(now),
            };
            let snapshot_capacity = match snapshots_refused_since {
                Some(_) => Some(0),
                None => disk.space_for_snapshots(&self.joined.local.dir),
            };

            self.joined.groups().set_refused_data(RefusedData {
                entries: spared.collect(),
                snapshot_budget: snapshot_capacity.map(Into::into),
                backlog_budget: disk.space_for_backlog().map(Into::into),
            });
            disk.set_limited(self.limited_groups(&view));

            let interval = disk.check_interval().min(POLL_INTERVAL);
            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                () = self.joined.next_poll(interval) => {}
            }
        }
    }

    fn limited_groups(&self, view: &ClusterView) -> LimitedGroups {
        let mut limited = LimitedGroups::default();
        for status in self.groups_to_check(view) {
            if !can_store(&status, view) {
                limited.out_of_space.insert(status.group);
            }

            let running = status.members.values().filter(|node| view.is_up(**node));
            if running
                .filter_map(|node| view.node(*node))
                .any(|report| report.evicts_events)
            {
                limited.evicting.insert(status.group);
            }

            limited
                .topic_pressure
                .insert(status.group, topic_pressure(&status, view));
        }
        limited
    }

    fn is_slow(&self) -> bool {
        self.joined.groups().current_sync() >= SLOW_SYNC
    }

    /// Hands groups over whenever two consecutive checks find the disk short or slow.
    async fn hand_over_while_unfit(self) {
        let mut was_unfit = false;
        loop {
            let next_check = async {
                self.joined.groups().wait_for_replica().await;
                tokio::time::sleep(HANDOVER_DELAY).await;
            };
            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                () = next_check => {}
            }

            let is_unfit = self.disk.is_short() || self.is_slow();
            if !was_unfit && self.is_slow() {
                // Queue one more sync. On a node without writes, the next check would otherwise see
                // the same slow one.
                let _ = tokio::time::timeout(
                    Duration::ZERO,
                    self.joined.groups().probe_sync(Duration::MAX),
                )
                .await;
            }

            if was_unfit && is_unfit {
                let view = self.gossip.view().borrow().clone();
                let moves: Vec<_> = self
                    .groups_to_check(&view)
                    .iter()
                    .filter_map(|status| next_leader(status, &view))
                    .collect();
                let moves = moves
                    .into_iter()
                    .map(|(group, node, replica)| self.leadership.hand_over(group, node, replica));
                let results = tokio::select! {
                    biased;
                    () = self.joined.tasks().stopping() => return,
                    results = join_all(moves) => results,
                };
                for error in results.into_iter().filter_map(Result::err) {
                    tracing::debug!(
                        %error,
                        "this node still leads a group, although its disk is full or slow"
                    );
                }
            }
            was_unfit = is_unfit;
        }
    }

    /// Returns the groups that this node leads, or none as long as every disk has free space and is
    /// fast.
    fn groups_to_check(&self, view: &ClusterView) -> Vec<GroupStatus> {
        if !view
            .nodes()
            .any(|report| report.disk_short || report.disk_slow || report.topics_over_budget)
        {
            return Vec::new();
        }

        self.joined
            .groups()
            .statuses()
            .into_iter()
            .filter(GroupStatus::is_leader)
            .collect()
    }
}

/// The topic pressure that this node has last measured while its disk was not short.
#[derive(Default)]
struct HeldPressure(Option<(TopicPressure, Instant)>);

impl HeldPressure {
    fn set(&mut self, pressure: TopicPressure, now: Instant) {
        self.0 = Some((pressure, now));
    }

    /// Returns the pressure, which expires after [`PRESSURE_HOLD`].
    fn get(&self, now: Instant) -> TopicPressure {
        match self.0 {
            Some((pressure, at)) if now.saturating_since(at) < PRESSURE_HOLD => pressure,
            Some(_) | None => TopicPressure::WithinBudget,
        }
    }
}

fn has_free_space(view: &ClusterView, node: NodeId) -> bool {
    view.is_up(node) && view.node(node).is_some_and(|report| !report.disk_short)
}

fn has_healthy_disk(view: &ClusterView, node: NodeId) -> bool {
    has_free_space(view, node) && view.node(node).is_some_and(|report| !report.disk_slow)
}

/// Returns the highest topic pressure that the running nodes of the group's replicas announce.
fn topic_pressure(status: &GroupStatus, view: &ClusterView) -> TopicPressure {
    let reports = status
        .members
        .values()
        .filter(|node| view.is_up(**node))
        .filter_map(|node| view.node(*node));
    let pressures =
        reports.map(
            |report| match (report.topics_at_limit, report.topics_over_budget) {
                (true, _) => TopicPressure::AtLimit,
                (false, true) => TopicPressure::OverBudget,
                (false, false) => TopicPressure::WithinBudget,
            },
        );
    pressures.max().unwrap_or(TopicPressure::WithinBudget)
}

/// Whether a majority of the voters have free disk space.
fn can_store(status: &GroupStatus, view: &ClusterView) -> bool {
    has_fit_majority(status, |node| has_free_space(view, node))
}

/// Whether a majority of the voters pass `is_fit`. While the voters change, this must hold for both
/// the old and the new set.
fn has_fit_majority(status: &GroupStatus, is_fit: impl Fn(NodeId) -> bool) -> bool {
    let fits = |replica: &&ReplicaId| {
        status
            .members
            .get(*replica)
            .is_some_and(|node| is_fit(*node))
    };
    status
        .voters
        .iter()
        .all(|voters| voters.iter().filter(fits).count() * 2 > voters.len())
}

/// Chooses the voter with a healthy disk that is missing the fewest entries. Returns `None` if the
/// group gains nothing from another leader.
fn next_leader(status: &GroupStatus, view: &ClusterView) -> Option<(GroupId, NodeId, ReplicaId)> {
    if status.group == GroupId::Meta
        || !has_fit_majority(status, |node| has_healthy_disk(view, node))
    {
        return None;
    }

    let voters = status
        .voters
        .iter()
        .flatten()
        .copied()
        .filter(|replica| has_recent_contact(status, *replica));
    let placed = voters.filter_map(|replica| {
        Some((
            *status.members.get(&replica)?,
            replica,
            status.lag(replica)?,
        ))
    });

    let eligible = placed.filter(|(node, replica, _)| {
        has_healthy_disk(view, *node) && is_keeping_up(status, *replica)
    });
    let intact =
        eligible.filter(|(node, _, _)| view.node(*node).is_some_and(|report| !report.data_corrupt));
    intact
        .min_by_key(|(_, _, lag)| *lag)
        .map(|(node, replica, _)| (status.group, node, replica))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use callboard_cluster_core::view::{NodePresence, NodeReport, ViewRole};
    use callboard_raft::ReplicaRole;
    use callboard_types::PartitionId;

    use super::*;

    const GROUP: GroupId = GroupId::Partition(PartitionId(0));

    /// What node 1 does with a group that it leads, while the disks of these of three nodes are
    /// short. Node 3 has more of the log than node 2.
    fn decided(short: &[u64], down: &[u64]) -> (bool, Option<u64>) {
        decided_with_slow(short, &[], down)
    }

    fn decided_with_slow(short: &[u64], slow: &[u64], down: &[u64]) -> (bool, Option<u64>) {
        let report = |node: u64| {
            Arc::new(NodeReport {
                presence: if down.contains(&node) {
                    NodePresence::Down
                } else {
                    NodePresence::Up
                },
                disk_short: short.contains(&node),
                disk_slow: slow.contains(&node),
                ..healthy_node(node)
            })
        };
        let status = leader_status();
        let view = ClusterView::new(1, 1, (1..=3).map(report));
        (
            can_store(&status, &view),
            next_leader(&status, &view).map(|(_, node, _)| node.0),
        )
    }

    fn healthy_node(node: u64) -> NodeReport {
        NodeReport {
            evicts_events: false,
            node: NodeId(node),
            node_start: 1,
            presence: NodePresence::Up,
            name: "".into(),
            zone: "".into(),
            role: ViewRole::Storage,
            peer: "".into(),
            gossip: None,
            namespace: "".into(),
            app: None,
            types: BTreeMap::new(),
            recovery: 0,
            owns: BTreeMap::new(),
            topics_over_budget: false,
            topics_at_limit: false,
            disk_short: false,
            disk_slow: false,
            data_corrupt: false,
            has_problems: false,
            enrolled: None,
            missed_firings: "".into(),
            subscriptions: 0,
            app_id: "".into(),
            workers: 0,
        }
    }

    fn leader_status() -> GroupStatus {
        GroupStatus {
            group: GROUP,
            replica: ReplicaId(1),
            role: ReplicaRole::Leader,
            term: 1,
            leader: None,
            voters: vec![(1..=3).map(ReplicaId).collect()],
            members: (1..=3)
                .map(|node| (ReplicaId(node), NodeId(node)))
                .collect(),
            is_membership_committed: true,
            last_log: 9,
            last_term: 1,
            applied: 9,
            expected_index: 7,
            restricted: false,
            modulus: None,
            matched: BTreeMap::from([(ReplicaId(2), 7), (ReplicaId(3), 8)]),
            since_last_ack: BTreeMap::from([
                (ReplicaId(2), Duration::ZERO),
                (ReplicaId(3), Duration::ZERO),
            ]),
            quorum_ack: None,
            transferring: false,
            transfers: BTreeMap::new(),
        }
    }

    #[test]
    fn a_short_disk_limits_the_topics_unless_its_node_is_down() {
        for (presence, expected) in [
            (NodePresence::Up, TopicPressure::OverBudget),
            (NodePresence::Down, TopicPressure::WithinBudget),
        ] {
            let short = NodeReport {
                presence,
                disk_short: true,
                topics_over_budget: true,
                ..healthy_node(3)
            };
            let reports = [healthy_node(1), healthy_node(2), short];

            let view = ClusterView::new(1, 1, reports.map(Arc::new));
            assert_eq!(topic_pressure(&leader_status(), &view), expected);
        }
    }

    #[test]
    fn the_pressure_outlasts_a_compaction_but_not_a_disk_that_stays_short() {
        let start = Instant::default();
        let mut held = HeldPressure::default();
        assert_eq!(held.get(start), TopicPressure::WithinBudget);

        held.set(TopicPressure::AtLimit, start);
        let after = |delay| held.get(start.saturating_add(delay));
        assert_eq!(after(PRESSURE_HOLD / 2), TopicPressure::AtLimit);
        assert_eq!(after(PRESSURE_HOLD), TopicPressure::WithinBudget);
    }

    #[test]
    fn a_slow_disk_gives_its_groups_only_to_a_majority_of_healthy_ones() {
        assert_eq!(decided_with_slow(&[], &[1], &[]), (true, Some(3)));
        assert_eq!(
            decided_with_slow(&[], &[1, 3], &[]),
            (true, None),
            "node 2 would need the vote of a slow disk"
        );
        assert_eq!(
            decided_with_slow(&[], &[1, 2, 3], &[]),
            (true, None),
            "writes go on"
        );
        assert_eq!(decided_with_slow(&[3], &[1], &[]), (true, None));
    }

    #[test]
    fn one_short_disk_of_three_moves_leaders_and_two_stop_the_writes() {
        assert_eq!(decided(&[1], &[]), (true, Some(3)));
        assert_eq!(decided(&[3], &[]), (true, Some(2)));
        assert_eq!(decided(&[1, 3], &[]), (false, None));
        assert_eq!(
            decided(&[1], &[3]),
            (false, None),
            "the copy of a node that is down gets nothing"
        );
    }
}
