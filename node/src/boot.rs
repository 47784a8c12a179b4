//! The lifecycle of a node: startup, then shutdown in the reverse order. `wiring` starts its parts.
//!
//! The listeners are bound first. Early connections wait in the kernel's queue until the node's
//! partitions are open. The node never waits for the app, because some SDKs open the app's port
//! only when the node responds.
//!
//! - Start: `sources` finds the resource files; `store_node`, `servers`, `ingress`, `engine_ports`
//!   and `telemetry` start what they name; `registered` enters the node in the service registry.
//! - Readiness: `ready` waits for the node's and `announcer` tells the user; `readiness` gossips
//!   the app's.
//! - Checks and warnings: `app_port`, `exposure`, `lone_sidecar`, `redis_warning` and
//!   `remote_components`.
//! - Shutdown: `stop`.

pub mod announcer;
mod app_port;
mod engine_ports;
pub mod exposure;
mod ingress;
mod lone_sidecar;
mod readiness;
mod ready;
pub mod redis_warning;
mod registered;
mod remote_components;
mod servers;
mod sources;
mod stop;
mod store_node;
mod telemetry;
mod wiring;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use callboard_actors::owner::StoreHandover;
use callboard_api::{NodeContext, startup_responder};
use callboard_base::clock;
use callboard_base::tasks::{ShutdownSignal, TaskKind, Tasks};
use callboard_cluster::join::JoinMode;
use callboard_cluster::local_node::{LocalSetup, ProcessContext};
use callboard_cluster::shared_store::{self, SharedStore};
use callboard_cluster::transport::SameProcess;
use callboard_cluster::{STORE, founding};
use callboard_config::{Config, NodeRole};
use callboard_handler::NodePhase;
use callboard_http::client::egress;
use callboard_http::server::tls::{self, TlsAcceptor};
use callboard_os::app_dir::HeldAppDir;
use callboard_os::discovery::RunningNode;
use callboard_os::listeners::BoundListeners;
use callboard_os::{app_process, data_dir};
use callboard_resources::LiveResources;
use callboard_telemetry::traces::export;
use ready::{SLOW_START_THRESHOLD, announce_when_ready, warn_when_late};
use servers::RunningServers;
pub(crate) use sources::{read_trace_settings, resource_source};
use stop::SupervisedApp;
use store_node::StoreStarter;
use tokio::sync::{Notify, watch};
use wiring::WiredNode;

/// The time for the last spans to reach the collector.
const SPAN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// All that a node needs to start. The process already holds the ports and the data directory.
#[derive(Debug)]
pub struct NodeStart {
    pub config: Config,
    pub listeners: BoundListeners,
    pub data: data_dir::HeldDataDir,
    /// The app's directory, or `None` if the data directory serves as such.
    pub app_dir: Option<HeldAppDir>,
    /// The entry by which commands such as `callboard stop` find the node.
    pub entry: RunningNode,
    /// The app to start once the outbound APIs work.
    pub child: Option<app_process::AppCommand>,
    /// Tells the user when the node is ready.
    pub announcer: announcer::StartupAnnouncer,
    /// Notified when the node must read its resources again.
    pub reload: Arc<Notify>,
}

/// Runs a node until shutdown, and returns its exit code.
pub async fn run(start: NodeStart, shutdown: ShutdownSignal) -> anyhow::Result<u8> {
    let NodeStart {
        mut config,
        mut listeners,
        data,
        app_dir,
        entry,
        child,
        announcer,
        reload,
    } = start;
    let started_at = clock::monotonic();
    app_port::check_isolation(&config)?;
    let mut api_addresses = listeners.api_addresses();
    if let Some(daprd) = &config.forwarding {
        api_addresses.extend([daprd.http, daprd.grpc]);
    }
    egress::set_own_apis(api_addresses);

    let tasks = Tasks::new();
    let api_tls = api_tls_acceptor(&config, &tasks)?;
    let resources = follow_resources(&config, reload, &tasks)?;
    config.requires_bearer = resources.current().api_pipeline.requires_token();
    config.lacks_data_dir &= !resources.current().are_all_in_memory();
    let process = ProcessContext {
        nodes: SameProcess::default(),
        shutdown,
        tasks,
        resources: resources.clone(),
        app_dir: app_dir.as_ref().map(|held| held.path.clone()),
    };

    let peer_listeners = listeners.take_peer();
    if let Some(directory) = data.shared() {
        tokio::select! {
            biased;
            result = founding::check_before_shared_store(
                directory,
                data.path(),
                &config,
                &peer_listeners,
            ) => result?,
            () = process.shutdown.graceful.cancelled() => return Ok(0),
        }
    }

    let starter = StoreStarter::default();
    let store_blocks = starter.blocks.subscribe();
    let shared = join_shared_store(&data, &mut config, &process.nodes, starter)?;

    let mode = shared
        .as_ref()
        .map_or(JoinMode::OwnStore, SharedStore::join_mode);
    let dir = data.path().to_owned();
    let setup = LocalSetup {
        config,
        dir,
        running: Some(entry),
        listeners: peer_listeners,
        process: process.clone(),
    };
    let starting = wiring::start(setup, mode, StoreHandover::default());
    let started = join_unless_stopped(
        starting,
        shared.as_ref(),
        &listeners,
        api_tls.as_ref(),
        &process,
    )
    .await?;
    let Some(WiredNode {
        member,
        blocks,
        quota_counts: counts,
    }) = started
    else {
        return Ok(0);
    };
    // If this node alone holds the shared store, other nodes find it by this entry.
    let single_holder = shared_store::register_single_holder(&member.joined)?;

    let node = Arc::new(NodeContext::new(
        member,
        blocks,
        shared,
        store_blocks,
        resources,
        listeners.ports,
    ));
    exposure::log(
        &node.config,
        &node.ports,
        exposure::LinkProtection::from_links(&node.cluster.joined.local.peers),
    );
    warn_about_in_memory_stores(&node);
    remote_components::start(&node, data.path()).await;
    let metrics = telemetry::start(&node);
    let servers = RunningServers::start(&node, metrics, counts, listeners, api_tls.as_ref())?;
    node.phase.send_replace(NodePhase::Outbound);
    announcer.print_serving(&node.config, &node.ports);

    let app = child
        .map(|command| SupervisedApp::start(command, &node, announcer.clone()))
        .transpose()?;
    node.tasks().spawn(
        TaskKind::Work,
        "ready",
        announce_when_ready(
            node.clone(),
            servers.are_cron_jobs_checked.clone(),
            announcer.clone(),
            started_at,
        ),
    );
    redis_warning::start(&node, data.path());
    lone_sidecar::start(&node);
    readiness::start(&node);

    let code = wait_for_shutdown(&node).await;

    tracing::info!("draining");
    data.mark_draining();
    let code = drain_and_leave(&node, &servers, app, code).await;
    drop(single_holder);
    stop_tasks_and_storage(&node).await;

    // The next process waits only for the data directory, so the app's directory is released first.
    drop(app_dir);
    drop(data);
    announcer.print_stopped();
    Ok(code)
}

/// Warns about each `state.in-memory` in a cluster that keeps its data. Tests often rely on such a
/// store being empty at each start.
fn warn_about_in_memory_stores(node: &NodeContext) {
    let state = node.cluster.joined.meta.state();
    if state
        .settings
        .as_ref()
        .is_some_and(|settings| settings.ephemeral)
    {
        return;
    }

    for store in &node.resources.current().stores {
        if store.kind == "state.in-memory" {
            tracing::warn!(
                "state store {} (state.in-memory) keeps its values over a restart, unlike in \
                 Dapr. For a cluster that starts empty, give --ephemeral",
                store.name
            );
        }
    }
}

/// Creates the TLS acceptor for the APIs, if a certificate is configured.
fn api_tls_acceptor(config: &Config, tasks: &Tasks) -> anyhow::Result<Option<TlsAcceptor>> {
    config
        .api_tls
        .clone()
        .map(|certificate| tls::acceptor(certificate, tasks))
        .transpose()
        .context("--api-tls-cert, --api-tls-key")
}

/// Hands over the shared store, drains the node and leaves the gossip. Returns the final exit code.
async fn drain_and_leave(
    node: &Arc<NodeContext>,
    servers: &RunningServers,
    app: Option<SupervisedApp>,
    code: u8,
) -> u8 {
    if let Some(shared) = &node.shared {
        // The apps of other processes still need the store while this process's app ends.
        let grace = node.config.shutdown.grace;
        shared
            .hand_over(grace, callboard_actors::turn_deadline(grace))
            .await;
    }

    let code = stop::drain(node, servers, app).await.exit_code(code);
    export::flush(SPAN_FLUSH_TIMEOUT).await;

    node.cluster.gossip.leave().await;
    node.cluster.joined.local.hide_from_neighbours();
    code
}

/// Stops the node's tasks, then its Raft groups and the shared store.
async fn stop_tasks_and_storage(node: &NodeContext) {
    stop::end_tasks(node.tasks()).await;
    node.cluster.joined.groups().clone().shutdown().await;
    if let Some(shared) = &node.shared {
        shared.close(node.config.shutdown.grace).await;
    }
}

/// Reads the node's resources, and follows changes of their files.
fn follow_resources(
    config: &Config,
    reload: Arc<Notify>,
    tasks: &Tasks,
) -> anyhow::Result<Arc<LiveResources>> {
    let source = resource_source(config);
    let resources = LiveResources::new(source.load()?);
    tasks.spawn(
        TaskKind::Service,
        "resources",
        source.watch(resources.clone(), reload, tasks.clone()),
    );
    Ok(resources)
}

/// Joins the store that the nodes of this machine share, if the data directory is beside that
/// store.
fn join_shared_store(
    data: &data_dir::HeldDataDir,
    config: &mut Config,
    nodes: &SameProcess,
    starter: StoreStarter,
) -> anyhow::Result<Option<SharedStore>> {
    let Some(directory) = data.shared() else {
        return Ok(None);
    };
    let shared = SharedStore::start(directory, config, nodes, Box::new(starter))?;

    // With a shared store, the node itself stores nothing. It joins the cluster again at each
    // start, so its old data is deleted. It keeps its id, because it has never voted.
    callboard_storage::clear(&data.path().join(STORE)).context("forget the last cluster")?;
    config.role = Some(NodeRole::Gateway);
    Ok(Some(shared))
}

/// Waits until the node is a member of its cluster. Until then, callers get the response that it is
/// starting. Returns `None` if shutdown is requested first.
async fn join_unless_stopped<T>(
    member: impl Future<Output = anyhow::Result<T>>,
    shared: Option<&SharedStore>,
    listeners: &BoundListeners,
    api_tls: Option<&TlsAcceptor>,
    process: &ProcessContext,
) -> anyhow::Result<Option<T>> {
    let member = warn_when_late("the store and the cluster", member);
    let blocker = match shared {
        Some(shared) => shared.trouble(),
        None => {
            let (_, never_blocked) = watch::channel(None);
            never_blocked
        }
    };
    let member = startup_responder::respond_until(
        member,
        SLOW_START_THRESHOLD,
        blocker,
        listeners,
        api_tls,
        &process.tasks,
    );

    tokio::select! {
        biased;
        () = process.shutdown.graceful.cancelled() => {}
        member = member => return member.map(Some),
    }

    tracing::info!("stopped before it was part of a cluster");
    if let Some(shared) = shared {
        shared.close(Duration::ZERO).await;
    }
    Ok(None)
}

/// Waits for a signal, the shutdown API, or a failure; returns the exit code so far.
async fn wait_for_shutdown(node: &NodeContext) -> u8 {
    tokio::select! {
        biased;
        () = node.shutdown().graceful.cancelled() => {}
        () = wait_for_failure(node) => return 1,
    }

    // As in Dapr, a blocked shutdown lets the app publish, but gives it no more events.
    let subscriber = &node.blocks.pubsub.subscriber;
    let has_subscriptions = !subscriber.offers().borrow().all.is_empty();
    subscriber.drain();

    // After `leave`, this node's app may run no more turns for other nodes, whose calls would wait
    // until it stops. So such a node does not block its shutdown.
    let can_serve = node.config.app.is_none() || !node.cluster.remaining().left;
    if can_serve && let Some(block) = node.config.shutdown.block {
        tracing::info!(
            ?block,
            "shutdown is blocked; APIs keep working until then, or until the app is unhealthy"
        );
        let mut app = node.app().watch();
        let with_app = node.app().is_initialized();
        let end_streams = async {
            // The clients of the app would miss the events that it no longer gets.
            if has_subscriptions {
                subscriber.finish(block).await;
                node.app().end_client_streams();
            }
        };
        tokio::select! {
            biased;
            ((), ()) = futures_util::future::join(tokio::time::sleep(block), end_streams) => {}
            _ = app.wait_for(|view| with_app && !view.healthy) => {}
            () = wait_for_failure(node) => return 1,
        }
    }
    0
}

/// Resolves when a part that the node needs has failed.
async fn wait_for_failure(node: &NodeContext) {
    tokio::select! {
        biased;
        () = node.tasks().failed() => {}
        why = node.cluster.joined.groups().failed() => {
            tracing::error!(why, "a group of this node has failed; the node stops");
        }
    }
}
