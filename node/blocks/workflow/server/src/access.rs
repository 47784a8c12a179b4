//! Decides whether an app may use the workflow instances of another app of its namespace.
//!
//! Only the nodes of the target app have its policies, so one of them decides. If none responds,
//! nothing is allowed. No response is cached: a changed policy counts from the next call. The node
//! of a worker checks activities by itself.

use std::sync::Arc;

use callboard_config::Config;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_policy::workflow::{ACCESS_DENIED, WorkflowOperation};
use callboard_resources::LiveResources;
use callboard_types::GatewayIdentity;
use callboard_util::human::ellipsize;
use callboard_workflow_core::keys::InstanceKey;
use serde::{Deserialize, Serialize};

use crate::senders::is_sidecar_in;

/// How many characters of a name the log shows.
const MAX_LOGGED_NAME_CHARS: usize = 200;

/// Checks access policies by querying the nodes of other apps. Clones share it.
#[derive(Clone)]
pub struct WorkflowAccess {
    queries: NodeQueryClient,
}

/// Why an app may not use an instance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessRefusal {
    /// The target app has policies, and none allows it.
    #[error("{ACCESS_DENIED}")]
    Denied,
    /// No node of the target app has responded. The caller may retry later.
    #[error(
        "no node of the app '{app}' answers in this namespace, so its workflow access policy is \
         not known"
    )]
    NoNode {
        /// The target app.
        app: String,
    },
}

/// A query of an app's access policy. Nodes of other apps respond with `None`.
#[derive(Serialize, Deserialize)]
struct WorkflowAccessQuery {
    namespace: String,
    app: String,
    caller: String,
    operation: WorkflowOperation,
    name: String,
}

callboard_network::declare_calls! {
    "workflow-access" from GatewaysIf(may_query): WorkflowAccessQuery => Option<bool>;
}

/// Whether an enrolled gateway may send this query. A sidecar asks within its namespace, and for
/// its own app. Only for the purge of a tree does it also ask for the apps of the parents.
fn may_query(query: &WorkflowAccessQuery, sender: &GatewayIdentity) -> bool {
    is_sidecar_in(sender, &query.namespace)
        && (query.caller == sender.app_id || query.operation == WorkflowOperation::Purge)
}

impl WorkflowAccess {
    /// Creates a checker. The queried nodes must have called `register_handler`.
    pub fn new(queries: NodeQueryClient) -> Self {
        Self { queries }
    }

    /// Checks a call of `source_app`. That is the app of a node or of an instance, never what a
    /// client says.
    ///
    /// # Errors
    ///
    /// The policies of the target app do not allow the call, or no node of that app responds.
    pub async fn check(
        &self,
        source_app: &str,
        target: &InstanceKey,
        operation: WorkflowOperation,
        workflow_name: &str,
    ) -> Result<(), AccessRefusal> {
        if *source_app == *target.app {
            return Ok(());
        }

        let query = WorkflowAccessQuery {
            namespace: target.namespace.to_string(),
            app: target.app.to_string(),
            caller: source_app.to_owned(),
            operation,
            name: workflow_name.to_owned(),
        };

        for node in self.queries.nodes_for_app(&target.namespace, &target.app) {
            if let Some(is_allowed) = self.queries.query(node, &query).await.flatten() {
                return if is_allowed {
                    Ok(())
                } else {
                    Err(AccessRefusal::Denied)
                };
            }
        }
        Err(AccessRefusal::NoNode { app: query.app })
    }
}

/// Adds the handler that decides access queries for this node's app.
pub(crate) fn register_handler(
    handlers: PeerHandlers,
    config: Arc<Config>,
    resources: Arc<LiveResources>,
) -> PeerHandlers {
    handlers.serve_query(move |query: WorkflowAccessQuery| {
        let WorkflowAccessQuery {
            namespace,
            app,
            caller,
            operation,
            name,
        } = query;
        if namespace != config.namespace || app != config.app_id {
            return None;
        }

        let is_allowed = resources
            .current()
            .workflow_access
            .allows(&caller, operation, &name);
        if !is_allowed {
            tracing::warn!(
                caller = ellipsize(&caller, MAX_LOGGED_NAME_CHARS),
                ?operation,
                workflow = ellipsize(&name, MAX_LOGGED_NAME_CHARS),
                "{ACCESS_DENIED}"
            );
        }
        Some(is_allowed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::senders::tests::dev_blog;

    #[test]
    fn a_sidecar_asks_within_its_namespace_and_for_another_app_only_about_purges() {
        let allows = |namespace: &str, caller: &str, operation| {
            let query = WorkflowAccessQuery {
                namespace: namespace.to_owned(),
                app: "bank".to_owned(),
                caller: caller.to_owned(),
                operation,
                name: "pay".to_owned(),
            };
            may_query(&query, &dev_blog())
        };

        assert!(allows("dev", "blog", WorkflowOperation::Get));
        assert!(allows("dev", "shop", WorkflowOperation::Purge));
        assert!(!allows("dev", "shop", WorkflowOperation::Get));
        assert!(!allows("prod", "blog", WorkflowOperation::Purge));
    }
}
