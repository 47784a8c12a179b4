//! Which requests of an import the cluster has answered. If the import is interrupted, the next run
//! leaves them out.
//!
//! The cluster uses the rows as soon as it has them. If they were sent again, it would fire
//! reminders again that have fired since, and bring back values that it has deleted. Only requests
//! that had no response yet are sent twice.
//!
//! The list is a file in the first of the directories, and is removed at the end of the import. It
//! names a request by a digest of its whole content. So what has changed in the directories since
//! is sent.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use callboard_types::Timestamp;
use ring::digest::{Context, SHA256};

const PROGRESS_FILE: &str = "importing";

/// The beginning of a digest.
pub type RequestDigest = u128;

pub struct ImportProgress {
    /// When the first run began. Each run reads the rows that had not expired by then, so that it
    /// makes the same requests.
    pub began: Timestamp,
    acknowledged: HashSet<RequestDigest>,
    path: PathBuf,
    file: File,
}

impl ImportProgress {
    /// Continues the list in `directory`, or begins one.
    pub fn open(directory: &Path, now: Timestamp) -> io::Result<Self> {
        let path = directory.join(PROGRESS_FILE);
        let contents = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        let mut lines = contents.lines();
        let began = lines
            .next()
            .and_then(|line| line.parse().ok())
            .map(Timestamp::from_micros);
        // A killed import may have cut off a line.
        let acknowledged = lines
            .filter_map(|line| RequestDigest::from_str_radix(line, 16).ok())
            .collect();
        let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
        if began.is_none() {
            file.set_len(0)?;
            write!(file, "{}", now.as_micros())?;
        }
        Ok(Self {
            began: began.unwrap_or(now),
            acknowledged,
            path,
            file,
        })
    }

    /// Whether an earlier run has done a part.
    pub fn is_resumed(&self) -> bool {
        !self.acknowledged.is_empty()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn contains(&self, request: RequestDigest) -> bool {
        self.acknowledged.contains(&request)
    }

    /// Notes that the cluster has answered the request.
    pub fn add(&mut self, request: RequestDigest) -> io::Result<()> {
        // In one write, and with the line break first: the last line may have been cut off.
        self.file.write_all(format!("\n{request:032x}").as_bytes())
    }

    pub fn remove(self) -> io::Result<()> {
        fs::remove_file(self.path)
    }
}

/// The digest of a request to `cluster`.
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
            (last.began, last.is_resumed()),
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
