//! Every limit for the machines' content, on one page.
//!
//! There are two kinds. The machine itself enforces some: how many records it keeps, and how long a
//! text for operators may be. The others limit what a caller sends. The API checks them by
//! [`check`](crate::partition::check) *before* it proposes a command. The machine applies a
//! committed command of any size: if it refused one by a limit that a later version changes,
//! replicas of two versions would differ.

/// Operations in one command, and the same number of conditions.
pub const MAX_OPS: usize = 10_000;
/// Everything that a command contains, keys and values together.
pub const MAX_COMMAND_BYTES: usize = 16 << 20;
/// The namespace of an actor, in UTF-8 like all texts here.
pub(crate) const MAX_NAMESPACE_BYTES: usize = 256;
/// The name of an actor type.
pub(crate) const MAX_ACTOR_TYPE_BYTES: usize = 1_024;
/// The id of an actor.
pub(crate) const MAX_ACTOR_ID_BYTES: usize = 4_096;
/// One key of an actor's state.
pub(crate) const MAX_STATE_KEY_BYTES: usize = 4_096;
/// One value of an actor's state.
pub(crate) const MAX_STATE_VALUE_BYTES: usize = 16 << 20;
/// The name of a reminder.
pub(crate) const MAX_REMINDER_NAME_BYTES: usize = 1_024;
/// The data of a reminder, as JSON text.
pub(crate) const MAX_REMINDER_DATA_BYTES: usize = 1 << 20;
/// A reminder's due time, period or TTL, as text.
pub(crate) const MAX_TIME_TEXT_BYTES: usize = 256;

/// The name of a pub/sub component.
pub(crate) const MAX_PUBSUB_BYTES: usize = 256;
/// The name of a topic.
pub(crate) const MAX_TOPIC_BYTES: usize = 2_048;
/// The name of a consumer group.
pub(crate) const MAX_GROUP_BYTES: usize = 512;
/// One event with its metadata. Its row must fit into a command of a restore, also when it is
/// parked.
pub const MAX_EVENT_BYTES: usize = MAX_COMMAND_BYTES - (16 << 10);
/// Consumer groups of all topics of one component, and of one shard. The machine enforces it.
pub const MAX_GROUPS: usize = 4_096;

/// Idempotency keys that one actor or shard keeps.
pub const MAX_IDEMPOTENCY_KEYS: u64 = 1_000_000;
/// A response that is kept with its idempotency key: status, headers and body.
pub const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// All such answers of one actor.
pub const MAX_KEPT_RESPONSE_BYTES: u64 = 256 << 20;

/// Dropped firings that are kept per partition; after that the oldest is removed.
pub const MAX_DROPPED: u64 = 1_024;
/// The reason kept with a dropped firing or a parked event; a longer one is cut.
pub(crate) const MAX_DROP_REASON_BYTES: usize = 1_024;
/// The data kept with a dropped firing; larger data is not kept.
pub const MAX_DROP_DATA_BYTES: usize = 4_096;

/// Entries of the registry's log after which the outcome of a command may be forgotten.
pub const MAX_OUTCOMES: u64 = 32_768;

/// Replicas wanted per partition.
pub const MAX_REPLICAS: u32 = 7;
/// Replicas placed for one partition, including those being added or removed.
pub(crate) const MAX_PLACEMENTS: usize = 2 * MAX_REPLICAS as usize;
/// Registered nodes of a cluster, gateways included.
pub const MAX_NODES: usize = 4_096;
/// How many replica ids a lost majority may have given out that the remaining nodes do not know.
pub const REPLICAS_FORGOTTEN: u64 = 1 << 20;
/// Actor types registered in the whole cluster.
pub const MAX_TYPES: usize = 65_536;
/// Names of clusters, nodes, zones and apps.
pub(crate) const MAX_META_NAME_BYTES: usize = 256;
/// Lease of a host session and offset of clocks, in milliseconds.
pub(crate) const MAX_SETTING_MS: u64 = 3_600_000;

/// A command exceeds a limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} is too large: {size}, the limit is {limit}")]
pub struct LimitExceeded {
    /// What is too large, in words for the user.
    pub what: &'static str,
    /// In bytes, or a count of operations.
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

/// The longest beginning of `text` that fits `limit` bytes and ends between two characters.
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
