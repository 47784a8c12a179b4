//! Which apps host which actor types, and the choice of a host for an activation.
//!
//! The [`HostDirectory`] says which other nodes host which types. Gossip replaces it as a whole.
//! This node's own app is not in it: the catalog queries it directly, so that a new app gets turns
//! at once.
//!
//! The catalog may be out of date. Safety does not depend on it: each host checks tokens and leases
//! itself.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt::Debug;
use std::sync::Arc;

use callboard_actors_core::hosts::HostSelector;
use callboard_actors_core::missed::MissedFirings;
use callboard_cluster_core::view::{ClusterView, NodePresence, NodeReport};
use callboard_dapr::actor_config::ActorTypeConfig;
use callboard_dapr::reminder::job;
use callboard_machine::limits::MAX_TYPES;
use callboard_types::{ActorKey, NodeId};
use callboard_util::Instant;
use parking_lot::{Mutex, RwLock};
use rand::seq::IteratorRandom;
use tokio::sync::watch;

use crate::host::ActorHost;
use crate::protocol::handover::TypeKey;

/// Which other nodes host which actor types.
#[derive(Debug, Default, PartialEq)]
pub struct HostDirectory {
    /// The types that at least one app of another node hosts.
    pub types: HashMap<TypeKey, TypeHosts>,
    /// The nodes whose reports `types` contains. A host that is not among them keeps its
    /// activations.
    pub reported: ReportingNodes,
    /// Types with a host that stops gracefully, or has done so a moment ago. It may restart.
    pub restarting: HashSet<TypeKey>,
}

/// The nodes that have reported which actor types their apps host.
#[derive(Debug, PartialEq)]
pub enum ReportingNodes {
    /// Just these nodes have reported. This node has just started, and reports of the others may
    /// still arrive.
    Only(BTreeSet<NodeId>),
    /// All nodes that are up.
    All,
}

impl Default for ReportingNodes {
    fn default() -> Self {
        Self::Only(BTreeSet::new())
    }
}

/// The hosts of one type on other nodes.
#[derive(Debug, PartialEq)]
pub struct TypeHosts {
    /// Idle time, drain time and reentrancy, as one of the hosts has reported them.
    pub config: ActorTypeConfig,
    /// The hosts, without this node.
    pub hosts: Vec<NodeId>,
    /// The hosts that name the type in `--commit-at-turn-end`.
    pub committing: Vec<NodeId>,
    /// Chooses a host for each actor. Includes this node's own app.
    pub selector: HostSelector,
    /// The earliest time at which idle activations may move to the host that `selector` names.
    pub rebalance_from: Instant,
}

impl HostDirectory {
    fn type_hosts(&self, actor: &ActorKey) -> Option<&TypeHosts> {
        if self.types.is_empty() {
            return None;
        }
        self.types
            .get(&(actor.namespace.clone(), actor.actor_type.clone()))
    }
}

/// What this node knows of all hosts, its own among them. It sends no requests.
pub(crate) struct HostCatalog {
    node: NodeId,
    /// The namespace of this node's app.
    namespace: Arc<str>,
    local: ActorHost,
    directory: watch::Sender<Arc<HostDirectory>>,
    /// All nodes and their apps, for jobs.
    view: RwLock<Arc<ClusterView>>,
    /// The nodes that have announced their stop, and have not been up since.
    stopping: Mutex<BTreeSet<NodeId>>,
    /// The last known configuration of the types on other nodes. It is still needed when the last
    /// host of a type is leaving, and when this node has just started and has not heard from the
    /// hosts.
    last_configs: Mutex<HashMap<TypeKey, ActorTypeConfig>>,
    /// The types of this node's namespace that have been in the directory at any time.
    ever_listed: Mutex<HashSet<TypeKey>>,
}

impl HostCatalog {
    pub fn new(
        node: NodeId,
        namespace: &str,
        local: ActorHost,
        configured: HashMap<TypeKey, ActorTypeConfig>,
    ) -> Self {
        Self {
            node,
            namespace: namespace.into(),
            local,
            directory: watch::Sender::new(Arc::default()),
            view: RwLock::default(),
            stopping: Mutex::default(),
            last_configs: Mutex::new(configured),
            ever_listed: Mutex::default(),
        }
    }

    pub fn local(&self) -> &ActorHost {
        &self.local
    }

    pub fn is_local(&self, host: NodeId) -> bool {
        host == self.node
    }

    /// Replaces the directory if it has changed.
    pub fn set_directory(&self, directory: HostDirectory) {
        self.directory.send_if_modified(|current| {
            let changed = **current != directory;
            if changed {
                self.remember_types(&directory);
                *current = Arc::new(directory);
            }
            changed
        });
    }

    /// Records the types of a directory for the time after their hosts have left. A host may
    /// announce ever other types, so the records have a limit.
    fn remember_types(&self, directory: &HostDirectory) {
        let mut last_configs = self.last_configs.lock();
        if last_configs.len() > MAX_TYPES {
            last_configs.clear();
        }
        let configured = directory.types.iter();
        last_configs.extend(configured.map(|(key, hosted)| (key.clone(), hosted.config)));
        drop(last_configs);

        let mut ever_listed = self.ever_listed.lock();
        let own_types = directory
            .types
            .keys()
            .filter(|(namespace, _)| *namespace == self.namespace);
        if ever_listed.len() < MAX_TYPES {
            ever_listed.extend(own_types.cloned());
        }
    }

    /// Replaces the view. If an app has joined, wakes the tasks that watch the directory, because
    /// its jobs may be due.
    pub fn set_view(&self, view: Arc<ClusterView>) {
        let before = self.view.read().clone();
        if Arc::ptr_eq(&before, &view) {
            return;
        }

        let mut stopping = self.stopping.lock();
        let is_stopping = |report: &&Arc<NodeReport>| match report.presence {
            NodePresence::Up => false,
            NodePresence::Leaving => true,
            NodePresence::Down => stopping.contains(&report.node),
        };
        *stopping = view
            .nodes()
            .filter(is_stopping)
            .map(|report| report.node)
            .collect();
        drop(stopping);

        *self.view.write() = view.clone();
        let has_new_app = view
            .healthy_apps()
            .any(|(namespace, app_id)| !before.has_healthy(namespace, app_id));
        if has_new_app {
            self.directory.send_modify(|_| {});
        }
    }

    pub fn directory(&self) -> watch::Receiver<Arc<HostDirectory>> {
        self.directory.subscribe()
    }

    /// The configuration of the actor's type, if an app hosts it at the moment.
    pub fn type_config(&self, actor: &ActorKey) -> Option<ActorTypeConfig> {
        self.local_config(actor).or_else(|| {
            self.directory
                .borrow()
                .type_hosts(actor)
                .map(|hosted| hosted.config)
        })
    }

    /// Whether an app of another node hosts any type.
    pub fn has_other_hosts(&self) -> bool {
        !self.directory.borrow().types.is_empty()
    }

    /// Whether an app of another node hosts the actor's type.
    pub fn is_hosted_elsewhere(&self, actor: &ActorKey) -> bool {
        self.directory.borrow().type_hosts(actor).is_some()
    }

    /// The other nodes whose apps host the actor's type.
    pub fn other_hosts(&self, actor: &ActorKey) -> Vec<NodeId> {
        let directory = self.directory.borrow();
        let hosted = directory.type_hosts(actor).into_iter();
        hosted.flat_map(|hosted| &hosted.hosts).copied().collect()
    }

    /// Whether an app of another node may have hosted the actor's type at any time since this node
    /// has started. The actor must be of this node's namespace.
    pub fn was_hosted_elsewhere(&self, actor: &ActorKey) -> bool {
        let ever_listed = self.ever_listed.lock();
        let is_incomplete = ever_listed.len() >= MAX_TYPES;
        is_incomplete || ever_listed.contains(&(actor.namespace.clone(), actor.actor_type.clone()))
    }

    /// Whether a host of the actor's type stops gracefully, or has just done so: it may restart.
    pub fn may_restart(&self, actor: &ActorKey) -> bool {
        let key = (actor.namespace.clone(), actor.actor_type.clone());
        self.directory.borrow().restarting.contains(&key)
    }

    /// Whether the node stops gracefully, or has done so. A node that has crashed is down, too, but
    /// has not announced it.
    pub fn has_announced_stop(&self, host: NodeId) -> bool {
        self.stopping.lock().contains(&host)
    }

    /// Returns whether the node is up, leaving or down, or `None` if it is unknown.
    pub fn presence(&self, host: NodeId) -> Option<NodePresence> {
        self.view.read().node(host).map(|report| report.presence)
    }

    /// The name of a node, or its id if the name is not known.
    pub fn node_name(&self, host: NodeId) -> String {
        self.view
            .read()
            .node(host)
            .map_or_else(|| host.to_string(), |report| report.name.to_string())
    }

    /// The id of a node's app.
    pub fn app_id(&self, host: NodeId) -> Option<String> {
        Some(self.view.read().node(host)?.app.as_ref()?.id.to_string())
    }

    /// Whether any app hosts the type, or can run the jobs of this type.
    pub fn hosts_type(&self, namespace: &str, actor_type: &str) -> bool {
        if let Some(app_id) = job::parse_app_id(actor_type) {
            return self.view.read().has_healthy(namespace, app_id);
        }
        (*self.namespace == *namespace && self.local.type_config(actor_type).is_some())
            || self
                .directory
                .borrow()
                .types
                .contains_key(&(namespace.into(), actor_type.into()))
    }

    /// Whether there is any app that may have actors or jobs.
    pub fn has_any_host(&self) -> bool {
        self.local
            .hosted()
            .is_some_and(|hosted| !hosted.types.is_empty())
            || !self.directory.borrow().types.is_empty()
            || self.view.read().has_apps()
    }

    /// Whether the node's app hosts the actor's type.
    pub fn hosts(&self, host: NodeId, actor: &ActorKey) -> bool {
        if self.is_local(host) {
            return self.local_config(actor).is_some();
        }
        self.directory
            .borrow()
            .type_hosts(actor)
            .is_some_and(|hosted| hosted.hosts.contains(&host))
    }

    /// Whether the host names the actor's type in `--commit-at-turn-end`. Only then does its app
    /// expect its writes to be buffered until the turn ends. If this is out of date, the host
    /// refuses the turn.
    pub fn commits_at_turn_end(&self, host: NodeId, actor: &ActorKey) -> bool {
        if self.is_local(host) {
            return self
                .local_config(actor)
                .is_some_and(|config| config.commit_at_turn_end);
        }
        self.directory
            .borrow()
            .type_hosts(actor)
            .is_some_and(|hosted| hosted.committing.contains(&host))
    }

    /// Whether a host on another node names the actor's type in `--commit-at-turn-end`.
    pub fn commits_at_turn_end_elsewhere(&self, actor: &ActorKey) -> bool {
        self.directory
            .borrow()
            .type_hosts(actor)
            .is_some_and(|hosted| !hosted.committing.is_empty())
    }

    /// The configuration of the actor's type, or the last known one if no app hosts it at the
    /// moment.
    pub fn last_config(&self, actor: &ActorKey) -> Option<ActorTypeConfig> {
        let key = || (actor.namespace.clone(), actor.actor_type.clone());
        self.type_config(actor)
            .or_else(|| self.last_configs.lock().get(&key()).copied())
    }

    /// The last known configuration of all types on other nodes.
    pub fn known_configs(&self) -> HashMap<TypeKey, ActorTypeConfig> {
        self.last_configs.lock().clone()
    }

    /// Whether the actor's activation has to leave this host, because its app does not host the
    /// type any more.
    ///
    /// There are two exceptions. If this node's own app is gone for a moment, its activations stay
    /// unless another app hosts the type. And a host that has not reported its types yet keeps its
    /// activations: an owner that has just started takes activations over before it has the reports
    /// of their hosts.
    pub fn has_withdrawn(&self, host: NodeId, actor: &ActorKey) -> bool {
        let is_unreported = match &self.directory.borrow().reported {
            ReportingNodes::Only(nodes) => !self.is_local(host) && !nodes.contains(&host),
            ReportingNodes::All => false,
        };
        if is_unreported || self.hosts(host, actor) {
            return false;
        }

        let may_come_back =
            || self.local.hosted().is_none() && self.directory.borrow().type_hosts(actor).is_none();
        !self.is_local(host) || !may_come_back()
    }

    /// Whether a new activation of the actor would get a host other than `host`. Returns false
    /// until the hosts of the type have been the same for a while.
    pub fn belongs_elsewhere(&self, now: Instant, actor: &ActorKey, host: NodeId) -> bool {
        let steady = self
            .directory
            .borrow()
            .type_hosts(actor)
            .is_some_and(|hosted| hosted.rebalance_from <= now);
        steady && self.choose(actor).is_some_and(|chosen| chosen != host)
    }

    /// Chooses the host for a new activation of the actor.
    pub fn choose(&self, actor: &ActorKey) -> Option<NodeId> {
        let local_node = self.node;
        let is_hosted_here = self.local_config(actor).is_some();
        let directory = self.directory.borrow();
        let Some(hosted) = directory.type_hosts(actor) else {
            return is_hosted_here.then_some(local_node);
        };

        let is_available = |host: &NodeId| {
            if *host == local_node {
                is_hosted_here
            } else {
                hosted.hosts.contains(host)
            }
        };
        // The directory may be a moment old: the chosen host may be gone, and this node's own app
        // may have appeared.
        let chosen = hosted
            .selector
            .choose(local_node, actor)
            .filter(is_available);
        chosen
            .or(is_hosted_here.then_some(local_node))
            .or_else(|| hosted.hosts.first().copied())
    }

    /// Chooses a host like [`choose`](Self::choose), but picks another one at random if that is in
    /// `except`.
    pub fn choose_except(&self, actor: &ActorKey, except: &[NodeId]) -> Option<NodeId> {
        let is_allowed = |host: &NodeId| !except.contains(host);
        self.choose(actor).filter(is_allowed).or_else(|| {
            let is_hosted_here = self.local_config(actor).is_some();
            let local_host = is_hosted_here.then_some(self.node);
            let directory = self.directory.borrow();
            let others = directory
                .type_hosts(actor)
                .into_iter()
                .flat_map(|hosted| hosted.hosts.iter().copied());
            others
                .chain(local_host)
                .filter(is_allowed)
                .choose(&mut rand::rng())
        })
    }

    /// Chooses one of the healthy instances of an app at random.
    pub fn choose_instance(&self, namespace: &str, app_id: &str) -> Option<NodeId> {
        let view = self.view.read();
        view.instances(namespace, app_id)?
            .healthy()
            .choose(&mut rand::rng())
    }

    /// The namespaces that have a healthy instance of the app.
    pub fn namespaces_of_app(&self, app_id: &str) -> Vec<String> {
        let view = self.view.read().clone();
        view.healthy_apps()
            .filter(|(_, id)| **id == *app_id)
            .map(|(namespace, _)| namespace.to_string())
            .collect()
    }

    /// Returns what a reminder or job does with missed firings: as its name says, or the rules of a
    /// node whose app can run it. `local_rules` are those of this node, which the view may not have
    /// yet.
    pub fn missed_firings(&self, local_rules: &str, actor: &ActorKey, name: &str) -> MissedFirings {
        let view = self.view.read().clone();
        let host = match job::parse_app_id(&actor.actor_type) {
            Some(app_id) => view
                .instances(&actor.namespace, app_id)
                .and_then(|app| app.healthy().next()),
            None => self.choose(actor),
        };

        let rules = match host {
            Some(host) if self.is_local(host) => local_rules,
            Some(host) => view.node(host).map_or("", |report| &*report.missed_firings),
            None => "",
        };
        MissedFirings::resolve(rules, &actor.actor_type, name)
    }

    fn local_config(&self, actor: &ActorKey) -> Option<ActorTypeConfig> {
        if actor.namespace != self.namespace {
            return None;
        }
        self.local.type_config(&actor.actor_type)
    }
}
