//! The parameters of a call that are needed to find its callee: origin, method and timeouts.

use std::time::Duration;

use callboard_app::APP_START_TIMEOUT;
use callboard_app::method::InvokedMethod;
use callboard_http::grpc::headers::timeout;
use http::header::HeaderValue;
use http::{HeaderMap, Uri};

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
    /// The method name for a gRPC app. See [`InvokedMethod::name`].
    pub grpc_name: Option<&'a [u8]>,
    /// The hash key that selects an instance, if the caller has sent one.
    pub hash_key: Option<HeaderValue>,
    pub start_timeout: StartTimeout,
    /// The deadline that the user's policy sets for this attempt.
    pub deadline: Option<tokio::time::Instant>,
    /// Whether a route of the ingress explicitly allows this method, even if it is a callback,
    /// which otherwise only the app's own node may call.
    pub is_callback_opened: bool,
}

impl<'a> InvokeRequest<'a> {
    /// Creates a call from this node's app that has no hash key and does not wait for the callee to
    /// start.
    pub const fn without_key(target: &'a str) -> Self {
        Self {
            origin: CallOrigin::App,
            target,
            method: "",
            grpc_name: None,
            hash_key: None,
            start_timeout: StartTimeout::NONE,
            deadline: None,
            is_callback_opened: false,
        }
    }
}

/// Builds the URI for the callee. The query stays unchanged.
pub fn callee_uri(
    method: &InvokedMethod,
    query: Option<&str>,
) -> Result<Uri, http::uri::InvalidUri> {
    match query {
        Some(query) => Uri::try_from(format!("{}?{query}", method.path)),
        None => Uri::try_from(&*method.path),
    }
}

/// The longest wait for an app whose node stops and starts again. The SDKs give up after a minute.
const RESTART_TIMEOUT: Duration = Duration::from_secs(55);

/// How long a call waits for an app that starts.
#[derive(Debug, Clone, Copy)]
pub(super) struct StartTimeout {
    pub(crate) start: Duration,
    /// A restart takes longer, because the old node must drain first.
    pub(crate) restart: Duration,
}

impl StartTimeout {
    pub(super) const NONE: Self = Self {
        start: Duration::ZERO,
        restart: Duration::ZERO,
    };

    /// Caps the timeouts slightly below the caller's own, so that the caller still receives the
    /// reason.
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let limit = timeout(headers).map_or(Duration::MAX, |timeout| timeout / 10 * 9);
        Self {
            start: APP_START_TIMEOUT.min(limit),
            restart: RESTART_TIMEOUT.min(limit),
        }
    }

    pub(super) const fn is_zero(self) -> bool {
        self.start.is_zero()
    }
}
