//! General state on several nodes: each node accepts requests for every key, and any one node may
//! fail.

use std::net::{IpAddr, Ipv4Addr};

use callboard_tests::cluster::Cluster;
use callboard_tests::grpc::client;
use callboard_tests::grpc::runtime::GetStateRequest;
use callboard_tests::http::TestResponse;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::CAT;

/// All apps share the keys of this store.
pub const ORDERS: &str = "
kind: Component
metadata: {name: orders}
spec:
  type: state.callboard
  version: v1
  metadata:
  - {name: keyPrefix, value: name}
";
/// The test uses this many partition keys, so that every node owns some of the keys.
const PLACES: usize = 24;

async fn read(cluster: &Cluster, at: usize, place: usize) -> TestResponse {
    cluster
        .node(at)
        .get(&format!(
            "/v1.0/state/orders/k?metadata.partitionKey={place}"
        ))
        .send()
        .await
}

async fn write(
    cluster: &Cluster,
    at: usize,
    place: usize,
    value: &str,
    etag: &str,
) -> TestResponse {
    let item = json!({"key": "k", "value": value, "etag": etag, "metadata": {"partitionKey": place.to_string()}});
    cluster
        .node(at)
        .post("/v1.0/state/orders")
        .json(&json!([item]))
        .send()
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_one_app_saves_another_reads_and_the_death_of_a_node_loses_none_of_it() {
    let configs = vec![json!({"entities": [CAT]}); 3];
    let apps = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let mut cluster = Cluster::with_setup(&configs, apps, |_, setup| {
        setup.resource("orders.yaml", ORDERS)
    })
    .await;
    let etags = join_all((0..PLACES).map(async |place| {
        write(&cluster, place % 3, place, "first", "")
            .await
            .expect_empty();
        let found = join_all((0..3).map(|at| read(&cluster, at, place))).await;
        let etags: Vec<_> = found
            .iter()
            .map(|response| response.header("etag").expect("an etag").to_owned())
            .collect();
        assert!(
            found.iter().all(|response| response.text() == "\"first\"")
                && etags.iter().all(|etag| *etag == etags[0])
        );
        etags[0].clone()
    }))
    .await;

    cluster.kill(2);
    let survivors = join_all((0..PLACES).map(async |place| {
        let found = eventually(
            TIMEOUT,
            "the key is read through another node",
            async || {
                let response = read(&cluster, place % 2, place).await;
                (response.status == 200).then_some(response)
            },
        )
        .await;
        assert_eq!(
            (found.text().as_str(), found.header("etag")),
            ("\"first\"", Some(etags[place].as_str()))
        );
        write(&cluster, place % 2, place, "second", &etags[place])
            .await
            .expect_empty();
        let refused = write(&cluster, (place + 1) % 2, place, "third", &etags[place]).await;
        refused.expect_error(409, "ERR_STATE_SAVE", "possible etag mismatch");
    }));
    survivors.await;

    cluster.node_mut(2).restart_ready().await;
    cluster.wait_settled().await;
    let mut client = client(cluster.node(2)).await;
    for place in 0..PLACES {
        let (store_name, key) = ("orders".to_owned(), "k".to_owned());
        let metadata = [("partitionKey".to_owned(), place.to_string())].into();
        let asked = GetStateRequest {
            store_name,
            key,
            metadata,
            ..GetStateRequest::default()
        };
        assert_eq!(
            client
                .get_state(asked)
                .await
                .expect("an answer")
                .into_inner()
                .data,
            "\"second\""
        );
    }
    // The export shows them through any node.
    let response = cluster
        .node(0)
        .get("/cluster/v1/state?prefix=orders")
        .send()
        .await
        .expect(200);
    let rows: Vec<Value> = response
        .text()
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    let (mark, rows) = rows.split_first().expect("rows");
    assert_eq!(mark["store"], "@layout/orders");
    assert_eq!(rows.len(), PLACES);
    assert!(
        rows.iter()
            .all(|row| row["key"] == "orders||k" && row["value"] == "second"),
        "{rows:?}"
    );
}
