//! Decides when a cluster without mTLS may get its first keys, which lock out every node that does
//! not encrypt.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_machine::meta::{MetaState, StoredRole};
use callboard_network::meta::MetaClient;
use callboard_network::mtls::SecuredLinks;
use callboard_network::peer::NodeLinks;
use callboard_proto::calls::BootstrapMessage;
use callboard_types::NodeId;
use futures_util::future::join_all;

use crate::address::{MemberScope, is_same_machine};

/// How long to wait for another node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether enough other nodes respond over this node's encrypted links for the first keys to be
/// set.
pub(super) async fn others_encrypt(
    meta: &MetaClient,
    peers: &NodeLinks,
    scope: MemberScope,
) -> bool {
    let state = meta.state();
    let local_node = peers.identity().node;

    let mut responsive = BTreeSet::from([local_node]);
    if !may_set_first_keys(&state, local_node, scope, &responsive) {
        responsive.extend(responsive_peers(&state, peers).await);
    }
    may_set_first_keys(&state, local_node, scope, &responsive)
}

/// Checks that this node, which still accepts unencrypted links, may give the cluster its first
/// keys. The error is for the log.
///
/// Only the preferred leader of the meta group queries the others, because there may be thousands
/// of nodes.
pub(super) async fn check_all_encrypt(
    meta: &MetaClient,
    peers: &NodeLinks,
    secured: &SecuredLinks,
) -> Result<(), String> {
    const NOT_ON_YET: &str =
        "mTLS is not on yet: this node still takes links without it (--mtls-permissive)";

    let state = meta.state();
    let local_node = peers.identity().node;
    if state
        .meta
        .voters()
        .next()
        .is_none_or(|first| first.node != local_node)
    {
        return Err(NOT_ON_YET.to_owned());
    }

    let responsive = responsive_peers(&state, peers).await;
    let encrypting = responsive
        .into_iter()
        .filter(|node| secured.encrypts_to(*node))
        .chain([local_node])
        .collect();

    // A node may have joined meanwhile.
    match nodes_without_mtls(&meta.state(), &encrypting).join(", ") {
        names if names.is_empty() => Ok(()),
        names => Err(format!(
            "{NOT_ON_YET}. These nodes are down, or do not encrypt: {names}"
        )),
    }
}

/// Returns the name and address of each registered node that is not in `encrypting`. Keys would
/// lock it out.
pub(super) fn nodes_without_mtls(state: &MetaState, encrypting: &BTreeSet<NodeId>) -> Vec<String> {
    let missing = state
        .nodes
        .iter()
        .filter(|(node, _)| !encrypting.contains(*node));
    missing
        .map(|(_, record)| format!("{} at {}", record.name, record.address))
        .collect()
}

/// Calls all other registered nodes, and returns those that respond.
async fn responsive_peers(state: &MetaState, peers: &NodeLinks) -> Vec<NodeId> {
    let local_node = peers.identity().node;
    let others: Vec<NodeId> = state
        .nodes
        .keys()
        .copied()
        .filter(|node| *node != local_node)
        .collect();

    // Any call that every member serves will do. Only the arrival of a response matters.
    let request = BootstrapMessage::default();
    let calls: Vec<_> = others
        .iter()
        .map(|node| peers.request(*node, &request, RESPONSE_TIMEOUT))
        .collect();
    let responses = join_all(calls).await;

    others
        .iter()
        .zip(responses)
        .filter(|(_, response)| response.is_ok())
        .map(|(node, _)| *node)
        .collect()
}

/// Whether a cluster without keys may get its first ones, which cannot be undone.
///
/// A commit is not enough, because one node may be the only voter. `encrypting` must include a
/// majority of the storage nodes, and a member other than this one, if there is any.
pub(super) fn may_set_first_keys(
    state: &MetaState,
    local_node: NodeId,
    scope: MemberScope,
    encrypting: &BTreeSet<NodeId>,
) -> bool {
    let local_address = state
        .nodes
        .get(&local_node)
        .map_or("", |record| record.address.as_str());

    let mut storage_encrypts = Vec::new();
    let mut other_encrypts = Vec::new();
    for (node, record) in &state.nodes {
        if record.role == StoredRole::Storage {
            storage_encrypts.push(encrypting.contains(node));
        }
        if *node != local_node
            && !(scope == MemberScope::Machine && is_same_machine(&record.address, local_address))
        {
            other_encrypts.push(encrypting.contains(node));
        }
    }

    storage_encrypts
        .iter()
        .filter(|encrypts| **encrypts)
        .count()
        * 2
        > storage_encrypts.len()
        && (other_encrypts.is_empty() || other_encrypts.contains(&true))
}
