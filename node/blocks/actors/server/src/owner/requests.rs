//! Handles an [`ActorRequest`] at the owner of the actor. Requests from this node and from other
//! nodes are handled in the same way.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::pin_in_place;
use callboard_dapr::reminder::{ReminderPlan, StoredSchedule};
use callboard_machine::partition::{ActorOp, CommandRejection, ReminderSpec};
use callboard_types::{ActorKey, HashRange, NodeId, SHARDS_NAMESPACE, Timestamp};
use futures_util::future::BoxFuture;

use super::context::OwnerContext;
use super::host_catalog::HostCatalog;
use super::import::OwnerImport;
use super::reads::OwnerReads;
use super::scheduler::TurnScheduler;
use super::services::EpochServices;
use super::turn::TurnRunner;
use super::writes::{COMMIT_TIMEOUT, OwnerWrites, StateWrite};
use crate::protocol::load::{BatchOutcome, PartitionLoad};
use crate::protocol::owner_error::Error;
use crate::protocol::{ActorRequest, ActorResponse};

/// How long a *last save*, the state that an app writes while its node stops, waits for the end of
/// the actor's activation. The app has already responded to its `DELETE`.
const ACTIVATION_END_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Checks each request of one epoch, and passes it to the type whose job it is.
pub(crate) struct OwnerRequests {
    range: HashRange,
    scheduler: Arc<TurnScheduler>,
    turns: Arc<TurnRunner>,
    writes: Arc<OwnerWrites>,
    reads: OwnerReads,
    services: Arc<EpochServices>,
    node: NodeId,
    catalog: Arc<HostCatalog>,
    max_clock_offset: Duration,
    /// How many reminders an actor may have.
    max_reminders: usize,
}

impl OwnerRequests {
    pub(super) fn new(
        context: &OwnerContext,
        range: HashRange,
        scheduler: Arc<TurnScheduler>,
        turns: Arc<TurnRunner>,
        writes: Arc<OwnerWrites>,
        reads: OwnerReads,
        services: Arc<EpochServices>,
    ) -> Self {
        Self {
            range,
            scheduler,
            turns,
            writes,
            reads,
            services,
            node: context.node,
            catalog: context.hosts.catalog().clone(),
            max_clock_offset: context.max_clock_offset,
            max_reminders: context.limits.reminders_per_actor,
        }
    }

    /// Handles one request about an actor.
    ///
    /// The future is boxed, so that it is not compiled again in each crate that calls actors.
    pub fn handle<'a>(
        &'a self,
        actor: &'a ActorKey,
        request: &'a ActorRequest,
    ) -> BoxFuture<'a, Result<ActorResponse, Error>> {
        pin_in_place(|| self.check_and_run(actor, request))
    }

    /// Checks a request, and runs it.
    ///
    /// Rare requests are boxed: otherwise each call would copy a future that is large enough for
    /// them.
    async fn check_and_run(
        &self,
        actor: &ActorKey,
        request: &ActorRequest,
    ) -> Result<ActorResponse, Error> {
        self.check_request(actor, request)?;

        match request {
            ActorRequest::Turn(turn) => self
                .turns
                .run(turn.clone())
                .await
                .map(ActorResponse::Response),
            ActorRequest::Commit { author, ops, now } => {
                self.commit_ops(
                    actor,
                    StateWrite {
                        author: *author,
                        ops: ops.clone(),
                        now: *now,
                    },
                )
                .await
            }
            ActorRequest::LastSave { ops, now } => {
                Box::pin(self.ensure_inactive(actor)).await?;
                Box::pin(self.commit_last_save(actor, unauthored_write(ops.clone(), *now))).await
            }
            ActorRequest::State { key, app } => {
                match self.turns.commits.held_reads_for(actor, *app) {
                    Some(held) => Box::pin(held.state(key)).await,
                    None => Ok(ActorResponse::State(self.reads.state(actor, key).await?)),
                }
            }
            ActorRequest::Reminder { name, app } => {
                match self.turns.commits.held_reads_for(actor, *app) {
                    Some(held) => Box::pin(held.reminder(name)).await,
                    None => Ok(ActorResponse::Reminder(
                        self.reads.reminder(actor, name).await?,
                    )),
                }
            }
            ActorRequest::Reminders { limit, app } => {
                match self.turns.commits.held_reads_for(actor, *app) {
                    Some(held) => Box::pin(held.reminders(*limit)).await,
                    None => Ok(ActorResponse::Reminders(
                        Box::pin(self.reads.reminders(actor, *limit)).await?,
                    )),
                }
            }
            ActorRequest::Delete { begins_by } => {
                let write = || unauthored_write(vec![ActorOp::DeleteActor], clock::wall());
                Box::pin(self.turns.write_exclusively(actor, *begins_by, write)).await?;
                Ok(ActorResponse::Done)
            }
            ActorRequest::Edit { ops, begins_by } => {
                self.writes.check_disk(ops)?;
                let ops = ops.clone();
                let write = move || unauthored_write(ops, clock::wall());
                Box::pin(self.turns.write_exclusively(actor, *begins_by, write)).await?;
                Ok(ActorResponse::Done)
            }
            ActorRequest::Import {
                ops,
                terms,
                begins_by,
            } => Ok(ActorResponse::Imported(
                Box::pin(self.import().run(actor, ops, *terms, *begins_by)).await?,
            )),
            ActorRequest::Service(request) => Box::pin(self.services.handle_request(request))
                .await
                .map(ActorResponse::Service),
        }
    }

    /// Refuses a request that belongs to another partition, or that a restore holds back.
    fn check_request(&self, actor: &ActorKey, request: &ActorRequest) -> Result<(), Error> {
        // Only its owner may serve a key. The router may have sent the request here because it does
        // not know of a split yet.
        if let ActorRequest::Service(request) = request {
            self.expect_range(request.range)?;
        } else if !self.range.contains(actor) {
            return Err(Error::NotServing(self.range.partition));
        }

        if self.is_blocked_by_restore(actor, request) {
            return Err(CommandRejection::Restoring.into());
        }
        Ok(())
    }

    /// Refuses a request about all keys of `range`, unless the partition has exactly those.
    pub fn expect_range(&self, range: HashRange) -> Result<(), Error> {
        if range == self.range {
            Ok(())
        } else {
            Err(Error::NotServing(range.partition))
        }
    }

    /// Whether a restore keeps the request from its actor. The log checks each write again.
    fn is_blocked_by_restore(&self, actor: &ActorKey, request: &ActorRequest) -> bool {
        let hold = self.writes.restore_hold();
        match request {
            ActorRequest::Commit { ops, .. } => hold.refuses(actor, ops),
            ActorRequest::Import { terms, .. } => !hold.admits(terms.run, actor),
            // The rows of topic shards stay readable, because a node needs its consumer groups from
            // them in order to start.
            ActorRequest::State { .. } => {
                hold.covers(actor) && &*actor.namespace != SHARDS_NAMESPACE
            }
            ActorRequest::Turn(_)
            | ActorRequest::LastSave { .. }
            | ActorRequest::Reminder { .. }
            | ActorRequest::Reminders { .. }
            | ActorRequest::Delete { .. }
            | ActorRequest::Edit { .. } => hold.covers(actor),
            ActorRequest::Service(_) => false,
        }
    }

    /// Writes the rows of many actors in one entry: see [`OwnerImport::load`].
    pub async fn load(&self, load: &PartitionLoad) -> Result<BatchOutcome, Error> {
        self.import().load(load).await
    }

    pub(super) fn import(&self) -> OwnerImport<'_> {
        OwnerImport {
            reads: &self.reads,
            writes: &self.writes,
            turns: &self.turns,
            services: &self.services,
            max_reminders: self.max_reminders,
        }
    }

    async fn commit_ops(
        &self,
        actor: &ActorKey,
        write: StateWrite,
    ) -> Result<ActorResponse, Error> {
        let write = self.prepare_write(actor, write).await?;
        if let Some(gate) = self.scheduler.gates.get(actor) {
            return Box::pin(self.turns.commits.write(gate, write))
                .await
                .map(|()| ActorResponse::Done);
        }
        await_commit(self.writes.commit(actor, write)).await
    }

    /// Commits the last save of an actor whose activation has ended.
    ///
    /// An app may begin to host the actor during the commit. Its first turn must not begin with the
    /// state from before this save.
    async fn commit_last_save(
        &self,
        actor: &ActorKey,
        write: StateWrite,
    ) -> Result<ActorResponse, Error> {
        let write = self.prepare_write(actor, write).await?;
        await_commit(self.writes.commit_inactive(actor, write)).await
    }

    /// Checks the limits of a write, and corrects its times.
    async fn prepare_write(
        &self,
        actor: &ActorKey,
        write: StateWrite,
    ) -> Result<StateWrite, Error> {
        self.writes.check_disk(&write.ops)?;
        self.check_reminder_limit(actor, &write.ops).await?;

        let has_expiry = write.ops.iter().any(|op| {
            matches!(
                op,
                ActorOp::Upsert {
                    expires_at: Some(_),
                    ..
                }
            )
        });
        let lead = if has_expiry {
            self.writes.log_clock_lead(self.max_clock_offset).await?
        } else {
            Duration::ZERO
        };

        // A conditional write uses the owner's clock. A key that a read has shown as expired must
        // be expired for the condition, too, and a lock must not end early because the clock of its
        // holder's node is behind.
        let is_conditional = write
            .ops
            .iter()
            .any(|op| matches!(op, ActorOp::Expect { .. }));
        let max_offset = if is_conditional {
            Duration::ZERO
        } else {
            self.max_clock_offset
        };
        let write = correct_times(actor, write, clock::wall(), max_offset);
        Ok(extend_expiries(write, lead))
    }

    /// Waits until the actor's activation has ended, for [`ACTIVATION_END_TIMEOUT`] at most.
    /// Refuses if another app hosts the type: the actor may have been active there since, and this
    /// save must not replace newer state.
    async fn ensure_inactive(&self, actor: &ActorKey) -> Result<(), Error> {
        let ended = async {
            while self.scheduler.has_activation(actor) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let has_ended = tokio::time::timeout(ACTIVATION_END_TIMEOUT, ended)
            .await
            .is_ok();

        if !has_ended || self.may_be_hosted(actor) {
            Err(Error::Fenced)
        } else {
            Ok(())
        }
    }

    /// Whether an app may activate the actor: the app of another node, or this node's own app
    /// unless the node stops.
    fn may_be_hosted(&self, actor: &ActorKey) -> bool {
        let hosts = &self.catalog;
        hosts.is_hosted_elsewhere(actor)
            || (hosts.hosts(self.node, actor) && !self.scheduler.table().owner.is_stopping())
    }

    /// Refuses a new reminder if the actor already has as many as it may.
    async fn check_reminder_limit(&self, actor: &ActorKey, ops: &[ActorOp]) -> Result<(), Error> {
        let limit = self.max_reminders;
        for op in ops {
            if let ActorOp::PutReminder { name, .. } = op
                && Box::pin(self.reads.reminder(actor, name)).await?.is_none()
            {
                Box::pin(self.reads.admit_reminders(actor, 0, 1, limit)).await?;
            }
        }
        Ok(())
    }
}

/// Builds a write that belongs to no activation.
fn unauthored_write(ops: Vec<ActorOp>, now: Timestamp) -> StateWrite {
    StateWrite {
        author: None,
        ops,
        now,
    }
}

/// Waits for a commit, for [`COMMIT_TIMEOUT`] at most. After that, the write continues without its
/// caller.
async fn await_commit(
    committed: impl Future<Output = Result<(), Error>>,
) -> Result<ActorResponse, Error> {
    let result = tokio::time::timeout(COMMIT_TIMEOUT, committed).await;
    result.unwrap_or_else(|_| Err(Error::Unknown("the partition's log does not answer".into())))?;
    Ok(ActorResponse::Done)
}

/// Moves the time of a write back to `wall` if it is ahead, however little. The clock of the log
/// follows that time, so a sender could otherwise make the values and locks of all namespaces in
/// the partition expire early.
pub(crate) fn cap_write_time(actor: &ActorKey, request: &mut ActorRequest, wall: Timestamp) {
    if let ActorRequest::Commit { ops, now, .. } | ActorRequest::LastSave { ops, now } = request
        && *now > wall
    {
        let write = unauthored_write(std::mem::take(ops), *now);
        *ops = correct_times(actor, write, wall, Duration::ZERO).ops;
        *now = wall;
    }
}

/// Replaces the times of a write if the clock of the node where it came in is off by more than
/// `max_offset`. They are then relative to the owner's clock, which is checked: a node whose clock
/// is off owns nothing. A wrong time in the log would make keys expire too early or too late.
fn correct_times(
    actor: &ActorKey,
    write: StateWrite,
    wall: Timestamp,
    max_offset: Duration,
) -> StateWrite {
    let sender_time = write.now;
    let offset = wall
        .saturating_since(sender_time)
        .max(sender_time.saturating_since(wall));
    if offset <= max_offset {
        return write;
    }

    let ops = write.ops.into_iter().map(|op| match op {
        ActorOp::Upsert {
            key,
            value,
            expires_at,
        } => {
            let expires_at =
                expires_at.map(|at| wall.saturating_add(at.saturating_since(sender_time)));
            ActorOp::Upsert {
                key,
                value,
                expires_at,
            }
        }
        ActorOp::PutReminder {
            name,
            spec,
            due,
            overwrite,
        } => {
            let texts = (&*spec.due_time, &*spec.period, &*spec.ttl);
            match StoredSchedule::read(&actor.actor_type, texts, spec.repeats, wall) {
                Ok(schedule) => {
                    let ReminderPlan {
                        due, expires_at, ..
                    } = schedule.plan();
                    let spec = ReminderSpec { expires_at, ..spec };
                    ActorOp::PutReminder {
                        name,
                        spec,
                        due,
                        overwrite,
                    }
                }
                // By the owner's clock the schedule has no occurrence. By the other clock it had
                // one, so keep that.
                Err(_) => ActorOp::PutReminder {
                    name,
                    spec,
                    due,
                    overwrite,
                },
            }
        }
        op @ (ActorOp::Delete { .. }
        | ActorOp::Expect { .. }
        | ActorOp::DeleteReminder { .. }
        | ActorOp::ReminderFired { .. }
        | ActorOp::ReminderDropped { .. }
        | ActorOp::ReminderDiscarded { .. }
        | ActorOp::Intent { .. }
        | ActorOp::DeleteActor
        | ActorOp::Key(_)
        | ActorOp::Topic { .. }) => op,
    });

    StateWrite {
        author: write.author,
        ops: ops.collect(),
        now: wall,
    }
}

/// Adds `lead`, by which the log's clock is ahead of the owner's, to each expiry. Values expire by
/// the log's clock, so they would otherwise expire this much too early.
fn extend_expiries(mut write: StateWrite, lead: Duration) -> StateWrite {
    for op in &mut write.ops {
        if let ActorOp::Upsert {
            expires_at: Some(end),
            ..
        } = op
        {
            *end = end.saturating_add(lead);
        }
    }
    write
}

#[cfg(test)]
mod tests {
    use callboard_types::FailurePolicy;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn spec(due_time: &str) -> ReminderSpec {
        ReminderSpec {
            data: None,
            due_time: due_time.to_owned(),
            period: String::new(),
            ttl: String::new(),
            repeats: None,
            expires_at: None,
            policy: FailurePolicy::default(),
        }
    }

    /// Stamps a write with a key that expires after a minute and a reminder. Returns the times of
    /// the write, the expiry and the reminder.
    fn stamped_by(
        then: Timestamp,
        wall: Timestamp,
        due_time: &str,
        due: Timestamp,
    ) -> (Timestamp, Timestamp, Timestamp) {
        let expires_at = Some(then.saturating_add(60 * SECOND));
        let ops = vec![
            ActorOp::Upsert {
                key: "k".into(),
                value: "v".into(),
                expires_at,
            },
            ActorOp::PutReminder {
                name: "r".into(),
                spec: spec(due_time),
                due,
                overwrite: true,
            },
        ];
        let write = correct_times(
            &ActorKey::new("default", "Cat", "a"),
            StateWrite {
                author: None,
                ops,
                now: then,
            },
            wall,
            SECOND,
        );
        match &write.ops[..] {
            [
                ActorOp::Upsert {
                    expires_at: Some(expires_at),
                    ..
                },
                ActorOp::PutReminder { due, .. },
            ] => (write.now, *expires_at, *due),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_capped_write_never_sets_the_clock_of_the_log_ahead() {
        let wall = Timestamp::from_secs(1_700_000_000);
        let write = |now: Timestamp| {
            let ops = vec![ActorOp::Upsert {
                key: "k".into(),
                value: "v".into(),
                expires_at: Some(now.saturating_add(SECOND)),
            }];
            (ops, now)
        };
        let behind = Timestamp(wall.0 - 1);

        for (sent, expected) in [(Timestamp(wall.0 + 1), wall), (behind, behind)] {
            let (ops, now) = write(sent);
            let mut request = ActorRequest::LastSave { ops, now };
            cap_write_time(&ActorKey::new("dev", "Cat", "a"), &mut request, wall);

            let ActorRequest::LastSave { ops, now } = request else {
                panic!("{request:?}");
            };
            assert_eq!((ops, now), write(expected));
        }
    }

    #[test]
    fn a_write_from_a_node_with_a_wrong_clock_keeps_its_delays() {
        let noon = Timestamp::from_secs(1_700_000_000);
        let after = |seconds| noon.saturating_add(SECOND * seconds);
        for then in [after(0), Timestamp::from_secs(1_700_007_200)] {
            let wall = after(100);
            let due = then.saturating_add(20 * SECOND);
            assert_eq!(
                stamped_by(then, wall, "20s", due),
                (wall, after(160), after(120))
            );
            let instant = after(400);
            assert_eq!(
                stamped_by(then, wall, "2023-11-14T22:20:00Z", instant).2,
                instant,
                "an absolute time stays the same"
            );
        }
        // The clocks agree, and the write was on its way for a second.
        let due = after(20);
        assert_eq!(
            stamped_by(noon, after(1), "20s", due),
            (noon, after(60), due)
        );
    }
}
