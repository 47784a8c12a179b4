//! The HTTP client: for the app, for external endpoints, for other nodes' apps, and for the
//! collector of traces.
//!
//! `http1` and `http2` are the connection pools. `net` opens connections, directly or through a
//! `forward_proxy`, and `tls` and `verifier` secure them. `egress` refuses forbidden destinations.

pub mod egress;
pub mod forward_proxy;
pub mod http1;
pub mod http2;
pub mod net;
pub mod tls;
mod verifier;
