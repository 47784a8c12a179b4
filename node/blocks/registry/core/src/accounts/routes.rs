//! The endpoints of accounts and roles.

use super::{access_keys, login, roles, users};
use crate::call::{Route, RunsAt};
use crate::request::Verb;

/// Returns the routes of the endpoint at `path`, or `None` if there is no such endpoint.
pub fn routes(path: &[&str]) -> Option<&'static [Route]> {
    use RunsAt::{AnyNode, Leader};
    use Verb::{Delete, Get, Post, Put};
    Some(match path {
        ["token"] => &[(Post, Leader, login::create_token)],
        ["self-perms"] => &[(Get, AnyNode, roles::caller_permissions)],
        ["account-locks"] => &[(Get, Leader, login::list_locks)],
        ["accounts"] => &[(Get, AnyNode, users::list), (Post, Leader, users::create)],
        ["accounts", "batch-create"] => &[(Post, Leader, users::create_many)],
        ["accounts", _] => &[
            (Get, AnyNode, users::get),
            (Put, Leader, users::update),
            (Delete, Leader, users::delete),
        ],
        ["accounts", _, "password"] => &[(Post, Leader, login::change_password)],
        ["accounts", _, "access-keys"] => &[
            (Get, AnyNode, access_keys::list),
            (Post, Leader, access_keys::create),
        ],
        ["accounts", _, "access-keys", _] => &[(Delete, Leader, access_keys::delete)],
        ["roles"] => &[(Get, AnyNode, roles::list), (Post, Leader, roles::create)],
        ["roles", _] => &[
            (Get, AnyNode, roles::get),
            (Put, Leader, roles::update),
            (Delete, Leader, roles::delete),
        ],
        _ => return None,
    })
}
