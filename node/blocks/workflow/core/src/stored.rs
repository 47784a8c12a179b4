//! The stored state of a workflow instance, and the operations that bring it up to date.
//!
//! A commit is the difference between the instance in memory and what is stored. No transition
//! writes a row or sets a reminder by itself, so none can forget one. The reminders are the
//! *alarm*, for the next thing that is due, and a *wake-up* for each app that the instance has work
//! for, unless that work has an entry in a queue.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_machine::partition::ActorOp;
use callboard_proto::taskhub::HistoryEvent;
use callboard_types::{ActorKey, Timestamp};
use prost::Message;

use crate::execution::Execution;
use crate::index::{self, IndexEntry, delete_entry, put_entry};
use crate::keys::{InstanceKey, put_reminder};
use crate::notes::ExecutionNote;
use crate::queue::QueueEntry;
use crate::rows::{
    EventList, EventRows, HISTORY, INBOX, InstanceRows, META_KEY, PROPAGATED_KEY, RECEIPTS_KEY,
    RequestReceipts, numbered_rows, row_key,
};

/// The name of the one reminder of an instance.
const ALARM: &str = "alarm";
/// The delay of a wake-up. Most work ends within this time, so its wake-up never fires.
const WAKE_UP_DELAY: Duration = Duration::from_millis(500);
/// The number of rows at which the last rows of a history or an inbox are merged. A purge can then
/// name all rows in one command.
const MAX_EVENT_ROWS: usize = 768;
/// How many outdated queue entries one commit deletes. Further ones are found again.
const MAX_ORPHANS: usize = 8;

/// The kind of changes that wait for the next commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Uncommitted {
    /// The store is up to date.
    Nothing,
    /// Only outcomes of messages, and entries in queues. If they are lost, the messages are sent
    /// again, and the work is found by its former entry or wake-up.
    Bookkeeping,
    /// A step of the instance. No activity, message or response may leave before the commit.
    Step,
}

/// One step of an instance, which is one entry of the log.
#[derive(Debug, Default)]
pub struct InstanceCommit {
    /// The operations on the instance's own key.
    pub ops: Vec<ActorOp>,
    /// Its entries in the index and in queues, and its wake-ups.
    pub companions: Vec<(ActorKey, ActorOp)>,
    /// Notes for spans and metrics. They are valid once the entry is applied.
    pub notes: Vec<ExecutionNote>,
}

/// What is known of the stored alarm.
#[derive(Debug, Default, PartialEq)]
pub(crate) enum StoredAlarm {
    Known(Option<Timestamp>),
    /// The next commit replaces or deletes it.
    #[default]
    Unknown,
}

/// A summary of an instance's stored rows, against which a commit is computed.
#[derive(Debug, Default)]
pub(crate) struct StoredInstance {
    /// The stored index entry, or `None` if there is no meta row.
    index: Option<IndexEntry>,
    history_rows: usize,
    inbox_rows: usize,
    queued: Vec<QueueEntry>,
    /// The keys of stored queue entries that the meta row does not have.
    orphans: Vec<ActorKey>,
    /// The execution whose propagated history is stored.
    propagated_execution: Option<String>,
    receipts: RequestReceipts,
    /// Whether the row of the receipts may have an expiry, which the next commit must update.
    receipts_may_expire: bool,
    pub wake_ups: BTreeSet<String>,
    pub alarm: StoredAlarm,
}

impl StoredInstance {
    pub fn from_rows(
        rows: &InstanceRows,
        execution: Option<&Execution>,
        receipts: RequestReceipts,
    ) -> Self {
        Self {
            index: execution.map(|execution| execution.meta.index_entry()),
            history_rows: numbered_rows(rows, HISTORY).count(),
            inbox_rows: numbered_rows(rows, INBOX).count(),
            queued: execution.map_or_else(Vec::new, |execution| execution.meta.queued.clone()),
            propagated_execution: if rows.contains_key(PROPAGATED_KEY) {
                execution.map(|current| current.id().to_owned())
            } else {
                None
            },
            receipts,
            receipts_may_expire: execution.is_none(),
            ..Self::default()
        }
    }

    /// Notes a queue entry that a scan has found. Returns whether it is outdated, so that the next
    /// commit must delete it.
    pub fn note_queue_entry(&mut self, key: &InstanceKey, found: &ActorKey) -> bool {
        let is_current = |entry: &QueueEntry| entry.companion_key(key) == *found;
        let is_orphan = !self.queued.iter().any(is_current) && self.orphans.len() < MAX_ORPHANS;
        if is_orphan {
            self.orphans.push(found.clone());
        }
        is_orphan
    }

    pub fn write_queue_entries(
        &mut self,
        key: &InstanceKey,
        entries: Vec<QueueEntry>,
        commit: &mut InstanceCommit,
    ) {
        let removed = self.queued.iter().filter(|old| !entries.contains(old));
        let removed = removed.map(|entry| entry.companion_key(key));
        let added = entries.iter().filter(|new| !self.queued.contains(new));
        let added = added.map(|entry| entry.companion_key(key));

        let deletes = self.orphans.drain(..).chain(removed).map(delete_entry);
        commit
            .companions
            .extend(deletes.chain(added.map(put_entry)));
        self.queued = entries;
    }

    pub fn write_execution(
        &mut self,
        key: &InstanceKey,
        execution: Option<&mut Execution>,
        commit: &mut InstanceCommit,
    ) {
        let ops = &mut commit.ops;
        let inherited = execution
            .as_ref()
            .and_then(|current| Some((current.id(), current.history.inherited()?)));
        if inherited.map(|(id, _)| id) != self.propagated_execution.as_deref() {
            ops.push(match inherited {
                Some((_, row)) => upsert(PROPAGATED_KEY, row, None),
                None => delete(PROPAGATED_KEY),
            });
            self.propagated_execution = inherited.map(|(id, _)| id.to_owned());
        }

        let entry = execution
            .as_ref()
            .map(|execution| execution.meta.index_entry());
        if let Some(execution) = execution {
            write_events(
                HISTORY,
                execution.history.events(),
                &mut execution.history_rows,
                &mut self.history_rows,
                ops,
            );
            write_events(
                INBOX,
                &execution.inbox,
                &mut execution.inbox_rows,
                &mut self.inbox_rows,
                ops,
            );
            execution.meta.history_rows = self.history_rows as u64;
            ops.push(upsert(META_KEY, &execution.meta, None));
        } else {
            // Writing no events deletes all their rows.
            let no_rows = &mut EventRows::default();
            write_events(HISTORY, &[], no_rows, &mut self.history_rows, ops);
            write_events(INBOX, &[], no_rows, &mut self.inbox_rows, ops);
            ops.push(delete(META_KEY));
        }

        commit
            .companions
            .extend(index::changes(key, self.index.as_ref(), entry.as_ref()));
        self.index = entry;
    }

    pub fn write_receipts(
        &mut self,
        receipts: &RequestReceipts,
        expires_at: Option<Timestamp>,
        ops: &mut Vec<ActorOp>,
    ) {
        let has_new_expiry =
            !receipts.ids.is_empty() && (expires_at.is_some() || self.receipts_may_expire);
        if *receipts != self.receipts || has_new_expiry {
            ops.push(if receipts.ids.is_empty() {
                delete(RECEIPTS_KEY)
            } else {
                upsert(RECEIPTS_KEY, receipts, expires_at)
            });
            self.receipts.clone_from(receipts);
            self.receipts_may_expire = expires_at.is_some();
        }
    }

    pub fn write_wake_ups(
        &mut self,
        key: &InstanceKey,
        apps: BTreeSet<String>,
        now: Timestamp,
        commit: &mut InstanceCommit,
    ) {
        let due = now.saturating_add(WAKE_UP_DELAY);
        commit.companions.extend(
            apps.difference(&self.wake_ups)
                .map(|app| key.put_wake_up(app, due)),
        );
        commit.companions.extend(
            self.wake_ups
                .difference(&apps)
                .map(|app| key.delete_wake_up(app)),
        );
        self.wake_ups = apps;
    }

    pub fn write_alarm(&mut self, due: Option<Timestamp>, ops: &mut Vec<ActorOp>) {
        if self.alarm != StoredAlarm::Known(due) {
            self.alarm = StoredAlarm::Known(due);
            ops.push(match due {
                Some(due) => put_reminder(ALARM, due),
                None => ActorOp::DeleteReminder {
                    name: ALARM.to_owned(),
                },
            });
        }
    }
}

/// Adds one row with the events that `rows` does not have, and deletes the rows that it replaces.
/// `row_count` is the number of rows in the store.
fn write_events(
    prefix: &str,
    events: &[HistoryEvent],
    rows: &mut EventRows,
    row_count: &mut usize,
    ops: &mut Vec<ActorOp>,
) {
    debug_assert!(
        rows.stored_events <= events.len(),
        "the stored events are a prefix of those in memory"
    );

    if rows.stored_events == 0 {
        rows.sizes.clear();
    }

    if rows.stored_events < events.len() {
        if rows.sizes.len() >= MAX_EVENT_ROWS {
            rows.reopen_last_rows();
        }

        let list = EventList {
            events: events[rows.stored_events..].to_vec(),
        };
        ops.push(upsert(
            row_key(prefix, rows.sizes.len() as u64),
            &list,
            None,
        ));
        rows.sizes.push((list.events.len(), list.encoded_len()));
        rows.stored_events = events.len();
    }

    let replaced = rows.sizes.len()..*row_count;
    ops.extend(replaced.map(|number| delete(row_key(prefix, number as u64))));
    *row_count = rows.sizes.len();
}

fn upsert(key: impl Into<String>, row: &impl Message, expires_at: Option<Timestamp>) -> ActorOp {
    ActorOp::Upsert {
        key: key.into(),
        value: row.encode_to_vec().into(),
        expires_at,
    }
}

fn delete(key: impl Into<String>) -> ActorOp {
    ActorOp::Delete { key: key.into() }
}
