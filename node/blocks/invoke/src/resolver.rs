//! Finds the callee of an invocation, in one lookup without waiting.
//!
//! A target is tried as the name of an HTTPEndpoint resource, then as a URL, as an app of a node,
//! and last as a service of the registry.

use std::sync::{Arc, OnceLock};

use callboard_app::AppChannel;
use callboard_resources::{HttpEndpoint, LiveResources, ResourcePart};
use http::header::HeaderValue;

use super::remote::{InstanceLocation, NodeConnection, RemoteApps};
use super::request::{CallOrigin, InvokeRequest};
use super::services::{CalledInstance, FoundService, ServiceDirectory};
use super::target::{self, AppName, InvokeTarget};

/// Where a callee is.
pub enum CalleeLocation {
    /// The app of this node.
    Local,
    /// The app of another node.
    Node(Arc<NodeConnection>),
    /// A URL from the call itself.
    Url(String),
    /// A named HTTPEndpoint.
    Endpoint(Arc<HttpEndpoint>),
    /// An instance of a service in the registry.
    Service(CalledInstance),
}

impl CalleeLocation {
    /// Whether calls avoid the callee because it has failed recently.
    pub fn is_ejected(&self) -> bool {
        match self {
            Self::Node(node) => node.is_ejected(),
            Self::Service(instance) => instance.is_ejected(),
            Self::Local | Self::Url(_) | Self::Endpoint(_) => false,
        }
    }
}

/// Why a callee cannot be called.
pub enum ResolveError {
    /// No app of this name is known at the moment.
    Unknown,
    /// Nodes with such an app are known, but none of the apps is healthy yet.
    Starting,
    /// No instance is healthy, and a node of the app is stopping gracefully or has just done so.
    Restarting,
    /// The callee is this node's own app, the node is stopping, and no other instance is healthy.
    Stopping,
    /// No app can have this name, and there is no such service.
    Invalid(String),
    /// The registry has the service, but no instance that can be called.
    Down,
    /// The service does not admit this node's app.
    Refused,
}

/// Resolves a target to its current location. It never waits;
/// [`CalleeSearch`](super::search::CalleeSearch) does.
pub struct AppResolver {
    pub app_id: String,
    pub namespace: String,
    pub resources: Arc<LiveResources>,
    pub app: AppChannel,
    /// The apps of other nodes. Set once the node has joined its cluster.
    pub remote: OnceLock<RemoteApps>,
    /// The services as the node's app sees them, and as its ingress does. They differ because a
    /// service may admit only some callers.
    pub services: OnceLock<[ServiceDirectory; 2]>,
}

impl AppResolver {
    /// Looks the callee up once.
    pub fn resolve(&self, call: &InvokeRequest<'_>) -> Result<CalleeLocation, ResolveError> {
        let target = call.target;
        if let Some(resources) = self.resources.current_with(ResourcePart::Endpoints)
            && let Some(endpoint) = resources.endpoint(target)
        {
            return Ok(CalleeLocation::Endpoint(endpoint.clone()));
        }

        let not_found = match target::parse(target) {
            Ok(InvokeTarget::Url(url)) => return Ok(CalleeLocation::Url(url.to_owned())),
            Ok(InvokeTarget::App(name)) => match self.resolve_app(name, call) {
                Err(ResolveError::Unknown) => ResolveError::Unknown,
                found => return found,
            },
            Err(invalid) => ResolveError::Invalid(format!(
                "{invalid}, and no service of this name is registered"
            )),
        };

        // No node has such an app, so try the registry.
        match self
            .services(call.origin)
            .map(|services| services.choose(target))
        {
            Some(FoundService::Instance(instance)) => Ok(CalleeLocation::Service(instance)),
            Some(FoundService::ServedByNodes) => match target.split_once(':') {
                Some((_application, app_id)) => self.resolve_app(
                    AppName {
                        app_id,
                        namespace: None,
                    },
                    call,
                ),
                None => Err(not_found),
            },
            Some(FoundService::Refused) => Err(ResolveError::Refused),
            Some(FoundService::Down) => Err(ResolveError::Down),
            Some(FoundService::Unknown) | None => Err(not_found),
        }
    }

    /// The services of the registry, as this caller sees them. Returns `None` if the node has not
    /// joined its cluster yet.
    pub fn services(&self, origin: CallOrigin) -> Option<&ServiceDirectory> {
        self.services
            .get()
            .map(|[for_app, for_ingress]| match origin {
                CallOrigin::App => for_app,
                CallOrigin::Ingress => for_ingress,
            })
    }

    /// Finds an instance of an app, falling back to another namespace on this machine.
    ///
    /// As in Dapr, apps on one machine may omit the namespace. The ingress may not, or a route
    /// could publish an app of another namespace. With `--name-owners`, apps may not either, or an
    /// app of another namespace would get the calls for a stopped app with the same id.
    fn resolve_app(
        &self,
        name: AppName<'_>,
        call: &InvokeRequest<'_>,
    ) -> Result<CalleeLocation, ResolveError> {
        let remote = self.remote.get();
        let hash_key = call.hash_key.as_ref();
        let found = self.choose_instance(name, remote, hash_key);

        if matches!(found, Err(ResolveError::Unknown))
            && name.namespace.is_none()
            && let Some(remote) = remote
            && call.origin == CallOrigin::App
            && !self
                .services(call.origin)
                .is_some_and(ServiceDirectory::has_name_owners)
            && let Some(namespace) = remote.namespace_here(name.app_id)
        {
            return self.choose_instance(
                AppName {
                    namespace: Some(&namespace),
                    ..name
                },
                Some(remote),
                hash_key,
            );
        }
        found
    }

    /// Chooses an instance of an app. Prefers this node's own app, unless a hash key selects
    /// another instance, or only other instances are healthy or ready, or this node is stopping.
    fn choose_instance(
        &self,
        name: AppName<'_>,
        remote: Option<&RemoteApps>,
        hash_key: Option<&HeaderValue>,
    ) -> Result<CalleeLocation, ResolveError> {
        let namespace = name.namespace.unwrap_or(&self.namespace);
        // Read once: a call that found the app here goes to it, even if the node has begun to stop
        // since.
        let allows_local = !self.app.is_draining();
        match remote
            .and_then(|remote| remote.choose(namespace, name.app_id, hash_key, allows_local))
        {
            Some(InstanceLocation::Remote(node)) => Ok(CalleeLocation::Node(node)),
            Some(InstanceLocation::Local) => Ok(CalleeLocation::Local),
            None if self.is_own_app(name) && allows_local => Ok(CalleeLocation::Local),
            None if self.is_own_app(name) => Err(ResolveError::Stopping),
            None if remote.is_some_and(|remote| remote.awaits_restart(namespace, name.app_id)) => {
                Err(ResolveError::Restarting)
            }
            None if remote.is_some_and(|remote| remote.has_app(namespace, name.app_id)) => {
                Err(ResolveError::Starting)
            }
            None => Err(ResolveError::Unknown),
        }
    }

    fn is_own_app(&self, name: AppName<'_>) -> bool {
        name.app_id == self.app_id
            && name
                .namespace
                .is_none_or(|namespace| namespace == self.namespace)
    }
}
