//! The nodes that commands such as `callboard list`, `stop` and `invoke` find.
//!
//! A node that has APIs for callers puts [`RunningNode`] into its file (`folder`). The commands read the files of all clusters of
//! this user on this machine, and of nodes that are clusters of their own.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::LocalEntry;
use super::entry::RunningNode;
use super::folder::{self, UserFolder};

/// Reads the files of all nodes of a user.
#[derive(Debug, Clone)]
pub struct NodeRegistry {
    base: PathBuf,
}

impl NodeRegistry {
    /// The registry of this process's user.
    pub fn of_user() -> Self {
        Self::at(folder::of_user())
    }

    /// The registry below `base`, which has a folder for each cluster.
    pub fn at(base: impl Into<PathBuf>) -> Self {
        Self { base: base.into() }
    }

    /// The nodes that run, oldest first.
    pub fn running(&self) -> Vec<RunningNode> {
        let mut running: Vec<_> = self.entries().into_iter().filter_map(|entry| entry.running).collect();
        running.sort_by_key(|node| (node.created, node.pid));
        running
    }

    /// The other nodes in the cluster of the node with this data directory. The id decides, not the cluster's name.
    pub fn members_beside(&self, data_dir: &Path) -> Vec<LocalEntry> {
        let (own, others): (Vec<_>, Vec<_>) = self.entries().into_iter().partition(|entry| entry.data == data_dir);
        let Some(cluster) = own.iter().find_map(|entry| entry.cluster) else { return Vec::new() };
        others.into_iter().filter(|entry| entry.cluster == Some(cluster)).collect()
    }

    fn entries(&self) -> Vec<LocalEntry> {
        if self.check_owner().is_err() {
            return Vec::new();
        }
        let folders = fs::read_dir(&self.base).into_iter().flatten().flatten();
        let folders = folders.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        folders.flat_map(|folder| UserFolder::existing(folder.path()).all_entries()).collect()
    }

    /// In a shared folder such as `/tmp` another user may have made the folder of this one.
    fn check_owner(&self) -> io::Result<()> {
        let owner = fs::symlink_metadata(&self.base)?.uid();
        if owner == rustix::process::getuid().as_raw() {
            return Ok(());
        }
        Err(io::Error::other(format!("{} belongs to user {owner}", self.base.display())))
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{NodeId, Timestamp};

    use super::super::LocalNodes;
    use super::*;

    fn entry(node: u64, app_id: &str) -> LocalEntry {
        let pid = std::process::id();
        let running = RunningNode {
            app_id: app_id.into(),
            node_name: app_id.into(),
            namespace: "default".into(),
            cluster: "default".into(),
            standalone: false,
            pid,
            started_ticks: 1,
            created: node,
            http_port: 3500,
            grpc_port: 50001,
            peer_port: 50002,
            metrics_port: None,
            app_port: Some(80),
            http_address: "127.0.0.1:3500".into(),
            command: String::new(),
            data_dir: PathBuf::from("/data"),
            app_log: None,
            node_log: None,
            template: None,
            max_body: 4,
            read_buffer: 4,
        };
        LocalEntry {
            node: NodeId(node),
            name: app_id.into(),
            pid,
            started: Timestamp(1),
            peer: Vec::new(),
            cluster: None,
            token: None,
            shares: false,
            data: PathBuf::new(),
            place: String::new(),
            running: Some(running),
        }
    }

    #[test]
    fn nodes_of_all_clusters_and_single_nodes_are_listed_while_they_are_registered() {
        let base = tempfile::tempdir().unwrap();
        let registry = NodeRegistry::at(base.path());
        assert_eq!(registry.running(), []);
        let [one, two] = ["one", "two"].map(|cluster| LocalNodes::below(base.path(), cluster).unwrap());
        let single = LocalNodes::standalone_below(base.path()).unwrap();
        let _registered = [
            one.register(&entry(3, "cart")).unwrap(),
            two.register(&entry(1, "shop")).unwrap(),
            // The node of a shared store has no APIs.
            two.register(&LocalEntry { running: None, ..entry(4, "store") }).unwrap(),
        ];
        let registered = single.register(&entry(2, "pets")).unwrap();
        let listed = || registry.running().into_iter().map(|node| node.app_id).collect::<Vec<_>>();
        assert_eq!(listed(), ["shop", "pets", "cart"]);
        drop(registered);
        assert_eq!(listed(), ["shop", "cart"]);
        assert_eq!(two.peers().len(), 2, "nodes of a cluster do not see single nodes");
    }

    #[test]
    fn files_of_other_versions_are_skipped() {
        let base = tempfile::tempdir().unwrap();
        let local = LocalNodes::below(base.path(), "default").unwrap();
        let _registered = local.register(&entry(1, "shop")).unwrap();
        for name in ["7.json", "default/7.json", "default/7.node"] {
            fs::write(base.path().join(name), "{}").unwrap();
        }
        assert_eq!(NodeRegistry::at(base.path()).running().len(), 1);
    }
}
