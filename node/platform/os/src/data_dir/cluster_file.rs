//! The file that records which cluster a data directory belongs to, so that a node with the wrong
//! `--cluster` gets a clear error before it opens the store.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::error::Error;
use crate::checksum;

/// The file with the cluster's name.
pub(super) const CLUSTER_FILE: &str = "cluster";

/// Checks that the directory belongs to `cluster`, and records that if it has no cluster yet.
pub(super) fn ensure_cluster(path: &Path, cluster: &str) -> Result<(), Error> {
    if verify_cluster(path, cluster)?.is_some() {
        return Ok(());
    }
    let file = path.join(CLUSTER_FILE);
    write_cluster(&file, cluster)
        .map_err(|error| Error::unusable(path, format!("write {}", file.display()), error))
}

/// Checks that the directory belongs to `cluster`. `None` if it has no cluster yet.
pub(super) fn verify_cluster(path: &Path, cluster: &str) -> Result<Option<String>, Error> {
    let file = path.join(CLUSTER_FILE);
    let read = match fs::read_to_string(&file) {
        // A crash between creating and writing the file leaves it empty. Then the directory has no
        // data yet.
        Ok(text) if text.trim().is_empty() => return Ok(None),
        read => read.and_then(|text| checksum::unseal(text.trim()).map(str::to_owned)),
    };

    match read {
        Ok(found) if found == cluster => Ok(Some(found)),
        Ok(found) => Err(Error::OtherCluster {
            path: path.to_owned(),
            found,
            wanted: cluster.to_owned(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // A damaged file can simply be rewritten, because the store also checks its cluster. This
        // file only gives a better error message.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::warn!(
                file = %file.display(),
                %error,
                "the name of the cluster is written again"
            );
            Ok(None)
        }
        Err(error) => Err(Error::unusable(
            path,
            format!("read {}", file.display()),
            error,
        )),
    }
}

fn write_cluster(file: &Path, cluster: &str) -> io::Result<()> {
    let mut file = File::create(file)?;
    writeln!(file, "{}", checksum::seal(cluster))?;
    file.sync_all()
}
