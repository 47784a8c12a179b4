//! Ends a call if no part of a body was transferred for too long.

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
    /// When its last part was sent.
    moved_at: Option<Instant>,
    /// The server is ready for more, but the client does not send it.
    waits_for_client: bool,
}

impl UploadProgress {
    /// Why a call has taken too long.
    pub fn late(&self) -> CallError {
        match self.0.lock().waits_for_client {
            true => CallError::Refused("the client has stopped sending its request".to_owned()),
            false => CallError::Timeout,
        }
    }

    /// Waits for an answer, but not for longer than `idle` after the last part of the request.
    pub async fn wait<T>(
        &self,
        idle: Duration,
        work: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let (begun, mut work) = (callboard_base::clock::runtime(), std::pin::pin!(work));
        loop {
            let end = || self.0.lock().moved_at.unwrap_or(begun) + idle;
            let until = end();
            tokio::select! {
                biased;
                answer = &mut work => return answer,
                () = tokio::time::sleep_until(until) => if end() <= until {
                    return Err(self.late());
                },
            }
        }
    }
}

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
            state.moved_at = Some(callboard_base::clock::runtime());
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

/// A body that may not pause for too long.
pub struct IdleLimit {
    body: Body,
    limit: Duration,
    end: Pin<Box<Sleep>>,
}

impl IdleLimit {
    pub fn on(body: Body, limit: Duration) -> Body {
        Body::stream(Self {
            body,
            limit,
            end: Box::pin(tokio::time::sleep(limit)),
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
            let next = callboard_base::clock::runtime() + self.limit;
            self.end.as_mut().reset(next);
            return Poll::Ready(frame);
        }
        std::task::ready!(self.end.as_mut().poll(cx));
        self.body = Body::empty();
        Poll::Ready(Some(Err(body::Error::Silent)))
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
            assert_eq!(late.is_of_server(), is_of_server);
        }
    }
}
