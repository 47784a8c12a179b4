//! The ids under which the entries of the proxies' shared cache are stored.
//!
//! As in Apigee, a key consists of *fragments* joined by `__`, and the *children* of an entry are
//! those whose keys have further fragments.
//!
//! A key is often a secret, such as the id of a session, and may have any length. So an id consists
//! of hashes: one for the scope, and one for each fragment. The id of a child begins with that of
//! its parent, so a purge reads one range.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The maximum number of key fragments that get a hash of their own. The others share the last one.
const MAX_PARENTS: usize = 32;
const HASH_BYTES: usize = 18;
const HASH_CHARS: usize = HASH_BYTES / 3 * 4;

/// Names an entry without showing its key. It is part of the disk format.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CacheEntryId(pub String);

/// The entries that `InvalidateCache` removes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheRemoval {
    /// One entry.
    Entry(CacheEntryId),
    /// An entry, and all whose keys have further fragments.
    WithChildren(CacheEntryId),
}

impl CacheEntryId {
    /// The parent of all entries.
    pub const ROOT: Self = Self(String::new());

    /// Computes the id of `key` in a store and a scope.
    pub fn new(store: &str, scope: &str, key: &str) -> Self {
        let mut id = String::new();
        let mut hasher = Sha256::new();
        let mut append = |part: &[u8]| {
            hasher.update(part);
            URL_SAFE_NO_PAD.encode_string(&hasher.clone().finalize()[..HASH_BYTES], &mut id);
        };
        append(format!("{store}\0{scope}\0").as_bytes());

        // The key is split before each `__`, and before a final `_`. In the key of a child, that
        // `_` is followed by `__` and so begins a separator. The parent must split there too, or
        // its id would not be a prefix.
        let key = key.as_bytes();
        let separators =
            (0..key.len()).filter(|index| matches!(key[*index..], [b'_', b'_', ..] | [b'_']));
        let mut start = 0;
        for end in separators.take(MAX_PARENTS).chain([key.len()]) {
            append(&key[start..end]);
            start = end;
        }

        Self(id)
    }

    /// The parent of all entries in the scope of this one. No key has this id, not even the empty
    /// one.
    #[must_use]
    pub fn scope(&self) -> Self {
        Self(self.0.chars().take(HASH_CHARS).collect())
    }

    /// The ids whose purge removes this entry: those of its parents, and its own.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        (0..=self.0.len())
            .step_by(HASH_CHARS)
            .filter_map(|end| self.0.get(..end))
    }
}

impl CacheRemoval {
    /// Whether the removal includes this entry.
    pub fn covers(&self, id: &CacheEntryId) -> bool {
        match self {
            Self::Entry(removed) => removed == id,
            Self::WithChildren(parent) => id.0.starts_with(&parent.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(key: &str) -> CacheEntryId {
        CacheEntryId::new("c", "s", key)
    }

    #[test]
    fn the_children_of_a_key_have_further_fragments() {
        for (parent, key, is_purged) in [
            ("1", "1", true),
            ("1", "1__a__b", true),
            ("1", "1__", true),
            ("1_", "1___a", true),
            ("", "__a", true),
            ("", "1", false),
            ("", "_1", false),
            ("1", "10", false),
            ("1", "1_0", false),
            ("1__a", "1", false),
        ] {
            let purge = CacheRemoval::WithChildren(id(parent));
            assert_eq!(purge.covers(&id(key)), is_purged, "{parent} {key}");
            assert_eq!(
                id(key).prefixes().any(|prefix| prefix == id(parent).0),
                is_purged,
                "{parent} {key}"
            );
        }
    }

    #[test]
    fn ids_are_short_and_match_the_golden_vector() {
        assert_eq!(
            id("a__b").0,
            "OeaHJaOywE8cwF27TLP3qVcFTlwwZTtmBQfxQQgIf-we_56DhmC9VIg_KKrdf91TYq1WFW59"
        );
        assert_eq!(
            id(&"_".repeat(10_000)).0.len(),
            (MAX_PARENTS + 2) * HASH_CHARS
        );
    }
}
