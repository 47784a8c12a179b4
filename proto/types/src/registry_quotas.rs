//! The limits that an operator sets with `--registry-quota`. The settings of a node hold them, and
//! the registry applies them.

/// How much the service registry stores. It refuses a request that would add more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryQuotas {
    /// The maximum number of services per tenant.
    pub services: usize,
    /// The maximum number of instances per tenant, across all its services.
    pub instances: usize,
    /// The maximum number of contracts per service.
    pub schemas: usize,
    /// The maximum number of tags per service.
    pub tags: usize,
    /// The maximum number of access rules per service.
    pub rules: usize,
    /// The maximum number of accounts in the whole registry.
    pub accounts: usize,
    /// The maximum number of roles in the whole registry.
    pub roles: usize,
    /// The maximum number of engines (named domains) in the whole registry.
    pub engines: usize,
    /// The maximum number of configuration values per domain.
    pub key_values: usize,
    /// How many versions of a service always stay. Older ones are removed after a day without an
    /// instance. 0: all stay.
    pub idle_versions: usize,
}

impl Default for RegistryQuotas {
    fn default() -> Self {
        Self {
            services: 50_000,
            instances: 150_000,
            schemas: 100,
            tags: 100,
            rules: 100,
            accounts: 1_000,
            roles: 100,
            engines: 100,
            key_values: 10_000,
            idle_versions: 3,
        }
    }
}
