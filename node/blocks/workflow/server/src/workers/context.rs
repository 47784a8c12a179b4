//! The node services that all parts of the `workers` module depend on.

use std::collections::BTreeSet;
use std::sync::Arc;

use callboard_base::problems::Problem;
use callboard_base::tasks::Tasks;
use callboard_config::Config;
use callboard_network::node_client::NodeClient;
use callboard_network::queries::NodeQueryClient;
use callboard_resources::LiveResources;
use callboard_types::NodeId;
use tokio::sync::SetOnce;

use crate::problems::WORKER_FAILING;

/// Handles to the node that the workers connect to. Clones share them.
#[derive(Clone)]
pub struct WorkersContext {
    /// This node.
    pub node: NodeId,
    /// The node's configuration, which names the app of its workers.
    pub config: Arc<Config>,
    /// The source of that app's limits and access policies.
    pub resources: Arc<LiveResources>,
    /// The links to the nodes of other workers.
    pub links: Arc<dyn NodeClient>,
    /// The client for queries to other nodes. It is set once gossip starts.
    pub queries: Arc<SetOnce<NodeQueryClient>>,
    /// The tasks of the node, and its list of problems.
    pub tasks: Tasks,
}

impl WorkersContext {
    /// Returns the maximum size of a work item: 95 % of `--max-body-size`, as in Dapr.
    pub(super) fn max_item_bytes(&self) -> usize {
        usize::try_from(self.config.http.max_body.saturating_mul(95) / 100).unwrap_or(usize::MAX)
    }

    /// Returns the other running nodes that may belong to this node's app.
    pub(super) fn other_app_nodes(&self) -> BTreeSet<NodeId> {
        let Config {
            namespace, app_id, ..
        } = &*self.config;
        let queries = self.queries.get();
        let mut nodes =
            queries.map_or_else(BTreeSet::new, |all| all.nodes_for_app(namespace, app_id));
        nodes.remove(&self.node);
        nodes
    }

    /// Records a failure of a local worker as a problem.
    pub(super) fn report_worker_failure(&self, description: &str, advice: &str) {
        let app = &self.config.app_id;
        let problem = Problem::new(
            WORKER_FAILING,
            format!("a worker of `{app}` {description}"),
            advice,
        );
        self.tasks.problems().record(problem.with_subject(app), 1);
    }
}
