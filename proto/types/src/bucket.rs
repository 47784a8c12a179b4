//! Where the values of the state API are stored: the keys of one store with the same prefix are a
//! *bucket*.
//!
//! A bucket is in one partition, as an actor is, so that a transaction in it is one command of one
//! log. Its key has the form of an actor's key, in a namespace of its own that follows the actors'
//! namespace: the same text and a NUL. Neither a command-line argument nor an environment variable
//! can contain a NUL, so no actor can have such a key, and a list of the actors of a namespace does
//! not include its buckets.
//!
//! With [`PartitionBy::Key`], each key is a bucket of its own, so the store spreads over all
//! partitions.
//!
//! These texts are part of the disk format: golden vectors check them.

use crate::{ActorKey, is_topic_namespace};

/// Separates the parts of a key.
const END: char = '\0';

/// The store of the ingress's OAuth tokens. No component can have this name. Its values contain API
/// keys.
pub const OAUTH_STORE: &str = "@oauthTokens";
/// The store of the values that flows of the ingress write into key value maps. No component can
/// have this name.
pub const MAPS_STORE: &str = "@keyValueMaps";
/// The store of what flows of the ingress put into caches, such as logins. No component can have
/// this name.
pub const CACHES_STORE: &str = "@caches";
/// The store of the marks that `callboard import` leaves. No component can have this name.
pub const IMPORTS_STORE: &str = "@imports";
/// The store that names the dropped firings which an operator has repeated. No component can have
/// this name.
pub const REPEATED_FIRINGS_STORE: &str = "@repeatedFirings";
/// The first character of the names of the node's own stores.
pub const RESERVED_STORE_PREFIX: char = '@';

/// The partition key of the histories of a configuration store.
pub const HISTORY_BUCKET: &str = "callboard-history";
/// The partition key of locks. It separates them from the values of a state store with the same
/// name.
pub const LOCK_BUCKET: &str = "lock";

/// Whether the node keeps its own rows under this partition key. No request of the state API may
/// name it.
pub fn is_reserved(partition_key: &str) -> bool {
    [HISTORY_BUCKET, LOCK_BUCKET].contains(&partition_key)
}

/// The key of the row that marks a store as [`PartitionBy::Key`]. It is stored in the bucket
/// without a partition key, which such a store does not use otherwise. No key of an app has these
/// two bars.
pub const BY_KEY_MARK: &str = "||partitionBy";
/// The value of that row, as JSON.
pub const BY_KEY_VALUE: &[u8] = b"\"key\"";
/// How many leading bytes of a key choose its bucket. The id of a bucket has a limit, and also
/// contains the prefix.
const MAX_PARTITION_KEY_BYTES: usize = 2_048;

/// Where a state store puts the keys of requests that name no partition key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum PartitionBy {
    /// All in one bucket, so that a transaction can change any of them.
    #[default]
    Prefix,
    /// Each key is its own partition key, as in Dapr's store for Azure Cosmos DB.
    Key,
}

impl PartitionBy {
    /// The partition key of a key for which the request names none. With `Key` it is never empty or
    /// [reserved](is_reserved).
    pub fn partition_key(self, key: &str) -> String {
        match self {
            Self::Prefix => String::new(),
            Self::Key if is_reserved(key) || key.is_empty() => format!("{key}{END}"),
            Self::Key => key[..key.floor_char_boundary(MAX_PARTITION_KEY_BYTES)].to_owned(),
        }
    }
}

/// The prefix of the stores that hold a [`PARTITION_KEY_MARK`]. The name of the marked store
/// follows it.
pub const LAYOUT_STORE_PREFIX: &str = "@layout/";
/// The key of the row that records a [`PartitionKeyUse`], in [`StateBucket::mark_bucket`]. The row
/// never changes once it is written.
pub const PARTITION_KEY_MARK: &str = "||partitionKey";

/// How a state store treats the partition key that a request names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionKeyUse {
    /// It selects the bucket, so the same key with another partition key is another value.
    Used,
    /// It has no effect on where a value is stored.
    Ignored,
}

impl PartitionKeyUse {
    /// Returns the value of the [`PARTITION_KEY_MARK`], as JSON.
    pub const fn to_mark(self) -> &'static [u8] {
        match self {
            Self::Used => b"\"used\"",
            Self::Ignored => b"\"ignored\"",
        }
    }

    /// Parses the value of a [`PARTITION_KEY_MARK`]. An unknown value means `Used`, with which
    /// requests can reach every bucket.
    pub fn from_mark(value: &[u8]) -> Self {
        if value == Self::Ignored.to_mark() {
            Self::Ignored
        } else {
            Self::Used
        }
    }
}

/// The keys of one state store that share a prefix. One transaction may change any of them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateBucket {
    /// The namespace of the apps that use it.
    pub namespace: String,
    /// The name of the state store, as in the path `/v1.0/state/{store}`.
    pub store: String,
    /// The prefix of its keys in the store, without a NUL; empty: they have none.
    pub prefix: String,
    /// Separates buckets of one store and prefix when a caller asks for it; usually empty.
    pub partition_key: String,
}

impl StateBucket {
    /// The key under which the bucket is stored. It decides the partition, as an actor's key does.
    pub fn storage_key(&self) -> ActorKey {
        let Self {
            namespace,
            store,
            prefix,
            partition_key,
        } = self;
        ActorKey::new(
            bucket_namespace(namespace),
            store.as_str(),
            format!("{prefix}{END}{partition_key}"),
        )
    }

    /// Parses a bucket from its storage key. Returns `None` for the key of an actor, or of pub/sub.
    pub fn from_storage_key(key: &ActorKey) -> Option<Self> {
        if is_topic_namespace(&key.namespace) {
            return None;
        }

        let namespace = key.namespace.strip_suffix(END)?.to_owned();
        let (prefix, partition_key) = key.actor_id.split_once(END)?;

        Some(Self {
            namespace,
            store: key.actor_type.as_ref().to_owned(),
            prefix: prefix.to_owned(),
            partition_key: partition_key.to_owned(),
        })
    }

    /// Returns the bucket with the [`PARTITION_KEY_MARK`] of this store and prefix. It is outside
    /// the store, so that a store without values is empty.
    #[must_use]
    pub fn mark_bucket(&self) -> Self {
        self.common_bucket_in(format!("{LAYOUT_STORE_PREFIX}{}", self.store))
    }

    /// Inverts [`Self::mark_bucket`]. Returns `None` if this bucket is not for a mark.
    pub fn marked_bucket(&self) -> Option<Self> {
        let store = self.store.strip_prefix(LAYOUT_STORE_PREFIX)?;
        Some(self.common_bucket_in(store.to_owned()))
    }

    fn common_bucket_in(&self, store: String) -> Self {
        Self {
            namespace: self.namespace.clone(),
            store,
            prefix: self.prefix.clone(),
            partition_key: String::new(),
        }
    }

    /// The full name of one of its keys in the store.
    pub fn full_key(&self, key: &str) -> String {
        format!("{}{key}", self.full_key_prefix())
    }

    /// The prefix with which the full names of all its keys begin.
    pub fn full_key_prefix(&self) -> String {
        if self.prefix.is_empty() {
            String::new()
        } else {
            format!("{}||", self.prefix)
        }
    }
}

/// The namespace of all buckets that belong to a namespace.
pub fn bucket_namespace(namespace: &str) -> String {
    format!("{namespace}{END}")
}

/// The namespace of the apps to which the namespace of a key belongs: the inverse of
/// [`bucket_namespace`] for buckets, and the same text for actors. For the rows of pub/sub it is
/// the text before the first NUL, too.
pub fn app_namespace(namespace: &str) -> &str {
    namespace
        .split_once(END)
        .map_or(namespace, |(prefix, _)| prefix)
}

/// Whether the namespace is one for buckets. The rows of pub/sub count as buckets: they have no
/// turns either.
pub fn is_bucket_namespace(namespace: &str) -> bool {
    namespace.ends_with(END)
}

/// Whether the values under this key are secrets. A user with read-only access does not see them,
/// and only an encrypted backup has them.
pub fn has_secret_values(key: &ActorKey) -> bool {
    is_bucket_namespace(&key.namespace)
        && [OAUTH_STORE, MAPS_STORE, CACHES_STORE].contains(&&*key.actor_type)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{PartitionId, PartitionMap};

    fn bucket(store: &str, prefix: &str, partition_key: &str) -> StateBucket {
        let [namespace, store, prefix, partition_key] =
            ["default", store, prefix, partition_key].map(str::to_owned);
        StateBucket {
            namespace,
            store,
            prefix,
            partition_key,
        }
    }

    /// (store, prefix, partition key, place's id, partition of 16). A change here is a change of
    /// the disk format.
    const GOLDEN: &[(&str, &str, &str, &str, u32)] = &[
        ("statestore", "shop", "", "shop\0", 9),
        ("statestore", "", "", "\0", 12),
        ("statestore", "shop", "eu", "shop\0eu", 11),
        ("orders", "prod.shop", "", "prod.shop\0", 12),
    ];

    #[test]
    fn the_keys_of_buckets_match_the_golden_vectors() {
        let found = GOLDEN.iter().map(|&(store, prefix, partition_key, ..)| {
            let place = bucket(store, prefix, partition_key).storage_key();
            assert_eq!(
                (&*place.namespace, &*place.actor_type),
                ("default\0", store)
            );
            (
                place.actor_id.to_string(),
                PartitionMap::new(16).partition_for(&place),
            )
        });
        let golden = GOLDEN
            .iter()
            .map(|&(.., id, partition)| (id.to_owned(), PartitionId(partition)));
        assert_eq!(found.collect::<Vec<_>>(), golden.collect::<Vec<_>>());
    }

    #[test]
    fn a_key_that_is_its_own_partition_key_reaches_no_lock_and_fits_into_an_id() {
        let placed =
            ["order-7", LOCK_BUCKET, HISTORY_BUCKET].map(|key| PartitionBy::Key.partition_key(key));
        assert_eq!(placed, ["order-7", "lock\0", "callboard-history\0"]);
        assert_eq!(
            PartitionBy::Key.partition_key(&"€".repeat(1_365)),
            "€".repeat(682)
        );
        assert_eq!(PartitionBy::Prefix.partition_key("order-7"), "");
    }

    #[test]
    fn an_actor_is_in_no_bucket() {
        for id in ["felix", "", "||"] {
            assert_eq!(
                StateBucket::from_storage_key(&ActorKey::new("default", "Cat", id)),
                None
            );
        }
    }

    #[test]
    fn the_rows_of_topics_are_in_no_bucket() {
        let shard = crate::TopicKey::new("default", "p", "t")
            .shard(0)
            .storage_key();
        let marks = crate::marks_storage_key(&ActorKey::new("default", "Cat", "a\0b"));
        assert_eq!(
            [
                StateBucket::from_storage_key(&shard),
                StateBucket::from_storage_key(&marks)
            ],
            [None, None]
        );
        assert_eq!(app_namespace(&marks.namespace), "default");
    }

    #[test]
    fn the_full_name_of_a_key_begins_with_its_prefix() {
        assert_eq!(bucket("s", "shop", "eu").full_key("order"), "shop||order");
        assert_eq!(bucket("s", "", "").full_key("order"), "order");
    }

    proptest! {
        #[test]
        fn a_place_belongs_to_one_bucket(store in ".*", prefix in "[^\0]*", partition_key in ".*") {
            let bucket = bucket(&store, &prefix, &partition_key);
            prop_assert_eq!(StateBucket::from_storage_key(&bucket.storage_key()), Some(bucket));
        }
    }
}
