//! Tells the cluster which actor types this node's app hosts. If the app hosts any and the node is
//! a *gateway*, which holds no replicas, this also makes it a storage node, unless the user has
//! chosen the storage nodes.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::tasks::Tasks;
use callboard_machine::meta::{MetaCommand, MetaResponse, NodeRecord, StoredRole};
use callboard_network::meta::{MetaClient, log_two_node_notice};
use callboard_os::discovery::LocalNodes;
use callboard_types::{ClusterId, NodeId};

use crate::host::ActorHost;

/// The delay between two attempts to register the app's types with the cluster.
const REGISTER_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The task that registers the app's types in the meta group.
pub(crate) struct TypeRegistrar {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub namespace: Arc<str>,
    pub app_id: String,
    pub host: ActorHost,
    pub meta: MetaClient,
    /// Whether the node may change its role from gateway to storage: the user has not set a role,
    /// and the node is not an enrolled gateway, which has none of the cluster's keys.
    pub may_store: bool,
    /// The other nodes of this machine. `None` if the user gave the address of the cluster, or
    /// turned this discovery off.
    pub neighbours: Option<LocalNodes>,
    pub tasks: Tasks,
}

impl TypeRegistrar {
    /// Registers the app's types with the cluster, whenever they change.
    pub async fn run(self) {
        let mut app = self.host.app();
        let mut meta = self.meta.watch();
        let mut registered_digest: Option<u64> = None;

        loop {
            let hosted = app
                .borrow_and_update()
                .hosted
                .clone()
                .filter(|hosted| !hosted.types.is_empty());
            meta.mark_unchanged();

            let done = match hosted {
                Some(hosted) if registered_digest != Some(hosted.digest) => {
                    let done = self
                        .register(hosted.types.keys().map(|name| name.to_string()).collect())
                        .await;
                    registered_digest = done.then_some(hosted.digest);
                    done
                }
                // Check the role again: the node's first record, with its old role, may be
                // committed after the one from `become_storage`.
                Some(_) => self.become_storage().await,
                None => true,
            };

            let retry_delay = if done {
                Duration::MAX
            } else {
                REGISTER_RETRY_DELAY
            };
            tokio::select! {
                biased;
                () = self.tasks.stopping() => return,
                changed = app.changed() => if changed.is_err() { return },
                changed = meta.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(retry_delay) => {}
            }
        }
    }

    /// Registers the types under this node's app id. The app id that registers a type first becomes
    /// part of its state keys.
    ///
    /// Returns false if the attempt must be repeated.
    async fn register(&self, types: Vec<String>) -> bool {
        let command = MetaCommand::RegisterTypes {
            namespace: self.namespace.to_string(),
            app_id: self.app_id.clone(),
            types,
        };

        match self.meta.propose(command).await {
            Ok(MetaResponse::Done) => self.become_storage().await,
            Ok(MetaResponse::Rejected(why)) => {
                tracing::error!(
                    %why,
                    "the cluster refused to register the app's actor types; state keys show this \
                     node's app id"
                );
                true
            }
            Err(error) => {
                tracing::warn!(%error, "cannot register the app's actor types yet; trying again");
                false
            }
        }
    }

    /// Turns a gateway whose app hosts actors into a storage node. Returns false if the attempt
    /// must be repeated.
    ///
    /// The node stays a gateway if it [may not store](Self::may_store), or if the user has given
    /// that role to another node, and so may not keep this one's disk. It also does if another node
    /// of the cluster shares its store on this machine: a second replica on the same disk would
    /// protect nothing, and the cluster would then need both nodes.
    async fn become_storage(&self) -> bool {
        let state = self.meta.state();
        let node = self.node;
        let gateway = state
            .nodes
            .get(&node)
            .filter(|record| record.role == StoredRole::Gateway);
        if !self.may_store || state.nodes.values().any(|other| other.is_storage_by_choice) {
            return true;
        }
        let Some(record) = gateway else {
            return true;
        };

        let local_peers = self
            .neighbours
            .as_ref()
            .map(LocalNodes::peers)
            .unwrap_or_default();
        let has_shared_store = local_peers
            .iter()
            .any(|entry| entry.uses_shared_store && entry.cluster == Some(self.cluster));
        if has_shared_store {
            return true;
        }

        let record = NodeRecord {
            role: StoredRole::Storage,
            ..record.clone()
        };
        let done = self
            .meta
            .propose(MetaCommand::PutNode { node, record })
            .await
            .is_ok();
        if done {
            log_two_node_notice(&self.meta.state(), node);
        }
        done
    }
}
