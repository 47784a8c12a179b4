//! Keeps the recovery generation of a running node up to date, and stops a node that the cluster
//! has given up.
//!
//! Each recovery from permanently lost nodes raises the generation. So a node that sees a higher
//! one among its peers, and was not offered that recovery, was counted as lost.

use std::io;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_network::meta::MetaClient;
use callboard_network::peer::{NodeIdentity, NodeLinks};
use callboard_raft::Groups;
use futures_util::TryFutureExt;

use super::marks::{superseded_text, write_generation};
use super::proposal::RecoveryParticipant;

/// How long a node may have an older generation than others before it stops: the recovery may be on
/// its way to it.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// How often a node that is behind checks again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the node's generation up to date. Returns, which stops the node, when the others have
/// continued without it.
pub async fn follow_generation(
    participant: RecoveryParticipant,
    groups: Groups,
    meta: MetaClient,
    peers: NodeLinks,
    tasks: Tasks,
) {
    let dir = &participant.dir;
    let mut behind_since = None;
    let mut states = meta.watch();
    let mut seen = peers.generation_seen();
    loop {
        let own = || peers.identity().recovery_generation;
        let is_behind = async {
            tokio::select! {
                biased;
                _ = states.wait_for(|state| state.recovery_generation > own()).map_ok(drop) => {}
                _ = seen.wait_for(|seen| *seen > own()).map_ok(drop) => {}
            }
            clock::next_beat(POLL_INTERVAL).await;
        };
        tokio::select! {
            biased;
            () = tasks.stopping() => return,
            () = is_behind => {}
        }

        let identity = peers.identity();
        let now = clock::monotonic();
        let generation = meta.state().recovery_generation;
        if generation > identity.recovery_generation {
            // Persist it first: after a crash the node must not fall back to the old generation.
            let persisted = match groups.flush().await {
                Ok(()) => write_generation(dir, generation).await,
                Err(error) => Err(io::Error::other(error)),
            };
            match persisted {
                Ok(()) => peers.set_identity(NodeIdentity {
                    recovery_generation: generation,
                    ..identity.as_ref().clone()
                }),
                Err(error) => {
                    tracing::error!(%error, "the generation of the cluster cannot be kept")
                }
            }
            behind_since = None;
            continue;
        }

        let highest_seen = *peers.generation_seen().borrow();
        if highest_seen <= identity.recovery_generation {
            behind_since = None;
            continue;
        }

        // The node that runs the recovery may have failed before it notified this one that the
        // recovery has begun.
        match participant.begin(highest_seen).await {
            Ok(true) => {
                tracing::warn!(
                    "the other nodes continue without nodes that are given up for good, and so \
                     does this one"
                );
                participant.restart();
                return tasks.stopping().await;
            }
            Ok(false) => {}
            Err(error) => {
                tracing::error!(
                    %error,
                    "it cannot be read whether this node takes part in a recovery"
                )
            }
        }

        let behind_for = now.saturating_since(*behind_since.get_or_insert(now));
        if behind_for < GRACE_PERIOD {
            continue;
        }
        if let Err(error) = write_generation(dir, highest_seen).await {
            tracing::error!(
                %error,
                "the generation of the recovered cluster cannot be written down"
            );
        }
        tracing::error!(
            "{}",
            superseded_text(identity.recovery_generation, highest_seen)
        );
        return;
    }
}
