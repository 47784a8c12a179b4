//! Resolves the namespace of a request to the cluster API, so that an operator needs to name one
//! only if the choice is ambiguous. `requested` is the request's parameter `namespace`.

use std::collections::BTreeSet;

use callboard_http::error::{ApiCode, ApiError};
use callboard_types::bucket::is_bucket_namespace;

use crate::Actors;

/// Resolves the namespace of a request about an actor type. Refuses the types that are reserved for
/// workflows.
pub(super) fn namespace_for_type(
    actors: &Actors,
    requested: Option<&str>,
    actor_type: &str,
) -> Result<String, ApiError> {
    if actors
        .key(actor_type.into(), "".into())
        .is_workflow_instance()
    {
        return Err(ApiError::bad_request(
            "this actor type is reserved for workflows: use `callboard workflows`",
        ));
    }

    let meta = actors.meta().borrow().clone();
    let with_type = meta
        .types
        .keys()
        .filter(|(_, name)| name == actor_type)
        .map(|(namespace, _)| namespace.as_str());
    choose_namespace(actors, requested, with_type.collect())
}

/// Returns the requested namespace, or chooses one.
///
/// `candidates` are the namespaces that have the subject of the request. The namespace of this node
/// is chosen unless only others have it.
///
/// # Errors
///
/// The requested namespace has a NUL, which marks the internal namespaces of the state API, or none
/// is requested and the choice is ambiguous.
pub fn choose_namespace(
    actors: &Actors,
    requested: Option<&str>,
    candidates: BTreeSet<&str>,
) -> Result<String, ApiError> {
    let local = actors.namespace();
    match (requested, Vec::from_iter(candidates).as_slice()) {
        (Some(requested), _) if is_bucket_namespace(requested) => {
            Err(ApiError::bad_request("namespace must not have a NUL"))
        }
        (Some(requested), _) => Ok(requested.to_owned()),
        (None, [only]) => Ok((*only).to_owned()),
        (None, all) if all.is_empty() || all.contains(&local) => Ok(local.to_owned()),
        (None, all) => {
            let message = format!(
                "the namespaces {} have that name; name one with --namespace",
                all.join(", ")
            );
            Err(ApiError::new(ApiCode::Conflict, message))
        }
    }
}
