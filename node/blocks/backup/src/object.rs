//! Packs and unpacks the objects (files) that hold a backup's rows or changes: whole lines of JSON,
//! compressed by gzip (RFC 1952), and then encrypted if there is a key.
//!
//! An object is written and read in one request, and is checked as a whole before one of its lines
//! is used.

use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::key::BackupKey;
use crate::names::{BackupId, NAME_DIGITS, sha256};

/// The target size of an object before compression. The line that reaches it is the last.
pub(crate) const OBJECT_BYTES: usize = 4 << 20;
/// The maximum size of an object or manifest, before or after compression. A line has at most one
/// command of a log.
pub(crate) const MAX_OBJECT_BYTES: u64 = 256 << 20;

/// The kind of lines in an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum ObjectContent {
    Rows,
    Changes,
}

/// An object as its manifest names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectEntry {
    /// The path within the directory of the backup.
    pub name: String,
    pub content: ObjectContent,
    /// The size as it is stored.
    pub bytes: u64,
    /// The checksum of the stored bytes.
    pub sha256: String,
}

impl ObjectEntry {
    /// Packs `lines` into an object for manifest `number`, and returns its entry and bytes. Blocks.
    pub fn pack(
        backup: &BackupId,
        number: u64,
        content: ObjectContent,
        lines: &[u8],
        key: Option<&BackupKey>,
    ) -> Result<(Self, Vec<u8>), Error> {
        if lines.len() as u64 > MAX_OBJECT_BYTES {
            return Err(Error::stopped(
                "one row or command is too large for an object",
            ));
        }

        let mut encoder = GzEncoder::new(Vec::new(), Compression::new(2));
        encoder.write_all(lines).map_err(Error::stopped)?;
        let compressed = encoder.finish().map_err(Error::stopped)?;
        let (stored, suffix) = match key {
            Some(key) => (key.encrypt(backup.as_str(), compressed)?, ".enc"),
            None => (compressed, ""),
        };

        let directory = match content {
            ObjectContent::Rows => "rows",
            ObjectContent::Changes => "changes",
        };
        let sha256 = sha256(&stored);
        let name = format!(
            "{directory}/{number:010}-{}.jsonl.gz{suffix}",
            &sha256[..NAME_DIGITS]
        );

        Ok((
            Self {
                name,
                content,
                bytes: stored.len() as u64,
                sha256,
            },
            stored,
        ))
    }

    /// Checks the stored bytes, and returns their lines. Blocks.
    pub fn unpack(
        &self,
        backup: &BackupId,
        stored: &[u8],
        key: Option<&BackupKey>,
    ) -> Result<Vec<u8>, Error> {
        let path = self.path(backup);
        if sha256(stored) != self.sha256 {
            return Err(Error::corrupt(&path, "its checksum is wrong"));
        }

        let decrypted = key.map(|key| key.decrypt(backup.as_str(), stored));
        let compressed = match &decrypted {
            Some(Some(bytes)) => bytes.as_slice(),
            Some(None) => return Err(Error::corrupt(&path, "it cannot be decrypted")),
            None => stored,
        };

        // One byte more than the limit shows that the object exceeds it.
        let mut decoder = GzDecoder::new(compressed).take(MAX_OBJECT_BYTES + 1);
        let mut lines = Vec::new();
        decoder
            .read_to_end(&mut lines)
            .map_err(|error| Error::corrupt(&path, error))?;

        if lines.len() as u64 > MAX_OBJECT_BYTES {
            return Err(Error::corrupt(&path, "it is too large"));
        }
        Ok(lines)
    }

    /// The path of the object, relative to the URL.
    pub fn path(&self, backup: &BackupId) -> String {
        format!("{backup}/{}", self.name)
    }
}
