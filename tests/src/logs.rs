//! Keeps the logs of processes after their folders are removed, so that the summary of `make test`
//! can name them.
//!
//! `CALLBOARD_TEST_LOGS` names a folder. A running process has a hard link to its log in `shared`.
//! When a test drops the process, the link moves into a folder with the name of that test. So only
//! shared nodes stay in `shared`.

use std::path::{Path, PathBuf};
use std::{env, fs, thread};

const FOLDER: &str = "CALLBOARD_TEST_LOGS";

/// Tells the summary that this test cannot run on this machine.
pub fn note_skipped(why: &str) {
    if let (Some(folder), Some(test)) = (env::var_os(FOLDER), thread::current().name()) {
        let folder = Path::new(&folder).join(test);
        fs::create_dir_all(&folder)
            .and_then(|()| fs::write(folder.join("skipped"), why))
            .expect("write a note");
    }
}

/// The link to one log. A link that cannot be made is no reason to fail a test.
pub struct KeptLog {
    shared: PathBuf,
    of_test: PathBuf,
}

impl KeptLog {
    /// `None`: no logs are kept in this run.
    pub fn link(log: &Path) -> Option<Self> {
        let folder = PathBuf::from(env::var_os(FOLDER)?);
        let home = log.parent()?.file_name()?.to_str()?.trim_start_matches('.');
        let name = format!("{home}.{}", log.file_name()?.display());
        let of_test = folder.join(thread::current().name()?).join(&name);
        let shared = folder.join("shared").join(name);
        fs::create_dir_all(shared.parent()?)
            .and_then(|()| fs::hard_link(log, &shared))
            .ok()?;
        Some(Self { shared, of_test })
    }
}

impl Drop for KeptLog {
    fn drop(&mut self) {
        if let Some(folder) = self.of_test.parent() {
            let _ = fs::create_dir_all(folder)
                .and_then(|()| fs::hard_link(&self.shared, &self.of_test));
        }
        let _ = fs::remove_file(&self.shared);
    }
}
