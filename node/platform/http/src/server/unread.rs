//! Times out HTTP/2 responses that their clients do not read.
//!
//! Each stream has its own flow-control window. If a client never opens the window of one response,
//! the connection looks healthy, and the request would stay in flight forever. So the task of each
//! request measures how long its response waits. A timeout ends only this response, and does not
//! affect other requests on the connection.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use parking_lot::Mutex;
use tokio::time::Instant;

tokio::task_local! {
    /// The response that this task sends.
    static CURRENT_RESPONSE: Arc<WaitingResponse>;
}

/// The time since which a frame of a response has been waiting for its client to read it. It is
/// `None` while the client is the one that waits.
#[derive(Debug, Default)]
pub struct WaitingResponse(Mutex<Option<Instant>>);

impl WaitingResponse {
    /// Returns the response that this task sends, or `None` if it has no time limit.
    pub fn current() -> Option<Arc<Self>> {
        CURRENT_RESPONSE.try_with(Arc::clone).ok()
    }

    /// Records a poll of the response's body. hyper polls only after it has sent the previous
    /// frame, so the wait restarts if there is a frame, and otherwise stops.
    pub fn on_body_polled(&self, has_frame: bool) {
        *self.0.lock() = has_frame.then(clock::runtime);
    }

    /// Resolves when a frame has waited for `limit`.
    async fn timed_out(&self, limit: Duration) {
        loop {
            let now = clock::runtime();
            let since = *self.0.lock();
            let deadline = since.unwrap_or(now) + limit;
            if deadline <= now {
                return;
            }
            tokio::time::sleep_until(deadline).await;
        }
    }
}

/// Runs each request of an HTTP/2 connection in a task of its own.
#[derive(Clone)]
pub struct RequestTasks {
    pub tasks: Tasks,
    /// How long a response may wait for its client.
    pub unread_timeout: Duration,
}

impl<F> hyper::rt::Executor<F> for RequestTasks
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, request: F) {
        let limit = self.unread_timeout;
        if limit == Duration::MAX {
            self.tasks.spawn(TaskKind::Work, "http2", request);
            return;
        }

        let response = Arc::new(WaitingResponse::default());
        let limited = CURRENT_RESPONSE.scope(response.clone(), async move {
            tokio::select! {
                biased;
                () = request => {}
                // The request is dropped, which resets its stream.
                () = response.timed_out(limit) => {
                    tracing::trace!("a client has not taken its answer");
                }
            }
        });
        self.tasks.spawn(TaskKind::Work, "http2", limited);
    }
}
