//! Declares and handles the registry's calls between nodes: a request forwarded to the leader, a
//! poll for changed rows, a read of large rows, which only replicas store, and a check of a token.
//!
//! [`callboard_registry_core::enrolled`] has the rules for enrolled gateways, and this module
//! applies them.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_network::node_client::MAX_BODY;
use callboard_network::peer::{FieldLimitedBodies, PeerFailure, PeerId, StoredBody};
use callboard_proto::calls as wire;
use callboard_raft::RegistryUpdate;
use callboard_registry_core::accounts::verify_token;
use callboard_registry_core::draft::LargeRow;
use callboard_registry_core::enrolled::{EnrolledCaller, RowShare};
use callboard_registry_core::{HandlerResponse, RegistryRequest, SidecarCaller, TokenVerdict};
use callboard_types::{ErrorClass, GatewayIdentity, NodeId};

use crate::committer::{LeaderResponse, RequestCommitter};
use crate::context::{REQUEST_TIMEOUT, RegistryContext};
use crate::follow::{FollowPosition, wait_for_shared_update, wait_for_update};
use crate::large::{CHUNK_BYTES, read_chunk, read_row};
use crate::leader::NotLeading;
use crate::refusals::unavailable;
use crate::requests::{RequestRouter, is_read_for_any_replica};
use crate::rows::LocalRows;
use crate::wire::{RequestId, VerifyToken, decode_request, encode_response, seed_for};

/// The longest body of a response to a request of another node. The rest of the message is for its
/// headers.
const MAX_RESPONSE: usize = MAX_BODY - (64 << 10);
/// The maximum wait that a follower may request.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// The maximum number of keys that are looked up for one call of an enrolled gateway.
const MAX_KEYS_OF_GATEWAY: usize = 1_024;

callboard_network::declare_calls! {
    for RegistryContext;
    Registry from Any: wire::RegistryCall => wire::RegistryResult, PeerFailure, RunToCompletion,
        FieldLimitedBodies;
    RegistryFollow from Any: wire::RegistryFollow => StoredBody<RegistryUpdate>, PeerFailure,
        CancelWithCaller;
    RegistryRead from GatewaysIf(reads_own_share): wire::RegistryRead => wire::RegistryRows,
        PeerFailure, RunToCompletion, FieldLimitedBodies;
}

callboard_network::declare_calls! {
    "registry-token" from GatewaysIf(has_clients): VerifyToken => TokenVerdict;
}

fn reads_own_share(request: &wire::RegistryRead, gateway: &GatewayIdentity) -> bool {
    let share = RowShare::new(gateway.role, &gateway.namespace);
    request.keys.iter().all(|key| share.may_read(key))
}

/// Whether a gateway serves clients of the registry, whose tokens it must have checked.
fn has_clients(_: &VerifyToken, gateway: &GatewayIdentity) -> bool {
    !gateway.is_ingress()
}

/// Serves the registry requests of other nodes.
#[derive(Clone)]
pub struct RegistryPeerService {
    context: Arc<RegistryContext>,
    rows: Arc<LocalRows>,
    committer: Arc<RequestCommitter>,
    router: Arc<RequestRouter>,
}

impl RegistryPeerService {
    pub fn new(
        context: Arc<RegistryContext>,
        rows: Arc<LocalRows>,
        committer: Arc<RequestCommitter>,
        router: Arc<RequestRouter>,
    ) -> Self {
        Self {
            context,
            rows,
            committer,
            router,
        }
    }

    /// Runs a forwarded request if this node leads. A request for the app's contract is served by
    /// any node, and a read of an enrolled gateway by any replica.
    pub async fn handle_call(
        self,
        from: Arc<PeerId>,
        call: wire::RegistryCall,
    ) -> Result<wire::RegistryResult, PeerFailure> {
        let sent_before = call.sent_before;
        let (id, request) = decode_request(call)
            .ok_or_else(|| PeerFailure::rejected("the id of a request has 16 bytes"))?;
        let (id, request) = self.admit(&from, id, request)?;

        if let Some(response) = self.router.learner.handle_peer_request(&request).await {
            return Ok(wire::RegistryResult {
                answer: Some(encode_response(&response)),
                revision: 0,
                leader: 0,
            });
        }

        let outcome = if from.gateway.is_some()
            && is_read_for_any_replica(&request, &self.router.settings.get())
        {
            Box::pin(self.read_for_gateway(&request)).await
        } else {
            self.committer.run(id, request.clone(), sent_before).await
        };

        let result = match outcome {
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

    /// Checks the request of an enrolled gateway, and replaces its id and what it says about its
    /// caller. The request of a full member stays as it is.
    fn admit(
        &self,
        from: &PeerId,
        id: RequestId,
        mut request: RegistryRequest,
    ) -> Result<(RequestId, RegistryRequest), PeerFailure> {
        let Some(gateway) = &from.gateway else {
            return Ok((id, request));
        };
        let caller = enrolled_caller(from.node, gateway);

        let id = caller.request_id(id);
        request.seed = seed_for(id);

        let meta = self.context.meta.state();
        let first_host = |actor_type: &str| {
            let key = (gateway.namespace.clone(), actor_type.to_owned());
            meta.types.get(&key).cloned()
        };
        match caller.admit(request, clock::wall().as_secs(), first_host) {
            Ok(request) => Ok((id, request)),
            Err(_) => Err(from.refuse("this request of the registry")),
        }
    }

    /// Runs a read for which an enrolled gateway lacks the rows. The revision is that of the rows.
    async fn read_for_gateway(
        &self,
        request: &RegistryRequest,
    ) -> Result<LeaderResponse, NotLeading> {
        if !self.is_ready_replica().await {
            return Err(NotLeading(None));
        }

        let revision = self.rows.index();
        let response = self.router.read_locally(request).await;
        Ok(LeaderResponse { response, revision })
    }

    /// Verifies the token of a sidecar's client, on rows that are as recent as the sidecar's.
    pub async fn handle_token(self, request: VerifyToken) -> Result<TokenVerdict, PeerFailure> {
        let VerifyToken { token, now, index } = request;
        if !self.is_ready_replica().await {
            return Err(stale_replica());
        }
        tokio::time::timeout(REQUEST_TIMEOUT, self.rows.wait_for_index(index))
            .await
            .map_err(|_| stale_replica())?;

        let settings = self.router.settings.get();
        verify_token(&token, now, &settings, &self.rows.read()).ok_or_else(stale_replica)
    }

    /// Whether this node has a replica, and may serve clients.
    async fn is_ready_replica(&self) -> bool {
        let is_internal = false;
        self.context.groups.registry().is_some()
            && self.router.readiness.wait(is_internal).await.is_ok()
    }

    /// Sends changes of the rows to a node that follows this node's replica. An enrolled gateway
    /// gets only those in its share.
    pub async fn handle_follow(
        self,
        peer: Arc<PeerId>,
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
        let disk = &self.context.disk;
        let next_update = async {
            let Some(gateway) = &peer.gateway else {
                return wait_for_update(&replica, &position, wait, disk).await;
            };
            let share = RowShare::new(gateway.role, &gateway.namespace);
            wait_for_shared_update(&replica, &position, wait, disk, (&self.rows, &share)).await
        };

        let update = tokio::select! {
            biased;
            // A stopping node responds immediately, because its links wait for its responses.
            () = self.context.shutdown.cancelled() => None,
            update = next_update => update,
        };
        update.map(StoredBody).ok_or_else(stale_replica)
    }

    /// Sends rows that only replicas have: those of the first keys, if all are too large for one
    /// message.
    pub async fn handle_read(
        self,
        from: Arc<PeerId>,
        request: wire::RegistryRead,
    ) -> Result<wire::RegistryRows, PeerFailure> {
        let wire::RegistryRead { keys, index } = request;
        let replica = self
            .context
            .groups
            .registry()
            .filter(|replica| replica.applied_index() >= index);
        let replica = replica.ok_or_else(stale_replica)?;

        let count = match from.gateway {
            Some(_) => keys.len().min(MAX_KEYS_OF_GATEWAY),
            None => keys.len(),
        };
        let chunk = read_chunk(&keys[..count], CHUNK_BYTES, |key| read_row(&replica, key))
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

fn enrolled_caller(node: NodeId, gateway: &GatewayIdentity) -> EnrolledCaller {
    EnrolledCaller {
        node,
        role: gateway.role,
        app: SidecarCaller {
            namespace: gateway.namespace.clone(),
            app_id: gateway.app_id.clone(),
        },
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
