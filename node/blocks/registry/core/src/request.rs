//! A request to the registry, with everything in it that its handler may depend on besides the
//! rows.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use http::{Method, Uri};
use percent_encoding::percent_decode_str;

use crate::login::LoginLock;
use crate::rights::TokenVerdict;

/// The headers by which a request names its domain.
pub(crate) const DOMAIN_HEADERS: [&str; 2] = ["x-domain-name", "x-tenant-name"];
/// The header that the node adds at the dedicated port of an engine (a tenant space). It only takes
/// rights away, so a client gains nothing by sending it.
pub(crate) const ENGINE_PORT: HeaderName = HeaderName::from_static("callboard-engine-port");

/// The first path segment of a request that a node builds from a Nacos message.
///
/// Leading slashes are trimmed from a URL, so no HTTP client can reach these paths and pose as a
/// Nacos connection.
pub(crate) const NACOS_CALL: &str = "";

/// The headers that handlers read. Others are not passed to the node that runs the request.
pub const HEADERS: [HeaderName; 13] = [
    ENGINE_PORT,
    AUTHORIZATION,
    USER_AGENT,
    HeaderName::from_static("x-domain-name"),
    HeaderName::from_static("x-tenant-name"),
    HeaderName::from_static("x-consumerid"),
    HeaderName::from_static("x-authorization"),
    HeaderName::from_static("x-auth-token"),
    HeaderName::from_static("x-acs-bearer-token"),
    HeaderName::from_static("x-session-id"),
    HeaderName::from_static("content-type"),
    HeaderName::from_static("accept"),
    HOST,
];

/// An HTTP request with its whole body. Given the same rows and settings, its handler is
/// deterministic.
#[derive(Debug, Clone)]
pub struct RegistryRequest {
    /// The method, or `None` if no endpoint supports it.
    pub verb: Option<Verb>,
    /// Decoded segments of the path, without the empty ones at its ends.
    pub path: Vec<String>,
    /// The decoded query parameters, in order.
    pub query: Vec<(String, String)>,
    /// The headers. Handlers read only those in [`HEADERS`]. A signature covers others, so the node
    /// that received the request verifies it.
    pub headers: HeaderMap,
    /// The body as the client sent it. Each handler has its own size limit.
    pub body: Bytes,
    /// The caller's address, for login lockouts.
    pub client: String,
    /// The active login lockouts, which the leader adds.
    pub locks: Vec<LoginLock>,
    /// Whether the request comes from a node of the cluster rather than a client, and so needs no
    /// account.
    pub is_internal: bool,
    /// Whether an enrolled gateway has sent the request to this node.
    pub is_from_enrolled_gateway: bool,
    /// What a storage node says about the token. Only an enrolled gateway adds it, for itself.
    pub token_verdict: Option<Arc<TokenVerdict>>,
    /// The app that calls through its sidecar. It is `None` for other clients, or without
    /// `--name-owners`.
    pub app: Option<SidecarCaller>,
    /// Seconds since the Unix epoch, by the clock of the node that took the request.
    pub now: i64,
    /// The random seed for the handler.
    pub seed: u64,
}

/// An app, as the settings of its node name it. No request of the app can change them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarCaller {
    /// The app's `NAMESPACE`, which is also its domain in the registry.
    pub namespace: String,
    /// The app's `--app-id`.
    pub app_id: String,
}

impl RegistryRequest {
    /// Creates a client request. `now` is in seconds since the Unix epoch, and `seed` must be
    /// random.
    pub fn new(
        method: &Method,
        uri: &Uri,
        mut headers: HeaderMap,
        body: Bytes,
        now: i64,
        seed: u64,
    ) -> Self {
        // HTTP/2 has the host in the URI.
        if let Some(host) = uri
            .authority()
            .and_then(|host| HeaderValue::from_str(host.as_str()).ok())
        {
            headers.entry(HOST).or_insert(host);
        }

        let path: Vec<String> = uri
            .path()
            .trim_matches('/')
            .split('/')
            .map(decode)
            .collect();
        let query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned();

        // Scripts wait for Nacos with `wget --spider`, which sends `HEAD`.
        let verb = if method == Method::HEAD && path[0] == "nacos" {
            Some(Verb::Get)
        } else {
            Verb::from_method(method)
        };

        Self {
            verb,
            path,
            query: query.collect(),
            headers,
            body,
            client: String::new(),
            locks: Vec::new(),
            is_internal: false,
            is_from_enrolled_gateway: false,
            token_verdict: None,
            app: None,
            now,
            seed,
        }
    }

    /// Creates a request of the node itself. An empty `domain` means the default one. `now` is in
    /// seconds since the Unix epoch.
    pub fn internal(
        verb: Verb,
        path: &[&str],
        domain: &str,
        body: impl Into<Bytes>,
        now: i64,
    ) -> Self {
        let domain = HeaderValue::from_bytes(domain.as_bytes())
            .ok()
            .filter(|domain| !domain.is_empty());

        Self {
            verb: Some(verb),
            path: path.iter().map(|segment| (*segment).to_owned()).collect(),
            query: Vec::new(),
            headers: domain
                .map(|domain| (HeaderName::from_static("x-domain-name"), domain))
                .into_iter()
                .collect(),
            body: body.into(),
            client: String::new(),
            locks: Vec::new(),
            is_internal: true,
            is_from_enrolled_gateway: false,
            token_verdict: None,
            app: None,
            now,
            seed: 0,
        }
    }

    /// Whether the request is exempt from the limits for clients. Those of an enrolled gateway
    /// never are.
    pub fn is_trusted(&self) -> bool {
        self.is_internal && !self.is_from_enrolled_gateway
    }

    /// The first value of a query parameter.
    pub fn query(&self, name: &str) -> Option<&str> {
        self.query
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| &**value)
    }

    /// The value of a header, if it is text and not empty.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .get(name)
            .and_then(|value| std::str::from_utf8(value.as_bytes()).ok())
            .filter(|text| !text.is_empty())
    }

    /// The port at which the request has arrived, if it is that of an engine.
    pub(crate) fn engine_port(&self) -> Option<u16> {
        self.headers.get(ENGINE_PORT)?.to_str().ok()?.parse().ok()
    }

    /// Rewrites the domain `default` to `replacement`. In an internal request, every domain is
    /// rewritten.
    pub(crate) fn replace_default_domain(&mut self, replacement: &str) {
        for header in DOMAIN_HEADERS {
            let should_replace =
                self.is_internal || self.header(header).is_none_or(|domain| domain == "default");
            if should_replace
                && let Ok(replacement) = HeaderValue::from_bytes(replacement.as_bytes())
            {
                self.headers.insert(header, replacement);
            }
        }
    }

    /// Whether a header is present but not valid UTF-8.
    pub(crate) fn has_non_utf8_header(&self, name: &str) -> bool {
        self.headers
            .get(name)
            .is_some_and(|value| std::str::from_utf8(value.as_bytes()).is_err())
    }
}

/// The methods that endpoints have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// `GET`
    Get,
    /// `POST`
    Post,
    /// `PUT`
    Put,
    /// `DELETE`
    Delete,
}

impl Verb {
    /// Converts an HTTP method. Returns `None` if no endpoint supports it.
    pub fn from_method(method: &http::Method) -> Option<Self> {
        match method.as_str() {
            "GET" => Some(Verb::Get),
            "POST" => Some(Verb::Post),
            "PUT" => Some(Verb::Put),
            "DELETE" => Some(Verb::Delete),
            _ => None,
        }
    }

    /// Returns the method's name in upper case, as in a request line.
    pub const fn name(self) -> &'static str {
        match self {
            Verb::Get => "GET",
            Verb::Post => "POST",
            Verb::Put => "PUT",
            Verb::Delete => "DELETE",
        }
    }
}

fn decode(segment: &str) -> String {
    percent_decode_str(segment).decode_utf8_lossy().into_owned()
}
