//! Ends answers over HTTP/2 that their clients do not take.
//!
//! Each stream of a connection has a window of its own. If a client never opens that of one response,
//! the connection looks healthy, and the request would be in progress for ever. So the task of each
//! request measures how long its response waits. Only this response ends; the other requests of the
//! connection go on.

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

/// Since when a part of a response waits for its client. `None`: the client waits for the next part.
#[derive(Debug, Default)]
pub struct WaitingResponse(Mutex<Option<Instant>>);

impl WaitingResponse {
    /// The response that this task sends. `None`: it has no time limit.
    pub fn current() -> Option<Arc<Self>> {
        CURRENT_RESPONSE.try_with(Arc::clone).ok()
    }

    /// Records whether the connection has got the next part. It asks for one only when the part
    /// before has left.
    pub fn on_part(&self, has_part: bool) {
        *self.0.lock() = has_part.then(clock::runtime);
    }

    /// Resolves when a part has waited for `limit`.
    async fn timed_out(&self, limit: Duration) {
        loop {
            let (now, since) = (clock::runtime(), *self.0.lock());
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
    /// See [`ServerLimits::unread_timeout`](super::ServerLimits::unread_timeout).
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
                () = response.timed_out(limit) => tracing::trace!("a client has not taken its answer"),
            }
        });
        self.tasks.spawn(TaskKind::Work, "http2", limited);
    }
}
