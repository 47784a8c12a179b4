//! Many clients at the same time, and clients that connect right after the start of a node.

use std::cell::Cell;

use callboard_tests::http::{Session, TestRequest, TestResponse};
use callboard_tests::node::Setup;
use callboard_tests::registry::{RegistryCluster, create_service, instance, path};
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::json;
use tokio::net::TcpStream;
use tokio_tungstenite::connect_async;

const CLIENTS: usize = 40;
/// Values that each client writes.
const WRITES: usize = 10;
const REPLACEMENTS: usize = 300;

async fn done(session: &Session, request: TestRequest) -> TestResponse {
    session
        .send(request)
        .await
        .unwrap_or_else(|error| panic!("no answer: {error}"))
        .expect(200)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_write_configuration_values_at_the_same_time_all_succeed() {
    let node = Setup::new("registry").ready().await;
    let session = Session::default();
    let write = async |client: usize| {
        for number in 0..WRITES {
            let value = json!({"key": format!("key-{client}-{number}"), "value": "1"});
            done(&session, node.post("/v1/default/kie/kv").json(&value)).await;
        }
    };
    join_all((0..CLIENTS).map(write)).await;
    let listed = done(&session, node.get("/v1/default/kie/kv?limit=1"))
        .await
        .json();
    assert_eq!(listed["total"], CLIENTS * WRITES);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_contract_can_be_read_while_it_is_replaced() {
    let node = Setup::new("registry").ready().await;
    let schema = path(&format!(
        "microservices/{}/schemas/prices",
        create_service(node.http(), "stock").await
    ));
    let (session, is_over) = (Session::default(), Cell::new(false));
    let replace = async |number: usize| {
        done(
            &session,
            node.put(&schema)
                .json(&json!({"schema": format!("text {number}")})),
        )
        .await;
    };
    replace(0).await;
    let replaces = async {
        for number in 1..=REPLACEMENTS {
            replace(number).await;
        }
        is_over.set(true);
    };
    let reads = async {
        while !is_over.get() {
            done(&session, node.get(&schema)).await;
        }
    };
    tokio::join!(replaces, reads);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_watches_a_node_that_has_just_started_gets_events_of_its_providers() {
    let mut node = Setup::new("registry").ready().await;
    let [web, stock] = [
        create_service(node.http(), "web").await,
        create_service(node.http(), "stock").await,
    ];
    let instances = path(&format!("microservices/{stock}/instances"));
    node.post(&instances)
        .json(&instance("one", 30))
        .send()
        .await
        .expect(200);
    let find = path("instances?appId=shop&serviceName=stock&version=0%2B");
    node.get(&find)
        .header("x-consumerid", &web)
        .send()
        .await
        .expect(200);
    eventually(TIMEOUT, "the registry knows the provider", async || {
        let providers = node
            .get(&path(&format!("microservices/{web}/providers")))
            .send()
            .await
            .expect(200)
            .json();
        providers["providers"]
            .as_array()
            .filter(|providers| !providers.is_empty())
            .map(|_| ())
    })
    .await;

    node.respawn();
    eventually(TIMEOUT, "the node listens", async || {
        TcpStream::connect(node.http()).await.ok()
    })
    .await;
    let url = format!(
        "ws://{}{}",
        node.http(),
        path(&format!("microservices/{web}/watcher"))
    );
    // The node may close the connection while it is starting. Then the client connects again.
    eventually(TIMEOUT, "the client is told of the instance", async || {
        let (mut frames, _) = connect_async(url.as_str()).await.ok()?;
        let frame = frames.next().await?.ok()?.into_text().expect("a text");
        assert!(
            frame.contains("\"UPDATE\"") && frame.contains("\"one\""),
            "{frame}"
        );
        Some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_killed_soon_after_its_first_start_has_rows_when_it_starts_alone() {
    let mut cluster = RegistryCluster::start(3).await;
    (0..cluster.len()).for_each(|at| cluster.node_mut(at).kill());
    let node = cluster.node_mut(0);
    node.respawn();
    let listed = eventually(TIMEOUT, "the node answers without the others", async || {
        let response = node
            .get(&path("microservices?withShared=true"))
            .timeout(TIMEOUT)
            .try_send()
            .await
            .ok()?;
        (response.status == 200).then_some(response)
    })
    .await;
    assert_eq!(listed.header("x-callboard-stale"), Some("true"));
}
