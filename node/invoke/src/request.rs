//! What the node knows about one call while it finds the callee: who calls, which method, and how long it may wait.

use http::Uri;
use http::header::HeaderValue;

use super::method::InvokedMethod;
use super::search::StartTimeout;

/// Which part of this node makes a call. Access lists and services may admit one and not the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallOrigin {
    App,
    Ingress,
}

/// The callee of a call, and how to find it.
#[derive(Debug, Clone)]
pub struct InvokeRequest<'a> {
    pub origin: CallOrigin,
    pub target: &'a str,
    /// The path of the method.
    pub method: &'a str,
    /// See [`InvokedMethod::name`].
    pub name: Option<&'a [u8]>,
    /// The hash key that selects an instance, if the caller has sent one.
    pub key: Option<HeaderValue>,
    pub timeout: StartTimeout,
    /// When the user's policy cuts this attempt off.
    pub until: Option<tokio::time::Instant>,
    /// A route of the ingress has opened this method, although it may be a callback.
    pub is_opened: bool,
}

impl<'a> InvokeRequest<'a> {
    /// A call of this node's own app, which does not wait for its start.
    pub const fn without_key(target: &'a str) -> Self {
        Self {
            origin: CallOrigin::App,
            target,
            method: "",
            name: None,
            key: None,
            timeout: StartTimeout::NONE,
            until: None,
            is_opened: false,
        }
    }
}

/// The URI for the callee. The query stays unchanged.
pub fn uri(method: &InvokedMethod, query: Option<&str>) -> Result<Uri, http::uri::InvalidUri> {
    match query {
        Some(query) => Uri::try_from(format!("{}?{query}", method.path)),
        None => Uri::try_from(&*method.path),
    }
}
