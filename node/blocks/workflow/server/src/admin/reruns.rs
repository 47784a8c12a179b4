//! The reruns of operators: how one is built, and the ids of the copies that a rerun by filter
//! makes.
//!
//! Such an id follows from the execution that is copied. So neither two requests at once nor the
//! repetition of an interrupted one can make two copies.

use callboard_admin::requests::RerunWorkflow;
use callboard_admin::workflows::WorkflowAddress;
use callboard_http::error::{ApiCode, ApiError};
use callboard_proto::taskhub::RerunWorkflowFromEventRequest;
use callboard_workflow_core::events::{is_terminal, uuid};
use callboard_workflow_core::keys::MAX_ID_BYTES;
use callboard_workflow_core::rerun::{LaterEvents, RerunStep};
use xxhash_rust::xxh3::xxh3_64;

use super::{api_error, instance_key, json_payload};
use crate::api::WorkflowApi;

/// The text in the id of a copy between the id of the original and a hash.
const COPY_INFIX: &str = "-rerun-";
/// The number of hexadecimal digits of that hash.
const HASH_DIGITS: usize = 8;

/// Starts a new instance from a step of another one.
///
/// # Errors
///
/// A parameter is invalid, the instance cannot be rerun from that step, or an owner does not
/// respond.
pub async fn rerun(
    api: &WorkflowApi,
    request: RerunWorkflow,
    input: String,
) -> Result<WorkflowAddress, ApiError> {
    let key = instance_key(api, request.namespace, request.app.clone(), request.id)?;
    let input = json_payload(input)?;
    let source = api.workflows.rerun_source(&key).await.map_err(api_error)?;

    let event_id = match (request.step, request.activity.as_deref()) {
        (Some(_), Some(_)) => return Err(ApiError::bad_request("give either step or activity")),
        (Some(step), None) => step,
        (None, Some(name)) => RerunStep::Activity(name).find(&source).ok_or_else(|| {
            ApiError::new(
                ApiCode::NotFound,
                "the instance has not called this activity",
            )
        })?,
        (None, None) => match RerunStep::First.find(&source) {
            Some(first) => first,
            None if is_terminal(source.status()) => {
                return Err(ApiError::bad_request(
                    "the instance ended before its first step: start a new instance instead",
                ));
            }
            // The copy is refused, because the instance has not ended.
            None => 0,
        },
    };

    let id = request.new_id.unwrap_or_else(|| uuid(rand::random()));
    let rerun = RerunWorkflowFromEventRequest {
        source_instance_id: key.id.to_string(),
        event_id,
        new_instance_id: Some(id.clone()),
        overwrite_input: input.is_some(),
        input,
        ..Default::default()
    };
    let copy = api
        .workflows
        .build_copy(&key, &source, &rerun, later_events(request.drop_events))
        .await
        .map_err(api_error)?;

    api.workflows
        .start_copy(&key, &source, &id, copy)
        .await
        .map_err(api_error)?;
    Ok(WorkflowAddress {
        app: request.app,
        id,
    })
}

/// Converts the parameter `dropEvents`.
pub const fn later_events(drop_events: bool) -> LaterEvents {
    if drop_events {
        LaterEvents::Drop
    } else {
        LaterEvents::Keep
    }
}

/// Returns the id that a rerun by filter gives to the copy of this execution.
pub fn copy_id(source_id: &str, execution_id: &str) -> String {
    let original = original_id(source_id).unwrap_or(source_id);
    // The hash alone tells the copies apart, so a long id may lose its end.
    let capacity = MAX_ID_BYTES - COPY_INFIX.len() - HASH_DIGITS;
    let original = &original[..original.floor_char_boundary(capacity)];

    let hash = xxh3_64(execution_id.as_bytes()) as u32;
    format!("{original}{COPY_INFIX}{hash:0HASH_DIGITS$x}")
}

/// Returns the id of the original, if this is the id of a copy that a rerun by filter has made.
fn original_id(id: &str) -> Option<&str> {
    let (original, hash) = id.rsplit_once(COPY_INFIX)?;
    let is_hash = hash.len() == HASH_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then_some(original)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_execution_has_a_copy_of_its_own_that_names_the_original() {
        let copy = copy_id("order-7", "first");
        assert_ne!(copy, copy_id("order-7", "second"));
        assert_eq!(original_id(&copy), Some("order-7"));
        assert_eq!(original_id(&copy_id(&copy, "third")), Some("order-7"));

        for id in ["order-7", "order-rerun-7", "order-rerun-tomorrow"] {
            assert_eq!(original_id(id), None, "{id}");
        }
    }

    #[test]
    fn the_copy_of_the_longest_id_has_a_valid_id() {
        let longest = "ü".repeat(MAX_ID_BYTES / 2);
        assert!(copy_id(&longest, "first").len() <= MAX_ID_BYTES);
    }
}
