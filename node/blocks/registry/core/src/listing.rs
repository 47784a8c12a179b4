//! Lists the services, instances and contracts of all tenants for operators, page by
//! page.
//!
//! Rows are in the order of domain, project, environment, application, name and version of their
//! service. So a page can begin at any row, even at one that has been deleted meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::applications::Application;
use crate::contract::{self, ContractMethods, ServiceMethod};
use crate::draft::{Draft, read};
use crate::keys::{self, RegistryTable, RowKey};
use crate::model::{MicroServiceInstance, SchemaRecord};
use crate::response::Failure;
use crate::store::RowStore;
use crate::tenant::Tenant;
use crate::v4::offline::OUT_OF_SERVICE;
use crate::v4::schemas::stored_schemas;

/// The number of parts in the key that names a service.
const NAME_PARTS: usize = 6;

/// The position of a row: the key parts that name its service, and its own id within the service.
pub type ListingCursor = [String; NAME_PARTS + 1];

/// The filter and the page of a listing.
#[derive(Debug, Clone, Default)]
pub struct RegistryListing {
    /// The domain to list, or `None` for all.
    pub domain: Option<String>,
    /// The project name to list, or `None` for all.
    pub project: Option<String>,
    /// The name or the id of a service.
    pub service: Option<String>,
    /// The last row of the previous page.
    pub after: Option<ListingCursor>,
    /// The page size, at least 1.
    pub limit: usize,
}

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListingPage<T> {
    /// The rows, at most [`RegistryListing::limit`] of them.
    pub rows: Vec<T>,
    /// The last row, if others may follow.
    pub next: Option<ListingCursor>,
}

/// One version of a service. Every row begins with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceIdentity {
    /// The tenant's domain.
    pub domain: String,
    /// The tenant's project within the domain.
    pub project: String,
    /// The environment, or empty if the service has none.
    pub environment: String,
    /// `appId` in the API of ServiceComb.
    pub application: String,
    /// The name, never the alias.
    pub name: String,
    /// One to four numbers with dots between them.
    pub version: String,
    /// The id, which is unique within the tenant.
    pub service_id: String,
}

/// A row of the list of services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceOverview {
    /// The service, whose fields are flattened into the row's JSON.
    #[serde(flatten)]
    pub service: ServiceIdentity,
    /// The number of instances with any status.
    pub instances: usize,
    /// The number of instances with status `UP`.
    pub up: usize,
    /// `SDK`, `SIDECAR`, `PLATFORM`, `UNKNOWN`, or empty.
    pub registered_by: String,
    /// The UUID by which the catalogue knows the application.
    pub catalogue_app_id: String,
}

/// A row of the list of instances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct InstanceOverview {
    /// The service that the instance provides.
    #[serde(flatten)]
    pub service: ServiceIdentity,
    /// The id, which is unique within the service.
    pub instance_id: String,
    /// The host name that the instance has given. It need not resolve.
    pub host: String,
    /// `UP`, `DOWN`, `STARTING`, `TESTING` or `OUTOFSERVICE`.
    pub status: String,
    /// Where clients reach it, for example `rest://10.0.0.1:8080`.
    pub endpoints: Vec<String>,
    /// `host:port`, by which an operator takes the instance offline. Absent without an endpoint.
    pub address: Option<String>,
    /// Whether an operator has taken the address offline. While no instance is registered there,
    /// the id, host and endpoints are empty.
    pub offline: bool,
}

/// A contract without its text, which only replicas of the registry have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SchemaOverview {
    /// The service that has the contract.
    #[serde(flatten)]
    pub service: ServiceIdentity,
    /// The schema id, which is unique within the service.
    pub schema: String,
    /// The size of the text in bytes, or `None` if the service declared the contract but has not
    /// sent it.
    pub size: Option<usize>,
    /// The checksum that the client sent, or empty if it sent none.
    pub summary: String,
    /// The digest of the text, or `None` if the service has not sent it.
    #[serde(skip)]
    pub digest: Option<String>,
}

impl SchemaOverview {
    /// The key of the large row with the methods of this contract.
    pub fn methods_key(&self) -> Option<Bytes> {
        self.digest
            .as_deref()
            .map(|digest| contract::methods_key(digest).bytes().clone())
    }

    /// Decodes the methods from the row at [`Self::methods_key`].
    ///
    /// # Errors
    ///
    /// [`Failure::Corrupt`]: the row cannot be read.
    pub fn decode_methods(row: &[u8]) -> Result<Vec<ServiceMethod>, Failure> {
        let mut methods = read::<ContractMethods>(row)?.methods;
        for method in &mut methods {
            contract::clear_generated_names(method);
        }
        Ok(methods)
    }

    /// Returns the cursor for a page that starts after this contract.
    pub fn cursor(&self) -> ListingCursor {
        self.service.clone().cursor(self.schema.clone())
    }
}

/// The part of an instance's row that is needed to count it.
#[derive(Deserialize)]
struct InstanceStatusField {
    #[serde(default)]
    status: String,
}

impl RegistryListing {
    /// Lists services, with one row for each version of a service.
    ///
    /// # Errors
    ///
    /// [`Failure::Corrupt`]: a stored row cannot be read.
    pub fn services(&self, store: &RowStore) -> Result<ListingPage<ServiceOverview>, Failure> {
        let draft = Draft::new(store, &|_| None, 0);
        self.page(store, |service, after, _| {
            // A service has only one row, and this one's was on the previous page.
            if after.is_some() {
                return Ok(Vec::new());
            }

            let tenant = service.tenant();
            let row = draft
                .peek(&tenant.service(&service.service_id))?
                .unwrap_or_default();
            let instances = tenant.instances(&service.service_id);
            let mut count = 0;
            let mut up = 0;
            for text in draft.scan_raw(&instances) {
                count += 1;
                if read::<InstanceStatusField>(text)?.status == "UP" {
                    up += 1;
                }
            }

            let overview = ServiceOverview {
                service: service.clone(),
                instances: count,
                up,
                registered_by: row.register_by,
                catalogue_app_id: Application::new(&tenant, &service.application).app_id(),
            };
            Ok(vec![(String::new(), overview)])
        })
    }

    /// Lists the instances of each service, in the order of their ids. They are followed by the
    /// offline addresses that have no instance.
    ///
    /// # Errors
    ///
    /// [`Failure::Corrupt`]: a stored row cannot be read.
    pub fn instances(&self, store: &RowStore) -> Result<ListingPage<InstanceOverview>, Failure> {
        self.page(store, |service, after, capacity| {
            let tenant = service.tenant();
            let prefix = tenant.instances(&service.service_id);
            let id = after.unwrap_or_default();
            let first = tenant.instance(&service.service_id, id);
            let rows = store
                .scan_from(prefix.bytes(), first.bytes())
                .filter(|row| row.key() != first.bytes());

            let mut page = Vec::new();
            for row in rows.take(capacity) {
                let overview = InstanceOverview::new(service, read(row.value())?);
                page.push((overview.instance_id.clone(), overview));
            }

            if page.len() < capacity {
                let vacant = vacant_addresses(store, service)?.into_iter();
                page.extend(vacant.filter(|(vacant_id, _)| vacant_id.as_str() > id));
                page.truncate(capacity);
            }
            Ok(page)
        })
    }

    /// Lists the contracts of each service.
    ///
    /// # Errors
    ///
    /// [`Failure::Corrupt`]: a stored row cannot be read.
    pub fn schemas(&self, store: &RowStore) -> Result<ListingPage<SchemaOverview>, Failure> {
        let draft = Draft::new(store, &|_| None, 0);
        self.page(store, |service, after, capacity| {
            let tenant = service.tenant();
            let row = draft
                .peek(&tenant.service(&service.service_id))?
                .unwrap_or_default();
            let mut schemas: BTreeMap<_, _> = row
                .schemas
                .into_iter()
                .map(|schema| (schema, None))
                .collect();
            let stored = stored_schemas(&tenant, &service.service_id, &draft)?;
            schemas.extend(
                stored
                    .into_iter()
                    .map(|(schema, record)| (schema, Some(record))),
            );

            let remaining = schemas
                .into_iter()
                .filter(|(schema, _)| after.is_none_or(|after| &**schema > after));
            let overview = |(schema, record): (String, Option<SchemaRecord>)| {
                let size = record.as_ref().map(|record: &SchemaRecord| record.size);
                let digest = record.as_ref().map(|record| record.digest.clone());
                let summary = record.map(|record| record.summary).unwrap_or_default();
                (
                    schema.clone(),
                    SchemaOverview {
                        service: service.clone(),
                        schema,
                        size,
                        summary,
                        digest,
                    },
                )
            };
            Ok(remaining.take(capacity).map(overview).collect())
        })
    }

    /// Fills a page, service by service.
    ///
    /// `service_rows` receives a service, the id of its last row on the previous page, and the
    /// page's remaining capacity. It returns rows with their ids.
    fn page<T>(
        &self,
        store: &RowStore,
        service_rows: impl Fn(
            &ServiceIdentity,
            Option<&str>,
            usize,
        ) -> Result<Vec<(String, T)>, Failure>,
    ) -> Result<ListingPage<T>, Failure> {
        let mut page = ListingPage {
            rows: Vec::new(),
            next: None,
        };

        let tenant: Vec<&str> = match (&self.domain, &self.project) {
            (Some(domain), Some(project)) => vec![domain, project],
            (Some(domain), None) => vec![domain],
            (None, _) => Vec::new(),
        };
        let name_key = |parts: &[&str]| RowKey::<String>::new(RegistryTable::ServiceName, parts);
        let cursor = self
            .after
            .as_ref()
            .map(|after| after.each_ref().map(String::as_str));
        let prefix = name_key(&tenant);
        let first = name_key(
            cursor
                .as_ref()
                .map_or(&[][..], |parts| &parts[..NAME_PARTS]),
        );

        for row in store.scan_from(prefix.bytes(), first.bytes()) {
            let Some(service) =
                ServiceIdentity::from_key_parts(keys::decode_parts(row.key()), read(row.value())?)
            else {
                continue;
            };
            if !self.matches(&service) {
                continue;
            }

            let is_cursor_service = row.key() == first.bytes();
            let after = if is_cursor_service {
                cursor.map(|parts| parts[NAME_PARTS])
            } else {
                None
            };
            let rows = service_rows(&service, after, self.limit - page.rows.len())?;
            let last = rows.last().map(|(id, _)| id.clone());
            page.rows.extend(rows.into_iter().map(|(_, row)| row));
            if page.rows.len() >= self.limit {
                page.next = last.map(|id| service.cursor(id));
                break;
            }
        }
        Ok(page)
    }

    fn matches(&self, service: &ServiceIdentity) -> bool {
        let is_named = |filter: &String| [&service.name, &service.service_id].contains(&filter);
        self.project
            .as_ref()
            .is_none_or(|project| *project == service.project)
            && self.service.as_ref().is_none_or(is_named)
    }
}

impl InstanceOverview {
    fn new(service: &ServiceIdentity, instance: MicroServiceInstance) -> Self {
        Self {
            service: service.clone(),
            address: instance.address().map(str::to_owned),
            offline: instance.is_offline(),
            instance_id: instance.instance_id,
            host: instance.host_name,
            status: instance.status,
            endpoints: instance.endpoints,
        }
    }
}

/// Returns a row for each offline address that has no instance, with its id in a cursor.
fn vacant_addresses(
    store: &RowStore,
    service: &ServiceIdentity,
) -> Result<Vec<(String, InstanceOverview)>, Failure> {
    let tenant = service.tenant();
    let Some(marks) = store.get(tenant.offline_marks(&service.service_id).bytes()) else {
        return Ok(Vec::new());
    };

    let mut addresses: BTreeSet<String> = read(marks.value())?;
    for row in store.scan(tenant.instances(&service.service_id).bytes()) {
        if let Some(address) = read::<MicroServiceInstance>(row.value())?.address() {
            addresses.remove(address);
        }
    }

    let rows = addresses.into_iter().map(|address| {
        // A tilde sorts after every character of an instance id.
        let id = format!("~{address}");
        let overview = InstanceOverview {
            address: Some(address),
            offline: true,
            status: OUT_OF_SERVICE.to_owned(),
            ..InstanceOverview::new(service, MicroServiceInstance::default())
        };
        (id, overview)
    });
    Ok(rows.collect())
}

impl ServiceIdentity {
    fn from_key_parts(parts: Vec<String>, service_id: String) -> Option<Self> {
        let [domain, project, environment, application, name, version] = parts.try_into().ok()?;
        Some(Self {
            domain,
            project,
            environment,
            application,
            name,
            version,
            service_id,
        })
    }

    fn tenant(&self) -> Tenant {
        Tenant {
            domain: self.domain.clone(),
            project: self.project.clone(),
        }
    }

    fn cursor(self, id: String) -> ListingCursor {
        let Self {
            domain,
            project,
            environment,
            application,
            name,
            version,
            service_id: _,
        } = self;
        [domain, project, environment, application, name, version, id]
    }
}

#[cfg(test)]
mod tests;
