//! Apigee's management API below `flowhooks`. A flow hook is a shared flow that runs for all
//! proxies of an environment.

use serde_json::json;

use super::call::{
    OrganizationCall, OrganizationResult, bool_field, field, name_field, not_found, ok,
};
use crate::flow_hook::{AttachedHook, FlowHook, HookPoint};

pub(super) fn handle(
    hooks: &mut Vec<AttachedHook>,
    call: &OrganizationCall<'_>,
    environment: &str,
    path: &[&str],
) -> OrganizationResult {
    let name = match (call.verb, path) {
        ("GET", []) => return ok(json!(HookPoint::ALL)),
        (_, [name]) => *name,
        _ => return Err(call.unknown_route()),
    };
    let point = HookPoint::ALL
        .into_iter()
        .find(|point| point.name() == name);
    let point = point.ok_or_else(|| not_found("flow hook", name))?;

    let is_requested =
        |attached: &AttachedHook| attached.environment == environment && attached.point == point;
    match call.verb {
        "GET" => {}
        "DELETE" => hooks.retain(|attached| !is_requested(attached)),
        "PUT" | "POST" => {
            let body = call.parse_body()?;
            let hook = FlowHook {
                shared_flow: name_field(&body, "sharedFlow")?,
                continue_on_error: bool_field(&body, "continueOnError", false)?,
                description: field(&body, "description")?,
            };
            hooks.retain(|attached| !is_requested(attached));
            hooks.push(AttachedHook {
                environment: environment.to_owned(),
                point,
                hook,
            });
        }
        _ => return Err(call.unknown_route()),
    }

    let mut document = hooks
        .iter()
        .find(|attached| is_requested(attached))
        .map_or_else(|| json!({}), |attached| json!(attached.hook));
    document["flowHookPoint"] = name.into();
    ok(document)
}
