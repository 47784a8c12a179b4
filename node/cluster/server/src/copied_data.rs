//! Refuses to start on a copy of a running node's data. Otherwise there would be two voters with
//! one id.
//!
//! Before a node with data serves others, it checks whether another process runs with its id. It
//! looks at the nodes of this machine and at the address that the meta group has recorded for it,
//! and asks the nodes that store data. Those nodes also refuse later links with a second process.

use std::time::Duration;

use callboard_base::clock;
use callboard_machine::meta::StoredRole;
use callboard_os::discovery::LocalNodes;
use futures_util::future::join_all;

use crate::local_node::LocalNode;

/// How long to wait for a node's response. A node that is down delays the start by this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(150);
/// How long to wait for the links of this node's previous process to end. It may have just exited.
const STALE_LINK_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Checks that no other process runs as this node.
///
/// # Errors
///
/// Another process runs as this node.
pub async fn ensure_sole_process(
    local: &LocalNode,
    neighbours: Option<&LocalNodes>,
    local_address: &str,
) -> anyhow::Result<()> {
    let started = clock::monotonic();
    while let Some(other) = find_other_process(local, neighbours, local_address).await {
        anyhow::ensure!(
            clock::monotonic().saturating_since(started) < STALE_LINK_TIMEOUT,
            "{} is a copy of the data of a node that runs: {other}. A node that is new to the \
             cluster needs an empty directory and --join with the address of another node, and \
             gets its data from the others",
            local.dir.display()
        );
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Searches for another process that runs as this node, and describes where it is.
async fn find_other_process(
    local: &LocalNode,
    neighbours: Option<&LocalNodes>,
    local_address: &str,
) -> Option<String> {
    let node = local.store.node;
    if let Some(entry) = neighbours.and_then(|neighbours| neighbours.earlier_process(&local.entry))
    {
        return Some(format!(
            "process {} on this machine, with {}",
            entry.pid,
            entry.data_dir.display()
        ));
    }

    let state = local.store.groups.meta().state();
    let candidates = state.nodes.iter().filter(|(other, record)| {
        (**other == node || record.role == StoredRole::Storage) && record.address != local_address
    });
    let responses = candidates.map(|(_, record)| {
        local
            .peers
            .find_duplicate_process(&record.address, RESPONSE_TIMEOUT)
    });
    join_all(responses).await.into_iter().flatten().next()
}
