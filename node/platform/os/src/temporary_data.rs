//! The temporary data directories of ephemeral nodes, which are removed at exit.

use std::fs;
use std::io;
use std::path::Path;

use tempfile::TempDir;

use super::dir_lock::{LOCK_FILE, lock_if_free};

/// The name prefix that distinguishes these directories from those of users.
const PREFIX: &str = "callboard-ephemeral-";

/// Creates a directory under `parent`, and removes those of nodes that were killed. Otherwise a
/// node that is killed again and again, as in a container with too little memory, would fill the
/// disk.
pub fn create(parent: &Path) -> io::Result<TempDir> {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_temporary = entry
            .file_name()
            .to_str()
            .is_some_and(|name| name.starts_with(PREFIX))
            && entry.file_type().is_ok_and(|kind| kind.is_dir());
        if is_temporary && is_left_behind(&entry.path()) {
            // After an error, the next node tries again.
            let _ = fs::remove_dir_all(entry.path());
        }
    }

    tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent)
}

/// Whether the node of this directory has ended. One that is just starting has not written its lock
/// file yet.
fn is_left_behind(directory: &Path) -> bool {
    let has_holder = fs::metadata(directory.join(LOCK_FILE)).is_ok_and(|lock| lock.len() > 0);
    has_holder && matches!(lock_if_free(directory), Ok(Some(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_folders_of_nodes_that_have_ended_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let directory = |name: &str, lock: &str| {
            let path = parent.path().join(name);
            fs::create_dir(&path).unwrap();
            fs::write(path.join(LOCK_FILE), lock).unwrap();
            path
        };
        let ended = directory("callboard-ephemeral-a", "process 1");
        let running = directory("callboard-ephemeral-b", "process 2");
        let starting = directory("callboard-ephemeral-c", "");
        let named = directory("callboard-data", "process 3");
        let _lock = lock_if_free(&running).unwrap().expect("it is free");
        let made = create(parent.path()).unwrap();
        assert!(!ended.exists());
        assert!(
            [&running, &starting, &named]
                .into_iter()
                .all(|path| path.exists())
                && made.path().exists()
        );
    }
}
