//! The marker by which an HTTP client recognises a request that carries a websocket. It is separate
//! from `tunnel`, which sets it, because that module depends on the client.

use http::Request;

/// A request extension that marks a websocket request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TunnelMark;

/// Whether the request carries the data of a websocket.
pub fn is_tunnel<B>(request: &Request<B>) -> bool {
    request.extensions().get::<TunnelMark>().is_some()
}
