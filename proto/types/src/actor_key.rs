//! The identity of an actor.
//!
//! One call clones its actor's key and looks it up a dozen times. So a key is one pointer, and it
//! is hashed once, when it is made.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::ops::Deref;
use std::sync::{Arc, LazyLock};

use crate::stable_hash::{hash_key_bytes, with_key_bytes};

/// Callers choose the names of actors, so they must not be able to predict collisions in a table.
static TABLE_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The three names that identify an actor. An [`ActorKey`] dereferences to them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ActorNames {
    /// The namespace of the apps that host and call it. Equal types and ids in two namespaces are
    /// two actors.
    pub namespace: Arc<str>,
    /// The name under which apps register the type, such as `Cat`.
    pub actor_type: Arc<str>,
    /// The id that the caller has chosen, unique within the type.
    pub actor_id: Arc<str>,
}

/// The identity of an actor: (namespace, type, id). Keys compare as their names do. Cheap to clone.
#[derive(Clone)]
pub struct ActorKey(Arc<HashedNames>);

struct HashedNames {
    names: ActorNames,
    stable_hash: u64,
    table_hash: u64,
}

impl ActorKey {
    /// Creates a key without validating its parts: the API has checked the names before.
    pub fn new(
        namespace: impl Into<Arc<str>>,
        actor_type: impl Into<Arc<str>>,
        actor_id: impl Into<Arc<str>>,
    ) -> Self {
        Self::from(ActorNames {
            namespace: namespace.into(),
            actor_type: actor_type.into(),
            actor_id: actor_id.into(),
        })
    }

    /// Returns the key with the same type and id in another namespace.
    #[must_use]
    pub fn with_namespace(&self, namespace: impl Into<Arc<str>>) -> Self {
        Self::new(namespace, self.actor_type.clone(), self.actor_id.clone())
    }

    /// Returns the key of another actor of the same type.
    #[must_use]
    pub fn with_id(&self, actor_id: impl Into<Arc<str>>) -> Self {
        Self::new(self.namespace.clone(), self.actor_type.clone(), actor_id)
    }

    /// Returns the first key that sorts after this one.
    #[must_use]
    pub fn successor(&self) -> Self {
        self.with_id(format!("{}\0", self.actor_id))
    }

    /// Returns the first key that sorts after all keys with this namespace and type.
    #[must_use]
    pub fn after_type(&self) -> Self {
        Self::new(self.namespace.clone(), format!("{}\0", self.actor_type), "")
    }

    /// The [`key_hash`](crate::key_hash) of the names, which is the same in all processes and
    /// builds.
    pub fn stable_hash(&self) -> u64 {
        self.0.stable_hash
    }

    /// A hash for the tables of this process, with a secret seed. [`Hash`] feeds only this value to
    /// its hasher.
    pub fn table_hash(&self) -> u64 {
        self.0.table_hash
    }
}

impl From<ActorNames> for ActorKey {
    fn from(names: ActorNames) -> Self {
        let parts = [&*names.namespace, &names.actor_type, &names.actor_id];
        let (stable_hash, table_hash) = with_key_bytes(parts, |bytes| {
            let mut hasher = TABLE_HASHER.build_hasher();
            hasher.write(bytes);
            (hash_key_bytes(bytes), hasher.finish())
        });

        Self(Arc::new(HashedNames {
            names,
            stable_hash,
            table_hash,
        }))
    }
}

impl Deref for ActorKey {
    type Target = ActorNames;

    fn deref(&self) -> &ActorNames {
        &self.0.names
    }
}

impl PartialEq for ActorKey {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        // Keys often share their texts, most of all that of the namespace.
        let is_equal =
            |left: &Arc<str>, right: &Arc<str>| Arc::ptr_eq(left, right) || left == right;

        is_equal(&self.actor_id, &other.actor_id)
            && is_equal(&self.actor_type, &other.actor_type)
            && is_equal(&self.namespace, &other.namespace)
    }
}

impl Eq for ActorKey {}

impl Ord for ActorKey {
    fn cmp(&self, other: &Self) -> Ordering {
        ActorNames::cmp(self, other)
    }
}

impl PartialOrd for ActorKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for ActorKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.table_hash());
    }
}

impl fmt::Debug for ActorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ActorKey")
            .field("namespace", &self.namespace)
            .field("actor_type", &self.actor_type)
            .field("actor_id", &self.actor_id)
            .finish()
    }
}

impl fmt::Display for ActorKey {
    /// Formats as `type/id`, for logs and error texts. Not usable as a key: parts may contain the
    /// separator.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.actor_type, self.actor_id)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_compare_and_hash_as_their_names(
            left in ["[ab]{0,2}"; 3],
            right in ["[ab]{0,2}"; 3],
        ) {
            let key = |[namespace, actor_type, id]: [String; 3]| ActorKey::new(namespace, actor_type, id);
            let (left_key, right_key) = (key(left.clone()), key(right.clone()));

            prop_assert_eq!(left_key.cmp(&right_key), left.cmp(&right));
            prop_assert_eq!(left_key == right_key, left == right);
            prop_assert_eq!(left_key.table_hash() == right_key.table_hash(), left == right);
        }
    }
}
