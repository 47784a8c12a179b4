//! Sends the rows of an import or a restore to a node. Each request is retried for a while, so that
//! a busy actor or a fail-over does not end a long load.

use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use callboard_actors::protocol::ImportedRows;
use callboard_actors::protocol::load::{BatchOutcome, LoadedActor, encode_actors};
use callboard_admin::EncodedRequest;
use callboard_admin::body::RawJson;
use callboard_admin::client::AdminClient;
use callboard_admin::requests::{ImportActor, ImportActors, RaiseRevisions};
use callboard_base::clock;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use super::totals::LoadTotals;
use crate::client::ApiConnection;
use crate::operator_client::{ClusterApiError, OperatorClient};

/// The maximum number of concurrent single-actor requests.
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// How long a request is retried. Its actor may be in a turn, or its partition may have no owner
/// at the moment.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long one response may take. A node gives up before that.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(180);

/// A client for one node's cluster API that reuses connections and retries requests.
pub struct ImportClient {
    node: OperatorClient,
    /// The restore run that sends the rows, or `None` for an import.
    pub restore_run: Option<u64>,
    /// The idle connections, at most [`MAX_CONCURRENT_REQUESTS`].
    idle: Mutex<Vec<ApiConnection>>,
}

impl ImportClient {
    pub fn new(node: OperatorClient) -> Self {
        Self {
            node,
            restore_run: None,
            idle: Mutex::default(),
        }
    }

    /// Sends all actors in one request, then resends individually those that the node skipped.
    ///
    /// `on_commit` is called with the index of an actor as soon as the cluster has its rows.
    pub async fn load(
        &self,
        actors: &[LoadedActor],
        overwrite: bool,
        totals: &mut LoadTotals,
        mut on_commit: impl FnMut(usize),
    ) -> anyhow::Result<()> {
        if actors.is_empty() {
            return Ok(());
        }

        let request = ImportActors {
            overwrite,
            run: self.restore_run,
        };
        let mut outcome: BatchOutcome =
            parse_response(self.send(request, encode_actors(actors)).await)?;
        totals.actor_rows += outcome.of_actors;
        totals.store_rows += outcome.of_stores;

        outcome.left.sort_unstable();
        let (skipped, done): (Vec<_>, Vec<_>) =
            (0..actors.len()).partition(|index| outcome.left.binary_search(index).is_ok());
        for index in done {
            on_commit(index);
        }

        let single_requests = skipped
            .into_iter()
            .map(|index| async move { (index, self.load_one(&actors[index], overwrite).await) });
        let mut responses = stream::iter(single_requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);
        while let Some((index, rows)) = responses.next().await {
            let actor = &actors[index].actor;
            totals.count(actor, rows.with_context(|| format!("import {actor}"))?);
            on_commit(index);
        }
        Ok(())
    }

    /// Makes all later ETags and tokens higher than those of a source whose highest known revision
    /// is `highest_revision`.
    pub async fn raise_revisions(&self, highest_revision: u64) -> anyhow::Result<()> {
        self.send(RaiseRevisions {}, highest_revision)
            .await
            .context("raise the revisions")
    }

    async fn load_one(&self, actor: &LoadedActor, overwrite: bool) -> anyhow::Result<ImportedRows> {
        let request = ImportActor {
            overwrite,
            run: self.restore_run,
        };
        parse_response(self.send(request, actor.encode()).await)
    }
}

impl AdminClient for ImportClient {
    type Error = ClusterApiError;

    /// Sends the request, and retries it after transient failures.
    async fn exchange(
        &self,
        request: EncodedRequest,
    ) -> Result<http::Response<Bytes>, ClusterApiError> {
        let deadline = clock::monotonic().saturating_add(RETRY_TIMEOUT);
        let request = self.node.authorize(request);

        loop {
            let idle = self.idle.lock().pop();
            let mut connection = match idle {
                Some(open) => open,
                None => self
                    .node
                    .connect()
                    .await
                    .map_err(ClusterApiError::Unanswered)?,
            };

            let response =
                tokio::time::timeout(RESPONSE_TIMEOUT, connection.fetch(request.clone())).await;
            let response = response
                .unwrap_or_else(|_| Err(anyhow!("{} does not answer", self.node.endpoint.url())));

            // Transport errors are retried too: the node may have closed an idle connection.
            let is_final = response
                .as_ref()
                .is_ok_and(|response| !is_retryable(response.status));
            if is_final {
                self.idle.lock().push(connection);
            }
            if is_final || clock::monotonic() >= deadline {
                return response
                    .map(Into::into)
                    .map_err(ClusterApiError::Unanswered);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Parses the JSON body of a successful response.
pub fn parse_response<T: DeserializeOwned>(
    response: Result<RawJson, ClusterApiError>,
) -> anyhow::Result<T> {
    response?
        .parse()
        .context("the node's answer is not understood")
}

/// Whether the same request may succeed in a moment.
fn is_retryable(status: StatusCode) -> bool {
    status == StatusCode::CONFLICT
        || status == StatusCode::TOO_MANY_REQUESTS
        || status.is_server_error()
}
