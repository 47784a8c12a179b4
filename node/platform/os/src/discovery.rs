//! The registry of this user's nodes on this machine: nodes find each other here without a flag,
//! and commands find nodes.
//!
//! Each cluster name has a directory below the user's runtime directory, and nodes that are clusters
//! of their own share one. A node keeps one file there, locked for the life of its process. The
//! file says where other nodes reach it, which cluster it belongs to, and what commands such as
//! `callboard list` need (`running_nodes`). The kernel unlocks the file however the process ends,
//! so a file without a lock is from a node that has ended, and the next reader removes it.
//!
//! A node that has no data takes the *forming* lock first. The holder of that lock looks at the
//! others: if one of them has a cluster it joins that one. Otherwise it makes the cluster, and
//! unlocks when its own file names it. So exactly one node makes the cluster, and the others find
//! it.
//!
//! The directory says what runs here at this moment. What belongs to the cluster is in data
//! directories. Deliberately absent: other machines, and other users of this one; a directory that
//! belongs to another user is refused. Only the commands of root also find the nodes that systemd
//! runs (`services`).

mod api_address;
mod directory;
mod entry;
mod error;
mod forming;
mod peer_filter;
mod running_nodes;
mod services;

use callboard_base::clock;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use api_address::{UNIX_SOCKET, api_authority};
use callboard_base::tasks::{TaskKind, Tasks};
use directory::UserDirectory;
pub use directory::{LocalRegistration, make_user_directory, temp_dir, user_directory};
pub use entry::{LocalEntry, NodeRealm, RunTemplate, RunningNode, current_location};
pub use error::Error;
pub use forming::FormingGuard;
pub use peer_filter::PeerFilter;
pub use running_nodes::NodeRegistry;
use tokio::sync::watch;

/// How often a node looks for changes in the directory.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes of this user on this machine with one cluster name. Clones share the directory.
#[derive(Debug, Clone)]
pub struct LocalNodes {
    directory: UserDirectory,
    filter: PeerFilter,
}

impl LocalNodes {
    /// The directory of `cluster` below `$XDG_RUNTIME_DIR/callboard`, or below `callboard-<uid>` in
    /// the temporary directory.
    ///
    /// # Errors
    ///
    /// It cannot be made, or belongs to another user.
    pub fn open(cluster: &str) -> Result<Self, Error> {
        Self::open_in(&directory::user_directory(), cluster)
    }

    /// The directory of the nodes that are clusters of their own. Commands find them there; nodes do
    /// not look there.
    ///
    /// # Errors
    ///
    /// As for [`LocalNodes::open`].
    pub fn standalone() -> Result<Self, Error> {
        Self::standalone_in(&directory::user_directory())
    }

    fn standalone_in(base: &Path) -> Result<Self, Error> {
        Ok(Self {
            directory: UserDirectory::for_standalone(base)?,
            filter: PeerFilter::Durable,
        })
    }

    /// The same below another directory than the user's.
    ///
    /// # Errors
    ///
    /// As for [`LocalNodes::open`].
    pub fn open_in(base: &Path, cluster: &str) -> Result<Self, Error> {
        Ok(Self {
            directory: UserDirectory::for_cluster(base, cluster)?,
            filter: PeerFilter::Durable,
        })
    }

    /// Sets which nodes [`Self::peers`] and [`Self::watch`] return. The default is
    /// [`PeerFilter::Durable`].
    #[must_use]
    pub fn with_filter(self, filter: PeerFilter) -> Self {
        Self { filter, ..self }
    }

    /// Shows `entry` to the others until the registration is dropped or the process ends.
    ///
    /// # Errors
    ///
    /// If the directory cannot be written.
    pub fn register(&self, entry: &LocalEntry) -> Result<LocalRegistration, Error> {
        self.directory.register(entry)
    }

    /// An earlier process that runs as the node of `current`, which is registered.
    pub fn earlier_process(&self, current: &LocalEntry) -> Option<LocalEntry> {
        let is_earlier = |entry: &LocalEntry| {
            entry.node == current.node
                && entry.pid != current.pid
                && (entry.started, entry.pid) < (current.started, current.pid)
        };
        self.directory.all_entries().into_iter().find(is_earlier)
    }

    /// The running nodes that pass the filter, sorted by id. This one is not left out.
    pub fn peers(&self) -> Vec<LocalEntry> {
        self.filter.apply(self.directory.entries())
    }

    /// Waits at most `timeout` until no other process forms the cluster.
    ///
    /// # Errors
    ///
    /// If another process still forms it, or the directory cannot be written.
    pub async fn lock_forming(&self, timeout: Duration) -> Result<FormingGuard, Error> {
        forming::acquire(self.directory.path(), timeout).await
    }

    /// The nodes that run, looked up again every second until `tasks` stop.
    pub fn watch(&self, tasks: &Tasks) -> watch::Receiver<Arc<Vec<LocalEntry>>> {
        let (sender, receiver) = watch::channel(Arc::new(self.peers()));
        let (local, stop) = (self.clone(), tasks.clone());
        tasks.spawn(TaskKind::Service, "local-nodes", async move {
            loop {
                tokio::select! {
                    biased;
                    () = stop.stopping() => return,
                    () = clock::next_beat(POLL_INTERVAL) => {}
                }
                let local = local.clone();
                // After a panic the next look tries again.
                let Ok(found) = tokio::task::spawn_blocking(move || local.peers()).await else {
                    continue;
                };
                sender.send_if_modified(|current| {
                    let changed = **current != found;
                    if changed {
                        *current = Arc::new(found);
                    }
                    changed
                });
            }
        });
        receiver
    }
}

#[cfg(test)]
mod tests;
