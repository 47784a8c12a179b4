//! Asks replicas what the rows of an enrolled gateway cannot answer: whether a token is valid, and
//! reads that need rows outside its share.
//!
//! Any replica that is as recent as this node may respond, so neither needs a leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_registry_core::accounts::switch::access_revision;
use callboard_registry_core::accounts::token_to_verify;
use callboard_registry_core::{HandlerResponse, RegistryRequest, TokenVerdict, is_for_catalogue};
use callboard_types::NodeId;
use parking_lot::Mutex;

use crate::context::{ATTEMPT_DELAY, REQUEST_TIMEOUT, RegistryContext};
use crate::refusals::unavailable;
use crate::rows::LocalRows;
use crate::settings::SharedSettings;
use crate::wire::{VerifyToken, decode_response, encode_request};

/// How long a request waits for one replica.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request to the catalogue waits, because the replica may query instances for it.
const CATALOGUE_TIMEOUT: Duration = Duration::from_secs(10);
/// The capacity of the cache of valid tokens, which is cleared when it is full.
const MAX_CACHED_TOKENS: usize = 1_024;

/// Sends the questions of an enrolled gateway to the nodes that have a replica.
pub struct RegistryReplicaClient {
    context: Arc<RegistryContext>,
    rows: Arc<LocalRows>,
    settings: Arc<SharedSettings>,
    /// The verdicts on valid tokens, each with the [`access_revision`] for which it holds.
    valid_tokens: Mutex<BTreeMap<String, (u64, Arc<TokenVerdict>)>>,
}

impl RegistryReplicaClient {
    pub fn new(
        context: Arc<RegistryContext>,
        rows: Arc<LocalRows>,
        settings: Arc<SharedSettings>,
    ) -> Self {
        Self {
            context,
            rows,
            settings,
            valid_tokens: Mutex::default(),
        }
    }

    /// Has a replica run a request that only reads.
    pub async fn read(&self, request: &RegistryRequest) -> HandlerResponse {
        let index = self.rows.index();
        let sent_before = false;
        let call = &encode_request(rand::random(), request, sent_before);
        let timeout = if is_for_catalogue(request) {
            CATALOGUE_TIMEOUT
        } else {
            ATTEMPT_TIMEOUT
        };

        let response = self.first_response(|node| async move {
            let result = self.context.links.request(node, call, timeout).await.ok()?;
            // An older replica may lack a write that this node has acknowledged.
            result.answer.filter(|_| result.revision >= index)
        });
        match response.await {
            Some(response) => decode_response(response),
            None => unavailable(request, "no replica of the registry can be reached"),
        }
    }

    /// Adds the verdict on its token to a request, if this node cannot verify tokens itself.
    ///
    /// If no replica responds, the request gets no verdict, and its handler refuses it.
    pub async fn add_token_verdict(&self, request: &mut RegistryRequest) {
        request.token_verdict = match token_to_verify(request, &self.settings.get()) {
            // Boxed, because only enrolled gateways need this future.
            Some(token) => Box::pin(self.verify(token, request.now)).await,
            None => None,
        };
    }

    async fn verify(&self, token: &str, now: i64) -> Option<Arc<TokenVerdict>> {
        let (revision, index) = {
            let rows = self.rows.read();
            (access_revision(&rows), rows.index())
        };
        if let Some((cached_for, verdict)) = self.valid_tokens.lock().get(token)
            && *cached_for == revision
        {
            return Some(verdict.clone());
        }

        let call = &VerifyToken {
            token: token.to_owned(),
            now,
            // In the middle of a copy, a row may be newer than the index.
            index: index.max(revision),
        };
        let verdict = self.first_response(|node| async move {
            let links = &self.context.links;
            links.request(node, call, ATTEMPT_TIMEOUT).await.ok()
        });
        let verdict = Arc::new(verdict.await?);

        if matches!(*verdict, TokenVerdict::Valid { .. }) {
            let mut valid_tokens = self.valid_tokens.lock();
            if valid_tokens.len() >= MAX_CACHED_TOKENS {
                valid_tokens.clear();
            }
            valid_tokens.insert(token.to_owned(), (revision, verdict.clone()));
        }
        Some(verdict)
    }

    /// Calls one replica after the other, until one has a response or the time is up.
    async fn first_response<T, F>(&self, call: impl Fn(NodeId) -> F) -> Option<T>
    where
        F: Future<Output = Option<T>>,
    {
        let deadline = clock::monotonic().saturating_add(REQUEST_TIMEOUT);
        for attempt in 0.. {
            if let Some(node) = self.context.replica_node(attempt)
                && let Some(response) = call(node).await
            {
                return Some(response);
            }

            if clock::monotonic() >= deadline {
                break;
            }
            tokio::time::sleep(ATTEMPT_DELAY).await;
        }
        None
    }
}
