//! Records which consumer services depend on which providers.
//!
//! A consumer depends on a provider's name, and thus on all of its versions. Each dependency is
//! stored as two rows: one keyed by the consumer, the other by the provider.

use std::collections::{BTreeMap, BTreeSet};

use http::header::HeaderName;
use serde::Deserialize;

use super::input::{self, MAX_BODY};
use super::lookup::require_service;
use super::rows::VersionKey;
use super::validate;
use super::version_rule::VersionRule;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::{MicroService, NewDependency, ProviderName, ServiceKey};
use crate::request::{RegistryRequest, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::tenant::Tenant;

/// The maximum number of consumers in a request, and of providers per consumer.
const MAX_ITEMS: usize = 100;

/// Stores the dependencies that discovery requests revealed, skipping consumers that have since
/// been deleted.
pub(crate) fn record(dependencies: &[NewDependency], draft: &mut Draft<'_>) {
    for NewDependency {
        tenant,
        consumer_id,
        provider,
    } in dependencies
    {
        let consumer_key = tenant.service(consumer_id);
        let is_stored = draft
            .revision(&tenant.provider(consumer_id, name_parts(provider)))
            .is_some();
        if !is_stored && draft.revision(&consumer_key).is_some() {
            draft.expect_present(&consumer_key);
            put_dependency(tenant, consumer_id, provider, draft);
        }
    }
}

/// Builds the internal request that makes the leader store discovered dependencies.
///
/// `now` is in seconds since the Unix epoch.
pub fn store_discovered_request(dependencies: &[NewDependency], now: i64) -> RegistryRequest {
    // The list contains only strings, so serializing it cannot fail.
    let body = serde_json::to_vec(dependencies).expect("dependencies are JSON");
    RegistryRequest::internal(Verb::Put, &["internal", "dependencies"], "", body, now)
}

/// `PUT /internal/dependencies`: stores the dependencies that a node has discovered.
pub(crate) fn store_discovered(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let dependencies: Vec<NewDependency> = serde_json::from_slice(&call.request.body)
        .map_err(|error| RegistryError::invalid(error.to_string()))?;
    record(&dependencies, draft);
    Ok(HandlerResponse::empty())
}

/// Writes both rows of a dependency.
fn put_dependency(
    tenant: &Tenant,
    consumer_id: &str,
    provider: &ProviderName,
    draft: &mut Draft<'_>,
) {
    draft.put(&tenant.provider(consumer_id, name_parts(provider)), &());
    draft.put(&tenant.consumer(name_parts(provider), consumer_id), &());
}

/// Returns the name under which consumers depend on `service`.
pub(crate) fn to_provider_name(service: &MicroService) -> ProviderName {
    [&service.environment, &service.app_id, &service.service_name].map(String::clone)
}

/// Borrows the parts of a provider name, for use in a row key.
pub(crate) fn name_parts(name: &ProviderName) -> [&str; 3] {
    name.each_ref().map(String::as_str)
}

/// Returns the provider names on which the consumer depends.
fn stored_provider_names(
    tenant: &Tenant,
    consumer_id: &str,
    draft: &Draft<'_>,
) -> Result<Vec<ProviderName>, Failure> {
    let rows = draft.scan_with_keys(&tenant.providers(consumer_id))?;
    let parse_name = |(key_parts, ())| {
        <[String; 6]>::try_from(key_parts)
            .ok()
            .map(|[_, _, _, environment, app_id, name]| [environment, app_id, name])
    };
    Ok(rows.into_iter().filter_map(parse_name).collect())
}

/// Returns the ids of the services on which the consumer depends: all versions of each name.
pub(crate) fn find_provider_ids(
    tenant: &Tenant,
    consumer_id: &str,
    draft: &Draft<'_>,
) -> Result<Vec<String>, Failure> {
    let mut service_ids = Vec::new();
    for [environment, app_id, name] in stored_provider_names(tenant, consumer_id, draft)? {
        service_ids.extend(draft.scan(&tenant.versions_of_name(&environment, &app_id, &name))?);
    }
    Ok(service_ids)
}

/// Loads the services with these ids, skipping those that do not exist.
pub(crate) fn load_services(
    tenant: &Tenant,
    service_ids: &[String],
    draft: &Draft<'_>,
) -> Result<Vec<MicroService>, Failure> {
    let services = service_ids
        .iter()
        .map(|service_id| draft.peek(&tenant.service(service_id)));
    Ok(services
        .collect::<Result<Vec<_>, _>>()?
        .into_iter()
        .flatten()
        .collect())
}

/// Loads the services with these ids that are visible to the calling account.
pub(crate) fn visible_services(
    call: &Call<'_>,
    service_ids: &[String],
    draft: &Draft<'_>,
) -> Result<Vec<MicroService>, Failure> {
    let mut services = load_services(&call.tenant, service_ids, draft)?;
    services.retain(|service| call.access.may_see(service));
    Ok(services)
}

/// Returns the ids of the services that depend on the provider.
pub(crate) fn find_consumer_ids(
    tenant: &Tenant,
    provider: &MicroService,
    draft: &Draft<'_>,
) -> Result<Vec<String>, Failure> {
    let rows = draft.scan_with_keys(&tenant.consumers(name_parts(&to_provider_name(provider))))?;
    Ok(rows
        .into_iter()
        .filter_map(|(mut key_parts, ())| key_parts.pop())
        .collect())
}

/// `GET microservices/{id}/providers?noSelf=`
pub(crate) fn list_providers(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let consumer = require_service(call, draft)?;
    let providers = find_provider_ids(&call.tenant, &consumer.service_id, draft)?;
    list_response(call, "providers", providers, draft)
}

/// `GET microservices/{id}/consumers?noSelf=`
pub(crate) fn list_consumers(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let provider = require_service(call, draft)?;
    let consumers = find_consumer_ids(&call.tenant, &provider, draft)?;
    list_response(call, "consumers", consumers, draft)
}

/// Responds with the visible services among `service_ids`, as a JSON list under `field`.
fn list_response(
    call: &Call<'_>,
    field: &str,
    mut service_ids: Vec<String>,
    draft: &Draft<'_>,
) -> Handled {
    if matches!(call.request.query("noSelf"), Some("1" | "true")) {
        service_ids.retain(|service_id| service_id != call.parameter(1));
    }

    let services = visible_services(call, &service_ids, draft)?;
    if services.is_empty() {
        return Ok(HandlerResponse::json_text("{}"));
    }
    Ok(HandlerResponse::json(&BTreeMap::from([(field, services)])))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DependenciesBody {
    dependencies: Vec<DependencyItem>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DependencyItem {
    consumer: ServiceKey,
    providers: Vec<ServiceKey>,
}

/// `POST dependencies`: adds providers to consumers.
pub(crate) fn add(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    for (consumer_id, providers) in read_body(call, draft)? {
        if providers.is_empty() {
            return Err(RegistryError::invalid("a consumer has no providers").into());
        }
        for provider in &providers {
            put_dependency(&call.tenant, &consumer_id, provider, draft);
        }
    }

    Ok(deprecation_response())
}

/// `PUT dependencies`: replaces all providers of consumers.
pub(crate) fn replace(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let tenant = &call.tenant;
    for (consumer_id, mut providers) in read_body(call, draft)? {
        for stored in stored_provider_names(tenant, &consumer_id, draft)? {
            let key = tenant.provider(&consumer_id, name_parts(&stored));
            // Reading the row makes concurrent replacements conflict, so that the second one is
            // retried.
            draft.get(&key)?;
            let is_still_wanted = providers.remove(&stored);
            if !is_still_wanted {
                draft.delete(&key);
                draft.delete(&tenant.consumer(name_parts(&stored), &consumer_id));
            }
        }

        // Only the new providers are left.
        for provider in &providers {
            put_dependency(tenant, &consumer_id, provider, draft);
        }
    }

    Ok(deprecation_response())
}

fn deprecation_response() -> HandlerResponse {
    HandlerResponse::empty().header(HeaderName::from_static("deprecation"), "version=\"v4\"")
}

/// Parses the body into provider names by consumer id.
fn read_body(
    call: &Call<'_>,
    draft: &mut Draft<'_>,
) -> Result<BTreeMap<String, BTreeSet<ProviderName>>, Failure> {
    let mut by_consumer: BTreeMap<String, BTreeSet<ProviderName>> = BTreeMap::new();
    for (consumer, names) in read_declared(call)? {
        by_consumer
            .entry(resolve_consumer(call, &consumer, draft)?)
            .or_default()
            .extend(names);
    }
    Ok(by_consumer)
}

/// Parses the body into consumers and their provider names, with defaults applied.
pub(crate) fn read_declared(
    call: &Call<'_>,
) -> Result<Vec<(ServiceKey, BTreeSet<ProviderName>)>, RegistryError> {
    let DependenciesBody { dependencies } = input::parse_body(call, MAX_BODY)?;
    if !(1..=MAX_ITEMS).contains(&dependencies.len()) {
        let detail = format!(
            "there are {} dependencies, 1 to {MAX_ITEMS} are allowed",
            dependencies.len()
        );
        return Err(RegistryError::invalid(detail));
    }

    let mut declared = Vec::new();
    for DependencyItem {
        mut consumer,
        providers,
    } in dependencies
    {
        if consumer.app_id.is_empty() {
            "default".clone_into(&mut consumer.app_id);
        }
        let names = provider_names(&consumer, &providers)?;
        declared.push((consumer, names));
    }
    Ok(declared)
}

/// Validates the key of a consumer and looks up its service id.
fn resolve_consumer(
    call: &Call<'_>,
    consumer: &ServiceKey,
    draft: &mut Draft<'_>,
) -> Result<String, Failure> {
    let ServiceKey {
        environment,
        app_id,
        service_name: name,
        version,
        ..
    } = consumer;

    check_name(app_id, name)?;
    validate::environment(environment)?;
    validate::version("version", version)?;

    let service_id = draft.get(&call.tenant.service_name(VersionKey {
        environment,
        app_id,
        name,
        version,
    }))?;
    let not_found = || {
        let detail = format!("Consumer {environment}/{app_id}/{name}/{version} does not exist.");
        RegistryError::new(ErrorCode::ServiceNotExists, detail)
    };
    Ok(service_id.ok_or_else(not_found)?)
}

/// Validates `providers` and returns their names.
///
/// The environment is always the consumer's. The application defaults to the consumer's.
fn provider_names(
    consumer: &ServiceKey,
    providers: &[ServiceKey],
) -> Result<BTreeSet<ProviderName>, RegistryError> {
    if providers.len() > MAX_ITEMS {
        let detail = format!(
            "a consumer has {} providers, the limit is {MAX_ITEMS}",
            providers.len()
        );
        return Err(RegistryError::invalid(detail));
    }

    let mut names = BTreeSet::new();
    for ServiceKey {
        app_id,
        service_name,
        version,
        ..
    } in providers
    {
        let app_id = if app_id.is_empty() {
            &consumer.app_id
        } else {
            app_id
        };
        check_name(app_id, service_name)?;
        if !version.is_empty() && VersionRule::parse(version).is_none() {
            return Err(RegistryError::invalid(
                "the version of a provider is no version rule",
            ));
        }

        let is_new = names.insert([&consumer.environment, app_id, service_name].map(String::clone));
        if !is_new {
            return Err(RegistryError::invalid(format!(
                "provider {app_id}/{service_name} is there twice"
            )));
        }
    }

    Ok(names)
}

fn check_name(app_id: &str, service_name: &str) -> Result<(), RegistryError> {
    validate::name("appId", app_id, 160)?;
    validate::non_empty("serviceName", service_name, 128)?;
    validate::name("serviceName", service_name, 128)
}

#[cfg(test)]
mod tests;
