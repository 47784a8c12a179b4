//! Keeps ephemeral and durable clusters of one name apart.
//!
//! A test run with `--ephemeral` must not change the data of the apps that run beside it. And an
//! app that starts during the test must not put its data into the test's cluster. So a node sees
//! only one of the two kinds.

use callboard_config::{Config, DataDir};

use super::LocalEntry;

/// Which nodes of its machine a node sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerFilter {
    /// The nodes of clusters that keep their data.
    Durable,
    /// The nodes of clusters that keep none.
    Ephemeral,
    /// The durable ones if any of them has a cluster, and otherwise the ephemeral ones.
    PreferDurable,
}

impl PeerFilter {
    /// Returns the filter of a node that looks for a cluster.
    pub fn before_join(config: &Config) -> Self {
        match config.data {
            DataDir::Path(_) => Self::Durable,
            DataDir::Ephemeral if config.needs_ephemeral_cluster => Self::Ephemeral,
            DataDir::Ephemeral => Self::PreferDurable,
        }
    }

    /// Returns the filter of a node that has joined its cluster and publishes `entry`.
    pub fn for_member(entry: &LocalEntry) -> Self {
        if entry.ephemeral {
            Self::Ephemeral
        } else {
            Self::Durable
        }
    }

    pub(super) fn apply(self, mut entries: Vec<LocalEntry>) -> Vec<LocalEntry> {
        let wants_ephemeral = match self {
            Self::Durable => false,
            Self::Ephemeral => true,
            Self::PreferDurable => !entries
                .iter()
                .any(|entry| !entry.ephemeral && entry.cluster.is_some()),
        };

        entries.retain(|entry| entry.ephemeral == wants_ephemeral);
        entries
    }
}
