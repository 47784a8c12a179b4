//! Doubles the partitions on the request of an operator, while the cluster serves.
//!
//! One command raises the target. The placement planner then splits one partition after the other
//! (`placement/splits.rs`), and every later leader of the meta group continues that work.

use std::time::Duration;

use callboard_machine::meta::{MetaCommand, MetaRejection, MetaResponse};
use callboard_network::meta::{self, MetaClient};

/// How long to wait for a committed command to appear in the local meta state.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the number of partitions does not change.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The request is below the cluster's current target, which is this number.
    #[error("the number of partitions is set to {0} already, and they never merge")]
    Fewer(u32),
    /// The meta group has not responded, or this node has not seen the change yet.
    #[error(transparent)]
    NoLeader(#[from] meta::Error),
    /// The cluster cannot reach the number by doubling.
    #[error("{0}")]
    Rejected(MetaRejection),
}

/// Sets the target, and returns when this node's copy of the meta state has it. The splits have
/// only begun then. Repeating it is harmless.
///
/// # Errors
///
/// Any [`Error`]. After [`Error::NoLeader`] the target may have changed.
pub async fn set(client: &MetaClient, partitions: u32) -> Result<(), Error> {
    let target = client.state().target_partitions();
    if partitions < target {
        return Err(Error::Fewer(target));
    }
    if partitions == target {
        return Ok(());
    }

    let command = MetaCommand::SetPartitions { partitions };
    if let MetaResponse::Rejected(rejection) = client.propose(command).await? {
        return Err(Error::Rejected(rejection));
    }
    tracing::info!(
        partitions,
        "an operator has raised the number of partitions"
    );

    let mut states = client.watch();
    let seen = tokio::time::timeout(
        APPLY_TIMEOUT,
        states.wait_for(|state| state.target_partitions() >= partitions),
    );
    if seen.await.is_ok_and(|seen| seen.is_ok()) {
        Ok(())
    } else {
        Err(meta::Error::NoLeader.into())
    }
}
