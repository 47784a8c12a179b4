//! The directory of the shared store: its lock, the processes that use it, and why this one cannot
//! reach it.
//!
//! The *shared store* is one storage node for all nodes of a machine (`shared_store`). It runs in
//! the process that has the lock, its *holder*.

mod unshared_data;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use callboard_os::data_dir::{BOOTSTRAPPED, DATA, HeldDataDir};
use callboard_os::discovery::{LocalEntry, LocalNodes, LocalRegistration, current_location};
use callboard_os::{data_dir, port_holder};
use callboard_types::{ClusterId, NodeId};

/// The name of the node of the store that a machine's nodes share.
pub const SHARED_STORE: &str = "shared-store";

/// How long the holder must be unreachable before that is reported: a stopped process may continue.
const UNREACHABLE_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long a process normally needs to open or close the store, unless turns or the disk are slow.
const OPEN_CLOSE_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The directory `@shared` of a cluster on this machine. Processes find each other by their entries
/// in it.
#[derive(Debug, Clone)]
pub struct SharedStoreDirectory {
    path: PathBuf,
    cluster: String,
    /// The store's node, while it serves the store.
    pub(crate) holder: LocalNodes,
    /// Processes that are ready to take over the store.
    pub(crate) takers: LocalNodes,
    /// Processes whose apps may still use it.
    pub(crate) users: LocalNodes,
    /// All nodes of this cluster name on this machine.
    machine: LocalNodes,
}

/// The lock on the shared store. Only this process uses the store until it is dropped.
pub(crate) struct SharedStoreLock {
    data: HeldDataDir,
    _directory: HeldDataDir,
}

impl SharedStoreLock {
    /// The data directory of the store's node.
    pub fn path(&self) -> &Path {
        self.data.path()
    }
}

impl SharedStoreDirectory {
    pub(crate) fn open(path: &Path, cluster: &str) -> anyhow::Result<Self> {
        let open_list = |name| LocalNodes::open_in(path, name);
        Ok(Self {
            path: path.to_owned(),
            cluster: cluster.to_owned(),
            holder: open_list("holder")?,
            takers: open_list("takers")?,
            users: open_list("users")?,
            machine: LocalNodes::open(cluster)?,
        })
    }

    fn data(&self) -> PathBuf {
        self.path.join(DATA)
    }

    /// Whether the store has been created.
    pub(crate) fn has_store(&self) -> bool {
        data_dir::has_shared_store(&self.path)
    }

    /// Marks the store as created, and publishes the node that serves it to the other processes
    /// until the result is dropped.
    pub(crate) fn register_holder(&self, node: &LocalEntry) -> anyhow::Result<LocalRegistration> {
        let id = node.cluster.context("the cluster has no id")?;
        std::fs::write(self.data().join(BOOTSTRAPPED), id.to_string())
            .context("mark the store as made")?;
        Ok(self.holder.register(node)?)
    }

    /// Returns the nodes through which this one can join the cluster: the store's node, or a single
    /// node that uses the store as its own data directory. If the store has never been made: the
    /// nodes of a cluster that has its data in other directories.
    pub(crate) fn join_targets(&self) -> Vec<LocalEntry> {
        let holder = self.holder.peers();
        if !holder.is_empty() {
            return holder;
        }

        let cluster_id =
            std::fs::read_to_string(self.data().join(BOOTSTRAPPED)).unwrap_or_default();
        let is_ours =
            |cluster: ClusterId| !self.has_store() || cluster.to_string() == cluster_id.trim();
        self.other_clusters()
            .into_iter()
            .filter(|entry| entry.cluster.is_some_and(is_ours))
            .collect()
    }

    /// Returns the nodes of clusters that do not use the shared store.
    pub(crate) fn other_clusters(&self) -> Vec<LocalEntry> {
        // Skip the processes that want to use the store: they may be gateways of a different
        // cluster, but hold none of its data.
        let users: Vec<u32> = self.users.peers().iter().map(|user| user.pid).collect();
        let is_other = |entry: &LocalEntry| {
            entry.cluster.is_some() && !entry.uses_shared_store && !users.contains(&entry.pid)
        };
        self.machine.peers().into_iter().filter(is_other).collect()
    }

    /// Locks the store if it is free, and if this machine's nodes have no cluster without it.
    /// Blocks.
    pub(crate) fn try_lock(&self) -> anyhow::Result<Option<SharedStoreLock>> {
        let directory = match data_dir::try_hold(&self.path, &self.cluster) {
            Ok(directory) => directory,
            Err(data_dir::Error::InUse { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };

        if !self.has_store() {
            if !self.other_clusters().is_empty() {
                return Ok(None);
            }
            unshared_data::record_stopped_nodes(&self.path)
                .context("look for data outside the shared store")?;
        }

        Ok(Some(SharedStoreLock {
            data: data_dir::try_hold(&self.data(), &self.cluster)?,
            _directory: directory,
        }))
    }

    /// Records where other clusters keep their data: apps of this machine may have saved state
    /// there. The log names these directories as soon as the shared store is in use.
    pub(crate) fn record_unshared_data(&self) {
        let data = self
            .other_clusters()
            .into_iter()
            .map(|entry| entry.data_dir)
            .filter(|data| data.is_absolute())
            .collect();
        if let Err(error) = unshared_data::record(&self.path, data) {
            tracing::warn!(%error, "cannot write down where other clusters keep their data");
        }
    }

    /// Logs which data is outside the store.
    pub(crate) fn log_unshared_data(&self) {
        unshared_data::log(&self.path);
    }

    /// Records that the store will soon be free, for a node that wants it as its own.
    pub(crate) fn mark_draining(&self) {
        data_dir::mark_draining(&self.path);
    }

    /// Explains why this process cannot reach the store, if a process has its lock and does not
    /// serve it. The duration says for how long that is normal.
    pub(crate) fn unreachable_reason(&self) -> Option<(String, Duration)> {
        let lock_holder = data_dir::find_holder(&self.path)?;
        let holder_description = lock_holder.text;
        let path = self.path.display();
        let served = self.holder.peers();
        let local_location = current_location();

        if let Some(entry) = served.iter().find(|entry| {
            entry.location != local_location
                && entry
                    .peer_addresses
                    .iter()
                    .all(|address| is_loopback(address))
        }) {
            let reason = format!(
                "the shared store in {path} is served by {} in another container, or on another \
                 machine with the same home folder ({}), where this node cannot reach it. End \
                 that one, or give this node a --data-dir of its own",
                entry.name, entry.location
            );
            return Some((reason, UNREACHABLE_GRACE_PERIOD));
        }

        let visible_pid = lock_holder
            .pid
            .filter(|pid| port_holder::start_ticks(*pid).is_some());
        Some(match visible_pid {
            Some(pid) if port_holder::is_stopped(pid) => {
                let reason = format!(
                    "{holder_description} holds the shared store in {path} and is stopped: continue it (kill \
                     -CONT {pid}) or end it"
                );
                (reason, UNREACHABLE_GRACE_PERIOD)
            }
            _ if !served.is_empty() => return None,
            Some(_) => (
                format!(
                    "{holder_description} holds the shared store in {path} and does not serve it"
                ),
                OPEN_CLOSE_GRACE_PERIOD,
            ),
            None => {
                let reason = format!(
                    "the shared store in {path} is held by a process that this one cannot see \
                     ({holder_description}): in another container, or on another machine with the same home \
                     folder. End it, or give this node a --data-dir of its own"
                );
                (reason, UNREACHABLE_GRACE_PERIOD)
            }
        })
    }
}

pub fn is_loopback(address: &str) -> bool {
    address
        .parse::<SocketAddr>()
        .is_ok_and(|address| address.ip().is_loopback())
}

/// Whether other machines can reach the store while this process holds it.
pub fn is_remotely_reachable(entry: &LocalEntry) -> bool {
    entry
        .peer_addresses
        .iter()
        .any(|address| !is_loopback(address))
}

/// Finds the process that should hold the store instead of `local`, because other machines can
/// reach it only there. Each process is offered the store once. Otherwise one that cannot open it
/// would get it again and again.
pub fn better_holder(
    local: &LocalEntry,
    successors: &[LocalEntry],
    offered: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let is_better = |entry: &&LocalEntry| {
        !is_remotely_reachable(local)
            && is_remotely_reachable(entry)
            && !offered.contains(&entry.node)
    };
    successors.iter().find(is_better).map(|entry| entry.node)
}

#[cfg(test)]
mod tests {
    use callboard_types::Timestamp;

    use super::*;

    #[test]
    fn the_store_goes_once_to_a_process_that_other_machines_reach() {
        let listens = |node, address: &str| LocalEntry {
            node: NodeId(node),
            name: "shop".to_owned(),
            pid: 7,
            started: Timestamp(5),
            peer_addresses: vec![address.to_owned()],
            cluster: None,
            join_token_file: None,
            uses_shared_store: true,
            ephemeral: false,
            data_dir: PathBuf::new(),
            location: current_location(),
            running: None,
        };
        let (closed, open) = (listens(1, "127.0.0.1:0"), listens(2, "0.0.0.0:0"));
        let others = [
            listens(3, "[::1]:0"),
            listens(4, "[::]:0"),
            listens(5, "10.0.0.7:0"),
        ];
        for (me, successors, offered, expected) in [
            (&closed, &others[..], vec![], Some(4)),
            (&closed, &others[..], vec![4], Some(5)),
            (&closed, &others[..], vec![4, 5], None),
            (&closed, &others[..1], vec![], None),
            (&closed, &others[..0], vec![], None),
            (&open, &others[..], vec![], None),
        ] {
            let given: BTreeSet<NodeId> = offered.iter().copied().map(NodeId).collect();
            assert_eq!(
                better_holder(me, successors, &given),
                expected.map(NodeId),
                "{offered:?}"
            );
        }
    }
}
