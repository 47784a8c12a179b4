//! Runs blocking work, such as file I/O, on the runtime's blocking threads.

use std::any::Any;

use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

/// Starts `work` at once, like [`tokio::task::spawn_blocking`]. It continues if the future is
/// dropped.
///
/// The types of the work and its output are erased, because the runtime's task code would be
/// compiled again for each closure.
///
/// # Errors
///
/// The work has panicked, or the runtime has shut down before it began.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    let task = spawn_erased(Box::new(move || -> AnyOutput { Box::new(work()) }));
    async move {
        let output = task.await?.downcast::<T>();
        Ok(*output.expect("the work returns a `T`"))
    }
}

fn spawn_erased(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}
