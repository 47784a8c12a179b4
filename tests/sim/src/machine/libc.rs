//! Replaces `clock_gettime(3)` and `getrandom(3)` of the C library in this program.
//!
//! tokio, openraft, hyper, chitchat and every hash map read clocks and draw random numbers. All
//! those calls arrive here, which makes a run depend only on its seed.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_uint};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rustix::time::{ClockId, Timespec};

use crate::random::Random;

const CLOCK_REALTIME: c_int = 0;

static IS_VIRTUAL: AtomicBool = AtomicBool::new(false);
/// The simulated monotonic clock, in microseconds.
static MONOTONIC: AtomicU64 = AtomicU64::new(0);
/// The simulated wall clock, in microseconds.
static WALL: AtomicU64 = AtomicU64::new(0);
static RANDOM: AtomicU64 = AtomicU64::new(0);

/// Switches to the simulated clocks, and seeds `getrandom`.
pub fn take_over(seed: u64) {
    RANDOM.store(Random::new(!seed).next(), Ordering::Relaxed);
    IS_VIRTUAL.store(true, Ordering::Relaxed);
}

pub fn set_clocks(monotonic: Duration, wall: Duration) {
    MONOTONIC.store(monotonic.as_micros() as u64, Ordering::Relaxed);
    WALL.store(wall.as_micros() as u64, Ordering::Relaxed);
}

pub fn monotonic() -> Duration {
    Duration::from_micros(MONOTONIC.load(Ordering::Relaxed))
}

#[unsafe(no_mangle)]
extern "C" fn clock_gettime(clock: c_int, time: &mut Timespec) -> c_int {
    let (real, simulated) = if clock == CLOCK_REALTIME {
        (ClockId::Realtime, &WALL)
    } else {
        (ClockId::Monotonic, &MONOTONIC)
    };

    *time = if IS_VIRTUAL.load(Ordering::Relaxed) {
        let micros = simulated.load(Ordering::Relaxed) as i64;
        Timespec {
            tv_sec: micros / 1_000_000,
            tv_nsec: micros % 1_000_000 * 1_000,
        }
    } else {
        // rustix calls the kernel without the C library, so this does not recurse.
        rustix::time::clock_gettime(real)
    };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: c_uint) -> isize {
    let mut random = Random::new(Random::new(RANDOM.fetch_add(1, Ordering::Relaxed)).next());
    for index in 0..length {
        // SAFETY: the caller gives a buffer of `length` bytes.
        unsafe { buffer.add(index).write(random.next() as u8) };
    }
    length as isize
}
