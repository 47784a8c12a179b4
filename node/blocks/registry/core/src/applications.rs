//! Finds applications by their AppId, the identifier that the catalogue API (Alibaba's SAE) uses.
//! An application is all services of a tenant with the same `app_id`, which is its name.
//!
//! An AppId is a UUID of version 5 (RFC 9562, section 5.5) of the tenant and the application's
//! name. A row maps it back to them. Each new service of the application writes this row, and the
//! deletion of the last service deletes it. So concurrent requests conflict, and none can delete
//! the row of an application that has just got a service.

use std::collections::BTreeSet;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::draft::Draft;
use crate::keys::{RegistryTable, RowKey};
use crate::model::{ENVIRONMENTS, MicroService};
use crate::response::Failure;
use crate::tenant::Tenant;

/// The namespace of all AppIds. It never changes.
const NAMESPACE: Uuid = Uuid::from_u128(0x8c0f_3a52_6f1d_4a39_9e3b_57d2_c4a8_1e60);

/// An application of a tenant, in all environments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Application {
    pub domain: String,
    pub project: String,
    pub name: String,
}

impl Application {
    pub fn new(tenant: &Tenant, name: &str) -> Self {
        Self {
            domain: tenant.domain.clone(),
            project: tenant.project.clone(),
            name: name.to_owned(),
        }
    }

    /// Finds an application by its AppId or, in the project `default` of `domain`, by its name. An
    /// application without services is not found.
    pub fn find(app_id: &str, domain: &str, draft: &Draft<'_>) -> Result<Option<Self>, Failure> {
        let stored = match Uuid::try_parse(app_id) {
            Ok(id) => draft.peek(&application_key(&id.to_string()))?,
            Err(_) => None,
        };
        let application = stored.unwrap_or_else(|| Self {
            domain: domain.to_owned(),
            project: "default".to_owned(),
            name: app_id.to_owned(),
        });

        Ok(application.has_services(draft).then_some(application))
    }

    pub fn tenant(&self) -> Tenant {
        Tenant {
            domain: self.domain.clone(),
            project: self.project.clone(),
        }
    }

    pub fn app_id(&self) -> String {
        // Only the middle part can contain a line feed, so different applications never hash the
        // same input.
        let Self {
            domain,
            project,
            name,
        } = self;
        Uuid::new_v5(
            &NAMESPACE,
            format!("{domain}\n{project}\n{name}").as_bytes(),
        )
        .to_string()
    }

    fn has_services(&self, draft: &Draft<'_>) -> bool {
        ENVIRONMENTS
            .iter()
            .any(|environment| draft.has_prefix(&application_services_prefix(self, environment)))
    }
}

/// Writes the row of a service's application. Call this whenever a service is created.
pub fn record_application(tenant: &Tenant, service: &MicroService, draft: &mut Draft<'_>) {
    let application = Application::new(tenant, &service.app_id);
    draft.put(&application_key(&application.app_id()), &application);
}

/// Deletes the row of a service's application if no service remains. Call this after a service is
/// deleted.
pub fn remove_unused_application(
    tenant: &Tenant,
    service: &MicroService,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let application = Application::new(tenant, &service.app_id);
    let row = application_key(&application.app_id());
    // Reading the row makes the commit conflict with a concurrent creation of a service.
    draft.get(&row)?;

    let is_used = |environment| {
        draft.has_prefix_after_writes(&application_services_prefix(&application, environment))
    };
    if !ENVIRONMENTS.into_iter().any(is_used) {
        draft.delete(&row);
    }
    Ok(())
}

/// Deletes the application rows of a domain. Call this before all its services are deleted.
pub fn remove_applications(domain: &str, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let services = draft.scan_with_keys(&domain_services_prefix(domain))?;
    let to_app_id = |key_parts: Vec<String>| {
        let [domain, project, _environment, name, _service, _version] =
            key_parts.try_into().ok()?;
        Some(
            Application {
                domain,
                project,
                name,
            }
            .app_id(),
        )
    };
    let app_ids: BTreeSet<String> = services
        .into_iter()
        .filter_map(|(key_parts, _)| to_app_id(key_parts))
        .collect();

    for app_id in &app_ids {
        draft.delete(&application_key(app_id));
    }
    Ok(())
}

/// Returns the key of the application with this AppId, a UUID in lower case.
fn application_key(app_id: &str) -> RowKey<Application> {
    RowKey::new(RegistryTable::Application, &[app_id])
}

/// Returns the key prefix of all services of all tenants in a domain.
fn domain_services_prefix(domain: &str) -> RowKey<IgnoredAny> {
    RowKey::new(RegistryTable::ServiceName, &[domain])
}

/// Returns the key prefix for the ids of all services that an application has in an environment.
pub fn application_services_prefix(application: &Application, environment: &str) -> RowKey<String> {
    let Application {
        domain,
        project,
        name,
    } = application;
    RowKey::new(
        RegistryTable::ServiceName,
        &[domain, project, environment, name],
    )
}
