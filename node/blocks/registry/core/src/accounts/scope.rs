//! Maps a request's path to the permission that it needs, so that permissions are checked in one
//! place, before any handler runs.
//!
//! An endpoint that is not listed here needs a permission for the whole resource type. An account
//! that is limited to some services therefore cannot use a new endpoint until it is listed.
//!
//! A request that stores a name is parsed by the same function that its handler uses, so the check
//! sees exactly what will be stored, including defaults.
//!
//! A role can be limited to services with certain *labels*: environment, app and name. The
//! functions named `*_targets` return the labels of the services that a request touches.

use serde::Deserialize;

use super::routes::routes;
use crate::call::Call;
use crate::caller::{ALL_DOMAINS, ServiceLabels};
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::{ENVIRONMENTS, MicroService, MicroServiceInstance, ServiceKey};
use crate::request::{NACOS_CALL, RegistryRequest, Verb};
use crate::response::Failure;
use crate::v4::center::is_shared;
use crate::v4::input::{self, MAX_BODY};
use crate::v4::rows::VersionKey;
use crate::v4::{dependencies, services};

/// Which permission a request needs.
#[derive(Debug)]
pub enum AccessScope {
    /// Requires neither a permission nor a token.
    Open,
    /// Requires a valid token, but no permission.
    AnyAccount,
    Permission {
        resource: &'static str,
        verb: &'static str,
        reach: ScopeReach,
    },
}

/// Finds the services that a request names.
type FindServices = fn(&Call<'_>, &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure>;

/// How much of a resource type a request touches.
#[derive(Debug)]
pub enum ScopeReach {
    /// All of it, so a permission that is limited by labels is not enough.
    Whole,
    /// The handler leaves out the services that the caller does not see.
    Listed,
    /// The caller needs the verb for each of these services.
    Services(FindServices),
    /// A registration, for which the caller also needs `update`: it replaces instances and serves
    /// as their heartbeat.
    Registration(FindServices),
    /// The caller needs the verb for the consumers, and `get` for the providers.
    Dependencies {
        consumers: FindServices,
        providers: FindServices,
    },
}

impl AccessScope {
    pub fn for_request(request: &RegistryRequest) -> Self {
        let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
        let verb = request.verb.unwrap_or(Verb::Delete);

        if let ["v4", rest @ ..] = &*path
            && routes(rest).is_some()
        {
            return match rest {
                ["token"] => AccessScope::Open,
                ["self-perms"] | ["accounts", _, "password" | "access-keys", ..] => {
                    AccessScope::AnyAccount
                }
                ["roles", ..] => whole_resource("role", verb),
                _ => whole_resource("account", verb),
            };
        }

        match &*path {
            ["v4", _, "registry", rest @ ..] | ["registry", "v3", rest @ ..] => {
                registry_scope(verb, rest)
            }
            ["v4", _, "govern", "microservices" | "apps"] | ["pop", ..] => {
                service_scope(verb, ScopeReach::Listed)
            }
            ["v4", _, "govern", "microservices", _] => {
                service_scope(verb, ScopeReach::Services(path_targets))
            }
            ["v4", _, "govern", ..] => whole_resource("service", verb),
            ["version" | "health"] | ["v1", "health"] | ["v1", "syncer", "health"] => {
                AccessScope::Open
            }
            ["v3", "auth", "tokens"] | ["nacos", ..] => AccessScope::Open,
            [NACOS_CALL, "services", _] => service_scope(verb, ScopeReach::Listed),
            [NACOS_CALL, "services" | "instances" | "heartbeats", ..] if verb == Verb::Post => {
                service_scope(verb, ScopeReach::Registration(nacos_targets))
            }
            [NACOS_CALL, "services" | "instances" | "definitions", ..] => {
                service_scope(verb, ScopeReach::Services(nacos_targets))
            }
            ["v1", _, "gov", ..] => whole_resource("governance", verb),
            ["v1", _, "kie", ..] | [NACOS_CALL, "configs", ..] => whole_resource("config", verb),
            _ => whole_resource("ops", verb),
        }
    }
}

/// Returns the domain that the account must have, or `None` if the handler looks up the domain and
/// checks it itself.
pub fn required_domain<'c>(call: &'c Call<'_>) -> Option<&'c str> {
    let path: Vec<&str> = call.request.path.iter().map(String::as_str).collect();
    match &*path {
        // Accounts and roles apply to all domains.
        ["v4", rest @ ..] if routes(rest).is_some() => Some(ALL_DOMAINS),
        ["pop", ..] | ["v2", _, "enginemgr", ..] => None,
        _ => Some(&call.tenant.domain),
    }
}

fn whole_resource(resource: &'static str, verb: Verb) -> AccessScope {
    AccessScope::Permission {
        resource,
        verb: verb_name(verb),
        reach: ScopeReach::Whole,
    }
}

fn service_scope(verb: Verb, reach: ScopeReach) -> AccessScope {
    AccessScope::Permission {
        resource: "service",
        verb: verb_name(verb),
        reach,
    }
}

/// The name of the verb in permissions.
fn verb_name(verb: Verb) -> &'static str {
    match verb {
        Verb::Get => "get",
        Verb::Post => "create",
        Verb::Put => "update",
        Verb::Delete => "delete",
    }
}

/// Returns the scope of a ServiceComb registry endpoint. `path` is relative to the API's root.
fn registry_scope(verb: Verb, path: &[&str]) -> AccessScope {
    let request_verb = verb_name(verb);
    let (resource, verb, reach) = match (verb, path) {
        (Verb::Get, ["version"] | ["health", ..]) => return AccessScope::Open,
        (Verb::Get, ["microservices"]) => ("service", request_verb, ScopeReach::Listed),
        (Verb::Post, ["microservices"]) => (
            "service",
            request_verb,
            ScopeReach::Services(creation_targets),
        ),
        (Verb::Delete, ["microservices"]) => (
            "service",
            request_verb,
            ScopeReach::Services(deletion_targets),
        ),
        // A websocket that keeps the instance alive.
        (Verb::Get, ["microservices", _, "instances", _, "heartbeat"]) => {
            ("service", "update", ScopeReach::Services(path_targets))
        }
        (_, ["microservices", _, "schemas", ..]) => (
            "service/schema",
            request_verb,
            ScopeReach::Services(path_targets),
        ),
        (_, ["microservices", _, ..]) => {
            ("service", request_verb, ScopeReach::Services(path_targets))
        }
        (Verb::Get, ["existence"]) => (
            "service",
            request_verb,
            ScopeReach::Services(existence_targets),
        ),
        (Verb::Get, ["instances"]) => (
            "service",
            request_verb,
            ScopeReach::Services(discovery_targets),
        ),
        (Verb::Post, ["instances", "action"]) => (
            "service",
            "get",
            ScopeReach::Services(batch_discovery_targets),
        ),
        (Verb::Put, ["heartbeats"]) => (
            "service",
            request_verb,
            ScopeReach::Services(heartbeat_targets),
        ),
        (_, ["dependencies"]) => (
            "service",
            request_verb,
            ScopeReach::Dependencies {
                consumers,
                providers,
            },
        ),
        _ => ("service", request_verb, ScopeReach::Whole),
    };

    AccessScope::Permission {
        resource,
        verb,
        reach,
    }
}

fn labels_by_id(
    call: &Call<'_>,
    service_id: &str,
    draft: &Draft<'_>,
) -> Result<ServiceLabels, Failure> {
    let service = draft.peek(&call.tenant.service(service_id))?;
    let unknown = || {
        RegistryError::new(
            ErrorCode::Unauthorized,
            format!("there is no service {service_id}"),
        )
    };
    Ok(ServiceLabels::from_service(&service.ok_or_else(unknown)?))
}

fn path_targets(call: &Call<'_>, draft: &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure> {
    Ok(vec![labels_by_id(call, call.parameter(1), draft)?])
}

/// Returns the services that a lookup of this name finds: those with the name or, failing that,
/// those with it as their alias.
fn labels_by_name(
    call: &Call<'_>,
    key: ServiceKey,
    draft: &Draft<'_>,
) -> Result<Vec<ServiceLabels>, Failure> {
    let ServiceKey {
        environment,
        app_id,
        service_name,
        ..
    } = key;

    let versions = call
        .tenant
        .versions_of_name(&environment, &app_id, &service_name);
    if draft.has_prefix(&versions) {
        return Ok(vec![ServiceLabels {
            environment,
            app_id,
            service_name,
        }]);
    }
    labels_by_alias(call, [&environment, &app_id, &service_name], draft)
}

/// Returns all service versions with this alias. If there are none, returns the service that
/// clients mean by the alias: `shop:stock` is the service `stock` of the application `shop`.
fn labels_by_alias(
    call: &Call<'_>,
    [environment, app_id, alias]: [&str; 3],
    draft: &Draft<'_>,
) -> Result<Vec<ServiceLabels>, Failure> {
    let ids = draft.scan(&call.tenant.versions_of_alias(environment, app_id, alias))?;
    if !ids.is_empty() {
        return ids
            .iter()
            .map(|service_id| labels_by_id(call, service_id, draft))
            .collect();
    }

    let (app_id, name) = alias.split_once(':').unwrap_or((app_id, alias));
    Ok(vec![labels([environment, app_id, name].map(str::to_owned))])
}

fn labels([environment, app_id, service_name]: [String; 3]) -> ServiceLabels {
    ServiceLabels {
        environment,
        app_id,
        service_name,
    }
}

/// Returns the services that `GET /existence` refers to.
fn existence_targets(call: &Call<'_>, draft: &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure> {
    let query = |name| call.request.query(name).unwrap_or_default();
    if query("type") == "schema" {
        return Ok(vec![labels_by_id(call, query("serviceId"), draft)?]);
    }

    let [environment, app_id, service_name] =
        [query("env"), query("appId"), query("serviceName")].map(str::to_owned);
    let key = ServiceKey {
        environment,
        app_id,
        service_name,
        ..Default::default()
    };
    labels_by_name(call, key, draft)
}

/// Returns the services that `GET /instances` looks up. A lookup always uses the consumer's
/// environment, even if the request names a different one.
fn discovery_targets(call: &Call<'_>, draft: &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure> {
    let query = |name| call.request.query(name).unwrap_or_default().to_owned();
    let key = ServiceKey {
        environment: query("env"),
        app_id: query("appId"),
        service_name: query("serviceName"),
        ..Default::default()
    };
    labels_by_name(call, with_consumer_environment(call, key, draft)?, draft)
}

fn with_consumer_environment(
    call: &Call<'_>,
    key: ServiceKey,
    draft: &Draft<'_>,
) -> Result<ServiceKey, Failure> {
    let consumer = call
        .consumer()
        .map(|service_id| draft.peek(&call.tenant.service(service_id)))
        .transpose()?;
    Ok(match consumer.flatten() {
        Some(MicroService { environment, .. }) => ServiceKey { environment, ..key },
        None => key,
    })
}

fn creation_targets(call: &Call<'_>, draft: &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure> {
    let (service, ..) = services::parse_create_body(call)?;
    touched_by_creation(call, service, draft)
}

/// Returns the services that a Nacos call affects. A registration also creates the service.
fn nacos_targets(call: &Call<'_>, draft: &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure> {
    let [app_id, service_name] = [1, 2].map(|index| call.parameter(index).to_owned());
    let service = MicroService {
        app_id,
        service_name,
        ..MicroService::default()
    };

    if call.request.verb == Some(Verb::Post) {
        touched_by_creation(call, service, draft)
    } else {
        Ok(vec![ServiceLabels::from_service(&service)])
    }
}

/// Returns the service to be created, and every service whose calls it would receive.
fn touched_by_creation(
    call: &Call<'_>,
    service: MicroService,
    draft: &Draft<'_>,
) -> Result<Vec<ServiceLabels>, Failure> {
    let mut touched = vec![ServiceLabels::from_service(&service)];
    // A service that exists keeps its id and its alias, so registering it again touches no other.
    if draft
        .revision(&call.tenant.service_name(VersionKey::for_service(&service)))
        .is_some()
    {
        return Ok(touched);
    }
    if services::has_id_of_another(&call.tenant, &service) {
        let detail = "the registry may give this serviceId to another service: leave it out";
        return Err(RegistryError::new(ErrorCode::NoPermission, detail).into());
    }

    let is_shared = is_shared(call.settings, &call.tenant, &service);
    let MicroService {
        environment,
        app_id,
        service_name,
        alias,
        ..
    } = service;
    if !alias.is_empty() {
        touched.extend(labels_by_alias(
            call,
            [&environment, &app_id, &alias],
            draft,
        )?);
    }
    // A name takes precedence over an equal alias, so it would take that service's calls.
    let key = ServiceKey {
        environment,
        app_id,
        service_name,
        ..Default::default()
    };
    touched.extend(labels_by_name(call, key, draft)?);
    if !is_shared {
        return Ok(touched);
    }

    // Consumers of every environment find a shared service.
    let in_every_environment = |service: ServiceLabels| {
        ENVIRONMENTS.map(|environment| ServiceLabels {
            environment: environment.to_owned(),
            ..service.clone()
        })
    };
    Ok(touched.into_iter().flat_map(in_every_environment).collect())
}

/// The part of a batch deletion's body that names services.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BatchDeletionBody {
    service_ids: Vec<String>,
}

fn deletion_targets(call: &Call<'_>, draft: &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure> {
    let BatchDeletionBody { service_ids } = input::parse_body(call, MAX_BODY)?;
    service_ids
        .iter()
        .map(|service_id| labels_by_id(call, service_id, draft))
        .collect()
}

/// The part of a batch heartbeat's body that names services.
#[derive(Default, Deserialize)]
#[serde(default)]
struct BatchHeartbeatBody {
    instances: Vec<MicroServiceInstance>,
}

fn heartbeat_targets(call: &Call<'_>, draft: &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure> {
    let BatchHeartbeatBody { instances } = input::parse_body(call, MAX_BODY)?;
    instances
        .iter()
        .map(|instance| labels_by_id(call, &instance.service_id, draft))
        .collect()
}

/// The part of a batch discovery's body that names services.
#[derive(Default, Deserialize)]
#[serde(default)]
struct BatchDiscoveryBody {
    services: Vec<BatchDiscoveryItem>,
    instances: Vec<BatchDiscoveryItem>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BatchDiscoveryItem {
    service: ServiceKey,
    instance: MicroServiceInstance,
}

fn batch_discovery_targets(
    call: &Call<'_>,
    draft: &Draft<'_>,
) -> Result<Vec<ServiceLabels>, Failure> {
    let BatchDiscoveryBody {
        services,
        instances,
    } = input::parse_body(call, MAX_BODY)?;

    let mut targets = Vec::new();
    for BatchDiscoveryItem { service, .. } in services {
        let key = with_consumer_environment(call, service, draft)?;
        targets.extend(labels_by_name(call, key, draft)?);
    }
    for BatchDiscoveryItem { instance, .. } in instances {
        targets.push(labels_by_id(call, &instance.service_id, draft)?);
    }
    Ok(targets)
}

fn consumers(call: &Call<'_>, _: &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure> {
    let declared = dependencies::read_declared(call)?.into_iter();
    Ok(declared
        .map(|(key, _)| labels([key.environment, key.app_id, key.service_name]))
        .collect())
}

fn providers(call: &Call<'_>, _: &Draft<'_>) -> Result<Vec<ServiceLabels>, Failure> {
    Ok(dependencies::read_declared(call)?
        .into_iter()
        .flat_map(|(_, providers)| providers)
        .map(labels)
        .collect())
}
