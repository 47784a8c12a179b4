//! `POST instances/action?type=query`: many lookups in one request. ServiceComb's Go client polls
//! with it.
//!
//! Each item has the revision that the client knows, and gets instances only if that is outdated.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::discovery::{DiscoveryCaller, ProviderQuery, find_instance, find_providers};
use super::input::{self, MAX_BODY};
use super::validate;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::RegistryError;
use crate::model::ServiceKey;
use crate::response::{Failure, Handled, HandlerResponse, write_list};

const MAX_ITEMS: usize = 1_000;
/// The maximum size of a response, in bytes. A small request could ask for the same large service a
/// thousand times.
const MAX_RESPONSE: usize = 64 << 20;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct BatchBody {
    services: Vec<ServiceItem>,
    instances: Vec<InstanceItem>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ServiceItem {
    service: Option<ServiceKey>,
    rev: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct InstanceItem {
    instance: Option<RequestedInstanceKey>,
    rev: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RequestedInstanceKey {
    service_id: String,
    instance_id: String,
}

/// The results of one list. Each item of the list is in one of these, by its index.
#[derive(Default)]
struct BatchResults {
    failed: Vec<FailedItems>,
    not_modified: Vec<String>,
    /// The updated items, as JSON.
    updated: Vec<Vec<u8>>,
    /// The total size of the updated items, in bytes.
    size: usize,
}

/// Items that failed with the same error code.
#[derive(Serialize)]
struct FailedItems {
    indexes: Vec<usize>,
    error: Value,
}

pub fn query(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let action = call.request.query("type").unwrap_or_default();
    if action != "query" {
        return Err(RegistryError::invalid(format!("Invalid action: {action}")).into());
    }

    let BatchBody {
        services,
        instances,
    } = input::parse_body(call, MAX_BODY)?;
    match services.len() + instances.len() {
        0 => return Err(RegistryError::invalid("Required services or instances").into()),
        1..=MAX_ITEMS => {}
        count => {
            return Err(RegistryError::invalid(format!(
                "there are {count} items, the limit is {MAX_ITEMS}"
            ))
            .into());
        }
    }

    // An unknown consumer fails each item and not the whole request, so the error is passed on.
    let caller = DiscoveryCaller::from_call(call, draft);
    let services = find_services(call, &caller, &services, draft)?;
    let instances = find_instances(call, &caller, &instances, draft)?;

    let mut body = b"{".to_vec();
    services.write("services", &mut body);
    instances.write("instances", &mut body);
    body.push(b'}');
    Ok(HandlerResponse::json_text(body))
}

fn find_services(
    call: &Call<'_>,
    caller: &Result<DiscoveryCaller, Failure>,
    items: &[ServiceItem],
    draft: &mut Draft<'_>,
) -> Result<BatchResults, Failure> {
    let queries: Vec<ProviderQuery<'_>> =
        items.iter().map(provider_query).collect::<Result<_, _>>()?;

    let mut results = BatchResults::default();
    for (index, (item, query)) in items.iter().zip(&queries).enumerate() {
        let caller = caller.as_ref().map_err(Failure::clone);
        match caller.and_then(|caller| find_providers(call, caller, query, draft)) {
            Ok(providers) => {
                let revision = providers.revision(&call.settings.history, draft);
                results.add(index, &item.rev, &revision, |body| {
                    providers.write_instances(body, draft)
                })?;
            }
            Err(failure) => results.fail(index, failure)?,
        }
    }
    Ok(results)
}

fn provider_query(item: &ServiceItem) -> Result<ProviderQuery<'_>, RegistryError> {
    let service = item
        .service
        .as_ref()
        .ok_or_else(|| RegistryError::invalid("an item has no service"))?;
    let ServiceKey {
        environment,
        app_id,
        service_name,
        version,
        ..
    } = service;
    ProviderQuery::new([environment, app_id, service_name, version], Vec::new())
}

fn find_instances(
    call: &Call<'_>,
    caller: &Result<DiscoveryCaller, Failure>,
    items: &[InstanceItem],
    draft: &Draft<'_>,
) -> Result<BatchResults, Failure> {
    let keys: Vec<[&str; 2]> = items.iter().map(instance_key).collect::<Result<_, _>>()?;

    let mut results = BatchResults::default();
    for (index, (item, key)) in items.iter().zip(keys).enumerate() {
        let caller = caller.as_ref().map_err(Failure::clone);
        match caller.and_then(|caller| find_instance(call, caller, key, &[], draft)) {
            Ok((provider, instance)) => {
                let revision = provider.revision(&call.settings.history, draft);
                results.add(index, &item.rev, &revision, |body| {
                    write_list(body, "instances", &[&instance])
                })?;
            }
            Err(failure) => results.fail(index, failure)?,
        }
    }
    Ok(results)
}

fn instance_key(item: &InstanceItem) -> Result<[&str; 2], RegistryError> {
    let instance = item
        .instance
        .as_ref()
        .ok_or_else(|| RegistryError::invalid("an item has no instance"))?;
    validate::service_id(&instance.service_id)?;
    validate::instance_id(&instance.instance_id)?;
    Ok([&instance.service_id, &instance.instance_id])
}

impl BatchResults {
    /// Records an item as not modified if the client has its revision, and as updated otherwise.
    fn add(
        &mut self,
        index: usize,
        client_revision: &str,
        revision: &str,
        write_instances: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), RegistryError> {
        if client_revision == revision {
            self.not_modified.push(index.to_string());
            return Ok(());
        }

        let mut item = format!("{{\"index\":{index},\"rev\":\"{revision}\"").into_bytes();
        write_instances(&mut item);
        item.push(b'}');
        self.size += item.len();
        self.updated.push(item);

        if self.size > MAX_RESPONSE {
            let detail = format!(
                "the answer has more than {MAX_RESPONSE} bytes: ask for fewer services at once"
            );
            return Err(RegistryError::invalid(detail));
        }
        Ok(())
    }

    /// Records a failed item. A failure without a response fails the whole request instead.
    fn fail(&mut self, index: usize, failure: Failure) -> Result<(), Failure> {
        let Failure::Response(response) = failure else {
            return Err(failure);
        };

        let error: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let same_code = self
            .failed
            .iter_mut()
            .find(|failed| failed.error["errorCode"] == error["errorCode"]);
        match same_code {
            Some(failed) => failed.indexes.push(index),
            None => self.failed.push(FailedItems {
                indexes: vec![index],
                error,
            }),
        }
        Ok(())
    }

    /// Adds the results to the JSON object of the response. Without results it adds nothing.
    fn write(&self, name: &str, body: &mut Vec<u8>) {
        let Self {
            failed,
            not_modified,
            updated,
            ..
        } = self;
        if failed.is_empty() && not_modified.is_empty() && updated.is_empty() {
            return;
        }

        if body.len() > 1 {
            body.push(b',');
        }
        body.extend(format!("\"{name}\":{{").into_bytes());
        let failed: Vec<String> = failed
            .iter()
            .map(|items| json!(items).to_string())
            .collect();
        write_list(body, "failed", &byte_slices(&failed));
        write_list(body, "notModified", &byte_slices(not_modified));
        write_list(body, "updated", &byte_slices(updated));
        body.push(b'}');
    }
}

fn byte_slices<T: AsRef<[u8]>>(items: &[T]) -> Vec<&[u8]> {
    items.iter().map(T::as_ref).collect()
}

#[cfg(test)]
mod tests;
