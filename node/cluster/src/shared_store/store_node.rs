//! The node of the shared store: a storage node of the cluster, without an app and without APIs for callers, inside the process
//! that holds the store.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use anyhow::Context;
use callboard_actors::owner::{HandoverNotice, OwnerState, StoreHandover};
use callboard_actors::protocol::convert;
use callboard_base::clock;
use callboard_base::tasks::{ShutdownSignal, Tasks};
use callboard_config::{Config, PortChoice, PortConfig};
use callboard_engine::Instant;
use callboard_engine::actor::drain::DrainCause;
use callboard_network::discovery::LocalRegistration;
use callboard_network::peer::PeerHandlers;
use callboard_os::listeners::PeerListeners;
use callboard_os::{checked, listeners};
use callboard_proto::calls as wire;
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;

use crate::join::JoinMode;
use crate::joined_node::JoinedNode;
use crate::local_node::{LocalNode, ProcessContext};
use crate::member::ClusterMember;
use crate::shared_folder::{SharedStoreFolder, TakenStore};
use crate::transport::SameProcess;

/// The file in which the last holder has described the partitions that it has quiesced.
const HANDED: &str = "handed";
/// The file of the port on which the store's node was last reached.
const PORT: &str = "port";
/// All partitions are handed over within this time. Their turns have ended before that, or are cut off.
const QUIESCES_WITHIN: Duration = Duration::from_secs(5);
/// All hosts ping their owners within this time, and so learn that the partitions are handed over.
const HEARD_WITHIN: Duration = Duration::from_millis(200);
/// The tasks of the node end within this time.
const ENDS_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// Makes the handlers that crates above this one add to the store's node, each time it starts.
pub type StoreHandlers = fn(&JoinedNode) -> PeerHandlers;

/// The node, as long as this process holds the store.
pub struct StoreNode {
    /// It has the groups and the owners of all partitions in the store.
    pub member: ClusterMember,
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
        handlers: StoreHandlers,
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
        let handed = take_handover(taken.path()).context("read what the last holder has written down")?;
        let tasks = process.tasks.clone();
        let started = async {
            let local = LocalNode::open(config.clone(), taken.path(), None, listeners, process).await?;
            let joined = JoinedNode::join(local, JoinMode::SharedStore(folder)).await?;
            let handlers = handlers(&joined);
            ClusterMember::start(joined, handed, handlers).await
        };
        let member = match started.await {
            Ok(member) => member,
            Err(error) => {
                let _ = tokio::time::timeout(ENDS_WITHIN, tasks.join()).await;
                return Err(error);
            }
        };
        let mut node = Self { member, shown: None };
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

    /// Waits until no turn runs in any partition, `turns_by` at most. No other turn begins after that. Does nothing if other
    /// nodes can own the partitions: then each moves as soon as its own turns have ended.
    pub(super) async fn at_rest(&self, turns_by: Instant) {
        if self.member.has_other_storage_nodes() {
            return;
        }
        if !OwnerState::at_rest(&self.member.actors.owners().serving(), turns_by).await {
            tracing::info!("turns outlive the end of this holder of the store: they run again at the next one");
        }
    }

    /// Quiesces all partitions, writes down their state, and closes the store. The next holder reads that state, so apps keep
    /// their active actors. Turns that run after `turns_by` are cut off.
    pub(super) async fn close(self, taken: &TakenStore, turns_by: Instant) {
        let Self { member, shown } = self;
        let ProcessContext { nodes, tasks, .. } = member.joined.local.process.clone();
        if member.has_other_storage_nodes() {
            member.hand_over(QUIESCES_WITHIN / 2, turns_by).await;
        }
        // The long wait for turns is over. A turn that has begun since must be cut off before the links close, because its
        // caller would not call again after a broken link.
        let by = turns_by.min(clock::monotonic().saturating_add(QUIESCES_WITHIN / 2));
        let handed = Mutex::new(BTreeMap::new());
        let owners = member.actors.owners().all();
        let quiesced = join_all(owners.iter().map(|owner| {
            let announce = async |notice: &HandoverNotice| drop(handed.lock().insert(owner.id(), notice.clone()));
            owner.hand_over(DrainCause::Shutdown { by }, announce, async { owner.retire() })
        }));
        if tokio::time::timeout(QUIESCES_WITHIN, quiesced).await.is_err() {
            tracing::info!("some partitions of the shared store are not handed over: their active actors end");
        }
        let handover = StoreHandover { partitions: handed.into_inner(), types: member.actors.configured_types() };
        if let Err(error) = write_handover(taken.path(), &handover) {
            tracing::warn!(%error, "the state of the partitions cannot be written down: active actors end");
        }
        tokio::time::sleep(HEARD_WITHIN).await;
        drop(shown);
        nodes.remove(member.joined.node());
        member.joined.local.peers.close(HEARD_WITHIN).await;
        if tokio::time::timeout(ENDS_WITHIN, tasks.join()).await.is_err() {
            tracing::warn!("some tasks of the shared store did not end in time");
        }
        drop(owners);
        let store = member.close().await;
        let closed = async {
            while store.strong_count() > 0 {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        };
        if tokio::time::timeout(ENDS_WITHIN, closed).await.is_err() {
            tracing::error!(
                "the shared store is still in use in this process: the next holder waits for the end of it"
            );
        }
    }
}

/// Listens on the last holder's port if that is free, because the other nodes know it.
fn bind(config: &Config, path: &Path) -> anyhow::Result<PeerListeners> {
    let file = path.join(PORT);
    let last = fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    let config =
        Config { ports: PortConfig { peer: PortChoice::preferred(last), ..config.ports.clone() }, ..config.clone() };
    let bound = listeners::bind_peer(&config)?;
    if bound.port != last {
        fs::write(&file, bound.port.to_string()).context("write down the port of the shared store")?;
    }
    Ok(bound)
}

/// Reads and removes what the last holder has written down: it is valid for the next epoch only.
fn take_handover(path: &Path) -> io::Result<StoreHandover> {
    let file = path.join(HANDED);
    let bytes = match fs::read(&file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(StoreHandover::default()),
        Err(error) => return Err(error),
    };
    fs::remove_file(&file)?;
    // If this cannot be read, the active actors end, which is always safe.
    let handover = checked::open_bytes(&bytes).and_then(|bytes| wire::StoreHandover::decode(bytes).ok());
    Ok(handover.map(convert::decode_store_handover).unwrap_or_default())
}

fn write_handover(path: &Path, handover: &StoreHandover) -> io::Result<()> {
    fs::write(path.join(HANDED), checked::seal_bytes(convert::encode_store_handover(handover).encode_to_vec()))
}

#[cfg(test)]
mod tests {
    use callboard_actors::owner::DrainOutcome;
    use callboard_engine::actor::actor_config::ActorTypeConfig;
    use callboard_engine::actor::fence::ExpiredHosts;
    use callboard_types::{Epoch, PartitionId};

    use super::*;

    #[test]
    fn the_handover_of_a_holder_is_read_once() {
        let dir = tempfile::tempdir().unwrap();
        let notice = |epoch| HandoverNotice {
            epoch: Epoch(epoch),
            drain: DrainOutcome::Drained,
            expired: ExpiredHosts::default(),
        };
        let partitions = BTreeMap::from([(PartitionId(0), notice(3)), (PartitionId(9), notice(70_000))]);
        let types = [(("default".into(), "Cat".into()), ActorTypeConfig::default())].into();
        let handover = StoreHandover { partitions, types };
        write_handover(dir.path(), &handover).unwrap();
        assert_eq!(take_handover(dir.path()).unwrap(), handover);
        assert_eq!(take_handover(dir.path()).unwrap(), StoreHandover::default());
    }
}
