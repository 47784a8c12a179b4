//! Shares the response with a large state among all clients of this node that have waited for it.
//! Otherwise hundreds of waits for one instance would each hold a copy of its payloads.

use std::sync::Arc;

use bytes::Bytes;
use callboard_base::held::{BodyOrigin, HeldResponse};
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::grpc::frame;
use callboard_proto::taskhub::{GetInstanceResponse, WorkflowState};
use callboard_workflow_core::events::from_wire;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::requests::Payloads;
use tokio::sync::OnceCell;

use super::operations::errors::WorkflowCallError;
use crate::handle::Workflows;

/// Keeps a response available to other waiters until its last client has read it.
struct SharedResponse(Arc<OnceCell<Bytes>>);

impl AsRef<[u8]> for SharedResponse {
    fn as_ref(&self) -> &[u8] {
        self.0.get().map_or(&[], |framed| framed)
    }
}

impl Workflows {
    /// Returns the gRPC message that has this state with its payloads.
    pub(super) async fn large_response(
        &self,
        key: &InstanceKey,
        state: &WorkflowState,
    ) -> Result<Bytes, ApiError> {
        let updated = from_wire(state.last_updated_timestamp);
        let version = (key.clone(), state.execution_id.clone(), updated);
        let response = self.large_responses.get_or_create(version, OnceCell::new);

        response
            .get_or_try_init(|| self.fetch_response(key, state))
            .await?;
        Ok(Bytes::from_owner(SharedResponse(response)))
    }

    async fn fetch_response(
        &self,
        key: &InstanceKey,
        awaited: &WorkflowState,
    ) -> Result<Bytes, ApiError> {
        let state = self
            .get(key, Payloads::With)
            .await
            .map_err(WorkflowCallError::from)?;

        // An instance that runs may have continued as new. That still ends a wait for its start.
        let is_replaced = |state: &WorkflowState| {
            state.execution_id != awaited.execution_id
                && (state.name != awaited.name || awaited.completed_timestamp.is_some())
        };
        if state.as_ref().is_some_and(is_replaced) {
            let reason = "the instance has started again in the meantime";
            return Err(ApiError::new(ApiCode::Unavailable, reason));
        }

        let framed = frame::encode(&GetInstanceResponse {
            exists: state.is_some(),
            workflow_state: state,
        });
        HeldResponse::try_hold(BodyOrigin::Own, framed).map_err(ApiError::no_memory)
    }
}
