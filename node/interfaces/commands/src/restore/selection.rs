//! Selects the rows of a backup that `callboard restore` loads. It also tracks what the selection
//! has matched, so that a misspelled `--type` or `--id` is reported.
//!
//! A *companion* is an internal key whose rows go with an actor, its *primary*.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use callboard_backup::{BackupRecord, ClusterChoice, RecordName, RestorePoint};
use callboard_registry_core::restore::is_mark;
use callboard_registry_core::restore_mark::{OpenRestore, RestorePlan};
use callboard_types::{
    COMPANIONS_NAMESPACE, ShardKey, Timestamp, bucket, is_actor_idempotency_namespace,
    is_topic_namespace, target_namespace,
};
use clap::Args;

use crate::store_layout::{SourceKeyUses, SourceLayout};
use crate::table::printable;

pub(super) const NO_SUCH_ACTOR: &str =
    "the backup has no such actor at that moment; no actor was changed";

/// Which rows of the backup the user wants.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct RestoredRows {
    /// Only actors of this type, also while the cluster serves; each becomes as it was. Can be
    /// repeated
    #[arg(id = "type", long = "type", value_name = "TYPE")]
    pub(super) types: Vec<String>,
    /// Only the actor with this id. Can be repeated
    #[arg(id = "id", long = "id", value_name = "ID", requires = "type")]
    pub(super) ids: Vec<String>,
    /// The namespace of the type, if several have it
    #[arg(long, value_name = "NAME", requires = "type")]
    namespace: Option<String>,
    /// Leave out all reminders and jobs, so that a copy for tests does nothing by itself
    #[arg(long)]
    without_reminders: bool,
    /// Leave out all events and consumer groups, so that a copy for tests delivers nothing
    #[arg(long)]
    without_topics: bool,
}

/// The values of `--type` and `--id` that no row has matched yet.
pub(super) struct UnseenNames {
    types: BTreeSet<String>,
    ids: BTreeSet<String>,
}

/// A summary of the selected rows, derived from their names. Includes rows that were deleted before
/// the restore point.
#[derive(Default)]
pub(super) struct BackupContents {
    /// The namespaces of the actors selected by `--type`.
    namespaces: BTreeSet<String>,
    pub(super) layouts: BTreeSet<SourceLayout>,
    /// The stores that may need a `partitionKey` mark. Names do not show which one.
    pub(super) key_uses: SourceKeyUses,
    pub(super) has_topics: bool,
}

/// Decides which cluster's backup to use if the URL holds backups of several clusters.
pub(super) fn cluster_choice(
    selection: &RestoredRows,
    overwrite: bool,
    target_cluster: String,
) -> ClusterChoice {
    match (selection.is_whole(), overwrite) {
        // A partial restore undoes an error, using the cluster's own backup.
        (false, _) => ClusterChoice::Prefer(target_cluster),
        // A new cluster may already back itself up to the same URL, and that empty backup is not
        // the one that the user means.
        (true, false) => ClusterChoice::Avoid(target_cluster),
        // The user may mean the cluster's own backup or that of its predecessor, and a wrong guess
        // destroys data. So neither is preferred.
        (true, true) => ClusterChoice::Any,
    }
}

pub(super) fn layout_for(name: &RecordName) -> Option<SourceLayout> {
    let RecordName::State { actor, key } = name else {
        return None;
    };
    SourceLayout::from_row(actor, key)
}

/// Whether a restore without topics leaves these rows out. The idempotency keys and companions of
/// actors are restored.
pub(crate) fn belongs_to_topics(namespace: &str) -> bool {
    namespace != COMPANIONS_NAMESPACE && is_topic_namespace(target_namespace(namespace))
}

impl BackupContents {
    pub(super) fn record(&mut self, name: &RecordName, selection: &RestoredRows) {
        let (RecordName::State { actor, .. } | RecordName::Reminder { actor, .. }) = name else {
            return;
        };

        if selection.is_whole() {
            self.layouts.extend(layout_for(name));
            if let RecordName::State { key, .. } = name {
                // `claim_key_uses` adds the rows again, and reports too many stores.
                let _ = self.key_uses.add_row(actor, key, &[]);
            }
            // The shard with an empty topic name holds only consumer groups and no events, so it
            // does not count.
            self.has_topics = self.has_topics
                || ShardKey::from_storage_key(actor)
                    .is_some_and(|shard| !shard.topic.name.is_empty());
        } else if !actor.is_companion() {
            self.namespaces
                .insert(target_namespace(&actor.namespace).to_owned());
        }
    }

    /// Returns the namespace of the selected actors. Fails unless there is exactly one.
    pub(super) fn only_namespace(&self) -> anyhow::Result<String> {
        let names: Vec<String> = self.namespaces.iter().map(|name| printable(name)).collect();
        ensure!(
            names.len() < 2,
            "the namespaces {} have such actors; name one with --namespace",
            names.join(", ")
        );
        self.namespaces.first().cloned().context(NO_SUCH_ACTOR)
    }
}

impl UnseenNames {
    pub(super) fn new(selection: &RestoredRows) -> Self {
        Self {
            types: selection.types.iter().cloned().collect(),
            ids: selection.ids.iter().cloned().collect(),
        }
    }

    pub(super) fn mark_seen(&mut self, row: &BackupRecord) {
        // An actor of which the backup has only idempotency keys is not replaced.
        if let BackupRecord::State { actor, .. } | BackupRecord::Reminder { actor, .. } = row
            && !is_actor_idempotency_namespace(&actor.namespace)
        {
            self.types.remove(&*actor.actor_type);
            self.ids.remove(&*actor.actor_id);
        }
    }

    /// Formats the names as command-line flags. The result is empty if there are none.
    pub(super) fn flags(&self) -> String {
        let types = self.types.iter().map(|name| format!("--type {name}"));
        types
            .chain(self.ids.iter().map(|id| format!("--id {id}")))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

impl RestoredRows {
    pub(super) fn is_whole(&self) -> bool {
        self.types.is_empty()
    }

    /// Builds the plan for restoring these rows from `point`.
    ///
    /// Without `--namespace`, the namespace is unknown until the backup is read. The namespace of
    /// `open` is used until then.
    pub(super) fn plan(
        &self,
        point: &RestorePoint,
        at: Option<Timestamp>,
        open: Option<&OpenRestore>,
    ) -> RestorePlan {
        RestorePlan {
            manifest: point.name.clone(),
            time: point.time.as_micros(),
            at: at.map(Timestamp::as_micros),
            namespace: self
                .namespace
                .as_ref()
                .or(open.map(|open| &open.plan.namespace))
                .cloned()
                .unwrap_or_default(),
            types: self.types.iter().cloned().collect(),
            ids: self.ids.iter().cloned().collect(),
            without_reminders: self.without_reminders,
            without_topics: self.without_topics,
        }
    }

    pub(super) fn contains(&self, name: &RecordName) -> bool {
        match name {
            RecordName::Reminder { .. } if self.without_reminders => false,
            RecordName::State { actor, .. }
                if self.without_topics && belongs_to_topics(&actor.namespace) =>
            {
                false
            }
            RecordName::ActorType { .. } => self.is_whole(),
            // Even a partial restore reads the row that tells whether another restore was
            // unfinished at the time of the backup.
            RecordName::Registry { key } => self.is_whole() || is_mark(key),
            RecordName::State { actor, .. } | RecordName::Reminder { actor, .. } => {
                let [namespace, actor_type, actor_id] = actor.primary();
                let namespace = target_namespace(namespace);
                let namespace_matches = !bucket::is_bucket_namespace(namespace)
                    && self
                        .namespace
                        .as_deref()
                        .is_none_or(|only| only == namespace);
                let type_matches = self
                    .types
                    .iter()
                    .any(|selected| selected.as_str() == actor_type);
                let id_matches = self.ids.is_empty()
                    || self
                        .ids
                        .iter()
                        .any(|selected| selected.as_str() == actor_id);
                self.is_whole() || (namespace_matches && type_matches && id_matches)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use callboard_machine::partition::StateValue;
    use callboard_types::ActorKey;

    use super::*;

    #[test]
    fn topics_can_be_left_out_and_an_undo_has_none() {
        let cat = ActorKey::new("default", "Cat", "tom");
        let shard = callboard_types::TopicKey::new("default", "pubsub", "orders")
            .shard(0)
            .storage_key();
        let keys = [&shard, &cat].map(callboard_types::idempotency_storage_key);
        assert_eq!(
            keys.map(|place| belongs_to_topics(&place.namespace)),
            [true, false]
        );
        let names = [shard, callboard_types::marks_storage_key(&cat), cat];
        let names = names.map(|actor| RecordName::State {
            actor,
            key: String::new(),
        });
        let kept = |rows: RestoredRows| names.each_ref().map(|name| rows.contains(name));
        assert_eq!(kept(RestoredRows::default()), [true; 3]);
        assert_eq!(
            kept(RestoredRows {
                without_topics: true,
                ..RestoredRows::default()
            }),
            [false, false, true]
        );
        let cats = RestoredRows {
            types: vec!["Cat".to_owned()],
            ..RestoredRows::default()
        };
        assert_eq!(kept(cats), [false, false, true]);
    }

    #[test]
    fn a_companion_is_restored_with_its_primary() {
        let actor = callboard_types::companion_storage_key(
            &ActorKey::new("default", "Cat", "tom"),
            "group",
            "",
        );
        let name = RecordName::State {
            actor,
            key: String::new(),
        };
        assert!(
            RestoredRows {
                without_topics: true,
                ..RestoredRows::default()
            }
            .contains(&name)
        );
        let only = |id: &str| RestoredRows {
            types: vec!["Cat".to_owned()],
            ids: vec![id.to_owned()],
            ..RestoredRows::default()
        };
        assert_eq!(
            ["tom", "felix"].map(|id| only(id).contains(&name)),
            [true, false]
        );
    }

    #[test]
    fn consumer_groups_alone_are_no_topics() {
        let shard = callboard_types::TopicKey::new("default", "pubsub", "orders")
            .shard(0)
            .storage_key();
        let (groups, cat) = (
            ShardKey::for_groups("default", "pubsub").storage_key(),
            ActorKey::new("default", "Cat", "tom"),
        );
        let mut contents = BackupContents::default();
        for (actor, has_topics) in [
            (cat.clone(), false),
            (groups, false),
            (shard, true),
            (cat, true),
        ] {
            contents.record(
                &RecordName::State {
                    actor,
                    key: String::new(),
                },
                &RestoredRows::default(),
            );
            assert_eq!(contents.has_topics, has_topics);
        }
    }

    #[test]
    fn a_cluster_is_never_overwritten_with_a_backup_that_was_guessed() {
        let (all, own) = (RestoredRows::default(), || "own".to_owned());
        let cats = RestoredRows {
            types: vec!["Cat".to_owned()],
            ..RestoredRows::default()
        };
        assert_eq!(cluster_choice(&all, true, own()), ClusterChoice::Any);
        assert_eq!(
            cluster_choice(&all, false, own()),
            ClusterChoice::Avoid(own())
        );
        assert_eq!(
            cluster_choice(&cats, false, own()),
            ClusterChoice::Prefer(own())
        );
    }

    #[test]
    fn a_name_that_the_backup_lacks_is_reported() {
        let (types, ids) = (
            ["Cat", "Dog"].map(str::to_owned).to_vec(),
            ["tom", "felics"].map(str::to_owned).to_vec(),
        );
        let mut unseen = UnseenNames::new(&RestoredRows {
            types,
            ids,
            ..RestoredRows::default()
        });
        let value = StateValue {
            value: Bytes::new(),
            expires_at: None,
            revision: 1,
        };
        let keys =
            callboard_types::idempotency_storage_key(&ActorKey::new("default", "Dog", "felics"));
        unseen.mark_seen(&BackupRecord::State {
            actor: keys,
            key: "k".to_owned(),
            value: value.clone(),
        });
        unseen.mark_seen(&BackupRecord::State {
            actor: ActorKey::new("default", "Cat", "tom"),
            key: "k".to_owned(),
            value,
        });
        assert_eq!(unseen.flags(), "--type Dog, --id felics");
        assert_eq!(UnseenNames::new(&RestoredRows::default()).flags(), "");
    }

    #[test]
    fn only_the_named_actors_are_restored() {
        let state = |namespace: &str, kind: &str, id: &str| RecordName::State {
            actor: ActorKey::new(namespace, kind, id),
            key: "k".to_owned(),
        };
        let names = [
            state("default", "Cat", "tom"),
            state("default", "Cat", "felix"),
            state("default", "Dog", "tom"),
            state("test", "Cat", "tom"),
            state(&bucket::bucket_namespace("default"), "Cat", "tom"),
            RecordName::Reminder {
                actor: ActorKey::new("default", "Cat", "tom"),
                name: "nap".to_owned(),
            },
            RecordName::Registry { key: Bytes::new() },
        ];
        let kept = |rows: &RestoredRows| {
            (0..names.len())
                .filter(|at| rows.contains(&names[*at]))
                .collect::<Vec<_>>()
        };
        let cats = RestoredRows {
            types: vec!["Cat".to_owned()],
            ..RestoredRows::default()
        };
        let tom = RestoredRows {
            ids: vec!["tom".to_owned()],
            namespace: Some("default".to_owned()),
            ..cats.clone()
        };
        assert_eq!(kept(&RestoredRows::default()), [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(
            kept(&RestoredRows {
                without_reminders: true,
                ..RestoredRows::default()
            }),
            [0, 1, 2, 3, 4, 6]
        );
        assert_eq!(kept(&cats), [0, 1, 3, 5]);
        assert_eq!(kept(&tom), [0, 5]);
    }
}
