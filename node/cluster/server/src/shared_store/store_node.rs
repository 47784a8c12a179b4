//! The node of the store that a machine's nodes share: a storage node of the cluster, without an
//! app and without APIs for callers, inside the process that holds the store.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use callboard_base::clock;
use callboard_base::tasks::{ShutdownSignal, Tasks};
use callboard_config::{Config, PortChoice, PortConfig};
use callboard_os::discovery::LocalRegistration;
use callboard_os::listeners;
use callboard_os::listeners::PeerListeners;
use callboard_util::Instant;

use crate::join::JoinMode;
use crate::local_node::{LocalSetup, ProcessContext};
use crate::member::ClusterMember;
use crate::shared_dir::{SharedStoreDirectory, SharedStoreLock};
use crate::transport::SameProcess;

/// The file of the port on which the store's node was last reached.
const PORT_FILE: &str = "port";
/// The time allowed for handing over all partitions. Their turns have ended before that, or are cut
/// off.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time allowed for the links to send their last responses.
const LINK_CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
/// The time allowed for the node's tasks to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Starts the store's node in the same way as any other, each time this process takes the store.
#[async_trait]
pub trait StoreWiring: Send + Sync {
    /// Opens the node, joins its cluster, and starts its parts.
    ///
    /// # Errors
    ///
    /// One of these steps fails. The store is closed then.
    async fn start(
        &self,
        setup: LocalSetup,
        mode: JoinMode<'_>,
    ) -> anyhow::Result<(ClusterMember, Box<dyn StoreParts>)>;
}

/// The parts that serve the partitions of the store. The store cannot close until they are dropped.
#[async_trait]
pub trait StoreParts: Send + Sync {
    /// Waits until no turn runs in any partition, and lets no other begin. Returns `false` if turns
    /// still run at `turns_by`.
    async fn wait_until_idle(&self, turns_by: Instant) -> bool;

    /// Quiesces all partitions within `limit`, and writes their state into `dir` for the next
    /// holder. Turns that run after `turns_by` are cut off. Then it gives the hosts time to learn
    /// of the hand-over.
    async fn hand_over(&self, dir: &Path, turns_by: Instant, limit: Duration);
}

/// The store's node, which runs as long as this process holds the store.
pub struct StoreNode {
    /// The cluster member, with the groups and the owners of all partitions in the store.
    pub member: ClusterMember,
    parts: Box<dyn StoreParts>,
    /// Keeps the node visible to other processes until it is dropped.
    registration: Option<LocalRegistration>,
}

impl StoreNode {
    /// Opens the store, and bootstraps its cluster if there is none.
    ///
    /// # Errors
    ///
    /// The store cannot be opened, or another cluster of its name runs on this machine.
    pub(super) async fn open(
        config: &Config,
        process: &SameProcess,
        wiring: &dyn StoreWiring,
        lock: &SharedStoreLock,
        directory: &SharedStoreDirectory,
    ) -> anyhow::Result<Self> {
        let process = ProcessContext {
            app_dir: None,
            nodes: process.clone(),
            shutdown: ShutdownSignal::default(),
            tasks: Tasks::new(),
            resources: Default::default(),
        };
        let listeners = bind(config, lock.path())?;
        let tasks = process.tasks.clone();
        let setup = LocalSetup {
            config: config.clone(),
            dir: lock.path().to_owned(),
            running: None,
            listeners,
            process,
        };

        let (member, parts) = match wiring.start(setup, JoinMode::SharedStore(directory)).await {
            Ok(started) => started,
            Err(error) => {
                let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, tasks.join()).await;
                return Err(error);
            }
        };

        let mut node = Self {
            member,
            parts,
            registration: None,
        };
        match directory.register_holder(&node.member.joined.entry) {
            Ok(registration) => {
                node.registration = Some(registration);
                Ok(node)
            }
            Err(error) => {
                node.close(lock, Instant::ZERO).await;
                Err(error)
            }
        }
    }

    /// Resolves when the node has to start again.
    pub(super) async fn ended(&self) {
        let process = &self.member.joined.local.process;
        tokio::select! {
            () = process.shutdown.graceful.cancelled() => {}
            () = process.tasks.failed() => {}
            why = self.member.joined.groups().failed() => {
                tracing::error!(
                    why,
                    "a group of the shared store has failed: the store is opened again"
                );
            }
        }
    }

    /// Waits until no turn runs in any partition, or until `turn_deadline`. No other turn begins
    /// after that. Does nothing if other nodes can own the partitions: they inherit the running
    /// turns.
    pub(super) async fn quiesce(&self, turn_deadline: Instant) {
        if self.member.has_other_storage_nodes() {
            return;
        }
        if !self.parts.wait_until_idle(turn_deadline).await {
            tracing::info!("turns outlive the end of this holder of the store: they are cut off");
        }
    }

    /// Quiesces all partitions, saves their state, and closes the store.
    ///
    /// The next holder reads that state, so apps keep their active actors. Turns that run after
    /// `turn_deadline` are cut off.
    pub(super) async fn close(self, lock: &SharedStoreLock, turn_deadline: Instant) {
        let Self {
            member,
            parts,
            registration,
        } = self;
        let ProcessContext { nodes, tasks, .. } = member.joined.local.process.clone();

        if member.has_other_storage_nodes() {
            member.hand_over(QUIESCE_TIMEOUT / 2, turn_deadline).await;
            // Wait for the turns that other owners have inherited: their responses still pass
            // through this process.
            while member.joined.owners().handed_turns() > 0 && clock::monotonic() < turn_deadline {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }

        // The long wait for turns is over. A turn that has begun since must be cut off before the
        // links close: a call with an idempotency key is repeated after a cut, but not after a
        // broken link.
        let cut_off_at = turn_deadline.min(clock::monotonic().saturating_add(QUIESCE_TIMEOUT / 2));
        parts
            .hand_over(lock.path(), cut_off_at, QUIESCE_TIMEOUT)
            .await;

        drop(registration);
        nodes.remove(member.joined.node());
        member.joined.local.peers.close(LINK_CLOSE_TIMEOUT).await;
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, tasks.join())
            .await
            .is_err()
        {
            tracing::warn!("some tasks of the shared store did not end in time");
        }

        drop(parts);
        let store = member.close().await;
        let closed = async {
            while store.strong_count() > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, closed)
            .await
            .is_err()
        {
            tracing::error!(
                "the shared store is still in use in this process: the next holder waits for the \
                 end of it"
            );
        }
    }
}

/// Listens on the last holder's port if that is free, because the other nodes know it.
fn bind(config: &Config, path: &Path) -> anyhow::Result<PeerListeners> {
    let file = path.join(PORT_FILE);
    let last_port = fs::read_to_string(&file)
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(0);
    let config = Config {
        ports: PortConfig {
            peer: PortChoice::preferred(last_port),
            ..config.ports.clone()
        },
        ..config.clone()
    };

    let bound = listeners::bind_peer(&config)?;
    if bound.port != last_port {
        fs::write(&file, bound.port.to_string())
            .context("write down the port of the shared store")?;
    }
    Ok(bound)
}
