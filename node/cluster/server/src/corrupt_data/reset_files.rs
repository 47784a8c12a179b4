//! The files in which a node records its cluster membership and the progress of a *reset*: setting
//! a corrupt store aside, and rejoining with an empty one. They are outside the store, which may
//! not open.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use anyhow::Context;
use callboard_os::checksum::CorruptFile;
use callboard_os::small_files::{read_line, write_line};
use callboard_os::{data_dir, disk_space};
use callboard_types::ClusterId;
use serde::{Deserialize, Serialize};

use crate::disk::STORE;

/// The file with the node's [`FormerMembership`].
pub const MEMBERSHIP_FILE: &str = "place";
/// The membership file of a node that has found corruption and has drained. The node queries the
/// others at its next start.
pub const RESET_REQUESTED_FILE: &str = "damage-found";
/// The membership file of a node that may set its store aside. It exists until the node has
/// rejoined the cluster.
pub const RESET_GRANTED_FILE: &str = "place-left";
/// The marker that a reset was refused, because the others did not have everything.
pub const RESET_REFUSED_FILE: &str = "damage-kept";
/// The marker that the node has restarted because its corrupt store refused all writes. It does
/// that only once.
pub const REOPENED_FILE: &str = "damage-reopened";
/// The directory that holds the corrupt store until the next check finds no corruption.
pub const CORRUPT_STORE_DIR: &str = "damaged";
/// The name prefix of a directory whose store has writes that the cluster has lost. Only the
/// operator removes it.
const LOST_WRITES_PREFIX: &str = "lost-writes-";

/// What a node needs to rejoin its cluster without its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerMembership {
    /// The node that the corrupt store belongs to.
    pub node: String,
    /// The id of its cluster. A different cluster may have the same name and addresses by now.
    pub cluster: String,
    pub recovery_generation: u64,
    /// Whether it was a storage node.
    pub stored: bool,
    /// The addresses of the other nodes.
    pub others: Vec<String>,
    /// The last entry that the node has applied in each of its groups. Empty if it had no time to
    /// write them down.
    pub applied: BTreeMap<String, u64>,
    /// Whether its store has committed entries that the cluster has lost.
    #[serde(default)]
    pub has_dropped_writes: bool,
}

/// Sets a corrupt store aside if the last start has granted a reset. Returns the membership with
/// which the node rejoins.
pub fn set_aside(dir: &Path) -> anyhow::Result<Option<FormerMembership>> {
    let Some(membership) = read_membership(&dir.join(RESET_GRANTED_FILE))? else {
        return Ok(None);
    };
    if membership.has_dropped_writes {
        archive_store(dir, &membership.node).context("keep the data aside")?;
        return Ok(Some(membership));
    }

    // If this exists, the last start has set the corrupt store aside, but has not joined. `store`
    // is the new one.
    let aside = dir.join(CORRUPT_STORE_DIR);
    if !aside.exists() && dir.join(STORE).exists() {
        std::fs::rename(dir.join(STORE), &aside).context("set the damaged data aside")?;
        tracing::warn!(
            at = %aside.display(),
            "this node begins anew: its data was damaged or an older copy, and the other nodes \
             have all of it"
        );
    }
    Ok(Some(membership))
}

/// Moves the store of `node` into a directory that `callboard import` can read. Repeating it does
/// nothing.
fn archive_store(dir: &Path, node: &str) -> io::Result<()> {
    let directory = dir.join(format!("{LOST_WRITES_PREFIX}{node}"));
    if directory.join(STORE).exists() || !dir.join(STORE).exists() {
        return Ok(());
    }

    std::fs::create_dir_all(&directory)?;
    std::fs::rename(dir.join(STORE), directory.join(STORE))?;
    tracing::error!(
        at = %directory.display(),
        "this node gets its data from the others. Its old store stays: it has acknowledged \
         writes that they have lost"
    );
    Ok(())
}

/// Lists the directories in `dir` whose stores have writes that the cluster has lost.
pub fn kept_stores(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let stores = entries.filter(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with(LOST_WRITES_PREFIX)
    });
    let mut directories: Vec<String> = stores
        .map(|entry| entry.path().display().to_string())
        .collect();
    directories.sort();
    directories
}

pub fn read_membership(file: &Path) -> anyhow::Result<Option<FormerMembership>> {
    let line = read_line(file).with_context(|| format!("read {}", file.display()))?;
    let membership = line
        .map(|line| serde_json::from_str::<FormerMembership>(&line))
        .transpose();
    membership
        .map_err(|_| CorruptFile("it holds no place of a node"))
        .with_context(|| format!("read {}", file.display()))
}

/// Whether the node with this directory may reset.
///
/// The shared store of a machine may not, because it never joins a cluster. A node that still has
/// the corrupt store of its last reset may not, because its disk may be failing. And the disk must
/// have space for the corrupt store beside the new one.
pub fn may_reset(dir: &Path) -> bool {
    let has_space = || {
        disk_space::free_and_total_bytes(dir)
            .is_none_or(|(free, _)| free > disk_space::directory_size(&dir.join(STORE)))
    };
    !data_dir::is_shared_store(dir) && !dir.join(CORRUPT_STORE_DIR).exists() && has_space()
}

/// Records that the node has rejoined a cluster. If that is not its old one, the corrupt data is
/// never removed.
pub fn record_rejoined(
    dir: &Path,
    former: &FormerMembership,
    cluster: ClusterId,
) -> io::Result<()> {
    // Remove the grant first. Otherwise a node that crashes before the end of this function would
    // set its new store aside.
    ignore_missing(std::fs::remove_file(dir.join(RESET_GRANTED_FILE)))?;
    if former.cluster == cluster.to_string() {
        return Ok(());
    }

    let archive = dir.join(format!("{CORRUPT_STORE_DIR}-{}", former.cluster));
    tracing::error!(
        %cluster,
        at = %archive.display(),
        "this node has joined another cluster than before: its old data stays"
    );
    ignore_missing(std::fs::rename(dir.join(CORRUPT_STORE_DIR), archive))
}

pub fn write_membership(file: &Path, membership: &FormerMembership) -> io::Result<()> {
    let json = serde_json::to_string(membership).map_err(io::Error::other)?;
    write_line(file, &json)
}

/// Turns "not found" into success, for a file that is to be removed or renamed.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}
