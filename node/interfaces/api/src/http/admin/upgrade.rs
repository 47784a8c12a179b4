//! The handlers of the cluster API for a rolling upgrade. They list the version of each node, and
//! finish the upgrade, which moves the cluster to the new protocol once all nodes support it.

use callboard_admin::requests::{FinishUpgrade, GetUpgrade};
use callboard_admin::upgrade::{NodeVersion, UpgradeProgress};
use callboard_cluster::status::ClusterSurvey;
use callboard_cluster::upgrade::{self, Error};
use callboard_http::error::{ApiCode, ApiError};

use crate::context::NodeContext;

pub async fn progress(node: &NodeContext, _: GetUpgrade) -> Result<UpgradeProgress, ApiError> {
    Ok(upgrade_progress(node, &node.cluster.survey().await))
}

pub async fn finish(node: &NodeContext, _: FinishUpgrade) -> Result<UpgradeProgress, ApiError> {
    let survey = node.cluster.survey().await;
    let responders = survey.reports.keys().copied().collect();
    upgrade::finish(&node.cluster.joined.meta, &responders)
        .await
        .map_err(|error| {
            let code = match error {
                Error::Older(_) | Error::Unresponsive(_) | Error::Rejected(_) => ApiCode::Conflict,
                Error::NoLeader(_) | Error::Late => ApiCode::Unavailable,
            };
            ApiError::new(code, error.to_string())
        })?;

    Ok(upgrade_progress(node, &survey))
}

fn upgrade_progress(node: &NodeContext, survey: &ClusterSurvey) -> UpgradeProgress {
    let state = node.cluster.joined.meta.state();
    let nodes = state.nodes.iter().map(|(id, record)| NodeVersion {
        id: id.to_string(),
        name: record.name.clone(),
        address: record.address.clone(),
        version: survey.reports.get(id).map(|report| report.version.clone()),
        protocol: record.protocol,
    });
    UpgradeProgress {
        protocol: state.protocol,
        nodes: nodes.collect(),
    }
}
