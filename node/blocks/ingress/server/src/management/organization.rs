//! Answers the management API for products, developers, apps, target servers, flow hooks and key
//! value maps.
//!
//! A change reads the organization, changes a copy, and stores it only if no other change has come
//! between.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_http::body::Body;
use callboard_http::error;
use callboard_ingress_core::bundle::BundleKind;
use callboard_ingress_core::organization::{
    Organization, OrganizationAnswer, OrganizationCall, OrganizationError, WrittenEntries,
};
use callboard_ingress_core::outside::ScopedKey;
use callboard_registry_core::environment::replace_request;
use http::{Method, Response, StatusCode};

use super::{ManagementApi, ManagementCall, ManagementError, SERVED_WITHIN};
use crate::context::NodeClock;
use crate::deployments::check_environment;
use crate::environment::LoadedEnvironment;
use crate::store::{ClusterDeployments, ClusterOrganization, ORGANIZATION};

/// How long a request may take, with its wait for other changes.
const ANSWERED_WITHIN: Duration = Duration::from_secs(30);
/// The pause before a request begins again.
const PAUSE: Duration = Duration::from_millis(20);

fn unavailable(why: impl Into<String>) -> ManagementError {
    ManagementError(StatusCode::SERVICE_UNAVAILABLE, why.into())
}

pub(crate) async fn answer(
    api: &ManagementApi<'_>,
    call: &ManagementCall<'_>,
) -> Result<Response<Body>, ManagementError> {
    let attempts = async {
        let _turn = api.deployments.organization_turn.lock().await;
        loop {
            if let Some(answered) = attempt(api, call).await? {
                return Ok::<_, ManagementError>(answered);
            }
            tokio::time::sleep(PAUSE).await;
            api.deployments.store.registry.catch_up().await;
        }
    };
    let answered = tokio::time::timeout(ANSWERED_WITHIN, attempts).await;
    let (answer, revision) =
        answered.map_err(|_| unavailable("the cluster does not answer in time"))??;
    if api.deployments.is_serving() {
        let mut changes = api.deployments.changes();
        let is_served = changes
            .wait_for(|_| api.deployments.served().organization.content.revision >= revision);
        // The change is in the log, so it will be served, even if this takes longer.
        let _ = tokio::time::timeout(SERVED_WITHIN, is_served).await;
    }
    // Set-up scripts find a key with `grep`, so each field has a line of its own.
    let mut response = error::json(format!("{:#}\n", answer.body));
    *response.status_mut() = answer.status;
    Ok(response)
}

/// The answer, and the revision that has it. `None`: another change has come between, and nothing
/// was stored.
async fn attempt(
    api: &ManagementApi<'_>,
    call: &ManagementCall<'_>,
) -> Result<Option<(OrganizationAnswer, u64)>, ManagementError> {
    let deployments = api.known_deployments().await?;
    let Some(stored) = api.deployments.organization_for(&deployments).await else {
        return Ok(None);
    };
    let environment = api
        .deployments
        .environment_for(deployments.environment.as_ref())
        .await;
    let environment =
        environment.ok_or_else(|| unavailable("this node cannot read the environment file"))?;
    let (file, mut written) = (
        environment.with_managed(&Organization::default()),
        WrittenEntries::new(),
    );
    let map = asked(call, &file, &written).map();
    if let Some((place, key)) = &map {
        written = api.maps.written(place, key).await.map_err(unavailable)?;
    }
    let mut changed = stored.content.clone();
    let answer = changed.answer(&asked(call, &file, &written));
    let answer = answer.map_err(|OrganizationError(status, why)| ManagementError(status, why))?;
    if *call.verb == Method::GET {
        return Ok(Some((answer, 0)));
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
    if let Some((place, map)) = &map {
        for key in &answer.replaced {
            api.maps
                .write(
                    place,
                    ScopedKey {
                        key: key.clone(),
                        ..map.clone()
                    },
                    None,
                )
                .await
                .map_err(unavailable)?;
        }
    }
    Ok(Some((answer, changed.revision)))
}

fn asked<'a>(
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
    let place = attached.map_or(&settings.name, |attached| &attached.environment);
    let bundles = api.bundles_in(deployments, place).await;
    if let Some(name) = attached.map(|attached| &attached.hook.shared_flow) {
        let mut flows = bundles
            .iter()
            .filter(|bundle| bundle.kind == BundleKind::SharedFlow);
        if !flows.any(|flow| flow.name == *name && flow.place(settings) == place) {
            let why = format!("no shared flow {name} is deployed in {place}");
            return Err(ManagementError(StatusCode::BAD_REQUEST, why));
        }
    }
    let checked =
        tokio::task::spawn_blocking(move || check_environment(&bundles, &before, &after)).await;
    let checked = checked
        .map_err(|error| ManagementError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    checked.map_err(|why| ManagementError(StatusCode::BAD_REQUEST, why))
}
