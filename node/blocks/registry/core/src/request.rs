//! A request, with everything in it that its handler may depend on besides the rows.

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use http::{Method, Uri};
use percent_encoding::percent_decode_str;

use crate::login::LoginLock;

/// The headers by which a request names its domain.
pub(crate) const DOMAIN_HEADERS: [&str; 2] = ["x-domain-name", "x-tenant-name"];
/// The node adds it at the port of an engine. It only takes rights away, so a client gains nothing
/// by sending it.
pub(crate) const ENGINE_PORT: HeaderName = HeaderName::from_static("callboard-engine-port");

/// Begins the path of a request that a node makes from a message of Nacos. No path of a URL begins
/// with an empty segment and has more, so no client can name another connection.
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

/// An HTTP request with its whole body. On the same rows and settings, its handler always does the
/// same.
#[derive(Debug, Clone)]
pub struct RegistryRequest {
    /// `None`: no endpoint has this method.
    pub verb: Option<Verb>,
    /// Decoded segments of the path, without the empty ones at its ends.
    pub path: Vec<String>,
    /// Decoded, in their order.
    pub query: Vec<(String, String)>,
    /// Handlers read only those in [`HEADERS`]. A signature covers others, so the node that took it
    /// checks it.
    pub headers: HeaderMap,
    /// As the client has sent it. Each handler has its own limit.
    pub body: Bytes,
    /// The caller's address, for locks of failed logins.
    pub client: String,
    /// Locks of failed logins: the leader adds them.
    pub locks: Vec<LoginLock>,
    /// The request comes from a node of the cluster, not from a client. So it needs no account.
    pub is_internal: bool,
    /// The app that asks through its sidecar. `None`: names have no owners, or another client asks.
    pub app: Option<SidecarCaller>,
    /// Seconds since the Unix epoch, by the clock of the node that took the request.
    pub now: i64,
    /// Random.
    pub seed: u64,
}

/// An app, as the settings of its node name it. No request of the app can change them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SidecarCaller {
    /// `NAMESPACE`. It is also the app's domain in the registry.
    pub namespace: String,
    /// `--app-id`.
    pub app_id: String,
}

impl RegistryRequest {
    /// `now`: in seconds since the Unix epoch; `seed`: random.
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
        let path = uri
            .path()
            .trim_matches('/')
            .split('/')
            .map(decode)
            .collect();
        let query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned();
        let (client, locks, verb) = (String::new(), Vec::new(), Verb::from_method(method));
        Self {
            verb,
            path,
            query: query.collect(),
            headers,
            body,
            client,
            locks,
            is_internal: false,
            app: None,
            now,
            seed,
        }
    }

    /// A request of a node itself. `domain`: empty for the default one; `now`: in seconds since the
    /// Unix epoch.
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
            app: None,
            now,
            seed: 0,
        }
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

    /// Lets the domain `default` mean this one. So does every domain in a request of a node.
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

    /// Whether a header is no text in UTF-8.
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
    /// `None`: no endpoint has this method.
    pub fn from_method(method: &http::Method) -> Option<Self> {
        match method.as_str() {
            "GET" => Some(Verb::Get),
            "POST" => Some(Verb::Post),
            "PUT" => Some(Verb::Put),
            "DELETE" => Some(Verb::Delete),
            _ => None,
        }
    }

    /// As in the request line, in capitals.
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
