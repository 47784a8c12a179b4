//! Encodes rows and changes as lines of JSON. `deploy/docs/reference/backup-format.md` describes them for
//! users.
//!
//! The encoding is lossless: a value is embedded as it is only if it is JSON without a line break,
//! and is otherwise written in Base64, under a different name. Unknown fields are ignored. An
//! unknown `kind` or `op` is refused, so that an earlier version never reports a partial restore as
//! complete.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use callboard_machine::partition::{ReminderSpec, StateValue, StoredReminder};
use callboard_types::bucket::StateBucket;
use callboard_types::{ActorKey, FailurePolicy};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use crate::record::{BackupRecord, CommandChanges, RecordChange, RecordName};
use crate::times::JsonTime;

impl BackupRecord {
    /// Appends the row as one line, with its `\n`.
    pub fn write_line(&self, out: &mut Vec<u8>) {
        write_line(self, out);
    }

    /// Reads one line, with or without its `\n`.
    ///
    /// # Errors
    ///
    /// The line is not JSON, has an unknown kind, or lacks a field.
    pub fn from_line(line: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(line)
    }
}

impl CommandChanges {
    /// Appends the command as one line, with its `\n`.
    pub fn write_line(&self, out: &mut Vec<u8>) {
        write_line(self, out);
    }

    /// Reads one line, with or without its `\n`.
    ///
    /// # Errors
    ///
    /// The line is not JSON, or one of its changes has an unknown kind or lacks a field.
    pub fn from_line(line: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(line)
    }
}

fn write_line(value: &impl Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(&mut *out, value)
        .expect("texts and numbers can always be written to memory");
    out.push(b'\n');
}

/// Declares the fields of a line. Each may be absent, and an absent one is not written.
macro_rules! optional_fields {
    ($line:ident { $($(#[$attribute:meta])* $field:ident: $kind:ty,)* }) => {
        #[derive(Default, Serialize, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        struct $line {
            $(
                $(#[$attribute])*
                #[serde(skip_serializing_if = "Option::is_none")]
                $field: Option<$kind>,
            )*
        }
    };
}

optional_fields!(RecordLine {
    op: LineOperation,
    kind: LineKind,
    namespace: String,
    #[serde(rename = "type")]
    actor_type: String,
    id: String,
    app: String,
    store: String,
    key: String,
    key_base64: String,
    partition_key: String,
    state_key: String,
    end_key: String,
    name: String,
    etag: String,
    revision: u64,
    #[serde(deserialize_with = "also_null")]
    value: Box<RawValue>,
    value_base64: String,
    due: JsonTime,
    due_time: String,
    period: String,
    ttl: String,
    repeats: u64,
    expires_at: JsonTime,
    #[serde(deserialize_with = "also_null")]
    data: Box<RawValue>,
    data_base64: String,
    failure_policy: LinePolicy,
    occurrence: u64,
    skipped: u64,
    dropped: u64,
    registered: JsonTime,
    version: u64,
});

/// The `op` field of a line. A line without it is a row.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum LineOperation {
    Delete,
    DeleteAll,
    DeleteRange,
}

/// The `kind` field of a line. A line without it is state, as in `state export`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum LineKind {
    ActorType,
    Registry,
    #[default]
    State,
    Reminder,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum LinePolicy {
    Drop,
    Constant {
        interval_micros: u64,
        max_retries: Option<u32>,
        /// See [`FailurePolicy::from_stored`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        chosen: bool,
    },
}

/// Deserializes any JSON value as `Some`, including `null`.
fn also_null<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(deserializer).map(Some)
}

/// Encodes bytes as JSON if a line can hold them unchanged, and otherwise in Base64.
fn encode_bytes(bytes: &[u8]) -> (Option<Box<RawValue>>, Option<String>) {
    let text = std::str::from_utf8(bytes)
        .ok()
        .filter(|text| !text.contains('\n') && !text.contains('\r'));
    let json = text.and_then(|text| serde_json::from_str::<Box<RawValue>>(text).ok());
    // The parser drops whitespace around a value. Such a value would not come back unchanged.
    match json.filter(|json| json.get().len() == bytes.len()) {
        Some(json) => (Some(json), None),
        None => (None, Some(BASE64_STANDARD.encode(bytes))),
    }
}

fn decode_bytes(
    json: Option<Box<RawValue>>,
    base64: Option<String>,
) -> Result<Option<Bytes>, String> {
    match base64 {
        Some(text) => match BASE64_STANDARD.decode(text) {
            Ok(bytes) => Ok(Some(Bytes::from(bytes))),
            Err(_) => Err("a field is not valid Base64".to_owned()),
        },
        None => Ok(json.map(|json| Bytes::copy_from_slice(json.get().as_bytes()))),
    }
}

fn require<T>(field: Option<T>, name: &str) -> Result<T, String> {
    field.ok_or_else(|| format!("the field `{name}` is missing"))
}

impl RecordLine {
    fn from_change(change: &RecordChange) -> Self {
        let (op, line) = match change {
            RecordChange::Put(record) => return Self::from_record(record),
            RecordChange::Delete(name) => (LineOperation::Delete, Self::from_name(name)),
            RecordChange::DeleteAllState(actor) => {
                (LineOperation::DeleteAll, Self::for_state_key(actor, ""))
            }
            RecordChange::DeleteStateRange(actor, keys) => {
                let line = Self {
                    end_key: Some(keys.end.clone()),
                    ..Self::for_state_key(actor, &keys.start)
                };
                (LineOperation::DeleteRange, line)
            }
            RecordChange::DeleteRegistryBelow(prefix) => {
                (LineOperation::DeleteAll, Self::for_registry_key(prefix))
            }
        };

        Self {
            op: Some(op),
            ..line
        }
    }

    fn from_record(record: &BackupRecord) -> Self {
        let mut line = Self::from_name(&record.name());
        match record {
            BackupRecord::ActorType { app, .. } => line.app = Some(app.clone()),
            BackupRecord::Registry {
                value, revision, ..
            } => {
                line.revision = Some(*revision);
                (line.value, line.value_base64) = encode_bytes(value);
            }
            BackupRecord::State { value, .. } => {
                line.etag = Some(value.revision.to_string());
                line.expires_at = value.expires_at.map(JsonTime);
                (line.value, line.value_base64) = encode_bytes(&value.value);
            }
            BackupRecord::Reminder { reminder, .. } => line.set_reminder(reminder),
        }
        line
    }

    fn from_name(name: &RecordName) -> Self {
        match name {
            RecordName::ActorType {
                namespace,
                actor_type,
            } => Self {
                kind: Some(LineKind::ActorType),
                namespace: Some(namespace.clone()),
                actor_type: Some(actor_type.clone()),
                ..Self::default()
            },
            RecordName::Registry { key } => Self::for_registry_key(key),
            RecordName::State { actor, key } => Self::for_state_key(actor, key),
            RecordName::Reminder { actor, name } => Self {
                kind: Some(LineKind::Reminder),
                name: Some(name.clone()),
                ..Self::for_actor(actor)
            },
        }
    }

    fn for_registry_key(key: &[u8]) -> Self {
        Self {
            kind: Some(LineKind::Registry),
            key_base64: Some(BASE64_STANDARD.encode(key)),
            ..Self::default()
        }
    }

    fn for_state_key(actor: &ActorKey, key: &str) -> Self {
        let line = match StateBucket::from_storage_key(actor) {
            Some(bucket) => Self {
                key: Some(bucket.full_key(key)),
                namespace: Some(bucket.namespace),
                store: Some(bucket.store),
                partition_key: Some(bucket.partition_key).filter(|text| !text.is_empty()),
                ..Self::default()
            },
            None => Self::for_actor(actor),
        };

        Self {
            state_key: Some(key.to_owned()),
            ..line
        }
    }

    fn for_actor(actor: &ActorKey) -> Self {
        Self {
            namespace: Some(String::from(&*actor.namespace)),
            actor_type: Some(String::from(&*actor.actor_type)),
            id: Some(String::from(&*actor.actor_id)),
            ..Self::default()
        }
    }

    fn set_reminder(&mut self, reminder: &StoredReminder) {
        let StoredReminder {
            spec,
            reminder_version,
            occurrence,
            due,
            registered,
            dropped,
            skipped,
        } = reminder;
        let ReminderSpec {
            data,
            due_time,
            period,
            ttl,
            repeats,
            expires_at,
            policy,
        } = spec;

        let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        (self.data, self.data_base64) = data.as_deref().map(encode_bytes).unwrap_or_default();
        self.due_time = non_empty(due_time);
        self.period = non_empty(period);
        self.ttl = non_empty(ttl);
        self.repeats = *repeats;
        self.expires_at = expires_at.map(JsonTime);

        self.due = Some(JsonTime(*due));
        self.registered = Some(JsonTime(*registered));
        self.occurrence = Some(*occurrence);
        self.version = Some(*reminder_version);
        self.dropped = (*dropped > 0).then_some(*dropped);
        self.skipped = (*skipped > 0).then_some(*skipped);

        self.failure_policy = Some(match policy.retries() {
            None => LinePolicy::Drop,
            Some((interval_micros, max_retries)) => LinePolicy::Constant {
                interval_micros,
                max_retries,
                chosen: *policy == FailurePolicy::DAPR_DEFAULT,
            },
        });
    }

    fn into_change(mut self) -> Result<RecordChange, String> {
        let name = self.take_name()?;
        match (self.op, name) {
            (None, name) => self.into_record(name).map(RecordChange::Put),
            (Some(LineOperation::Delete), name) => Ok(RecordChange::Delete(name)),
            (Some(LineOperation::DeleteAll), RecordName::State { actor, .. }) => {
                Ok(RecordChange::DeleteAllState(actor))
            }
            (Some(LineOperation::DeleteAll), RecordName::Registry { key }) => {
                Ok(RecordChange::DeleteRegistryBelow(key))
            }
            (
                Some(LineOperation::DeleteAll),
                RecordName::ActorType { .. } | RecordName::Reminder { .. },
            ) => Err("this kind has no operation `deleteAll`".to_owned()),
            (Some(LineOperation::DeleteRange), RecordName::State { actor, key }) => Ok(
                RecordChange::DeleteStateRange(actor, key..require(self.end_key, "endKey")?),
            ),
            (
                Some(LineOperation::DeleteRange),
                RecordName::ActorType { .. }
                | RecordName::Registry { .. }
                | RecordName::Reminder { .. },
            ) => Err("this kind has no operation `deleteRange`".to_owned()),
        }
    }

    fn take_name(&mut self) -> Result<RecordName, String> {
        let namespace = self
            .namespace
            .take()
            .unwrap_or_else(|| "default".to_owned());

        Ok(match self.kind.unwrap_or_default() {
            LineKind::ActorType => RecordName::ActorType {
                namespace,
                actor_type: require(self.actor_type.take(), "type")?,
            },
            LineKind::Registry => RecordName::Registry {
                key: require(decode_bytes(None, self.key_base64.take())?, "keyBase64")?,
            },
            LineKind::State => {
                let key = require(self.state_key.take(), "stateKey")?;
                let actor = match self.store.take() {
                    Some(store) => self.take_bucket(namespace, store, &key)?,
                    None => self.take_actor(namespace)?,
                };
                RecordName::State { actor, key }
            }
            LineKind::Reminder => RecordName::Reminder {
                actor: self.take_actor(namespace)?,
                name: require(self.name.take(), "name")?,
            },
        })
    }

    fn take_actor(&mut self, namespace: String) -> Result<ActorKey, String> {
        Ok(ActorKey::new(
            namespace,
            require(self.actor_type.take(), "type")?,
            require(self.id.take(), "id")?,
        ))
    }

    /// Reconstructs the actor key of a state bucket. Its prefix is what precedes `key` in the full
    /// key.
    fn take_bucket(
        &mut self,
        namespace: String,
        store: String,
        key: &str,
    ) -> Result<ActorKey, String> {
        let full_key = require(self.key.take(), "key")?;
        let prefix = match full_key.strip_suffix(key) {
            Some("") => Some(""),
            Some(rest) => rest.strip_suffix("||"),
            None => None,
        };
        let prefix = prefix
            .ok_or("`key` is neither `stateKey`, nor a prefix with `||` and `stateKey`")?
            .to_owned();

        let partition_key = self.partition_key.take().unwrap_or_default();
        Ok(StateBucket {
            namespace,
            store,
            prefix,
            partition_key,
        }
        .storage_key())
    }

    fn into_record(self, name: RecordName) -> Result<BackupRecord, String> {
        Ok(match name {
            RecordName::ActorType {
                namespace,
                actor_type,
            } => BackupRecord::ActorType {
                namespace,
                actor_type,
                app: require(self.app, "app")?,
            },
            RecordName::Registry { key } => {
                let value = require(decode_bytes(self.value, self.value_base64)?, "value")?;
                BackupRecord::Registry {
                    key,
                    value,
                    revision: self.revision.unwrap_or(0),
                }
            }
            RecordName::State { actor, key } => {
                let value = StateValue {
                    value: require(decode_bytes(self.value, self.value_base64)?, "value")?,
                    expires_at: self.expires_at.map(|JsonTime(at)| at),
                    revision: self.etag.and_then(|etag| etag.parse().ok()).unwrap_or(0),
                };
                BackupRecord::State { actor, key, value }
            }
            RecordName::Reminder { actor, name } => BackupRecord::Reminder {
                actor,
                name,
                reminder: self.into_reminder()?,
            },
        })
    }

    fn into_reminder(self) -> Result<StoredReminder, String> {
        let JsonTime(due) = require(self.due, "due")?;
        let spec = ReminderSpec {
            data: decode_bytes(self.data, self.data_base64)?,
            due_time: self.due_time.unwrap_or_default(),
            period: self.period.unwrap_or_default(),
            ttl: self.ttl.unwrap_or_default(),
            repeats: self.repeats,
            expires_at: self.expires_at.map(|JsonTime(at)| at),
            policy: match self.failure_policy {
                None => FailurePolicy::default(),
                Some(LinePolicy::Drop) => FailurePolicy::Drop,
                Some(LinePolicy::Constant {
                    interval_micros,
                    max_retries,
                    chosen,
                }) => FailurePolicy::from_stored(interval_micros, max_retries, chosen),
            },
        };

        Ok(StoredReminder {
            spec,
            reminder_version: self.version.unwrap_or(0),
            occurrence: self.occurrence.unwrap_or(1),
            due,
            registered: self.registered.map_or(due, |JsonTime(at)| at),
            dropped: self.dropped.unwrap_or(0),
            skipped: self.skipped.unwrap_or(0),
        })
    }
}

impl Serialize for BackupRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        RecordLine::from_record(self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for BackupRecord {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let RecordChange::Put(record) = RecordChange::deserialize(deserializer)? else {
            return Err(D::Error::custom("a row has no field `op`"));
        };
        Ok(record)
    }
}

impl Serialize for RecordChange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        RecordLine::from_change(self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RecordChange {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        RecordLine::deserialize(deserializer)?
            .into_change()
            .map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests;
