//! Finds the port on which the app listens, if it is not the one that the user has given to the node.
//!
//! This works only for an app that the node has started, because the node must know its process group.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use callboard_app::AppChannel;
use callboard_config::{AppConfig, Config};
use callboard_os::discovery::NodeRegistry;
use callboard_os::port_holder;

/// Most apps listen within this time.
const USUAL_START_TIME: Duration = Duration::from_secs(5);

/// Returns when the app has been reached on `port`, or once the log says where it listens instead.
pub async fn watch(app: AppChannel, port: u16, group: i32) {
    let mut view = app.watch();
    while tokio::time::timeout(USUAL_START_TIME, view.wait_for(|view| view.port_open)).await.is_err() {
        let found = tokio::task::spawn_blocking(move || port_holder::listening(group)).await.unwrap_or_default();
        // The app may have been reached meanwhile.
        if !view.borrow().port_open
            && let Some(where_to) = where_to(port, &found)
        {
            tracing::warn!("the app does not answer on port {port} (--app-port): {where_to}");
            return;
        }
    }
}

/// What the log says of the ports in `found`. `None`: the app does not listen yet.
fn where_to(port: u16, found: &BTreeSet<SocketAddr>) -> Option<String> {
    if let Some(other) = found.iter().find(|address| address.port() == port) {
        let ip = other.ip();
        return Some(format!("it listens there at {ip} alone: give --app-channel-address {ip}"));
    }
    let ports: BTreeSet<_> = found.iter().map(|address| address.port().to_string()).collect();
    let ports = Vec::from_iter(ports);
    match ports.as_slice() {
        [] => None,
        [only] => Some(format!("it listens on port {only}: give --app-port {only}")),
        several => Some(format!("it listens on ports {}: give --app-port the right one", several.join(", "))),
    }
}

/// Refuses to start a test run whose app port belongs to an app with real data. That app would handle the calls of the test,
/// and write through its own node.
pub fn check_not_of_real_app(config: &Config) -> anyhow::Result<()> {
    let is_local = |app: &&AppConfig| ["127.0.0.1", "localhost", "::1"].contains(&app.address.as_str());
    let Some(app) = config.app.as_ref().filter(is_local).filter(|_| config.needs_ephemeral_cluster) else {
        return Ok(());
    };

    let running = NodeRegistry::of_user().running();
    if let Some(real) = running.iter().find(|node| node.app_port == Some(app.port) && !node.realm.ephemeral) {
        anyhow::bail!(
            "--app-port {} belongs to the running app {}, which has real data: give this ephemeral run another port",
            app.port,
            real.app_id
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_names_the_flag_that_helps() {
        let said = |found: &[&str]| where_to(80, &found.iter().map(|address| address.parse().unwrap()).collect());
        assert_eq!(said(&[]), None);
        assert_eq!(said(&["127.0.0.1:81", "[::1]:81"]).unwrap(), "it listens on port 81: give --app-port 81");
        assert!(said(&["0.0.0.0:81", "127.0.0.1:9229"]).unwrap().contains("ports 81, 9229"));
        assert!(said(&["10.0.0.1:80", "127.0.0.1:81"]).unwrap().ends_with("--app-channel-address 10.0.0.1"));
    }
}
