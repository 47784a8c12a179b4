//! The source of `callboard backup`: a cluster behind its HTTP API. `node/api/src/http/admin/backup.rs` answers.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use callboard_backup::source::{BackupSource, BasePage, BaseScan, ChangePage, ChangeRange, ClusterCut, SourceError};
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::{ApiAnswer, ApiEndpoint, ApiRequest};

/// How long a node has for one answer. It may ask several other nodes for it.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// Asks one node, and the next one when that does not answer.
pub struct ApiSource {
    endpoints: Vec<ApiEndpoint>,
    /// How often it has changed to the next endpoint.
    failures: AtomicUsize,
    token: Option<String>,
    /// The cluster of the first cut. A node of another cluster may get the port of a node that has stopped.
    cluster: OnceLock<String>,
}

impl ApiSource {
    /// `endpoints` are nodes of one cluster. `token` is the operator's.
    pub fn new(endpoints: Vec<ApiEndpoint>, token: Option<&str>) -> Self {
        Self { endpoints, failures: AtomicUsize::new(0), token: token.map(str::to_owned), cluster: OnceLock::new() }
    }

    async fn ask<A: DeserializeOwned>(&self, name: &str, body: &(impl Serialize + Sync)) -> Result<A, SourceError> {
        let failures = self.failures.load(Ordering::Relaxed);
        let endpoint = self.endpoints.get(failures % self.endpoints.len().max(1));
        let endpoint = endpoint.ok_or_else(|| SourceError::Refused("no node is named".to_owned()))?;
        let body = serde_json::to_vec(body).map_err(|error| SourceError::Refused(error.to_string()))?;
        let (method, path) = ("POST".to_owned(), format!("/cluster/v1/backup/{name}"));
        let request = ApiRequest { method, path, headers: Vec::new(), body: body.into() }.token(self.token.as_deref());
        let answer = match tokio::time::timeout(ANSWER_LIMIT, endpoint.ask(request)).await {
            Ok(Ok(answer)) => read(answer),
            Ok(Err(error)) => Err(SourceError::Unavailable(format!("{error:#}"))),
            Err(_) => Err(SourceError::Unavailable(format!("{} does not answer", endpoint.url()))),
        };
        if matches!(answer, Err(SourceError::Unavailable(_))) {
            // Requests that fail together change the endpoint once.
            self.failures.fetch_max(failures + 1, Ordering::Relaxed);
        }
        answer
    }
}

#[async_trait]
impl BackupSource for ApiSource {
    async fn cut(&self) -> Result<ClusterCut, SourceError> {
        let cut: ClusterCut = self.ask("cut", &()).await?;
        if *self.cluster.get_or_init(|| cut.cluster.clone()) != cut.cluster {
            return Err(SourceError::Refused("a node of another cluster has answered".to_owned()));
        }
        Ok(cut)
    }

    async fn scan(&self, request: &BaseScan) -> Result<BasePage, SourceError> {
        self.ask("rows", request).await
    }

    async fn changes(&self, request: &ChangeRange) -> Result<ChangePage, SourceError> {
        self.ask("changes", request).await
    }
}

fn read<A: DeserializeOwned>(answer: ApiAnswer) -> Result<A, SourceError> {
    let status = answer.status;
    let body = answer.ok().map_err(|error| match status {
        StatusCode::CONFLICT => SourceError::ChangesLost,
        StatusCode::NOT_FOUND => SourceError::Refused("a backup needs version 0.2 or later on all nodes".to_owned()),
        StatusCode::TOO_MANY_REQUESTS => SourceError::Unavailable(error.to_string()),
        _ if status.is_server_error() => SourceError::Unavailable(error.to_string()),
        _ => SourceError::Refused(error.to_string()),
    })?;
    serde_json::from_slice(&body).map_err(|error| SourceError::Refused(format!("read the node's answer: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_an_answer_says_whether_a_backup_can_go_on() {
        let outcome = |status: u16| {
            let answer = ApiAnswer { status: StatusCode::from_u16(status).unwrap(), body: "7".into() };
            match read::<u8>(answer) {
                Ok(_) => "done",
                Err(SourceError::Unavailable(_)) => "again",
                Err(SourceError::ChangesLost) => "lost",
                Err(SourceError::Refused(_)) => "ends",
            }
        };
        assert_eq!([200, 503, 429, 409, 403, 404].map(outcome), ["done", "again", "again", "lost", "ends", "ends"]);
    }
}
