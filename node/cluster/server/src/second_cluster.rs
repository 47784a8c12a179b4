//! Stops the only member of a cluster when it meets an older cluster that has a member at its
//! address.
//!
//! A node that stops deletes nothing. It writes down the address of the other cluster, and asks
//! there before it serves again. So a restart does not split the data further, and a false claim
//! ends when its sender has gone.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use callboard_base::tasks::Tasks;
use callboard_config::PortPurpose;
use callboard_network::foreign::ForeignContact;
use callboard_os::small_files::{read_line, write_line};

use crate::address::MemberScope;
use crate::founding::{ClaimInquiry, FounderStage, OwnAddresses};
use crate::joined_node::JoinedNode;

/// The file with the address of the cluster for which this node has stopped.
const CLAIMED: &str = "claimed-by";
/// A running node asks one sender at most in this time.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// Asks again, if the node has stopped for another cluster in an earlier run.
///
/// # Errors
///
/// That cluster still has a member at this address.
pub(crate) async fn refuse_if_still_claimed(joined: &JoinedNode) -> anyhow::Result<()> {
    let file = joined.local.dir.join(CLAIMED);
    if !is_watched(joined) || !file.exists() {
        return Ok(());
    }
    if stage(joined) == FounderStage::Alone {
        // Without the address, the node still hears the other cluster.
        let known = read_line(&file)
            .ok()
            .flatten()
            .and_then(|line| line.parse().ok());
        let asking = inquiry(joined, Tasks::new());
        if let Some(claimed) = asking
            .listen(&joined.local.listeners, known.map(ForeignContact::Gossip))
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

/// Whether the node takes part in clusters of several machines. The node beside the app watches for
/// the shared store.
pub(crate) fn is_watched(joined: &JoinedNode) -> bool {
    let config = &joined.local.config;
    joined.entry.running.is_some()
        && (config.is_reachable(PortPurpose::Peer) || config.advertise.is_some())
}

/// Returns, which stops the node, when it is the only member of its cluster and another cluster has
/// a member at its address.
pub(crate) async fn watch(joined: Arc<JoinedNode>) {
    let mut asking = inquiry(&joined, joined.tasks().clone());
    let claimed = async {
        loop {
            tokio::time::sleep(ASK_AGAIN).await;
            let Some(contact) = joined.local.peers.foreign_contacts().take() else {
                continue;
            };
            // The stage is read again after the question, because a node may join meanwhile.
            if stage(&joined) == FounderStage::Alone
                && let Some(claim) = asking.claim(contact, || stage(&joined)).await
            {
                return claim.at;
            }
        }
    };
    let at = tokio::select! {
        biased;
        () = joined.tasks().stopping() => return,
        at = claimed => at,
    };
    tracing::error!("{}", second_cluster_text(&at));
    let file = joined.local.dir.join(CLAIMED);
    let written = tokio::task::spawn_blocking(move || write_line(&file, &at)).await;
    if !matches!(written, Ok(Ok(()))) {
        tracing::error!(
            ?written,
            "the address of the other cluster cannot be written down"
        );
    }
}

/// Which rows of the cluster's registry stand for this node.
pub(crate) fn scope(joined: &JoinedNode) -> MemberScope {
    if joined.entry.shares {
        MemberScope::Machine
    } else {
        MemberScope::Node
    }
}

fn stage(joined: &JoinedNode) -> FounderStage {
    FounderStage::of(
        &joined.meta.state(),
        joined.node(),
        &OwnAddresses::of(&joined.address, scope(joined)),
    )
}

fn second_cluster_text(at: &str) -> String {
    format!(
        "another cluster of this name runs at {at}, and has a member at the address of this \
         node. This node is the only member of a second cluster, so it stops serving. Its data \
         is unchanged. Start it with an empty data directory and --join {at}. To read its data, \
         start it on loopback only. See `callboard help clusters`"
    )
}

fn inquiry(joined: &JoinedNode, tasks: Tasks) -> ClaimInquiry {
    let own = OwnAddresses::of(&joined.address, scope(joined));
    ClaimInquiry::new(
        &joined.local.config,
        own,
        joined.meta.state().cluster,
        joined.local.peers.secured(),
        tasks,
    )
}
