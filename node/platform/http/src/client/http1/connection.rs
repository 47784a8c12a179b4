//! One HTTP/1.1 connection: sends a request on it, and tells whether the server may have seen a
//! request that failed. Only a request that the server has certainly not seen is safe to retry.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use callboard_base::clock;
use callboard_base::shares::FairPermit;
use callboard_util::Instant;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use crate::body;
use crate::body::Body;
use crate::client::net::{ByteMeter, ClientStream, DialError, describe};

/// After this many responses on one connection, the server is known to keep connections alive.
pub(super) const KEEP_ALIVE_THRESHOLD: u8 = 8;

/// A server takes a request of this many bytes in one read. It is the smallest read buffer of the
/// SDKs' servers (Go, Kestrel).
const SINGLE_READ_BYTES: u64 = 4_096;
/// A server that shuts down resets an unread request within this time. It aborts running ones only
/// later.
const RESET_WINDOW: Duration = Duration::from_secs(2);

/// Called right before the first byte of a request is written. Returns whether the request is still
/// allowed, which may have changed while it waited for a connection.
pub type WriteGate<'a> = &'a (dyn Fn() -> bool + Send + Sync);

/// A gate that allows every request.
pub const ALWAYS_OPEN: WriteGate<'static> = &|| true;

/// Why an exchange failed.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// No connection could be opened.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The connection ended before a byte of the request was written.
    #[error("{0}")]
    NotSent(String),
    /// All connections to the server are in use. This says nothing about the server's health.
    #[error("{0}")]
    Busy(String),
    /// The `WriteGate` has refused the request. Nothing was written.
    #[error("the request is not allowed any more")]
    Forbidden,
    /// At least one byte was written, and no complete head came back.
    #[error("{0}")]
    Lost(String),
    /// What came back is not HTTP.
    #[error("{0}")]
    Malformed(String),
    /// The body of the request failed.
    #[error("{0}")]
    Body(String),
}

impl SendError {
    /// Whether the server has certainly not seen the request.
    pub const fn is_unsent(&self) -> bool {
        match self {
            Self::Dial(_) | Self::NotSent(_) | Self::Busy(_) | Self::Forbidden => true,
            Self::Lost(_) | Self::Malformed(_) | Self::Body(_) => false,
        }
    }
}

pub(super) struct Http1Connection {
    pub sender: http1::SendRequest<Body>,
    pub driver: ConnectionDriver,
    pub meter: Arc<ByteMeter>,
    /// How many responses it has carried, up to [`KEEP_ALIVE_THRESHOLD`].
    pub responses: u8,
    /// Whether the server keeps the connection alive and has just responded on it. If so, the
    /// kernel is not asked whether it is still open.
    pub is_warm: bool,
    pub shared_permit: Option<FairPermit>,
}

/// The connection's future. It must not be polled after its end.
pub(super) struct ConnectionDriver {
    future: Option<http1::Connection<TokioIo<ClientStream>, Body>>,
    /// Whether the last poll has left the waker of a task in the connection.
    has_waker: bool,
}

impl ConnectionDriver {
    pub(super) fn new(future: http1::Connection<TokioIo<ClientStream>, Body>) -> Self {
        Self {
            future: Some(future),
            has_waker: false,
        }
    }

    /// Polls the connection. Returns whether it has ended.
    fn drive(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(future) = &mut self.future else {
            return true;
        };
        self.has_waker = true;
        match Pin::new(future).poll(cx) {
            Poll::Ready(_) => {
                self.future = None;
                true
            }
            Poll::Pending => false,
        }
    }

    /// Drives the connection until `take` is ready. Returns `None` if it has ended before.
    ///
    /// If the result `is_expected` now, the first attempt has no waker. A waker that is left in an
    /// idle connection needs another poll to remove it.
    pub(super) fn poll_for<T>(
        &mut self,
        cx: &mut Context<'_>,
        is_expected: bool,
        mut take: impl FnMut() -> Poll<T>,
    ) -> Poll<Option<T>> {
        if is_expected {
            self.drive_without_waker();
            if let Poll::Ready(result) = take() {
                return Poll::Ready(Some(result));
            }
        }

        let has_ended = self.drive(cx);
        match take() {
            Poll::Pending if has_ended => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
            Poll::Ready(result) => Poll::Ready(Some(result)),
        }
    }

    /// Polls the connection for no task, and returns whether it is open.
    pub(super) fn drive_without_waker(&mut self) -> bool {
        let has_ended = self.drive(&mut Context::from_waker(Waker::noop()));
        self.has_waker = false;
        !has_ended
    }
}

impl Http1Connection {
    /// Returns whether the connection can take a request, and polls it only if that is necessary.
    /// Afterwards it has no waker, so queueing a request wakes no task.
    pub(super) fn make_ready(&mut self) -> bool {
        if self.driver.has_waker || !self.sender.is_ready() {
            self.driver.drive_without_waker();
        }
        self.driver.future.is_some() && self.sender.is_ready()
    }
}

/// The state of a connection before a request.
pub(super) struct ExchangeStart {
    started_at: Instant,
    written: u64,
    read: u64,
    /// Head and body go out together.
    is_one_write: bool,
}

impl ExchangeStart {
    pub(super) fn new(request: &Request<Body>, meter: &ByteMeter) -> Self {
        let is_one_write = request.body().as_full().is_some();
        Self {
            started_at: clock::monotonic(),
            written: meter.written(),
            read: meter.read(),
            is_one_write,
        }
    }

    /// Whether the connection has ended like one whose request the server has not read.
    ///
    /// The kernel resets a connection that is closed with unread data, and closes any other one
    /// gracefully, even after a crash. A server has read all of a small request or nothing, so it
    /// has not begun with this one. The exception is a server that aborts a request on purpose. So
    /// the caller also checks that the server has closed its port.
    pub(super) fn looks_unread(&self, meter: &ByteMeter) -> bool {
        let is_one_read = self.is_one_write && meter.written() - self.written <= SINGLE_READ_BYTES;
        let is_prompt = clock::monotonic().saturating_since(self.started_at) <= RESET_WINDOW;
        meter.is_reset() && meter.read() == self.read && is_one_read && is_prompt
    }
}

pub(super) struct ExchangeFailure {
    pub error: SendError,
    /// The request, if certainly nothing of it was sent and it is still complete.
    pub unsent: Option<Box<Request<Body>>>,
}

/// Sends one request on a connection, and waits for the head of the response.
pub(super) fn exchange(
    connection: &mut Http1Connection,
    request: Request<Body>,
    gate: WriteGate<'_>,
) -> impl Future<Output = Result<Response<Incoming>, ExchangeFailure>> {
    let is_ready = connection.make_ready();
    let Http1Connection {
        sender,
        driver,
        meter,
        responses,
        is_warm,
        ..
    } = connection;
    // hyper reads before it writes. So if the server has closed the idle connection, the next poll
    // notices it, and returns the request unsent.
    meter.set_eof_check(!*is_warm);

    let written_before = meter.written();
    let response = if !is_ready {
        let error = SendError::NotSent("the connection was closed".to_owned());
        Err(ExchangeFailure {
            error,
            unsent: Some(Box::new(request)),
        })
    } else if gate() {
        Ok(sender.try_send_request(request))
    } else {
        Err(ExchangeFailure {
            error: SendError::Forbidden,
            unsent: None,
        })
    };

    async move {
        // `response` is polled with a no-op waker, so tokio's cooperative budget must not make it
        // yield: nothing would wake it again.
        let mut response = std::pin::pin!(tokio::task::unconstrained(response?));
        let mut was_woken = false;
        let outcome = std::future::poll_fn(|cx| {
            // The response can only arrive through the driver, so it needs no waker of its own.
            let take_response = || {
                response
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
            };
            let is_expected = std::mem::replace(&mut was_woken, true);
            driver.poll_for(cx, is_expected, take_response)
        });
        let outcome = outcome.await;
        let was_written = meter.written() > written_before;

        match outcome {
            Some(Ok(response)) => {
                *responses = KEEP_ALIVE_THRESHOLD.min(*responses + 1);
                Ok(response)
            }
            Some(Err(mut failed)) => {
                let unsent = failed.take_message().filter(|_| !was_written).map(Box::new);
                Err(ExchangeFailure {
                    error: classify(&failed.into_error(), was_written),
                    unsent,
                })
            }
            None => {
                let text = "the connection ended without an answer".to_owned();
                let error = if was_written {
                    SendError::Lost(text)
                } else {
                    SendError::NotSent(text)
                };
                Err(ExchangeFailure {
                    error,
                    unsent: None,
                })
            }
        }
    }
}

fn classify(error: &hyper::Error, was_written: bool) -> SendError {
    let mut source = std::error::Error::source(error);
    while let Some(inner) = source {
        if let Some(body) = inner.downcast_ref::<body::Error>() {
            return SendError::Body(body.to_string());
        }
        source = inner.source();
    }

    let text = describe(error);
    if was_written && error.is_parse() {
        return SendError::Malformed(text);
    }
    if was_written {
        SendError::Lost(text)
    } else {
        SendError::NotSent(text)
    }
}
