//! Lists services, instances, contracts and methods of all tenants for operators, from this node's
//! copy of the registry's rows. Also takes instances offline, and resets the password of the
//! account `root`.

use callboard_admin::cluster::{
    CatalogueMethodRow, InstancesAnswer, MethodsAnswer, NewRootPassword, RegisteredService,
    SchemasAnswer, ServiceInstanceRow, ServiceLabel, ServiceSchemaRow, ServicesAnswer,
};
use callboard_admin::requests::{
    ListInstances, ListMethods, ListSchemas, ListServices, MarkInstance, SetRootPassword,
};
use callboard_base::clock;
use callboard_handler::cursor::{cursor_from_parts, decode_cursor};
use callboard_handler::errors::try_later;
use callboard_http::error::{ApiCode, ApiError};
use callboard_registry_core::Tenant;
use callboard_registry_core::accounts::root_password::RootPasswordError;
use callboard_registry_core::draft::LargeRow;
use callboard_registry_core::listing::{
    ListingPage, RegistryListing, SchemaOverview, ServiceIdentity,
};
use callboard_registry_core::response::Failure;
use callboard_registry_core::store::RowStore;
use callboard_registry_core::v4::offline::{InstanceAvailability, mark_request};
use http::StatusCode;

use super::response::response_body;
use crate::registry::ServiceRegistry;

/// The size limit of a page of methods. The contract that reaches it is the last one of the page.
const MAX_METHOD_PAGE_BYTES: usize = 1 << 20;

/// Returns a page of registered services.
///
/// # Errors
///
/// The cursor is invalid, or the rows are unavailable or corrupt.
pub async fn services(
    registry: &ServiceRegistry,
    request: ListServices,
) -> Result<ServicesAnswer, ApiError> {
    let ListServices {
        domain,
        project,
        service,
        limit,
        after,
    } = request;
    let listing = RegistryListing {
        domain,
        project,
        service,
        after: decode_cursor(after.as_deref())?,
        limit: limit.0,
    };

    let ListingPage { rows, next } = read_rows(registry, |rows| listing.services(rows)).await?;
    let rows = rows.into_iter().map(|row| RegisteredService {
        service: service_label(row.service),
        instances: row.instances,
        up: row.up,
        registered_by: row.registered_by,
        catalogue_app_id: row.catalogue_app_id,
    });

    Ok(ServicesAnswer {
        services: rows.collect(),
        next: next.map(cursor_from_parts),
    })
}

/// Returns a page of registered instances.
///
/// # Errors
///
/// The cursor is invalid, or the rows are unavailable or corrupt.
pub async fn instances(
    registry: &ServiceRegistry,
    request: ListInstances,
) -> Result<InstancesAnswer, ApiError> {
    let ListInstances {
        domain,
        project,
        service,
        limit,
        after,
    } = request;
    let listing = RegistryListing {
        domain,
        project,
        service,
        after: decode_cursor(after.as_deref())?,
        limit: limit.0,
    };

    let ListingPage { rows, next } = read_rows(registry, |rows| listing.instances(rows)).await?;
    let rows = rows.into_iter().map(|row| ServiceInstanceRow {
        service: service_label(row.service),
        instance_id: row.instance_id,
        host: row.host,
        status: row.status,
        endpoints: row.endpoints,
        address: row.address,
        offline: row.offline,
    });

    Ok(InstancesAnswer {
        instances: rows.collect(),
        next: next.map(cursor_from_parts),
    })
}

/// Takes the instances of a service at one address offline, or brings them back.
///
/// # Errors
///
/// The address is unknown, the service has too many marks, or the registry is unavailable.
pub async fn mark_instance(
    registry: &ServiceRegistry,
    request: MarkInstance,
) -> Result<(), ApiError> {
    let MarkInstance {
        domain,
        project,
        service,
        address,
        offline,
    } = request;
    let tenant = Tenant { domain, project };
    let availability = if offline {
        InstanceAvailability::Offline
    } else {
        InstanceAvailability::Online
    };

    let request = mark_request(
        &tenant,
        &service,
        &address,
        availability,
        clock::wall().as_secs(),
    );
    let response = Box::pin(registry.handle_request(request)).await;
    if response.status == StatusCode::NOT_FOUND {
        return Err(ApiError::new(
            ApiCode::NotFound,
            "the service has no instance at this address",
        ));
    }
    response_body("registry", &response).map(drop)
}

/// Returns a page of the contracts of services.
///
/// # Errors
///
/// The cursor is invalid, or the rows are unavailable or corrupt.
pub async fn schemas(
    registry: &ServiceRegistry,
    request: ListSchemas,
) -> Result<SchemasAnswer, ApiError> {
    let ListSchemas {
        domain,
        project,
        service,
        limit,
        after,
    } = request;
    let listing = RegistryListing {
        domain,
        project,
        service,
        after: decode_cursor(after.as_deref())?,
        limit: limit.0,
    };

    let ListingPage { rows, next } = read_rows(registry, |rows| listing.schemas(rows)).await?;
    let rows = rows.into_iter().map(|row| ServiceSchemaRow {
        service: service_label(row.service),
        schema: row.schema,
        size: row.size,
        summary: row.summary,
    });

    Ok(SchemasAnswer {
        schemas: rows.collect(),
        next: next.map(cursor_from_parts),
    })
}

/// Returns a page of the methods in the contracts of services.
///
/// # Errors
///
/// The cursor is invalid, or the rows are unavailable or corrupt.
pub async fn methods(
    registry: &ServiceRegistry,
    request: ListMethods,
) -> Result<MethodsAnswer, ApiError> {
    let ListMethods {
        domain,
        project,
        service,
        limit,
        after,
    } = request;
    let listing = RegistryListing {
        domain,
        project,
        service,
        after: decode_cursor(after.as_deref())?,
        limit: limit.0,
    };

    let ListingPage { rows, mut next } = read_rows(registry, |rows| listing.schemas(rows)).await?;
    let mut methods = Vec::new();
    let mut bytes = 0;
    for contract in &rows {
        let Some(key) = contract.methods_key() else {
            continue;
        };
        let row = registry.read_large(key).await;
        let row = row.ok_or_else(|| {
            ApiError::new(ApiCode::Unavailable, "no replica of the registry answers")
        })?;
        let LargeRow::Found { value, .. } = row else {
            continue;
        };

        methods.extend(method_rows(contract, &value)?);
        bytes += value.len();
        if bytes >= MAX_METHOD_PAGE_BYTES {
            next = Some(contract.cursor());
            break;
        }
    }

    Ok(MethodsAnswer {
        methods,
        next: next.map(cursor_from_parts),
    })
}

fn service_label(service: ServiceIdentity) -> ServiceLabel {
    let ServiceIdentity {
        domain,
        project,
        environment,
        application,
        name,
        version,
        service_id,
    } = service;
    ServiceLabel {
        domain,
        project,
        environment,
        application,
        name,
        version,
        service_id,
    }
}

/// Decodes the methods of a contract from the `row` that stores them.
fn method_rows(contract: &SchemaOverview, row: &[u8]) -> Result<Vec<CatalogueMethodRow>, ApiError> {
    let methods = SchemaOverview::decode_methods(row).map_err(unreadable_row)?;
    let rows = methods.into_iter().map(|method| CatalogueMethodRow {
        service_id: contract.service.service_id.clone(),
        schema: contract.schema.clone(),
        parameters: method
            .parameters
            .iter()
            .map(|parameter| format!("{}: {}", parameter.name, parameter.java_type))
            .collect(),
        name: method.name,
        detail: method.detail,
        verbs: method.verbs,
        paths: method.paths,
        returns: method.return_type,
    });
    Ok(rows.collect())
}

/// Gives the account `root` a new password, without the old one.
///
/// # Errors
///
/// The password is weak, the account does not exist, or the registry is unavailable.
pub async fn set_root_password(
    registry: &ServiceRegistry,
    _: SetRootPassword,
    body: NewRootPassword,
) -> Result<(), ApiError> {
    registry
        .reset_root_password(&body.password)
        .await
        .map_err(|error| {
            let code = match error {
                RootPasswordError::Weak(_) => return ApiError::bad_request(error),
                RootPasswordError::NoRoot => ApiCode::Conflict,
                RootPasswordError::Unavailable(_) => ApiCode::Unavailable,
            };
            ApiError::new(code, error.to_string())
        })
}

/// Runs `read` on this node's rows of the registry.
///
/// # Errors
///
/// 503 if this node has not received the rows yet, and 500 if `read` fails.
pub async fn read_rows<T>(
    registry: &ServiceRegistry,
    read: impl FnOnce(&RowStore) -> Result<T, Failure>,
) -> Result<T, ApiError> {
    let result = registry.read_rows(read).await;
    result
        .ok_or_else(|| try_later("this node has not received the registry's rows yet"))?
        .map_err(unreadable_row)
}

fn unreadable_row(failure: Failure) -> ApiError {
    tracing::error!(?failure, "a row of the registry cannot be read");
    ApiError::new(
        ApiCode::Error,
        "a stored row of the registry cannot be read",
    )
}
