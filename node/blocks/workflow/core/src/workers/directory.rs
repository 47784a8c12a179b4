//! Tracks which nodes have workflow workers of which app, so that the owner of an instance knows
//! where to send work.
//!
//! Each worker holds one gRPC *stream* to its node. The directory is only a hint: a node refuses
//! work that it cannot take.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_policy::workflow::{WorkflowRetention, WorkflowSettings};
use callboard_types::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::concurrency::LimitClass;
use super::identity::WorkKind;
use crate::keys::WorkflowApp;

/// The maximum number of streams of one node.
pub const MAX_STREAMS: usize = 128;
/// The maximum number of workflows, and of activities, that have a concurrency limit in an offer.
const MAX_NAMED_LIMITS: usize = 10_000;
/// If the directory has more apps than this, it forgets those without workers.
const MAX_APPS: usize = 4_096;
/// The time within which a running node learns of a new worker.
const GOSSIP_DELAY: Duration = Duration::from_secs(5);

/// A node's announcement of its workers to the owners of instances. The settings are those of its
/// app.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerOffer {
    /// The namespace of the app.
    pub namespace: String,
    /// The app id.
    pub app: String,
    /// The streams that take work, and whether each of them keeps histories.
    pub streams: BTreeMap<u64, bool>,
    /// When the latest stream was opened, in microseconds since 1970.
    pub last_connected: i64,
    /// A counter that rises when the node has abandoned activities. Their owners then ask which
    /// ones still run.
    pub losses: u64,
    /// The largest work item.
    pub max_bytes: usize,
    /// Limits and retention.
    pub settings: WorkflowSettings,
}

impl WorkerOffer {
    /// Whether a node of this app may make the offer: it names that app, and is within the limits
    /// of a node. So a node gets no work of another app.
    pub fn is_valid_for(&self, namespace: &str, app: &str) -> bool {
        let has_few_limits = WorkKind::ALL
            .into_iter()
            .all(|kind| kind.limits(&self.settings).by_name.len() <= MAX_NAMED_LIMITS);

        self.namespace == namespace
            && self.app == app
            && self.streams.len() <= MAX_STREAMS
            && has_few_limits
    }
}

/// A stream of any node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkerAddress {
    /// The node.
    pub node: NodeId,
    /// The number of the node's start. Each start counts its streams from 1.
    pub node_start: u64,
    /// The number of the stream.
    pub stream: u64,
}

/// The version of an app's workers. It changes whenever they or their offers change, and never
/// repeats while the app has workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WorkersVersion(u64);

/// The workers of the cluster at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkerDirectory {
    /// The offer of each node, with the number of that node's start.
    offers: BTreeMap<NodeId, (u64, WorkerOffer)>,
    apps: BTreeMap<WorkflowApp, AppWorkers>,
    /// How often the offers have changed. It is the source of new versions.
    changes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct AppWorkers {
    streams: Vec<WorkerAddress>,
    absent_since: Option<Timestamp>,
    /// When a worker last came or left.
    changed_at: Timestamp,
    /// Whether the app's only worker is also the first one that is known.
    is_first: bool,
    /// When this node first learned of the app. It knows of no worker that left before that.
    first_seen: Timestamp,
    version: WorkersVersion,
}

impl WorkerDirectory {
    /// Builds the directory that follows this one. Each offer comes with the number of its node's
    /// start.
    #[must_use]
    pub fn next(&self, offers: BTreeMap<NodeId, (u64, WorkerOffer)>, now: Timestamp) -> Self {
        let mut apps = BTreeMap::<WorkflowApp, AppWorkers>::new();
        if self.apps.len() <= MAX_APPS {
            for app in self.apps.keys() {
                apps.insert(app.clone(), AppWorkers::default());
            }
        }
        for (&node, &(node_start, ref offer)) in &offers {
            let workers = apps
                .entry(WorkflowApp::new(&*offer.namespace, &*offer.app))
                .or_default();
            workers
                .streams
                .extend(offer.streams.keys().map(|&stream| WorkerAddress {
                    node,
                    node_start,
                    stream,
                }));
            workers.changed_at = workers.changed_at.max(Timestamp(offer.last_connected));
        }
        for (app, workers) in &mut apps {
            workers.note_changes(self.apps.get(app), now);
        }

        for (app, workers) in apps
            .iter_mut()
            .filter(|(_, workers)| workers.streams.is_empty())
        {
            workers.absent_since = self
                .apps
                .get(app)
                .and_then(|previous| previous.absent_since)
                .or(Some(now));
        }

        let changes = if offers == self.offers {
            self.changes
        } else {
            self.changes + 1
        };
        let has_same_offer =
            |worker: &WorkerAddress| offers.get(&worker.node) == self.offers.get(&worker.node);
        for (app, workers) in &mut apps {
            let unchanged = self.apps.get(app).filter(|previous| {
                previous.streams == workers.streams && previous.streams.iter().all(has_same_offer)
            });
            workers.version =
                unchanged.map_or(WorkersVersion(changes), |previous| previous.version);
        }

        Self {
            offers,
            apps,
            changes,
        }
    }

    /// Returns the version of an app's workers. Work that they could not do is worth another
    /// attempt when it has changed.
    pub fn version(&self, namespace: &str, app: &str) -> WorkersVersion {
        self.app_workers(namespace, app)
            .map(|workers| workers.version)
            .unwrap_or_default()
    }

    /// Whether a stream of the app takes work.
    pub fn has_workers(&self, namespace: &str, app: &str) -> bool {
        !self.streams(namespace, app).is_empty()
    }

    /// When the app's last worker has left. `None`: it has one, or this node has never seen one.
    pub fn absent_since(&self, namespace: &str, app: &str) -> Option<Timestamp> {
        self.app_workers(namespace, app)?.absent_since
    }

    /// Returns when a deployment has last changed an app's workers, as far as this node knows.
    ///
    /// The arrival of the first worker is no deployment, except for instances that were `created`
    /// before it.
    pub fn last_deployment(
        &self,
        namespace: &str,
        app: &str,
        created: Timestamp,
    ) -> Option<Timestamp> {
        let workers = self.app_workers(namespace, app)?;
        let has_changed = !workers.is_first || created < workers.changed_at;
        let may_have_missed_change = created.saturating_add(GOSSIP_DELAY) < workers.first_seen;

        let changed = has_changed.then_some(workers.changed_at);
        changed.max(may_have_missed_change.then_some(workers.first_seen))
    }

    /// The retention of an app with workers.
    pub fn retention(&self, namespace: &str, app: &str) -> Option<WorkflowRetention> {
        self.workers(namespace, app)
            .next()
            .map(|(_, offer)| offer.settings.retention)
    }

    /// The lowest concurrency limit that an app with workers has for an activity.
    pub fn activity_limit(&self, namespace: &str, app: &str, name: &str) -> Option<usize> {
        let (_, offer) = self.workers(namespace, app).next()?;
        LimitClass::limits_for(&offer.settings, WorkKind::Activity, name)
            .into_iter()
            .map(|(_, limit)| limit)
            .min()
    }

    /// The streams of an app, each with the offer of its node.
    pub fn workers<'a>(
        &'a self,
        namespace: &str,
        app: &str,
    ) -> impl Iterator<Item = (WorkerAddress, &'a WorkerOffer)> + use<'a> {
        self.streams(namespace, app).iter().filter_map(|worker| {
            let (_, offer) = self.offers.get(&worker.node)?;
            Some((*worker, offer))
        })
    }

    /// The offer of each node that has had a worker.
    pub fn offers(&self) -> impl Iterator<Item = (NodeId, &WorkerOffer)> {
        self.offers.iter().map(|(node, (_, offer))| (*node, offer))
    }

    /// Returns a value that changes when activities that ran at the node may have ended without a
    /// result.
    pub fn loss_mark(&self, node: NodeId) -> Option<(u64, u64)> {
        self.offers
            .get(&node)
            .map(|(node_start, offer)| (*node_start, offer.losses))
    }

    fn streams(&self, namespace: &str, app: &str) -> &[WorkerAddress] {
        self.app_workers(namespace, app)
            .map_or(&[], |workers| &workers.streams)
    }

    fn app_workers(&self, namespace: &str, app: &str) -> Option<&AppWorkers> {
        self.apps.get(&WorkflowApp::new(namespace, app))
    }
}

impl AppWorkers {
    /// Sets the time of the last change. `changed_at` must have the time of the latest connection.
    fn note_changes(&mut self, previous: Option<&Self>, now: Timestamp) {
        let Some(previous) = previous else {
            self.first_seen = now;
            self.is_first = matches!(self.streams[..], [WorkerAddress { stream: 1, .. }]);
            return;
        };

        let has_left = |worker| !self.streams.contains(worker);
        if previous.streams.iter().any(has_left) {
            self.changed_at = now;
        }
        self.changed_at = self.changed_at.max(previous.changed_at);
        self.first_seen = previous.first_seen;
        self.is_first = previous.is_first && previous.streams == self.streams;
    }
}

impl WorkerAddress {
    /// The rendezvous hash: the stream with the lowest rank gets the turns of an instance, and so
    /// keeps its history.
    pub fn rank(self, instance: &str) -> u64 {
        xxh3_64_with_seed(
            instance.as_bytes(),
            xxh3_64_with_seed(&self.stream.to_le_bytes(), self.node.0),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_offers_workers_only_for_its_own_app_and_within_its_limits() {
        let offer = WorkerOffer {
            namespace: "dev".to_owned(),
            app: "blog".to_owned(),
            streams: (1..=MAX_STREAMS as u64).map(|id| (id, false)).collect(),
            ..WorkerOffer::default()
        };
        assert!(offer.is_valid_for("dev", "blog"));
        assert!(!offer.is_valid_for("prod", "blog"));
        assert!(!offer.is_valid_for("dev", "shop"));

        let mut many_streams = offer.clone();
        many_streams.streams.insert(0, false);
        assert!(!many_streams.is_valid_for("dev", "blog"));

        let mut many_limits = offer;
        let names = (0..=MAX_NAMED_LIMITS).map(|number| (number.to_string(), 1));
        many_limits.settings.activities.by_name.extend(names);
        assert!(!many_limits.is_valid_for("dev", "blog"));
    }
}
