//! How much room the data of a node takes. A node measures that only when it is asked.

use callboard_network::queries::{NodeQuery, NodeQueryHandlers};
use callboard_os::disk_space::{directory_size, free_bytes};
use serde::{Deserialize, Serialize};

use crate::disk::STORE;
use crate::joined_node::JoinedNode;

/// Asks a node for the use of its disk.
#[derive(Debug, Serialize, Deserialize)]
pub struct DiskUsageQuery;

impl NodeQuery for DiskUsageQuery {
    const NAME: &'static str = "disk-usage";
    type Response = DiskUsage;
}

/// The disk of a data directory.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The size of the files of the store.
    pub data_bytes: u64,
    /// `None`: the system does not say.
    pub free_bytes: Option<u64>,
}

/// Adds the response of this node. As the metrics do, it reads the sizes of the files, and none of
/// their content.
pub(crate) fn serve(handlers: NodeQueryHandlers, joined: &JoinedNode) -> NodeQueryHandlers {
    let dir = joined.local.dir.clone();
    handlers.on(move |_: DiskUsageQuery| DiskUsage {
        data_bytes: directory_size(&dir.join(STORE)),
        free_bytes: free_bytes(&dir).map(|(free, _)| free),
    })
}
