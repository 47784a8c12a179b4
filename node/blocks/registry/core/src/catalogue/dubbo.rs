//! Finds the interfaces and methods of Dubbo providers that register with Nacos, for the catalogue.
//!
//! A provider registers each interface as `providers:interface:version:group`, or its application
//! under its name, or both. It publishes the definition of each interface as the configuration
//! `interface:version:group:provider:application`. The catalogue shows an interface once: with the
//! instances of the first form if there are any, and otherwise with those of the application.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use crate::caller::CallerAccess;
use crate::contract::{self, ContractMethods, DubboService};
use crate::draft::Draft;
use crate::kie::model::ConfigRow;
use crate::model::{MicroService, MicroServiceInstance};
use crate::nacos::configs;
use crate::response::Failure;
use crate::tenant::Tenant;
use crate::v4::rows::VersionKey;

/// The prefix of the name under which a consumer registers. Such a service provides nothing.
pub const CONSUMER_PREFIX: &str = "consumers:";
const PROVIDER_PREFIX: &str = "providers:";
/// The packages of the interfaces that Dubbo itself adds to an application.
const BUILT_IN_PACKAGES: [&str; 2] = ["org.apache.dubbo.metadata.", "org.apache.dubbo.metrics."];
const MISSING_DEFINITION_HINT: &str = "the provider has published no types in this namespace: it \
     needs the line dubbo.metadata-report.address=nacos://HOST:PORT, and report-definition must \
     not be false";

/// One interface that a service of Nacos stands for.
pub struct PublishedInterface {
    pub service: DubboService,
    /// The id of the configuration value with its definition.
    pub definition_id: Option<String>,
}

impl PublishedInterface {
    /// Parses a `key` of the form `interface:version:group`. Version and group may be empty.
    fn new(key: &str, application: Option<&String>, definition_id: Option<String>) -> Self {
        let mut parts = key.splitn(3, ':').map(str::to_owned);
        let interface = parts.next();
        let version = Some(parts.next().unwrap_or_default());
        let group = parts.next().filter(|group| !group.is_empty());
        Self {
            service: DubboService {
                interface,
                application: application.cloned(),
                group,
                version,
            },
            definition_id,
        }
    }
}

/// The definitions of a tenant, without their texts.
#[derive(Default)]
struct DefinitionIndex {
    /// The definitions by application and interface key, with one row for each Nacos group that has
    /// one.
    by_application: BTreeMap<String, BTreeMap<String, Vec<ConfigRow>>>,
    /// The application that last published each interface, by interface key.
    publishers: BTreeMap<String, String>,
}

impl DefinitionIndex {
    fn read(tenant: &Tenant, draft: &Draft<'_>) -> Result<Self, Failure> {
        let mut index = Self::default();
        let mut rows = draft.scan(&tenant.config_values())?;
        rows.sort_by_key(|row| row.shown.update_revision);

        for mut row in rows {
            row.shown.value = String::new();
            if let Some((key, application)) = row.shown.key.rsplit_once(":provider:")
                && !BUILT_IN_PACKAGES
                    .iter()
                    .any(|package| key.starts_with(package))
            {
                index
                    .publishers
                    .insert(key.to_owned(), application.to_owned());
                let interfaces = index
                    .by_application
                    .entry(application.to_owned())
                    .or_default();
                interfaces.entry(key.to_owned()).or_default().push(row);
            }
        }
        Ok(index)
    }

    /// Returns an interface with its best definition.
    ///
    /// A provider publishes in the group of its service, in `dubbo`, or in a group that only its
    /// settings name. They are preferred in that order, and then by recency.
    fn interface(
        &self,
        key: &str,
        application: Option<&String>,
        service: &MicroService,
    ) -> PublishedInterface {
        let rank = |row: &&ConfigRow| {
            let group = row
                .shown
                .labels
                .get("group")
                .map_or("default", String::as_str);
            (
                group == service.app_id,
                group == "dubbo",
                row.shown.update_revision,
            )
        };

        let rows =
            application.and_then(|application| self.by_application.get(application)?.get(key));
        let definition_id = rows
            .into_iter()
            .flatten()
            .max_by_key(rank)
            .map(|row| row.shown.id.clone());
        PublishedInterface::new(key, application, definition_id)
    }
}

/// Finds the interfaces of the services of one tenant, for one request.
pub struct InterfaceFinder<'f> {
    tenant: Tenant,
    access: &'f CallerAccess,
    draft: &'f Draft<'f>,
    index: OnceCell<Result<DefinitionIndex, Failure>>,
}

impl<'f> InterfaceFinder<'f> {
    pub fn new(tenant: Tenant, access: &'f CallerAccess, draft: &'f Draft<'f>) -> Self {
        Self {
            tenant,
            access,
            draft,
            index: OnceCell::new(),
        }
    }

    /// Returns the interfaces to list with this service's instances, or `None` if it is not a Dubbo
    /// provider.
    ///
    /// `instances` are its Dubbo instances, newest first.
    pub fn find(
        &self,
        service: &MicroService,
        instances: &[MicroServiceInstance],
    ) -> Result<Option<Vec<PublishedInterface>>, Failure> {
        let index = self
            .index
            .get_or_init(|| DefinitionIndex::read(&self.tenant, self.draft));
        let index = index.as_ref().map_err(Failure::clone)?;

        let name = &service.service_name;
        let mut interfaces = Vec::new();
        if let Some(key) = name.strip_prefix(PROVIDER_PREFIX) {
            let running_application = instances
                .first()
                .and_then(|instance| instance.properties.get("application"));
            let application = running_application.or_else(|| index.publishers.get(key));
            // Without instances, leave the interface to its application's service, if there is one.
            if !instances.is_empty()
                || self
                    .sibling(service, application.map_or("", String::as_str))?
                    .is_none()
            {
                interfaces.push(index.interface(key, application, service));
            }
        } else if let Some(defined) = index.by_application.get(name) {
            for key in defined.keys() {
                let provider = self.sibling(service, &format!("{PROVIDER_PREFIX}{key}"))?;
                let has_own_instances = provider.is_some_and(|provider| {
                    self.draft
                        .has_prefix(&self.tenant.instances(&provider.service_id))
                });
                if !has_own_instances {
                    interfaces.push(index.interface(key, Some(name), service));
                }
            }
        } else if instances.is_empty() {
            return Ok(None);
        } else {
            let service = DubboService {
                application: Some(name.clone()),
                ..DubboService::default()
            };
            interfaces.push(PublishedInterface {
                service,
                definition_id: None,
            });
        }

        Ok(Some(interfaces))
    }

    /// Finds the service with this name in the same group, if the caller sees it.
    fn sibling(&self, service: &MicroService, name: &str) -> Result<Option<MicroService>, Failure> {
        let key = self.tenant.service_name(VersionKey {
            name,
            ..VersionKey::for_service(service)
        });
        let Some(service_id) = self.draft.peek(&key)? else {
            return Ok(None);
        };

        let sibling = self.draft.peek(&self.tenant.service(&service_id))?;
        Ok(sibling.filter(|sibling| sibling.is_from_nacos() && self.access.may_see(sibling)))
    }
}

/// Whether Dubbo has registered the instance. Spring Cloud may register the same program under the
/// same name.
pub fn is_dubbo_instance(service: &MicroService, instance: &MicroServiceInstance) -> bool {
    service.service_name.starts_with(PROVIDER_PREFIX)
        || instance
            .properties
            .contains_key("dubbo.metadata.storage-type")
}

/// Returns the methods of the definition with this id. Without a definition, falls back to the
/// method names in the instance's metadata.
pub fn methods(
    definition_id: Option<&str>,
    instance: Option<&MicroServiceInstance>,
    tenant: &Tenant,
    draft: &mut Draft<'_>,
) -> Result<ContractMethods, Failure> {
    let stored = definition_id
        .map(|id| draft.peek(&tenant.config_value(id)))
        .transpose()?
        .flatten();
    let value = configs::enabled_values(stored, tenant, draft)?.pop();

    // The caller may not be allowed to read configurations, so anything but a Dubbo definition is
    // discarded.
    let derived = value.map(|value| contract::derive(&value.value, draft.budget()));
    Ok(derived
        .filter(|derived| derived.dubbo.is_some())
        .unwrap_or_else(|| {
            let from_metadata =
                instance.and_then(|instance| contract::parse_dubbo_metadata(&instance.properties));
            ContractMethods {
                warnings: vec![MISSING_DEFINITION_HINT.to_owned()],
                ..from_metadata.unwrap_or_default()
            }
        }))
}

#[cfg(test)]
mod tests;
