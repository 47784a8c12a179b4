//! Commits the writes of actors. The owner proposes a command under its epoch, and responds when
//! the command has been applied. A write continues if its caller leaves.
//!
//! The write of an activation is first *announced* to the actor's mailbox, which starts no further
//! turn until the outcome is known. This module also decides whether the disk has space for a
//! write.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::mailbox::{TurnEnd, WriteOutcome};
use callboard_actors_core::owner::WriteRefusal;
use callboard_base::clock;
use callboard_base::tasks::{Tasks, pin_in_place};
use callboard_cluster_core::clocks::LogClockLead;
use callboard_dapr::reminder::job;
use callboard_machine::partition::topic::TopicOp;
use callboard_machine::partition::{
    self, ActorCommand, ActorOp, BatchCommand, PartitionCommand, PartitionResponse, RestoreHold,
};
use callboard_os::disk_space::{DiskMonitor, TopicPressure};
use callboard_raft::{OwnerLease, PartitionReplica, ProposeError};
use callboard_types::{Activation, ActorKey, GroupId, ShardKey, Timestamp};
use callboard_util::wall_clock::JUMP_QUARANTINE;
use tokio::sync::Notify;

use super::context::OwnerContext;
use super::scheduler::{StartedTurn, TurnScheduler};
use super::table::EpochOwner;
use crate::protocol::WriteAuthor;
use crate::protocol::load::{LoadedActor, PartitionLoad};
use crate::protocol::owner_error::Error;

/// The delay before a command that did not enter the log is proposed again.
const PROPOSE_RETRY_DELAY: Duration = Duration::from_millis(20);
/// The time within which a claim lowers the log's clock after the wall clock was set back.
const CLOCK_CORRECTION_TIMEOUT: Duration = JUMP_QUARANTINE.saturating_mul(2);
/// How long a write waits for the log. A leader that has just lost its majority still accepts
/// commands, and responds only when the majority is back.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a response or a commit waits if the owner lease has lapsed and may still be renewed. In
/// an overloaded cluster the renewal can take seconds.
pub(super) const LEASE_CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of *companions* in one entry: keys with index rows about an actor, which
/// change together with it. Their keys add less than 1 MiB to it.
const MAX_COMPANIONS: usize = 160;

/// Operations on one actor that become one command in the log.
pub(super) struct StateWrite {
    /// The activation that makes the write, or `None` if the write comes from the node itself or
    /// from outside the actor.
    pub author: Option<WriteAuthor>,
    pub ops: Vec<ActorOp>,
    /// The wall-clock time against which relative times were resolved.
    pub now: Timestamp,
}

/// The writes of one epoch. Every command of an actor enters the log here.
pub(super) struct OwnerWrites {
    partition: PartitionReplica,
    lease: OwnerLease,
    scheduler: Arc<TurnScheduler>,
    /// Notified when the outcome of a write is known, and when the epoch ends.
    settled: Notify,
    /// How long a command is proposed again while the log is not ready.
    retry_timeout: Duration,
    disk: DiskMonitor,
    tasks: Tasks,
}

impl OwnerWrites {
    pub fn new(
        context: &OwnerContext,
        partition: PartitionReplica,
        lease: OwnerLease,
        scheduler: Arc<TurnScheduler>,
    ) -> Self {
        Self {
            partition,
            lease,
            scheduler,
            settled: Notify::new(),
            retry_timeout: context.limits.retry_for,
            disk: context.disk.clone(),
            tasks: context.tasks.clone(),
        }
    }

    /// Wakes an idle partition, so that the write of a turn need not wait for that.
    pub fn expect_write(&self) {
        self.partition.expect_write();
    }

    /// Refuses to store more while the disk is nearly full, and events while the topics are over
    /// their budget.
    pub fn check_disk(&self, ops: &[ActorOp]) -> Result<(), Error> {
        // The job of a cron binding is made again at each start.
        let is_cron_job = matches!(
            ops,
            [ActorOp::PutReminder { name, .. }] if job::is_cron_binding_job(name)
        );
        if added_bytes(ops) > 0 && !(is_cron_job && self.disk.missing_reason().is_some()) {
            self.check_disk_space()?;
        }

        for op in ops {
            if let ActorOp::Topic {
                shard,
                op: TopicOp::Publish { .. },
            } = op
                && !self.accepts_events(shard)?
            {
                return Err(Error::TopicBudgetFull(shard.topic.name.to_string()));
            }
        }
        Ok(())
    }

    /// Refuses a write while a disk of the partition is nearly full, or this node has none.
    pub fn check_disk_space(&self) -> Result<(), Error> {
        if let Some(reason) = self.disk.missing_reason() {
            return Err(Error::Forbidden(reason.to_owned()));
        }
        let group = GroupId::Partition(self.partition.id());
        if self.disk.is_short_for(group) {
            Err(Error::DiskFull)
        } else {
            Ok(())
        }
    }

    /// Whether the topics exceed their share of a disk that has a replica of the partition.
    pub fn are_topics_over_budget(&self) -> bool {
        let group = GroupId::Partition(self.partition.id());
        self.disk.topic_pressure_for(group) != TopicPressure::WithinBudget
    }

    /// Whether the disk budget of topics allows more events in this shard.
    fn accepts_events(&self, shard: &ShardKey) -> Result<bool, Error> {
        let group = GroupId::Partition(self.partition.id());
        match self.disk.topic_pressure_for(group) {
            TopicPressure::WithinBudget => Ok(true),
            TopicPressure::OverBudget => {
                let head = self
                    .partition
                    .reader()
                    .head(shard)
                    .map_err(|error| Error::Storage(error.to_string()))?;
                Ok(head.backlog_bytes() <= TopicPressure::BACKLOG_BYTES)
            }
            TopicPressure::AtLimit => Ok(false),
        }
    }

    /// Waits until a disk check finds that a replica of the partition needs the space that retained
    /// events occupy.
    pub async fn eviction_due(&self) {
        loop {
            clock::next_beat(self.disk.check_interval()).await;
            let group = GroupId::Partition(self.partition.id());
            if self.disk.should_evict_events_for(group) {
                return;
            }
        }
    }

    /// Refuses to add rows or to copy stored events while the disk is full. While it is only nearly
    /// full, copies may use the reserve, because the originals are trimmed afterwards.
    pub fn check_space_for_copies(&self, ops: &[ActorOp]) -> Result<(), Error> {
        let needs_space = |op: &ActorOp| {
            op.added_bytes() > 0
                || matches!(
                    op,
                    ActorOp::Topic {
                        op: TopicOp::Park { .. }
                            | TopicOp::Redeliver { .. }
                            | TopicOp::SendBack { .. },
                        ..
                    }
                )
        };

        if self.disk.is_full() && ops.iter().any(needs_space) {
            Err(Error::DiskFull)
        } else {
            Ok(())
        }
    }

    /// Returns which data of the partition the latest restore has reserved for its exclusive use.
    pub fn restore_hold(&self) -> Arc<RestoreHold> {
        self.partition.hold()
    }

    /// Waits until values that expire can be written, and returns how far the clock of the log is
    /// then ahead of the wall clock. After the wall clock was set back, they would have expired as
    /// soon as they are written.
    ///
    /// `max_offset` is the difference between two clocks that the cluster allows. The error lets
    /// the router try again, which is mostly in the epoch whose claim has lowered the clock of the
    /// log.
    pub async fn log_clock_lead(&self, max_offset: Duration) -> Result<Duration, Error> {
        let deadline = clock::monotonic().saturating_add(CLOCK_CORRECTION_TIMEOUT);
        loop {
            let logged = self.partition.reader().clock().unwrap_or_default();
            match LogClockLead::classify(logged, clock::wall(), max_offset) {
                LogClockLead::Small(lead) => return Ok(lead),
                LogClockLead::Large if clock::monotonic() < deadline => self.lease.check()?,
                LogClockLead::Large => return Err(Error::NotServing(self.partition.id())),
            }
            tokio::time::sleep(PROPOSE_RETRY_DELAY).await;
        }
    }

    /// Commits a write. The data is on disk when this returns `Ok`. A write with an author is valid
    /// only in the author's epoch, and the actor gets no other turn until the outcome is known.
    pub async fn commit(
        self: &Arc<Self>,
        actor: &ActorKey,
        write: StateWrite,
    ) -> Result<(), Error> {
        let announced = write
            .author
            .map(|author| self.announce(actor, |owner| owner.begin_write(actor, author.token)))
            .transpose()?;
        self.commit_announced(actor, write, announced).await
    }

    /// Notifies the actor's mailbox of a write, if `begin` allows it.
    fn announce(
        self: &Arc<Self>,
        actor: &ActorKey,
        begin: impl FnOnce(&mut EpochOwner) -> Result<(), WriteRefusal>,
    ) -> Result<AnnouncedWrite, Error> {
        self.scheduler.begin_write(begin)?;
        Ok(AnnouncedWrite {
            writes: self.clone(),
            actor: actor.clone(),
            resolved: false,
        })
    }

    /// Commits `op` if `turn` succeeds. The actor's next turn begins only after that.
    pub async fn commit_after(
        self: &Arc<Self>,
        actor: &ActorKey,
        turn: impl Future<Output = Result<(), Error>>,
        op: ActorOp,
    ) -> Result<(), Error> {
        // This belongs to the end of the turn, which a hand-over waits for.
        let announced = self.announce(actor, |owner| {
            let begun = owner.mailboxes.begin_write(actor);
            begun.map_err(WriteRefusal::Mailbox)
        })?;

        let mut result = turn.await;
        if result.is_ok() {
            let write = StateWrite {
                author: None,
                ops: vec![op],
                now: clock::wall(),
            };
            result = self.propose(actor.clone(), write).await;
        }

        // The operation changes nothing that an instance may have in its memory.
        announced.resolve(WriteOutcome::Definite);
        result
    }

    /// Commits a write of an actor that has no activation. No turn begins until the outcome is
    /// known.
    pub async fn commit_inactive(
        self: &Arc<Self>,
        actor: &ActorKey,
        write: StateWrite,
    ) -> Result<(), Error> {
        let announced = self.announce(actor, |owner| owner.begin_write_if_inactive(actor))?;
        self.commit_announced(actor, write, Some(announced)).await
    }

    /// Commits a write and reports its outcome to the mailbox, even if the caller leaves.
    async fn commit_announced(
        self: &Arc<Self>,
        actor: &ActorKey,
        write: StateWrite,
        announced: Option<AnnouncedWrite>,
    ) -> Result<(), Error> {
        let (writes, actor) = (self.clone(), actor.clone());
        let command = pin_in_place(|| async move {
            let result = writes.propose(actor, write).await;
            if let Some(announced) = announced {
                announced.resolve(to_write_outcome(&result));
            }
            result
        });
        self.tasks.run_to_completion("commit", command).await
    }

    /// Commits a write without consulting the mailbox. The caller keeps it in order with the turns
    /// of the actor.
    pub fn propose(
        &self,
        actor: ActorKey,
        write: StateWrite,
    ) -> impl Future<Output = Result<(), Error>> {
        self.propose_with(actor, write, Vec::new())
    }

    /// Commits a write like [`Self::propose`], and changes companions of the actor in the same
    /// entry.
    pub async fn propose_with(
        &self,
        actor: ActorKey,
        StateWrite { author, ops, now }: StateWrite,
        companions: Vec<(ActorKey, ActorOp)>,
    ) -> Result<(), Error> {
        let write = author.and_then(|author| Some((author.token.activation, author.number?)));
        let _pending = self.disk.track_write(added_bytes(&ops));
        let command = ActorCommand {
            epoch: self.lease.epoch(),
            actor,
            write,
            now,
            ops,
        };
        partition::check(&command)?;
        let command = Arc::new(with_companions(command, companions)?);

        let deadline = clock::monotonic().saturating_add(self.retry_timeout);
        loop {
            self.lease.check()?;
            match self.partition.propose(command.clone()).await {
                Ok(PartitionResponse::Done) => return Ok(()),
                // A write without an author is also valid in the next epoch, so the router may
                // retry it.
                Ok(PartitionResponse::Fenced { .. }) if author.is_none() => {
                    return Err(Error::NotServing(self.partition.id()));
                }
                Ok(PartitionResponse::Fenced { .. }) => return Err(Error::Fenced),
                Ok(PartitionResponse::Rejected(rejection)) => return Err(rejection.into()),
                Ok(PartitionResponse::Claimed { .. }) => {
                    return Err(Error::Unknown("the log answered another command".into()));
                }
                Err(ProposeError::NotReady { .. }) if clock::monotonic() < deadline => {
                    tokio::time::sleep(PROPOSE_RETRY_DELAY).await;
                }
                Err(ProposeError::NotReady { .. }) => {
                    return Err(Error::NotServing(self.partition.id()));
                }
                Err(ProposeError::Unknown) => {
                    return Err(Error::Unknown("no answer from the partition's log".into()));
                }
                Err(ProposeError::Stopped(_)) => {
                    return Err(Error::Unknown("the partition's log has stopped".into()));
                }
                Err(ProposeError::Corrupt(reason)) => return Err(Error::Storage(reason)),
            }
        }
    }

    /// Commits the rows of a restore or an import as one log entry. The error is `Rejected` if any
    /// of its writes has not taken effect. `turns` end when the outcome is known, even if the
    /// caller has left.
    pub async fn commit_batch(
        &self,
        load: PartitionLoad,
        turns: Vec<StartedTurn>,
    ) -> Result<(), Error> {
        let PartitionLoad {
            revision_floor,
            hold,
            terms,
            actors,
        } = load;

        self.lease.check()?;
        let _pending = self
            .disk
            .track_write(actors.iter().map(|loaded| added_bytes(&loaded.ops)).sum());

        let epoch = self.lease.epoch();
        let now = clock::wall();
        let partition = self.partition.clone();
        let command = |LoadedActor { actor, ops }| ActorCommand {
            epoch,
            actor,
            write: None,
            now,
            ops,
        };
        let commands = actors.into_iter().map(command).collect();
        let batch = BatchCommand {
            epoch,
            revision_floor,
            hold,
            run: terms.run,
            commands,
        };

        let commit = async move {
            let response = partition.propose(PartitionCommand::Batch(batch)).await;
            for turn in turns {
                turn.finish(TurnEnd::Done);
            }
            response
        };
        match self
            .tasks
            .run_to_completion("batch", Box::pin(commit))
            .await
        {
            Ok(PartitionResponse::Done) => Ok(()),
            Ok(PartitionResponse::Rejected(rejection)) => Err(rejection.into()),
            Ok(PartitionResponse::Fenced { .. }) | Err(ProposeError::NotReady { .. }) => {
                Err(Error::NotServing(self.partition.id()))
            }
            Err(ProposeError::Corrupt(reason)) => Err(Error::Storage(reason)),
            Ok(PartitionResponse::Claimed { .. })
            | Err(ProposeError::Unknown | ProposeError::Stopped(_)) => {
                Err(Error::Unknown("no answer from the partition's log".into()))
            }
        }
    }

    fn report_write_outcome(&self, actor: &ActorKey, outcome: WriteOutcome) {
        let now = clock::monotonic();
        let effects = self
            .scheduler
            .report(|owner| owner.mailboxes.resolve_write(now, actor, outcome));
        self.scheduler.run_effects(effects);
        self.settled.notify_waiters();
    }

    /// Refuses more writes of an activation whose instance is gone, and waits for those that are in
    /// flight. Otherwise such a write could be applied after the write of the exclusive turn that
    /// calls this.
    pub async fn end_writes(&self, actor: &ActorKey, activation: Activation) {
        self.scheduler
            .table()
            .owner
            .mailboxes
            .close_writes(actor, activation);

        loop {
            let settled = self.settled.notified();
            tokio::pin!(settled);
            settled.as_mut().enable();
            if !self
                .scheduler
                .table()
                .owner
                .mailboxes
                .has_unresolved_write(actor)
            {
                return;
            }
            settled.await;
        }
    }

    /// Wakes the tasks that wait in [`Self::end_writes`], because the epoch has ended.
    pub fn notify_epoch_ended(&self) {
        self.settled.notify_waiters();
    }
}

/// A write that the mailbox knows of. If a panic drops it unresolved, its outcome is unknown.
struct AnnouncedWrite {
    writes: Arc<OwnerWrites>,
    actor: ActorKey,
    resolved: bool,
}

impl AnnouncedWrite {
    fn resolve(mut self, outcome: WriteOutcome) {
        self.resolved = true;
        self.writes.report_write_outcome(&self.actor, outcome);
    }
}

impl Drop for AnnouncedWrite {
    fn drop(&mut self) {
        if !self.resolved {
            self.writes
                .report_write_outcome(&self.actor, WriteOutcome::Unknown);
        }
    }
}

/// Combines an actor's command and the operations on its companions into one log command.
fn with_companions(
    primary: ActorCommand,
    companions: Vec<(ActorKey, ActorOp)>,
) -> Result<PartitionCommand, Error> {
    if companions.is_empty() {
        return Ok(PartitionCommand::Actor(primary));
    }
    if companions.len() > MAX_COMPANIONS {
        return Err(Error::TooLarge(format!(
            "one step changes more than {MAX_COMPANIONS} index entries and wake-ups"
        )));
    }

    let ActorCommand { epoch, now, .. } = primary;
    let mut commands = vec![primary];
    for (actor, op) in companions {
        let command = ActorCommand {
            epoch,
            actor,
            write: None,
            now,
            ops: vec![op],
        };
        partition::check(&command)?;
        commands.push(command);
    }

    Ok(PartitionCommand::Batch(BatchCommand {
        epoch,
        revision_floor: 0,
        hold: None,
        run: None,
        commands,
    }))
}

fn added_bytes(ops: &[ActorOp]) -> u64 {
    ops.iter().map(ActorOp::added_bytes).sum()
}

fn to_write_outcome(result: &Result<(), Error>) -> WriteOutcome {
    match result {
        Ok(()) | Err(Error::Rejected(_) | Error::NotServing(_) | Error::TooLarge(_)) => {
            WriteOutcome::Definite
        }
        Err(Error::Fenced) => WriteOutcome::Fenced,
        Err(
            Error::Unknown(_)
            | Error::Cut
            | Error::NoHost
            | Error::Quarantined
            | Error::Refused(_)
            | Error::NoTurn(..)
            | Error::Deadlock(_)
            | Error::App(_)
            | Error::Unwanted
            | Error::Callback(_)
            | Error::TopicBudgetFull(_)
            | Error::TooManyReminders(_)
            | Error::DiskFull
            | Error::Forbidden(_)
            | Error::Storage(_),
        ) => WriteOutcome::Unknown,
    }
}
