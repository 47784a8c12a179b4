//! Caches whether the stored values of each state store fit its `partitionBy` setting, so that most
//! requests need no extra read.
//!
//! That shows in the store's *common bucket*, its keys without a partition key: it holds either the
//! values (`prefix`) or only a mark (`key`). `operations/layout.rs` has the rule.
//!
//! Also caches whether each store ignores `partitionKey`: see `operations/partition_keys.rs`.

use std::collections::BTreeMap;

use callboard_types::ActorKey;
use callboard_types::bucket::{PartitionBy, PartitionKeyUse};
use callboard_util::Instant;
use parking_lot::Mutex;

/// The cached layouts, by bucket key. Only stores from the resource files have an entry.
pub type StoreLayouts = Mutex<BTreeMap<ActorKey, CachedLayout>>;

#[derive(Debug, Clone, Copy)]
pub struct CachedLayout {
    /// The store's setting when the bucket was read.
    pub setting: PartitionBy,
    pub layout: StoredLayout,
    pub read_at: Instant,
}

/// Whether the contents of a common bucket match the store's `partitionBy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredLayout {
    Matching,
    /// Only for `key`: the bucket has neither values nor the mark.
    Unmarked,
    Conflicting,
}

/// The cached `partitionKey` marks, by their bucket key. Only stores from the resource files have
/// an entry.
pub type StoreKeyUses = Mutex<BTreeMap<ActorKey, CachedKeyUse>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CachedKeyUse {
    /// What the Component implied when the mark was read. A change updates the warning.
    pub configured: PartitionKeyUse,
    pub recorded: PartitionKeyUse,
}
