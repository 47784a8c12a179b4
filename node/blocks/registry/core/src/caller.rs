//! The account that calls the registry, and the services that it may see. Authorization determines
//! both before a handler runs.

use std::collections::BTreeMap;

use callboard_util::wildcard::matches_wildcard;

use crate::error::{ErrorCode, RegistryError};
use crate::model::MicroService;
use crate::rights::CallerAccount;

/// In the domains of an account, this stands for every domain.
pub const ALL_DOMAINS: &str = "*";

/// What a caller may do. The default is everything: accounts are off, or the endpoint is open to
/// all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CallerAccess {
    /// The account that calls.
    pub caller: Option<CallerAccount>,
    /// The services on which its roles allow the verb of this call.
    pub(crate) grant: ServiceGrant,
    /// The services that its roles may create or update.
    pub(crate) changeable: ServiceGrant,
    /// The only domain that the caller may use, even with an account: the namespace of an app that
    /// calls through its sidecar, or the engine (a tenant space) whose dedicated port a client
    /// uses.
    pub(crate) namespace: Option<String>,
}

impl CallerAccess {
    /// Whether lists show this service to the caller.
    pub(crate) fn may_see(&self, service: &MicroService) -> bool {
        self.grant.covers(&ServiceLabels::from_service(service))
    }

    /// Whether the caller may change this service, and so its dependencies.
    pub(crate) fn may_change(&self, service: &MicroService) -> bool {
        self.changeable
            .covers(&ServiceLabels::from_service(service))
    }

    /// Whether the caller may use this domain.
    pub(crate) fn has_domain(&self, domain: &str) -> bool {
        if self
            .namespace
            .as_ref()
            .is_some_and(|allowed| allowed != domain)
        {
            return false;
        }
        self.caller.as_ref().is_none_or(|caller| {
            caller
                .domains
                .iter()
                .any(|allowed| allowed == domain || allowed == ALL_DOMAINS)
        })
    }

    /// Resolves a domain name for this caller: `default` means its namespace, if it has one.
    pub(crate) fn resolve_domain<'a>(&'a self, name: &'a str) -> &'a str {
        if name == "default"
            && let Some(namespace) = &self.namespace
        {
            namespace
        } else {
            name
        }
    }

    /// Refuses a domain that the caller may not use with error 403205.
    pub(crate) fn check_domain(&self, domain: &str) -> Result<(), RegistryError> {
        if self.has_domain(domain) {
            return Ok(());
        }

        let detail = format!("the account lacks the domain [{domain}]");
        Err(RegistryError::new(ErrorCode::NoPermission, detail))
    }

    /// Whether lists must leave out what the caller does not see.
    pub(crate) fn is_limited(&self) -> bool {
        self.grant != ServiceGrant::Everything
    }
}

/// The labels by which permissions name services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceLabels {
    pub environment: String,
    pub app_id: String,
    pub service_name: String,
}

impl ServiceLabels {
    pub fn from_service(service: &MicroService) -> Self {
        let MicroService {
            environment,
            app_id,
            service_name,
            ..
        } = service.clone();
        Self {
            environment,
            app_id,
            service_name,
        }
    }

    fn has_label(&self, label: &str, value: &str) -> bool {
        match label {
            "environment" => self.environment == value,
            "appId" => self.app_id == value,
            "serviceName" => matches_wildcard(value, &self.service_name),
            _ => value.is_empty(),
        }
    }
}

/// The resources of one type on which a caller may use a verb.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ServiceGrant {
    #[default]
    Everything,
    /// Services that have all labels of at least one of these sets.
    Matching(Vec<BTreeMap<String, String>>),
    Nothing,
}

impl ServiceGrant {
    /// Whether the service is one of these resources.
    pub(crate) fn covers(&self, service: &ServiceLabels) -> bool {
        match self {
            ServiceGrant::Everything => true,
            ServiceGrant::Matching(allowed) => allowed.iter().any(|labels| {
                labels
                    .iter()
                    .all(|(label, value)| service.has_label(label, value))
            }),
            ServiceGrant::Nothing => false,
        }
    }
}
