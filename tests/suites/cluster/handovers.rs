//! Running turns in planned changes: they end normally, with the calls that they need, and no call
//! runs twice.
//!
//! Each test lets an order of each partition write, and holds it in its turn. After the change,
//! each order calls an account, publishes, and writes again. Only a publish has the context of its
//! turn.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_tests::app::{Call, Reply};
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::http::{TestResponse, request};
use callboard_tests::node::Node;
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually};
use callboard_types::{ActorKey, PartitionId, PartitionMap};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::task::{JoinHandle, JoinSet};

use crate::growth::MOVED;

const ORDER: &str = "order";
const ACCOUNT: &str = "account";
const KEY: &str = "callboard-idempotency-key";
const PARTITIONS: &str = "--partitions=8";
/// No test waits for the end of this time.
const LONG_GRACE: &str = "--dapr-graceful-shutdown-seconds=120";
/// The gateway of the callers, and the first of the gateways whose apps host the actors. Storage
/// nodes come before them.
const ENTRANCE: usize = 3;
const HOST: usize = 4;

/// A cluster whose orders wait at `gate` in the middle of their turns.
struct Shop {
    cluster: Cluster,
    gate: Arc<Gate>,
}

/// Calls that are in their turns, by the id of their order.
type RunningOrders = BTreeMap<String, JoinHandle<TestResponse>>;

impl Shop {
    /// Three storage nodes with this grace time, the entrance, and one host.
    async fn open(grace: &str) -> Self {
        let storage = ["--role=storage", PARTITIONS, grace];
        let mut members = vec![(storage.as_slice(), json!({})); 3];
        members.push((&["--role=gateway"], json!({})));
        members.push((&["--role=gateway"], hosting()));
        Self::of(Cluster::from_members(&members).await)
    }

    fn of(mut cluster: Cluster) -> Self {
        let gate = Arc::new(Gate::closed());
        let held_at = gate.clone();
        cluster.install_actors(move |_, app, node| {
            let gate = held_at.clone();
            app.on(&format!("/actors/{ORDER}/"), move |call| {
                place(node, gate.clone(), call)
            });
            app.on(&format!("/actors/{ACCOUNT}/"), move |call| pay(node, call));
        });
        Self { cluster, gate }
    }

    fn entrance(&self) -> &Node {
        self.cluster.node(ENTRANCE)
    }

    /// Starts an order in each of 16 partitions, so also in each half after a split. Waits until
    /// all are at the gate.
    async fn begin_orders(&self, method: &str, key: Option<&str>) -> RunningOrders {
        let by_partition: BTreeMap<_, _> = ids(method, 200)
            .into_iter()
            .map(|id| (partition_of(&id, 16), id))
            .collect();

        let mut running = RunningOrders::new();
        let waiting = self.gate.entered();
        for id in by_partition.into_values() {
            let call = self
                .entrance()
                .post(&format!("/v1.0/actors/{ORDER}/{id}/method/{method}"))
                .timeout(MOVED);
            let call = key
                .into_iter()
                .fold(call, |call, key| call.header(KEY, key));
            running.insert(id, tokio::spawn(call.send()));
        }
        let all_wait = async || (self.gate.entered() == waiting + running.len()).then_some(());
        eventually(TIMEOUT, "all orders are in their turns", all_wait).await;
        running
    }

    /// The owner of each partition.
    async fn owners(&self) -> Vec<Value> {
        let table = self
            .entrance()
            .get("/cluster/v1/partitions")
            .send()
            .await
            .expect(200)
            .json();
        table["partitions"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|row| row["owner"]["name"].clone())
            .collect()
    }

    /// Waits until other nodes own all partitions, and returns the owners.
    async fn until_without_owner(&self, index: usize) -> Vec<Value> {
        let name = self.cluster.node(index).app_id();
        let has_left = async || {
            let owners = self.owners().await;
            let is_other = |owner: &Value| !owner.is_null() && owner != name;
            owners.iter().all(is_other).then_some(owners)
        };
        eventually(
            MOVED,
            "the partitions have moved with their turns",
            has_left,
        )
        .await
    }

    /// Other actors are served while the orders still run. Then the orders go on, and each has all
    /// its effects once.
    async fn expect_all_to_end(&self, running: RunningOrders) {
        for id in ids("free", 16) {
            self.entrance().call(ACCOUNT, &id, "pay").await.expect(200);
        }
        assert!(running.values().all(|call| !call.is_finished()));
        let calls = self
            .entrance()
            .get(&format!("/cluster/v1/calls?type={ORDER}"))
            .send()
            .await
            .expect(200)
            .json();
        let is_named = |turn: &&Value| turn["method"] == "place" || turn["method"] == "plan";
        assert_eq!(
            calls["turns"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(is_named)
                .count(),
            running.len(),
            "{calls}"
        );

        self.gate.open();
        let orders = running.len();
        for (id, call) in running {
            call.await.expect("sent").expect(200);
            assert_eq!(self.runs(&id), 1, "runs of {id}");
            assert_eq!(
                self.entrance().stored_state(ORDER, &id, "steps").await,
                Some(json!(2)),
                "{id}"
            );
            assert_eq!(
                self.entrance().stored_state(ACCOUNT, &id, "paid").await,
                Some(json!(1)),
                "{id}"
            );
        }
        assert_eq!(self.published().await, 2 * orders);
        assert_eq!(self.cluster.overlaps(ORDER), Vec::<String>::new());
    }

    fn runs(&self, id: &str) -> usize {
        (0..self.cluster.len())
            .map(|at| {
                self.cluster
                    .app(at)
                    .count(&format!("/actors/{ORDER}/{id}/method/"))
            })
            .sum()
    }

    async fn published(&self) -> usize {
        let page = self
            .entrance()
            .get("/cluster/v1/topics/events?pubsub=pubsub&topic=steps&limit=100")
            .send()
            .await;
        page.json()["events"].as_array().map_or(0, Vec::len)
    }

    /// Doubles the partitions.
    async fn split(&self) {
        self.cluster
            .node(0)
            .put("/cluster/v1/partitions?count=16")
            .send()
            .await
            .expect(204);
        let has_split = async || {
            Some(self.owners().await).filter(|all| all.len() == 16 && !all.contains(&Value::Null))
        };
        eventually(
            MOVED,
            "the partitions have split with their turns",
            has_split,
        )
        .await;
    }
}

fn partition_of(order: &str, partitions: u32) -> PartitionId {
    PartitionMap::new(partitions).partition_for(&ActorKey::new("default", ORDER, order))
}

fn hosting() -> Value {
    json!({ "entities": [ORDER, ACCOUNT] })
}

/// Adds 1 to a number in the state of the actor that `call` is for.
async fn add_one(node: SocketAddr, call: &Call, key: &str) -> Result<(), String> {
    let state = format!(
        "/v1.0{}/state",
        call.path.split("/method/").next().unwrap_or_default()
    );
    let stored = succeeded(request(node, "GET", &format!("{state}/{key}")).send().await)?;
    let count = if stored.status == 204 {
        1
    } else {
        stored.json().as_u64().expect("a number") + 1
    };
    let save = json!([{"operation": "upsert", "request": {"key": key, "value": count}}]);
    succeeded(request(node, "POST", &state).json(&save).send().await).map(drop)
}

fn succeeded(response: TestResponse) -> Result<TestResponse, String> {
    if response.status < 300 {
        Ok(response)
    } else {
        Err(response.text())
    }
}

fn reply(result: Result<(), String>) -> Reply {
    result.map_or_else(|error| Reply::status(500).body(error), |()| Reply::ok())
}

async fn pay(node: SocketAddr, call: Call) -> Reply {
    if call.method == "DELETE" {
        Reply::ok()
    } else {
        reply(add_one(node, &call, "paid").await)
    }
}

/// One step of an order: a write, and a publish with the context of its turn.
async fn step(node: SocketAddr, call: &Call) -> Result<(), String> {
    let publish = request(node, "POST", "/v1.0/publish/pubsub/steps").json(&json!(1));
    let published = publish
        .header(
            "traceparent",
            call.header("traceparent").unwrap_or_default(),
        )
        .send()
        .await;
    add_one(node, call, "steps").await?;
    succeeded(published).map(drop)
}

/// The turn of an order. The method `plan` also registers a reminder before the gate.
async fn place(node: SocketAddr, gate: Arc<Gate>, call: Call) -> Reply {
    let Some((order, method)) = call.path.split_once("/method/") else {
        return Reply::ok();
    };
    let id = order.rsplit('/').next().unwrap_or_default();
    let turn = async {
        step(node, &call).await?;
        if method == "plan" {
            let reminder = request(node, "POST", &format!("/v1.0{order}/reminders/ship"))
                .json(&json!({"dueTime": "1h"}));
            succeeded(reminder.send().await)?;
        }
        gate.enter().await;

        step(node, &call).await?;
        succeeded(
            request(
                node,
                "POST",
                &format!("/v1.0/actors/{ACCOUNT}/{id}/method/pay"),
            )
            .send()
            .await,
        )
        .map(drop)
    };
    reply(turn.await)
}

#[tokio::test(flavor = "multi_thread")]
async fn turns_outlive_a_join_a_drain_and_a_stop_and_the_drain_ends_with_the_last_turn() {
    let mut shop = Shop::open(LONG_GRACE).await;
    let running = shop.begin_orders("place", None).await;
    let joined = shop
        .cluster
        .join_with_args(&["--role=storage"], json!({}))
        .await;
    shop.cluster.wait_settled().await;
    assert!(
        shop.owners()
            .await
            .contains(&json!(shop.cluster.node(joined).app_id()))
    );

    let drain = |wait| {
        shop.cluster
            .node(0)
            .post(&format!("/cluster/v1/drain?wait={wait}"))
            .timeout(MOVED)
            .send()
    };
    let is_empty = async || Some(drain(1).await).filter(|response| response.json()["held"] == 0);
    // Responses still have to pass through the node.
    eventually(MOVED, "the node has no replica", is_empty)
        .await
        .expect(202);
    let drained = tokio::spawn(drain(60));

    shop.cluster.node(1).terminate();
    shop.until_without_owner(1).await;

    shop.expect_all_to_end(running).await;
    drained.await.expect("sent").expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn turns_outlive_the_stop_of_a_node_that_is_their_owner_and_their_host() {
    let node: (&[&str], Value) = (&[PARTITIONS, LONG_GRACE], hosting());
    let entrance: (&[&str], Value) = (&["--role=gateway"], json!({}));
    let mut shop =
        Shop::of(Cluster::from_members(&[node.clone(), node.clone(), node, entrance]).await);
    let running = shop.begin_orders("place", None).await;

    shop.cluster.node(0).terminate();
    shop.until_without_owner(0).await;

    shop.expect_all_to_end(running).await;
    assert!(shop.cluster.node_mut(0).wait_exit(TIMEOUT).await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_learn_from_the_fail_over_that_the_next_owner_of_their_turns_has_failed() {
    for fail in [Node::kill_alone, Node::pause] {
        let mut shop = Shop::open(LONG_GRACE).await;
        let before = shop.owners().await;
        let running = shop.begin_orders("place", None).await;
        shop.cluster.node(0).terminate();
        let after = shop.until_without_owner(0).await;
        let successor_of = |id: &String| {
            let partition = partition_of(id, before.len() as u32).0 as usize;
            (before[partition] == "app-0").then(|| after[partition].clone())
        };
        let successor = running.keys().find_map(successor_of);
        let orphans = running.into_iter();
        let orphans = orphans.filter(|(id, _)| successor_of(id) == successor);
        let is_first = successor == Some(json!("app-1"));
        fail(shop.cluster.node(if is_first { 1 } else { 2 }));

        // The gate is closed, so the origin does not even begin to wait for a verdict.
        for (_, call) in orphans {
            let response = call.await.expect("sent");
            response.expect_error(500, "ERR_OUTCOME_UNKNOWN", "");
        }
        shop.gate.open();
        assert!(shop.cluster.node_mut(0).wait_exit(MOVED).await.success());
    }
}

/// Each group has one vote, which moves with the partition.
#[tokio::test(flavor = "multi_thread")]
async fn turns_outlive_the_stop_of_one_of_two_storage_nodes() {
    let storage: (&[&str], Value) = (&["--role=storage", PARTITIONS, LONG_GRACE], json!({}));
    let gateway = |config| (["--role=gateway"].as_slice(), config);
    let members = [
        storage.clone(),
        storage,
        gateway(json!({})),
        gateway(json!({})),
        gateway(hosting()),
    ];
    let mut shop = Shop::of(Cluster::from_members(&members).await);
    let running = shop.begin_orders("place", None).await;

    shop.cluster.node(0).terminate();
    shop.until_without_owner(0).await;

    shop.expect_all_to_end(running).await;
    assert!(shop.cluster.node_mut(0).wait_exit(TIMEOUT).await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_turn_with_a_key_holds_commits_once_and_together_after_a_split_and_a_move() {
    let shop = Shop::open(LONG_GRACE).await;
    let running = shop.begin_orders("plan", Some("once")).await;
    let orders: Vec<_> = running.keys().cloned().collect();

    shop.split().await;
    shop.cluster.node(0).terminate();
    shop.until_without_owner(0).await;
    assert_eq!(shop.published().await, 0);
    for id in &orders {
        assert_eq!(
            shop.entrance().stored_state(ORDER, id, "steps").await,
            None,
            "{id} has not ended"
        );
    }

    shop.expect_all_to_end(running).await;
    for id in &orders {
        let again = shop
            .entrance()
            .post(&format!("/v1.0/actors/{ORDER}/{id}/method/plan"))
            .header(KEY, "once");
        assert_eq!(
            again
                .send()
                .await
                .expect(200)
                .header("callboard-idempotency-replayed"),
            Some("true")
        );
        shop.cluster
            .node(HOST)
            .get(&format!("/v1.0/actors/{ORDER}/{id}/reminders/ship"))
            .send()
            .await
            .expect(200);
    }
    assert_eq!(
        shop.cluster.node(1).find_problem("reminders-dropped").await,
        None
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reminder_whose_turn_is_handed_over_fires_once() {
    let shop = Shop::open(LONG_GRACE).await;
    let orders = ids("due", 16);
    for id in &orders {
        shop.cluster
            .node(HOST)
            .remind(ORDER, id, "ship", json!({"dueTime": "0s"}))
            .await;
    }
    eventually(TIMEOUT, "all are in their turns", async || {
        (shop.gate.entered() == orders.len()).then_some(())
    })
    .await;

    shop.cluster.node(0).terminate();
    shop.until_without_owner(0).await;
    shop.gate.open();

    for id in &orders {
        let path = format!("/v1.0/actors/{ORDER}/{id}/reminders/ship");
        let has_ended =
            async || (shop.cluster.node(HOST).get(&path).send().await.status == 404).then_some(());
        eventually(TIMEOUT, "the reminder has fired", has_ended).await;
        assert_eq!(shop.runs(id), 1, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn turns_end_in_an_app_that_has_closed_its_port_while_their_owner_stops() {
    let mut shop = Shop::open(LONG_GRACE).await;
    let running = shop.begin_orders("place", None).await;
    shop.cluster
        .join_with_args(&["--role=gateway"], hosting())
        .await;

    shop.cluster.app(HOST).close_port();
    shop.cluster
        .node(HOST)
        .wait_log("the app's port is closed", TIMEOUT)
        .await;
    // Longer than Dapr's default for `drainOngoingCallTimeout`.
    busy(Duration::from_secs(4)).await;
    shop.cluster.node(0).terminate();
    shop.until_without_owner(0).await;

    shop.expect_all_to_end(running).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_that_is_killed_at_the_end_of_its_grace_cuts_its_turns_and_only_calls_with_a_key_run_again()
 {
    let mut shop = Shop::open(LONG_GRACE).await;
    let plain = shop.begin_orders("place", None).await;
    let keyed = shop.begin_orders("buy", Some("again")).await;
    shop.cluster
        .join_with_args(&["--role=gateway"], hosting())
        .await;

    shop.cluster.app(HOST).close_port();
    shop.cluster
        .node(HOST)
        .wait_log("the app's port is closed", TIMEOUT)
        .await;
    busy(Duration::from_secs(1)).await;
    shop.cluster.app_mut(HOST).die().await;

    for (id, call) in plain {
        call.await
            .expect("sent")
            .expect_error(500, "ERR_OUTCOME_UNKNOWN", "cut off");
        assert_eq!(shop.runs(&id), 1, "{id}");
    }
    shop.gate.open();
    for (id, call) in keyed {
        call.await.expect("sent").expect(200);
        assert_eq!(shop.runs(&id), 2, "{id}");
        assert_eq!(
            shop.entrance().stored_state(ORDER, &id, "steps").await,
            Some(json!(2)),
            "{id}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_the_grace_of_their_origin_cuts_turns_which_then_neither_write_nor_publish() {
    let mut shop = Shop::open("--dapr-graceful-shutdown-seconds=5").await;
    let owners = shop.owners().await;
    let of_first_node =
        |id: &String| owners[partition_of(id, owners.len() as u32).0 as usize] == "app-0";
    let running = shop.begin_orders("place", None).await;
    let (cut, others): (RunningOrders, RunningOrders) =
        running.into_iter().partition(|(id, _)| of_first_node(id));
    let cut_ids: Vec<_> = cut.keys().cloned().collect();
    assert!(!cut.is_empty());

    shop.cluster.node(0).terminate();
    assert_eq!(
        shop.cluster.node_mut(0).wait_exit(TIMEOUT).await.code(),
        Some(1)
    );
    for call in cut.into_values() {
        call.await
            .expect("sent")
            .expect_error(500, "ERR_OUTCOME_UNKNOWN", "cut off");
    }
    // The host learns of a cut a moment after the caller.
    let moved = async || {
        shop.cluster
            .node(HOST)
            .metric("dapr_runtime_actor_rebalanced_total")
            .await
    };
    eventually(TIMEOUT, "the host knows", async || {
        (moved().await == cut_ids.len() as u64).then_some(())
    })
    .await;

    shop.gate.open();
    let orders = cut_ids.len() + others.len();
    shop.cluster
        .app(HOST)
        .wait_for_responses(orders, &format!("/actors/{ORDER}/place"), TIMEOUT)
        .await;
    for id in &cut_ids {
        assert_eq!(shop.runs(id), 1, "{id}");
        assert_eq!(
            shop.entrance().stored_state(ORDER, id, "steps").await,
            Some(json!(1)),
            "{id}"
        );
    }
    for call in join_all(others.into_values()).await {
        call.expect("sent").expect(200);
    }
    assert_eq!(shop.published().await, 2 * orders - cut_ids.len());
}

/// Stops a node under overlapping orders, each of which works for a while and then pays without a
/// context. The last member is the only host, and all calls come in there.
async fn stop_without_successor(members: &[(&[&str], Value)], stopped: usize) {
    let mut cluster = Cluster::from_members(members).await;
    let host = members.len() - 1;
    let node = cluster.node(host).http();
    let app = cluster.app(host);
    app.on(&format!("/actors/{ACCOUNT}/"), move |call| pay(node, call));
    app.on(&format!("/actors/{ORDER}/"), move |call| async move {
        if call.method == "DELETE" {
            return Reply::ok();
        }
        busy(Duration::from_millis(500)).await;
        let payment = request(
            node,
            "POST",
            &format!("/v1.0{}", call.path.replace(ORDER, ACCOUNT)),
        )
        .send()
        .await;
        reply(succeeded(payment).map(drop))
    });

    let load = tokio::spawn(async move {
        let mut calls = JoinSet::new();
        let mut arrivals = tokio::time::interval(Duration::from_millis(100));
        for id in 0..u32::MAX {
            arrivals.tick().await;
            calls.spawn(
                request(
                    node,
                    "POST",
                    &format!("/v1.0/actors/{ORDER}/{id}/method/run"),
                )
                .try_send(),
            );
        }
    });
    app.wait_for_responses(5, &format!("/actors/{ORDER}/"), TIMEOUT)
        .await;
    cluster.node(stopped).terminate();
    let status = cluster.node_mut(stopped).wait_exit(2 * TIMEOUT).await;
    load.abort();

    let turns = |actor_type| {
        cluster
            .app(host)
            .count_with_method("PUT", &format!("/actors/{actor_type}/"))
    };
    assert_eq!(
        turns(ACCOUNT),
        turns(ORDER),
        "each order that has begun is paid"
    );
    assert!(status.success(), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_turns_under_load_end_before_the_only_node_the_only_owner_or_the_only_host_stops() {
    let grace = "--dapr-graceful-shutdown-seconds=20";
    stop_without_successor(&[(&[grace], hosting())], 0).await;
    for stopped in [0, 1] {
        let storage: (&[&str], Value) = (&["--role=storage", grace], json!({}));
        stop_without_successor(&[storage, (&["--role=gateway", grace], hosting())], stopped).await;
    }
}
