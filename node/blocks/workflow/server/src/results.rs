//! Takes the responses of workers, and brings each one to where it counts.
//!
//! A response belongs to the node that has the worker's stream. Behind a load balancer it may
//! arrive at another node, which *relays* it. The node of the stream gives the response to a turn
//! to the owner's call, and sends the result of an activity to the owner of its instance. It
//! retries that, because a lost result makes the activity run again.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_network::peer::{PeerFailure, PeerHandlers};
use callboard_proto::calls::{RelayOutcome, RelayWorkResponse};
use callboard_proto::taskhub::ActivityResponse;
use callboard_types::{ErrorClass, GatewayIdentity};
use callboard_workflow_core::events::truncate_causes;
use callboard_workflow_core::refusal::InstanceRefusalKind;
use callboard_workflow_core::requests::{InstanceChange, InstanceOperation, TaskResult};
use callboard_workflow_core::workers::ResponseKey;
use prost::{DecodeError, Message};

use crate::error::Error;
use crate::handle::Workflows;
use crate::owner::WorkflowContext;
use crate::protocol::DeclinedActivity;
use crate::senders::is_sidecar_of;
use crate::workers::{ActivityResult, RemoteItem, ResponseOrigin, TurnResponseHead, WorkKind};

/// How long the node retries storing a result, because no SDK sends one twice. The Python SDK waits
/// for 30 seconds.
const STORE_TIMEOUT: Duration = Duration::from_secs(25);
const STORE_RETRY_DELAY: Duration = Duration::from_millis(250);

callboard_network::declare_calls! {
    for RelayReceiver;
    WorkResponse from GatewaysIf(may_relay):
        RelayWorkResponse => RelayOutcome, PeerFailure, RunToCompletion;
}

/// Whether an enrolled gateway may relay this response: a sidecar, for a worker of its own app.
fn may_relay(relayed: &RelayWorkResponse, sender: &GatewayIdentity) -> bool {
    is_sidecar_of(sender, &relayed.namespace, &relayed.app)
}

/// Takes the responses that other nodes relay. It does so once the workflows have started.
#[derive(Clone, Default)]
pub(crate) struct RelayReceiver(Arc<OnceLock<Weak<WorkflowContext>>>);

impl RelayReceiver {
    pub fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        handlers.serve(
            self,
            |receiver: Self, relayed: RelayWorkResponse| async move {
                let is_done = receiver.receive(relayed).await.is_some();
                Ok::<_, PeerFailure>(RelayOutcome { is_done })
            },
        )
    }

    pub fn start(&self, workflows: &Workflows) {
        let _ = self.0.set(Arc::downgrade(&workflows.context));
    }

    async fn receive(&self, relayed: RelayWorkResponse) -> Option<()> {
        let context = self.0.get()?.upgrade()?;
        context.workers.accept_relay(&relayed)?;
        let token = Some(relayed.missing_token).filter(|token| !token.is_empty());

        if relayed.is_turn {
            let mut head = TurnResponseHead::decode(&*relayed.response).ok()?;
            head.completion_token = token.unwrap_or(head.completion_token);
            context.workers.complete_turn(head, relayed.response, None);
            return Some(());
        }

        let mut response = ActivityResponse::decode(relayed.response).ok()?;
        response.completion_token = token.unwrap_or(response.completion_token);
        let store = |result| store_with_retries(&context, result);
        let stored = context.workers.complete_activity(response, None, store);
        stored.await.ok()
    }
}

impl Workflows {
    /// Takes the encoded response to a turn, which only the owner decodes in full. One without an
    /// open turn is ignored.
    ///
    /// # Errors
    ///
    /// `response` is not a valid protobuf message.
    pub async fn complete_turn(
        &self,
        response: Bytes,
        origin: ResponseOrigin<'_>,
    ) -> Result<(), DecodeError> {
        let head = TurnResponseHead::decode(&*response)?;
        let key = ResponseKey {
            task: None,
            instance: head.instance_id.clone(),
        };

        let workers = self.workers();
        match workers
            .find_elsewhere(&key, &head.completion_token, origin)
            .await
        {
            // If the node of the stream is out of reach, the owner sends the turn again.
            Some(elsewhere) => drop(Box::pin(workers.relay(&elsewhere, response)).await),
            None => workers.complete_turn(head, response, origin.client),
        }
        Ok(())
    }

    /// Takes the result of an activity, and returns when it is durable.
    ///
    /// # Errors
    ///
    /// No owner has stored the result in time, and the activity runs again. Or the instance is full.
    pub async fn complete_activity(
        &self,
        response: ActivityResponse,
        origin: ResponseOrigin<'_>,
    ) -> Result<(), Error> {
        let key = ResponseKey {
            task: Some(response.task_id),
            instance: response.instance_id.clone(),
        };

        let workers = self.workers();
        let token = &response.completion_token;
        match workers.find_elsewhere(&key, token, origin).await {
            Some(elsewhere) => Box::pin(self.relay_result(elsewhere, response)).await,
            None => {
                let store = |result| store_with_retries(&self.context, result);
                workers
                    .complete_activity(response, origin.client, store)
                    .await
            }
        }
    }

    /// Sends the result of an activity to the node of its stream. If that fails, a token lets this
    /// node store the result itself.
    async fn relay_result(
        &self,
        item: RemoteItem,
        response: ActivityResponse,
    ) -> Result<(), Error> {
        let workers = self.workers();
        let is_done = workers.relay(&item, response.encode_to_vec().into()).await;
        if is_done {
            return Ok(());
        }
        if response.completion_token.is_empty() {
            let reason = "the node of the worker's stream has not stored the result";
            return Err(InstanceRefusalKind::Busy.because(reason).into());
        }

        let store = |result| store_with_retries(&self.context, result);
        workers
            .complete_activity(response.clone(), None, store)
            .await?;

        // That node must still free the slot of the activity. The owner ignores a second result.
        let without_output = ActivityResponse {
            result: None,
            ..response
        };
        workers.relay_later(item, without_output.encode_to_vec().into());
        Ok(())
    }

    /// Ends the item of a response that is over the limit: a turn stalls, and an activity fails.
    /// `head` is the beginning of the message, and `bytes` is its size.
    pub async fn refuse_response(
        &self,
        kind: WorkKind,
        head: &[u8],
        bytes: usize,
        origin: ResponseOrigin<'_>,
    ) {
        if let Some(failure) = self
            .workers()
            .refuse_response(kind, head, bytes, origin.client)
        {
            // The worker gets an error in any case.
            let _ = self.complete_activity(failure, origin).await;
        }
    }
}

async fn store_with_retries(
    context: &WorkflowContext,
    result: ActivityResult,
) -> Result<(), Error> {
    let deadline = clock::runtime() + STORE_TIMEOUT;
    loop {
        let Err(error) = store(context, result.clone()).await else {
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

/// Sends the result of an activity to the owner of its instance. One that no task waits for is
/// dropped there.
async fn store(context: &WorkflowContext, result: ActivityResult) -> Result<(), Error> {
    let ActivityResult {
        key,
        execution_id,
        sender_app: app,
        response,
        declined_by,
    } = result;
    let result = TaskResult {
        execution_id,
        task_id: response.task_id,
        app,
        child_id: None,
        output: response.result,
        failure: response.failure_details.map(truncate_causes),
    };

    match declined_by {
        Some((node, stream)) => {
            let declined = DeclinedActivity {
                result,
                node: node.0,
                stream,
            };
            context.client.decline(&key, declined).await
        }
        None => {
            let change = InstanceChange::new(rand::random(), InstanceOperation::Finish(result));
            context.client.change(&key, change).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::senders::tests::assert_only_own_app;

    #[test]
    fn a_sidecar_relays_only_the_responses_of_its_app() {
        assert_only_own_app(|namespace, app, sender| {
            let relayed = RelayWorkResponse {
                namespace,
                app,
                ..RelayWorkResponse::default()
            };
            may_relay(&relayed, sender)
        });
    }
}
