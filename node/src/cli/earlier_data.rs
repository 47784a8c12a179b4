//! Keeps a change of flags from hiding an app's data.
//!
//! Without `--data-dir`, the flags `--node-name`, `--join` and `--standalone` decide which of the
//! cluster's directories a node uses. A node that would begin in a new one does not start while
//! another has data that its app has written.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::bail;
use callboard_cluster::import_mark;
use callboard_config::Config;
use callboard_os::data_dir::{self, DataDirChoice, HeldDataDir};
use callboard_os::shell::quote;

use super::cluster_flags::names_other_machine;

/// The file in a data directory that names the app whose node has last used it.
const APP_FILE: &str = "app";

/// Checks that the node leaves no data of its app behind.
pub fn check(choice: &DataDirChoice, config: &Config) -> anyhow::Result<()> {
    let Some(earlier) = find(choice, config) else {
        return Ok(());
    };
    let earlier = quote(earlier.display().to_string());
    bail!(
        "the data of {app} is in {earlier}, but with these flags the node would start without it. \
         To keep using it, add --data-dir {earlier}. To leave it, give --data-dir a new folder; \
         `callboard import {earlier}` brings it into a running cluster",
        app = config.app_id
    )
}

/// Records the app in the directory. Without the record, only its name ties a directory to an app.
pub fn record_app(data: &HeldDataDir, config: &Config) {
    let _ = fs::write(data.path().join(APP_FILE), &config.app_id);
}

fn find(choice: &DataDirChoice, config: &Config) -> Option<PathBuf> {
    let (directory, name) = choice.default_location()?;
    let own = directory.join(name);
    let shared = data_dir::shared_dir(directory);
    let has_shared_store = data_dir::has_shared_store(&shared);
    let has_used_shared_store = |name| data_dir::dir_beside_shared(directory, name).is_dir();

    let has_own_store = own.join("store").is_dir();
    let has_run = match choice {
        DataDirChoice::Shared { .. } => has_used_shared_store(name),
        DataDirChoice::Standalone { .. } | DataDirChoice::Advertised { .. } => {
            has_own_store || has_used_shared_store(name)
        }
        DataDirChoice::Named { .. } | DataDirChoice::Default { .. } => has_own_store,
        DataDirChoice::Explicit(_) | DataDirChoice::Ephemeral => true,
    };
    if has_run {
        return None;
    }

    let is_of_app = |path: &Path| {
        path.ends_with(&config.app_id)
            || fs::read_to_string(path.join(APP_FILE)).is_ok_and(|app| app == config.app_id)
    };
    let is_imported = |path: &Path| !import_mark::imported_into(path).is_empty();

    let bootstraps = config.bootstrap.expect > 1;
    if has_shared_store && (bootstraps || !config.join.is_empty()) {
        let data = shared.join(data_dir::DATA);
        let has_data = has_used_shared_store(name)
            || has_used_shared_store(&config.app_id)
            || is_of_app(&data)
            || config.advertise.is_some();
        let joins_it = data_dir::is_in_use(&shared) && !names_other_machine(&config.join);
        if has_data && !joins_it && !is_imported(&data) {
            return Some(shared);
        }
    }

    // A further node of a cluster on this machine, beside the directories of stopped ones.
    if !bootstraps && !config.join.is_empty() && matches!(choice, DataDirChoice::Named { .. }) {
        return None;
    }
    let others = fs::read_dir(directory).ok()?.flatten();
    let mut others = others.map(|entry| entry.path());
    others.find(|path| {
        is_of_app(path)
            && !is_imported(path)
            && data_dir::has_partition_replicas(path, callboard_raft::held_groups).unwrap_or(false)
    })
}
