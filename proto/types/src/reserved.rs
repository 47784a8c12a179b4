//! The keys that belong to the node itself: reserved actor types, and companions.
//!
//! A *companion* has rows about another actor, its *primary*, in an order of its own, as a local
//! secondary index has. It is always in the partition of its primary, so one entry of the log
//! writes both.
//!
//! These texts are part of the disk format: golden vectors check them.

use std::sync::Arc;

use crate::{ActorKey, ActorNames};

/// The prefix of the actor types that no app may host or call.
pub const RESERVED_TYPE_PREFIX: &str = "dapr.internal.";
/// The prefix of the types of jobs. The id of the app follows it.
pub const JOB_TYPE_PREFIX: &str = "dapr.internal.job.";
/// The namespace of all companions. No app has a namespace with a NUL. It sorts last, so a copy of
/// all rows brings each primary before its companions.
pub const COMPANIONS_NAMESPACE: &str = "\u{10ffff}companions\0\0";

/// The key of a companion. Companions sort by `group`, and then by `order`, which must have no NUL.
pub fn companion_storage_key(
    primary: &ActorKey,
    group: impl Into<Arc<str>>,
    order: &str,
) -> ActorKey {
    let ActorNames {
        namespace,
        actor_type,
        actor_id,
    } = &**primary;
    ActorKey::new(
        COMPANIONS_NAMESPACE,
        group,
        format!("{order}\0{namespace}\0{actor_type}\0{actor_id}"),
    )
}

impl ActorKey {
    /// Whether this is a [`companion_storage_key`].
    pub fn is_companion(&self) -> bool {
        &*self.namespace == COMPANIONS_NAMESPACE
    }

    /// Returns the namespace, type and id of the primary. Any key but a companion is its own
    /// primary.
    pub fn primary(&self) -> [&str; 3] {
        if self.is_companion() {
            let mut parts = self.actor_id.splitn(4, '\0').skip(1);
            if let (Some(namespace), Some(actor_type), Some(actor_id)) =
                (parts.next(), parts.next(), parts.next())
            {
                return [namespace, actor_type, actor_id];
            }
        }

        [&self.namespace, &self.actor_type, &self.actor_id]
    }

    /// Whether only a service of the owner uses these rows, and gets their reminders: a workflow
    /// instance or a companion.
    pub fn is_service_key(&self) -> bool {
        self.is_companion() || self.is_workflow_instance()
    }

    /// Whether this is the key of a workflow instance.
    pub fn is_workflow_instance(&self) -> bool {
        let is_reserved = self.actor_type.starts_with(RESERVED_TYPE_PREFIX)
            && !self.actor_type.starts_with(JOB_TYPE_PREFIX);
        // In namespaces with a NUL, the type is a name that users choose, such as that of a state
        // store.
        is_reserved && !self.namespace.ends_with('\0')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_companion_names_its_primary_and_matches_its_golden_vector() {
        let place = companion_storage_key(&ActorKey::new("prod", "T", "a\0b"), "group", "7");
        assert_eq!(
            place,
            ActorKey::new("\u{10ffff}companions\0\0", "group", "7\0prod\0T\0a\0b")
        );
        assert_eq!(place.primary(), ["prod", "T", "a\0b"]);
        let imitation = place.with_namespace("prod");
        assert_eq!(imitation.primary(), ["prod", "group", "7\0prod\0T\0a\0b"]);
    }

    #[test]
    fn no_service_has_the_rows_of_actors_jobs_or_stores() {
        for (namespace, actor_type, expected) in [
            ("prod", "dapr.internal.prod.shop.workflow", true),
            (COMPANIONS_NAMESPACE, "group", true),
            ("prod", "Cat", false),
            ("job", "dapr.internal.job.shop.workflow", false),
            ("prod\0", "dapr.internal.prod.shop.workflow", false),
        ] {
            assert_eq!(
                ActorKey::new(namespace, actor_type, "a").is_service_key(),
                expected,
                "{actor_type}"
            );
        }
    }
}
