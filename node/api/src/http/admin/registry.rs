//! Lists of the service registry, for all tenants. The node reads them from its own copy of the rows.
//!
//! | request | answer |
//! |---|---|
//! | `GET services?domain=&project=&service=&limit=&after=` | services, with the number of instances and of those up |
//! | `GET instances?…` | instances |
//! | `GET schemas?…` | contracts without their texts |
//! | `GET methods?…` | the methods that the catalogue derives from one page of contracts |
//! | `PUT registry/root-password` with `{"password":…}` | 204: the account `root` has this password |
//!
//! `service` is the name or the id of a service.

use std::sync::Arc;
use std::time::Duration;

use callboard_admin::cluster::{CatalogueMethodRow, MethodsAnswer};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer, no_content};
use callboard_registry_core::answer::Failure;
use callboard_registry_core::draft::LargeRow;
use callboard_registry_core::listing::{ListingPage, RegistryListing, SchemaOverview};
use callboard_registry_core::store::RowStore;
use callboard_registry_server::RootPasswordError;
use http::{Request, Response};
use serde::Serialize;
use serde_json::{Value, json};

use super::{QueryParameters, cursor};
use crate::context::NodeContext;

const MAX_PASSWORD_BODY: u64 = 4 << 10;
/// A page of methods ends with the contract at which it has read this many bytes.
const METHOD_BYTES: usize = 1 << 20;

pub async fn services(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    list(node, query, "services", RegistryListing::services).await
}

pub async fn instances(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    list(node, query, "instances", RegistryListing::instances).await
}

pub async fn schemas(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    list(node, query, "schemas", RegistryListing::schemas).await
}

pub async fn methods(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let ListingPage { rows, mut next } = page(node, query, RegistryListing::schemas).await?;
    let (mut methods, mut bytes) = (Vec::new(), 0);
    for contract in &rows {
        let Some(key) = contract.methods_key() else { continue };
        let row = node.registry.read_large(key).await;
        let row = row.ok_or_else(|| ApiError::new(ApiCode::Unavailable, "no replica of the registry answers"))?;
        let LargeRow::Found { value, .. } = row else { continue };
        methods.extend(method_rows(contract, &value)?);
        bytes += value.len();
        if bytes >= METHOD_BYTES {
            next = Some(contract.cursor());
            break;
        }
    }
    let next = next.map(|place| cursor(&place.each_ref().map(String::as_str)));
    Ok(json_answer(serde_json::to_string(&MethodsAnswer { methods, next }).unwrap_or_default()))
}

/// `row`: the row with the methods of the contract.
fn method_rows(contract: &SchemaOverview, row: &[u8]) -> Result<Vec<CatalogueMethodRow>, ApiError> {
    let methods = SchemaOverview::methods_in(row).map_err(unreadable)?;
    let rows = methods.into_iter().map(|method| CatalogueMethodRow {
        service_id: contract.service.service_id.clone(),
        schema: contract.schema.clone(),
        parameters: method.parameters.iter().map(|one| format!("{}: {}", one.name, one.java_type)).collect(),
        name: method.name,
        detail: method.detail,
        verbs: method.verbs,
        paths: method.paths,
        returns: method.return_type,
    });
    Ok(rows.collect())
}

/// Gives the account `root` a new password, without the old one.
pub async fn root_password(node: &NodeContext, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    let body = request.into_body().collect(MAX_PASSWORD_BODY).await;
    let body = body.map_err(|error| ApiError::unread(error, ApiError::body_read))?;
    let given: Value = serde_json::from_slice(&body).unwrap_or_default();
    let password = given["password"].as_str().ok_or_else(|| ApiError::bad_request(r#"send {"password":"..."}"#))?;
    node.registry.reset_root_password(password).await.map(|()| no_content()).map_err(|error| {
        let code = match error {
            RootPasswordError::Weak(_) => return ApiError::bad_request(error),
            RootPasswordError::NoRoot => ApiCode::Conflict,
            RootPasswordError::Unavailable(_) => ApiCode::Unavailable,
        };
        ApiError::new(code, error.to_string())
    })
}

async fn list<T: Serialize>(
    node: &Arc<NodeContext>,
    query: &QueryParameters,
    name: &str,
    rows_of: fn(&RegistryListing, &RowStore) -> Result<ListingPage<T>, Failure>,
) -> Result<Response<Body>, ApiError> {
    let ListingPage { rows, next } = page(node, query, rows_of).await?;
    let next = next.map(|place| cursor(&place.each_ref().map(String::as_str)));
    Ok(json_answer(json!({ name: rows, "next": next }).to_string()))
}

async fn page<T>(
    node: &Arc<NodeContext>,
    query: &QueryParameters,
    rows_of: fn(&RegistryListing, &RowStore) -> Result<ListingPage<T>, Failure>,
) -> Result<ListingPage<T>, ApiError> {
    let given = |name| query.given(name).map(str::to_owned);
    let listing = RegistryListing {
        domain: given("domain"),
        project: given("project"),
        service: given("service"),
        after: query.after()?,
        limit: query.limit()?,
    };
    read_rows(node, |rows| rows_of(&listing, rows)).await
}

/// What `read` finds in the rows of this node.
pub async fn read_rows<T>(
    node: &NodeContext,
    read: impl FnOnce(&RowStore) -> Result<T, Failure>,
) -> Result<T, ApiError> {
    let page = node.registry.read_rows(read).await.ok_or_else(|| {
        ApiError::new(ApiCode::Unavailable, "this node has not received the registry's rows yet")
            .retry_after(Duration::from_secs(1))
    })?;
    page.map_err(unreadable)
}

fn unreadable(failure: Failure) -> ApiError {
    tracing::error!(?failure, "a row of the registry cannot be read");
    ApiError::new(ApiCode::Error, "a stored row of the registry cannot be read")
}
