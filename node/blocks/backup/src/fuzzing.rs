//! Private decoders for the fuzz tests in `tests/fuzz/bodies/node.rs`. No other code may import
//! them from here.

use callboard_types::Timestamp;

use crate::manifest::{BackupSummary, UntrustedManifest};
use crate::names::{BackupId, ManifestName};

/// Decodes `bytes` as the first manifest of an unencrypted backup, taken at Unix time 1. The
/// manifest's name is built with the right checksum, so the bytes reach the parser.
pub fn read_manifest(bytes: &[u8]) -> Option<BackupSummary> {
    let backup = BackupId::parse("19700101T000000Z-000000000000-00000000")?;
    let name = ManifestName::new(1, Timestamp::from_secs(1), bytes);
    let manifest = UntrustedManifest::decode(&backup, &name, bytes)
        .ok()?
        .trust(None)
        .ok()?;
    Some(manifest.backup)
}
