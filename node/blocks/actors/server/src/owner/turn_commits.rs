//! Commits at the end of a turn, for the types that `--commit-at-turn-end` names, and for turns
//! that handle a pub/sub event or a call with an idempotency key.
//!
//! The writes of a turn are *held* in the output *gate* of its activation, a buffer of uncommitted
//! writes. When the app has responded with success, the turn ends and the next one starts. The
//! response waits until all that the turn has written or could read is durable.
//!
//! SDKs keep state in memory. So if held writes are lost, because their turn or their commit has
//! failed, the activation ends and may not write any more: its `DELETE` handler could save them
//! after all.
//!
//! The *mark* of an event, the record that the actor has handled it, joins the writes of its turn,
//! if the turn succeeds. So the event has its effect exactly once, however often it is delivered.
//! The idempotency key of a call joins them in the same way, with the response.

mod commit_order;
mod gated_turn;

use std::sync::Arc;

use bytes::Bytes;
use callboard_actors_core::activation::EndReason;
use callboard_actors_core::handlers::WriteOrigin;
use callboard_actors_core::mailbox::{RequestKind, TurnRefusal, TurnStart};
use callboard_actors_core::output_gate::{GateBatch, GateRefusal, HeldWrite};
use callboard_base::clock;
use callboard_base::held::{BodyOrigin, HeldMemory};
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_machine::limits::{MAX_COMMAND_BYTES, MAX_OPS};
use callboard_machine::partition::topic::TopicOp;
use callboard_machine::partition::{self, ActorOp, CommandRejection};
use callboard_raft::OwnerLease;
use callboard_types::{ActorKey, FencingToken, HashRange, NodeId};
use callboard_util::Instant;
use http::{HeaderName, Response};

use self::commit_order::{next_commit, supersede_held, wait_until_durable, with_commit_timeout};
pub(super) use self::gated_turn::GatedTurn;
use self::gated_turn::HandledEvent;
use super::context::OwnerContext;
use super::gates::{ActivationGate, GateScope, HeldOp, HeldOps, HeldRow};
use super::held_intent::HeldIntent;
use super::held_reads::{HeldReads, held_reminders, value_after};
use super::host_catalog::HostCatalog;
use super::intents::ReminderIntents;
use super::reads::OwnerReads;
use super::scheduler::TurnScheduler;
use super::turn_events;
use super::turn_keys;
use super::writes::{LEASE_CONFIRM_TIMEOUT, OwnerWrites, StateWrite};
use crate::protocol::ActorTurn;
use crate::protocol::handover::{HandedGate, HandedWrite};
use crate::protocol::owner_error::Error;

/// The header with which Dapr's SDK for .NET marks an exception, in a response with status 200.
const ACTOR_ERROR: HeaderName = HeaderName::from_static("x-daprerrorresponseheader");
/// The memory that a held operation needs beside its key and value, in bytes.
const OP_OVERHEAD: usize = 256;

/// Holds and commits the writes of one epoch's gates.
pub(super) struct TurnCommits {
    lease: OwnerLease,
    scheduler: Arc<TurnScheduler>,
    writes: Arc<OwnerWrites>,
    pub reads: OwnerReads,
    pub intents: Arc<ReminderIntents>,
    catalog: Arc<HostCatalog>,
    /// How many reminders an actor may have.
    max_reminders: usize,
    tasks: Tasks,
}

impl TurnCommits {
    pub fn new(
        context: &OwnerContext,
        lease: OwnerLease,
        scheduler: Arc<TurnScheduler>,
        writes: Arc<OwnerWrites>,
        reads: OwnerReads,
        range: HashRange,
    ) -> Self {
        let catalog = context.hosts.catalog().clone();
        let max_reminders = context.limits.reminders_per_actor;
        let problems = context.tasks.problems().clone();
        let intents = Arc::new(ReminderIntents::new(
            lease.epoch(),
            range,
            reads.clone(),
            writes.clone(),
            problems,
        ));

        Self {
            lease,
            scheduler,
            writes,
            reads,
            intents,
            catalog,
            max_reminders,
            tasks: context.tasks.clone(),
        }
    }

    /// Begins the turn in the gate of its activation, once the gate has capacity.
    ///
    /// Returns `None` if the turn has no host, or if it is an ordinary turn and its host does not
    /// have `--commit-at-turn-end`. A gate for all turns stays, whatever is known about the host
    /// later.
    ///
    /// The error means that the activation must end. The turn has had no effect, so it may be tried
    /// again.
    pub async fn enter(
        self: &Arc<Self>,
        turn: &ActorTurn,
        start: &TurnStart,
        admitted_at: Instant,
    ) -> Result<Option<Box<GatedTurn>>, Error> {
        let actor = &turn.actor;
        let gates = &self.scheduler.gates;
        let response_deadline = turn
            .response_timeout
            .map(|limit| (admitted_at.saturating_add(limit), limit));

        let gate = match gates
            .get(actor)
            .filter(|gate| gate.token.activation == start.activation)
        {
            Some(gate) if gate.scope == GateScope::AllTurns || turn.needs_gate() => gate,
            former => {
                gates.retire(actor).await;
                // The instance may have writes in its memory whose commit has failed.
                if former.is_some_and(|gate| {
                    gate.held().known_result(None) == Some(Err(GateRefusal::Closed))
                }) {
                    return Err(Error::NotServing(self.scheduler.partition()));
                }
                let Some(host) = start.host else {
                    return Ok(None);
                };
                let Some(scope) = self.scope_for(turn, host) else {
                    return Ok(None);
                };
                let token = self
                    .scheduler
                    .table()
                    .owner
                    .mailboxes
                    .token(start.activation);
                gates.open(actor, token, host, scope)
            }
        };

        if turn.event.is_some() || turn.key.is_some() {
            // Reading the mark or the key needs the lease, and a failure would cost the actor its
            // activation.
            self.lease.wait_until_valid(LEASE_CONFIRM_TIMEOUT).await?;
        }
        let event = match &turn.event {
            None => HandledEvent::None,
            Some(mark) => {
                let has_seen =
                    turn_events::has_seen(&gate, &self.reads, mark, self.tasks.problems()).await?;
                if has_seen {
                    HandledEvent::Repeat
                } else {
                    HandledEvent::First(mark.clone())
                }
            }
        };
        let keyed = match &turn.key {
            Some(key) => Some(turn_keys::look_up(&gate, &self.reads, &self.writes, key).await?),
            None => None,
        };

        // A reminder waits for the commits of earlier turns. One of them may have deleted the
        // reminder, and the table of due reminders learns that only from the log.
        let is_reminder = turn.kind == RequestKind::Reminder;
        let begin = move |held: &mut HeldOps| {
            if is_reminder && !held.is_settled() {
                return None;
            }

            let begun = held.begin_turn();
            let must_wait = begun == Err(GateRefusal::Full);
            if must_wait { None } else { Some(begun) }
        };
        gate.wait_until(begin)
            .await
            .map_err(|_closed| Error::NotServing(self.scheduler.partition()))?;

        Ok(Some(Box::new(GatedTurn {
            commits: self.clone(),
            gate,
            opens: start.opens,
            response_deadline,
            event,
            keyed,
            is_running: true,
        })))
    }

    /// Opens the gate of a turn that the former owner has handed over, with the writes that it has
    /// held there.
    pub fn inherit(
        self: &Arc<Self>,
        actor: &ActorKey,
        token: FencingToken,
        host: NodeId,
        start: &TurnStart,
        handed: HandedGate,
    ) -> Box<GatedTurn> {
        let scope = if handed.covers_all_turns {
            GateScope::AllTurns
        } else {
            GateScope::EventTurns
        };
        let gate = self.scheduler.gates.open(actor, token, host, scope);

        let mut batch = GateBatch::default();
        for HandedWrite { op, now, origin } in handed.writes {
            let Some(row) = gate.row_for(&op) else {
                continue;
            };
            let intent = if let HeldRow::Intent(id) = row {
                Some(self.intents.inherit(id))
            } else {
                None
            };
            let bytes = partition::check_op(&op).unwrap_or(0);
            batch.put(
                row,
                HeldOp {
                    now,
                    origin,
                    ..owner_op(op, bytes, intent)
                },
                bytes,
            );
        }

        // The former owner's gate had the same limits. If this one refuses all the same, the turn
        // must not commit.
        let mut held = gate.held();
        let restored = held.begin_turn().and_then(|()| held.hold(None, batch));
        if restored.is_err() {
            held.fail();
        }
        drop(held);

        Box::new(GatedTurn {
            commits: self.clone(),
            gate,
            opens: start.opens,
            response_deadline: None,
            event: HandledEvent::None,
            keyed: None,
            is_running: true,
        })
    }

    /// Returns the scope of the gate that the turn needs at this host, if it needs one.
    fn scope_for(&self, turn: &ActorTurn, host: NodeId) -> Option<GateScope> {
        // The directory does not list a host that stops, but the last configuration of the type is
        // known.
        let had_flag = || {
            self.catalog
                .last_config(&turn.actor)
                .is_some_and(|config| config.commit_at_turn_end)
        };
        if self.catalog.commits_at_turn_end(host, &turn.actor)
            || (turn.last_host == Some(host) && had_flag())
        {
            return Some(GateScope::AllTurns);
        }
        turn.needs_gate().then_some(GateScope::EventTurns)
    }

    /// Returns a reader that sees the writes held in the actor's gate, if the actor has a gate and
    /// the read comes from the app that hosts it.
    pub fn held_reads_for(&self, actor: &ActorKey, app: Option<NodeId>) -> Option<HeldReads<'_>> {
        let gate = self
            .scheduler
            .gates
            .get(actor)
            .filter(|gate| app == Some(gate.host))?;
        Some(HeldReads {
            gate,
            reads: &self.reads,
            lease: &self.lease,
        })
    }

    /// Accepts a write of an actor that has a gate. In a turn, `Ok` means that it is held.
    /// Otherwise it is on disk.
    pub async fn write(
        self: &Arc<Self>,
        gate: Arc<ActivationGate>,
        mut write: StateWrite,
    ) -> Result<(), Error> {
        // A reminder without the turn's context may come from another client, so it must not be
        // lost with the turn. Only `--commit-at-turn-end` asks for that.
        let sets_reminder = matches!(write.ops[..], [ActorOp::PutReminder { .. }]);
        if sets_reminder && gate.scope == GateScope::EventTurns {
            write
                .author
                .take_if(|author| author.token == gate.token && author.origin != WriteOrigin::Turn);
        }

        let Some(author) = write.author.filter(|author| author.token == gate.token) else {
            if write.author.is_none() {
                supersede_held(&gate, &mut write.ops).await?;
            }
            return with_commit_timeout(self.writes.commit(&gate.actor, write)).await;
        };

        self.lease.check()?;
        let _pending = self.scheduler.begin_commit()?;
        let mut batch = self.build_batch(&gate, &write).await;

        // A write that is not certainly the turn's own may come from another client. Commit an
        // intent for each of its reminder changes, so that their loss with a failed turn is
        // reported.
        let mut intents = Vec::new();
        if let Ok(batch) = &mut batch
            && author.origin != WriteOrigin::Turn
            && gate.held().known_result(author.number).is_none()
        {
            intents = with_commit_timeout(self.intents.begin(&gate.actor, &write.ops)).await?;
            for intent in &intents {
                batch.put(
                    HeldRow::Intent(intent.id),
                    owner_op(intent.resolution(), 0, Some(intent.clone())),
                    0,
                );
            }
        }

        let (hold_result, is_repeat) = {
            let mut held = gate.held();
            // A repeated write gets its first response, even if `build_batch` has refused it
            // because its own reminder exists by now.
            match held.known_result(author.number) {
                Some(response) => (response, true),
                None => (held.hold(author.number, batch?), false),
            }
        };
        if is_repeat || hold_result.is_err() {
            with_commit_timeout(self.intents.cancel(&gate.actor, &intents)).await?;
        }

        match hold_result {
            Ok(HeldWrite::InTurn) => Ok(()),
            Ok(HeldWrite::Until(commit)) => {
                self.commit_waiting(&gate);
                wait_until_durable(&gate, commit).await
            }
            Err(GateRefusal::Retired) => {
                with_commit_timeout(self.writes.commit(&gate.actor, write)).await
            }
            Err(GateRefusal::Closed) => Err(Error::Fenced),
            Err(GateRefusal::Full) => Err(TurnRefusal::MailboxFull.into()),
            Err(GateRefusal::TooLarge) => Err(too_large()),
            Err(GateRefusal::Stale(last)) => {
                let given = author.number.map_or(0, |number| number.0);
                Err(CommandRejection::StaleWrite {
                    given,
                    last: last.0,
                }
                .into())
            }
        }
    }

    /// Converts a write into a batch for the gate.
    ///
    /// Checks the write as the log would, because a later refusal would fail all turns of its
    /// commit.
    async fn build_batch(
        &self,
        gate: &ActivationGate,
        write: &StateWrite,
    ) -> Result<GateBatch<HeldRow, HeldOp>, Error> {
        let now = write.now;
        let number = write.author.and_then(|author| author.number);
        let origin = write
            .author
            .map_or(WriteOrigin::Unknown, |author| author.origin);

        let mut batch = GateBatch::default();
        for op in &write.ops {
            let bytes = partition::check_op(op)?;
            let mut op = op.clone();
            match &mut op {
                ActorOp::Upsert { .. }
                | ActorOp::Delete { .. }
                | ActorOp::DeleteReminder { .. } => {}
                ActorOp::PutReminder {
                    name, overwrite, ..
                } => {
                    self.check_reminder(gate, name, overwrite).await?;
                }
                ActorOp::Expect { key, revision } => {
                    self.check_revision(gate, key, *revision).await?;
                    continue;
                }
                ActorOp::Topic {
                    shard,
                    op: TopicOp::Publish { events, limit },
                } => {
                    turn_events::admit_events(&self.reads, shard, events, limit).await?;
                }
                ActorOp::ReminderFired { .. }
                | ActorOp::ReminderDropped { .. }
                | ActorOp::ReminderDiscarded { .. }
                | ActorOp::Intent { .. }
                | ActorOp::DeleteActor
                | ActorOp::Key(_)
                | ActorOp::Topic { .. } => return Err(not_from_app()),
            }

            let row = gate.row_for(&op).ok_or_else(not_from_app)?;
            let memory = HeldMemory::for_body(BodyOrigin::Own, (bytes + OP_OVERHEAD) as u64)
                .map_err(|full| {
                    Error::TooLarge(format!("cannot hold the write until its commit: {full}"))
                })?;
            batch.put(
                row,
                HeldOp {
                    op,
                    now,
                    number,
                    origin,
                    _memory: memory,
                    _intent: None,
                },
                bytes,
            );
        }
        Ok(batch)
    }

    /// Checks an ETag. The commit need not check it again, because only the activation writes the
    /// state while it lasts.
    async fn check_revision(
        &self,
        gate: &ActivationGate,
        key: &str,
        expected: Option<u64>,
    ) -> Result<(), Error> {
        let held = gate
            .held()
            .get(&HeldRow::State(key.to_owned()))
            .map(value_after);
        let value = match held {
            Some(value) => value,
            None => self.reads.state(&gate.actor, key).await?,
        };

        let revision = value.map(|value| value.revision);
        if revision != expected {
            return Err(CommandRejection::Unexpected {
                key: key.to_owned(),
                revision,
            }
            .into());
        }
        Ok(())
    }

    /// Refuses a reminder that may not replace an existing one, or that is one too many together
    /// with the held ones. Sets `overwrite` if the reminder replaces a held deletion, because the
    /// log may never see that deletion.
    async fn check_reminder(
        &self,
        gate: &ActivationGate,
        name: &str,
        overwrite: &mut bool,
    ) -> Result<(), Error> {
        let held = held_reminders(&gate.held());
        let exists = match held.get(name) {
            Some(reminder) => reminder.is_some(),
            None => self.reads.reminder(&gate.actor, name).await?.is_some(),
        };

        if exists && !*overwrite {
            return Err(CommandRejection::ReminderExists {
                name: name.to_owned(),
            }
            .into());
        }
        *overwrite |= held.contains_key(name);

        let added = held.values().flatten().count();
        let limit = self.max_reminders;
        if !exists && added > 0 {
            self.reads
                .admit_reminders(&gate.actor, added, 1, limit)
                .await?;
        }
        Ok(())
    }

    /// Starts a task that commits the waiting batches one after the other, unless a commit is in
    /// flight.
    fn commit_waiting(self: &Arc<Self>, gate: &Arc<ActivationGate>) {
        let Some(first) = next_commit(gate) else {
            return;
        };

        let commits = self.clone();
        let gate = gate.clone();
        let pending = self.scheduler.continue_commit();
        self.tasks.spawn(TaskKind::Work, "turn-commit", async move {
            let _pending = pending;
            let mut next = Some(first);
            while let Some(write) = next {
                match commits.commit(&gate, write).await {
                    Ok(()) => gate.finish_commit(),
                    Err(error) => {
                        tracing::debug!(
                            actor = %gate.actor,
                            %error,
                            "cannot commit turns; their activation ends"
                        );
                        commits.end_activation(&gate);
                        gate.fail();
                    }
                }
                next = next_commit(&gate);
            }
        });
    }

    /// Commits one batch of the gate. If the owner lease has only lapsed, this waits for it, as a
    /// write without a gate does in the router. Giving up would fail all turns of the batch.
    async fn commit(&self, gate: &ActivationGate, write: StateWrite) -> Result<(), Error> {
        self.lease.wait_until_valid(LEASE_CONFIRM_TIMEOUT).await?;
        self.writes.propose(gate.actor.clone(), write).await
    }

    /// Refuses all further writes of the activation, and ends it after its running turn.
    fn end_activation(&self, gate: &ActivationGate) {
        let (actor, activation) = (&gate.actor, gate.token.activation);
        let mut table = self.scheduler.table();
        if table.owner.mailboxes.is_current(actor, activation) {
            table.owner.mailboxes.close_writes(actor, activation);
            let effects = table.owner.mailboxes.deactivate(
                clock::monotonic(),
                actor,
                EndReason::WriteUnknown,
            );
            drop(table);
            self.scheduler.run_effects(effects);
        }
    }
}

/// Wraps an operation that the owner adds to a turn.
fn owner_op(op: ActorOp, bytes: usize, intent: Option<Arc<HeldIntent>>) -> HeldOp {
    let memory = HeldMemory::without_limit(BodyOrigin::Own, (bytes + OP_OVERHEAD) as u64);
    HeldOp {
        op,
        now: clock::wall(),
        number: None,
        origin: WriteOrigin::Turn,
        _memory: memory,
        _intent: intent,
    }
}

fn not_from_app() -> Error {
    Error::Storage("an app's write has an operation of the owner".into())
}

fn too_large() -> Error {
    Error::TooLarge(format!(
        "the writes of one turn are too large: the limit is {MAX_OPS} keys and \
         {MAX_COMMAND_BYTES} bytes"
    ))
}

/// Whether the app's response says that its turn has succeeded.
pub fn is_success(response: &Response<Bytes>) -> bool {
    response.status().is_success() && !response.headers().contains_key(ACTOR_ERROR)
}
