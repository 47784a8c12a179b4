//! Metrics that are computed when a client reads the page, from the node's store, actors, links and
//! gossip.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use callboard_actors::PartitionOwners;
use callboard_actors_core::mailbox::MailboxCounts;
use callboard_admin::topics::{ConsumerGroupLine, TopicLine, TopicList};
use callboard_base::clock;
use callboard_base::problems::ProblemKind;
use callboard_cluster::shared_store::SharedStore;
use callboard_cluster::status::{ClusterSummary, group_name};
use callboard_cluster::{ClusterMember, STORE};
use callboard_network::gossip::GossipHandle;
use callboard_network::mtls::{RenewalCounters, SecuredLinks};
use callboard_network::peer::LinkCounts;
use callboard_os::disk_space::{directory_size, free_bytes};
use callboard_pubsub_server::broker::Broker;
use callboard_raft::{GroupStatus, ReplicaRole};
use callboard_registry_core::keys::RegistryTable;
use callboard_resources::ResourceMetadata;
use callboard_telemetry::metrics::{Metrics, computed, computed_by};
use callboard_types::GroupId;
use callboard_workflow_server::Workflows;
use prometheus::proto::MetricFamily;
use prometheus::proto::MetricType::{COUNTER, GAUGE};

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

/// Returns the metrics of the topic shards that this node owns. The figure of a whole topic is the
/// sum, or for an age the maximum, over all nodes.
fn topic_metrics(broker: &Broker, dropped_in_memory: u64) -> Vec<MetricFamily> {
    let TopicList { topics, .. } = broker.owned_topics();
    let counts = broker.counts();
    let now = clock::wall().as_micros();

    let total = |name: &str, help: &str, count: u64| computed(COUNTER, name, help, count as f64);
    let totals = [
        total(
            "callboard_pubsub_dead_letters_total",
            "Events that went to a dead letter topic.",
            counts.dead_letters,
        ),
        total(
            "callboard_pubsub_parkings_total",
            "Events that were parked.",
            counts.parked,
        ),
        total(
            "callboard_pubsub_dropped_total",
            "Events that are gone although a group has not handled them.",
            counts.dropped + dropped_in_memory,
        ),
    ];

    let mut families = topic_gauges(&topics);
    families.extend(consumer_group_gauges(&topics, now));
    families.extend(totals);
    families
}

fn topic_labels(line: &TopicLine) -> [(&'static str, String); 3] {
    [
        ("namespace", line.namespace.clone()),
        ("component", line.pubsub.clone()),
        ("topic", line.topic.clone()),
    ]
}

fn topic_gauges(topics: &[TopicLine]) -> Vec<MetricFamily> {
    let per_topic = |name: &str, help: &str, value: fn(&TopicLine) -> u64| {
        computed_by(
            GAUGE,
            name,
            help,
            topics
                .iter()
                .map(|line| (topic_labels(line), value(line) as f64)),
        )
    };

    vec![
        per_topic(
            "callboard_pubsub_kept_events",
            "Events that a topic keeps.",
            |line| line.events,
        ),
        per_topic(
            "callboard_pubsub_kept_bytes",
            "Size of the events that a topic keeps.",
            |line| line.bytes,
        ),
        per_topic(
            "callboard_pubsub_retained_events",
            "Kept events that no group needs.",
            |line| line.retained,
        ),
        per_topic(
            "callboard_pubsub_retained_bytes",
            "Size of the retained events.",
            |line| line.retained_bytes,
        ),
        per_topic(
            "callboard_pubsub_delayed_events",
            "Events that wait for their due time.",
            |line| line.delayed,
        ),
        per_topic(
            "callboard_pubsub_next_due_timestamp_seconds",
            "When the next event is due; 0 if none.",
            |line| {
                let due_at = line
                    .next_due_at
                    .as_deref()
                    .and_then(|at| chrono::DateTime::parse_from_rfc3339(at).ok());
                due_at
                    .and_then(|due_at| u64::try_from(due_at.timestamp()).ok())
                    .unwrap_or(0)
            },
        ),
    ]
}

/// Returns the gauges of each consumer group. `now` is in microseconds since the Unix epoch.
fn consumer_group_gauges(topics: &[TopicLine], now: i64) -> Vec<MetricFamily> {
    let per_group = |name: &str, help: &str, value: &dyn Fn(&ConsumerGroupLine) -> f64| {
        let mut samples = Vec::new();
        for line in topics {
            for group in &line.groups {
                let [namespace, component, topic] = topic_labels(line);
                samples.push((
                    [namespace, component, topic, ("group", group.group.clone())],
                    value(group),
                ));
            }
        }
        computed_by(GAUGE, name, help, samples)
    };
    let age = |group: &ConsumerGroupLine| {
        let oldest = group
            .oldest_at
            .as_deref()
            .and_then(|at| chrono::DateTime::parse_from_rfc3339(at).ok());
        oldest.map_or(0.0, |oldest| {
            now.saturating_sub(oldest.timestamp_micros()).max(0) as f64 / 1e6
        })
    };

    vec![
        per_group(
            "callboard_pubsub_lag_events",
            "Events that a group has not handled.",
            &|group| group.lag as f64,
        ),
        per_group(
            "callboard_pubsub_oldest_waiting_seconds",
            "Age of the oldest event that waits; 0 if none.",
            &age,
        ),
        per_group(
            "callboard_pubsub_retrying_events",
            "Events that have failed, and get another attempt.",
            &|group| group.retrying as f64,
        ),
        per_group(
            "callboard_pubsub_parked_events",
            "Events that a group has given up.",
            &|group| group.parked as f64,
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

/// Returns the metrics that the alarms in `deploy/grafana/alarms.yaml` watch: the disk, and the
/// cluster by this node's last survey.
fn health_metrics(member: &ClusterMember) -> Vec<MetricFamily> {
    let gauge = |name: &str, help: &str, value: Option<f64>| {
        computed_by(GAUGE, name, help, value.map(|sample| ([], sample)))
    };
    let summary = member.recent_summary();
    let dir = &member.joined.local.dir;
    let from_summary =
        |count: fn(&ClusterSummary) -> usize| summary.as_ref().map(|summary| count(summary) as f64);
    let disk_space = free_bytes(dir);
    let sync = member.joined.groups().slowest_sync();
    let alarms = member.joined.groups().data_alarms();
    let has_lost_writes =
        alarms.lacks_writes || alarms.has_dropped_writes || !alarms.kept_stores.is_empty();

    vec![
        problem_metrics(member),
        gauge(
            "callboard_lost_writes",
            "1 if this node lacks writes that it had confirmed, or keeps writes that the cluster \
             has lost.",
            Some(f64::from(u8::from(has_lost_writes))),
        ),
        gauge(
            "callboard_nodes_may_fail",
            "Nodes that may fail without loss of service.",
            from_summary(|all| all.may_fail),
        ),
        gauge(
            "callboard_zone_may_fail",
            "1 if any one zone may fail without loss of service. Absent if the storage nodes \
             have no zones.",
            summary
                .as_ref()
                .and_then(|all| all.needed_zones.as_ref())
                .map(|zones| f64::from(u8::from(zones.is_empty()))),
        ),
        gauge(
            "callboard_storage_nodes",
            "Registered storage nodes that do not leave.",
            from_summary(|all| all.storage),
        ),
        gauge(
            "callboard_partitions_without_owner",
            "Partitions of the cluster that have no owner.",
            from_summary(|all| all.unowned.len()),
        ),
        gauge(
            "callboard_copies_behind",
            "Voters on running nodes that lack entries older than two seconds, or do not answer \
             their leaders.",
            from_summary(|all| all.behind),
        ),
        gauge(
            "callboard_log_slowest_sync_seconds",
            "The running sync of the log, or the slowest one of the last 10 to 20 seconds.",
            Some(sync.as_secs_f64()),
        ),
        gauge(
            "callboard_disk_free_bytes",
            "Free space for the data directory.",
            disk_space.map(|(free, _)| free as f64),
        ),
        gauge(
            "callboard_disk_size_bytes",
            "Size of the disk of the data directory.",
            disk_space.map(|(_, all)| all as f64),
        ),
        gauge(
            "callboard_data_bytes",
            "Size of the files of the store.",
            Some(directory_size(&dir.join(STORE)) as f64),
        ),
    ]
}

/// Returns the number of problems of each kind.
///
/// Each kind has a sample, so that an alarm sees the end of a problem. A node without replicas has
/// no samples.
fn problem_metrics(member: &ClusterMember) -> MetricFamily {
    let mut samples = Vec::new();
    if let Some(problems) = member.recent_problems() {
        for kind in ProblemKind::ALL {
            let labels = [
                ("kind", kind.name().to_owned()),
                ("severity", kind.severity().to_owned()),
            ];
            samples.push((
                labels,
                problems
                    .iter()
                    .filter(|entry| entry.problem.kind == *kind)
                    .count() as f64,
            ));
        }
    }

    computed_by(
        GAUGE,
        "callboard_problems",
        "Problems of the whole cluster that the status lists.",
        samples,
    )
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

/// Returns the gauges that have one sample for each replica on this node.
fn replica_metrics(statuses: &[GroupStatus], owners: &PartitionOwners) -> Vec<MetricFamily> {
    let owner = |status: &GroupStatus| match status.group {
        GroupId::Meta => None,
        GroupId::Partition(partition) => owners.get(partition),
    };
    let partition = |status: &GroupStatus| ("partition", group_name(status.group));
    let per_replica = |name, help, value: &dyn Fn(&GroupStatus) -> Option<f64>| {
        computed_by(
            GAUGE,
            name,
            help,
            statuses
                .iter()
                .filter_map(|status| Some(([partition(status)], value(status)?))),
        )
    };
    let roles = statuses.iter().map(|status| {
        (
            [
                partition(status),
                ("role", role_name(status.role).to_owned()),
            ],
            1.0,
        )
    });

    vec![
        computed_by(
            GAUGE,
            "callboard_partition_role",
            "1, with the replica's role in its group as a label.",
            roles,
        ),
        per_replica(
            "callboard_partition_epoch",
            "The epoch in which this node is the partition's owner.",
            &|status| Some(owner(status)?.serving_state().ok()?.epoch().0 as f64),
        ),
        per_replica(
            "callboard_partition_applied_index",
            "The last log entry that the replica has applied.",
            &|status| Some(status.applied as f64),
        ),
        per_replica(
            "callboard_partition_lease_age_seconds",
            "Time since a quorum last answered this node, where it is the group's leader.",
            &|status| {
                Some(
                    status
                        .quorum_ack
                        .filter(|_| status.is_leader())?
                        .as_secs_f64(),
                )
            },
        ),
        per_replica(
            "callboard_partition_lag_entries",
            "Entries that the slowest copy lacks, on the leader.",
            &|status| {
                let lag = status
                    .members
                    .keys()
                    .filter_map(|replica| status.lag(*replica))
                    .max();
                Some(lag.filter(|_| status.is_leader())? as f64)
            },
        ),
        per_replica(
            "callboard_partition_queue_depth",
            "Calls that wait for a turn at this node.",
            &|status| Some(owner(status)?.counts()?.waiting as f64),
        ),
    ]
}

const fn role_name(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Leader => "leader",
        ReplicaRole::Candidate => "candidate",
        ReplicaRole::Follower => "follower",
        ReplicaRole::Learner => "learner",
    }
}

fn link_metrics(count: LinkCounts) -> Vec<MetricFamily> {
    let counters = [
        (
            "frames_sent",
            "Frames sent to other nodes.",
            count.frames_sent,
        ),
        (
            "frames_received",
            "Frames received from other nodes.",
            count.frames_received,
        ),
        (
            "batches_sent",
            "Messages sent, each with one or more frames.",
            count.batches_sent,
        ),
        (
            "batches_received",
            "Messages received, each with one or more frames.",
            count.batches_received,
        ),
        (
            "bytes_sent",
            "Bytes in the frames sent to other nodes.",
            count.bytes_sent,
        ),
        (
            "bytes_received",
            "Bytes in the frames received from other nodes.",
            count.bytes_received,
        ),
        (
            "links_dialled",
            "Links that this node has opened.",
            count.links_dialled,
        ),
        (
            "reconnects",
            "Links that this node has opened in place of a lost one.",
            count.reconnects,
        ),
        (
            "dials_failed",
            "Attempts to open a link that failed.",
            count.dials_failed,
        ),
        (
            "links_accepted",
            "Links that other nodes have opened to this one.",
            count.links_accepted,
        ),
        (
            "strangers",
            "Links refused by either node, since the other one is not of its cluster.",
            count.strangers,
        ),
        (
            "links_too_many",
            "Connections and links refused because of a limit.",
            count.links_too_many,
        ),
        (
            "links_lost",
            "Links that ended without being closed.",
            count.links_lost,
        ),
        (
            "calls_busy",
            "Calls of other nodes refused since too many were in progress.",
            count.calls_busy,
        ),
        (
            "calls_not_sent",
            "Calls to other nodes that were not sent.",
            count.calls_not_sent,
        ),
        (
            "calls_lost",
            "Calls to other nodes whose link ended before the answer.",
            count.calls_lost,
        ),
        (
            "calls_timed_out",
            "Calls to other nodes without an answer in time.",
            count.calls_timed_out,
        ),
        (
            "violations",
            "Frames that broke the protocol.",
            count.violations,
        ),
    ];

    let counter = |(name, help, value)| {
        computed(
            COUNTER,
            &format!("callboard_peer_{name}_total"),
            help,
            value as f64,
        )
    };
    counters.map(counter).into()
}

/// Returns the metrics of the node's own certificate. Without encrypted links there is none.
fn certificate_metrics(secured: Option<&SecuredLinks>) -> Vec<MetricFamily> {
    let counter = |name: &str, help: &str, count: fn(&RenewalCounters) -> u64| {
        let count = secured.map(|secured| ([], count(secured.renewals()) as f64));
        computed_by(
            COUNTER,
            &format!("dapr_runtime_mtls_{name}_total"),
            help,
            count,
        )
    };

    // A certificate that is not valid now counts as one that has expired.
    let expires_at = |secured: &SecuredLinks| {
        secured
            .material()
            .expires_at(clock::wall())
            .map_or(0, |end| end.as_micros())
    };
    let expires_at = secured.map(|secured| ([], expires_at(secured) as f64 / 1e6));
    let expiry_help =
        "When the certificate of this node's links expires, in Unix time; 0 if it is not valid.";

    vec![
        computed_by(
            GAUGE,
            "callboard_certificate_expiry_timestamp_seconds",
            expiry_help,
            expires_at,
        ),
        counter("init", "1 if links to other nodes are encrypted.", |_| 1),
        counter(
            "workload_cert_rotated",
            "How often the node has replaced its certificate.",
            |renewals| renewals.done.load(Ordering::Relaxed),
        ),
        counter(
            "workload_cert_rotated_fail",
            "Failed attempts to check or replace the certificate.",
            |renewals| renewals.failed.load(Ordering::Relaxed),
        ),
    ]
}

fn gossip_metrics(gossip: &GossipHandle) -> Vec<MetricFamily> {
    let count = gossip.counters();
    let counters = [
        ("datagrams_sent", "Datagrams sent.", &count.datagrams_sent),
        (
            "datagrams_received",
            "Datagrams received.",
            &count.datagrams_received,
        ),
        (
            "bytes_sent",
            "Bytes of the datagrams sent.",
            &count.bytes_sent,
        ),
        (
            "bytes_received",
            "Bytes of the datagrams received.",
            &count.bytes_received,
        ),
        (
            "messages_received",
            "Valid messages received from other nodes.",
            &count.messages_received,
        ),
        (
            "send_failed",
            "Datagrams that the network refused.",
            &count.send_failed,
        ),
        (
            "forged",
            "Datagrams of strangers or of another cluster.",
            &count.forged,
        ),
        (
            "stale",
            "Datagrams whose time differs from this node's clock by minutes.",
            &count.stale,
        ),
        (
            "malformed",
            "Datagrams that are not gossip, or exceed a limit.",
            &count.malformed,
        ),
        (
            "ignored",
            "Nodes in messages that were ignored, as there are too many unknown ones.",
            &count.ignored,
        ),
        (
            "restarts",
            "Times that gossip has ended by itself and was started again.",
            &count.restarts,
        ),
    ];
    let counters = counters.map(|(name, help, value)| {
        computed(
            COUNTER,
            &format!("callboard_gossip_{name}_total"),
            help,
            value.load(Ordering::Relaxed) as f64,
        )
    });

    let view = gossip.view().borrow().clone();
    let up = view
        .nodes()
        .filter(|report| view.is_up(report.node))
        .count();
    let up = computed(
        GAUGE,
        "callboard_nodes_up",
        "Nodes that are up by gossip, this one included.",
        up as f64,
    );
    counters.into_iter().chain([up]).collect()
}
