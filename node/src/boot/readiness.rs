//! Announces whether the app is ready, so that invocations avoid a pod that fails its
//! `readinessProbe`.
//!
//! Readiness only ranks the instances of an app. Unlike a failed health check, it closes nothing
//! and is not a problem of the cluster: the app keeps its actors and events, and its own calls
//! work, because its probe may depend on them.
//!
//! The node repeats network probes itself (`probes`), which needs no rights and no API server. Only
//! the kubelet can run an `exec` probe, so its result comes from the status of the pod
//! ([`pod_status`]).

pub mod pod_status;
mod probes;

use std::sync::Arc;

use callboard_api::NodeContext;
use callboard_base::tasks::TaskKind;
use callboard_config::readiness::AppReadiness;

/// Follows the readiness of the node's app, if it has a source. Such an app begins as not ready.
pub fn start(node: &Arc<NodeContext>) {
    node.tasks()
        .spawn(TaskKind::Work, "app-readiness", follow(node.clone()));
}

async fn follow(node: Arc<NodeContext>) {
    let Some(app) = &node.config.app else { return };
    let Some(readiness) = &app.readiness else {
        return;
    };

    // The kubelet probes the address of the pod, which is the one that its sidecar advertises.
    let host = node.config.advertise.as_deref().unwrap_or(&app.address);
    let following = async {
        match readiness {
            AppReadiness::Probes(configured) => probes::follow(&node, configured, host).await,
            AppReadiness::Pod(name) => pod_status::follow(&node, name).await,
        }
    };
    node.tasks()
        .stop_token()
        .run_until_cancelled(following)
        .await;
}

/// Gossips the app's readiness, if it has changed.
fn announce(node: &NodeContext, is_ready: bool) {
    node.cluster.gossip.publish(|me| {
        let Some(app) = me.app.as_mut().filter(|app| app.ready != is_ready) else {
            return;
        };
        app.ready = is_ready;
        if is_ready {
            tracing::info!("the app is ready for invocations");
        } else {
            tracing::info!("the app is not ready: invocations prefer its other instances");
        }
    });
}
