//! `callboard import` from the data directories of a cluster of three, without its majority.

use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::CAT;

/// Saves a value through the first node, inside a turn.
async fn save(cluster: &Cluster, id: &str, value: &str) {
    let operations = json!([{"operation": "upsert", "request": {"key": "k", "value": value}}]);
    let path = format!("/v1.0/actors/{CAT}/{id}/state");
    eventually(TIMEOUT, "the value is saved", async || {
        let response = cluster
            .relay(0, (CAT, id), "PUT", &path, operations.clone())
            .await;
        (response.status == 204).then_some(())
    })
    .await;
}

async fn values(node: &Node, ids: &[String]) -> Vec<Value> {
    let value = async |id: &String| {
        let response = node.get_state(CAT, id, "k").await;
        if response.status == 204 {
            Value::Null
        } else {
            response.expect(200).json()
        }
    };
    join_all(ids.iter().map(value)).await
}

/// The copy of one node is enough; an older copy beside it changes nothing, and does not restore
/// deleted data.
#[tokio::test(flavor = "multi_thread")]
async fn the_latest_copy_of_a_lost_majority_is_imported() {
    let mut cluster = Cluster::start(3, &[CAT]).await;
    let ids = ids("a", 24);
    join_all(ids.iter().map(|id| save(&cluster, id, "old"))).await;
    let killed = cluster.kill(2);
    cluster.wait_all_respond(&[0, 1], CAT, &ids, killed).await;
    join_all(ids.iter().map(|id| save(&cluster, id, "new"))).await;
    let (gone, left) = ids.split_first().expect("ids");
    let path = format!("/v1.0/actors/{CAT}/{gone}");
    cluster
        .node(0)
        .delete(&path)
        .timeout(Duration::from_secs(40))
        .send()
        .await
        .expect_empty();
    // Both remaining nodes have every write, because a majority of three needs both of them.
    cluster.kill_all();
    let [older, latest] = [2, 0].map(|at| cluster.node(at).data().display().to_string());

    let app = App::hosting(&[CAT]).await;
    for directories in [vec![latest.as_str()], vec![older.as_str(), latest.as_str()]] {
        let node = Setup::default().app(&app).ready().await;
        let output = node.run_command(&[vec!["import"], directories].concat());
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        assert_eq!(values(&node, left).await, vec![json!("new"); left.len()]);
        assert_eq!(
            values(&node, std::slice::from_ref(gone)).await,
            [Value::Null]
        );
    }
}
