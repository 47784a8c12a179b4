//! The parts of HTTP that all other crates use: bodies, errors, escaping, a server, a client, and
//! gRPC on top of them.
//!
//! A [`client`] always says whether a failed request may have reached its server. The retries of
//! the crates above depend on that.
//!
//! | module | provides |
//! |---|---|
//! | `server`, `client`, `grpc` | the protocols |
//! | `crypto` | the algorithms of TLS |
//! | `body`, `compression`, `observed` | bodies, their compression, and their observation for metrics |
//! | `error`, `hints` | the error responses of the APIs, and advice about them in the log |
//! | `escaping` | percent-encoding |
//! | `internal_headers`, `trace_context` | the headers among nodes, and those of traces |
//! | `rare_headers` | a fast lookup of headers that are usually absent |
//! | `sites` | the refusal of cross-site requests from browsers |
//! | `streams` | the limit and the end of websockets and event streams |
//! | `tunnel`, `tunnel_mark` | websockets through the node |
//! | `limits`, `open_count` | common limits, and a counter that enforces one |
//!
//! # Guarantees
//!
//! - A call to an external server reaches neither the API of a node nor the metadata endpoint at
//!   which a cloud hands out credentials (`client/egress.rs`).

pub mod body;
pub mod client;
pub mod compression;
pub mod crypto;
pub mod error;
pub mod error_text;
pub mod escaping;
#[doc(hidden)]
pub mod fuzzing;
pub mod grpc;
pub mod hints;
pub mod internal_headers;
mod limits;
pub mod observed;
mod open_count;
pub mod rare_headers;
pub mod server;
pub mod sites;
pub mod streams;
pub mod trace_context;
pub mod tunnel;
mod tunnel_mark;

pub use limits::CONNECTION_WINDOW;
