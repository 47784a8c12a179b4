//! The node of the shared store: a storage node of the cluster, without an app and without APIs for
//! callers, inside the process that holds the store.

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
use crate::shared_folder::{SharedStoreFolder, TakenStore};
use crate::transport::SameProcess;

/// The file of the port on which the store's node was last reached.
const PORT: &str = "port";
/// All partitions are handed over within this time. Their turns have ended before that, or are cut
/// off.
const QUIESCES_WITHIN: Duration = Duration::from_secs(5);
/// The links send their last answers within this time.
const LINKS_CLOSE_WITHIN: Duration = Duration::from_millis(200);
/// The tasks of the node end within this time.
const ENDS_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(5);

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
    /// Waits until no turn runs in any partition, and lets no other begin. False: turns still run
    /// at `turns_by`.
    async fn at_rest(&self, turns_by: Instant) -> bool;

    /// Quiesces all partitions within `limit`, and writes their state into `dir` for the next
    /// holder. Turns that run after `turns_by` are cut off. Then it gives the hosts time to learn
    /// of the hand-over.
    async fn hand_over(&self, dir: &Path, turns_by: Instant, limit: Duration);
}

/// The node, as long as this process holds the store.
pub struct StoreNode {
    /// It has the groups and the owners of all partitions in the store.
    pub member: ClusterMember,
    parts: Box<dyn StoreParts>,
    /// Other processes see the node until this is dropped.
    shown: Option<LocalRegistration>,
}

impl StoreNode {
    /// Opens the store, and makes its cluster where there is none.
    ///
    /// # Errors
    ///
    /// The store cannot be opened, or another cluster of its name runs on this machine.
    pub(super) async fn open(
        config: &Config,
        process: &SameProcess,
        wiring: &dyn StoreWiring,
        taken: &TakenStore,
        folder: &SharedStoreFolder,
    ) -> anyhow::Result<Self> {
        let process = ProcessContext {
            app_dir: None,
            nodes: process.clone(),
            shutdown: ShutdownSignal::default(),
            tasks: Tasks::new(),
            resources: Default::default(),
        };
        let listeners = bind(config, taken.path())?;
        let tasks = process.tasks.clone();
        let setup = LocalSetup {
            config: config.clone(),
            dir: taken.path().to_owned(),
            running: None,
            listeners,
            process,
        };
        let (member, parts) = match wiring.start(setup, JoinMode::SharedStore(folder)).await {
            Ok(started) => started,
            Err(error) => {
                let _ = tokio::time::timeout(ENDS_WITHIN, tasks.join()).await;
                return Err(error);
            }
        };
        let mut node = Self {
            member,
            parts,
            shown: None,
        };
        match folder.show_holder(&node.member.joined.entry) {
            Ok(shown) => {
                node.shown = Some(shown);
                Ok(node)
            }
            Err(error) => {
                node.close(taken, Instant::ZERO).await;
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
                tracing::error!(why, "a group of the shared store has failed: the store is opened again");
            }
        }
    }

    /// Waits until no turn runs in any partition, `turns_by` at most. No other turn begins after
    /// that. Does nothing if other nodes can own the partitions: they inherit the running turns.
    pub(super) async fn at_rest(&self, turns_by: Instant) {
        if self.member.has_other_storage_nodes() {
            return;
        }
        if !self.parts.at_rest(turns_by).await {
            tracing::info!("turns outlive the end of this holder of the store: they are cut off");
        }
    }

    /// Quiesces all partitions, writes down their state, and closes the store. The next holder
    /// reads that state, so apps keep their active actors. Turns that run after `turns_by` are cut
    /// off.
    pub(super) async fn close(self, taken: &TakenStore, turns_by: Instant) {
        let Self {
            member,
            parts,
            shown,
        } = self;
        let ProcessContext { nodes, tasks, .. } = member.joined.local.process.clone();
        if member.has_other_storage_nodes() {
            member.hand_over(QUIESCES_WITHIN / 2, turns_by).await;
            // Their responses pass through this process.
            while member.joined.owners().handed_turns() > 0 && clock::monotonic() < turns_by {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
        // The long wait for turns is over. A turn that has begun since must be cut off before the
        // links close: a call with an idempotency key is repeated after a cut, but not after a
        // broken link.
        let by = turns_by.min(clock::monotonic().saturating_add(QUIESCES_WITHIN / 2));
        parts.hand_over(taken.path(), by, QUIESCES_WITHIN).await;
        drop(shown);
        nodes.remove(member.joined.node());
        member.joined.local.peers.close(LINKS_CLOSE_WITHIN).await;
        if tokio::time::timeout(ENDS_WITHIN, tasks.join())
            .await
            .is_err()
        {
            tracing::warn!("some tasks of the shared store did not end in time");
        }
        drop(parts);
        let store = member.close().await;
        let closed = async {
            while store.strong_count() > 0 {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        };
        if tokio::time::timeout(ENDS_WITHIN, closed).await.is_err() {
            tracing::error!(
                "the shared store is still in use in this process: the next holder waits for the \
                 end of it"
            );
        }
    }
}

/// Listens on the last holder's port if that is free, because the other nodes know it.
fn bind(config: &Config, path: &Path) -> anyhow::Result<PeerListeners> {
    let file = path.join(PORT);
    let last = fs::read_to_string(&file)
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(0);
    let config = Config {
        ports: PortConfig {
            peer: PortChoice::preferred(last),
            ..config.ports.clone()
        },
        ..config.clone()
    };
    let bound = listeners::bind_peer(&config)?;
    if bound.port != last {
        fs::write(&file, bound.port.to_string())
            .context("write down the port of the shared store")?;
    }
    Ok(bound)
}
