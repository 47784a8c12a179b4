//! The interfaces through which the flows of API proxies use the node: calls, retry delays, quotas,
//! caches and key value maps.
//!
//! This crate does no I/O, so the node implements [`Outside`] for it. `message_log`, `scripts` and
//! `tokens` are the parts for logging, JavaScript and OAuth.

pub mod message_log;
pub mod scripts;
pub mod tokens;

use std::time::Duration;

use callboard_policy::path_readings::AmbiguousPath;

use crate::cache::{CacheEntryId, CacheStore};
use crate::cipher_suites::ExcludedSuites;
use crate::directory::ClientDirectory;
use crate::message::HttpMessage;
use crate::variable::FlowValue;

/// Where a call goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallDestination {
    /// A server, by its address.
    Http {
        /// Whether the scheme is `https`.
        is_tls: bool,
        /// A name or an address.
        host: String,
        /// The port of the URL, or the default port of the scheme.
        port: u16,
        /// The TLS settings, if the bundle or the environment has any.
        tls: Option<Box<TlsChoice>>,
    },
    /// An app of the cluster.
    App(String),
    /// A service of the registry.
    Service(String),
    /// An actor of the cluster. The path of the message is its method.
    Actor {
        /// The actor type.
        kind: String,
        /// The id within that type. Empty until a call is sent: it is the first segment in the path
        /// of the message.
        id: String,
    },
    /// An endpoint of another proxy, on this node.
    Proxy(ProxyChoice),
}

impl CallDestination {
    /// Whether both destinations are equal, ignoring their TLS settings.
    pub(crate) fn is_same_address(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Http { host, port, .. },
                Self::Http {
                    host: other_host,
                    port: other_port,
                    ..
                },
            ) => (host, port) == (other_host, other_port),
            (_, _) => self == other,
        }
    }
}

/// How a local call selects its proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProxyChoice {
    /// A proxy by its name, whatever its base path is.
    Named {
        /// The name under which it is deployed.
        proxy: String,
        /// The name of the endpoint. It may be empty if there is only one, or one with the name
        /// `default`.
        endpoint: String,
    },
    /// A proxy by its name, where the path of the message may begin with the base path.
    Within {
        /// The name under which it is deployed.
        proxy: String,
        /// The name of the endpoint. It may be empty if there is only one, or one with the name
        /// `default`.
        endpoint: String,
    },
    /// The proxy whose base path matches the path of the message.
    ByPath,
}

/// The TLS settings of a connection. Stores are named as in the environment file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct TlsChoice {
    /// The store with the client certificate. Without it, the node presents none.
    pub key_store: Option<String>,
    /// Which key of `key_store` is used.
    pub key_alias: Option<String>,
    /// The authorities that may sign the server's certificate.
    pub trust_store: Option<String>,
    /// The name that the certificate must have. `None`: the name of the host.
    pub expected_name: Option<String>,
    /// `IgnoreValidationErrors`: any certificate is accepted. The environment must allow this.
    pub ignores_errors: bool,
    /// The cipher suites that the lists of protocols and ciphers exclude.
    pub excluded: ExcludedSuites,
}

impl TlsChoice {
    /// The settings of a bundle, completed by those of its server. A key's store and alias belong
    /// together.
    pub(crate) fn merged(from_bundle: Option<&Self>, from_server: Option<Self>) -> Option<Self> {
        let (Some(bundle), Some(server)) = (from_bundle, &from_server) else {
            return from_bundle.cloned().or(from_server);
        };

        let key_source = if bundle.key_store.is_some() {
            bundle
        } else {
            server
        };
        Some(Self {
            key_store: key_source.key_store.clone(),
            key_alias: key_source.key_alias.clone(),
            trust_store: bundle
                .trust_store
                .clone()
                .or_else(|| server.trust_store.clone()),
            excluded: bundle.excluded.union(server.excluded),
            ..bundle.clone()
        })
    }
}

/// How the flow uses the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseUse {
    /// The flow reads the body. The number is its limit in bytes.
    Whole(u64),
    /// The body goes to the client as it arrives.
    Streamed,
    /// The flow does not use the response. It waits only until the server is reached.
    Detached,
}

/// One attempt to send a request. Retries and load balancing are decided before, in this crate.
#[derive(Debug, Clone)]
pub struct OutboundCall {
    /// Where the request is sent.
    pub destination: CallDestination,
    /// Whether the bundle or the environment names the destination. Otherwise a client may have
    /// chosen it, and private addresses are refused.
    pub is_trusted: bool,
    /// Whether the route or the connection explicitly allows this path, even if it is a callback of
    /// the app, which otherwise only the app's own node may call.
    pub opens_callback: bool,
    /// The request. Its path and query are those of the request line.
    pub message: HttpMessage,
    /// The longest wait for a new connection.
    pub connect_timeout: Duration,
    /// The time limit of the call: until the last byte if the flow reads the response, or until the
    /// head if the response goes to the client.
    pub timeout: Duration,
    /// The longest wait for the head of the response, and between two parts of its body.
    pub idle_timeout: Duration,
    /// Whether the node reads the body of the response, streams it, or drops it.
    pub response: ResponseUse,
}

/// Why a call has no response. Clients may see the text of an error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Nothing was sent, so any request can be retried. Only traces show the reason.
    #[error("Host not reachable")]
    Unreachable(String),
    /// The TLS handshake has failed, so nothing was sent.
    #[error("TLS handshake failed: {reason}")]
    Handshake {
        /// The reason for the client. It contains no name or address.
        reason: &'static str,
        /// The full error, which only traces show.
        detail: String,
    },
    /// A time limit has ended the call. The server may have received it.
    #[error("timeout")]
    Timeout,
    /// The body exceeds the limit of [`ResponseUse::Whole`].
    #[error("the answer is too large")]
    TooLarge,
    /// The call failed after the server had received at least a part of the request.
    #[error("{0}")]
    Broken(String),
    /// The node did not make the call, for example to a private address. Or the client did not send
    /// its whole body.
    #[error("{0}")]
    Refused(String),
    /// The node did not make the call, because the circuit breaker of its policy is open.
    #[error("the circuit breaker is open")]
    OpenBreaker,
    /// The node did not make the call, because all servers of the target are ejected.
    #[error("no target server is available")]
    NoServer,
    /// The node did not make the call, because a value in its path could lead out of the path of
    /// the URL.
    #[error(transparent)]
    Path(AmbiguousPath),
}

impl CallError {
    /// Whether the server has failed. `None`: unknown, because the server may not have received the
    /// call.
    pub fn is_server_failure(&self) -> Option<bool> {
        match self {
            Self::Unreachable(_) | Self::Handshake { .. } | Self::Timeout | Self::Broken(_) => {
                Some(true)
            }
            Self::TooLarge => Some(false),
            Self::Refused(_) | Self::OpenBreaker | Self::NoServer | Self::Path(_) => None,
        }
    }
}

/// A key of a cache or of a key value map, with the scope in which it is valid.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ScopedKey {
    /// The cache or the map.
    pub store: String,
    /// Empty, or the proxy to which the entries belong.
    pub scope: String,
    /// The key, which is unique within the store and the scope.
    pub key: String,
}

impl ScopedKey {
    /// The id of this key in the shared cache.
    pub fn cache_id(&self) -> CacheEntryId {
        CacheEntryId::new(&self.store, &self.scope, &self.key)
    }
}

/// A key of a key value map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MapEntry {
    /// The key, whose `store` is the name of the map.
    pub key: ScopedKey,
    /// The value from the bundle. It applies until a flow writes the key.
    pub initial: Option<String>,
}

/// Why a key value map cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyValueMapError {
    /// The map's owner has not responded in time.
    #[error("the owner of the map does not answer")]
    Timeout,
    /// The initial value names a secret that this node failed to read.
    #[error("the node lacks the secret of this key")]
    MissingSecret,
    /// The map is too large to be listed.
    #[error("flows have written more than {} MiB into this map", .max_bytes >> 20)]
    TooLargeToList {
        /// The limit, in bytes.
        max_bytes: u64,
    },
    /// The map's name, the key or the value exceeds the described limit of the store.
    #[error("{0}")]
    OverLimit(String),
    /// A value cannot be converted to or from JSON, for this reason.
    #[error("{0}")]
    Json(String),
    /// The store has failed, with this message.
    #[error("{0}")]
    Store(String),
}

/// A request to count against a quota.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaRequest {
    /// The counter. Requests with the same key share a quota.
    pub key: ScopedKey,
    /// The largest sum of weights in one window.
    pub allowed: u64,
    /// The length of a window, in milliseconds.
    pub window: u64,
    /// When a window begins and ends.
    pub kind: QuotaKind,
    /// How much this request counts. 0: the count is only read.
    pub weight: u64,
    /// Whether all nodes share one count.
    pub is_distributed: bool,
}

/// How the windows of a quota are aligned in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotaKind {
    /// Windows follow each other without a gap.
    Calendar {
        /// When one of the windows begins, in milliseconds since 1970.
        start: i64,
    },
    /// The first request begins a window.
    Flexible,
    /// The window always ends at the current request.
    Rolling,
}

/// The state of a quota after a [`QuotaRequest`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QuotaResponse {
    /// Whether the request fits into the quota, and is counted.
    pub is_allowed: bool,
    /// The count, including this request if it is allowed.
    pub used: u64,
    /// When the window ends, in milliseconds since 1970.
    pub expires_at: i64,
}

/// The node's services for one request.
pub trait Outside:
    CacheStore + message_log::MessageLog + scripts::ScriptOutside + tokens::TokenStore + Send + Sync
{
    /// Sends the call once. A response with any status is `Ok`.
    fn send(
        &self,
        call: OutboundCall,
    ) -> impl Future<Output = Result<HttpMessage, CallError>> + Send;

    /// Buffers the body of a response that was to be streamed, up to `limit` bytes and within
    /// `timeout`.
    fn read_response(
        &self,
        response: HttpMessage,
        limit: u64,
        timeout: Duration,
    ) -> impl Future<Output = Result<HttpMessage, CallError>> + Send;

    /// The API products, developers and apps that the node knows.
    fn directory(&self) -> &ClientDirectory;

    /// Waits before a call is retried.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// Counts a request against a quota. It does not fail: without the cluster, this node counts
    /// alone.
    fn count_quota(&self, request: QuotaRequest) -> impl Future<Output = QuotaResponse> + Send;

    /// A value from this node's cache. `None`: there is none, or it has expired.
    fn cached(&self, key: &ScopedKey) -> Option<FlowValue>;

    /// Puts a value into this node's cache. The cache may drop it early to make space.
    fn put_in_cache(&self, key: ScopedKey, value: FlowValue, time_to_live: Duration);

    /// Reads the value under a key of a map.
    ///
    /// # Errors
    ///
    /// The cluster does not respond.
    fn map_value(
        &self,
        entry: &MapEntry,
    ) -> impl Future<Output = Result<Option<String>, KeyValueMapError>> + Send;

    /// Writes the value under a key of a map. `None` removes it.
    ///
    /// # Errors
    ///
    /// The value is too large, or the cluster does not respond.
    fn set_map_value(
        &self,
        entry: MapEntry,
        value: Option<String>,
    ) -> impl Future<Output = Result<(), KeyValueMapError>> + Send;
}
