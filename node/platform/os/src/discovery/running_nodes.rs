//! The nodes that commands such as `callboard list`, `stop` and `invoke` find.
//!
//! A node that has APIs for callers puts [`RunningNode`] into its file (`directory`). The commands
//! read the files of all clusters of this user on this machine, and of nodes that are clusters of
//! their own.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::LocalEntry;
use super::directory::{self, UserDirectory};
use super::entry::{NodeRealm, RunningNode};
use super::services::{self, SERVICES_DIR};
use crate::env::test_dir;

/// Reads the files of all nodes of a user.
#[derive(Debug, Clone)]
pub struct NodeRegistry {
    base: PathBuf,
    /// The directory in which systemd services register, or `None` if they are not searched.
    services: Option<PathBuf>,
}

impl NodeRegistry {
    /// The registry of this process's user.
    pub fn for_current_user() -> Self {
        Self::new(directory::user_directory())
    }

    /// The registry of the user's real nodes, even if this process belongs to a test cluster.
    pub fn outside_tests() -> Self {
        Self::new(directory::directory_outside_tests())
    }

    /// Opens the registry under `base`, which has a directory for each cluster.
    pub fn new(base: impl Into<PathBuf>) -> Self {
        Self {
            base: base.into(),
            services: None,
        }
    }

    /// Adds the nodes that systemd runs. Only root finds any.
    #[must_use]
    pub fn with_services(self) -> Self {
        // A command within a service already has that service as its own registry. One within a
        // test must find no real node.
        let is_confined = self.base.starts_with(SERVICES_DIR) || test_dir().is_some();
        let services = (!is_confined).then(|| PathBuf::from(SERVICES_DIR));
        Self { services, ..self }
    }

    /// Returns whether systemd runs nodes that this user cannot find, but root can.
    pub fn has_hidden_services(&self) -> bool {
        let services = self
            .services
            .as_ref()
            .and_then(|parent| fs::read_dir(parent).ok());
        !rustix::process::geteuid().is_root()
            && services.is_some_and(|mut services| services.next().is_some())
    }

    /// Lists the running nodes, oldest first.
    pub fn running(&self) -> Vec<RunningNode> {
        let mut running = Vec::new();
        for (service_user, entry) in self.all_entries() {
            let realm = NodeRealm {
                ephemeral: entry.ephemeral,
                service_user,
            };
            if let Some(node) = entry.running {
                running.push(RunningNode {
                    cluster_id: entry.cluster,
                    realm,
                    ..node
                });
            }
        }

        running.sort_by_key(|node| (node.created, node.pid));
        running
    }

    /// Returns the data directory of `node`, and then those of the other nodes with its user and
    /// its cluster id.
    pub fn member_dirs(&self, node: &RunningNode) -> Vec<PathBuf> {
        let mut dirs = vec![node.data_dir.clone()];
        for (service_user, entry) in self.all_entries() {
            let is_member = entry.cluster.is_some() && entry.cluster == node.cluster_id;
            if is_member
                && service_user == node.realm.service_user
                && entry.data_dir != node.data_dir
            {
                dirs.push(entry.data_dir);
            }
        }
        dirs
    }

    /// Lists the other members of the cluster of the node with this data directory. Clusters are
    /// compared by id, not by name.
    pub fn other_members(&self, data_dir: &Path) -> Vec<LocalEntry> {
        let (this_node, others): (Vec<_>, Vec<_>) = self
            .user_entries()
            .into_iter()
            .partition(|entry| entry.data_dir == data_dir);
        let Some(cluster) = this_node.iter().find_map(|entry| entry.cluster) else {
            return Vec::new();
        };

        others
            .into_iter()
            .filter(|entry| entry.cluster == Some(cluster))
            .collect()
    }

    /// The entries of this user and of the services, each with the user id of its service.
    fn all_entries(&self) -> impl Iterator<Item = (Option<u32>, LocalEntry)> {
        let user_entries = self.user_entries().into_iter().map(|entry| (None, entry));
        let services = self
            .services
            .as_deref()
            .map(services::entries)
            .unwrap_or_default();

        user_entries.chain(
            services
                .into_iter()
                .map(|(user, entry)| (Some(user), entry)),
        )
    }

    fn user_entries(&self) -> Vec<LocalEntry> {
        if self.check_owner().is_err() {
            return Vec::new();
        }

        let directories = fs::read_dir(&self.base).into_iter().flatten().flatten();
        let directories =
            directories.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        directories
            .flat_map(|directory| UserDirectory::existing(directory.path()).all_entries())
            .collect()
    }

    /// Checks that this user owns the registry. In a shared directory such as `/tmp`, another user
    /// may have created it.
    fn check_owner(&self) -> io::Result<()> {
        let owner = fs::symlink_metadata(&self.base)?.uid();
        if owner == rustix::process::getuid().as_raw() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{} belongs to user {owner}",
            self.base.display()
        )))
    }
}

impl RunningNode {
    /// Reads a small text file that this node, or another one of its user, has written.
    ///
    /// # Errors
    ///
    /// The file cannot be read. Or the node is a service, and this is not a regular file of the
    /// service's user.
    pub fn read_file(&self, path: &Path) -> io::Result<String> {
        match self.realm.service_user {
            Some(user) => services::read_owned(path, user),
            None => fs::read_to_string(path),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use callboard_types::{ClusterId, NodeId, Timestamp};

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
            is_enrolled: false,
            pid,
            started_ticks: 1,
            created: node,
            http_port: 3500,
            grpc_port: 50001,
            peer_port: 50002,
            metrics_port: None,
            ingress_port: None,
            app_port: Some(80),
            http_address: "127.0.0.1:3500".into(),
            command: String::new(),
            data_dir: PathBuf::from("/data"),
            app_log: None,
            node_log: None,
            template: None,
            max_body: 4,
            read_buffer: 4,
            cluster_id: None,
            realm: NodeRealm::default(),
        };
        LocalEntry {
            node: NodeId(node),
            name: app_id.into(),
            pid,
            started: Timestamp(1),
            peer_addresses: Vec::new(),
            cluster: None,
            join_token_file: None,
            uses_shared_store: false,
            ephemeral: false,
            data_dir: PathBuf::new(),
            location: String::new(),
            running: Some(running),
        }
    }

    #[test]
    fn nodes_of_all_clusters_and_single_nodes_are_listed_while_they_are_registered() {
        let base = tempfile::tempdir().unwrap();
        let registry = NodeRegistry::new(base.path());
        assert_eq!(registry.running(), []);
        let [one, two] =
            ["one", "two"].map(|cluster| LocalNodes::open_in(base.path(), cluster).unwrap());
        let single = LocalNodes::standalone_in(base.path()).unwrap();
        let _registered = [
            one.register(&entry(3, "cart")).unwrap(),
            two.register(&entry(1, "shop")).unwrap(),
            // The node of a shared store has no APIs.
            two.register(&LocalEntry {
                running: None,
                ..entry(4, "store")
            })
            .unwrap(),
        ];
        let registered = single.register(&entry(2, "pets")).unwrap();
        let listed = || {
            registry
                .running()
                .into_iter()
                .map(|node| node.app_id)
                .collect::<Vec<_>>()
        };
        assert_eq!(listed(), ["shop", "pets", "cart"]);
        drop(registered);
        assert_eq!(listed(), ["shop", "cart"]);
        assert_eq!(
            two.peers().len(),
            2,
            "nodes of a cluster do not see single nodes"
        );
    }

    #[test]
    fn a_service_is_listed_only_if_no_other_user_can_have_registered_it() {
        let parent = tempfile::tempdir().unwrap();
        let service = parent.path().join("shop");
        let local = LocalNodes::open_in(&service.join("callboard"), "default").unwrap();
        let _registered =
            [entry(1, "shop"), entry(2, "\u{1b}[2J")].map(|entry| local.register(&entry).unwrap());
        let ended = service.join("callboard/default/3.node");
        fs::write(&ended, entry(3, "ended").encode()).unwrap();
        let registry = NodeRegistry {
            base: parent.path().join("none"),
            services: Some(parent.path().to_owned()),
        };

        for directory in [parent.path(), &service] {
            for (mode, listed) in [(0o1777, 0), (0o775, 0), (0o755, 1)] {
                fs::set_permissions(directory, fs::Permissions::from_mode(mode)).unwrap();
                assert_eq!(
                    registry.running().len(),
                    listed,
                    "{} with mode {mode:o}",
                    directory.display()
                );
            }
        }
        assert!(ended.exists(), "no file of a service is deleted");
    }

    #[test]
    fn a_service_that_names_the_cluster_of_another_user_is_not_led_to_its_tokens() {
        let [own, parent] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::set_permissions(&parent, fs::Permissions::from_mode(0o755)).unwrap();
        let bases = [
            (1, own.path().to_owned()),
            (2, parent.path().join("shop/callboard")),
        ];
        let _registered = bases.map(|(node, base)| {
            let data = PathBuf::from(if node == 1 { "/secret" } else { "/data" });
            let member = LocalEntry {
                cluster: Some(ClusterId(7)),
                data_dir: data,
                ..entry(node, "shop")
            };
            LocalNodes::open_in(&base, "default")
                .unwrap()
                .register(&member)
                .unwrap()
        });

        let registry = NodeRegistry {
            base: own.path().to_owned(),
            services: Some(parent.path().to_owned()),
        };
        assert_eq!(
            registry.member_dirs(&registry.running()[1]),
            [Path::new("/data")]
        );
    }

    #[test]
    fn files_of_other_versions_are_skipped() {
        let base = tempfile::tempdir().unwrap();
        let local = LocalNodes::open_in(base.path(), "default").unwrap();
        let _registered = local.register(&entry(1, "shop")).unwrap();
        for name in ["7.json", "default/7.json", "default/7.node"] {
            fs::write(base.path().join(name), "{}").unwrap();
        }
        assert_eq!(NodeRegistry::new(base.path()).running().len(), 1);
    }
}
