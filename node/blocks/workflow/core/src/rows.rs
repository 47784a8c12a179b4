//! The stored rows of a workflow instance. They are protocol buffers, and a test pins their bytes.
//!
//! ```text
//!   meta           InstanceMeta. The instance exists as long as this row does
//!   history-<n>    EventList: the events that one commit has added
//!   inbox-<n>      EventList: accepted events that no turn has taken
//!   propagated     what the parent shows of its history
//!   outbox-<n>     OutboxRow. It outlives a purge, until it is delivered
//!   receipts       RequestReceipts. It outlives the purge of an instance whose start may come again
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{
    ExecutionStartedEvent, HistoryEvent, OrchestrationStatus, WorkflowState,
};
use callboard_types::Timestamp;
use prost::Message;

use crate::events::{as_start, is_terminal, named_version, to_wire};
use crate::index::IndexEntry;
use crate::limits::{MAX_RECEIPTS, MAX_REWRITE_BYTES};
use crate::queue::QueueEntry;
use crate::requests::{InstanceChange, RetentionTimes};
use crate::stall::StallKind;

/// The key of the [`InstanceMeta`].
pub const META_KEY: &str = "meta";
pub(crate) const PROPAGATED_KEY: &str = "propagated";
pub(crate) const RECEIPTS_KEY: &str = "receipts";
pub(crate) const HISTORY: &str = "history-";
pub(crate) const INBOX: &str = "inbox-";
pub(crate) const OUTBOX: &str = "outbox-";

/// All rows of an instance at one moment, by key.
pub type InstanceRows = BTreeMap<String, Bytes>;

/// The rows of an instance cannot be decoded, or do not fit together.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the rows of the workflow are damaged or incomplete")]
pub struct CorruptInstance;

/// The summary row of an instance, which each step writes and a search reads. Times are
/// microseconds since 1970.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InstanceMeta {
    /// The name of the workflow.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The status that clients see.
    #[prost(enumeration = "OrchestrationStatus", tag = "2")]
    pub status: i32,
    /// When this execution was accepted.
    #[prost(int64, tag = "3")]
    pub created: i64,
    /// The time of its latest event.
    #[prost(int64, tag = "4")]
    pub updated: i64,
    /// The id of the execution. It changes with each start and each continue-as-new.
    #[prost(string, tag = "5")]
    pub execution_id: String,
    /// When a worker began the execution.
    #[prost(int64, optional, tag = "6")]
    pub first_turn: Option<i64>,
    /// The scheduled start, until it is due.
    #[prost(int64, optional, tag = "7")]
    pub starts_at: Option<i64>,
    /// The custom status from the latest turn.
    #[prost(string, optional, tag = "8")]
    pub custom_status: Option<String>,
    /// Whether it is suspended. It may be stalled at the same time.
    #[prost(bool, tag = "9")]
    pub is_suspended: bool,
    /// Whether a turn is due even if the inbox is empty.
    #[prost(bool, tag = "10")]
    pub needs_turn: bool,
    /// The latest stalls: times when no worker could continue the execution. They are not in the
    /// history, because older workers fail on them.
    #[prost(message, repeated, tag = "11")]
    pub stalls: Vec<HistoryEvent>,
    /// The app's latest retention setting that has reached the instance.
    #[prost(message, optional, tag = "12")]
    pub retention: Option<RetentionTimes>,
    /// The id of the request that has created the instance.
    #[prost(fixed64, tag = "13")]
    pub start_request: u64,
    /// Whether an outbox has sent that request.
    #[prost(bool, tag = "14")]
    pub is_from_workflow: bool,
    /// How many rows the history has.
    #[prost(uint64, tag = "15")]
    pub history_rows: u64,
    /// How many leading events of the inbox's rows have moved into the history.
    #[prost(uint64, tag = "16")]
    pub inbox_offset: u64,
    /// The kind of the latest stall.
    #[prost(enumeration = "StallKind", tag = "17")]
    pub stall_kind: i32,
    /// When stalled work is tried again, even if the workers have not changed.
    #[prost(int64, optional, tag = "18")]
    pub stall_retry_at: Option<i64>,
    /// For each open activity, how often its worker has ended soon after it got it.
    #[prost(btree_map = "int32, uint32", tag = "19")]
    pub losses: BTreeMap<i32, u32>,
    /// The work that waits in queues on disk.
    #[prost(message, repeated, tag = "20")]
    pub queued: Vec<QueueEntry>,
    /// The id of the latest copy that a rerun has made of this execution.
    #[prost(string, optional, tag = "21")]
    pub copy_id: Option<String>,
    /// Whether a rerun has created the instance.
    #[prost(bool, tag = "22")]
    pub is_copy: bool,
    /// Whether a continue-as-new has begun the execution.
    #[prost(bool, tag = "23")]
    pub is_continued: bool,
}

impl InstanceMeta {
    /// Returns the instance's entry in the search index.
    pub fn index_entry(&self) -> IndexEntry {
        IndexEntry {
            status: self.status,
            name: self.name.clone(),
            created: Timestamp(self.created),
        }
    }

    /// Returns the keys of the rows for [`Self::state_from`], in the order in which to read them:
    /// the row with the final event, if it has ended, and then the row with the start.
    pub fn state_keys(&self) -> Vec<String> {
        let end = is_terminal(self.status())
            .then(|| row_key(HISTORY, self.history_rows.saturating_sub(1)));
        let start_prefix = if self.history_rows == 0 {
            INBOX
        } else {
            HISTORY
        };
        let start = row_key(start_prefix, 0);
        end.into_iter().chain([start]).collect()
    }

    /// Builds the state that clients see. Returns `None` if a commit has replaced the rows since
    /// this one was read.
    pub fn state_from(&self, rows: &[Bytes]) -> Option<WorkflowState> {
        let lists: Vec<EventList> = rows
            .iter()
            .map(|row| decode(row).ok())
            .collect::<Option<_>>()?;
        let first_events = &lists.last()?.events;
        let start = first_events.iter().find_map(as_start)?;
        let state = self.state(
            start,
            named_version(first_events),
            lists.first()?.events.last(),
        );
        (state.execution_id.as_ref() == Some(&self.execution_id)).then_some(state)
    }

    pub(crate) fn state(
        &self,
        start: &ExecutionStartedEvent,
        named_version: Option<&str>,
        last: Option<&HistoryEvent>,
    ) -> WorkflowState {
        let last = last.and_then(|event| event.event_type.as_ref());
        let end = if is_terminal(self.status())
            && let Some(EventType::ExecutionCompleted(end)) = last
        {
            Some(end)
        } else {
            None
        };

        let instance = start.workflow_instance.clone().unwrap_or_default();
        let parent = start.parent_instance.clone().unwrap_or_default();
        let time = |micros| to_wire(Timestamp(micros));
        WorkflowState {
            instance_id: instance.instance_id,
            execution_id: instance.execution_id,
            name: self.name.clone(),
            version: named_version
                .filter(|name| !name.is_empty())
                .or(start.version.as_deref())
                .map(str::to_owned),
            workflow_status: self.status,
            scheduled_start_timestamp: start.scheduled_start_timestamp,
            created_timestamp: Some(time(self.created)),
            started_at: self.first_turn.map(time),
            last_updated_timestamp: Some(time(self.updated)),
            completed_timestamp: end.map(|_| time(self.updated)),
            input: start.input.clone(),
            output: end.and_then(|end| end.result.clone()),
            custom_status: self.custom_status.clone(),
            failure_details: end.and_then(|end| end.failure_details.clone()),
            parent_instance_id: parent.workflow_instance.map(|parent| parent.instance_id),
            parent_app_id: parent.app_id,
            tags: start.tags.clone(),
        }
    }
}

/// A part of a history or an inbox.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct EventList {
    /// The events, oldest first.
    #[prost(message, repeated, tag = "1")]
    pub events: Vec<HistoryEvent>,
}

/// How the stored events of a history or an inbox are divided into rows.
#[derive(Debug, Default)]
pub(crate) struct EventRows {
    /// How many leading events are stored. With 0, the next commit replaces all rows.
    pub stored_events: usize,
    /// The number of events and of bytes in each row.
    pub sizes: Vec<(usize, usize)>,
}

impl EventRows {
    /// Forgets the last rows, so that the next commit writes their events again, as one row.
    pub fn reopen_last_rows(&mut self) {
        let mut budget = MAX_REWRITE_BYTES;
        while let Some(&(events, bytes)) = self.sizes.last()
            && bytes <= budget
            && events <= self.stored_events
        {
            self.sizes.pop();
            self.stored_events -= events;
            budget -= bytes;
        }
    }
}

/// One request for one or more other instances.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct OutboxRow {
    /// The receivers. Only a termination of children has several.
    #[prost(message, repeated, tag = "1")]
    pub targets: Vec<InstanceAddress>,
    /// The request that each target gets.
    #[prost(message, required, tag = "2")]
    pub change: InstanceChange,
    /// When the message was created, in microseconds since 1970.
    #[prost(int64, tag = "3")]
    pub created: i64,
}

/// Another instance. It has no namespace, so no message can leave that of its sender.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct InstanceAddress {
    /// The app whose workers run it.
    #[prost(string, tag = "1")]
    pub app: String,
    /// The id, unique within that app.
    #[prost(string, tag = "2")]
    pub id: String,
}

/// The ids of the latest requests that must not take effect twice.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RequestReceipts {
    /// The ids, oldest first.
    #[prost(fixed64, repeated, tag = "1")]
    pub ids: Vec<u64>,
}

impl RequestReceipts {
    pub fn add(&mut self, id: u64) {
        self.ids.push(id);
        let excess = self.ids.len().saturating_sub(MAX_RECEIPTS);
        self.ids.drain(..excess);
    }
}

pub(crate) fn row_key(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:012}")
}

pub(crate) fn decode<M: Message + Default>(row: &Bytes) -> Result<M, CorruptInstance> {
    M::decode(row.clone()).map_err(|_| CorruptInstance)
}

/// The rows that have a prefix, with their numbers.
pub(crate) fn numbered_rows<'a>(
    rows: &'a InstanceRows,
    prefix: &'a str,
) -> impl Iterator<Item = (u64, &'a Bytes)> {
    rows.iter()
        .filter_map(move |(key, row)| Some((key.strip_prefix(prefix)?.parse().ok()?, row)))
}

/// Decodes the events of the history or the inbox. Their rows are numbered from 0 without a gap,
/// and none is empty.
pub(crate) fn decode_events(
    rows: &InstanceRows,
    prefix: &str,
) -> Result<(Vec<HistoryEvent>, EventRows), CorruptInstance> {
    let mut events = Vec::new();
    let mut sizes = Vec::new();
    for number in 0..numbered_rows(rows, prefix).count() as u64 {
        let row = rows.get(&row_key(prefix, number)).ok_or(CorruptInstance)?;
        let list: EventList = decode(row)?;
        if list.events.is_empty() {
            return Err(CorruptInstance);
        }
        sizes.push((list.events.len(), row.len()));
        events.extend(list.events);
    }

    let layout = EventRows {
        stored_events: events.len(),
        sizes,
    };
    Ok((events, layout))
}
