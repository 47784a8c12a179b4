//! Runs the steps on simulated groups, which elect leaders, copy logs and lose nodes, while the
//! controllers that carry out the steps are stopped and started.
//!
//! A step takes a while, and its first half is visible: a node holds a replica before the
//! membership names it, and a change of voters is joint before it is done. When the leader stops, a
//! change that it had begun stays half done. The next leader knows nothing but the table.

use std::collections::{BTreeMap, BTreeSet};

use callboard_util::Instant;
use proptest::prelude::*;

use super::*;

const NODES: u64 = 7;
const PARTITIONS: u32 = 6;
const CAUGHT_UP: u64 = 5;
const LIVENESS: LivenessConfig = LivenessConfig {
    lost_after: std::time::Duration::from_secs(30),
    settle: std::time::Duration::from_secs(3),
};
/// Entries that a learner receives per second.
const COPIED: u64 = 40;

#[derive(Debug, Clone)]
enum ClusterEvent {
    Pass(u8),
    Crash(u64),
    Restart(u64),
    Join(u64),
    Leave(u64),
    ControllerDies,
    Elect { partition: u32, node: u64 },
}

fn event() -> impl Strategy<Value = ClusterEvent> {
    let node = 1..=NODES;
    prop_oneof![
        12 => (1..12_u8).prop_map(ClusterEvent::Pass),
        3 => node.clone().prop_map(ClusterEvent::Crash),
        4 => node.clone().prop_map(ClusterEvent::Restart),
        3 => node.clone().prop_map(ClusterEvent::Join),
        2 => node.clone().prop_map(ClusterEvent::Leave),
        2 => Just(ClusterEvent::ControllerDies),
        3 => (0..PARTITIONS, node).prop_map(|(partition, node)| ClusterEvent::Elect { partition, node }),
    ]
}

#[derive(Debug)]
struct Sim {
    group: ObservedGroup,
    log: u64,
    has: BTreeMap<NodeId, u64>,
    /// What the controller has begun, and how many seconds ago.
    begun: Option<(PlacementStep, u32)>,
}

struct PlacedCluster {
    now: u64,
    up: BTreeSet<NodeId>,
    storage: BTreeSet<NodeId>,
    liveness: LivenessTracker,
    table: PlacementTable,
    groups: BTreeMap<PartitionId, Sim>,
    steps: usize,
}

fn majority_in(voters: &[NodeId], up: &BTreeSet<NodeId>) -> bool {
    2 * voters.iter().filter(|voter| up.contains(voter)).count() > voters.len()
}

impl Sim {
    fn has_quorum(&self, up: &BTreeSet<NodeId>) -> bool {
        majority_in(&self.group.voters, up)
            && self
                .group
                .incoming
                .as_ref()
                .is_none_or(|incoming| majority_in(incoming, up))
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.group.voters.contains(&node)
            || self
                .group
                .incoming
                .as_ref()
                .is_some_and(|voters| voters.contains(&node))
    }

    fn members(&self) -> BTreeSet<NodeId> {
        let incoming = self.group.incoming.iter().flatten();
        self.group
            .voters
            .iter()
            .chain(&self.group.learners)
            .chain(incoming)
            .copied()
            .collect()
    }

    fn pass_second(&mut self, up: &BTreeSet<NodeId>) {
        let leads = |node: &NodeId| up.contains(node) && self.is_voter(*node);
        if !self.has_quorum(up) {
            self.group.leader = self.group.leader.filter(leads);
            return;
        }
        if self.group.leader.filter(leads).is_none() {
            let electable = self.members().into_iter().filter(leads);
            self.group.leader =
                electable.max_by_key(|node| (self.has.get(node).copied().unwrap_or(0), *node));
        }
        self.log += 3;
        for node in self.members().intersection(up) {
            let has = self.has.entry(*node).or_default();
            *has = self.log.min(*has + COPIED);
        }
        let leader = self
            .group
            .leader
            .expect("a majority that is up elects a leader");
        self.has.insert(leader, self.log);
        self.group.lag = self
            .members()
            .iter()
            .map(|node| (*node, self.log - self.has.get(node).unwrap_or(&0)))
            .collect();
    }

    /// The second half of the step that was begun, once it can be committed.
    fn carry_on(&mut self, up: &BTreeSet<NodeId>) {
        let Some((step, age)) = self.begun.take() else {
            return;
        };
        if !self.has_quorum(up) || !self.group.leader.is_some_and(|leader| up.contains(&leader)) {
            // The call fails; the visible half of the step stays.
            return;
        }
        if age < 2 {
            self.begun = Some((step, age + 1));
            return;
        }
        let group = &mut self.group;
        match step {
            PlacementStep::AddLearner(node) => {
                if !group.voters.contains(&node) && !group.learners.contains(&node) {
                    group.learners.push(node);
                }
            }
            PlacementStep::ChangeVoters(voters) => {
                group
                    .learners
                    .extend(group.voters.iter().filter(|node| !voters.contains(node)));
                group.learners.retain(|node| !voters.contains(node));
                group.voters = voters;
                group.incoming = None;
            }
            PlacementStep::TransferLeader(node) => {
                group.leader = Some(node).filter(|node| up.contains(node)).or(group.leader)
            }
            PlacementStep::RemoveLearner(node) => group.learners.retain(|learner| *learner != node),
            PlacementStep::DropReplica(node) => {
                group.holders.retain(|holder| *holder != node);
                self.has.remove(&node);
            }
        }
    }

    /// The first half of a step, and all that must hold when it begins.
    fn begin(&mut self, step: &PlacementStep, row: &TargetRow, up: &BTreeSet<NodeId>) {
        assert_eq!(self.begun, None, "two steps in one group");
        let leader = self.group.leader.expect("a step has a leader");
        match step {
            PlacementStep::AddLearner(node) => {
                assert!(
                    up.contains(node)
                        && row.role(*node).is_some()
                        && !self.members().contains(node)
                );
                if !self.group.holders.contains(node) {
                    self.group.holders.push(*node);
                }
            }
            PlacementStep::ChangeVoters(voters) => self.begin_change(voters, leader, row, up),
            PlacementStep::TransferLeader(node) => {
                assert!(self.group.voters.contains(node) && up.contains(node) && *node != leader);
                assert!(self.group.lag[node] <= CAUGHT_UP);
            }
            PlacementStep::RemoveLearner(node) => {
                assert!(
                    self.group.learners.contains(node)
                        && !self.is_voter(*node)
                        && row.role(*node).is_none()
                );
                assert_eq!(self.group.incoming, None, "a change is finished first");
            }
            PlacementStep::DropReplica(node) => {
                assert!(!self.members().contains(node) && row.role(*node).is_none());
            }
        }
        self.begun = Some((step.clone(), 0));
    }

    fn begin_change(
        &mut self,
        voters: &[NodeId],
        leader: NodeId,
        row: &TargetRow,
        up: &BTreeSet<NodeId>,
    ) {
        assert_eq!(voters.len() % 2, 1, "voters are odd");
        if let Some(incoming) = &self.group.incoming {
            assert_eq!(
                voters, incoming,
                "a joint membership is finished as it was begun"
            );
            return;
        }
        assert!(
            majority_in(voters, up),
            "{voters:?} of {up:?} would have no majority"
        );
        for voter in voters
            .iter()
            .filter(|voter| !self.group.voters.contains(voter))
        {
            assert!(self.group.learners.contains(voter) && self.group.lag[voter] <= CAUGHT_UP);
            assert!(row.voters().any(|wanted| wanted == *voter));
        }
        let sole = self.group.voters.len() == 1 && voters.len() == 1;
        assert!(
            voters.contains(&leader) || sole,
            "the leader {leader} must give up the leadership before its vote"
        );
        self.group.incoming = Some(voters.to_vec());
    }
}

impl PlacedCluster {
    fn new(initial: u64) -> Self {
        let storage: BTreeSet<_> = (1..=initial).map(NodeId).collect();
        let mut world = Self {
            now: 0,
            up: storage.clone(),
            storage,
            liveness: LivenessTracker::new(LIVENESS),
            table: PlacementTable::default(),
            groups: BTreeMap::new(),
            steps: 0,
        };
        world.propose();
        for (partition, row) in (0..)
            .map(PartitionId)
            .zip(world.table.rows.iter().flatten())
        {
            // As after forming a cluster: the voters exist, and learners are added.
            let voters: Vec<_> = row.voters().collect();
            let group = ObservedGroup {
                holders: voters.clone(),
                voters,
                ..ObservedGroup::default()
            };
            world.groups.insert(
                partition,
                Sim {
                    group,
                    log: 200,
                    has: BTreeMap::new(),
                    begun: None,
                },
            );
        }
        world
    }

    fn propose(&mut self) {
        let now = Instant(self.now * 1_000_000);
        let up = self.up.clone();
        self.liveness
            .observe(now, (1..=NODES).map(NodeId), |node| up.contains(&node));
        let member = |node: u64| {
            let id = NodeId(node);
            let standing = if self.storage.contains(&id) {
                self.liveness.standing(id, now)
            } else {
                NodeStanding::Out
            };
            PlacementNode {
                node: id,
                zone: format!("z{}", node % 3).into(),
                weight: 1,
                standing,
            }
        };
        let members: Vec<_> = (1..=NODES).map(member).collect();
        self.table = propose(&members, &self.table, PARTITIONS, 3);
    }

    fn pass_second(&mut self) {
        self.now += 1;
        let up = self.up.clone();
        for sim in self.groups.values_mut() {
            let quorum = sim.has_quorum(&up);
            sim.carry_on(&up);
            assert!(
                !quorum || sim.has_quorum(&up),
                "a step took the majority away"
            );
            sim.pass_second(&up);
            assert!(
                sim.group.incoming.is_some() || sim.group.voters.len() % 2 == 1,
                "voters are odd"
            );
            assert!(
                sim.members()
                    .iter()
                    .all(|node| sim.group.holders.contains(node)),
                "members hold replicas"
            );
        }
        self.control();
    }

    fn control(&mut self) {
        self.propose();
        let limits = CatchUpLimits {
            liveness: &self.liveness,
            max_lag: CAUGHT_UP,
            now: Instant(self.now * 1_000_000),
        };
        for (partition, sim) in &mut self.groups {
            let row = self.table.row(*partition).expect("placed");
            let seen = ObservedGroup {
                in_flight: sim.begun.as_ref().map(|(step, _)| step.clone()),
                ..sim.group.clone()
            };
            let step = match step::next(row, &seen, limits) {
                StepDecision::Step(step) => step,
                StepDecision::Prefer(node) => PlacementStep::TransferLeader(node),
                StepDecision::Settled | StepDecision::Waiting | StepDecision::Blocked => continue,
            };
            self.steps += 1;
            sim.begin(&step, row, &self.up);
        }
    }

    fn apply(&mut self, event: &ClusterEvent) {
        match *event {
            ClusterEvent::Pass(seconds) => (0..seconds).for_each(|_| self.pass_second()),
            ClusterEvent::Crash(node) => {
                self.up.remove(&NodeId(node));
            }
            ClusterEvent::Restart(node) | ClusterEvent::Join(node)
                if self.storage.contains(&NodeId(node)) =>
            {
                self.up.insert(NodeId(node));
            }
            ClusterEvent::Join(node) => {
                self.storage.insert(NodeId(node));
                self.up.insert(NodeId(node));
            }
            ClusterEvent::Leave(node) if self.storage.len() > 1 => {
                self.storage.remove(&NodeId(node));
            }
            ClusterEvent::Restart(_) | ClusterEvent::Leave(_) => {}
            ClusterEvent::ControllerDies => {
                self.liveness = LivenessTracker::new(LIVENESS);
                self.groups.values_mut().for_each(|sim| sim.begun = None);
            }
            ClusterEvent::Elect { partition, node } => {
                let sim = self.groups.get_mut(&PartitionId(partition)).expect("known");
                if sim.is_voter(NodeId(node))
                    && self.up.contains(&NodeId(node))
                    && sim.has_quorum(&self.up)
                {
                    sim.group.leader = Some(NodeId(node));
                }
            }
        }
    }

    /// All nodes come back and the faults end: all groups become what the table says, and then no
    /// more steps are taken.
    fn heal(&mut self) {
        // A node that leaves runs until it holds nothing.
        self.up = (1..=NODES).map(NodeId).collect();
        // A node that has come back counts after a while.
        (0..5).for_each(|_| self.pass_second());
        for _ in 0..600 {
            self.pass_second();
            if self
                .groups
                .iter()
                .all(|(partition, sim)| self.is_settled(*partition, sim))
            {
                let steps = self.steps;
                (0..20).for_each(|_| self.pass_second());
                assert_eq!(self.steps, steps, "a settled cluster takes no more steps");
                return;
            }
        }
        let open: Vec<_> = self
            .groups
            .iter()
            .filter(|(partition, sim)| !self.is_settled(**partition, sim))
            .collect();
        panic!("never settled: {open:#?} on the way to {:?}", self.table);
    }

    fn is_settled(&self, partition: PartitionId, sim: &Sim) -> bool {
        let row = self.table.row(partition).expect("placed");
        let set = |nodes: &[NodeId]| nodes.iter().copied().collect::<BTreeSet<_>>();
        sim.begun.is_none()
            && sim.group.incoming.is_none()
            && set(&sim.group.voters) == row.voters().collect()
            && set(&sim.group.learners) == row.learners().collect()
            && set(&sim.group.holders) == row.replicas.iter().map(|replica| replica.node).collect()
            && sim.group.leader == Some(row.leader)
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn under_all_faults_every_group_reaches_its_row_and_never_loses_its_majority_by_a_step(
        initial in 1..=NODES,
        events in prop::collection::vec(event(), 0..40),
    ) {
        let mut world = PlacedCluster::new(initial);
        for event in &events {
            world.apply(event);
        }
        world.heal();
    }
}

#[test]
fn a_node_that_is_down_is_replaced_after_the_wait_and_not_before() {
    let mut world = PlacedCluster::new(4);
    world.heal();
    world.up = [1, 2, 3, 4].map(NodeId).into();
    let steps = world.steps;
    world.apply(&ClusterEvent::Crash(2));
    (0..29).for_each(|_| world.pass_second());
    let copies = |world: &PlacedCluster| {
        world.groups.values().any(|sim| {
            sim.begun
                .iter()
                .any(|(step, _)| matches!(step, PlacementStep::AddLearner(_)))
        })
    };
    assert!(!copies(&world) && world.table.replica_count(NodeId(2)) > 0);
    (0..300).for_each(|_| world.pass_second());
    assert_eq!(world.table.replica_count(NodeId(2)), 0);
    for (partition, sim) in &world.groups {
        assert!(
            !sim.members().contains(&NodeId(2)) && world.is_settled(*partition, sim),
            "{partition}: {sim:?}"
        );
    }
    assert!(world.steps > steps);
}

#[test]
fn a_controller_that_stops_every_few_seconds_still_finishes() {
    let mut world = PlacedCluster::new(3);
    world.storage.extend((4..=NODES).map(NodeId));
    world.up = world.storage.clone();
    for _ in 0..120 {
        world.apply(&ClusterEvent::Pass(4));
        world.apply(&ClusterEvent::ControllerDies);
    }
    assert!(
        world
            .groups
            .iter()
            .all(|(partition, sim)| world.is_settled(*partition, sim))
    );
}
