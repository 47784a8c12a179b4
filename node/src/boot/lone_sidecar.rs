//! Warns if a node is alone, although its Components name a store or a broker on another host.
//!
//! With Dapr, sidecars in separate containers meet at that server. Here each one without `--join`
//! forms a cluster of its own, which acknowledges events that no other app gets.

use std::sync::Arc;

use callboard_api::NodeContext;
use callboard_base::problems::{Problem, kinds};
use callboard_base::tasks::TaskKind;
use callboard_cluster::SHARED_STORE;

const ADVICE: &str = "in a Compose project, use the file that `callboard compose` prints; \
    elsewhere give all one CALLBOARD_JOIN_TOKEN, one node --advertise HOST, and the others --join \
    HOST and an empty data directory; if this is the only sidecar, give it --standalone";

/// Starts a task that lists the problem for as long as it lasts.
pub fn start(node: &Arc<NodeContext>) {
    if !node.config.standalone {
        node.tasks()
            .spawn(TaskKind::Work, "lone-sidecar", follow(node.clone()));
    }
}

async fn follow(node: Arc<NodeContext>) {
    let own_id = node.cluster.joined.node();
    // Unlike gossip, the meta group knows the other members as soon as the node has joined.
    let mut meta = node.cluster.joined.meta.watch();
    let mut resources = node.resources.changes();
    let mut was_listed = false;

    loop {
        let is_alone = meta
            .borrow_and_update()
            .nodes
            .iter()
            .all(|(id, record)| *id == own_id || record.name == SHARED_STORE);
        let names = node.resources.current().remote_components.join(", ");
        let problem = (is_alone && !names.is_empty()).then(|| {
            let what = format!(
                "the sidecar of {} is alone in its cluster, although Components name a server on \
                 another host ({names}), so it shares no state, events or calls with other sidecars",
                node.config.app_id
            );
            Problem::new(kinds::SIDECAR_ALONE, what, ADVICE)
        });

        if let Some(problem) = &problem
            && !was_listed
        {
            tracing::warn!("{problem}");
        }
        was_listed = problem.is_some();
        node.tasks().problems().set(kinds::SIDECAR_ALONE, problem);

        let changed = tokio::select! {
            biased;
            () = node.tasks().stopping() => return,
            changed = meta.changed() => changed,
            changed = resources.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}
