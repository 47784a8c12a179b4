//! The identifiers of work items (turns and activities), and the capabilities of a worker.
//!
//! The node needs them to match a response with its item. Each item carries a *completion token*
//! for that, but some SDKs do not return it.

use std::net::SocketAddr;

use callboard_policy::workflow::{InvocationLimits, WorkflowSettings};
use callboard_proto::taskhub::{
    ActivityRequest, GetWorkItemsRequest, WorkerCapability, WorkflowRequest,
};
use callboard_types::{NodeId, Timestamp};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::window::WindowPolicy;

/// Ends the nonce of a completion token whose item has a masked key.
const MASKED: &str = "m";

/// The two kinds of work items. Each has its own limits, so activities never hold up turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WorkKind {
    /// One replay of an instance.
    Turn,
    /// One run of an activity.
    Activity,
}

impl WorkKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Turn, Self::Activity];

    /// The kind of the work for this task. A turn has none.
    pub const fn for_task(task: Option<i32>) -> Self {
        if task.is_some() {
            Self::Activity
        } else {
            Self::Turn
        }
    }

    /// The name in keys and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Turn => "workflow",
            Self::Activity => "activity",
        }
    }

    /// The limits that an app has set for this kind.
    pub const fn limits(self, settings: &WorkflowSettings) -> &InvocationLimits {
        match self {
            Self::Turn => &settings.workflows,
            Self::Activity => &settings.activities,
        }
    }
}

/// The part of an item's id that a response without a token carries. Items of two apps or two
/// executions may share it, unless it is [masked](WorkId::masked_key).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ResponseKey {
    /// The id of the activity's task. `None` for a turn.
    pub task: Option<i32>,
    /// The id of the instance.
    pub instance: String,
}

impl ResponseKey {
    /// Reads the key from the first bytes of a response that is too large to be decoded.
    pub fn from_head(kind: WorkKind, mut head: &[u8]) -> Option<Self> {
        // Field 1 of both responses is the instance id. Field 2 of an activity's is the task id.
        decode_key(&mut head)
            .ok()
            .filter(|field| *field == (1, WireType::LengthDelimited))?;
        let length = usize::try_from(decode_varint(&mut head).ok()?).ok()?;
        let (instance, mut rest) = head.split_at_checked(length)?;

        let task = match (kind, decode_key(&mut rest)) {
            (WorkKind::Turn, _) => None,
            (WorkKind::Activity, Ok((2, WireType::Varint))) => {
                Some(decode_varint(&mut rest).ok()? as i32)
            }
            // Protobuf leaves a zero out.
            (WorkKind::Activity, _) => Some(0),
        };

        Some(Self {
            task,
            instance: str::from_utf8(instance).ok()?.to_owned(),
        })
    }

    /// The kind of its item.
    pub const fn kind(&self) -> WorkKind {
        WorkKind::for_task(self.task)
    }
}

/// The id of a work item. Items with the same id request the same work, so the response to one fits
/// the other.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkId {
    /// The instance and the task.
    pub key: ResponseKey,
    /// The app of the instance.
    pub app: String,
    /// The execution id of an activity; for a turn, a digest of its new events.
    pub execution: String,
}

impl WorkId {
    /// The id of an activity that an instance of `app` has scheduled.
    pub fn for_activity(app: &str, request: &ActivityRequest) -> Self {
        let instance = request.workflow_instance.clone().unwrap_or_default();
        let key = ResponseKey {
            task: Some(request.task_id),
            instance: instance.instance_id,
        };
        Self {
            key,
            app: app.to_owned(),
            execution: instance.execution_id.unwrap_or_default(),
        }
    }

    /// The id of a turn. Its new events include the time of its start.
    pub fn for_turn(app: &str, request: &WorkflowRequest) -> Self {
        let digest = request.new_events.iter().fold(0, |seed, event| {
            xxh3_64_with_seed(&event.encode_to_vec(), seed)
        });
        let key = ResponseKey {
            task: None,
            instance: request.instance_id.clone(),
        };
        Self {
            key,
            app: app.to_owned(),
            execution: digest.to_string(),
        }
    }

    /// The key for a worker that may return no token: its task id also depends on the app and the
    /// execution, so that a late result fits no later task. Masking a key again restores it.
    pub fn masked_key(&self) -> ResponseKey {
        let hash = xxh3_64_with_seed(self.execution.as_bytes(), xxh3_64(self.app.as_bytes()));
        let mask = hash as i32 & i32::MAX;
        ResponseKey {
            task: self.key.task.map(|task| task ^ mask),
            instance: self.key.instance.clone(),
        }
    }

    /// The completion token of one dispatch, whose worker knows the item by `key`. It names the node
    /// that has the stream, and describes the task, so that any node can take the response, also
    /// after a restart.
    pub fn token(&self, key: &ResponseKey, issuer: NodeId, nonce: u64) -> String {
        let Self { app, execution, .. } = self;
        let masked = if *key == self.key { "" } else { MASKED };
        let length = app.len();
        format!("{:x}-{nonce:x}{masked}:{length}:{app}{execution}", issuer.0)
    }

    /// Parses a [`token`](Self::token).
    pub fn from_token(key: ResponseKey, token: &str) -> Option<Self> {
        let (dispatch, rest) = token.split_once(':')?;
        let (length, names) = rest.split_once(':')?;
        let (app, execution) = names.split_at_checked(length.parse().ok()?)?;
        let mut id = Self {
            key,
            app: app.to_owned(),
            execution: execution.to_owned(),
        };
        if dispatch.ends_with(MASKED) {
            id.key = id.masked_key();
        }
        Some(id)
    }
}

/// Returns the node that has issued a completion token, or `None` if it is not a token.
pub fn token_issuer(token: &str) -> Option<NodeId> {
    let (issuer, _) = token.split_once('-')?;
    u64::from_str_radix(issuer, 16).ok().map(NodeId)
}

/// Whether a call with this `user-agent` header comes from the JavaScript SDK before 3.19. Later
/// workers do not name the SDK, and need no special treatment.
pub fn is_javascript(user_agent: &str) -> bool {
    user_agent.contains("dapr-js-sdk")
}

/// An item that needs a stream of a node.
#[derive(Debug, Clone)]
pub struct WorkDemand {
    /// The item.
    pub id: WorkId,
    /// The name of its workflow or activity.
    pub name: String,
    /// When it became due.
    pub since: Timestamp,
    /// The stream that must get it, or `None` for any.
    pub stream: Option<u64>,
    /// The streams that must not get it.
    pub excluded_streams: Vec<u64>,
    /// How often a worker has ended soon after it got this activity.
    pub losses: u32,
}

impl WorkDemand {
    /// Whether the item may go to this stream.
    pub fn allows(&self, stream: u64) -> bool {
        self.stream.is_none_or(|only| only == stream) && !self.excluded_streams.contains(&stream)
    }
}

/// The capabilities that a worker announces when it opens its stream.
#[derive(Debug, Clone, Copy)]
pub struct WorkerTraits {
    /// Whether it keeps histories, and takes deltas.
    pub keeps_histories: bool,
    /// Whether it understands health pings.
    pub takes_pings: bool,
    /// Whether it is known to return completion tokens. All SDKs with capabilities do.
    pub(super) returns_tokens: bool,
    /// The remote address of its connection.
    pub client: Option<SocketAddr>,
    /// Whether it is the JavaScript SDK.
    pub is_javascript: bool,
    pub(super) window: WindowPolicy,
}

impl WorkerTraits {
    /// Reads the traits from the request that opens a stream. `client` is the remote address of the
    /// stream's connection.
    pub fn new(
        request: &GetWorkItemsRequest,
        user_agent: &str,
        client: Option<SocketAddr>,
    ) -> Self {
        let has = |capability| request.capabilities().any(|offered| offered == capability);
        let keeps_histories = has(WorkerCapability::StatefulHistory);
        let takes_pings = has(WorkerCapability::HealthPing);

        Self {
            keeps_histories,
            takes_pings,
            returns_tokens: keeps_histories || takes_pings,
            client,
            is_javascript: is_javascript(user_agent),
            window: WindowPolicy::for_user_agent(user_agent),
        }
    }

    /// The key by which the worker knows an item. It depends only on what the worker has announced,
    /// so that each run of an activity has the same task id.
    pub(super) fn key_for(&self, id: &WorkId) -> ResponseKey {
        if self.keeps_histories || self.takes_pings {
            id.key.clone()
        } else {
            id.masked_key()
        }
    }

    /// The maximum number of items of a kind in flight.
    ///
    /// The JavaScript SDK 3.18 runs 10 items of any kind, queues 100, and drops the rest. So one of
    /// its 10 slots stays free for turns. Its queue survives a reconnect, so the items of two
    /// streams must fit into it.
    pub(super) const fn capacity(&self, kind: WorkKind) -> usize {
        match (self.is_javascript, kind) {
            (true, WorkKind::Turn) => 40,
            (true, WorkKind::Activity) => 9,
            // Fewer than an owner sends at a time, so that a worker that hangs leaves turns for the
            // others.
            (false, WorkKind::Turn) => 100,
            (false, WorkKind::Activity) => 8_192,
        }
    }
}
