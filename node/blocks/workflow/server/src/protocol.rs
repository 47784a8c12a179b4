//! The requests of a node to the owner of a workflow instance, and their responses.

mod decoded_size;

use bytes::Bytes;
use callboard_base::held::{BodyOrigin, HeldResponse};
use callboard_network::peer::{
    AllowedSenders, BodyCodec, PeerCallId, PeerRequest, UndecodableBody,
};
use callboard_proto::taskhub::WorkflowState;
use callboard_types::GatewayIdentity;
use callboard_workflow_core::keys::{InstanceKey, MAX_ID_BYTES};
use callboard_workflow_core::refusal::{InstanceRefusal, InstanceRefusalKind};
use callboard_workflow_core::requests::{
    AwaitedStatus, InstanceChange, InstanceOperation, Payloads, TaskResult,
};
use callboard_workflow_core::rerun::is_own_history;
use callboard_workflow_core::rows::InstanceRows;
use prost::Message;

use crate::senders::is_sidecar_in;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct InstanceCall {
    #[prost(string, tag = "1")]
    pub namespace: String,
    #[prost(string, tag = "2")]
    pub app: String,
    #[prost(string, tag = "3")]
    pub id: String,
    #[prost(oneof = "WorkflowOwnerRequest", tags = "4, 5, 6, 7")]
    pub request: Option<WorkflowOwnerRequest>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum WorkflowOwnerRequest {
    /// Changes the instance. The response follows the commit.
    #[prost(message, tag = "4")]
    Change(Box<InstanceChange>),
    /// Reads the state that clients see.
    #[prost(message, tag = "5")]
    State(WorkflowStateRead),
    /// Reads all rows. A corrupt instance refuses this.
    #[prost(message, tag = "6")]
    Rows(()),
    /// Reports that a worker does not know an activity.
    #[prost(message, tag = "7")]
    Decline(Box<DeclinedActivity>),
}

/// The failure of an activity that its worker has not registered. The owner decides whether it
/// counts.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct DeclinedActivity {
    #[prost(message, required, tag = "1")]
    pub result: TaskResult,
    /// The node of the worker, and its stream there.
    #[prost(fixed64, tag = "2")]
    pub node: u64,
    #[prost(uint64, tag = "3")]
    pub stream: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct WorkflowStateRead {
    #[prost(enumeration = "Payloads", tag = "1")]
    pub payloads: i32,
    /// The owner waits for this status, but only for a while.
    #[prost(enumeration = "AwaitedStatus", optional, tag = "2")]
    pub awaited: Option<i32>,
    /// Whether the instance is known to have existed. If it is missing then, it was purged, and the
    /// wait ends with a refusal.
    #[prost(bool, tag = "3")]
    pub has_existed: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct InstanceReply {
    #[prost(message, optional, tag = "1")]
    pub refusal: Option<InstanceRefusal>,
    /// Whether the sender must check the instance's children and repeat its start. See
    /// `ChangeResponse::CheckChildren`.
    #[prost(bool, tag = "2")]
    pub check_children: bool,
    #[prost(message, optional, boxed, tag = "3")]
    pub state: Option<Box<WorkflowState>>,
    #[prost(btree_map = "string, bytes", tag = "4")]
    pub rows: InstanceRows,
    /// Whether the payloads are left out of the state that ends a wait, because they are large.
    #[prost(bool, tag = "5")]
    pub lacks_payloads: bool,
}

impl From<InstanceRefusal> for InstanceReply {
    fn from(refusal: InstanceRefusal) -> Self {
        Self {
            refusal: Some(refusal),
            ..Self::default()
        }
    }
}

impl PeerRequest for InstanceCall {
    const ID: PeerCallId = PeerCallId::Name("workflows");
    const SENDERS: AllowedSenders<Self> = AllowedSenders::GatewaysIf(may_call);
    type Response = InstanceReply;
    type Refusal = callboard_actors::owner::Error;
    type Codec = InstanceBodies;
}

/// Whether an enrolled gateway may send this call. A sidecar reaches the instances of all apps of
/// its namespace, and reports only the results of its own app.
fn may_call(call: &InstanceCall, sender: &GatewayIdentity) -> bool {
    let key = InstanceKey::new(&*call.namespace, &*call.app, &*call.id);
    if !is_sidecar_in(sender, &key.namespace) || key.check().is_err() {
        return false;
    }

    match &call.request {
        Some(WorkflowOwnerRequest::State(_) | WorkflowOwnerRequest::Rows(())) => true,
        Some(WorkflowOwnerRequest::Change(change)) => may_change(change, &key.app, sender),
        Some(WorkflowOwnerRequest::Decline(declined)) => is_own_result(&declined.result, sender),
        None => false,
    }
}

/// Whether a sidecar may make this change to an instance of `app`. It acts as a client or as the
/// node of a worker, never as an operator or as another instance.
fn may_change(change: &InstanceChange, app: &str, sender: &GatewayIdentity) -> bool {
    let sets_foreign_retention = change.retention.is_some() && app != sender.app_id;
    if change.is_from_operator || change.termination.is_some() || sets_foreign_retention {
        return false;
    }

    match &change.operation {
        Some(InstanceOperation::Start(start)) => {
            !start.is_from_workflow
                && start.event.parent_instance.is_none()
                && start.propagated.is_none()
        }
        Some(InstanceOperation::Rerun(rerun)) => is_own_history(&rerun.events, app),
        Some(InstanceOperation::Finish(result)) => is_own_result(result, sender),
        Some(InstanceOperation::RecordCopy(id)) => id.len() <= MAX_ID_BYTES,
        Some(
            InstanceOperation::Raise(_)
            | InstanceOperation::Suspend(_)
            | InstanceOperation::Resume(_)
            | InstanceOperation::Terminate(_)
            | InstanceOperation::Purge(_),
        ) => true,
        None => false,
    }
}

/// Whether this is the result of an activity of the sender's app. Only an owner reports a child's.
fn is_own_result(result: &TaskResult, sender: &GatewayIdentity) -> bool {
    result.app == sender.app_id && result.child_id.is_none()
}

/// The protobuf codec that limits the memory of a decoded call, and counts a large reply against
/// the node's memory for bodies.
pub(crate) enum InstanceBodies {}

impl BodyCodec<InstanceCall> for InstanceBodies {
    fn encode(call: &InstanceCall) -> Bytes {
        call.encode_to_vec().into()
    }

    fn decode(body: Bytes) -> Result<InstanceCall, UndecodableBody> {
        // The owner refuses an empty call as invalid, so the sender does not retry it.
        if !decoded_size::is_within_limit(&body) {
            return Ok(InstanceCall::default());
        }
        Ok(InstanceCall::decode(body).unwrap_or_default())
    }
}

impl BodyCodec<InstanceReply> for InstanceBodies {
    fn encode(reply: &InstanceReply) -> Bytes {
        HeldResponse::try_hold(BodyOrigin::Own, reply.encode_to_vec().into())
            .unwrap_or_else(|_| busy().encode_to_vec().into())
    }

    fn decode(body: Bytes) -> Result<InstanceReply, UndecodableBody> {
        InstanceReply::decode(body).map_err(UndecodableBody::Message)
    }
}

pub(crate) fn busy() -> InstanceReply {
    InstanceRefusalKind::Busy
        .because("the owner of the workflow has too many requests in memory")
        .into()
}

#[cfg(test)]
mod tests;
