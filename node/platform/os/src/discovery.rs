//! The registry of this user's nodes on this machine: nodes find each other here without a flag,
//! and commands find nodes.
//!
//! Each cluster name has a directory below the user's runtime directory, and nodes that are
//! clusters of their own share one. A node keeps one file there, locked for the life of its
//! process. The file says where other nodes reach it, which cluster it belongs to, and what
//! commands such as `callboard list` need (`running_nodes`). The kernel unlocks the file however
//! the process ends, so a file without a lock is from a node that has ended, and the next reader
//! removes it.
//!
//! A node that has no data takes the *forming* lock first. The holder of that lock checks the other
//! nodes: if one of them has a cluster, it joins that cluster. Otherwise it bootstraps one, and
//! unlocks once its own file names it. So exactly one node bootstraps the cluster, and the others
//! find it.
//!
//! The directory shows only what is running now. The cluster's state is in the data directories.
//! Other machines and other users are deliberately not covered, and a directory that belongs to
//! another user is refused. Only root's commands also find the nodes that systemd runs
//! (`services`).
//!
//! `directory` reads and writes the files, `entry` is their content, `forming` is the lock, and
//! `peer_filter` decides which nodes may join each other.

mod api_address;
mod directory;
mod entry;
mod error;
mod forming;
mod peer_filter;
mod running_nodes;
mod services;

use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use api_address::{UNIX_SOCKET_PREFIX, api_authority};
use callboard_base::tasks::{TaskKind, Tasks};
pub(crate) use directory::TEST_REGISTRY;
use directory::UserDirectory;
pub use directory::{LocalRegistration, make_user_directory, temp_dir, user_directory};
pub use entry::{LocalEntry, NodeRealm, RunTemplate, RunningNode, current_location};
pub use error::Error;
pub use forming::FormingGuard;
pub use peer_filter::PeerFilter;
pub use running_nodes::NodeRegistry;
use tokio::sync::watch;

/// How often a node polls for changes in the directory.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often it polls while it is alone there, as in a pod. A node that starts finds it at once.
const ALONE_POLL_INTERVAL: Duration = Duration::from_secs(4);

/// The nodes of this user on this machine with one cluster name. Clones share the directory.
#[derive(Debug, Clone)]
pub struct LocalNodes {
    directory: UserDirectory,
    filter: PeerFilter,
}

impl LocalNodes {
    /// Opens the directory of `cluster` below `$XDG_RUNTIME_DIR/callboard`, or below
    /// `callboard-<uid>` in the temporary directory.
    ///
    /// # Errors
    ///
    /// It cannot be made, or belongs to another user.
    pub fn open(cluster: &str) -> Result<Self, Error> {
        Self::open_in(&directory::user_directory(), cluster)
    }

    /// Opens the directory of standalone nodes, each of which is its own cluster. Only commands
    /// search it.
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

    /// Opens the directory of `cluster` under `base` instead of the user's runtime directory.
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

    /// Publishes `entry` to the other nodes until the registration is dropped or the process ends.
    ///
    /// # Errors
    ///
    /// If the directory cannot be written.
    pub fn register(&self, entry: &LocalEntry) -> Result<LocalRegistration, Error> {
        self.directory.register(entry)
    }

    /// Finds a process that started earlier and runs as the same node as the registered entry
    /// `current`.
    pub fn earlier_process(&self, current: &LocalEntry) -> Option<LocalEntry> {
        let is_earlier = |entry: &LocalEntry| {
            entry.node == current.node
                && entry.pid != current.pid
                && (entry.started, entry.pid) < (current.started, current.pid)
        };
        self.directory.all_entries().into_iter().find(is_earlier)
    }

    /// Lists the running nodes that pass the filter, including this one, sorted by id.
    pub fn peers(&self) -> Vec<LocalEntry> {
        self.filter.apply(self.directory.entries())
    }

    /// Takes the forming lock, waiting at most `timeout` for another process to release it.
    ///
    /// # Errors
    ///
    /// If another process is still forming the cluster, or the directory cannot be written.
    pub async fn lock_forming(&self, timeout: Duration) -> Result<FormingGuard, Error> {
        forming::acquire(self.directory.path(), timeout).await
    }

    /// Watches the running nodes, polling until `tasks` stop.
    pub fn watch(&self, tasks: &Tasks) -> watch::Receiver<Arc<Vec<LocalEntry>>> {
        let (sender, receiver) = watch::channel(Arc::new(self.peers()));
        let local = self.clone();
        let stop = tasks.clone();

        tasks.spawn(TaskKind::Service, "local-nodes", async move {
            loop {
                let interval = match sender.borrow().len() {
                    1 => ALONE_POLL_INTERVAL,
                    _ => POLL_INTERVAL,
                };
                tokio::select! {
                    biased;
                    () = stop.stopping() => return,
                    () = clock::next_beat(interval) => {}
                }

                let local = local.clone();
                // After a panic the next poll tries again.
                let Ok(found) = spawn_blocking(move || local.peers()).await else {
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
