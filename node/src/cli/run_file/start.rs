//! Waits until an app of a run file (Dapr's list of apps that run together) responds, so that the
//! apps start one after the other, in the order of the file.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_base::tasks::ShutdownSignal;
use callboard_commands::client::{ApiEndpoint, ApiRequest};
use callboard_os::discovery::{NodeRegistry, RunningNode};
use tokio_util::sync::CancellationToken;

use super::{RunFileApp, print_line};

/// How long to wait for the app's first response. After that the next app is started. A first start
/// may have to compile the app.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to poll the node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The start of one app.
pub struct AppStart<'a> {
    app: &'a RunFileApp,
    registry: &'a NodeRegistry,
    /// Pids of the nodes that were already running. One of them may have the same app id, and must
    /// not be taken for the new node.
    existing_pids: BTreeSet<u32>,
    /// Cancelled when the app's node has ended.
    pub ended: CancellationToken,
}

impl<'a> AppStart<'a> {
    /// Records which nodes already run. It must be called before the app's node is started.
    pub fn new(app: &'a RunFileApp, registry: &'a NodeRegistry) -> Self {
        let existing_pids = registry.running().iter().map(|entry| entry.pid).collect();
        Self {
            app,
            registry,
            existing_pids,
            ended: CancellationToken::new(),
        }
    }

    /// Waits until the app responds, has ended, or takes too long. Prints which of them happened.
    pub async fn wait(&mut self, shutdown: &ShutdownSignal) {
        let app_id = &self.app.app_id;
        let node = tokio::select! {
            biased;
            () = shutdown.graceful.cancelled() => return,
            // The task that waits for the node has printed its exit code.
            () = self.ended.cancelled() => return,
            node = tokio::time::timeout(START_TIMEOUT, self.wait_until_healthy()) => node,
        };

        match node {
            Ok(node) => {
                let (http, grpc) = (node.http_port, node.grpc_port);
                print_line(&format!(
                    "ℹ️  Started Dapr with app id \"{app_id}\". HTTP Port: {http}. gRPC Port: \
                     {grpc}"
                ));
                print_line(&format!(
                    "ℹ️  Writing log files to directory : {}",
                    self.app.log_directory().display()
                ));
            }
            Err(_) => {
                let seconds = START_TIMEOUT.as_secs();
                print_line(&format!(
                    "⚠️  App \"{app_id}\" has not answered on its port for {seconds} s; the next \
                     app is started"
                ));
            }
        }
    }

    /// Waits until the node responds, and the app if the node has started it.
    pub async fn wait_until_healthy(&self) -> RunningNode {
        // An app that is started separately may start later, so it is not waited for.
        let path = if !self.app.has_command() && self.app.flag("app-port").is_some() {
            "/v1.0/healthz/outbound"
        } else {
            "/v1.0/healthz"
        };

        loop {
            let running = self.registry.running();
            let is_new_node = |entry: &RunningNode| {
                entry.app_id == self.app.app_id && !self.existing_pids.contains(&entry.pid)
            };
            if let Some(entry) = running.into_iter().find(is_new_node)
                && let Ok(endpoint) = ApiEndpoint::parse(&entry.http_address)
                && let Ok(response) = endpoint.fetch(ApiRequest::get(path)).await
                // If a middleware requires a token, a 401 is all that can be seen. It shows that at
                // least the node has started.
                && (response.status.is_success() || response.status == http::StatusCode::UNAUTHORIZED)
            {
                return entry;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_stops_when_the_app_has_ended_or_takes_too_long() {
        let dir = tempfile::tempdir().unwrap();
        let member = super::super::parse_apps("apps: [{appID: shop, command: [x]}]", dir.path())
            .unwrap()
            .remove(0);
        let registry = NodeRegistry::new(dir.path());
        let began = tokio::time::Instant::now();
        AppStart::new(&member, &registry)
            .wait(&ShutdownSignal::default())
            .await;
        assert_eq!(began.elapsed(), START_TIMEOUT);
        let mut start = AppStart::new(&member, &registry);
        start.ended.cancel();
        start.wait(&ShutdownSignal::default()).await;
        assert_eq!(began.elapsed(), START_TIMEOUT);
    }
}
