//! The final decision on a *reset*, in which a node sets its corrupt store aside and rejoins with
//! an empty one.
//!
//! The node decides at its start, while its store is closed and it responds to no other node. So
//! two nodes cannot both give up their data because each counts on the other's.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use callboard_base::problems::ProblemCatalog;
use callboard_base::tasks::ShutdownSignal;
use callboard_network::peer::{NodeIdentity, NodeLinks, PeerId, PeerRequest, StoredBody};
use callboard_os::checksum::CorruptFile;
use callboard_os::small_files::write_line;
use callboard_proto::calls as wire;
use callboard_raft::StartError;
use callboard_types::{ClusterId, NodeId};
use futures_util::future::join_all;

use super::redundancy::{DrainStage, can_spare, have_applied};
use super::reset_files::{
    FormerMembership, MEMBERSHIP_FILE, RESET_GRANTED_FILE, RESET_REFUSED_FILE,
    RESET_REQUESTED_FILE, may_reset, read_membership,
};
use crate::credentials::NodeCredentials;
use crate::keyring::{self, KeySource};
use crate::status_report;

/// How long a starting node waits for another node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many times a starting node queries the others. They may still be receiving its last writes.
const MAX_ATTEMPTS: usize = 3;
/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Whether an error means that data on disk is corrupt. Data written by a newer version is not
/// corrupt.
pub fn is_corruption(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        // An `io::Error` does not list its own content as a cause.
        let content = cause
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        content.is_some_and(|content| content.is::<CorruptFile>())
            || cause.is::<CorruptFile>()
            || cause
                .downcast_ref::<callboard_storage::Error>()
                .is_some_and(callboard_storage::Error::is_corruption)
            || cause
                .downcast_ref::<StartError>()
                .is_some_and(StartError::is_corruption)
    })
}

/// Decides on the reset that the last run has requested, if any.
///
/// The reset is granted if the other nodes have all data, and refused otherwise. Returns `true` if
/// there was a request; the process then restarts in either case.
///
/// # Errors
///
/// The files that record the decision cannot be written.
pub async fn decide_requested_reset(
    dir: &Path,
    peers: &NodeLinks,
    credentials: &NodeCredentials,
    shutdown: &ShutdownSignal,
) -> anyhow::Result<bool> {
    let request_file = dir.join(RESET_REQUESTED_FILE);
    if !request_file.exists() {
        return Ok(false);
    }

    let check = async {
        let membership = read_membership(&request_file)?.context("it has just gone")?;
        anyhow::Ok(
            may_reset(dir) && others_have_everything(dir, &membership, peers, credentials).await?,
        )
    };
    // Whatever fails here must not keep the node from starting with its own data.
    let is_granted = check.await.unwrap_or_else(|error| {
        tracing::warn!("the other nodes cannot be asked for the data of this one: {error:#}");
        false
    });

    if is_granted {
        std::fs::rename(&request_file, dir.join(RESET_GRANTED_FILE))
            .context("leave the damaged data")?;
    } else {
        tracing::error!(
            "the data of this node is damaged or older, and the other nodes do not have all of \
             it: it keeps its data"
        );
        // If the store does not open later, the node needs this list of what it had applied.
        write_line(&dir.join(RESET_REFUSED_FILE), "")
            .and_then(|()| std::fs::rename(&request_file, dir.join(MEMBERSHIP_FILE)))?;
    }

    shutdown.restart();
    Ok(true)
}

/// Grants a reset to a node whose store does not open, if the other nodes have all data. Otherwise
/// nothing changes.
///
/// # Errors
///
/// The same as for [`decide_requested_reset`].
pub async fn decide_reset_without_store(
    dir: &Path,
    peers: &NodeLinks,
    credentials: &NodeCredentials,
    shutdown: &ShutdownSignal,
) -> anyhow::Result<()> {
    let Some(membership) = read_membership(&dir.join(MEMBERSHIP_FILE))? else {
        return Ok(());
    };
    if !may_reset(dir) {
        return Ok(());
    }

    if others_have_everything(dir, &membership, peers, credentials).await? {
        std::fs::rename(dir.join(MEMBERSHIP_FILE), dir.join(RESET_GRANTED_FILE))
            .context("leave the damaged data")?;
        shutdown.restart();
    }
    Ok(())
}

/// Whether the other nodes of the cluster have all that this node had. Its store is not open.
async fn others_have_everything(
    dir: &Path,
    membership: &FormerMembership,
    peers: &NodeLinks,
    credentials: &NodeCredentials,
) -> anyhow::Result<bool> {
    // An enrolled gateway has never had a replica.
    let Some(keyring) = credentials.keyring() else {
        return Ok(true);
    };

    let cluster = membership.cluster.parse::<ClusterId>()?;
    let node = membership.node.parse::<NodeId>()?;
    if node != peers.identity().node {
        return Ok(false);
    }

    peers.set_identity(NodeIdentity {
        cluster: Some(cluster),
        recovery_generation: membership.recovery_generation,
        ..peers.identity().as_ref().clone()
    });
    let token = keyring::read_token(&dir.join(keyring::TOKEN_FILE))?;
    peers.secure(keyring.secure(None, KeySource::Joins { local_token: token })?);

    for attempt in 0..MAX_ATTEMPTS {
        if attempt > 0 {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        if check_redundancy(membership, node, peers).await {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fetches the latest meta state and the other nodes' reports, and returns whether `node` can be
/// spared.
async fn check_redundancy(membership: &FormerMembership, node: NodeId, peers: &NodeLinks) -> bool {
    let states = request_all(peers, &membership.others, wire::MetaFollow::default()).await;
    let states = states
        .into_iter()
        .map(|(_, StoredBody(update))| update.into_state());
    let Some((_, state)) = states.max_by_key(|(index, _)| *index) else {
        return false;
    };

    let responses = request_all(peers, &membership.others, wire::ReportQuery::default()).await;
    let reports = responses
        .into_iter()
        .filter_map(|(peer, report)| {
            // The base catalogue suffices: no problem of a building block affects this decision.
            let report = status_report::decode(report, ProblemCatalog::BASE).ok()?;
            Some((peer.node, report))
        })
        .collect();

    have_applied(&membership.applied, &reports)
        && can_spare(&state, node, &reports, DrainStage::Moved)
}

/// Sends a request to each address, and returns the responses of full members that arrive in time.
async fn request_all<R: PeerRequest>(
    peers: &NodeLinks,
    addresses: &[String],
    request: R,
) -> Vec<(PeerId, R::Response)> {
    let calls = addresses
        .iter()
        .map(|address| peers.identify_and_request::<R, ()>(address, &request, RESPONSE_TIMEOUT));
    let responses = join_all(calls).await.into_iter().flatten();
    responses
        .filter(|(peer, _)| peer.gateway.is_none())
        .collect()
}
