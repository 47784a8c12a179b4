//! Wrong rules of a firewall: the peer port of one node is closed for TCP or for UDP, or two nodes
//! cannot connect.

use std::time::{Duration, Instant};

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::lan::{BRIDGE, Lan};
use callboard_tests::time_limit;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

use crate::dose::{ROUNDS, dose};
use crate::register::KIND;
use crate::scene::{Scene, probe_actors, report, slack};

const SERVED_WITHIN: Duration = Duration::from_secs(10);
const ALL: [usize; 3] = [0, 1, 2];

async fn cluster(lan: &Lan) -> Cluster {
    let (configs, lan) = (vec![json!({"entities": [KIND]}); 3], lan.clone());
    let cluster =
        Cluster::with_setup(&configs, BRIDGE, move |at, setup| lan.attach(at, setup)).await;
    cluster.app(2).respond_with("/greet", 200, "hello");
    // The connections for invocations are open when the fault begins.
    invoked(&cluster).await;
    cluster
}

/// Waits until the app of node 2 answers through the other nodes.
async fn invoked(cluster: &Cluster) {
    for at in [0, 1] {
        eventually(TIMEOUT, "app-2 answers", async || {
            let request = cluster
                .node(at)
                .post("/v1.0/invoke/app-2/method/greet")
                .timeout(Duration::from_secs(1));
            (request.try_send().await.ok()?.status == 200).then_some(())
        })
        .await;
    }
}

/// Calls actors of all partitions through each node, and invokes an app. Returns the time that this
/// has taken.
async fn served(cluster: &Cluster) -> Duration {
    let (since, actors) = (Instant::now(), ids("firewall", 64));
    for at in ALL {
        probe_actors(cluster, &[at], &actors, since).await;
    }
    invoked(cluster).await;
    let took = since.elapsed();
    time_limit::check("all is served", took, SERVED_WITHIN * slack());
    took
}

/// Waits until `callboard status` at node 0 has this text, and returns what it prints.
async fn status_with(cluster: &Cluster, text: &str) -> String {
    let node = cluster.node(0);
    eventually(TIMEOUT, &format!("the status says {text:?}"), async || {
        let mut command = node.client_command(&["status", "--address", &node.http().to_string()]);
        command.env("CALLBOARD_CLEAR_TEXT", "true").envs(
            node.token("operator")
                .map(|token| ("CALLBOARD_OPERATOR_TOKEN", token)),
        );
        let printed = String::from_utf8_lossy(&command.output().expect("run the command").stdout)
            .into_owned();
        printed.contains(text).then_some(printed)
    })
    .await
}

/// Waits until a line with this text is in the log of node 0 or node 1.
async fn logged(cluster: &Cluster, text: &str) {
    let has_it = |at: usize| cluster.node(at).log().contains(text);
    eventually(TIMEOUT, &format!("a log says {text:?}"), async || {
        (has_it(0) || has_it(1)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_node_whose_tcp_port_is_closed_is_served_and_named() {
    let Some(lan) = Lan::enter().await else {
        return;
    };
    let mut cluster = cluster(&lan).await;
    let verdicts = ["drop", "reject with tcp reset"];
    for (n, verdict) in verdicts.into_iter().take(dose(ROUNDS, 1)).enumerate() {
        let scene = Scene::begin(&mut cluster, &format!("closed-{n}"), &ALL, 100.0).await;
        lan.filter(
            2,
            &format!("tcp dport {} {verdict}", cluster.node(2).peer().port()),
        );
        let took = served(&cluster).await;
        status_with(&cluster, "cannot connect to app-2").await;
        logged(&cluster, "cannot connect to app-2").await;
        served(&cluster).await;
        lan.heal();
        logged(&cluster, "can connect to app-2").await;
        let outcome = scene.end(&cluster, &ALL).await;
        let result = format!(
            "served again after {took:.1?}, and the status names the node; {}",
            outcome.summary()
        );
        report(
            "the TCP port of one node is closed; its own connections work",
            verdict,
            &result,
        );
    }
    if dose(ROUNDS, 1) > 1 {
        let scene = Scene::begin(&mut cluster, "relayed", &ALL, 100.0).await;
        lan.partition(1, 2);
        let took = served(&cluster).await;
        lan.heal();
        let result = format!("served again through all three after {took:.1?}");
        let outcome = scene.end(&cluster, &ALL).await;
        report(
            "two of three nodes reach only the third",
            "once",
            &format!("{result}; {}", outcome.summary()),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn with_udp_closed_on_all_nodes_calls_and_a_fail_over_work() {
    let Some(lan) = Lan::enter().await else {
        return;
    };
    let mut cluster = cluster(&lan).await;
    let scene = Scene::begin(&mut cluster, "no-udp", &[0, 2], 100.0).await;
    for at in ALL {
        lan.filter(
            at,
            &format!("udp dport {} drop", cluster.node(at).peer().port()),
        );
    }
    logged(&cluster, "UDP datagrams from app-2 do not arrive").await;
    let status = status_with(&cluster, "UDP").await;
    assert!(!status.contains("no majority"), "{status}");
    served(&cluster).await;
    let killed = cluster.kill(1);
    let waits = probe_actors(&cluster, &[0, 2], &ids("firewall", 64), killed).await;
    let slowest = waits.into_values().max().unwrap_or_default();
    time_limit::check("the fail-over", slowest, SERVED_WITHIN * slack());
    lan.heal();
    logged(&cluster, "UDP datagrams from app-2 arrive again").await;
    cluster.node_mut(1).restart_ready().await;
    let outcome = scene.end(&cluster, &ALL).await;
    let result = format!(
        "the status names UDP; the fail-over takes {slowest:.1?}; {}",
        outcome.summary()
    );
    report(
        "UDP is closed on all nodes, then one node dies",
        "once",
        &result,
    );
}
