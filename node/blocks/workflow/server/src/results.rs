//! Delivers the activity results of this node's workers to the owners of their workflow instances.
//! It retries, because a lost result makes the activity run again.

use std::net::SocketAddr;
use std::time::Duration;

use callboard_base::clock;
use callboard_proto::taskhub::ActivityResponse;
use callboard_types::ErrorClass;

use crate::error::Error;
use crate::handle::Workflows;
use crate::workers::{ActivityResult, WorkKind};

/// How long the node retries storing a result, because no SDK sends one twice. The Python SDK waits
/// for 30 seconds.
const STORE_TIMEOUT: Duration = Duration::from_secs(25);
const STORE_RETRY_DELAY: Duration = Duration::from_millis(250);

impl Workflows {
    /// Takes the result of an activity from the connection of `client`, and returns when it is
    /// durable.
    ///
    /// # Errors
    ///
    /// No owner has stored the result in time. The activity then runs again.
    pub async fn complete_activity(
        &self,
        response: ActivityResponse,
        client: Option<SocketAddr>,
    ) -> Result<(), Error> {
        self.workers()
            .complete_activity(response, client, |result| self.store_with_retries(result))
            .await
    }

    /// Ends the item of a response that is over the limit: a turn stalls, and an activity fails.
    /// `head` is the beginning of the message, and `bytes` is its size.
    pub async fn refuse_response(
        &self,
        kind: WorkKind,
        head: &[u8],
        bytes: usize,
        client: Option<SocketAddr>,
    ) {
        if let Some(failure) = self.workers().refuse_response(kind, head, bytes, client) {
            // The worker gets an error in any case.
            let _ = self.complete_activity(failure, client).await;
        }
    }

    async fn store_with_retries(&self, result: ActivityResult) -> Result<(), Error> {
        let deadline = clock::runtime() + STORE_TIMEOUT;
        loop {
            let Err(error) = self.store_result(result.clone()).await else {
                return Ok(());
            };

            let is_closed = matches!(error, Error::Actors(callboard_actors::Error::Closed));
            if is_closed || error.class() == ErrorClass::Rejected || clock::runtime() >= deadline {
                tracing::warn!(
                    instance = &*result.key.id,
                    %error,
                    "the result of an activity is not stored"
                );
                return Err(error);
            }
            tokio::time::sleep(STORE_RETRY_DELAY).await;
        }
    }
}
