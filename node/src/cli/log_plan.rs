//! Where the lines of an app that `run -f` starts, and those of its node, should be logged.

use std::path::PathBuf;

/// The destination of an app's or a node's lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogDestination {
    Console,
    File,
    Both,
}

impl LogDestination {
    /// Reads the value of a run file.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "console" => Some(Self::Console),
            "file" => Some(Self::File),
            "fileAndConsole" => Some(Self::Both),
            _ => None,
        }
    }
}

/// The log settings of one app in a run file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogPlan {
    pub directory: PathBuf,
    pub app: LogDestination,
    pub node: LogDestination,
}
