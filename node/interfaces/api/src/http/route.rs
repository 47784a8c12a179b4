//! Finds the route of a request by its method and path. This file defines the routes with the right
//! that each needs, and `matching` matches them.
//!
//! The *escaped* path is first cleaned (duplicate slashes, `.` and `..`) and split. Then each
//! parameter is decoded once; `+` is a plus. So an encoded slash does not split a segment, and an
//! encoded `..` does not change the path. Only keys of state may have plain slashes, because
//! nothing follows a key.
//!
//! A request that matches no route is [`ApiRoute::Invoke`]. There is no 405 and no general 404,
//! because a header may name an app, and any path may then be a method of that app.
//!
//! Names are checked later, by the operations. The target of an invocation is read from the raw
//! path in `invoke::target`, because cleaning would break `http://` targets.

mod matching;

use callboard_admin::{AdminRight, AdminRoute, NoAdminRoute};
use callboard_handler::RequestClass;
use callboard_ingress_server::management::ManagedSubject;
use http::Method;

use crate::apis::BlockRoute;
use crate::classes;
use crate::operations::unsupported::UnsupportedApi;
use crate::rights::RouteRight;

pub use matching::route;

/// The route of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApiRoute {
    /// A route of a building block. All of them need the right of an app.
    Block(BlockRoute),
    /// A part of the Dapr API that this runtime does not have.
    Unsupported(UnsupportedApi),
    /// `GET metadata`
    Metadata,
    /// `PUT metadata/{key}`
    MetadataKey { key: String },
    /// `GET healthz`
    Healthz,
    /// `GET healthz/outbound`
    HealthzOutbound,
    /// `POST shutdown`
    Shutdown,
    /// Everything below `/cluster/v1/`, with any method.
    Admin(AdminPath),
    /// The service registry, unless a header names an app.
    Registry,
    /// The management API of the HTTP ingress.
    Ingress(ManagedSubject),
    /// Everything else: service invocation, or its 404.
    Invoke,
    /// The configuration has switched off both the endpoint and invocation.
    NotFound,
}

impl ApiRoute {
    /// Returns the right that a caller needs to use the route with this method.
    pub fn right(&self, method: &Method) -> RouteRight {
        match self {
            Self::Healthz | Self::HealthzOutbound => RouteRight::Anyone,
            Self::Admin(AdminPath {
                route: Ok(route), ..
            }) => match route.right() {
                AdminRight::Member => RouteRight::Member,
                AdminRight::Read => RouteRight::Read,
                AdminRight::Change => RouteRight::Change,
            },
            // An unknown route of the cluster API needs a right, too.
            Self::Admin(_) | Self::Ingress(ManagedSubject::Bundles) if method == Method::GET => {
                RouteRight::Read
            }
            Self::Admin(_) | Self::Ingress(_) => RouteRight::Change,
            Self::Block(_)
            | Self::Unsupported(_)
            | Self::Metadata
            | Self::MetadataKey { .. }
            | Self::Shutdown
            | Self::Registry
            | Self::Invoke
            | Self::NotFound => RouteRight::App,
        }
    }

    /// Returns the admission rules.
    pub fn class(&self) -> &'static RequestClass {
        match self {
            Self::Block(route) => route.as_dyn().class(),
            Self::Invoke => &callboard_invoke::api::CLASS,
            Self::Metadata | Self::MetadataKey { .. } => &classes::METADATA,
            Self::Shutdown => &classes::SHUTDOWN,
            Self::Registry => &classes::REGISTRY,
            Self::Healthz
            | Self::HealthzOutbound
            | Self::Admin(_)
            | Self::Ingress(_)
            | Self::NotFound => &classes::ALWAYS_OFFERED,
            Self::Unsupported(part) => part.class(),
        }
    }
}

/// A path of the cluster API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminPath {
    pub route: Result<AdminRoute, NoAdminRoute>,
    /// The decoded segments after [`callboard_admin::BASE_PATH`].
    pub segments: Vec<String>,
}

#[cfg(test)]
mod tests;
