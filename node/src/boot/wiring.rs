//! Puts a node together, from top to bottom. This connects the cluster and the building blocks.
//!
//! Every node runs [`start`]: the one beside an app, and that of the shared store. The first one
//! then adds what only callers need: [`start_invoker`], and its servers.
//!
//! `parts` builds what the blocks get, `adapters` connects blocks that must not depend on each
//! other, `problems` lists their kinds of problems, and `type_claims` claims the app's actor types.

mod adapters;
mod parts;
mod problems;
mod type_claims;

use std::io;
use std::sync::Arc;

use adapters::{ActorOwners, RegistryGroupOwners};
use anyhow::Context;
use callboard_actors::host::LeftoverActors;
use callboard_actors::owner::StoreHandover;
use callboard_actors::{ActorSetup, PartitionOwners, StartingActors};
use callboard_api::{BuildingBlocks, NodeContext, app_inventory, statistics};
use callboard_app::caller::INGRESS_APP;
use callboard_backup::StartingBackup;
use callboard_base::tasks::TaskKind;
use callboard_cluster::join::JoinMode;
use callboard_cluster::joined_node::JoinedNode;
use callboard_cluster::local_node::{LocalNode, LocalSetup};
use callboard_cluster::{ClusterMember, StartingMember};
use callboard_ingress_server::admin::ProxyQueryService;
use callboard_ingress_server::quotas::QuotaCounts;
use callboard_invoke::ServiceInvoker;
use callboard_invoke::headers::CallerMachine;
use callboard_invoke::remote::{AppService, RemoteApps};
use callboard_invoke::services::ServiceDirectory;
use callboard_network::peer::PeerHandlers;
use callboard_pubsub_server::StartingPubsub;
use callboard_registry_server::{ServiceRegistry, restore_watch};
use callboard_stores::configuration::inventory as configuration_stores;
use callboard_workflow_server::StartingWorkflows;

/// A node that serves the other nodes, until its tasks are stopped.
pub struct WiredNode {
    pub member: ClusterMember,
    pub blocks: BuildingBlocks,
    /// The quota counters of the ingress, which any node may hold.
    pub quota_counts: QuotaCounts,
}

/// Opens the store, finds the cluster, and starts the parts. After an error the store is closed.
///
/// `handover` is the state of the partitions, from the process that has just closed this store.
pub async fn start(
    setup: LocalSetup,
    mode: JoinMode<'_>,
    handover: StoreHandover,
) -> anyhow::Result<WiredNode> {
    let owners = PartitionOwners::default();
    let read_left_actors = LeftoverActors::reader(&setup.config);
    let (local, left_actors) = LocalNode::open(
        setup,
        problems::CATALOG,
        Arc::new(ActorOwners(owners.clone())),
        read_left_actors,
    )
    .await?;
    let joined = JoinedNode::join(local, mode).await?;
    StartingMember::start(joined, move |starting| {
        start_parts(starting, &owners, left_actors, handover)
    })
    .await
}

/// Starts the building blocks in dependency order, and makes the node serve its peers.
fn start_parts(
    starting: StartingMember,
    owners: &PartitionOwners,
    left_actors: io::Result<LeftoverActors>,
    handover: StoreHandover,
) -> anyhow::Result<WiredNode> {
    let joined = starting.joined.clone();
    let context = parts::block_context(&joined)?;
    let config = &context.config;
    let resources = &joined.local.process.resources;
    let tasks = joined.tasks();

    // 1. The parts that other nodes call.
    let quota_counts = QuotaCounts::new(joined.links.clone());
    let proxy_queries = ProxyQueryService::default();
    let backup = StartingBackup::new(&context)?;
    backup.prepare_directory().context("--backup-to")?;
    let left_actors = left_actors.context("read the list of opened actors")?;
    let app = parts::start_app(&joined);
    let disk = parts::watch_disk(&joined);
    let setup = ActorSetup {
        app: app.clone(),
        left_actors,
        handover,
        disk: disk.clone(),
        clock: starting.clock.clone(),
        max_clock_offset: joined.max_clock_offset(),
        host_lease: joined.host_lease(),
        neighbours: joined.neighbours.clone(),
    };
    let actors = StartingActors::new(&context, owners, setup);
    let registry = ServiceRegistry::start(
        parts::registry_context(&joined, disk.clone()),
        parts::registry_settings(&joined)?,
    );
    let pubsub = StartingPubsub::new(&context, resources.clone(), actors.handle());
    let workflows = StartingWorkflows::new(&context, resources.clone());
    let caches = callboard_ingress_server::CacheService::register(&actors.handle());
    let pod_cache = Arc::new(super::readiness::pod_status::PodCache::default());

    // 2. The handlers for the calls of other nodes.
    let handlers = quota_counts.serve_peers(PeerHandlers::new());
    let handlers = proxy_queries.serve_peers(handlers);
    let handlers = actors.serve_peers(handlers);
    let handlers = registry.serve_peers(handlers);
    let handlers = backup.serve_peers(handlers);
    let handlers = pubsub.serve_peers(handlers);
    let handlers = workflows.serve_peers(handlers);
    let handlers =
        configuration_stores::serve_peers(handlers, resources.clone(), config.namespace.clone());
    let handlers = app_inventory::serve_peers(
        handlers,
        config.clone(),
        resources.clone(),
        pubsub.subscriber(),
    );
    let handlers = statistics::serve_peers(handlers, app.stats());
    let handlers = callboard_api::past_events::serve_peers(handlers, tasks.problems().clone());
    let kubernetes = config.secrets.kubernetes.clone();
    let handlers = pod_cache.clone().serve_peers(handlers, kubernetes, tasks);

    // 3. The node accepts links, and gossips. From here on, other nodes rely on it.
    let member = starting.serve(handlers)?;
    let gossip = &member.gossip;
    let queries = &member.queries;

    // 4. The parts and tasks that follow the cluster.
    pod_cache.connect(gossip.view());
    registry.connect_gossip(gossip.view());
    let group_owners = Box::new(RegistryGroupOwners(registry.names().clone()));
    let blocks = BuildingBlocks {
        pubsub: pubsub.start(gossip, queries, app.clone(), group_owners),
        workflows: workflows.start(gossip, queries, actors.handle()),
        backup: backup.start(gossip, queries),
        actors: actors.handle(),
        registry,
        app,
        proxy_queries,
        caches,
    };
    start_block_tasks(&member, &blocks);
    let updates = member.start_tasks(disk, parts::problem_lister(&blocks));
    actors.start(gossip, queries, updates);

    Ok(WiredNode {
        member,
        blocks,
        quota_counts,
    })
}

/// Starts the tasks that connect parts which do not know each other.
fn start_block_tasks(member: &ClusterMember, blocks: &BuildingBlocks) {
    let ClusterMember {
        joined, queries, ..
    } = member;
    let BuildingBlocks {
        app,
        actors,
        registry,
        ..
    } = blocks;
    let tasks = joined.tasks();

    let notices = statistics::announce_notable_traces(
        app.stats().clone(),
        queries.clone(),
        joined.meta.clone(),
        tasks.clone(),
    );
    tasks.spawn(TaskKind::Service, "kept-traces", notices);

    let claims = type_claims::follow(
        joined.local.config.clone(),
        registry.names().clone(),
        app.clone(),
        tasks.clone(),
    );
    tasks.spawn(TaskKind::Service, "type-claims", claims);

    let set_hold = adapters::hold_setter(actors.clone());
    let restores = restore_watch::follow(
        registry.clone(),
        joined.groups().clone(),
        set_hold,
        tasks.clone(),
    );
    tasks.spawn(TaskKind::Service, "restore", restores);
}

/// Lets this node invoke the apps of other nodes and the services of the registry, and lets other
/// nodes invoke its app.
pub fn start_invoker(node: &NodeContext) -> anyhow::Result<ServiceInvoker> {
    let ClusterMember { joined, gossip, .. } = &node.cluster;
    let config = &node.config;
    let peers = &joined.local.peers;
    let invoker = ServiceInvoker::start(
        config,
        node.app().clone(),
        node.resources.clone(),
        node.tasks(),
    );

    let machine = CallerMachine::new(
        joined.advertised_ip(),
        &rustix::system::uname().nodename().to_string_lossy(),
    );
    invoker.connect_remote_apps(RemoteApps::new(
        joined.node(),
        machine,
        joined.cluster()?,
        gossip.view(),
        peers,
        node.tasks(),
    ));

    let directory_for = |caller: &str| {
        ServiceDirectory::new(
            node.blocks.registry.clone(),
            config.registry.scope.clone(),
            caller.to_owned(),
        )
    };
    invoker.connect_services([&*config.app_id, INGRESS_APP].map(directory_for));

    peers.serve_requests(Arc::new(AppService {
        invoker: invoker.clone(),
        max_body_bytes: config.http.max_body,
    }));
    Ok(invoker)
}
