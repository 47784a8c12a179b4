//! A query for the configuration stores of the cluster's apps. Each node knows only those of its
//! own resource files.

use std::sync::Arc;

use callboard_network::peer::PeerHandlers;
use callboard_resources::LiveResources;
use serde::{Deserialize, Serialize};

/// The maximum number of stores that one node reports.
const MAX_STORES: usize = 100;

/// A query for the configuration stores of a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct DefinedStoresQuery;

callboard_network::declare_calls! {
    "configuration-stores" from Members: DefinedStoresQuery => Vec<DefinedStore>;
}

/// A configuration store in the resource files of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DefinedStore {
    /// The namespace of the node's app.
    pub namespace: String,
    /// The name of its Component.
    pub name: String,
    /// Whether the store is encrypted, so that only nodes with this Component can read and write
    /// its items.
    pub is_encrypted: bool,
}

/// Registers this node's handler for the query. `namespace` is the namespace of its app.
pub fn serve_peers(
    handlers: PeerHandlers,
    resources: Arc<LiveResources>,
    namespace: String,
) -> PeerHandlers {
    handlers.serve_query(move |_: DefinedStoresQuery| -> Vec<DefinedStore> {
        let mut defined = Vec::new();
        for store in resources
            .current()
            .configuration_stores
            .iter()
            .take(MAX_STORES)
        {
            defined.push(DefinedStore {
                namespace: namespace.clone(),
                name: store.name.clone(),
                is_encrypted: store.encryption.is_some(),
            });
        }
        defined
    })
}
