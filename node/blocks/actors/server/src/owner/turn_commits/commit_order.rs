//! Keeps the commits of an output gate in order: begins the next one, and waits for earlier ones.
//!
//! The gate *holds* an activation's uncommitted writes: those of the running turn, and batches of
//! ended turns, which commit one at a time.

use callboard_actors_core::handlers::WriteOrigin;
use callboard_actors_core::output_gate::{CommitFate, CommitNumber};
use callboard_base::clock;
use callboard_machine::partition::{self, ActorOp, CommandRejection};
use callboard_types::WriteNumber;
use futures_util::FutureExt;

use crate::owner::gates::{ActivationGate, HeldRow};
use crate::owner::writes::{COMMIT_TIMEOUT, StateWrite};
use crate::protocol::WriteAuthor;
use crate::protocol::owner_error::Error;

/// Prepares a change of a reminder that comes from outside the turn, and so bypasses the gate. A
/// held change of the same reminder was acknowledged earlier, so it must not commit later: those of
/// ended turns commit first, and the running turn gives its change up. The caller proposes `ops` at
/// once, because nothing puts that change back.
pub(super) async fn supersede_held(
    gate: &ActivationGate,
    ops: &mut [ActorOp],
) -> Result<(), Error> {
    partition::check_ops(ops)?;
    let [op] = ops else { return Ok(()) };
    let Some(name) = op.changed_reminder() else {
        return Ok(());
    };
    let row = HeldRow::Reminder(name.to_owned());
    if gate.held().get(&row).is_none() {
        return Ok(());
    }

    wait_for_ended_turns(gate).await?;
    {
        let mut held = gate.held();
        if held.is_settled() {
            if let Some(earlier) = held.get(&row)
                && let ActorOp::PutReminder {
                    name, overwrite, ..
                } = op
            {
                if !*overwrite && matches!(earlier.op, ActorOp::PutReminder { .. }) {
                    return Err(CommandRejection::ReminderExists { name: name.clone() }.into());
                }
                // A held deletion is withdrawn below and never reaches the log, so the stored
                // reminder must be overwritten.
                *overwrite = true;
            }
            held.withdraw(&row);
            return Ok(());
        }
    }
    // The running turn has ended meanwhile. Later turns overlap this request, so their order does
    // not matter.
    wait_for_ended_turns(gate).await
}

/// Waits until the commits of all turns that have ended by now are durable or have failed.
async fn wait_for_ended_turns(gate: &ActivationGate) -> Result<(), Error> {
    let latest = gate.held().latest_commit();
    with_commit_timeout(
        gate.wait_until(move |held| held.outcome(latest))
            .map(|_fate| Ok(())),
    )
    .await
}

/// Begins the commit of the gate's next batch, and returns the batch as one write.
///
/// It carries the number of its last write, so that the log also recognises a late repetition.
pub(super) fn next_commit(gate: &ActivationGate) -> Option<StateWrite> {
    let mut held = gate.held();
    let batch = held.begin_commit()?;
    let number: Option<WriteNumber> = batch.values().filter_map(|held_op| held_op.number).max();
    // The schedule of a reminder counts from the time of its command.
    let reminders = batch
        .values()
        .filter(|held_op| matches!(held_op.op, ActorOp::PutReminder { .. }));
    let now = reminders
        .map(|held_op| held_op.now)
        .max()
        .unwrap_or_else(clock::wall);
    let ops = batch.values().map(|held_op| held_op.op.clone()).collect();

    Some(StateWrite {
        author: Some(WriteAuthor {
            token: gate.token,
            number,
            origin: WriteOrigin::Turn,
        }),
        ops,
        now,
    })
}

/// Waits until a commit of the gate is durable.
pub(super) async fn wait_until_durable(
    gate: &ActivationGate,
    commit: CommitNumber,
) -> Result<(), Error> {
    let outcome = async {
        match gate.wait_until(move |held| held.outcome(commit)).await {
            CommitFate::Durable => Ok(()),
            CommitFate::Failed => Err(Error::Unknown(
                "the commit of the actor's last turns has failed".into(),
            )),
        }
    };
    with_commit_timeout(outcome).await
}

/// Limits the wait for a commit. After a timeout, its outcome is unknown.
pub(super) async fn with_commit_timeout<T>(
    committed: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let result = tokio::time::timeout(COMMIT_TIMEOUT, committed).await;
    result.unwrap_or_else(|_| Err(Error::Unknown("the partition's log does not answer".into())))
}
