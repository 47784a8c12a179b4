//! The data directory: its lock and the number of its format.
//!
//! The operating system releases the lock when the process ends for any reason. The text in the
//! lock file is only for the error message of another process. `FORMAT` is written to a temporary
//! file, synced and renamed, and the directory is synced, before the first store is created.

use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Read, Seek, Write};
use std::path::{Path, PathBuf};

use super::{mark_file, verify};
use crate::Error;

/// The disk format that this program reads and writes. The next one must be 7: 5 and 6 differ from
/// a known format in only one bit, and such a number is taken for a corrupt file.
pub const FORMAT: u32 = 4;
/// The formats of the builds before the first release.
const OUTDATED_FORMATS: [u32; 2] = [1, 2];

const FORMAT_FILE: &str = "FORMAT";
const LOCK_FILE: &str = "LOCK";
const LOG_DIR: &str = "log";
const STATE_DIR: &str = "state";
/// The directory for files that are being loaded into the state store. Otherwise empty.
const INGEST_DIR: &str = "ingest";
/// The scratch directory that exists during a check of the data.
const CHECK_DIR: &str = "check";

/// Whether stores were created in the directory.
pub fn is_initialized(path: &Path) -> bool {
    path.join(FORMAT_FILE).exists()
}

/// Whether the stores in the directory have a format that this program no longer reads. Changes
/// nothing.
pub fn is_outdated(path: &Path) -> bool {
    fs::read_to_string(path.join(FORMAT_FILE)).is_ok_and(|text| {
        text.trim()
            .parse()
            .is_ok_and(|found| OUTDATED_FORMATS.contains(&found))
    })
}

/// Removes the stores of a directory that no process uses. [`is_initialized`] is still true for it.
///
/// # Errors
///
/// A directory exists and cannot be removed. Others may be gone already.
pub fn clear(path: &Path) -> std::io::Result<()> {
    mark_file::remove(path)?;
    for directory in [LOG_DIR, STATE_DIR, INGEST_DIR, CHECK_DIR] {
        match fs::remove_dir_all(path.join(directory)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct LockedDirectory {
    path: PathBuf,
    /// The lock is released when this file is closed.
    _lock: File,
}

impl LockedDirectory {
    /// Locks the directory and checks its format. Creates it if it does not exist.
    pub fn lock(path: &Path) -> Result<Self, Error> {
        let path = create_dir_durably(path)
            .map_err(|error| Error::io("make the data directory", error))?;
        let lock = lock_dir(&path)?;
        let directory = Self { path, _lock: lock };

        directory.check_format()?;
        directory.clear_ingest_dir()?;
        directory
            .remove_unfinished_log()
            .map_err(|error| Error::io("remove an unfinished log store", error))?;
        Ok(directory)
    }

    pub fn log_dir(&self) -> PathBuf {
        self.path.join(LOG_DIR)
    }

    pub fn state_dir(&self) -> PathBuf {
        self.path.join(STATE_DIR)
    }

    pub fn ingest_dir(&self) -> PathBuf {
        self.path.join(INGEST_DIR)
    }

    /// The scratch directory for a check of the data.
    pub fn check_dir(&self) -> PathBuf {
        self.path.join(CHECK_DIR)
    }

    /// Makes the directories of the stores durable.
    pub fn sync(&self) -> Result<(), Error> {
        sync_dir(&self.path).map_err(|error| Error::io("sync the data directory", error))
    }

    /// Removes a log store whose creation was interrupted.
    ///
    /// RocksDB creates a store in steps, and refuses one that has a manifest but no write-ahead
    /// log. A crash at the first start can leave that. Such a store never had a row: RocksDB writes
    /// `OPTIONS-*` when it has opened a store, and the state store is created after that.
    fn remove_unfinished_log(&self) -> std::io::Result<()> {
        if !self.log_dir().exists() || self.state_dir().try_exists()? {
            return Ok(());
        }

        for entry in fs::read_dir(self.log_dir())? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if name.starts_with("OPTIONS-") || name.ends_with(".log") || name.ends_with(".sst") {
                return Ok(());
            }
        }

        fs::remove_dir_all(self.log_dir())
    }

    /// Checks the `FORMAT` file, or writes it if the directory has no stores yet.
    fn check_format(&self) -> Result<(), Error> {
        const WHAT: &str = "data directory";

        let text = match fs::read(self.path.join(FORMAT_FILE)) {
            Ok(text) => String::from_utf8_lossy(&text).into_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                if self.log_dir().exists() || self.state_dir().exists() {
                    return Err(Error::corrupt(
                        WHAT,
                        format!("{} holds stores but no {FORMAT_FILE} file", self.display()),
                    ));
                }
                return self.write_format();
            }
            Err(error) => return Err(Error::io("read the format of the data directory", error)),
        };

        match text.trim().parse::<u32>() {
            Ok(FORMAT) => Ok(()),
            Ok(found) if OUTDATED_FORMATS.contains(&found) => Err(Error::newer(
                WHAT,
                format!("{} has an outdated format", self.display()),
            )),
            Ok(found) if is_bit_flip(found) => Err(Error::corrupt(
                WHAT,
                format!("{}/{FORMAT_FILE} is damaged", self.display()),
            )),
            Err(_) => Err(Error::corrupt(
                WHAT,
                format!("{}/{FORMAT_FILE} holds no format number", self.display()),
            )),
            Ok(newer) => Err(Error::newer(
                WHAT,
                format!(
                    "{}/{FORMAT_FILE} names format {newer}; this program reads up to {FORMAT}: \
                     use a newer one",
                    self.display()
                ),
            )),
        }
    }

    fn write_format(&self) -> Result<(), Error> {
        let temporary = self.path.join("FORMAT.new");
        let write = || -> std::io::Result<()> {
            let mut file = File::create(&temporary)?;
            writeln!(file, "{FORMAT}")?;
            file.sync_all()?;
            fs::rename(&temporary, self.path.join(FORMAT_FILE))?;
            sync_dir(&self.path)
        };
        write().map_err(|error| Error::io("write the format of the data directory", error))
    }

    /// Removes the files of an ingest that a crash has interrupted. An ingest always starts from
    /// the beginning.
    fn clear_ingest_dir(&self) -> Result<(), Error> {
        match fs::remove_dir_all(self.ingest_dir()) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Error::io("clear the ingest directory", error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn display(&self) -> std::path::Display<'_> {
        self.path.display()
    }
}

/// Whether a format number differs from a known one in exactly one bit.
fn is_bit_flip(found: u32) -> bool {
    OUTDATED_FORMATS
        .into_iter()
        .chain([FORMAT])
        .any(|known| (found ^ known).count_ones() == 1)
}

/// Creates the directory and its missing parents durably, and returns the full path.
fn create_dir_durably(path: &Path) -> std::io::Result<PathBuf> {
    let missing_levels = path
        .ancestors()
        .take_while(|ancestor| !ancestor.exists())
        .count();
    fs::create_dir_all(path)?;
    let path = path.canonicalize()?;

    // A new directory is durable once its parent is synced.
    path.ancestors()
        .skip(1)
        .take(missing_levels)
        .try_for_each(sync_dir)?;
    Ok(path)
}

fn sync_dir(dir: &Path) -> std::io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Locks the directory, and writes this process's id into the lock file.
fn lock_dir(dir: &Path) -> Result<File, Error> {
    let to_error = |error: std::io::Error| Error::io("lock the data directory", error);
    let mut file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(dir.join(LOCK_FILE))
        .map_err(to_error)?;

    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(locked_error(dir, &mut file)),
        Err(TryLockError::Error(error)) => return Err(to_error(error)),
    }

    let write = |file: &mut File| -> std::io::Result<()> {
        file.set_len(0)?;
        file.rewind()?;
        writeln!(file, "{}", std::process::id())
    };
    write(&mut file).map_err(to_error)?;
    Ok(file)
}

/// The maximum number of bytes that are read from a lock file.
const MAX_LOCK_FILE_BYTES: u64 = 32;

fn locked_error(dir: &Path, file: &mut File) -> Error {
    let mut text = String::new();
    // A failed read is ignored: the message then only lacks the pid.
    let read = file.take(MAX_LOCK_FILE_BYTES).read_to_string(&mut text);
    let holder = match (read, text.trim().parse::<u32>()) {
        (Ok(_), Ok(pid)) => format!(" (pid {pid})"),
        (Ok(_), Err(_)) | (Err(_), Ok(_) | Err(_)) => String::new(),
    };

    Error::Locked {
        path: dir.display().to_string(),
        holder,
    }
}

/// Builds the error for a store in `directory` that does not open. RocksDB does not always name the
/// corrupt file:
///
/// - `CURRENT` has the name of another file. If it is corrupt, RocksDB may not find that file.
/// - If a table's description is corrupt, RocksDB names the manifest, which lists the tables.
///
/// The kind of the error decides whether the store is corrupt. Its text only chooses the file that
/// is named, with one exception: RocksDB has no kind of its own for a table of a newer version.
pub(super) fn open_error(action: &'static str, directory: &Path, error: rocksdb::Error) -> Error {
    let current = directory.join("CURRENT");
    let names_a_file = |name: &str| {
        name.strip_suffix('\n')
            .is_some_and(|name| directory.join(name).is_file())
    };
    if fs::read(&current).is_ok_and(|name| !names_a_file(&String::from_utf8_lossy(&name))) {
        return Error::corrupt(
            "store",
            format!(
                "{} is damaged, or a file is missing: {error}",
                current.display()
            ),
        );
    }

    if error.kind() != rocksdb::ErrorKind::Corruption {
        return Error::io(action, error);
    }

    // Remove the path from the text: the user chooses it, so it could contain the phrases below.
    let text = error.as_ref().replace(&*directory.to_string_lossy(), "");
    let mentions = |phrase: &str| text.contains(phrase);
    if mentions("unsupported format_version") {
        return Error::newer("store", error.to_string());
    }
    if mentions("MANIFEST") && !mentions(".sst") {
        return match verify::find_corrupt_table(
            directory,
            &directory.with_file_name(CHECK_DIR),
            &error,
        ) {
            Some(table) => {
                Error::corrupt("store", format!("{} is damaged: {error}", table.display()))
            }
            None => Error::corrupt(
                "store",
                format!(
                    "the manifest in {} is damaged: {error}",
                    directory.display()
                ),
            ),
        };
    }

    Error::io(action, error)
}
