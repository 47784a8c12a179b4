//! Passes requests about API proxies to the ingress, which starts after the cluster API.

use bytes::Bytes;
use callboard_admin::cluster::{ProxiesAnswer, ProxyTraceAnswer};
use callboard_admin::requests::{ListProxies, SetEnvironment, TraceProxy};
use callboard_cluster_core::OperatorRole;
use callboard_http::error::{ApiCode, ApiError};
use callboard_ingress_server::management::ManagementError;
use callboard_ingress_server::{Ingress, admin};

use crate::context::NodeContext;

pub async fn list(node: &NodeContext, request: ListProxies) -> Result<ProxiesAnswer, ApiError> {
    let queries = &node.cluster.queries;
    admin::proxies(ingress(node)?, queries, request, node.ports.ingress).await
}

pub async fn trace(
    node: &NodeContext,
    request: TraceProxy,
    role: Option<OperatorRole>,
) -> Result<ProxyTraceAnswer, ApiError> {
    admin::trace(ingress(node)?, &node.cluster.queries, request, role).await
}

pub async fn set_environment(
    node: &NodeContext,
    request: SetEnvironment,
    text: Bytes,
) -> Result<(), ManagementError> {
    let ingress =
        ingress(node).map_err(|error| ManagementError(error.status, error.message.into_owned()))?;
    admin::set_environment(ingress, request, text).await
}

fn ingress(node: &NodeContext) -> Result<&Ingress, ApiError> {
    let ingress = node.ingress.get().map(|ingress| &**ingress);
    ingress.ok_or_else(|| ApiError::new(ApiCode::NotFound, "the node is still starting"))
}
