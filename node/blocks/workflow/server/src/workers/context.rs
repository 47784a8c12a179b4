//! What all parts of this module need of their node.

use std::sync::Arc;

use callboard_base::problems::{Problem, ProblemKind};
use callboard_base::tasks::Tasks;
use callboard_config::Config;
use callboard_network::node_client::NodeClient;
use callboard_network::queries::NodeQueryClient;
use callboard_resources::LiveResources;
use callboard_types::NodeId;
use tokio::sync::SetOnce;

/// The node of the workers. Clones share it.
#[derive(Clone)]
pub struct WorkersContext {
    /// This node.
    pub node: NodeId,
    /// Names the app of this node's workers.
    pub config: Arc<Config>,
    /// Has that app's limits and access policies.
    pub resources: Arc<LiveResources>,
    /// Reaches the nodes of other workers.
    pub links: Arc<dyn NodeClient>,
    /// Empty until the node gossips.
    pub queries: Arc<SetOnce<NodeQueryClient>>,
    /// The tasks of the node, and its list of problems.
    pub tasks: Tasks,
}

impl WorkersContext {
    /// The largest work item: as in Dapr, 95 % of `--max-body-size`.
    pub(super) fn max_bytes(&self) -> usize {
        usize::try_from(self.config.http.max_body.saturating_mul(95) / 100).unwrap_or(usize::MAX)
    }

    /// Lists what a worker of this node has done wrong.
    pub(super) fn report(&self, description: &str, advice: &str) {
        let app = &self.config.app_id;
        let problem = Problem::new(
            ProblemKind::WorkerFailing,
            format!("a worker of `{app}` {description}"),
            advice,
        );
        self.tasks.problems().record(problem.with_subject(app), 1);
    }
}
