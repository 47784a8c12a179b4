//! The endpoints of the catalogue API, and the node at which each handler runs.

use super::{detail, instances, lists};
use crate::call::{Route, RunsAt};
use crate::request::{RegistryRequest, Verb};

/// Returns the routes of the endpoint at `path`, relative to `/pop`, or `None` if there is no such
/// endpoint.
pub fn routes(path: &[&str]) -> Option<&'static [Route]> {
    use RunsAt::AnyNode;
    use Verb::Get;
    Some(match path {
        ["v1", "sam", "service", "describeAppServiceDetail"] => &[(Get, AnyNode, detail::get)],
        ["v1", "sam", "service", "listAppServices"] => &[(Get, AnyNode, lists::list)],
        ["v1", "sam", "service", "listAppServicesPage"] => &[(Get, AnyNode, lists::page)],
        ["v1", "sam", "app", "describeApplicationInstances"] => &[(Get, AnyNode, instances::get)],
        _ => return None,
    })
}

/// Whether a request is to this API.
pub fn has_path(request: &RegistryRequest) -> bool {
    request.path.first().is_some_and(|root| root == "pop")
}
