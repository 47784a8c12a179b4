//! The wait between two rounds of a placement loop.

use callboard_base::clock;
use std::time::Duration;

use tokio::sync::watch;

use crate::joined_node::JoinedNode;

/// The maximum time between two rounds.
pub const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Waits at most [`POLL_INTERVAL`] for a change of the groups or the table. Returns `false` if the
/// node is stopping.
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
