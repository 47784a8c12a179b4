//! Constructs each part of a node from its dependencies. The parent module defines the order.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use callboard_actors::host::service::HostService;
use callboard_actors::host::sessions::HostSessions;
use callboard_actors::host::{ActorHost, HostLimits, LeftoverActors};
use callboard_actors::known_partitions::KnownPartitions;
use callboard_actors::owner::host_client::HostClient;
use callboard_actors::owner::{OwnerContext, StoreHandover};
use callboard_actors::{ActorGossip, Actors, PartitionOwners};
use callboard_actors_core::fence::{FenceLimits, SessionConfig};
use callboard_api::BuildingBlocks;
use callboard_app::metrics::AppCalls;
use callboard_app::{AppChannel, ChannelLimits, known_routes};
use callboard_backup::capture::ClusterSource;
use callboard_backup::continuous_backup::ContinuousBackup;
use callboard_base::problems::NodeProblems;
use callboard_base::shares::PermitShares;
use callboard_cluster::joined_node::JoinedNode;
use callboard_cluster::local_node::ProcessContext;
use callboard_cluster::status::ProblemLister;
use callboard_cluster::{ClusterMember, StartingMember};
use callboard_config::{Config, NodeLimits};
use callboard_os::app_dir::DirectoryAge;
use callboard_os::disk_space::DiskMonitor;
use callboard_pubsub_server::group_claims::GroupClaims;
use callboard_pubsub_server::group_problems;
use callboard_pubsub_server::lag_trends::LagTrends;
use callboard_pubsub_server::subscriber_sync::{PublishedOffers, SubscriberSync};
use callboard_registry_core::cluster::EngineCluster;
use callboard_registry_core::{RegistrySettings, SidecarCaller};
use callboard_registry_server::RegistryContext;
use callboard_workflow_server::workers::{Workers, WorkersContext};
use callboard_workflow_server::{InstanceTelemetry, WorkflowParts, Workflows};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::adapters::RegistryGroupOwners;
use super::type_claims;

/// Returns a function that reads which actors an earlier process of this node may have left in its
/// app.
pub fn left_actors_reader(
    config: &Config,
) -> impl FnOnce(PathBuf, DirectoryAge) -> io::Result<LeftoverActors> + Send + use<> {
    let app = config.app.clone();
    let limits = FenceLimits {
        activations: config.limits.activations,
    };
    move |directory, age| LeftoverActors::read(&directory, age, app.as_ref(), limits)
}

/// Opens the continuous backup. Returns `None` if the node has no `--backup-to`.
pub fn open_backup(config: &Config) -> anyhow::Result<Option<ContinuousBackup>> {
    let Some(config) = &config.backup else {
        return Ok(None);
    };
    let backup = ContinuousBackup::open(config)?;
    backup.prepare_directory().context("--backup-to")?;
    Ok(Some(backup))
}

/// Starts the channel to the app.
pub fn start_app(joined: &JoinedNode) -> AppChannel {
    let config = &joined.local.config;
    let limits = ChannelLimits::from_config(config);
    let token = config.app_token.clone();
    let metrics = AppCalls::new(&config.metrics);
    let app = AppChannel::start(
        config.app.clone(),
        &config.app_id,
        token,
        joined.tasks(),
        limits,
        metrics,
    )
    .with_commit_at_turn_end(config.commit_at_turn_end.clone())
    .with_pipeline(joined.local.process.resources.clone());

    if config
        .app
        .as_ref()
        .is_some_and(|app| app.read_subscriptions && !app.protocol.is_grpc())
    {
        let dir = joined
            .local
            .process
            .app_dir
            .as_ref()
            .unwrap_or(&joined.local.dir);
        known_routes::persist(app.callback_routes(), &config.app_id, dir, joined.tasks());
    }

    app.stats().set_app(&config.namespace, &config.app_id);
    app.grant_types(type_claims::initial_grants(
        config.wants_name_owners || joined.meta.state().has_name_owners(),
    ));
    app
}

pub fn watch_disk(joined: &JoinedNode) -> DiskMonitor {
    let groups = joined.groups().clone();
    DiskMonitor::watch(
        joined.local.dir.clone(),
        move |plan| groups.compaction_debt(plan),
        joined.tasks(),
    )
}

pub fn start_host(joined: &JoinedNode, app: AppChannel, left: LeftoverActors) -> ActorHost {
    let NodeLimits {
        timers,
        turn,
        orphan_timeout,
        ..
    } = joined.local.config.limits;
    ActorHost::start(
        app,
        left,
        joined.node(),
        HostLimits {
            timers,
            turn,
            orphan_timeout,
        },
        joined.tasks().clone(),
    )
}

/// Builds the context that the owners of this node's partitions share.
pub fn owner_context(
    starting: &StartingMember,
    host: ActorHost,
    handover: StoreHandover,
    owners: &PartitionOwners,
    disk: DiskMonitor,
) -> anyhow::Result<OwnerContext> {
    let joined = &starting.joined;
    let config = &joined.local.config;
    let cluster = joined.cluster()?;
    let node = joined.node();
    let links = joined.links.clone();
    let limits = Arc::new(config.limits.clone());

    Ok(OwnerContext {
        cluster,
        node,
        recovery_generation: joined.local.peers.identity().recovery_generation,
        max_clock_offset: joined.max_clock_offset(),
        clock: starting.clock.clone(),
        session: SessionConfig {
            host_lease: joined.host_lease(),
            ..SessionConfig::default()
        },
        meta: joined.groups().meta(),
        partitions: KnownPartitions::new(joined.meta.state().partition_map()),
        hosts: HostClient::new(
            node,
            cluster,
            &config.namespace,
            host,
            links,
            joined.groups().meta(),
            handover.types,
        ),
        handovers: Arc::new(Mutex::new(handover.partitions)),
        handed_turns: owners.handed_turns().clone(),
        deactivations: Arc::new(PermitShares::new(limits.deactivations)),
        reminder_turns: Arc::new(PermitShares::new(limits.reminder_turns)),
        reminder_shares: Arc::default(),
        late_reminder_turns: Arc::new(Semaphore::new(limits.late_reminder_turns)),
        limits,
        reads: config.reads,
        missed_firings: config.missed_firings.as_str().into(),
        disk,
        tasks: joined.tasks().clone(),
    })
}

/// Starts the owners and the sessions of the host. Also returns the service that handles requests
/// to the host, and the gossip task, which is not started yet.
pub fn start_actors(
    joined: &JoinedNode,
    context: OwnerContext,
    owners: &PartitionOwners,
) -> (Actors, HostService, ActorGossip) {
    let OwnerContext {
        node,
        cluster,
        session,
        ..
    } = context;
    let hosts = context.hosts.clone();
    let links = joined.links.clone();
    let tasks = joined.tasks().clone();
    let actors = Actors::start(
        &joined.local.config,
        context,
        joined.groups(),
        owners,
        joined.meta.clone(),
        links.clone(),
        joined.neighbours.clone(),
    );

    let host = hosts.local().clone();
    let owner_nodes = watch::Sender::new(Arc::default());
    let sessions = HostSessions::start(
        host.clone(),
        links.clone(),
        session,
        owner_nodes.subscribe(),
        &tasks,
    );

    let gossip = ActorGossip {
        node,
        actors: actors.clone(),
        hosts,
        owner_nodes,
        links,
        tasks,
    };
    (
        actors,
        HostService {
            host,
            sessions,
            cluster,
        },
        gossip,
    )
}

pub fn registry_context(joined: &JoinedNode, disk: DiskMonitor) -> RegistryContext {
    let ProcessContext {
        shutdown, tasks, ..
    } = joined.local.process.clone();
    RegistryContext {
        node: joined.node(),
        recovery_generation: joined.local.peers.identity().recovery_generation,
        groups: joined.groups().clone(),
        meta: joined.meta.clone(),
        links: joined.links.clone(),
        tasks,
        shutdown: shutdown.graceful,
        accounts: joined.local.config.registry.accounts.clone(),
        disk,
        proxies: joined.local.config.registry.proxies,
        calls_instances: joined.local.config.registry.calls_instances,
        is_configuration_open: joined.local.config.registry.is_configuration_open,
        app: SidecarCaller {
            namespace: joined.local.config.namespace.clone(),
            app_id: joined.local.config.app_id.clone(),
        },
        wants_name_owners: joined.local.config.wants_name_owners,
    }
}

pub fn registry_settings(joined: &JoinedNode) -> anyhow::Result<RegistrySettings> {
    let generation = joined.local.peers.identity().recovery_generation;
    let registry = &joined.local.config.registry;

    Ok(RegistrySettings {
        quotas: registry.quotas.clone(),
        engine_ports: registry.engine_ports.clone(),
        schemas_editable: registry.schemas_editable,
        methods_double_encoded: registry.methods_double_encoded,
        shared_services: registry.shared_services.clone(),
        instance_properties: registry.instance_properties.clone(),
        history: format!("{}-{generation}", joined.cluster()?),
        recovery_generation: generation,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        // Not writable until the node has seen the others.
        cluster: EngineCluster {
            writable: false,
            ..EngineCluster::default()
        },
        ..RegistrySettings::default()
    })
}

pub fn backup_source(member: &ClusterMember) -> ClusterSource {
    let joined = &member.joined;
    let generation = joined.local.peers.identity().recovery_generation;
    ClusterSource::new(
        joined.links.clone(),
        joined.meta.watch(),
        member.gossip.view(),
        generation,
    )
}

pub fn subscriber_sync(
    member: &ClusterMember,
    blocks: &BuildingBlocks,
    published: PublishedOffers,
) -> SubscriberSync {
    let joined = &member.joined;

    SubscriberSync {
        node: joined.node(),
        gossip: member.gossip.clone(),
        queries: member.queries.clone(),
        broker: blocks.broker.clone(),
        subscriber: blocks.subscriber.clone(),
        claims: GroupClaims {
            app_id: joined.local.config.app_id.clone(),
            resources: joined.local.process.resources.clone(),
            aliases: blocks.subscriber.aliases().clone(),
            names: Box::new(RegistryGroupOwners(blocks.registry.names().clone())),
            broker: blocks.broker.clone(),
            problems: joined.tasks().problems().clone(),
        },
        published,
    }
}

pub fn workers_context(joined: &JoinedNode) -> WorkersContext {
    WorkersContext {
        node: joined.node(),
        config: joined.local.config.clone(),
        resources: joined.local.process.resources.clone(),
        links: joined.links.clone(),
        queries: Arc::default(),
        tasks: joined.tasks().clone(),
    }
}

pub fn start_workflows(
    member: &ClusterMember,
    actors: Actors,
    workers: Workers,
    telemetry: Arc<InstanceTelemetry>,
) -> Workflows {
    let queries = member.queries.clone();
    let live = member.joined.local.process.resources.clone();
    workers.start(member.gossip.clone(), queries.clone());

    Workflows::new(WorkflowParts {
        actors,
        workers,
        queries,
        live,
        telemetry,
        tasks: member.joined.tasks().clone(),
    })
}

/// Returns a function that derives problems from the statistics of the building blocks.
pub fn problem_lister(blocks: &BuildingBlocks) -> ProblemLister {
    let broker = blocks.broker.clone();
    let backup = blocks.backup.clone();
    let trends = LagTrends::default();
    Box::new(move |problems: &NodeProblems| {
        group_problems::update(&broker, &trends, problems);
        if let Some(backup) = &backup {
            backup.list_problems(problems);
        }
    })
}
