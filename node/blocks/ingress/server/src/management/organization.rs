//! Serves the management API for products, developers, apps, target servers, flow hooks and key
//! value maps.
//!
//! Together these are the *organization*, which the registry stores as one document. A change reads
//! it, changes a copy, and stores it only if no other change was stored in the meantime.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_http::body::Body;
use callboard_http::error;
use callboard_ingress_core::bundle::BundleKind;
use callboard_ingress_core::organization::{
    Organization, OrganizationCall, OrganizationError, OrganizationResponse, WrittenEntries,
};
use callboard_ingress_core::outside::ScopedKey;
use callboard_registry_core::environment::replace_request;
use http::{Method, Response, StatusCode};

use super::{ManagementApi, ManagementCall, ManagementError, SERVE_TIMEOUT};
use crate::context::NodeClock;
use crate::deployments::check_environment;
use crate::environment::LoadedEnvironment;
use crate::store::{ClusterDeployments, ClusterOrganization, ORGANIZATION};

/// How long a request may take, with its wait for other changes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);

fn unavailable(reason: impl ToString) -> ManagementError {
    ManagementError(StatusCode::SERVICE_UNAVAILABLE, reason.to_string())
}

/// Handles a request about the organization, retrying on conflicts, and waits until this node
/// serves the change.
pub(crate) async fn handle(
    api: &ManagementApi<'_>,
    call: &ManagementCall<'_>,
) -> Result<Response<Body>, ManagementError> {
    let attempts = async {
        let _guard = api.deployments.organization_lock.lock().await;
        loop {
            if let Some(result) = attempt(api, call).await? {
                return Ok::<_, ManagementError>(result);
            }
            tokio::time::sleep(RETRY_DELAY).await;
            api.deployments.store.registry.catch_up().await;
        }
    };
    let result = tokio::time::timeout(REQUEST_TIMEOUT, attempts).await;
    let (outcome, revision) =
        result.map_err(|_| unavailable("the cluster does not answer in time"))??;

    if api.deployments.is_serving() {
        let mut changes = api.deployments.changes();
        let until_served = changes
            .wait_for(|_| api.deployments.served().organization.content.revision >= revision);
        // The change is in the Raft log, so it will be served, even if this takes longer.
        let _ = tokio::time::timeout(SERVE_TIMEOUT, until_served).await;
    }

    // Set-up scripts find a key with `grep`, so each field has a line of its own.
    let mut response = error::json(format!("{:#}\n", outcome.body));
    *response.status_mut() = outcome.status;
    Ok(response)
}

/// Tries the request once, and returns the response with the resulting revision.
///
/// Returns `None` if another change interfered, in which case nothing was stored.
async fn attempt(
    api: &ManagementApi<'_>,
    call: &ManagementCall<'_>,
) -> Result<Option<(OrganizationResponse, u64)>, ManagementError> {
    let deployments = api.load_deployments().await?;
    let Some(stored) = api.deployments.organization_for(&deployments).await else {
        return Ok(None);
    };
    let environment = api
        .deployments
        .environment_for(deployments.environment.as_ref())
        .await;
    let environment =
        environment.ok_or_else(|| unavailable("this node cannot read the environment file"))?;

    // The environment file alone, without what this API has added.
    let file = environment.with_managed(&Organization::default());
    let mut written = WrittenEntries::new();
    // A request about a key value map also sees the entries that flows have written to it.
    let map = to_organization_call(call, &file, &written).target_map();
    if let Some((environment_name, key)) = &map {
        written = api
            .maps
            .list_written(environment_name, key)
            .await
            .map_err(unavailable)?;
    }

    let mut changed = stored.content.clone();
    let response = changed.handle(&to_organization_call(call, &file, &written));
    let response =
        response.map_err(|OrganizationError(status, reason)| ManagementError(status, reason))?;
    if *call.verb == Method::GET {
        // A read has no revision to wait for.
        return Ok(Some((response, 0)));
    }

    check_change(
        api,
        &deployments,
        file.with_managed(&stored.content),
        file.with_managed(&changed),
    )
    .await?;

    let document = ClusterOrganization::document(&changed);
    let document = document
        .map_err(|error| ManagementError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let request = replace_request(
        ORGANIZATION,
        &stored.summary.digest,
        document,
        clock::wall().as_secs(),
    );
    match api.commit(request).await {
        Ok(_) => {}
        Err(ManagementError(StatusCode::PRECONDITION_FAILED, _)) => return Ok(None),
        Err(error) => return Err(error),
    }

    // Remove the values that flows have written for the replaced keys.
    if let Some((environment_name, map)) = &map {
        for key in &response.replaced {
            let entry = ScopedKey {
                key: key.clone(),
                ..map.clone()
            };
            api.maps
                .write(environment_name, entry, None)
                .await
                .map_err(unavailable)?;
        }
    }
    Ok(Some((response, changed.revision)))
}

fn to_organization_call<'a>(
    call: &'a ManagementCall<'_>,
    file: &'a LoadedEnvironment,
    written: &'a WrittenEntries,
) -> OrganizationCall<'a> {
    OrganizationCall {
        verb: call.verb.as_str(),
        path: &call.path,
        query: &call.query,
        body: &call.body,
        file: &file.settings,
        clock: &NodeClock,
        written,
    }
}

/// Refuses a change of target servers or flow hooks with which a deployed proxy could not run.
async fn check_change(
    api: &ManagementApi<'_>,
    deployments: &ClusterDeployments,
    before: Arc<LoadedEnvironment>,
    after: Arc<LoadedEnvironment>,
) -> Result<(), ManagementError> {
    let settings = &after.settings;
    let attached = settings
        .attached_hooks
        .iter()
        .find(|hook| !before.settings.attached_hooks.contains(hook));
    let keeps_servers = before
        .settings
        .target_servers
        .iter()
        .all(|server| settings.target_servers.contains(server));
    if keeps_servers && attached.is_none() {
        return Ok(());
    }

    let environment_name = attached.map_or(&settings.name, |attached| &attached.environment);
    let bundles = api.bundles_in(deployments, environment_name).await;
    if let Some(name) = attached.map(|attached| &attached.hook.shared_flow) {
        let mut flows = bundles
            .iter()
            .filter(|bundle| bundle.kind == BundleKind::SharedFlow);
        if !flows
            .any(|flow| flow.name == *name && flow.environment_name(settings) == environment_name)
        {
            let reason = format!("no shared flow {name} is deployed in {environment_name}");
            return Err(ManagementError(StatusCode::BAD_REQUEST, reason));
        }
    }

    let check_result = spawn_blocking(move || check_environment(&bundles, &before, &after)).await;
    let check_result = check_result
        .map_err(|error| ManagementError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    check_result.map_err(|reason| ManagementError(StatusCode::BAD_REQUEST, reason))
}
