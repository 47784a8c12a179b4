//! Reads everything that a store has on disk. RocksDB compares each block that it reads with its
//! checksum.
//!
//! The running store has blocks in memory, so it may not notice corruption on disk. This module
//! opens the files again.

use std::fs;
use std::path::{Path, PathBuf};

use rocksdb::{BlockBasedOptions, ColumnFamilyDescriptor, DB, Options, ReadOptions};

use crate::Error;

/// The number of bytes that are read between two calls of `should_continue`.
const PART_BYTES: u64 = 4 << 20;
const READ_AHEAD: usize = 1 << 20;
/// How often the files are opened at most, until the same error occurs twice.
const MAX_ATTEMPTS: usize = 5;

/// Reads all rows in the files of the store in `directory`. Calls `should_continue` with the number
/// of bytes after each part, and ends if it returns `false`. RocksDB writes its own files to
/// `scratch`.
pub fn read_all(
    directory: &Path,
    families: &[&str],
    scratch: &Path,
    should_continue: &mut dyn FnMut(u64) -> bool,
) -> Result<(), Error> {
    fs::create_dir_all(scratch)
        .map_err(|error| Error::io("make a folder to check the data", error))?;
    let result =
        read_with_retries(|| read_families(directory, families, scratch, &mut *should_continue));
    remove_scratch(scratch);
    result.map_err(|error| Error::io("check the data on disk", error))
}

/// Repeats `read` until it succeeds, or fails twice in a row with the same error.
///
/// The running store replaces files all the time, and RocksDB reports a file that is gone as
/// corruption. So a single error does not count.
fn read_with_retries(
    mut read: impl FnMut() -> Result<(), rocksdb::Error>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let mut previous_error = None;
    for _ in 0..MAX_ATTEMPTS {
        match read() {
            Ok(()) => return Ok(()),
            Err(error) if previous_error.as_ref() == Some(&error) => return Err(error.into()),
            Err(error) => previous_error = Some(error),
        }
    }
    Err("the files were replaced while they were read".into())
}

/// Finds the table in `directory` that has caused `error` when the store was opened.
///
/// RocksDB does not name a table whose description is corrupt, so this function loads each table
/// into a new store in `scratch`. RocksDB may refuse intact tables as well, but with a different
/// error.
pub fn find_corrupt_table(
    directory: &Path,
    scratch: &Path,
    error: &rocksdb::Error,
) -> Option<PathBuf> {
    let mut options = Options::default();
    options.create_if_missing(true);
    let store = DB::open(&options, scratch).ok()?;

    let mut files = fs::read_dir(directory)
        .ok()?
        .filter_map(|entry| Some(entry.ok()?.path()));
    let found = files.find(|file| {
        file.extension().is_some_and(|kind| kind == "sst")
            && store
                .ingest_external_file(vec![file])
                .is_err_and(|found| error.as_ref().contains(found.as_ref()))
    });

    drop(store);
    remove_scratch(scratch);
    found
}

fn remove_scratch(scratch: &Path) {
    if let Err(error) = fs::remove_dir_all(scratch) {
        tracing::debug!(%error, "a folder of the check is not removed");
    }
}

fn read_families(
    directory: &Path,
    families: &[&str],
    scratch: &Path,
    should_continue: &mut dyn FnMut(u64) -> bool,
) -> Result<(), rocksdb::Error> {
    let mut options = Options::default();
    // Point RocksDB at a directory without a write-ahead log. Replaying the real one would take
    // memory, and it is checked when the store is opened.
    options.set_wal_dir(scratch);
    options.set_db_log_dir(scratch);
    let family = |name: &&str| {
        let mut blocks = BlockBasedOptions::default();
        blocks.disable_cache();
        let mut options = Options::default();
        options.set_block_based_table_factory(&blocks);
        ColumnFamilyDescriptor::new(*name, options)
    };
    let fails_if_log_exists = false;
    let db = DB::open_cf_descriptors_read_only(
        &options,
        directory,
        families.iter().map(family),
        fails_if_log_exists,
    )?;

    for name in families {
        let mut read_options = ReadOptions::default();
        read_options.set_verify_checksums(true);
        read_options.set_readahead_size(READ_AHEAD);
        let family = db.cf_handle(name).expect("it has just been opened");
        let mut rows = db.raw_iterator_cf_opt(family, read_options);
        rows.seek_to_first();

        let mut bytes_read = 0;
        while let Some((key, value)) = rows.item() {
            bytes_read += (key.len() + value.len()) as u64;
            if bytes_read >= PART_BYTES && !should_continue(std::mem::take(&mut bytes_read)) {
                return Ok(());
            }
            rows.next();
        }
        rows.status()?;
    }
    Ok(())
}
