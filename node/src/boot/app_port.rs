//! Catches a wrong or missing `--app-port`: refuses a port that an ephemeral run and a node with
//! real data would share, and tells the user where the app really listens.
//!
//! The latter works only for an app that the node has started, because the node must know its
//! process group.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use callboard_app::AppChannel;
use callboard_base::blocking::spawn_blocking;
use callboard_config::{AppConfig, Config, DataDir};
use callboard_os::discovery::{NodeRegistry, RunningNode};
use callboard_os::{port_holder, testing};

/// Most apps listen within this time.
const TYPICAL_START_TIME: Duration = Duration::from_secs(5);
/// How often, and at which interval, an app without `--app-port` is checked.
const MISSING_PORT_CHECKS: u32 = 15;
const MISSING_PORT_INTERVAL: Duration = Duration::from_secs(2);

/// Returns when the app has been reached on `port`, or once the log says where it listens instead.
pub async fn watch(app: AppChannel, port: u16, process_group: i32) {
    let mut view = app.watch();
    while tokio::time::timeout(TYPICAL_START_TIME, view.wait_for(|view| view.port_open))
        .await
        .is_err()
    {
        let listening = spawn_blocking(move || port_holder::listening_addresses(process_group))
            .await
            .unwrap_or_default();

        // The app may have been reached meanwhile.
        if !view.borrow().port_open
            && let Some(hint) = port_hint(port, &listening)
        {
            if testing::is_member() {
                tracing::warn!(
                    "the app does not answer on port {port}: in a test it must listen on the port \
                     in APP_PORT. If it cannot, add --fixed-app-ports for a run file, or --app-port"
                );
            } else {
                tracing::warn!("the app does not answer on port {port} (--app-port): {hint}");
            }
            return;
        }
    }
}

/// Warns if an app without `--app-port` opens a port soon after its start.
pub async fn watch_missing(process_group: i32) {
    for _ in 0..MISSING_PORT_CHECKS {
        tokio::time::sleep(MISSING_PORT_INTERVAL).await;
        let listening = spawn_blocking(move || port_holder::listening_addresses(process_group))
            .await
            .unwrap_or_default();

        if let Some(hint) = port_hint(0, &listening) {
            tracing::warn!(
                "without --app-port, the node sends the app no requests, although {hint}"
            );
            return;
        }
    }
}

/// Describes where the app listens instead of `port`. Returns `None` if it does not listen yet.
fn port_hint(port: u16, listening: &BTreeSet<SocketAddr>) -> Option<String> {
    if let Some(other) = listening.iter().find(|address| address.port() == port) {
        let ip = other.ip();
        return Some(format!(
            "it listens there at {ip} alone: give --app-channel-address {ip}"
        ));
    }

    let ports: BTreeSet<_> = listening
        .iter()
        .map(|address| address.port().to_string())
        .collect();
    let ports = Vec::from_iter(ports);
    match ports.as_slice() {
        [] => None,
        [only] => Some(format!("it listens on port {only}: give --app-port {only}")),
        several => Some(format!(
            "it listens on ports {}: give --app-port the right one",
            several.join(", ")
        )),
    }
}

/// Refuses to start if a test run and a node with real data would have the same app port.
///
/// The app writes through its own node, whichever node has called it. So the test would change real
/// data, or real reminders and events would take effect in a cluster that is about to be deleted.
pub fn check_isolation(config: &Config) -> anyhow::Result<()> {
    let Some(address) = config.app.as_ref().and_then(AppConfig::loopback_address) else {
        return Ok(());
    };
    let port = address.port();

    for other in NodeRegistry::outside_tests()
        .running()
        .iter()
        .filter(|node| node.app_port == Some(port))
    {
        let app_id = &other.app_id;
        match config.data {
            DataDir::Path(_) => ensure!(
                !other.realm.ephemeral,
                "--app-port {port} belongs to an ephemeral run of the app {app_id}: stop that, \
                 or use another port"
            ),
            DataDir::Ephemeral => ensure!(
                other.realm.ephemeral || may_join_same_cluster(config, other),
                "--app-port {port} belongs to the running app {app_id}, which has real data: \
                 give this ephemeral run another port"
            ),
        }
    }
    Ok(())
}

/// Whether an ephemeral node is configured to join a cluster that may be that of `other`.
fn may_join_same_cluster(config: &Config, other: &RunningNode) -> bool {
    let joins_by_name = !config.needs_ephemeral_cluster && !config.standalone && !other.standalone;
    !config.join.is_empty() || (joins_by_name && config.cluster == other.cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_names_the_flag_that_helps() {
        let said = |found: &[&str]| {
            port_hint(
                80,
                &found
                    .iter()
                    .map(|address| address.parse().unwrap())
                    .collect(),
            )
        };
        assert_eq!(said(&[]), None);
        assert_eq!(
            said(&["127.0.0.1:81", "[::1]:81"]).unwrap(),
            "it listens on port 81: give --app-port 81"
        );
        assert!(
            said(&["0.0.0.0:81", "127.0.0.1:9229"])
                .unwrap()
                .contains("ports 81, 9229")
        );
        assert!(
            said(&["10.0.0.1:80", "127.0.0.1:81"])
                .unwrap()
                .ends_with("--app-channel-address 10.0.0.1")
        );
    }
}
