//! Services, instances and their parts, as ServiceComb's registry API shows them and as rows hold
//! them. Empty fields are left out.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::tenant::Tenant;

/// The environments that a service can have.
pub const ENVIRONMENTS: [&str; 5] = ["", "development", "testing", "acceptance", "production"];
/// `registerBy` of a service whose apps have a node or another sidecar.
pub const SIDECAR: &str = "SIDECAR";
/// `registerBy` of a service that was created by hand, and not by one of its instances.
pub const PLATFORM: &str = "PLATFORM";
/// `framework` of a service whose apps have a node.
pub const CALLBOARD: &str = "callboard";
/// `framework` of a service that a client of Nacos has created.
pub const NACOS_FRAMEWORK: &str = "nacos";
/// The prefix of instance properties that nodes set. They are not metadata of the app.
pub const RESERVED_PROPERTY_PREFIX: &str = "callboard.";
/// The instance property that names the Nacos connection that last registered it. Nacos instances
/// without a connection have a fixed value.
pub const CONNECTION: &str = "callboard.connection";
/// The value of [`CONNECTION`] for a persistent Nacos instance.
pub const PERSISTENT: &str = "persistent";

// Declares structs whose fields are public, optional, in camel case, and omitted when empty.
macro_rules! model {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        pub struct $name {
            $($(#[$field_doc])* #[serde(skip_serializing_if = "is_default")] pub $field: $type,)*
        }
    )*};
}

model! {
    MicroService {
        service_id: String,
        app_id: String,
        service_name: String,
        version: String,
        description: String,
        level: String,
        schemas: Vec<String>,
        paths: Vec<ServicePath>,
        status: String,
        properties: BTreeMap<String, String>,
        /// Seconds since the Unix epoch, as text.
        timestamp: String,
        alias: String,
        mod_timestamp: String,
        environment: String,
        register_by: String,
        framework: Option<ServiceFramework>,
    }
    ServicePath { path: String, property: BTreeMap<String, String>, }
    ServiceFramework { name: String, version: String, }
    MicroServiceInstance {
        instance_id: String,
        service_id: String,
        endpoints: Vec<String>,
        host_name: String,
        status: String,
        properties: BTreeMap<String, String>,
        health_check: Option<HealthCheck>,
        timestamp: String,
        data_center_info: Option<DataCenterInfo>,
        mod_timestamp: String,
        /// The version of the service.
        version: String,
    }
    HealthCheck { mode: String, port: i64, interval: i64, times: i64, url: String, }
    DataCenterInfo { name: String, region: String, available_zone: String, }
    /// Which consumers may use a service.
    AccessRule {
        rule_id: String,
        rule_type: String,
        attribute: String,
        pattern: String,
        description: String,
        timestamp: String,
        mod_timestamp: String,
    }
    /// Names a service in watch events and dependencies.
    ServiceKey {
        tenant: String,
        environment: String,
        app_id: String,
        service_name: String,
        alias: String,
        version: String,
    }
    /// A contract without its text.
    SchemaRecord {
        summary: String,
        digest: String,
        /// The size of the text, in bytes.
        size: usize,
    }
    /// A contract as it appears in requests and responses.
    SchemaInfo { schema_id: String, summary: String, schema: String, }
    /// A service with everything that belongs to it.
    ServiceDetail {
        micro_service: MicroService,
        instances: Vec<MicroServiceInstance>,
        schema_infos: Vec<SchemaInfo>,
        rules: Vec<AccessRule>,
        providers: Vec<MicroService>,
        consumers: Vec<MicroService>,
        tags: BTreeMap<String, String>,
        micro_service_versions: Vec<String>,
        /// The counts that replace the instances if only their number is requested.
        statics: Option<RegistryStatistics>,
    }
    RegistryStatistics {
        services: Option<ServiceCount>,
        instances: Option<InstanceCount>,
        apps: Option<AppCount>,
    }
    /// All versions of a name are one service here. It is online if a version has an instance.
    ServiceCount { count: usize, online_count: usize, }
    InstanceCount { count: usize, count_by_domain: usize, }
    AppCount { count: usize, }
}

impl MicroService {
    /// Whether a client of Nacos has created this service.
    pub fn is_from_nacos(&self) -> bool {
        self.framework
            .as_ref()
            .is_some_and(|framework| framework.name == NACOS_FRAMEWORK)
    }

    /// Whether a client of Nacos has created this service explicitly, so that it stays without
    /// instances.
    pub fn is_defined_in_nacos(&self) -> bool {
        self.is_from_nacos() && self.register_by == PLATFORM
    }

    /// Whether only apps with nodes of this cluster provide this service.
    pub fn is_provided_by_nodes(&self) -> bool {
        self.register_by == SIDECAR
            && self
                .framework
                .as_ref()
                .is_some_and(|framework| framework.name == CALLBOARD)
    }
}

impl MicroServiceInstance {
    /// Whether this is a persistent instance of Nacos, which stays until it is deregistered.
    pub fn is_persistent(&self) -> bool {
        self.properties
            .get(CONNECTION)
            .is_some_and(|connection| connection == PERSISTENT)
    }
}

/// Environment, application and name of a provider.
pub type ProviderName = [String; 3];

/// A provider that a consumer has found, and on which it does not depend yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDependency {
    /// The tenant of both services.
    pub tenant: Tenant,
    /// The id of the service that made the lookup.
    pub consumer_id: String,
    /// Environment, application and name: the consumer depends on every version.
    pub provider: ProviderName,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
