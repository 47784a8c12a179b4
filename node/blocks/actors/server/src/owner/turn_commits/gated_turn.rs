//! A running turn whose writes are *held*: buffered in the output gate of its activation. Its end
//! decides whether they commit, and releases its response.
//!
//! If the turn handles a pub/sub event or has an idempotency key, the record of that commits with
//! the writes, so that a repetition does not run again.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::mailbox::TurnEnd;
use callboard_actors_core::output_gate::{CommitNumber, GateBatch, GateRefusal};
use callboard_app::Error as AppError;
use callboard_base::clock;
use callboard_machine::partition::{self, ActorOp};
use callboard_resources::executor::CallTimeout;
use callboard_util::Instant;

use super::commit_order::wait_until_durable;
use super::{TurnCommits, is_success, owner_op, too_large};
use crate::owner::gates::ActivationGate;
use crate::owner::scheduler::StartedTurn;
use crate::owner::turn_events;
use crate::owner::turn_keys::{self, KeyedCall};
use crate::owner::writes::LEASE_CONFIRM_TIMEOUT;
use crate::protocol::handover::{HeldWrites, TurnOutcome};
use crate::protocol::owner_error::Error;
use crate::protocol::{BoxedResponse, EventMark};

/// Whether a turn handles an event.
pub(super) enum HandledEvent {
    None,
    /// No turn of the actor has handled it with success.
    First(Box<EventMark>),
    /// An earlier turn has handled it, so the app is not called.
    Repeat,
}

/// A running turn whose writes are held. If it is dropped, they are discarded.
pub(in crate::owner) struct GatedTurn {
    pub(super) commits: Arc<TurnCommits>,
    pub(super) gate: Arc<ActivationGate>,
    /// Whether the turn opens its activation. See
    /// [`TurnStart::opens`](callboard_actors_core::mailbox::TurnStart::opens).
    pub(super) opens: bool,
    /// When the caller's timeout expires, and how long it is.
    pub(super) response_deadline: Option<(Instant, Duration)>,
    pub(super) event: HandledEvent,
    pub(super) keyed: Option<KeyedCall>,
    pub(super) is_running: bool,
}

impl GatedTurn {
    /// Whether an earlier turn has handled the event of this one, or its key decides its response.
    /// The app is not called then, and [`Self::finish`] waits for the commit of the earlier turn.
    pub fn is_repeat(&self) -> bool {
        matches!(self.event, HandledEvent::Repeat)
            || matches!(self.keyed, Some(KeyedCall::Resolved(_)))
    }

    /// Decides what the caller gets, and what becomes of the turn's writes. It changes nothing: the
    /// owner that has the turn's lock by now does that, in [`Self::finish`].
    pub fn conclude(
        &mut self,
        end: TurnEnd,
        result: Result<BoxedResponse, Error>,
    ) -> (Result<BoxedResponse, Error>, TurnOutcome) {
        let result = result.and_then(|response| self.check_response_deadline(response));
        let mut dedup_ops = Vec::new();
        if let HandledEvent::First(mark) = &self.event {
            dedup_ops.push(turn_events::seen_op(mark));
        }

        let held_writes = match (&result, end) {
            (Ok(response), _) if is_success(response) => {
                if let Some(KeyedCall::First(key)) = &self.keyed {
                    dedup_ops.push(turn_keys::store_response_op(key, response));
                }
                HeldWrites::Commit(dedup_ops)
            }
            // The handler may still run and write, or its SDK may keep changes in memory.
            (_, TurnEnd::Failed | TurnEnd::Lost | TurnEnd::Cut) => HeldWrites::Discard,
            (_, TurnEnd::Done | TurnEnd::NotDispatched) => HeldWrites::DiscardIfAny,
        };
        let outcome = TurnOutcome {
            end,
            has_response: result.is_ok(),
            held_writes: Some(held_writes),
            after_turn: None,
        };

        // The refusal of a key waits for earlier commits like a stored response: it may say that
        // the first attempt has taken effect.
        match self.keyed.take() {
            Some(KeyedCall::Resolved(stored)) if result.is_ok() => (*stored, outcome),
            Some(KeyedCall::Resolved(_) | KeyedCall::First(_)) | None => (result, outcome),
        }
    }

    /// Ends the turn, so that the next one starts. If it has a response, this then waits until all
    /// that the turn built on is durable, and for the owner lease. The caller holds a
    /// [`PendingCommit`](crate::owner::scheduler::PendingCommit).
    pub async fn finish(
        mut self: Box<Self>,
        started: StartedTurn,
        outcome: TurnOutcome,
    ) -> Result<(), Error> {
        let commits = self.commits.clone();
        let gate = self.gate.clone();

        let kept_commit = match outcome.held_writes {
            Some(HeldWrites::Commit(ops)) => self.hold(ops).map(|()| Some(gate.held().keep_turn())),
            Some(HeldWrites::DiscardIfAny) => {
                let mut held = gate.held();
                Ok((!held.turn_has_writes()).then(|| held.keep_turn()))
            }
            Some(HeldWrites::Discard) | None => Ok(None),
        };
        let commit = match &kept_commit {
            Ok(Some(commit)) => *commit,
            Ok(None) | Err(_) => self.discard(),
        };
        self.is_running = false;

        commits.commit_waiting(&gate);
        if self.opens && outcome.end == TurnEnd::NotDispatched {
            // The activation has never reached the app, so no deactivation follows that would
            // retire its gate.
            commits.scheduler.gates.retire(&gate.actor).await;
        }
        started.finish(outcome.end);
        kept_commit?;
        if !outcome.has_response {
            return Ok(());
        }

        wait_until_durable(&gate, commit).await?;
        let lease_check = commits.lease.wait_until_valid(LEASE_CONFIRM_TIMEOUT).await;
        lease_check
            .map_err(|_over| Error::Unknown("another node may own the partition by now".into()))
    }

    /// Ends a turn whose call runs again under another activation. Returns when the earlier commits
    /// have ended.
    pub async fn abandon(mut self: Box<Self>) {
        self.discard();
        self.commits.scheduler.gates.retire(&self.gate.actor).await;
    }

    /// Returns the response, or a timeout error if the caller's timeout has already expired.
    fn check_response_deadline(&self, response: BoxedResponse) -> Result<BoxedResponse, Error> {
        match self
            .response_deadline
            .filter(|(deadline, _)| *deadline <= clock::monotonic())
        {
            Some((_, limit)) => Err(Error::App(AppError::TimedOut(
                CallTimeout(limit).to_string(),
            ))),
            None => Ok(response),
        }
    }

    /// Adds operations of the owner to the writes of the turn.
    fn hold(&self, ops: Vec<ActorOp>) -> Result<(), Error> {
        if ops.is_empty() {
            return Ok(());
        }

        let mut batch = GateBatch::default();
        for op in ops {
            let row = self
                .gate
                .row_for(&op)
                .ok_or_else(|| Error::Storage("no gate holds such an operation".into()))?;
            let bytes = partition::check_op(&op)?;
            batch.put(row, owner_op(op, bytes, None), bytes);
        }

        let hold_result = self.gate.held().hold(None, batch);
        match hold_result {
            Ok(_in_turn) => Ok(()),
            Err(GateRefusal::TooLarge) => Err(too_large()),
            Err(
                GateRefusal::Closed
                | GateRefusal::Retired
                | GateRefusal::Full
                | GateRefusal::Stale(_),
            ) => Err(Error::Unknown(
                "the commit of the actor's last turns has failed".into(),
            )),
        }
    }

    /// Discards the turn's writes and ends its activation.
    fn discard(&mut self) -> CommitNumber {
        self.is_running = false;
        self.commits.end_activation(&self.gate);
        self.gate.discard_turn()
    }
}

impl Drop for GatedTurn {
    fn drop(&mut self) {
        if self.is_running {
            self.discard();
        }
    }
}
