//! What this node has last found in the common bucket of each state store.
//! `operations/state/layout.rs` has the rule.

use std::collections::BTreeMap;

use callboard_types::ActorKey;
use callboard_types::bucket::PartitionBy;
use callboard_util::Instant;
use parking_lot::Mutex;

/// By the place of the bucket. Only stores of the resource files get here.
pub type StoreLayouts = Mutex<BTreeMap<ActorKey, CachedLayout>>;

#[derive(Debug, Clone, Copy)]
pub struct CachedLayout {
    /// The store had this setting at the time.
    pub setting: PartitionBy,
    pub layout: StoredLayout,
    pub read_at: Instant,
}

/// How a common bucket fits the setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredLayout {
    Matching,
    /// Only for `key`: the bucket has neither values nor the mark.
    Unmarked,
    Conflicting,
}
