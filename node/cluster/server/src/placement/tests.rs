//! What the planner proposes, and which table a group's leader may follow.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_cluster_core::placement::NodeStanding;
use callboard_config::Config;
use callboard_machine::meta::{
    ClusterSettings, MetaCommand, MetaState, NodeRecord, PartitionRecord, ReplicaPlacement,
    StoredRole,
};
use callboard_raft::{GroupStatus, ReplicaRole};
use callboard_types::{GroupId, NodeId, PartitionId, ReplicaId};
use callboard_util::Instant;

use super::driver::{awaits_intact_replica, is_table_recent};
use super::planner::next_node_removal;
use super::registry::next_registry_row;
use super::rows::{members, observed};
use super::splits::SplitProgress;
use crate::meta_records::{cluster_settings, is_replaced};

const NODE: NodeId = NodeId(1);

/// The status of a leader whose group has these replicas.
fn status(members: &[u64]) -> GroupStatus {
    GroupStatus {
        group: GroupId::Meta,
        replica: ReplicaId(1),
        role: ReplicaRole::Leader,
        term: 1,
        leader: None,
        voters: Vec::new(),
        members: members
            .iter()
            .map(|member| (ReplicaId(*member), NodeId(*member)))
            .collect(),
        is_membership_committed: true,
        expected_index: 0,
        restricted: false,
        modulus: None,
        last_log: 1,
        last_term: 1,
        applied: 1,
        matched: BTreeMap::new(),
        since_last_ack: BTreeMap::new(),
        quorum_ack: None,
        transferring: false,
        transfers: BTreeMap::new(),
    }
}

fn record(role: StoredRole) -> NodeRecord {
    let (zone, address) = (String::new(), String::new());
    NodeRecord {
        name: "n".into(),
        role,
        zone,
        node_start: 5,
        address,
        leaving: false,
        weight: 1,
        protocol: 0,
        operator_secret: None,
        wants_name_owners: false,
        is_storage_by_choice: false,
        gateway: None,
    }
}

#[test]
fn splits_are_stalled_after_a_minute_without_progress() {
    let mut progress = SplitProgress::default();
    // The second, the number of partitions, their target, whether the next one splits, and the
    // problem.
    let table = [
        (0, 2, 2, false, None),
        (100, 2, 4, false, None),
        (159, 2, 4, false, None),
        (
            160,
            2,
            4,
            false,
            Some("the cluster stays at 2 of 4 partitions: the split of partition 0 has not begun"),
        ),
        (165, 2, 4, true, None),
        (170, 3, 4, true, None),
        (
            230,
            3,
            4,
            true,
            Some("the cluster stays at 3 of 4 partitions: the split of partition 1 has not ended"),
        ),
        (240, 4, 4, false, None),
        (900, 4, 4, false, None),
    ];
    for (second, count, target_partitions, is_splitting, expected) in table {
        let settings = ClusterSettings {
            partitions: 1,
            target_partitions,
            ..cluster_settings(&Config::new("app"))
        };
        let row = |number| {
            (
                PartitionId(number),
                PartitionRecord {
                    is_splitting,
                    ..PartitionRecord::default()
                },
            )
        };
        let state = MetaState {
            settings: Some(settings),
            partitions: (0..count).map(row).collect(),
            ..MetaState::default()
        };
        let problem = progress.observe(
            &state,
            Instant::ZERO.saturating_add(Duration::from_secs(second)),
        );
        assert_eq!(
            problem.map(|problem| problem.what).as_deref(),
            expected,
            "at {second} s"
        );
    }
}

#[test]
fn a_node_that_is_down_for_long_and_holds_nothing_is_removed_from_the_registry() {
    let record = record(StoredRole::Gateway);
    let placed = |node| PartitionRecord {
        replicas: vec![ReplicaPlacement {
            node,
            replica: ReplicaId(1),
            learner: false,
        }],
        ..PartitionRecord::default()
    };
    let state = MetaState {
        nodes: (1..=3).map(|node| (NodeId(node), record.clone())).collect(),
        partitions: BTreeMap::from([(PartitionId(0), placed(NodeId(1)))]),
        ..MetaState::default()
    };
    let command = |lost: &[u64]| next_node_removal(&state, |node| lost.contains(&node.0));
    assert_eq!(command(&[1]), None, "it holds a partition");
    assert_eq!(command(&[]), None);
    assert_eq!(
        command(&[1, 3]),
        Some(MetaCommand::RemoveNode { node: NodeId(3) })
    );
}

#[test]
fn a_node_with_an_empty_directory_takes_the_place_of_the_one_that_lost_its_data() {
    let at = |name: &str, address: &str| NodeRecord {
        name: name.into(),
        address: address.into(),
        ..record(StoredRole::Storage)
    };
    let nodes = [
        at("a", "10.0.0.1:1"),
        at("a", "10.0.0.1:1"),
        at("b", "10.0.0.1:1"),
        at("a", "10.0.0.2:1"),
        at("a", ""),
    ];
    let nodes = nodes.into_iter().zip(1..);
    let nodes = nodes
        .map(|(record, node)| {
            (
                NodeId(node),
                NodeRecord {
                    node_start: node,
                    ..record
                },
            )
        })
        .collect();
    let mut state = MetaState {
        nodes,
        ..MetaState::default()
    };
    let replaced = |state: &MetaState, live: &[u64]| {
        let is_live = |node: NodeId| live.contains(&node.0);
        (1..=5)
            .filter(|node| is_replaced(state, NodeId(*node), is_live))
            .collect::<Vec<u64>>()
    };
    assert_eq!(replaced(&state, &[2, 3, 4, 5]), [1]);
    assert_eq!(replaced(&state, &[3, 4, 5]), [0; 0]);
    assert_eq!(
        replaced(&state, &[1]),
        [0; 0],
        "gossip does not know the new node yet"
    );
    assert_eq!(
        replaced(&state, &[1, 2]),
        [1],
        "gossip has not noticed the end of the old one"
    );
    let placed = |node| ReplicaPlacement {
        node: NodeId(node),
        replica: ReplicaId(node),
        learner: false,
    };
    state.meta.replicas = vec![placed(1), placed(3)];
    assert_eq!(replaced(&state, &[2, 3, 4, 5]), [1]);
    state.meta.replicas.push(placed(2));
    assert_eq!(
        replaced(&state, &[2, 3, 4, 5]),
        [0; 0],
        "both have their data"
    );
}

#[test]
fn a_silent_replica_is_not_caught_up() {
    let matched = (1..=4).map(|replica| (ReplicaId(replica), 1)).collect();
    let heard = [(2, 1), (3, 5)]
        .map(|(replica, seconds)| (ReplicaId(replica), Duration::from_secs(seconds)))
        .into();
    let status = GroupStatus {
        matched,
        since_last_ack: heard,
        ..status(&[1, 2, 3, 4])
    };
    let group = observed(&status, &PartitionRecord::default());
    assert_eq!(group.lag, BTreeMap::from([(NodeId(1), 0), (NodeId(2), 0)]));
}

#[test]
fn a_replica_that_lacks_a_few_old_entries_is_not_caught_up() {
    let matched = [(2, 9), (3, 8)]
        .map(|(replica, index)| (ReplicaId(replica), index))
        .into();
    let heard = [2, 3]
        .map(|replica| (ReplicaId(replica), Duration::ZERO))
        .into();
    let status = GroupStatus {
        matched,
        since_last_ack: heard,
        last_log: 10,
        expected_index: 9,
        ..status(&[1, 2, 3])
    };
    let group = observed(&status, &PartitionRecord::default());
    assert_eq!(group.lag, BTreeMap::from([(NodeId(1), 0), (NodeId(2), 1)]));
}

#[test]
fn a_table_that_is_older_than_this_start_or_than_a_member_is_not_followed() {
    let record = record(StoredRole::Storage);
    let state = MetaState {
        nodes: BTreeMap::from([(NODE, record)]),
        next_replica: 8,
        ..MetaState::default()
    };
    assert!(is_table_recent(&state, (NODE, 5), &status(&[1, 7])));
    assert!(
        !is_table_recent(&state, (NODE, 6), &status(&[1, 7])),
        "it does not know of this start"
    );
    assert!(
        !is_table_recent(&state, (NODE, 5), &status(&[1, 8])),
        "it has not handed out that member's id"
    );
}

#[test]
fn a_cluster_gets_the_registrys_group_once_all_its_nodes_know_it() {
    let placed = |node, replica| ReplicaPlacement {
        node: NodeId(node),
        replica: ReplicaId(replica),
        learner: false,
    };
    let replicas = vec![placed(1, 1), placed(2, 2), placed(3, 3)];
    let mut state = MetaState {
        nodes: (1..=3)
            .map(|node| (NodeId(node), record(StoredRole::Storage)))
            .collect(),
        meta: PartitionRecord {
            version: 1,
            settled: 1,
            replicas,
            ..PartitionRecord::default()
        },
        next_replica: 7,
        ..MetaState::default()
    };
    let next = |state: &MetaState| {
        let standing = |node: NodeId| {
            if node == NodeId(1) {
                NodeStanding::Down
            } else {
                NodeStanding::Live
            }
        };
        next_registry_row(state, &members(state, standing))
    };
    let place = |version, replicas| {
        Some(MetaCommand::Place {
            partition: PartitionId::REGISTRY,
            version,
            replicas,
        })
    };
    let first = vec![placed(2, 7)];
    assert_eq!(
        next(&state),
        place(1, first.clone()),
        "one live node forms the group"
    );

    let row = PartitionRecord {
        version: 1,
        replicas: first,
        ..PartitionRecord::default()
    };
    state.partitions.insert(PartitionId::REGISTRY, row.clone());
    state.next_replica = 8;
    assert_eq!(next(&state), None, "the node has not formed it yet");
    state.partitions.insert(
        PartitionId::REGISTRY,
        PartitionRecord {
            initialized: true,
            settled: 1,
            ..row
        },
    );
    let all = vec![placed(1, 8), placed(2, 7), placed(3, 9)];
    assert_eq!(
        next(&state),
        place(2, all),
        "then it is where the meta group is"
    );
}

#[test]
fn a_damaged_leader_waits_for_a_sound_copy_that_can_take_over_but_not_for_ever() {
    let awaits = |status: &GroupStatus, seconds, sound: &[u64]| {
        awaits_intact_replica(status, Duration::from_secs(seconds), |node| {
            sound.contains(&node.0)
        })
    };
    let behind = GroupStatus {
        voters: vec![(1..=3).map(ReplicaId).collect()],
        expected_index: 9,
        ..status(&[1, 2, 3])
    };
    assert!(awaits(&behind, 10, &[3]));
    assert!(!awaits(&behind, 60, &[3]));
    assert!(
        !awaits(&behind, 0, &[1]),
        "gossip may not know of its own damage yet"
    );
    let mut with_learner = GroupStatus {
        voters: vec![vec![ReplicaId(1)]],
        expected_index: 9,
        ..status(&[1, 2])
    };
    with_learner
        .since_last_ack
        .insert(ReplicaId(2), Duration::ZERO);
    assert!(
        !awaits(&with_learner, 0, &[2]),
        "a new copy may need the damaged rows"
    );
    with_learner.matched.insert(ReplicaId(2), 9);
    assert!(awaits(&with_learner, 0, &[2]));
}
