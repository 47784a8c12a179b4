//! Applies a registry command to the group's rows.

use bytes::Bytes;

use super::command::{RegistryCommand, RegistryResponse, RowCheck, RowWrite};
use crate::limits::MAX_OUTCOMES;

/// The rows of the group, and the outcomes of its last commands. Writes are visible to later reads.
pub trait RegistryRows {
    /// A disk failure. The batch is dropped and the node exits.
    type Error;

    /// Returns the log index of the entry that wrote the row, or `None` if there is no such row.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn revision(&self, key: &Bytes) -> Result<Option<u64>, Self::Error>;
    /// Whether the key of any row begins with `prefix`.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn contains_prefix(&self, prefix: &Bytes) -> Result<bool, Self::Error>;
    /// Creates or replaces a row. `revision` is the log index of the entry that writes it.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn put(&mut self, key: &Bytes, revision: u64, value: &Bytes) -> Result<(), Self::Error>;
    /// Deletes a row, if it exists.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn delete(&mut self, key: &Bytes) -> Result<(), Self::Error>;
    /// Deletes every row whose key begins with `prefix`.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    fn delete_prefix(&mut self, prefix: &Bytes) -> Result<(), Self::Error>;

    /// Returns the log index and the response of a command that took effect.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn outcome(&self, id: u128) -> Result<Option<(u64, Bytes)>, Self::Error>;
    /// Records that command `id` took effect at log index `revision`, so that a repeat gets
    /// `response`.
    ///
    /// # Errors
    ///
    /// The store cannot be written.
    fn record_outcome(
        &mut self,
        id: u128,
        revision: u64,
        response: &Bytes,
    ) -> Result<(), Self::Error>;
    /// Forgets outcomes of entries before log index `before`: at least one if there is any; two are
    /// enough, because each entry adds at most one.
    ///
    /// # Errors
    ///
    /// The store cannot be read or written.
    fn forget_outcomes(&mut self, before: u64) -> Result<(), Self::Error>;
}

/// Applies the entry at log `index`. The second value says whether the rows have changed.
///
/// # Errors
///
/// Fails only if `rows` fails. A check that does not hold yields the response
/// [`RegistryResponse::Conflict`].
pub fn apply<R: RegistryRows>(
    rows: &mut R,
    index: u64,
    command: &RegistryCommand,
) -> Result<(RegistryResponse, bool), R::Error> {
    if let Some((revision, response)) = rows.outcome(command.id)? {
        return Ok((RegistryResponse::Done { revision, response }, false));
    }

    for check in &command.checks {
        if !is_satisfied(rows, check)? {
            return Ok((RegistryResponse::Conflict, false));
        }
    }

    for write in &command.writes {
        match write {
            RowWrite::Put { key, value } => rows.put(key, index, value)?,
            RowWrite::Delete { key } => rows.delete(key)?,
            RowWrite::DeleteBelow { prefix } => rows.delete_prefix(prefix)?,
        }
    }

    rows.record_outcome(command.id, index, &command.response)?;
    rows.forget_outcomes(index.saturating_sub(MAX_OUTCOMES))?;
    Ok((
        RegistryResponse::Done {
            revision: index,
            response: command.response.clone(),
        },
        true,
    ))
}

fn is_satisfied<R: RegistryRows>(rows: &R, check: &RowCheck) -> Result<bool, R::Error> {
    match check {
        RowCheck::Revision { key, revision } => Ok(rows.revision(key)? == *revision),
        RowCheck::Present { key } => Ok(rows.revision(key)?.is_some()),
        RowCheck::NoneBelow { prefix } => Ok(!rows.contains_prefix(prefix)?),
    }
}
