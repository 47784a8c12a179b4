//! Which protocols a server speaks, and its limits.

use std::time::Duration;

/// The protocols that a server accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerProtocols {
    /// Only HTTP/1.1.
    Http1,
    /// HTTP/1.1, and HTTP/2 without TLS: with prior knowledge or after `Upgrade: h2c`.
    Http1AndH2c,
    /// Only HTTP/2 without TLS, as gRPC clients speak it.
    H2c,
}

/// The limits of a server.
#[derive(Debug, Clone, Copy)]
pub struct ServerLimits {
    /// The maximum number of open connections across all listeners, including websockets. A server
    /// in a group may borrow more.
    pub connections: usize,
    /// The maximum size of a request's headers, in bytes.
    pub head: usize,
    /// How long a head may take. Counts from its first byte or, for the first request, from the
    /// start of the connection.
    pub head_timeout: Duration,
    /// How long a connection may be idle between two requests.
    pub idle_timeout: Duration,
    /// How long a client may read nothing while a response waits for it.
    pub unread_timeout: Duration,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            head: 4 << 10,
            head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(180),
            unread_timeout: Duration::MAX,
        }
    }
}
