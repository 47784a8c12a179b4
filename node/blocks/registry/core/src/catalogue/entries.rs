//! Turns the services of the registry into the *entries* that the catalogue shows.
//!
//! The catalogue imitates Alibaba's Serverless App Engine (SAE), where each Dubbo interface counts
//! as a service. So one registered service may give many entries. A *contract* is a stored
//! description of a service's API.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::dubbo::{CONSUMER_PREFIX, InterfaceFinder, PublishedInterface, is_dubbo_instance};
use super::query;
use crate::applications::{Application, application_services_prefix};
use crate::call::Call;
use crate::contract::{self, DubboService};
use crate::draft::Draft;
use crate::keys::{RegistryTable, RowKey};
use crate::model::{ENVIRONMENTS, MicroService, MicroServiceInstance, RESERVED_PROPERTY_PREFIX};
use crate::response::Failure;
use crate::tenant::Tenant;
use crate::v4::center::is_center;

pub const DUBBO: &str = "dubbo";
pub const SPRING_CLOUD: &str = "springCloud";

/// One version of a service or, for a Dubbo provider, one interface with one group and version.
pub struct CatalogueEntry {
    pub application: Application,
    /// Shared, because a provider may have thousands of interfaces.
    pub service: Rc<MicroService>,
    /// Id and digest of each contract.
    pub contracts: Vec<(String, String)>,
    /// The id of the configuration value in which Dubbo has published the interface.
    pub definition_id: Option<String>,
    dubbo: Option<DubboService>,
}

/// Returns the services of an application that the caller sees, in the order of environment, name
/// and version.
pub fn for_application<'d>(
    application: &Application,
    call: &'d Call<'_>,
    draft: &'d Draft<'_>,
) -> Result<impl Iterator<Item = Result<CatalogueEntry, Failure>> + use<'d>, Failure> {
    let mut ids = Vec::new();
    for environment in ENVIRONMENTS {
        ids.extend(draft.scan(&application_services_prefix(application, environment))?);
    }
    read_all(application.tenant(), ids, call, draft)
}

/// Returns the services of a tenant that the caller sees, in the order of environment, application,
/// name and version.
pub fn for_tenant<'d>(
    tenant: Tenant,
    call: &'d Call<'_>,
    draft: &'d Draft<'_>,
) -> Result<impl Iterator<Item = Result<CatalogueEntry, Failure>> + use<'d>, Failure> {
    let ids = draft.scan(&tenant_services_prefix(&tenant))?;
    read_all(tenant, ids, call, draft)
}

/// Reads the entries of the services with these ids, or refuses a domain that the caller may not
/// use.
///
/// The registry's own service is skipped, since it belongs to no user application. The query
/// parameter `Environment`, an extension of the SAE API, filters by environment.
fn read_all<'d>(
    tenant: Tenant,
    ids: Vec<String>,
    call: &'d Call<'_>,
    draft: &'d Draft<'_>,
) -> Result<impl Iterator<Item = Result<CatalogueEntry, Failure>> + use<'d>, Failure> {
    let access = &call.access;
    let environment = query::optional(call, "Environment");
    access.check_domain(&tenant.domain)?;

    let finder = InterfaceFinder::new(tenant.clone(), access, draft);
    let read = move |service_id: String| -> Result<Vec<CatalogueEntry>, Failure> {
        let is_visible = |service: &MicroService| {
            let in_environment = environment.is_none_or(|filter| filter == service.environment);
            in_environment
                && access.may_see(service)
                && !is_center(&tenant, service)
                && !service.service_name.starts_with(CONSUMER_PREFIX)
        };
        let service = draft.peek(&tenant.service(&service_id))?.filter(is_visible);
        match service {
            Some(service) => CatalogueEntry::read(&tenant, &Rc::new(service), &finder, draft),
            None => Ok(Vec::new()),
        }
    };

    Ok(ids.into_iter().map(read).flat_map(|entries| match entries {
        Ok(entries) => entries.into_iter().map(Ok).collect::<Vec<_>>(),
        Err(failure) => vec![Err(failure)],
    }))
}

impl CatalogueEntry {
    /// Returns a service's entries: one for each Dubbo interface, and one for all other contracts.
    fn read(
        tenant: &Tenant,
        service: &Rc<MicroService>,
        finder: &InterfaceFinder<'_>,
        draft: &Draft<'_>,
    ) -> Result<Vec<Self>, Failure> {
        let application = Application::new(tenant, &service.app_id);
        let entry = |contracts: Vec<(String, String)>, dubbo: Option<DubboService>| Self {
            application: application.clone(),
            service: service.clone(),
            contracts,
            definition_id: None,
            dubbo,
        };

        let mut entries: Vec<Self> = Vec::new();
        let mut plain_contracts = Vec::new();
        for (mut key_parts, record) in draft.scan_with_keys(&tenant.schemas(&service.service_id))? {
            let dubbo = draft.peek(&contract::dubbo_key(&record.digest))?;
            let contract = (key_parts.pop().unwrap_or_default(), record.digest);
            let existing = entries.iter().position(|existing| existing.dubbo == dubbo);
            match (dubbo, existing) {
                (None, _) => plain_contracts.push(contract),
                (Some(dubbo), None) => entries.push(entry(vec![contract], Some(dubbo))),
                // Interfaces without a name cannot be told apart, so they share an entry.
                (
                    Some(DubboService {
                        interface: None, ..
                    }),
                    Some(index),
                ) => entries[index].contracts.push(contract),
                // The same interface over a different protocol: the first contract is enough.
                (Some(_), Some(_)) => {}
            }
        }

        let mut has_plain_entry = entries.is_empty();
        if service.is_from_nacos() && entries.is_empty() {
            let instances =
                Deployment::new(draft.scan(&tenant.instances(&service.service_id))?).instances;
            let (dubbo_instances, plain): (Vec<_>, Vec<_>) = instances
                .into_iter()
                .partition(|instance| is_dubbo_instance(service, instance));
            let interfaces = finder.find(service, &dubbo_instances)?;
            has_plain_entry = interfaces.is_none() || !plain.is_empty();
            for PublishedInterface {
                service,
                definition_id,
            } in interfaces.into_iter().flatten()
            {
                entries.push(Self {
                    definition_id,
                    ..entry(Vec::new(), Some(service))
                });
            }
        }

        if has_plain_entry || !plain_contracts.is_empty() {
            entries.push(entry(plain_contracts, None));
        }
        Ok(entries)
    }

    /// The name of the Dubbo interface, or else of the service.
    pub fn name(&self) -> &str {
        self.dubbo
            .as_ref()
            .and_then(|dubbo| dubbo.interface.as_ref())
            .unwrap_or(&self.service.service_name)
    }

    /// Whether Dubbo has registered this entry in Nacos.
    pub fn is_published_in_nacos(&self) -> bool {
        self.dubbo.is_some() && self.contracts.is_empty()
    }

    /// Whether this is the name of the entry, of its service, or of its Dubbo application.
    pub fn has_name(&self, name: &str) -> bool {
        let application = self
            .dubbo
            .as_ref()
            .and_then(|dubbo| dubbo.application.as_deref());
        name == self.name() || name == self.service.service_name || Some(name) == application
    }

    pub fn service_type(&self) -> &str {
        let uses_dubbo = self
            .service
            .framework
            .as_ref()
            .is_some_and(|framework| framework.name.eq_ignore_ascii_case(DUBBO));
        let default = if self.dubbo.is_some() || uses_dubbo {
            DUBBO
        } else {
            SPRING_CLOUD
        };

        self.service
            .properties
            .get("serviceType")
            .map_or(default, String::as_str)
    }

    pub fn group<'e>(&'e self, deployment: &'e Deployment) -> &'e str {
        let defined = self.dubbo.as_ref().and_then(|dubbo| dubbo.group.as_ref());
        let instance_group = || deployment.instances.first()?.properties.get("group");
        let group = defined
            .or_else(instance_group)
            .or_else(|| self.service.properties.get("group"));
        let default = if self.service_type() == DUBBO {
            "DEFAULT_GROUP"
        } else {
            SPRING_CLOUD
        };
        group.map_or(default, String::as_str)
    }

    pub fn version(&self) -> &str {
        self.dubbo
            .as_ref()
            .and_then(|dubbo| dubbo.version.as_ref())
            .unwrap_or(&self.service.version)
    }

    pub fn dubbo_application(&self) -> &str {
        let defined = self
            .dubbo
            .as_ref()
            .and_then(|dubbo| dubbo.application.as_ref());
        defined.unwrap_or(&self.application.name)
    }

    /// Ranks an entry among those with the same name. The catalogue shows the highest.
    ///
    /// An entry with a running instance ranks first, then one with any instance, then the one
    /// nearest to production.
    pub fn rank(&self, deployment: &Deployment) -> (bool, bool, Option<usize>) {
        let environment = ENVIRONMENTS
            .iter()
            .position(|name| *name == self.service.environment);
        let is_running = deployment
            .instances
            .iter()
            .any(|instance| instance.status == "UP");
        (is_running, !deployment.instances.is_empty(), environment)
    }

    pub fn deployment(&self, draft: &Draft<'_>) -> Result<Deployment, Failure> {
        let tenant = self.application.tenant();
        let mut instances = draft.scan(&tenant.instances(&self.service.service_id))?;
        if self.service.is_from_nacos() {
            instances.retain(|instance| {
                is_dubbo_instance(&self.service, instance) == self.dubbo.is_some()
            });
        }
        Ok(Deployment::new(instances))
    }

    /// Returns the properties of the service and of its newest instance. Where instances differ,
    /// the newest one counts.
    pub fn properties(&self, deployment: &Deployment) -> BTreeMap<String, String> {
        let newest = deployment.instances.first();
        let mut properties = self.properties_with(newest);

        // SAE shows these two for every instance.
        if newest.is_some() {
            properties
                .entry("side".to_owned())
                .or_insert_with(|| "provider".to_owned());
        }
        if let Some(endpoint) = deployment.endpoint() {
            properties
                .entry("port".to_owned())
                .or_insert_with(|| endpoint.port.to_string());
        }
        properties
    }

    /// Returns the properties of the service, overridden by those of `instance`.
    pub fn properties_with(
        &self,
        instance: Option<&MicroServiceInstance>,
    ) -> BTreeMap<String, String> {
        let mut properties = BTreeMap::new();
        // A client of Nacos gives its service no properties, so any that it has are internal.
        if !self.service.is_from_nacos() {
            for (name, value) in &self.service.properties {
                properties.insert(name.clone(), value.clone());
            }
        }

        if let Some(instance) = instance {
            for (name, value) in &instance.properties {
                if !name.starts_with(RESERVED_PROPERTY_PREFIX) {
                    properties.insert(name.clone(), value.clone());
                }
            }
        }
        properties
    }
}

/// The instances of an entry.
#[derive(Debug, Default)]
pub struct Deployment {
    /// The instances, newest first.
    pub instances: Vec<MicroServiceInstance>,
    /// The port and protocol of each endpoint.
    pub ports: BTreeSet<(u16, String)>,
}

impl Deployment {
    fn new(mut instances: Vec<MicroServiceInstance>) -> Self {
        instances.sort_by_cached_key(|instance| {
            Reverse((
                parse_seconds(&instance.timestamp),
                instance.instance_id.clone(),
            ))
        });

        let endpoints = instances.iter().flat_map(|instance| &instance.endpoints);
        let ports = endpoints
            .filter_map(|text| Endpoint::parse(text))
            .map(|endpoint| (endpoint.port, endpoint.protocol()));
        Self {
            ports: ports.collect(),
            instances,
        }
    }

    /// Returns the first valid endpoint of the newest instance.
    fn endpoint(&self) -> Option<Endpoint<'_>> {
        self.instances
            .first()?
            .endpoints
            .iter()
            .find_map(|text| Endpoint::parse(text))
    }

    /// Returns the protocol of the newest instance.
    pub fn protocol(&self) -> Option<String> {
        self.endpoint().map(Endpoint::protocol)
    }

    /// Returns the distinct ports in ascending order.
    pub fn port_numbers(&self) -> Vec<u16> {
        let mut ports: Vec<u16> = self.ports.iter().map(|(port, _)| *port).collect();
        ports.dedup();
        ports
    }
}

/// An address such as `rest://10.0.0.1:8080?sslEnabled=true`. The slashes are optional.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint<'e> {
    scheme: &'e str,
    pub host: &'e str,
    pub port: u16,
}

impl<'e> Endpoint<'e> {
    pub fn parse(text: &'e str) -> Option<Self> {
        let (scheme, rest) = text.split_once(':')?;
        let (host, port) = rest
            .trim_start_matches('/')
            .split(['/', '?'])
            .next()?
            .rsplit_once(':')?;
        Some(Self {
            scheme,
            host: host.trim_matches(['[', ']']),
            port: port.parse().ok()?,
        })
    }

    fn protocol(self) -> String {
        if self.scheme == "rest" {
            "HTTP".to_owned()
        } else {
            self.scheme.to_uppercase()
        }
    }
}

/// Parses a stored timestamp as seconds since the Unix epoch. Returns 0 if it is invalid.
pub fn parse_seconds(timestamp: &str) -> i64 {
    timestamp.parse().unwrap_or(0)
}

/// Returns the key prefix for the ids of all services of a tenant.
fn tenant_services_prefix(tenant: &Tenant) -> RowKey<String> {
    RowKey::new(
        RegistryTable::ServiceName,
        &[&tenant.domain, &tenant.project],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_split_into_their_parts() {
        let read = |text| {
            Endpoint::parse(text)
                .map(|endpoint| (endpoint.protocol(), endpoint.host, endpoint.port))
        };
        let http = |host, port| Some(("HTTP".to_owned(), host, port));
        assert_eq!(read("rest:127.0.0.1:8080"), http("127.0.0.1", 8080));
        assert_eq!(
            read("rest://127.0.0.1:8080/?sslEnabled=true&x=a:1"),
            http("127.0.0.1", 8080)
        );
        assert_eq!(read("rest://[::1]:80"), http("::1", 80));
        assert_eq!(read("highway://a:1"), Some(("HIGHWAY".to_owned(), "a", 1)));
        for invalid in [
            "",
            "a",
            "127.0.0.1:8080",
            "rest://a",
            "rest://a:",
            "rest://a:70000",
            "rest://[::1]",
        ] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }
}
