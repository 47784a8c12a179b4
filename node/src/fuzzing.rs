//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

pub use callboard_backup::fuzzing::read_manifest;
pub use callboard_backup::{BackupRecord, CommandChanges};
pub use callboard_commands::fuzzing::{self as commands, importable_rows};

pub use crate::cli::run_file::{MAX_APPS, parse_apps};
