//! A simulated process: a single-threaded runtime that runs only when the simulation steps it. So
//! the scheduler of the operating system has no say in the order of events, and a seed can be
//! replayed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;

/// A runtime and its main future. Dropping it acts like `kill -9`: no task runs again.
pub struct Process<T> {
    /// The runtime, which is `None` only during `drop`.
    runtime: Option<Runtime>,
    /// The main future, in a set so that it is polled only after a wake-up.
    main: FuturesUnordered<LocalBoxFuture<'static, T>>,
    /// Notified when no task is ready.
    idle: Arc<Notify>,
    blocking: Arc<BlockingGate>,
}

impl<T> Process<T> {
    pub fn start(main: impl Future<Output = T> + 'static) -> Self {
        let idle = Arc::new(Notify::new());
        let blocking = Arc::new(BlockingGate::default());

        let on_park = idle.clone();
        let on_spawn = blocking.clone();
        let on_start = blocking.clone();
        let on_stop = blocking.clone();
        let runtime = Builder::new_current_thread()
            .enable_time()
            .on_thread_park(move || on_park.notify_waiters())
            .max_blocking_threads(1)
            .thread_keep_alive(Duration::ZERO)
            .thread_name_fn(move || on_spawn.record_spawn())
            .on_thread_start(move || on_start.wait_until_open())
            .on_thread_stop(move || on_stop.record_exit())
            .build();

        let main = FuturesUnordered::from_iter([Box::pin(main) as LocalBoxFuture<'static, T>]);
        Self {
            runtime: Some(runtime.expect("make a runtime")),
            main,
            idle,
            blocking,
        }
    }

    pub fn handle(&self) -> &Handle {
        self.runtime.as_ref().expect("it is not dropped").handle()
    }

    /// Runs until every task waits. No time passes. Returns the result of the main future when that
    /// ends.
    pub fn run(&mut self) -> Option<T> {
        let Self {
            runtime,
            main,
            idle,
            blocking,
        } = self;
        let runtime = runtime.as_ref().expect("it is not dropped");

        loop {
            let ended = runtime.block_on(async {
                // Yield first, so that the runtime fires the timers that are due.
                tokio::task::yield_now().await;
                tokio::select! {
                    biased;
                    result = main.next() => result,
                    () = idle.notified() => None,
                }
            });
            // Blocking work may have woken tasks, which then need another round.
            let has_run_blocking_work = blocking.run_waiting();
            if !has_run_blocking_work || ended.is_some() {
                return ended;
            }
        }
    }
}

impl<T> Drop for Process<T> {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else {
            return;
        };
        let handle = runtime.handle().clone();
        runtime.shutdown_background();
        let _entered = handle.enter();
        self.main.clear();
    }
}

/// Lets the thread of `spawn_blocking` run only while its runtime does not, so that the two never
/// race.
///
/// The thread ends as soon as it has no work. So the runtime spawns one whenever there is new work,
/// and first calls `thread_name_fn`. That call is how the gate learns that work is waiting.
#[derive(Default)]
struct BlockingGate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    has_thread: bool,
    is_open: bool,
}

impl BlockingGate {
    /// Notes that the runtime is spawning the thread, and returns the thread's name.
    fn record_spawn(&self) -> String {
        self.state.lock().has_thread = true;
        "blocking".to_owned()
    }

    fn wait_until_open(&self) {
        self.changed
            .wait_while(&mut self.state.lock(), |state| !state.is_open);
    }

    fn record_exit(&self) {
        *self.state.lock() = GateState::default();
        self.changed.notify_all();
    }

    /// Lets the blocking thread run until it exits. Returns whether there was one.
    fn run_waiting(&self) -> bool {
        let mut state = self.state.lock();
        if !state.has_thread {
            return false;
        }

        state.is_open = true;
        self.changed.notify_all();
        self.changed
            .wait_while(&mut state, |state| state.has_thread);
        true
    }
}
