//! Writes the items of a configuration store, and keeps the values that each has had.
//!
//! The history of an item is one row in a second bucket (a set of keys that is stored together) of
//! its store. The two may be in different partitions, so the history is written after the item. An
//! enrolled gateway may not write histories. A value that was not recorded enters the history,
//! without a time, when it is replaced.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors::{Actors, Error};
use callboard_admin::data::SettingVersion;
use callboard_base::clock;
use callboard_machine::partition::ActorOp;
use callboard_resources::StateEncryption;
use callboard_types::bucket::{HISTORY_BUCKET, StateBucket};
use callboard_types::{ActorKey, Timestamp};
use callboard_util::human::rfc3339;
use futures_util::future::{join_all, try_join_all};

/// The maximum number of versions in the history of one item.
const MAX_HISTORY_VERSIONS: usize = 100;
/// The maximum total size of the values in the history of one item.
const MAX_HISTORY_BYTES: usize = 512 << 10;
/// The maximum number of attempts to write a history that is changed concurrently.
const MAX_ATTEMPTS: usize = 20;
/// How long the history of an item stays after its deletion or expiry.
const HISTORY_RETENTION: Duration = Duration::from_hours(30 * 24);
/// How many items of one write are read, or recorded, at a time.
const MAX_CONCURRENT_ITEMS: usize = 32;

/// The items of one store, with their histories.
pub(crate) struct ItemHistory<'a> {
    actors: &'a Actors,
    items: ActorKey,
    histories: ActorKey,
    encryption: Option<&'a StateEncryption>,
}

/// One item that a write changes. `None` stands for no value.
struct ItemChange {
    key: String,
    before: Option<String>,
    after: Option<String>,
    /// When the item is deleted, or expires.
    ends_at: Option<Timestamp>,
}

impl<'a> ItemHistory<'a> {
    pub fn new(
        actors: &'a Actors,
        namespace: &str,
        store: &str,
        encryption: Option<&'a StateEncryption>,
    ) -> Self {
        Self {
            actors,
            items: bucket(namespace, store, ""),
            histories: bucket(namespace, store, HISTORY_BUCKET),
            encryption,
        }
    }

    /// The bucket of the items.
    pub fn items(&self) -> &ActorKey {
        &self.items
    }

    /// Returns the versions of an item, newest first.
    pub async fn versions(&self, key: &str) -> Result<Vec<SettingVersion>, Error> {
        let (recorded, _) = self.read(key).await?;
        let stored = self.actors.state(&self.items, key).await?;
        let current = stored.and_then(|row| text(self.encryption, &row.value));
        Ok(with_current(recorded, current))
    }

    /// Commits `ops` to the items, and then records the values that they have changed.
    pub async fn write(&self, ops: Vec<ActorOp>, now: Timestamp) -> Result<(), Error> {
        let changes = self.changes(&ops).await?;
        self.actors.write(&self.items, ops, now).await?;

        let at = &rfc3339(clock::wall());
        for chunk in changes.chunks(MAX_CONCURRENT_ITEMS) {
            let recorded = join_all(chunk.iter().map(|change| self.record(change, at))).await;
            for (ItemChange { key, .. }, result) in chunk.iter().zip(recorded) {
                if let Err(error) = result {
                    tracing::warn!(
                        key,
                        %error,
                        "a configuration item has changed, but its history lacks the change"
                    );
                }
            }
        }
        Ok(())
    }

    /// Returns the items to which `ops` would give another value or another expiry.
    async fn changes(&self, ops: &[ActorOp]) -> Result<Vec<ItemChange>, Error> {
        let mut written = BTreeMap::new();
        for op in ops {
            if let ActorOp::Upsert {
                key,
                value,
                expires_at,
            } = op
            {
                written.insert(key, (text(self.encryption, value), *expires_at));
            } else if let ActorOp::Delete { key } = op {
                written.insert(key, (None, Some(clock::wall())));
            }
        }

        let mut changes = Vec::new();
        for chunk in Vec::from_iter(written).chunks_mut(MAX_CONCURRENT_ITEMS) {
            let reads = chunk
                .iter()
                .map(|(key, _)| self.actors.state(&self.items, key));
            let current = try_join_all(reads).await?;
            for ((key, (after, ends_at)), stored) in chunk.iter_mut().zip(current) {
                let has_new_expiry = stored
                    .as_ref()
                    .is_some_and(|row| row.expires_at != *ends_at);
                let before = stored.and_then(|row| text(self.encryption, &row.value));
                if before != *after || has_new_expiry {
                    changes.push(ItemChange {
                        key: (*key).clone(),
                        before,
                        after: after.take(),
                        ends_at: *ends_at,
                    });
                }
            }
        }
        Ok(changes)
    }

    /// Reads the recorded versions of an item, and the revision of their row.
    async fn read(&self, key: &str) -> Result<(Vec<SettingVersion>, Option<u64>), Error> {
        let row = self.actors.state(&self.histories, key).await?;
        let versions = row
            .as_ref()
            .and_then(|row| serde_json::from_slice(&open(self.encryption, &row.value)?).ok());
        Ok((versions.unwrap_or_default(), row.map(|row| row.revision)))
    }

    /// Adds a change to the history of its item, retrying if the history changes concurrently.
    async fn record(&self, change: &ItemChange, at: &str) -> Result<(), Error> {
        let key = &change.key;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (mut versions, revision) = self.read(key).await?;
            // After a conflict, the previous value is older than the newest version.
            if attempts == 1
                && versions
                    .iter()
                    .all(|version| version.value != change.before)
            {
                versions = with_current(versions, change.before.clone());
            }
            if change.after != change.before {
                let latest = SettingVersion {
                    value: change.after.clone(),
                    at: Some(at.to_owned()),
                };
                versions = with_version(versions, latest);
            }

            let json = serde_json::to_vec(&versions).unwrap_or_default();
            let ops = vec![
                ActorOp::Expect {
                    key: key.clone(),
                    revision,
                },
                ActorOp::Upsert {
                    key: key.clone(),
                    value: seal(self.encryption, json),
                    expires_at: change
                        .ends_at
                        .map(|end| end.saturating_add(HISTORY_RETENTION)),
                },
            ];
            match self.actors.write(&self.histories, ops, clock::wall()).await {
                Err(error) if error.is_conflict() && attempts < MAX_ATTEMPTS => {}
                result => return result,
            }
        }
    }
}

/// Returns a bucket of a configuration store. The items have no partition key.
pub(crate) fn bucket(namespace: &str, store: &str, partition_key: &str) -> ActorKey {
    StateBucket {
        namespace: namespace.to_owned(),
        store: store.to_owned(),
        prefix: String::new(),
        partition_key: partition_key.to_owned(),
    }
    .storage_key()
}

/// Encrypts a value, if the store is encrypted.
pub(crate) fn seal(encryption: Option<&StateEncryption>, plain: Vec<u8>) -> Bytes {
    match encryption {
        Some(encryption) => encryption.seal(&plain).into(),
        None => plain.into(),
    }
}

/// Returns the plaintext of a value, or `None` if it cannot be decrypted.
fn open(encryption: Option<&StateEncryption>, stored: &Bytes) -> Option<Bytes> {
    match encryption {
        Some(encryption) => encryption.open(stored).ok().map(Bytes::from),
        None => Some(stored.clone()),
    }
}

/// Returns the text that apps get: a JSON string without its quotes, and anything else as it is.
pub(crate) fn text(encryption: Option<&StateEncryption>, stored: &Bytes) -> Option<String> {
    let plain = open(encryption, stored)?;
    let unquoted = serde_json::from_slice(&plain);
    Some(unquoted.unwrap_or_else(|_| String::from_utf8_lossy(&plain).into_owned()))
}

/// Adds the current value to the history, if it is not the newest version there.
fn with_current(versions: Vec<SettingVersion>, current: Option<String>) -> Vec<SettingVersion> {
    let is_recorded = versions.first().and_then(|newest| newest.value.as_ref()) == current.as_ref();
    if is_recorded {
        versions
    } else {
        with_version(
            versions,
            SettingVersion {
                value: current,
                at: None,
            },
        )
    }
}

/// Adds a version to the history, and drops the oldest ones that exceed the limits.
fn with_version(mut versions: Vec<SettingVersion>, latest: SettingVersion) -> Vec<SettingVersion> {
    versions.insert(0, latest);

    let mut bytes = 0;
    let mut retained: usize = 0;
    for version in versions.iter().take(MAX_HISTORY_VERSIONS) {
        bytes += version.value.as_ref().map_or(0, String::len);
        if bytes > MAX_HISTORY_BYTES {
            break;
        }
        retained += 1;
    }

    // The latest version stays, however large it is.
    versions.truncate(retained.max(1));
    versions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> SettingVersion {
        SettingVersion {
            value: Some(text.to_owned()),
            at: Some("noon".to_owned()),
        }
    }

    #[test]
    fn a_history_shows_what_an_app_has_changed() {
        let of_app = |value: Option<&str>| SettingVersion {
            value: value.map(str::to_owned),
            at: None,
        };
        assert!(with_current(Vec::new(), None).is_empty());
        assert_eq!(
            with_current(vec![version("1")], Some("1".to_owned())),
            [version("1")]
        );
        assert_eq!(
            with_current(vec![version("1")], Some("2".to_owned())),
            [of_app(Some("2")), version("1")]
        );
        assert_eq!(
            with_current(vec![version("1")], None),
            [of_app(None), version("1")]
        );
    }

    #[test]
    fn a_history_is_short_in_number_and_in_bytes() {
        assert_eq!(
            with_version(vec![version("1"); MAX_HISTORY_VERSIONS], version("2")).len(),
            MAX_HISTORY_VERSIONS
        );
        let half = version(&"x".repeat(MAX_HISTORY_BYTES / 2));
        assert_eq!(
            with_version(vec![half.clone(), half], version("2")).len(),
            2
        );
    }
}
