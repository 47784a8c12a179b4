//! The endpoints for Nacos: those to which the node translates gRPC messages, and those over HTTP.

use super::{configs, login, services};
use crate::accounts::password::is_nacos_login;
use crate::call::Route;
use crate::call::RunsAt::{AnyNode, Leader};
use crate::request::Verb::{Delete, Get, Post, Put};
use crate::settings::RegistrySettings;

/// Returns the routes under [`NACOS_CALL`](crate::request::NACOS_CALL).
pub fn routes(path: &[&str]) -> Option<&'static [Route]> {
    Some(match path {
        ["services", _] => &[(Get, AnyNode, services::list)],
        ["services", _, _] => &[(Get, AnyNode, services::find)],
        ["services", _, _, _] => &[
            (Post, Leader, services::register),
            (Delete, Leader, services::deregister),
        ],
        ["leases"] => &[(Put, Leader, services::renew)],
        ["configs"] => &[(Get, AnyNode, configs::compare)],
        ["configs", _, _] => &[
            (Get, AnyNode, configs::get),
            (Post, Leader, configs::publish),
            (Delete, Leader, configs::remove),
        ],
        _ => return None,
    })
}

/// Returns the routes of a path that begins with `/nacos`.
pub fn http_routes(path: &[&str], settings: &RegistrySettings) -> &'static [Route] {
    if is_nacos_login(path) {
        return match settings.accounts {
            Some(_) => &[(Post, Leader, login::log_in)],
            None => &[(Post, AnyNode, login::log_in_without_accounts)],
        };
    }
    &[
        (Get, AnyNode, login::refuse),
        (Post, AnyNode, login::refuse),
        (Put, AnyNode, login::refuse),
        (Delete, AnyNode, login::refuse),
    ]
}
