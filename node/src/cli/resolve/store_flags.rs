//! Reads the flags about stored data: its directory, replication and resource limits.

use std::path::PathBuf;

use callboard_cluster_core::placement::ring::MAX_WEIGHT;
use callboard_config::{BootstrapConfig, NodeRole, ReadMode};
use callboard_os::data_dir;
use callboard_types::MAX_PARTITIONS;

use super::testing_flags;
use crate::cli::cluster_flags;
use crate::cli::flag_reader::FlagReader;

/// The maximum number of replicas of a partition.
const MAX_REPLICAS: u32 = 7;

/// Chooses the data directory: a temporary one, the one that the user names, or one under the
/// user's data root. Nothing is created or locked yet.
pub(super) fn choose_data_dir(
    reader: &mut FlagReader<'_>,
    cluster: &str,
    node_name: &str,
    join: &[String],
    advertise: Option<&str>,
    role: Option<NodeRole>,
) -> data_dir::DataDirChoice {
    if reader.flags.is_blank("data-dir") {
        reader.reject_blank("data-dir");
    }

    let explicit = reader.flags.text("data-dir").map(PathBuf::from);
    if reader.switch("ephemeral", false) {
        if let Some(path) = explicit {
            let problem = "excludes --ephemeral, which keeps nothing; leave one of the two out";
            reader
                .errors
                .add(format!("--data-dir {}", path.display()), problem);
        }
        if !testing_flags::is_test(reader.env) {
            reader.notices.push(
                "--ephemeral: data is in a temporary folder; acknowledged writes do not survive \
                 the end of this process"
                    .into(),
            );
        }
        return data_dir::DataDirChoice::Ephemeral;
    }
    if let Some(path) = explicit {
        return data_dir::DataDirChoice::Explicit(path);
    }

    let directory = data_dir::user_data_root(reader.env).join(cluster);
    let name = node_name.to_owned();
    let joins = !join.is_empty() || reader.flags.has("bootstrap-expect");

    // A name alone must not separate an app from its data in the shared store. But a storage node
    // beside the running store is meant to be a second replica.
    let shared = data_dir::shared_dir(&directory);
    let stays_with_shared = || {
        data_dir::has_shared_store(&shared)
            && !directory.join(&name).join("store").is_dir()
            && !(role == Some(NodeRole::Storage) && data_dir::is_in_use(&shared))
    };

    if reader.flags.text("node-name").is_some() && (joins || !stays_with_shared()) {
        data_dir::DataDirChoice::Named { directory, name }
    } else if joins {
        data_dir::DataDirChoice::Default { directory, name }
    } else if reader.switch("standalone", false) {
        data_dir::DataDirChoice::Standalone { directory, name }
    } else if advertise.is_some() {
        data_dir::DataDirChoice::Advertised { directory, name }
    } else {
        data_dir::DataDirChoice::Shared { directory, name }
    }
}

/// Reads the settings with which a new cluster is founded.
pub(super) fn bootstrap(reader: &mut FlagReader<'_>, role: Option<NodeRole>) -> BootstrapConfig {
    let default = BootstrapConfig::default();
    let partitions = reader.number("partitions", default.partitions);
    if !(1..=MAX_PARTITIONS).contains(&partitions) {
        reader.reject(
            "partitions",
            &format!("give a number from 1 to {MAX_PARTITIONS}"),
        );
    }

    let replicas = reader.number("replicas", default.replicas);
    if replicas.is_multiple_of(2) || replicas > MAX_REPLICAS {
        reader.reject(
            "replicas",
            &format!("give an odd number from 1 to {MAX_REPLICAS}, so that a majority is clear"),
        );
    }

    let auto_split = reader.switch("auto-split", default.auto_split);
    BootstrapConfig {
        partitions,
        auto_split,
        replicas,
        expect: cluster_flags::bootstrap_expect(reader, role),
        is_expect_given: reader.flags.has("bootstrap-expect"),
    }
}

pub(super) fn weight(reader: &mut FlagReader<'_>) -> u32 {
    let weight = reader.number("weight", 1);
    if !(1..=MAX_WEIGHT).contains(&weight) {
        reader.reject("weight", &format!("give a number from 1 to {MAX_WEIGHT}"));
    }
    weight
}

pub(super) fn store_memory(reader: &mut FlagReader<'_>) -> u64 {
    /// The smallest allowed size. With less, RocksDB flushes after every few writes.
    const MIN_BYTES: u64 = 8 << 20;
    let bytes = reader.size("store-memory", MIN_BYTES);
    if bytes < MIN_BYTES {
        reader.reject("store-memory", "must be 8Mi or more");
    }
    bytes
}

pub(super) fn store_jobs(reader: &mut FlagReader<'_>) -> u8 {
    let jobs = reader.number("store-jobs", 2);
    if !(2..=64).contains(&jobs) {
        reader.reject("store-jobs", "give a number from 2 to 64");
    }
    jobs
}

/// Reads a transfer rate or a split size, which must be at least 1 MiB.
///
/// At a lower rate, a receiver could wait so long for a large row that it gives up the transfer. A
/// lower split size would split the partitions irreversibly, and is likely a wrong unit.
pub(super) fn at_least_a_mebibyte(reader: &mut FlagReader<'_>, flag: &str, default: u64) -> u64 {
    let bytes = reader.size(flag, default);
    if bytes < 1 << 20 {
        reader.reject(flag, "must be 1Mi or more");
    }
    bytes
}

pub(super) fn read_mode(reader: &mut FlagReader<'_>) -> ReadMode {
    match reader.flags.text("reads") {
        None | Some("lease") => ReadMode::Lease,
        Some("index") => ReadMode::Index,
        Some(_) => {
            reader.reject("reads", "write lease or index");
            ReadMode::Lease
        }
    }
}
