//! Tells the user once that the node can be used, and how the app beside it has ended.
//!
//! Scripts wait for these lines: `You're up and running!` and `Exited App successfully` from
//! `dapr run`, `dapr initialized. Status: Running.` from the sidecar itself. The first is printed
//! when the APIs respond, the app has been reached and its actor types are hosted. An app without a
//! port cannot be reached: it counts as started when it still runs after a moment.
//!
//! Test harnesses and IDE plugins also wait for earlier lines of daprd's log, so a sidecar logs
//! those in the words of daprd 1.18.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_api::NodeContext;
use callboard_config::{Config, DAPR_VERSION};
use callboard_os::listeners::BoundPorts;
use callboard_os::program_name::ProgramName;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// An app without a port counts as started if it still runs after this time.
const MIN_APP_UPTIME: Duration = Duration::from_millis(200);

/// Where the node reports its start and its end, and in which words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnnounceStyle {
    /// In the log only: for the sidecar, and for the nodes of a run file, because their launcher
    /// tells the user.
    Log,
    /// On stdout, for `callboard run`.
    Callboard,
    /// On stdout, for `dapr run`, in the words of that command.
    Dapr,
}

/// Prints the startup and exit messages of a node. Clones share what has been printed.
#[derive(Debug, Clone)]
pub struct StartupAnnouncer {
    style: AnnounceStyle,
    /// Whether this node starts an app.
    with_app: bool,
    /// Whether the ready line has been printed, or must not be printed any more.
    is_printed: Arc<Mutex<bool>>,
    app_ended: CancellationToken,
}

impl StartupAnnouncer {
    pub fn new(program: ProgramName, with_app: bool, from_run_file: bool) -> Self {
        let style = match program {
            _ if from_run_file => AnnounceStyle::Log,
            ProgramName::Daprd => AnnounceStyle::Log,
            ProgramName::Callboard => AnnounceStyle::Callboard,
            ProgramName::Dapr => AnnounceStyle::Dapr,
        };
        Self {
            style,
            with_app,
            is_printed: Arc::default(),
            app_ended: CancellationToken::new(),
        }
    }

    /// Prints the ports of the node, before anything is started.
    pub fn print_starting(&self, config: &Config, ports: &BoundPorts) {
        match (self.style, &config.app) {
            (AnnounceStyle::Dapr, _) => {
                let app_id = &config.app_id;
                let http = ports.http;
                let grpc = ports.grpc;
                let endpoints = match &config.http.unix_dir {
                    Some(dir) => format!("Sockets: {}", dir.display()),
                    None => format!("HTTP Port: {http}. gRPC Port: {grpc}"),
                };
                print(&format!(
                    "ℹ️  Starting Dapr with id {app_id}. {endpoints}\n"
                ));
            }
            // IDE plugins for Dapr start the app when they have read these lines, so the wording is
            // Dapr's.
            (AnnounceStyle::Log, Some(app)) => {
                let protocol = app.protocol.as_str();
                let port = app.port;
                tracing::info!("Starting Dapr Runtime -- version {DAPR_VERSION}");
                tracing::info!(
                    "application protocol: {protocol}. waiting on port {port}.  This will block \
                     until the app is listening on that port."
                );
            }
            (AnnounceStyle::Log | AnnounceStyle::Callboard, _) => {}
        }
    }

    /// Logs daprd's lines about its servers. They precede the wait for the app, because a tool may
    /// start the app only when it has read them.
    pub fn print_serving(&self, config: &Config, ports: &BoundPorts) {
        if self.style != AnnounceStyle::Log {
            return;
        }

        for (protocol, server, port) in [
            ("gRPC", "API gRPC", ports.grpc),
            ("HTTP", "HTTP", ports.http),
        ] {
            if config.http.unix_dir.is_some() {
                tracing::info!("{server} server is running on a Unix Domain Socket");
                continue;
            }
            for ip in &config.http.listen {
                let address = SocketAddr::new(*ip, port);
                tracing::info!("{protocol} server listening on TCP address: {address}");
            }
            tracing::info!("{server} server is running on port {port}");
        }
        tracing::info!("Internal gRPC server is running on :{}", ports.peer);
    }

    /// Logs daprd's lines about subscriptions, actors and workflows.
    pub fn print_blocks_started(&self, node: &NodeContext) {
        if self.style != AnnounceStyle::Log {
            return;
        }

        // As in daprd, this includes subscriptions that are refused. They have their own warning.
        let subscriptions = node.blocks.pubsub.subscriber.subscriptions();
        let mut topics_by_pubsub = BTreeMap::<&str, Vec<&str>>::new();
        for subscription in &subscriptions {
            let topics = topics_by_pubsub.entry(&subscription.pubsub).or_default();
            topics.push(&subscription.topic);
        }
        for (pubsub, topics) in topics_by_pubsub {
            tracing::info!(
                "app is subscribed to the following topics: [[{}]] through pubsub={pubsub}",
                topics.join(" ")
            );
        }

        tracing::info!("Actor runtime started");
        tracing::info!("Workflow engine started");
    }

    /// Waits until an app without a port has run for `MIN_APP_UPTIME` or has ended.
    pub async fn wait_for_app_start(&self) {
        if self.with_app {
            let _ = tokio::time::timeout(MIN_APP_UPTIME, self.app_ended.cancelled()).await;
        }
    }

    /// Prints that the node became ready `elapsed` after its start.
    pub fn print_ready(&self, config: &Config, ports: &BoundPorts, elapsed: Duration) {
        let mut is_printed = self.is_printed.lock();
        if *is_printed {
            return;
        }
        *is_printed = true;

        let initialized = format!(
            "dapr initialized. Status: Running. Init Elapsed {}ms",
            elapsed.as_millis()
        );
        match self.style {
            AnnounceStyle::Log => tracing::info!("{initialized}"),
            AnnounceStyle::Dapr => print(&format!("{initialized}\n{}", self.up_and_running_line())),
            AnnounceStyle::Callboard => {
                let api = match &config.http.unix_dir {
                    Some(dir) => format!("The Dapr API has its sockets in {}.", dir.display()),
                    None => format!("http://127.0.0.1:{} is the Dapr API.", ports.http),
                };
                let ingress = ports
                    .ingress
                    .map(|port| format!("The ingress is http://127.0.0.1:{port}.\n"));
                let ingress = ingress.unwrap_or_default();
                let console = ports
                    .console
                    .filter(|_| config.enrolled_role().is_none())
                    .map(|port| format!("The console is http://127.0.0.1:{port}.\n"));
                let console = console.unwrap_or_default();
                print(&format!(
                    "{initialized}\nYou're up and running! {api}\n{console}{ingress}"
                ));
            }
        }
    }

    /// Prints how the app has ended. `code` is `None` if the node has stopped it.
    pub fn print_app_exit(&self, code: Option<u8>) {
        let mut is_printed = self.is_printed.lock();
        let was_printed = std::mem::replace(&mut *is_printed, true);

        match (self.style, code) {
            (AnnounceStyle::Dapr, Some(0) | None) => {
                // A short program may end before the node is ready. Scripts wait for both lines.
                let up = if was_printed || code.is_none() {
                    String::new()
                } else {
                    self.up_and_running_line()
                };
                print(&format!("{up}✅  Exited App successfully\n"));
            }
            (AnnounceStyle::Dapr, Some(code)) => print(&format!(
                "❌  The App process exited with error code: {code}\n"
            )),
            (AnnounceStyle::Callboard, Some(code)) if code > 0 => {
                tracing::warn!(code, "the app has ended; the node stops")
            }
            (AnnounceStyle::Log | AnnounceStyle::Callboard, Some(code)) => {
                tracing::info!(code, "the app has ended; the node stops")
            }
            (AnnounceStyle::Log | AnnounceStyle::Callboard, None) => {}
        }

        self.app_ended.cancel();
    }

    /// Prints that the node has shut down gracefully.
    pub fn print_stopped(&self) {
        match self.style {
            AnnounceStyle::Dapr => print("✅  Exited Dapr successfully\n"),
            AnnounceStyle::Log | AnnounceStyle::Callboard => tracing::info!("stopped"),
        }
    }

    fn up_and_running_line(&self) -> String {
        let logs = if self.with_app {
            "Both Dapr and your app logs"
        } else {
            "Dapr logs"
        };
        format!("✅  You're up and running! {logs} will appear here.\n\n")
    }
}

fn print(text: &str) {
    // Stdout may be closed: then there is no reader.
    let _ = write!(std::io::stdout().lock(), "{text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_app_that_cannot_be_started_is_never_called_running() {
        let announce = StartupAnnouncer::new(ProgramName::Dapr, true, false);
        let ended = announce.clone();
        let began = tokio::time::Instant::now();
        tokio::join!(announce.wait_for_app_start(), async {
            ended.print_app_exit(Some(127))
        });
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert!(
            *announce.is_printed.lock(),
            "`ready` has nothing left to say"
        );
    }

    #[test]
    fn startup_lines_have_the_words_that_scripts_wait_for() {
        for with_app in [true, false] {
            let up =
                StartupAnnouncer::new(ProgramName::Dapr, with_app, false).up_and_running_line();
            assert!(up.contains("You're up and running!"), "{up}");
        }
    }
}
