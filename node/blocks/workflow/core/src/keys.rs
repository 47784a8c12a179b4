//! The names of workflow instances, and the keys of their rows and wake-ups.
//!
//! An instance is an actor of a reserved type. While it has work for a worker, it has a *wake-up*.
//! That is a reminder of a *companion*: a separate storage key in the instance's partition, whose
//! actor type here names the worker's app. So the owner can leave all work for an absent app on
//! disk.
//!
//! The keys built here are part of the disk format: golden vectors check them.

use std::sync::Arc;

use callboard_machine::partition::{ActorOp, ReminderSpec};
use callboard_types::{
    ActorKey, FailurePolicy, JOB_TYPE_PREFIX, RESERVED_TYPE_PREFIX, Timestamp,
    companion_storage_key,
};

/// The longest id of an instance. The key of a companion must be able to hold it.
pub const MAX_ID_BYTES: usize = 2_048;
/// The longest namespace, and the longest id of an app.
const MAX_APP_BYTES: usize = 256;
/// The prefix of the actor types of wake-ups.
pub const WAKE_TYPE_PREFIX: &str = "wake\0";
/// The name of a wake-up's reminder.
pub const WAKE_UP: &str = "work";
const TYPE_SUFFIX: &str = ".workflow";

/// An app that has instances or workers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkflowApp {
    /// The namespace. It may contain dots.
    pub namespace: Arc<str>,
    /// The id of the app. It may contain dots, too.
    pub app: Arc<str>,
}

/// The name of one instance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InstanceKey {
    /// The namespace of its app.
    pub namespace: Arc<str>,
    /// The app whose workers run its turns.
    pub app: Arc<str>,
    /// The id, unique within the app. It may contain any character.
    pub id: Arc<str>,
}

/// Why an [`InstanceKey`] is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidInstanceName {
    /// The id is empty or too long.
    #[error("the workflow instance ID is invalid: it must have 1 to {MAX_ID_BYTES} bytes")]
    Id,
    /// The app or the namespace is empty, too long, or has a NUL.
    #[error(
        "the app ID or the namespace is invalid: each must have 1 to {MAX_APP_BYTES} bytes, and \
         no NUL"
    )]
    App,
}

impl WorkflowApp {
    /// Creates the name of an app without validating it.
    pub fn new(namespace: impl Into<Arc<str>>, app: impl Into<Arc<str>>) -> Self {
        Self {
            namespace: namespace.into(),
            app: app.into(),
        }
    }

    /// Returns the key of this app's instance with this id.
    pub fn instance(&self, id: impl Into<Arc<str>>) -> InstanceKey {
        InstanceKey::new(self.namespace.clone(), self.app.clone(), id)
    }

    /// Parses the actor type of a wake-up into the app whose workers it waits for. Returns `None`
    /// for other types.
    pub fn from_wake_type(actor_type: &str) -> Option<Self> {
        let (namespace, app) = actor_type
            .strip_prefix(WAKE_TYPE_PREFIX)?
            .split_once('\0')?;
        Some(Self::new(namespace, app))
    }
}

impl InstanceKey {
    /// Creates a key without validating it. Untrusted parts need [`Self::check`].
    pub fn new(
        namespace: impl Into<Arc<str>>,
        app: impl Into<Arc<str>>,
        id: impl Into<Arc<str>>,
    ) -> Self {
        Self {
            namespace: namespace.into(),
            app: app.into(),
            id: id.into(),
        }
    }

    /// Checks that rows can be stored under this key.
    ///
    /// # Errors
    ///
    /// The first part that is not valid.
    pub fn check(&self) -> Result<(), InvalidInstanceName> {
        let is_valid_name =
            |name: &str| (1..=MAX_APP_BYTES).contains(&name.len()) && !name.contains('\0');
        if !is_valid_name(&self.namespace) || !is_valid_name(&self.app) {
            return Err(InvalidInstanceName::App);
        }
        if (1..=MAX_ID_BYTES).contains(&self.id.len()) {
            Ok(())
        } else {
            Err(InvalidInstanceName::Id)
        }
    }

    /// The key of its rows and timers.
    pub fn actor(&self) -> ActorKey {
        ActorKey::new(
            self.namespace.clone(),
            type_prefix(&self.namespace) + &self.app + TYPE_SUFFIX,
            self.id.clone(),
        )
    }

    /// Returns the instance that this actor key or companion belongs to, if any.
    pub fn from_actor(key: &ActorKey) -> Option<Self> {
        let [namespace, actor_type, id] = key.primary();
        Some(Self::new(namespace, parse_app(namespace, actor_type)?, id))
    }

    /// The app that has the instance.
    pub fn workflow_app(&self) -> WorkflowApp {
        WorkflowApp::new(self.namespace.clone(), self.app.clone())
    }

    /// Returns the operation that records that the instance has work for a worker of this app.
    pub fn put_wake_up(&self, worker_app: &str, due: Timestamp) -> (ActorKey, ActorOp) {
        (self.wake_up_key(worker_app), put_reminder(WAKE_UP, due))
    }

    /// Returns the operation that deletes the wake-up for this app.
    pub fn delete_wake_up(&self, worker_app: &str) -> (ActorKey, ActorOp) {
        (
            self.wake_up_key(worker_app),
            ActorOp::DeleteReminder {
                name: WAKE_UP.to_owned(),
            },
        )
    }

    fn wake_up_key(&self, worker_app: &str) -> ActorKey {
        companion_storage_key(
            &self.actor(),
            format!("{WAKE_TYPE_PREFIX}{}\0{worker_app}", self.namespace),
            "",
        )
    }
}

/// Returns the app whose instances have this actor type, or `None` if it is not a workflow type.
pub fn parse_app<'a>(namespace: &str, actor_type: &'a str) -> Option<&'a str> {
    actor_type
        .strip_suffix(TYPE_SUFFIX)?
        .strip_prefix(&type_prefix(namespace))
}

/// Returns the prefix of a namespace's workflow actor types. It is Dapr's, unless that would
/// collide with the types of jobs, as in the namespace `job`.
fn type_prefix(namespace: &str) -> String {
    let dapr_prefix = format!("{RESERVED_TYPE_PREFIX}{namespace}.");
    if dapr_prefix.starts_with(JOB_TYPE_PREFIX) {
        format!("{RESERVED_TYPE_PREFIX}@{namespace}.")
    } else {
        dapr_prefix
    }
}

/// Sets a reminder that fires once.
pub(crate) fn put_reminder(name: &str, due: Timestamp) -> ActorOp {
    let spec = ReminderSpec {
        data: None,
        due_time: String::new(),
        period: String::new(),
        ttl: String::new(),
        repeats: None,
        expires_at: None,
        policy: FailurePolicy::default(),
    };

    ActorOp::PutReminder {
        name: name.to_owned(),
        spec,
        due,
        overwrite: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_vectors_hold() {
        let key = InstanceKey::new("prod", "shop", "7");
        assert_eq!(
            key.actor(),
            ActorKey::new("prod", "dapr.internal.prod.shop.workflow", "7")
        );
        assert_eq!(
            key.wake_up_key("bank"),
            companion_storage_key(&key.actor(), "wake\0prod\0bank", "")
        );
        assert_eq!(
            &*InstanceKey::new("job", "shop", "7").actor().actor_type,
            "dapr.internal.@job.shop.workflow"
        );
    }

    #[test]
    fn each_key_leads_back_to_its_instance() {
        for (namespace, app, id) in [
            ("a.b", "c", "1"),
            ("a", "b.c", "\0/||"),
            ("job", "x.workflow", "é"),
            ("job.a", "b", "."),
        ] {
            let key = InstanceKey::new(namespace, app, id);
            for place in [key.actor(), key.wake_up_key("w.x")] {
                assert!(place.is_service_key());
                assert_eq!(InstanceKey::from_actor(&place).as_ref(), Some(&key));
            }
            assert_eq!(
                WorkflowApp::from_wake_type(&key.wake_up_key("w.x").actor_type),
                Some(WorkflowApp::new(namespace, "w.x"))
            );
        }
        assert_eq!(
            InstanceKey::from_actor(&ActorKey::new(
                "job",
                "dapr.internal.job.shop.workflow",
                "nightly"
            )),
            None
        );
    }

    #[test]
    fn names_have_limits() {
        let check = |app: &str, bytes| {
            InstanceKey::new("prod", app, "i".repeat(bytes))
                .check()
                .err()
        };
        assert_eq!(check("shop", MAX_ID_BYTES), None);
        assert_eq!(
            [0, MAX_ID_BYTES + 1].map(|bytes| check("shop", bytes)),
            [Some(InvalidInstanceName::Id); 2]
        );
        assert_eq!(
            ["", "a\0b"].map(|app| check(app, 1)),
            [Some(InvalidInstanceName::App); 2]
        );
    }
}
