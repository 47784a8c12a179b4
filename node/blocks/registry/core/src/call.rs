//! What a handler is given, and how an API declares its handlers.

use crate::caller::CallerAccess;
use crate::draft::Draft;
use crate::request::{RegistryRequest, Verb};
use crate::response::Handled;
use crate::settings::RegistrySettings;
use crate::tenant::Tenant;

/// A request, with everything that its handler needs.
pub struct Call<'a> {
    /// With its whole path. `path` has only the part that the API reads.
    pub request: &'a RegistryRequest,
    /// As they were when the handler began.
    pub settings: &'a RegistrySettings,
    /// From the path and the headers, by the rules of the API.
    pub tenant: Tenant,
    /// The path below the root of the API.
    pub path: Vec<&'a str>,
    /// The account that calls, and the services that it sees.
    pub access: CallerAccess,
}

impl Call<'_> {
    /// The path segment at this place.
    pub fn parameter(&self, index: usize) -> &str {
        self.path.get(index).copied().unwrap_or_default()
    }

    /// The service that calls.
    pub(crate) fn consumer(&self) -> Option<&str> {
        self.request.header("x-consumerid")
    }
}

/// Which node runs a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunsAt {
    /// The node that took the request: the handler only reads.
    AnyNode,
    /// The leader of the registry's group, which has the latest rows and the leases.
    Leader,
}

/// Reads and writes only through the draft. It runs again if its commit is refused, so it has no
/// other effect.
pub type RouteHandler = fn(&Call<'_>, &mut Draft<'_>) -> Handled;

/// A method of an endpoint.
pub type Route = (Verb, RunsAt, RouteHandler);
