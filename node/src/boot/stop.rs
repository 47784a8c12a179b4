//! Stops the node and the app beside it.
//!
//! An app may save state when it is told to end, so the node answers the app until the app has
//! ended:
//!
//! 1. the node tells the other nodes that it drains, and hands over what it owns;
//! 2. events at work, activities, running turns and invocations end, and active actors get their
//!    `DELETE`;
//! 3. the node tells the app to end, if it has started the app, and waits for its end in any case;
//! 4. the node closes its servers, brings the last writes into the backup, and closes its links to
//!    other nodes.
//!
//! The first two steps share the grace time: a partition moves when its running turns have ended,
//! which may take most of it. An app that the node has started gets the whole grace time again when
//! it is told to end. The user stops any other app, at the same time as the node or not at all.
//! Such an app gets what is left of the node's grace time. The node does not see its end, and a
//! closed port does not prove it: many apps close their port first and save last. So the node waits
//! until no request has come for a while.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors as actors;
use callboard_api::{NodeContext, NodePhase, RequestAdmission};
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::DataDir;
use callboard_http::tunnel;
use callboard_os::port_holder::PortTransport;
use callboard_os::{app_process, port_holder, supervisor};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::announcer::StartupAnnouncer;
use super::app_port;
use super::servers::RunningServers;

/// An app that the node has not started, and that has sent no request for this long, has ended or
/// does not need the node.
const NO_REQUESTS_FOR: Duration = Duration::from_millis(500);
/// How often the node checks the count of requests.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The last output of an app that has ended is printed within this time, before the line that the
/// app has ended.
const LAST_OUTPUT: Duration = Duration::from_millis(200);
/// Time for the last answers and for the removal from the registry, even if the grace time is over.
const LAST_STEPS: Duration = Duration::from_secs(1);

/// The longest wait for the last segment of a backup.
const LAST_BACKUP: Duration = Duration::from_secs(2);
/// The node's own tasks end within this time.
const LAST_TASKS: Duration = Duration::from_secs(5);

/// How the app and the requests have ended.
#[derive(Debug, Clone, Copy)]
pub struct StopResult {
    /// All ended by itself within its grace time.
    pub in_order: bool,
    /// The exit code of an app that this node has started and that has ended by itself.
    pub exit: Option<u8>,
}

impl StopResult {
    /// The exit code of the node: that of the app, if it has one. `code`: 1 after a failure of the
    /// node, else 0.
    pub fn exit_code(self, code: u8) -> u8 {
        let own = if self.in_order { code } else { code.max(1) };
        self.exit.unwrap_or(own)
    }
}

/// The app that this node has started.
pub struct SupervisedApp {
    told: CancellationToken,
    end: oneshot::Receiver<app_process::AppEnd>,
}

impl SupervisedApp {
    /// Starts the app. When it ends by itself, the node drains.
    pub fn start(
        mut command: app_process::AppCommand,
        node: &Arc<NodeContext>,
        announce: StartupAnnouncer,
    ) -> anyhow::Result<Self> {
        if let Some(port) = node
            .config
            .app
            .as_ref()
            .map(|app| app.port)
            .filter(|port| is_taken(*port))
        {
            let holder =
                port_holder::of_port(PortTransport::Tcp, callboard_config::loopback()[0], port);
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
        env.extend(app_process::variables_of_run_file());
        env.push((
            supervisor::GRACE_MS.to_owned(),
            grace.as_millis().to_string(),
        ));
        let running = command.start(&env)?;
        if let (Some(port), Some(group)) = (
            node.config.app.as_ref().map(|app| app.port),
            running.group(),
        ) {
            let app = node.app().clone();
            let stopping = node.tasks().clone();
            node.tasks().spawn(TaskKind::Work, "app-port", async move {
                tokio::select! {
                    biased;
                    () = stopping.stopping() => {}
                    () = app_port::watch(app, port, group) => {}
                }
            });
        }
        let told = CancellationToken::new();
        let (ended, end) = oneshot::channel();
        let drained = told.clone();
        let shutdown = node.shutdown().clone();
        let app = node.app().clone();
        let heard = running.heard();
        node.tasks().spawn(TaskKind::Work, "child", async move {
            let how = running.until(&drained, &shutdown, grace).await;
            let _ = tokio::time::timeout(LAST_OUTPUT, heard).await;
            announce.app_ended(match how {
                app_process::AppEnd::ByItself(code) => Some(code),
                app_process::AppEnd::Asked | app_process::AppEnd::Killed => None,
            });
            app.process_gone();
            let _ = ended.send(how);
        });
        Ok(Self { told, end })
    }

    /// Tells the app to end and waits for that; it is killed when its grace time is over.
    async fn end(self) -> StopResult {
        self.told.cancel();
        match self.end.await {
            Ok(app_process::AppEnd::ByItself(code)) => StopResult {
                in_order: true,
                exit: Some(code),
            },
            Ok(app_process::AppEnd::Asked) => StopResult {
                in_order: true,
                exit: None,
            },
            Ok(app_process::AppEnd::Killed) | Err(_) => StopResult {
                in_order: false,
                exit: None,
            },
        }
    }
}

/// Whether a program on this machine accepts connections on `port`.
fn is_taken(port: u16) -> bool {
    let answers = |ip| {
        std::net::TcpStream::connect_timeout(&(ip, port).into(), Duration::from_millis(100)).is_ok()
    };
    callboard_config::loopback().into_iter().any(answers)
}

/// Finishes what runs, ends the app, and closes the servers. What takes longer than its grace time
/// is cut off.
pub async fn drain(
    node: &NodeContext,
    servers: &RunningServers,
    child: Option<SupervisedApp>,
) -> StopResult {
    let grace = node.config.shutdown.grace;
    let grace_ends = clock::monotonic().saturating_add(grace);
    let beside = child.is_none() && node.app().may_host();
    node.phase.send_replace(NodePhase::Draining);
    node.app().drain();
    node.subscriber.drain();
    let turns_by = actors::turns_by(grace);
    let offers = node.subscriber.offers().borrow().clone();
    // If all nodes stop together, the majority may be gone when this one ends. So the backup gets a
    // cut here, too.
    tokio::join!(
        node.broker.end_ephemeral_groups(&offers.all),
        node.cluster.hand_over(grace / 2, turns_by),
        flush_backup(node, LAST_BACKUP.min(grace / 5)),
        // Before the actors end, because the handler of an event may call them.
        node.subscriber
            .finish(turns_by.saturating_since(clock::monotonic())),
        node.workflows
            .workers()
            .drain(turns_by.saturating_since(clock::monotonic())),
    );
    // If turns have taken nearly all of the time, actors still get their `DELETE`.
    let deadline = grace_ends.max(clock::monotonic().saturating_add(LAST_STEPS));
    let left = || deadline.saturating_since(clock::monotonic());
    tracing::debug!(left = ?left(), "what the node owned is handed over");
    let mut in_order = node
        .actors
        .drain(&node.cluster.questions, left(), turns_by)
        .await;
    tracing::debug!(left = ?left(), in_order, "its actors have ended");
    // Otherwise the next line would wait for open streams.
    node.app().end_streams();
    let _ = tokio::time::timeout(left(), node.app().quiet()).await;
    // In partitions that no other node has taken, the acknowledgements of the last events are still
    // to be committed.
    let _ = tokio::time::timeout(left(), node.actors.work_ended()).await;
    let mut exit = None;
    if let Some(child) = child {
        let app = child.end().await;
        (in_order, exit) = (in_order && app.in_order, app.exit);
    } else if beside {
        let _ = tokio::time::timeout(left(), no_requests(&servers.admission)).await;
    }
    let at_least = |left: Duration| left.max(LAST_STEPS);
    node.subscriptions.close();
    node.workflows.workers().close();
    for server in &servers.servers {
        in_order &= server.close(at_least(left())).await == 0;
    }
    // A server no longer counts a connection that has become a websocket. It is no error if one is
    // still open at the end, because many never end.
    let _ = tokio::time::timeout(left(), tunnel::all_ended()).await;
    flush_backup(node, LAST_BACKUP).await;
    node.cluster.unregister(at_least(left())).await;
    // Last, because other nodes still wait for answers.
    node.cluster
        .joined
        .local
        .peers
        .close(at_least(left()))
        .await;
    if !in_order {
        tracing::warn!(
            ?grace,
            "what still ran after its grace time has been cut off"
        );
    }
    StopResult { in_order, exit }
}

async fn flush_backup(node: &NodeContext, limit: Duration) {
    if let Some(backup) = &node.backup {
        backup.flush(limit).await;
    }
}

/// Stops the node's own tasks. They serve no requests any more.
pub async fn end_tasks(tasks: &Tasks) {
    tasks.stop();
    if tokio::time::timeout(LAST_TASKS, tasks.join())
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

/// Waits until no request has come for [`NO_REQUESTS_FOR`].
async fn no_requests(admission: &RequestAdmission) {
    let mut served = admission.served();
    let mut since = clock::monotonic();
    while clock::monotonic().saturating_since(since) < NO_REQUESTS_FOR {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now_served = admission.served();
        if now_served != served || admission.in_progress() > 0 {
            (served, since) = (now_served, clock::monotonic());
        }
    }
}
