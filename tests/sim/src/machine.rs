//! The simulated operating system of each machine: clocks, random numbers, network and disk.
//!
//! One process runs at a time. [`enter`] selects it, and thereby the clocks, ports and disk that
//! the product sees.

pub mod disk;
mod libc;
pub mod network;
pub mod process;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use callboard_base::simulated::{
    SimulatedDatagrams, SimulatedListener, SimulatedMachine, SimulatedStream,
};
use callboard_types::Timestamp;
use futures_util::future::BoxFuture;

/// The number of a machine, from 0.
pub type Host = usize;

/// The pseudo-host of apps, clients and operators, whose clock is always right.
pub const OUTSIDE: Host = 60_000;
/// The wall clock at the start of a run, since 1970.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);

static CURRENT: AtomicUsize = AtomicUsize::new(OUTSIDE);
/// The true time since the start of the run, in milliseconds.
static NOW: AtomicU64 = AtomicU64::new(0);

/// How the clocks of a machine differ from the true time.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClockError {
    /// The monotonic clock gains this many thousandths.
    pub drift: i64,
    /// The wall clock is ahead by this many milliseconds.
    pub offset: i64,
}

/// Replaces the operating system for the rest of this process.
pub fn install(seed: u64) {
    libc::take_over(seed);
    enter(OUTSIDE, ClockError::default());
    network::state().seed(seed);
    callboard_base::simulated::install(&CurrentMachine);
    callboard_storage::simulated::install(&disk::CurrentDisk);

    // The product's clocks count from their first reading, which all simulated nodes share. Reading
    // them here fixes that origin at the start of the run.
    callboard_base::clock::monotonic();
    callboard_base::clock::steady();
}

/// The true time since the start of the run.
pub fn now() -> Duration {
    Duration::from_millis(NOW.load(Ordering::Relaxed))
}

/// Returns what a correct wall clock shows at `time` into the run.
pub fn wall_at(time: Duration) -> Timestamp {
    Timestamp::default().saturating_add(EPOCH + time)
}

/// Advances the true time by one millisecond.
pub fn advance() {
    NOW.fetch_add(1, Ordering::Relaxed);
}

pub fn current() -> Host {
    CURRENT.load(Ordering::Relaxed)
}

/// Makes `host` the current machine, and sets the clocks as that machine sees them.
pub fn enter(host: Host, error: ClockError) {
    CURRENT.store(host, Ordering::Relaxed);

    let millis = NOW.load(Ordering::Relaxed);
    let monotonic = Duration::from_micros(millis * 1_000_u64.saturating_add_signed(error.drift));
    let wall = EPOCH + Duration::from_millis(millis);
    let offset = Duration::from_millis(error.offset.unsigned_abs());
    let wall = if error.offset < 0 {
        wall - offset
    } else {
        wall + offset
    };
    libc::set_clocks(monotonic, wall);
}

struct CurrentMachine;

impl SimulatedMachine for CurrentMachine {
    fn since_boot(&self) -> Duration {
        libc::monotonic()
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn SimulatedListener>> {
        Ok(Arc::new(network::listen(current(), address)?))
    }

    fn connect(
        &self,
        address: SocketAddr,
    ) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>> {
        let from = current();
        Box::pin(async move {
            Ok(Box::new(network::connect(from, address).await?) as Box<dyn SimulatedStream>)
        })
    }

    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedDatagrams>> {
        Ok(Box::new(network::bind(current(), address)?))
    }
}
