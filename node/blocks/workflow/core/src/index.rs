//! The search index of workflow instances: one empty row for each, in a *companion*, a separate
//! storage key in the instance's partition.
//!
//! Instances with the same status, app and name form a *group*, in which the newest comes first. A
//! search seeks to each group that it wants, so it finds one failed instance among a million at
//! once. An entry moves only when the status changes.
//!
//! An entry is only a hint, to be checked against the instance: a restore over existing instances
//! leaves their former entries behind.
//!
//! The keys built here are part of the disk format: a golden vector checks them.

use bytes::Bytes;
use callboard_machine::partition::ActorOp;
use callboard_types::{ActorKey, Timestamp, companion_storage_key};
use xxhash_rust::xxh3::xxh3_64;

use crate::keys::{InstanceKey, WorkflowApp};

/// The key of the one row of an entry.
pub const ENTRY_KEY: &str = "entry";

/// The attributes by which a search finds an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexEntry {
    /// The number of an `OrchestrationStatus`.
    pub status: i32,
    /// The name of the workflow.
    pub name: String,
    /// When the instance was accepted.
    pub created: Timestamp,
}

impl IndexEntry {
    /// The companion that has the entry. Its id is the *position* of the instance, which orders all
    /// groups alike.
    pub fn companion_key(&self, key: &InstanceKey) -> ActorKey {
        let group = app_prefix(self.status, &key.workflow_app(), Some(&self.name));
        companion_storage_key(&key.actor(), group, &position_at(self.created))
    }
}

/// Returns the operations that update the index. An entry is `None` if the instance does not exist.
pub fn changes(
    key: &InstanceKey,
    before: Option<&IndexEntry>,
    after: Option<&IndexEntry>,
) -> Vec<(ActorKey, ActorOp)> {
    if before == after {
        return Vec::new();
    }

    let delete = before.map(|entry| delete_entry(entry.companion_key(key)));
    let put = after.map(|entry| put_entry(entry.companion_key(key)));
    delete.into_iter().chain(put).collect()
}

/// Returns the operation that stores an entry of the index or of a queue under this key.
pub(crate) fn put_entry(entry: ActorKey) -> (ActorKey, ActorOp) {
    let put = ActorOp::Upsert {
        key: ENTRY_KEY.to_owned(),
        value: Bytes::new(),
        expires_at: None,
    };
    (entry, put)
}

/// Returns the operation that deletes the entry with this key.
pub fn delete_entry(entry: ActorKey) -> (ActorKey, ActorOp) {
    let delete = ActorOp::Delete {
        key: ENTRY_KEY.to_owned(),
    };
    (entry, delete)
}

/// Returns the prefix of all groups with this status.
pub fn status_prefix(status: i32) -> String {
    format!("index\0{status}\0")
}

/// Returns the prefix of an app's groups with this status, or the one group with this name.
pub fn app_prefix(status: i32, app: &WorkflowApp, name: Option<&str>) -> String {
    let name = name
        .map(|name| format!("{:016x}", xxh3_64(name.as_bytes())))
        .unwrap_or_default();
    format!(
        "{}{}\0{}\0{name}",
        status_prefix(status),
        app.namespace,
        app.app
    )
}

/// Returns the prefix of the positions of instances that were created at this time. Older instances
/// sort after it.
pub fn position_at(created: Timestamp) -> String {
    format!("{:016x}", i64::MAX.abs_diff(created.as_micros()))
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::check_actor;

    use super::*;
    use crate::keys::MAX_ID_BYTES;

    fn entry(status: i32) -> IndexEntry {
        IndexEntry {
            status,
            name: String::new(),
            created: Timestamp::from_micros(1),
        }
    }

    #[test]
    fn an_entry_matches_its_golden_vector_and_moves_only_when_it_changes() {
        let key = InstanceKey::new("prod", "shop", "7");
        let group = ["index", "3", "prod", "shop", "2d06800538d394c2"].join("\0");
        assert_eq!(
            entry(3).companion_key(&key),
            companion_storage_key(&key.actor(), group, "7ffffffffffffffe")
        );
        assert_eq!(changes(&key, Some(&entry(0)), Some(&entry(0))), []);
        let moved = changes(&key, Some(&entry(0)), Some(&entry(3)));
        let [(old, ActorOp::Delete { .. }), (new, ActorOp::Upsert { .. })] = &moved[..] else {
            panic!("{moved:?}")
        };
        assert_eq!(
            [old, new],
            [&entry(0).companion_key(&key), &entry(3).companion_key(&key)]
        );
    }

    #[test]
    fn the_newest_comes_first() {
        assert!(
            [i64::MAX, 16, 15, 0, -1, i64::MIN]
                .map(|at| position_at(Timestamp(at)))
                .is_sorted_by(|a, b| a < b)
        );
    }

    #[test]
    fn the_longest_names_fit_into_a_key() {
        let key = InstanceKey::new("n".repeat(256), "a".repeat(256), "i".repeat(MAX_ID_BYTES));
        assert_eq!(
            check_actor(
                &IndexEntry {
                    name: "w".repeat(5_000),
                    ..entry(0)
                }
                .companion_key(&key)
            ),
            Ok(())
        );
    }
}
