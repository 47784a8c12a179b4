//! The files by which a node remembers its place in the cluster, and how far its reset has come.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use anyhow::Context;
use callboard_os::checked::DamagedFile;
use callboard_os::small_files::{read_line, write_line};
use callboard_os::{data_dir, disk_room};
use callboard_types::ClusterId;
use serde::{Deserialize, Serialize};

use crate::disk::STORE;

/// The file with the node's [`FormerPlace`].
pub const PLACE: &str = "place";
/// The same, written by a node that has met damage and has drained: it asks the others at its next
/// start.
pub const FOUND: &str = "damage-found";
/// The same, from the moment when the node may set its store aside until it has joined the cluster
/// again.
pub const LEFT: &str = "place-left";
/// This file exists if the others did not have everything at the last start.
pub const KEPT: &str = "damage-kept";
/// This file exists if the node has restarted because its damaged store refused all writes. It does
/// that only once.
pub const REOPENED: &str = "damage-reopened";
/// Where the damaged store stays until the next check has found no damage.
pub const DAMAGED: &str = "damaged";
/// How the name of a folder begins whose store has writes that the cluster has lost. Only the
/// operator removes it.
const DROPPED: &str = "lost-writes-";

/// What a node needs to know to take its place in the cluster again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerPlace {
    /// The node that the damaged store belongs to.
    pub node: String,
    /// Its cluster. Another one may have its name and the addresses of its nodes by now.
    pub cluster: String,
    pub recovery_generation: u64,
    /// Whether it stored data of the cluster.
    pub stored: bool,
    /// The addresses of the other nodes.
    pub others: Vec<String>,
    /// The last entry that the node has applied in each of its groups. Empty if it had no time to
    /// write them down.
    pub applied: BTreeMap<String, u64>,
    /// Whether its store has committed entries that the cluster has gone on without.
    #[serde(default)]
    pub has_dropped_writes: bool,
}

/// Sets a damaged store aside, if the other nodes have said at the last start that they have
/// everything. Returns the place that the node then takes again.
pub fn set_aside(dir: &Path) -> anyhow::Result<Option<FormerPlace>> {
    let Some(place) = read_place(&dir.join(LEFT))? else {
        return Ok(None);
    };
    if place.has_dropped_writes {
        keep_for_good(dir, &place.node).context("keep the data aside")?;
        return Ok(Some(place));
    }
    // If this exists, the last start has set the damaged store aside, but has not joined. `store`
    // is the new one.
    let aside = dir.join(DAMAGED);
    if !aside.exists() && dir.join(STORE).exists() {
        std::fs::rename(dir.join(STORE), &aside).context("set the damaged data aside")?;
        tracing::warn!(
            at = %aside.display(),
            "this node begins anew: its data was damaged or an older copy, and the other nodes \
             have all of it"
        );
    }
    Ok(Some(place))
}

/// Moves the store of `node` into a folder that `callboard import` can read. Repeating it does
/// nothing.
fn keep_for_good(dir: &Path, node: &str) -> io::Result<()> {
    let folder = dir.join(format!("{DROPPED}{node}"));
    if folder.join(STORE).exists() || !dir.join(STORE).exists() {
        return Ok(());
    }
    std::fs::create_dir_all(&folder)?;
    std::fs::rename(dir.join(STORE), folder.join(STORE))?;
    tracing::error!(
        at = %folder.display(),
        "this node gets its data from the others. Its old store stays: it has acknowledged \
         writes that they have lost"
    );
    Ok(())
}

/// The folders in `dir` whose stores have writes that the cluster has lost.
pub fn kept_stores(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let kept = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DROPPED));
    let mut folders: Vec<String> = kept
        .map(|entry| entry.path().display().to_string())
        .collect();
    folders.sort();
    folders
}

pub fn read_place(file: &Path) -> anyhow::Result<Option<FormerPlace>> {
    let line = read_line(file).with_context(|| format!("read {}", file.display()))?;
    let place = line
        .map(|line| serde_json::from_str::<FormerPlace>(&line))
        .transpose();
    place
        .map_err(|_| DamagedFile("it holds no place of a node"))
        .with_context(|| format!("read {}", file.display()))
}

/// Whether the node with this directory may reset. The shared store of a machine may not, because
/// it never joins a cluster. A node that still has the damaged store of its last reset may not,
/// because its disk may be failing. And the disk must have room for the damaged store beside the
/// new one.
pub fn may_reset(dir: &Path) -> bool {
    let has_room = || {
        disk_room::free_bytes(dir)
            .is_none_or(|(free, _)| free > disk_room::bytes_in(&dir.join(STORE)))
    };
    !data_dir::is_shared_store(dir) && !dir.join(DAMAGED).exists() && has_room()
}

/// Notes that the node has joined a cluster again. If that is not its old one, the damaged data is
/// never removed.
pub fn has_joined(dir: &Path, former: &FormerPlace, cluster: ClusterId) -> io::Result<()> {
    // This comes first. Otherwise a node that ends in between would set its new store aside.
    ignore_missing(std::fs::remove_file(dir.join(LEFT)))?;
    if former.cluster == cluster.to_string() {
        return Ok(());
    }
    let kept = dir.join(format!("{DAMAGED}-{}", former.cluster));
    tracing::error!(%cluster, at = %kept.display(), "this node has joined another cluster than before: its old data stays");
    ignore_missing(std::fs::rename(dir.join(DAMAGED), kept))
}

pub fn write_place(file: &Path, place: &FormerPlace) -> io::Result<()> {
    write_line(
        file,
        &serde_json::to_string(place).map_err(io::Error::other)?,
    )
}

/// Turns "not found" into success, for a file that is to be removed or renamed.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}
