//! Stops the only member of a cluster when it meets an older cluster that has a member at its
//! address.
//!
//! The older cluster is said to *claim* the address. A node that stops deletes nothing. It records
//! the address of the other cluster, and checks there before it serves again. So a restart does not
//! split the data further, and a false claim ends when its sender has gone.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use callboard_base::blocking::spawn_blocking;
use callboard_base::tasks::Tasks;
use callboard_config::PortPurpose;
use callboard_network::foreign::ForeignContact;
use callboard_os::small_files::{read_line, write_line};

use crate::address::MemberScope;
use crate::founding::{ClaimVerifier, MembershipStage, OwnAddresses};
use crate::joined_node::JoinedNode;

/// The file with the address of the cluster for which this node has stopped.
const CLAIMED_BY_FILE: &str = "claimed-by";
/// The interval at which a running node checks contacts, one at a time.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Checks the claim again, if the node has stopped for another cluster in an earlier run.
///
/// # Errors
///
/// That cluster still has a member at this address.
pub(crate) async fn refuse_if_still_claimed(joined: &JoinedNode) -> anyhow::Result<()> {
    let file = joined.local.dir.join(CLAIMED_BY_FILE);
    if !should_watch(joined) || !file.exists() {
        return Ok(());
    }

    if stage(joined) == MembershipStage::Alone {
        // An unreadable file is tolerated: the node still listens for the other cluster.
        let claimant = read_line(&file)
            .ok()
            .flatten()
            .and_then(|line| line.parse().ok());
        let verifier = claim_verifier(joined, Tasks::new());
        if let Some(claimed) = verifier
            .listen(
                &joined.local.listeners,
                claimant.map(ForeignContact::Gossip),
            )
            .await?
        {
            anyhow::bail!(second_cluster_text(&claimed.at));
        }
        tracing::warn!(
            "this node had stopped for another cluster, which does not claim it now: it serves \
             again"
        );
    }

    std::fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))
}

/// Whether this node must watch for claims, because other machines can reach it.
///
/// The shared store's node, which has no `entry.running`, does not: the node beside the app watches
/// on its behalf.
pub(crate) fn should_watch(joined: &JoinedNode) -> bool {
    let config = &joined.local.config;
    joined.entry.running.is_some()
        && (config.is_reachable(PortPurpose::Peer) || config.advertise.is_some())
}

/// Watches for claims to this node's address. Returns, which stops the node, when it is the only
/// member of its cluster and another cluster has a member at its address.
pub(crate) async fn watch(joined: Arc<JoinedNode>) {
    let mut verifier = claim_verifier(&joined, joined.tasks().clone());
    let claimed = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(contact) = joined.local.peers.foreign_contacts().take() else {
                continue;
            };
            // The stage is read again after the check, because a node may join meanwhile.
            if stage(&joined) == MembershipStage::Alone
                && let Some(claim) = verifier.check_contact(contact, || stage(&joined)).await
            {
                return claim.at;
            }
        }
    };

    let claimant = tokio::select! {
        biased;
        () = joined.tasks().stopping() => return,
        address = claimed => address,
    };

    tracing::error!("{}", second_cluster_text(&claimant));
    let file = joined.local.dir.join(CLAIMED_BY_FILE);
    let written = spawn_blocking(move || write_line(&file, &claimant)).await;
    if !matches!(written, Ok(Ok(()))) {
        tracing::error!(
            ?written,
            "the address of the other cluster cannot be written down"
        );
    }
}

/// Which entries of the cluster's member list stand for this node.
pub(crate) fn scope(joined: &JoinedNode) -> MemberScope {
    if joined.entry.uses_shared_store {
        MemberScope::Machine
    } else {
        MemberScope::Node
    }
}

fn stage(joined: &JoinedNode) -> MembershipStage {
    MembershipStage::for_node(
        &joined.meta.state(),
        joined.node(),
        &OwnAddresses::new(&joined.address, scope(joined)),
    )
}

fn second_cluster_text(address: &str) -> String {
    format!(
        "another cluster of this name runs at {address}, and has a member at the address of this \
         node. This node is the only member of a second cluster, so it stops serving. Its data \
         is unchanged. Start it with an empty data directory and --join {address}. To read its \
         data, start it on loopback only. See `callboard help clusters`"
    )
}

fn claim_verifier(joined: &JoinedNode, tasks: Tasks) -> ClaimVerifier {
    let own_addresses = OwnAddresses::new(&joined.address, scope(joined));
    ClaimVerifier::new(
        &joined.local.config,
        own_addresses,
        joined.meta.state().cluster,
        joined.local.peers.secured(),
        tasks,
    )
}
