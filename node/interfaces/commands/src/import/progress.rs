//! Records which requests of an import the cluster has acknowledged, so that the next run of an
//! interrupted import skips them.
//!
//! The cluster uses rows as soon as it has them. Sending them again would repeat reminders that
//! have fired since, and bring back deleted values. Only unacknowledged requests are sent twice.
//!
//! The progress file is in the first source directory, and is removed when the import ends. It
//! identifies a request by a digest of its whole content, so data that has changed since the last
//! run is sent.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use callboard_types::Timestamp;
use ring::digest::{Context, SHA256};

const PROGRESS_FILE: &str = "importing";

/// The first 16 bytes of a request's SHA-256 digest.
pub type RequestDigest = u128;

/// The open progress file of an import.
pub struct ImportProgress {
    /// When the first run began. Each run reads the rows that had not expired by then, so that it
    /// makes the same requests.
    pub started_at: Timestamp,
    acknowledged: HashSet<RequestDigest>,
    path: PathBuf,
    file: File,
}

impl ImportProgress {
    /// Opens the progress file in `directory`, creating it if needed.
    pub fn open(directory: &Path, now: Timestamp) -> io::Result<Self> {
        let path = directory.join(PROGRESS_FILE);
        let contents = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };

        let mut lines = contents.lines();
        let started_at = lines
            .next()
            .and_then(|line| line.parse().ok())
            .map(Timestamp::from_micros);
        // A killed import may have cut off a line, so lines that cannot be parsed are ignored.
        let acknowledged = lines
            .filter_map(|line| RequestDigest::from_str_radix(line, 16).ok())
            .collect();

        let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
        if started_at.is_none() {
            file.set_len(0)?;
            write!(file, "{}", now.as_micros())?;
        }

        Ok(Self {
            started_at: started_at.unwrap_or(now),
            acknowledged,
            path,
            file,
        })
    }

    /// Returns whether an earlier run has completed part of the import.
    pub fn is_resumed(&self) -> bool {
        !self.acknowledged.is_empty()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn contains(&self, request: RequestDigest) -> bool {
        self.acknowledged.contains(&request)
    }

    /// Records that the cluster has acknowledged the request.
    pub fn add(&mut self, request: RequestDigest) -> io::Result<()> {
        // Use a single write, with the line break first: the last line may have been cut off.
        self.file.write_all(format!("\n{request:032x}").as_bytes())
    }

    pub fn remove(self) -> io::Result<()> {
        fs::remove_file(self.path)
    }
}

/// Computes the digest of a request to `cluster`.
pub fn digest(cluster: &str, overwrite: bool, body: &[u8]) -> RequestDigest {
    let mut context = Context::new(&SHA256);
    for part in [cluster.as_bytes(), &[u8::from(overwrite)], body] {
        context.update(part);
    }

    let hash = context.finish();
    hash.as_ref()
        .first_chunk()
        .map_or(0, |prefix| RequestDigest::from_be_bytes(*prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_knows_what_earlier_runs_have_done() {
        let directory = tempfile::tempdir().unwrap();
        let open =
            |second| ImportProgress::open(directory.path(), Timestamp::from_secs(second)).unwrap();
        let [one, other, third] =
            [&b"one"[..], b"other", b"third"].map(|body| digest("c1", false, body));
        let mut first = open(1);
        assert!(!first.is_resumed());
        first.add(one).unwrap();
        // The process was killed while it wrote the next line.
        first.file.write_all(b"\n0123").unwrap();
        let mut second = open(2);
        second.add(other).unwrap();
        let last = open(3);
        assert_eq!(
            (last.started_at, last.is_resumed()),
            (Timestamp::from_secs(1), true)
        );
        assert_eq!(
            [one, other, third].map(|request| last.contains(request)),
            [true, true, false]
        );
        last.remove().unwrap();
        assert!(!open(4).is_resumed());
    }

    #[test]
    fn a_request_to_another_cluster_or_with_another_effect_has_another_digest() {
        let requests = [("c1", false), ("c1", true), ("c2", false)];
        let digests = requests.map(|(cluster, overwrite)| digest(cluster, overwrite, b"rows"));
        assert_eq!(HashSet::from(digests).len(), 3);
    }
}
