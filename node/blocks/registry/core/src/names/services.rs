//! Finds, counts and deletes the services with a given name, across all projects of a namespace.
//!
//! With `--name-owners`, an app owns service names. This enforces its limits, and removes its
//! services when it loses a name.

use std::collections::BTreeSet;

use crate::draft::{Draft, read};
use crate::keys::{RegistryTable, RowKey, decode_parts};
use crate::model::{CALLBOARD, MicroService, SchemaRecord};
use crate::response::Failure;
use crate::store::RowStore;
use crate::tenant::Tenant;
use crate::v4::removal::delete_service;

/// The tables with the parts of a service. Their keys begin with domain, project and service id.
pub const SERVICE_TABLES: [RegistryTable; 7] = [
    RegistryTable::Service,
    RegistryTable::Instance,
    RegistryTable::Schema,
    RegistryTable::Tags,
    RegistryTable::Rule,
    RegistryTable::Provider,
    RegistryTable::OfflineMarks,
];

/// The maximum number of services of one app. Each version counts.
const MAX_SERVICES: usize = 256;
const MAX_INSTANCES: usize = 5_000;
/// The maximum size of one app's rows in [`SERVICE_TABLES`], which every node has in memory.
const MAX_MEBIBYTES: usize = 16;
/// The maximum size of one app's contract texts, which replicas have on disk. A text counts for
/// each schema that has it.
const MAX_CONTRACT_MEBIBYTES: usize = 64;

/// The registry resources that the services of one app use.
#[derive(Default)]
pub struct ServiceUsage {
    services: usize,
    instances: usize,
    bytes: usize,
    contract_bytes: usize,
}

impl ServiceUsage {
    /// Measures the stored services with these names.
    pub fn measure(
        rows: &RowStore,
        namespace: &str,
        names: &BTreeSet<String>,
    ) -> Result<Self, Failure> {
        let mut usage = Self::default();
        for (tenant, service_id) in find(rows, namespace, |name| names.contains(name))? {
            for table in SERVICE_TABLES {
                let prefix = RowKey::<()>::new(table, &[namespace, &tenant.project, &service_id]);
                for row in rows.scan(prefix.bytes()) {
                    usage.add(row.key(), row.value(), None);
                }
            }
        }
        Ok(usage)
    }

    /// Counts a row. `replaced` is its former value, which is counted already.
    pub fn add(&mut self, key: &[u8], value: &[u8], replaced: Option<&[u8]>) {
        self.contract_bytes += contract_growth(key, value, replaced);
        if let Some(replaced) = replaced {
            self.bytes += value.len().saturating_sub(replaced.len());
            return;
        }

        if RegistryTable::Service.contains(key) {
            self.services += 1;
        }
        if RegistryTable::Instance.contains(key) {
            self.instances += 1;
        }
        self.bytes += key.len() + value.len();
    }

    /// Returns the per-app limit that this usage exceeds, if any, such as `256 services`.
    pub fn exceeded_limit(&self) -> Option<String> {
        let limits = [
            (self.services, MAX_SERVICES, "services"),
            (self.instances, MAX_INSTANCES, "instances"),
            (self.bytes.div_ceil(1 << 20), MAX_MEBIBYTES, "MiB"),
            (
                self.contract_bytes.div_ceil(1 << 20),
                MAX_CONTRACT_MEBIBYTES,
                "MiB of contracts",
            ),
        ];
        limits
            .into_iter()
            .find(|(used, limit, _)| used > limit)
            .map(|(_, limit, unit)| format!("{limit} {unit}"))
    }
}

/// Returns the number of bytes by which a row grows a contract's text. `replaced` is the row's
/// former value.
pub fn contract_growth(key: &[u8], value: &[u8], replaced: Option<&[u8]>) -> usize {
    if !RegistryTable::Schema.contains(key) {
        return 0;
    }
    let size = |value: &[u8]| read::<SchemaRecord>(value).map_or(0, |record| record.size);
    size(value).saturating_sub(replaced.map_or(0, size))
}

/// The names under which callers find a service: its own, and that in its alias.
pub fn names_in(service: &MicroService) -> impl Iterator<Item = String> {
    [&*service.service_name, without_application(&service.alias)]
        .into_iter()
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
}

/// Whether a stored service has this name.
pub fn exists(rows: &RowStore, namespace: &str, name: &str) -> Result<bool, Failure> {
    Ok(!find(rows, namespace, |candidate| candidate == name)?.is_empty())
}

/// Whether the app with this id has run in the cluster before actor types had owners by default.
/// The nodes of that time gave the service of their app no framework version, and a service keeps
/// the framework that it was created with.
pub fn predates_type_owners(rows: &RowStore, app_id: &str) -> bool {
    let prefix = RowKey::<()>::new(RegistryTable::Service, &[]);
    rows.scan(prefix.bytes())
        .filter_map(|row| read::<MicroService>(row.value()).ok())
        .filter(|service| service.service_name == app_id)
        .filter_map(|service| service.framework)
        .any(|framework| framework.name == CALLBOARD && framework.version.is_empty())
}

/// Deletes the services of a name that an app has lost. Otherwise its instances would still get the
/// calls.
pub fn delete_all(namespace: &str, name: &str, draft: &mut Draft<'_>) -> Result<(), Failure> {
    for (tenant, service_id) in find(draft.stored(), namespace, |candidate| candidate == name)? {
        if let Some(service) = draft.get(&tenant.service(&service_id))? {
            delete_service(&tenant, &service, draft)?;
        }
    }
    Ok(())
}

/// Returns the tenant and id of each service whose name or alias matches.
fn find(
    rows: &RowStore,
    namespace: &str,
    is_match: impl Fn(&str) -> bool,
) -> Result<BTreeSet<(Tenant, String)>, Failure> {
    let mut services = BTreeSet::new();
    for table in [RegistryTable::ServiceName, RegistryTable::ServiceAlias] {
        for row in rows.scan(RowKey::<()>::new(table, &[namespace]).bytes()) {
            let Ok([domain, project, _, _, name, _]) =
                <[String; 6]>::try_from(decode_parts(row.key()))
            else {
                continue;
            };
            let name: &str = if table == RegistryTable::ServiceAlias {
                without_application(&name)
            } else {
                &name
            };
            if is_match(name) {
                services.insert((Tenant { domain, project }, read(row.value())?));
            }
        }
    }
    Ok(services)
}

/// Strips the application from an alias. Clients give the service `stock` of the application `shop`
/// the alias `shop:stock`.
pub fn without_application(alias: &str) -> &str {
    alias.split_once(':').map_or(alias, |(_, name)| name)
}
