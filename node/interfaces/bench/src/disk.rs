//! Measures how long an `fdatasync` takes on a file system. No durable write can be faster.

use std::fs::OpenOptions;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::stats::{LatencyRecorder, LatencySummary};

/// The number of bytes that are written before each sync, like a small batch of the log.
const WRITE_BYTES: usize = 4 << 10;
/// The size of the file. It is overwritten from the start when it is full, like a recycled log
/// file.
const FILE_BYTES: u64 = 4 << 20;

/// Writes and syncs a file in `directory` for `duration`.
///
/// # Errors
///
/// The file cannot be written.
pub fn sync_cost(directory: &Path, duration: Duration) -> io::Result<LatencySummary> {
    let path = directory.join(format!(".callboard-bench-{}", std::process::id()));
    let result = measure(&path, duration);
    let removed = std::fs::remove_file(&path);
    let summary = result?;
    removed?;
    Ok(summary)
}

fn measure(path: &Path, duration: Duration) -> io::Result<LatencySummary> {
    let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.write_all(&vec![0; usize::try_from(FILE_BYTES).unwrap_or(WRITE_BYTES)])?;
    file.sync_all()?;

    let block = [7_u8; WRITE_BYTES];
    let mut latencies = LatencyRecorder::default();
    let started = Instant::now();
    let mut offset = 0;
    while started.elapsed() < duration || latencies.is_empty() {
        let write_started = Instant::now();
        file.seek(SeekFrom::Start(offset))?;
        file.write_all(&block)?;
        file.sync_data()?;
        latencies.record(write_started.elapsed());
        offset = (offset + WRITE_BYTES as u64) % FILE_BYTES;
    }
    Ok(latencies.summary())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_are_measured_and_the_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let summary = sync_cost(dir.path(), Duration::from_millis(20)).unwrap();
        assert!(summary.count > 0 && summary.p50 > 0.0, "{summary:?}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(sync_cost(&dir.path().join("absent"), Duration::ZERO).is_err());
    }
}
