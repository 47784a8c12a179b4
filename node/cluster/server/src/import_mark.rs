//! The mark that `callboard import` leaves in a data directory: which clusters have all of its
//! data.
//!
//! A second import into the same cluster would bring back what the cluster has deleted since, so it
//! skips a marked directory. The mark becomes invalid when a node uses the directory again.
//!
//! Redis and files cannot be marked, so their marks are keys in the cluster ([`bucket`]).
//! `run --check` contacts no cluster. For it, a data directory has a record of the Components
//! that are *settled*, because the cluster has their data ([`record_settled`]).

use std::path::Path;
use std::{fs, io};

use callboard_os::data_dir;
use callboard_types::bucket::{IMPORTS_STORE, StateBucket};

/// The file of the mark: the ids of the clusters, one per line.
const IMPORTED_FILE: &str = "imported";
/// The file that lists the settled Components, one per line.
const SETTLED_FILE: &str = "imported-from-redis";
/// The state store of the marks. No Component can have this name.
pub const STORE: &str = IMPORTS_STORE;
/// The prefix of the name of each Redis source.
pub const REDIS_PREFIX: &str = "redis://";

/// Returns the clusters that have all data of a directory. Empty if a node has used the directory
/// since.
pub fn imported_into(directory: &Path) -> Vec<String> {
    let modified = |file: &Path| fs::metadata(file)?.modified();
    let marker = directory.join(IMPORTED_FILE);
    // Each node that uses the directory writes to its lock file.
    let is_current = match (
        modified(&marker),
        modified(&directory.join(data_dir::LOCK_FILE)),
    ) {
        (Ok(imported), Ok(used)) => imported >= used,
        (imported, _) => imported.is_ok(),
    };

    let clusters = fs::read_to_string(&marker).unwrap_or_default();
    if is_current {
        clusters.lines().map(str::to_owned).collect()
    } else {
        Vec::new()
    }
}

/// Records that the cluster has all data of the directory.
///
/// # Errors
///
/// The directory cannot be written.
pub fn mark_imported(directory: &Path, cluster: &str) -> io::Result<()> {
    let mut clusters = imported_into(directory);
    if !clusters.iter().any(|existing| existing == cluster) {
        clusters.push(cluster.to_owned());
    }
    fs::write(directory.join(IMPORTED_FILE), clusters.join("\n") + "\n")
}

/// The bucket with the marks of a namespace.
pub fn bucket(namespace: &str) -> StateBucket {
    StateBucket {
        namespace: namespace.to_owned(),
        store: STORE.to_owned(),
        prefix: STORE.to_owned(),
        partition_key: String::new(),
    }
}

/// Returns the key in [`bucket`] that marks `source` as imported, with its state API keys in
/// `store`.
pub fn key(store: &str, source: &str) -> String {
    format!("{store} from {source}")
}

/// Returns the Components whose data the cluster has, as far as the node of this directory has
/// seen.
pub fn settled_components(directory: &Path) -> Vec<String> {
    fs::read_to_string(directory.join(SETTLED_FILE))
        .unwrap_or_default()
        .lines()
        .map(str::to_owned)
        .collect()
}

/// Records whether the cluster has the data of `store`, for [`settled_components`]. Errors are ignored:
/// a node asks the cluster about the others.
pub fn record_settled(directory: &Path, store: &str, is_imported: bool) {
    let mut stores = settled_components(directory);
    let was_imported = stores.iter().any(|existing| existing == store);
    if was_imported == is_imported {
        return;
    }

    if is_imported {
        stores.push(store.to_owned());
    } else {
        stores.retain(|existing| existing != store);
    }
    let _ = fs::write(directory.join(SETTLED_FILE), stores.join("\n"));
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_note_follows_what_the_node_has_seen_last() {
        let directory = tempfile::tempdir().unwrap();
        record_settled(directory.path(), "orders", false);
        assert!(!directory.path().join(SETTLED_FILE).exists());
        for (store, is_imported) in [
            ("orders", true),
            ("carts", true),
            ("carts", true),
            ("orders", false),
        ] {
            record_settled(directory.path(), store, is_imported);
        }
        assert_eq!(settled_components(directory.path()), ["carts"]);
    }

    #[test]
    fn data_is_imported_until_a_node_uses_its_directory_again() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let lock = File::create(directory.join(data_dir::LOCK_FILE)).unwrap();
        assert_eq!(imported_into(directory), [] as [String; 0]);
        for cluster in ["a", "b", "a"] {
            mark_imported(directory, cluster).unwrap();
        }
        assert_eq!(imported_into(directory), ["a", "b"]);
        let imported = fs::metadata(directory.join(IMPORTED_FILE))
            .unwrap()
            .modified()
            .unwrap();
        lock.set_modified(imported + Duration::from_secs(1))
            .unwrap();
        assert_eq!(imported_into(directory), [] as [String; 0]);
    }
}
