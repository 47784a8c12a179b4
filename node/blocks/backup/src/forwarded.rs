//! Finds the Components that nodes forward to a daprd. Their data is not in the cluster, so a
//! backup names them as missing. Enrolled gateways are not queried: they must have no influence on
//! a manifest, nor delay a cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_cluster_core::view::{ClusterView, NodePresence};
use callboard_network::node_client::NodeClient;
use callboard_types::NodeId;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// A query for the names of a node's `--forward-components`.
#[derive(Serialize, Deserialize)]
pub(crate) struct ForwardedQuery;

callboard_network::declare_calls! { "forwarded" from Members: ForwardedQuery => Vec<String>; }

/// The responses, by node and start number. Flags change only with a restart, so the frequent cuts
/// of a continuous backup query each node once.
#[derive(Default)]
pub(crate) struct ForwardedNames(Mutex<BTreeMap<(NodeId, u64), Vec<String>>>);

impl ForwardedNames {
    /// Returns the names of all running full members that have responded.
    pub async fn gather(
        &self,
        links: &(dyn NodeClient + 'static),
        view: &ClusterView,
    ) -> BTreeSet<String> {
        let starts: Vec<_> = view
            .nodes()
            .filter(|report| report.presence != NodePresence::Down && report.enrolled.is_none())
            .map(|report| (report.node, report.node_start))
            .collect();
        let queries = starts.into_iter().map(|start @ (node, _)| async move {
            let cached = self.0.lock().get(&start).cloned();
            let names = match cached {
                Some(names) => names,
                None => links
                    .request(node, &ForwardedQuery, QUERY_TIMEOUT)
                    .await
                    .ok()?,
            };
            Some((start, names))
        });
        let responses = join_all(queries).await;

        let mut cache = self.0.lock();
        *cache = responses.into_iter().flatten().collect();
        cache.values().flatten().cloned().collect()
    }
}
