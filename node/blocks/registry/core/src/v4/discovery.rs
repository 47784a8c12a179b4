//! Service discovery: finds the instances of a *provider* service for a *consumer*, the service
//! that asks.
//!
//! A discovery request filters only services, by version, tags and access rules. The stored
//! instances of the matching services are copied into the response without being parsed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use http::StatusCode;
use http::header::HeaderName;
use xxhash_rust::xxh3::Xxh3;

use super::access::{calling_service, is_admitted};
use super::center::{self, is_shared, registry_tenant, shared_versions};
use super::dependencies::{name_parts, to_provider_name};
use super::lookup::find_versions;
use super::validate;
use super::version_rule::VersionRule;
use crate::call::Call;
use crate::draft::{Draft, encode, read};
use crate::error::{ErrorCode, RegistryError};
use crate::model::{MicroService, NewDependency};
use crate::request::RegistryRequest;
use crate::response::{Failure, Handled, HandlerResponse, write_list};
use crate::settings::RegistrySettings;
use crate::tenant::Tenant;

const REVISION: HeaderName = HeaderName::from_static("x-resource-revision");
/// The maximum number of tags in a discovery request.
const MAX_TAGS: usize = 100;

/// The criteria by which a consumer searches for providers.
#[derive(Debug, Clone)]
pub struct ProviderQuery<'a> {
    /// The environment to search if the request names no consumer. Otherwise the consumer's is
    /// used.
    pub environment: &'a str,
    pub app_id: &'a str,
    /// The provider's name or alias.
    pub name: &'a str,
    pub version: VersionRule<'a>,
    /// The tags that the provider must all have, with any value.
    pub tags: Vec<&'a str>,
}

impl<'a> ProviderQuery<'a> {
    /// Validates the parameters of a query.
    ///
    /// An invalid version rule matches every version, because the Go client depends on this.
    pub fn new(
        [environment, app_id, name, version]: [&'a str; 4],
        tags: Vec<&'a str>,
    ) -> Result<Self, RegistryError> {
        validate::non_empty("appId", app_id, 160)?;
        validate::name("appId", app_id, 160)?;
        // An alias may be `appId:serviceName`, so 160 + 1 + 128 characters.
        validate::name_or_alias("serviceName", name, 289)?;

        let version = VersionRule::parse(version).unwrap_or(VersionRule::ANY);
        Ok(Self {
            environment,
            app_id,
            name,
            version,
            tags,
        })
    }
}

/// The sender of a discovery request, with a cache of its access checks.
#[derive(Debug, Default)]
pub struct DiscoveryCaller {
    /// The calling service. `None` if the request names none, in which case it may use every
    /// provider.
    pub consumer: Option<MicroService>,
    /// Cached results of access checks. One request can query the same provider a thousand times,
    /// and each provider has up to a hundred access rules.
    access_cache: RefCell<BTreeMap<(Tenant, String), bool>>,
}

impl DiscoveryCaller {
    /// Identifies the service that sent the request.
    pub fn from_call(call: &Call<'_>, draft: &Draft<'_>) -> Result<Self, Failure> {
        Ok(Self {
            consumer: calling_service(call, draft)?,
            ..Self::default()
        })
    }

    /// Whether the caller may use the provider. An unknown provider is error 400012.
    fn may_use(
        &self,
        settings: &RegistrySettings,
        tenant: &Tenant,
        provider_id: &str,
        draft: &Draft<'_>,
    ) -> Result<bool, Failure> {
        let key = (tenant.clone(), provider_id.to_owned());
        if let Some(cached) = self.access_cache.borrow().get(&key) {
            return Ok(*cached);
        }

        let provider = draft.peek(&tenant.service(provider_id))?;
        let not_found = || {
            RegistryError::new(
                ErrorCode::ServiceNotExists,
                format!("Provider[{provider_id}] does not exist."),
            )
        };
        let provider = provider.ok_or_else(not_found)?;

        let admitted = match &self.consumer {
            Some(consumer) if !is_shared(settings, tenant, &provider) => {
                is_admitted(tenant, consumer, &provider, draft)?
            }
            Some(_) | None => true,
        };
        self.access_cache.borrow_mut().insert(key, admitted);
        Ok(admitted)
    }
}

/// The services of one tenant whose instances make up a discovery response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundProviders {
    pub tenant: Tenant,
    /// The ids of the services, newest version first.
    pub service_ids: Vec<String>,
    /// The port of the engine (a tenant space) on which the request arrived. Set only if the
    /// providers are the registry's own nodes.
    pub engine_port: Option<u16>,
}

impl FoundProviders {
    fn single(tenant: &Tenant, service_id: &str) -> Self {
        Self {
            tenant: tenant.clone(),
            service_ids: vec![service_id.to_owned()],
            engine_port: None,
        }
    }

    /// Adds `"instances":[...]` to a JSON text, or nothing if there are none.
    pub fn write_instances(&self, body: &mut Vec<u8>, draft: &Draft<'_>) {
        let keys: Vec<_> = self
            .service_ids
            .iter()
            .map(|service_id| self.tenant.instances(service_id))
            .collect();
        let instances: Vec<&[u8]> = keys.iter().flat_map(|key| draft.scan_raw(key)).collect();

        let Some(port) = self.engine_port else {
            return write_list(body, "instances", &instances);
        };

        let nodes = instances.into_iter().filter_map(|text| read(text).ok());
        let nodes: Vec<_> = nodes
            .map(|node| encode(&center::at_port(node, port)))
            .collect();
        write_list(
            body,
            "instances",
            &nodes.iter().map(|text| &**text).collect::<Vec<_>>(),
        );
    }

    /// Computes the revision of the response.
    ///
    /// It changes when an instance changes or a different set of services matches, and is the same
    /// on every node.
    pub fn revision(&self, history: &str, draft: &Draft<'_>) -> String {
        let mut hash = Xxh3::new();
        hash.update(history.as_bytes());
        for service_id in &self.service_ids {
            let last_change = draft.revision(&self.tenant.instance_change(service_id));
            hash.update(service_id.as_bytes());
            hash.update(&last_change.unwrap_or_default().to_be_bytes());
        }
        format!("{:016x}", hash.digest())
    }
}

/// `GET instances?appId=&serviceName=&version=&env=&tags=&rev=`
pub fn find(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let parameter = |name| call.request.query(name).unwrap_or_default();
    let query = ["env", "appId", "serviceName", "version"].map(parameter);
    let query = ProviderQuery::new(query, parse_tags(call.request)?)?;
    let providers = find_providers(
        call,
        &DiscoveryCaller::from_call(call, draft)?,
        &query,
        draft,
    )?;
    Ok(instances_response(call, &providers, draft))
}

/// `GET microservices/{id}/instances?tags=&rev=`
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let service_id = call.parameter(1);
    validate::service_id(service_id)?;
    let tags = parse_tags(call.request)?;
    let caller = DiscoveryCaller::from_call(call, draft)?;

    if !is_visible(
        call.settings,
        &call.tenant,
        &caller,
        service_id,
        &tags,
        draft,
    )? {
        let detail =
            format!("The consumer may not use provider[{service_id}], or it has other tags.");
        return Err(RegistryError::new(ErrorCode::ServiceNotExists, detail).into());
    }

    Ok(instances_response(
        call,
        &FoundProviders::single(&call.tenant, service_id),
        draft,
    ))
}

/// `GET microservices/{id}/instances/{id}?tags=&rev=`. Its revision is that of the list.
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let tags = parse_tags(call.request)?;
    let caller = DiscoveryCaller::from_call(call, draft)?;

    let key = [call.parameter(1), call.parameter(3)];
    let (providers, instance) = find_instance(call, &caller, key, &tags, draft)?;
    Ok(conditional_response(call, &providers, draft, || {
        [b"{\"instance\":", &*instance, b"}"].concat()
    }))
}

/// Returns the provider and the stored JSON of one instance. An unknown instance is error 400017.
pub fn find_instance(
    call: &Call<'_>,
    caller: &DiscoveryCaller,
    [service_id, instance_id]: [&str; 2],
    tags: &[&str],
    draft: &Draft<'_>,
) -> Result<(FoundProviders, Vec<u8>), Failure> {
    validate::service_id(service_id)?;
    validate::instance_id(instance_id)?;

    let tenant = &call.tenant;
    let visible = is_visible(call.settings, tenant, caller, service_id, tags, draft)?;
    let key = tenant.instance(service_id, instance_id);
    let instance = if visible {
        draft.scan_raw(&key).next()
    } else {
        None
    };
    let Some(instance) = instance else {
        let detail =
            format!("provider[{service_id}] has no instance[{instance_id}] for this consumer");
        return Err(RegistryError::new(ErrorCode::InstanceNotExists, detail).into());
    };

    Ok((
        FoundProviders::single(tenant, service_id),
        instance.to_vec(),
    ))
}

/// Finds the services that match the query and that the consumer may use.
///
/// Also records that the consumer depends on them, unless they are shared with all tenants or the
/// account may not change the consumer. Fails with error 400012 if no service has this name.
pub fn find_providers(
    call: &Call<'_>,
    caller: &DiscoveryCaller,
    query: &ProviderQuery<'_>,
    draft: &mut Draft<'_>,
) -> Result<FoundProviders, Failure> {
    let ProviderQuery { app_id, name, .. } = query;
    if let Some(versions) = shared_versions(call.settings, [app_id, name], draft)? {
        let providers = select_providers(call, registry_tenant(), caller, query, versions, draft)?;
        let engine_port = if *name == center::NAME {
            call.request.engine_port()
        } else {
            None
        };
        return Ok(FoundProviders {
            engine_port,
            ..providers
        });
    }

    let environment = caller
        .consumer
        .as_ref()
        .map_or(query.environment, |consumer| &consumer.environment);
    let versions = find_versions(&call.tenant, [environment, app_id, name], draft)?;
    let providers = select_providers(call, call.tenant.clone(), caller, query, versions, draft)?;

    if let Some(consumer) = &caller.consumer
        && call.access.may_change(consumer)
    {
        draft.record_dependencies(new_dependencies(consumer, query, &providers, draft)?);
    }
    Ok(providers)
}

/// Returns the dependencies that this query reveals and that are not stored yet.
///
/// Discovery runs on any node, so it cannot write them. They are returned in the transaction, and
/// the leader stores them afterwards.
fn new_dependencies(
    consumer: &MicroService,
    query: &ProviderQuery<'_>,
    providers: &FoundProviders,
    draft: &Draft<'_>,
) -> Result<Vec<NewDependency>, Failure> {
    let FoundProviders {
        tenant,
        service_ids,
        ..
    } = providers;
    let consumer_id = &consumer.service_id;
    let is_stored = |name: [&str; 3]| {
        draft
            .revision(&tenant.provider(consumer_id, name))
            .is_some()
    };
    if is_stored([&consumer.environment, query.app_id, query.name]) {
        return Ok(Vec::new());
    }

    let mut names = BTreeSet::new();
    for service_id in service_ids {
        let service = draft.peek(&tenant.service(service_id))?;
        names.extend(service.as_ref().map(to_provider_name));
    }

    let new_names = names
        .into_iter()
        .filter(|name| !is_stored(name_parts(name)));
    Ok(new_names
        .map(|provider| NewDependency {
            tenant: tenant.clone(),
            consumer_id: consumer_id.clone(),
            provider,
        })
        .collect())
}

/// Selects the `versions` of a provider that match the query and are visible to the caller.
fn select_providers(
    call: &Call<'_>,
    tenant: Tenant,
    caller: &DiscoveryCaller,
    query: &ProviderQuery<'_>,
    versions: Vec<(String, String)>,
    draft: &Draft<'_>,
) -> Result<FoundProviders, Failure> {
    let ProviderQuery {
        app_id,
        name,
        version,
        tags,
        ..
    } = query;

    let is_unknown = versions.is_empty();
    let mut service_ids = version.select(versions);
    if is_unknown || (service_ids.is_empty() && matches!(version, VersionRule::Exact(_))) {
        let detail =
            format!("provider[{app_id}/{name}] does not exist in this environment and version");
        return Err(RegistryError::new(ErrorCode::ServiceNotExists, detail).into());
    }

    if caller.consumer.is_some() || !tags.is_empty() {
        let mut visible = Vec::new();
        for service_id in service_ids {
            if is_visible(call.settings, &tenant, caller, &service_id, tags, draft)? {
                visible.push(service_id);
            }
        }
        service_ids = visible;
    }

    Ok(FoundProviders {
        tenant,
        service_ids,
        engine_port: None,
    })
}

/// Whether the caller may use the provider, and the provider has the tags. An unknown provider is
/// error 400012.
fn is_visible(
    settings: &RegistrySettings,
    tenant: &Tenant,
    caller: &DiscoveryCaller,
    provider_id: &str,
    tags: &[&str],
    draft: &Draft<'_>,
) -> Result<bool, Failure> {
    if !caller.may_use(settings, tenant, provider_id, draft)? {
        return Ok(false);
    }

    let has_all_tags =
        |stored: BTreeMap<String, String>| tags.iter().all(|tag| stored.contains_key(*tag));
    Ok(tags.is_empty()
        || draft
            .peek(&tenant.tags(provider_id))?
            .is_some_and(has_all_tags))
}

/// Parses and validates the `tags` query parameter.
pub fn parse_tags(request: &RegistryRequest) -> Result<Vec<&str>, RegistryError> {
    let tags: Vec<&str> = request
        .query("tags")
        .unwrap_or_default()
        .split_terminator(',')
        .collect();
    if tags.len() > MAX_TAGS {
        return Err(RegistryError::invalid(format!(
            "there are {} tags, the limit is {MAX_TAGS}",
            tags.len()
        )));
    }

    for tag in &tags {
        validate::tag(tag)?;
    }
    Ok(tags)
}

/// Returns the revision that the client has cached, unless it requests a full response.
fn client_revision(request: &RegistryRequest) -> Option<&str> {
    let is_set = |name| matches!(request.query(name), Some("1" | "true"));
    if is_set("noCache") || is_set("cacheOnly") {
        return None;
    }
    request.query("rev")
}

/// Responds with the instances of these providers, or 304 if the client has them already.
fn instances_response(
    call: &Call<'_>,
    providers: &FoundProviders,
    draft: &Draft<'_>,
) -> HandlerResponse {
    conditional_response(call, providers, draft, || {
        let mut body = b"{".to_vec();
        providers.write_instances(&mut body, draft);
        body.push(b'}');
        body
    })
}

/// Responds with the body and its revision, or 304 if the client has that revision.
fn conditional_response(
    call: &Call<'_>,
    providers: &FoundProviders,
    draft: &Draft<'_>,
    body: impl FnOnce() -> Vec<u8>,
) -> HandlerResponse {
    let revision = providers.revision(&call.settings.history, draft);
    let response = if client_revision(call.request) == Some(&revision) {
        HandlerResponse::text(StatusCode::NOT_MODIFIED, "")
    } else {
        HandlerResponse::json_text(body())
    };
    response.header(REVISION, &revision)
}

#[cfg(test)]
mod tests;
