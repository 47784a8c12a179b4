//! The limits that an operator sets with `--registry-quota`. The settings of a node hold them, and
//! the registry applies them.

/// How much the service registry stores. It refuses a request that would add more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryQuotas {
    /// Services of one tenant.
    pub services: usize,
    /// Instances of one tenant, of all its services together.
    pub instances: usize,
    /// Contracts of one service.
    pub schemas: usize,
    /// Tags of one service.
    pub tags: usize,
    /// Access rules of one service.
    pub rules: usize,
    /// Accounts of the whole registry.
    pub accounts: usize,
    /// Roles of the whole registry.
    pub roles: usize,
    /// Engines (named domains) of the whole registry.
    pub engines: usize,
    /// Configuration values of one domain.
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
