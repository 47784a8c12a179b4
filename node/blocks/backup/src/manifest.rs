//! Manifests: each makes one *cut* (a consistent moment of the cluster) restorable, and is written
//! after all objects that it names.
//!
//! The first one names the *base*, a scan of all rows, and the changes up to the first cut after
//! it. Each later one names its predecessor, and the changes since. The name of an object contains
//! the checksum of its content, so no object is ever replaced by a different one. Two writers that
//! continue the same backup make two branches, and each is complete. So the bucket needs neither
//! locks nor conditional writes.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use callboard_types::Timestamp;
use ring::hmac;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::error::Error;
use crate::key::BackupKey;
use crate::names::{BackupId, ManifestName, NAME_DIGITS, sha256};
use crate::object::ObjectEntry;

/// The format version. It is raised whenever an earlier version would misread a backup.
const FORMAT: u32 = 1;

/// The cluster and the program that made a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupOrigin {
    /// The id of the cluster.
    pub cluster: String,
    /// The name from `--cluster`.
    pub cluster_name: String,
    /// The version of the program that has begun the backup.
    pub version: String,
    /// Whether the cluster makes the backup automatically, and removes it after the retention time.
    pub is_continuous: bool,
    /// Whether the backup includes secrets.
    pub has_secrets: bool,
    /// The partition limit from the [cut](crate::source::ClusterCut::max_partitions), or `None` in
    /// backups of earlier builds.
    pub max_partitions: Option<u32>,
    /// The Components that a daprd has served at any cut so far. The backup lacks their data.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub forwarded: BTreeSet<String>,
}

/// A backup up to one of its cuts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSummary {
    /// The name of its directory.
    pub id: BackupId,
    /// The cluster and the program that made it.
    pub origin: BackupOrigin,
    /// When the base began.
    #[serde(with = "crate::times")]
    pub began: Timestamp,
    /// The earliest moment that can be restored.
    #[serde(with = "crate::times")]
    pub first_cut: Timestamp,
    /// The latest moment that can be restored.
    #[serde(with = "crate::times")]
    pub last_cut: Timestamp,
    /// Whether it can be read only with a key.
    pub is_encrypted: bool,
    /// The number of rows in the base.
    pub rows: u64,
    /// The number of changed rows since the base began.
    pub changes: u64,
    /// The size of the base and the changes in the bucket.
    pub bytes: u64,
    /// The highest revision or epoch that the writer has seen.
    pub highest: u64,
    /// The state that a writer needs to resume after the last cut. It is not encrypted.
    pub resume: serde_json::Value,
}

/// The content of a manifest: one link in the chain of a backup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BackupManifest {
    /// The name of the manifest before this one.
    pub previous: Option<String>,
    pub backup: BackupSummary,
    /// The objects that this manifest adds.
    pub objects: Vec<ObjectEntry>,
}

/// A manifest as it is stored. It is not encrypted, so backups can be listed without the key.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManifestFile {
    format: u32,
    key_id: Option<String>,
    /// The signature of the bytes of `manifest`, in Base64.
    hmac: Option<String>,
    manifest: Box<RawValue>,
}

impl BackupManifest {
    /// Serializes the manifest, and signs it if there is a key.
    pub fn encode(&self, key: Option<&BackupKey>) -> Result<Vec<u8>, Error> {
        let manifest = serde_json::value::to_raw_value(self).map_err(Error::stopped)?;
        let hmac = key.map(|key| {
            BASE64_STANDARD.encode(hmac::sign(&key.for_manifests(), manifest.get().as_bytes()))
        });

        let file = ManifestFile {
            format: FORMAT,
            key_id: key.map(|key| hex::encode(key.id())),
            hmac,
            manifest,
        };
        serde_json::to_vec(&file).map_err(Error::stopped)
    }
}

/// A manifest whose checksum is verified, but whose signature is not yet.
pub(crate) struct UntrustedManifest {
    path: String,
    file: ManifestFile,
    pub content: BackupManifest,
}

impl UntrustedManifest {
    /// Parses a manifest, and checks that its checksum and content match its name.
    pub fn decode(backup: &BackupId, name: &ManifestName, bytes: &[u8]) -> Result<Self, Error> {
        let path = name.path(backup);
        if sha256(bytes)[..NAME_DIGITS] != name.checksum {
            return Err(Error::corrupt(&path, "its checksum is wrong"));
        }

        let file: ManifestFile =
            serde_json::from_slice(bytes).map_err(|error| Error::corrupt(&path, error))?;
        if file.format > FORMAT {
            return Err(Error::LaterFormat {
                object: path,
                format: file.format,
            });
        }

        let content: BackupManifest = serde_json::from_str(file.manifest.get())
            .map_err(|error| Error::corrupt(&path, error))?;
        let is_first = content.previous.is_none();
        if content.backup.id != *backup
            || content.backup.last_cut != name.cut
            || is_first != (name.number == 1)
        {
            return Err(Error::corrupt(&path, "it was written under another name"));
        }

        Ok(Self {
            path,
            file,
            content,
        })
    }

    /// Verifies the signature, and returns the content.
    ///
    /// With a key, only a manifest that was signed with it is accepted. A manifest has the
    /// checksums of its objects and its predecessor, so its signature covers the whole backup.
    pub fn trust(self, key: Option<&BackupKey>) -> Result<BackupManifest, Error> {
        let id = self.content.backup.id.to_string();
        match (key, self.file.key_id) {
            (None, None) => Ok(self.content),
            (None, Some(_)) => Err(Error::KeyNeeded(id)),
            (Some(_), None) => Err(Error::NotEncrypted(id)),
            (Some(key), Some(key_id)) if key_id != hex::encode(key.id()) => {
                Err(Error::WrongKey(id))
            }
            (Some(key), Some(_)) => {
                let tag = self
                    .file
                    .hmac
                    .and_then(|text| BASE64_STANDARD.decode(text).ok())
                    .unwrap_or_default();
                match hmac::verify(
                    &key.for_manifests(),
                    self.file.manifest.get().as_bytes(),
                    &tag,
                ) {
                    Ok(()) => Ok(self.content),
                    Err(_) => Err(Error::corrupt(&self.path, "it was changed without the key")),
                }
            }
        }
    }
}
