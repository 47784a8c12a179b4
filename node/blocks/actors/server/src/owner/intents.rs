//! Reports the changes of reminders that are lost with a turn, although they may come from another
//! client.
//!
//! With `--commit-at-turn-end`, a turn's writes are *held* until its end. A reminder change without a
//! trace context is held with them, because it may be the turn's own. If it came from another
//! client, that client would never learn that the turn has failed. So the owner commits an
//! *intent*, a record of the change, before it responds, and the turn's commit deletes the intent.
//!
//! Each intent that remains stands for a lost change, even after a crash: the owner logs it,
//! reports a problem, and adds a lost registration to the list of dropped reminders.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem};
use callboard_dapr::reminder::job;
use callboard_machine::limits::MAX_DROP_DATA_BYTES;
use callboard_machine::partition::topic::TopicRow;
use callboard_machine::partition::{ActorOp, IntentId};
use callboard_types::{ActorKey, ActorNames, Epoch, HashRange, Timestamp};
use tokio::sync::{Mutex, mpsc};

use super::gates::writes_discarded;
use super::held_intent::HeldIntent;
use super::reads::OwnerReads;
use super::writes::{OwnerWrites, StateWrite};
use crate::problems::REMINDERS_DROPPED;
use crate::protocol::owner_error::Error;

/// The maximum number of intents that wait for their check. Further ones are left to the next
/// epoch.
const MAX_ENDED: usize = 65_536;
/// The retry delay after the store or the log has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The intents of one epoch.
pub(super) struct ReminderIntents {
    epoch: Epoch,
    range: HashRange,
    /// The intents of the previous epoch whose turns continue in this one.
    inherited: parking_lot::Mutex<BTreeSet<IntentId>>,
    /// The number of the epoch's next intent.
    next_number: AtomicU64,
    /// The intents whose changes are not held any more.
    ended: mpsc::Sender<IntentId>,
    /// The receiving end of `ended`.
    unchecked: Mutex<mpsc::Receiver<IntentId>>,
    reads: OwnerReads,
    writes: Arc<OwnerWrites>,
    problems: NodeProblems,
}

impl ReminderIntents {
    pub fn new(
        epoch: Epoch,
        range: HashRange,
        reads: OwnerReads,
        writes: Arc<OwnerWrites>,
        problems: NodeProblems,
    ) -> Self {
        let (ended, unchecked) = mpsc::channel(MAX_ENDED);
        Self {
            epoch,
            range,
            inherited: Default::default(),
            next_number: AtomicU64::new(0),
            ended,
            unchecked: Mutex::new(unchecked),
            reads,
            writes,
            problems,
        }
    }

    /// Commits an intent for each operation that changes a reminder.
    pub async fn begin(
        &self,
        actor: &ActorKey,
        ops: &[ActorOp],
    ) -> Result<Vec<Arc<HeldIntent>>, Error> {
        let mut intents = Vec::new();
        for change in ops.iter().filter_map(|op| IntentRecord::from_op(actor, op)) {
            let id = IntentId {
                epoch: self.epoch,
                number: self.next_number.fetch_add(1, Ordering::Relaxed),
            };
            self.commit(
                actor,
                vec![ActorOp::Intent {
                    id,
                    record: Some(change.encode()),
                }],
            )
            .await?;

            intents.push(Arc::new(HeldIntent {
                id,
                ended: self.ended.clone(),
            }));
        }
        Ok(intents)
    }

    /// Takes over an intent of an earlier epoch, because its change is still held. Call it before
    /// [`Self::run`].
    pub fn inherit(&self, id: IntentId) -> Arc<HeldIntent> {
        self.inherited.lock().insert(id);
        Arc::new(HeldIntent {
            id,
            ended: self.ended.clone(),
        })
    }

    /// Deletes intents without a report, because their request is not held after all.
    pub async fn cancel(&self, actor: &ActorKey, intents: &[Arc<HeldIntent>]) -> Result<(), Error> {
        if intents.is_empty() {
            return Ok(());
        }
        self.commit(
            actor,
            intents.iter().map(|intent| intent.resolution()).collect(),
        )
        .await
    }

    /// Reports what earlier epochs have left, and then what this one loses. Runs until it is
    /// dropped.
    pub async fn run(&self) {
        let start = IntentId {
            epoch: Epoch::NONE,
            number: 0,
        };
        let end = IntentId {
            epoch: self.epoch,
            number: 0,
        };
        self.report_all(start..end).await;

        let mut unchecked = self.unchecked.lock().await;
        while let Some(id) = unchecked.recv().await {
            self.inherited.lock().remove(&id);
            let next = IntentId {
                number: id.number + 1,
                ..id
            };
            self.report_all(id..next).await;
        }
    }

    /// Reports the stored intents in `ids`, retrying until it succeeds.
    async fn report_all(&self, ids: Range<IntentId>) {
        while let Err(error) = self.try_report_all(&ids).await {
            tracing::debug!(%error, "cannot check for reminders that were lost with their turns");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn try_report_all(&self, ids: &Range<IntentId>) -> Result<(), Error> {
        let mut from = ids.start;
        loop {
            let remaining = from..ids.end;
            let found = self
                .reads
                .scan(move |reader| reader.intents(remaining))
                .await?;
            if found.is_empty() {
                return Ok(());
            }

            for (id, record) in found {
                match IntentRecord::decode(&record) {
                    Some(_) if self.inherited.lock().contains(&id) => {}
                    // Both halves of a split have all intents. The actor's half reports this one,
                    // so only delete it here.
                    Some(change) if !self.range.contains(&change.actor) => {
                        self.commit(&change.actor, vec![ActorOp::Intent { id, record: None }])
                            .await?;
                    }
                    Some(change) => self.report(id, change).await?,
                    None => tracing::error!(
                        ?id,
                        "the record of a reminder that was lost with its turn is damaged"
                    ),
                }
                from = IntentId {
                    number: id.number + 1,
                    ..id
                };
            }
        }
    }

    /// Deletes the intent of a lost change, logs the loss, and records a problem.
    async fn report(&self, id: IntentId, change: IntentRecord) -> Result<(), Error> {
        let IntentRecord {
            actor,
            name,
            registered,
        } = change;
        let resolution = ActorOp::Intent { id, record: None };

        if let Some((due, data)) = registered {
            self.commit(
                &actor,
                vec![
                    resolution,
                    ActorOp::ReminderDiscarded {
                        name: name.clone(),
                        due,
                        data,
                    },
                ],
            )
            .await?;
            tracing::warn!(
                %actor,
                name,
                "a reminder is dropped: it was registered during a turn that has failed"
            );
            self.problems.record(reminders_dropped(&actor), 1);
        } else {
            self.commit(&actor, vec![resolution]).await?;
            tracing::warn!(
                %actor,
                name,
                "a reminder stays: it was deleted during a turn that has failed"
            );
            self.problems.record(writes_discarded(&actor), 1);
        }
        Ok(())
    }

    async fn commit(&self, actor: &ActorKey, ops: Vec<ActorOp>) -> Result<(), Error> {
        self.writes
            .propose(
                actor.clone(),
                StateWrite {
                    author: None,
                    ops,
                    now: clock::wall(),
                },
            )
            .await
    }
}

/// What an intent records.
#[derive(Debug, PartialEq, Eq)]
struct IntentRecord {
    actor: ActorKey,
    name: String,
    /// The first due time, and the data unless it is too large to keep. `None`: the reminder is
    /// deleted.
    registered: Option<(Timestamp, Option<Bytes>)>,
}

impl IntentRecord {
    fn from_op(actor: &ActorKey, op: &ActorOp) -> Option<Self> {
        let name = op.changed_reminder()?.to_owned();
        let ActorOp::PutReminder { spec, due, .. } = op else {
            return Some(Self {
                actor: actor.clone(),
                name,
                registered: None,
            });
        };

        let data = Some(spec.data.clone().unwrap_or_default())
            .filter(|data| data.len() <= MAX_DROP_DATA_BYTES);
        Some(Self {
            actor: actor.clone(),
            name,
            registered: Some((*due, data)),
        })
    }

    /// Encodes the record. The bytes are part of the disk format.
    fn encode(self) -> Bytes {
        let ActorNames {
            namespace,
            actor_type,
            actor_id,
        } = &*self.actor;
        let texts = vec![
            namespace.to_string(),
            actor_type.to_string(),
            actor_id.to_string(),
            self.name,
        ];
        (texts, self.registered).to_row()
    }

    fn decode(record: &Bytes) -> Option<Self> {
        let (texts, registered): (Vec<String>, _) = TopicRow::from_row(record)?;
        let [namespace, actor_type, actor_id, name] = <[String; 4]>::try_from(texts).ok()?;
        Some(Self {
            actor: ActorKey::new(namespace, actor_type, actor_id),
            name,
            registered,
        })
    }
}

/// The problem of a type that has a new entry in the list of dropped reminders.
pub(super) fn reminders_dropped(actor: &ActorKey) -> Problem {
    let (summary, advice) = match job::parse_app_id(&actor.actor_type) {
        Some(app_id) => (
            format!("runs of jobs of {app_id} were dropped"),
            "see why with `callboard jobs`",
        ),
        None => (
            format!("reminders of {} were dropped", actor.actor_type),
            "see why with `callboard reminders`",
        ),
    };
    Problem::new(REMINDERS_DROPPED, summary, advice).with_subject(&*actor.actor_type)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_matches_its_golden_vector() {
        let registered = || Some((Timestamp(5), Some(Bytes::from_static(b"x"))));
        let change = || IntentRecord {
            actor: ActorKey::new("n", "t", "i"),
            name: "r".into(),
            registered: registered(),
        };
        let golden = Bytes::from_static(
            b"\x01\0\0\0\x04\0\0\0\x01n\0\0\0\x01t\0\0\0\x01i\0\0\0\x01r\x01\0\0\0\0\0\0\0\x05\x01\0\0\0\x01x",
        );
        assert_eq!(change().encode(), golden);
        assert_eq!(IntentRecord::decode(&golden), Some(change()));
    }
}
