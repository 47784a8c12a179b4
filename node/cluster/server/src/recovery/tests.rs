//! What a recovery makes of clusters that have lost some of their nodes.

use std::collections::{BTreeMap, BTreeSet};

use callboard_base::tasks::ShutdownSignal;
use callboard_cluster_core::placement::holding::{self, PlacementRow, ReplicaAction};
use callboard_machine::meta::{
    ClusterSettings, MetaCommand, MetaResponse, MetaState, NodeRecord, PartitionRecord,
    ReplicaPlacement, StoredRole,
};
use callboard_proto::calls as wire;
use callboard_raft::ReplicaRole;
use callboard_types::{GroupId, NodeId, PartitionId, ReplicaId};

use super::marks::{RECOVERY_FILE, read_pending_recovery, write_recovery};
use super::settle::next_command;
use super::*;
use crate::corrupt_data::redundancy::{DrainStage, can_spare};
use crate::status_report::{GroupReport, ReplicaReport, StatusReport};

const P0: PartitionId = PartitionId(0);
const P1: PartitionId = PartitionId(1);
const GENERATION: u64 = 77;

fn placed(nodes: &[u64]) -> Vec<ReplicaPlacement> {
    let place = |node: &u64| ReplicaPlacement {
        node: NodeId(*node),
        replica: ReplicaId(node * 10),
        learner: false,
    };
    nodes.iter().map(place).collect()
}

/// Five storage nodes; the registry and both partitions have three replicas each.
fn five() -> MetaState {
    let record = |node: u64| NodeRecord {
        name: format!("n{node}"),
        role: StoredRole::Storage,
        zone: String::new(),
        node_start: 1,
        address: format!("10.0.0.{node}:1"),
        leaving: false,
        weight: 1,
        protocol: 0,
        operator_secret: None,
        wants_name_owners: false,
        is_storage_by_choice: false,
        gateway: None,
    };
    let row = |nodes: &[u64]| PartitionRecord {
        is_splitting: false,
        version: 4,
        settled: 4,
        initialized: true,
        replicas: placed(nodes),
        former: Vec::new(),
    };
    let settings = ClusterSettings {
        name: "c".into(),
        partitions: 2,
        replicas: 3,
        target_partitions: 0,
        auto_split: true,
        hash_version: 1,
        ring_version: 1,
        host_lease_ms: 600,
        max_clock_offset_ms: 1_000,
        ephemeral: false,
    };
    MetaState {
        cluster: Some(callboard_types::ClusterId(1)),
        settings: Some(settings),
        nodes: (1..=5).map(|node| (NodeId(node), record(node))).collect(),
        partitions: BTreeMap::from([(P0, row(&[1, 2, 3])), (P1, row(&[3, 4, 5]))]),
        meta: row(&[1, 2, 3]),
        next_replica: 60,
        ..MetaState::default()
    }
}

/// The reports of the nodes that are left. A node with a higher id has a longer log.
fn left(state: &MetaState, nodes: &[u64]) -> BTreeMap<NodeId, StatusReport> {
    let report = |node: u64| {
        let held = state
            .placement_rows()
            .filter(|(_, row)| row.replica_on(NodeId(node)).is_some());
        let groups = held.map(|(group, row)| GroupReport {
            group,
            replica: ReplicaId(node * 10),
            role: ReplicaRole::Follower,
            term: 1,
            last_log: 100 + node,
            last_term: 1,
            applied: 100,
            epoch: None,
            quorum_ack: None,
            members: row
                .replicas
                .iter()
                .map(|placed| ReplicaReport {
                    replica: placed.replica,
                    node: placed.node,
                    is_voter: true,
                    is_incoming_voter: false,
                    last_contact: None,
                    matched: 0,
                    transfer: None,
                })
                .collect(),
            is_joint: false,
            expected_index: None,
            restricted: false,
            modulus: None,
        });
        (
            NodeId(node),
            StatusReport {
                version: "1".into(),
                groups: groups.collect(),
                ..StatusReport::default()
            },
        )
    };
    nodes.iter().copied().map(report).collect()
}

fn found(nodes: &[u64]) -> Result<RecoveryLosses, Error> {
    let state = five();
    losses(&state, &left(&state, nodes), GENERATION)
}

/// Applies every command, as the meta group would, and returns the state after them.
fn carried_out(state: &mut MetaState, recovery: &wire::Recovery) {
    let me = NodeId(recovery.by);
    for _ in 0..100 {
        let Some((_, command)) = next_command(recovery, state, me, &BTreeSet::new()) else {
            return;
        };
        assert_eq!(state.apply(&command).0, MetaResponse::Done, "{command:?}");
    }
    panic!("the recovery never ends");
}

#[test]
fn a_cluster_that_has_its_majorities_is_left_alone() {
    assert!(matches!(found(&[1, 2, 3, 4, 5]), Err(Error::Unharmed)));
    assert!(matches!(found(&[2, 3, 4]), Err(Error::Unharmed)));
}

#[test]
fn a_node_is_spared_only_if_every_group_has_its_majority_without_it() {
    let mut state = five();
    let spares = |state: &MetaState, node, others: &[u64], groups| {
        can_spare(state, NodeId(node), &left(state, others), groups)
    };
    for groups in [DrainStage::AboutToMove, DrainStage::Moved] {
        assert!(spares(&state, 1, &[2, 3, 4, 5], groups));
        assert!(spares(&state, 4, &[1, 2, 3, 5], groups));
        assert!(
            !spares(&state, 1, &[2, 4, 5], groups),
            "of the first partition, one copy would be left"
        );
    }
    // Node 4 has the only vote of a partition, and node 5 a replica. The vote moves when node 4
    // drains.
    let row = state.partitions.get_mut(&P1).unwrap();
    row.replicas = placed(&[4, 5]);
    row.replicas[1].learner = true;
    assert!(spares(&state, 4, &[1, 2, 3, 5], DrainStage::AboutToMove));
    assert!(!spares(&state, 4, &[1, 2, 3, 5], DrainStage::Moved));
    assert!(
        !spares(&state, 4, &[1, 2, 3], DrainStage::AboutToMove),
        "no other node has a copy"
    );
}

#[test]
fn a_group_without_majority_continues_with_its_latest_copy_and_one_without_copies_is_listed() {
    let losses = found(&[1]).unwrap();
    assert_eq!(
        losses.alone.keys().copied().collect::<Vec<_>>(),
        [GroupId::Meta, GroupId::Partition(P0)]
    );
    assert_eq!(losses.gone, BTreeSet::from([P1]));
    assert_eq!(losses.lost, [2, 3, 4, 5].map(NodeId).into());
    let losses = found(&[3, 4]).unwrap();
    assert_eq!(
        losses.alone.get(&GroupId::Partition(P0)),
        Some(&(NodeId(3), ReplicaId(30)))
    );
    assert!(
        !losses.alone.contains_key(&GroupId::Partition(P1)),
        "two of its three are there"
    );
}

#[test]
fn the_child_of_a_split_is_lost_only_if_no_copy_of_its_parent_has_its_keys() {
    // Partition 2 has split off partition 0, and has moved to nodes that are lost.
    let (mut state, child) = (five(), PartitionId(2));
    state
        .partitions
        .insert(child, state.partitions[&P1].clone());
    let mut reports = left(&state, &[1]);
    let found = losses(&state, &reports, GENERATION).unwrap();
    assert_eq!(
        found.alone.get(&GroupId::Partition(child)),
        Some(&(NodeId(1), ReplicaId(10)))
    );
    assert_eq!(found.gone, BTreeSet::from([P1]));

    reports
        .values_mut()
        .flat_map(|report| &mut report.groups)
        .for_each(|copy| copy.modulus = Some(4));
    assert_eq!(
        losses(&state, &reports, GENERATION).unwrap().gone,
        BTreeSet::from([P1, child])
    );
}

#[test]
fn a_child_that_has_no_row_yet_is_recovered_with_its_parent() {
    let (state, child) = (five(), GroupId::Partition(PartitionId(2)));
    let mut reports = left(&state, &[1]);
    let copies = &mut reports.get_mut(&NodeId(1)).unwrap().groups;
    let parent = copies
        .iter_mut()
        .find(|copy| copy.group == GroupId::Partition(P0))
        .unwrap();
    parent.modulus = Some(4);
    let of_child = GroupReport {
        group: child,
        ..parent.clone()
    };
    copies.push(of_child);
    assert!(
        losses(&state, &reports, GENERATION)
            .unwrap()
            .alone
            .contains_key(&child)
    );
}

#[test]
fn without_a_copy_of_the_meta_group_the_error_names_the_nodes_that_had_one() {
    let error = found(&[4, 5]).unwrap_err().to_string();
    assert!(error.contains("n1, n2, n3"), "{error}");
}

#[test]
fn the_table_then_names_no_lost_node_and_the_lost_are_off_the_registry() {
    for nodes in [&[1][..], &[3, 4], &[1, 4], &[2]] {
        let mut state = five();
        let losses = found(nodes).unwrap();
        let recovery = losses.to_wire(&state);
        carried_out(&mut state, &recovery);
        assert_eq!(state.recovery_generation, GENERATION);
        assert_eq!(
            state.nodes.keys().copied().collect::<BTreeSet<_>>(),
            losses.survivors,
            "{nodes:?}"
        );
        for (group, row) in state.placement_rows() {
            assert!(row.voters().count() > 0, "{group} {row:?}");
            if let Some((node, replica)) = losses.alone.get(&group) {
                assert_eq!(
                    row.replicas,
                    [ReplicaPlacement {
                        node: *node,
                        replica: *replica,
                        learner: false
                    }]
                );
            }
        }
    }
}

#[test]
fn replicas_that_the_planner_has_added_since_stay() {
    let mut state = five();
    let recovery = found(&[1, 4]).unwrap().to_wire(&state);
    carried_out(&mut state, &recovery);
    let row = state.partitions[&P0].clone();
    let fresh = ReplicaPlacement {
        node: NodeId(4),
        replica: ReplicaId(state.next_replica),
        learner: true,
    };
    let replicas = [row.replicas.clone(), vec![fresh]].concat();
    let place = MetaCommand::Place {
        partition: P0,
        version: row.version + 1,
        replicas,
    };
    assert_eq!(state.apply(&place).0, MetaResponse::Done);
    assert_eq!(
        next_command(&recovery, &state, NodeId(1), &BTreeSet::new()),
        None
    );
}

/// What a node does with its replica of a group, according to the table.
fn holds(state: &MetaState, group: GroupId, node: u64, held: u64) -> ReplicaAction {
    let (_, row) = state
        .placement_rows()
        .find(|(other, _)| *other == group)
        .expect("a row");
    let named = row.replica_on(NodeId(node)).map(|placed| placed.replica);
    holding::next(
        Some(ReplicaId(held)),
        PlacementRow {
            assigned: named,
            is_settled: row.is_settled(),
            next_replica: state.next_replica,
        },
    )
}

#[test]
fn a_group_that_was_moving_to_lost_nodes_keeps_its_old_replica() {
    // Node 1 was being drained to node 2, which is lost: P0 had not moved yet, P1 had.
    let mut state = five();
    state.nodes.retain(|node, _| node.0 <= 2);
    state.meta.replicas = placed(&[1]);
    state.partitions.get_mut(&P0).unwrap().replicas = placed(&[1]);
    state.partitions.get_mut(&P1).unwrap().replicas = placed(&[2]);
    let reports = left(&state, &[1]);
    let row = state.partitions.get_mut(&P0).unwrap();
    (row.version, row.replicas, row.former) = (5, placed(&[2]), placed(&[1]));
    let losses = losses(&state, &reports, GENERATION).unwrap();
    let p0 = GroupId::Partition(P0);
    assert_eq!(
        (&losses.alone, losses.stranded.get(&p0)),
        (&BTreeMap::new(), Some(&(NodeId(1), ReplicaId(10))))
    );
    let recovery = losses.to_wire(&state);
    carried_out(&mut state, &recovery);
    assert_eq!(
        state.partitions[&P0].replicas,
        placed(&[1]),
        "it is all there is"
    );
    assert_eq!(holds(&state, p0, 1, 10), ReplicaAction::Unchanged);
    assert!(
        state.partitions[&P1].replica_on(NodeId(1)).is_some(),
        "it begins empty"
    );
    assert_eq!(state.nodes.keys().copied().collect::<Vec<_>>(), [NodeId(1)]);
}

fn proposal(generation: u64) -> wire::Recovery {
    wire::Recovery {
        generation,
        proposed: true,
        ..wire::Recovery::default()
    }
}

#[tokio::test]
async fn of_two_recoveries_that_are_asked_for_at_once_a_node_takes_one() {
    let dir = tempfile::tempdir().unwrap();
    let participant = RecoveryParticipant::new(dir.path(), ShutdownSignal::default());
    participant.accept_proposal(&proposal(7)).await.unwrap();
    participant
        .accept_proposal(&proposal(7))
        .await
        .expect("the same proposal may come twice");
    assert!(matches!(
        participant.accept_proposal(&proposal(8)).await,
        Err(Error::InProgress)
    ));
    assert_eq!(
        read_pending_recovery(dir.path()).unwrap(),
        None,
        "nothing has begun"
    );
    assert!(!participant.begin(8).await.unwrap());
    assert!(participant.begin(7).await.unwrap() && participant.begin(7).await.unwrap());
    assert_eq!(
        read_pending_recovery(dir.path()).unwrap(),
        Some(wire::Recovery {
            proposed: false,
            ..proposal(7)
        })
    );
}

/// The node that runs the recovery fails after it has begun, and this node starts again meanwhile.
#[tokio::test]
async fn a_node_takes_part_in_a_recovery_that_it_knows_the_proposal_of() {
    let dir = tempfile::tempdir().unwrap();
    RecoveryParticipant::new(dir.path(), ShutdownSignal::default())
        .accept_proposal(&proposal(7))
        .await
        .unwrap();
    assert_eq!(
        RecoveryMarks::read(dir.path())
            .unwrap()
            .recovery_generation(5)
            .unwrap(),
        5,
        "it may never begin"
    );
    let participant = RecoveryParticipant::new(dir.path(), ShutdownSignal::default());
    assert!(
        participant.begin(7).await.unwrap(),
        "it has met others of this generation"
    );
    assert_eq!(
        RecoveryMarks::read(dir.path())
            .unwrap()
            .recovery_generation(5)
            .unwrap(),
        7
    );
}

#[test]
fn a_changed_bit_in_the_file_of_a_recovery_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let (file, recovery) = (
        dir.path().join(RECOVERY_FILE),
        found(&[1]).unwrap().to_wire(&five()),
    );
    write_recovery(&file, &recovery).unwrap();
    assert_eq!(read_pending_recovery(dir.path()).unwrap(), Some(recovery));
    let sealed = std::fs::read(&file).unwrap();
    for bit in 0..sealed.len() * 8 {
        let mut changed = sealed.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        std::fs::write(&file, changed).unwrap();
        assert!(read_pending_recovery(dir.path()).is_err(), "bit {bit}");
    }
}

#[test]
fn a_node_that_has_met_a_higher_generation_does_not_start_unless_it_takes_part() {
    let dir = tempfile::tempdir().unwrap();
    let marks = || RecoveryMarks::read(dir.path()).unwrap();
    assert_eq!(marks().recovery_generation(0).unwrap(), 0);
    callboard_os::small_files::write_line(&dir.path().join(marks::GENERATION_FILE), "77").unwrap();
    let refused = marks().recovery_generation(5).unwrap_err().to_string();
    assert!(
        refused.contains("generation 77") && refused.contains("empty data directory"),
        "{refused}"
    );
    let recovery = found(&[1]).unwrap().to_wire(&five());
    write_recovery(&dir.path().join(RECOVERY_FILE), &recovery).unwrap();
    assert_eq!(marks().recovery_generation(5).unwrap(), GENERATION);
    let here = marks().sole_voter_groups(NodeId(1));
    assert_eq!(here, [GroupId::Meta, GroupId::Partition(P0)].into());
    marks().confirm_begun(NodeId(1)).unwrap();
    assert_eq!(
        marks().sole_voter_groups(NodeId(1)),
        BTreeSet::new(),
        "the group may have other replicas since"
    );
}
