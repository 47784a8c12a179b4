//! Builds the contexts, settings and shared parts (the app channel and the disk monitor) that the
//! building blocks get from the node. The parent module decides in which order they start.

use callboard_api::BuildingBlocks;
use callboard_app::metrics::AppCalls;
use callboard_app::{AppChannel, ChannelLimits, known_routes};
use callboard_base::problems::NodeProblems;
use callboard_cluster::joined_node::JoinedNode;
use callboard_cluster::local_node::ProcessContext;
use callboard_cluster::status::ProblemLister;
use callboard_network::block_context::BlockContext;
use callboard_os::disk_space::DiskMonitor;
use callboard_registry_core::cluster::EngineCluster;
use callboard_registry_core::{RegistrySettings, SidecarCaller};
use callboard_registry_server::RegistryContext;

/// Collects the handles that all building blocks share.
pub fn block_context(joined: &JoinedNode) -> anyhow::Result<BlockContext> {
    Ok(BlockContext {
        node: joined.node(),
        cluster: joined.cluster()?,
        recovery_generation: joined.local.peers.identity().recovery_generation,
        config: joined.local.config.clone(),
        groups: joined.groups().clone(),
        meta: joined.meta.clone(),
        links: joined.links.clone(),
        tasks: joined.tasks().clone(),
    })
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
    .with_call_timeouts(joined.local.process.resources.clone())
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
    // The app hosts no type before its claim is decided.
    app.grant_types(callboard_app::TypeGrants::Decided(Default::default()));
    app
}

pub fn watch_disk(joined: &JoinedNode) -> DiskMonitor {
    let groups = joined.groups().clone();
    let disk = DiskMonitor::watch(
        joined.local.dir.clone(),
        move |plan| groups.compaction_debt(plan),
        joined.tasks(),
    );
    if joined.local.config.lacks_data_dir {
        disk.mark_missing();
    }
    disk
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
        view: std::sync::OnceLock::new(),
        tasks,
        shutdown: shutdown.graceful,
        accounts: joined.local.config.registry.accounts.clone(),
        disk,
        trusted_proxies: joined.local.config.registry.proxies,
        calls_instances: joined.local.config.registry.calls_instances,
        is_configuration_open: joined.local.config.registry.is_configuration_open,
        app: SidecarCaller {
            namespace: joined.local.config.namespace.clone(),
            app_id: joined.local.config.app_id.clone(),
        },
        wants_name_owners: joined.local.config.wants_name_owners,
        enrolled_role: joined.local.config.enrolled_role(),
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

/// Returns a function that derives problems from the statistics of the building blocks.
pub fn problem_lister(blocks: &BuildingBlocks) -> ProblemLister {
    let pubsub = blocks.pubsub.clone();
    let backup = blocks.backup.continuous.clone();
    Box::new(move |problems: &NodeProblems| {
        pubsub.update_problems(problems);
        if let Some(backup) = &backup {
            backup.list_problems(problems);
        }
    })
}
