//! Reads the registered consumer groups of many components, at the owner of partition 0.
//!
//! A sidecar can invent any number of component names in its namespace. So the scan has the groups
//! of only one component in memory at a time, and has no limit that one namespace could use up.

use std::ops::{ControlFlow, Range};

use callboard_machine::partition::topic::GroupRecord;
use callboard_raft::PartitionReader;
use callboard_storage::Error;
use callboard_types::{ActorKey, SHARDS_NAMESPACE, ShardKey, TopicKey};

/// Calls `visit` with each group and its topic, until it breaks. Without a `namespace`, it visits
/// those of all namespaces.
pub(super) fn visit_groups(
    reader: &PartitionReader,
    namespace: Option<&str>,
    mut visit: impl FnMut(TopicKey, GroupRecord) -> ControlFlow<()>,
) -> Result<(), Error> {
    let mut remaining = shard_keys(namespace);
    // It seeks from shard to shard, so their events cost nothing.
    while let Some(key) = reader.state_row_actors(&remaining, 1)?.pop() {
        remaining.start = ActorKey::new(
            SHARDS_NAMESPACE,
            key.actor_type.clone(),
            successor(&key.actor_id),
        );
        let Some(component) = ShardKey::from_storage_key(&key)
            .filter(|shard| shard.topic.name.is_empty() && shard.number == 0)
            .map(|shard| shard.topic)
        else {
            continue;
        };

        for record in reader.groups(&component.namespace, &component.pubsub)? {
            let topic = TopicKey {
                name: record.topic.as_str().into(),
                ..component.clone()
            };
            if visit(topic, record).is_break() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Returns the range of the storage keys of the shards of one namespace, or of all. Such a key has
/// the shard's namespace in the place of the actor type.
fn shard_keys(namespace: Option<&str>) -> Range<ActorKey> {
    let start = ActorKey::new(SHARDS_NAMESPACE, namespace.unwrap_or_default(), "");
    let end = match namespace {
        Some(namespace) => ActorKey::new(SHARDS_NAMESPACE, successor(namespace), ""),
        None => ActorKey::new(successor(SHARDS_NAMESPACE), "", ""),
    };
    start..end
}

/// Returns the least text that is greater than `text`.
fn successor(text: &str) -> String {
    format!("{text}\0")
}

#[cfg(test)]
mod tests {
    use callboard_machine::partition::topic::GROUPS_KEY;
    use callboard_storage::keyspace;

    use super::*;

    fn first_row(key: &ActorKey) -> bytes::Bytes {
        keyspace::actor_range(1, key).start
    }

    #[test]
    fn the_scan_of_a_namespace_reads_no_row_of_another() {
        for (scanned, namespace, is_read) in [
            (Some("prod"), "prod", true),
            (Some("prod"), "dev", false),
            (Some("prod"), "pro", false),
            (Some("prod"), "prod-2", false),
            (None, "dev", true),
            (None, "prod", true),
        ] {
            let keys = shard_keys(scanned);
            let key = ShardKey::for_groups(namespace, "pubsub").storage_key();
            let row = keyspace::actor_state(1, &key, GROUPS_KEY);

            assert_eq!(keys.contains(&key), is_read, "{scanned:?} {namespace}");
            let rows = first_row(&keys.start)..first_row(&keys.end);
            assert_eq!(rows.contains(&row), is_read, "{scanned:?} {namespace}");
        }
    }

    #[test]
    fn the_scan_continues_after_all_rows_of_a_shard() {
        let key = ShardKey::for_groups("prod", "pubsub").storage_key();
        let next = ActorKey::new(SHARDS_NAMESPACE, "prod", successor(&key.actor_id));

        assert!(keyspace::actor_range(1, &key).end <= first_row(&next));
    }
}
