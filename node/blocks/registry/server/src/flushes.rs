//! Flushes the first rows of a node to its disk early.
//!
//! After a restart, a node reads its rows from its disk, and serves discovery without other nodes.
//! But the store is flushed only once a minute, and after a crash the log is applied again only as
//! far as a majority confirms it, which needs other nodes. So a node that crashes in its first
//! minute would have no rows. During this time it flushes the store more often.

use std::time::Duration;

use callboard_raft::Groups;
use callboard_types::Backoff;

use crate::rows::LocalRows;

/// The delay before the first flush. It doubles with each further one.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The number of early flushes. Their delays add up to about a minute.
const FLUSHES: u32 = 6;

/// Flushes after each of the first changes of the rows, with growing delays.
pub async fn flush_first_rows(rows: &LocalRows, groups: &Groups) {
    let mut flushed_index = 0;
    let mut backoff = Backoff::new(INITIAL_DELAY, Duration::MAX);
    for _ in 0..FLUSHES {
        rows.wait_for_index(flushed_index + 1).await;
        tokio::time::sleep(backoff.next_delay()).await;
        flushed_index = rows.index();
        if let Err(error) = groups.flush().await {
            return tracing::warn!(%error, "the first rows of the registry are not on disk yet");
        }
    }
}
