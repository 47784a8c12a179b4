//! Lets operators list and change the values of kie, ServiceComb's configuration service.
//!
//! The list comes from this node's rows. For everything else the node calls kie's handlers, so that
//! kie's checks, revisions and long polls apply.

use std::collections::BTreeMap;

use callboard_admin::data::{SettingHistory, SettingLine, SettingPage, SettingVersion};
use callboard_admin::requests::{DeleteKieValue, GetKieHistory, ListKieValues, SetKieValue};
use callboard_base::clock;
use callboard_handler::cursor::{cursor_from_parts, decode_cursor};
use callboard_handler::errors::try_later;
use callboard_http::error::{ApiCode, ApiError};
use callboard_registry_core::kie::overview::{KieListing, KieOverview, value_id};
use callboard_registry_core::kie::upsert::KieUpsert;
use callboard_registry_core::nacos::operator_domain;
use callboard_registry_core::{RegistryRequest, Tenant, Verb};
use callboard_types::Timestamp;
use callboard_util::human::rfc3339;
use serde_json::{Value, json};

use super::response::response_body;
use crate::registry::ServiceRegistry;

/// The maximum number of values of one key on a page. Their long texts are read from a replica.
const MAX_FULL_VALUES: usize = 30;

/// The value that a request names.
struct NamedKieValue {
    tenant: Tenant,
    key: String,
    labels: BTreeMap<String, String>,
    id: String,
}

impl NamedKieValue {
    fn new(
        domain: Option<String>,
        project: Option<String>,
        key: String,
        label_list: Option<String>,
    ) -> Result<Self, ApiError> {
        let or_default = |text: Option<String>| text.unwrap_or_else(|| "default".to_owned());
        let tenant = Tenant {
            domain: or_default(operator_domain(domain.as_deref(), project.as_deref())),
            project: or_default(project),
        };
        // The domain travels in a header.
        if tenant.domain.contains(char::is_control) {
            return Err(ApiError::bad_request(
                "domain must not have control characters",
            ));
        }

        let label_list = label_list.unwrap_or_default();
        let mut labels = BTreeMap::new();
        for label in label_list.split(',').filter(|label| !label.is_empty()) {
            let pair = label.split_once('=');
            let (name, value) =
                pair.ok_or_else(|| ApiError::bad_request("labels is name=value,name=value"))?;
            labels.insert(name.trim().to_owned(), value.trim().to_owned());
        }

        Ok(Self {
            id: value_id(&tenant, &key, &labels),
            tenant,
            key,
            labels,
        })
    }
}

/// Returns a page of values. Long texts are included only if the request names a key.
///
/// # Errors
///
/// The cursor is invalid, or the rows are unavailable or corrupt.
pub async fn list_values(
    registry: &ServiceRegistry,
    request: ListKieValues,
) -> Result<SettingPage, ApiError> {
    let key = request.key.as_deref();
    let limit = if key.is_some() {
        request.limit.0.min(MAX_FULL_VALUES)
    } else {
        request.limit.0
    };
    let domain = operator_domain(request.domain.as_deref(), request.project.as_deref());
    let listing = KieListing {
        domain: domain.as_deref(),
        project: request.project.as_deref(),
        key,
        after: decode_cursor(request.after.as_deref())?,
        limit,
    };

    let page = registry.read_rows(|rows| listing.page(rows)).await;
    let page =
        page.ok_or_else(|| try_later("this node has not received the registry's rows yet"))?;
    let (values, next) =
        page.map_err(|_| ApiError::new(ApiCode::Error, "a stored value of kie cannot be read"))?;

    let mut items = Vec::new();
    for mut value in values {
        if key.is_some() && value.text.is_none() {
            let full_value = call_kie(
                registry,
                &value.tenant,
                Verb::Get,
                &["kv", value.id.as_str()],
                Value::Null,
            )
            .await?;
            value.text = full_value["value"].as_str().map(str::to_owned);
        }
        items.push(setting_line(value));
    }

    Ok(SettingPage {
        items,
        next: next.map(cursor_from_parts),
    })
}

/// Returns the versions of a value.
///
/// # Errors
///
/// The request is invalid, the value does not exist, or the registry is unavailable.
pub async fn history(
    registry: &ServiceRegistry,
    request: GetKieHistory,
) -> Result<SettingHistory, ApiError> {
    let NamedKieValue { tenant, id, .. } =
        NamedKieValue::new(request.domain, request.project, request.key, request.labels)?;

    // For a value that does not exist, kie's history returns 500. Reading the value first yields a
    // 404 instead.
    call_kie(
        registry,
        &tenant,
        Verb::Get,
        &["kv", id.as_str()],
        Value::Null,
    )
    .await?;
    let history = call_kie(
        registry,
        &tenant,
        Verb::Get,
        &["revision", id.as_str()],
        Value::Null,
    )
    .await?;

    let to_version = |past: &Value| SettingVersion {
        value: past["value"].as_str().map(str::to_owned),
        at: past["update_time"]
            .as_i64()
            .map(|seconds| rfc3339(Timestamp::from_secs(seconds))),
    };
    let versions = history["data"]
        .as_array()
        .into_iter()
        .flatten()
        .map(to_version)
        .collect();
    Ok(SettingHistory { versions })
}

/// Replaces the text of a value, or creates the value.
///
/// # Errors
///
/// The request is invalid, kie refuses it, or the registry is unavailable.
pub async fn set(
    registry: &ServiceRegistry,
    request: SetKieValue,
    text: String,
) -> Result<(), ApiError> {
    let NamedKieValue {
        tenant,
        key,
        labels,
        ..
    } = NamedKieValue::new(request.domain, request.project, request.key, request.labels)?;

    if text.is_empty() {
        return Err(ApiError::bad_request(
            "kie ignores an empty text: delete the value instead",
        ));
    }
    if tenant.domain == "public" && tenant.project == "default" {
        return Err(ApiError::bad_request(
            "leave out the project: for clients of Nacos, the namespace public is the domain default",
        ));
    }
    if labels.len() == 1
        && labels
            .get("group")
            .is_some_and(|group| group == "DEFAULT_GROUP")
    {
        return Err(ApiError::bad_request(
            "leave out the label: for clients of Nacos, DEFAULT_GROUP is the group without one",
        ));
    }

    let upsert = KieUpsert {
        key,
        labels,
        text,
        value_type: request.value_type,
        if_absent: request.if_absent,
        revision: request.revision,
    };
    call_kie(registry, &tenant, Verb::Put, &["upsert"], json!(upsert))
        .await
        .map(drop)
}

/// Deletes a value.
///
/// # Errors
///
/// The request is invalid, the value does not exist, or the registry is unavailable.
pub async fn delete(registry: &ServiceRegistry, request: DeleteKieValue) -> Result<(), ApiError> {
    let NamedKieValue { tenant, id, .. } =
        NamedKieValue::new(request.domain, request.project, request.key, request.labels)?;
    call_kie(
        registry,
        &tenant,
        Verb::Delete,
        &["kv", id.as_str()],
        Value::Null,
    )
    .await
    .map(drop)
}

/// Sends a request to an endpoint below `/v1/{project}/kie`, and returns the JSON of its response.
async fn call_kie(
    registry: &ServiceRegistry,
    tenant: &Tenant,
    verb: Verb,
    subpath: &[&str],
    body: Value,
) -> Result<Value, ApiError> {
    let path = [["v1", tenant.project.as_str(), "kie"].as_slice(), subpath].concat();
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let request =
        RegistryRequest::internal(verb, &path, &tenant.domain, body, clock::wall().as_secs());

    let response = Box::pin(registry.handle_request(request)).await;
    response_body("kie", &response)
}

fn setting_line(value: KieOverview) -> SettingLine {
    let labels: Vec<_> = value
        .labels
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    SettingLine {
        domain: value.tenant.domain,
        project: value.tenant.project,
        labels: labels.join(","),
        status: value.status,
        key: value.key,
        is_partial: value.text.is_none(),
        value: value.text.unwrap_or_default(),
        size: value.size as u64,
        revision: value.revision,
        ..SettingLine::default()
    }
}
