//! Directories and their notes in one zip file.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use zip::write::SimpleFileOptions;
use zip::{ZipArchive, ZipWriter};

use crate::notes::Notes;

const NOTES: &str = "notes.json";

/// An unpacked archive.
pub struct Archive {
    pub notes: Notes,
    directory: TempDir,
}

impl Archive {
    /// Packs each directory under its name.
    pub fn write(file: &Path, notes: &Notes, directories: &[(String, PathBuf)]) {
        let mut zip = ZipWriter::new(File::create(file).expect("create the archive"));
        zip.start_file(NOTES, SimpleFileOptions::default())
            .expect("begin the notes");
        serde_json::to_writer_pretty(&mut zip, notes).expect("write the notes");

        for (name, directory) in directories {
            pack(&mut zip, name, directory);
        }
        zip.finish().expect("finish the archive");
    }

    pub fn read(file: &Path) -> Self {
        let directory = TempDir::new().expect("make a directory");
        ZipArchive::new(File::open(file).expect("open the archive"))
            .and_then(|mut zip| zip.extract(directory.path()))
            .expect("unpack the archive");

        let notes = fs::read(directory.path().join(NOTES)).expect("read the notes");
        Self {
            notes: serde_json::from_slice(&notes).expect("parse the notes"),
            directory,
        }
    }

    /// The directory that was packed under this name.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

fn pack(zip: &mut ZipWriter<File>, name: &str, path: &Path) {
    let metadata = fs::metadata(path).expect("read the metadata of a file");
    let options = SimpleFileOptions::default().unix_permissions(metadata.permissions().mode());
    if metadata.is_file() {
        zip.start_file(name, options).expect("begin a file");
        zip.write_all(&fs::read(path).expect("read a file"))
            .expect("pack a file");
        return;
    }

    zip.add_directory(name, options).expect("pack a directory");
    for entry in fs::read_dir(path).expect("list a directory") {
        let entry = entry.expect("read an entry");
        let child = entry.file_name().into_string().expect("a name in UTF-8");
        if holds_data(&child) {
            pack(zip, &format!("{name}/{child}"), &entry.path());
        }
    }
}

/// A node's `lock` and `app-dir`, and the text logs of RocksDB, name paths of this machine. The
/// ballast only takes space.
fn holds_data(file_name: &str) -> bool {
    !matches!(file_name, "lock" | "app-dir" | "LOG" | "emergency-ballast")
        && !file_name.starts_with("LOG.old.")
}
