//! One store for all nodes of a user, a machine and a cluster name that were given no directory of
//! their own.
//!
//! A developer starts different services each day. If each node kept its own data, some would be
//! missing on most days. So one process *holds* the store, which means that it has the lock, and
//! the others send their requests to it. When the holder ends, another process takes over; those
//! that are ready to are *takers*. The store has no replicas, because copies on one disk would
//! protect nothing.
//!
//! The store has a node of its own (`store_node`). Its id is in the store's directory, so it is the
//! same in whichever process it runs. The node beside an app keeps its own id, its app's instances
//! and its timers, and is a gateway of that cluster. To all other nodes a change of the holder is a
//! storage node that starts again.
//!
//! ```text
//!   <user data>/callboard/<cluster>/
//!     @shared/        the processes that use, could take and hold the store
//!     @shared/data/   the data directory of the store's node
//!     @apps/<node>/   what belongs to one app
//! ```
//!
//! A holder that is signalled to stop first hands the store over, if another process can take it.
//! All partitions move at the same moment, so the holder waits until no turn runs in any of them,
//! and serves calls meanwhile. If all processes are signalled to stop at once, the holder keeps the
//! store until the last app has ended. A process that still needs the store takes it when it is
//! free, even if that process is stopping.
//!
//! Other machines reach the store only in a process that listens for them (`--advertise`). So such
//! a process comes first when the store is free. If nodes of other machines are in the cluster, a
//! holder that they cannot reach even hands the store over to it.

mod other_machines;
mod store_node;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::{AccountsConfig, Config, NodeRole, RegistryConfig};
use callboard_os::discovery::{LocalEntry, LocalRegistration, current_location};
use callboard_os::{data_dir, port_holder};
use callboard_types::NodeId;
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::departure;
use crate::join::{JoinMode, OtherCluster};
use crate::joined_node::JoinedNode;
use crate::shared_dir::{
    SHARED_STORE, SharedStoreDirectory, SharedStoreLock, better_holder, is_remotely_reachable,
};
use crate::transport::SameProcess;
use other_machines::OtherMachines;
pub use store_node::{StoreNode, StoreParts, StoreWiring};

/// How often a process checks whether the store is free.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a process checks whether another cluster has ended, and tries again to open the store
/// after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The time within which processes that are stopped together have all withdrawn as takers.
const SIMULTANEOUS_STOP_WINDOW: Duration = Duration::from_millis(150);
/// How long running turns may take when the store changes its holder or is reopened, while this
/// process keeps running.
const TURN_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for another process to take the store over before this one reopens it.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// This process's part in the shared store. Clones share it.
#[derive(Clone)]
pub struct SharedStore {
    inner: Arc<SharedStoreInner>,
}

struct SharedStoreInner {
    directory: SharedStoreDirectory,
    /// The configuration of the store's node.
    config: Config,
    /// The nodes of this process: the one beside the app calls the store's node directly.
    process: SameProcess,
    wiring: Box<dyn StoreWiring>,
    /// The store's node, while this process serves the store.
    node: Mutex<Option<Arc<StoreNode>>>,
    /// Whether this process has the store's lock.
    holds: watch::Sender<bool>,
    goal: watch::Sender<StoreGoal>,
    /// Why this process can neither hold the store nor reach its holder.
    trouble: watch::Sender<Option<String>>,
    /// The entry that the other processes see for this one.
    entry: LocalEntry,
    /// While these exist, the other processes know that this one can take the store, and that it
    /// uses the store.
    taker: Mutex<Option<LocalRegistration>>,
    user: Mutex<Option<LocalRegistration>>,
    /// These tasks end after those of the node beside the app, which needs the store until its own
    /// end.
    tasks: Tasks,
}

/// What this process is to do with the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StoreGoal {
    /// Hold it if no other process does.
    Hold,
    /// Leave it to another process, when no turn runs, or at `turn_deadline`.
    HandOver { turn_deadline: Instant },
    /// Close it in the same way: this process ends.
    Close { turn_deadline: Instant },
}

impl SharedStore {
    /// Begins to hold the store in `path` as soon as it is free. `config` is that of the node
    /// beside the app.
    ///
    /// # Errors
    ///
    /// The directory cannot be written.
    pub fn start(
        path: &Path,
        config: &Config,
        process: &SameProcess,
        wiring: Box<dyn StoreWiring>,
    ) -> anyhow::Result<Self> {
        let directory = SharedStoreDirectory::open(path, &config.cluster)?;
        let local_entry = LocalEntry {
            node: NodeId(rand::random()),
            name: config.node_name.clone(),
            pid: std::process::id(),
            started: clock::wall(),
            // Where the store's node would listen. It has no port yet.
            peer_addresses: config
                .peer_listen
                .iter()
                .map(|ip| SocketAddr::new(*ip, 0).to_string())
                .collect(),
            cluster: None,
            join_token_file: None,
            uses_shared_store: true,
            ephemeral: false,
            data_dir: path.to_owned(),
            location: current_location(),
            running: None,
        };

        let user = directory.users.register(&local_entry)?;
        let may_hold = config.role != Some(NodeRole::Gateway);
        let taker = if may_hold {
            Some(directory.takers.register(&local_entry)?)
        } else {
            None
        };

        let store = Self {
            inner: Arc::new(SharedStoreInner {
                directory,
                config: store_config(config),
                process: process.clone(),
                wiring,
                node: Mutex::new(None),
                holds: watch::Sender::new(false),
                goal: watch::Sender::new(StoreGoal::Hold),
                trouble: watch::Sender::new(None),
                entry: local_entry,
                taker: Mutex::new(taker),
                user: Mutex::new(Some(user)),
                tasks: Tasks::new(),
            }),
        };

        let tasks = &store.inner.tasks;
        if may_hold {
            tasks.spawn(TaskKind::Work, "shared-store", store.clone().run());
        }
        tasks.spawn(
            TaskKind::Work,
            "shared-store-watch",
            store.clone().watch_holder(),
        );
        Ok(store)
    }

    /// How the node beside the app joins the cluster of this store.
    pub fn join_mode(&self) -> JoinMode<'_> {
        JoinMode::UsesSharedStore(&self.inner.directory)
    }

    /// The store's node, if it runs in this process.
    pub fn node(&self) -> Option<Arc<StoreNode>> {
        self.inner.node.lock().clone()
    }

    /// Waits about `limit` for the store's replicas to be ready, if this process serves the store.
    /// Returns the reason if they are not.
    pub async fn unready_reason(&self, limit: Duration) -> Option<&'static str> {
        let node = self.node()?;
        // Let go of the node as soon as it begins to close: this reference would keep the store
        // open, and calls wait until it has closed.
        let closes = async {
            while self.node().is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = closes => None,
            reason = node.member.unready_reason(limit) => reason,
        }
    }

    fn is_holder(&self) -> bool {
        *self.inner.holds.borrow()
    }

    /// Watches the reason why this process cannot reach the store, which is `None` while it can.
    pub fn trouble(&self) -> watch::Receiver<Option<String>> {
        self.inner.trouble.subscribe()
    }

    /// The other processes that can take the store.
    fn successors(&self) -> Vec<LocalEntry> {
        let local_entry = &self.inner.entry;
        let is_stopped = |entry: &LocalEntry| {
            entry.location == local_entry.location && port_holder::is_stopped(entry.pid)
        };
        let takers = self.inner.directory.takers.peers().into_iter();
        takers
            .filter(|entry| entry.node != local_entry.node && !is_stopped(entry))
            .collect()
    }

    fn has_successor(&self) -> bool {
        !self.successors().is_empty()
    }

    /// Waits until another process serves the store.
    async fn wait_until_served_elsewhere(&self, limit: Duration) {
        let served = async {
            while self.is_holder() || self.inner.directory.holder.peers().is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(limit, served).await;
    }

    /// Withdraws a stopping process as a taker, and hands the store over if it holds it.
    ///
    /// If another process can take the store, this waits at most `limit` until that one serves it.
    /// Running turns have until `turn_deadline`.
    pub async fn hand_over(&self, limit: Duration, turn_deadline: Instant) {
        *self.inner.taker.lock() = None;
        if !self.is_holder() {
            return;
        }

        tokio::time::sleep(SIMULTANEOUS_STOP_WINDOW).await;
        if self.has_successor() {
            self.leave_to_successor(turn_deadline, limit).await;
        } else {
            self.inner.directory.mark_draining();
        }
    }

    /// Hands the store over, if this process holds it, and does not take it again.
    ///
    /// # Errors
    ///
    /// No other process can take it.
    pub async fn give_up(&self, limit: Duration) -> Result<(), departure::Error> {
        if !self.is_holder() {
            return Ok(());
        }
        if !self.has_successor() {
            return Err(departure::Error::NoSuccessor);
        }

        *self.inner.taker.lock() = None;
        self.leave_to_successor(clock::monotonic().saturating_add(TURN_DRAIN_TIMEOUT), limit)
            .await;
        Ok(())
    }

    /// Hands the store over to another process, while this one continues.
    async fn leave_to_successor(&self, turn_deadline: Instant, limit: Duration) {
        tracing::info!("hands the shared store over to another node of this machine");
        self.inner
            .goal
            .send_replace(StoreGoal::HandOver { turn_deadline });
        self.wait_until_served_elsewhere(limit).await;
    }

    /// Closes the store after this process's app has ended.
    ///
    /// It first keeps the store open for at most `limit`, until another process can take it or the
    /// apps of all other processes have ended too.
    pub async fn close(&self, limit: Duration) {
        let end = clock::monotonic().saturating_add(limit);
        *self.inner.taker.lock() = None;
        *self.inner.user.lock() = None;

        let others_end = async {
            while self.is_holder()
                && !self.has_successor()
                && !self.inner.directory.users.peers().is_empty()
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(limit, others_end).await;

        // Without other users, no turn is worth waiting for: its app has ended.
        let now = clock::monotonic();
        let is_used = !self.inner.directory.users.peers().is_empty();
        let turn_deadline = if is_used {
            end.max(now.saturating_add(TURN_DRAIN_TIMEOUT))
        } else {
            now
        };
        self.inner
            .goal
            .send_replace(StoreGoal::Close { turn_deadline });
        self.inner.tasks.join().await;
    }

    /// Holds the store whenever it is free, until this process ends.
    async fn run(self) {
        let mut goal = self.inner.goal.subscribe();
        // Processes to which this one has left the store, because other machines can reach them.
        let mut offered = BTreeSet::new();
        loop {
            let lock = tokio::select! {
                biased;
                _ = goal.wait_for(|goal| matches!(goal, StoreGoal::Close { .. })) => return,
                lock = self.acquire_lock(&mut offered) => lock,
            };
            let Some(lock) = lock else { return };

            self.inner.holds.send_replace(true);
            let served = self.serve(&lock, &offered).await;
            drop(lock);
            self.inner.holds.send_replace(false);
            if let Err(error) = served {
                // The store is free meanwhile, because another process may be able to open it.
                self.report_and_wait(format!("{error:#}")).await;
            }

            if matches!(*goal.borrow_and_update(), StoreGoal::HandOver { .. }) {
                self.wait_until_served_elsewhere(TAKEOVER_TIMEOUT).await;
                self.inner.goal.send_if_modified(|goal| {
                    let was_handing_over = matches!(goal, StoreGoal::HandOver { .. });
                    if was_handing_over {
                        *goal = StoreGoal::Hold;
                    }
                    was_handing_over
                });
            }
        }
    }

    /// Waits until the store is free, and locks it. Returns `None` if the nodes of this machine
    /// have a cluster that does not use it.
    async fn acquire_lock(&self, offered: &mut BTreeSet<NodeId>) -> Option<SharedStoreLock> {
        loop {
            if self.inner.taker.lock().is_none() && self.has_successor() {
                // This process is stopping, so others take the store first.
                self.wait_until_served_elsewhere(TAKEOVER_TIMEOUT).await;
            }

            let directory = self.inner.directory.clone();
            match spawn_blocking(move || directory.try_lock()).await {
                Ok(Ok(Some(lock))) => {
                    let successors = self.successors();
                    offered.retain(|node| successors.iter().any(|entry| entry.node == *node));
                    let Some(better) = better_holder(&self.inner.entry, &successors, offered)
                    else {
                        return Some(lock);
                    };
                    offered.insert(better);
                    drop(lock);
                    self.wait_until_served_elsewhere(TAKEOVER_TIMEOUT).await;
                }
                Ok(Ok(None))
                    if !self.inner.directory.has_store()
                        && !self.inner.directory.other_clusters().is_empty() =>
                {
                    tracing::info!(
                        "a cluster of this name runs on this machine with directories of its \
                         own: this node routes for it, and its app's data lies there"
                    );
                    self.inner.directory.record_unshared_data();
                    // This process will never take the store, so no holder must wait for it.
                    *self.inner.taker.lock() = None;
                    return None;
                }
                Ok(Ok(None)) => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(Err(error)) => self.report_and_wait(format!("{error:#}")).await,
                Err(_) => return None,
            }
        }
    }

    /// Runs the store's node until this process gives the store up, or the node has to start again.
    ///
    /// # Errors
    ///
    /// This process cannot open the store.
    async fn serve(
        &self,
        lock: &SharedStoreLock,
        offered: &BTreeSet<NodeId>,
    ) -> anyhow::Result<()> {
        let SharedStoreInner {
            config,
            process,
            wiring,
            goal,
            trouble,
            directory,
            ..
        } = &*self.inner;
        let mut goal = goal.subscribe();

        // Not cancelled when this process is stopping: a store that is half open could not be
        // closed.
        let mut node = match StoreNode::open(config, process, &**wiring, lock, directory).await {
            Ok(node) => Arc::new(node),
            Err(error) if error.is::<OtherCluster>() => return Ok(()),
            Err(error) => return Err(error),
        };

        trouble.send_replace(None);
        tracing::info!(
            data = %lock.path().display(),
            "serves the store that the nodes of this machine share"
        );
        directory.log_unshared_data();
        *self.inner.node.lock() = Some(node.clone());

        tokio::select! {
            biased;
            _ = goal.wait_for(|goal| *goal != StoreGoal::Hold) => {}
            () = node.ended() => {}
            () = self.better_holder_needed(&node, offered) => {
                tracing::info!(
                    "hands the shared store over to a process that other machines can reach"
                );
            }
        }

        let turn_deadline = match *goal.borrow() {
            StoreGoal::HandOver { turn_deadline } | StoreGoal::Close { turn_deadline } => {
                turn_deadline
            }
            StoreGoal::Hold => clock::monotonic().saturating_add(TURN_DRAIN_TIMEOUT),
        };
        node.quiesce(turn_deadline).await;
        *self.inner.node.lock() = None;

        // Metrics and the API may still use the node for a moment.
        let node = loop {
            match Arc::try_unwrap(node) {
                Ok(node) => break node,
                Err(in_use) => node = in_use,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        node.close(lock, turn_deadline).await;
        Ok(())
    }

    /// Resolves when other machines need the store, cannot reach it in this process, and could do
    /// so in another one.
    async fn better_holder_needed(&self, node: &StoreNode, offered: &BTreeSet<NodeId>) {
        if is_remotely_reachable(&self.inner.entry) {
            return std::future::pending().await;
        }

        let mut machines = OtherMachines::default();
        let mut has_warned = false;
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            if !machines.check(&node.member) {
                continue;
            }
            if better_holder(&self.inner.entry, &self.successors(), offered).is_some() {
                return;
            }
            if !has_warned {
                has_warned = true;
                tracing::warn!(
                    "nodes on other machines cannot reach the data in the shared store: no \
                     process that could hold it was started with --advertise. Start a node with \
                     this flag here, and it takes the store over"
                );
            }
        }
    }

    /// Logs a problem, and waits a moment before the next try.
    async fn report_and_wait(&self, reason: String) {
        self.report_trouble(reason);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    /// Logs a problem once, and notifies callers that wait for the start.
    fn report_trouble(&self, reason: String) {
        self.inner.trouble.send_if_modified(|current| {
            let changed = current.as_ref() != Some(&reason);
            if changed {
                tracing::error!("{reason}");
                *current = Some(reason);
            }
            changed
        });
    }

    /// Reports why this process cannot reach the store while another one has the lock and does not
    /// serve it.
    async fn watch_holder(self) {
        let mut unreachable_since = None;
        loop {
            tokio::select! {
                biased;
                () = self.inner.tasks.stopping() => return,
                () = tokio::time::sleep(RETRY_INTERVAL / 2) => {}
            }

            let reason = if self.is_holder() {
                None
            } else {
                self.inner.directory.unreachable_reason()
            };
            let now = clock::monotonic();
            match reason {
                Some((reason, grace_period)) => {
                    let since = *unreachable_since.get_or_insert(now);
                    if now.saturating_since(since) >= grace_period {
                        self.report_trouble(reason);
                    }
                }
                None => {
                    let was_unreachable = unreachable_since.take().is_some();
                    if was_unreachable && !self.inner.directory.holder.peers().is_empty() {
                        self.inner.trouble.send_replace(None);
                    }
                }
            }
        }
    }
}

/// Registers a node that uses the shared store as its own data directory as the store's holder, so
/// that other nodes can share it.
///
/// Returns `None` if the node has a different directory, or is `--standalone`.
///
/// # Errors
///
/// The directory cannot be written.
pub fn register_single_holder(joined: &JoinedNode) -> anyhow::Result<Option<LocalRegistration>> {
    let data = &joined.local.dir;
    let config = &joined.local.config;
    match data.parent() {
        Some(directory) if data_dir::is_shared_store(data) && !config.standalone => {
            SharedStoreDirectory::open(directory, &config.cluster)?
                .register_holder(&joined.entry)
                .map(Some)
        }
        Some(_) | None => Ok(None),
    }
}

/// Builds the configuration of the store's node. It has no app, and always syncs its log: the store
/// has the writes of all apps, and one app's flags must not weaken the others' guarantees.
fn store_config(config: &Config) -> Config {
    Config {
        app_id: SHARED_STORE.to_owned(),
        node_name: SHARED_STORE.to_owned(),
        sync_log: true,
        role: Some(NodeRole::Storage),
        app: None,
        // The node beside the app makes the backups, wherever the store is.
        backup: None,
        // The node beside the app turns the service registry's accounts on or off when the user
        // starts it. The store's node must not repeat that: it may start much later, when another
        // process has changed the setting.
        registry: RegistryConfig {
            accounts: AccountsConfig::Unchanged,
            ..config.registry.clone()
        },
        ..config.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_of_the_registry_stay_as_they_are_when_the_store_moves() {
        let mut config = Config::new("shop");
        config.registry.accounts = AccountsConfig::Off;
        assert_eq!(
            store_config(&config).registry.accounts,
            AccountsConfig::Unchanged
        );
    }
}
