//! Declares and handles the registry's calls between nodes: a request forwarded to the leader, a
//! poll for changed rows, and a read of large rows, which only replicas store.

use std::sync::Arc;
use std::time::Duration;

use callboard_network::node_client::MAX_BODY;
use callboard_network::peer::{PeerFailure, StoredBody};
use callboard_proto::calls as wire;
use callboard_raft::RegistryUpdate;
use callboard_registry_core::draft::LargeRow;
use callboard_registry_core::{HandlerResponse, RegistryRequest};
use callboard_types::ErrorClass;

use crate::committer::{LeaderResponse, RequestCommitter};
use crate::context::RegistryContext;
use crate::follow::{FollowPosition, wait_for_update};
use crate::large::{CHUNK_BYTES, read_chunk, read_row};
use crate::leader::NotLeading;
use crate::learner::ContractLearner;
use crate::refusals::unavailable;
use crate::wire::{decode_request, encode_response};

/// The longest body of a response to a request of another node. The rest of the message is for its
/// headers.
const MAX_RESPONSE: usize = MAX_BODY - (64 << 10);
/// The maximum wait that a follower may request.
const MAX_WAIT: Duration = Duration::from_secs(10);

callboard_network::declare_calls! {
    for RegistryContext;
    Registry: wire::RegistryCall => wire::RegistryResult, PeerFailure, RunToCompletion;
    RegistryFollow: wire::RegistryFollow => StoredBody<RegistryUpdate>, PeerFailure,
        CancelWithCaller;
    RegistryRead: wire::RegistryRead => wire::RegistryRows, PeerFailure, RunToCompletion;
}

/// Serves the registry requests of other nodes.
#[derive(Clone)]
pub struct RegistryPeerService {
    context: Arc<RegistryContext>,
    committer: Arc<RequestCommitter>,
    learner: Arc<ContractLearner>,
}

impl RegistryPeerService {
    pub fn new(
        context: Arc<RegistryContext>,
        committer: Arc<RequestCommitter>,
        learner: Arc<ContractLearner>,
    ) -> Self {
        Self {
            context,
            committer,
            learner,
        }
    }

    /// Runs a forwarded request if this node leads. A request for the app's contract is served by
    /// any node.
    pub async fn handle_call(
        self,
        call: wire::RegistryCall,
    ) -> Result<wire::RegistryResult, PeerFailure> {
        let sent_before = call.sent_before;
        let (id, request) = decode_request(call)
            .ok_or_else(|| PeerFailure::rejected("the id of a request has 16 bytes"))?;

        if let Some(response) = self.learner.handle_peer_request(&request).await {
            return Ok(wire::RegistryResult {
                answer: Some(encode_response(&response)),
                revision: 0,
                leader: 0,
            });
        }

        let result = match self.committer.run(id, request.clone(), sent_before).await {
            Ok(LeaderResponse { response, revision }) => {
                let response = encode_response(&limit_size(&request, response));
                wire::RegistryResult {
                    answer: Some(response),
                    revision,
                    leader: 0,
                }
            }
            Err(NotLeading(leader)) => wire::RegistryResult {
                answer: None,
                revision: 0,
                leader: leader.map_or(0, |leader| leader.0),
            },
        };
        Ok(result)
    }

    /// Sends changes of the rows to a node that follows this node's replica.
    pub async fn handle_follow(
        self,
        request: wire::RegistryFollow,
    ) -> Result<StoredBody<RegistryUpdate>, PeerFailure> {
        let wire::RegistryFollow {
            index,
            from,
            wait_ms,
        } = request;
        let position = FollowPosition {
            index,
            copy_from: from,
        };
        let wait = Duration::from_millis(wait_ms).min(MAX_WAIT);

        let Some(replica) = self.context.groups.registry() else {
            return Err(stale_replica());
        };
        let update = tokio::select! {
            biased;
            // A stopping node responds immediately, because its links wait for its responses.
            () = self.context.shutdown.cancelled() => None,
            update = wait_for_update(&replica, &position, wait, &self.context.disk) => update,
        };
        update.map(StoredBody).ok_or_else(stale_replica)
    }

    /// Sends rows that only replicas have: those of the first keys, if all are too large for one
    /// message.
    pub async fn handle_read(
        self,
        request: wire::RegistryRead,
    ) -> Result<wire::RegistryRows, PeerFailure> {
        let wire::RegistryRead { keys, index } = request;
        let replica = self
            .context
            .groups
            .registry()
            .filter(|replica| replica.applied_index() >= index);
        let replica = replica.ok_or_else(stale_replica)?;

        let chunk = read_chunk(&keys, CHUNK_BYTES, |key| read_row(&replica, key))
            .ok_or_else(stale_replica)?;
        let unread = (keys.len() - chunk.len()) as u64;
        let rows = chunk.into_iter().filter_map(|(key, row)| match row {
            LargeRow::Found { revision, value } => Some(wire::RegistryRow {
                key,
                revision,
                value,
            }),
            LargeRow::Absent => None,
        });
        Ok(wire::RegistryRows {
            rows: rows.collect(),
            unread,
        })
    }
}

/// Returns the response, or an error if one message between nodes cannot hold it. Only a read can
/// have such a response.
fn limit_size(request: &RegistryRequest, response: HandlerResponse) -> HandlerResponse {
    if response.body.len() <= MAX_RESPONSE {
        return response;
    }
    let detail = format!(
        "the leader's answer has more than {MAX_RESPONSE} bytes: ask without noCache, or ask the \
         leader"
    );
    unavailable(request, &detail)
}

/// Returns the failure that makes the caller try a more recent replica.
fn stale_replica() -> PeerFailure {
    PeerFailure::new(
        ErrorClass::Busy,
        0,
        "this node has no replica of the registry that is as new as asked for",
    )
}

#[cfg(test)]
mod tests {
    use callboard_registry_core::Verb;
    use http::StatusCode;

    use super::*;

    #[test]
    fn an_answer_that_is_too_long_for_a_message_becomes_an_error_that_says_so() {
        let request = RegistryRequest::internal(
            Verb::Get,
            &["v4", "default", "registry", "microservices"],
            "",
            "",
            0,
        );
        let sent = |length| {
            limit_size(
                &request,
                HandlerResponse::text(StatusCode::OK, vec![0_u8; length]),
            )
        };
        assert_eq!(sent(MAX_RESPONSE).status, StatusCode::OK);
        let refused = sent(MAX_RESPONSE + 1);
        assert_eq!(refused.status, StatusCode::INTERNAL_SERVER_ERROR);
        assert!(String::from_utf8_lossy(&refused.body).contains("noCache"));
    }
}
