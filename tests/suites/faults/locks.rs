//! Locks while the log has no majority, and after the wall clock was set back.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use callboard_tests::cluster::Cluster;
use callboard_tests::faketime::{faked, library, set};
use callboard_tests::http::TestResponse;
use callboard_tests::lan::skip;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, busy, eventually};
use callboard_types::bucket::StateBucket;
use serde_json::json;

use crate::dose::{ROUNDS, dose};
use crate::register::KIND;
use crate::scene::{Owners, report};

const LOCKS: &str = "kind: Component\nmetadata: {name: locks}\n\
                     spec: {type: lock.redis, version: v1, metadata: [{name: keyPrefix, value: shop}]}\n";
const VALUES: &str =
    "kind: Component\nmetadata: {name: values}\nspec: {type: state.redis, version: v1}\n";
/// Longer than the locks of the test last.
const PAUSE: Duration = Duration::from_secs(4);
/// If a lock of 3 s is granted twice within this time, the first one had expired.
const TOO_SOON: Duration = Duration::from_secs(1);

async fn ask(node: &Node, resource: &str, owner: &str, seconds: u32) -> TestResponse {
    let body = json!({"resourceId": resource, "lockOwner": owner, "expiryInSeconds": seconds});
    node.post("/v1.0-alpha1/lock/locks")
        .json(&body)
        .send()
        .await
}

fn is_granted(response: &TestResponse) -> bool {
    response.status == 200 && response.json()["success"] == true
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_lock_that_has_expired_while_the_followers_were_paused_is_not_granted() {
    let prepare = |_: usize, setup: Setup| setup.resource("locks.yaml", LOCKS);
    let configs = vec![json!({"entities": [KIND]}); 3];
    let cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    let (rounds, mut granted) = (dose(ROUNDS, 1).div_ceil(5), 0);
    let [namespace, store, prefix, partition_key] =
        ["default", "locks", "shop", "lock"].map(str::to_owned);
    let bucket = StateBucket {
        namespace,
        store,
        prefix,
        partition_key,
    };
    for round in 0..rounds {
        let at = Owners::fetch(&cluster, 0)
            .await
            .owner_of_bucket(&bucket)
            .expect("the locks have an owner");
        let (owner, door) = (cluster.node(at), format!("door-{round}"));
        let followers = [1, 2].map(|next| cluster.node((at + next) % 3));
        followers.into_iter().for_each(Node::pause);
        let resumed = async {
            busy(PAUSE).await;
            followers.into_iter().for_each(Node::resume);
        };
        let (first, ()) = tokio::join!(ask(owner, &door, "ann", 3), resumed);
        let answered = Instant::now();
        let second = ask(owner, &door, "bob", 3).await;
        let apart = answered.elapsed();
        assert!(
            !is_granted(&first) || !is_granted(&second) || apart > TOO_SOON,
            "two owners within {apart:?}"
        );
        granted += usize::from(is_granted(&first));
        cluster.wait_settled().await;
    }
    let result = format!("never two owners; {granted} of {rounds} waiting requests got the lock");
    report(
        "SIGSTOP of both followers while a lock of 3 s is taken",
        &format!("{PAUSE:?}, {rounds} times"),
        &result,
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn locks_and_values_with_a_ttl_last_after_the_clock_was_set_back() {
    let Some(library) = library() else {
        return skip("libfaketime is missing: install the package faketime");
    };
    let setup = Setup::new("alone")
        .arg("--partitions=1")
        .resource("locks.yaml", LOCKS)
        .resource("values.yaml", VALUES);
    let file = setup.home().join("clock");
    let node = faked(&library, &file, setup).ready().await;
    set(&file, 7_200);
    assert!(is_granted(&ask(&node, "gate", "ann", 60).await));
    eventually(TIMEOUT, "the step is a problem", async || {
        node.find_problem("clock-off").await
    })
    .await;
    set(&file, 0);
    let set_back = Instant::now();
    let locked = async {
        let responses = [
            ask(&node, "door", "ann", 60).await,
            ask(&node, "door", "bob", 60).await,
        ];
        assert_eq!(
            responses.each_ref().map(is_granted),
            [true, false],
            "{responses:?}"
        );
    };
    let stored = async {
        let items = json!([{"key": "tea", "value": "hot", "metadata": {"ttlInSeconds": "60"}}]);
        node.post("/v1.0/state/values")
            .json(&items)
            .send()
            .await
            .expect_empty();
        assert_eq!(
            node.get("/v1.0/state/values/tea")
                .send()
                .await
                .expect(200)
                .json(),
            "hot"
        );
    };
    tokio::join!(locked, stored);
    let result = format!(
        "a lock has one owner, a value with a TTL is read; both waited {:.1?}",
        set_back.elapsed()
    );
    report(
        "a wall clock that was 2 h ahead is set right",
        "once",
        &result,
    );
}
