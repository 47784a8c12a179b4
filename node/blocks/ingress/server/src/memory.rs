//! The responses that this node caches in memory, for the `ResponseCache` policy and the service
//! callouts of API proxies.
//!
//! Removals from other nodes arrive late, so each has an age and spares the entries that were
//! stored after it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use callboard_base::clock;
use callboard_ingress_core::cache::{CacheEntryId, CacheRemoval};
use callboard_ingress_core::variable::FlowValue;
use moka::Expiry;
use moka::sync::Cache;

/// The maximum total size of the cached values.
const CACHE_BYTES: u64 = 64 << 20;
/// The estimated memory of an entry, besides its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 100;

#[derive(Clone)]
struct CachedValue {
    value: FlowValue,
    stored_at: callboard_util::Instant,
    time_to_live: Duration,
}

struct PerEntryExpiry;

impl Expiry<CacheEntryId, CachedValue> for PerEntryExpiry {
    fn expire_after_create(
        &self,
        _: &CacheEntryId,
        value: &CachedValue,
        _: Instant,
    ) -> Option<Duration> {
        Some(value.time_to_live)
    }

    fn expire_after_update(
        &self,
        _: &CacheEntryId,
        value: &CachedValue,
        _: Instant,
        _: Option<Duration>,
    ) -> Option<Duration> {
        Some(value.time_to_live)
    }
}

/// This node's in-memory cache of responses.
pub struct FlowMemory {
    cache: Cache<CacheEntryId, CachedValue>,
}

impl Default for FlowMemory {
    fn default() -> Self {
        let weight = |key: &CacheEntryId, value: &CachedValue| {
            let size = key.0.len() + value.value.size() + ENTRY_OVERHEAD_BYTES;
            u32::try_from(size).unwrap_or(u32::MAX)
        };

        let cache = Cache::builder()
            .max_capacity(CACHE_BYTES)
            .weigher(weight)
            .expire_after(PerEntryExpiry);
        Self {
            cache: cache.support_invalidation_closures().build(),
        }
    }
}

impl FlowMemory {
    pub fn cached(&self, id: &CacheEntryId) -> Option<FlowValue> {
        self.cache.get(id).map(|cached| cached.value)
    }

    pub fn cache(&self, id: CacheEntryId, value: FlowValue, time_to_live: Duration) {
        self.cache.insert(
            id,
            CachedValue {
                value,
                stored_at: clock::monotonic(),
                time_to_live,
            },
        );
    }

    pub fn is_empty(&self) -> bool {
        // The cache cleans up only when it is used. Without this call, an idle one would keep
        // expired entries and the closures of removals.
        self.cache.run_pending_tasks();
        self.cache.iter().next().is_none()
    }

    /// Applies each removal to the entries that are at least as old as it is. `removals` must be
    /// ordered oldest first.
    pub fn remove_older(&self, removals: Vec<(CacheRemoval, Duration)>) {
        let now = clock::monotonic();
        let has_age = move |entry: &CachedValue, age| now.saturating_since(entry.stored_at) >= age;

        // A removal with children must visit all entries, so these are collected and applied in one
        // pass.
        let mut purges = HashMap::new();
        for (removal, age) in removals {
            match removal {
                CacheRemoval::Entry(id) => {
                    if self
                        .cache
                        .get(&id)
                        .is_some_and(|entry| has_age(&entry, age))
                    {
                        self.cache.invalidate(&id);
                    }
                }
                CacheRemoval::WithChildren(parent) => {
                    purges.insert(parent.0, age);
                }
            }
        }
        if purges.is_empty() {
            return;
        }

        let is_removed = move |id: &CacheEntryId, entry: &CachedValue| {
            id.prefixes()
                .filter_map(|prefix| purges.get(prefix))
                .any(|age| has_age(entry, *age))
        };
        // This fails only without `support_invalidation_closures`, which `default` sets.
        let _ = self.cache.invalidate_entries_if(is_removed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_spares_what_was_stored_after_it() {
        let memory = FlowMemory::default();
        let hour = Duration::from_secs(3_600);
        memory.cache(
            CacheEntryId::new("", "", "a__b"),
            FlowValue::Boolean(true),
            hour,
        );
        for (parent, age, is_removed) in [
            ("a", hour, false),
            ("b", Duration::ZERO, false),
            ("a", Duration::ZERO, true),
        ] {
            memory.remove_older(vec![(
                CacheRemoval::WithChildren(CacheEntryId::new("", "", parent)),
                age,
            )]);
            assert_eq!(memory.is_empty(), is_removed, "{parent} {age:?}");
        }
        let id = CacheEntryId::new("", "", "c");
        memory.cache(id.clone(), FlowValue::Boolean(true), hour);
        for (age, is_removed) in [(hour, false), (Duration::ZERO, true)] {
            memory.remove_older(vec![(CacheRemoval::Entry(id.clone()), age)]);
            assert_eq!(memory.is_empty(), is_removed, "{age:?}");
        }
    }
}
