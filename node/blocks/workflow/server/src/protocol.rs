//! The requests of a node to the owner of a workflow instance, and their responses.

use bytes::Bytes;
use callboard_base::held::{BodyOrigin, HeldResponse};
use callboard_network::peer::{BodyCodec, PeerCallId, PeerRequest, UndecodableBody};
use callboard_proto::taskhub::WorkflowState;
use callboard_workflow_core::refusal::{InstanceRefusal, InstanceRefusalKind};
use callboard_workflow_core::requests::{AwaitedStatus, InstanceChange, Payloads, TaskResult};
use callboard_workflow_core::rows::InstanceRows;
use prost::Message;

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
    type Response = InstanceReply;
    type Refusal = callboard_actors::owner::Error;
    type Codec = InstanceBodies;
}

/// The protobuf codec that counts a large reply against the node's memory for bodies.
pub(crate) enum InstanceBodies {}

impl BodyCodec<InstanceCall> for InstanceBodies {
    fn encode(call: &InstanceCall) -> Bytes {
        call.encode_to_vec().into()
    }

    fn decode(body: Bytes) -> Result<InstanceCall, UndecodableBody> {
        // The owner refuses an empty call as invalid, so the sender does not retry it.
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
