//! Decides whether a request that failed at one instance of an app or a service is sent to another.

use bytes::Bytes;
use callboard_http::body::Body;
use callboard_http::tunnel;
use callboard_policy::resiliency::retry::RetryPolicy;
use http::Request;
use http::request::Parts;

use super::replay::ReplayableBody;

/// How many times a request may be sent again after an instance has stopped or failed.
const MAX_RETRIES: usize = 3;
/// How many bytes of a streaming body are kept for the next instance.
const MAX_REPLAY_BYTES: usize = 64 << 10;

/// A request that goes to one instance after the other until one of them responds.
///
/// If an instance has certainly not read the request, the next one gets it. A request with a safe
/// method, such as GET, is also sent again if an instance fails before the response, because it
/// changes nothing. This happens only once, because the request may be the cause of the failure,
/// and never if a policy of the user names the target.
pub(super) struct RepeatableRequest {
    head: Parts,
    body: RepeatableBody,
    retries_left: usize,
    /// Whether the one retry is left that a request gets although an instance may have read it.
    may_retry_lost: bool,
}

enum RepeatableBody {
    Whole(Bytes),
    Streamed(ReplayableBody),
}

impl RepeatableRequest {
    /// Wraps a request so that it can be resent.
    ///
    /// `lookup_retry` is `None` if a policy of the user names the target, or if the length of the
    /// request is unknown.
    pub fn new(request: Request<Body>, lookup_retry: Option<&RetryPolicy>) -> Self {
        let may_retry_lost = request.method().is_safe() && lookup_retry.is_some();

        // A websocket cannot move to another instance once it has sent data.
        let replay_limit = if tunnel::is_tunnel(&request) {
            0
        } else {
            MAX_REPLAY_BYTES
        };
        let (head, body) = request.into_parts();
        let body = match body.as_full().cloned() {
            Some(whole) => RepeatableBody::Whole(whole),
            None => RepeatableBody::Streamed(ReplayableBody::new(body, replay_limit)),
        };

        Self {
            head,
            body,
            retries_left: MAX_RETRIES,
            may_retry_lost,
        }
    }

    /// The request for the next instance.
    pub fn next_request(&mut self) -> Request<Body> {
        let body = match &self.body {
            RepeatableBody::Whole(whole) => Body::full(whole.clone()),
            RepeatableBody::Streamed(body) => body.body(),
        };
        Request::from_parts(self.head.clone(), body)
    }

    /// Prepares a retry at another instance, and returns whether one is allowed.
    ///
    /// `is_unread` means that the last instance has not read the request, `is_lost` that it may
    /// have.
    pub fn prepare_retry(&mut self, is_unread: bool, is_lost: bool) -> bool {
        let may_repeat = if is_unread {
            true
        } else if is_lost {
            // This uses up the only retry of a lost request.
            std::mem::take(&mut self.may_retry_lost)
        } else {
            false
        };
        if !may_repeat || self.retries_left == 0 {
            return false;
        }

        self.retries_left -= 1;
        match &self.body {
            RepeatableBody::Whole(_) => true,
            RepeatableBody::Streamed(body) => body.rewind(),
        }
    }
}

#[cfg(test)]
mod tests {
    use callboard_policy::resiliency::DEFAULT_LOOKUP_RETRY;

    use super::*;

    #[tokio::test]
    async fn a_websocket_goes_to_another_instance_only_before_its_first_data() {
        let (client, body) = Body::channel(1);
        let mut request = Request::builder()
            .header("callboard-tunnel", "websocket")
            .body(body)
            .unwrap();
        tunnel::decode_request(&mut request);
        let mut request = RepeatableRequest::new(request, None);
        let mut first = request.next_request().into_body();
        assert!(request.prepare_retry(true, false));
        client.send(Ok(Bytes::from_static(b"x"))).await.unwrap();
        assert!(first.next_chunk().await.is_err());
        assert_eq!(
            request
                .next_request()
                .into_body()
                .next_chunk()
                .await
                .unwrap()
                .unwrap(),
            "x"
        );
        assert!(!request.prepare_retry(true, false));
    }

    #[test]
    fn a_request_that_may_have_been_read_is_repeated_once_and_only_if_it_changes_nothing() {
        for (method, lookup_retry, repeats) in [
            ("GET", Some(&DEFAULT_LOOKUP_RETRY), true),
            ("GET", None, false),
            ("POST", Some(&DEFAULT_LOOKUP_RETRY), false),
        ] {
            let request = Request::builder()
                .method(method)
                .body(Body::full("x"))
                .unwrap();
            let mut request = RepeatableRequest::new(request, lookup_retry);
            assert_eq!(request.prepare_retry(false, true), repeats, "{method}");
            assert!(!request.prepare_retry(false, true));
        }
    }
}
