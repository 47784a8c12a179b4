//! Keeps this node in the *registry*, here the meta group's list of the cluster's nodes.
//!
//! A node that holds data stays registered while it is down, because its replicas may come back. A
//! gateway holds none: it removes itself from the registry when it stops (`departure`), and the
//! planner removes one that has been down for long (`placement`). A node that comes back registers
//! again.

use std::sync::Arc;
use std::time::Duration;

use callboard_machine::meta::{MetaCommand, MetaResponse, MetaState, NodeRecord};
use callboard_network::meta::log_two_node_notice;

use crate::departure::NodeDeparture;
use crate::joined_node::JoinedNode;
use crate::meta_records::wait_for_row;

/// The delay between two attempts to register with the cluster.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Registers this start of the node, with its address. Registers again whenever the cluster has
/// removed the node as lost.
pub async fn register(joined: Arc<JoinedNode>, record: NodeRecord, departure: NodeDeparture) {
    let meta = &joined.meta;
    let node = joined.node();
    // Without a configured role, `StartNode` keeps the role that the cluster has stored.
    let mut command = match joined.local.config.role {
        Some(_) => MetaCommand::PutNode {
            node,
            record: record.clone(),
        },
        None => MetaCommand::StartNode {
            node,
            record: record.clone(),
        },
    };

    let keep_registered = async {
        loop {
            let response = meta.propose(command.clone()).await;
            if !matches!(response, Ok(MetaResponse::Done)) {
                tracing::info!(answer = ?response, "this node is not registered yet");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            if wait_for_row(meta, node, record.node_start).await.is_err() {
                continue;
            }

            if let Some(keyring) = joined.local.credentials.keyring() {
                keyring.mark_keys_current();
            }
            log_two_node_notice(&meta.state(), node);

            // Track the role and the drain mark, so that a new registration keeps them.
            let mut last_record = record.clone();
            let is_gone = |state: &Arc<MetaState>| match state.nodes.get(&node) {
                Some(current) => {
                    last_record.role = current.role;
                    last_record.leaving = current.leaving;
                    false
                }
                None => true,
            };
            let gone = meta.watch().wait_for(is_gone).await.is_ok();
            if !gone || departure.is_unregistering() {
                return;
            }

            tracing::info!("the cluster had removed this node as lost: it registers again");
            command = MetaCommand::PutNode {
                node,
                record: last_record,
            };
        }
    };

    tokio::select! {
        biased;
        () = joined.tasks().stopping() => {}
        () = keep_registered => {}
    }
}
