//! The memory of nodes with a large registry. `make soak` runs it.
//!
//! Every node has all instances in memory. The texts of contracts are only on the disks of
//! replicas.

use std::time::Duration;

use callboard_tests::http::{Session, TestRequest, TestResponse};
use callboard_tests::node::{Node, Setup};
use callboard_tests::process::{peak_memory, reset_peak_memory, resident_memory};
use callboard_tests::registry::{instance, path};
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

const SERVICES: usize = 10_000;
/// Of each service.
const INSTANCES: usize = 10;
/// About this many bytes as JSON.
const INSTANCE_BYTES: usize = 400;
/// The first services have a contract each.
const CONTRACTS: usize = 1_000;
const CONTRACT_BYTES: usize = 1_000_000;
const CALLERS: usize = 32;
const UPLOADERS: usize = 4;
/// The service that is registered last.
const LAST: &str = "last";
/// The new replicas copy a gigabyte.
const COPIED: Duration = Duration::from_secs(600);
/// What a node may have more than an idle one, in MB, also while nodes copy the registry.
const OF_REPLICA: u64 = 250;
const OF_FOLLOWER: u64 = 100;

/// Contracts with many values, which arrive at the same time. While the node reads one, its values
/// take 30 MiB.
const BOMBS: usize = 100;
const OBJECTS: usize = 60_000;
/// In MiB: a third of what the values of all these contracts take.
const OF_BOMBS: u64 = 1_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn a_large_registry_takes_little_memory_also_while_nodes_copy_it() {
    let storage = Setup::new("storage").arg("--role=storage").ready().await;
    let join = format!("--join={}", storage.peer());
    let start = |name: &str, role: &str| {
        Setup::new(name)
            .arg(format!("--role={role}"))
            .arg(&join)
            .ready()
    };
    let mut gateway = start("gateway", "gateway").await;
    let of_replica = (resident_memory(storage.id()), OF_REPLICA);
    let of_follower = (resident_memory(gateway.id()), OF_FOLLOWER);
    fill(&storage).await;
    has_all(&gateway).await;

    let mut too_much = Vec::new();
    let mut note = |what: &str, bytes: u64, (idle, most): (u64, u64)| {
        let more = bytes.saturating_sub(idle).div_ceil(1_000_000);
        let line = format!("{what} has {more} MB more than an idle node");
        println!("{line}");
        if more > most {
            too_much.push(line);
        }
    };
    note("a replica", resident_memory(storage.id()), of_replica);
    note("a follower", resident_memory(gateway.id()), of_follower);

    gateway.terminate();
    gateway.wait_exit(TIMEOUT).await;
    gateway.restart_ready().await;
    has_all(&gateway).await;
    note(
        "a follower that loads its disk",
        peak_memory(gateway.id()),
        of_follower,
    );

    reset_peak_memory(storage.id());
    let joined = join_all([
        start("second", "storage"),
        start("third", "storage"),
        start("late", "gateway"),
    ])
    .await;
    join_all(joined.iter().map(has_all)).await;
    has_replicas(&storage, 3).await;
    note(
        "a replica that sends its data",
        peak_memory(storage.id()),
        of_replica,
    );
    note("a new replica", peak_memory(joined[0].id()), of_replica);
    note("a new follower", peak_memory(joined[2].id()), of_follower);
    assert!(too_much.is_empty(), "{too_much:#?}");
}

/// Registers all services with their instances and contracts.
async fn fill(node: &Node) {
    let session = Session::default();
    let register = async |caller: usize| {
        for number in (caller..SERVICES).step_by(CALLERS) {
            let name = format!("service-{number}");
            let service = json!({"serviceName": name, "appId": "shop", "version": "1.0.0"});
            let instances: Vec<_> = (0..INSTANCES)
                .map(|at| full_instance(&format!("{number}-{at}")))
                .collect();
            let body = json!({"service": service, "instances": instances});
            done(&session, || node.post(&path("microservices")).json(&body)).await;
        }
    };
    join_all((0..CALLERS).map(register)).await;
    // No text that compression makes small.
    let text: String = (0..CONTRACT_BYTES / 16)
        .map(|_| format!("{:016x}", rand::random::<u64>()))
        .collect();
    let upload = async |caller: usize| {
        for number in (caller..CONTRACTS).step_by(UPLOADERS) {
            let schema = schema_of(&session, node, &format!("service-{number}")).await;
            let contract = json!({"openapi": "3.0.0", "info": {"title": number, "description": text}, "paths": {}});
            let body = json!({"schema": contract.to_string()});
            done(&session, || node.put(&schema).json(&body)).await;
        }
    };
    join_all((0..UPLOADERS).map(upload)).await;
    schema_of(&session, node, LAST).await;
}

/// Repeats a request until it succeeds: writes may be refused while the disk is busy.
async fn done(session: &Session, request: impl Fn() -> TestRequest) -> TestResponse {
    eventually(TIMEOUT * 2, "the registry takes the request", async || {
        session
            .send(request())
            .await
            .ok()
            .filter(|response| response.status == 200)
    })
    .await
}

/// Registers a service, which may already exist. Returns the path of its contract.
async fn schema_of(session: &Session, node: &Node, name: &str) -> String {
    let service = json!({"service": {"serviceName": name, "appId": "shop", "version": "1.0.0"}});
    let created = done(session, || node.post(&path("microservices")).json(&service))
        .await
        .json();
    path(&format!(
        "microservices/{}/schemas/api",
        created["serviceId"].as_str().expect("an id")
    ))
}

/// An instance that needs no heartbeat during the test.
fn full_instance(id: &str) -> Value {
    let mut one = instance(id, 900)["instance"].take();
    let rest = INSTANCE_BYTES.saturating_sub(one.to_string().len());
    one["properties"] = json!({"a": "x".repeat(rest)});
    one
}

/// Waits until the node finds the service that was registered last.
async fn has_all(node: &Node) {
    let find = path(&format!(
        "instances?appId=shop&serviceName={LAST}&version=0%2B"
    ));
    let found = async || (node.get(&find).send().await.status == 200).then_some(());
    eventually(COPIED, "the node has the whole registry", found).await;
}

async fn has_replicas(node: &Node, count: usize) {
    eventually(COPIED, "the registry has its replicas", async || {
        let response = node.get("/cluster/v1/partitions").send().await;
        let group = (response.status == 200).then(|| response.json()["registry"].take())?;
        let voters = group["replicas"]
            .as_array()?
            .iter()
            .filter(|replica| replica["seat"] == "voter")
            .count();
        (voters == count && group["version"] == group["settled"]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn contracts_with_many_values_take_bounded_memory_when_they_arrive_together() {
    let node = Setup::new("registry").ready().await;
    let objects = r#"{"a":1},"#.repeat(OBJECTS);
    let (session, mut uploads) = (Session::default(), Vec::new());
    for number in 0..BOMBS {
        let schema = schema_of(&session, &node, &format!("service-{number}")).await;
        let text = format!(r#"{{"number":{number},"paths":[{objects}0]}}"#);
        uploads.push(node.put(&schema).json(&json!({"schema": text})));
    }
    let idle = resident_memory(node.id());
    let responses = join_all(uploads.into_iter().map(TestRequest::send)).await;
    let more = peak_memory(node.id()).saturating_sub(idle) >> 20;
    println!("{BOMBS} contracts with many values took {more} MiB");
    assert!(more < OF_BOMBS, "{more} MiB");
    // A contract that has to wait too long is refused.
    let refused = responses.iter().filter(|response| response.status != 200);
    refused.for_each(|response| assert_eq!(response.json()["errorCode"], "500011"));
}
