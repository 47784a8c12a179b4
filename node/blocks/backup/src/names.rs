//! The names of backups and of their manifests (`manifest.rs`). They carry enough to outline a
//! backup from a listing of the bucket. Their times are those of the writer's clock, which may be
//! wrong.

use std::fmt;

use callboard_types::Timestamp;
use chrono::{DateTime, NaiveDateTime};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The number of hexadecimal digits of a checksum in the name of an object.
pub(crate) const NAME_DIGITS: usize = 32;
const CLUSTER_DIGITS: usize = 12;
const SECONDS_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const MICROSECONDS_FORMAT: &str = "%Y%m%dT%H%M%S%.6fZ";
const CONTINUOUS_SUFFIX: &str = "-auto";

/// The name of a backup and of its directory, such as
/// `20260301T120000Z-3f9a1c0b7d2e-5e0c91aa-auto`: when it began, a hash of its cluster's id, a
/// random number, and `-auto` if the cluster makes it by itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct BackupId(String);

impl BackupId {
    /// Creates the id of a one-off backup.
    pub(crate) fn new(began: Timestamp, cluster: &str, random: u32) -> Self {
        Self(format!(
            "{}-{}-{random:08x}",
            format_time(began, SECONDS_FORMAT),
            cluster_tag(cluster)
        ))
    }

    pub(crate) fn into_continuous(self) -> Self {
        Self(self.0 + CONTINUOUS_SUFFIX)
    }

    /// Parses an id, or returns `None` if the text is not the name of a backup.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text
            .strip_suffix(CONTINUOUS_SUFFIX)
            .unwrap_or(text)
            .split('-')
            .collect();
        let [began, cluster, random] = parts[..] else {
            return None;
        };

        let is_time = parse_time(began, SECONDS_FORMAT)
            .is_some_and(|at| format_time(at, SECONDS_FORMAT) == began);
        (is_time && is_hex(cluster, CLUSTER_DIGITS) && is_hex(random, 8))
            .then(|| Self(text.to_owned()))
    }

    /// The second in which the backup began.
    pub(crate) fn began(&self) -> Timestamp {
        self.0
            .split('-')
            .next()
            .and_then(|text| parse_time(text, SECONDS_FORMAT))
            .unwrap_or_default()
    }

    /// The [`cluster_tag`] of the cluster that made the backup.
    pub(crate) fn cluster_tag(&self) -> &str {
        self.0.split('-').nth(1).unwrap_or_default()
    }

    /// Whether this is a continuous backup of `cluster`.
    pub(crate) fn is_continuous_for(&self, cluster: &str) -> bool {
        self.0.ends_with(CONTINUOUS_SUFFIX) && self.cluster_tag() == cluster_tag(cluster)
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A text is not a [`BackupId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the id of the backup is not valid")]
pub struct InvalidBackupId;

impl TryFrom<String> for BackupId {
    type Error = InvalidBackupId;

    fn try_from(text: String) -> Result<Self, InvalidBackupId> {
        Self::parse(&text).ok_or(InvalidBackupId)
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name of a manifest, such as `0000000007-20260301T120035.000000Z-<checksum>.json`. Names sort
/// by their cuts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ManifestName {
    /// The latest moment that this manifest restores.
    pub cut: Timestamp,
    /// The position in the chain, starting at 1.
    pub number: u64,
    /// The beginning of the SHA-256 of its bytes.
    pub checksum: String,
}

impl ManifestName {
    pub fn new(number: u64, cut: Timestamp, bytes: &[u8]) -> Self {
        Self {
            cut,
            number,
            checksum: sha256(bytes)[..NAME_DIGITS].to_owned(),
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.strip_suffix(".json")?.split('-').collect();
        let [number, cut, checksum] = parts[..] else {
            return None;
        };

        let name = Self {
            cut: parse_time(cut, MICROSECONDS_FORMAT)?,
            number: number.parse().ok()?,
            checksum: checksum.into(),
        };
        (name.number > 0 && is_hex(checksum, NAME_DIGITS) && name.to_string() == text)
            .then_some(name)
    }

    /// The path of the manifest, relative to the URL.
    pub fn path(&self, backup: &BackupId) -> String {
        format!("{backup}/manifests/{self}")
    }
}

impl fmt::Display for ManifestName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:010}-{}-{}.json",
            self.number,
            format_time(self.cut, MICROSECONDS_FORMAT),
            self.checksum
        )
    }
}

/// Returns the hash that identifies a cluster in the ids of its backups.
pub(crate) fn cluster_tag(cluster: &str) -> String {
    sha256(cluster.as_bytes())[..CLUSTER_DIGITS].to_owned()
}

/// Returns the SHA-256 digest in hexadecimal, as `sha256sum` prints it.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits
        && text
            .bytes()
            .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

fn format_time(at: Timestamp, format: &str) -> String {
    DateTime::from_timestamp_micros(at.as_micros())
        .unwrap_or_default()
        .format(format)
        .to_string()
}

fn parse_time(text: &str, format: &str) -> Option<Timestamp> {
    Some(Timestamp(
        NaiveDateTime::parse_from_str(text, format)
            .ok()?
            .and_utc()
            .timestamp_micros(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_form_and_nothing_else_is_taken_for_one() {
        let at = Timestamp(1_772_366_400_000_001);
        let id = BackupId::new(at, "abc", 255).into_continuous();
        assert_eq!(id.as_str(), "20260301T120000Z-ba7816bf8f01-000000ff-auto");
        assert_eq!(BackupId::parse(id.as_str()), Some(id.clone()));
        assert!(id.is_continuous_for("abc") && !id.is_continuous_for("abd"));
        assert!(!BackupId::new(at, "abc", 255).is_continuous_for("abc"));
        for text in [
            "",
            "photos",
            "20260301T120000Z-ba7816bf8f01",
            "20260301T120000Z-ba7816bf8f01-000000ff-old",
        ] {
            assert_eq!(BackupId::parse(text), None, "{text}");
        }
        let name = ManifestName::new(7, at, b"abc");
        let text = "0000000007-20260301T120000.000001Z-ba7816bf8f01cfea414140de5dae2223.json";
        assert_eq!(
            (name.to_string().as_str(), ManifestName::parse(text)),
            (text, Some(name))
        );
        assert_eq!(
            (
                ManifestName::parse(&text[1..]),
                ManifestName::parse(&format!("{text}#1"))
            ),
            (None, None)
        );
    }
}
