//! A node joins over a slow network, and gets millions of small rows while the cluster takes
//! writes. `make soak` runs this.
//!
//! The join must end, and the rows must travel only once. A snapshot that takes longer than the log
//! is kept would begin again and again.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_bench::relay::{LinkConditions, NodeRelay, RelayNetwork};
use callboard_tests::cluster::Cluster;
use callboard_tests::http::Session;
use callboard_tests::node::Node;
use callboard_tests::wait::busy;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use serde_json::{Value, json};

/// The number of rows, if it is not that of the test.
const ROWS: &str = "CALLBOARD_SOAK_ROWS";
const STORE: &str = "/v1.0/state/statestore";
/// The key and the value of one row. With 1.1 million rows, that is 34 MB.
const ROW_BYTES: u64 = 31;
/// A row on the wire also has the name of its bucket and its version. A second copy of all rows
/// would exceed this.
const MAX_WIRE_BYTES: u64 = 5 * ROW_BYTES;
/// More than all other traffic of a node in one second.
const OTHER_BYTES_PER_SECOND: u64 = 30_000;
const ROWS_PER_REQUEST: usize = 1_000;
/// 25 writes a second.
const WRITE_EVERY: Duration = Duration::from_millis(40);
/// Writes that may wait for their responses at a time.
const OPEN_WRITES: usize = 256;
const JOINED: Duration = Duration::from_secs(20 * 60);
const POLL_EVERY: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak"]
async fn a_join_with_a_million_rows_ends_at_a_round_trip_of_150_ms() {
    join_under_writes(1_100_000, Duration::from_millis(150)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak"]
async fn a_join_with_ten_million_rows_ends_at_a_round_trip_of_20_ms() {
    join_under_writes(10_000_000, Duration::from_millis(20)).await;
}

async fn join_under_writes(rows: usize, round_trip: Duration) {
    let rows = std::env::var(ROWS).map_or(rows, |given| given.parse().expect("a number of rows"));
    let network = RelayNetwork::start().expect("start the relays");
    network.set_all(LinkConditions::with_round_trip(round_trip));
    let relays = Arc::new(Mutex::new(Vec::<Arc<NodeRelay>>::new()));
    let opened = Arc::clone(&relays);
    let mut cluster = Cluster::with_setup(
        &[json!({})],
        Ipv4Addr::LOCALHOST.into(),
        move |at, setup| {
            let relay = network.add(setup.peer()).expect("open a relay");
            let host = relay.address().ip();
            opened.lock().push(relay);
            // Only the nodes of one app share its keys.
            setup
                .with_app_id("shop")
                .arg(format!("--node-name=app-{at}"))
                .splitting()
                .advertise(host)
                .arg("--role=storage")
        },
    )
    .await;
    load(cluster.node(0), rows).await;

    let begun = Instant::now();
    cluster.join(json!({})).await;
    tokio::select! {
        () = write_steadily(cluster.node(0)) => {}
        () = until_joined(cluster.node(0)) => {}
    }
    let took = begun.elapsed();
    let received = relays.lock()[1].bytes().received;
    println!(
        "{rows} rows at a round trip of {round_trip:?}: joined in {took:.0?}, {received} bytes \
         received"
    );
    let most = rows as u64 * MAX_WIRE_BYTES + (took.as_secs() + 1) * OTHER_BYTES_PER_SECOND;
    assert!(
        received <= most,
        "the rows have travelled more than once: {received} bytes are above {most}"
    );
    for number in [0, rows / 2, rows - 1] {
        let row = row(number);
        let path = format!("{STORE}/{}", row["key"].as_str().expect("a key"));
        assert_eq!(
            cluster.node(1).get(&path).send().await.expect(200).json(),
            row["value"]
        );
    }
}

fn row(number: usize) -> Value {
    json!({ "key": format!("key-{number:011}"), "value": format!("{number:014}") })
}

/// All rows are in one state store, and so in one partition.
async fn load(node: &Node, rows: usize) {
    let session = Session::default();
    let save = async |first: usize| {
        let items: Value = (first..rows).take(ROWS_PER_REQUEST).map(row).collect();
        session
            .send(node.post(STORE).json(&items))
            .await
            .expect("save rows")
            .expect_empty();
    };
    stream::iter((0..rows).step_by(ROWS_PER_REQUEST))
        .for_each_concurrent(4, save)
        .await;
}

/// Writes to the partition of the rows, and never ends. The rate does not depend on how long a
/// write takes.
async fn write_steadily(node: &Node) {
    let session = Session::default();
    let due = stream::iter(0_u64..).then(async |number| {
        busy(WRITE_EVERY).await;
        number
    });
    let save = async |number: u64| {
        let items = json!([{ "key": "steady", "value": number }]);
        session
            .send(node.post(STORE).json(&items))
            .await
            .expect("write during the join")
            .expect_empty();
    };
    due.for_each_concurrent(OPEN_WRITES, save).await;
}

/// Waits until each partition has two copies that have applied all that its leader had applied a
/// poll before.
async fn until_joined(node: &Node) {
    let begun = Instant::now();
    let mut before: Vec<Value> = Vec::new();
    loop {
        let response = node
            .get("/cluster/v1/partitions")
            .send()
            .await
            .expect(200)
            .json();
        let partitions = response["partitions"].as_array().expect("partitions");
        if before.len() == partitions.len()
            && partitions
                .iter()
                .zip(&before)
                .all(|(now, old)| is_copied(now, old))
        {
            return;
        }
        assert!(
            begun.elapsed() < JOINED,
            "the join does not end: {response:#}"
        );
        before.clone_from(partitions);
        busy(POLL_EVERY).await;
    }
}

fn is_copied(partition: &Value, before: &Value) -> bool {
    let Some(wanted) = before["applied"].as_u64() else {
        return false;
    };
    let replicas = partition["replicas"].as_array().into_iter().flatten();
    let current = replicas
        .filter(|replica| replica["applied"].as_u64() >= Some(wanted))
        .count();
    current == 2 && partition["version"] == partition["settled"]
}
