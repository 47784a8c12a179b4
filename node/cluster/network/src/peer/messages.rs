//! The requests between nodes, with the kind and the response of each.
//!
//! [`PeerHandlers::serve`](super::PeerHandlers::serve) and the `ask` methods encode and decode
//! them, so callers and handlers see no bytes. Two kinds are not listed, because their users have
//! formats of their own: the messages of the Raft groups, and [`questions`](crate::queries).

use std::fmt::Display;

use bytes::Bytes;
use callboard_proto::calls as wire;
use callboard_proto::peer::Kind;
use callboard_raft::{MetaUpdate, RegistryUpdate, Storable};
use prost::Message;

use super::error::{PeerError, PeerFailure};

/// A request from one node to another. `calls.proto` describes the messages.
pub trait PeerRequest: PeerBody + Sync {
    /// Selects the handler. No two requests have the same kind.
    const KIND: Kind;
    /// Whether the handler is cancelled when the caller leaves.
    const END: CallCancellation;
    /// The handler's response on success.
    type Response: PeerBody;
    /// The handler's response on failure.
    type Refusal: PeerRefusal;
}

macro_rules! requests {
    ($($kind:ident: $request:ident -> $response:ty, $refusal:ty, $end:ident;)*) => {$(
        impl PeerRequest for wire::$request {
            const KIND: Kind = Kind::$kind;
            const END: CallCancellation = CallCancellation::$end;
            type Response = $response;
            type Refusal = $refusal;
        }
    )*};
}

// Kind: request -> response, refusal, cancellation.
requests! {
    // To the owner of a partition.
    ActorRequest: ActorRequest -> wire::ActorResponse, wire::ActorError, CancelWithCaller;
    Scan: Scan -> wire::Scanned, wire::ActorError, CancelWithCaller;
    Prove: Prove -> wire::Nothing, wire::ActorError, CancelWithCaller;
    Load: Load -> wire::Loaded, wire::ActorError, CancelWithCaller;
    HostPing: Ping -> wire::Pong, PeerFailure, RunToCompletion;
    // Between one owner of a partition and the next.
    HandoverOffer: HandoverOffer -> wire::Nothing, PeerFailure, RunToCompletion;
    Handover: HandoverNotice -> wire::Nothing, PeerFailure, RunToCompletion;
    AwaitTurn: AwaitTurn -> wire::TurnOutcome, PeerFailure, CancelWithCaller;
    TurnVerdict: TurnVerdict -> wire::Nothing, PeerFailure, RunToCompletion;
    // To a host. If a turn or a job fails, the failure contains an `ActorError`.
    Dispatch: Dispatch -> wire::AppResponse, PeerFailure, CancelWithCaller;
    RunJob: RunJob -> wire::AppResponse, PeerFailure, CancelWithCaller;
    Deactivate: Deactivate -> wire::Deactivated, PeerFailure, RunToCompletion;
    Seal: Seal -> wire::SealReport, PeerFailure, RunToCompletion;
    Retoken: Retoken -> wire::Retokened, PeerFailure, RunToCompletion;
    Quiet: Quiet -> wire::Nothing, PeerFailure, CancelWithCaller;
    Hosted: HostedQuery -> wire::Hosted, PeerFailure, RunToCompletion;
    // To the node of a subscriber.
    Deliver: DeliverEvents -> wire::EventOutcomes, PeerFailure, CancelWithCaller;
    // To the node of a worker of workflows.
    Work: AssignWork -> wire::WorkOutcome, PeerFailure, CancelWithCaller;
    // About the cluster.
    Form: BootstrapMessage -> wire::BootstrapMessage, PeerFailure, RunToCompletion;
    Join: Join -> wire::Joined, PeerFailure, RunToCompletion;
    Propose: Propose -> wire::Proposed, PeerFailure, RunToCompletion;
    Meta: MetaFollow -> StoredBody<MetaUpdate>, PeerFailure, CancelWithCaller;
    Members: MembersFollow -> wire::MembersUpdate, PeerFailure, CancelWithCaller;
    Admin: ReportQuery -> wire::Report, PeerFailure, RunToCompletion;
    Recover: Recovery -> wire::Nothing, PeerFailure, RunToCompletion;
    // For the registry and the ingress.
    Registry: RegistryCall -> wire::RegistryResult, PeerFailure, RunToCompletion;
    RegistryFollow: RegistryFollow -> StoredBody<RegistryUpdate>, PeerFailure, CancelWithCaller;
    RegistryRead: RegistryRead -> wire::RegistryRows, PeerFailure, RunToCompletion;
    IngressQuota: QuotaCall -> wire::QuotaResult, PeerFailure, RunToCompletion;
    // For backups.
    BackupCut: CutStep -> wire::CutMarks, PeerFailure, RunToCompletion;
    BackupScan: BackupScan -> wire::BackupRows, PeerFailure, CancelWithCaller;
    BackupChanges: BackupChanges -> wire::BackupCommands, PeerFailure, CancelWithCaller;
}

/// Whether the handler of a call is cancelled when its caller leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallCancellation {
    /// The work always runs to its end, even when the caller has left.
    RunToCompletion,
    /// The work is also dropped when its caller leaves, its time is up, or the link is lost.
    CancelWithCaller,
}

/// A request or a response: a protobuf message, or a [`StoredBody`].
pub trait PeerBody: Sized + Send + 'static {
    /// Encodes the message for the wire.
    fn to_body(&self) -> Bytes;

    /// Decodes the result of [`PeerBody::to_body`].
    ///
    /// # Errors
    ///
    /// The bytes are not a message of this type.
    fn from_body(body: Bytes) -> Result<Self, UndecodableBody>;
}

impl<M: Message + Default + Send + 'static> PeerBody for M {
    fn to_body(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    fn from_body(body: Bytes) -> Result<Self, UndecodableBody> {
        M::decode(body).map_err(UndecodableBody::Message)
    }
}

/// A body in the format of records on disk: a version byte, then the message.
pub struct StoredBody<T>(pub T);

impl<T: Storable + Send + 'static> PeerBody for StoredBody<T> {
    fn to_body(&self) -> Bytes {
        Storable::encode(&self.0)
    }

    fn from_body(body: Bytes) -> Result<Self, UndecodableBody> {
        <T as Storable>::decode(&body)
            .map(Self)
            .map_err(UndecodableBody::Record)
    }
}

/// Why a [`PeerBody`] cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum UndecodableBody {
    /// The bytes are not the protobuf message.
    #[error(transparent)]
    Message(prost::DecodeError),
    /// The record of a [`StoredBody`] is corrupt, or has an unknown version.
    #[error(transparent)]
    Record(callboard_storage::Error),
}

/// The error of a handler.
pub trait PeerRefusal: Into<PeerFailure> + Send + 'static {
    /// Creates the refusal of a request that cannot be decoded.
    fn malformed(reason: impl Display) -> Self;
}

impl PeerRefusal for PeerFailure {
    fn malformed(reason: impl Display) -> Self {
        Self::rejected(reason)
    }
}

impl PeerRefusal for wire::ActorError {
    fn malformed(reason: impl Display) -> Self {
        Self {
            code: wire::actor_error::Code::AppInvalid.into(),
            text: reason.to_string(),
            ..Self::default()
        }
    }
}

/// Decodes the response to an `R`. A response that cannot be decoded counts as lost: the request
/// may have had its effect.
pub(crate) fn decode_response<R: PeerRequest>(body: Bytes) -> Result<R::Response, PeerError> {
    <R::Response as PeerBody>::from_body(body).map_err(|reason| {
        tracing::warn!(kind = ?R::KIND, why = %reason, "the answer of another node cannot be decoded");
        PeerError::Lost(reason.to_string())
    })
}
