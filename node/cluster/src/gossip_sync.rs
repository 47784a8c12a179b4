//! What this node publishes by gossip, and where it uses what the other nodes publish.
//!
//! The node publishes the health and the actor types of its app, and the partitions that it owns. From the others it learns
//! addresses for its links, owners for the router, hosts for its own partitions, the owners to which its host sends pings, and
//! which leaders are dead. Gossip is a hint: each of these uses allows that it is old or wrong.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_actors::Actors;
use callboard_actors::owner::host_client::{HeardNodes, HostClient, HostDirectory, TypeHosts, TypeKey};
use callboard_actors::protocol::convert;
use callboard_app::AppView;
use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_config::Config;
use callboard_engine::Instant;
use callboard_engine::actor::actor_config::HostedTypes;
use callboard_engine::cluster::view::{ClusterView, NodePresence, NodeReport, ViewRole};
use callboard_engine::placement::choice::hosts::{HostArrivals, HostSelector, LeadershipTimes};
use callboard_invoke::restarting::RestartingSet;
use callboard_machine::meta::MetaState;
use callboard_network::discovery::LocalEntry;
use callboard_network::gossip::{self, GossipHandle, MAX_SEEDS};
use callboard_proto::calls as wire;
use callboard_raft::ReplicaRole;
use callboard_types::{ClusterId, Epoch, NodeId, PartitionId, ReplicaId};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;

use crate::joined_node::JoinedNode;
use crate::placement;

/// Both loops run at least this often: owners change without gossip, and a new host counts only after a while.
const LOOK_AGAIN: Duration = Duration::from_millis(200);
/// A node answers within this time which actor types its app hosts.
const HOSTED_LIMIT: Duration = Duration::from_secs(2);
/// Within this time after its start, a node has received gossip from all others.
const HEARD_WITHIN: Duration = Duration::from_secs(5);
/// A host that this node has not reached for this long gets no actors from it. A link may be lost for a moment.
const UNREACHED_FOR: Duration = Duration::from_secs(3);
/// How often this node starts an election in a group whose leader seems dead.
const CAMPAIGN_EVERY: Duration = Duration::from_millis(75);

/// What the loops of both directions need.
#[derive(Clone)]
pub struct GossipSync {
    joined: Arc<JoinedNode>,
    gossip: GossipHandle,
    actors: Actors,
    /// The apps that host this node's actors, its own app among them.
    hosts: HostClient,
    /// The nodes of this machine, as they show themselves to each other. Their ports may have changed since the cluster last
    /// heard of them.
    neighbours: watch::Receiver<Arc<Vec<LocalEntry>>>,
    /// Nodes that may own actors of this node's app.
    owner_nodes: watch::Sender<Arc<BTreeSet<NodeId>>>,
}

impl GossipSync {
    pub fn new(
        joined: Arc<JoinedNode>,
        gossip: GossipHandle,
        actors: Actors,
        hosts: HostClient,
        owner_nodes: watch::Sender<Arc<BTreeSet<NodeId>>>,
    ) -> Self {
        let neighbours = match &joined.neighbours {
            Some(neighbours) => neighbours.watch(joined.tasks()),
            None => watch::channel(Arc::default()).1,
        };
        Self { joined, gossip, actors, hosts, neighbours, owner_nodes }
    }

    pub fn start(self) {
        let tasks = self.joined.tasks().clone();
        tasks.spawn(TaskKind::Service, "tell", self.clone().publish_hosted_types());
        tasks.spawn(TaskKind::Service, "campaign", self.clone().campaign());
        tasks.spawn(TaskKind::Service, "see", self.follow_gossip());
    }

    /// Publishes what the app offers and what this node owns, whenever either changes.
    async fn publish_hosted_types(self) {
        let mut app = self.hosts.local().app();
        loop {
            let view = app.borrow_and_update().clone();
            let owned: BTreeMap<PartitionId, Epoch> =
                self.actors.owners().serving().iter().map(|state| (state.id(), state.epoch())).collect();
            self.gossip.publish(|me| {
                if me.owned != owned {
                    me.owned = owned;
                }
                offer(me, &view);
            });
            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                changed = app.changed() => if changed.is_err() { return },
                () = clock::next_beat(LOOK_AGAIN) => {}
            }
        }
    }

    async fn follow_gossip(self) {
        let mut view = self.gossip.view();
        let mut meta = self.joined.groups().meta().watch();
        let (mut known, began) = (KnownHosts::default(), clock::monotonic());
        loop {
            let (now, state) = (view.borrow_and_update().clone(), meta.borrow_and_update().clone());
            let here = self.here(&mut known);
            self.addresses(&now, &state, &here, &mut known.addressed);
            self.seed(&state, here);
            self.gossip.register(state.nodes.keys().copied());
            self.joined.local.peers.set_members(state.nodes.keys().copied());
            for report in others(&self, &now) {
                for (partition, epoch) in &report.owns {
                    self.actors.owner_cache().update(*partition, *epoch, report.node);
                }
            }
            self.sessions(&now, &state);
            known.ask_hosted_types(&self, &now);
            let heard = match clock::monotonic().saturating_since(began) < HEARD_WITHIN {
                true => HeardNodes::From(known.answering_nodes(&now)),
                false => HeardNodes::All,
            };
            let restarting = known.restarting(&self, &now);
            self.hosts.set_view(now.clone());
            self.hosts.set_directory(HostDirectory { types: known.type_hosts(&self, &now, &state), heard, restarting });
            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                changed = view.changed() => if changed.is_err() { return },
                changed = meta.changed() => if changed.is_err() { return },
                Some(answer) = known.answers.next() => known.add_hosted(answer),
                () = clock::next_beat(LOOK_AGAIN) => {}
            }
        }
    }

    /// Keeps the addresses of all known nodes as seeds, so that halves of the cluster find each other after a network failure.
    fn seed(&self, state: &MetaState, here: BTreeMap<NodeId, String>) {
        let others = state.nodes.iter().filter(|(node, _)| **node != self.joined.node());
        let known = others.map(|(_, record)| record.address.clone()).filter(|address| !address.is_empty());
        self.gossip.seed(
            self.joined
                .local
                .config
                .join
                .iter()
                .cloned()
                .chain(here.into_values())
                .chain(known)
                .take(MAX_SEEDS)
                .collect(),
        );
    }

    /// The addresses of the other nodes of this cluster on this machine.
    fn here(&self, known: &mut KnownHosts) -> BTreeMap<NodeId, String> {
        let (all, cluster) = (self.neighbours.borrow(), self.joined.meta.state().cluster);
        let (ours, other_clusters): (Vec<_>, Vec<_>) =
            all.iter().filter(|entry| entry.node != self.joined.node()).partition(|entry| entry.cluster == cluster);
        for entry in other_clusters.iter().filter(|entry| entry.cluster.is_some()) {
            if known.other_clusters.insert(entry.node) {
                tracing::warn!(
                    node = entry.name,
                    "another cluster of the same name runs on this machine: its apps and those of this one do not reach each \
                     other. `callboard import DIRECTORY` brings data over; --cluster NAME keeps clusters apart on purpose"
                );
            }
        }
        known.other_clusters.retain(|node| other_clusters.iter().any(|entry| entry.node == *node));
        ours.iter().filter_map(|entry| Some((entry.node, entry.peer.first()?.clone()))).collect()
    }

    /// Gives the links the addresses of all nodes. A node that is neither registered nor up is removed: a node without data has
    /// a new id at each start.
    fn addresses(
        &self,
        view: &ClusterView,
        state: &MetaState,
        here: &BTreeMap<NodeId, String>,
        addressed: &mut BTreeSet<NodeId>,
    ) {
        let there = state.nodes.keys().copied().chain(others(self, view).map(|report| report.node)).collect();
        for gone in addressed.difference(&there) {
            self.joined.local.peers.directory().remove(*gone);
        }
        for node in there.iter().filter(|node| **node != self.joined.node()) {
            let registered = || here.get(node).or(state.nodes.get(node).map(|record| &record.address)).cloned();
            let address = match view.node(*node) {
                Some(report) => Some(report.peer.to_string()),
                None => registered(),
            };
            if let Some(address) = address.filter(|address| !address.is_empty()) {
                self.joined.local.peers.directory().set(*node, vec![address]);
            }
        }
        *addressed = there;
    }

    /// Finds the nodes that may own partitions whose actors are in this node's app.
    fn sessions(&self, view: &ClusterView, state: &MetaState) {
        let with_app = self.hosts.local().has_app();
        let holds = |node: NodeId| state.partitions.values().any(|row| row.on(node).is_some());
        // A node that no row names still owns what it has not handed over yet.
        let may_own = |report: &&Arc<NodeReport>| with_app && (holds(report.node) || !report.owns.is_empty());
        let owners: BTreeSet<NodeId> = others(self, view).filter(may_own).map(|report| report.node).collect();
        self.owner_nodes.send_if_modified(|known| {
            let changed = **known != owners;
            if changed {
                *known = Arc::new(owners);
            }
            changed
        });
    }

    /// Starts an election in each group whose leader seems dead, before the group's own time-out. When a process ends, its links
    /// close at once; when a machine is gone, gossip notices first. An unneeded election does no harm: no replica votes while
    /// the leader's lease runs.
    async fn campaign(self) {
        let mut view = self.gossip.view();
        loop {
            let known = view.borrow_and_update().clone();
            let me = self.joined.node();
            let seems_dead = |node: &NodeId| !known.is_up(*node) || self.joined.local.peers.is_cut_off(*node);
            let dead: BTreeSet<NodeId> = known.nodes().map(|report| report.node).filter(seems_dead).collect();
            let orphans = |status: &callboard_raft::GroupStatus| {
                let votes = status.voters.iter().any(|voters| voters.contains(&status.replica));
                let is_there = |replica: &&ReplicaId| {
                    status.members.get(replica).is_some_and(|node| *node == me || !seems_dead(node))
                };
                // Without a majority, no election can succeed.
                votes
                    && status.voters.iter().all(|voters| voters.iter().filter(is_there).count() * 2 > voters.len())
                    && status.role != ReplicaRole::Leader
                    && status.leader.is_some_and(|(_, leader)| dead.contains(&leader))
            };
            let orphaned: Vec<_> = if dead.is_empty() {
                Vec::new()
            } else {
                self.joined.groups().statuses().into_iter().filter(orphans).collect()
            };
            for status in &orphaned {
                let _ = self.joined.groups().campaign(status.group).await;
            }
            let pause = if orphaned.is_empty() { LOOK_AGAIN } else { CAMPAIGN_EVERY };
            // While a node is dead, this is not on the beat: candidates that ask at the same moment split the votes.
            let again = if dead.is_empty() { clock::next_beat(LOOK_AGAIN) } else { tokio::time::sleep(pause) };
            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                changed = view.changed() => if changed.is_err() { return },
                () = again => {}
            }
        }
    }
}

/// Writes the app's health and actor types into the announcement.
fn offer(me: &mut gossip::NodeAnnouncement, view: &AppView) {
    if let Some(app) = &mut me.app {
        app.healthy = view.healthy;
    }
    let types: BTreeMap<Arc<str>, u64> = match &view.hosted {
        Some(hosted) => hosted.types.keys().map(|name| (name.clone(), hosted.digest)).collect(),
        None => BTreeMap::new(),
    };
    if me.types != types {
        me.types = types;
    }
}

/// The first announcement of a node.
pub fn announcement(config: &Config, cluster: ClusterId, role: ViewRole, peer: &str) -> gossip::NodeAnnouncement {
    let app = config.app.as_ref().map(|_| gossip::ViewApp { id: config.app_id.as_str().into(), healthy: false });
    gossip::NodeAnnouncement {
        name: config.node_name.as_str().into(),
        zone: config.zone.as_str().into(),
        role,
        phase: gossip::AnnouncedPhase::Serving,
        namespace: config.namespace.as_str().into(),
        cluster: Some(cluster),
        peer: vec![peer.into()],
        app,
        missed_firings: config.missed_firings.as_str().into(),
        ..gossip::NodeAnnouncement::default()
    }
}

/// A node, the digest of its types in gossip, and the types themselves. `None`: it has not answered.
type HostedReport = (NodeId, Option<(u64, Arc<HostedTypes>)>);

/// What the other nodes have answered, and since when they count as hosts.
#[derive(Default)]
struct KnownHosts {
    /// What each node hosts, with the digest that gossip had for it.
    hosted: HashMap<NodeId, (u64, Arc<HostedTypes>)>,
    /// Nodes that have not answered yet. The others are asked meanwhile.
    asked: BTreeSet<NodeId>,
    answers: FuturesUnordered<BoxFuture<'static, HostedReport>>,
    /// Nodes whose addresses the links have.
    addressed: BTreeSet<NodeId>,
    /// Nodes of another cluster of this name on this machine, once the log has named them.
    other_clusters: BTreeSet<NodeId>,
    /// Nodes that have answered what their app hosts, or have published that they leave, since this node started.
    heard: BTreeSet<NodeId>,
    restarting: RestartingSet<TypeKey>,
    unreached: UnreachedNodes,
    arrivals: HashMap<TypeKey, HostArrivals>,
    leads: LeadershipTimes,
}

impl KnownHosts {
    /// Asks each node whose digest has changed for its types.
    fn ask_hosted_types(&mut self, sync: &GossipSync, view: &ClusterView) {
        self.hosted.retain(|node, _| view.is_up(*node));
        for report in others(sync, view) {
            let Some(digest) = report.types.values().next().copied() else { continue };
            let is_known = self.hosted.get(&report.node).is_some_and(|(known, _)| *known == digest);
            if is_known || !self.asked.insert(report.node) {
                continue;
            }
            let (links, node) = (sync.joined.links.clone(), report.node);
            let answer = async move {
                let hosted = links.ask(node, &wire::HostedQuery {}, HOSTED_LIMIT).await.ok();
                if hosted.is_none() {
                    // The node is asked again right after this, and may refuse at once.
                    clock::next_beat(LOOK_AGAIN).await;
                }
                (node, hosted.map(|hosted| (digest, Arc::new(convert::decode_hosted(hosted)))))
            };
            self.answers.push(answer.boxed());
        }
    }

    fn add_hosted(&mut self, (node, hosted): HostedReport) {
        self.asked.remove(&node);
        self.hosted.extend(hosted.map(|hosted| (node, hosted)));
    }

    /// The nodes that have told this one which actor types their apps host, and those that leave. A node stays in this
    /// set, because at first gossip may report it as down although it is up.
    fn answering_nodes(&mut self, view: &ClusterView) -> BTreeSet<NodeId> {
        let leaving = view.nodes().filter(|report| report.presence == NodePresence::Leaving).map(|report| report.node);
        self.heard.extend(leaving.chain(self.hosted.keys().copied()));
        self.heard.clone()
    }

    /// The types of nodes that stop in order, or have done so a moment ago.
    fn restarting(&mut self, sync: &GossipSync, view: &ClusterView) -> HashSet<TypeKey> {
        let leaving = others(sync, view).filter(|report| report.presence == NodePresence::Leaving);
        // The app may have ended before its node, so the node may not announce these types any more.
        let types = leaving.flat_map(|report| {
            let hosted = self.hosted.get(&report.node).into_iter().flat_map(|(_, hosted)| hosted.types.keys());
            hosted.map(move |name| (report.namespace.clone(), name.clone()))
        });
        self.restarting.observe(clock::monotonic(), types);
        self.restarting.iter().cloned().collect()
    }

    fn type_hosts(&mut self, sync: &GossipSync, view: &ClusterView, state: &MetaState) -> HashMap<TypeKey, TypeHosts> {
        let (now, table) = (clock::monotonic(), placement::table(state));
        let mut offers: HashMap<TypeKey, Vec<NodeId>> = HashMap::new();
        // A node that leaves is up, but hosts no new actors.
        for report in others(sync, view).filter(|report| report.presence == NodePresence::Up) {
            for name in report.types.keys() {
                offers.entry((report.namespace.clone(), name.clone())).or_default().push(report.node);
            }
        }
        let local = sync.hosts.local().hosted();
        let hosted_here = |key: &TypeKey| {
            *key.0 == *sync.joined.local.config.namespace
                && local.as_ref().is_some_and(|hosted| hosted.types.contains_key(&key.1))
        };
        let (peers, here) = (&sync.joined.local.peers, &sync.joined.local.process.nodes);
        let cut_off = others(sync, view).map(|report| report.node);
        self.unreached.observe(now, cut_off.filter(|node| !here.has(*node) && peers.is_cut_off(*node)));
        let unreached = &self.unreached;
        self.arrivals.retain(|key, _| offers.contains_key(key));
        self.leads.observe(now, state.nodes.keys().map(|&node| (node, table.leads(node))));
        let partitions = u32::try_from(table.rows.len()).unwrap_or(u32::MAX);
        let types = offers.into_iter().filter_map(|(key, mut hosts)| {
            let config = hosts.iter().find_map(|host| self.hosted.get(host)?.1.types.get(&key.1).copied())?;
            let arrivals = self.arrivals.entry(key.clone()).or_default();
            let own = hosted_here(&key).then_some(sync.joined.node());
            unreached.leave_out(now, &mut hosts, own.is_some());
            arrivals.observe(now, hosts.iter().copied().chain(own));
            let leads = arrivals.hosts(now).map(|node| (node, table.leads(node)));
            let selector = HostSelector::new(leads, partitions);
            let steady_from = arrivals.rebalance_from().max(self.leads.rebalance_from());
            let commits = |host: &NodeId| {
                let config = self.hosted.get(host).and_then(|(_, hosted)| hosted.types.get(&key.1));
                config.is_some_and(|config| config.commit_at_turn_end)
            };
            let committing = hosts.iter().copied().filter(commits).collect();
            Some((key, TypeHosts { config, hosts, committing, selector, steady_from }))
        });
        types.collect()
    }
}

/// Nodes that this one needs and has no link to, and since when. Gossip may still say that they are up, because it also
/// comes over other nodes.
#[derive(Debug, Default)]
struct UnreachedNodes {
    since: BTreeMap<NodeId, Instant>,
}

impl UnreachedNodes {
    fn observe(&mut self, now: Instant, cut_off: impl Iterator<Item = NodeId>) {
        let before = std::mem::take(&mut self.since);
        self.since = cut_off.map(|node| (node, before.get(&node).copied().unwrap_or(now))).collect();
    }

    /// Removes hosts that are not reached, if another one is left. Otherwise callers learn from the failed request why
    /// there is no answer.
    fn leave_out(&self, now: Instant, hosts: &mut Vec<NodeId>, hosted_here: bool) {
        let is_reached =
            |host: &NodeId| self.since.get(host).is_none_or(|since| now.saturating_since(*since) < UNREACHED_FOR);
        if hosted_here || hosts.iter().any(is_reached) {
            hosts.retain(is_reached);
        }
    }
}

/// All other nodes that are up.
fn others<'a>(sync: &GossipSync, view: &'a ClusterView) -> impl Iterator<Item = &'a Arc<NodeReport>> {
    let me = sync.joined.node();
    view.nodes().filter(move |report| report.node != me && report.presence != NodePresence::Down)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_is_not_reached_for_long_gets_no_actors_if_another_one_can_have_them() {
        let (first, second) = (NodeId(1), NodeId(2));
        let left = |unreached: &UnreachedNodes, seconds: u64, hosted_here| {
            let mut hosts = vec![first, second];
            unreached.leave_out(Instant(seconds * 1_000_000), &mut hosts, hosted_here);
            hosts
        };
        let mut unreached = UnreachedNodes::default();
        unreached.observe(Instant(0), [first].into_iter());
        unreached.observe(Instant(2_000_000), [first, second].into_iter());
        assert_eq!(left(&unreached, 2, false), [first, second]);
        assert_eq!(left(&unreached, 3, false), [second]);
        assert_eq!(left(&unreached, 5, false), [first, second], "no other app hosts the type");
        assert_eq!(left(&unreached, 5, true), []);
        unreached.observe(Instant(6_000_000), [second].into_iter());
        assert_eq!(left(&unreached, 6, true), [first]);
    }
}
