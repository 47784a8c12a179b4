//! Turns the rows of replicas into the records of a backup, and decides which of them are secrets.
//! A backup that is not encrypted leaves those out.
//!
//! Secrets are the data that grants access: the accounts of the registry and the key of its tokens,
//! the environment file and the organization of the ingress, and OAuth tokens. All values that the
//! flows of API proxies write into maps and caches count too, because flows keep tokens there. The
//! values of apps, of kie (the registry's configuration service) and of proxy bundles do not count,
//! whatever they contain.

use callboard_machine::meta::MetaState;
use callboard_proto::calls::{CapturedCommand, CapturedWrite};
use callboard_raft::{CapturedRow, RegistryRow};
use callboard_registry_core::keys;
use callboard_storage::Error;
use callboard_types::bucket::has_secret_values;
use callboard_types::{PartitionId, Timestamp};

use crate::{BackupRecord, CommandChanges, RecordChange, RecordName};

/// Decodes one page of a scan into records.
pub fn from_rows(
    log: PartitionId,
    rows: &[CapturedWrite],
    include_secrets: bool,
) -> Result<Vec<BackupRecord>, Error> {
    let mut records = Vec::with_capacity(rows.len());
    for change in decode_writes(log, rows, include_secrets)? {
        if let RecordChange::Put(record) = change {
            records.push(record);
        }
    }
    Ok(records)
}

/// Whether any row is a secret that a cluster cannot make again, as it can the key of its tokens.
pub fn has_user_secrets(log: PartitionId, rows: &[CapturedWrite]) -> bool {
    let is_token_key = |row: &CapturedRow| matches!(row, CapturedRow::Registry(row) if keys::RegistryTable::TokenSecret.contains(&row.key));
    let mut rows = rows.iter().flat_map(|row| CapturedRow::decode(log, row));
    rows.any(|row| is_secret(&row) && !is_token_key(&row))
}

/// Decodes the changes of commands. A command that has changed only secrets may be left out.
pub fn from_commands(
    log: PartitionId,
    commands: &[CapturedCommand],
    include_secrets: bool,
) -> Result<Vec<CommandChanges>, Error> {
    let mut decoded = Vec::new();
    for command in commands {
        let changes = decode_writes(log, &command.writes, include_secrets)?;
        if !changes.is_empty() {
            decoded.push(CommandChanges {
                log: log.0,
                clock: Timestamp::from_micros(command.clock),
                changes,
            });
        }
    }
    Ok(decoded)
}

/// Returns the records of the actor types. All other rows of the meta group describe the nodes of
/// one cluster, and are of no use to another.
pub fn actor_types(state: &MetaState) -> Vec<BackupRecord> {
    let to_record =
        |((namespace, actor_type), app): (&(String, String), &String)| BackupRecord::ActorType {
            namespace: namespace.clone(),
            actor_type: actor_type.clone(),
            app: app.clone(),
        };
    state.types.iter().map(to_record).collect()
}

fn decode_writes(
    log: PartitionId,
    writes: &[CapturedWrite],
    include_secrets: bool,
) -> Result<Vec<RecordChange>, Error> {
    let mut changes = Vec::with_capacity(writes.len());
    for write in writes {
        let row = CapturedRow::decode(log, write)?;
        if include_secrets || !is_secret(&row) {
            changes.push(to_change(row));
        }
    }
    Ok(changes)
}

fn is_secret(row: &CapturedRow) -> bool {
    match row {
        CapturedRow::Value(actor, ..) | CapturedRow::NoValues(actor) => has_secret_values(actor),
        CapturedRow::Reminder(..) | CapturedRow::NoValuesIn(..) => false,
        CapturedRow::Registry(RegistryRow { key, .. }) | CapturedRow::NoRegistryRow(key) => {
            keys::is_secret(key)
        }
    }
}

fn to_change(row: CapturedRow) -> RecordChange {
    match row {
        CapturedRow::Value(actor, key, Some(value)) => {
            RecordChange::Put(BackupRecord::State { actor, key, value })
        }
        CapturedRow::Value(actor, key, None) => {
            RecordChange::Delete(RecordName::State { actor, key })
        }
        CapturedRow::NoValues(actor) => RecordChange::DeleteAllState(actor),
        CapturedRow::NoValuesIn(actor, keys) => RecordChange::DeleteStateRange(actor, keys),
        CapturedRow::Reminder(actor, name, Some(reminder)) => {
            RecordChange::Put(BackupRecord::Reminder {
                actor,
                name,
                reminder,
            })
        }
        CapturedRow::Reminder(actor, name, None) => {
            RecordChange::Delete(RecordName::Reminder { actor, name })
        }
        CapturedRow::Registry(RegistryRow {
            key,
            revision,
            value,
        }) => RecordChange::Put(BackupRecord::Registry {
            key,
            value,
            revision,
        }),
        CapturedRow::NoRegistryRow(key) => RecordChange::Delete(RecordName::Registry { key }),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use callboard_proto::calls::CapturedKind;
    use callboard_registry_core::keys::RegistryTable;
    use callboard_storage::codec::StoredValue;
    use callboard_storage::keyspace;
    use callboard_types::ActorKey;
    use callboard_types::bucket::{CACHES_STORE, MAPS_STORE, OAUTH_STORE, bucket_namespace};

    use super::*;

    #[test]
    fn secrets_are_in_rows_and_changes_only_if_the_backup_wants_them() {
        let of_registry = |table: RegistryTable| {
            (
                PartitionId::REGISTRY,
                keyspace::registry_row(1, &[table as u8, 0]),
            )
        };
        let of_store = |store: &str| {
            let bucket = ActorKey::new(bucket_namespace("default"), store, "\0");
            (PartitionId(0), keyspace::actor_state(1, &bucket, "key"))
        };
        for ((log, key), is_secret) in [
            (of_store("statestore"), false),
            (of_store(OAUTH_STORE), true),
            (of_store(CACHES_STORE), true),
            (of_store(MAPS_STORE), true),
            (of_registry(RegistryTable::Service), false),
            (of_registry(RegistryTable::BundleContent), false),
            (of_registry(RegistryTable::Account), true),
            (of_registry(RegistryTable::TokenSecret), true),
            (of_registry(RegistryTable::IngressEnvironmentDigest), true),
            (of_registry(RegistryTable::IngressEnvironmentContent), true),
        ] {
            let value = Some(
                StoredValue {
                    expires_at: None,
                    revision: 7,
                    value: Bytes::from_static(b"1"),
                }
                .encode(),
            );
            let writes = vec![CapturedWrite {
                kind: CapturedKind::Value.into(),
                key: key.clone(),
                value,
            }];
            let commands = [CapturedCommand {
                index: 7,
                clock: 1,
                writes: writes.clone(),
            }];
            for has_secrets in [false, true] {
                let (rows, changes) = (
                    from_rows(log, &writes, has_secrets),
                    from_commands(log, &commands, has_secrets),
                );
                let wanted = usize::from(has_secrets || !is_secret);
                assert_eq!(
                    (rows.unwrap().len(), changes.unwrap().len()),
                    (wanted, wanted),
                    "{key:?}"
                );
            }
        }
    }
}
