//! The endpoints of the configuration API (kie), and the node at which each handler runs.

use super::{files, policies, track, values};
use crate::call::{Route, RunsAt};
use crate::request::Verb;

/// Returns the routes of an endpoint under `/v1/{project}`, or `None` if there is no such endpoint.
pub fn routes(path: &[&str]) -> Option<&'static [Route]> {
    use RunsAt::{AnyNode, Leader};
    use Verb::{Delete, Get, Post, Put};
    Some(match path {
        ["kie", "kv"] => &[
            (Get, AnyNode, values::list),
            (Post, Leader, values::create),
            (Delete, Leader, values::delete_many),
        ],
        ["kie", "kv", _] => &[
            (Get, AnyNode, values::get),
            (Put, Leader, values::change),
            (Delete, Leader, values::delete),
        ],
        ["kie", "revision", _] => &[(Get, AnyNode, values::history)],
        ["kie", "track"] => &[(Get, AnyNode, track::list)],
        ["kie", "file"] => &[(Post, Leader, files::import)],
        ["kie", "download"] => &[(Post, AnyNode, files::export)],
        ["gov", "display"] => &[(Get, AnyNode, policies::display)],
        ["gov", _] => &[
            (Get, AnyNode, policies::list),
            (Post, Leader, policies::create),
        ],
        ["gov", _, _] => &[
            (Get, AnyNode, policies::get),
            (Put, Leader, policies::change),
            (Delete, Leader, policies::delete),
        ],
        _ => return None,
    })
}

/// `/v1/health`
pub const HEALTH: &[Route] = &[(Verb::Get, RunsAt::AnyNode, values::health)];
