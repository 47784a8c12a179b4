//! Ends *ephemeral* consumer groups: those with `{uuid}` in their name, which their node will never
//! use again. Otherwise topics would keep events for them.
//!
//! A node that stops removes its own records from the *registry*, the list of a component's groups.
//! After a crash, the owner of the registry's partition removes them. The upkeep of each shard then
//! removes the group's cursor. If the node was only cut off, its subscriber gets new cursors when
//! it is back.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_actors::Error;
use callboard_actors::owner::OwnedEpoch;
use callboard_base::clock;
use callboard_machine::partition::topic::{NodeRun, TopicOp};
use callboard_pubsub_core::shard::directory::SubscriberOffer;
use callboard_types::TopicKey;
use callboard_util::Instant;
use futures_util::future::join_all;

use super::context::BrokerContext;
use super::group_scan::visit_groups;

/// How long a stopping node waits for the removal of its groups.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that has been down for this long loses its groups.
const NODE_DOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest interval between two reads of the registry.
const MIN_SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The longest interval between two reads. A restore may bring records although no node changes.
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(600);
/// How many groups of one namespace a read keeps. The next read finds the rest.
const MAX_ORPHANS_PER_NAMESPACE: usize = 4_096;

/// The time at which each node with an ephemeral group was first seen down.
type DownNodes = BTreeMap<NodeRun, Instant>;

/// The ephemeral groups whose node is not up, by namespace. Each namespace has its own limit, so
/// that invented groups neither fill the memory nor displace those of another namespace.
#[derive(Default)]
struct OrphanedGroups(BTreeMap<Arc<str>, Vec<(NodeRun, TopicKey, String)>>);

impl OrphanedGroups {
    fn add(&mut self, run: NodeRun, topic: TopicKey, group: String) {
        let groups = self.0.entry(topic.namespace.clone()).or_default();
        if groups.len() < MAX_ORPHANS_PER_NAMESPACE {
            groups.push((run, topic, group));
        }
    }

    fn groups(&self) -> impl Iterator<Item = &(NodeRun, TopicKey, String)> {
        self.0.values().flatten()
    }
}

/// Removes the records of this node. What fails is left to [`end_orphans`].
pub(super) async fn end_local_groups(context: &BrokerContext, offers: &[SubscriberOffer]) {
    let mut removals = Vec::new();
    for offer in offers {
        if offer.group_settings.is_ephemeral {
            let topic = TopicKey::new(
                offer.namespace.as_str(),
                offer.pubsub.as_str(),
                offer.topic.as_str(),
            );
            removals.push(unregister(context, topic, offer.group.clone()));
        }
    }

    let _ = tokio::time::timeout(UNREGISTER_TIMEOUT, join_all(removals)).await;
}

/// Removes the records of nodes that are gone, until the future is dropped. `epoch` must belong to
/// the registry's partition.
pub(super) async fn end_orphans(context: &Weak<BrokerContext>, epoch: &OwnedEpoch) {
    let Some(mut nodes) = context.upgrade().map(|context| context.nodes.subscribe()) else {
        return;
    };

    let mut down = DownNodes::new();
    loop {
        tokio::time::sleep(MIN_SCAN_INTERVAL).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let is_done =
            end_expired_groups(&context, epoch, &mut down).await.is_ok() && down.is_empty();
        drop(context);

        if is_done {
            let _ = tokio::time::timeout(MAX_SCAN_INTERVAL, nodes.changed()).await;
        }
    }
}

/// Unregisters the groups whose node has restarted, or has been down for too long.
async fn end_expired_groups(
    context: &BrokerContext,
    epoch: &OwnedEpoch,
    down: &mut DownNodes,
) -> Result<(), Error> {
    let up = context.nodes.borrow().clone();
    let scan = epoch.read(move |reader| {
        let mut orphans = OrphanedGroups::default();
        visit_groups(reader, None, |topic, record| {
            if let Some(run) = record.terms.ends_with.filter(|run| !up.contains(run)) {
                orphans.add(run, topic, record.group);
            }
            ControlFlow::Continue(())
        })?;
        Ok(orphans)
    });
    let orphans = scan.await?;

    // A node may have come back during the scan.
    let up = context.nodes.borrow().clone();
    let runs = orphans.groups().map(|(run, ..)| *run).collect();
    let ended = ended_runs(&runs, &up, down, clock::monotonic());

    for (run, topic, group) in orphans.groups() {
        if ended.contains(run) {
            unregister(context, topic.clone(), group.clone()).await?;
        }
    }
    Ok(())
}

/// Returns the `runs` whose node has restarted or has been down for too long, and updates `down`.
fn ended_runs(
    runs: &BTreeSet<NodeRun>,
    up: &BTreeSet<NodeRun>,
    down: &mut DownNodes,
    now: Instant,
) -> Vec<NodeRun> {
    let previously_down = std::mem::take(down);
    let mut ended = Vec::new();
    for &run in runs.difference(up) {
        let since = previously_down.get(&run).copied().unwrap_or(now);
        down.insert(run, since);

        let has_restarted = up
            .iter()
            .any(|other| other.node == run.node && other.node_start > run.node_start);
        if has_restarted || now.saturating_since(since) >= NODE_DOWN_TIMEOUT {
            ended.push(run);
        }
    }
    ended
}

async fn unregister(context: &BrokerContext, topic: TopicKey, group: String) -> Result<(), Error> {
    context
        .change_registry(
            &topic,
            TopicOp::Unregister {
                topic: topic.name.to_string(),
                group,
            },
        )
        .await
}

#[cfg(test)]
mod tests {
    use callboard_types::NodeId;

    use super::*;

    #[test]
    fn invented_components_do_not_displace_the_groups_of_another_namespace() {
        let run = NodeRun {
            node: NodeId(1),
            node_start: 1,
        };
        let mut orphans = OrphanedGroups::default();
        for component in 0..20_000 {
            let topic = TopicKey::new("dev", component.to_string(), "posts");
            orphans.add(run, topic, "blog".to_owned());
        }
        let orders = TopicKey::new("prod", "pubsub", "orders");
        orphans.add(run, orders.clone(), "bank".to_owned());

        assert_eq!(orphans.groups().count(), MAX_ORPHANS_PER_NAMESPACE + 1);
        assert!(orphans.groups().any(|(_, topic, _)| *topic == orders));
    }

    #[test]
    fn a_run_ends_when_its_node_stays_down_or_starts_again() {
        let run = |node_start: u64| NodeRun {
            node: NodeId(1),
            node_start,
        };
        let began = clock::monotonic();
        let mut down = DownNodes::new();
        let mut has_ended = |seconds: u64, up: Option<NodeRun>| {
            let now = began.saturating_add(Duration::from_secs(seconds));
            ended_runs(
                &BTreeSet::from([run(2)]),
                &up.into_iter().collect(),
                &mut down,
                now,
            ) == [run(2)]
        };
        assert!(!has_ended(0, Some(run(1))), "gossip is behind the log");
        assert!(!has_ended(29, Some(run(2))));
        assert_eq!(
            [30, 59, 60].map(|seconds| has_ended(seconds, None)),
            [false, false, true]
        );
        assert!(!has_ended(61, Some(run(2))));
        assert!(has_ended(62, Some(run(3))));
    }
}
