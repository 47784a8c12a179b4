//! Finds the namespace that a request means. `named` is its parameter `namespace`.

use std::collections::BTreeSet;

use callboard_http::error::{ApiCode, ApiError};
use callboard_types::bucket::is_of_buckets;

use crate::context::NodeContext;

/// The namespace that a request about an actor type means. No such request reaches workflows.
pub fn namespace_of_type(
    node: &NodeContext,
    named: Option<&str>,
    actor_type: &str,
) -> Result<String, ApiError> {
    if node.actors.key(actor_type.into(), "".into()).is_instance() {
        return Err(ApiError::bad_request(
            "this actor type is reserved for workflows: use `callboard workflows`",
        ));
    }
    let meta = node.actors.meta().borrow().clone();
    let with_type = meta
        .types
        .keys()
        .filter(|(_, name)| name == actor_type)
        .map(|(namespace, _)| namespace.as_str());
    choose_namespace(node, named, with_type.collect())
}

/// The namespace that the request names. Else that of this node, unless only others have what the
/// request is about.
pub fn choose_namespace(
    node: &NodeContext,
    named: Option<&str>,
    having: BTreeSet<&str>,
) -> Result<String, ApiError> {
    let own = node.actors.namespace();
    match (named, Vec::from_iter(having).as_slice()) {
        (Some(named), _) if is_of_buckets(named) => {
            Err(ApiError::bad_request("namespace must not have a NUL"))
        }
        (Some(named), _) => Ok(named.to_owned()),
        (None, [only]) => Ok((*only).to_owned()),
        (None, all) if all.is_empty() || all.contains(&own) => Ok(own.to_owned()),
        (None, all) => {
            let why = format!(
                "the namespaces {} have that name; name one with --namespace",
                all.join(", ")
            );
            Err(ApiError::new(ApiCode::Conflict, why))
        }
    }
}
