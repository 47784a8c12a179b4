//! Tracks which rows of a source the cluster has imported before.
//!
//! A second import of a row would bring back a value that an app has deleted, or a reminder that
//! has fired. So each finished import leaves marks in the cluster:
//! `<store> from <source><filters>`, in the namespace of the import. A later import of that source
//! leaves out each row that the marked one has put in the same place. Actors do not depend on
//! `--store`, and the lines of an export not even on `--namespace`.
//!
//! A source has several names, each with a mark, because one Redis has many addresses.

use anyhow::{Context, ensure};
use bytes::Bytes;
use callboard_admin::requests::GetState;
use callboard_backup::BackupRecord;
use callboard_cluster::import_mark;
use callboard_machine::partition::StateValue;
use callboard_types::bucket;

use crate::cluster::{ListingLine, fetch_state_page};
use crate::loader::{LoadMode, RowLoader};
use crate::operator_client::OperatorClient;

const SKIP_APP: &str = " --skip-app ";
const WITHOUT_REMINDERS: &str = " --without-reminders";
/// The maximum number of imports of one source with different flags.
const MAX_IMPORTS: usize = 10_000;

/// The flags that decide which rows an import takes, and where it puts them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportScope {
    pub namespace: String,
    pub store: String,
    pub skipped_apps: Vec<String>,
    pub without_reminders: bool,
}

/// What determines where a row is stored.
#[derive(Debug, Clone, Copy)]
pub enum RowPlacement<'a> {
    /// The row names its own location: a line of an export, or a job of Dapr's scheduler.
    Fixed,
    /// The flags determine the location. `app` is the part of Dapr's key that `--skip-app` is
    /// compared with.
    ByFlags { app: Option<&'a str> },
}

impl ImportScope {
    /// Returns whether an import with this scope has put the row where `record` has it.
    pub fn covers(&self, record: &BackupRecord, placement: RowPlacement<'_>) -> bool {
        let actor = match record {
            BackupRecord::Reminder { .. } if self.without_reminders => return false,
            BackupRecord::State { actor, .. } | BackupRecord::Reminder { actor, .. } => actor,
            BackupRecord::ActorType { .. } | BackupRecord::Registry { .. } => return false,
        };
        let RowPlacement::ByFlags { app } = placement else {
            return true;
        };

        let was_skipped = self
            .skipped_apps
            .iter()
            .any(|skipped| Some(skipped.as_str()) == app);
        // In the key of a state store's value, `actor_type` is the name of the store.
        let is_other_store =
            bucket::is_bucket_namespace(&actor.namespace) && *actor.actor_type != *self.store;
        !was_skipped && !is_other_store && bucket::app_namespace(&actor.namespace) == self.namespace
    }

    fn to_mark(&self, source: &str) -> String {
        let mut mark = import_mark::key(&self.store, source);
        mark.extend(
            self.skipped_apps
                .iter()
                .flat_map(|app| [SKIP_APP, app.as_str()]),
        );
        if self.without_reminders {
            mark.push_str(WITHOUT_REMINDERS);
        }
        mark
    }

    /// Parses a mark. Returns `None` if it belongs to a different source.
    fn from_mark(namespace: &str, mark: &str, source: &str) -> Option<Self> {
        let (store, filters) = mark.split_once(&import_mark::key("", source))?;
        let mut apps = filters.trim_end_matches(WITHOUT_REMINDERS).split(SKIP_APP);

        // Text before the first flag belongs to a longer name, such as that of database 10 beside
        // database 1.
        if !apps.next()?.is_empty() {
            return None;
        }
        Some(Self {
            namespace: namespace.to_owned(),
            store: store.to_owned(),
            skipped_apps: apps.map(str::to_owned).collect(),
            without_reminders: filters.ends_with(WITHOUT_REMINDERS),
        })
    }
}

/// Returns the finished imports of the source with any of these names, in all namespaces.
pub async fn earlier_imports(
    client: &OperatorClient,
    names: &[String],
) -> anyhow::Result<Vec<ImportScope>> {
    let prefix = import_mark::bucket("").full_key_prefix();
    let mut request = GetState {
        prefix: Some(prefix.clone()),
        ..Default::default()
    };
    let mut imports = Vec::new();

    loop {
        let page = fetch_state_page(client, request.clone()).await?;
        let mut cursor = None;
        for line in page.lines() {
            let line: ListingLine =
                serde_json::from_slice(line).context("the node's response cannot be read")?;
            if line.store.as_deref() == Some(import_mark::STORE)
                && let Some(namespace) = &line.namespace
                && let Some(mark) = line
                    .key
                    .as_deref()
                    .and_then(|key| key.strip_prefix(&prefix))
                && let Some(scope) = names
                    .iter()
                    .find_map(|name| ImportScope::from_mark(namespace, mark, name))
                && !imports.contains(&scope)
            {
                ensure!(
                    imports.len() < MAX_IMPORTS,
                    "this source was imported more than {MAX_IMPORTS} times"
                );
                imports.push(scope);
            }
            cursor = line.cursor;
        }

        if cursor.is_none() || cursor == request.after {
            return Ok(imports);
        }
        request.after = cursor;
    }
}

/// Marks an import of the source with these names as finished.
pub async fn record(
    client: OperatorClient,
    names: &[String],
    scope: &ImportScope,
) -> anyhow::Result<()> {
    let mut loader = RowLoader::new(client, LoadMode::Keep);
    for name in names {
        let actor = import_mark::bucket(&scope.namespace).storage_key();
        let value = StateValue {
            value: Bytes::from_static(b"true"),
            expires_at: None,
            revision: 0,
        };
        loader
            .push(BackupRecord::State {
                actor,
                key: scope.to_mark(name),
                value,
            })
            .await?;
    }
    loader.finish().await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Backups have such marks, so their form must not change.
    #[test]
    fn a_mark_has_the_flags_of_its_import() {
        let mark = "orders from redis://db:6379/10 --skip-app a --skip-app b --without-reminders";
        let scope = ImportScope {
            namespace: "prod".into(),
            store: "orders".into(),
            skipped_apps: vec!["a".into(), "b".into()],
            without_reminders: true,
        };

        assert_eq!(scope.to_mark("redis://db:6379/10"), mark);
        assert_eq!(
            ImportScope::from_mark("prod", mark, "redis://db:6379/10"),
            Some(scope)
        );
        assert_eq!(
            ImportScope::from_mark("prod", mark, "redis://db:6379/1"),
            None
        );
    }
}
