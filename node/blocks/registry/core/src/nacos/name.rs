//! The names of Nacos services and configurations, and their mapping to the registry: a namespace
//! is a domain, and a group is an application.

use crate::error::RegistryError;
use crate::tenant::Tenant;
use crate::v4::validate;

pub const DEFAULT_GROUP: &str = "DEFAULT_GROUP";
const DEFAULT: &str = "default";
/// The maximum length of a name in bytes, as in Nacos.
const MAX_NAME: usize = 512;

/// Names a service or a configuration. It keeps the spelling of the client, which finds its
/// listeners by it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NacosName {
    pub(super) namespace: String,
    pub(super) group: String,
    /// The name of the service, or the data id.
    pub(super) name: String,
}

impl NacosName {
    pub(super) fn new(
        namespace: String,
        group: String,
        name: String,
    ) -> Result<Self, RegistryError> {
        check_namespace(&namespace)?;
        validate::charset("group", &group, "_-.:", 128)?;
        if name.len() > MAX_NAME {
            return Err(RegistryError::invalid(format!(
                "a service name or a data id has {MAX_NAME} bytes at most"
            )));
        }

        Ok(Self {
            namespace,
            group: if group.is_empty() {
                DEFAULT_GROUP.to_owned()
            } else {
                group
            },
            name,
        })
    }

    pub(super) fn domain(&self) -> &str {
        namespace_to_domain(&self.namespace)
    }

    pub(super) fn application(&self) -> &str {
        group_to_application(&self.group)
    }
}

/// Checks that clients can use `id` as their namespace.
///
/// # Errors
///
/// It has more than 128 bytes, or other characters than ASCII letters, digits and `_-.`.
pub fn check_namespace(id: &str) -> Result<(), RegistryError> {
    validate::charset("namespace", id, "_-.", 128)
}

pub fn namespace_to_domain(namespace: &str) -> &str {
    if matches!(namespace, "" | "public") {
        DEFAULT
    } else {
        namespace
    }
}

/// Returns the domain that an operator means.
///
/// Without a project, `public` is the namespace of Nacos, which is the domain `default`. With one,
/// it names a tenant of ServiceComb.
pub fn operator_domain(domain: Option<&str>, project: Option<&str>) -> Option<String> {
    match (domain, project) {
        (Some("public"), None) => Some(DEFAULT.to_owned()),
        _ => domain.map(str::to_owned),
    }
}

pub fn domain_to_namespace(domain: &str) -> &str {
    if domain == DEFAULT { "public" } else { domain }
}

pub fn group_to_application(group: &str) -> &str {
    if group == DEFAULT_GROUP {
        DEFAULT
    } else {
        group
    }
}

pub fn application_to_group(application: &str) -> &str {
    if application == DEFAULT {
        DEFAULT_GROUP
    } else {
        application
    }
}

pub fn tenant_for_domain(domain: &str) -> Tenant {
    Tenant {
        domain: domain.to_owned(),
        project: DEFAULT.to_owned(),
    }
}
