//! Services of the registry, as the catalogue shows them.

use std::collections::{BTreeMap, BTreeSet};

use super::query;
use crate::answer::Failure;
use crate::applications::{Application, services_of_application};
use crate::call::Call;
use crate::contract::{self, DubboService};
use crate::draft::Draft;
use crate::keys::{RegistryTable, RowKey};
use crate::model::{ENVIRONMENTS, MicroService, MicroServiceInstance};
use crate::tenant::Tenant;
use crate::v4::center::is_center;

pub const DUBBO: &str = "dubbo";
pub const SPRING_CLOUD: &str = "springCloud";

/// One version of a service. Of a Dubbo provider: one interface with one group and version.
pub struct CatalogueEntry {
    pub application: Application,
    pub service: MicroService,
    /// Id and digest of each contract.
    pub contracts: Vec<(String, String)>,
    dubbo: Option<DubboService>,
}

/// The services of an application that the caller sees, in the order of environment, name and version.
pub fn of_application<'d>(
    application: &Application,
    call: &'d Call<'_>,
    draft: &'d Draft<'_>,
) -> Result<impl Iterator<Item = Result<CatalogueEntry, Failure>> + use<'d>, Failure> {
    let mut ids = Vec::new();
    for environment in ENVIRONMENTS {
        ids.extend(draft.below(&services_of_application(application, environment))?);
    }
    read_all(application.tenant(), ids, call, draft)
}

/// The services of a tenant that the caller sees, in the order of environment, application, name and version.
pub fn of_tenant<'d>(
    tenant: Tenant,
    call: &'d Call<'_>,
    draft: &'d Draft<'_>,
) -> Result<impl Iterator<Item = Result<CatalogueEntry, Failure>> + use<'d>, Failure> {
    let ids = draft.below(&services_of_tenant(&tenant))?;
    read_all(tenant, ids, call, draft)
}

/// Refuses a domain that the caller lacks. Leaves out the registry's own service, which belongs to no application of a
/// user. `Environment` in the query is not in the original: it leaves out the services of other environments.
fn read_all<'d>(
    tenant: Tenant,
    ids: Vec<String>,
    call: &'d Call<'_>,
    draft: &'d Draft<'_>,
) -> Result<impl Iterator<Item = Result<CatalogueEntry, Failure>> + use<'d>, Failure> {
    let (access, environment) = (&call.access, query::optional(call, "Environment"));
    access.check_domain(&tenant.domain)?;
    let read = move |service_id: String| -> Result<Vec<CatalogueEntry>, Failure> {
        let is_shown = |service: &MicroService| {
            let is_wanted = environment.is_none_or(|wanted| wanted == service.environment);
            is_wanted && access.sees(service) && !is_center(&tenant, service)
        };
        let service = draft.peek(&tenant.service(&service_id))?.filter(is_shown);
        service.map_or(Ok(Vec::new()), |service| CatalogueEntry::read(&tenant, &service, draft))
    };
    Ok(ids.into_iter().map(read).flat_map(|entries| match entries {
        Ok(entries) => entries.into_iter().map(Ok).collect::<Vec<_>>(),
        Err(failure) => vec![Err(failure)],
    }))
}

impl CatalogueEntry {
    /// One entry for each Dubbo interface, and one for all other contracts. A service has at least one.
    fn read(tenant: &Tenant, service: &MicroService, draft: &Draft<'_>) -> Result<Vec<Self>, Failure> {
        let application = Application::of(tenant, &service.app_id);
        let entry = |contracts: Vec<(String, String)>, dubbo: Option<DubboService>| Self {
            application: application.clone(),
            service: service.clone(),
            contracts,
            dubbo,
        };
        let (mut entries, mut others): (Vec<Self>, _) = (Vec::new(), Vec::new());
        for (mut texts, record) in draft.keyed_below(&tenant.schemas(&service.service_id))? {
            let dubbo = draft.peek(&contract::dubbo_key(&record.digest))?;
            let contract = (texts.pop().unwrap_or_default(), record.digest);
            let known = entries.iter().position(|known| known.dubbo == dubbo);
            match (dubbo, known) {
                (None, _) => others.push(contract),
                (Some(dubbo), None) => entries.push(entry(vec![contract], Some(dubbo))),
                // Without their names, interfaces cannot be told apart.
                (Some(DubboService { interface: None, .. }), Some(at)) => entries[at].contracts.push(contract),
                // The provider serves the same interface with another protocol.
                (Some(_), Some(_)) => {}
            }
        }
        if entries.is_empty() || !others.is_empty() {
            entries.push(entry(others, None));
        }
        Ok(entries)
    }

    /// The name of the Dubbo interface, or else of the service.
    pub fn name(&self) -> &str {
        self.dubbo.as_ref().and_then(|dubbo| dubbo.interface.as_ref()).unwrap_or(&self.service.service_name)
    }

    pub fn service_type(&self) -> &str {
        let is_of_dubbo = self.service.framework.as_ref().is_some_and(|one| one.name.eq_ignore_ascii_case(DUBBO));
        let default = if self.dubbo.is_some() || is_of_dubbo { DUBBO } else { SPRING_CLOUD };
        self.service.properties.get("serviceType").map_or(default, String::as_str)
    }

    pub fn group<'e>(&'e self, deployment: &'e Deployment) -> &'e str {
        let defined = self.dubbo.as_ref().and_then(|dubbo| dubbo.group.as_ref());
        let of_instance = || deployment.newest.as_ref()?.properties.get("group");
        let group = defined.or_else(of_instance).or_else(|| self.service.properties.get("group"));
        let default = if self.service_type() == DUBBO { "DEFAULT_GROUP" } else { SPRING_CLOUD };
        group.map_or(default, String::as_str)
    }

    pub fn version(&self) -> &str {
        self.dubbo.as_ref().and_then(|dubbo| dubbo.version.as_ref()).unwrap_or(&self.service.version)
    }

    pub fn dubbo_application(&self) -> &str {
        let defined = self.dubbo.as_ref().and_then(|dubbo| dubbo.application.as_ref());
        defined.unwrap_or(&self.application.name)
    }

    /// Of several entries with the same name, the catalogue shows the one with the highest rank: one that runs, and
    /// then the one nearest to production.
    pub fn rank(&self, deployment: &Deployment) -> (bool, bool, Option<usize>) {
        let environment = ENVIRONMENTS.iter().position(|name| *name == self.service.environment);
        (deployment.is_running, deployment.count > 0, environment)
    }

    pub fn deployment(&self, draft: &Draft<'_>) -> Result<Deployment, Failure> {
        Ok(Deployment::of(draft.below(&self.application.tenant().instances(&self.service.service_id))?))
    }

    /// The properties of the service and of its newest instance. Where instances differ, the newest one counts.
    pub fn properties(&self, deployment: &Deployment) -> BTreeMap<String, String> {
        let of_instance = deployment.newest.iter().flat_map(|instance| &instance.properties);
        let all = self.service.properties.iter().chain(of_instance);
        all.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

/// A summary of the instances of a service.
#[derive(Debug, Default)]
pub struct Deployment {
    pub count: usize,
    /// Whether an instance is up.
    pub is_running: bool,
    pub newest: Option<MicroServiceInstance>,
    /// Port and protocol.
    pub ports: BTreeSet<(u16, String)>,
}

impl Deployment {
    fn of(instances: Vec<MicroServiceInstance>) -> Self {
        let endpoints = instances.iter().flat_map(|instance| &instance.endpoints);
        let ports =
            endpoints.filter_map(|text| Endpoint::read(text)).map(|endpoint| (endpoint.port, endpoint.protocol()));
        Self {
            count: instances.len(),
            is_running: instances.iter().any(|instance| instance.status == "UP"),
            ports: ports.collect(),
            newest: instances
                .into_iter()
                .max_by_key(|instance| (seconds(&instance.timestamp), instance.instance_id.clone())),
        }
    }

    /// Of the newest instance.
    pub fn protocol(&self) -> Option<String> {
        let endpoint = self.newest.as_ref()?.endpoints.iter().find_map(|text| Endpoint::read(text));
        endpoint.map(|endpoint| endpoint.protocol())
    }

    /// Each once, ascending.
    pub fn port_numbers(&self) -> Vec<u16> {
        let mut ports: Vec<u16> = self.ports.iter().map(|(port, _)| *port).collect();
        ports.dedup();
        ports
    }
}

/// An address such as `rest://10.0.0.1:8080?sslEnabled=true`, also without the slashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint<'e> {
    scheme: &'e str,
    pub host: &'e str,
    pub port: u16,
}

impl<'e> Endpoint<'e> {
    pub fn read(text: &'e str) -> Option<Self> {
        let (scheme, rest) = text.split_once(':')?;
        let (host, port) = rest.trim_start_matches('/').split(['/', '?']).next()?.rsplit_once(':')?;
        Some(Self { scheme, host: host.trim_matches(['[', ']']), port: port.parse().ok()? })
    }

    fn protocol(self) -> String {
        if self.scheme == "rest" { "HTTP".to_owned() } else { self.scheme.to_uppercase() }
    }
}

/// Seconds since the Unix epoch, of a text in a row.
pub fn seconds(timestamp: &str) -> i64 {
    timestamp.parse().unwrap_or(0)
}

/// The ids of all services of a tenant.
fn services_of_tenant(tenant: &Tenant) -> RowKey<String> {
    RowKey::new(RegistryTable::ServiceName, &[&tenant.domain, &tenant.project])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_split_into_their_parts() {
        let read = |text| Endpoint::read(text).map(|endpoint| (endpoint.protocol(), endpoint.host, endpoint.port));
        let http = |host, port| Some(("HTTP".to_owned(), host, port));
        assert_eq!(read("rest:127.0.0.1:8080"), http("127.0.0.1", 8080));
        assert_eq!(read("rest://127.0.0.1:8080/?sslEnabled=true&x=a:1"), http("127.0.0.1", 8080));
        assert_eq!(read("rest://[::1]:80"), http("::1", 80));
        assert_eq!(read("highway://a:1"), Some(("HIGHWAY".to_owned(), "a", 1)));
        for invalid in ["", "a", "127.0.0.1:8080", "rest://a", "rest://a:", "rest://a:70000", "rest://[::1]"] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }
}
