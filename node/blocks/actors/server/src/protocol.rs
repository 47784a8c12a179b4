//! Requests about actors, and their responses, as nodes exchange them.
//!
//! An [`ActorRequest`] goes to the owner of one actor. The owner on this node takes it as it is;
//! for an owner on another node it is sent as a message. The caller gets the same [`ActorResponse`]
//! or error in both cases, so it need not know where the owner is.
//!
//! `convert`, `convert_handover` and `failure` encode these values as messages of `calls.proto`,
//! and decode them. A message that is incomplete is refused there and changes nothing.
//!
//! `actor_turn`, `handover`, `load` and `scan` have the types for turns, changes of owner, bulk
//! writes and lists. `owner_error` and `host_error` say why an owner or a host fails a request.
//! `gateway_rights` decides which requests an enrolled gateway may send.

mod actor_turn;
pub mod convert;
pub mod convert_handover;
pub(crate) mod failure;
pub(crate) mod gateway_rights;
pub(crate) mod handover;
pub(crate) mod host_error;
pub mod load;
pub(crate) mod owner_error;
pub mod scan;

use std::borrow::Cow;
use std::ops::AddAssign;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors_core::handlers::WriteOrigin;
use callboard_base::clock;
use callboard_machine::partition::{ActorOp, StateValue, StoredReminder};
use callboard_network::peer::PeerId;
use callboard_types::{
    ActorKey, FencingToken, HashRange, NodeId, PartitionMap, ShardKey, Timestamp, WriteNumber,
};
use callboard_util::Instant;
use http::Response;
use serde::{Deserialize, Serialize};

pub use self::actor_turn::{ActorTurn, EventMark, TickRef};
pub(crate) use self::actor_turn::{MAX_WAIT, TURN_WAIT, turn_mark};
pub use self::gateway_rights::ALIASES_KEY;

/// A request to the owner of an actor.
#[derive(Debug, Clone)]
pub enum ActorRequest {
    /// Run a turn, and return the app's response.
    Turn(Arc<ActorTurn>),
    /// Commit one command. It is on disk when the owner responds, unless the owner holds it until
    /// the end of its turn.
    Commit {
        /// The activation that makes the write, if any.
        author: Option<WriteAuthor>,
        /// The operations, applied in order and atomically.
        ops: Vec<ActorOp>,
        /// The wall-clock time against which relative times in `ops` were resolved.
        now: Timestamp,
    },
    /// Save state for an actor whose activation has already ended, because its app is shutting
    /// down. Refused if another app may host the actor.
    LastSave {
        /// The operations, applied in order and atomically.
        ops: Vec<ActorOp>,
        /// The wall-clock time against which relative times in `ops` were resolved.
        now: Timestamp,
    },
    /// Read one value of the actor's state.
    State {
        /// The key as the app names it, without the actor's prefix.
        key: String,
        /// The node whose app reads. `None` for an operator or the node itself, which see no
        /// uncommitted writes of a turn.
        app: Option<NodeId>,
    },
    /// Read one reminder.
    Reminder {
        /// The reminder's name, unique among the reminders of the actor.
        name: String,
        /// The node whose app reads. `None` for an operator or the node itself, which see no
        /// uncommitted writes of a turn.
        app: Option<NodeId>,
    },
    /// Read the actor's first `limit` reminders, ordered by name.
    Reminders {
        /// The maximum number of reminders to return.
        limit: usize,
        /// The node whose app reads. `None` for an operator or the node itself, which see no
        /// uncommitted writes of a turn.
        app: Option<NodeId>,
    },
    /// End the actor's activation, then delete its state and reminders in one commit.
    Delete {
        /// The deadline by which the request must get its turn.
        begins_by: Instant,
    },
    /// End the actor's activation, then commit an operator's change. SDKs keep state in memory, so
    /// an instance that stayed would not see the change, and would write over it.
    Edit {
        /// The operations, applied in order and atomically.
        ops: Vec<ActorOp>,
        /// The deadline by which the request must get its turn.
        begins_by: Instant,
    },
    /// End the actor's activation, then write state and reminders of another store in one commit.
    Import {
        /// The rows, as `Upsert` and `PutReminder`. After a leading `DeleteActor`, they
        /// replace all that the actor has. Other operations are ignored.
        ops: Vec<ActorOp>,
        /// The source of the rows, and whether they replace existing ones.
        terms: LoadTerms,
        /// The deadline by which the request must get its turn.
        begins_by: Instant,
    },
    /// Pass a request to a service of the owner.
    Service(Box<ServiceRequest>),
}

/// A request to an [`EpochService`](crate::owner::EpochService).
#[derive(Debug, Clone)]
pub struct ServiceRequest {
    /// The name of the call.
    pub service: Cow<'static, str>,
    /// The range of the partition whose owner handles the request, unless it has split.
    pub range: HashRange,
    /// The encoded request.
    pub body: Bytes,
    /// Whether the router may send the request again after its response was lost.
    pub is_idempotent: bool,
    /// The node that has forwarded the request, or `None` for this node. The receiver sets it from
    /// the link, and no message contains it.
    pub sender: Option<Arc<PeerId>>,
}

impl ActorRequest {
    /// Whether the request may be sent again although it may already have had an effect: reads,
    /// writes with a number, and requests whose repetition changes nothing.
    pub(crate) fn is_idempotent(&self) -> bool {
        match self {
            ActorRequest::State { .. }
            | ActorRequest::Reminder { .. }
            | ActorRequest::Reminders { .. }
            | ActorRequest::Delete { .. }
            | ActorRequest::Import { .. } => true,
            ActorRequest::Service(request) => request.is_idempotent,
            ActorRequest::Commit { author, .. } => {
                author.is_some_and(|author| author.number.is_some())
            }
            ActorRequest::Turn(_) | ActorRequest::LastSave { .. } | ActorRequest::Edit { .. } => {
                false
            }
        }
    }

    /// Whether the request changes stored rows by itself. A turn does so only by the writes of its
    /// app.
    pub(crate) fn is_write(&self) -> bool {
        match self {
            ActorRequest::Commit { .. }
            | ActorRequest::LastSave { .. }
            | ActorRequest::Delete { .. }
            | ActorRequest::Edit { .. }
            | ActorRequest::Import { .. } => true,
            ActorRequest::Turn(_)
            | ActorRequest::Service(_)
            | ActorRequest::State { .. }
            | ActorRequest::Reminder { .. }
            | ActorRequest::Reminders { .. } => false,
        }
    }

    /// The turn, if this is a request for one.
    pub(crate) fn turn(&self) -> Option<&ActorTurn> {
        if let ActorRequest::Turn(turn) = self {
            Some(turn)
        } else {
            None
        }
    }

    /// How long the request may still wait for its turn, if it needs one.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        match self {
            ActorRequest::Turn(turn) => Some(turn.begins_by.saturating_since(clock::monotonic())),
            ActorRequest::Delete { begins_by }
            | ActorRequest::Edit { begins_by, .. }
            | ActorRequest::Import { begins_by, .. } => {
                Some(begins_by.saturating_since(clock::monotonic()))
            }
            ActorRequest::Commit { .. }
            | ActorRequest::LastSave { .. }
            | ActorRequest::State { .. }
            | ActorRequest::Reminder { .. }
            | ActorRequest::Reminders { .. }
            | ActorRequest::Service(_) => None,
        }
    }
}

/// Whether a topic shard is in the partition of `key`, and stays there through all splits.
pub(crate) fn is_colocated(shard: &ShardKey, key: &ActorKey, map: PartitionMap) -> bool {
    shard.number % map.max_count() == map.colocated_shard(key)
}

/// The activation that makes a write.
#[derive(Debug, Clone, Copy)]
pub struct WriteAuthor {
    /// The activation's token. The owner refuses the write if this is not the actor's current
    /// token.
    pub token: FencingToken,
    /// The number by which the log recognises a write that is sent again. `None`: the owner is on
    /// the node of the app. No response can get lost then, so the write is never sent again, and
    /// the log need not remember it.
    pub number: Option<WriteNumber>,
    /// Where in the app the write comes from. If the write is discarded with a turn, the owner
    /// reports that, unless the write is that turn's own.
    pub origin: WriteOrigin,
}

/// Marks the first response of an activation: its host is short of memory or near its limit of
/// actors, so the owner ends idle activations there.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CrowdedHost;

/// Marks a host's response to a turn in which the app has read the state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StateWasRead;

/// When the lease that a host has requested in a ping expires. The owner only sends it back, as the
/// limit for state that travels with a turn.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostLeaseEnd {
    /// The number of the ping's session.
    pub session: u64,
    /// The end of the lease, on the host's clock.
    pub at: Instant,
}

/// The app's response to a turn. It is boxed, because two dozen functions pass it on.
pub type BoxedResponse = Box<Response<Bytes>>;

/// An owner's response to an [`ActorRequest`].
#[derive(Debug)]
pub enum ActorResponse {
    /// The app's response to a turn, with any status.
    Response(BoxedResponse),
    /// The write or the deletion is on disk.
    Done,
    /// The value, or `None` if the key has no value, or its value has expired.
    State(Option<StateValue>),
    /// The reminder, or `None` if the actor has no reminder of that name.
    Reminder(Option<StoredReminder>),
    /// The reminders with their names, ordered by name.
    Reminders(Vec<(String, StoredReminder)>),
    /// How many rows of an import were written or skipped.
    Imported(ImportedRows),
    /// The response of a service.
    Service(Bytes),
}

/// Implements the conversion of each response variant into its payload type. The error is a
/// response of a different kind: only a node with a bug sends one.
macro_rules! typed_responses {
    ($($payload:ty: $pattern:pat => $value:expr,)*) => {$(
        impl TryFrom<ActorResponse> for $payload {
            type Error = owner_error::Error;

            fn try_from(response: ActorResponse) -> Result<Self, Self::Error> {
                let $pattern = response else {
                    return Err(owner_error::Error::Unknown(
                        "the owner has answered another request".into(),
                    ));
                };
                Ok($value)
            }
        }
    )*};
}

typed_responses! {
    BoxedResponse: ActorResponse::Response(response) => response,
    (): ActorResponse::Done => (),
    Option<StateValue>: ActorResponse::State(value) => value,
    Option<StoredReminder>: ActorResponse::Reminder(reminder) => reminder,
    Vec<(String, StoredReminder)>: ActorResponse::Reminders(reminders) => reminders,
    ImportedRows: ActorResponse::Imported(rows) => rows,
    Bytes: ActorResponse::Service(body) => body,
}

/// The source of imported or restored rows, and whether they replace existing ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LoadTerms {
    /// Whether the rows replace those of the same names.
    pub overwrite: bool,
    /// The run of the restore that sends the rows, or `None` for an import.
    pub run: Option<u64>,
}

/// How many rows of an import were written or left out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedRows {
    /// The counts for state keys. Values that expired in transit are not counted.
    pub state: ImportCounts,
    /// The counts for reminders and jobs.
    pub reminders: ImportCounts,
}

/// How many rows of one kind were written or left out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportCounts {
    /// The number of rows that were missing, or have replaced a different one.
    pub written: u64,
    /// The number of rows for which the actor has a different one and keeps it.
    pub kept: u64,
    /// The number of rows that the actor already has.
    pub same: u64,
}

impl AddAssign for ImportedRows {
    fn add_assign(&mut self, other: Self) {
        for (sum, more) in [
            (&mut self.state, other.state),
            (&mut self.reminders, other.reminders),
        ] {
            sum.written += more.written;
            sum.kept += more.kept;
            sum.same += more.same;
        }
    }
}
