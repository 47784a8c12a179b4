//! What Nacos clients subscribe to, and which changes of rows concern them.
//!
//! An *interest* is a subscription as its client spells it. Interests and row changes both map to a
//! *subject*, by which the node finds the subscribers to notify.

use super::configs::config_id;
use super::name::{NacosName, tenant_for_domain};
use super::operation::NacosOperation;
use crate::draft::read;
use crate::keys::{RegistryTable, decode_parts};
use crate::model::MicroService;
use crate::store::{RowChange, RowStore};
use crate::tenant::Tenant;

/// The target of a client's subscription.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum NacosInterest {
    /// The instances of a service in these clusters.
    Service(NacosName, String),
    /// A configuration.
    Config(NacosName),
}

impl NacosInterest {
    /// The read that the client must be allowed to make.
    pub fn read_operation(&self) -> (NacosOperation, &NacosName) {
        match self {
            Self::Service(name, clusters) => (
                NacosOperation::Find {
                    clusters: clusters.clone(),
                    healthy_only: false,
                },
                name,
            ),
            Self::Config(name) => (NacosOperation::Get, name),
        }
    }

    /// Returns the subject that this interest refers to.
    ///
    /// `domain` is that of the admitted request. For an app with a namespace, it differs from the
    /// one in the name.
    pub fn subject(&self, domain: &str) -> NacosSubject {
        let tenant = tenant_for_domain(domain);
        match self {
            Self::Service(name, _) => {
                NacosSubject::service(&tenant, ["", name.application(), &name.name])
            }
            Self::Config(name) => {
                let key = tenant.config_value(&config_id(&tenant, &name.group, &name.name));
                NacosSubject(key.bytes()[..].into())
            }
        }
    }
}

/// A service or a configuration, however clients spell it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NacosSubject(Box<[u8]>);

impl NacosSubject {
    /// Returns the subject that a change affects, if any. `rows` must already include the change.
    pub fn from_change(change: &RowChange, rows: &RowStore) -> Option<Self> {
        let is_in = |table: RegistryTable| table.contains(&change.key);
        if is_in(RegistryTable::Configuration) {
            return Some(Self(change.key.clone()));
        }
        if !is_in(RegistryTable::InstanceChange) && !is_in(RegistryTable::Service) {
            return None;
        }

        let [domain, project, service_id] = decode_parts(&change.key).try_into().ok()?;
        let tenant = Tenant { domain, project };
        // A deleted service is no longer in `rows`, so its name comes from the change.
        let former = if is_in(RegistryTable::Service) {
            change.before.as_ref()
        } else {
            None
        };
        let row = former.or_else(|| rows.get(tenant.service(&service_id).bytes()))?;
        let service: MicroService = read(row.value()).ok()?;
        Some(Self::service(
            &tenant,
            [&service.environment, &service.app_id, &service.service_name],
        ))
    }

    fn service(tenant: &Tenant, [environment, application, name]: [&str; 3]) -> Self {
        let prefix = tenant.versions_of_name(environment, application, name);
        Self(prefix.bytes()[..].into())
    }
}
