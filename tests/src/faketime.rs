//! Sets the wall clock of a process, with `libfaketime`. The monotonic clock, which measures the
//! leases, is not changed.

use std::fs;
use std::path::{Path, PathBuf};

use crate::node::Setup;

/// Debian's `libfaketime`, in the library directory for the architecture of this machine.
pub fn library() -> Option<PathBuf> {
    let kinds = fs::read_dir("/usr/lib")
        .ok()?
        .filter_map(|entry| Some(entry.ok()?.path()));
    kinds
        .map(|kind| kind.join("faketime/libfaketimeMT.so.1"))
        .find(|path| path.is_file())
}

/// The variables with which a process runs `seconds` ahead of the real time.
pub fn shifted(library: &Path, seconds: i64) -> Vec<(&'static str, String)> {
    let mut variables = preloaded(library);
    variables.push(("FAKETIME", format!("{seconds:+}")));
    variables
}

/// Gives a node a clock that [`set`] changes through `file`.
pub fn faked(library: &Path, file: &Path, setup: Setup) -> Setup {
    set(file, 0);
    setup
        .envs(&preloaded(library))
        .env("FAKETIME_TIMESTAMP_FILE", file.to_string_lossy())
        .env("FAKETIME_NO_CACHE", "1")
}

/// Replaces the whole file at once, because the node reads it all the time.
pub fn set(file: &Path, seconds: i64) {
    let next = file.with_extension("next");
    fs::write(&next, format!("{seconds:+}")).expect("write a file");
    fs::rename(next, file).expect("replace a file");
}

fn preloaded(library: &Path) -> Vec<(&'static str, String)> {
    vec![
        ("LD_PRELOAD", library.to_string_lossy().into_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}
