//! The handlers of the cluster API for the cluster itself: its status, nodes and partitions, the
//! draining and removal of nodes, recovery, and the rotation of keys and tokens.
//!
//! Each node can respond for the whole cluster, from a *survey*: the reports that it collects from
//! all nodes. The response names the nodes that are up but unresponsive. `listing` converts a
//! survey to the API's types.

mod listing;

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_admin::cluster::{
    BackupAge, DepartureAnswer, KeysAnswer, ListedProblem, MovesAnswer, NodeTally, NodesAnswer,
    PartitionTally, PartitionsAnswer, RecoveryAnswer, RecoveryNode, ReplicasAnswer, StatusAnswer,
    SurvivingCopy,
};
use callboard_admin::parameters::AcceptedLoss;
use callboard_admin::requests::{
    CheckReady, DrainNode, GetReplicas, GetStatus, LeaveCluster, ListMoves, ListNodes,
    ListPartitions, RecoverCluster, RemoveNode, RotateKeys, RotateTokens, SetReplicas,
    SplitPartitions,
};
use callboard_backup::continuous_backup::{self, BackupReport};
use callboard_cluster::departure::{Error, RemainingData};
use callboard_cluster::disk_usage::DiskUsageQuery;
use callboard_cluster::replica_count::{self, ReplicaProgress};
use callboard_cluster::shared_store::SharedStore;
use callboard_cluster::status::{ClusterProblem, ClusterSurvey, NodeState};
use callboard_cluster::{SHARED_STORE, SLOW_SYNC, keyring, operators, partition_count, recovery};
use callboard_handler::NodePhase;
use callboard_handler::errors::try_later;
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::meta::StoredRole;
use callboard_types::NodeId;
use callboard_util::human::rfc3339;
use listing::{group_label, listed_group, listed_move, listed_node, node_mention, transfers};

use crate::context::NodeContext;

/// How long `ready` tries before it returns 503.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn status(node: &NodeContext, _: GetStatus) -> Result<StatusAnswer, ApiError> {
    let backups = continuous_backup::collect_reports(&node.cluster.queries);
    let (survey, backups) = futures_util::future::join(node.cluster.survey(), backups).await;
    let summary = survey.summary();
    let backups: Vec<_> = continuous_backup::summarize(backups)
        .into_iter()
        .map(backup_age)
        .collect();
    let problems = problems(node, &survey).await;
    let settings = survey.state.settings.as_ref();

    Ok(StatusAnswer {
        cluster: survey.state.cluster.map(|id| id.to_string()),
        name: settings.map(|settings| settings.name.clone()),
        generation: survey.state.recovery_generation,
        mtls: node.cluster.joined.local.peers.is_encrypted(),
        protocol: survey.state.protocol,
        node: node_mention(&survey, survey.local_node),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        nodes: NodeTally {
            storage: summary.storage,
            gateways: summary.gateways,
            enrolled: summary.enrolled,
            revoked: summary.revoked,
            up: summary.up,
            leaving: summary.leaving,
            down: summary.down,
        },
        partitions: PartitionTally {
            total: summary.partitions,
            splitting_to: (summary.target_partitions > summary.partitions)
                .then_some(summary.target_partitions),
            unowned: summary.unowned.iter().copied().map(group_label).collect(),
            without_quorum: summary
                .without_quorum
                .iter()
                .copied()
                .map(group_label)
                .collect(),
        },
        replicas: settings.map(|settings| settings.replicas),
        ephemeral: settings.is_some_and(|settings| settings.ephemeral),
        shared_store: summary.storage == 1
            && survey.nodes().iter().any(|line| line.has_shared_store),
        moves: summary.moves,
        transfers: transfers(&survey),
        may_fail: summary.may_fail,
        zone_may_fail: summary.needed_zones.as_ref().map(Vec::is_empty),
        needed_zones: summary.needed_zones,
        may_stop: summary.may_stop && summary.unowned.is_empty(),
        backups,
        problems,
    })
}

async fn problems(node: &NodeContext, survey: &ClusterSurvey) -> Vec<ListedProblem> {
    let to_listed = |ClusterProblem { node, problem }| ListedProblem {
        kind: problem.kind.name().to_owned(),
        severity: problem.kind.severity().to_owned(),
        node: node.map(|node| node_mention(survey, node)),
        subject: problem.subject,
        what: problem.what,
        advice: problem.advice,
        since: problem.since.map(rfc3339).unwrap_or_default(),
        count: problem.count,
    };

    node.cluster
        .problems(survey)
        .await
        .into_iter()
        .map(to_listed)
        .collect()
}

fn backup_age(report: BackupReport) -> BackupAge {
    let age_seconds = report.age.map(|age| age.as_secs());
    BackupAge {
        to: report.to,
        encrypted: report.is_encrypted,
        age_seconds,
        full_percent: report.base_percent,
    }
}

pub async fn nodes(node: &NodeContext, request: ListNodes) -> Result<NodesAnswer, ApiError> {
    let sizes = async {
        if request.sizes {
            node.cluster
                .queries
                .query_members(&DiskUsageQuery)
                .await
                .responses
        } else {
            BTreeMap::new()
        }
    };
    let (survey, sizes) = futures_util::future::join(node.cluster.survey(), sizes).await;

    let summary = survey.summary();
    let lines: Vec<_> = survey
        .nodes()
        .iter()
        .map(|line| listed_node(&survey, line, &sizes))
        .collect();
    let problems = problems(node, &survey).await;

    Ok(NodesAnswer {
        nodes: lines,
        storage_nodes: summary.storage,
        may_fail: summary.may_fail,
        problems,
    })
}

pub async fn partitions(
    node: &NodeContext,
    _: ListPartitions,
) -> Result<PartitionsAnswer, ApiError> {
    let survey = node.cluster.survey().await;
    let lines: Vec<_> = survey
        .partitions()
        .iter()
        .map(|line| listed_group(&survey, line))
        .collect();
    let unresponsive: Vec<_> = survey
        .unresponsive
        .iter()
        .map(|node| node_mention(&survey, *node))
        .collect();
    let meta = listed_group(&survey, &survey.meta());
    let registry = survey.registry().map(|line| listed_group(&survey, &line));

    Ok(PartitionsAnswer {
        partitions: lines,
        meta,
        registry,
        silent: unresponsive,
    })
}

pub async fn split_partitions(
    node: &NodeContext,
    request: SplitPartitions,
) -> Result<(), ApiError> {
    partition_count::set(&node.cluster.joined.meta, request.count)
        .await
        .map_err(|error| match error {
            partition_count::Error::Rejected(_) => ApiError::bad_request(format_args!("{error}")),
            partition_count::Error::Fewer(_) => ApiError::new(ApiCode::Conflict, error.to_string()),
            partition_count::Error::NoLeader(_) => {
                ApiError::new(ApiCode::Unavailable, error.to_string())
            }
        })
}

pub async fn moves(node: &NodeContext, _: ListMoves) -> Result<MovesAnswer, ApiError> {
    let survey = node.cluster.survey().await;
    let lines: Vec<_> = survey
        .moves()
        .iter()
        .map(|line| listed_move(&survey, line))
        .collect();
    Ok(MovesAnswer {
        moves: lines,
        transfers: transfers(&survey),
    })
}

/// Succeeds if the node's replicas are ready and the owner of a partition proves that it serves.
pub async fn ready(node: &NodeContext, _: CheckReady) -> Result<(), ApiError> {
    match *node.phase.borrow() {
        NodePhase::Starting => return Err(try_later("the node is starting")),
        NodePhase::Draining => return Err(try_later("the node is stopping")),
        NodePhase::Outbound | NodePhase::Ready => {}
    }

    // With the shared store, this node is a gateway, and the replicas of this process belong to the
    // store's node.
    let unready = async {
        match &node.shared {
            Some(shared) => shared.unready_reason(READY_TIMEOUT).await,
            None => node.cluster.unready_reason(READY_TIMEOUT).await,
        }
    };
    let current_sync = || {
        let store = node.shared.as_ref().and_then(SharedStore::node);
        store
            .as_ref()
            .map_or(&node.cluster, |store| &store.member)
            .joined
            .groups()
            .current_sync()
    };

    match futures_util::future::join(unready, node.blocks.actors.prove_ownership(READY_TIMEOUT))
        .await
    {
        (Some(message), _) => Err(try_later(message)),
        (None, Ok(_)) => Ok(()),
        (None, Err(error)) if current_sync() >= SLOW_SYNC => Err(try_later(format!(
            "the disk of this node hangs or is slow: {error}"
        ))),
        (None, Err(error)) => Err(try_later(error)),
    }
}

pub async fn drain(node: &NodeContext, request: DrainNode) -> Result<DepartureAnswer, ApiError> {
    let wait = Duration::from_secs(request.wait.0);
    let local_id = node.cluster.joined.node().to_string();
    if let Some(other) = request.node.filter(|id| id.as_str() != local_id) {
        return drain_other(node, other.as_str()).await;
    }

    give_up_store(node, wait).await?;
    node.cluster.begin_drain().await.map_err(departure_error)?;
    let remaining = node.cluster.wait_until_drained(wait).await;
    Ok(departure_response(&remaining, remaining.is_empty()))
}

/// Begins to drain another node.
///
/// Refuses a node with a shared store, because only its own process can give up that store.
async fn drain_other(node: &NodeContext, id: &str) -> Result<DepartureAnswer, ApiError> {
    let survey = node.cluster.survey().await;
    let line = survey
        .nodes()
        .into_iter()
        .find(|line| line.node.to_string() == id);
    let line = line
        .ok_or_else(|| ApiError::new(ApiCode::NotFound, "the cluster has no node with this id"))?;

    let is_shared = line.has_shared_store || line.name == SHARED_STORE;
    if is_shared || line.role != StoredRole::Storage || line.state == NodeState::Down {
        let message = "only a storage node that is up and has a store of its own can be drained \
                       from another node";
        return Err(ApiError::new(ApiCode::Conflict, message));
    }

    node.cluster
        .begin_remote_drain(line.node)
        .await
        .map_err(departure_error)?;

    let remaining = RemainingData {
        held: line.holds,
        led: line.leads,
        placed: line.holds,
        turns: 0,
        left: false,
    };
    let is_done = false;
    Ok(departure_response(&remaining, is_done))
}

/// Hands the store that this machine's nodes share to another process.
async fn give_up_store(node: &NodeContext, wait: Duration) -> Result<(), ApiError> {
    match &node.shared {
        Some(shared) => shared.give_up(wait).await.map_err(departure_error),
        None => Ok(()),
    }
}

pub async fn leave(node: &NodeContext, request: LeaveCluster) -> Result<DepartureAnswer, ApiError> {
    let wait = Duration::from_secs(request.wait.0);
    if request
        .node
        .is_some_and(|id| id.as_str() != node.cluster.joined.node().to_string())
    {
        let message = "node is not the id of this node. Send leave to the node that is to leave; \
                       for a dead one, use remove";
        return Err(ApiError::new(ApiCode::Conflict, message));
    }

    give_up_store(node, wait).await?;
    node.cluster
        .begin_leave(node.shutdown().graceful.clone())
        .await
        .map_err(departure_error)?;
    let remaining = node.cluster.wait_until_drained(wait).await;
    Ok(departure_response(&remaining, remaining.left))
}

pub async fn remove(node: &NodeContext, request: RemoveNode) -> Result<DepartureAnswer, ApiError> {
    let wait = Duration::from_secs(request.wait.0);
    let id = request.node.as_str();
    let dead = node
        .cluster
        .joined
        .meta
        .state()
        .nodes
        .keys()
        .copied()
        .find(|member| member.to_string() == id);
    let unknown = || ApiError::new(ApiCode::NotFound, "the cluster has no node with this id");

    let remaining = node.cluster.remove(dead.ok_or_else(unknown)?, wait).await;
    let remaining = remaining.map_err(|error| {
        if matches!(error, Error::Unregistered) {
            unknown()
        } else {
            departure_error(error)
        }
    })?;
    Ok(departure_response(&remaining, remaining.left))
}

pub async fn replicas(node: &NodeContext, _: GetReplicas) -> Result<ReplicasAnswer, ApiError> {
    let ReplicaProgress {
        target: wanted,
        possible,
        partitions,
        changing,
    } = ReplicaProgress::from_state(&node.cluster.joined.meta.state());
    Ok(ReplicasAnswer {
        replicas: wanted,
        possible,
        partitions,
        changing,
    })
}

pub async fn set_replicas(
    node: &NodeContext,
    request: SetReplicas,
) -> Result<ReplicasAnswer, ApiError> {
    let count = request.count;
    if count == 1 && request.accept.as_deref() != Some("one-copy") {
        return Err(ApiError::bad_request(
            "with one copy, a lost disk loses data. If you want that, give --accept-one-copy, or \
             accept=one-copy",
        ));
    }

    replica_count::set(&node.cluster, count)
        .await
        .map_err(|error| match error {
            replica_count::Error::Rejected(_) => ApiError::bad_request(format_args!("{error}")),
            replica_count::Error::NodesDown(_) => {
                ApiError::new(ApiCode::Conflict, error.to_string())
            }
            replica_count::Error::NoLeader(_) => {
                ApiError::new(ApiCode::Unavailable, error.to_string())
            }
        })?;
    replicas(node, GetReplicas {}).await
}

pub async fn recover(
    node: &NodeContext,
    request: RecoverCluster,
) -> Result<RecoveryAnswer, ApiError> {
    let accepted = request.accept == Some(AcceptedLoss::DataLoss);
    let cluster = &node.cluster;
    let losses = if accepted {
        let member = cluster.clone();
        // If the operator's command ends early, the nodes must not stop halfway: some would have
        // begun, others not.
        node.tasks()
            .run_to_completion("recover", Box::pin(async move { member.recover().await }))
            .await
    } else {
        cluster.losses().await
    };
    let losses = losses.map_err(recovery_error)?;

    let state = cluster.joined.meta.state();
    let recovery_node = |id: &NodeId| {
        let record = state.nodes.get(id);
        RecoveryNode {
            id: id.to_string(),
            name: record.map(|record| record.name.clone()),
            address: record.map(|record| record.address.clone()),
        }
    };
    let sole_survivors = losses.alone.iter().map(|(group, (id, _))| SurvivingCopy {
        partition: group_label(*group),
        node: recovery_node(id),
    });

    Ok(RecoveryAnswer {
        begun: accepted,
        generation: losses.recovery_generation,
        lost: losses.lost.iter().map(recovery_node).collect(),
        left: losses.survivors.iter().map(recovery_node).collect(),
        alone: sole_survivors.collect(),
        gone: losses.gone.iter().map(|partition| partition.0).collect(),
    })
}

pub async fn rotate_keys(node: &NodeContext, _: RotateKeys) -> Result<KeysAnswer, ApiError> {
    let version = node.cluster.change_keys().await.map_err(|error| {
        let code = match error {
            keyring::Error::NotEncrypted | keyring::Error::Rejected(_) => ApiCode::Conflict,
            keyring::Error::OutdatedNodes(_)
            | keyring::Error::NoLeader(_)
            | keyring::Error::NotAdopted => ApiCode::Unavailable,
        };
        ApiError::new(code, error.to_string())
    })?;
    Ok(KeysAnswer { version })
}

/// Replaces the tokens of operators. The response does not have the new ones: they are in the files
/// of storage nodes.
pub async fn rotate_tokens(node: &NodeContext, _: RotateTokens) -> Result<(), ApiError> {
    node.cluster
        .operator_tokens
        .rotate()
        .await
        .map_err(|error| {
            let code = match error {
                operators::Error::NotWanted => ApiCode::Conflict,
                operators::Error::Unconfirmed(_) => ApiCode::Unavailable,
            };
            ApiError::new(code, error.to_string())
        })
}

fn recovery_error(error: recovery::Error) -> ApiError {
    let code = match error {
        recovery::Error::Unharmed | recovery::Error::Ephemeral | recovery::Error::NoRegistry(_) => {
            ApiCode::Conflict
        }
        recovery::Error::Unresponsive(_)
        | recovery::Error::InProgress
        | recovery::Error::Refused { .. }
        | recovery::Error::Disk(_) => ApiCode::Unavailable,
    };
    ApiError::new(code, error.to_string())
}

fn departure_response(remaining: &RemainingData, done: bool) -> DepartureAnswer {
    let RemainingData {
        held,
        led,
        placed,
        left,
        ..
    } = *remaining;
    DepartureAnswer {
        done,
        held,
        led,
        placed,
        left,
    }
}

fn departure_error(error: Error) -> ApiError {
    let code = match error {
        Error::LastStorageNode
        | Error::NoSuccessor
        | Error::StillRunning
        | Error::NoMajority
        | Error::Rejected(_) => ApiCode::Conflict,
        Error::NoHealthyTarget | Error::RecentlySeen | Error::Unregistered | Error::NoLeader(_) => {
            ApiCode::Unavailable
        }
    };
    ApiError::new(code, error.to_string())
}
