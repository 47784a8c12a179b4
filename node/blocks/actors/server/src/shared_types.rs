//! Warns if an app with a different id has an actor type of this node's app.
//!
//! Within a namespace, a type name denotes a single type. Two projects on a laptop that both have a
//! `Cart` share its state, and each runs calls of the other. Apps may want that, so it is a warning
//! and not a listed problem. If the cluster reserves each type name for one app, only an operator
//! can share a type, and there is no warning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_base::tasks::Tasks;
use callboard_machine::meta::MetaState;
use tokio::sync::watch;

use crate::owner::host_catalog::HostCatalog;

/// The task that logs one warning for each shared type.
pub(crate) struct SharedTypeWatcher {
    pub namespace: String,
    pub app_id: String,
    pub catalog: Arc<HostCatalog>,
    pub meta: watch::Receiver<Arc<MetaState>>,
    pub tasks: Tasks,
}

impl SharedTypeWatcher {
    /// Follows the types of this app and of the others, until the node's tasks stop.
    pub async fn run(mut self) {
        let mut app = self.catalog.local().app();
        let mut directory = self.catalog.directory();
        let mut reported: BTreeSet<String> = BTreeSet::new();

        loop {
            let hosted = app.borrow_and_update().hosted.clone();
            if let Some(hosted) = hosted {
                reported.retain(|name| hosted.types.contains_key(name.as_str()));
                self.report(
                    hosted.types.keys().map(|name| name.to_string()),
                    &mut reported,
                );
            }

            let changed = tokio::select! {
                biased;
                () = self.tasks.stopping() => return,
                changed = app.changed() => changed,
                changed = directory.changed() => changed,
                changed = self.meta.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Logs a warning for the shared types that are not in `reported` yet, and adds them to it.
    fn report(&self, types: impl Iterator<Item = String>, reported: &mut BTreeSet<String>) {
        let meta = self.meta.borrow().clone();
        if meta.has_name_owners() {
            return;
        }

        let mut by_app: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for name in types.filter(|name| !reported.contains(name)) {
            if let Some(other) = self.find_other_app(&meta, &name) {
                by_app.entry(other).or_default().push(name);
            }
        }

        for (other, names) in by_app {
            tracing::warn!(
                "the app {other} has the same actor types as this app: {}. Both share the state \
                 and the reminders of these actors, and while both run, the code of either may \
                 run a call. If they are separate projects, start one of them with --cluster \
                 NAME",
                names.join(", ")
            );
            reported.extend(names);
        }
    }

    /// Returns another app that hosts the type, or else the one that has registered it first and
    /// may have left state.
    fn find_other_app(&self, meta: &MetaState, name: &str) -> Option<String> {
        let first = meta
            .types
            .get(&(self.namespace.clone(), name.to_owned()))
            .cloned();
        self.catalog
            .hosting_apps(name)
            .into_iter()
            .chain(first)
            .find(|app| *app != self.app_id)
    }
}
