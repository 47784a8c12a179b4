//! Several nodes on one machine, each the sidecar of an app in the test's own process.
//!
//! Every app answers an actor call with its own index in the cluster. The method `relay` does what
//! an SDK would do inside a turn: it sends the given request to the app's own node
//! ([`Cluster::relay`]). All apps record their calls on one clock, so that tests can compare the
//! turns of one actor over all apps ([`Cluster::overlaps`], [`Cluster::moved`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::app::{App, Call, Reply};
use crate::http::{Session, request};
use crate::node::{Node, Setup};
use crate::slots::Slot;
use crate::wait::{TIMEOUT, eventually};

/// Only a few groups move at a time, so all moves together take longer than a single event.
pub(crate) const SETTLING: Duration = Duration::from_secs(90);
/// The limit of one attempt; the next attempt may find another owner. No call may wait this long
/// for the loss of a node.
const ATTEMPT: Duration = Duration::from_secs(10);

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

pub struct Member {
    pub node: Node,
    pub app: App,
    storage: bool,
}

/// Changes the setup of a node, given the node's index.
type Prepare = Box<dyn Fn(usize, Setup) -> Setup + Send + Sync>;
/// Installs the actors of an app, given the app's index and the address of its node.
type Cast = Box<dyn Fn(usize, &App, SocketAddr) + Send + Sync>;

pub struct Cluster {
    members: Vec<Member>,
    prepare: Prepare,
    cast: Option<Cast>,
    /// Where the apps listen.
    apps: IpAddr,
    /// The killed nodes, with the time. A turn that ran there at that time has no effect.
    killed: Vec<(usize, Instant)>,
    _slot: Slot,
}

/// What a node answered to the request that an app relayed.
#[derive(Debug)]
pub struct Relayed {
    pub status: u16,
    pub text: String,
}

impl Cluster {
    /// Starts this many nodes whose apps host the same types, and waits until every partition is at
    /// its planned place.
    pub async fn of(count: usize, types: &[&str]) -> Self {
        Self::each(&vec![json!({ "entities": types }); count]).await
    }

    /// Starts a node for each of these app configurations; the app ids are `app-0`, `app-1`...
    pub async fn each(configs: &[Value]) -> Self {
        Self::prepared(configs, LOOPBACK, |_, setup| setup).await
    }

    /// Starts a node for each pair of arguments and app configuration.
    pub async fn each_as(members: &[(&[&str], Value)]) -> Self {
        let mut cluster = Self::empty(LOOPBACK, |_, setup| setup).await;
        for (args, config) in members {
            cluster.join_as(args, config.clone()).await;
        }
        cluster.settled().await;
        cluster
    }

    /// As [`Cluster::each`], but `prepare` changes the setup of each node, and the apps listen on
    /// `apps`.
    pub async fn prepared(
        configs: &[Value],
        apps: IpAddr,
        prepare: impl Fn(usize, Setup) -> Setup + Send + Sync + 'static,
    ) -> Self {
        let mut cluster = Self::empty(apps, prepare).await;
        for config in configs {
            cluster.join(config.clone()).await;
        }
        cluster.settled().await;
        cluster
    }

    /// Starts this many nodes at the same moment. They know each other's addresses, and nothing
    /// else.
    pub async fn together(count: usize, types: &[&str]) -> Self {
        let mut cluster = Self::spawn_together(&vec![json!({ "entities": types }); count]).await;
        join_all(
            cluster
                .members
                .iter_mut()
                .map(|member| member.node.wait_ready()),
        )
        .await;
        cluster.settled().await;
        cluster
    }

    /// As [`Cluster::together`], with a node for each of these app configurations. Waits for
    /// nothing.
    pub async fn spawn_together(configs: &[Value]) -> Self {
        let mut cluster = Self::empty(LOOPBACK, |_, setup| setup).await;
        let mut apps = Vec::new();
        for (at, config) in configs.iter().enumerate() {
            apps.push(cluster.app_for(at, config.clone()).await);
        }
        let all: Vec<_> = apps
            .iter()
            .map(|(_, setup)| setup.peer().to_string())
            .collect();
        let (expect, join) = (
            format!("--bootstrap-expect={}", all.len()),
            format!("--join={}", all.join(",")),
        );
        let spawned = apps.into_iter().map(|(app, setup)| {
            let node = setup.arg(&expect).arg(&join).spawn();
            Member {
                node,
                app,
                storage: true,
            }
        });
        cluster.members = spawned.collect();
        cluster
    }

    async fn empty(
        apps: IpAddr,
        prepare: impl Fn(usize, Setup) -> Setup + Send + Sync + 'static,
    ) -> Self {
        let slot = Slot::for_cluster().await;
        let (prepare, members, killed) = (Box::new(prepare), Vec::new(), Vec::new());
        Self {
            members,
            prepare,
            cast: None,
            apps,
            killed,
            _slot: slot,
        }
    }

    /// Starts the app of a node, and returns it with the setup of that node.
    async fn app_for(&self, at: usize, config: Value) -> (App, Setup) {
        let app = App::at(config, SocketAddr::new(self.apps, 0)).await;
        let setup = (self.prepare)(at, Setup::new(&format!("app-{at}")).app(&app));
        let own = setup.http();
        app.on("/actors/", move |call| act(at, own, call));
        if let Some(cast) = &self.cast {
            cast(at, &app, own);
        }
        (app, setup)
    }

    /// Starts another node, which joins the cluster, and returns its index.
    pub async fn join(&mut self, config: Value) -> usize {
        self.join_as(&[], config).await
    }

    /// As [`Cluster::join`], with these arguments.
    pub async fn join_as(&mut self, args: &[&str], config: Value) -> usize {
        let at = self.members.len();
        let hosts = config["entities"]
            .as_array()
            .is_some_and(|types| !types.is_empty());
        let (app, setup) = self.app_for(at, config).await;
        let mut setup = setup.args(args);
        let storage =
            setup.has_arg("--role=storage") || (hosts && !setup.has_arg("--role=gateway"));
        if let Some(first) = self.members.first() {
            setup = setup.arg(format!("--join={}", first.node.peer()));
        }
        self.members.push(Member {
            node: setup.ready().await,
            app,
            storage,
        });
        at
    }

    /// Installs the actors in every app, also in the apps of nodes that join later.
    pub fn cast(&mut self, cast: impl Fn(usize, &App, SocketAddr) + Send + Sync + 'static) {
        for (at, member) in self.members.iter().enumerate() {
            cast(at, &member.app, member.node.http());
        }
        self.cast = Some(Box::new(cast));
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn node(&self, at: usize) -> &Node {
        &self.members[at].node
    }

    pub fn node_mut(&mut self, at: usize) -> &mut Node {
        &mut self.members[at].node
    }

    pub fn nodes_mut(&mut self) -> Vec<&mut Node> {
        self.members
            .iter_mut()
            .map(|member| &mut member.node)
            .collect()
    }

    pub fn app(&self, at: usize) -> &App {
        &self.members[at].app
    }

    pub fn app_mut(&mut self, at: usize) -> &mut App {
        &mut self.members[at].app
    }

    /// `kill -9` of one node; its app keeps running.
    pub fn kill(&mut self, at: usize) -> Instant {
        let now = Instant::now();
        self.killed.push((at, now));
        self.members[at].node.kill();
        now
    }

    /// `kill -9` of all nodes, one right after the other.
    pub fn kill_all(&mut self) {
        for at in 0..self.len() {
            self.kill(at);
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

    /// Waits until every node reports that each group is at its planned place and that each
    /// partition has an owner.
    pub async fn settled(&self) {
        let storage = self.members.iter().filter(|member| member.storage).count();
        let voters = if storage < 3 { 1 } else { 3 };
        for member in &self.members {
            let mut last = Value::Null;
            let begun = Instant::now();
            while !is_settled(&last, storage, voters) {
                assert!(
                    begun.elapsed() < SETTLING,
                    "the partitions do not come to rest: {last:#}"
                );
                tokio::time::sleep(Duration::from_millis(100)).await;
                let answer = member
                    .node
                    .get("/cluster/v1/partitions")
                    .within(ATTEMPT)
                    .try_send()
                    .await;
                last = answer.map_or(Value::Null, |answer| answer.expect(200).json());
            }
        }
    }

    /// Lets the app of an actor send a request to its own node, inside a turn. The call to the
    /// actor goes through `entrance`.
    pub async fn relay(
        &self,
        entrance: usize,
        actor: (&str, &str),
        verb: &str,
        path: &str,
        body: Value,
    ) -> Relayed {
        let (kind, id) = actor;
        let asked = relaying(verb, path, body);
        let path = format!("/v1.0/actors/{kind}/{id}/method/relay");
        relayed(
            &self
                .node(entrance)
                .post(&path)
                .json(&asked)
                .send()
                .await
                .expect(200)
                .json(),
        )
    }

    /// Calls actors of a type through the given nodes until each has answered. Returns the longest
    /// wait since `since`.
    pub async fn all_answer(
        &self,
        entrances: &[usize],
        kind: &str,
        ids: &[String],
        since: Instant,
    ) -> Duration {
        let each = ids.iter().enumerate().map(async |(n, id)| {
            let to = self.node(entrances[n % entrances.len()]).http();
            let path = format!("/v1.0/actors/{kind}/{id}/method/who");
            let mut last = String::new();
            loop {
                match request(to, "POST", &path).within(ATTEMPT).try_send().await {
                    Ok(answer) if answer.status == 200 => return since.elapsed(),
                    Ok(answer) => last = format!("{} {}", answer.status, answer.text()),
                    Err(error) => last = format!("{last}; {error}"),
                }
                assert!(
                    since.elapsed() < TIMEOUT,
                    "{kind} {id} does not answer through {to}: {last}"
                );
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        join_all(each).await.into_iter().max().unwrap_or_default()
    }

    /// Every request that the apps received for actors of this type, in order of arrival, with the
    /// index of the app.
    pub fn seen(&self, kind: &str) -> BTreeMap<String, Vec<(usize, Call)>> {
        let prefix = format!("/actors/{kind}/");
        let mut seen: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for (at, member) in self.members.iter().enumerate() {
            for call in member.app.calls_to(&prefix) {
                let id = call.path[prefix.len()..]
                    .split('/')
                    .next()
                    .unwrap_or_default()
                    .to_owned();
                seen.entry(id).or_default().push((at, call));
            }
        }
        for calls in seen.values_mut() {
            calls.sort_by_key(|(_, call)| call.begun);
        }
        seen
    }

    /// Turns of one actor that ran at the same time, in one app or in two.
    pub fn overlaps(&self, kind: &str) -> Vec<String> {
        let mut found = Vec::new();
        for (id, calls) in self.seen(kind) {
            let mut until: Option<(usize, Instant)> = None;
            for (at, call) in calls {
                // A call without an end has lost its caller, so its turn has no effect.
                let Some(ended) = call.ended else { continue };
                if self
                    .killed
                    .iter()
                    .any(|(node, when)| *node == at && call.begun <= *when && ended >= *when)
                {
                    continue;
                }
                if let Some((other, until)) = until.filter(|(_, until)| call.begun < *until) {
                    let by = until - call.begun;
                    found.push(format!(
                        "{id}: {} {} of app {at} began {by:?} before app {other} was done",
                        call.method, call.path
                    ));
                }
                until = until
                    .filter(|(_, until)| *until > ended)
                    .or(Some((at, ended)));
            }
        }
        found
    }

    /// Turns of an actor in one app while another app still had it, because that app had received
    /// no `DELETE`.
    pub fn moved(&self, kind: &str) -> Vec<String> {
        let mut found = Vec::new();
        for (id, calls) in self.seen(kind) {
            let mut living: Option<usize> = None;
            for (at, call) in calls {
                match (call.method.as_str(), living) {
                    ("DELETE", _) => living = living.filter(|host| *host != at),
                    (_, Some(host)) if host != at => found.push(format!(
                        "{id}: {} at app {at}, lives at app {host}",
                        call.path
                    )),
                    (_, _) => living = Some(at),
                }
            }
        }
        found
    }

    /// Compares what each actor reads, through every given node, with the answers that its writer
    /// received.
    pub async fn check(&self, entrances: &[usize], kind: &str, told: &[Told]) -> Vec<String> {
        let each = told.iter().enumerate().map(async |(n, told)| {
            let to = self.node(entrances[n % entrances.len()]).http();
            told.compare(to, kind).await
        });
        join_all(each).await.concat()
    }
}

pub(crate) fn is_settled(answer: &Value, storage: usize, voters: usize) -> bool {
    let of_meta = if storage < 5 { voters } else { 5 };
    let at_rest = |row: &Value, voters: usize| {
        let replicas = row["replicas"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let voting = replicas
            .iter()
            .filter(|replica| replica["seat"] == "voter")
            .count();
        // The table plans the leader at the first replica.
        let first = replicas.first().map(|replica| &replica["id"]);
        row["version"] == row["settled"] && voting == voters && Some(&row["leader"]["id"]) == first
    };
    let rows = answer["partitions"]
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
    nodes.len() == storage
        && leaders.len() == storage.min(rows.len())
        && rows
            .iter()
            .all(|row| at_rest(row, voters) && !row["owner"].is_null())
        && at_rest(&answer["meta"], of_meta)
        && answer["silent"].as_array().is_some_and(Vec::is_empty)
}

/// What an app does in a turn.
async fn act(at: usize, own: SocketAddr, call: Call) -> Reply {
    if !call.path.ends_with("/method/relay") {
        return Reply::ok().body(at.to_string());
    }
    let asked = call.json();
    let text = |name: &str| asked[name].as_str().unwrap_or_default().to_owned();
    let mut outgoing = request(own, &text("verb"), &text("path"));
    if !asked["body"].is_null() {
        outgoing = outgoing.json(&asked["body"]);
    }
    if let Some(chain) = call.header("dapr-reentrancy-id") {
        outgoing = outgoing.header("dapr-reentrancy-id", chain);
    }
    let (status, text) = match outgoing.try_send().await {
        Ok(answer) => (answer.status, answer.text()),
        Err(error) => (0, error.to_string()),
    };
    Reply::ok().json(&json!({ "at": at, "status": status, "text": text }))
}

/// The body of a call that makes its app send this request.
pub fn relaying(verb: &str, path: &str, body: Value) -> Value {
    json!({ "verb": verb, "path": path, "body": body })
}

fn relayed(answer: &Value) -> Relayed {
    let status = answer["status"]
        .as_u64()
        .and_then(|status| u16::try_from(status).ok());
    let text = answer["text"].as_str().unwrap_or_default().to_owned();
    Relayed {
        status: status.unwrap_or_else(|| panic!("no answer of a relay: {answer}")),
        text,
    }
}

/// The answers that a writer received. Transaction n gives the keys `a`, `b` and `k<n>` of its
/// actor the value n.
#[derive(Debug, Clone, Default)]
pub struct Told {
    pub actor: String,
    pub attempted: u64,
    pub acknowledged: BTreeSet<u64>,
}

impl Told {
    pub fn fresh(writers: usize) -> Vec<Self> {
        (0..writers)
            .map(|n| Self {
                actor: format!("writer-{n}"),
                ..Self::default()
            })
            .collect()
    }

    async fn compare(&self, to: SocketAddr, kind: &str) -> Vec<String> {
        let Self {
            actor,
            attempted,
            acknowledged,
        } = self;
        let session = Session::default();
        let read = async |key: &str| {
            let path = format!("/v1.0/actors/{kind}/{actor}/state/{key}");
            let answer = session.send(request(to, "GET", &path)).await;
            let answer = answer.unwrap_or_else(|error| panic!("{path} through {to}: {error}"));
            match answer.status {
                200 => Some(
                    answer
                        .json()
                        .as_u64()
                        .unwrap_or_else(|| panic!("{path}: {}", answer.text())),
                ),
                204 => None,
                other => panic!("{path} through {to}: status {other}: {}", answer.text()),
            }
        };
        let mut wrong = Vec::new();
        let (a, b) = (read("a").await, read("b").await);
        if a != b {
            wrong.push(format!("{actor}: a and b are {a:?} and {b:?}"));
        }
        let newest = a.unwrap_or(0);
        if newest > *attempted || acknowledged.last().is_some_and(|last| newest < *last) {
            wrong.push(format!(
                "{actor}: {newest} is there, {attempted} attempted, {:?} acknowledged",
                acknowledged.last()
            ));
        }
        for n in acknowledged {
            let value = read(&format!("k{n}")).await;
            if value != Some(*n) {
                wrong.push(format!("{actor}: k{n} was acknowledged and is {value:?}"));
            }
        }
        wrong
    }
}

/// Tasks that write to actors, each through one of the given nodes.
pub struct Writers {
    stop: Arc<AtomicBool>,
    writers: Vec<JoinHandle<Told>>,
}

impl Writers {
    pub fn start(
        cluster: &Cluster,
        entrances: &[usize],
        kind: &'static str,
        told: Vec<Told>,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let writers = told.into_iter().enumerate().map(|(n, told)| {
            let to = cluster.node(entrances[n % entrances.len()]).http();
            tokio::spawn(write(to, kind, told, stop.clone()))
        });
        Self {
            writers: writers.collect(),
            stop,
        }
    }

    /// Lets each writer finish its last call.
    pub async fn stop(self) -> Vec<Told> {
        self.stop.store(true, Ordering::SeqCst);
        let ended = join_all(self.writers).await;
        ended
            .into_iter()
            .map(|told| told.expect("a writer does not panic"))
            .collect()
    }
}

async fn write(to: SocketAddr, kind: &str, mut told: Told, stop: Arc<AtomicBool>) -> Told {
    let actor = told.actor.clone();
    let session = Session::default();
    while !stop.load(Ordering::SeqCst) {
        let n = told.attempted + 1;
        told.attempted = n;
        let upsert =
            |key: &str| json!({"operation": "upsert", "request": {"key": key, "value": n}});
        let operations = json!([upsert("a"), upsert(&format!("k{n}")), upsert("b")]);
        let asked = relaying(
            "PUT",
            &format!("/v1.0/actors/{kind}/{actor}/state"),
            operations,
        );
        let path = format!("/v1.0/actors/{kind}/{actor}/method/relay");
        // Any other answer acknowledges nothing: the write may be stored or not.
        if let Ok(answer) = session.send(request(to, "POST", &path).json(&asked)).await
            && answer.status == 200
            && relayed(&answer.json()).status == 204
        {
            told.acknowledged.insert(n);
        }
    }
    told
}

pub fn acknowledged(told: &[Told]) -> usize {
    told.iter().map(|told| told.acknowledged.len()).sum()
}

/// This many ids.
pub fn ids(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}-{n}")).collect()
}

/// Waits until an actor's writer is past transaction `before`.
pub async fn until_written(
    cluster: &Cluster,
    entrance: usize,
    kind: &str,
    actor: &str,
    before: u64,
) {
    let what = format!("{actor} is written to");
    eventually(TIMEOUT, &what, async || {
        let answer = cluster.node(entrance).get_state(kind, actor, "a").await;
        (answer.status == 200 && answer.json().as_u64().is_some_and(|newest| newest > before))
            .then_some(())
    })
    .await;
}
