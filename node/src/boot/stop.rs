//! Stops the node and the app beside it.
//!
//! An app may save state during its shutdown, so the node serves the app until it has exited:
//!
//! 1. The node notifies the other nodes that it is draining, and hands over what it owns.
//! 2. In-flight events, activities, turns and invocations finish, and active actors get their
//!    `DELETE`. The websockets and event streams of the app's clients end with the events.
//! 3. The node signals the app to stop, if it has started the app, and waits for it in any case.
//! 4. The node closes its servers, flushes the last writes to the backup, and closes its links to
//!    other nodes.
//!
//! The first two steps share the grace period: a partition moves when its running turns have ended,
//! which may take most of it. An app that the node has started gets the whole grace period again
//! when it is signalled.
//!
//! The user stops any other app, at the same time as the node or not at all. Such an app gets what
//! is left of the node's grace period. The node does not see it exit, and a closed port does not
//! prove that: many apps close their port first and save last. So the node waits until no request
//! has arrived for a while.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors as actors;
use callboard_api::{NodeContext, RequestAdmission};
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::DataDir;
use callboard_handler::NodePhase;
use callboard_http::tunnel;
use callboard_os::{app_process, port_holder, supervisor, testing};
use callboard_sys::SocketProtocol;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::announcer::StartupAnnouncer;
use super::app_port;
use super::servers::RunningServers;

/// An app that the node has not started, and that has sent no request for this long, has ended or
/// does not need the node.
const APP_IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the node checks the count of requests.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the node waits for the last output of an exited app, before it reports the exit.
const OUTPUT_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// The minimum time for the last responses and for the removal from the registry, even if the grace
/// period is over.
const MIN_STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest wait for the last segment of a backup.
const BACKUP_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the node waits for its own tasks to end.
const TASK_JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How the app and the requests have ended.
#[derive(Debug, Clone, Copy)]
pub struct StopResult {
    /// Whether everything ended by itself within its grace period.
    pub is_graceful: bool,
    /// The exit code of an app that this node has started and that has ended by itself.
    pub app_exit_code: Option<u8>,
}

impl StopResult {
    /// Returns the exit code of the node, which is that of the app if it has one. `code` is 1 after
    /// a failure of the node, and 0 otherwise.
    pub fn exit_code(self, code: u8) -> u8 {
        // The work that a test leaves running is worthless, so cutting it off is no failure.
        let has_failed = !self.is_graceful && !testing::is_member();
        let node_code = if has_failed { code.max(1) } else { code };
        self.app_exit_code.unwrap_or(node_code)
    }
}

/// The app that this node has started.
pub struct SupervisedApp {
    stop_requested: CancellationToken,
    exit_rx: oneshot::Receiver<app_process::AppEnd>,
}

impl SupervisedApp {
    /// Starts the app. When it ends by itself, the node drains.
    pub fn start(
        mut command: app_process::AppCommand,
        node: &Arc<NodeContext>,
        announcer: StartupAnnouncer,
    ) -> anyhow::Result<Self> {
        let configured_port = node.config.app.as_ref().map(|app| app.port);
        if let Some(port) = configured_port.filter(|port| port_holder::is_port_in_use(*port)) {
            let holder =
                port_holder::find(SocketProtocol::Tcp, callboard_config::loopback()[0], port);
            let holder =
                holder.map_or_else(|| "another program".to_owned(), |holder| holder.to_string());
            tracing::warn!(
                "port {port} is in use by {holder}, which would be taken for the app: stop it, \
                 or use another --app-port"
            );
        }
        if node.config.data == DataDir::Ephemeral {
            command = command.without_inherited_endpoints();
        }

        let grace = node.config.shutdown.grace;
        let mut env = app_process::environment(&node.config, &node.ports);
        env.extend(app_process::run_file_variables());
        env.push((
            supervisor::GRACE_MS.to_owned(),
            grace.as_millis().to_string(),
        ));
        let running = command.start(&env)?;

        if let Some(group) = running.group() {
            let app = node.app().clone();
            let watch = async move {
                match configured_port {
                    Some(port) => app_port::watch(app, port, group).await,
                    None => app_port::watch_missing(group).await,
                }
            };
            let stopping = node.tasks().stop_token().clone();
            node.tasks().spawn(TaskKind::Work, "app-port", async move {
                stopping.run_until_cancelled(watch).await;
            });
        }

        let stop_requested = CancellationToken::new();
        let (exit_tx, exit_rx) = oneshot::channel();
        let drained = stop_requested.clone();
        let shutdown = node.shutdown().clone();
        let app = node.app().clone();
        let output_flushed = running.output_flushed();
        node.tasks().spawn(TaskKind::Work, "child", async move {
            let exit = running.run_until_drained(&drained, &shutdown, grace).await;
            let _ = tokio::time::timeout(OUTPUT_FLUSH_TIMEOUT, output_flushed).await;
            announcer.print_app_exit(match exit {
                app_process::AppEnd::ByItself(code) => Some(code),
                app_process::AppEnd::Requested | app_process::AppEnd::Killed => None,
            });
            app.report_process_exit();
            let _ = exit_tx.send(exit);
        });
        Ok(Self {
            stop_requested,
            exit_rx,
        })
    }

    /// Signals the app to stop, and waits for it. The app is killed when its grace period is over.
    async fn stop(self) -> StopResult {
        self.stop_requested.cancel();
        match self.exit_rx.await {
            Ok(app_process::AppEnd::ByItself(code)) => StopResult {
                is_graceful: true,
                app_exit_code: Some(code),
            },
            Ok(app_process::AppEnd::Requested) => StopResult {
                is_graceful: true,
                app_exit_code: None,
            },
            Ok(app_process::AppEnd::Killed) | Err(_) => StopResult {
                is_graceful: false,
                app_exit_code: None,
            },
        }
    }
}

/// Finishes running work, ends the app, and closes the servers. What takes longer than its grace
/// time is cut off.
pub async fn drain(
    node: &NodeContext,
    servers: &RunningServers,
    child: Option<SupervisedApp>,
) -> StopResult {
    let grace = node.config.shutdown.grace;
    let grace_ends = clock::monotonic().saturating_add(grace);
    let has_external_app = child.is_none() && node.app().may_host();

    node.phase.send_replace(NodePhase::Draining);
    node.app().drain();
    node.blocks.pubsub.subscriber.drain();

    let turn_deadline = actors::turn_deadline(grace);
    let offers = node.blocks.pubsub.subscriber.offers().borrow().clone();
    // If all nodes stop together, the majority may be gone when this one ends. So the backup is
    // flushed here as well as at the end.
    tokio::join!(
        node.blocks.pubsub.broker.end_ephemeral_groups(&offers.all),
        node.cluster.hand_over(grace / 2, turn_deadline),
        flush_backup(node, BACKUP_FLUSH_TIMEOUT.min(grace / 5)),
        // Before the actors end, because the handler of an event may call them.
        async {
            let remaining = turn_deadline.saturating_since(clock::monotonic());
            node.blocks.pubsub.subscriber.finish(remaining).await;
            // The app gets no more events, so its clients would miss them.
            node.app().end_client_streams();
        },
        node.blocks
            .workflows
            .workers()
            .drain(turn_deadline.saturating_since(clock::monotonic())),
    );

    // If turns have taken nearly all of the time, actors still get their `DELETE`.
    let deadline = grace_ends.max(clock::monotonic().saturating_add(MIN_STEP_TIMEOUT));
    let remaining = || deadline.saturating_since(clock::monotonic());
    tracing::debug!(left = ?remaining(), "what the node owned is handed over");
    // `in_order` stays true as long as nothing has to be cut off.
    let mut in_order = node
        .blocks
        .actors
        .drain(&node.cluster.queries, remaining(), turn_deadline)
        .await;
    tracing::debug!(left = ?remaining(), in_order, "its actors have ended");

    // End the open streams first, or the app would never become idle.
    node.app().end_streams();
    let _ = tokio::time::timeout(remaining(), node.app().wait_until_idle()).await;
    // In partitions that no other node has taken, the acknowledgements of the last events are still
    // to be committed.
    let _ = tokio::time::timeout(remaining(), node.blocks.actors.wait_for_jobs()).await;

    let mut app_exit_code = None;
    if let Some(child) = child {
        let app = child.stop().await;
        in_order &= app.is_graceful;
        app_exit_code = app.app_exit_code;
    } else if has_external_app {
        let _ = tokio::time::timeout(remaining(), wait_until_idle(&servers.admission)).await;
    }

    let at_least = |remaining: Duration| remaining.max(MIN_STEP_TIMEOUT);
    node.close_subscriptions();
    node.blocks.workflows.workers().close();
    for server in &servers.servers {
        let cut_off = server.close(at_least(remaining())).await;
        in_order &= cut_off == 0;
    }
    // A server no longer counts a connection that has become a websocket. It is not an error if one
    // is still open at the end, because many never end.
    let _ = tokio::time::timeout(remaining(), tunnel::all_ended()).await;

    flush_backup(node, BACKUP_FLUSH_TIMEOUT).await;
    node.cluster.unregister(at_least(remaining())).await;
    // The links close last, because other nodes still wait for responses.
    node.cluster
        .joined
        .local
        .peers
        .close(at_least(remaining()))
        .await;

    if !in_order {
        tracing::warn!(
            ?grace,
            "what still ran after its grace time has been cut off"
        );
    }
    StopResult {
        is_graceful: in_order,
        app_exit_code,
    }
}

async fn flush_backup(node: &NodeContext, limit: Duration) {
    if let Some(backup) = &node.blocks.backup.continuous {
        backup.flush(limit).await;
    }
}

/// Stops the node's own tasks. They serve no requests any more.
pub async fn end_tasks(tasks: &Tasks) {
    tasks.stop();
    if tokio::time::timeout(TASK_JOIN_TIMEOUT, tasks.join())
        .await
        .is_err()
    {
        let services = tasks.services();
        tracing::warn!(
            ?services,
            tasks = tasks.count(),
            "some tasks did not end in time"
        );
    }
}

/// Waits until no request has come for [`APP_IDLE_TIMEOUT`].
async fn wait_until_idle(admission: &RequestAdmission) {
    let mut served = admission.served();
    let mut idle_since = clock::monotonic();
    while clock::monotonic().saturating_since(idle_since) < APP_IDLE_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now_served = admission.served();
        if now_served != served || admission.in_progress() > 0 {
            (served, idle_since) = (now_served, clock::monotonic());
        }
    }
}
