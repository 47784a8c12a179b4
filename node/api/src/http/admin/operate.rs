//! Requests about the cluster itself, below `/cluster/v1/`: its nodes and partitions, and the removal of nodes.
//!
//! | request | answer |
//! |---|---|
//! | `GET status` | a summary of the cluster, with its problems |
//! | `GET nodes?sizes=true` | all registered nodes: address, role, state, and what they hold; `sizes` adds bytes |
//! | `GET partitions` | all partitions: owner and epoch, leader, and the progress of each replica |
//! | `GET moves` | partitions that are moving: from where, to where, and since when this node knows of it |
//! | `GET ready` | 204 if the copies here count, and an owner that this node reaches commits a command; else 503 and why |
//! | `POST drain?wait=` | moves all replicas to other nodes; 200 at the end, or 202 with the rest after `wait` |
//! | `POST drain?node=` | begins the drain of the storage node with this id; 202 at once, unless it is this node |
//! | `POST recover?accept=data-loss` | gives up the nodes that do not answer; without `accept`, only lists the losses |
//! | `POST keys` | replaces the keys of the links between nodes, and the join token; the answer does not contain them |
//! | `POST leave?node=&wait=` | like `drain`; the node then leaves the cluster and stops. 409 if `node` is another one |
//! | `POST remove?node=&wait=` | like `leave`, for the dead node with this id |
//! | `GET replicas`, `PUT replicas?count=` | the number of copies, and how many partitions lack it; `PUT` does not wait |
//!
//! Each node can answer for the whole cluster. Unknown values are `null`. The answer names the nodes that are up but
//! did not answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_admin::cluster::{BackupAge, ListedNodeDisk, ListedProblem, NodeMention, ReplicasAnswer};
use callboard_backup::continuous_backup::{self, BackupReport};
use callboard_cluster::departure::{Error, RemainingData};
use callboard_cluster::disk_usage::{DiskUsage, DiskUsageQuestion};
use callboard_cluster::replica_count::{self, ReplicaProgress};
use callboard_cluster::shared_store::SharedStore;
use callboard_cluster::status::{
    ClusterProblem, ClusterSurvey, GroupLine, MoveLine, NodeLine, NodeState, ReplicaLine, ReplicaSeat, group_name,
};
use callboard_cluster::{SHARED_STORE, SLOW_SYNC, keyring, operators, recovery};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer, no_content};
use callboard_machine::meta::StoredRole;
use callboard_raft::ReplicaRole;
use callboard_types::{GroupId, NodeId};
use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::{QueryParameters, rfc3339};
use crate::context::{NodeContext, NodePhase};

/// How long `ready` tries before it answers 503.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
/// The default and the longest `wait` of drain and leave. Both go on after the answer.
const WAIT: Duration = Duration::from_secs(300);
const MAX_WAIT: Duration = Duration::from_secs(3_600);

/// Refuses a request whose caller may mean another node than the one on which it would act. `path` is below `/cluster/v1/`.
pub fn check_addressee(path: &[&str], query: &QueryParameters) -> Result<(), ApiError> {
    if matches!(path, ["drain" | "leave" | "remove"]) {
        // An empty or misspelled `node` must not select this node.
        return query.refuse_others(&["node", "wait"]);
    }
    if query.get("node").is_some() {
        return Err(ApiError::bad_request(
            "this request has no parameter node: it is about the whole cluster, or about the node that gets it",
        ));
    }
    Ok(())
}

pub async fn status(node: &Arc<NodeContext>) -> Response<Body> {
    let backups = continuous_backup::reports(&node.cluster.questions);
    let (survey, backups) = futures_util::future::join(node.cluster.survey(), backups).await;
    let summary = survey.summary();
    let backups: Vec<_> = continuous_backup::summarize(backups).into_iter().map(backup_age).collect();
    let problems = problems(node, &survey).await;
    let settings = survey.state.settings.as_ref();
    json_answer(
        json!({
            "cluster": survey.state.cluster.map(|id| id.to_string()),
            "name": settings.map(|settings| &settings.name),
            "generation": survey.state.recovery_generation,
            "mtls": node.cluster.joined.local.peers.is_encrypted(),
            "protocol": survey.state.protocol,
            "node": named(&survey, survey.me),
            "version": env!("CARGO_PKG_VERSION"),
            "nodes": {
                "storage": summary.storage, "gateways": summary.gateways,
                "up": summary.up, "leaving": summary.leaving, "down": summary.down,
            },
            "partitions": {
                "total": summary.partitions,
                "unowned": summary.unowned.iter().copied().map(group_json).collect::<Vec<_>>(),
                "withoutQuorum": summary.without_quorum.iter().copied().map(group_json).collect::<Vec<_>>(),
            },
            "replicas": settings.map(|settings| settings.replicas),
            "ephemeral": settings.is_some_and(|settings| settings.ephemeral),
            "sharedStore": summary.storage == 1 && survey.nodes().iter().any(|line| line.has_shared_store),
            "moves": summary.moves,
            "mayFail": summary.may_fail,
            "zoneMayFail": summary.needed_zones.as_ref().map(Vec::is_empty),
            "neededZones": summary.needed_zones,
            "mayStop": summary.may_stop && summary.unowned.is_empty(),
            "backups": backups,
            "problems": problems,
        })
        .to_string(),
    )
}

async fn problems(node: &NodeContext, survey: &ClusterSurvey) -> Vec<ListedProblem> {
    let listed = |ClusterProblem { node, problem }| ListedProblem {
        kind: problem.kind.name().to_owned(),
        severity: problem.kind.severity().to_owned(),
        node: node.map(|node| named(survey, node)),
        subject: problem.subject,
        what: problem.what,
        advice: problem.advice,
        since: problem.since.map(rfc3339).unwrap_or_default(),
        count: problem.count,
    };
    node.cluster.problems(survey).await.into_iter().map(listed).collect()
}

fn backup_age(report: BackupReport) -> BackupAge {
    let age_seconds = report.age.map(|age| age.as_secs());
    BackupAge { to: report.to, encrypted: report.is_encrypted, age_seconds, full_percent: report.base_percent }
}

pub async fn nodes(node: &Arc<NodeContext>, query: &QueryParameters) -> Response<Body> {
    let sizes = async {
        match query.get("sizes") {
            Some("true") => node.cluster.questions.ask_all(&DiskUsageQuestion).await.answers,
            Some(_) | None => BTreeMap::new(),
        }
    };
    let (survey, sizes) = futures_util::future::join(node.cluster.survey(), sizes).await;
    let summary = survey.summary();
    let lines: Vec<_> = survey.nodes().iter().map(|line| node_json(&survey, line, &sizes)).collect();
    let problems = problems(node, &survey).await;
    let answer = json!({
        "nodes": lines, "storageNodes": summary.storage, "mayFail": summary.may_fail, "problems": problems,
    });
    json_answer(answer.to_string())
}

pub async fn partitions(node: &Arc<NodeContext>) -> Response<Body> {
    let survey = node.cluster.survey().await;
    let lines: Vec<_> = survey.partitions().iter().map(|line| group_line_json(&survey, line)).collect();
    let silent: Vec<_> = survey.silent.iter().map(|node| named(&survey, *node)).collect();
    let meta = group_line_json(&survey, &survey.meta());
    let registry = survey.registry().map(|line| group_line_json(&survey, &line));
    json_answer(json!({ "partitions": lines, "meta": meta, "registry": registry, "silent": silent }).to_string())
}

pub async fn moves(node: &Arc<NodeContext>) -> Response<Body> {
    let survey = node.cluster.survey().await;
    let lines: Vec<_> = survey.moves().iter().map(|line| move_json(&survey, line)).collect();
    json_answer(json!({ "moves": lines }).to_string())
}

pub async fn ready(node: &Arc<NodeContext>) -> Result<Response<Body>, ApiError> {
    let no = |why: String| ApiError::new(ApiCode::Unavailable, why).retry_after(Duration::from_secs(1));
    match *node.phase.borrow() {
        NodePhase::Starting => return Err(no("the node is starting".to_owned())),
        NodePhase::Draining => return Err(no("the node is stopping".to_owned())),
        NodePhase::Outbound | NodePhase::Ready => {}
    }
    // With the shared store, this node is a gateway, and the copies of this process belong to the store's node.
    let unready = async {
        match &node.shared {
            Some(shared) => shared.why_unready(READY_TIMEOUT).await,
            None => node.cluster.why_unready(READY_TIMEOUT).await,
        }
    };
    let current_sync = || {
        let store = node.shared.as_ref().and_then(SharedStore::node);
        store.as_ref().map_or(&node.cluster, |store| &store.member).joined.groups().current_sync()
    };
    match futures_util::future::join(unready, node.actors.prove(READY_TIMEOUT)).await {
        (Some(why), _) => Err(no(why.to_owned())),
        (None, Ok(_)) => Ok(no_content()),
        (None, Err(error)) if current_sync() >= SLOW_SYNC => {
            Err(no(format!("the disk of this node hangs or is slow: {error}")))
        }
        (None, Err(error)) => Err(no(error.to_string())),
    }
}

pub async fn drain(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let wait = wait(query)?;
    let own = node.cluster.joined.node().to_string();
    if let Some(other) = query.get("node").filter(|id| *id != own) {
        return drain_other(node, other).await;
    }
    give_up_store(node, wait).await?;
    node.cluster.begin_drain().await.map_err(refused)?;
    let holding = node.cluster.drained(wait).await;
    Ok(progress(&holding, holding.is_empty()))
}

/// Only its own process can give up a shared store, so such a node is refused.
async fn drain_other(node: &Arc<NodeContext>, id: &str) -> Result<Response<Body>, ApiError> {
    let survey = node.cluster.survey().await;
    let line = survey.nodes().into_iter().find(|line| line.node.to_string() == id);
    let line = line.ok_or_else(|| ApiError::new(ApiCode::NotFound, "the cluster has no node with this id"))?;
    let is_shared = line.has_shared_store || line.name == SHARED_STORE;
    if is_shared || line.role != StoredRole::Storage || line.state == NodeState::Down {
        let why = "only a storage node that is up and has a store of its own can be drained from another node";
        return Err(ApiError::new(ApiCode::Conflict, why));
    }
    node.cluster.begin_drain_of(line.node).await.map_err(refused)?;
    Ok(progress(&RemainingData { held: line.holds, led: line.leads, placed: line.holds, left: false }, false))
}

/// Hands the store that this machine's nodes share to another process.
async fn give_up_store(node: &Arc<NodeContext>, wait: Duration) -> Result<(), ApiError> {
    match &node.shared {
        Some(shared) => shared.give_up(wait).await.map_err(refused),
        None => Ok(()),
    }
}

pub async fn leave(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let wait = wait(query)?;
    if query.get("node").is_some_and(|id| id != node.cluster.joined.node().to_string()) {
        let why =
            "node is not the id of this node. Send leave to the node that is to leave; for a dead one, use remove";
        return Err(ApiError::new(ApiCode::Conflict, why));
    }
    give_up_store(node, wait).await?;
    node.cluster.begin_leave(node.shutdown().graceful.clone()).await.map_err(refused)?;
    let holding = node.cluster.drained(wait).await;
    Ok(progress(&holding, holding.left))
}

pub async fn remove(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let wait = wait(query)?;
    let id = query.get("node").ok_or_else(|| ApiError::bad_request("node is the id of the node to remove"))?;
    let dead = node.cluster.joined.meta.state().nodes.keys().copied().find(|known| known.to_string() == id);
    let unknown = || ApiError::new(ApiCode::NotFound, "the cluster has no node with this id");
    let holding = node.cluster.remove(dead.ok_or_else(unknown)?, wait).await;
    let holding =
        holding.map_err(|error| if matches!(error, Error::Unregistered) { unknown() } else { refused(error) })?;
    Ok(progress(&holding, holding.left))
}

pub fn replicas(node: &NodeContext) -> Response<Body> {
    let ReplicaProgress { wanted, possible, partitions, changing } =
        ReplicaProgress::of(&node.cluster.joined.meta.state());
    json_answer(json!(ReplicasAnswer { replicas: wanted, possible, partitions, changing }).to_string())
}

pub async fn set_replicas(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let count = query.get("count").and_then(|count| count.parse::<u32>().ok());
    let count = count.ok_or_else(|| ApiError::bad_request("count is the number of copies: 1, 3, 5 or 7"))?;
    if count == 1 && query.get("accept") != Some("one-copy") {
        return Err(ApiError::bad_request(
            "with one copy, a lost disk loses data. If you want that, give --accept-one-copy, or accept=one-copy",
        ));
    }
    replica_count::set(&node.cluster, count).await.map_err(|error| match error {
        replica_count::Error::Rejected(_) => ApiError::bad_request(format_args!("{error}")),
        replica_count::Error::NodesDown(_) => ApiError::new(ApiCode::Conflict, error.to_string()),
        replica_count::Error::NoLeader(_) => ApiError::new(ApiCode::Unavailable, error.to_string()),
    })?;
    Ok(replicas(node))
}

pub async fn recover(node: &Arc<NodeContext>, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let accepted = match query.get("accept").unwrap_or_default() {
        "" => false,
        "data-loss" => true,
        _ => return Err(ApiError::bad_request("accept is data-loss, or left out to see what would be lost")),
    };
    let cluster = &node.cluster;
    let losses = if accepted {
        let member = cluster.clone();
        // If the operator's command ends early, the nodes must not stop halfway: some would have begun, others not.
        node.tasks().carry("recover", async move { member.recover().await }).await
    } else {
        cluster.losses().await
    };
    let losses = losses.map_err(unrecovered)?;
    let state = cluster.joined.meta.state();
    let named = |id: &NodeId| {
        let record = state.nodes.get(id);
        json!({ "id": id.to_string(), "name": record.map(|one| &one.name), "address": record.map(|one| &one.address) })
    };
    let alone =
        |(group, (id, _)): (&GroupId, &(NodeId, _))| json!({ "partition": group_json(*group), "node": named(id) });
    let answer = json!({
        "begun": accepted,
        "generation": losses.recovery_generation,
        "lost": losses.lost.iter().map(named).collect::<Vec<_>>(),
        "left": losses.left.iter().map(named).collect::<Vec<_>>(),
        "alone": losses.alone.iter().map(alone).collect::<Vec<_>>(),
        "gone": losses.gone.iter().map(|partition| partition.0).collect::<Vec<_>>(),
    });
    let mut response = json_answer(answer.to_string());
    if accepted {
        *response.status_mut() = StatusCode::ACCEPTED;
    }
    Ok(response)
}

pub async fn keys(node: &Arc<NodeContext>) -> Result<Response<Body>, ApiError> {
    let version = node.cluster.change_keys().await.map_err(|error| {
        let code = match error {
            keyring::Error::Open | keyring::Error::Rejected(_) => ApiCode::Conflict,
            keyring::Error::Behind(_) | keyring::Error::NoLeader(_) | keyring::Error::Late => ApiCode::Unavailable,
        };
        ApiError::new(code, error.to_string())
    })?;
    Ok(json_answer(json!({ "version": version }).to_string()))
}

/// Replaces the tokens of operators. The answer does not have the new ones: they are in the files of storage nodes.
pub async fn tokens(node: &Arc<NodeContext>) -> Result<Response<Body>, ApiError> {
    node.cluster.operator_tokens.rotate().await.map(|()| no_content()).map_err(|error| {
        let code = match error {
            operators::Error::NotWanted => ApiCode::Conflict,
            operators::Error::Unconfirmed(_) => ApiCode::Unavailable,
        };
        ApiError::new(code, error.to_string())
    })
}

fn unrecovered(error: recovery::Error) -> ApiError {
    let code = match error {
        recovery::Error::Unharmed | recovery::Error::Ephemeral | recovery::Error::NoRegistry(_) => ApiCode::Conflict,
        recovery::Error::Silent(_)
        | recovery::Error::Begun
        | recovery::Error::Refused { .. }
        | recovery::Error::Disk(_) => ApiCode::Unavailable,
    };
    ApiError::new(code, error.to_string())
}

fn wait(query: &QueryParameters) -> Result<Duration, ApiError> {
    match query.given("wait") {
        None => Ok(WAIT),
        Some(text) => {
            let wait = text.parse().ok().map(Duration::from_secs).filter(|wait| *wait <= MAX_WAIT);
            wait.ok_or_else(|| {
                ApiError::bad_request(format_args!("wait is a number of seconds from 0 to {}", MAX_WAIT.as_secs()))
            })
        }
    }
}

fn progress(holding: &RemainingData, done: bool) -> Response<Body> {
    let RemainingData { held, led, placed, left } = holding;
    let answer = json!({ "done": done, "held": held, "led": led, "placed": placed, "left": left });
    let mut response = json_answer(answer.to_string());
    if !done {
        *response.status_mut() = StatusCode::ACCEPTED;
    }
    response
}

fn refused(error: Error) -> ApiError {
    let code = match error {
        Error::Last | Error::NoHeir | Error::Runs | Error::NoMajority | Error::Rejected(_) => ApiCode::Conflict,
        Error::Unfit | Error::StillHeard | Error::Unregistered | Error::NoLeader(_) => ApiCode::Unavailable,
    };
    ApiError::new(code, error.to_string())
}

fn named(survey: &ClusterSurvey, node: NodeId) -> NodeMention {
    NodeMention { id: survey.process_of(node).to_string(), name: survey.name(node) }
}

/// A partition is shown as its number.
fn group_json(group: GroupId) -> Value {
    match group {
        GroupId::Meta => Value::from(group_name(group)),
        GroupId::Partition(partition) if !partition.holds_actors() => Value::from(group_name(group)),
        GroupId::Partition(partition) => Value::from(partition.0),
    }
}

/// The disk with the replicas of a node. With a shared store, that is the disk of the store.
fn disk(survey: &ClusterSurvey, line: &NodeLine, sizes: &BTreeMap<NodeId, DiskUsage>) -> Option<ListedNodeDisk> {
    let is_its_store = |node: &NodeId| *node != line.node && survey.process_of(*node) == line.node;
    let store = if line.has_shared_store { survey.reports.keys().copied().find(is_its_store)? } else { line.node };
    let sync = survey.reports.get(&store).filter(|_| line.role == StoredRole::Storage)?.slowest_sync;
    let nearly_full = survey.view.node(store).is_some_and(|report| report.disk_short);
    Some(ListedNodeDisk {
        nearly_full,
        slow: sync >= SLOW_SYNC,
        sync_ms: sync.as_secs_f64() * 1e3,
        data_bytes: sizes.get(&store).map(|usage| usage.data_bytes),
        free_bytes: sizes.get(&store).and_then(|usage| usage.free_bytes),
    })
}

fn node_json(survey: &ClusterSurvey, line: &NodeLine, sizes: &BTreeMap<NodeId, DiskUsage>) -> Value {
    json!({
        "id": line.node.to_string(), "name": survey.name(line.node), "zone": line.zone, "address": line.address,
        "role": match line.role { StoredRole::Storage => "storage", StoredRole::Gateway => "gateway" },
        "state": match line.state { NodeState::Up => "up", NodeState::Leaving => "leaving", NodeState::Down => "down" },
        "this": line.is_this, "sharedStore": line.has_shared_store,
        "app": line.app.as_ref().map(|app| json!({ "id": &*app.id, "healthy": app.healthy })),
        "types": line.types, "leads": line.leads, "holds": line.holds, "version": line.version,
        "disk": disk(survey, line, sizes),
    })
}

fn group_line_json(survey: &ClusterSurvey, line: &GroupLine) -> Value {
    let replica = |replica: &ReplicaLine| {
        json!({
            "id": survey.process_of(replica.node).to_string(), "name": survey.name(replica.node),
            "replica": replica.replica.0,
            "wanted": replica.wanted.map(seat), "seat": replica.seat.map(seat),
            "role": replica.role.map(role), "applied": replica.applied,
        })
    };
    json!({
        "partition": group_json(line.group),
        "owner": line.owner.map(|node| named(survey, node)), "epoch": line.epoch.map(|epoch| epoch.0),
        "leader": line.leader.map(|node| named(survey, node)),
        "replicas": line.replicas.iter().map(replica).collect::<Vec<_>>(),
        "version": line.version, "settled": line.settled,
        "lastLog": line.last_log, "applied": line.applied,
        "leaseAgeMs": line.lease_age.map(|age| age.as_secs_f64() * 1e3),
    })
}

fn move_json(survey: &ClusterSurvey, line: &MoveLine) -> Value {
    let side = |side: &Vec<(NodeId, ReplicaSeat)>| -> Vec<_> {
        let one = |(node, at): &(NodeId, ReplicaSeat)| json!({ "id": survey.process_of(*node).to_string(), "name": survey.name(*node), "seat": seat(*at) });
        side.iter().map(one).collect()
    };
    json!({
        "partition": group_json(line.group), "version": line.version, "settled": line.settled,
        "from": line.from.as_ref().map(side), "to": line.to.as_ref().map(side),
        "since": line.since.map(rfc3339),
    })
}

fn seat(seat: ReplicaSeat) -> &'static str {
    match seat {
        ReplicaSeat::Voter => "voter",
        ReplicaSeat::Learner => "learner",
    }
}

fn role(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Leader => "leader",
        ReplicaRole::Candidate => "candidate",
        ReplicaRole::Follower => "follower",
        ReplicaRole::Learner => "learner",
    }
}
