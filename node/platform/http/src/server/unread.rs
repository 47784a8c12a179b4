//! Ends answers over HTTP/2 that their clients do not take.
//!
//! Each stream of a connection has a window of its own. If a client never opens that of one answer,
//! the connection looks healthy, and the request would be in progress for ever. So the task of each
//! request measures how long its answer waits. Only this answer ends; the other requests of the
//! connection go on.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use parking_lot::Mutex;
use tokio::time::Instant;

tokio::task_local! {
    /// The answer that this task sends.
    static OWN: Arc<WaitingAnswer>;
}

/// Since when a part of an answer waits for its client. `None`: the client waits for the next part.
#[derive(Debug, Default)]
pub struct WaitingAnswer(Mutex<Option<Instant>>);

impl WaitingAnswer {
    /// The answer that this task sends. `None`: it has no time limit.
    pub fn of_task() -> Option<Arc<Self>> {
        OWN.try_with(Arc::clone).ok()
    }

    /// Records whether the connection has got the next part. It asks for one only when the part
    /// before has left.
    pub fn on_part(&self, has_part: bool) {
        *self.0.lock() = has_part.then(clock::runtime);
    }

    /// Resolves when a part has waited for `limit`.
    async fn unread(&self, limit: Duration) {
        loop {
            let (now, since) = (clock::runtime(), *self.0.lock());
            let until = since.unwrap_or(now) + limit;
            if until <= now {
                return;
            }
            tokio::time::sleep_until(until).await;
        }
    }
}

/// Runs each request of an HTTP/2 connection in a task of its own.
#[derive(Clone)]
pub struct RequestTasks {
    pub tasks: Tasks,
    /// See [`ServerLimits::unread`](super::ServerLimits::unread).
    pub unread: Duration,
}

impl<F> hyper::rt::Executor<F> for RequestTasks
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, request: F) {
        let limit = self.unread;
        if limit == Duration::MAX {
            self.tasks.spawn(TaskKind::Work, "http2", request);
            return;
        }
        let answer = Arc::new(WaitingAnswer::default());
        let limited = OWN.scope(answer.clone(), async move {
            tokio::select! {
                biased;
                () = request => {}
                // The request is dropped, which resets its stream.
                () = answer.unread(limit) => tracing::trace!("a client has not taken its answer"),
            }
        });
        self.tasks.spawn(TaskKind::Work, "http2", limited);
    }
}
