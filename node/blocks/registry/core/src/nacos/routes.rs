//! The endpoints for Nacos: those to which the node translates requests, and those that are open.

use http::StatusCode;

use super::{addressed, configs, definitions, login, services};
use crate::accounts::password::is_nacos_login;
use crate::call::RunsAt::{AnyNode, Leader};
use crate::call::{Call, Route};
use crate::draft::Draft;
use crate::request::Verb::{Delete, Get, Post, Put};
use crate::response::{Handled, HandlerResponse};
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
        ["instances", _, _] => &[
            (Get, AnyNode, addressed::get),
            (Post, Leader, addressed::register),
            (Put, Leader, addressed::update),
            (Delete, Leader, addressed::deregister),
        ],
        ["heartbeats", _, _] => &[(Post, Leader, addressed::heartbeat)],
        ["definitions", _, _] => &[
            (Get, AnyNode, definitions::get),
            (Post, Leader, definitions::create),
            (Put, Leader, definitions::update),
            (Delete, Leader, definitions::delete),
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

/// Returns the routes of a path that begins with `/nacos`, and that the node has not translated.
/// They need no account.
pub fn http_routes(path: &[&str], settings: &RegistrySettings) -> &'static [Route] {
    if is_nacos_login(path) {
        return match settings.accounts {
            Some(_) => &[(Post, Leader, login::log_in)],
            None => &[(Post, AnyNode, login::log_in_without_accounts)],
        };
    }

    // A node runs no handler before it is ready, so these need not check anything.
    match path {
        [
            _,
            "v1" | "v2",
            "console",
            "health",
            "readiness" | "liveness",
        ] => &[(Get, AnyNode, report_ready)],
        [_, "v1", "ns", "operator", "metrics"] | [_, "actuator", "health"] => {
            &[(Get, AnyNode, report_up)]
        }
        _ => &[
            (Get, AnyNode, refuse),
            (Post, AnyNode, refuse),
            (Put, AnyNode, refuse),
            (Delete, AnyNode, refuse),
        ],
    }
}

fn report_ready(call: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    Ok(if call.request.path[1] == "v1" {
        HandlerResponse::text(StatusCode::OK, "OK")
    } else {
        HandlerResponse::json_text(r#"{"code":0,"message":"success","data":"ok"}"#)
    })
}

fn report_up(_: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    Ok(HandlerResponse::json_text(r#"{"status":"UP"}"#))
}

/// Responds with 501. A client would take 404 to mean that its configuration does not exist.
fn refuse(_: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    let reason = "Callboard serves the configurations, instances and services of Nacos at \
                  --nacos-port, but not its admin API or its console. `callboard help nacos` \
                  lists the paths.\n";
    Ok(HandlerResponse::text(StatusCode::NOT_IMPLEMENTED, reason))
}
