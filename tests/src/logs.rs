//! Keeps the logs of processes after their directories are removed, so that the summary of
//! `make test` can name them.
//!
//! `CALLBOARD_TEST_LOGS` names a directory. A running process has a hard link to its log in
//! `shared`. When a test drops the process, the link moves into a directory with the name of that
//! test. So only shared nodes stay in `shared`.

use std::path::{Path, PathBuf};
use std::{env, fs, thread};

const LOG_DIR_VAR: &str = "CALLBOARD_TEST_LOGS";

/// Records for the summary that this test cannot run on this machine.
pub fn record_skipped(reason: &str) {
    if let (Some(directory), Some(test)) = (env::var_os(LOG_DIR_VAR), thread::current().name()) {
        let directory = Path::new(&directory).join(test);
        fs::create_dir_all(&directory)
            .and_then(|()| fs::write(directory.join("skipped"), reason))
            .expect("write a note");
    }
}

/// A hard link that preserves one log file. Failing to create the link does not fail the test.
pub struct LogLink {
    shared_path: PathBuf,
    test_path: PathBuf,
}

impl LogLink {
    /// Links `log` into the `shared` directory. Returns `None` if this run keeps no logs or
    /// linking fails.
    pub fn link(log: &Path) -> Option<Self> {
        let directory = PathBuf::from(env::var_os(LOG_DIR_VAR)?);
        let home = log.parent()?.file_name()?.to_str()?.trim_start_matches('.');
        let name = format!("{home}.{}", log.file_name()?.display());
        let test_path = directory.join(thread::current().name()?).join(&name);
        let shared_path = directory.join("shared").join(name);

        fs::create_dir_all(shared_path.parent()?)
            .and_then(|()| fs::hard_link(log, &shared_path))
            .ok()?;
        Some(Self {
            shared_path,
            test_path,
        })
    }
}

impl Drop for LogLink {
    fn drop(&mut self) {
        if let Some(directory) = self.test_path.parent() {
            let _ = fs::create_dir_all(directory)
                .and_then(|()| fs::hard_link(&self.shared_path, &self.test_path));
        }
        let _ = fs::remove_file(&self.shared_path);
    }
}
