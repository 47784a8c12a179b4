//! Reads of an app that see uncommitted writes: those of the actor's running turn, and those of
//! earlier turns that it builds on. These writes are *held* in the activation's *output gate* until
//! they are durable.
//!
//! An app's request names the actor, but not the turn. So a read counts as one of the turn if it
//! comes in at the node of the activation's host while the turn runs. Between turns, such a read
//! waits for the pending commits. All other reads see only what is committed, and never come here.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_base::clock;
use callboard_machine::partition::{ActorOp, StateValue, StoredReminder, is_visible};
use callboard_raft::OwnerLease;

use super::gates::{ActivationGate, HeldOp, HeldOps, HeldRow};
use super::reads::OwnerReads;
use crate::protocol::ActorResponse;
use crate::protocol::owner_error::Error;

/// Reads one actor through its gate. The gate is checked before the store: a commit may move a row
/// from one to the other.
pub(super) struct HeldReads<'a> {
    pub gate: Arc<ActivationGate>,
    pub reads: &'a OwnerReads,
    pub lease: &'a OwnerLease,
}

impl HeldReads<'_> {
    pub async fn state(self, key: &str) -> Result<ActorResponse, Error> {
        let row = HeldRow::State(key.to_owned());
        let held_value = self
            .read_gate(|held| held.get(&row).map(value_after))
            .await?;
        let value = match held_value.flatten() {
            Some(value) => value,
            None => self.reads.state(&self.gate.actor, key).await?,
        };
        Ok(ActorResponse::State(value))
    }

    pub async fn reminder(self, name: &str) -> Result<ActorResponse, Error> {
        let row = HeldRow::Reminder(name.to_owned());
        let held_reminder = self
            .read_gate(|held| held.get(&row).map(reminder_after))
            .await?;
        let reminder = match held_reminder.flatten() {
            Some(reminder) => reminder,
            None => self.reads.reminder(&self.gate.actor, name).await?,
        };
        Ok(ActorResponse::Reminder(reminder))
    }

    /// The first `limit` reminders, ordered by name.
    pub async fn reminders(self, limit: usize) -> Result<ActorResponse, Error> {
        let held = self.read_gate(held_reminders).await?.unwrap_or_default();
        // Read more than `limit`, because held deletions may remove some of the stored ones.
        let deleted = held.values().filter(|reminder| reminder.is_none()).count();
        let stored = self
            .reads
            .reminders(&self.gate.actor, limit.saturating_add(deleted))
            .await?;

        let mut all: BTreeMap<_, _> = stored
            .into_iter()
            .map(|(name, reminder)| (name, Some(reminder)))
            .collect();
        all.extend(held);
        let existing = all
            .into_iter()
            .filter_map(|(name, reminder)| Some((name, reminder?)));
        Ok(ActorResponse::Reminders(existing.take(limit).collect()))
    }

    /// Applies `read` to the gate. If no turn runs, waits for the pending commits and returns
    /// `None`.
    async fn read_gate<R>(&self, read: impl Fn(&HeldOps) -> R) -> Result<Option<R>, Error> {
        let (found, latest) = {
            let held = self.gate.held();
            (held.is_in_turn().then(|| read(&held)), held.latest_commit())
        };
        if found.is_none() {
            self.gate.wait_until(move |held| held.outcome(latest)).await;
        }

        self.lease.check()?;
        Ok(found)
    }
}

/// Returns the reminders that held operations change, by name. A deleted one is `None`.
pub(super) fn held_reminders(held: &HeldOps) -> BTreeMap<String, Option<StoredReminder>> {
    let mut reminders = BTreeMap::new();
    for write in held.values() {
        if let ActorOp::PutReminder { name, .. } | ActorOp::DeleteReminder { name } = &write.op {
            reminders.insert(name.clone(), reminder_after(write));
        }
    }
    reminders
}

/// Returns the value after a held operation, or `None` if the key is deleted or has expired. It has
/// no revision yet, because it is not in the log.
pub(super) fn value_after(held: &HeldOp) -> Option<StateValue> {
    let ActorOp::Upsert {
        value, expires_at, ..
    } = &held.op
    else {
        return None;
    };
    let value = StateValue {
        value: value.clone(),
        expires_at: *expires_at,
        revision: 0,
    };
    is_visible(&value, clock::wall()).then_some(value)
}

/// Returns the reminder after a held operation. It has no version yet, because it is not in the
/// log.
fn reminder_after(held: &HeldOp) -> Option<StoredReminder> {
    let ActorOp::PutReminder { spec, due, .. } = &held.op else {
        return None;
    };
    Some(StoredReminder {
        spec: spec.clone(),
        reminder_version: 0,
        occurrence: 1,
        due: *due,
        registered: held.now,
        dropped: 0,
        skipped: 0,
    })
}
