//! Keeps a node of a test cluster apart from all real data, and from the ports of other nodes.
//!
//! Only such a node has a clock that moves (`callboard_os::testing`). So these rules are also
//! why no cluster that keeps data has one.

use callboard_config::{Config, PortChoice};
use callboard_os::env::{ProcessEnv, TEST_DIR};

use crate::cli::flags::{FLAGS, FlagSpec, FlagValues, group};
use crate::cli::usage_errors::UsageErrors;

/// Whether the node belongs to a test cluster.
pub(super) fn is_test(env: &ProcessEnv) -> bool {
    env.get(TEST_DIR).is_some()
}

/// Whether a flag could lead a node to another cluster, or to data that outlives the test.
fn is_about_cluster(flag: &FlagSpec) -> bool {
    matches!(flag.group, group::CLUSTER | group::STORAGE)
}

/// Returns the environment without the variables about the cluster, and about a daprd that has
/// real Components. A project sets them for its real nodes, and its tests inherit them.
pub(super) fn without_cluster_variables(env: &ProcessEnv) -> ProcessEnv {
    let variables = FLAGS
        .iter()
        .filter(|flag| is_about_cluster(flag) || flag.name.starts_with("forward-"));
    env.without(
        variables
            .filter_map(|flag| flag.env)
            .chain(["DAPR_HOST_IP"]),
    )
}

/// Refuses the flags about the cluster, and sets the defaults of a test.
///
/// The node is a gateway unless it is told otherwise. So the first node of the test has all data.
pub(super) fn restrict(flags: &mut FlagValues) -> UsageErrors {
    let mut errors = UsageErrors::default();
    for flag in FLAGS.iter().filter(|flag| is_about_cluster(flag)) {
        if flags.has(flag.name) && !["role", "ephemeral"].contains(&flag.name) {
            errors.add(
                format!("--{}", flag.name),
                "not for a test cluster, which joins no other and keeps no data",
            );
        }
    }

    flags.set("ephemeral", "true");
    for (flag, default) in [("role", "gateway"), ("log-level", "warn")] {
        if !flags.has(flag) {
            flags.set(flag, default);
        }
    }
    errors
}

/// Replaces each default port by any free one.
pub(super) fn use_free_ports(config: &mut Config) {
    let ports = &mut config.ports;
    let always = [&mut ports.http, &mut ports.grpc, &mut ports.peer];
    let optional = [
        &mut ports.metrics,
        &mut ports.console,
        &mut config.ingress.port,
    ];
    for port in always.into_iter().chain(optional.into_iter().flatten()) {
        if !port.explicit {
            *port = PortChoice::preferred(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use callboard_os::data_dir::DataDirChoice;
    use callboard_os::program_name::ProgramName;

    use super::*;
    use crate::cli::resolve::{NodeLaunch, resolve};

    fn in_test(given: &[(&'static str, &str)]) -> Result<NodeLaunch, UsageErrors> {
        let env = ProcessEnv::from([
            (TEST_DIR, "/tmp/test"),
            ("CALLBOARD_JOIN", "production"),
            ("CALLBOARD_DATA_DIR", "/srv/data"),
            ("CALLBOARD_BACKUP_TO", "/srv/backups"),
            ("CALLBOARD_FORWARD_TO", "3501"),
            ("DAPR_HOST_IP", "10.0.0.1"),
        ]);
        let mut flags = FlagValues::default();
        for (flag, value) in given {
            flags.set(flag, *value);
        }
        resolve(flags, &env, ProgramName::Callboard, None)
    }

    #[test]
    fn a_node_of_a_test_ignores_the_variables_of_a_real_cluster() {
        let launch = in_test(&[("ephemeral", "false"), ("metrics-port", "9191")]).unwrap();

        assert_eq!(launch.data, DataDirChoice::Ephemeral);
        let config = launch.config;
        assert!(config.join.is_empty() && config.advertise.is_none() && config.backup.is_none());
        assert!(config.forwarding.is_none());
        assert_eq!(config.ports.http.number, 0);
        assert_eq!(config.ports.metrics, Some(PortChoice::fixed(9191)));
    }

    #[test]
    fn a_node_of_a_test_refuses_the_flags_of_a_real_cluster() {
        for flag in ["join", "data-dir", "cluster", "backup-to", "advertise"] {
            let errors = in_test(&[(flag, "real")]).unwrap_err().to_string();
            assert!(
                errors.contains(&format!("--{flag}: not for a test")),
                "{errors}"
            );
        }
    }
}
