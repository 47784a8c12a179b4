//! The query for a node's disk usage, which is measured only on request.

use callboard_network::peer::PeerHandlers;
use callboard_os::disk_space::{directory_size, free_and_total_bytes};
use serde::{Deserialize, Serialize};

use crate::disk::STORE;
use crate::joined_node::JoinedNode;

/// Requests the disk usage of a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct DiskUsageQuery;

callboard_network::declare_calls! { "disk-usage" from Members: DiskUsageQuery => DiskUsage; }

/// The disk usage of a data directory.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The size of the files of the store.
    pub data_bytes: u64,
    /// The free space on the disk, or `None` if the system does not report it.
    pub free_bytes: Option<u64>,
}

/// Registers this node's handler for the query. Like the metrics, it reads the sizes of the files,
/// and none of their content.
pub(crate) fn serve(handlers: PeerHandlers, joined: &JoinedNode) -> PeerHandlers {
    let dir = joined.local.dir.clone();
    handlers.serve_query(move |_: DiskUsageQuery| DiskUsage {
        data_bytes: directory_size(&dir.join(STORE)),
        free_bytes: free_and_total_bytes(&dir).map(|(free, _)| free),
    })
}
