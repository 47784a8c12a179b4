//! Which consumer uses which provider.
//!
//! A consumer depends on a name: on every version of the provider. Each dependency has two rows.
//! One is found by the consumer, the other by the provider.

use std::collections::{BTreeMap, BTreeSet};

use http::header::HeaderName;
use serde::Deserialize;

use super::input::{self, MAX_BODY};
use super::lookup::required;
use super::rows::VersionKey;
use super::validate;
use super::version_rule::VersionRule;
use crate::answer::{Failure, Handled, RegistryAnswer};
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::{MicroService, NewDependency, ProviderName, ServiceKey};
use crate::request::{RegistryRequest, Verb};
use crate::tenant::Tenant;

/// How many consumers a request may name, and how many providers for each.
const MAX_ITEMS: usize = 100;

/// Stores dependencies that finds have shown. A consumer that is gone meanwhile has none.
pub(crate) fn record(dependencies: &[NewDependency], draft: &mut Draft<'_>) {
    for NewDependency {
        tenant,
        consumer_id,
        provider,
    } in dependencies
    {
        let consumer = tenant.service(consumer_id);
        let stored = draft
            .revision(&tenant.provider(consumer_id, texts(provider)))
            .is_some();
        if !stored && draft.revision(&consumer).is_some() {
            draft.expect_present(&consumer);
            put_pair(tenant, consumer_id, provider, draft);
        }
    }
}

/// The request by which a node has the leader store what finds have shown. `now`: in seconds since
/// the Unix epoch.
pub fn found_request(found: &[NewDependency], now: i64) -> RegistryRequest {
    // A list of texts, which JSON can always hold.
    let body = serde_json::to_vec(found).expect("dependencies are JSON");
    RegistryRequest::internal(Verb::Put, &["internal", "dependencies"], "", body, now)
}

/// `PUT /internal/dependencies`
pub(crate) fn store_found(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let found: Vec<NewDependency> = serde_json::from_slice(&call.request.body)
        .map_err(|error| RegistryError::invalid(error.to_string()))?;
    record(&found, draft);
    Ok(RegistryAnswer::empty())
}

fn put_pair(tenant: &Tenant, consumer_id: &str, provider: &ProviderName, draft: &mut Draft<'_>) {
    draft.put(&tenant.provider(consumer_id, texts(provider)), &());
    draft.put(&tenant.consumer(texts(provider), consumer_id), &());
}

pub(crate) fn name_of(service: &MicroService) -> ProviderName {
    [&service.environment, &service.app_id, &service.service_name].map(String::clone)
}

/// The parts of a name, as keys take them.
pub(crate) fn texts(name: &ProviderName) -> [&str; 3] {
    name.each_ref().map(String::as_str)
}

/// The names on which the consumer depends.
fn names_of(
    tenant: &Tenant,
    consumer_id: &str,
    draft: &Draft<'_>,
) -> Result<Vec<ProviderName>, Failure> {
    let rows = draft.keyed_below(&tenant.providers(consumer_id))?;
    let provider = |(texts, ())| {
        <[String; 6]>::try_from(texts)
            .ok()
            .map(|[_, _, _, a, b, c]| [a, b, c])
    };
    Ok(rows.into_iter().filter_map(provider).collect())
}

/// The ids of the services on which the consumer depends: all versions of each name.
pub(crate) fn providers_of(
    tenant: &Tenant,
    consumer_id: &str,
    draft: &Draft<'_>,
) -> Result<Vec<String>, Failure> {
    let mut service_ids = Vec::new();
    for [environment, app_id, name] in names_of(tenant, consumer_id, draft)? {
        service_ids.extend(draft.below(&tenant.versions_of_name(&environment, &app_id, &name))?);
    }
    Ok(service_ids)
}

/// The services with these ids.
pub(crate) fn services_of(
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

/// The services with these ids, without those that the account does not see.
pub(crate) fn seen_services(
    call: &Call<'_>,
    service_ids: &[String],
    draft: &Draft<'_>,
) -> Result<Vec<MicroService>, Failure> {
    let mut services = services_of(&call.tenant, service_ids, draft)?;
    services.retain(|service| call.access.sees(service));
    Ok(services)
}

/// The ids of the services that depend on the provider.
pub(crate) fn consumers_of(
    tenant: &Tenant,
    provider: &MicroService,
    draft: &Draft<'_>,
) -> Result<Vec<String>, Failure> {
    let rows = draft.keyed_below(&tenant.consumers(texts(&name_of(provider))))?;
    Ok(rows
        .into_iter()
        .filter_map(|(mut texts, ())| texts.pop())
        .collect())
}

/// `GET microservices/{id}/providers?noSelf=`
pub(crate) fn list_providers(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let consumer = required(call, draft)?;
    let providers = providers_of(&call.tenant, &consumer.service_id, draft)?;
    list(call, "providers", providers, draft)
}

/// `GET microservices/{id}/consumers?noSelf=`
pub(crate) fn list_consumers(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let provider = required(call, draft)?;
    let consumers = consumers_of(&call.tenant, &provider, draft)?;
    list(call, "consumers", consumers, draft)
}

fn list(call: &Call<'_>, name: &str, mut service_ids: Vec<String>, draft: &Draft<'_>) -> Handled {
    if matches!(call.request.query("noSelf"), Some("1" | "true")) {
        service_ids.retain(|service_id| service_id != call.parameter(1));
    }
    let services = seen_services(call, &service_ids, draft)?;
    Ok(match services.is_empty() {
        true => RegistryAnswer::json_text("{}"),
        false => RegistryAnswer::json(&BTreeMap::from([(name, services)])),
    })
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
        providers
            .iter()
            .for_each(|provider| put_pair(&call.tenant, &consumer_id, provider, draft));
    }
    Ok(deprecated())
}

/// `PUT dependencies`: replaces all providers of consumers.
pub(crate) fn replace(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let tenant = &call.tenant;
    for (consumer_id, mut providers) in read_body(call, draft)? {
        for stored in names_of(tenant, &consumer_id, draft)? {
            let key = tenant.provider(&consumer_id, texts(&stored));
            // Of two requests that replace the same providers, the second one runs again.
            draft.get(&key)?;
            if !providers.remove(&stored) {
                draft.delete(&key);
                draft.delete(&tenant.consumer(texts(&stored), &consumer_id));
            }
        }
        providers
            .iter()
            .for_each(|provider| put_pair(tenant, &consumer_id, provider, draft));
    }
    Ok(deprecated())
}

fn deprecated() -> RegistryAnswer {
    RegistryAnswer::empty().header(HeaderName::from_static("deprecation"), "version=\"v4\"")
}

/// The providers in the body, by the id of their consumer.
fn read_body(
    call: &Call<'_>,
    draft: &mut Draft<'_>,
) -> Result<BTreeMap<String, BTreeSet<ProviderName>>, Failure> {
    let mut all: BTreeMap<String, BTreeSet<ProviderName>> = BTreeMap::new();
    for (consumer, names) in read_declared(call)? {
        all.entry(consumer_id(call, &consumer, draft)?)
            .or_default()
            .extend(names);
    }
    Ok(all)
}

/// Each consumer in the body and its providers, with their defaults.
pub(crate) fn read_declared(
    call: &Call<'_>,
) -> Result<Vec<(ServiceKey, BTreeSet<ProviderName>)>, RegistryError> {
    let DependenciesBody { dependencies } = input::body(call, MAX_BODY)?;
    if !(1..=MAX_ITEMS).contains(&dependencies.len()) {
        let detail = format!(
            "there are {} dependencies, 1 to {MAX_ITEMS} are allowed",
            dependencies.len()
        );
        return Err(RegistryError::invalid(detail));
    }
    let declared = |DependencyItem {
                        mut consumer,
                        providers,
                    }| {
        if consumer.app_id.is_empty() {
            "default".clone_into(&mut consumer.app_id);
        }
        provider_names(&consumer, &providers).map(|names| (consumer, names))
    };
    dependencies.into_iter().map(declared).collect()
}

fn consumer_id(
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
    let stored = draft.get(&call.tenant.service_name(VersionKey {
        environment,
        app_id,
        name,
        version,
    }))?;
    let unknown = || {
        let detail = format!("Consumer {environment}/{app_id}/{name}/{version} does not exist.");
        RegistryError::new(ErrorCode::ServiceNotExists, detail)
    };
    Ok(stored.ok_or_else(unknown)?)
}

/// The names of providers. Environment and application are the consumer's, unless a provider has
/// another application.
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
        if !names.insert([&consumer.environment, app_id, service_name].map(String::clone)) {
            return Err(RegistryError::invalid(format!(
                "provider {app_id}/{service_name} is there twice"
            )));
        }
    }
    Ok(names)
}

fn check_name(app_id: &str, service_name: &str) -> Result<(), RegistryError> {
    validate::name("appId", app_id, 160)?;
    validate::within("serviceName", service_name, 128)?;
    validate::name("serviceName", service_name, 128)
}

#[cfg(test)]
mod tests;
