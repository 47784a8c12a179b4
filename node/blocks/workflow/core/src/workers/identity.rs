//! The identifiers of work items (turns and activities), and the capabilities of a worker.
//!
//! The node needs them to match a response with its item. Each item carries a *completion token*
//! for that, but some SDKs do not return it.

use std::net::SocketAddr;

use callboard_policy::workflow::{InvocationLimits, WorkflowSettings};
use callboard_proto::taskhub::{
    ActivityRequest, GetWorkItemsRequest, WorkerCapability, WorkflowRequest,
};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The two kinds of work items. Each has its own limits, so activities never hold up turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WorkKind {
    /// One replay of an instance.
    Turn,
    /// One run of an activity.
    Activity,
}

impl WorkKind {
    /// The limits that an app has set for this kind.
    pub const fn limits(self, settings: &WorkflowSettings) -> &InvocationLimits {
        match self {
            Self::Turn => &settings.workflows,
            Self::Activity => &settings.activities,
        }
    }
}

/// The part of an item's id that a response without a token carries. Items of two apps or two
/// executions may share it.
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
        if self.task.is_some() {
            WorkKind::Activity
        } else {
            WorkKind::Turn
        }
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

    /// The completion token of one dispatch. It describes the task, so a node can take the result
    /// after its restart.
    pub fn token(&self, nonce: u64) -> String {
        format!(
            "{nonce:x}:{}:{}{}",
            self.app.len(),
            self.app,
            self.execution
        )
    }

    /// Parses a [`token`](Self::token).
    pub fn from_token(key: ResponseKey, token: &str) -> Option<Self> {
        let (_nonce, rest) = token.split_once(':')?;
        let (length, names) = rest.split_once(':')?;
        let (app, execution) = names.split_at_checked(length.parse().ok()?)?;
        Some(Self {
            key,
            app: app.to_owned(),
            execution: execution.to_owned(),
        })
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
    pub(super) client: Option<SocketAddr>,
    is_javascript: bool,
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
        let is_javascript = user_agent.contains("dapr-js-sdk");

        Self {
            keeps_histories,
            takes_pings,
            returns_tokens: keeps_histories || takes_pings,
            client,
            is_javascript,
        }
    }

    /// The maximum number of items of a kind in flight.
    ///
    /// The JavaScript SDK runs 10 items of any kind, queues 100, and drops the rest. So one of its
    /// 10 slots stays free for turns. Its queue survives a reconnect, so the items of two streams
    /// must fit into it.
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
