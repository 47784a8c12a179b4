//! The rules of the meta group, one by one, and its rows over random logs.

use callboard_types::{ClusterId, GroupId, NodeId, PartitionId, ReplicaId, Timestamp};
use proptest::prelude::*;

use super::*;
use crate::limits::{
    MAX_META_NAME_BYTES, MAX_PLACEMENTS, MAX_REPLICAS, REPLICA_IDS_SKIPPED_BY_RECOVERY,
};

fn settings() -> ClusterSettings {
    ClusterSettings {
        name: "default".to_owned(),
        partitions: 4,
        replicas: 3,
        target_partitions: 0,
        auto_split: true,
        hash_version: 1,
        ring_version: 1,
        host_lease_ms: 600,
        max_clock_offset_ms: 1_000,
        ephemeral: false,
    }
}

fn bootstrap(settings: ClusterSettings) -> MetaCommand {
    MetaCommand::Bootstrap {
        cluster: ClusterId(9),
        settings,
        now: Timestamp(0),
    }
}

fn put_node(node: u64, role: StoredRole) -> MetaCommand {
    let (name, zone, address) = (
        format!("node-{node}"),
        String::new(),
        format!("10.0.0.{node}:50002"),
    );
    let record = NodeRecord {
        name,
        role,
        zone,
        node_start: 1,
        address,
        leaving: false,
        weight: 1,
        protocol: 0,
        operator_secret: None,
        wants_name_owners: false,
        is_storage_by_choice: false,
        gateway: None,
    };
    MetaCommand::PutNode {
        node: NodeId(node),
        record,
    }
}

fn place(partition: u32, version: u64, replicas: &[(u64, u64)]) -> MetaCommand {
    let replicas = replicas
        .iter()
        .map(|&(node, replica)| voter(node, replica))
        .collect();
    MetaCommand::Place {
        partition: PartitionId(partition),
        version,
        replicas,
    }
}

fn place_meta(version: u64, replicas: &[(u64, u64)]) -> MetaCommand {
    let replicas = replicas
        .iter()
        .map(|&(node, replica)| voter(node, replica))
        .collect();
    MetaCommand::PlaceMeta { version, replicas }
}

fn settled(group: GroupId, version: u64) -> MetaCommand {
    MetaCommand::Settled { group, version }
}

fn set_keys(version: u64, current: u8) -> MetaCommand {
    MetaCommand::SetKeys {
        version,
        current: ClusterSecret([current; 32]),
        token: Some(ClusterSecret([9; 32])),
    }
}

fn voter(node: u64, replica: u64) -> ReplicaPlacement {
    ReplicaPlacement {
        node: NodeId(node),
        replica: ReplicaId(replica),
        learner: false,
    }
}

fn learner(node: u64, replica: u64) -> ReplicaPlacement {
    ReplicaPlacement {
        learner: true,
        ..voter(node, replica)
    }
}

fn register(app_id: &str, types: &[&str]) -> MetaCommand {
    let types = types
        .iter()
        .map(|&actor_type| actor_type.to_owned())
        .collect();
    MetaCommand::RegisterTypes {
        namespace: "default".to_owned(),
        app_id: app_id.to_owned(),
        types,
    }
}

/// A cluster with storage nodes 1 to 3 and gateway 4.
fn cluster() -> MetaState {
    let mut state = MetaState::default();
    accept(&mut state, &bootstrap(settings()));
    for node in 1..=3 {
        accept(&mut state, &put_node(node, StoredRole::Storage));
    }
    accept(&mut state, &put_node(4, StoredRole::Gateway));
    state
}

#[track_caller]
fn accept(state: &mut MetaState, command: &MetaCommand) -> Vec<MetaKey> {
    let (response, dirty) = state.apply(command);
    assert_eq!(response, MetaResponse::Done, "{command:?}");
    dirty
}

#[track_caller]
fn refuse(state: &mut MetaState, command: &MetaCommand) -> MetaRejection {
    let before = state.clone();
    let (response, dirty) = state.apply(command);
    assert_eq!(*state, before, "{command:?} wrote");
    assert_eq!(dirty, [], "{command:?} named rows");
    match response {
        MetaResponse::Rejected(rejection) => rejection,
        MetaResponse::Done => panic!("{command:?} was accepted"),
    }
}

#[test]
fn bootstrap_makes_every_partition_without_replicas() {
    let mut state = MetaState::default();
    let dirty = accept(&mut state, &bootstrap(settings()));
    assert_eq!(
        (state.cluster, state.settings.as_ref()),
        (Some(ClusterId(9)), Some(&settings()))
    );
    let records: Vec<_> = state
        .partitions
        .iter()
        .map(|(partition, record)| (partition.0, record))
        .collect();
    let empty = PartitionRecord {
        version: 0,
        replicas: vec![],
        initialized: false,
        settled: 0,
        former: Vec::new(),
        is_splitting: false,
    };
    assert_eq!(
        records,
        [(0, &empty), (1, &empty), (2, &empty), (3, &empty)]
    );
    assert_eq!(state.next_replica, 1);
    let partitions = (0..4).map(|partition| MetaKey::Partition(PartitionId(partition)));
    assert_eq!(
        dirty,
        Vec::from_iter(std::iter::once(MetaKey::Cluster).chain(partitions))
    );
}

#[test]
fn a_cluster_is_made_once() {
    let mut state = cluster();
    let again = MetaCommand::Bootstrap {
        cluster: ClusterId(10),
        settings: settings(),
        now: Timestamp(0),
    };
    for command in [bootstrap(settings()), again] {
        assert_eq!(
            refuse(&mut state, &command),
            MetaRejection::AlreadyBootstrapped
        );
    }
}

#[test]
fn nothing_is_accepted_before_there_is_a_cluster() {
    for command in [
        put_node(1, StoredRole::Storage),
        MetaCommand::RemoveNode { node: NodeId(1) },
        place(0, 1, &[(1, 1)]),
        register("app", &["cat"]),
        MetaCommand::GroupInitialized {
            partition: PartitionId(0),
        },
        place_meta(1, &[(1, 1)]),
        settled(GroupId::Meta, 0),
        MetaCommand::RaiseGeneration { generation: 1 },
        MetaCommand::SetReplicas { replicas: 5 },
        set_keys(1, 1),
    ] {
        assert_eq!(
            refuse(&mut MetaState::default(), &command),
            MetaRejection::NotBootstrapped
        );
    }
}

#[test]
fn settings_out_of_range_are_refused() {
    let with = |change: &dyn Fn(&mut ClusterSettings)| {
        let mut settings = settings();
        change(&mut settings);
        bootstrap(settings)
    };
    for command in [
        with(&|s| s.partitions = 0),
        with(&|s| s.partitions = 129),
        with(&|s| s.partitions = u32::MAX),
        with(&|s| s.replicas = 0),
        with(&|s| s.replicas = 2),
        with(&|s| s.replicas = MAX_REPLICAS + 2),
        with(&|s| s.host_lease_ms = 0),
        with(&|s| s.host_lease_ms = u64::MAX),
        with(&|s| s.max_clock_offset_ms = 0),
    ] {
        assert!(matches!(
            refuse(&mut MetaState::default(), &command),
            MetaRejection::InvalidSetting(_)
        ));
    }
    for command in [
        with(&|s| s.name.clear()),
        with(&|s| s.name = "x".repeat(MAX_META_NAME_BYTES + 1)),
    ] {
        assert!(matches!(
            refuse(&mut MetaState::default(), &command),
            MetaRejection::InvalidName { .. }
        ));
    }
    for command in [
        with(&|s| s.partitions = 1),
        with(&|s| s.partitions = 128),
        with(&|s| s.replicas = 1),
    ] {
        accept(&mut MetaState::default(), &command);
    }
}

#[test]
fn a_node_is_added_updated_and_removed() {
    let mut state = cluster();
    let mut record = state.nodes[&NodeId(2)].clone();
    record.node_start = 2;
    let update = MetaCommand::PutNode {
        node: NodeId(2),
        record: record.clone(),
    };
    assert_eq!(accept(&mut state, &update), [MetaKey::Node(NodeId(2))]);
    assert_eq!(accept(&mut state, &update), []);
    assert_eq!(state.nodes[&NodeId(2)], record);
    let remove = MetaCommand::RemoveNode { node: NodeId(2) };
    assert_eq!(accept(&mut state, &remove), [MetaKey::Node(NodeId(2))]);
    assert_eq!(accept(&mut state, &remove), []);
    assert!(!state.nodes.contains_key(&NodeId(2)));
}

#[test]
fn a_node_that_holds_a_replica_is_not_removed() {
    let mut state = cluster();
    accept(&mut state, &place(2, 1, &[(1, 1), (2, 2)]));
    let rejection = refuse(&mut state, &MetaCommand::RemoveNode { node: NodeId(2) });
    let in_use = |group| MetaRejection::NodeInUse {
        node: NodeId(2),
        group,
    };
    assert_eq!(rejection, in_use(GroupId::Partition(PartitionId(2))));
    accept(&mut state, &place(2, 2, &[(1, 1)]));
    accept(&mut state, &place_meta(1, &[(2, 3)]));
    assert_eq!(
        refuse(&mut state, &MetaCommand::RemoveNode { node: NodeId(2) }),
        in_use(GroupId::Meta)
    );
    accept(&mut state, &place_meta(2, &[(1, 4)]));
    accept(&mut state, &MetaCommand::RemoveNode { node: NodeId(2) });
}

#[test]
fn a_node_that_is_placed_again_before_the_group_has_settled_keeps_its_replica() {
    let mut state = cluster();
    let row = |state: &MetaState| state.partitions[&PartitionId(2)].clone();
    let settled = |version| MetaCommand::Settled {
        group: GroupId::Partition(PartitionId(2)),
        version,
    };
    accept(&mut state, &place(2, 1, &[(1, 1)]));
    accept(&mut state, &settled(1));
    accept(&mut state, &place(2, 2, &[(2, 2)]));
    assert_eq!(
        row(&state)
            .possible_replica_on(NodeId(1))
            .map(|placed| placed.replica.0),
        Some(1)
    );
    accept(&mut state, &place(2, 3, &[(1, 1)]));
    assert_eq!(
        row(&state)
            .possible_replica_on(NodeId(2))
            .map(|placed| placed.replica.0),
        Some(2)
    );
    accept(&mut state, &settled(2));
    assert!(
        !row(&state).former.is_empty(),
        "the group had settled before the row changed again"
    );
    accept(&mut state, &settled(3));
    assert_eq!(row(&state).former, []);
    let rejection = refuse(&mut state, &place(2, 4, &[(2, 2)]));
    assert!(
        matches!(rejection, MetaRejection::ReplicaNotFresh { .. }),
        "{rejection:?}"
    );
}

#[test]
fn when_all_storage_nodes_leave_the_last_one_has_to_stay() {
    let mut state = cluster();
    accept(&mut state, &place(2, 1, &[(1, 1), (2, 2)]));
    let leaving = |state: &MetaState, node| {
        let record = NodeRecord {
            leaving: true,
            ..state.nodes[&NodeId(node)].clone()
        };
        MetaCommand::PutNode {
            node: NodeId(node),
            record,
        }
    };
    let others: Vec<u64> = state
        .nodes
        .keys()
        .map(|node| node.0)
        .filter(|node| *node != 1)
        .collect();
    for node in others {
        let command = leaving(&state, node);
        accept(&mut state, &command);
    }
    let command = leaving(&state, 1);
    assert_eq!(
        refuse(&mut state, &command),
        MetaRejection::LastStorage(NodeId(1))
    );
}

#[test]
fn the_first_row_of_the_meta_group_names_the_replica_that_formed_it() {
    let mut state = cluster();
    // The row may come late, after some ids have been given out.
    accept(&mut state, &place(0, 1, &[(1, 1)]));
    let dirty = accept(&mut state, &place_meta(1, &[(1, FIRST_META_REPLICA.0)]));
    assert_eq!((dirty, state.next_replica), (vec![MetaKey::Meta], 2));
    assert_eq!((state.meta.version, state.meta.settled), (1, 0));
    // It is kept like every other replica, and its id is not given out again.
    accept(
        &mut state,
        &place_meta(2, &[(1, FIRST_META_REPLICA.0), (2, 2)]),
    );
    let again = refuse(
        &mut state,
        &place_meta(3, &[(3, FIRST_META_REPLICA.0), (2, 2)]),
    );
    assert_eq!(
        again,
        MetaRejection::ReplicaNotFresh {
            given: FIRST_META_REPLICA,
            next: 3
        }
    );
    assert_eq!(
        refuse(&mut state, &place_meta(5, &[(1, 1)])),
        MetaRejection::StaleTable {
            given: 5,
            stored: 2
        }
    );
}

#[test]
fn a_replica_changes_between_voter_and_learner_under_its_id() {
    let mut state = cluster();
    accept(&mut state, &place(0, 1, &[(1, 1)]));
    let partition = PartitionId(0);
    let with_learner = vec![voter(1, 1), learner(2, 2)];
    accept(
        &mut state,
        &MetaCommand::Place {
            partition,
            version: 2,
            replicas: with_learner,
        },
    );
    accept(&mut state, &place(0, 3, &[(1, 1), (2, 2)]));
    assert_eq!(
        (
            state.partitions[&partition].voters().count(),
            state.next_replica
        ),
        (2, 3)
    );
    let learners = vec![learner(1, 1), learner(2, 2)];
    let without_voter = MetaCommand::Place {
        partition,
        version: 4,
        replicas: learners,
    };
    assert_eq!(refuse(&mut state, &without_voter), MetaRejection::NoVoter);
}

#[test]
fn a_row_settles_up_to_its_version_and_never_back() {
    let mut state = cluster();
    let group = GroupId::Partition(PartitionId(1));
    let not_placed = |group, given, stored| MetaRejection::NotPlaced {
        group,
        given,
        stored,
    };
    assert_eq!(
        refuse(&mut state, &settled(group, 1)),
        not_placed(group, 1, 0)
    );
    accept(&mut state, &place(1, 1, &[(1, 1)]));
    assert!(!state.partitions[&PartitionId(1)].is_settled());
    assert_eq!(
        accept(&mut state, &settled(group, 1)),
        [MetaKey::Partition(PartitionId(1))]
    );
    assert_eq!(accept(&mut state, &settled(group, 1)), []);
    accept(&mut state, &place(1, 2, &[(2, 2)]));
    assert!(!state.partitions[&PartitionId(1)].is_settled());
    accept(&mut state, &settled(group, 2));
    assert_eq!(accept(&mut state, &settled(group, 1)), []);
    assert!(state.partitions[&PartitionId(1)].is_settled());
    accept(&mut state, &place_meta(1, &[(1, 3)]));
    assert_eq!(
        accept(&mut state, &settled(GroupId::Meta, 1)),
        [MetaKey::Meta]
    );
    let unknown = PartitionId(4);
    let rejection = refuse(&mut state, &settled(GroupId::Partition(unknown), 0));
    assert_eq!(rejection, MetaRejection::UnknownPartition(unknown));
}

#[test]
fn the_recovery_generation_only_rises() {
    let mut state = cluster();
    let raise = |generation| MetaCommand::RaiseGeneration { generation };
    assert_eq!(accept(&mut state, &raise(3)), [MetaKey::Cluster]);
    assert_eq!(accept(&mut state, &raise(3)), []);
    assert_eq!(
        refuse(&mut state, &raise(2)),
        MetaRejection::GenerationFalls {
            given: 2,
            stored: 3
        }
    );
    assert_eq!(state.recovery_generation, 3);
}

#[test]
fn the_number_of_replicas_changes_only_to_an_odd_one_within_its_limit() {
    let mut state = cluster();
    let set = |replicas| MetaCommand::SetReplicas { replicas };
    for wrong in [0, 4, MAX_REPLICAS + 2, u32::MAX] {
        assert!(
            matches!(
                refuse(&mut state, &set(wrong)),
                MetaRejection::InvalidSetting(_)
            ),
            "{wrong}"
        );
    }
    assert_eq!(accept(&mut state, &set(5)), [MetaKey::Cluster]);
    assert_eq!(
        accept(&mut state, &set(5)),
        [],
        "the answer to the first one may have been lost"
    );
    assert_eq!(
        state.settings,
        Some(ClusterSettings {
            replicas: 5,
            ..settings()
        })
    );
}

#[test]
fn each_change_of_keys_has_the_next_version_and_the_previous_keys_still_count() {
    let mut state = cluster();
    assert_eq!(state.keys, None);
    let stale = |given, stored| MetaRejection::StaleKeys { given, stored };
    assert_eq!(refuse(&mut state, &set_keys(2, 2)), stale(2, 0));
    assert_eq!(accept(&mut state, &set_keys(1, 1)), [MetaKey::Keys]);
    assert_eq!(
        accept(&mut state, &set_keys(1, 1)),
        [],
        "the answer to the first one may have been lost"
    );
    assert_eq!(
        refuse(&mut state, &set_keys(1, 7)),
        stale(1, 1),
        "only one of two changes at the same time counts"
    );
    for version in 2..4 {
        accept(&mut state, &set_keys(version, version as u8));
        let (current, previous) = (
            ClusterSecret([version as u8; 32]),
            Some(ClusterSecret([version as u8 - 1; 32])),
        );
        assert_eq!(
            state.keys,
            Some(ClusterSecrets {
                version,
                current,
                previous,
                token: Some(ClusterSecret([9; 32]))
            })
        );
    }
    assert!(
        !format!("{state:?}").contains("[3, 3"),
        "secrets are not shown"
    );
}

#[test]
fn ids_that_a_lost_majority_may_have_given_out_are_not_given_out_again() {
    let mut state = cluster();
    let before = state.next_replica;
    accept(&mut state, &MetaCommand::RaiseGeneration { generation: 3 });
    assert_eq!(state.next_replica, before + REPLICA_IDS_SKIPPED_BY_RECOVERY);
    accept(&mut state, &MetaCommand::RaiseGeneration { generation: 3 });
    assert_eq!(
        state.next_replica,
        before + REPLICA_IDS_SKIPPED_BY_RECOVERY,
        "a repeat changes nothing"
    );
}

#[test]
fn a_placement_follows_the_stored_version_by_one() {
    let mut state = cluster();
    assert_eq!(
        accept(&mut state, &place(0, 1, &[(1, 1)])),
        [MetaKey::Partition(PartitionId(0)), MetaKey::Cluster]
    );
    for version in [0, 1, 3, u64::MAX] {
        let rejection = refuse(&mut state, &place(0, version, &[(1, 1)]));
        assert_eq!(
            rejection,
            MetaRejection::StaleTable {
                given: version,
                stored: 1
            }
        );
    }
    assert_eq!(
        accept(&mut state, &place(0, 2, &[(1, 1)])),
        [MetaKey::Partition(PartitionId(0))]
    );
    assert_eq!(state.partitions[&PartitionId(0)].version, 2);
}

#[test]
fn a_placement_names_known_partitions_and_distinct_known_nodes() {
    let mut state = cluster();
    let unknown = PartitionId(4);
    assert_eq!(
        refuse(&mut state, &place(4, 1, &[(1, 1)])),
        MetaRejection::UnknownPartition(unknown)
    );
    assert_eq!(
        refuse(&mut state, &place(0, 1, &[(1, 1), (7, 2)])),
        MetaRejection::UnknownNode(NodeId(7))
    );
    assert_eq!(
        refuse(&mut state, &place(0, 1, &[(1, 1), (1, 2)])),
        MetaRejection::NodeTwice(NodeId(1))
    );
    let counted = |given| MetaRejection::ReplicaCount {
        given,
        max: MAX_PLACEMENTS,
    };
    assert_eq!(refuse(&mut state, &place(0, 1, &[])), counted(0));
    let many: Vec<_> = (1..=MAX_PLACEMENTS as u64 + 1).map(|n| (n, n)).collect();
    assert_eq!(
        refuse(&mut state, &place(0, 1, &many)),
        counted(MAX_PLACEMENTS + 1)
    );
}

#[test]
fn a_replica_id_is_never_given_out_again() {
    let mut state = cluster();
    let not_fresh = |given, next| MetaRejection::ReplicaNotFresh {
        given: ReplicaId(given),
        next,
    };
    assert_eq!(refuse(&mut state, &place(0, 1, &[(1, 0)])), not_fresh(0, 1));
    assert_eq!(
        refuse(&mut state, &place(0, 1, &[(1, 1), (2, 1)])),
        not_fresh(1, 1)
    );
    // Ids may be skipped, and be in any order within one command.
    accept(&mut state, &place(0, 1, &[(1, 5), (2, 3)]));
    assert_eq!(state.next_replica, 6);
    // An id is refused if a replica has it, if it was skipped, and on another node or partition.
    for replicas in [[(1, 5), (3, 4)], [(1, 5), (3, 3)], [(1, 3), (2, 5)]] {
        assert!(matches!(
            refuse(&mut state, &place(0, 2, &replicas)),
            MetaRejection::ReplicaNotFresh { .. }
        ));
    }
    assert_eq!(refuse(&mut state, &place(1, 1, &[(1, 5)])), not_fresh(5, 6));
    // An id that was given up does not come back.
    accept(&mut state, &place(0, 2, &[(1, 5)]));
    accept(
        &mut state,
        &MetaCommand::Settled {
            group: GroupId::Partition(PartitionId(0)),
            version: 2,
        },
    );
    assert_eq!(
        refuse(&mut state, &place(0, 3, &[(1, 5), (2, 3)])),
        not_fresh(3, 6)
    );
    // A node whose disk was wiped gets its place again with a new id.
    accept(&mut state, &place(0, 3, &[(1, 6), (2, 7)]));
    assert_eq!(state.next_replica, 8);
    assert_eq!(
        refuse(&mut state, &place(0, 4, &[(1, u64::MAX)])),
        not_fresh(u64::MAX, 8)
    );
}

#[test]
fn a_gateway_gets_no_replica_but_keeps_those_it_has() {
    let mut state = cluster();
    assert_eq!(
        refuse(&mut state, &place(0, 1, &[(4, 1)])),
        MetaRejection::NotStorage(NodeId(4))
    );
    accept(&mut state, &place(0, 1, &[(1, 1), (2, 2)]));
    accept(&mut state, &put_node(2, StoredRole::Gateway));
    accept(&mut state, &place(0, 2, &[(1, 1), (2, 2), (3, 3)]));
}

#[test]
fn a_type_keeps_the_app_id_of_its_first_registration() {
    let mut state = cluster();
    let key = |actor_type: &str| MetaKey::Type {
        namespace: "default".to_owned(),
        actor_type: actor_type.to_owned(),
    };
    assert_eq!(
        accept(&mut state, &register("zoo", &["cat", "dog", "cat"])),
        [key("cat"), key("dog")]
    );
    assert_eq!(
        accept(&mut state, &register("farm", &["dog", "cow"])),
        [key("cow")]
    );
    assert_eq!(accept(&mut state, &register("zoo", &["cat"])), []);
    let types: Vec<_> = state
        .types
        .iter()
        .map(|((_, actor_type), app)| (actor_type.as_str(), app.as_str()))
        .collect();
    assert_eq!(types, [("cat", "zoo"), ("cow", "farm"), ("dog", "zoo")]);
}

#[test]
fn a_registration_with_one_bad_type_registers_none() {
    let mut state = cluster();
    assert!(matches!(
        refuse(&mut state, &register("zoo", &["cat", ""])),
        MetaRejection::InvalidName { .. }
    ));
    assert!(matches!(
        refuse(&mut state, &register("", &["cat"])),
        MetaRejection::InvalidName { .. }
    ));
}

#[test]
fn an_initialised_group_stays_so_through_placements() {
    let mut state = cluster();
    let command = MetaCommand::GroupInitialized {
        partition: PartitionId(1),
    };
    assert_eq!(
        accept(&mut state, &command),
        [MetaKey::Partition(PartitionId(1))]
    );
    assert_eq!(accept(&mut state, &command), []);
    accept(&mut state, &place(1, 1, &[(1, 1)]));
    assert!(state.partitions[&PartitionId(1)].initialized);
    // A group that is initialised where it is placed has the membership of its row.
    accept(&mut state, &place(2, 1, &[(1, 2)]));
    accept(
        &mut state,
        &MetaCommand::GroupInitialized {
            partition: PartitionId(2),
        },
    );
    assert!(state.partitions[&PartitionId(2)].is_settled());
    // Node 1 was to form the group, but node 2 has: node 1 has nothing of it, and gets a new
    // replica later.
    accept(&mut state, &place(3, 1, &[(1, 3)]));
    accept(&mut state, &place(3, 2, &[(2, 4)]));
    accept(
        &mut state,
        &MetaCommand::GroupInitialized {
            partition: PartitionId(3),
        },
    );
    let rejection = refuse(&mut state, &place(3, 3, &[(2, 4), (1, 3)]));
    assert!(
        matches!(rejection, MetaRejection::ReplicaNotFresh { .. }),
        "{rejection:?}"
    );
    assert_eq!(
        state.partitions[&PartitionId(3)].possible_replica_on(NodeId(1)),
        None
    );
    let unknown = MetaCommand::GroupInitialized {
        partition: PartitionId(4),
    };
    assert_eq!(
        refuse(&mut state, &unknown),
        MetaRejection::UnknownPartition(PartitionId(4))
    );
}

fn any_command() -> impl Strategy<Value = MetaCommand> {
    let role = prop_oneof![3 => Just(StoredRole::Storage), 1 => Just(StoredRole::Gateway)];
    let replicas = || proptest::collection::vec((1..5u64, 1..30u64), 0..4);
    prop_oneof![
        1 => Just(bootstrap(settings())),
        3 => (1..5u64, role).prop_map(|(node, role)| put_node(node, role)),
        1 => (1..5u64).prop_map(|node| MetaCommand::RemoveNode { node: NodeId(node) }),
        6 => (0..3u32, 1..4u64, replicas())
            .prop_map(|(partition, version, replicas)| place(partition, version, &replicas)),
        3 => (1..4u64, replicas()).prop_map(|(version, replicas)| place_meta(version, &replicas)),
        2 => (0..4u32, 0..4u64).prop_map(|(group, version)| settled(GroupId::from_u32(group), version)),
        1 => (0..9u32).prop_map(|replicas| MetaCommand::SetReplicas { replicas }),
        1 => (0..3u64).prop_map(|generation| MetaCommand::RaiseGeneration { generation }),
        2 => (1..4u64, 1..3u8).prop_map(|(version, current)| set_keys(version, current)),
        2 => (0..3usize, "[a-c]").prop_map(|(app, actor_type)| register(["x", "y", ""][app], &[&actor_type])),
        1 => (0..5u32).prop_map(|partition| MetaCommand::GroupInitialized { partition: PartitionId(partition) }),
    ]
}

proptest! {
    #[test]
    fn writing_the_rows_of_dirty_keys_stores_the_whole_state(commands in proptest::collection::vec(any_command(), 0..40)) {
        let mut state = MetaState::default();
        let mut disk = std::collections::BTreeMap::new();
        for command in std::iter::once(&bootstrap(settings())).chain(&commands) {
            let before = state.clone();
            let (response, dirty) = state.apply(command);
            if response != MetaResponse::Done {
                prop_assert_eq!(&state, &before);
            }
            prop_assert_eq!(dirty.is_empty(), state == before);
            for key in dirty {
                match state.row(&key) {
                    Some(row) => {
                        prop_assert_eq!(row.key(), key.clone());
                        disk.insert(key, row)
                    }
                    None => disk.remove(&key),
                };
            }
            prop_assert_eq!(&disk.values().cloned().collect::<Vec<_>>(), &state.rows().collect::<Vec<_>>());
            prop_assert_eq!(&MetaState::load(disk.values().rev().cloned()), &state);
        }
    }

    #[test]
    fn no_two_placements_ever_share_a_replica_id(commands in proptest::collection::vec(any_command(), 0..40)) {
        let mut state = cluster();
        let mut holder = std::collections::BTreeMap::new();
        for command in &commands {
            state.apply(command);
            for (group, record) in state.placement_rows() {
                prop_assert!(record.settled <= record.version);
                for placed in &record.replicas {
                    prop_assert!(state.nodes.contains_key(&placed.node));
                    if group == GroupId::Meta && placed.replica == FIRST_META_REPLICA {
                        continue;
                    }
                    let first = *holder.entry(placed.replica).or_insert((group, placed.node));
                    prop_assert_eq!(first, (group, placed.node));
                    prop_assert!(placed.replica.0 < state.next_replica);
                }
            }
        }
    }
}

#[test]
fn a_node_that_starts_keeps_the_role_that_the_registry_has() {
    let mut state = cluster();
    let (node, record) = state
        .nodes
        .first_key_value()
        .map(|(node, record)| (*node, record.clone()))
        .expect("a node");
    assert_eq!(record.role, StoredRole::Storage);
    let started = NodeRecord {
        role: StoredRole::Gateway,
        node_start: record.node_start + 1,
        ..record
    };
    accept(
        &mut state,
        &MetaCommand::StartNode {
            node,
            record: started.clone(),
        },
    );
    assert_eq!(
        state.nodes[&node],
        NodeRecord {
            role: StoredRole::Storage,
            ..started.clone()
        }
    );
    accept(
        &mut state,
        &MetaCommand::PutNode {
            node,
            record: started,
        },
    );
    assert_eq!(
        state.nodes[&node].role,
        StoredRole::Gateway,
        "the role was given explicitly"
    );
    let other_record = NodeRecord {
        role: StoredRole::Gateway,
        ..state.nodes[&node].clone()
    };
    accept(
        &mut state,
        &MetaCommand::StartNode {
            node: NodeId(99),
            record: other_record.clone(),
        },
    );
    assert_eq!(state.nodes[&NodeId(99)], other_record);
}

#[test]
fn a_record_from_before_the_last_start_changes_only_the_role() {
    let mut state = cluster();
    let (node, before) = state
        .nodes
        .first_key_value()
        .map(|(node, record)| (*node, record.clone()))
        .expect("a node");
    let moved = NodeRecord {
        node_start: before.node_start + 1,
        address: "elsewhere:1".into(),
        ..before.clone()
    };
    accept(
        &mut state,
        &MetaCommand::PutNode {
            node,
            record: moved.clone(),
        },
    );
    accept(
        &mut state,
        &MetaCommand::PutNode {
            node,
            record: NodeRecord {
                leaving: true,
                ..before
            },
        },
    );
    assert_eq!(
        state.nodes[&node],
        NodeRecord {
            leaving: true,
            ..moved
        }
    );
}

/// A node that joins, or whose copy of the state is old, offers a secret of its own.
#[test]
fn only_a_rotation_replaces_the_secret_of_operators() {
    let mut state = MetaState::default();
    state.apply(&bootstrap(settings()));
    // The version and the byte of the offered secret, and the byte of the secret that counts
    // afterwards.
    for (version, offered, counts) in [
        (0, 5, 5),
        (0, 9, 5),
        (0, 1, 5),
        (7, 2, 2),
        (0, 9, 2),
        (7, 9, 2),
        (8, 1, 1),
    ] {
        let MetaCommand::PutNode { node, record } = put_node(1, StoredRole::Storage) else {
            unreachable!()
        };
        let operator_secret = Some(OperatorSecret {
            version,
            secret: ClusterSecret([offered; 32]),
        });
        state.apply(&MetaCommand::PutNode {
            node,
            record: NodeRecord {
                operator_secret,
                ..record
            },
        });
        assert_eq!(
            state.operator_secret.map(|known| known.secret),
            Some(ClusterSecret([counts; 32]))
        );
    }
}

const NEXT_PROTOCOL: u32 = LATEST_PROTOCOL + 1;

/// A later start of a node that speaks up to `protocol`.
fn start_with(node: u64, node_start: u64, protocol: u32) -> MetaCommand {
    let MetaCommand::PutNode { node, record } = put_node(node, StoredRole::Storage) else {
        unreachable!()
    };
    MetaCommand::StartNode {
        node,
        record: NodeRecord {
            node_start,
            protocol,
            ..record
        },
    }
}

#[test]
fn an_upgrade_is_finished_only_when_every_registered_node_has_the_protocol() {
    let mut state = cluster();
    let finish = MetaCommand::FinishUpgrade {
        protocol: NEXT_PROTOCOL,
    };
    for node in 1..=4 {
        assert_eq!(
            refuse(&mut state, &finish),
            MetaRejection::OlderNode(NodeId(node))
        );
        accept(&mut state, &start_with(node, 2, NEXT_PROTOCOL));
    }
    // One node goes back, and forward again.
    accept(&mut state, &start_with(2, 3, LATEST_PROTOCOL));
    assert_eq!(
        refuse(&mut state, &finish),
        MetaRejection::OlderNode(NodeId(2))
    );
    accept(&mut state, &start_with(2, 4, NEXT_PROTOCOL));
    assert!(!state.uses_protocol(NEXT_PROTOCOL));
    assert_eq!(
        state.row(&MetaKey::Protocol),
        None,
        "only the command writes the row"
    );
    assert_eq!(accept(&mut state, &finish), [MetaKey::Protocol]);
    for protocol in [NEXT_PROTOCOL, LATEST_PROTOCOL, 0] {
        assert_eq!(
            accept(&mut state, &MetaCommand::FinishUpgrade { protocol }),
            []
        );
    }
    assert!(state.uses_protocol(NEXT_PROTOCOL));
    assert_eq!(MetaState::load(state.rows()), state);
}

#[test]
fn after_an_upgrade_no_older_node_registers() {
    let mut state = MetaState::default();
    accept(&mut state, &bootstrap(settings()));
    accept(&mut state, &start_with(1, 5, NEXT_PROTOCOL));
    accept(
        &mut state,
        &MetaCommand::FinishUpgrade {
            protocol: NEXT_PROTOCOL,
        },
    );
    for node in [1, 2] {
        let older = start_with(node, 6, LATEST_PROTOCOL);
        assert_eq!(
            refuse(&mut state, &older),
            MetaRejection::OlderNode(NodeId(node))
        );
    }
    assert_eq!(
        accept(&mut state, &start_with(1, 4, 0)),
        [],
        "a late command of an earlier start changes nothing"
    );
}
