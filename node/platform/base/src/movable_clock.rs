//! The clock of a test cluster, which a test can move forward.
//!
//! It is the system's wall clock plus an *offset*. All nodes of the cluster must see a move at the
//! same instant, or one of them could compute a due time from the old offset while another fires by
//! the new one. So the offset is in the file system, and each reading of the clock reads it. It is
//! the target of a symbolic link, because one system call reads that, and one replaces it
//! atomically.
//!
//! A process without such a clock, which is every node that keeps data, has no way to get an
//! offset.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

/// The link in the test's directory. Its target is the offset in microseconds.
const LINK: &str = "clock";

static INSTALLED: OnceLock<MovableClock> = OnceLock::new();

/// The offset that the processes of one test cluster add to the wall clock.
#[derive(Debug)]
pub struct MovableClock {
    link: PathBuf,
    /// The latest offset, for nodes that outlive the directory.
    latest_micros: AtomicU64,
}

impl MovableClock {
    /// Creates a clock without an offset in `directory`.
    ///
    /// # Errors
    ///
    /// The directory cannot be written.
    pub fn create(directory: &Path) -> io::Result<()> {
        write_offset(&directory.join(LINK), 0)
    }

    /// Opens the clock that was [created](Self::create) in `directory`.
    ///
    /// # Errors
    ///
    /// The directory has no clock.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let link = directory.join(LINK);
        let latest_micros = AtomicU64::new(read_offset(&link)?);
        Ok(Self {
            link,
            latest_micros,
        })
    }

    /// Makes [`clock::wall`](crate::clock::wall) follow this clock. Only the first call in a
    /// process has an effect.
    pub fn install(self) {
        INSTALLED.get_or_init(|| self);
    }

    /// Returns the clock of this process, or `None` outside of a test cluster.
    #[inline]
    pub fn installed() -> Option<&'static Self> {
        INSTALLED.get()
    }

    /// Returns how far the clock is ahead of the system's. It never decreases.
    pub fn offset(&self) -> Duration {
        let stored = read_offset(&self.link).unwrap_or_default();
        let latest = self.latest_micros.fetch_max(stored, Ordering::Relaxed);
        Duration::from_micros(latest.max(stored))
    }

    /// Moves the clock forward, for all processes. Calls must not overlap.
    ///
    /// # Errors
    ///
    /// The directory cannot be written.
    pub fn advance(&self, by: Duration) -> io::Result<()> {
        let micros = self.offset().saturating_add(by).as_micros();
        write_offset(&self.link, u64::try_from(micros).unwrap_or(u64::MAX))
    }
}

fn read_offset(link: &Path) -> io::Result<u64> {
    let target = fs::read_link(link)?;
    target.to_string_lossy().parse().map_err(io::Error::other)
}

fn write_offset(link: &Path, micros: u64) -> io::Result<()> {
    let next = link.with_extension("next");
    std::os::unix::fs::symlink(micros.to_string(), &next)?;
    fs::rename(next, link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_readers_see_a_move_and_keep_it_when_the_directory_is_gone() {
        const HOUR: Duration = Duration::from_secs(3_600);
        let directory = tempfile::tempdir().unwrap();
        assert!(MovableClock::open(directory.path()).is_err());

        MovableClock::create(directory.path()).unwrap();
        let [mover, reader] = [(); 2].map(|()| MovableClock::open(directory.path()).unwrap());
        assert_eq!(reader.offset(), Duration::ZERO);

        mover.advance(HOUR).unwrap();
        mover.advance(HOUR).unwrap();
        assert_eq!(reader.offset(), 2 * HOUR);

        drop(directory);
        assert_eq!(reader.offset(), 2 * HOUR);
    }
}
