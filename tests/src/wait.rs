//! How tests wait without fixed sleeps: for an event that must happen, or to check that one does
//! not. A `Gate` makes an app's handlers wait for the test.

use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

/// The default timeout where the specification sets none. It is long enough that a busy machine
/// fails no test.
pub const TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls `probe` until it returns a value, and returns that. Panics with `description` after
/// `timeout`.
pub async fn eventually<T>(
    timeout: Duration,
    description: &str,
    mut probe: impl AsyncFnMut() -> Option<T>,
) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = probe().await {
            return value;
        }
        assert!(
            started.elapsed() < timeout,
            "not within {timeout:?}: {description}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// As [`eventually`], for a probe that says why it has no value. The panic has its last reason.
pub async fn eventually_ok<T>(
    timeout: Duration,
    description: &str,
    mut probe: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let started = Instant::now();
    loop {
        match probe().await {
            Ok(value) => return value,
            Err(reason) => assert!(
                started.elapsed() < timeout,
                "not within {timeout:?}: {description}: {reason}"
            ),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polls `probe` for `duration`, and panics as soon as it returns anything but `expected`.
pub async fn stays<T: PartialEq + Debug>(
    duration: Duration,
    description: &str,
    expected: T,
    mut probe: impl AsyncFnMut() -> T,
) {
    let started = Instant::now();
    while started.elapsed() < duration {
        let actual = probe().await;
        assert!(
            actual == expected,
            "after {:?} {description} is {actual:?}, not {expected:?}",
            started.elapsed()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Simulates a slow app or caller. The duration itself is part of the test, so there is no event to
/// wait for.
pub async fn busy(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Holds back the handlers of an app: they wait here until the test lets them through.
#[derive(Debug)]
pub struct Gate {
    permits: Semaphore,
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
            permits: Semaphore::const_new(0),
            entered: AtomicUsize::new(0),
        }
    }

    /// Waits until the test admits this handler, for example with [`Gate::let_through`].
    pub async fn enter(&self) {
        self.entered.fetch_add(1, Ordering::SeqCst);
        self.permits
            .acquire()
            .await
            .expect("a gate is never closed for good")
            .forget();
    }

    /// The number of handlers that have reached the gate.
    pub fn entered(&self) -> usize {
        self.entered.load(Ordering::SeqCst)
    }

    pub fn let_through(&self, count: usize) {
        self.permits.add_permits(count);
    }

    /// Lets every handler through from now on.
    pub fn open(&self) {
        self.permits.add_permits(Semaphore::MAX_PERMITS / 2);
    }
}
