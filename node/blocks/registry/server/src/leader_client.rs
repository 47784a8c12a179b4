//! Finds the leader of the registry's group, on this node or on another one, and has it run a
//! request.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_registry_core::accounts::password::hashes_passwords;
use callboard_registry_core::{HandlerResponse, RegistryRequest, Verb};
use callboard_types::NodeId;

use crate::committer::{LeaderResponse, RequestCommitter};
use crate::context::{ATTEMPT_DELAY, REQUEST_TIMEOUT, RegistryContext};
use crate::leader::NotLeading;
use crate::refusals::unavailable;
use crate::rows::LocalRows;
use crate::wire::{RequestId, decode_response, encode_request};

/// How long a request waits for one leader. It is then retried, possibly at a new leader, which
/// recognizes it if it is already committed.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of one attempt for requests that hash passwords. They wait in a queue, so a second
/// attempt would only add work.
const HASHING_TIMEOUT: Duration = Duration::from_secs(10);

/// Retries a request until a leader responds. All attempts share an id, so the group commits it at
/// most once.
pub struct LeaderClient {
    context: Arc<RegistryContext>,
    rows: Arc<LocalRows>,
    committer: Arc<RequestCommitter>,
}

impl LeaderClient {
    pub fn new(
        context: Arc<RegistryContext>,
        rows: Arc<LocalRows>,
        committer: Arc<RequestCommitter>,
    ) -> Self {
        Self {
            context,
            rows,
            committer,
        }
    }

    /// Waits for the leader's response, and then until this node has what the request has changed.
    pub async fn execute(&self, id: RequestId, request: &RegistryRequest) -> HandlerResponse {
        match self.call_leader(id, request).await {
            Some(LeaderResponse { response, revision }) => {
                // The response is valid even if this node does not catch up in time.
                let _ =
                    tokio::time::timeout(REQUEST_TIMEOUT, self.rows.wait_for_index(revision)).await;
                response
            }
            None => unavailable(request, "the registry has no leader that can be reached"),
        }
    }

    /// Waits until this node has everything that the leader has now. Returns `false` if this takes
    /// too long, or no leader can be reached.
    pub async fn catch_up(&self) -> bool {
        // Any read will do: only the revision that comes with the leader's response matters.
        let request = RegistryRequest::internal(
            Verb::Get,
            &["v4", "default", "registry", "version"],
            "",
            "",
            0,
        );
        match self.call_leader(rand::random(), &request).await {
            Some(LeaderResponse { revision, .. }) => {
                tokio::time::timeout(REQUEST_TIMEOUT, self.rows.wait_for_index(revision))
                    .await
                    .is_ok()
            }
            None => false,
        }
    }

    /// Finds the leader, and waits for its response.
    async fn call_leader(
        &self,
        id: RequestId,
        request: &RegistryRequest,
    ) -> Option<LeaderResponse> {
        let deadline = clock::monotonic().saturating_add(REQUEST_TIMEOUT);
        let mut hint = None;
        for attempt in 0.. {
            let timeout = if hashes_passwords(request) {
                HASHING_TIMEOUT
            } else {
                deadline
                    .saturating_since(clock::monotonic())
                    .min(ATTEMPT_TIMEOUT)
            };
            match self
                .try_call_leader(id, request, hint, attempt, timeout)
                .await
            {
                Ok(response) => return Some(response),
                Err(NotLeading(leader)) => hint = leader,
            }

            if clock::monotonic() >= deadline {
                break;
            }
            tokio::time::sleep(ATTEMPT_DELAY).await;
        }
        None
    }

    /// Tries to run the request locally, and otherwise forwards it to the most likely leader.
    async fn try_call_leader(
        &self,
        id: RequestId,
        request: &RegistryRequest,
        hint: Option<NodeId>,
        attempt: usize,
        timeout: Duration,
    ) -> Result<LeaderResponse, NotLeading> {
        let sent_before = attempt > 0;
        let local_result = tokio::time::timeout(
            timeout,
            self.committer.run(id, request.clone(), sent_before),
        )
        .await;
        // A run that timed out may still have been committed.
        let sent_before = sent_before || local_result.is_err();
        let local_hint = match local_result.unwrap_or(Err(NotLeading(None))) {
            Ok(response) => return Ok(response),
            Err(NotLeading(leader)) => leader,
        };

        // The local replica's hint may be stale, so every second attempt tries another node.
        let local_hint = if attempt.is_multiple_of(2) {
            local_hint
        } else {
            None
        };
        let likely_leader = hint.or(local_hint);
        let likely_leader = likely_leader.filter(|leader| *leader != self.context.node);
        let leader = likely_leader.or_else(|| self.context.replica_node(attempt / 2));
        let leader = leader.ok_or(NotLeading(None))?;

        let call = encode_request(id, request, sent_before);
        let result = self
            .context
            .links
            .request(leader, &call, timeout)
            .await
            .map_err(|error| {
                tracing::debug!(%leader, %error, "a request to the registry has no answer yet");
                NotLeading(None)
            })?;

        match result.answer {
            Some(response) => Ok(LeaderResponse {
                response: decode_response(response),
                revision: result.revision,
            }),
            None => Err(NotLeading(
                (result.leader != 0).then_some(NodeId(result.leader)),
            )),
        }
    }
}
