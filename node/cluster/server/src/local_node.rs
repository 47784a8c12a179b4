//! The first phase of a node's start: what it opens by itself, before it knows its cluster.
//!
//! The node's id, its store and what earlier recoveries have left are stored in the data directory.
//! An open store blocks that directory, so the later phases close it when they fail
//! (`JoinedNode::join`, `StartingMember::start`).
//!
//! The node also publishes an *entry*: a file by which commands and the other nodes of this machine
//! find it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_base::problems::ProblemCatalog;
use callboard_base::tasks::{ShutdownSignal, Tasks};
use callboard_config::{Config, DataDir, PortPurpose};
use callboard_machine::meta::{OLDEST_PROTOCOL, OperatorSecret};
use callboard_network::peer::{AddressDirectory, NodeIdentity, NodeLinks, PeerConfig};
use callboard_os::app_dir::DirectoryAge;
use callboard_os::discovery::{
    LocalEntry, LocalNodes, LocalRegistration, RunningNode, current_location,
};
use callboard_os::listeners::PeerListeners;
use callboard_os::port_holder;
use callboard_resources::LiveResources;
use callboard_types::NodeId;
use parking_lot::Mutex;

use crate::corrupt_data::{self, FormerMembership};
use crate::credentials::NodeCredentials;
use crate::owners::LocalOwners;
use crate::recovery::RecoveryMarks;
use crate::store::{OpenedStore, open_store};
use crate::transport::SameProcess;

/// A file in the data directory: the path of [`ProcessContext::app_dir`] at the last start.
const LAST_APP_DIR: &str = "app-dir";

/// What the process gives to one of its nodes.
#[derive(Clone)]
pub struct ProcessContext {
    /// The nodes of the process, which call each other without a connection.
    pub nodes: SameProcess,
    /// The signal that stops the node. The node also uses it to request its own restart.
    pub shutdown: ShutdownSignal,
    /// All tasks of the node. They end before its store closes.
    pub tasks: Tasks,
    /// The resources of the node's app. A node without an app needs none.
    pub resources: Arc<LiveResources>,
    /// The directory in which the node records what it has given to its app. `None` means the data
    /// directory.
    pub app_dir: Option<PathBuf>,
}

/// What a node starts with.
pub struct LocalSetup {
    /// The node's settings.
    pub config: Config,
    /// The node's data directory. The process has the lock.
    pub dir: PathBuf,
    /// What commands need to know about the node. With `None`, they do not find it.
    pub running: Option<RunningNode>,
    /// The listeners on the port for other nodes.
    pub listeners: PeerListeners,
    /// What the node shares with the rest of its process.
    pub process: ProcessContext,
}

/// A node with everything that it has on this machine, and without its cluster.
pub struct LocalNode {
    /// The node's settings. The role is as configured; the next phase replaces it where the cluster
    /// decides.
    pub config: Arc<Config>,
    /// The node's data directory.
    pub dir: PathBuf,
    /// The node's membership from before it set a corrupt store aside, if this start follows that.
    pub(crate) former_membership: Option<FormerMembership>,
    pub(crate) store: OpenedStore,
    /// The links to other nodes, and the identity that this node presents on them.
    pub peers: NodeLinks,
    pub(crate) credentials: NodeCredentials,
    pub(crate) marks: RecoveryMarks,
    /// The listeners for other nodes. Empty once the node accepts their connections.
    pub(crate) listeners: PeerListeners,
    /// What the node shares with the rest of its process.
    pub process: ProcessContext,
    /// All kinds of problems, including those of the building blocks.
    pub problem_catalog: ProblemCatalog,
    /// The entry that others on this machine see before the node has a cluster.
    pub(crate) entry: LocalEntry,
    /// Keeps the node's entry visible until it is dropped. `None` if a standalone node could not
    /// write its entry.
    registration: Mutex<Option<LocalRegistration>>,
}

impl LocalNode {
    /// Registers the node on this machine, and opens its store and links.
    ///
    /// `read_notes` gets the directory in which the node records what it has given to its app.
    /// Those notes may be large, so it runs on a blocking thread while the store opens. Its result
    /// is returned beside the node.
    ///
    /// # Errors
    ///
    /// No node can start from the content of the directory, or this one cannot look for others on
    /// this machine.
    pub async fn open<N: Send + 'static>(
        setup: LocalSetup,
        problem_catalog: ProblemCatalog,
        owners: Arc<dyn LocalOwners>,
        read_notes: impl FnOnce(PathBuf, DirectoryAge) -> N + Send + 'static,
    ) -> anyhow::Result<(Self, N)> {
        let LocalSetup {
            config,
            dir,
            running,
            listeners,
            process,
        } = setup;
        let dir = dir.as_path();
        let app_dir = process.app_dir.clone().unwrap_or_else(|| dir.to_owned());
        let age = app_dir_age(&app_dir, dir);

        let former_membership = corrupt_data::set_aside(dir)?;
        let (credentials, node) = NodeCredentials::open(&config, dir)?;
        let entry = initial_entry(&config, dir, node, running);
        let registration = Mutex::new(register(&config, &entry)?);
        let peers = new_links(&config, node, &process.tasks);
        let marks = RecoveryMarks::read(dir)?;

        let must_restart =
            corrupt_data::decide_requested_reset(dir, &peers, &credentials, &process.shutdown)
                .await?;
        anyhow::ensure!(!must_restart, "its data was damaged when it ended");

        let reading = spawn_blocking(move || read_notes(app_dir, age));
        let opening = open_store(
            &config,
            dir,
            marks.sole_voter_groups(node),
            owners,
            &peers,
            &process.tasks,
        );
        let (store, notes) = tokio::join!(opening, reading);
        if let (Some(app_dir), DirectoryAge::New) = (&process.app_dir, age)
            && let Err(error) = std::fs::write(
                dir.join(LAST_APP_DIR),
                app_dir.as_os_str().as_encoded_bytes(),
            )
        {
            tracing::warn!(%error, "cannot write down where the notes about the app are");
        }

        let store = match store {
            Err(error) if corrupt_data::is_corruption(&error) => {
                let decided = corrupt_data::decide_reset_without_store(
                    dir,
                    &peers,
                    &credentials,
                    &process.shutdown,
                )
                .await;
                return Err(match decided {
                    Ok(()) => error,
                    Err(cause) => {
                        error.context(format!("ask the other nodes for the data: {cause:#}"))
                    }
                });
            }
            opened => opened?,
        };

        let local = Self {
            config: Arc::new(config),
            dir: dir.to_owned(),
            former_membership,
            store,
            peers,
            credentials,
            marks,
            listeners,
            process,
            problem_catalog,
            entry,
            registration,
        };
        Ok((local, notes?))
    }

    /// Refuses links from other users of this machine if tokens are required. `secret` is that of
    /// the operators' tokens.
    ///
    /// If other machines can reach the peer port, the check gives no real protection. Then only
    /// `DAPR_API_TOKEN` enables it.
    pub(crate) fn guard_links(&self, secret: Option<&OperatorSecret>) {
        let config = &self.config;
        let requires_tokens = secret.is_some() || config.wants_operator_token();
        let refuses = config.api_token.is_some()
            || (requires_tokens && !config.is_reachable(PortPurpose::Peer));
        self.peers
            .refuse_other_users(refuses.then_some(port_holder::is_from_other_user));
    }

    /// Publishes this entry to the other nodes of this machine, in place of the last one. They
    /// never see a node with `--standalone`.
    pub(crate) fn publish_entry(&self, entry: &LocalEntry) -> anyhow::Result<()> {
        match &mut *self.registration.lock() {
            Some(registration) if !self.config.standalone => registration
                .update(entry)
                .context("show this node to others on this machine"),
            // A standalone node publishes its cluster, but no address: commands find the storage
            // nodes of a gateway by the cluster's id.
            Some(registration) => {
                let published = LocalEntry {
                    cluster: entry.cluster,
                    ephemeral: entry.ephemeral,
                    ..self.entry.clone()
                };
                if let Err(error) = registration.update(&published) {
                    tracing::debug!(%error, "commands do not know the cluster of this node");
                }
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Hides the node from other nodes of this machine. Commands still find it: it may take a while
    /// to end.
    pub fn hide_from_neighbours(&self) {
        if let Err(error) = self.publish_entry(&self.entry) {
            tracing::debug!(%error, "other nodes of this machine see this one until it has ended");
        }
    }

    /// Recreates the node's entry on this machine if another program has deleted it.
    pub(crate) fn restore_entry(&self) {
        if let Some(Err(error)) = self
            .registration
            .lock()
            .as_mut()
            .map(LocalRegistration::restore)
        {
            tracing::debug!(
                %error,
                "commands and other nodes of this machine do not find this node"
            );
        }
    }

    /// Removes the node's entry on this machine.
    pub(crate) fn unregister(&self) {
        *self.registration.lock() = None;
    }
}

/// Builds the entry of a node that has no cluster yet.
fn initial_entry(
    config: &Config,
    dir: &Path,
    node: NodeId,
    running: Option<RunningNode>,
) -> LocalEntry {
    LocalEntry {
        node,
        name: config.node_name.clone(),
        pid: std::process::id(),
        started: clock::wall(),
        peer_addresses: Vec::new(),
        cluster: None,
        join_token_file: None,
        uses_shared_store: false,
        ephemeral: config.data == DataDir::Ephemeral,
        data_dir: dir.to_owned(),
        location: current_location(),
        running,
    }
}

/// Creates the links of a node that has no cluster yet.
fn new_links(config: &Config, node: NodeId, tasks: &Tasks) -> NodeLinks {
    let identity = NodeIdentity {
        cluster: None,
        cluster_name: config.cluster.clone(),
        recovery_generation: 0,
        protocol: OLDEST_PROTOCOL,
        node,
        node_name: config.node_name.clone(),
    };
    NodeLinks::new(
        PeerConfig::default(),
        identity,
        AddressDirectory::new(),
        tasks.clone(),
    )
}

/// Registers the node on this machine. A node with `--standalone` starts even if this fails.
fn register(config: &Config, entry: &LocalEntry) -> anyhow::Result<Option<LocalRegistration>> {
    if !config.standalone {
        let registration =
            LocalNodes::open(&config.cluster).and_then(|registration| registration.register(entry));
        return registration
            .map(Some)
            .context("look for other nodes on this machine (--standalone: never)");
    }

    match LocalNodes::standalone().and_then(|nodes| nodes.register(entry)) {
        Ok(registration) => Ok(Some(registration)),
        Err(error) => {
            tracing::warn!(%error, "this node will not be found by `callboard list` and `stop`");
            Ok(None)
        }
    }
}

/// Whether the data directory `dir` shows that a node has used `app_dir`. Both may be the same
/// directory.
fn app_dir_age(app_dir: &Path, dir: &Path) -> DirectoryAge {
    let is_last = std::fs::read(dir.join(LAST_APP_DIR))
        .is_ok_and(|last| last == app_dir.as_os_str().as_encoded_bytes());
    if is_last || app_dir.join(crate::STORE).exists() {
        DirectoryAge::Used
    } else {
        DirectoryAge::New
    }
}
