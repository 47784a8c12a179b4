//! The body of a response on its way to the client.
//!
//! hyper keeps each frame until the client has read all of it. So a large frame goes to hyper in
//! pieces, and the rest waits where the node can take it from a slow client ([`UnreadResponse`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use callboard_base::held::{BodyOrigin, UnreadResponse};
use callboard_base::problems::{Problem, kinds};
use http::{Method, Request, Response, Version};
use http_body::{Frame, SizeHint};

use super::activity::RequestInFlight;
use super::handler::ErasedHandler;
use super::shared::ServerShared;
use super::unread::WaitingResponse;
use super::{OpenGuard, ServedResponse};
use crate::{body, streams};

/// The largest piece. It is smaller in HTTP/2, where one connection has many responses.
const HTTP1_PIECE: usize = 64 << 10;
const HTTP2_PIECE: usize = 16 << 10;

/// What the body of a response needs to know of its request.
pub(super) struct ServedRequest {
    shared: Arc<ServerShared>,
    pub(super) in_flight: RequestInFlight,
    /// The request's slot in the limit on HTTP/2 streams.
    pub(super) stream_slot: Option<OpenGuard>,
    version: Version,
    is_get: bool,
    origin: BodyOrigin,
}

impl ServedRequest {
    pub(super) fn new<B>(
        shared: Arc<ServerShared>,
        in_flight: RequestInFlight,
        request: &Request<B>,
        handler: &ErasedHandler,
    ) -> Self {
        Self {
            shared,
            in_flight,
            stream_slot: None,
            version: request.version(),
            is_get: request.method() == Method::GET,
            origin: if handler.is_published {
                BodyOrigin::External
            } else {
                BodyOrigin::Own
            },
        }
    }

    pub(super) fn shared(&self) -> &Arc<ServerShared> {
        &self.shared
    }

    /// Wraps the response, so that the request stays in flight until the body is dropped.
    pub(super) fn respond(self, response: Response<ServedResponse>) -> Response<ServedBody> {
        let (head, mut response) = response.into_parts();

        let is_event_stream =
            response.body.length_in_memory().is_none() && streams::announces_events(&head.headers);
        let has_own_connection = is_event_stream && self.version != Version::HTTP_2;
        if has_own_connection {
            self.in_flight.connection().set_stream(true);
        }

        // Such a stream has no end for which a closing server could wait.
        if is_event_stream && self.is_get {
            let closing = self.shared.closing.clone().cancelled_owned();
            response.body = streams::until(response.body, closing);
        }

        let body = ServedBody {
            response,
            unread: None,
            is_stream: has_own_connection,
            waiting: WaitingResponse::current(),
            request: self,
        };
        Response::from_parts(head, body)
    }

    fn max_piece(&self) -> usize {
        if self.version == Version::HTTP_2 {
            HTTP2_PIECE
        } else {
            HTTP1_PIECE
        }
    }

    fn keep_unread(&self, data: Bytes) -> UnreadResponse {
        let problems = self.shared.tasks.problems().clone();
        // In HTTP/2, the other requests of the connection go on.
        let own_connection =
            (self.version != Version::HTTP_2).then(|| self.in_flight.connection().clone());

        UnreadResponse::new(data, self.origin, move || {
            let problem = Problem::new(
                kinds::OVERLOADED,
                "slow clients have lost their responses, because the node needed the memory",
                "find the client that does not read, or raise --max-body-memory",
            );
            problems.record(problem.with_subject("responses"), 1);

            if let Some(connection) = own_connection {
                connection.cut();
            }
        })
    }
}

/// The body of a response. It counts as a request in flight until it is dropped.
pub(super) struct ServedBody {
    response: ServedResponse,
    /// The rest of a large frame.
    unread: Option<UnreadResponse>,
    /// Whether the connection counts as a stream until this body ends.
    is_stream: bool,
    waiting: Option<Arc<WaitingResponse>>,
    request: ServedRequest,
}

impl Drop for ServedBody {
    fn drop(&mut self) {
        if self.is_stream {
            self.request.in_flight.connection().set_stream(false);
        }
    }
}

type PolledFrame = Poll<Option<Result<Frame<Bytes>, body::Error>>>;

impl ServedBody {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> PolledFrame {
        let max_piece = self.request.max_piece();
        let mut unread = match self.unread.take() {
            Some(unread) => unread,
            None => match std::task::ready!(http_body::Body::poll_frame(
                Pin::new(&mut self.response.body),
                cx
            )) {
                Some(Ok(frame)) if frame.data_ref().is_some_and(|data| data.len() > max_piece) => {
                    // The handler has finished, so a slow client does not count against its limit.
                    if http_body::Body::is_end_stream(&self.response.body) {
                        self.response = body::Body::empty().into();
                    }
                    self.request
                        .keep_unread(frame.into_data().unwrap_or_default())
                }
                other => return Poll::Ready(other),
            },
        };

        let Some(piece) = unread.take(max_piece) else {
            let error = body::Error::Aborted("the client reads too slowly".to_owned());
            return Poll::Ready(Some(Err(error)));
        };
        self.unread = Some(unread).filter(|unread| unread.remaining() > 0);
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }
}

impl http_body::Body for ServedBody {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let frame = self.poll_piece(cx);
        if let Some(waiting) = &self.waiting {
            waiting.on_body_polled(frame.is_ready());
        }

        // HTTP/1.0 has no chunks, so the end of the connection delimits the response. Only a reset
        // shows the client that it is truncated.
        if self.request.version == Version::HTTP_10 {
            let is_complete = match &frame {
                Poll::Ready(None) => true,
                Poll::Ready(Some(Ok(_))) => self.is_end_stream(),
                Poll::Ready(Some(Err(_))) | Poll::Pending => false,
            };
            self.request.in_flight.set_needs_reset(!is_complete);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.unread.is_none() && self.response.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let unread = self.unread.as_ref().map_or(0, UnreadResponse::remaining);
        self.response.body.size_hint() + SizeHint::with_exact(unread as u64)
    }
}
