//! Packs and unpacks the zip of a bundle, which defines an Apigee proxy (`apiproxy/...`) or shared
//! flow (`sharedflowbundle/...`). A zip is untrusted input, so its size and paths are checked.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{Cursor, Read, Write};
use std::sync::LazyLock;

use bytes::Bytes;
use callboard_util::text::{self, NotText};
use regex::bytes::Regex;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipArchive, ZipWriter};

/// The maximum total size of the files of a bundle.
const MAX_UNPACKED_BYTES: u64 = 64 << 20;
const MAX_FILES: usize = 5_000;
const MAX_PATH_BYTES: usize = 512;

/// The kind of a bundle, which its top directory determines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BundleKind {
    /// An API proxy: it has base paths, and takes requests.
    Proxy,
    /// Steps that proxies call with `FlowCallout`.
    SharedFlow,
}

impl BundleKind {
    /// The top directory of its files.
    pub const fn directory(self) -> &'static str {
        match self {
            Self::Proxy => "apiproxy",
            Self::SharedFlow => "sharedflowbundle",
        }
    }
}

/// Why a zip cannot be read as a bundle, or a bundle cannot be packed.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// The archive is corrupt, or is not a zip.
    #[error("this is no zip file: {0}")]
    Zip(#[from] zip::result::ZipError),
    /// The file with this path cannot be unpacked or packed.
    #[error("{0}: {1}")]
    Read(String, std::io::Error),
    /// Too many files, or too many bytes when unpacked.
    #[error("a bundle has at most {MAX_FILES} files and {} MiB", MAX_UNPACKED_BYTES >> 20)]
    TooLarge,
    /// A file would be outside the top directory.
    #[error("the path {0:?} leaves the bundle")]
    Path(String),
    /// The entry with this path is a symbolic link.
    #[error("{0:?} is a symbolic link; a zip of a bundle must have the file itself")]
    Link(String),
    /// Two entries of the zip have the same name.
    #[error("the zip has two entries with the same name")]
    SameName,
    /// Two different files would get this path in the bundle.
    #[error("two different files have the path {0:?}")]
    SamePath(String),
    /// The zip has neither of the two top directories.
    #[error("the top folder must be apiproxy or sharedflowbundle")]
    NoBundle,
}

/// The files of a bundle, by their path below the top directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleFiles {
    /// The kind of the bundle, which determines the top directory.
    pub kind: BundleKind,
    /// The file contents, by paths such as `policies/Quota.xml`.
    pub files: BTreeMap<String, Bytes>,
}

impl BundleFiles {
    /// Creates a bundle without files.
    pub fn new(kind: BundleKind) -> Self {
        Self {
            kind,
            files: BTreeMap::new(),
        }
    }

    /// Unpacks a bundle from a zip.
    ///
    /// # Errors
    ///
    /// The data is not a zip of a bundle, contains a symbolic link or a duplicate path, or is too
    /// large when unpacked.
    pub fn from_zip(bytes: &[u8]) -> Result<Self, BundleError> {
        let mut archive = ZipArchive::new(Cursor::new(bytes))?;
        if archive.len() > MAX_FILES {
            return Err(BundleError::TooLarge);
        }
        if archive.has_duplicate_names() {
            return Err(BundleError::SameName);
        }

        let mut unpacked = Vec::new();
        let mut remaining_bytes = MAX_UNPACKED_BYTES;
        for index in 0..archive.len() {
            let entry = archive.by_index(index)?;
            if entry.is_symlink() {
                return Err(BundleError::Link(entry.name()?.to_string()));
            }
            if entry.is_dir() {
                continue;
            }

            let path = entry.name()?.replace('\\', "/");
            let mut content = Vec::new();
            // The declared size may be false, so the limit applies to the bytes that are read.
            let read = entry.take(remaining_bytes + 1).read_to_end(&mut content);
            read.map_err(|error| BundleError::Read(path.clone(), error))?;
            remaining_bytes = remaining_bytes
                .checked_sub(content.len() as u64)
                .ok_or(BundleError::TooLarge)?;
            unpacked.push((path, Bytes::from(content)));
        }

        Self::from_paths(unpacked)
    }

    /// Builds a bundle from paths and their contents. Files outside of the bundle's top directory
    /// are left out.
    ///
    /// # Errors
    ///
    /// No file is in a bundle's top directory, a path leaves it, or two different files have the
    /// same path.
    pub fn from_paths(
        files: impl IntoIterator<Item = (String, Bytes)>,
    ) -> Result<Self, BundleError> {
        let mut bundle: Option<Self> = None;
        for (path, content) in files {
            let path = path.trim_start_matches("./");
            if path.len() > MAX_PATH_BYTES
                || path.starts_with('/')
                || path.split('/').any(|part| part == "..")
            {
                return Err(BundleError::Path(path.to_owned()));
            }
            // Skip the extra files in which macOS stores the attributes of each file.
            if path.starts_with("__MACOSX/")
                || path
                    .rsplit('/')
                    .next()
                    .is_some_and(|name| name.starts_with("._"))
            {
                continue;
            }

            let kinds = [BundleKind::Proxy, BundleKind::SharedFlow];
            // Some tools put the top directory into another directory, which has the name of the
            // bundle.
            let found = kinds.into_iter().find_map(|kind| {
                let top = format!("{}/", kind.directory());
                let relative_path = path.strip_prefix(&top).or_else(|| {
                    let (_outer_directory, rest) = path.split_once('/')?;
                    rest.strip_prefix(&top)
                });
                Some((kind, relative_path?.to_owned()))
            });
            let Some((kind, relative_path)) = found else {
                continue;
            };

            let bundle = bundle.get_or_insert_with(|| Self::new(kind));
            if bundle.kind != kind {
                continue;
            }
            if bundle
                .files
                .get(&relative_path)
                .is_some_and(|existing| *existing != content)
            {
                return Err(BundleError::SamePath(relative_path));
            }
            bundle.files.insert(relative_path, content);
        }

        bundle.ok_or(BundleError::NoBundle)
    }

    /// Packs the bundle as a zip. The same files always give the same bytes.
    ///
    /// # Errors
    ///
    /// A file is too large for a zip.
    pub fn to_zip(&self) -> Result<Vec<u8>, BundleError> {
        let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
        let options = SimpleFileOptions::default().compression_method(CompressionMethod::Deflated);
        for (path, content) in &self.files {
            writer.start_file(format!("{}/{path}", self.kind.directory()), options)?;
            writer
                .write_all(content)
                .map_err(|error| BundleError::Read(path.clone(), error))?;
        }
        Ok(writer.finish()?.into_inner())
    }

    /// Returns the XML files directly in `directory`, ordered by path. An empty `directory` means
    /// the top directory of the bundle.
    pub fn documents<'a>(
        &'a self,
        directory: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
        self.files.iter().filter_map(move |(path, content)| {
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
            (parent == directory && document_stem(name).is_some()).then_some((&**path, content))
        })
    }
}

/// Returns the name or path of an XML file without its extension, which may be in any case.
pub fn document_stem(path: &str) -> Option<&str> {
    let (stem, extension) = path.rsplit_once('.')?;
    extension.eq_ignore_ascii_case("xml").then_some(stem)
}

/// Decodes a file of a bundle: as its byte order mark or its XML declaration says, or as UTF-8.
pub(crate) fn file_text(content: &[u8]) -> Result<Cow<'_, str>, NotText> {
    // Some tools write a comment before the declaration.
    static DECLARATION: LazyLock<Regex> = LazyLock::new(|| {
        let comment = r"<!--(?:[^-]|-[^-])*-->";
        Regex::new(&format!(
            r#"(?-u)\A(?:\s|{comment})*<\?xml\s[^>]*?encoding\s*=\s*["']([^"'>]*)"#
        ))
        .expect("a valid expression")
    });

    match DECLARATION.captures(content) {
        Some(found) => text::decode_declared(&found[1], content),
        None => text::decode(content),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zip(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
        for (path, content) in files {
            writer
                .start_file(*path, SimpleFileOptions::default())
                .unwrap();
            writer.write_all(content).unwrap();
        }
        writer.finish().unwrap().into_inner()
    }

    #[test]
    fn a_zip_keeps_the_files_of_a_bundle() {
        let bundle = BundleFiles::from_zip(&zip(&[
            ("README.md", b"no part of it"),
            ("apiproxy/a.xml", b"<APIProxy/>"),
            ("apiproxy/policies/p.xml", b"<A/>"),
            ("__MACOSX/apiproxy/policies/._p.xml", b"attributes of macOS"),
        ]))
        .unwrap();
        assert_eq!(bundle.kind, BundleKind::Proxy);
        assert_eq!(
            bundle
                .documents("")
                .map(|(path, _)| path)
                .collect::<Vec<_>>(),
            ["a.xml"]
        );
        assert_eq!(
            bundle
                .documents("policies")
                .map(|(path, _)| path)
                .collect::<Vec<_>>(),
            ["policies/p.xml"]
        );
        assert_eq!(
            BundleFiles::from_zip(&bundle.to_zip().unwrap()).unwrap(),
            bundle
        );
    }

    #[test]
    fn a_zip_with_a_symbolic_link_is_refused() {
        for link in [
            "apiproxy/policies/p.xml",
            "apiproxy/policies",
            "apiproxy/policies/",
            "README.md",
        ] {
            let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
            writer
                .start_file("apiproxy/a.xml", SimpleFileOptions::default())
                .unwrap();
            writer
                .add_symlink(link, "/etc", SimpleFileOptions::default())
                .unwrap();
            let read = BundleFiles::from_zip(&writer.finish().unwrap().into_inner());
            assert!(
                matches!(read, Err(BundleError::Link(_))),
                "{link}: {read:?}"
            );
        }
    }

    #[test]
    fn a_zip_with_two_files_for_one_path_is_refused() {
        for second in ["./apiproxy/a.xml", "apiproxy\\a.xml", "old/apiproxy/a.xml"] {
            let read = BundleFiles::from_zip(&zip(&[("apiproxy/a.xml", b"1"), (second, b"2")]));
            assert!(
                matches!(read, Err(BundleError::SamePath(_) | BundleError::SameName)),
                "{second}: {read:?}"
            );
        }
        // The writer refuses a name that it has written, so the test changes the bytes.
        let mut bytes = zip(&[("apiproxy/a.xml", b"1"), ("apiproxy/b.xml", b"2")]);
        while let Some(at) = bytes.windows(5).position(|part| part == b"b.xml") {
            bytes[at] = b'a';
        }
        assert!(matches!(
            BundleFiles::from_zip(&bytes),
            Err(BundleError::SameName)
        ));
    }

    #[test]
    fn hostile_zips_are_refused() {
        assert!(matches!(
            BundleFiles::from_zip(b"PK no zip"),
            Err(BundleError::Zip(_))
        ));
        assert!(matches!(
            BundleFiles::from_zip(&zip(&[("a.xml", b"")])),
            Err(BundleError::NoBundle)
        ));
        let outside = zip(&[("apiproxy/../../etc/passwd", b"")]);
        assert!(matches!(
            BundleFiles::from_zip(&outside),
            Err(BundleError::Path(_))
        ));
        let bomb = zip(&[("apiproxy/a.xml", &vec![0; MAX_UNPACKED_BYTES as usize + 1])]);
        assert!(bomb.len() < 1 << 20);
        assert!(matches!(
            BundleFiles::from_zip(&bomb),
            Err(BundleError::TooLarge)
        ));
    }
}
