//! Counts the requests of a connection, so that an unused connection can be closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The requests of one connection.
#[derive(Debug, Default)]
pub(super) struct RequestTraffic {
    open: AtomicUsize,
    /// The number of requests since the connection was made.
    begun: AtomicUsize,
}

impl RequestTraffic {
    /// Whether a request is open, or one has begun since the last call with this `seen`.
    pub fn is_in_use(&self, seen: &mut usize) -> bool {
        let begun = self.begun.load(Ordering::Relaxed);
        let begun_before = std::mem::replace(seen, begun);
        begun != begun_before || self.open.load(Ordering::Relaxed) > 0
    }
}

/// A request whose response body has not ended.
pub(super) struct OpenRequest(Arc<RequestTraffic>);

impl OpenRequest {
    pub fn new(traffic: &Arc<RequestTraffic>) -> Self {
        traffic.begun.fetch_add(1, Ordering::Relaxed);
        traffic.open.fetch_add(1, Ordering::Relaxed);
        Self(traffic.clone())
    }

    /// Wraps the response body. The request counts as open until the body is dropped.
    pub fn wrap_body(self, body: tonic::body::Body) -> tonic::body::Body {
        tonic::body::Body::new(http_body_util::BodyExt::map_frame(body, move |frame| {
            let _held = &self;
            frame
        }))
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_in_use_if_a_request_began_since_the_last_check() {
        let (traffic, mut seen) = (Arc::<RequestTraffic>::default(), 0);
        assert!(!traffic.is_in_use(&mut seen));
        let open = OpenRequest::new(&traffic);
        assert!(traffic.is_in_use(&mut seen) && traffic.is_in_use(&mut seen));
        drop(open);
        drop(OpenRequest::new(&traffic));
        assert!(traffic.is_in_use(&mut seen) && !traffic.is_in_use(&mut seen));
    }
}
