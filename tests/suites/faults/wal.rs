//! Finds the records of a node's write-ahead log, for tests that cut or damage them.

use std::fs;
use std::path::{Path, PathBuf};

/// The newest file of the node's write-ahead log.
pub fn log_file(data: &Path) -> PathBuf {
    let files = fs::read_dir(data.join("store/log"))
        .expect("a log")
        .map(|entry| entry.expect("a file").path());
    files
        .filter(|path| path.extension().is_some_and(|end| end == "log"))
        .max()
        .expect("a file of the log")
}

/// Where the records of such a file end. Zeros may follow. A record has a header, and lies inside
/// one block.
pub fn end_of_records(file: &Path) -> u64 {
    const BLOCK: usize = 32 << 10;
    const HEADER: usize = 7;
    let (bytes, mut end) = (fs::read(file).expect("read the log"), 0_usize);
    loop {
        let at = if BLOCK - end % BLOCK < HEADER {
            end.next_multiple_of(BLOCK)
        } else {
            end
        };
        let Some(&[.., low, high, 1..=u8::MAX]) = bytes.get(at..at + HEADER) else {
            return end as u64;
        };
        end = at + HEADER + usize::from(u16::from_le_bytes([low, high]));
    }
}
