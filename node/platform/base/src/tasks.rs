//! The only module that spawns tasks. Each task has a name and a kind, and the node waits for all
//! of them when it ends.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::compute::ComputePool;
use crate::problems::NodeProblems;

/// What the end of a task means for the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskKind {
    /// Serves until the node stops. If it returns earlier or panics, the node stops, because it
    /// cannot work without this service.
    Service,
    /// A single piece of work, for example one request. A panic is logged and only affects this
    /// piece.
    Work,
}

/// Handle for spawning tasks. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Tasks(Arc<TaskSet>);

#[derive(Debug, Default)]
struct TaskSet {
    tracker: TaskTracker,
    /// Cancelled to stop all services.
    stop: CancellationToken,
    /// Cancelled when a service has failed, so that the node ends.
    failed: CancellationToken,
    /// Names of the running services.
    services: Mutex<Vec<&'static str>>,
    problems: NodeProblems,
    compute: ComputePool,
    /// A handle of `compute`.
    external_compute: OnceLock<ComputePool>,
}

impl Tasks {
    /// Creates an empty task set. It stops independently of all others.
    pub fn new() -> Self {
        Self::default()
    }

    /// Spawns `future` as a task of this kind. A service runs in a tracing span with its name.
    pub fn spawn(
        &self,
        kind: TaskKind,
        name: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed(kind, name, Box::pin(future));
    }

    /// Spawns a boxed future. This is not generic, so that the runtime's task code is not compiled
    /// again for each future type.
    #[allow(clippy::disallowed_methods)] // the one place that spawns
    fn spawn_boxed(
        &self,
        kind: TaskKind,
        name: &'static str,
        future: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) {
        match kind {
            TaskKind::Work => {
                self.0.tracker.spawn(future);
            }
            TaskKind::Service => {
                let tasks = self.clone();
                self.0.services.lock().push(name);
                let service = future.instrument(tracing::info_span!("task", name));
                self.0.tracker.spawn(async move {
                    let mut guard = ServiceGuard {
                        tasks: &tasks,
                        name,
                        returned: false,
                    };
                    service.await;
                    guard.returned = true;
                });
            }
        }
    }

    /// Runs `work` to completion, even if the caller is cancelled.
    ///
    /// While the caller waits, the work runs in the caller's task, which saves a task switch. If
    /// the caller drops it, the work moves to a task of its own.
    pub fn run_to_completion<T: Send>(
        &self,
        name: &'static str,
        work: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> RunToCompletion<T> {
        RunToCompletion {
            work: Some(work),
            name,
            tasks: self.clone(),
            cancel_on_stop: false,
        }
    }

    /// The list to which the tasks report their problems. A node has one set of tasks, and so one
    /// list.
    pub fn problems(&self) -> &NodeProblems {
        &self.0.problems
    }

    /// The pool for work that would block a worker thread of the runtime.
    pub fn compute(&self) -> &ComputePool {
        &self.0.compute
    }

    /// The same pool, for work that the clients of the ingress or of the registry cause. Its memory
    /// counts as [`BodyOrigin::External`](crate::held::BodyOrigin::External).
    pub fn external_compute(&self) -> &ComputePool {
        self.0
            .external_compute
            .get_or_init(|| self.0.compute.for_external())
    }

    /// Number of running tasks.
    pub fn count(&self) -> usize {
        self.0.tracker.len()
    }

    /// Names of the services that run.
    pub fn services(&self) -> Vec<&'static str> {
        self.0.services.lock().clone()
    }

    /// Resolves when services must stop.
    pub async fn stopping(&self) {
        self.0.stop.cancelled().await;
    }

    /// A token that is cancelled when services must stop. Cancelling it stops nothing else.
    pub fn stop_token(&self) -> CancellationToken {
        self.0.stop.child_token()
    }

    /// Whether services have been signalled to stop.
    pub fn is_stopping(&self) -> bool {
        self.0.stop.is_cancelled()
    }

    /// Resolves when a service has ended before the node stops.
    pub async fn failed(&self) {
        self.0.failed.cancelled().await;
    }

    /// Tells every service to stop.
    pub fn stop(&self) {
        self.0.stop.cancel();
    }

    /// Tells every service to stop and waits for all tasks.
    pub async fn join(&self) {
        self.stop();
        self.0.tracker.close();
        self.0.tracker.wait().await;
    }
}

/// Boxes the future that `make` returns, without copying it. For large futures that each call makes.
///
/// `Box::pin(make())` builds the future on the stack, and then copies all of it, although most of a
/// new future is uninitialised. If the allocation comes first, the compiler builds it in the box.
#[inline(always)]
pub fn pin_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    let place = Box::new_uninit();
    Box::into_pin(Box::write(place, make()))
}

/// Work that outlives its caller; see [`Tasks::run_to_completion`].
pub struct RunToCompletion<T: Send + 'static> {
    work: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
    name: &'static str,
    tasks: Tasks,
    cancel_on_stop: bool,
}

impl<T: Send + 'static> RunToCompletion<T> {
    /// Drops the work when services must stop, if its caller was cancelled by then.
    #[must_use]
    pub fn until_stop(mut self) -> Self {
        self.cancel_on_stop = true;
        self
    }
}

impl<T: Send + 'static> Future for RunToCompletion<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Some(work) = &mut self.work else {
            return Poll::Pending;
        };
        let output = std::task::ready!(work.as_mut().poll(cx));
        self.work = None;
        Poll::Ready(output)
    }
}

impl<T: Send + 'static> Drop for RunToCompletion<T> {
    fn drop(&mut self) {
        // A runtime that shuts down drops its tasks. Then no task can be spawned to continue the
        // work.
        if let Some(work) = self.work.take()
            && tokio::runtime::Handle::try_current().is_ok()
            && !std::thread::panicking()
        {
            let (tasks, cancel_on_stop) = (self.tasks.clone(), self.cancel_on_stop);
            self.tasks.spawn(TaskKind::Work, self.name, async move {
                tokio::select! {
                    biased;
                    _ = work => {}
                    () = tasks.stopping(), if cancel_on_stop => {}
                }
            });
        }
    }
}

/// Ends the node if its service returns or panics before the node stops.
struct ServiceGuard<'a> {
    tasks: &'a Tasks,
    name: &'static str,
    returned: bool,
}

impl Drop for ServiceGuard<'_> {
    fn drop(&mut self) {
        let mut services = self.tasks.0.services.lock();
        if let Some(index) = services.iter().position(|name| *name == self.name) {
            services.swap_remove(index);
        }
        drop(services);

        // If the service has neither returned nor panicked, the runtime has dropped it while
        // shutting down. That is not a failure.
        if !self.tasks.is_stopping() && (self.returned || std::thread::panicking()) {
            tracing::error!(
                task = self.name,
                "a service of the node ended unexpectedly; the node stops"
            );
            self.tasks.0.failed.cancel();
        }
    }
}

/// The signals that request a shutdown of the node.
#[derive(Debug, Clone, Default)]
pub struct ShutdownSignal {
    /// Complete running work within the grace period, then exit with code 0.
    pub graceful: CancellationToken,
    /// Exit with code 1 at once.
    pub forced: CancellationToken,
    /// Whether the program restarts with the same command line after a graceful end.
    restart_requested: Arc<AtomicBool>,
}

impl ShutdownSignal {
    /// Ends the node gracefully and restarts it.
    pub fn restart(&self) {
        self.restart_requested.store(true, Ordering::Release);
        self.graceful.cancel();
    }

    /// Whether [`restart`](Self::restart) was called, and the end has not been forced since.
    pub fn is_restart(&self) -> bool {
        self.restart_requested.load(Ordering::Acquire) && !self.forced.is_cancelled()
    }
}

#[cfg(test)]
mod tests;
