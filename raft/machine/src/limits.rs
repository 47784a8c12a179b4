//! Every limit for the content of the replicated state machines, on one page.
//!
//! There are two kinds. The machine itself enforces some: how many records it keeps, and how long a
//! text for operators may be. The others limit what a caller sends. The API checks them by
//! [`check`](crate::partition::check) *before* it proposes a command. The machine applies a
//! committed command of any size: if it refused one by a limit that a later version changes,
//! replicas of two versions would differ.

/// The maximum number of operations in one command, and also of its conditions.
pub const MAX_OPS: usize = 10_000;
/// The maximum size of a command, keys and values together.
pub const MAX_COMMAND_BYTES: usize = 16 << 20;
/// The maximum size of an actor's namespace, in UTF-8 like all texts here.
pub const MAX_NAMESPACE_BYTES: usize = 256;
/// The maximum size of an actor type's name.
pub(crate) const MAX_ACTOR_TYPE_BYTES: usize = 1_024;
/// The maximum size of an actor's id.
pub(crate) const MAX_ACTOR_ID_BYTES: usize = 4_096;
/// The maximum size of one key of an actor's state.
pub(crate) const MAX_STATE_KEY_BYTES: usize = 4_096;
/// The maximum size of one value of an actor's state.
pub(crate) const MAX_STATE_VALUE_BYTES: usize = 16 << 20;
/// The maximum size of a reminder's name.
pub(crate) const MAX_REMINDER_NAME_BYTES: usize = 1_024;
/// The maximum size of a reminder's data, as JSON text.
pub(crate) const MAX_REMINDER_DATA_BYTES: usize = 1 << 20;
/// The maximum size of a reminder's due time, period or TTL, as text.
pub(crate) const MAX_TIME_TEXT_BYTES: usize = 256;

/// The maximum size of a pub/sub component's name.
pub(crate) const MAX_PUBSUB_BYTES: usize = 256;
/// The maximum size of a topic's name.
pub(crate) const MAX_TOPIC_BYTES: usize = 2_048;
/// The maximum size of a consumer group's name.
pub(crate) const MAX_GROUP_BYTES: usize = 512;
/// The maximum size of one event with its metadata. Its row must fit into a command of a restore,
/// also when it is parked (kept after a consumer group has given up on it).
pub const MAX_EVENT_BYTES: usize = MAX_COMMAND_BYTES - (16 << 10);
/// The maximum number of consumer groups of all topics of one component, and of one shard. The
/// machine enforces it.
pub const MAX_GROUPS: usize = 4_096;

/// The maximum number of idempotency keys that one actor or shard keeps.
pub const MAX_IDEMPOTENCY_KEYS: u64 = 1_000_000;
/// The maximum size of a response that is kept with its idempotency key: status, headers and body.
pub const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The maximum size of all responses that one actor keeps with its idempotency keys.
pub const MAX_KEPT_RESPONSE_BYTES: u64 = 256 << 20;

/// The maximum number of dropped firings (of reminders, abandoned by their failure policy) that are
/// kept per partition; after that the oldest is removed.
pub const MAX_DROPPED_FIRINGS: u64 = 1_024;
/// The maximum size of the reason kept with a dropped firing or a parked event; a longer one is
/// truncated.
pub(crate) const MAX_DROP_REASON_BYTES: usize = 1_024;
/// The maximum size of the data kept with a dropped firing; larger data is not kept.
pub const MAX_DROP_DATA_BYTES: usize = 4_096;

/// The number of entries of the registry's log after which the outcome of a command may be
/// forgotten.
pub const MAX_OUTCOMES: u64 = 32_768;

/// The maximum replication factor of a partition.
pub const MAX_REPLICAS: u32 = 7;
/// The maximum number of replicas placed for one partition, including those being added or removed.
pub(crate) const MAX_PLACEMENTS: usize = 2 * MAX_REPLICAS as usize;
/// The maximum number of registered nodes of a cluster, gateways included.
pub const MAX_NODES: usize = 4_096;
/// How many replica ids are skipped when a cluster recovers from the loss of its majority. That
/// majority may have given out ids that the remaining nodes do not know.
pub const REPLICA_IDS_SKIPPED_BY_RECOVERY: u64 = 1 << 20;
/// The maximum number of actor types registered in the whole cluster.
pub const MAX_TYPES: usize = 65_536;
/// The maximum number of actor types in one namespace.
pub const MAX_NAMESPACE_TYPES: usize = MAX_TYPES / 4;
/// The maximum total length of the names of one namespace's actor types and their apps, in bytes.
pub const MAX_NAMESPACE_TYPE_BYTES: usize = 2 << 20;
/// The maximum number of registered gateways that have enrolled in one namespace.
pub const MAX_NAMESPACE_GATEWAYS: usize = MAX_NODES / 4 * 3;
/// The maximum number of registered gateways that have enrolled. The rest stays for full members.
pub const MAX_ENROLLED_GATEWAYS: usize = MAX_NODES - 128;
/// The maximum number of enrolment tokens that have not expired.
pub const MAX_ENROLMENT_TOKENS: usize = 16_384;
/// The number of revoked proofs that the cluster remembers. Further ones replace the oldest.
pub const MAX_REVOKED_PROOFS: usize = 16_384;
/// The maximum size of the names of clusters, nodes, zones and apps.
pub const MAX_META_NAME_BYTES: usize = 256;
/// The maximum host lease and the maximum clock offset, in milliseconds.
pub(crate) const MAX_SETTING_MS: u64 = 3_600_000;

/// A command exceeds a limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} is too large: {size}, the limit is {limit}")]
pub struct LimitExceeded {
    /// What is too large, in words for the user.
    pub what: &'static str,
    /// The actual size, in bytes or as a count of operations.
    pub size: usize,
    /// The highest size that is allowed, in the same unit.
    pub limit: usize,
}

pub(crate) fn check_limit(
    what: &'static str,
    size: usize,
    limit: usize,
) -> Result<(), LimitExceeded> {
    if size > limit {
        return Err(LimitExceeded { what, size, limit });
    }
    Ok(())
}

/// Returns the longest prefix of `text` that fits `limit` bytes and ends between two characters.
pub(crate) fn truncate(text: &str, limit: usize) -> &str {
    &text[..text.floor_char_boundary(limit)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_cut_between_characters() {
        for (limit, cut_to) in [
            (0, ""),
            (1, "a"),
            (2, "a"),
            (3, "aé"),
            (4, "aéb"),
            (9, "aéb"),
        ] {
            assert_eq!(truncate("aéb", limit), cut_to);
        }
    }
}
