//! Applying one entry of a partition's log.
//!
//! Checks, in this order, whether the command's epoch is the current one, whether its write number
//! was applied before, and only then what it changes; the `draft` module decides the last part.
//! Because of this order a superseded owner changes nothing: its command is refused as soon as the
//! epoch is read.
//!
//! # Invariants
//!
//! - The stored epoch rises by one with each claim (the entry by which a leader becomes the owner),
//!   and only then.
//! - A command whose response is neither `Claimed` nor `Done` changes no row but the record of the
//!   actor's last write. That record keeps a rejection too, so that a repeat of the write gets the
//!   same rejection. In a batch, this holds for each of its commands.
//! - Revisions (the versions of values, used as ETags) rise with each entry: a claim or a batch
//!   raises their offset from the log index, and nothing lowers it.
//! - Only a claim lowers the stored clock. It then has the effect
//!   [`PartitionEffect::ClockLowered`].
//!
//! Deliberately absent: a limit for how far a command may move the clock forward. The machine has
//! no clock to compare with. Nodes whose clock is wrong may not own partitions, and the next claim
//! corrects the stored clock.
//!
//! # Sources
//!
//! A repeated write is recognised as in Ongaro, "Consensus: Bridging Theory and Practice", 2014,
//! section 6.3: an activation is the client's session, and the write number its serial number.

use callboard_types::{Epoch, Timestamp};

use super::command::{
    ActorCommand, ApplyOutcome, BatchCommand, ClaimCommand, CommandRejection, PartitionCommand,
    PartitionEffect, PartitionResponse,
};
use super::draft::{CommandDraft, CommandWrites};
use super::row::PartitionOwnership;
use super::table::{LastWrite, PartitionRows};
use crate::revision::revision_floor;

/// Applies the entry at log `index`: writes go to `tables`, the response and the effects are
/// returned.
///
/// # Errors
///
/// Fails only if `tables` (the disk) fails. The caller must then drop the write batch.
pub fn apply<T: PartitionRows>(
    tables: &mut T,
    index: u64,
    command: &PartitionCommand,
) -> Result<ApplyOutcome, T::Error> {
    let epoch_before = current_epoch(tables)?;
    let offset_before = tables.revision_offset();
    let clock_before = tables.clock()?;

    let outcome = apply_command(tables, index, command)?;

    debug_assert!(
        tables.revision_offset() >= offset_before,
        "revisions never go back"
    );
    if matches!(command, PartitionCommand::Claim(_)) {
        debug_assert_eq!(
            current_epoch(tables)?,
            epoch_before.next(),
            "a claim begins the next epoch"
        );
    } else {
        debug_assert_eq!(
            current_epoch(tables)?,
            epoch_before,
            "only a claim changes the epoch"
        );
        debug_assert!(
            tables.clock()? >= clock_before,
            "only a claim lowers the clock"
        );
    }

    Ok(outcome)
}

fn apply_command<T: PartitionRows>(
    tables: &mut T,
    index: u64,
    command: &PartitionCommand,
) -> Result<ApplyOutcome, T::Error> {
    match command {
        PartitionCommand::Claim(claim) => apply_claim(tables, index, claim),
        PartitionCommand::Actor(command) if tables.hold().refuses(&command.actor, &command.ops) => {
            Ok(rejected_by_restore())
        }
        PartitionCommand::Actor(command) => apply_actor(tables, index, command),
        PartitionCommand::Batch(batch) => apply_batch(tables, index, batch),
        PartitionCommand::Split(split) => {
            if let Some(lineage) = tables.lineage().split(split, current_epoch(tables)?) {
                tables.set_lineage(lineage)?;
            }
            Ok(ApplyOutcome::without_effects(PartitionResponse::Done))
        }
        PartitionCommand::Noop { epoch } => {
            let response = fenced(tables, *epoch)?.unwrap_or(PartitionResponse::Done);
            Ok(ApplyOutcome::without_effects(response))
        }
    }
}

/// Checks the batch against the epoch and the restore hold, then applies its commands one by one.
fn apply_batch<T: PartitionRows>(
    tables: &mut T,
    index: u64,
    batch: &BatchCommand,
) -> Result<ApplyOutcome, T::Error> {
    if let Some(refusal) = fenced(tables, batch.epoch)? {
        return Ok(ApplyOutcome::without_effects(refusal));
    }

    let is_admitted = batch
        .commands
        .iter()
        .all(|command| tables.hold().admits(batch.run, &command.actor));
    if !is_admitted {
        return Ok(rejected_by_restore());
    }

    if let Some(hold) = &batch.hold {
        if !hold.may_replace(tables.hold()) {
            return Ok(rejected_by_restore());
        }
        tables.set_hold(hold.clone())?;
    }

    raise_revisions(tables, index, batch.revision_floor)?;

    let mut outcome = ApplyOutcome::without_effects(PartitionResponse::Done);
    // A companion holds extra rows of an actor, its primary. They must not change if the primary's
    // own command is rejected.
    let mut rejected_primaries = Vec::new();
    for command in &batch.commands {
        if command.actor.is_companion() && rejected_primaries.contains(&command.actor.primary()) {
            continue;
        }

        let ApplyOutcome { response, effects } = apply_actor(tables, index, command)?;
        if response != PartitionResponse::Done && !command.actor.is_companion() {
            rejected_primaries.push(command.actor.primary());
        }

        outcome.effects.extend(effects);
        if outcome.response == PartitionResponse::Done {
            outcome.response = response;
        }
    }

    Ok(outcome)
}

fn rejected_by_restore() -> ApplyOutcome {
    ApplyOutcome::without_effects(PartitionResponse::Rejected(CommandRejection::Restoring))
}

/// Gives the entry at `index` at least the revision `floor`.
fn raise_revisions<T: PartitionRows>(
    tables: &mut T,
    index: u64,
    floor: u64,
) -> Result<(), T::Error> {
    let offset = floor.saturating_sub(index);
    if offset > tables.revision_offset() {
        tables.set_revision_offset(offset)?;
    }
    Ok(())
}

/// Begins the next epoch with the claiming node as owner, and adjusts the revisions and the clock.
fn apply_claim<T: PartitionRows>(
    tables: &mut T,
    index: u64,
    claim: &ClaimCommand,
) -> Result<ApplyOutcome, T::Error> {
    let floor = revision_floor(
        index.saturating_add(tables.revision_offset()),
        tables.clock()?,
        claim.now,
    );
    raise_revisions(tables, index, floor)?;

    let epoch = current_epoch(tables)?.next();
    tables.set_ownership(PartitionOwnership {
        epoch,
        node: claim.node,
        replica: claim.replica,
        nonce: claim.nonce,
    })?;

    let mut effects = vec![PartitionEffect::Claimed {
        claim: claim.clone(),
        epoch,
    }];
    match clock_excess(tables.clock()?, claim) {
        Some(by_micros) => {
            tables.set_clock(claim.now)?;
            effects.push(PartitionEffect::ClockLowered { by_micros });
        }
        None => advance_clock(tables, claim.now)?,
    }

    debug_assert!(
        index.saturating_add(tables.revision_offset()) >= floor,
        "a claim skips all revisions that may have been given out"
    );
    Ok(ApplyOutcome {
        response: PartitionResponse::Claimed { epoch },
        effects,
    })
}

/// Applies an actor's command unless it is fenced or a repeat. Records the response to a numbered
/// write for later repeats.
fn apply_actor<T: PartitionRows>(
    tables: &mut T,
    index: u64,
    command: &ActorCommand,
) -> Result<ApplyOutcome, T::Error> {
    if let Some(refusal) = fenced(tables, command.epoch)? {
        return Ok(ApplyOutcome::without_effects(refusal));
    }
    if let Some(response) = deduplicate_write(tables, command)? {
        return Ok(ApplyOutcome::without_effects(response));
    }

    let outcome = match CommandDraft::prepare(tables, index, command)? {
        Ok(changes) => commit(tables, index, command, changes)?,
        Err(rejection) => ApplyOutcome::without_effects(PartitionResponse::Rejected(rejection)),
    };

    if let Some((activation, number)) = command.write {
        let response = outcome.response.clone();
        tables.set_last_write(
            &command.actor,
            LastWrite {
                epoch: command.epoch,
                activation,
                number,
                response,
            },
        )?;
    }

    Ok(outcome)
}

/// Writes the changes of an accepted command and advances the stored clock.
fn commit<T: PartitionRows>(
    tables: &mut T,
    index: u64,
    command: &ActorCommand,
    changes: CommandWrites,
) -> Result<ApplyOutcome, T::Error> {
    debug_assert_eq!(
        command.epoch,
        current_epoch(tables)?,
        "only the current owner writes"
    );

    let effects = changes.write(tables, index, &command.actor)?;
    advance_clock(tables, command.now)?;
    Ok(ApplyOutcome {
        response: PartitionResponse::Done,
        effects,
    })
}

/// Returns the `Fenced` response if `epoch` may not write.
///
/// Only the epoch of the last applied claim may write, and
/// only if no split has ended it. Epoch 0 may not, so nothing is written to a partition before its
/// first claim.
fn fenced<T: PartitionRows>(
    tables: &T,
    epoch: Epoch,
) -> Result<Option<PartitionResponse>, T::Error> {
    let current = current_epoch(tables)?;
    let is_owner = epoch == current && current > tables.lineage().ended_epoch;
    Ok((!is_owner).then_some(PartitionResponse::Fenced { current }))
}

/// Returns the response to a repeated or stale write, or `None` if the write is a fresh one.
///
/// A repeat of the activation's last write gets the original response, and a lower write number is
/// rejected. A higher number, or a write of another activation or epoch, has no response yet.
fn deduplicate_write<T: PartitionRows>(
    tables: &T,
    command: &ActorCommand,
) -> Result<Option<PartitionResponse>, T::Error> {
    let Some((activation, number)) = command.write else {
        return Ok(None);
    };
    let Some(last) = tables.last_write(&command.actor)? else {
        return Ok(None);
    };

    let is_same_session = last.epoch == command.epoch && last.activation == activation;
    if !is_same_session || number > last.number {
        return Ok(None);
    }
    if number == last.number {
        return Ok(Some(last.response));
    }

    Ok(Some(PartitionResponse::Rejected(
        CommandRejection::StaleWrite {
            given: number.0,
            last: last.number.0,
        },
    )))
}

fn current_epoch<T: PartitionRows>(tables: &T) -> Result<Epoch, T::Error> {
    Ok(tables
        .ownership()?
        .map_or(Epoch::NONE, |ownership| ownership.epoch))
}

/// Returns how far the stored clock is ahead of the claim's, in microseconds, if that is more than
/// the claim allows.
fn clock_excess(stored: Timestamp, claim: &ClaimCommand) -> Option<u64> {
    if stored <= claim.now {
        return None;
    }
    let ahead = stored.as_micros().abs_diff(claim.now.as_micros());
    (ahead > claim.max_clock_offset_micros).then_some(ahead)
}

/// Raises the stored clock to `now`. It keeps the highest time seen, so that expired values stay
/// expired whichever node proposes next.
fn advance_clock<T: PartitionRows>(tables: &mut T, now: Timestamp) -> Result<(), T::Error> {
    if now > tables.clock()? {
        tables.set_clock(now)?;
    }
    Ok(())
}

impl ApplyOutcome {
    fn without_effects(response: PartitionResponse) -> Self {
        Self {
            response,
            effects: Vec::new(),
        }
    }
}
