//! Stages one command's operations on idempotency keys before anything is written.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use callboard_types::{ActorKey, Timestamp, idempotency_storage_key};

use super::idempotency::{KeyOp, KeyRefusal, KeyUsage, USAGE_KEY, UsedKey};
use super::row::{StateValue, is_visible};
use super::table::PartitionRows;
use super::topic::TopicRow;

/// The staged writes of one command's key operations.
#[derive(Default)]
pub(super) struct KeyDraft {
    /// Whether all stored rows are deleted before `rows` are written.
    forgets_all: bool,
    rows: BTreeMap<String, StateValue>,
}

impl KeyDraft {
    /// Stages `op`, and refuses a key that is already in use or exceeds the limit. `target` and
    /// `now` are the actor and the time of the command.
    pub(super) fn stage<T: PartitionRows>(
        &mut self,
        tables: &T,
        target: &ActorKey,
        now: Timestamp,
        op: &KeyOp,
    ) -> Result<Result<(), KeyRefusal>, T::Error> {
        let KeyOp::Use {
            key,
            response,
            max_keys,
        } = op
        else {
            // The operation is `KeyOp::ForgetAll`.
            *self = Self {
                forgets_all: true,
                rows: BTreeMap::new(),
            };
            return Ok(Ok(()));
        };

        let storage_key = idempotency_storage_key(target);
        let clock = now.max(tables.clock()?);
        if let Some(row) = self
            .row(tables, &storage_key, &key.id)?
            .filter(|row| is_visible(row, clock))
        {
            let is_repeated = UsedKey::decode(&row).is_repeated_by(key);
            return Ok(Err(if is_repeated {
                KeyRefusal::Repeated
            } else {
                KeyRefusal::Reused
            }));
        }

        let mut usage =
            KeyUsage::decode(self.row(tables, &storage_key, USAGE_KEY)?.as_ref(), clock);
        if usage.keys() >= *max_keys {
            return Ok(Err(KeyRefusal::Full));
        }

        let expires_at = clock.saturating_add(Duration::from_micros(key.window_micros));
        usage.add(
            expires_at,
            key.window_micros,
            response.as_ref().map_or(0, Bytes::len) as u64,
        );

        let value = (key.fingerprint.clone(), response.clone()).to_row();
        self.rows.insert(
            key.id.clone(),
            StateValue {
                value,
                expires_at: Some(expires_at),
                // `write` sets the revision.
                revision: 0,
            },
        );
        self.rows.insert(USAGE_KEY.to_owned(), usage.into_row());
        Ok(Ok(()))
    }

    /// Reads a row, including the changes staged so far.
    fn row<T: PartitionRows>(
        &self,
        tables: &T,
        storage_key: &ActorKey,
        key: &str,
    ) -> Result<Option<StateValue>, T::Error> {
        match self.rows.get(key) {
            Some(changed) => Ok(Some(changed.clone())),
            None if self.forgets_all => Ok(None),
            None => tables.state(storage_key, key),
        }
    }

    /// Writes the staged rows with the revision of the entry at `index`.
    pub(super) fn write<T: PartitionRows>(
        self,
        tables: &mut T,
        index: u64,
        target: &ActorKey,
    ) -> Result<(), T::Error> {
        if self.forgets_all {
            tables.delete_all_state(&idempotency_storage_key(target))?;
        }

        for (key, row) in self.rows {
            let revision = index.saturating_add(tables.revision_offset());
            tables.put_state(
                &idempotency_storage_key(target),
                &key,
                StateValue { revision, ..row },
            )?;
        }
        Ok(())
    }
}
