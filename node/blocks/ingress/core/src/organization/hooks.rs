//! The API below `flowhooks`.

use serde_json::json;

use super::call::{Answered, OrganizationCall, field, missing, name_in, ok, switch};
use crate::flow_hook::{AttachedHook, FlowHook, HookPoint};

pub(super) fn answer(
    all: &mut Vec<AttachedHook>,
    call: &OrganizationCall<'_>,
    environment: &str,
    path: &[&str],
) -> Answered {
    let name = match (call.verb, path) {
        ("GET", []) => return ok(json!(HookPoint::ALL)),
        (_, [name]) => *name,
        _ => return Err(call.unknown()),
    };
    let point = HookPoint::ALL
        .into_iter()
        .find(|point| point.name() == name);
    let point = point.ok_or_else(|| missing("flow hook", name))?;
    let is_asked = |one: &AttachedHook| one.environment == environment && one.point == point;
    match call.verb {
        "GET" => {}
        "DELETE" => all.retain(|one| !is_asked(one)),
        "PUT" | "POST" => {
            let given = call.given()?;
            let hook = FlowHook {
                shared_flow: name_in(&given, "sharedFlow")?,
                continue_on_error: switch(&given, "continueOnError", false)?,
                description: field(&given, "description")?,
            };
            all.retain(|one| !is_asked(one));
            all.push(AttachedHook {
                environment: environment.to_owned(),
                point,
                hook,
            });
        }
        _ => return Err(call.unknown()),
    }
    let mut shown = all
        .iter()
        .find(|one| is_asked(one))
        .map_or_else(|| json!({}), |one| json!(one.hook));
    shown["flowHookPoint"] = name.into();
    ok(shown)
}
