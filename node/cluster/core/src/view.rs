//! An immutable snapshot of what gossip reports about all nodes.
//!
//! Every node publishes a few facts about itself through gossip. A [`ClusterView`] is built once
//! from the facts of all nodes and never changes: code that routes a call takes the current view
//! and keeps it for as long as the call needs it. All of it is only a hint. A wrong hint costs a
//! forward or a retry; what must be agreed is in the logs.
//!
//! How contradictions are resolved:
//!
//! - *Two starts of one node.* Gossip still has the former start of a node that restarted, until it
//!   expires. The report with the higher `node_start` counts, even if it says that the node is
//!   down.
//! - *Two owners of one partition.* Each reports the epoch under which it owns the partition; the
//!   higher epoch is the later claim. A recovery from permanently lost nodes raises the recovery
//!   generation, which is compared before the epoch.
//! - *No owner.* Then the placement table's preferred leader is tried, if it is up: it will
//!   probably claim the partition soon.
//!
//! Only nodes that are up host, own or serve anything. A node that is leaving still owns the
//! partitions that it has not handed over.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use callboard_types::{Epoch, GatewayIdentity, GatewayRole, NodeId, PartitionId, ProofId};

use crate::balancer::InstanceId;
use crate::placement::PlacementTable;
use crate::placement::ring::Ring;

/// What a node reports about itself, and whether it is up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeReport {
    /// The node that reports. Its id stays the same over restarts.
    pub node: NodeId,
    /// The start number, taken from the wall clock. It increases with each start of the node,
    /// unless the clock was set back.
    pub node_start: u64,
    /// Whether the node is up, according to the failure detector and its own announcement.
    pub presence: NodePresence,
    /// The name shown to operators. Decisions use the id.
    pub name: Arc<str>,
    /// The failure domain, or empty if it is unknown. Nodes of one zone may fail together.
    pub zone: Arc<str>,
    /// Whether it may hold replicas.
    pub role: ViewRole,
    /// How a gateway has enrolled, or `None` for a full member. The namespace and the app id of
    /// such a gateway are those of its certificate.
    pub enrolled: Option<ViewEnrolment>,
    /// The address of its peer port: host and port.
    pub peer: Arc<str>,
    /// The IP address and port that it has given to gossip.
    pub gossip: Option<SocketAddr>,
    /// The namespace of its app and of the actor types in `types`.
    pub namespace: Arc<str>,
    /// The node's app, if it has one.
    pub app: Option<ViewApp>,
    /// Actor types that its app hosts, each with the digest of its configuration. Empty while the
    /// app is unhealthy.
    pub types: BTreeMap<Arc<str>, u64>,
    /// The highest recovery generation that it has seen.
    pub recovery: u64,
    /// The partitions that it owns, with the epoch of each claim.
    pub owns: BTreeMap<PartitionId, Epoch>,
    /// Whether the pub/sub topics have used up their share of the node's disk.
    pub topics_over_budget: bool,
    /// Whether the topics have reached the hard limit of its disk, so that no shard with a replica
    /// there accepts events.
    pub topics_at_limit: bool,
    /// Whether its disk needs the space that retained events use.
    pub evicts_events: bool,
    /// Whether its disk is nearly full.
    pub disk_short: bool,
    /// Whether its disk takes a second or longer to sync.
    pub disk_slow: bool,
    /// Whether it has found corruption in its data.
    pub data_corrupt: bool,
    /// Whether it has problems to report, so that the periodic survey of the cluster's status
    /// queries it even if it holds no replicas.
    pub has_problems: bool,
    /// The rules for missed firings of its app's reminders and jobs. Empty if it has none.
    pub missed_firings: Arc<str>,
    /// A digest of the topic subscriptions that it serves, or 0 if there are none.
    pub subscriptions: u64,
    /// The value of `--app-id`, even if the app has no port.
    pub app_id: Arc<str>,
    /// A digest of what its workflow workers offer, or 0 if it has never had a worker.
    pub workers: u64,
}

impl NodeReport {
    /// Returns the role of an enrolled gateway, or `None` for a full member.
    pub fn enrolled_role(&self) -> Option<GatewayRole> {
        self.enrolled.map(|enrolment| enrolment.role)
    }

    /// Returns the identity of an enrolled gateway, which need not be registered.
    pub fn gateway_identity(&self) -> Option<GatewayIdentity> {
        let enrolment = self.enrolled?;
        Some(GatewayIdentity {
            role: enrolment.role,
            namespace: self.namespace.to_string(),
            app_id: self.app_id.to_string(),
            proof: enrolment.proof?,
        })
    }

    /// The address or name of its peer port, without the port.
    fn host(&self) -> Option<&str> {
        self.peer.rsplit_once(':').map(|(host, _port)| host)
    }
}

/// How a gateway has enrolled, as its home node has read it from its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ViewEnrolment {
    /// Whether it is a sidecar or an ingress.
    pub role: GatewayRole,
    /// The token or pod with which it has enrolled. Only its home node adds this, so it is `None`
    /// in what a gateway says about itself.
    pub proof: Option<ProofId>,
}

/// Whether a node is up, as gossip sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodePresence {
    /// The node responds and accepts work.
    Up,
    /// Up, but about to stop: it gets no new work.
    Leaving,
    /// The node is unresponsive: it hosts, owns and serves nothing.
    Down,
}

/// Whether a node may hold replicas, as it reports through gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ViewRole {
    /// The node may hold replicas, and so own partitions.
    Storage,
    /// The node holds no replica, and forwards calls to the owners.
    Gateway,
}

/// The app beside a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewApp {
    /// The app id, which all instances of the app share.
    pub id: Arc<str>,
    /// Whether the app is healthy. An unhealthy app gets no calls.
    pub healthy: bool,
    /// Whether the app is ready. If not, it gets invocations only while no healthy instance is
    /// ready.
    pub ready: bool,
}

/// Where a partition's owner probably is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerLocation {
    /// A node that is up or leaving.
    pub node: NodeId,
    /// The node's claim, or `None` if it is only the preferred leader.
    pub claim: Option<OwnerClaim>,
}

/// An owner's claim to a partition. A greater claim is a later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnerClaim {
    /// The recovery generation. It is compared first.
    pub recovery: u64,
    /// The epoch of the claim.
    pub epoch: Epoch,
}

/// A node that hosts an actor type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TypeHost {
    /// A node that is up and not leaving.
    pub node: NodeId,
    /// The digest of its app's whole actor configuration. When it changes, other nodes fetch that
    /// configuration again.
    pub digest: u64,
}

/// The instances of one app that have a node beside them.
#[derive(Debug, Clone, Default)]
pub struct AppInstances {
    /// The instances, sorted by node id.
    nodes: Vec<AppInstance>,
    ring: OnceLock<Ring<InstanceId>>,
}

/// One running instance of an app.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppInstance {
    /// The node beside it.
    pub node: NodeId,
    /// Whether its node reports it as healthy. An instance that is not healthy gets no calls.
    pub healthy: bool,
    /// Whether it is ready. See [`ViewApp::ready`].
    pub ready: bool,
}

impl AppInstances {
    /// All instances, healthy or not, by node id.
    pub fn nodes(&self) -> &[AppInstance] {
        &self.nodes
    }

    /// The nodes of the healthy instances.
    pub fn healthy(&self) -> impl Iterator<Item = NodeId> {
        self.nodes
            .iter()
            .filter(|instance| instance.healthy)
            .map(|instance| instance.node)
    }

    /// Returns the ring of all instances, healthy or not, for calls with a hash key. Built when it
    /// is first used.
    pub fn ring(&self) -> &Ring<InstanceId> {
        self.ring
            .get_or_init(|| Ring::new(self.nodes.iter().map(|instance| (instance.node.into(), 1))))
    }
}

/// A shared, immutable snapshot of all nodes.
#[derive(Debug, Clone, Default)]
pub struct ClusterView {
    version: u64,
    nodes: BTreeMap<NodeId, Arc<NodeReport>>,
    /// The owners, indexed by partition.
    owners: Vec<Option<OwnerLocation>>,
    /// The hosts of actor types, by namespace and then by type.
    hosts: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Vec<TypeHost>>>,
    /// The instances of apps, by namespace and then by app id.
    apps: BTreeMap<Arc<str>, BTreeMap<Arc<str>, AppInstances>>,
}

impl ClusterView {
    /// Builds a view from the reports, which may be in any order and include several of one
    /// node.
    pub fn new(
        version: u64,
        partitions: u32,
        reports: impl IntoIterator<Item = Arc<NodeReport>>,
    ) -> Self {
        let mut view = Self {
            version,
            owners: vec![None; partitions as usize],
            ..Self::default()
        };

        for report in reports {
            let existing = view.nodes.get(&report.node);
            if existing.is_none_or(|existing| existing.node_start <= report.node_start) {
                view.nodes.insert(report.node, report);
            }
        }

        let present: Vec<_> = view
            .nodes
            .values()
            .filter(|report| report.presence != NodePresence::Down)
            .cloned()
            .collect();
        for report in &present {
            view.index_owners(report);
            view.index_offers(report);
        }

        view
    }

    /// Records the node as the owner of each partition to which it has the latest claim so far.
    fn index_owners(&mut self, report: &NodeReport) {
        for (partition, epoch) in &report.owns {
            let claim = Some(OwnerClaim {
                recovery: report.recovery,
                epoch: *epoch,
            });
            // A partition number that the cluster does not have is ignored.
            if let Some(owner) = self.owners.get_mut(partition.0 as usize)
                && owner.is_none_or(|owner| owner.claim < claim)
            {
                *owner = Some(OwnerLocation {
                    node: report.node,
                    claim,
                });
            }
        }
    }

    /// Records the node's actor types and app, unless it is leaving.
    fn index_offers(&mut self, report: &NodeReport) {
        let node = report.node;
        if report.presence == NodePresence::Leaving {
            return;
        }

        if !report.types.is_empty() {
            let types = self.hosts.entry(report.namespace.clone()).or_default();
            for (name, &digest) in &report.types {
                types
                    .entry(name.clone())
                    .or_default()
                    .push(TypeHost { node, digest });
            }
        }

        if let Some(app) = &report.app {
            let apps = self.apps.entry(report.namespace.clone()).or_default();
            apps.entry(app.id.clone())
                .or_default()
                .nodes
                .push(AppInstance {
                    node,
                    healthy: app.healthy,
                    ready: app.ready,
                });
        }
    }

    /// The version, which increases with every view of this node. Versions of different nodes
    /// cannot be compared.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Every known node, up or down, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<NodeReport>> {
        self.nodes.values()
    }

    /// All nodes but `me` that are not down.
    pub fn running_except(&self, me: NodeId) -> impl Iterator<Item = &Arc<NodeReport>> {
        self.nodes()
            .filter(move |report| report.node != me && report.presence != NodePresence::Down)
    }

    /// The report of the node's latest start, even if it is down. `None` if gossip does not know
    /// the node.
    pub fn node(&self, node: NodeId) -> Option<&Arc<NodeReport>> {
        self.nodes.get(&node)
    }

    /// Whether the node is up. A node that is leaving is still up.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|report| report.presence != NodePresence::Down)
    }

    /// Returns the probable owner of a partition: the latest claimant, or else the preferred leader
    /// if it is up.
    pub fn owner(&self, partition: PartitionId, table: &PlacementTable) -> Option<OwnerLocation> {
        let preferred = || table.leader(partition).filter(|node| self.is_up(*node));
        let claimed = self.owners.get(partition.0 as usize).copied().flatten();
        claimed.or_else(|| preferred().map(|node| OwnerLocation { node, claim: None }))
    }

    /// The nodes whose apps host an actor type, by id.
    pub fn hosts(&self, namespace: &str, actor_type: &str) -> &[TypeHost] {
        self.hosts
            .get(namespace)
            .and_then(|types| types.get(actor_type))
            .map_or(&[], Vec::as_slice)
    }

    /// Every actor type that has a host.
    pub fn types(&self, namespace: &str) -> impl Iterator<Item = &Arc<str>> {
        self.hosts
            .get(namespace)
            .into_iter()
            .flat_map(BTreeMap::keys)
    }

    /// Whether any node has an app.
    pub fn has_apps(&self) -> bool {
        !self.apps.is_empty()
    }

    /// The namespaces and ids of the apps that have a healthy instance.
    pub fn healthy_apps(&self) -> impl Iterator<Item = (&str, &str)> {
        self.apps.iter().flat_map(|(namespace, apps)| {
            let healthy = apps
                .iter()
                .filter(|(_, app)| app.healthy().next().is_some());
            healthy.map(|(id, _)| (&**namespace, &**id))
        })
    }

    /// Whether the app has a healthy instance.
    pub fn has_healthy(&self, namespace: &str, app_id: &str) -> bool {
        self.instances(namespace, app_id)
            .is_some_and(|app| app.healthy().next().is_some())
    }

    /// Returns the namespace of an app that runs on the same machine as the node `caller`.
    ///
    /// Returns `None` if there is no such app, or if it is in several namespaces.
    ///
    /// Nodes that are leaving or down count only if the app has no local node that is up. They may
    /// be restarting, and calls can then wait for them.
    pub fn local_namespace(&self, caller: NodeId, app_id: &str) -> Option<&Arc<str>> {
        let caller_host = self.node(caller).and_then(|report| report.host());
        let is_local = |report: &&Arc<NodeReport>| {
            let serves = report.app.as_ref().is_some_and(|app| *app.id == *app_id);
            // Only the nodes of one machine reach each other at a loopback address.
            let is_loopback = || {
                report
                    .peer
                    .parse::<SocketAddr>()
                    .is_ok_and(|address| address.ip().is_loopback())
            };
            serves && ((caller_host.is_some() && report.host() == caller_host) || is_loopback())
        };

        // `None`: no local node has this presence. `Some(None)`: their namespaces differ.
        let unique_namespace = |presence: NodePresence| {
            let local = self
                .nodes()
                .filter(is_local)
                .filter(move |report| report.presence == presence);
            let mut namespaces = local.map(|report| &report.namespace);
            let first = namespaces.next()?;
            Some(namespaces.all(|other| other == first).then_some(first))
        };

        [NodePresence::Up, NodePresence::Leaving, NodePresence::Down]
            .into_iter()
            .find_map(unique_namespace)?
    }

    /// Returns the instances of an app, or `None` if no node has it.
    pub fn instances(&self, namespace: &str, app_id: &str) -> Option<&AppInstances> {
        self.apps.get(namespace)?.get(app_id)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::placement::{NodeStanding, PlacementNode, propose};

    fn report(node: u64) -> NodeReport {
        NodeReport {
            node: NodeId(node),
            node_start: 1,
            presence: NodePresence::Up,
            name: format!("node-{node}").into(),
            zone: "".into(),
            role: ViewRole::Storage,
            peer: format!("10.0.0.{node}:50002").into(),
            gossip: None,
            namespace: "default".into(),
            app: None,
            types: BTreeMap::new(),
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
        }
    }

    fn owning(report: NodeReport, owns: &[(u32, u64)]) -> NodeReport {
        let owns = owns
            .iter()
            .map(|(partition, epoch)| (PartitionId(*partition), Epoch(*epoch)))
            .collect();
        NodeReport { owns, ..report }
    }

    fn hosting(report: NodeReport, types: &[&str]) -> NodeReport {
        NodeReport {
            types: types.iter().map(|name| ((*name).into(), 7)).collect(),
            ..report
        }
    }

    fn serving(report: NodeReport, id: &str, healthy: bool) -> NodeReport {
        NodeReport {
            app: Some(ViewApp {
                id: id.into(),
                healthy,
                ready: true,
            }),
            ..report
        }
    }

    fn view(reports: impl IntoIterator<Item = NodeReport>) -> ClusterView {
        ClusterView::new(1, 4, reports.into_iter().map(Arc::new))
    }

    fn claimed(node: u64, recovery: u64, epoch: u64) -> Option<OwnerLocation> {
        Some(OwnerLocation {
            node: NodeId(node),
            claim: Some(OwnerClaim {
                recovery,
                epoch: Epoch(epoch),
            }),
        })
    }

    fn no_table() -> PlacementTable {
        PlacementTable::default()
    }

    #[test]
    fn the_highest_epoch_is_the_owner() {
        let view = view([
            owning(report(1), &[(0, 5), (1, 2)]),
            owning(report(2), &[(0, 6), (1, 1)]),
        ]);
        assert_eq!(view.owner(PartitionId(0), &no_table()), claimed(2, 0, 6));
        assert_eq!(view.owner(PartitionId(1), &no_table()), claimed(1, 0, 2));
        assert_eq!(view.owner(PartitionId(2), &no_table()), None);
    }

    #[test]
    fn epochs_from_before_a_recovery_do_not_count() {
        let recovered = NodeReport {
            recovery: 1,
            ..owning(report(1), &[(0, 1)])
        };
        assert_eq!(
            view([recovered, owning(report(2), &[(0, 99)])]).owner(PartitionId(0), &no_table()),
            claimed(1, 1, 1)
        );
    }

    #[test]
    fn partitions_that_the_cluster_does_not_have_are_ignored() {
        let view = view([owning(report(1), &[(4, 5), (u32::MAX, 5)])]);
        assert_eq!(view.owner(PartitionId(4), &no_table()), None);
    }

    #[test]
    fn without_a_claim_the_preferred_leader_is_asked_if_it_is_up() {
        let member = |node| PlacementNode {
            node: NodeId(node),
            zone: "".into(),
            weight: 1,
            standing: NodeStanding::Live,
        };
        let table = propose(&[member(1)], &PlacementTable::default(), 4, 3);
        let preferred = Some(OwnerLocation {
            node: NodeId(1),
            claim: None,
        });
        assert_eq!(
            view([report(1), report(2)]).owner(PartitionId(0), &table),
            preferred
        );
        assert_eq!(view([report(2)]).owner(PartitionId(0), &table), None);
        let down = NodeReport {
            presence: NodePresence::Down,
            ..report(1)
        };
        assert_eq!(view([down]).owner(PartitionId(0), &table), None);
        assert_eq!(
            view([report(1), owning(report(2), &[(0, 1)])]).owner(PartitionId(0), &table),
            claimed(2, 0, 1)
        );
    }

    #[test]
    fn an_app_of_this_machine_is_found_if_it_is_in_one_namespace() {
        let at = |node: u64, address: &str, namespace: &str| NodeReport {
            peer: address.into(),
            namespace: namespace.into(),
            ..serving(report(node), "shop", true)
        };
        let (here, same, other) = (
            at(1, "127.0.0.1:5", "a"),
            at(2, "[::1]:5", "a"),
            at(2, "127.0.0.1:6", "b"),
        );
        let (real, named) = (at(3, "10.0.0.3:5", "b"), at(4, "box:5", "c"));
        let [leaves, gone] =
            [NodePresence::Leaving, NodePresence::Down].map(|presence| NodeReport {
                presence,
                ..here.clone()
            });
        let other_leaves = NodeReport {
            presence: NodePresence::Leaving,
            ..other.clone()
        };
        for (caller, reports, namespace) in [
            ("127.0.0.1:9", vec![&here, &same, &real], Some("a")),
            ("127.0.0.1:9", vec![&here, &other], None),
            ("127.0.0.1:9", vec![&real], None),
            ("10.0.0.3:9", vec![&real, &named], Some("b")),
            ("10.0.0.33:9", vec![&real, &named], None),
            ("box:9", vec![&real, &named], Some("c")),
            ("127.0.0.1:9", vec![&leaves], Some("a")),
            ("127.0.0.1:9", vec![&gone], Some("a")),
            ("127.0.0.1:9", vec![&leaves, &other], Some("b")),
            ("127.0.0.1:9", vec![&gone, &other_leaves], Some("b")),
        ] {
            let asks = NodeReport {
                peer: caller.into(),
                ..report(9)
            };
            let view = view(reports.iter().map(|report| (*report).clone()).chain([asks]));
            let found = view
                .local_namespace(NodeId(9), "shop")
                .map(|namespace| &**namespace);
            assert_eq!(found, namespace, "{caller} {reports:?}");
        }
    }

    #[test]
    fn the_latest_start_of_a_node_counts() {
        let former = hosting(owning(report(1), &[(0, 9)]), &["Cat"]);
        let back = NodeReport {
            node_start: 2,
            ..report(1)
        };
        for reports in [
            [former.clone(), back.clone()],
            [back.clone(), former.clone()],
        ] {
            let view = view(reports);
            assert_eq!(
                (
                    view.owner(PartitionId(0), &no_table()),
                    view.hosts("default", "Cat")
                ),
                (None, &[][..])
            );
            assert_eq!(view.nodes().count(), 1);
        }
        let gone = NodeReport {
            presence: NodePresence::Down,
            ..back
        };
        assert!(
            !view([former, gone]).is_up(NodeId(1)),
            "also when it is down"
        );
    }

    #[test]
    fn a_node_that_is_down_offers_nothing_and_one_that_leaves_only_what_it_still_owns() {
        let full = |presence| {
            let report = serving(
                hosting(owning(report(1), &[(0, 3)]), &["Cat"]),
                "shop",
                true,
            );
            view([NodeReport { presence, ..report }])
        };
        let offers = |view: &ClusterView| {
            (
                !view.hosts("default", "Cat").is_empty(),
                view.instances("default", "shop").is_some(),
            )
        };
        let owner = |view: &ClusterView| view.owner(PartitionId(0), &no_table()).is_some();
        let [up, leaving, down] =
            [NodePresence::Up, NodePresence::Leaving, NodePresence::Down].map(full);
        assert_eq!(
            (offers(&up), owner(&up), up.is_up(NodeId(1))),
            ((true, true), true, true)
        );
        assert_eq!(
            (offers(&leaving), owner(&leaving), leaving.is_up(NodeId(1))),
            ((false, false), true, true)
        );
        assert_eq!(
            (offers(&down), owner(&down), down.is_up(NodeId(1))),
            ((false, false), false, false)
        );
        assert_eq!(
            down.node(NodeId(1)).map(|node| &*node.name),
            Some("node-1"),
            "but its name is known"
        );
    }

    #[test]
    fn namespaces_are_apart() {
        let other = NodeReport {
            namespace: "prod".into(),
            ..serving(hosting(report(2), &["Cat"]), "shop", false)
        };
        let view = view([
            serving(hosting(report(1), &["Cat", "Dog"]), "shop", true),
            other,
        ]);
        let hosts = |namespace, name| {
            view.hosts(namespace, name)
                .iter()
                .map(|host| host.node.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (
                hosts("default", "Cat"),
                hosts("prod", "Cat"),
                hosts("prod", "Dog")
            ),
            (vec![1], vec![2], vec![])
        );
        assert_eq!(
            view.types("default")
                .map(|name| &**name)
                .collect::<Vec<_>>(),
            ["Cat", "Dog"]
        );
        let instances = view.instances("prod", "shop").expect("known");
        assert_eq!(
            instances.nodes(),
            [AppInstance {
                node: NodeId(2),
                healthy: false,
                ready: true
            }]
        );
        assert!(
            view.instances("test", "shop").is_none() && view.instances("prod", "cart").is_none()
        );
    }

    #[test]
    fn the_ring_of_an_app_has_its_instances_healthy_or_not() {
        let view = view((1..=5).map(|node| serving(report(node), "shop", node % 2 == 0)));
        let instances = view.instances("default", "shop").expect("known");
        assert_eq!(
            instances.ring(),
            &Ring::new((1..=5).map(|node| (InstanceId(node), 1)))
        );
    }

    proptest! {
        #[test]
        fn the_order_of_the_reports_does_not_matter(
            seeds in prop::collection::vec((1..5_u64, 0..4_u64, 0..3_u8, 0..4_u32, 0..6_u64), 0..12), turn in 0..12_usize,
        ) {
            // One report of each start.
            let lives: BTreeMap<_, _> = seeds.into_iter().map(|(node, generation, presence, partition, epoch)| {
                let presence = [NodePresence::Up, NodePresence::Leaving, NodePresence::Down][presence as usize];
                // Only one node claims a partition with a given epoch.
                let owns = [(partition, epoch * 4 + node - 1)];
                let full = hosting(owning(report(node), &owns), &["Cat"]);
                ((node, generation), Arc::new(NodeReport { node_start: generation, presence, ..full }))
            }).collect();
            let mut reports: Vec<_> = lives.into_values().collect();
            let one = ClusterView::new(1, 4, reports.iter().cloned());
            let turn = turn.min(reports.len());
            reports.rotate_left(turn);
            let other = ClusterView::new(1, 4, reports);
            prop_assert!(one.nodes().eq(other.nodes()));
            prop_assert_eq!(one.hosts("default", "Cat"), other.hosts("default", "Cat"));
            for partition in (0..4).map(PartitionId) {
                let owner = one.owner(partition, &no_table());
                prop_assert_eq!(owner, other.owner(partition, &no_table()));
                let claims = one.nodes().filter(|node| node.presence != NodePresence::Down);
                let best = claims.filter_map(|node| node.owns.get(&partition)).max();
                prop_assert_eq!(owner.and_then(|owner| owner.claim).map(|claim| claim.epoch), best.copied());
            }
        }
    }
}
