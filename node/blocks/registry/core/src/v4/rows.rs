//! The row keys of ServiceComb's registry API: services, instances, contracts, tags, rules and
//! dependencies.
//!
//! Most keys begin with the tenant, so they are built by methods of `Tenant`. A key with fewer
//! parts than its table has is the prefix for a scan.

use std::collections::{BTreeMap, BTreeSet};

use crate::keys::{RegistryTable, RowKey};
use crate::model::{AccessRule, MicroService, MicroServiceInstance, SchemaRecord};
use crate::tenant::Tenant;

/// Names one version of a service within its tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionKey<'a> {
    pub environment: &'a str,
    pub app_id: &'a str,
    /// The service's name, or its alias.
    pub name: &'a str,
    pub version: &'a str,
}

impl<'a> VersionKey<'a> {
    pub(crate) fn for_service(service: &'a MicroService) -> Self {
        let MicroService {
            environment,
            app_id,
            service_name,
            version,
            ..
        } = service;
        Self {
            environment,
            app_id,
            name: service_name,
            version,
        }
    }

    /// Returns the key under the service's alias, if it has one.
    pub(crate) fn for_alias(service: &'a MicroService) -> Option<Self> {
        (!service.alias.is_empty()).then(|| Self {
            name: &service.alias,
            ..Self::for_service(service)
        })
    }
}

impl Tenant {
    fn key<T>(&self, table: RegistryTable, parts: &[&str]) -> RowKey<T> {
        let key_parts: Vec<&str> = [&*self.domain, &*self.project]
            .into_iter()
            .chain(parts.iter().copied())
            .collect();
        RowKey::new(table, &key_parts)
    }

    /// The prefix of all services of the tenant.
    pub(crate) fn services(&self) -> RowKey<MicroService> {
        self.key(RegistryTable::Service, &[])
    }

    pub(crate) fn service(&self, service_id: &str) -> RowKey<MicroService> {
        self.key(RegistryTable::Service, &[service_id])
    }

    /// The row that maps a name and version to a service id.
    pub(crate) fn service_name(&self, key: VersionKey<'_>) -> RowKey<String> {
        self.key(
            RegistryTable::ServiceName,
            &[key.environment, key.app_id, key.name, key.version],
        )
    }

    /// The row that maps an alias and version to a service id.
    pub(crate) fn service_alias(&self, key: VersionKey<'_>) -> RowKey<String> {
        self.key(
            RegistryTable::ServiceAlias,
            &[key.environment, key.app_id, key.name, key.version],
        )
    }

    /// The prefix of the ids of all versions of a name.
    pub(crate) fn versions_of_name(
        &self,
        environment: &str,
        app_id: &str,
        name: &str,
    ) -> RowKey<String> {
        self.key(RegistryTable::ServiceName, &[environment, app_id, name])
    }

    /// The prefix of the ids of all versions of an alias.
    pub(crate) fn versions_of_alias(
        &self,
        environment: &str,
        app_id: &str,
        alias: &str,
    ) -> RowKey<String> {
        self.key(RegistryTable::ServiceAlias, &[environment, app_id, alias])
    }

    /// The prefix of all instances of the tenant.
    pub(crate) fn all_instances(&self) -> RowKey<MicroServiceInstance> {
        self.key(RegistryTable::Instance, &[])
    }

    /// The prefix of all instances of a service.
    pub(crate) fn instances(&self, service_id: &str) -> RowKey<MicroServiceInstance> {
        self.key(RegistryTable::Instance, &[service_id])
    }

    pub(crate) fn instance(
        &self,
        service_id: &str,
        instance_id: &str,
    ) -> RowKey<MicroServiceInstance> {
        self.key(RegistryTable::Instance, &[service_id, instance_id])
    }

    /// The marker row whose revision is the last change of the service's instances.
    pub(crate) fn instance_change(&self, service_id: &str) -> RowKey<()> {
        self.key(RegistryTable::InstanceChange, &[service_id])
    }

    /// The addresses of a service that an operator has taken offline.
    pub(crate) fn offline_marks(&self, service_id: &str) -> RowKey<BTreeSet<String>> {
        self.key(RegistryTable::OfflineMarks, &[service_id])
    }

    /// The prefix of all instances of the domain, across its projects.
    pub(crate) fn domain_instances(&self) -> RowKey<MicroServiceInstance> {
        RowKey::new(RegistryTable::Instance, &[&self.domain])
    }

    /// The prefix of all contracts of a service.
    pub(crate) fn schemas(&self, service_id: &str) -> RowKey<SchemaRecord> {
        self.key(RegistryTable::Schema, &[service_id])
    }

    pub(crate) fn schema(&self, service_id: &str, schema_id: &str) -> RowKey<SchemaRecord> {
        self.key(RegistryTable::Schema, &[service_id, schema_id])
    }

    /// The row that records that a schema uses the text with this digest.
    pub(crate) fn contract_user(
        &self,
        digest: &str,
        service_id: &str,
        schema_id: &str,
    ) -> RowKey<()> {
        RowKey::new(
            RegistryTable::ContractUser,
            &[digest, &self.domain, &self.project, service_id, schema_id],
        )
    }

    pub(crate) fn tags(&self, service_id: &str) -> RowKey<BTreeMap<String, String>> {
        self.key(RegistryTable::Tags, &[service_id])
    }

    /// The prefix of all access rules of a service.
    pub(crate) fn rules(&self, service_id: &str) -> RowKey<AccessRule> {
        self.key(RegistryTable::Rule, &[service_id])
    }

    pub(crate) fn rule(&self, service_id: &str, rule_id: &str) -> RowKey<AccessRule> {
        self.key(RegistryTable::Rule, &[service_id, rule_id])
    }

    /// The prefix of a consumer's providers. Each key continues with environment, application and
    /// name.
    pub(crate) fn providers(&self, consumer_id: &str) -> RowKey<()> {
        self.key(RegistryTable::Provider, &[consumer_id])
    }

    pub(crate) fn provider(
        &self,
        consumer_id: &str,
        [environment, app_id, name]: [&str; 3],
    ) -> RowKey<()> {
        self.key(
            RegistryTable::Provider,
            &[consumer_id, environment, app_id, name],
        )
    }

    /// The prefix of a provider's consumers. Each key ends with the consumer's id.
    pub(crate) fn consumers(&self, [environment, app_id, name]: [&str; 3]) -> RowKey<()> {
        self.key(RegistryTable::Consumer, &[environment, app_id, name])
    }

    pub(crate) fn consumer(
        &self,
        [environment, app_id, name]: [&str; 3],
        consumer_id: &str,
    ) -> RowKey<()> {
        self.key(
            RegistryTable::Consumer,
            &[environment, app_id, name, consumer_id],
        )
    }
}

/// The text of a contract, by its digest. Equal contracts of all services share one row.
pub fn contract(digest: &str) -> RowKey<String> {
    RowKey::new(RegistryTable::Contract, &[digest])
}

/// The prefix of all schemas that use the text with this digest.
pub(crate) fn contract_users(digest: &str) -> RowKey<()> {
    RowKey::new(RegistryTable::ContractUser, &[digest])
}

/// The marker row whose revision is the last change of the schemas that use this text.
pub(crate) fn contract_change(digest: &str) -> RowKey<()> {
    RowKey::new(RegistryTable::ContractChange, &[digest])
}

/// The prefix of all contracts of a domain, across its projects.
pub(crate) fn domain_schemas(domain: &str) -> RowKey<SchemaRecord> {
    RowKey::new(RegistryTable::Schema, &[domain])
}
