//! The input of a handler, and the types with which an API declares its handlers.

use crate::caller::CallerAccess;
use crate::draft::Draft;
use crate::request::{RegistryRequest, Verb};
use crate::response::Handled;
use crate::settings::RegistrySettings;
use crate::tenant::Tenant;

/// A request, with everything that its handler needs.
pub struct Call<'a> {
    /// The request, with its full path.
    pub request: &'a RegistryRequest,
    /// The settings at the time the handler started.
    pub settings: &'a RegistrySettings,
    /// The tenant, derived from the path and the headers by the rules of the API.
    pub tenant: Tenant,
    /// The path relative to the root of the API.
    pub path: Vec<&'a str>,
    /// The account that calls, and the services that it sees.
    pub access: CallerAccess,
}

impl Call<'_> {
    /// Returns the path segment at `index`, or an empty string if there is none.
    pub fn parameter(&self, index: usize) -> &str {
        self.path.get(index).copied().unwrap_or_default()
    }

    /// Returns the id of the calling service.
    pub(crate) fn consumer(&self) -> Option<&str> {
        self.request.header("x-consumerid")
    }
}

/// Which node runs a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunsAt {
    /// The node that took the request: the handler only reads.
    AnyNode,
    /// The leader of the registry's group, which has the latest rows and the leases of service
    /// instances.
    Leader,
}

/// The handler of a route. It runs again if its commit is refused, so it must read and write only
/// through the draft, which records its reads and buffers its writes.
pub type RouteHandler = fn(&Call<'_>, &mut Draft<'_>) -> Handled;

/// A method of an endpoint.
pub type Route = (Verb, RunsAt, RouteHandler);
