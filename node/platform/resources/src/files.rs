//! Finds and reads Dapr's resource and Configuration files, and detects when they change.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use callboard_os::own_files::{OwnFiles, is_yaml};
use callboard_util::text;

use super::Error;

/// The maximum size of a file. It stops a read of a device that never ends.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// Reads a text file in UTF-8, or in the encoding that its byte order mark names.
///
/// # Errors
///
/// The file cannot be read, is larger than 64 MiB, or is not text.
pub fn read_text(path: &Path) -> io::Result<String> {
    read_bounded(std::fs::File::open(path)?)
}

/// Reads a file that a resource refers to, like [`read_text`], but refuses the secrets of a node.
pub(super) fn read_referenced(path: &Path, own_files: &OwnFiles) -> io::Result<String> {
    read_bounded(own_files.open(path)?)
}

fn read_bounded(file: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(text::decode(&bytes)?.into_owned())
}

/// The texts of all files, ordered by directory and then by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceFiles {
    /// The files of `--resources-path`.
    pub resources: Vec<(PathBuf, String)>,
    /// Files of resource directories that cannot be read, and why.
    pub unreadable: Vec<(PathBuf, String)>,
    /// The files of `--config`, in the order of the flags. Variables in them are not expanded yet.
    pub configurations: Vec<(PathBuf, String)>,
}

impl ResourceFiles {
    /// Reads all files. `fallback` returns the text for a file that cannot be read.
    ///
    /// # Errors
    ///
    /// [`Error::Read`] if a directory cannot be listed, and [`Error::Configuration`] if a
    /// Configuration file cannot be read.
    pub fn read(
        directories: &[PathBuf],
        configurations: &[PathBuf],
        fallback: impl Fn(&Path) -> Option<String>,
    ) -> Result<Self, Error> {
        let read = |path: &Path| read_text(path).or_else(|error| fallback(path).ok_or(error));

        let mut resources = Vec::new();
        let mut unreadable = Vec::new();
        for directory in directories {
            for path in yaml_files(directory)? {
                match read(&path) {
                    Ok(text) => resources.push((path, text)),
                    Err(error) => unreadable.push((path, error.to_string())),
                }
            }
        }

        let configuration = |path: &PathBuf| match read(path) {
            Ok(text) => Ok((path.clone(), text)),
            Err(error) => Err(Error::Configuration {
                path: path.clone(),
                why: error.to_string(),
            }),
        };
        let configurations = configurations
            .iter()
            .map(configuration)
            .collect::<Result<_, _>>()?;

        Ok(Self {
            resources,
            unreadable,
            configurations,
        })
    }

    /// The path and the text of each file that was read, the Configuration files last.
    pub fn all(&self) -> impl Iterator<Item = &(PathBuf, String)> {
        self.resources.iter().chain(&self.configurations)
    }

    /// Replaces the text of a file.
    pub fn replace(&mut self, path: &Path, text: &str) {
        let files = self.resources.iter_mut().chain(&mut self.configurations);
        for (_, old) in files.filter(|(file_path, _)| file_path == path) {
            text.clone_into(old);
        }
    }

    /// The text of a resource file or a Configuration file.
    pub fn text(&self, path: &Path) -> Option<&str> {
        let found = self.all().find(|(file_path, _)| file_path == path);
        found.map(|(_, text)| text.as_str())
    }
}

/// The YAML files of a directory, ordered by name. If the path is a file, returns only that.
fn yaml_files(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let failed = |error| Error::Read {
        path: directory.to_owned(),
        why: error,
    };
    if directory.is_file() {
        return Ok(vec![directory.to_owned()]);
    }

    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.is_file() && is_yaml(&path) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Whether the path is that of a single file, and the user has deleted it. A file whose whole
/// directory is missing does not count, because that may be only temporary.
pub fn is_deleted(path: &Path) -> bool {
    is_yaml(path) && matches!(path.try_exists(), Ok(false)) && path.with_file_name(".").is_dir()
}

/// The paths, modification times and sizes of files, which reveal changes without reading the
/// files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectoryState(Vec<(PathBuf, Option<(SystemTime, u64)>)>);

impl DirectoryState {
    /// Captures the state of the YAML files in `directories`, and of the additional `files`.
    pub fn capture<'a>(directories: &[PathBuf], files: impl Iterator<Item = &'a PathBuf>) -> Self {
        let found = directories
            .iter()
            .flat_map(|directory| yaml_files(directory).unwrap_or_default());
        let entries = found.chain(files.cloned()).map(|path| {
            let stamp = std::fs::metadata(&path)
                .and_then(|data| Ok((data.modified()?, data.len())))
                .ok();
            (path, stamp)
        });
        Self(entries.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_an_end_is_refused() {
        let error = read_text(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }
}
