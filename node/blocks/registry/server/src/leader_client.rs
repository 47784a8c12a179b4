//! Finds the leader of the registry's group, on this node or on another one, and has it run a
//! request.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_registry_core::accounts::password::hashes_passwords;
use callboard_registry_core::{RegistryAnswer, RegistryRequest, Verb};
use callboard_types::NodeId;

use crate::committer::{LeaderAnswer, RequestCommitter};
use crate::context::{ATTEMPT_PAUSE, REQUEST_TIMEOUT, RegistryContext};
use crate::leader::NotLeading;
use crate::refusals::unavailable;
use crate::rows::LocalRows;
use crate::wire::{RequestId, decode_answer, encode_request};

/// How long a request waits for one leader. Then it goes to the next one, which may know it
/// already.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for requests that hash passwords, which wait in a queue. A second attempt would only
/// add work.
const HASHING_TIMEOUT: Duration = Duration::from_secs(10);

/// Repeats a request under one id until a leader answers. So the group commits it at most once.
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

    /// Waits for the leader's answer, and then until this node has what the request has changed.
    pub async fn answer(&self, id: RequestId, request: &RegistryRequest) -> RegistryAnswer {
        match self.ask(id, request).await {
            Some(LeaderAnswer { answer, revision }) => {
                let _ = tokio::time::timeout(REQUEST_TIMEOUT, self.rows.reach(revision)).await;
                answer
            }
            None => unavailable(request, "the registry has no leader that can be reached"),
        }
    }

    /// Waits until this node has everything that the leader has now. `false`: this takes too long,
    /// or no leader can be reached.
    pub async fn catch_up(&self) -> bool {
        let asked = RegistryRequest::internal(
            Verb::Get,
            &["v4", "default", "registry", "version"],
            "",
            "",
            0,
        );
        match self.ask(rand::random(), &asked).await {
            Some(LeaderAnswer { revision, .. }) => {
                tokio::time::timeout(REQUEST_TIMEOUT, self.rows.reach(revision))
                    .await
                    .is_ok()
            }
            None => false,
        }
    }

    /// Finds the leader, and waits for its answer.
    async fn ask(&self, id: RequestId, request: &RegistryRequest) -> Option<LeaderAnswer> {
        let until = clock::monotonic().saturating_add(REQUEST_TIMEOUT);
        let mut hint = None;
        for attempt in 0.. {
            let limit = match hashes_passwords(request) {
                true => HASHING_TIMEOUT,
                false => until
                    .saturating_since(clock::monotonic())
                    .min(ATTEMPT_TIMEOUT),
            };
            match self.ask_once(id, request, hint, (attempt, limit)).await {
                Ok(answer) => return Some(answer),
                Err(NotLeading(leader)) => hint = leader,
            }
            if clock::monotonic() >= until {
                break;
            }
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
        None
    }

    async fn ask_once(
        &self,
        id: RequestId,
        request: &RegistryRequest,
        hint: Option<NodeId>,
        (attempt, limit): (usize, Duration),
    ) -> Result<LeaderAnswer, NotLeading> {
        let sent_before = attempt > 0;
        let run =
            tokio::time::timeout(limit, self.committer.run(id, request.clone(), sent_before)).await;
        // A run that was cancelled may have been committed.
        let sent_before = sent_before || run.is_err();
        let own = match run.unwrap_or(Err(NotLeading(None))) {
            Ok(answer) => return Ok(answer),
            Err(NotLeading(leader)) => leader,
        };
        // What this node's replica knows may be old, so every second attempt asks another node.
        let known = hint.or(own.filter(|_| attempt.is_multiple_of(2)));
        let known = known.filter(|leader| *leader != self.context.node);
        let leader = known.or_else(|| self.context.holder(attempt / 2));
        let leader = leader.ok_or(NotLeading(None))?;
        let call = encode_request(id, request, sent_before);
        let result = self
            .context
            .links
            .ask(leader, &call, limit)
            .await
            .map_err(|error| {
                tracing::debug!(%leader, %error, "a request to the registry has no answer yet");
                NotLeading(None)
            })?;
        match result.answer {
            Some(answer) => Ok(LeaderAnswer {
                answer: decode_answer(answer),
                revision: result.revision,
            }),
            None => Err(NotLeading(
                (result.leader != 0).then_some(NodeId(result.leader)),
            )),
        }
    }
}
