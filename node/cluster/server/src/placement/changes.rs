//! The wait between two rounds of a placement loop.

use std::time::Duration;

use tokio::sync::watch;

use crate::joined_node::JoinedNode;

/// The maximum time between two rounds, on a node with replicas.
pub const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Waits for a change of the groups or the table, or for the next poll. Returns `false` if the node
/// is stopping.
pub async fn wait_for_change(joined: &JoinedNode, changes: &mut watch::Receiver<u64>) -> bool {
    let mut meta = joined.meta.watch();
    meta.mark_unchanged();
    tokio::select! {
        biased;
        () = joined.tasks().stopping() => false,
        _ = changes.changed() => true,
        _ = meta.changed() => true,
        () = joined.next_poll(POLL_INTERVAL) => true,
    }
}
