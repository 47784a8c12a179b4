//! The mark by which a client knows a request that carries a websocket.

use http::Request;

/// Marks a request as one for a websocket, in its extensions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TunnelMark;

/// Whether the request carries the data of a websocket.
pub fn is_tunnel<B>(request: &Request<B>) -> bool {
    request.extensions().get::<TunnelMark>().is_some()
}
