//! Upper limits on real time, which a busy machine may exceed.
//!
//! Every run prints its measurements. A limit fails its test only if `CALLBOARD_TIME_LIMITS` is
//! set, as `make bench-limits` does.

use std::time::{Duration, Instant};
use std::{env, thread};

const ENFORCE_VAR: &str = "CALLBOARD_TIME_LIMITS";
/// The tests that `make bench-limits` runs. Each line has a suite and a test.
const TESTS: &str = include_str!("../time-limits.txt");

/// Prints a measurement, and compares it with its limit if limits are enforced.
///
/// Call it on the thread of the test. Where limits are not enforced, it panics unless the test is
/// listed for `make bench-limits`, so that no limit goes unchecked.
#[track_caller]
pub fn check(description: &str, measured: Duration, limit: Duration) {
    // `.ci/bench-limits` looks for this line.
    println!("time limit: {description}: {measured:.1?} of {limit:.1?}");

    if env::var_os(ENFORCE_VAR).is_some() {
        assert!(
            measured <= limit,
            "{description}: {measured:?} exceeds {limit:?}"
        );
        return;
    }

    let thread = thread::current();
    let test = thread.name().unwrap_or_default();
    assert!(
        TESTS.split_whitespace().any(|word| word == test),
        "{test} has a time limit: list it in tests/time-limits.txt, or set {ENFORCE_VAR}"
    );
}

/// Awaits `future`, and passes its duration to [`check`]. The future needs its own timeout.
pub async fn measure<T>(description: &str, limit: Duration, future: impl Future<Output = T>) -> T {
    let started = Instant::now();
    let output = future.await;
    check(description, started.elapsed(), limit);
    output
}
