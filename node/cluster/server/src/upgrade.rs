//! Enables the protocol of a newer version once all nodes run that version.
//!
//! Until then the nodes write nothing that the older version cannot read, so the operator can roll
//! back. A request that needs the newer protocol checks [`MetaState::uses_protocol`] first. Only
//! the node that receives the request checks this: its copy of the meta state may be ahead of those
//! of other nodes, but all of them run the newer version.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::problems::{Problem, kinds};
use callboard_machine::meta::{MetaCommand, MetaRejection, MetaResponse, MetaState};
use callboard_network::meta::{self, MetaClient};
use callboard_network::protocol::latest_protocol;
use callboard_types::NodeId;

use crate::joined_node::JoinedNode;

/// How long to wait for a committed change to reach this node.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How many nodes a message names.
const MAX_LISTED_NODES: usize = 10;

/// Why an upgrade is not finished.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// These nodes had an earlier version at their last start.
    #[error(
        "these nodes have an earlier version: {0}. Start them with the later one, or remove them \
         from the cluster"
    )]
    Older(String),
    /// These nodes have not responded. They may come back with the earlier version.
    #[error("these nodes do not answer: {0}. Start them, or remove them from the cluster")]
    Unresponsive(String),
    /// The meta group has not responded. The upgrade may still be finished.
    #[error(transparent)]
    NoLeader(#[from] meta::Error),
    /// An older node has registered at the same moment.
    #[error("the cluster refuses: {0}")]
    Rejected(MetaRejection),
    /// The change is committed, but it has not reached this node within 10 seconds.
    #[error("the upgrade is finished, and this node does not know it yet: try again in a moment")]
    Late,
}

/// Switches the cluster to the latest protocol of its nodes, and waits until this node sees the
/// change.
///
/// This is irreversible and idempotent. `responsive` has the nodes that have just responded to a
/// query.
///
/// # Errors
///
/// See [`Error`].
pub async fn finish(meta: &MetaClient, responsive: &BTreeSet<NodeId>) -> Result<(), Error> {
    let state = meta.state();
    let protocol = target_protocol(&state);
    if state.uses_protocol(protocol) {
        return Ok(());
    }
    check_can_finish(&state, responsive)?;

    match meta
        .propose(MetaCommand::FinishUpgrade { protocol })
        .await?
    {
        MetaResponse::Done => {}
        MetaResponse::Rejected(rejection) => return Err(Error::Rejected(rejection)),
    }

    let mut states = meta.watch();
    let arrived = async {
        states
            .wait_for(|state| state.uses_protocol(protocol))
            .await
            .is_ok()
    };
    if tokio::time::timeout(PROPAGATION_TIMEOUT, arrived).await == Ok(true) {
        Ok(())
    } else {
        Err(Error::Late)
    }
}

/// Returns the latest protocol that any node speaks. This node may not support it.
fn target_protocol(state: &MetaState) -> u32 {
    state
        .nodes
        .values()
        .map(|record| record.protocol)
        .fold(latest_protocol(), u32::max)
}

/// Checks that all nodes run the newer version and respond.
///
/// The meta group checks the versions, too. But it names only one node, and does not know which
/// nodes respond.
fn check_can_finish(state: &MetaState, responsive: &BTreeSet<NodeId>) -> Result<(), Error> {
    if let Some(older) = format_nodes(state, state.nodes_without_protocol(target_protocol(state))) {
        return Err(Error::Older(older));
    }

    let unresponsive = state
        .nodes
        .keys()
        .copied()
        .filter(|node| !responsive.contains(node));
    match format_nodes(state, unresponsive) {
        Some(names) => Err(Error::Unresponsive(names)),
        None => Ok(()),
    }
}

/// Returns the problem that the status shows while an upgrade is unfinished.
pub(crate) fn problem(state: &MetaState) -> Option<Problem> {
    let latest = state
        .nodes
        .values()
        .map(|record| record.protocol)
        .max()
        .filter(|latest| !state.uses_protocol(*latest))?;

    match format_nodes(state, state.nodes_without_protocol(latest)) {
        Some(older) => {
            let description =
                format!("an upgrade is under way. These nodes have the earlier version: {older}");
            Some(Problem::new(
                kinds::UPGRADE_UNFINISHED,
                description,
                "restart them one by one with the later version",
            ))
        }
        None => Some(Problem::new(
            kinds::UPGRADE_UNFINISHED,
            "all nodes have the later version",
            "`callboard upgrade --finish` switches it on",
        )),
    }
}

/// Lists the names and addresses of `nodes` for a message. Returns `None` if there are none.
fn format_nodes(state: &MetaState, nodes: impl Iterator<Item = NodeId>) -> Option<String> {
    let mut records = nodes.filter_map(|node| state.nodes.get(&node));
    let listed = records
        .by_ref()
        .take(MAX_LISTED_NODES)
        .map(|record| format!("{} at {}", record.name, record.address));
    let listed = listed.collect::<Vec<_>>().join(", ");

    match records.count() {
        0 => (!listed.is_empty()).then_some(listed),
        more => Some(format!("{listed} and {more} more")),
    }
}

/// Makes the links refuse older nodes as soon as an upgrade is finished. Runs until the node's
/// tasks stop.
pub(crate) async fn enforce_protocol(joined: Arc<JoinedNode>) {
    let mut states = joined.meta.watch();
    let peers = &joined.local.peers;
    loop {
        let protocol = states.borrow_and_update().protocol;
        if protocol > peers.identity().protocol {
            peers.require_protocol(protocol);
            tracing::info!(
                protocol,
                "the upgrade of the cluster is finished: earlier versions cannot take part"
            );
            // With the protocol flushed to the store, an earlier version refuses the data directory
            // before it reads the log.
            if let Err(error) = joined.groups().flush().await {
                tracing::debug!(%error, "the protocol of the cluster is only in the log so far");
            }
        }

        tokio::select! {
            biased;
            () = joined.tasks().stopping() => return,
            Ok(()) = states.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use callboard_machine::meta::LATEST_PROTOCOL;

    use super::*;
    use crate::founding::test_cluster;

    /// Two storage nodes and a gateway. These nodes have the latest version.
    fn upgraded(nodes: &[u64]) -> MetaState {
        let mut state = test_cluster(&[("a:1", true), ("b:1", true), ("c:1", false)]);
        for node in nodes {
            state.nodes.get_mut(&NodeId(*node)).unwrap().protocol = LATEST_PROTOCOL;
        }
        state
    }

    #[test]
    fn the_command_is_proposed_only_if_all_nodes_can_read_it_and_answer() {
        let (all, two) = (
            BTreeSet::from([1, 2, 3].map(NodeId)),
            BTreeSet::from([1, 3].map(NodeId)),
        );
        assert!(
            matches!(check_can_finish(&upgraded(&[1, 2]), &all), Err(Error::Older(names)) if names.ends_with("at c:1"))
        );
        let state = upgraded(&[1, 2, 3]);
        assert!(
            matches!(check_can_finish(&state, &two), Err(Error::Unresponsive(names)) if names.ends_with("at b:1"))
        );
        assert!(check_can_finish(&state, &all).is_ok());
    }

    #[test]
    fn the_status_names_the_next_step_of_an_upgrade() {
        assert_eq!(problem(&upgraded(&[])), None);
        assert!(
            problem(&upgraded(&[1, 3]))
                .unwrap()
                .what
                .ends_with("at b:1")
        );
        let mut state = upgraded(&[1, 2, 3]);
        assert!(
            problem(&state)
                .unwrap()
                .advice
                .contains("callboard upgrade --finish")
        );
        state.protocol = LATEST_PROTOCOL;
        assert_eq!(problem(&state), None);
    }
}
