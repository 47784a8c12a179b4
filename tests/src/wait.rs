//! Waits for an event that must happen, and checks that one does not happen.

use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

/// The bound where the specification gives none: long enough that no test fails because the machine
/// is busy.
pub const TIMEOUT: Duration = Duration::from_secs(30);

const STEP: Duration = Duration::from_millis(10);

/// Calls `probe` until it returns a value, and returns that. Panics with `what` after `within`.
pub async fn eventually<T>(
    within: Duration,
    what: &str,
    mut probe: impl AsyncFnMut() -> Option<T>,
) -> T {
    let begun = Instant::now();
    loop {
        if let Some(value) = probe().await {
            return value;
        }
        assert!(begun.elapsed() < within, "not within {within:?}: {what}");
        tokio::time::sleep(STEP).await;
    }
}

/// Calls `probe` again and again for `during`, and panics as soon as it returns another value than
/// `expected`.
pub async fn stays<T: PartialEq + Debug>(
    during: Duration,
    what: &str,
    expected: T,
    mut probe: impl AsyncFnMut() -> T,
) {
    let begun = Instant::now();
    while begun.elapsed() < during {
        let seen = probe().await;
        assert!(
            seen == expected,
            "after {:?} {what} is {seen:?}, not {expected:?}",
            begun.elapsed()
        );
        tokio::time::sleep(STEP).await;
    }
}

/// Simulates a slow app or caller. The duration itself is part of the test, so there is no event to
/// wait for.
pub async fn busy(during: Duration) {
    tokio::time::sleep(during).await;
}

/// Holds back the handlers of an app: they wait here until the test lets them through.
#[derive(Debug)]
pub struct Gate {
    passes: Semaphore,
    entered: AtomicUsize,
}

impl Default for Gate {
    fn default() -> Self {
        Self::closed()
    }
}

impl Gate {
    pub const fn closed() -> Self {
        Self {
            passes: Semaphore::const_new(0),
            entered: AtomicUsize::new(0),
        }
    }

    /// Waits until the test lets this handler through; [`Gate::let_through`] says for how many
    /// handlers.
    pub async fn enter(&self) {
        self.entered.fetch_add(1, Ordering::SeqCst);
        self.passes
            .acquire()
            .await
            .expect("a gate is never closed for good")
            .forget();
    }

    /// How many handlers have come to the gate.
    pub fn entered(&self) -> usize {
        self.entered.load(Ordering::SeqCst)
    }

    pub fn let_through(&self, count: usize) {
        self.passes.add_permits(count);
    }

    /// Lets every handler through from now on.
    pub fn open(&self) {
        self.passes.add_permits(Semaphore::MAX_PERMITS / 2);
    }
}
