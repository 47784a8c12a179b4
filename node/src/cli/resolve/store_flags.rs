//! Reads the flags about stored data: its directory and its replication.

use callboard_config::{BootstrapConfig, NodeRole};
use callboard_os::data_dir;

use super::testing_flags;
use crate::cli::flag_reader::FlagReader;

/// Chooses the data directory: a temporary one, the one that the user names, or one under the
/// user's data root. Nothing is created or locked yet.
pub(super) fn choose_data_dir(
    reader: &mut FlagReader<'_>,
    cluster: &str,
    node_name: &str,
    advertise: Option<&str>,
    role: Option<NodeRole>,
) -> data_dir::DataDirChoice {
    reader.reject_blank(&["data-dir"]);

    let flags = reader.flags;
    let explicit = flags.storage.data_dir.clone();
    if flags.storage.ephemeral {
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
    let joins = !flags.cluster.join.is_empty() || reader.given.has("bootstrap-expect");

    // A name alone must not separate an app from its data in the shared store. But a storage node
    // beside the running store is meant to be a second replica.
    let shared = data_dir::shared_dir(&directory);
    let stays_with_shared = || {
        data_dir::has_shared_store(&shared)
            && !directory.join(&name).join("store").is_dir()
            && !(role == Some(NodeRole::Storage) && data_dir::is_in_use(&shared))
    };

    if flags.cluster.node_name.is_some() && (joins || !stays_with_shared()) {
        data_dir::DataDirChoice::Named { directory, name }
    } else if joins {
        data_dir::DataDirChoice::Default { directory, name }
    } else if flags.cluster.standalone {
        data_dir::DataDirChoice::Standalone { directory, name }
    } else if advertise.is_some() {
        data_dir::DataDirChoice::Advertised { directory, name }
    } else {
        data_dir::DataDirChoice::Shared { directory, name }
    }
}

/// Reads the settings with which a new cluster is founded.
pub(super) fn bootstrap(reader: &mut FlagReader<'_>, role: Option<NodeRole>) -> BootstrapConfig {
    let flags = &reader.flags.cluster;
    let default = BootstrapConfig::default();
    let expect = flags.bootstrap_expect.unwrap_or(1);
    if expect > 1 && role == Some(NodeRole::Gateway) {
        reader.reject(
            "bootstrap-expect",
            "the cluster is formed by nodes that hold data; --role gateway only joins one",
        );
    }

    BootstrapConfig {
        partitions: flags.partitions.unwrap_or(default.partitions),
        auto_split: flags.auto_split.unwrap_or(default.auto_split),
        replicas: flags.replicas.unwrap_or(default.replicas),
        expect,
        is_expect_given: reader.given.has("bootstrap-expect"),
    }
}
