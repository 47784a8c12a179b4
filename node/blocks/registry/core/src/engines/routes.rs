//! The endpoints of the engine API of Huawei's CSE, and the node at which each handler runs.

use super::{jobs, manage, offers, view};
use crate::call::{Route, RunsAt};
use crate::request::{RegistryRequest, Verb};

/// Returns the routes of the endpoint at `path`, or `None` if there is no such endpoint.
pub fn routes(path: &[&str]) -> Option<&'static [Route]> {
    use RunsAt::{AnyNode, Leader};
    use Verb::{Delete, Get, Post, Put};
    Some(match path {
        ["engines"] => &[(Get, AnyNode, view::list), (Post, Leader, manage::create)],
        ["engines", _] => &[
            (Get, AnyNode, view::detail),
            (Delete, Leader, manage::delete),
        ],
        ["engines", _, "jobs"] => &[(Get, AnyNode, jobs::list)],
        ["engines", _, "jobs", _] => &[(Get, AnyNode, jobs::get)],
        ["engines", _, "actions"] => &[(Put, AnyNode, jobs::retry)],
        ["engines", _, "resize"] => &[(Put, AnyNode, manage::resize)],
        ["engines", _, "upgrade"] => &[(Put, AnyNode, manage::upgrade)],
        ["engines", _, "config"] => &[(Put, AnyNode, manage::configure)],
        ["flavors"] => &[(Get, AnyNode, offers::flavors)],
        ["quotas"] => &[(Get, AnyNode, offers::quotas)],
        _ => return None,
    })
}

/// Whether a request is to this API.
pub fn has_path(request: &RegistryRequest) -> bool {
    matches!(&*request.path, [root, _, api, ..] if root == "v2" && api == "enginemgr")
        || request.path == ["v3", "auth", "tokens"]
}
