//! The flavors (sizes) and quotas that are available for new engines, the tenant spaces in the API
//! of Huawei's CSE. There is only one flavor, because all engines share the cluster.

use serde_json::json;

use super::rows::{self, FLAVOR};
use crate::call::Call;
use crate::draft::Draft;
use crate::response::{Handled, HandlerResponse};

/// Huawei's name for the type of engine that has this registry.
pub const SPEC_TYPE: &str = "CSE2";

/// `GET flavors?spec_type=`. Older clients call the parameter `specType`.
pub fn flavors(call: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    let spec_type = call
        .request
        .query("spec_type")
        .or_else(|| call.request.query("specType"));
    let flavors = match spec_type {
        None | Some("" | SPEC_TYPE) => vec![json!({
            "flavor": FLAVOR,
            "description": "All engines share the nodes of the cluster",
            "spec": {"availableCpuMemory": null, "linear": "false", "availablePrefix": null},
        })],
        Some(_) => Vec::new(),
    };

    Ok(HandlerResponse::json(
        &json!({"total": flavors.len(), "data": flavors}),
    ))
}

/// `GET quotas`
pub fn quotas(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let used = rows::existing(draft)?.len();
    let quota = call.settings.quotas.engines;
    Ok(HandlerResponse::json(
        &json!({"quotas": {"resources": [{"type": "Engine", "used": used, "quota": quota}]}}),
    ))
}
