//! The state of a small actor travels with its turn to an app beside a gateway.
//!
//! The rows last only as long as a lease, so on a busy machine any read may go to the owner. Each
//! read must be correct, and a test repeats its turn until the counters show the way that it
//! expects.

use std::sync::Arc;

use callboard_tests::cluster::{Cluster, Relayed};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::CAT;

const CARRIED: &str = "callboard_carried_reads_total";
const FORWARDED: &str = "callboard_calls_forwarded_total";

/// Storage nodes without actors, and a gateway whose app hosts the cats.
struct GatewayCats {
    cluster: Cluster,
    gateway: usize,
    /// The node that takes the calls. Its requests do not count as those of the gateway.
    entrance: usize,
}

impl GatewayCats {
    async fn start(storage: usize, storage_args: &[&str], gateway_args: &[&str]) -> Self {
        let storage_args = [&["--role=storage", "--partitions=1"], storage_args].concat();
        let gateway_args = [&["--role=gateway"], gateway_args].concat();
        let mut members = vec![(&storage_args[..], json!({})); storage];
        members.push((&gateway_args[..], json!({"entities": [CAT]})));
        Self {
            cluster: Cluster::from_members(&members).await,
            gateway: storage,
            entrance: 0,
        }
    }

    async fn in_turn(&self, id: &str, verb: &str, path: &str, body: Value) -> Relayed {
        self.cluster
            .relay(
                self.entrance,
                (CAT, id),
                verb,
                &format!("/v1.0/actors/{CAT}/{id}/{path}"),
                body,
            )
            .await
    }

    async fn write(&self, id: &str, operations: Value) {
        assert_eq!(
            self.in_turn(id, "PUT", "state", operations).await.status,
            204
        );
    }

    /// The value that a turn reads, and whether the gateway has answered that without a request to
    /// the owner.
    async fn read(&self, id: &str, key: &str) -> (String, bool) {
        let gateway = self.cluster.node(self.gateway);
        let carried = gateway.metric(CARRIED).await;
        let forwarded = gateway.metric(FORWARDED).await;
        let response = self
            .in_turn(id, "GET", &format!("state/{key}"), Value::Null)
            .await;
        assert_eq!(
            response.status,
            if response.text.is_empty() { 204 } else { 200 },
            "{response:?}"
        );
        let is_carried = gateway.metric(CARRIED).await > carried;
        (
            response.text,
            is_carried && gateway.metric(FORWARDED).await == forwarded,
        )
    }

    async fn expect_carried(&self, id: &str, key: &str, expected: &str) {
        eventually(
            TIMEOUT,
            "the gateway answers a read by itself",
            async || {
                let (value, is_carried) = self.read(id, key).await;
                assert_eq!(value, expected);
                is_carried.then_some(())
            },
        )
        .await;
    }

    async fn expect_never_carried(&self, id: &str, key: &str, expected: &str) {
        let before = self.cluster.node(self.gateway).metric(CARRIED).await;
        for _turn in 0..10 {
            assert_eq!(self.read(id, key).await.0, expected);
        }
        assert_eq!(
            self.cluster.node(self.gateway).metric(CARRIED).await,
            before
        );
    }
}

fn upsert(key: &str, value: u32) -> Value {
    json!({"operation": "upsert", "request": {"key": key, "value": value}})
}

fn expiring(key: &str, value: u32, seconds: &str) -> Value {
    json!({"operation": "upsert", "request": {"key": key, "value": value, "metadata": {"ttlInSeconds": seconds}}})
}

async fn reads_follow_writes(cats: &GatewayCats) {
    cats.expect_carried("felix", "k", "").await;
    for value in 1..=3 {
        cats.write("felix", json!([upsert("k", value)])).await;
        cats.expect_carried("felix", "k", &value.to_string()).await;
    }
    // A write between two turns.
    cats.cluster
        .node(cats.gateway)
        .put_state(CAT, "felix", "k", json!(4))
        .await
        .expect(204);
    cats.expect_carried("felix", "k", "4").await;
    cats.write(
        "felix",
        json!([{"operation": "delete", "request": {"key": "k"}}]),
    )
    .await;
    cats.expect_carried("felix", "k", "").await;

    // A write during a turn that has the rows.
    let gateway = cats.cluster.node(cats.gateway);
    let app = cats.cluster.app(cats.gateway);
    let gate = Arc::new(Gate::closed());
    let held = format!("/actors/{CAT}/felix/method/wait");
    app.hold_at(&held, &gate);
    let turn = tokio::spawn(
        cats.cluster
            .node(cats.entrance)
            .post(&format!("/v1.0{held}"))
            .send(),
    );
    app.wait_for(1, &held, TIMEOUT).await;
    gateway
        .put_state(CAT, "felix", "k", json!(5))
        .await
        .expect(204);
    assert_eq!(
        gateway
            .get_state(CAT, "felix", "k")
            .await
            .expect(200)
            .json(),
        5
    );
    gate.open();
    turn.await.expect("sent").expect(200);
    cats.expect_carried("felix", "k", "5").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_turn_reads_without_the_owner_and_sees_each_write_and_expiry() {
    let cats = GatewayCats::start(1, &[], &[]).await;
    reads_follow_writes(&cats).await;

    cats.write("tom", json!([expiring("k", 1, "3600")])).await;
    cats.expect_carried("tom", "k", "1").await;
    cats.write("tom", json!([expiring("k", 2, "1")])).await;
    eventually(TIMEOUT, "the value expires", async || {
        let has_expired = cats
            .cluster
            .node(0)
            .stored_state(CAT, "tom", "k")
            .await
            .is_none();
        let (value, is_carried) = cats.read("tom", "k").await;
        assert!(
            value.is_empty() || (value == "2" && !has_expired && !is_carried),
            "{value} {has_expired}"
        );
        has_expired.then_some(())
    })
    .await;

    cats.write(
        "large",
        (0..100).map(|key| upsert(&key.to_string(), key)).collect(),
    )
    .await;
    cats.expect_never_carried("large", "99", "99").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_turn_that_commits_at_its_end_reads_without_the_owner() {
    reads_follow_writes(&GatewayCats::start(1, &[], &["--commit-at-turn-end=cat"]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_index_reads_the_owner_answers_every_read() {
    let cats = GatewayCats::start(1, &["--reads=index"], &[]).await;
    cats.write("felix", json!([upsert("k", 1)])).await;
    cats.expect_never_carried("felix", "k", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_owner_sends_the_state_after_a_kill() {
    let mut cats = GatewayCats::start(3, &[], &[]).await;
    cats.write("felix", json!([upsert("k", 1)])).await;
    cats.expect_carried("felix", "k", "1").await;
    let owner = eventually(TIMEOUT, "the partition has an owner", async || {
        let owned =
            join_all((0..3).map(|at| cats.cluster.node(at).metric("callboard_partitions_owned")))
                .await;
        owned.iter().position(|count| *count == 1)
    })
    .await;
    cats.entrance = (owner + 1) % 3;
    let killed = cats.cluster.kill(owner);
    cats.cluster
        .wait_all_respond(&[cats.entrance], CAT, &["felix".to_owned()], killed)
        .await;
    cats.expect_carried("felix", "k", "1").await;
    cats.write("felix", json!([upsert("k", 2)])).await;
    cats.expect_carried("felix", "k", "2").await;
}
