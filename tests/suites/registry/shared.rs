//! How soon all nodes of a cluster show a write of one node, and what a node does without the
//! others.

use std::time::{Duration, Instant};

use callboard_tests::http::{Session, request};
use callboard_tests::node::Setup;
use callboard_tests::registry::{RegistryCluster, create_service, instance, path};
use callboard_tests::time_limit;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

/// Any node shows what another one has acknowledged within this time.
const SHOWN_WITHIN: Duration = Duration::from_millis(300);
/// Changes of one instance, made through each node.
const ROUNDS: usize = 5;

const EVERYWHERE: &str = "&noCache=1";

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_seen_at_once_where_it_was_sent_and_soon_at_every_node() {
    let cluster = RegistryCluster::start(3).await;
    let service = create_service(cluster.address(0), "stock").await;
    let instances = path(&format!("microservices/{service}/instances"));
    let (session, mut slowest) = (Session::default(), Duration::ZERO);
    // The service is a write, too. A node that lacks it answers a search with an error.
    let search = path("instances?appId=shop&serviceName=stock&version=0%2B");
    for at in 0..cluster.len() {
        let status = async || {
            session
                .send(request(cluster.address(at), "GET", &search))
                .await
                .ok()
                .map(|it| it.status)
        };
        eventually(TIMEOUT, "each node has the service", async || {
            (status().await == Some(200)).then_some(())
        })
        .await;
    }
    for round in 0..ROUNDS * cluster.len() {
        let writer = round % cluster.len();
        let id = format!("instance-{round}");
        let one = format!("{instances}/{id}");
        let changes = [
            ("POST", instances.clone(), instance(&id, 30), Some("UP")),
            (
                "PUT",
                format!("{one}/status?value=DOWN"),
                json!({}),
                Some("DOWN"),
            ),
            ("DELETE", one, json!({}), None),
        ];
        for (verb, path, body, status) in changes {
            let write = request(cluster.address(writer), verb, &path).json(&body);
            session
                .send(write)
                .await
                .unwrap_or_else(|error| panic!("{verb} {path}: {error}"))
                .expect(200);
            let what = format!("{verb} through node {writer}");
            slowest = slowest.max(shown(&cluster, &session, writer, &id, status, &what).await);
        }
    }
    println!("the other nodes showed a write after {slowest:.1?} at most");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_answers_after_a_restart_even_if_it_reaches_no_other_node() {
    let mut cluster = RegistryCluster::start(1).await;
    let join = format!("--join={}", cluster.node_mut(0).peer());
    let mut entrance = Setup::new("entrance")
        .arg("--role=gateway")
        .arg(join)
        .ready()
        .await;
    let service = create_service(entrance.http(), "stock").await;
    let instances = path(&format!("microservices/{service}/instances"));
    entrance
        .post(&instances)
        .json(&instance("kept", 30))
        .send()
        .await
        .expect(200);
    entrance.terminate();
    entrance.wait_exit(TIMEOUT).await;
    cluster.node_mut(0).kill();
    entrance.restart().await;
    let found = entrance
        .get(&path("instances?appId=shop&serviceName=stock&version=0%2B"))
        .send()
        .await
        .expect(200);
    assert_eq!(found.json()["instances"][0]["instanceId"], "kept");
    assert_eq!(found.header("x-callboard-stale"), Some("true"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_that_has_to_copy_all_rows_again_keeps_the_new_ones() {
    let mut cluster = RegistryCluster::start(1).await;
    let storage = cluster.node_mut(0);
    let mut entrance = Setup::new("entrance")
        .arg("--role=gateway")
        .arg(format!("--join={}", storage.peer()))
        .ready()
        .await;
    let instances = path(&format!(
        "microservices/{}/instances",
        create_service(entrance.http(), "stock").await
    ));
    entrance
        .post(&instances)
        .json(&instance("old", 30))
        .send()
        .await
        .expect(200);
    entrance.terminate();
    entrance.wait_exit(TIMEOUT).await;

    storage
        .delete(&format!("{instances}/old"))
        .send()
        .await
        .expect(200);
    storage
        .post(&instances)
        .json(&instance("new", 30))
        .send()
        .await
        .expect(200);
    // After a restart, the replica no longer has these two writes for its followers.
    storage.terminate();
    storage.wait_exit(TIMEOUT).await;
    storage.restart_ready().await;
    entrance.restart_ready().await;
    entrance
        .get(&format!("{instances}/new?noCache=1"))
        .send()
        .await
        .expect(200);

    entrance.terminate();
    entrance.wait_exit(TIMEOUT).await;
    storage.kill();
    entrance.restart().await;
    let found = entrance.get(&instances).send().await.expect(200).json();
    let ids: Vec<_> = found["instances"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|one| &one["instanceId"])
        .collect();
    assert_eq!(ids, ["new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_loses_the_quorum_still_finds_instances_and_refuses_writes_until_the_others_are_back()
 {
    let mut cluster = RegistryCluster::start(3).await;
    let node = cluster.address(0);
    let instances = path(&format!(
        "microservices/{}/instances",
        create_service(node, "stock").await
    ));
    let register = async |id: &str| {
        request(node, "POST", &instances)
            .json(&instance(id, 30))
            .send()
            .await
    };
    let is_stale = async || {
        let find = path("instances?appId=shop&serviceName=stock&version=0%2B");
        let found = request(node, "GET", &find).send().await.expect(200);
        assert_eq!(found.json()["instances"][0]["instanceId"], "kept");
        found.header("x-callboard-stale") == Some("true")
    };
    register("kept").await.expect(200);
    eventually(TIMEOUT, "the node is up to date", async || {
        (!is_stale().await).then_some(())
    })
    .await;
    (1..3).for_each(|at| cluster.node_mut(at).kill());
    eventually(TIMEOUT, "the node misses the others", async || {
        is_stale().await.then_some(())
    })
    .await;
    assert_eq!(
        register("refused").await.expect(500).json()["errorCode"],
        "500011"
    );
    (1..3).for_each(|at| cluster.node_mut(at).respawn());
    eventually(TIMEOUT * 2, "the others are back", async || {
        (!is_stale().await).then_some(())
    })
    .await;
    eventually(TIMEOUT, "writes succeed", async || {
        (register("taken").await.status == 200).then_some(())
    })
    .await;
}

/// Checks what each node finds right after a write, and returns how long the slowest one needed.
async fn shown(
    cluster: &RegistryCluster,
    session: &Session,
    writer: usize,
    id: &str,
    status: Option<&str>,
    what: &str,
) -> Duration {
    let written = Instant::now();
    let each = (0..cluster.len()).map(async |at| {
        let through_the_leader = async {
            let found = find(cluster, session, at, id, EVERYWHERE).await;
            assert_eq!(
                found.as_deref(),
                status,
                "{what}, seen by node {at} with noCache"
            );
        };
        let from_its_own_rows = async {
            let mut last_stale = Duration::ZERO;
            loop {
                let asked = written.elapsed();
                let found = find(cluster, session, at, id, "").await;
                if found.as_deref() == status {
                    time_limit::check("the last stale read", last_stale, SHOWN_WITHIN);
                    return asked;
                }
                assert!(
                    at != writer,
                    "{what}, and that node shows {found:?} instead of {status:?}"
                );
                assert!(
                    asked < TIMEOUT,
                    "{what}: node {at} shows {found:?} after {asked:?}"
                );
                last_stale = asked;
            }
        };
        tokio::join!(through_the_leader, from_its_own_rows).1
    });
    join_all(each).await.into_iter().max().unwrap_or_default()
}

/// The status of an instance, as consumers find it through this node.
async fn find(
    cluster: &RegistryCluster,
    session: &Session,
    at: usize,
    id: &str,
    query: &str,
) -> Option<String> {
    let path = path(&format!(
        "instances?appId=shop&serviceName=stock&version=0%2B{query}"
    ));
    let response = session
        .send(request(cluster.address(at), "GET", &path))
        .await;
    let found = response
        .unwrap_or_else(|error| panic!("GET {path}: {error}"))
        .expect(200)
        .json();
    let instances = found["instances"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let status = |one: &Value| one["status"].as_str().map(str::to_owned);
    instances
        .iter()
        .find(|one| one["instanceId"] == id)
        .and_then(status)
}
