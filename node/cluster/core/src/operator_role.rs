//! The roles of those who operate a cluster. Each role has its own token.

use std::path::{Path, PathBuf};

/// What the holder of a token may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperatorRole {
    /// Reads everything that the cluster API shows, and changes nothing.
    Reader,
    /// May do everything.
    Operator,
}

impl OperatorRole {
    /// Every role.
    pub const ALL: [Self; 2] = [Self::Reader, Self::Operator];

    /// The role's name: `reader` or `operator`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
        }
    }

    /// Returns the path of the role's token file in the data directory of a storage node. It exists
    /// only while the cluster requires tokens.
    pub fn token_file(self, dir: &Path) -> PathBuf {
        dir.join(format!("{}-token", self.name()))
    }
}
