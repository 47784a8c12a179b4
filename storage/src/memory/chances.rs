//! Simulates the outcomes that a healthy RocksDB decides by itself, on which no caller may rely.
//!
//! In RocksDB these outcomes depend on the block cache, on tombstones and on the size of write
//! buffers. A test would need much data to reach them. Here a seed decides, so a small test reaches
//! them.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The exclusive upper bound on the rows that a short scan returns before it gives up and reports a
/// cache miss.
const ROWS_BEFORE_MISS: usize = 4;

/// How often a randomized state store has each outcome. The probabilities are from 0 to 1.
///
/// Such a store also reports sizes as RocksDB does: compressed, and without the rows that are not
/// flushed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StoreChances {
    /// The random seed. The same seed and the same calls have the same outcomes.
    pub seed: u64,
    /// The probability that [`get_cached`](crate::StateDb::get_cached) or
    /// [`visit_short`](crate::StateDb::visit_short) gives up.
    pub miss: f64,
    /// The probability that a flush and a compaction follow a write. A crash then keeps more than
    /// the last [`flush`](crate::StateDb::flush) has promised, and rows that expired long ago
    /// disappear.
    pub background_flush: f64,
}

/// Draws the outcomes of one disk.
pub(super) struct RandomChoices {
    chances: StoreChances,
    random: StdRng,
}

impl RandomChoices {
    pub fn new(chances: StoreChances) -> Self {
        Self {
            chances,
            random: StdRng::seed_from_u64(chances.seed),
        }
    }

    pub fn should_miss(&mut self) -> bool {
        self.random.random_bool(self.chances.miss)
    }

    /// Returns after how many rows a short scan gives up, or `None` if it is complete.
    pub fn rows_before_miss(&mut self) -> Option<usize> {
        self.should_miss()
            .then(|| self.random.random_range(0..ROWS_BEFORE_MISS))
    }

    pub fn should_flush(&mut self) -> bool {
        self.random.random_bool(self.chances.background_flush)
    }
}
