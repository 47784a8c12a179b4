//! The requests that end an actor's instance in the app, and what the app's responses prove.
//!
//! Dapr's protocol has no code for "there is no such instance", so this file knows how the
//! published SDKs say it.

use bytes::Bytes;
use callboard_app::path;
use callboard_http::trace_context::{SpanContext, TRACEPARENT, mark_turn};
use callboard_types::ActorKey;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, Uri};

/// What the SDKs for Python and JavaScript say, with status 500, if they have no such instance.
const NO_INSTANCE_MESSAGES: [&str; 3] = [
    "is not activated",
    "is not a registered actor",
    "ACTOR_NOT_ACTIVATED",
];
/// A method that each actor of the JavaScript SDK inherits. It only clears the cached state.
const PROBE_METHOD: &str = "resetStateInternal";

/// Builds `DELETE /actors/{type}/{id}`, in the owner's span if there is one.
pub(super) fn delete_request(actor: &ActorKey, span: Option<SpanContext>) -> Request<Bytes> {
    let mut request = request(Method::DELETE, path::actor(actor));
    if let Some(span) = span {
        request.headers_mut().insert(TRACEPARENT, span.to_header());
    }
    request
}

/// Whether the response to a `DELETE` proves that the app has no instance of the actor. An app that
/// does not implement the request is taken to keep no instances.
pub(super) fn is_instance_gone(response: &Response<Bytes>) -> bool {
    match response.status().as_u16() {
        200..300 | 404 | 405 | 410 | 501 => true,
        500 => {
            let text = String::from_utf8_lossy(response.body());
            NO_INSTANCE_MESSAGES
                .iter()
                .any(|message| text.contains(message))
        }
        _ => false,
    }
}

/// Whether this is an error of the JavaScript SDK or of its server, Express. It does not say if the
/// method has failed, or the parsing of the body, or the actor's `onActivate`. Only in the first
/// case is there an instance, and otherwise a `DELETE` would crash the app.
pub(super) fn may_have_failed_to_activate(response: &Response<Bytes>) -> bool {
    let has = |name, start: &str| {
        let value = response.headers().get(name);
        value.is_some_and(|value| value.as_bytes().starts_with(start.as_bytes()))
    };
    // Many apps remove the first header. Express also gives errors an ETag or a policy.
    !response.status().is_success()
        && (has("x-powered-by", "Express")
            || has("etag", "W/")
            || has("content-security-policy", "default-src 'none'"))
}

/// Builds a call that succeeds if the JavaScript SDK has an instance of the actor, or can create one.
pub(super) fn probe_request(actor: &ActorKey) -> Request<Bytes> {
    let uri = path::method(actor, PROBE_METHOD, None).expect("an actor's name has a limit");
    request(Method::PUT, uri)
}

fn request(method: Method, uri: Uri) -> Request<Bytes> {
    let mut request = Request::new(Bytes::new());
    *request.method_mut() = method;
    *request.uri_mut() = uri;
    request.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/x-protobuf"),
    );
    // The app's handler may save the state, so the request gets a trace mark that identifies its
    // writes, as a turn does.
    mark_turn(request.headers_mut(), None, rand::random);
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_does_not_prove_that_the_instance_is_gone() {
        let python = r#"{"errorCode":"ERR_UNKNOWN","message":"ValueError('a is not activated')"}"#;
        for (status, body, is_gone) in [
            (200, "", true),
            (404, "", true),
            (500, python, true),
            (500, "the database is down", false),
            (429, python, false),
            (401, "", false),
            (503, "", false),
        ] {
            let response = Response::builder().status(status).body(Bytes::from(body));
            assert_eq!(is_instance_gone(&response.unwrap()), is_gone, "{status}");
        }
    }
}
