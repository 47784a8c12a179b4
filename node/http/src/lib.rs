//! The parts of HTTP that all other crates use: bodies, errors, escaping, a server, a client, and gRPC on top of them.
//!
//! A [`client`] always says whether a failed request may have reached its server. The retries of the crates above depend
//! on that.

pub mod body;
pub mod client;
pub mod compression;
pub mod error;
pub mod escaping;
#[doc(hidden)]
pub mod fuzzing;
pub mod grpc;
pub mod internal_headers;
pub mod observed;
pub mod rare_headers;
pub mod server;
pub mod sites;
pub mod trace_context;
pub mod tunnel;

/// The flow-control window of an HTTP/2 connection, in bytes. It is many times the window of a call, so that one call
/// whose data is not read cannot block the others.
pub const CONNECTION_WINDOW: u32 = 64 << 20;
/// The most headers of a request, and of an HTTP/1.1 answer. hyper allows 100 by default, and refuses more without a text.
pub(crate) const MAX_HEADERS: usize = 512;
