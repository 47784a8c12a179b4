//! What a survey says of clusters in several states.

use std::sync::Arc;

use callboard_base::problems::{Problem, ProblemKind, kinds};
use callboard_cluster_core::view::{ClusterView, ViewRole as SeenRole};
use callboard_machine::meta::{ClusterSettings, MetaState, ReplicaPlacement};
use callboard_network::peer::LinkRoute;
use callboard_types::PartitionId;

use super::*;
use crate::departure::{self, check_removal};
use crate::health::{ProbeHistory, SLOW_SYNC};
use crate::replica_count::ReplicaProgress;
use crate::status::problems::find_problems;
use crate::status_report::ReplicaReport;

const P0: GroupId = GroupId::Partition(PartitionId(0));

fn record(node: u64) -> NodeRecord {
    NodeRecord {
        name: format!("n{node}"),
        role: StoredRole::Storage,
        zone: String::new(),
        node_start: 1,
        address: format!("10.0.0.{node}:50002"),
        leaving: false,
        weight: 1,
        protocol: 0,
        operator_secret: None,
        wants_name_owners: false,
        is_storage_by_choice: false,
        gateway: None,
    }
}

fn heard(node: u64, presence: NodePresence) -> Arc<NodeReport> {
    Arc::new(NodeReport {
        node: NodeId(node),
        node_start: 1,
        presence,
        name: format!("n{node}").into(),
        zone: "".into(),
        role: SeenRole::Storage,
        peer: format!("10.0.0.{node}:50002").into(),
        gossip: None,
        namespace: "default".into(),
        app: Some(ViewApp {
            id: "shop".into(),
            healthy: true,
            ready: true,
        }),
        types: BTreeMap::from([("Cat".into(), 7)]),
        recovery: 0,
        owns: BTreeMap::new(),
        topics_over_budget: false,
        topics_at_limit: false,
        evicts_events: false,
        disk_short: false,
        disk_slow: false,
        data_corrupt: false,
        has_problems: false,
        enrolled: None,
        missed_firings: "".into(),
        subscriptions: 0,
        app_id: "".into(),
        workers: 0,
    })
}

/// Replica ids are ten times the nodes'.
fn placed(voters: &[u64], learners: &[u64]) -> Vec<ReplicaPlacement> {
    let place = |learner| {
        move |node: &u64| ReplicaPlacement {
            node: NodeId(*node),
            replica: ReplicaId(node * 10),
            learner,
        }
    };
    voters
        .iter()
        .map(place(false))
        .chain(learners.iter().map(place(true)))
        .collect()
}

fn row(version: u64, settled: u64, replicas: Vec<ReplicaPlacement>) -> PartitionRecord {
    PartitionRecord {
        version,
        replicas,
        initialized: true,
        settled,
        former: Vec::new(),
        is_splitting: false,
    }
}

fn members(voters: &[u64], learners: &[u64]) -> Vec<ReplicaReport> {
    let member = |votes| {
        move |node: &u64| ReplicaReport {
            replica: ReplicaId(node * 10),
            node: NodeId(*node),
            is_voter: votes,
            is_incoming_voter: false,
            last_contact: None,
            matched: 0,
            transfer: None,
        }
    };
    voters
        .iter()
        .map(member(true))
        .chain(learners.iter().map(member(false)))
        .collect()
}

fn replica(node: u64, role: ReplicaRole, members: Vec<ReplicaReport>) -> GroupReport {
    let leads = role == ReplicaRole::Leader;
    let heard = leads.then_some(Duration::ZERO);
    let members = members
        .into_iter()
        .map(|member| ReplicaReport {
            last_contact: heard,
            matched: 100,
            ..member
        })
        .collect();
    GroupReport {
        group: P0,
        replica: ReplicaId(node * 10),
        role,
        term: 1,
        last_log: 100,
        last_term: 1,
        applied: 100 - node,
        epoch: leads.then_some(Epoch(5)),
        quorum_ack: leads.then_some(Duration::from_millis(3)),
        members,
        is_joint: false,
        expected_index: leads.then_some(90),
        restricted: false,
        modulus: None,
    }
}

/// Three storage nodes of which 1 leads partition 0 and the meta group.
fn three() -> ClusterSurvey {
    let settings = ClusterSettings {
        name: "test".into(),
        partitions: 1,
        replicas: 3,
        target_partitions: 0,
        auto_split: true,
        hash_version: 1,
        ring_version: 1,
        host_lease_ms: 600,
        max_clock_offset_ms: 1_000,
        ephemeral: false,
    };
    let state = MetaState {
        settings: Some(settings),
        nodes: (1..=3).map(|node| (NodeId(node), record(node))).collect(),
        partitions: BTreeMap::from([(PartitionId(0), row(4, 4, placed(&[1, 2, 3], &[])))]),
        meta: row(2, 2, placed(&[1, 2, 3], &[])),
        ..MetaState::default()
    };
    let report = |node| {
        let role = if node == 1 {
            ReplicaRole::Leader
        } else {
            ReplicaRole::Follower
        };
        let partition = replica(node, role, members(&[1, 2, 3], &[]));
        let groups = vec![
            partition.clone(),
            GroupReport {
                group: GroupId::Meta,
                epoch: None,
                ..partition
            },
        ];
        (
            NodeId(node),
            StatusReport {
                version: "1".into(),
                groups,
                ..StatusReport::default()
            },
        )
    };
    ClusterSurvey {
        local_node: NodeId(1),
        state: Arc::new(state),
        view: Arc::new(ClusterView::new(
            1,
            1,
            (1..=3).map(|node| heard(node, NodePresence::Up)),
        )),
        reports: (1..=3).map(report).collect(),
        unresponsive: BTreeSet::new(),
        moving_since: BTreeMap::new(),
        skewed_clocks: BTreeMap::new(),
    }
}

fn down(mut survey: ClusterSurvey, nodes: &[u64]) -> ClusterSurvey {
    let presence = |node: &u64| {
        if nodes.contains(node) {
            NodePresence::Down
        } else {
            NodePresence::Up
        }
    };
    survey.view = Arc::new(ClusterView::new(
        2,
        1,
        (1..=3).map(|node| heard(node, presence(&node))),
    ));
    nodes
        .iter()
        .for_each(|node| drop(survey.reports.remove(&NodeId(*node))));
    let members = survey
        .reports
        .values_mut()
        .flat_map(|report| &mut report.groups)
        .flat_map(|one| &mut one.members);
    members
        .filter(|member| nodes.contains(&member.node.0))
        .for_each(|member| member.last_contact = None);
    survey
}

fn texts(survey: &ClusterSurvey) -> Vec<String> {
    find_problems(survey)
        .iter()
        .map(|one| one.problem.to_string())
        .collect()
}

fn change(survey: &mut ClusterSurvey, change: impl FnOnce(&mut MetaState)) {
    let mut state = (*survey.state).clone();
    change(&mut state);
    survey.state = Arc::new(state);
}

#[test]
fn the_halves_of_a_split_lack_an_owner_but_that_is_a_problem_only_if_a_node_fails_or_it_stalls() {
    let mut survey = three();
    change(&mut survey, |state| {
        state
            .settings
            .iter_mut()
            .for_each(|settings| settings.target_partitions = 2);
        state
            .partitions
            .values_mut()
            .for_each(|row| row.is_splitting = true);
    });
    survey
        .reports
        .values_mut()
        .for_each(|report| report.groups[0].modulus = Some(2));
    assert_eq!(
        survey.summary().unowned,
        [GroupId::Partition(PartitionId(1))]
    );
    assert_eq!(texts(&survey), Vec::<String>::new());
    let problem = Problem::new(kinds::SPLIT_STALLED, "no progress", "wait");
    survey
        .reports
        .values_mut()
        .for_each(|report| report.problems.push(problem.clone()));
    let kinds: Vec<_> = find_problems(&survey)
        .iter()
        .map(|listed| listed.problem.kind)
        .collect();
    assert_eq!(kinds, [kinds::NO_OWNER, kinds::SPLIT_STALLED]);
    survey
        .reports
        .values_mut()
        .for_each(|report| report.problems.clear());
    assert!(
        texts(&down(survey, &[3]))
            .iter()
            .any(|text| text.contains("without a known owner: 1"))
    );
}

#[test]
fn a_split_that_waits_hides_no_other_partition_without_an_owner() {
    let mut survey = three();
    change(&mut survey, |state| {
        state
            .settings
            .iter_mut()
            .for_each(|settings| (settings.partitions, settings.target_partitions) = (4, 8));
        state
            .partitions
            .extend((1..4).map(|id| (PartitionId(id), row(4, 4, placed(&[1, 2, 3], &[])))));
    });
    let texts = texts(&survey).join("\n");
    assert!(texts.contains("without a known owner: 2, 3"), "{texts}");
}

#[test]
fn a_healthy_cluster_of_three_may_lose_one_and_has_nothing_to_say() {
    let survey = three();
    let summary = survey.summary();
    assert_eq!(
        (summary.storage, summary.up, summary.down, summary.may_fail),
        (3, 3, 0, 1)
    );
    assert_eq!(texts(&survey), Vec::<String>::new());
    assert_eq!(survey.moves(), []);
    let nodes = survey.nodes();
    let this: Vec<_> = nodes
        .iter()
        .map(|line| (line.name.as_str(), line.is_local, line.leads, line.holds))
        .collect();
    assert_eq!(
        this,
        [("n1", true, 1, 1), ("n2", false, 0, 1), ("n3", false, 0, 1)]
    );
    assert_eq!(
        (nodes[1].types.as_slice(), nodes[1].version.as_deref()),
        (&["Cat".to_owned()][..], Some("1"))
    );
    let partition = &survey.partitions()[0];
    assert_eq!(
        (partition.owner, partition.leader, partition.epoch),
        (Some(NodeId(1)), Some(NodeId(1)), Some(Epoch(5)))
    );
    assert_eq!(
        (partition.applied, partition.lease_age),
        (Some(99), Some(Duration::from_millis(3)))
    );
    let replicas: Vec<_> = partition
        .replicas
        .iter()
        .map(|one| (one.node.0, one.seat, one.applied))
        .collect();
    assert_eq!(
        replicas,
        [1, 2, 3].map(|node| (node, Some(ReplicaSeat::Voter), Some(100 - node)))
    );
}

#[test]
fn with_one_of_three_down_none_more_may_fail_and_with_two_down_the_majority_is_lost() {
    let one = down(three(), &[3]).summary();
    assert_eq!(
        (one.may_fail, one.down, one.without_quorum.as_slice()),
        (0, 1, &[][..])
    );
    let mut survey = down(three(), &[1, 3]);
    survey.local_node = NodeId(2);
    let two = survey.summary();
    assert_eq!(
        (two.may_fail, two.without_quorum.as_slice()),
        (0, &[GroupId::Meta, P0][..])
    );
    assert_eq!(
        two.unowned,
        [P0],
        "its owner is down and no other node claims it"
    );
    let notes = texts(&survey).join("\n");
    assert!(
        notes.contains("no majority is up of: meta, 0") && notes.contains("known owner: 0"),
        "{notes}"
    );
}

#[test]
fn a_note_warns_of_fewer_than_three_storage_nodes() {
    let mut survey = three();
    change(&mut survey, |state| {
        state.nodes.remove(&NodeId(3));
        state
            .partitions
            .insert(PartitionId(0), row(4, 4, placed(&[1], &[2])));
        state.meta = row(2, 2, placed(&[1], &[2]));
    });
    survey.reports.clear();
    let summary = survey.summary();
    assert_eq!(
        (summary.storage, summary.may_fail, summary.fewest_voters),
        (2, 0, 1)
    );
    let notes = texts(&survey).join("\n");
    assert!(
        notes.contains("storage nodes: 2. Each write is on one disk"),
        "{notes}"
    );
}

#[test]
fn a_leaving_node_is_not_counted_as_one_that_stores() {
    let mut survey = three();
    change(&mut survey, |state| {
        state.nodes.insert(
            NodeId(2),
            NodeRecord {
                leaving: true,
                ..record(2)
            },
        );
    });
    let summary = survey.summary();
    assert_eq!((summary.storage, summary.up, summary.leaving), (2, 2, 1));
    let states: Vec<_> = survey.nodes().iter().map(|line| line.state).collect();
    assert_eq!(states, [NodeState::Up, NodeState::Leaving, NodeState::Up]);
}

#[test]
fn a_move_names_what_the_group_has_and_what_the_row_wants() {
    let mut survey = three();
    survey.moving_since.insert(P0, Timestamp::from_secs(9));
    // From 1, 2, 3 to 1 and 2, with 2 without a vote.
    change(&mut survey, |state| {
        drop(
            state
                .partitions
                .insert(PartitionId(0), row(5, 4, placed(&[1], &[2]))),
        )
    });
    let moves = survey.moves();
    let nodes = |ids: &[(u64, ReplicaSeat)]| {
        Some(
            ids.iter()
                .map(|(node, seat)| (NodeId(*node), *seat))
                .collect::<Vec<_>>(),
        )
    };
    assert_eq!(
        moves,
        [MoveLine {
            group: P0,
            version: 5,
            settled: 4,
            from: nodes(&[(2, ReplicaSeat::Voter), (3, ReplicaSeat::Voter)]),
            to: nodes(&[(2, ReplicaSeat::Learner)]),
            since: Some(Timestamp::from_secs(9)),
        }]
    );
    assert_eq!(
        survey.partitions()[0].replicas[2].target_seat,
        None,
        "the third is to go"
    );
    survey.reports.remove(&NodeId(1));
    assert_eq!(
        survey.moves()[0].from,
        None,
        "without an answer of the leader it is not known"
    );
}

#[test]
fn of_two_that_say_they_lead_the_later_term_counts() {
    let mut survey = three();
    let second = GroupReport {
        term: 2,
        epoch: Some(Epoch(6)),
        ..replica(2, ReplicaRole::Leader, members(&[1, 2, 3], &[]))
    };
    survey.reports.insert(
        NodeId(2),
        StatusReport {
            version: "1".into(),
            groups: vec![second],
            ..StatusReport::default()
        },
    );
    let line = &survey.partitions()[0];
    assert_eq!(
        (line.leader, line.owner, line.epoch),
        (Some(NodeId(2)), Some(NodeId(2)), Some(Epoch(6)))
    );
}

#[test]
fn gossip_names_the_owner_if_its_node_sends_no_report() {
    let mut survey = three();
    survey.reports.remove(&NodeId(1));
    survey.unresponsive.insert(NodeId(1));
    let owning = NodeReport {
        owns: BTreeMap::from([(PartitionId(0), Epoch(8))]),
        ..(*heard(1, NodePresence::Up)).clone()
    };
    let reports = [
        Arc::new(owning),
        heard(2, NodePresence::Up),
        heard(3, NodePresence::Up),
    ];
    survey.view = Arc::new(ClusterView::new(2, 1, reports));
    let line = &survey.partitions()[0];
    assert_eq!(
        (line.owner, line.epoch, line.leader),
        (Some(NodeId(1)), Some(Epoch(8)), None)
    );
    let summary = survey.summary();
    assert_eq!(
        (summary.may_fail, summary.without_quorum.len()),
        (0, 0),
        "gossip proves no spare copy"
    );
    survey
        .reports
        .entry(NodeId(2))
        .or_default()
        .waiting_reminders
        .insert("Cat".to_owned(), 7);
    let notes = texts(&survey).join("\n");
    assert!(notes.contains("node n1 is up, but has not sent"), "{notes}");
    assert!(
        notes.contains("7 due reminders of the type Cat wait on n2"),
        "{notes}"
    );
}

#[test]
fn lost_writes_are_named_with_their_node() {
    let mut survey = three();
    let kept_stores = vec!["/data/lost-writes-1".to_owned()];
    report(&mut survey, 2).alarms = callboard_raft::DataAlarms {
        lacks_writes: true,
        has_dropped_writes: true,
        kept_stores,
    };
    let (notes, name) = (texts(&survey), survey.name(NodeId(2)));
    assert!(
        notes.len() == 3 && notes.iter().all(|note| note.contains(&name)),
        "{notes:?}"
    );
    assert!(notes[0].contains("/data/lost-writes-1"), "{notes:?}");
    assert!(
        notes[0].contains("compare") && !notes[0].contains("remove"),
        "{notes:?}"
    );
}

#[test]
fn a_disk_that_is_nearly_full_is_named() {
    let mut survey = three();
    let short = NodeReport {
        disk_short: true,
        ..(*heard(2, NodePresence::Up)).clone()
    };
    let reports = [
        heard(1, NodePresence::Up),
        Arc::new(short),
        heard(3, NodePresence::Up),
    ];
    survey.view = Arc::new(ClusterView::new(2, 1, reports));
    let notes = texts(&survey);
    assert!(
        notes.len() == 1 && notes[0].starts_with("the disk of n2 is nearly full"),
        "{notes:?}"
    );
}

fn report(survey: &mut ClusterSurvey, node: u64) -> &mut StatusReport {
    survey
        .reports
        .get_mut(&NodeId(node))
        .expect("it has reported")
}

/// The report of a node on its replica of partition 0.
fn copy(survey: &mut ClusterSurvey, node: u64) -> &mut GroupReport {
    &mut report(survey, node).groups[0]
}

/// What the leader of partition 0 knows of node 3.
fn third(survey: &mut ClusterSurvey) -> &mut ReplicaReport {
    &mut copy(survey, 1).members[2]
}

fn unready(survey: &ClusterSurvey, history: ProbeHistory) -> Vec<u64> {
    let health = survey.health();
    let fails = |node: NodeId| health.probe(&survey.state, node, history).0.is_some();
    survey
        .reports
        .keys()
        .filter(|node| fails(**node))
        .map(|node| node.0)
        .collect()
}

fn slow(survey: &mut ClusterSurvey, nodes: &[u64]) {
    nodes
        .iter()
        .for_each(|node| report(survey, *node).slowest_sync = SLOW_SYNC);
}

fn damage(survey: &mut ClusterSurvey, node: u64) {
    report(survey, node)
        .problems
        .push(crate::reports::corruption_problem(&[].into(), "wait"));
}

#[test]
fn a_node_gives_up_its_data_only_if_a_sound_copy_is_left() {
    use crate::corrupt_data::redundancy::{DrainStage, can_spare};
    let mut survey = down(three(), &[1]);
    for (damaged, is_spare) in [(2, true), (3, false)] {
        damage(&mut survey, damaged);
        assert_eq!(
            can_spare(&survey.state, NodeId(1), &survey.reports, DrainStage::Moved),
            is_spare
        );
    }
}

#[test]
fn of_two_equal_copies_a_recovery_takes_the_sound_one() {
    let mut survey = down(three(), &[1]);
    for node in [2, 3] {
        copy(&mut survey, node).members = members(&[1, 2, 3, 4, 5], &[]);
    }
    damage(&mut survey, 2);
    assert_eq!(
        crate::recovery::losses(&survey.state, &survey.reports, 1)
            .unwrap()
            .alone[&P0]
            .0,
        NodeId(3)
    );
}

fn route(survey: &mut ClusterSurvey, from: u64, to: u64, route: LinkRoute) {
    report(survey, from).routes.insert(NodeId(to), route);
}

/// Node 4 has no replicas, and reaches node 3 through node 1. So does node 3 in the other
/// direction.
fn relayed_gateway(survey: &mut ClusterSurvey) {
    change(survey, |state| {
        drop(state.nodes.insert(
            NodeId(4),
            NodeRecord {
                role: StoredRole::Gateway,
                ..record(4)
            },
        ))
    });
    survey.reports.insert(NodeId(4), StatusReport::default());
    route(survey, 4, 3, LinkRoute::Relayed(NodeId(1)));
    route(survey, 3, 4, LinkRoute::Relayed(NodeId(1)));
}

fn said_of_third(survey: &mut ClusterSurvey, presence: NodePresence, change: fn(&mut NodeReport)) {
    let mut said = (*heard(3, presence)).clone();
    change(&mut said);
    let reports = [
        heard(1, NodePresence::Up),
        heard(2, NodePresence::Up),
        Arc::new(said),
    ];
    survey.view = Arc::new(ClusterView::new(2, 1, reports));
}

/// A fault; how many nodes may fail then; which nodes are not ready; and a part of the notes.
type HealthCase = (fn(&mut ClusterSurvey), usize, &'static [u64], &'static str);

#[test]
fn a_copy_counts_only_by_what_it_has_done_lately() {
    let cases: &[HealthCase] = &[
        (|_| {}, 1, &[], ""),
        (|s| third(s).matched = 90, 1, &[], ""),
        (
            |s| third(s).matched = 89,
            0,
            &[3],
            "copies on n3 have not caught up",
        ),
        (
            |s| copy(s, 3).applied = 89,
            0,
            &[3],
            "copies on n3 have not caught up",
        ),
        (
            |s| copy(s, 3).replica = ReplicaId(31),
            0,
            &[3],
            "copies on n3 have not caught up",
        ),
        (
            |s| copy(s, 3).members[1].is_voter = false,
            0,
            &[3],
            "copies on n3 have not caught up",
        ),
        (
            |s| third(s).last_contact = Some(Duration::from_secs(2)),
            0,
            &[3],
            "copies on n3 have not answered",
        ),
        (
            |s| third(s).last_contact = None,
            0,
            &[3],
            "copies on n3 have not answered",
        ),
        (
            |s| copy(s, 3).term = 2,
            0,
            &[3],
            "copies on n3 have not answered",
        ),
        (
            |s| copy(s, 3).restricted = true,
            0,
            &[3],
            "copies on n3 may not vote",
        ),
        (|s| drop(s.reports.remove(&NodeId(3))), 0, &[], ""),
        (
            |s| copy(s, 1).role = ReplicaRole::Candidate,
            0,
            &[],
            "no leader has reported for: 0",
        ),
        (|s| slow(s, &[3]), 0, &[3], "the disk of n3 hangs"),
        (|s| slow(s, &[1]), 0, &[1], "the disk of n1 hangs"),
        (|s| slow(s, &[1, 2, 3]), 0, &[], "the disk of n2 hangs"),
        (
            |s| said_of_third(s, NodePresence::Leaving, |_| {}),
            0,
            &[3],
            "",
        ),
        (
            |s| said_of_third(s, NodePresence::Up, |said| said.disk_short = true),
            0,
            &[],
            "n3 is nearly full",
        ),
        (
            |s| route(s, 2, 3, LinkRoute::CallBack),
            0,
            &[],
            "n2 cannot connect to n3 at 10.0.0.3:50002",
        ),
        (
            |s| route(s, 2, 3, LinkRoute::Relayed(NodeId(1))),
            0,
            &[],
            "through n1",
        ),
        (
            |s| route(s, 3, 2, LinkRoute::Unreachable),
            0,
            &[],
            "n3 cannot connect to n2",
        ),
        (|s| route(s, 2, 9, LinkRoute::Unreachable), 1, &[], ""),
        (|s| damage(s, 3), 0, &[], "on n3, data on disk is damaged"),
        (|s| damage(s, 1), 0, &[], "on n1, data on disk is damaged"),
        (relayed_gateway, 1, &[], "n4 cannot connect to n3"),
    ];
    for (at, (fault, may_fail, not_ready, note)) in cases.iter().enumerate() {
        let mut survey = three();
        fault(&mut survey);
        let summary = survey.summary();
        let notes = texts(&survey).join("\n");
        assert_eq!(
            (summary.may_fail, summary.may_stop),
            (*may_fail, *may_fail > 0),
            "case {at}: {notes}"
        );
        assert_eq!(
            unready(&survey, ProbeHistory::WasReady),
            *not_ready,
            "case {at}"
        );
        assert!(
            notes.contains(note) && notes.is_empty() == note.is_empty(),
            "case {at}: {notes}"
        );
    }
}

#[test]
fn a_transfer_is_listed_and_is_a_problem_once_it_has_started_again() {
    use callboard_raft::{RestartCause, TransferStage};
    for (restarts, note) in [
        (None, ""),
        (
            Some((1, RestartCause::Interrupted)),
            "partition 0 to n3 has started again 1 time: its snapshot was interrupted",
        ),
        (
            Some((3, RestartCause::LogPurged)),
            "3 times: the leader could not keep its log",
        ),
    ] {
        let mut survey = three();
        let progress = TransferProgress {
            stage: TransferStage::Snapshot,
            done: 1,
            total: 2,
            time_left: None,
            restarts,
        };
        third(&mut survey).transfer = Some(progress);
        assert_eq!(
            survey.transfers(),
            [TransferLine {
                group: P0,
                from: NodeId(1),
                to: NodeId(3),
                progress
            }]
        );
        let notes = texts(&survey).join("\n");
        assert!(
            notes.contains(note) && notes.is_empty() == note.is_empty(),
            "{notes}"
        );
    }
}

#[test]
fn slow_disks_on_the_others_do_not_make_a_late_node_ready() {
    let mut survey = three();
    slow(&mut survey, &[1, 2]);
    third(&mut survey).matched = 1;
    assert_eq!(unready(&survey, ProbeHistory::WasReady), [3]);
}

#[test]
fn late_followers_do_not_excuse_the_only_slow_disk() {
    let mut survey = three();
    slow(&mut survey, &[1]);
    let led = survey
        .reports
        .get_mut(&NodeId(1))
        .into_iter()
        .flat_map(|report| &mut report.groups);
    led.flat_map(|group| &mut group.members)
        .for_each(|member| member.last_contact = None);
    assert!(unready(&survey, ProbeHistory::WasReady).contains(&1));
}

/// The voters and the learners of a row or of a group.
type SeatedNodes = (&'static [u64], &'static [u64]);

/// The storage node 4 has started with an empty disk, under the name and the address of node
/// `like`. It is a current learner of the meta group. Partition 0 has the row `planned` and the
/// members `seated`.
fn with_fourth(like: u64, planned: SeatedNodes, seated: SeatedNodes) -> ClusterSurvey {
    let mut survey = down(three(), &[like]);
    change(&mut survey, |state| {
        state.nodes.insert(
            NodeId(4),
            NodeRecord {
                node_start: 2,
                ..record(like)
            },
        );
        state.meta = row(3, 3, placed(&[1], &[4]));
        state
            .partitions
            .insert(PartitionId(0), row(5, 4, placed(planned.0, planned.1)));
    });
    survey.reports.insert(NodeId(4), StatusReport::default());
    for (node, report) in &mut survey.reports {
        let role = if node.0 == 1 {
            ReplicaRole::Leader
        } else {
            ReplicaRole::Follower
        };
        let meta = GroupReport {
            group: GroupId::Meta,
            ..replica(node.0, role, members(&[1], &[4]))
        };
        report.groups = vec![replica(node.0, role, members(seated.0, seated.1)), meta];
        report
            .groups
            .retain(|group| group.members.iter().any(|member| member.node == *node));
    }
    survey
}

fn probe_of_fourth(
    survey: &ClusterSurvey,
    history: ProbeHistory,
) -> (Option<ReplicaFlaw>, ProbeHistory) {
    survey.health().probe(&survey.state, NodeId(4), history)
}

#[test]
fn a_node_with_an_empty_disk_is_ready_when_it_has_its_copies() {
    let (waits, ready) = (
        (Some(ReplicaFlaw::Behind), ProbeHistory::NeverReady),
        (None, ProbeHistory::WasReady),
    );
    let (old, new): (SeatedNodes, SeatedNodes) = ((&[1, 2, 3], &[]), (&[1, 2, 4], &[]));
    let learning: SeatedNodes = (&[1, 2, 3], &[4]);
    let cases = [
        (
            "it replaces node 3, and no row says so yet",
            with_fourth(3, old, old),
            waits,
        ),
        ("the row names it", with_fourth(3, new, old), waits),
        (
            "it is current, but node 3 has the vote",
            with_fourth(3, new, learning),
            waits,
        ),
        ("it has the vote", with_fourth(3, new, new), ready),
        (
            "it only joins, and gets no partition",
            with_fourth(4, old, old),
            ready,
        ),
        (
            "it only joins, and the row names it",
            with_fourth(4, new, old),
            waits,
        ),
        (
            "it only joins, and is current",
            with_fourth(4, new, learning),
            ready,
        ),
        (
            "the only vote is lost",
            with_fourth(3, (&[3], &[]), (&[3], &[])),
            (None, ProbeHistory::NeverReady),
        ),
    ];
    for (case, survey, expected) in cases {
        assert_eq!(
            probe_of_fourth(&survey, ProbeHistory::NeverReady),
            expected,
            "{case}"
        );
        assert_eq!(
            probe_of_fourth(&survey, ProbeHistory::WasReady),
            ready,
            "{case}"
        );
    }
    assert_eq!(
        probe_of_fourth(&three(), ProbeHistory::NeverReady),
        (None, ProbeHistory::NeverReady),
        "it has no copy"
    );
}

#[test]
fn gossip_alone_shows_a_lost_majority_but_not_for_one_dead_node() {
    for (dead, expected) in [(vec![], true), (vec![3], true), (vec![2, 3], false)] {
        let survey = down(three(), &dead);
        let health = ClusterHealth::assess(&survey.state, &BTreeMap::new(), &survey.view);
        assert_eq!(health.has_all_majorities(), expected, "{dead:?}");
    }
}

#[test]
fn a_node_that_has_started_is_ready_only_when_the_next_one_may_stop() {
    let mut survey = three();
    assert!(unready(&survey, ProbeHistory::NeverReady).is_empty());

    route(&mut survey, 1, 3, LinkRoute::CallBack);
    assert_eq!(unready(&survey, ProbeHistory::NeverReady), [1, 2, 3]);
    assert!(unready(&survey, ProbeHistory::WasReady).is_empty());
}

#[test]
fn a_dead_node_leaves_the_others_ready() {
    assert!(unready(&down(three(), &[3]), ProbeHistory::NeverReady).is_empty());
    assert!(
        unready(&down(three(), &[1]), ProbeHistory::NeverReady).is_empty(),
        "nor do they wait for an election"
    );
    assert!(
        unready(&down(three(), &[1, 2]), ProbeHistory::NeverReady).is_empty(),
        "the probe's write decides"
    );
}

#[test]
fn without_udp_all_nodes_are_up_and_no_recovery_is_advised() {
    let mut survey = three();
    survey.view = down(three(), &[2, 3]).view;
    report(&mut survey, 1).unheard_by_udp = BTreeSet::from([NodeId(2), NodeId(3)]);
    let summary = survey.summary();
    assert_eq!(
        (summary.up, summary.may_fail, summary.without_quorum.len()),
        (3, 1, 0)
    );
    assert_eq!(
        texts(&survey),
        ["node n1 gets no gossip from n2, n3 over UDP: open 10.0.0.1:50002 for UDP, too"]
    );
    survey.reports.retain(|node, _| node.0 == 1);
    assert_eq!(
        running_nodes(&survey.reports, &survey.view).len(),
        3,
        "their leader hears them, so they are not lost"
    );
}

#[test]
fn one_of_two_nodes_may_be_stopped_when_the_copy_without_a_vote_is_current() {
    let mut survey = three();
    survey.reports.remove(&NodeId(3));
    change(&mut survey, |state| {
        state
            .partitions
            .insert(PartitionId(0), row(4, 4, placed(&[1], &[2])));
        state.meta = row(2, 2, placed(&[1], &[2]));
    });
    for group in survey
        .reports
        .values_mut()
        .flat_map(|report| &mut report.groups)
    {
        group.members.truncate(2);
        group.members[1].is_voter = false;
    }
    assert_eq!(
        (survey.summary().may_fail, survey.summary().may_stop),
        (0, true)
    );
    copy(&mut survey, 1).members[1].matched = 1;
    assert!(!survey.summary().may_stop);
    assert_eq!(unready(&survey, ProbeHistory::NeverReady), [1, 2]);
    assert!(
        unready(&survey, ProbeHistory::WasReady).is_empty(),
        "a node that serves stays ready during a move"
    );
}

#[test]
fn while_voters_change_both_sets_need_their_majority() {
    let of = |sets: &[&[u64]]| {
        let mut survey = three();
        let member = |node: u64| ReplicaReport {
            replica: ReplicaId(node * 10),
            node: NodeId(node),
            is_voter: sets[0].contains(&node),
            is_incoming_voter: sets.get(1).is_some_and(|set| set.contains(&node)),
            last_contact: (node <= 3).then_some(Duration::ZERO),
            matched: 100,
            transfer: None,
        };
        for node in 1..=3 {
            copy(&mut survey, node).members = (1..=5).map(member).collect();
            copy(&mut survey, node).is_joint = sets.len() > 1;
        }
        let summary = survey.summary();
        (summary.may_fail, summary.without_quorum)
    };
    assert_eq!(of(&[&[1, 2, 3]]), (1, vec![]));
    assert_eq!(
        of(&[&[1, 2, 3], &[3, 4, 5]]),
        (0, vec![P0]),
        "of the later set one of three is up"
    );
    assert_eq!(of(&[&[1, 2, 3], &[2]]), (0, vec![]));
    assert_eq!(of(&[&[1, 2, 3, 4, 5]]), (0, vec![]));
}

#[test]
fn the_process_that_holds_the_shared_store_is_one_node() {
    let mut survey = three();
    change(&mut survey, |state| {
        state.nodes.insert(
            NodeId(1),
            NodeRecord {
                name: SHARED_STORE.to_owned(),
                ..record(1)
            },
        );
        for node in [2, 3] {
            state.nodes.insert(
                NodeId(node),
                NodeRecord {
                    role: StoredRole::Gateway,
                    ..record(node)
                },
            );
        }
    });
    for node in [2, 3] {
        report(&mut survey, node).groups.clear();
    }
    assert_eq!(
        survey.nodes().len(),
        3,
        "the store has not named its process yet"
    );

    report(&mut survey, 1).neighbour = Some(NodeId(2));
    report(&mut survey, 2).neighbour = Some(NodeId(1));
    let lines = survey.nodes();
    let shown: Vec<_> = lines
        .iter()
        .map(|line| (&*line.name, line.role, line.leads, line.has_shared_store))
        .collect();
    assert_eq!(
        shown,
        [
            ("n2", StoredRole::Storage, 1, true),
            ("n3", StoredRole::Gateway, 0, false)
        ]
    );
    let summary = survey.summary();
    assert_eq!((summary.storage, summary.gateways, summary.up), (1, 1, 2));
    assert_eq!(
        (
            survey.process_node(NodeId(1)),
            survey.name(NodeId(1)).as_str()
        ),
        (NodeId(2), "n2")
    );
    assert!(!texts(&survey).join("\n").contains("storage nodes"));
}

fn in_zones(mut survey: ClusterSurvey, zones: [&str; 3]) -> ClusterSurvey {
    change(&mut survey, |state| {
        state
            .nodes
            .values_mut()
            .zip(zones)
            .for_each(|(record, zone)| record.zone = zone.to_owned());
    });
    survey
}

#[test]
fn a_zone_may_fail_only_if_the_copies_that_count_elsewhere_are_a_majority() {
    let needed =
        |survey: &ClusterSurvey| survey.summary().needed_zones.map(|zones| zones.join("+"));
    assert_eq!(needed(&three()), None);
    for (zones, expected) in [
        (["a", "b", "c"], ""),
        (["a", "b", "a"], "a"),
        (["a", "a", "a"], "a"),
    ] {
        assert_eq!(
            needed(&in_zones(three(), zones)).as_deref(),
            Some(expected),
            "{zones:?}"
        );
    }
    assert_eq!(
        in_zones(three(), ["", "b", ""]).summary().needed_zones,
        Some(vec![String::new()])
    );
    let spread = || in_zones(three(), ["a", "b", "c"]);
    assert_eq!(needed(&down(spread(), &[3])).as_deref(), Some("a+b"));
    assert_eq!(
        needed(&down(spread(), &[1])).as_deref(),
        Some("a+b+c"),
        "no leader has reported"
    );
    let mut shrinking = spread();
    change(&mut shrinking, |state| {
        state.meta = row(3, 2, placed(&[1], &[2]))
    });
    assert_eq!(
        needed(&shrinking).as_deref(),
        Some("a"),
        "the row gives up the other votes"
    );
}

#[test]
fn a_node_is_removed_only_if_it_is_dead_and_all_groups_have_their_majority() {
    let check = |survey: &ClusterSurvey| check_removal(survey, NodeId(3));
    assert!(check(&down(three(), &[3])).is_ok());
    assert!(matches!(
        check(&three()),
        Err(departure::Error::StillRunning)
    ));
    assert!(matches!(
        check(&down(three(), &[2, 3])),
        Err(departure::Error::NoMajority)
    ));
    let mut unreached = three();
    unreached.reports.remove(&NodeId(3));
    assert!(
        matches!(check(&unreached), Err(departure::Error::RecentlySeen)),
        "only the asked node does not reach it"
    );
}

#[test]
fn a_change_of_the_copies_is_complete_when_all_rows_are_settled_with_as_many_as_the_nodes_allow() {
    let mut state = (*three().state).clone();
    let progress = |state: &MetaState| {
        let progress = ReplicaProgress::from_state(state);
        (progress.possible, progress.changing)
    };
    state.settings.as_mut().unwrap().replicas = 5;
    assert_eq!(progress(&state), (3, 0));
    state
        .nodes
        .extend((4..=6).map(|node| (NodeId(node), record(node))));
    assert_eq!(
        progress(&state),
        (5, 1),
        "the planner has not changed the row yet"
    );
    for (settled, changing) in [(4, 1), (5, 0)] {
        state.partitions.insert(
            PartitionId(0),
            row(5, settled, placed(&[1, 2, 3, 4, 5], &[])),
        );
        assert_eq!(progress(&state), (5, changing));
    }
}

#[test]
fn reported_problems_are_sorted_merged_and_bounded() {
    let per_node = ProblemKind::warning("events-dropped", 2);
    let cluster_wide = ProblemKind::critical("backup-failing", 1).cluster_wide();
    let mut survey = three();
    for node in 1..=3 {
        let dropped =
            |topic: u32| Problem::new(per_node, "gone", "act").with_subject(topic.to_string());
        let backup = Problem::new(cluster_wide, "fails", "act").since(Timestamp(10 - node as i64));
        report(&mut survey, node).problems = (0..10).map(dropped).chain([backup]).collect();
    }
    let texts = texts(&survey);
    assert_eq!(texts[..2], ["fails: act", "on n1, gone: act"]);
    assert_eq!(
        texts[21..],
        ["further problems of the kind events-dropped: 10: solve the listed ones first"]
    );
    assert_eq!(find_problems(&survey)[0].problem.since, Some(Timestamp(7)));
}

#[test]
fn the_problem_of_a_component_is_listed_once_with_its_nodes() {
    use callboard_base::problems::kinds::{COMPONENT_UNCHOSEN, RESOURCE_INVALID};

    for kind in [COMPONENT_UNCHOSEN, RESOURCE_INVALID] {
        let mut survey = three();
        for (node, what, since) in [(1, "fails", 9), (2, "differs", 1), (3, "fails", 7)] {
            let problem = Problem::new(kind, what, "act").with_subject("bus");
            report(&mut survey, node).problems = vec![problem.since(Timestamp(since))];
        }

        assert_eq!(
            texts(&survey),
            ["on n1, n3, fails: act", "on n2, differs: act"]
        );
        assert_eq!(find_problems(&survey)[0].problem.since, Some(Timestamp(7)));
    }
}

#[test]
fn a_drained_node_may_be_switched_off_but_not_one_that_still_has_a_replica() {
    let leaving = |node| {
        (
            NodeId(node),
            NodeRecord {
                leaving: true,
                ..record(node)
            },
        )
    };
    let mut survey = three();
    change(&mut survey, |state| state.nodes.extend([leaving(4)]));
    assert_eq!(texts(&survey), Vec::<String>::new());

    change(&mut survey, |state| state.nodes.extend([leaving(3)]));
    assert!(
        texts(&down(survey, &[3]))
            .iter()
            .any(|text| text.contains("node n3 is down"))
    );
}

#[test]
fn a_node_that_stops_in_order_need_not_report() {
    for (presence, problems) in [(NodePresence::Up, 1), (NodePresence::Leaving, 0)] {
        let mut survey = three();
        let gateway = NodeRecord {
            role: StoredRole::Gateway,
            ..record(4)
        };
        change(&mut survey, |state| {
            state.nodes.extend([(NodeId(4), gateway)])
        });
        survey.view = Arc::new(ClusterView::new(
            2,
            1,
            survey.view.nodes().cloned().chain([heard(4, presence)]),
        ));
        survey.unresponsive.insert(NodeId(4));
        assert_eq!(texts(&survey).len(), problems, "{presence:?}");
    }
}
