//! This node's row in the registry of the cluster.
//!
//! A node that holds data stays registered while it is down, because its copies may come back. A
//! gateway holds none: it removes itself from the registry when it stops (`departure`), and the
//! planner removes one that has been down for long (`placement`). A node that comes back registers
//! again.

use std::sync::Arc;
use std::time::Duration;

use callboard_machine::meta::{MetaCommand, MetaResponse, MetaState, NodeRecord};
use callboard_network::meta::log_second_copy;

use crate::departure::NodeDeparture;
use crate::joined_node::JoinedNode;
use crate::meta_records::wait_for_row;

/// Between two attempts to register with the cluster.
const REGISTER_AGAIN: Duration = Duration::from_secs(1);

/// Registers this start of the node, with its address. Registers again whenever the cluster has
/// removed the node as lost.
pub async fn register(joined: Arc<JoinedNode>, record: NodeRecord, departure: NodeDeparture) {
    let (meta, node) = (&joined.meta, joined.node());
    let mut started = match joined.local.config.role {
        Some(_) => MetaCommand::PutNode {
            node,
            record: record.clone(),
        },
        None => MetaCommand::StartNode {
            node,
            record: record.clone(),
        },
    };
    let registered = async {
        loop {
            let answer = meta.propose(started.clone()).await;
            if !matches!(answer, Ok(MetaResponse::Done)) {
                tracing::info!(?answer, "this node is not registered yet");
                tokio::time::sleep(REGISTER_AGAIN).await;
                continue;
            }
            if wait_for_row(meta, node, record.node_start).await.is_err() {
                continue;
            }
            joined.local.keyring.mark_in_touch();
            log_second_copy(&meta.state(), node);
            let mut last = record.clone();
            let is_gone = |state: &Arc<MetaState>| match state.nodes.get(&node) {
                Some(known) => {
                    (last.role, last.leaving) = (known.role, known.leaving);
                    false
                }
                None => true,
            };
            let gone = meta.watch().wait_for(is_gone).await.is_ok();
            if !gone || departure.is_going() {
                return;
            }
            tracing::info!("the cluster had removed this node as lost: it registers again");
            started = MetaCommand::PutNode { node, record: last };
        }
    };
    tokio::select! {
        biased;
        () = joined.tasks().stopping() => {}
        () = registered => {}
    }
}
