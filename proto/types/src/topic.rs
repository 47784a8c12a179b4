//! The names of topics and shards, and the keys under which their rows are stored.
//!
//! The rows of pub/sub are state rows, so snapshots, backups and restores carry them. Their
//! namespaces end with two NULs. No app has such a namespace, so no request for actors or state
//! reaches them.
//!
//! These texts are part of the disk format: golden vectors check them.

use std::fmt;
use std::sync::Arc;

use crate::ActorKey;
use crate::wildcards::filter_covers;

/// The namespace of the rows of all shards.
pub const SHARDS_NAMESPACE: &str = "@topics\0\0";
/// The suffix that follows the namespace of an actor, in the key of the marks of the events that it
/// has seen.
const MARKS_SUFFIX: &str = "\0@seen\0\0";

/// A topic of one pub/sub component.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TopicKey {
    /// The namespace of the apps that use it.
    pub namespace: Arc<str>,
    /// The name of the component, without a NUL.
    pub pubsub: Arc<str>,
    /// The name of the topic. It is empty only in [`ShardKey::for_groups`].
    pub name: Arc<str>,
}

/// One ordered part of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardKey {
    /// The topic that it is a part of.
    pub topic: TopicKey,
    /// The shard's number, which may have any value. A shard exists from its first event on.
    pub number: u32,
}

impl TopicKey {
    /// Creates a key without validating its parts.
    pub fn new(
        namespace: impl Into<Arc<str>>,
        pubsub: impl Into<Arc<str>>,
        name: impl Into<Arc<str>>,
    ) -> Self {
        Self {
            namespace: namespace.into(),
            pubsub: pubsub.into(),
            name: name.into(),
        }
    }

    /// Returns the topic's shard with this number.
    pub fn shard(&self, number: u32) -> ShardKey {
        ShardKey {
            topic: self.clone(),
            number,
        }
    }
}

impl ShardKey {
    /// The shard that has the consumer groups of all topics of a component. It has no events.
    pub fn for_groups(namespace: impl Into<Arc<str>>, pubsub: impl Into<Arc<str>>) -> Self {
        Self {
            topic: TopicKey::new(namespace, pubsub, ""),
            number: 0,
        }
    }

    /// The key under which its rows are stored. The router finds the shard's partition by it.
    pub fn storage_key(&self) -> ActorKey {
        let TopicKey {
            namespace,
            pubsub,
            name,
        } = &self.topic;
        ActorKey::new(
            SHARDS_NAMESPACE,
            namespace.clone(),
            format!("{pubsub}\0{name}\0{}", self.number),
        )
    }

    /// Parses a shard from its storage key. Returns `None` if the key is not that of a shard.
    pub fn from_storage_key(key: &ActorKey) -> Option<Self> {
        let number = shard_number(&key.namespace, &key.actor_id)?;
        let (topic, _number) = key.actor_id.rsplit_once('\0')?;
        let (pubsub, name) = topic.split_once('\0')?;
        Some(Self {
            topic: TopicKey::new(key.actor_type.clone(), pubsub, name),
            number,
        })
    }
}

impl fmt::Display for TopicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.pubsub, self.name)
    }
}

impl fmt::Display for ShardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.topic, self.number)
    }
}

/// The number of the shard whose storage key has this namespace and id. `None`: they are not those
/// of a shard.
pub fn shard_number(namespace: &str, id: &str) -> Option<u32> {
    if namespace != SHARDS_NAMESPACE {
        return None;
    }
    let (_topic, number) = id.rsplit_once('\0')?;
    number.parse().ok()
}

/// Whether a subscription to `pattern` gets the events of `topic`. A `*` at the end stands for one
/// or more characters. The pattern may also be a filter of another broker, as
/// `WildcardSyntax::pattern` writes it.
pub fn covers(pattern: &str, topic: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => topic.len() > prefix.len() && topic.starts_with(prefix),
        None => pattern == topic || filter_covers(pattern, topic),
    }
}

/// The key under which an actor's *marks* are stored: the last event of each shard that it has
/// handled, by which it detects repetitions. They are in the partition of the actor.
pub fn marks_storage_key(actor: &ActorKey) -> ActorKey {
    actor.with_namespace(format!("{}{MARKS_SUFFIX}", actor.namespace))
}

/// The namespace of the actor, if `namespace` is that of its [`marks_storage_key`].
pub fn marked_namespace(namespace: &str) -> Option<&str> {
    namespace.strip_suffix(MARKS_SUFFIX)
}

/// Whether the namespace is that of shards or of marks. Idempotency keys and companions are hidden
/// in the same way, and count, too.
pub fn is_topic_namespace(namespace: &str) -> bool {
    namespace.ends_with("\0\0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_at_least_one_character() {
        assert_eq!(
            ["a.b", "a.", "b.a"].map(|topic| covers("a.*", topic)),
            [true, false, false]
        );
        assert_eq!(["a", "ab"].map(|topic| covers("a", topic)), [true, false]);
    }

    #[test]
    fn the_places_of_shards_and_marks_match_the_golden_vectors() {
        let shard = TopicKey::new("prod", "pubsub", "a\0b").shard(17);
        assert_eq!(
            shard.storage_key(),
            ActorKey::new("@topics\0\0", "prod", "pubsub\0a\0b\x0017")
        );
        assert_eq!(
            ShardKey::from_storage_key(&shard.storage_key()),
            Some(shard)
        );
        let cat = ActorKey::new("prod", "Cat", "pubsub\0a\x001");
        assert_eq!(ShardKey::from_storage_key(&cat), None);
        let marks = marks_storage_key(&cat);
        assert_eq!(
            (&*marks.namespace, marked_namespace(&marks.namespace)),
            ("prod\0@seen\0\0", Some("prod"))
        );
        let namespaces = [SHARDS_NAMESPACE, &*marks.namespace, "prod", "prod\0"];
        assert_eq!(
            namespaces.map(is_topic_namespace),
            [true, true, false, false]
        );
    }
}
