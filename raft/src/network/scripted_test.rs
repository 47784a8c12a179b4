//! A fake remote replica, whose responses a test supplies one by one and in any order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_machine::meta::MetaCommand;
use callboard_types::{GroupId, PartitionId};
use futures_util::future::BoxFuture;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{mpsc, oneshot, watch};

use super::link::GroupNetwork;
use super::rate_limit::TransferRate;
use super::{MessageTarget, RaftLane, RaftTransport, TransportError};
use crate::convert::peer::{PeerMessage, ReplicaRequest, ReplicaResponse, decode_message};
use crate::type_config::{
    EntryPayload, LeaderId, LogId, LogProposal, RaftEntry, TypeConfig, Vote, log_id,
};

pub const TERM: u64 = 5;

/// A transport that hands each message to the test. It ignores the timeout of a message.
pub struct ScriptedReplica(mpsc::UnboundedSender<ScriptedMessage>);

/// A message that waits for its response.
pub struct ScriptedMessage {
    pub lane: RaftLane,
    pub request: ReplicaRequest,
    pub reply: oneshot::Sender<Result<Bytes, TransportError>>,
}

impl ScriptedReplica {
    pub fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<ScriptedMessage>) {
        let (sender, messages) = mpsc::unbounded_channel();
        (Arc::new(Self(sender)), messages)
    }
}

impl ScriptedMessage {
    pub fn respond(self, response: &ReplicaResponse) {
        self.reply
            .send(Ok(response.encode()))
            .expect("the sender waits");
    }
}

impl RaftTransport for ScriptedReplica {
    fn send<'a>(
        &'a self,
        _to: MessageTarget<'a>,
        lane: RaftLane,
        body: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        let Ok(PeerMessage::Request { request, .. }) = decode_message(&body) else {
            panic!("a request")
        };

        let (reply, response) = oneshot::channel();
        self.0
            .send(ScriptedMessage {
                lane,
                request,
                reply,
            })
            .expect("the test listens");
        Box::pin(async move { response.await.unwrap_or(Err(TransportError::TimedOut)) })
    }
}

/// Returns the network of replica 1 of a partition, and the sender that sets the end of its log.
pub fn network(transport: Arc<dyn RaftTransport>) -> (GroupNetwork, watch::Sender<Option<LogId>>) {
    let log_end = watch::Sender::new(None);
    let network = GroupNetwork {
        transport,
        group: GroupId::Partition(PartitionId(0)),
        replica: 1,
        log_end: log_end.subscribe(),
        transfers: Arc::default(),
        rate: Arc::new(TransferRate::new(1 << 20)),
        promise: Arc::default(),
    };
    (network, log_end)
}

pub fn vote() -> Vote {
    Vote {
        leader_id: LeaderId {
            term: TERM,
            voted_for: 1,
        },
        committed: false,
    }
}

/// Builds a request that appends entries of about these sizes after the index `previous`.
pub fn append(previous: u64, sizes: &[usize]) -> AppendEntriesRequest<TypeConfig> {
    let entry = |(size, index): (&usize, u64)| {
        let command = MetaCommand::RegisterTypes {
            namespace: "n".repeat(*size),
            app_id: String::new(),
            types: Vec::new(),
        };
        RaftEntry {
            log_id: log_id(TERM, index),
            payload: EntryPayload::Normal(LogProposal::Meta(Arc::new(command))),
        }
    };

    let entries = sizes.iter().zip(previous + 1..).map(entry).collect();
    AppendEntriesRequest {
        vote: vote(),
        prev_log_id: Some(log_id(TERM, previous)),
        entries,
        leader_commit: None,
    }
}
