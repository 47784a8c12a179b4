//! Handling of requests whose bodies are slow to parse, or grow a lot in memory.
//!
//! Parsing such a body on an async worker would stall other requests. So its handler begins in the
//! compute pool, the node's threads for CPU-heavy work, and returns to the async workers when it
//! first waits. By then it has parsed and checked the body. The parsed data counts against the
//! node's memory limit for bodies until the request has its response.
//!
//! State values and event data are passed on unparsed, so no limit applies to what is inside them.

use callboard_base::held::HeldMemory;
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_util::work::{
    LARGE_BODY, OverBudget, REQUEST_STEPS, WorkBudget, WorkMemory, take_json_string,
};
use futures_util::future::BoxFuture;
use http::{Request, Response};

use crate::context::HandlerContext;

/// The name under which API requests use the compute pool, which is shared fairly among such names.
pub const API_COMPUTE_USER: &str = "api";

/// The members whose values the node passes on without parsing them.
const PAYLOAD_MEMBERS: [&[u8]; 3] = [b"value", b"data", b"event"];
/// The maximum number of JSON values in a body outside of [`PAYLOAD_MEMBERS`].
const MAX_VALUES: u64 = 500_000;
/// The memory that is charged for each parsed value.
const VALUE_BYTES: u64 = 192;
/// The maximum number of metadata entries that are copied to the items of one request.
const MAX_COPIES: u64 = 100_000;
/// The maximum total size of the copied metadata entries.
const MAX_COPIED_BYTES: u64 = 16 << 20;

/// How much of a JSON body its handler parses.
#[derive(Debug, Clone, Copy)]
pub enum ParsedPart {
    /// A fixed number of values. The handler only checks the syntax of the rest.
    Few,
    /// All but the payloads: the members `value`, `data` and `event`.
    Outline,
    /// Every value.
    Whole,
}

impl ParsedPart {
    /// Reserves the memory that parsing this part of `body` needs.
    fn reserve_memory(self, body: &[u8], budget: &WorkBudget) -> Result<WorkMemory, OverBudget> {
        match self {
            Self::Few => budget.hold(0),
            Self::Outline => {
                let values = count_outline_values(body);
                OverBudget::check_limit(values, MAX_VALUES, "JSON values outside of its data")?;
                budget.hold(values * VALUE_BYTES)
            }
            Self::Whole => budget.hold_json(body),
        }
    }
}

/// Whether the body is large, or does not declare its length.
pub fn may_be_large(body: &Body) -> bool {
    body.known_length()
        .is_none_or(|length| length > LARGE_BODY as u64)
}

/// Collects the body of a request over HTTP, and runs its handler.
pub async fn handle(
    node: &HandlerContext,
    parsed: ParsedPart,
    request: Request<Body>,
    handler: impl FnOnce(Request<Body>) -> BoxFuture<'static, Response<Body>>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let body = match body.collect(node.config.http.max_body).await {
        Ok(body) => body,
        // Pass the error on in the body, because each handler has its own response to it.
        Err(error) => return handler(Request::from_parts(head, Body::failed(error))).await,
    };

    let handling = handler(Request::from_parts(head, Body::full(body.clone())));
    if body.len() <= LARGE_BODY {
        return handling.await;
    }

    let response = begin_in_pool(node, move |budget| async move {
        let _memory = parsed.reserve_memory(&body, &budget)?;
        Ok(handling.await)
    });
    response.await.unwrap_or_else(ApiError::into_response)
}

/// Runs `work` in the compute pool until it first waits.
///
/// # Errors
///
/// The pool refuses the work, or `work` fails.
pub async fn begin_in_pool<T, F>(
    node: &HandlerContext,
    work: impl FnOnce(WorkBudget) -> F + Send + 'static,
) -> Result<T, ApiError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ApiError>> + Send,
{
    let driven = node
        .tasks
        .compute()
        .drive(API_COMPUTE_USER, REQUEST_STEPS, |budget| {
            Box::pin(async move {
                budget.offload().await?;
                work(budget).await
            })
        });
    driven.await
}

/// Reserves the memory for giving each of `items` items a copy of the request's metadata. The
/// copies can be far larger than the body, so they need limits of their own.
///
/// # Errors
///
/// The copies are too many or too large, or the node has no memory left for them.
pub fn reserve_metadata_copies<'a>(
    metadata: impl ExactSizeIterator<Item = (&'a String, &'a String)>,
    items: usize,
) -> Result<Option<HeldMemory>, OverBudget> {
    if items <= 1 || metadata.len() == 0 {
        return Ok(None);
    }

    let copies = metadata.len().saturating_mul(items) as u64;
    OverBudget::check_limit(
        copies,
        MAX_COPIES,
        "entries of metadata, counted once for each item",
    )?;

    let bytes = metadata
        .map(|(name, value)| name.len() + value.len())
        .sum::<usize>()
        .saturating_mul(items) as u64;
    OverBudget::check_limit(
        bytes,
        MAX_COPIED_BYTES,
        "bytes of metadata, counted once for each item",
    )?;

    HeldMemory::for_tree(bytes + copies * VALUE_BYTES).map(Some)
}

/// Counts the values of a JSON text, without those inside of [`PAYLOAD_MEMBERS`]. It does not check
/// the syntax.
fn count_outline_values(text: &[u8]) -> u64 {
    let mut values = 1;
    // How many arrays and objects of a payload are open.
    let mut payload_depth = 0_usize;
    let mut follows_payload_name = false;

    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => {
                let string = take_json_string(&mut bytes);
                follows_payload_name = PAYLOAD_MEMBERS
                    .iter()
                    .any(|name| name.eq_ignore_ascii_case(string));
            }
            b'[' | b'{' if payload_depth > 0 || follows_payload_name => payload_depth += 1,
            b']' | b'}' => payload_depth = payload_depth.saturating_sub(1),
            b'[' | b'{' | b',' if payload_depth == 0 => {
                values += 1;
                follows_payload_name = false;
            }
            _ => {}
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_payload_counts_as_one_value() {
        for (text, values) in [
            (r#"[{"key":"k","value":1}]"#, 4),
            (r#"[{"key":"k","Value" : [1,{"a":"]}\""},[2,3]]}]"#, 4),
            (r#"{"data":{"value":[]},"metadata":{"a":"1","b":"2"}}"#, 5),
            (r#"["data",[1,2,3]]"#, 6),
            (r#"]""#, 1),
        ] {
            assert_eq!(count_outline_values(text.as_bytes()), values, "{text}");
        }
    }

    #[test]
    fn the_copies_of_metadata_are_limited_by_number_and_size() {
        for (entries, length, items, fits) in [
            (5, 100, 10_000, true),
            (500, 1, 500, false),
            (1, 1 << 20, 100, false),
        ] {
            let metadata: BTreeMap<_, _> = (0..entries)
                .map(|at| (format!("{at}"), "x".repeat(length)))
                .collect();
            assert_eq!(
                reserve_metadata_copies(metadata.iter(), items).is_ok(),
                fits,
                "{entries} {length} {items}"
            );
        }
    }
}
