//! The HTTP client: for the app, for external endpoints, for other nodes' apps, and for the
//! collector of traces.

pub mod egress;
pub mod forward_proxy;
pub mod http1;
pub mod http2;
pub mod net;
pub mod tls;
mod verifier;
