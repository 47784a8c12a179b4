//! The source of `callboard backup`: a cluster read through its HTTP API. It offers pages of rows,
//! changes, and *cuts*, the points at which a backup can be restored. The server side is in
//! `node/blocks/backup/src/admin.rs`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use callboard_admin::AdminRequest;
use callboard_admin::body::RawJson;
use callboard_admin::client::AdminClient;
use callboard_admin::requests::{CutBackup, ReadBackupChanges, ReadBackupRows};
use callboard_backup::source::{
    BackupSource, BasePage, BaseScan, ChangePage, ChangeRange, ClusterCut, SourceError,
};
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::operator_client::{ClusterApiError, OperatorClient};

/// How long a node may take to respond. It may have to query several other nodes first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A backup source that reads from one node, and fails over to the next when that one is
/// unavailable.
pub struct ApiSource {
    nodes: Vec<OperatorClient>,
    /// The number of failovers so far, which selects the current node.
    failovers: AtomicUsize,
    /// The id of the cluster that made the first cut. Later cuts are checked against it, because a
    /// node of a different cluster may get the port of a node that has stopped.
    cluster: OnceLock<String>,
    /// Whether the user has agreed that a backup without a key leaves secrets out.
    may_omit_secrets: bool,
}

impl ApiSource {
    /// Creates a source from `nodes`, which must all belong to one cluster.
    pub fn new(nodes: Vec<OperatorClient>, may_omit_secrets: bool) -> Self {
        Self {
            may_omit_secrets,
            nodes,
            failovers: AtomicUsize::new(0),
            cluster: OnceLock::new(),
        }
    }

    async fn call<R, A>(&self, request: R, body: R::Body) -> Result<A, SourceError>
    where
        R: AdminRequest<Response = RawJson>,
        A: DeserializeOwned,
    {
        let failovers = self.failovers.load(Ordering::Relaxed);
        let node = self.nodes.get(failovers % self.nodes.len().max(1));
        let node = node.ok_or_else(|| SourceError::Refused("no node is named".to_owned()))?;

        let response = match tokio::time::timeout(RESPONSE_TIMEOUT, node.send(request, body)).await
        {
            Ok(response) => decode_response(response),
            Err(_) => Err(SourceError::Unavailable(format!(
                "{} does not answer",
                node.endpoint.url()
            ))),
        };
        if matches!(response, Err(SourceError::Unavailable(_))) {
            // Concurrent requests that fail together cause only one failover.
            self.failovers.fetch_max(failovers + 1, Ordering::Relaxed);
        }

        response
    }
}

#[async_trait]
impl BackupSource for ApiSource {
    async fn cut(&self) -> Result<ClusterCut, SourceError> {
        let cut: ClusterCut = self.call(CutBackup {}, ()).await?;
        if *self.cluster.get_or_init(|| cut.cluster.clone()) != cut.cluster {
            return Err(SourceError::Refused(
                "a node of another cluster has answered".to_owned(),
            ));
        }
        Ok(cut)
    }

    async fn scan(&self, request: &BaseScan) -> Result<BasePage, SourceError> {
        let page: BasePage = self
            .call(ReadBackupRows {}, encode_request(request)?)
            .await?;
        if page.omits_secrets && !self.may_omit_secrets {
            return Err(SourceError::Refused(format!(
                "the cluster has secrets, so give --key-file, with a key from `openssl rand -base64 \
                 32`. Or give --without-secrets, to leave out {}",
                callboard_backup::SECRETS
            )));
        }
        Ok(page)
    }

    async fn changes(&self, request: &ChangeRange) -> Result<ChangePage, SourceError> {
        self.call(ReadBackupChanges {}, encode_request(request)?)
            .await
    }
}

fn encode_request(request: &impl Serialize) -> Result<RawJson, SourceError> {
    RawJson::from_value(request).map_err(|error| SourceError::Refused(error.to_string()))
}

fn decode_response<A: DeserializeOwned>(
    response: Result<RawJson, ClusterApiError>,
) -> Result<A, SourceError> {
    let body = response.map_err(|error| match &error {
        ClusterApiError::Unanswered(cause) => SourceError::Unavailable(format!("{cause:#}")),
        ClusterApiError::Refused(refusal) => match refusal.status {
            StatusCode::CONFLICT => SourceError::ChangesLost,
            StatusCode::TOO_MANY_REQUESTS => SourceError::Unavailable(error.to_string()),
            status if status.is_server_error() => SourceError::Unavailable(error.to_string()),
            _ => SourceError::Refused(error.to_string()),
        },
        ClusterApiError::Unwritable(_) | ClusterApiError::Unreadable(_) => {
            SourceError::Refused(error.to_string())
        }
    })?;

    body.parse()
        .map_err(|error| SourceError::Refused(format!("read the node's answer: {error}")))
}

#[cfg(test)]
mod tests {
    use callboard_admin::client::AdminRefusal;

    use super::*;

    #[test]
    fn the_status_of_an_answer_says_whether_a_backup_can_go_on() {
        let outcome = |status: u16| {
            let response = match StatusCode::from_u16(status).unwrap() {
                StatusCode::OK => Ok(RawJson("7".into())),
                status => Err(ClusterApiError::Refused(AdminRefusal::from_response(
                    status, b"7",
                ))),
            };
            match decode_response::<u8>(response) {
                Ok(_) => "done",
                Err(SourceError::Unavailable(_)) => "again",
                Err(SourceError::ChangesLost) => "lost",
                Err(SourceError::Refused(_)) => "ends",
            }
        };
        assert_eq!(
            [200, 503, 429, 409, 403, 404].map(outcome),
            ["done", "again", "again", "lost", "ends", "ends"]
        );
    }
}
