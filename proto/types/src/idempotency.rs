//! The storage location of the idempotency keys that an actor or a topic shard has used.
//!
//! They are state rows, so snapshots and backups carry them. Like those of pub/sub, their namespace
//! ends with two NULs, so no request for actors or state reaches them. The suffix is part of the
//! disk format.

use crate::ActorKey;
use crate::topic::SHARDS_NAMESPACE;

const KEYS_SUFFIX: &str = "\0@keys\0\0";

/// The key under which the used keys of an actor or a shard are stored. They are in the partition
/// of `target`.
pub fn idempotency_storage_key(target: &ActorKey) -> ActorKey {
    target.with_namespace(format!("{}{KEYS_SUFFIX}", target.namespace))
}

/// The namespace of the actor or shard, if `namespace` is that of its [`idempotency_storage_key`].
/// Otherwise `namespace` itself.
pub fn target_namespace(namespace: &str) -> &str {
    namespace.strip_suffix(KEYS_SUFFIX).unwrap_or(namespace)
}

/// Whether the namespace is that of the [`idempotency_storage_key`] of an actor.
pub fn is_actor_idempotency_namespace(namespace: &str) -> bool {
    namespace
        .strip_suffix(KEYS_SUFFIX)
        .is_some_and(|target| target != SHARDS_NAMESPACE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_place_of_keys_is_hidden_and_matches_its_golden_vector() {
        let place = idempotency_storage_key(&ActorKey::new("prod", "Cat", "tom"));
        assert_eq!(place, ActorKey::new("prod\0@keys\0\0", "Cat", "tom"));
        assert_eq!(
            [&*place.namespace, "prod"].map(target_namespace),
            ["prod", "prod"]
        );
        assert!(crate::is_topic_namespace(&place.namespace));
    }
}
