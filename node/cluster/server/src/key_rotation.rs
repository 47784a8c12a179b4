//! Changes the keys of a running cluster, when an operator requests it.
//!
//! A node accepts the current keys and the previous ones. So a change is safe only if every node
//! that is up has the current keys: a node that is two versions behind could not connect any more.

use crate::joined_node::JoinedNode;
use crate::keyring::Error;
use crate::status::ClusterSurveyor;

/// Gives the cluster its next keys, and returns their version.
pub async fn change_keys(joined: &JoinedNode, surveyor: &ClusterSurveyor) -> Result<u64, Error> {
    let current = joined
        .meta
        .state()
        .keys
        .clone()
        .ok_or(Error::NotEncrypted)?;
    let survey = surveyor.survey().await;
    let outdated = survey
        .reports
        .iter()
        .filter(|(_, report)| report.keys_version != current.version)
        .map(|(node, _)| *node);
    let outdated: Vec<_> = outdated
        .chain(survey.unresponsive.iter().copied())
        .map(|node| survey.name(node))
        .collect();
    if !outdated.is_empty() {
        return Err(Error::OutdatedNodes(outdated.join(", ")));
    }

    let version = current.version + 1;
    let keyring = joined
        .local
        .credentials
        .keyring()
        .ok_or(Error::NotEncrypted)?;
    keyring.rotate(&joined.meta, version).await?;
    Ok(version)
}
