//! Restricts what an app may see and change in the registry, through its sidecar, with
//! `--name-owners`.
//!
//! An app sees one domain, which has the name of its namespace. There it changes only services
//! whose names it owns. The guard looks at the rows that a handler has written, and not at the
//! path. So it covers every endpoint, including those that change many services at once.
//!
//! *Kie* is the API for configuration values, the *center* is the registry's own service, and a
//! *contract* is a service's API schema.

use std::collections::BTreeSet;

use bytes::Bytes;
use callboard_machine::registry::RowWrite;
use http::HeaderName;

use super::claims::{NameClaimant, find_owners, owned_names};
use super::model::{ClaimVerdict, OwnedKind, OwnedName};
use super::services::{
    SERVICE_TABLES, ServiceUsage, contract_growth, names_in, without_application,
};
use super::values;
use crate::call::{Call, RouteHandler};
use crate::caller::CallerAccess;
use crate::draft::{Draft, read};
use crate::engines;
use crate::error::{ErrorCode, RegistryError};
use crate::keys::{RegistryTable, RowKey, decode_parts};
use crate::kie::error::{KieError, KieErrorCode};
use crate::model::MicroService;
use crate::request::{DOMAIN_HEADERS, RegistryRequest, SidecarCaller, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::tenant::Tenant;
use crate::v4::center;
use crate::v4::services::{has_id_of_another, parse_create_body};

/// The response header with a service name that the app may not use. Its node reports this as a
/// problem.
const REFUSED_NAME: HeaderName = HeaderName::from_static("callboard-refused-name");
/// The response header that is `true` if the refused name is reserved, which the leader's settings
/// decide.
const IS_RESERVED: HeaderName = HeaderName::from_static("callboard-name-is-reserved");
/// The response header with the limit that the app has reached, such as `256 services`.
pub const LIMIT_REACHED: HeaderName = HeaderName::from_static("callboard-limit-reached");

/// Marks a request as coming from this app. The domain `default` then means the app's namespace, so
/// clients need no setting. If the node itself makes the request for the app,
/// `replace_default_domain` replaces any domain.
pub fn through_sidecar(mut request: RegistryRequest, app: &SidecarCaller) -> RegistryRequest {
    request.replace_default_domain(&app.namespace);
    RegistryRequest {
        app: Some(app.clone()),
        ..request
    }
}

/// Limits the access of an app to its namespace, and refuses a request for a different domain.
pub fn restrict_to_namespace(
    request: &RegistryRequest,
    access: CallerAccess,
) -> Result<CallerAccess, Failure> {
    let Some(SidecarCaller { namespace, .. }) = &request.app else {
        return Ok(access);
    };
    if DOMAIN_HEADERS
        .iter()
        .any(|header| request.header(header) != Some(namespace))
    {
        return Err(forbidden(&format!(
            "an app has only the domain of its namespace, which is {namespace}"
        )));
    }

    Ok(CallerAccess {
        namespace: Some(namespace.clone()),
        ..access
    })
}

/// Runs a handler. If an app calls, it must own each service that the handler changes.
pub fn run_guarded(call: &Call<'_>, handler: RouteHandler, draft: &mut Draft<'_>) -> Handled {
    let Some(app) = &call.request.app else {
        return handler(call, draft);
    };

    // Deleting an engine (a tenant space) would delete a whole domain. The sign-in
    // (`/v3/auth/tokens`) is allowed. It has no segments after its prefix, so `call.path` is empty.
    if engines::has_path(call.request)
        && !call.path.is_empty()
        && call.request.verb != Some(Verb::Get)
    {
        return Err(forbidden("an app cannot change engines"));
    }

    let handled = handler(call, draft);
    // Withhold lease renewals and dependencies, which would take effect even after a refusal.
    let renewed = draft.take_renewed();
    let dependencies = draft.take_dependencies();
    let response = handled?;

    let mut names = changed_names(call, &renewed, draft)?;
    names.extend(created_names(call, app)?);
    claim(call, app, &names, draft)?;
    check_usage(call, app, draft)?;
    check_values(call, app, draft)?;

    for key in renewed {
        draft.renew_lease(&RowKey::<()>::from_bytes(key));
    }
    // Dependencies are a side effect of discovery, and all have the request's consumer. If the app
    // does not own that service, they are dropped, and the discovery still succeeds.
    if let Some(consumer) = dependencies
        .first()
        .map(|dependency| &dependency.consumer_id)
        && owns_service(call, app, consumer, draft)?
    {
        draft.record_dependencies(dependencies);
    }
    Ok(response)
}

/// Returns the service name that this response denies to an app, if any.
pub fn refused_service(response: &HandlerResponse) -> Option<OwnedName> {
    let text = response.headers.get(REFUSED_NAME)?.to_str().ok()?;
    let is_reserved = response
        .headers
        .get(IS_RESERVED)
        .is_some_and(|value| value == "true");
    Some(OwnedName {
        is_reserved,
        ..OwnedName::new(OwnedKind::Service, text)
    })
}

/// Returns the names of the services whose rows or leases the handler has changed.
fn changed_names(
    call: &Call<'_>,
    renewed: &[Bytes],
    draft: &Draft<'_>,
) -> Result<BTreeSet<String>, Failure> {
    let written = draft.writes().iter().map(|write| match write {
        RowWrite::Put { key, .. }
        | RowWrite::Delete { key }
        | RowWrite::DeleteBelow { prefix: key } => key,
    });
    // Deleting a service also deletes the dependencies of others on it. That does not count as a
    // change of those services.
    let is_cleanup = |key: &[u8]| {
        call.request.verb == Some(Verb::Delete) && RegistryTable::Provider.contains(key)
    };
    let service_keys = written
        .chain(renewed)
        .filter(|key| is_service_row(key) && !is_cleanup(key));
    // Each key begins with the domain, the project and the id of its service.
    let services: BTreeSet<[String; 3]> = service_keys
        .filter_map(|key| decode_parts(key).first_chunk().cloned())
        .collect();

    let mut names = BTreeSet::new();
    for [domain, project, service_id] in services {
        let key = Tenant { domain, project }.service(&service_id);
        let service: Option<MicroService> = match draft.stored().get(key.bytes()) {
            Some(stored) => Some(read(stored.value())?),
            None => draft.peek(&key)?,
        };
        names.extend(service.iter().flat_map(names_in));
    }
    Ok(names)
}

/// Returns the names in a request that creates a service. If the service exists, the request writes
/// no row, but its names must still be checked.
fn created_names(call: &Call<'_>, app: &SidecarCaller) -> Result<Vec<String>, Failure> {
    if call.request.verb != Some(Verb::Post) || call.path != ["microservices"] {
        return Ok(Vec::new());
    }

    let (service, _) = parse_create_body(call)?;
    if has_id_of_another(&call.tenant, &service) {
        return Err(forbidden(
            "the registry may give this serviceId to another service: leave it out",
        ));
    }

    // An internal request needs no account, so a gateway gets only its own app's name with it.
    let names: Vec<String> = names_in(&service).collect();
    let needs_own_name = call.request.is_internal && call.request.is_from_enrolled_gateway;
    if needs_own_name && names.iter().any(|name| *name != app.app_id) {
        return Err(forbidden("an enrolled gateway registers only its own app"));
    }
    Ok(names)
}

/// Claims service names for the app, and fails at the first one that is refused.
fn claim(
    call: &Call<'_>,
    app: &SidecarCaller,
    names: &BTreeSet<String>,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    if names.contains(center::NAME) {
        return Err(forbidden("this name belongs to the registry itself"));
    }

    let mut claimant = NameClaimant::new(app, call.request.now);
    for text in names {
        let is_shared = call
            .settings
            .shared_services
            .iter()
            .any(|shared| without_application(shared) == text.as_str());
        // All namespaces discover the shared services of the registry's own domain, so no app there
        // may get such a name just by using it first.
        let is_reserved = is_shared && app.namespace == center::registry_tenant().domain;
        let name = OwnedName {
            is_reserved,
            ..OwnedName::new(OwnedKind::Service, text)
        };

        if let ClaimVerdict::Refused(refusal) = claimant.claim(&name.clone().into(), draft)? {
            let (description, advice) = refusal.explain(app, &name);
            let response =
                RegistryError::new(ErrorCode::NoPermission, format!("{description}: {advice}"))
                    .into_response();
            let response = response
                .header(REFUSED_NAME, text)
                .header(IS_RESERVED, &is_reserved.to_string());
            return Err(Failure::Response(Box::new(response)));
        }
    }
    Ok(())
}

/// Refuses a request that adds to the services of an app beyond its limits. A full member's own
/// registration always passes.
fn check_usage(call: &Call<'_>, app: &SidecarCaller, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let rows = draft.stored();
    let mut grown = Vec::new();
    for write in draft.writes() {
        if let RowWrite::Put { key, value } = write
            && is_service_row(key)
            && (rows.is_enlarged_by(write)
                || contract_growth(key, value, rows.get(key).map(|row| row.value())) > 0)
        {
            grown.push((key, value));
        }
    }
    if grown.is_empty() || call.request.is_trusted() {
        return Ok(());
    }

    let mut usage = ServiceUsage::measure(
        rows,
        &app.namespace,
        &owned_names(rows, app, OwnedKind::Service),
    )?;
    for (key, value) in grown {
        usage.add(key, value, rows.get(key).map(|row| row.value()));
    }

    if let Some(limit) = usage.exceeded_limit() {
        let error = RegistryError::new(
            ErrorCode::NotEnoughQuota,
            format!("one app has at most {limit}"),
        );
        return Err(Failure::Response(Box::new(
            error.into_response().header(LIMIT_REACHED, &limit),
        )));
    }

    // Write the app's row, so that concurrent requests conflict and cannot exceed a limit together.
    NameClaimant::new(app, call.request.now).write_app(draft)
}

/// Refuses a request that adds to the configuration values of an app beyond its limits.
fn check_values(call: &Call<'_>, app: &SidecarCaller, draft: &Draft<'_>) -> Result<(), Failure> {
    let Some(limit) = values::exceeded_limit(app, call.settings.quotas.key_values, draft)? else {
        return Ok(());
    };

    let error = KieError::new(
        KieErrorCode::NotEnoughQuota,
        format!("one app has at most {limit}"),
    );
    Err(Failure::Response(Box::new(
        error.into_response().header(LIMIT_REACHED, &limit),
    )))
}

fn owns_service(
    call: &Call<'_>,
    app: &SidecarCaller,
    service_id: &str,
    draft: &mut Draft<'_>,
) -> Result<bool, Failure> {
    let Some(service) = draft.peek(&call.tenant.service(service_id))? else {
        return Ok(false);
    };
    let name = OwnedName::new(OwnedKind::Service, &service.service_name);
    Ok(find_owners(&app.namespace, &name, call.request.now, draft)?
        .is_some_and(|owners| owners.apps.contains(&app.app_id)))
}

fn is_service_row(key: &[u8]) -> bool {
    SERVICE_TABLES.into_iter().any(|table| table.contains(key))
}

fn forbidden(detail: &str) -> Failure {
    RegistryError::new(ErrorCode::NoPermission, detail).into()
}
