//! Lets an operator acknowledge *past events*: problems that are over, and would stay in the status
//! for an hour. Each node has its own list, so the request goes to all of them.

use callboard_admin::requests::AcknowledgeProblems;
use callboard_base::problems::NodeProblems;
use callboard_http::error::{ApiCode, ApiError};
use callboard_network::peer::PeerHandlers;
use callboard_types::GatewayIdentity;
use callboard_types::key_hash;
use serde::{Deserialize, Serialize};

use crate::context::NodeContext;
use crate::operator_queries::{OperatorQuery, gather};

/// Removes past events from the list of a node. The response is their number.
#[derive(Debug, Serialize, Deserialize)]
struct AcknowledgeQuery {
    kind: String,
    /// The hash of the subject, or `None` for all. An enrolled gateway must not learn the names of
    /// other namespaces.
    subject: Option<u64>,
}

callboard_network::declare_calls! {
    "acknowledge" from Members: AcknowledgeQuery => usize;
}

impl OperatorQuery for AcknowledgeQuery {
    fn restrict_response(count: usize, _: &GatewayIdentity) -> usize {
        count
    }
}

/// Registers this node's handler.
pub fn serve_peers(handlers: PeerHandlers, problems: NodeProblems) -> PeerHandlers {
    handlers.serve_query(
        move |AcknowledgeQuery { kind, subject }: AcknowledgeQuery| {
            problems.acknowledge(|problem| {
                problem.kind.name() == kind
                    && subject.is_none_or(|subject| subject == hash_subject(&problem.subject))
            })
        },
    )
}

pub(crate) async fn acknowledge(
    node: &NodeContext,
    AcknowledgeProblems { kind, subject }: AcknowledgeProblems,
) -> Result<(), ApiError> {
    let subject = subject.as_deref().map(hash_subject);
    let query = AcknowledgeQuery { kind, subject };
    let gathered = gather(node, &query, |_| true).await;
    if gathered.responses.values().any(|count| *count > 0) {
        return Ok(());
    }

    let message = format!(
        "no past event of the kind {} is listed; a problem that still lasts ends with its cause",
        query.kind
    );
    Err(ApiError::new(ApiCode::NotFound, message))
}

fn hash_subject(subject: &str) -> u64 {
    key_hash("", "", subject)
}
