//! Ends an outbound call of the ingress if no part of a body was transferred for too long.
//!
//! An upload that makes progress may take longer than the idle timeout. A stalled one is blamed on
//! the side that has stopped, so that a slow client does not count as a failure of the server.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_ingress_core::outside::CallError;
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};

/// The progress of a request's body.
#[derive(Clone, Default)]
pub struct UploadProgress(Arc<Mutex<UploadState>>);

#[derive(Default)]
struct UploadState {
    /// When the last frame of the body was sent.
    last_frame_at: Option<Instant>,
    /// Whether the server is ready for more data that the client has not sent yet.
    waits_for_client: bool,
}

impl UploadProgress {
    /// Returns the error for a call that has timed out, depending on which side has stalled.
    pub fn timeout_error(&self) -> CallError {
        match self.0.lock().waits_for_client {
            true => CallError::Refused("the client has stopped sending its request".to_owned()),
            false => CallError::Timeout,
        }
    }

    /// Waits for a response, but not for longer than `idle` after the last part of the request.
    pub async fn wait<T>(
        &self,
        idle: Duration,
        work: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let started_at = callboard_base::clock::runtime();
        let mut work = std::pin::pin!(work);

        loop {
            let idle_deadline = || self.0.lock().last_frame_at.unwrap_or(started_at) + idle;
            let deadline = idle_deadline();
            tokio::select! {
                biased;
                response = &mut work => return response,
                () = tokio::time::sleep_until(deadline) => if idle_deadline() <= deadline {
                    return Err(self.timeout_error());
                },
            }
        }
    }
}

/// A request body that records its progress as it is sent.
pub struct WatchedUpload {
    pub body: Body,
    pub progress: UploadProgress,
}

impl HttpBody for WatchedUpload {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);

        let mut state = self.progress.0.lock();
        state.waits_for_client = frame.is_pending();
        if frame.is_ready() {
            state.last_frame_at = Some(callboard_base::clock::runtime());
        }
        drop(state);

        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A body that fails if no frame arrives within a time limit.
pub struct IdleLimit {
    body: Body,
    limit: Duration,
    timer: Pin<Box<Sleep>>,
}

impl IdleLimit {
    pub fn wrap(body: Body, limit: Duration) -> Body {
        Body::stream(Self {
            body,
            limit,
            timer: Box::pin(tokio::time::sleep(limit)),
        })
    }
}

impl HttpBody for IdleLimit {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            let deadline = callboard_base::clock::runtime() + self.limit;
            self.timer.as_mut().reset(deadline);
            return Poll::Ready(frame);
        }

        std::task::ready!(self.timer.as_mut().poll(cx));
        self.body = Body::empty();
        Poll::Ready(Some(Err(body::Error::Stalled)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_sending_is_no_failure_of_the_server() {
        for (reads, is_of_server) in [(true, None), (false, Some(true))] {
            let progress = UploadProgress::default();
            let (_sender, body) = Body::channel(1);
            let mut upload = Body::stream(WatchedUpload {
                body,
                progress: progress.clone(),
            });
            let server = async {
                if reads {
                    let _ = upload.next_chunk().await;
                }
                std::future::pending::<Result<(), CallError>>().await
            };
            let late = progress
                .wait(Duration::from_secs(1), server)
                .await
                .expect_err("nothing moves");
            assert_eq!(late.is_server_failure(), is_of_server);
        }
    }
}
