//! Responses of the cluster API that list the registry's services, with their instances, schemas
//! and methods.
//!
//! A *contract* is a schema that describes a service's API. The *catalogue* is the read-only
//! listing that derives the methods from the contracts.

use serde::{Deserialize, Serialize};

/// One page of the registry's services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ServicesAnswer {
    /// One row for each version.
    pub services: Vec<RegisteredService>,
    /// The cursor to send as `after` for the next page.
    pub next: Option<String>,
}

/// Identifies one version of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ServiceLabel {
    /// The domain, which together with `project` identifies the tenant.
    pub domain: String,
    /// The project within the domain.
    pub project: String,
    /// The environment, or empty if the service has none.
    pub environment: String,
    /// The application, called `appId` in the API of ServiceComb.
    pub application: String,
    /// The service name, never its alias.
    pub name: String,
    /// The version, as dot-separated numbers.
    pub version: String,
    /// The service id, which is unique within the tenant.
    pub service_id: String,
}

/// One version of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RegisteredService {
    /// The identity of the service.
    #[serde(flatten)]
    pub service: ServiceLabel,
    /// The number of instances with any status.
    pub instances: usize,
    /// The number of instances with status `UP`.
    pub up: usize,
    /// `SDK`, `SIDECAR`, `PLATFORM`, `UNKNOWN`, or empty.
    pub registered_by: String,
    /// The UUID by which the catalogue knows the application.
    pub catalogue_app_id: String,
}

/// One page of instances.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct InstancesAnswer {
    /// The instances, sorted by service and id.
    pub instances: Vec<ServiceInstanceRow>,
    /// The cursor to send as `after` for the next page.
    pub next: Option<String>,
}

/// An instance of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ServiceInstanceRow {
    /// The identity of the service.
    #[serde(flatten)]
    pub service: ServiceLabel,
    /// The instance id, which is unique within the service.
    pub instance_id: String,
    /// The host name that the instance has given.
    pub host: String,
    /// `UP`, `DOWN`, `STARTING`, `TESTING` or `OUTOFSERVICE`.
    pub status: String,
    /// The addresses at which clients reach the instance.
    pub endpoints: Vec<String>,
    /// `host:port`, by which an operator takes the instance offline. Absent without an endpoint.
    pub address: Option<String>,
    /// Whether an operator has taken the address offline. While no instance is registered there,
    /// the id, host and endpoints are empty.
    pub offline: bool,
}

/// One page of contracts, without their texts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SchemasAnswer {
    /// The contracts, sorted by service and id.
    pub schemas: Vec<ServiceSchemaRow>,
    /// The cursor to send as `after` for the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// A contract of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ServiceSchemaRow {
    /// The identity of the service.
    #[serde(flatten)]
    pub service: ServiceLabel,
    /// The contract's id, which is unique within the service.
    pub schema: String,
    /// The size of the text in bytes. `None` if the service has announced the contract, but not
    /// sent it.
    pub size: Option<usize>,
    /// The checksum that the client has sent, or empty.
    pub summary: String,
}

/// The methods that the catalogue derives from one page of contracts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct MethodsAnswer {
    /// The methods, sorted by service and contract.
    pub methods: Vec<CatalogueMethodRow>,
    /// The cursor to send as `after` for the next page.
    pub next: Option<String>,
}

/// A method of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CatalogueMethodRow {
    /// The id of the service.
    pub service_id: String,
    /// The id of the contract.
    pub schema: String,
    /// The name of the method.
    pub name: String,
    /// The method's description, or empty.
    pub detail: String,
    /// HTTP methods. Empty for Dubbo.
    pub verbs: Vec<String>,
    /// HTTP paths. Empty for Dubbo.
    pub paths: Vec<String>,
    /// The parameters, each as `name: type`.
    pub parameters: Vec<String>,
    /// The type of the result.
    pub returns: String,
}
