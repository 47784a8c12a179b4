//! The row keys of configuration values, of their histories, and of a domain's counters.

use super::model::{ConfigRow, ConfigValue, DomainSummary};
use crate::keys::{RegistryTable, RowKey};
use crate::tenant::Tenant;

impl Tenant {
    /// Returns the key prefix of all configuration values of the tenant.
    pub(crate) fn config_values(&self) -> RowKey<ConfigRow> {
        RowKey::new(RegistryTable::Configuration, &[&self.domain, &self.project])
    }

    pub(crate) fn config_value(&self, id: &str) -> RowKey<ConfigRow> {
        RowKey::new(
            RegistryTable::Configuration,
            &[&self.domain, &self.project, id],
        )
    }

    /// Returns the key of a value at one revision.
    pub(crate) fn past_value(&self, id: &str, revision: u64) -> RowKey<ConfigValue> {
        let parts = [&*self.domain, &*self.project, id, &revision.to_string()];
        RowKey::new(RegistryTable::ConfigurationHistory, &parts)
    }

    /// Returns the key prefix of all revisions of a value.
    pub(crate) fn past_values(&self, id: &str) -> RowKey<ConfigValue> {
        RowKey::new(
            RegistryTable::ConfigurationHistory,
            &[&self.domain, &self.project, id],
        )
    }

    pub(crate) fn domain_summary(&self) -> RowKey<DomainSummary> {
        RowKey::new(RegistryTable::ConfigurationChange, &[&self.domain])
    }
}
