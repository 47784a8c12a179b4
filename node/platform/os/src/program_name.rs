//! Detects under which of its three names the binary was called. Under the names `dapr` and
//! `daprd`, it stands in for those programs of Dapr.

use std::ffi::OsStr;
use std::path::Path;

/// The name in `argv[0]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgramName {
    /// Callboard's own flags, subcommands and defaults.
    Callboard,
    /// The launcher of Dapr: `dapr run`, `stop`, `list`, `invoke`.
    Dapr,
    /// The sidecar of Dapr: no subcommands, Go's flags, fixed ports.
    Daprd,
}

impl ProgramName {
    /// Reads the last part of the path by which the program was called.
    pub fn from_argv0(argv0: &OsStr) -> Self {
        match Path::new(argv0).file_name().and_then(OsStr::to_str) {
            Some("dapr") => Self::Dapr,
            Some("daprd") => Self::Daprd,
            Some(_) | None => Self::Callboard,
        }
    }
}
