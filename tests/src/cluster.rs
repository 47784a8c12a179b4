//! Several nodes on one machine, each the sidecar of an app in the test's own process.
//!
//! Every app responds to an actor call with its own index in the cluster. The method `relay` does
//! what an SDK would do inside a turn: it sends the given request to the app's own node
//! ([`Cluster::relay`]). All apps record their calls on one clock, so that tests can compare the
//! turns of one actor over all apps ([`Cluster::overlaps`], [`Cluster::duplicate_activations`]).

mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};

pub use self::writers::{WriterLog, Writers, acknowledged, until_written};
use crate::app::{App, Call, Reply};
use crate::http::request;
use crate::node::{Node, Setup};
use crate::ports;
use crate::slots::Slot;
use crate::wait::TIMEOUT;

/// How long a cluster may take to settle. Only a few groups move at a time, so this takes longer
/// than a single event.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout of one attempt; the next one may find another owner. The loss of a node must not
/// delay any call this long.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A node and its app.
pub struct Member {
    pub node: Node,
    pub app: App,
    is_storage: bool,
}

/// Changes the setup of a node, given the node's index.
type Prepare = Box<dyn Fn(usize, Setup) -> Setup + Send + Sync>;
/// Installs the actors of an app, given the app's index and the address of its node.
type ActorInstaller = Box<dyn Fn(usize, &App, SocketAddr) + Send + Sync>;

/// A running test cluster. Members are identified by their index, in the order in which they
/// joined.
pub struct Cluster {
    members: Vec<Member>,
    prepare: Prepare,
    actor_installer: Option<ActorInstaller>,
    /// The IP address on which the apps listen.
    app_ip: IpAddr,
    /// The index of each killed node and the time of the kill. A turn that was running there has no
    /// effect.
    killed: Vec<(usize, Instant)>,
    /// Limits how many test clusters run on this machine at once.
    _slot: Slot,
}

/// A node's response to the request that its app relayed.
#[derive(Debug)]
pub struct Relayed {
    pub status: u16,
    pub text: String,
}

impl Cluster {
    /// Starts this many nodes whose apps host the same types, and waits until every partition is
    /// placed as planned.
    pub async fn start(count: usize, types: &[&str]) -> Self {
        Self::from_configs(&vec![json!({ "entities": types }); count]).await
    }

    /// Starts a node for each of these app configurations; the app ids are `app-0`, `app-1`...
    pub async fn from_configs(configs: &[Value]) -> Self {
        Self::with_setup(configs, LOOPBACK, |_, setup| setup).await
    }

    /// Starts a node for each pair of arguments and app configuration.
    pub async fn from_members(members: &[(&[&str], Value)]) -> Self {
        let mut cluster = Self::empty(LOOPBACK, |_, setup| setup).await;
        for (args, config) in members {
            cluster.join_with_args(args, config.clone()).await;
        }
        cluster.wait_settled().await;
        cluster
    }

    /// Starts a node for each app configuration. `prepare` changes the setup of each node, and the
    /// apps listen on `app_ip`.
    pub async fn with_setup(
        configs: &[Value],
        app_ip: IpAddr,
        prepare: impl Fn(usize, Setup) -> Setup + Send + Sync + 'static,
    ) -> Self {
        let mut cluster = Self::empty(app_ip, prepare).await;
        for config in configs {
            cluster.join(config.clone()).await;
        }
        cluster.wait_settled().await;
        cluster
    }

    /// Starts this many nodes at the same moment. They know each other's addresses, and nothing
    /// else.
    pub async fn bootstrap(count: usize, types: &[&str]) -> Self {
        let mut cluster = Self::spawn_together(&vec![json!({ "entities": types }); count]).await;
        join_all(
            cluster
                .members
                .iter_mut()
                .map(|member| member.node.wait_ready()),
        )
        .await;
        cluster.wait_settled().await;
        cluster
    }

    /// Spawns a node for each app configuration at the same moment, without waiting until they are
    /// ready.
    pub async fn spawn_together(configs: &[Value]) -> Self {
        let mut cluster = Self::empty(LOOPBACK, |_, setup| setup).await;
        let mut apps = Vec::new();
        for (index, config) in configs.iter().enumerate() {
            apps.push(cluster.start_app(index, config.clone()).await);
        }

        let peers: Vec<_> = apps
            .iter()
            .map(|(_, setup)| setup.peer().to_string())
            .collect();
        let expect = format!("--bootstrap-expect={}", peers.len());
        let join = format!("--join={}", peers.join(","));

        let spawned = apps.into_iter().map(|(app, setup)| {
            let node = setup.arg(&expect).arg(&join).spawn();
            Member {
                node,
                app,
                is_storage: true,
            }
        });
        cluster.members = spawned.collect();
        cluster
    }

    async fn empty(
        app_ip: IpAddr,
        prepare: impl Fn(usize, Setup) -> Setup + Send + Sync + 'static,
    ) -> Self {
        let slot = Slot::for_cluster().await;
        Self {
            members: Vec::new(),
            prepare: Box::new(prepare),
            actor_installer: None,
            app_ip,
            killed: Vec::new(),
            _slot: slot,
        }
    }

    /// Starts the app of a node, and returns it with the setup of that node.
    async fn start_app(&self, index: usize, config: Value) -> (App, Setup) {
        let app = App::bind(config, SocketAddr::new(self.app_ip, ports::free())).await;
        let mut setup = Setup::new(&format!("app-{index}"))
            .app(&app)
            .sharing_types();
        // On a small machine, a node beside an app has one worker thread. With more it has other
        // races, so each cluster gets nodes of both kinds.
        if index % 2 == 1 {
            setup = setup.env("TOKIO_WORKER_THREADS", "2");
        }
        let setup = (self.prepare)(index, setup);

        let node_address = setup.http();
        app.on("/actors/", move |call| {
            handle_turn(index, node_address, call)
        });
        if let Some(install) = &self.actor_installer {
            install(index, &app, node_address);
        }
        (app, setup)
    }

    /// Starts another node, which joins the cluster, and returns its index.
    pub async fn join(&mut self, config: Value) -> usize {
        self.join_with_args(&[], config).await
    }

    /// Starts another node with extra arguments, joins it to the cluster, and returns its index.
    pub async fn join_with_args(&mut self, args: &[&str], config: Value) -> usize {
        let index = self.members.len();
        let hosts_actors = config["entities"]
            .as_array()
            .is_some_and(|types| !types.is_empty());
        let (app, setup) = self.start_app(index, config).await;
        let mut setup = setup.args(args);
        let is_storage =
            setup.has_arg("--role=storage") || (hosts_actors && !setup.has_arg("--role=gateway"));
        if let Some(first) = self.members.first() {
            setup = setup.arg(format!("--join={}", first.node.peer()));
        }

        self.members.push(Member {
            node: setup.ready().await,
            app,
            is_storage,
        });
        index
    }

    /// Installs the actors in every app, also in the apps of nodes that join later.
    pub fn install_actors(
        &mut self,
        install: impl Fn(usize, &App, SocketAddr) + Send + Sync + 'static,
    ) {
        for (index, member) in self.members.iter().enumerate() {
            install(index, &member.app, member.node.http());
        }
        self.actor_installer = Some(Box::new(install));
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn node(&self, index: usize) -> &Node {
        &self.members[index].node
    }

    pub fn node_mut(&mut self, index: usize) -> &mut Node {
        &mut self.members[index].node
    }

    pub fn nodes_mut(&mut self) -> Vec<&mut Node> {
        self.members
            .iter_mut()
            .map(|member| &mut member.node)
            .collect()
    }

    pub fn app(&self, index: usize) -> &App {
        &self.members[index].app
    }

    pub fn app_mut(&mut self, index: usize) -> &mut App {
        &mut self.members[index].app
    }

    /// Kills one node with SIGKILL and returns the time. Its app keeps running.
    pub fn kill(&mut self, index: usize) -> Instant {
        let now = Instant::now();
        self.killed.push((index, now));
        self.members[index].node.kill();
        now
    }

    /// Kills all nodes with SIGKILL, in quick succession.
    pub fn kill_all(&mut self) {
        for index in 0..self.len() {
            self.kill(index);
        }
    }

    /// Starts all nodes again on their data, at the same time.
    pub async fn restart_all(&mut self) {
        join_all(
            self.members
                .iter_mut()
                .map(|member| member.node.restart_ready()),
        )
        .await;
    }

    /// Waits until every node reports that each group is placed as planned and that each
    /// partition has an owner.
    pub async fn wait_settled(&self) {
        let storage_nodes = self
            .members
            .iter()
            .filter(|member| member.is_storage)
            .count();
        let voters = if storage_nodes < 3 { 1 } else { 3 };

        for member in &self.members {
            let mut last_response = Value::Null;
            let started_at = Instant::now();
            while !is_settled(&last_response, storage_nodes, voters) {
                assert!(
                    started_at.elapsed() < SETTLE_TIMEOUT,
                    "the partitions do not come to rest: {last_response:#}"
                );
                tokio::time::sleep(Duration::from_millis(100)).await;
                let response = member
                    .node
                    .get("/cluster/v1/partitions")
                    .timeout(ATTEMPT_TIMEOUT)
                    .try_send()
                    .await;
                last_response =
                    response.map_or(Value::Null, |response| response.expect(200).json());
            }
        }
    }

    /// Makes the app of an actor send a request to its own node during a turn. The call to the
    /// actor goes through `entry_node`.
    pub async fn relay(
        &self,
        entry_node: usize,
        actor: (&str, &str),
        verb: &str,
        path: &str,
        body: Value,
    ) -> Relayed {
        let (actor_type, id) = actor;
        let relay_request = relay_body(verb, path, body);
        let path = format!("/v1.0/actors/{actor_type}/{id}/method/relay");

        let request = self.node(entry_node).post(&path).json(&relay_request);
        parse_relayed(&request.send().await.expect(200).json())
    }

    /// Calls actors of a type through the given nodes until each has responded. Returns the longest
    /// wait since `since`.
    pub async fn wait_all_respond(
        &self,
        entry_nodes: &[usize],
        actor_type: &str,
        ids: &[String],
        since: Instant,
    ) -> Duration {
        let waits = ids.iter().enumerate().map(async |(n, id)| {
            let address = self.node(entry_nodes[n % entry_nodes.len()]).http();
            let path = format!("/v1.0/actors/{actor_type}/{id}/method/who");
            let mut last_failure = String::new();
            loop {
                match request(address, "POST", &path)
                    .timeout(ATTEMPT_TIMEOUT)
                    .try_send()
                    .await
                {
                    Ok(response) if response.status == 200 => return since.elapsed(),
                    Ok(response) => {
                        last_failure = format!("{} {}", response.status, response.text())
                    }
                    Err(error) => last_failure = format!("{last_failure}; {error}"),
                }
                assert!(
                    since.elapsed() < TIMEOUT,
                    "{actor_type} {id} does not answer through {address}: {last_failure}"
                );
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });

        join_all(waits).await.into_iter().max().unwrap_or_default()
    }

    /// Returns the requests that the apps received for actors of this type, by actor id. Each list
    /// is in order of arrival, and includes the index of the receiving app.
    pub fn calls_by_actor(&self, actor_type: &str) -> BTreeMap<String, Vec<(usize, Call)>> {
        let prefix = format!("/actors/{actor_type}/");
        let mut by_actor: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for (index, member) in self.members.iter().enumerate() {
            for call in member.app.calls_to(&prefix) {
                let id = call.path[prefix.len()..]
                    .split('/')
                    .next()
                    .unwrap_or_default()
                    .to_owned();
                by_actor.entry(id).or_default().push((index, call));
            }
        }

        for calls in by_actor.values_mut() {
            calls.sort_by_key(|(_, call)| call.started_at);
        }
        by_actor
    }

    /// Describes the turns of one actor that ran at the same time, in one app or in two.
    pub fn overlaps(&self, actor_type: &str) -> Vec<String> {
        let mut violations = Vec::new();
        for (id, calls) in self.calls_by_actor(actor_type) {
            // The app and the end time of the turn that ends last so far.
            let mut last_turn: Option<(usize, Instant)> = None;
            for (index, call) in calls {
                // A call without an end has lost its caller, so its turn has no effect.
                let Some(ended) = call.ended_at else { continue };
                let was_killed = self.killed.iter().any(|(node, when)| {
                    *node == index && call.started_at <= *when && ended >= *when
                });
                if was_killed {
                    continue;
                }

                if let Some((other, other_end)) = last_turn
                    && call.started_at < other_end
                {
                    let overlap = other_end - call.started_at;
                    violations.push(format!(
                        "{id}: {} {} of app {index} began {overlap:?} before app {other} was done",
                        call.method, call.path
                    ));
                }
                if last_turn.is_none_or(|(_, last_end)| last_end <= ended) {
                    last_turn = Some((index, ended));
                }
            }
        }

        violations
    }

    /// Describes the turns that ran in one app while the actor was still active in another, which
    /// had received no `DELETE`.
    pub fn duplicate_activations(&self, actor_type: &str) -> Vec<String> {
        let mut violations = Vec::new();
        for (id, calls) in self.calls_by_actor(actor_type) {
            let mut active_host: Option<usize> = None;
            for (index, call) in calls {
                match (call.method.as_str(), active_host) {
                    ("DELETE", _) => active_host = active_host.filter(|host| *host != index),
                    (_, Some(host)) if host != index => violations.push(format!(
                        "{id}: {} at app {index}, lives at app {host}",
                        call.path
                    )),
                    (_, _) => active_host = Some(index),
                }
            }
        }

        violations
    }

    /// Compares each actor's state with the writes that were acknowledged, and describes any
    /// mismatches. The reads are spread over the given nodes.
    pub async fn check_writes(
        &self,
        entry_nodes: &[usize],
        actor_type: &str,
        logs: &[WriterLog],
    ) -> Vec<String> {
        let checks = logs.iter().enumerate().map(async |(n, log)| {
            let address = self.node(entry_nodes[n % entry_nodes.len()]).http();
            log.compare(address, actor_type).await
        });
        join_all(checks).await.concat()
    }
}

/// Whether a `/cluster/v1/partitions` response shows every group placed as planned on
/// `storage_nodes` nodes, with `voters` voters and an owner for each partition.
pub(crate) fn is_settled(response: &Value, storage_nodes: usize, voters: usize) -> bool {
    let meta_voters = if storage_nodes < 5 { voters } else { 5 };
    let is_group_settled = |row: &Value, voters: usize| {
        let replicas = row["replicas"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let voting = replicas
            .iter()
            .filter(|replica| replica["seat"] == "voter")
            .count();
        // The placement table names the planned leader as the first replica.
        let first = replicas.first().map(|replica| &replica["id"]);
        row["version"] == row["settled"] && voting == voters && Some(&row["leader"]["id"]) == first
    };

    let rows = response["partitions"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let replicas = rows
        .iter()
        .filter_map(|row| row["replicas"].as_array())
        .flatten();
    let nodes: BTreeSet<_> = replicas
        .filter_map(|replica| replica["id"].as_str())
        .collect();
    let leaders: BTreeSet<_> = rows
        .iter()
        .filter_map(|row| row["leader"]["id"].as_str())
        .collect();

    nodes.len() == storage_nodes
        && leaders.len() == storage_nodes.min(rows.len())
        && rows
            .iter()
            .all(|row| is_group_settled(row, voters) && !row["owner"].is_null())
        && is_group_settled(&response["meta"], meta_voters)
        && response["silent"].as_array().is_some_and(Vec::is_empty)
}

/// Runs a turn: `relay` forwards a request to the app's node, and any other call returns the app's
/// index.
async fn handle_turn(index: usize, node_address: SocketAddr, call: Call) -> Reply {
    if !call.path.ends_with("/method/relay") {
        return Reply::ok().body(index.to_string());
    }

    let relay_request = call.json();
    let text = |name: &str| relay_request[name].as_str().unwrap_or_default().to_owned();
    let mut outgoing = request(node_address, &text("verb"), &text("path"));
    if !relay_request["body"].is_null() {
        outgoing = outgoing.json(&relay_request["body"]);
    }
    if let Some(chain) = call.header("dapr-reentrancy-id") {
        outgoing = outgoing.header("dapr-reentrancy-id", chain);
    }

    let (status, text) = match outgoing.try_send().await {
        Ok(response) => (response.status, response.text()),
        Err(error) => (0, error.to_string()),
    };
    Reply::ok().json(&json!({ "at": index, "status": status, "text": text }))
}

/// Builds the body of a `relay` call that makes the app send this request.
pub fn relay_body(verb: &str, path: &str, body: Value) -> Value {
    json!({ "verb": verb, "path": path, "body": body })
}

fn parse_relayed(response: &Value) -> Relayed {
    let status = response["status"]
        .as_u64()
        .and_then(|status| u16::try_from(status).ok());
    let text = response["text"].as_str().unwrap_or_default().to_owned();
    Relayed {
        status: status.unwrap_or_else(|| panic!("no answer of a relay: {response}")),
        text,
    }
}

/// Returns `count` ids of the form `{prefix}-{n}`.
pub fn ids(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}-{n}")).collect()
}
