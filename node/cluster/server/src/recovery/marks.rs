//! The files that carry a recovery from permanently lost nodes across restarts: the recovery in
//! which this node takes part, and the highest *generation* that it has seen. Each recovery raises
//! the generation.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use callboard_base::blocking::spawn_blocking;
use callboard_os::checksum;
use callboard_os::small_files::{read_line, write_atomic, write_line};
use callboard_proto::calls as wire;
use callboard_types::{GroupId, NodeId, PartitionId};
use prost::Message;

/// The file of the recovery in which the node takes part, until that is complete.
pub const RECOVERY_FILE: &str = "recovery";
/// The first byte of the file. The message and its checksum follow.
const FORMAT_MARKER: u8 = 0xff;
/// The file of the highest generation that this node has seen.
pub const GENERATION_FILE: &str = "generation";

/// What the node's data directory says about recoveries.
#[derive(Clone)]
pub struct RecoveryMarks {
    pub(super) dir: PathBuf,
    pub(super) recovery: Option<wire::Recovery>,
    /// The highest generation that the node has seen.
    highest_seen: u64,
}

impl RecoveryMarks {
    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        let generation_file = dir.join(GENERATION_FILE);
        let context = || format!("read {}", generation_file.display());
        let line = read_line(&generation_file).with_context(context)?;
        let recovery = read_pending_recovery(dir)
            .with_context(|| format!("read {}", dir.join(RECOVERY_FILE).display()))?;
        let highest_seen = line
            .map(|line| line.parse::<u64>())
            .transpose()
            .with_context(context)?;

        Ok(Self {
            dir: dir.to_owned(),
            recovery,
            highest_seen: highest_seen.unwrap_or(0),
        })
    }

    /// Returns the groups that continue with nothing but their replica on `node`.
    pub fn sole_voter_groups(&self, node: NodeId) -> BTreeSet<GroupId> {
        let alone = self.recovery.iter().flat_map(|recovery| &recovery.alone);
        alone
            .filter(|survivor| survivor.node == node.0 && !survivor.begun)
            .map(survivor_group)
            .collect()
    }

    /// Records that the groups whose sole voter is on `node` have continued alone. They may get
    /// other replicas from now on, so the next start must not repeat it.
    pub fn confirm_begun(&mut self, node: NodeId) -> anyhow::Result<()> {
        let Some(recovery) = &mut self.recovery else {
            return Ok(());
        };

        for survivor in recovery
            .alone
            .iter_mut()
            .filter(|survivor| survivor.node == node.0)
        {
            // The entry stays, because `finish` still has to update the placement table from it.
            survivor.begun = true;
        }
        write_recovery(&self.dir.join(RECOVERY_FILE), recovery)
            .context("write down how far the recovery is")
    }

    /// Returns this node's generation, from its store and from the recovery in which it takes part.
    /// Fails if it has seen a higher one.
    pub fn recovery_generation(&self, stored: u64) -> anyhow::Result<u64> {
        let generation = stored.max(
            self.recovery
                .as_ref()
                .map_or(0, |recovery| recovery.generation),
        );
        anyhow::ensure!(
            generation >= self.highest_seen,
            "{}",
            superseded_text(generation, self.highest_seen)
        );
        Ok(generation)
    }
}

pub fn survivor_group(survivor: &wire::SoleVoter) -> GroupId {
    survivor.partition.map_or(GroupId::Meta, |partition| {
        GroupId::Partition(PartitionId(partition))
    })
}

/// Explains to the operator that the cluster was recovered without this node.
pub fn superseded_text(generation: u64, highest_seen: u64) -> String {
    format!(
        "the cluster was recovered without this node (generation {highest_seen}, this node is of \
         {generation}): its data belongs to a history that was given up, and it serves nothing \
         any more. To have it join again, start it with an empty data directory and --join with \
         the address of another node"
    )
}

/// Reads the recovery in which the node takes part, if that is not complete.
pub fn read_pending_recovery(dir: &Path) -> io::Result<Option<wire::Recovery>> {
    read_recovery(&dir.join(RECOVERY_FILE))
}

pub fn read_recovery(file: &Path) -> io::Result<Option<wire::Recovery>> {
    let bytes = match std::fs::read(file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };

    let message =
        checksum::unseal_bytes(&bytes).and_then(|bytes| bytes.strip_prefix(&[FORMAT_MARKER]));
    wire::Recovery::decode(message.ok_or_else(checksum::CorruptFile::checksum_mismatch)?)
        .map(Some)
        .map_err(io::Error::other)
}

pub fn write_recovery(file: &Path, recovery: &wire::Recovery) -> io::Result<()> {
    let mut bytes = vec![FORMAT_MARKER];
    bytes.extend(recovery.encode_to_vec());
    write_atomic(file, &checksum::seal_bytes(bytes))
}

/// Persists the highest generation that the node has seen.
pub async fn write_generation(dir: &Path, generation: u64) -> io::Result<()> {
    let file = dir.join(GENERATION_FILE);
    spawn_blocking(move || write_line(&file, &generation.to_string()))
        .await
        .map_err(io::Error::other)?
}
