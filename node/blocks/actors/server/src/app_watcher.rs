//! Ends activations in this node's app when the app's process ends, or when it stops hosting their
//! type.

use callboard_actors_core::activation::EndReason;
use callboard_base::tasks::Tasks;
use callboard_types::{ActorKey, NodeId};

use crate::host::ActorHost;
use crate::partition_owners::PartitionOwners;

/// The task that follows the app for the owners on this node.
pub(crate) struct AppWatcher {
    pub node: NodeId,
    pub host: ActorHost,
    pub owners: PartitionOwners,
    pub tasks: Tasks,
}

impl AppWatcher {
    /// Ends activations when the app's process has ended, or when the app stops hosting their type.
    pub async fn run(self) {
        let mut app = self.host.app();
        // The app channel counts processes from 0. Starting at 0 here catches an app that ended
        // before this task began.
        let mut last_process = 0;
        loop {
            let process = app.borrow_and_update().app_process;
            self.host.refresh();
            if process != last_process {
                last_process = process;
                self.end_activations(EndReason::AppGone, |_| true).await;
            }

            // Read the types again for each actor: the app may have reported other types since the
            // view changed.
            let is_withdrawn =
                |actor: &ActorKey| self.host.type_config(&actor.actor_type).is_none();
            self.end_activations(EndReason::Withdrawn, is_withdrawn)
                .await;

            tokio::select! {
                biased;
                () = self.tasks.stopping() => return,
                changed = app.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Ends activations that run in this node's app, in the partitions that this node owns.
    async fn end_activations(&self, reason: EndReason, selects: impl Fn(&ActorKey) -> bool) {
        let is_local = |host: Option<NodeId>| host.is_none_or(|host| host == self.node);
        for state in self.owners.serving() {
            state
                .scheduler
                .end_activations(reason, |actor, host| is_local(host) && selects(actor))
                .await;
        }
    }
}
