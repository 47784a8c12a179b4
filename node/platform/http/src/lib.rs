//! The parts of HTTP that all other crates use: bodies, errors, escaping, a server, a client, and
//! gRPC on top of them.
//!
//! A [`client`] always says whether a failed request may have reached its server. The retries of
//! the crates above depend on that.
//!
//! # Guarantees
//!
//! - A call that leaves a node reaches no API of a node, and no credentials of a cloud
//!   (`client/egress.rs`).

pub mod body;
pub mod client;
pub mod compression;
pub mod error;
pub mod escaping;
#[doc(hidden)]
pub mod fuzzing;
pub mod grpc;
pub mod internal_headers;
mod limits;
pub mod observed;
mod open_count;
pub mod rare_headers;
pub mod server;
pub mod sites;
pub mod trace_context;
pub mod tunnel;
mod tunnel_mark;

pub use limits::CONNECTION_WINDOW;
