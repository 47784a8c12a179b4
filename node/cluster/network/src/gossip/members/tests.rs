//! One member per node: the right start of the node, the right state, and a higher version with
//! each change.

use callboard_cluster_core::placement::PlacementTable;
use callboard_cluster_core::view::ViewApp;
use callboard_types::{Epoch, PartitionId};

use super::*;

const OWN: ClusterId = ClusterId(1);

fn at(millis: u64) -> Instant {
    Instant(millis * 1_000)
}

fn seen(node: u64, node_start: u64, alive: bool) -> SeenMember {
    let said = NodeAnnouncement {
        cluster: Some(OWN),
        ..NodeAnnouncement::default()
    };
    let gossip = ([127, 0, 0, 1], 1).into();
    SeenMember {
        node: NodeId(node),
        node_start,
        gossip,
        alive,
        announcement: Arc::new(said),
    }
}

fn saying(seen: SeenMember, change: impl FnOnce(&mut NodeAnnouncement)) -> SeenMember {
    let mut said = (*seen.announcement).clone();
    change(&mut said);
    SeenMember {
        announcement: Arc::new(said),
        ..seen
    }
}

fn leaving(seen: SeenMember) -> SeenMember {
    saying(seen, |said| said.phase = AnnouncedPhase::Leaving)
}

/// Node id, start number and state of each member.
fn shown(members: &GossipMembers) -> Vec<(u64, u64, MemberStanding)> {
    members
        .all
        .iter()
        .map(|member| (member.node.0, member.node_start, member.standing))
        .collect()
}

fn observe(
    observer: &mut MemberObserver,
    millis: u64,
    seen: Vec<SeenMember>,
) -> Option<Vec<(u64, u64, MemberStanding)>> {
    observer
        .observe(at(millis), Some(OWN), seen)
        .map(|members| shown(&members))
}

#[test]
fn members_are_sorted_and_found_by_their_ids() {
    let mut observer = MemberObserver::default();
    let members = observer
        .observe(
            at(1),
            Some(OWN),
            vec![seen(3, 1, true), seen(1, 1, false), seen(2, 1, true)],
        )
        .unwrap();
    assert_eq!(
        members
            .all
            .iter()
            .map(|member| member.node.0)
            .collect::<Vec<_>>(),
        [1, 2, 3]
    );
    assert_eq!(
        members
            .live()
            .map(|member| member.node.0)
            .collect::<Vec<_>>(),
        [2, 3]
    );
    assert_eq!(members.get(NodeId(2)).unwrap().node, NodeId(2));
    assert_eq!(members.get(NodeId(9)), None);
}

#[test]
fn of_several_starts_the_live_one_with_the_highest_number_counts() {
    let table: [(&[(u64, bool)], u64); 7] = [
        (&[(1, true), (2, true)], 2),
        (&[(2, true), (1, true)], 2),
        (&[(1, false), (2, true)], 2),
        // The clock went back between two starts.
        (&[(1, true), (2, false)], 1),
        (&[(1, false), (2, false), (3, false)], 3),
        (&[(3, false), (1, true), (2, true)], 2),
        (&[(u64::MAX, true), (1, true)], u64::MAX),
    ];
    for (starts, wanted) in table {
        let all = starts
            .iter()
            .map(|(node_start, alive)| seen(1, *node_start, *alive))
            .collect();
        let shown = observe(&mut MemberObserver::default(), 1, all).unwrap();
        assert_eq!(
            shown
                .iter()
                .map(|(_, node_start, _)| *node_start)
                .collect::<Vec<_>>(),
            [wanted],
            "{starts:?}"
        );
    }
}

#[test]
fn a_start_that_has_left_does_not_hide_a_live_one() {
    let shown = observe(
        &mut MemberObserver::default(),
        1,
        vec![leaving(seen(1, 5, true)), seen(1, 4, true)],
    );
    assert_eq!(shown, Some(vec![(1, 4, MemberStanding::Live)]));
}

#[test]
fn a_node_is_dead_while_its_heartbeat_is_missing() {
    let mut observer = MemberObserver::default();
    assert_eq!(
        observe(&mut observer, 1, vec![seen(1, 1, true)]),
        Some(vec![(1, 1, MemberStanding::Live)])
    );
    let dead = MemberStanding::Dead { since: at(2) };
    assert_eq!(
        observe(&mut observer, 2, vec![seen(1, 1, false)]),
        Some(vec![(1, 1, dead)])
    );
    assert_eq!(observe(&mut observer, 3, vec![seen(1, 1, false)]), None);
    assert_eq!(
        observe(&mut observer, 4, vec![seen(1, 1, true)]),
        Some(vec![(1, 1, MemberStanding::Live)])
    );
    let again = MemberStanding::Dead { since: at(5) };
    assert_eq!(
        observe(&mut observer, 5, vec![seen(1, 1, false)]),
        Some(vec![(1, 1, again)])
    );
}

#[test]
fn a_node_that_leaves_is_gone_at_once_and_stays_gone() {
    let mut observer = MemberObserver::default();
    observe(&mut observer, 1, vec![seen(1, 1, true)]);
    let left = MemberStanding::Left { since: at(2) };
    assert_eq!(
        observe(&mut observer, 2, vec![leaving(seen(1, 1, true))]),
        Some(vec![(1, 1, left)])
    );
    assert_eq!(
        observe(&mut observer, 3, vec![leaving(seen(1, 1, false))]),
        None
    );
    assert_eq!(
        observe(&mut observer, 4, vec![seen(1, 2, true)]),
        Some(vec![(1, 2, MemberStanding::Live)])
    );
}

#[test]
fn no_node_is_declared_dead_right_after_this_node_was_paused() {
    let mut observer = MemberObserver::default();
    observe(&mut observer, 1, vec![seen(1, 1, true), seen(2, 1, false)]);
    observer.on_stall(at(1_000), Duration::from_millis(600));
    // Dead nodes stay dead. Live nodes get time, and are dead if no heartbeat comes in that time.
    assert_eq!(
        observe(
            &mut observer,
            1_000,
            vec![seen(1, 1, false), seen(2, 1, false)]
        ),
        None
    );
    assert_eq!(
        observe(
            &mut observer,
            1_599,
            vec![seen(1, 1, false), seen(2, 1, false)]
        ),
        None
    );
    let (one, two) = (
        MemberStanding::Dead { since: at(1_600) },
        MemberStanding::Dead { since: at(1) },
    );
    let shown = observe(
        &mut observer,
        1_600,
        vec![seen(1, 1, false), seen(2, 1, false)],
    );
    assert_eq!(shown, Some(vec![(1, 1, one), (2, 1, two)]));
    // A node that announces that it leaves is gone even in this time.
    observer.on_stall(at(2_000), Duration::from_millis(600));
    let shown = observe(
        &mut observer,
        2_001,
        vec![seen(1, 1, false), leaving(seen(2, 1, false))],
    );
    assert_eq!(
        shown,
        Some(vec![
            (1, 1, one),
            (2, 1, MemberStanding::Left { since: at(2_001) })
        ])
    );
}

#[test]
fn nodes_of_other_clusters_are_ignored_and_nodes_without_a_cluster_are_listed() {
    let of = |node, cluster: Option<ClusterId>| {
        saying(seen(node, 1, true), |said| said.cluster = cluster)
    };
    let all = || vec![of(1, Some(OWN)), of(2, Some(ClusterId(2))), of(3, None)];
    let nodes = |own| {
        let members = MemberObserver::default()
            .observe(at(1), own, all())
            .unwrap();
        members
            .all
            .iter()
            .map(|member| member.node.0)
            .collect::<Vec<_>>()
    };
    assert_eq!(nodes(Some(OWN)), [1, 3]);
    assert_eq!(nodes(Some(ClusterId(2))), [2, 3]);
    assert_eq!(nodes(None), [1, 2, 3]);
}

#[test]
fn the_version_rises_with_each_change_only() {
    let mut observer = MemberObserver::default();
    let mut version = |seen| {
        observer
            .observe(at(1), Some(OWN), seen)
            .map(|members| members.version)
    };
    assert_eq!(version(vec![]), None);
    assert_eq!(version(vec![seen(1, 1, true)]), Some(1));
    assert_eq!(version(vec![seen(1, 1, true)]), None);
    assert_eq!(
        version(vec![saying(seen(1, 1, true), |said| said.recovery = 1)]),
        Some(2)
    );
    assert_eq!(version(vec![]), Some(3));
}

#[test]
fn a_live_member_that_gossip_no_longer_names_is_dead_before_it_is_forgotten() {
    let mut observer = MemberObserver::default();
    observe(&mut observer, 0, vec![seen(1, 1, true)]);
    assert_eq!(
        observe(&mut observer, 5, vec![]),
        Some(vec![(1, 1, MemberStanding::Dead { since: at(5) })])
    );
    assert_eq!(
        [
            observe(&mut observer, 10_004, vec![]),
            observe(&mut observer, 10_005, vec![])
        ],
        [None, Some(vec![])]
    );
}

#[test]
fn the_view_contains_what_each_member_offers() {
    let offering = |seen| {
        saying(seen, |said| {
            said.namespace = "default".into();
            said.peer = vec!["10.0.0.1:50002".into(), "10.0.0.2:50002".into()];
            said.app = Some(ViewApp {
                id: "shop".into(),
                healthy: true,
                ready: true,
            });
            said.types = BTreeMap::from([("Cat".into(), 7)]);
            said.owned = BTreeMap::from([(PartitionId(127), Epoch(3))]);
        })
    };
    let offers = |seen: SeenMember| {
        let members = MemberObserver::default()
            .observe(at(1), Some(OWN), vec![seen])
            .unwrap();
        let view = members.view();
        assert_eq!(view.version(), members.version);
        let owner = view
            .owner(PartitionId(127), &PlacementTable::default())
            .is_some();
        (
            view.is_up(NodeId(1)),
            !view.hosts("default", "Cat").is_empty(),
            owner,
        )
    };
    let phase = |phase| {
        offers(saying(offering(seen(1, 1, true)), |said| {
            said.phase = phase
        }))
    };
    for up in [
        AnnouncedPhase::Starting,
        AnnouncedPhase::Serving,
        AnnouncedPhase::Other,
    ] {
        assert_eq!(phase(up), (true, true, true), "{up:?}");
    }
    assert_eq!(phase(AnnouncedPhase::Draining), (true, false, true));
    assert_eq!(phase(AnnouncedPhase::Leaving), (false, false, false));
    assert_eq!(offers(offering(seen(1, 1, false))), (false, false, false));
    let unwell = saying(offering(seen(1, 1, true)), |said| {
        said.app = Some(ViewApp {
            id: "shop".into(),
            healthy: false,
            ready: true,
        })
    });
    assert_eq!(offers(unwell), (true, false, true));

    let members = MemberObserver::default()
        .observe(
            at(1),
            Some(OWN),
            vec![offering(seen(1, 1, true)), seen(2, 1, true)],
        )
        .unwrap();
    let peers: Vec<_> = members
        .view()
        .nodes()
        .map(|node| node.peer.to_string())
        .collect();
    assert_eq!(
        peers,
        ["10.0.0.1:50002", "127.0.0.1:1"],
        "the gossip address stands in for a missing peer address"
    );
}

#[test]
fn the_report_for_routing_changes_with_the_member() {
    let mut observer = MemberObserver::default();
    let mut report = |millis, seen| {
        observer
            .observe(at(millis), Some(OWN), vec![seen])
            .unwrap()
            .all[0]
            .report
            .clone()
    };
    assert_eq!(report(1, seen(1, 1, true)).presence, NodePresence::Up);
    assert_eq!(report(2, seen(1, 1, false)).presence, NodePresence::Down);
    assert_eq!(
        report(3, saying(seen(1, 1, false), |said| said.recovery = 4)).recovery,
        4
    );
    assert_eq!(report(4, seen(1, 2, true)).node_start, 2);
}
