//! Waits until a node's continuous backup (`--backup-to`) has caught up, so that a test can restore
//! what it has just written.

use std::time::{Duration, Instant};

use crate::node::Node;
use crate::wait::eventually;

/// Waits until the status says that a backup has all writes that were acknowledged before this
/// call.
pub async fn until_saved(node: &Node, timeout: Duration) {
    let since = Instant::now();
    eventually(timeout, "the backup has the writes so far", async || {
        let elapsed_secs = since.elapsed().as_secs();
        let status = node
            .get("/cluster/v1/status")
            .send()
            .await
            .expect(200)
            .json();
        let backup_age_secs = status["backups"][0]["ageSeconds"].as_u64()?;
        (backup_age_secs < elapsed_secs).then_some(())
    })
    .await;
}
