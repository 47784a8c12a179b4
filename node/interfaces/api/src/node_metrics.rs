//! Metrics that are computed when a client reads the page, from the node's store, actors, links and
//! gossip.

mod cluster;
mod network;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_actors::PartitionOwners;
use callboard_actors_core::mailbox::MailboxCounts;
use callboard_cluster::ClusterMember;
use callboard_cluster::shared_store::SharedStore;
use callboard_registry_core::keys::RegistryTable;
use callboard_resources::ResourceMetadata;
use callboard_telemetry::metrics::{Metrics, computed, computed_by};
use callboard_workflow_server::Workflows;
use cluster::{health_metrics, replica_metrics};
use network::{certificate_metrics, gossip_metrics, link_metrics};
use prometheus::proto::MetricFamily;
use prometheus::proto::MetricType::{COUNTER, GAUGE};
use topics::topic_metrics;

use super::context::NodeContext;

/// Adds the metrics of a running node.
pub fn register(metrics: &Metrics, node: &Arc<NodeContext>) {
    node.actors.register_metrics(metrics);
    node.app().metrics().register(metrics);
    node.app().stats().register(metrics);
    node.components.register(metrics);
    node.publishes.register(metrics);
    node.workflow_operations.register(metrics);
    node.workflows.register_metrics(metrics);
    node.subscriber.counts().register(metrics);

    let node = node.clone();
    metrics.compute(move || {
        let current = node.resources.current();
        let namespace = |name: &str| {
            let resiliency = current
                .resiliencies
                .iter()
                .find(|metadata| metadata.name == name);
            resiliency
                .map(|metadata| metadata.namespace.clone())
                .unwrap_or_default()
        };
        let policies = current
            .executors
            .iter()
            .flat_map(|executors| executors.metrics(namespace))
            .collect();

        let links = link_metrics(node.cluster.joined.local.peers.counters());
        let gossip = gossip_metrics(&node.cluster.gossip);
        let certificate = certificate_metrics(node.cluster.joined.local.peers.secured().as_ref());
        [
            store_and_actors(&node),
            links,
            certificate,
            gossip,
            policies,
            resource_metrics(&node),
            registry_metrics(&node),
        ]
        .concat()
    });
}

/// Returns the metrics of the shared store and its actors while this process has it open, else of
/// the node's own store.
fn store_and_actors(node: &NodeContext) -> Vec<MetricFamily> {
    let store = node.shared.as_ref().and_then(SharedStore::node);
    let store_blocks = node.store_blocks.borrow().upgrade();
    let (member, owners, broker, workflows) = match store.as_ref().zip(store_blocks.as_ref()) {
        Some((store, blocks)) => (
            &store.member,
            blocks.actors.owners(),
            &blocks.broker,
            &blocks.workflows,
        ),
        None => (
            &node.cluster,
            node.actors.owners(),
            &node.broker,
            &node.workflows,
        ),
    };

    let log = log_metrics(member, workflows);
    let actors = actor_metrics(node, owners);
    let replicas = replica_metrics(&member.joined.groups().statuses(), owners);
    let topics = topic_metrics(broker, node.subscriber.dropped_in_memory());
    [
        log,
        actors,
        replicas,
        health_metrics(member),
        backup_metrics(node),
        topics,
    ]
    .concat()
}

/// Returns the counters of the log writer and of workflow commits.
fn log_metrics(member: &ClusterMember, workflows: &Workflows) -> Vec<MetricFamily> {
    let log = member.joined.groups().writer_stats();
    let counters = [
        (
            "callboard_log_syncs_total",
            "Commits that the log has synced to disk.",
            log.syncs,
        ),
        (
            "callboard_log_writes_total",
            "Appends, votes and truncations in the log's commits.",
            log.writes,
        ),
        (
            "callboard_log_entries_total",
            "Entries in the log's commits.",
            log.entries,
        ),
        (
            "callboard_log_bytes_total",
            "Bytes in the log's commits.",
            log.bytes,
        ),
        (
            "callboard_log_sync_microseconds_total",
            "Time that the log's commits took.",
            log.sync_micros,
        ),
        (
            "callboard_workflow_commits_total",
            "Steps of workflows that this node has committed.",
            workflows.commits(),
        ),
    ];

    counters
        .map(|(name, help, value)| computed(COUNTER, name, help, value as f64))
        .into()
}

/// Returns the gauges of the node and of the actors that it owns or hosts.
fn actor_metrics(node: &NodeContext, owners: &PartitionOwners) -> Vec<MetricFamily> {
    let all = owners.all();
    let sum = |count: fn(MailboxCounts) -> usize| {
        all.iter()
            .filter_map(|owner| owner.counts())
            .map(count)
            .sum::<usize>() as f64
    };
    let owned = all.iter().filter(|owner| owner.is_serving()).count() as f64;
    let moves = node.cluster.moves.count() as f64;

    let gauges = [
        (
            "callboard_actors_active",
            "Activations whose owner is this node.",
            sum(|counts| counts.activations),
        ),
        (
            "callboard_turns_running",
            "Turns that run, where this node is the owner.",
            sum(|counts| counts.running),
        ),
        (
            "callboard_partitions_owned",
            "Partitions whose owner is this node.",
            owned,
        ),
        (
            "callboard_tasks",
            "Tasks that this node runs.",
            node.tasks().count() as f64,
        ),
        (
            "callboard_moves_in_flight",
            "Groups of the cluster that are being moved to other nodes.",
            moves,
        ),
        (
            "callboard_clock_off_microseconds",
            "How far this node's clock is off, if that is too far for an owner; otherwise 0.",
            node.cluster.clock.off_by() as f64,
        ),
    ];
    let gauges = gauges.map(|(name, help, value)| computed(GAUGE, name, help, value));

    let mut waiting: BTreeMap<Arc<str>, usize> = BTreeMap::new();
    for (actor_type, calls) in all.iter().flat_map(|owner| owner.waiting_by_type()) {
        *waiting.entry(actor_type).or_default() += calls;
    }
    gauges
        .into_iter()
        .chain(actor_type_metrics(node, waiting))
        .collect()
}

/// Returns the gauges by actor type. `waiting` has the number of waiting calls of each type.
fn actor_type_metrics(node: &NodeContext, waiting: BTreeMap<Arc<str>, usize>) -> [MetricFamily; 3] {
    let by_type = |name, help, counts: BTreeMap<Arc<str>, usize>| {
        let counts = counts
            .into_iter()
            .map(|(actor_type, count)| ([("actor_type", actor_type.to_string())], count as f64));
        computed_by(GAUGE, name, help, counts)
    };
    let hosted = node
        .actors
        .active_counts()
        .into_iter()
        .map(|(actor_type, count)| (actor_type.into(), count));

    [
        by_type(
            "callboard_hosted_actors",
            "Active actors in this node's app.",
            hosted.collect(),
        ),
        by_type(
            "dapr_runtime_actor_pending_actor_calls",
            "Calls that wait for a turn at this node.",
            waiting,
        ),
        by_type(
            "dapr_runtime_actor_timers",
            "Timers of the actors in this node's app.",
            node.actors.timers(),
        ),
    ]
}

/// Returns the age of the last backup. A node without `--backup-to` has no sample.
fn backup_metrics(node: &NodeContext) -> Vec<MetricFamily> {
    let help = "Age of the last good backup. Until the node knows one, the time since its start.";
    let age = node
        .backup
        .as_ref()
        .map(|backup| ([], backup.age().as_secs_f64()));
    vec![computed_by(
        GAUGE,
        "callboard_backup_age_seconds",
        help,
        age,
    )]
}

/// Returns the metrics of the resource files that the node has read.
fn resource_metrics(node: &NodeContext) -> Vec<MetricFamily> {
    let resources = node.resources.current();
    let labels = |metadata: &ResourceMetadata| {
        [
            ("name", metadata.name.clone()),
            ("namespace", metadata.namespace.clone()),
        ]
    };
    let policies = resources
        .resiliencies
        .iter()
        .map(|metadata| (labels(metadata), 1.0));

    let stores = resources
        .stores
        .iter()
        .chain(&resources.locks)
        .chain(&resources.configurations);
    let mut components: BTreeMap<&str, usize> = BTreeMap::new();
    for kind in stores
        .map(|store| store.kind.as_str())
        .chain(resources.secrets.names().map(|(_, kind)| kind))
    {
        *components.entry(kind).or_default() += 1;
    }
    for binding in &resources.bindings {
        *components.entry(&binding.kind).or_default() += 1;
    }

    let loaded = "Components that the node has read.";
    let ready = "Components that apps can use.";
    let broken = "Resources, of any kind, that the node cannot use at the moment.";
    let faulty = resources.faulty.iter().map(|((component, name), count)| {
        let labels = [
            ("component", component.clone()),
            ("reason", "init".to_owned()),
            ("componentName", name.clone()),
        ];
        (labels, *count as f64)
    });
    let all = components.values().sum::<usize>() as f64;
    let by_type = components
        .iter()
        .map(|(kind, count)| ([("component", (*kind).to_owned())], *count as f64));

    vec![
        computed(COUNTER, "dapr_runtime_component_loaded", loaded, all),
        computed_by(COUNTER, "dapr_runtime_component_init_total", ready, by_type),
        computed_by(
            COUNTER,
            "dapr_runtime_component_init_fail_total",
            broken,
            faulty,
        ),
        computed_by(
            COUNTER,
            "dapr_resiliency_loaded",
            "Resiliency resources that the node has read.",
            policies,
        ),
    ]
}

/// Returns the sizes of the whole service registry. The metrics have the names of ServiceComb's
/// service center.
fn registry_metrics(node: &NodeContext) -> Vec<MetricFamily> {
    let rows = node.registry.rows();
    let table_gauge = |name: &str, help: &str, table| {
        let counts = rows.count_by_domain(table).into_iter();
        computed_by(
            GAUGE,
            name,
            help,
            counts.map(|(domain, count)| ([("domain", domain)], count as f64)),
        )
    };

    vec![
        table_gauge(
            "service_center_db_service_total",
            "Versions of registered services.",
            RegistryTable::Service,
        ),
        table_gauge(
            "service_center_db_instance_total",
            "Registered instances.",
            RegistryTable::Instance,
        ),
        table_gauge(
            "service_center_db_schema_total",
            "Contracts of registered services.",
            RegistryTable::Schema,
        ),
    ]
}
