//! The handlers for one Nacos instance, which the body names by its address and cluster.
//!
//! An instance that is registered here has no connection. An ephemeral one lasts while it sends
//! heartbeats. A persistent one lasts until it is deregistered, and the leader checks its health.

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::instance::{HEARTBEAT_MILLIS, NacosInstance, NacosInstanceUpdate, WITH_HEARTBEATS};
use super::name::tenant_for_domain;
use super::services::{find_service_id, grouped_name, not_found, put_instances};
use crate::call::Call;
use crate::draft::Draft;
use crate::error::RegistryError;
use crate::json;
use crate::keys::{RowKey, decode_parts};
use crate::model::{CONNECTION, MicroServiceInstance, PERSISTENT};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::tenant::Tenant;

const HEARTBEAT_ACCEPTED: u32 = 10_200;
/// The code that makes a client register again.
const INSTANCE_UNKNOWN: u32 = 20_404;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AddressedBody<T> {
    instance: T,
    /// Whether a heartbeat has all fields of its instance, and not only the address.
    #[serde(default)]
    is_complete: bool,
}

/// `POST instances/{application}/{name}`
pub fn register(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let instance: NacosInstance = read_body(call)?.instance;
    let connection = if instance.ephemeral {
        WITH_HEARTBEATS
    } else {
        PERSISTENT
    };
    put_instances(call, vec![instance.into_row(connection)?], draft)?;
    Ok(HandlerResponse::empty())
}

/// `POST heartbeats/{application}/{name}`: renews the lease, and makes the instance healthy. If it
/// is gone, a complete heartbeat registers it again, on which Node's client relies.
pub fn heartbeat(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let code = if let Some(row) = stored_row(call, draft)? {
        draft.renew_lease(&call.tenant.instance(&row.service_id, &row.instance_id));
        // Version 1 of Go's client registers with `healthy=false` by default.
        if row
            .properties
            .get(CONNECTION)
            .is_some_and(|connection| connection == WITH_HEARTBEATS)
        {
            let is_healthy = true;
            set_health(&call.tenant, row, is_healthy, draft);
        }
        HEARTBEAT_ACCEPTED
    } else if read_body::<NacosInstance>(call)?.is_complete {
        register(call, draft)?;
        HEARTBEAT_ACCEPTED
    } else {
        INSTANCE_UNKNOWN
    };

    Ok(HandlerResponse::json(&json!({
        "code": code,
        "clientBeatInterval": HEARTBEAT_MILLIS,
        "lightBeatEnabled": true,
    })))
}

/// `GET instances/{application}/{name}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let service = grouped_name(call);
    let instance = stored_row(call, draft)?.and_then(|row| NacosInstance::from_row(row, &service));
    let mut fields = json!(instance.ok_or_else(|| not_found("instance"))?);
    fields["service"] = service.into();
    Ok(HandlerResponse::json(&fields))
}

/// `PUT instances/{application}/{name}`: changes the given fields. The instance keeps its
/// connection, if it has one.
pub fn update(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let update: NacosInstanceUpdate = read_body(call)?.instance;
    let row = stored_row(call, draft)?.ok_or_else(|| not_found("instance"))?;
    if row.is_offline() && update.enabled == Some(true) {
        let detail = "an operator has taken this instance offline: see `callboard help registry`";
        return Err(RegistryError::invalid(detail).into());
    }

    let connection = row.properties.get(CONNECTION).cloned();
    let (instance, connection) = NacosInstance::from_row(row.into_reported(), "")
        .zip(connection)
        .ok_or_else(|| not_found("instance"))?;

    put_instances(
        call,
        vec![instance.updated(update).into_row(&connection)?],
        draft,
    )?;
    Ok(HandlerResponse::empty())
}

/// `DELETE instances/{application}/{name}`. As in Nacos, it succeeds without effect if the
/// instance is gone, or belongs to a connection.
pub fn deregister(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    if let Some(row) = stored_row(call, draft)?
        && let Some(WITH_HEARTBEATS | PERSISTENT) =
            row.properties.get(CONNECTION).map(String::as_str)
    {
        draft.delete(&call.tenant.instance(&row.service_id, &row.instance_id));
        draft.put(&call.tenant.instance_change(&row.service_id), &());
    }
    Ok(HandlerResponse::empty())
}

/// Records the result of a health check of the persistent instance with this row key.
///
/// # Errors
///
/// [`Failure::Corrupt`]: the stored row cannot be read.
pub fn record_health(key: &Bytes, is_healthy: bool, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let row_key = RowKey::<MicroServiceInstance>::from_bytes(key.clone());
    if let Some(row) = draft.get(&row_key)?
        && row.is_persistent()
        && let Some(domain) = decode_parts(key).first()
    {
        set_health(&tenant_for_domain(domain), row, is_healthy, draft);
    }
    Ok(())
}

/// Writes the row only if its health changes. A disabled instance stays as it is.
fn set_health(
    tenant: &Tenant,
    mut row: MicroServiceInstance,
    is_healthy: bool,
    draft: &mut Draft<'_>,
) {
    if let Some(mut instance) = NacosInstance::from_row(row.clone(), "")
        && instance.enabled
        && instance.healthy != is_healthy
    {
        instance.healthy = is_healthy;
        instance.status().clone_into(&mut row.status);
        draft.put(&tenant.instance(&row.service_id, &row.instance_id), &row);
        draft.put(&tenant.instance_change(&row.service_id), &());
    }
}

fn stored_row(
    call: &Call<'_>,
    draft: &mut Draft<'_>,
) -> Result<Option<MicroServiceInstance>, Failure> {
    let instance: NacosInstance = read_body(call)?.instance;
    match find_service_id(call, draft)? {
        Some(service_id) => draft.get(&call.tenant.instance(&service_id, &instance.row_id())),
        None => Ok(None),
    }
}

fn read_body<T: DeserializeOwned>(call: &Call<'_>) -> Result<AddressedBody<T>, RegistryError> {
    json::read(&call.request.body, &[]).map_err(RegistryError::invalid)
}
