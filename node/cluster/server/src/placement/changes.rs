//! The pause between two rounds of a placement loop.

use callboard_base::clock;
use std::time::Duration;

use tokio::sync::watch;

use crate::joined_node::JoinedNode;

/// The loops look again at least this often.
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Waits for a change of the groups or the table, [`POLL_INTERVAL`] at most. False: the node stops.
pub async fn wait_for_change(joined: &JoinedNode, changes: &mut watch::Receiver<u64>) -> bool {
    let mut meta = joined.meta.watch();
    meta.mark_unchanged();
    tokio::select! {
        biased;
        () = joined.tasks().stopping() => false,
        _ = changes.changed() => true,
        _ = meta.changed() => true,
        () = clock::next_beat(POLL_INTERVAL) => true,
    }
}
