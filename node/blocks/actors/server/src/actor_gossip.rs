//! What the actor runtime publishes by gossip, and where it uses what the other nodes publish.
//!
//! The node publishes the health and the actor types of its app, and the partitions that it owns.
//! From the others it learns owners for the router, hosts for its own partitions, and the owners to
//! which its host sends pings. Gossip is a hint: each of these uses tolerates stale or wrong data.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::hosts::{HostArrivals, HostSelector, LeadershipTimes};
use callboard_app::AppView;
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_cluster_core::restarting::RestartingSet;
use callboard_cluster_core::view::{ClusterView, NodePresence, NodeReport};
use callboard_dapr::actor_config::HostedTypes;
use callboard_machine::meta::MetaState;
use callboard_network::digest_cache::DigestCache;
use callboard_network::gossip::{self, GossipHandle};
use callboard_network::known_cluster::{ClusterUpdates, KnownCluster};
use callboard_types::{Epoch, NodeId, PartitionId};
use callboard_util::Instant;
use tokio::sync::watch;

use crate::owner::host_client::{HostClient, HostDirectory, ReportingNodes, TypeHosts, TypeKey};
use crate::runtime::Actors;

/// How often a node with replicas checks which partitions it owns.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);
/// The time after its start by which a node has received gossip from all others.
const GOSSIP_WARMUP: Duration = Duration::from_secs(5);
/// How long a host may be unreachable before this node stops giving it actors. A link may be lost
/// for a moment.
const UNREACHABLE_GRACE: Duration = Duration::from_secs(3);

/// The two loops that publish this node's actor state and apply that of the other nodes.
#[derive(Clone)]
pub struct ActorGossip {
    /// This node.
    pub node: NodeId,
    /// Whether this node is an enrolled gateway, which learns only the types of its namespace.
    pub is_enrolled: bool,
    /// The actor runtime, whose router learns the owners.
    pub actors: Actors,
    /// The apps that host this node's actors, its own app among them.
    pub hosts: HostClient,
    /// Is updated with the nodes that may own actors of this node's app. The host pings them for
    /// leases.
    pub owner_nodes: watch::Sender<Arc<BTreeSet<NodeId>>>,
    /// Spawns the loops, and ends them when the node stops.
    pub tasks: Tasks,
}

impl ActorGossip {
    /// Starts both loops.
    pub fn start(self, gossip: GossipHandle, updates: ClusterUpdates) {
        let tasks = self.tasks.clone();
        tasks.spawn(
            TaskKind::Service,
            "tell",
            self.clone().publish_hosted_types(gossip),
        );
        tasks.spawn(TaskKind::Service, "see-hosts", self.follow(updates));
    }

    /// Publishes what the app offers and what this node owns, whenever either changes.
    async fn publish_hosted_types(self, gossip: GossipHandle) {
        let mut app = self.hosts.local().app();
        loop {
            let view = app.borrow_and_update().clone();
            let owned: BTreeMap<PartitionId, Epoch> = self
                .actors
                .owners()
                .serving()
                .iter()
                .map(|state| (state.id(), state.epoch()))
                .collect();

            let owns_nothing = owned.is_empty();
            gossip.publish(|announcement| {
                if announcement.owned != owned {
                    announcement.owned = owned;
                }
                announce_app(announcement, &view);
            });

            let next_check = async {
                if owns_nothing {
                    self.actors.owners().wait_for_any().await;
                }
                clock::next_beat(PUBLISH_INTERVAL).await;
            };
            tokio::select! {
                biased;
                () = self.tasks.stopping() => return,
                changed = app.changed() => if changed.is_err() { return },
                () = next_check => {}
            }
        }
    }

    /// Applies the latest cluster state whenever it or the hosted types of a node change.
    async fn follow(self, mut updates: ClusterUpdates) {
        let mut known_hosts = KnownHosts::default();
        let started_at = clock::monotonic();
        loop {
            let latest = updates.borrow_and_update().clone();
            if let Some(cluster) = latest {
                self.apply_update(&cluster, &mut known_hosts, started_at);
            }

            tokio::select! {
                biased;
                () = self.tasks.stopping() => return,
                changed = updates.changed() => if changed.is_err() { return },
                _ = known_hosts.hosted.changed() => {}
            }
        }
    }

    /// Updates the known owners, the session peers and the host directory from the cluster state.
    fn apply_update(
        &self,
        cluster: &KnownCluster,
        known_hosts: &mut KnownHosts,
        started_at: Instant,
    ) {
        let view = &cluster.view;
        self.actors
            .partitions()
            .learn(PartitionId(cluster.state.partition_map().count() - 1));
        for report in view.running_except(self.node) {
            for (partition, epoch) in &report.owns {
                self.actors.partitions().learn(*partition);
                self.actors
                    .owner_cache()
                    .update(*partition, *epoch, report.node);
            }
        }

        self.update_owner_nodes(view, &cluster.state);
        known_hosts.fetch_hosted_types(self, view);
        let reported = if clock::monotonic().saturating_since(started_at) < GOSSIP_WARMUP {
            ReportingNodes::Only(known_hosts.reporting_nodes(view))
        } else {
            ReportingNodes::All
        };
        let restarting = known_hosts.restarting_types(self, view);
        self.hosts.set_view(view.clone());

        self.hosts.set_directory(HostDirectory {
            types: known_hosts.type_hosts(self, cluster),
            reported,
            restarting,
        });
    }

    /// Finds the nodes that may own partitions whose actors are in this node's app.
    fn update_owner_nodes(&self, view: &ClusterView, state: &MetaState) {
        let has_app = self.hosts.local().has_app();
        let holds_replica = |node: NodeId| {
            state
                .partitions
                .values()
                .any(|row| row.replica_on(node).is_some())
        };
        // A node that is no longer in the placement table still owns what it has not handed over
        // yet.
        let may_own = |report: &&Arc<NodeReport>| {
            has_app && (holds_replica(report.node) || !report.owns.is_empty())
        };
        let owners: BTreeSet<NodeId> = view
            .running_except(self.node)
            .filter(may_own)
            .map(|report| report.node)
            .collect();

        self.owner_nodes.send_if_modified(|current| {
            let changed = **current != owners;
            if changed {
                *current = Arc::new(owners);
            }
            changed
        });
    }
}

/// Writes the app's health and actor types into the announcement.
fn announce_app(announcement: &mut gossip::NodeAnnouncement, view: &AppView) {
    if let Some(app) = &mut announcement.app {
        app.healthy = view.healthy;
    }

    let types: BTreeMap<Arc<str>, u64> = match &view.hosted {
        Some(hosted) => hosted
            .types
            .keys()
            .map(|name| (name.clone(), hosted.digest))
            .collect(),
        None => BTreeMap::new(),
    };
    if announcement.types != types {
        announcement.types = types;
    }
}

/// The types that the other nodes host, and since when they count as hosts.
#[derive(Default)]
struct KnownHosts {
    hosted: DigestCache<HostedTypes>,
    /// Nodes that have reported what their app hosts, or have published that they leave, since this
    /// node started.
    reported: BTreeSet<NodeId>,
    restarting: RestartingSet<TypeKey>,
    unreachable: UnreachableNodes,
    arrivals: HashMap<TypeKey, HostArrivals>,
    leads: LeadershipTimes,
}

impl KnownHosts {
    /// Fetches the type settings of each node whose digest has changed. Gossip carries only the
    /// digest, which is the same for all types of a node.
    fn fetch_hosted_types(&mut self, gossip: &ActorGossip, view: &ClusterView) {
        self.hosted.retain(|node| view.is_up(node));
        let digests = view
            .running_except(gossip.node)
            .filter(|report| !gossip.is_enrolled || *report.namespace == *gossip.actors.namespace())
            .filter_map(|report| Some((report.node, *report.types.values().next()?)));
        self.hosted.update(view, digests, |node| {
            let hosts = gossip.hosts.clone();
            Box::pin(async move {
                let hosted = hosts.query_types(node).await.ok()?;
                Some((hosted.digest, hosted))
            })
        });
    }

    /// Returns the nodes that have reported which actor types their apps host, and those that
    /// leave. A node stays in this set, because at first gossip may report it as down although it
    /// is up.
    fn reporting_nodes(&mut self, view: &ClusterView) -> BTreeSet<NodeId> {
        let leaving = view
            .nodes()
            .filter(|report| report.presence == NodePresence::Leaving)
            .map(|report| report.node);
        self.reported
            .extend(leaving.chain(self.hosted.iter().map(|(node, _)| node)));
        self.reported.clone()
    }

    /// Returns the types of nodes that are stopping gracefully, or have just done so.
    fn restarting_types(&mut self, gossip: &ActorGossip, view: &ClusterView) -> HashSet<TypeKey> {
        let leaving = view
            .running_except(gossip.node)
            .filter(|report| report.presence == NodePresence::Leaving);
        // The app may have ended before its node, so the node may not announce these types any
        // more. Use the types that were fetched last.
        let types = leaving.flat_map(|report| {
            let hosted = self
                .hosted
                .get(report.node)
                .into_iter()
                .flat_map(|hosted| hosted.types.keys());
            hosted.map(move |name| (report.namespace.clone(), name.clone()))
        });

        self.restarting.observe(clock::monotonic(), types);
        self.restarting.iter().cloned().collect()
    }

    /// Builds the host list and the selector for each type that another node offers.
    fn type_hosts(
        &mut self,
        gossip: &ActorGossip,
        cluster: &KnownCluster,
    ) -> HashMap<TypeKey, TypeHosts> {
        let KnownCluster {
            view,
            state,
            table,
            cut_off,
        } = cluster;
        let now = clock::monotonic();
        let offers = remote_offers(view, gossip.node);
        let local = gossip.hosts.local().hosted();
        let hosted_here = |(namespace, actor_type): &TypeKey| {
            **namespace == *gossip.actors.namespace()
                && local
                    .as_ref()
                    .is_some_and(|hosted| hosted.types.contains_key(actor_type))
        };

        self.unreachable.observe(now, cut_off.iter().copied());
        let unreachable = &self.unreachable;
        self.arrivals.retain(|key, _| offers.contains_key(key));
        self.leads.observe(
            now,
            state
                .nodes
                .keys()
                .map(|&node| (node, table.leader_count(node))),
        );

        let partitions = u32::try_from(table.rows.len()).unwrap_or(u32::MAX);
        let types = offers.into_iter().filter_map(|(key, mut hosts)| {
            let (_, actor_type) = &key;
            let config = hosts
                .iter()
                .find_map(|host| self.hosted.get(*host)?.types.get(actor_type).copied())?;

            let arrivals = self.arrivals.entry(key.clone()).or_default();
            let local_host = hosted_here(&key).then_some(gossip.node);
            unreachable.retain_reachable(now, &mut hosts, local_host.is_some());
            arrivals.observe(now, hosts.iter().copied().chain(local_host));
            let leads = arrivals
                .hosts(now)
                .map(|node| (node, table.leader_count(node)));
            let selector = HostSelector::new(leads, partitions);
            let rebalance_from = arrivals.rebalance_from().max(self.leads.rebalance_from());

            let commits_at_turn_end = |host: &NodeId| {
                let config = self
                    .hosted
                    .get(*host)
                    .and_then(|hosted| hosted.types.get(actor_type));
                config.is_some_and(|config| config.commit_at_turn_end)
            };
            let committing = hosts.iter().copied().filter(commits_at_turn_end).collect();
            Some((
                key,
                TypeHosts {
                    config,
                    hosts,
                    committing,
                    selector,
                    rebalance_from,
                },
            ))
        });
        types.collect()
    }
}

/// Returns the nodes other than `local_node` that offer each actor type.
fn remote_offers(view: &ClusterView, local_node: NodeId) -> HashMap<TypeKey, Vec<NodeId>> {
    let mut offers: HashMap<TypeKey, Vec<NodeId>> = HashMap::new();
    // A node that leaves is up, but hosts no new actors.
    for report in view
        .running_except(local_node)
        .filter(|report| report.presence == NodePresence::Up)
    {
        for name in report.types.keys() {
            offers
                .entry((report.namespace.clone(), name.clone()))
                .or_default()
                .push(report.node);
        }
    }
    offers
}

/// Nodes that this one needs and has no link to, and since when. Gossip may still say that they are
/// up, because it also comes over other nodes.
#[derive(Debug, Default)]
struct UnreachableNodes {
    since: BTreeMap<NodeId, Instant>,
}

impl UnreachableNodes {
    fn observe(&mut self, now: Instant, cut_off: impl Iterator<Item = NodeId>) {
        let before = std::mem::take(&mut self.since);
        self.since = cut_off
            .map(|node| (node, before.get(&node).copied().unwrap_or(now)))
            .collect();
    }

    /// Removes unreachable hosts, if another one is left. Otherwise callers learn from the
    /// failed request why there is no response.
    fn retain_reachable(&self, now: Instant, hosts: &mut Vec<NodeId>, hosted_here: bool) {
        let is_reachable = |host: &NodeId| {
            self.since
                .get(host)
                .is_none_or(|since| now.saturating_since(*since) < UNREACHABLE_GRACE)
        };
        if hosted_here || hosts.iter().any(is_reachable) {
            hosts.retain(is_reachable);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_is_not_reached_for_long_gets_no_actors_if_another_one_can_have_them() {
        let first = NodeId(1);
        let second = NodeId(2);
        let left = |unreached: &UnreachableNodes, seconds: u64, hosted_here| {
            let mut hosts = vec![first, second];
            unreached.retain_reachable(Instant(seconds * 1_000_000), &mut hosts, hosted_here);
            hosts
        };
        let mut unreached = UnreachableNodes::default();
        unreached.observe(Instant(0), [first].into_iter());
        unreached.observe(Instant(2_000_000), [first, second].into_iter());
        assert_eq!(left(&unreached, 2, false), [first, second]);
        assert_eq!(left(&unreached, 3, false), [second]);
        assert_eq!(
            left(&unreached, 5, false),
            [first, second],
            "no other app hosts the type"
        );
        assert_eq!(left(&unreached, 5, true), []);
        unreached.observe(Instant(6_000_000), [second].into_iter());
        assert_eq!(left(&unreached, 6, true), [first]);
    }
}
