//! Planned changes: a caller may only notice a short wait.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_tests::cluster::Cluster;
use callboard_tests::http::request;
use callboard_tests::time_limit;
use callboard_tests::wait::TIMEOUT;
use serde_json::json;

use crate::load::{Load, LoadHistory, http_endpoints, quantile};
use crate::register::{KIND, Turns};
use crate::scene::{report, slack};

/// The longest wait that a planned change may cost.
const PAUSE: Duration = Duration::from_millis(500);

/// Calls per second. The small dose uses a binary that is not optimised, which needs two whole
/// cores for the full rate. Calls would then wait for a core, whether a partition moves or not.
fn rate() -> usize {
    if slack() == 1 { 500 } else { 100 }
}

/// The longest wait for a response of each register.
fn pauses(seen: &LoadHistory) -> Vec<Duration> {
    let mut longest: BTreeMap<&str, Duration> = BTreeMap::new();
    for operation in &seen.operations {
        if let Some((when, _)) = operation.told {
            let span = longest.entry(&operation.register).or_default();
            *span = (when - operation.begun).max(*span);
        }
    }
    let mut all: Vec<_> = longest.into_values().collect();
    all.sort();
    all
}

fn told(fault: &str, rate: usize, seen: &LoadHistory) {
    let pauses = pauses(seen);
    let (p99, max) = (quantile(&pauses, 0.99), quantile(&pauses, 1.0));
    let over = pauses.iter().filter(|pause| **pause > PAUSE).count();
    report(
        fault,
        &format!("{rate} calls/s wanted"),
        &format!(
            "{} calls, {} failed; longest wait per actor p99 {p99:.0?}, max {max:.0?}, {over} of \
             {} above {PAUSE:?}",
            seen.operations.len(),
            seen.failed,
            pauses.len()
        ),
    );
    time_limit::check("p99 of the longest wait per actor", p99, PAUSE);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_node_joins_and_another_is_drained_and_no_call_is_lost_on_a_quiet_machine() {
    let mut cluster = Cluster::start(3, &[KIND]).await;
    let turns = Turns::install(&mut cluster);
    let (through, rate) = (http_endpoints(&cluster, &[0, 1, 2]), rate());
    let load = Load::start("joins", &through, 16, rate as f64);
    load.wait_for_calls(rate).await;
    let at = cluster.join(json!({"entities": [KIND]})).await;
    cluster.wait_settled().await;
    let joined = load.stop(&through).await;
    told("a fourth node joins", rate, &joined);
    joined.verify(&turns);
    assert_eq!(joined.failed, 0, "calls are lost while node {at} joins");
    let load = Load::start("drains", &through, 16, rate as f64);
    load.wait_for_calls(rate).await;
    let drained = request(cluster.node(1).http(), "POST", "/cluster/v1/drain?wait=60")
        .timeout(TIMEOUT * 3)
        .send()
        .await;
    assert_eq!(drained.status, 200, "{}", drained.text());
    load.wait_for_calls(rate).await;
    let drained = load.stop(&through).await;
    told("one of four nodes is drained", rate, &drained);
    drained.verify(&turns);
    assert_eq!(drained.failed, 0, "calls are lost while a node is drained");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn one_node_after_the_other_is_stopped_and_started_and_no_call_is_lost_on_a_quiet_machine() {
    // The last node stores nothing, and all callers use it.
    let hosting = json!({"entities": [KIND]});
    let mut cluster =
        Cluster::from_configs(&[hosting.clone(), hosting.clone(), hosting, json!({})]).await;
    let turns = Turns::install(&mut cluster);
    let (through, rate) = (http_endpoints(&cluster, &[3]), rate() / 2);
    let load = Load::start("rolling", &through, 8, rate as f64);
    load.wait_for_calls(rate).await;
    for at in 0..3 {
        cluster.node(at).terminate();
        let ended = cluster.node_mut(at).wait_exit(TIMEOUT).await;
        assert!(ended.success(), "node {at}: {ended}");
        cluster.node_mut(at).restart_ready().await;
        load.wait_for_calls(rate).await;
    }
    let seen = load.stop(&through).await;
    told("rolling restart", rate, &seen);
    seen.verify(&turns);
    assert_eq!(seen.failed, 0, "calls are lost in a rolling restart");
}
