//! How nodes join a cluster, why a cluster refuses some, and how they come back.

use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use callboard_tests::binary::callboard;
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::node::{Node, Setup};
use callboard_tests::registry::DurableService;
use callboard_tests::together::expect_ready_and_reachable;
use callboard_tests::wait::{TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::CAT;

/// Name, id and role of every registered node.
async fn registered(cluster: &Cluster, at: usize) -> Vec<(String, String)> {
    let response = cluster
        .node(at)
        .get("/cluster/v1/nodes")
        .send()
        .await
        .expect(200)
        .json();
    let text = |node: &Value, name: &str| node[name].as_str().unwrap_or_default().to_owned();
    let mut nodes: Vec<_> = response["nodes"]
        .as_array()
        .expect("nodes")
        .iter()
        .map(|node| (text(node, "id"), text(node, "role")))
        .collect();
    nodes.sort();
    nodes
}

async fn asked(node: &Node, path: &str) -> Value {
    node.get(path)
        .timeout(TIMEOUT)
        .send()
        .await
        .expect(200)
        .json()
}

/// Starts a node and waits until it has a cluster; returns the cluster's id.
async fn cluster_of(node: &mut Node) -> String {
    node.wait_outbound().await;
    asked(node, "/cluster/v1/status").await["cluster"]
        .as_str()
        .expect("an id")
        .to_owned()
}

/// Runs `callboard recover` against a node.
async fn recover(node: &Node, flags: &[&str]) -> Output {
    let mut command = Command::new(callboard());
    command
        .arg("recover")
        .args(flags)
        .args(["--address", &node.http().to_string()]);
    command.env("XDG_RUNTIME_DIR", node.setup().home());
    let ran = tokio::task::spawn_blocking(move || command.output());
    ran.await
        .expect("it does not panic")
        .expect("run the command")
}

fn stdout(output: &Output) -> String {
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Saves a value for each actor, inside a turn, and waits until every replica has it.
async fn furnish(cluster: &Cluster, actors: &[String]) {
    for (n, id) in actors.iter().enumerate() {
        let operations = json!([{"operation": "upsert", "request": {"key": "k", "value": n}}]);
        let path = format!("/v1.0/actors/{CAT}/{id}/state");
        let response = cluster
            .relay(n % cluster.len(), (CAT, id), "PUT", &path, operations)
            .await;
        assert_eq!(response.status, 204, "{}", response.text);
    }
    eventually(TIMEOUT * 2, "every replica has everything", async || {
        let response = asked(cluster.node(0), "/cluster/v1/partitions").await;
        let (rows, registry) = (response["partitions"].as_array()?, &response["registry"]);
        let replicas = |row: &Value| row["replicas"].as_array().cloned().unwrap_or_default();
        let applied = |row: &Value| {
            replicas(row)
                .iter()
                .all(|replica| replica["applied"] == row["lastLog"])
        };
        // The registry's group follows the meta group to its nodes.
        let is_placed = replicas(registry).len() == replicas(&response["meta"]).len();
        (is_placed
            && registry["version"] == registry["settled"]
            && rows.iter().chain([registry]).all(applied))
        .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_start_together_are_ready_soon_and_reach_each_other_at_once_on_a_quiet_machine()
{
    // These are the app ids that a cluster gives.
    let configs = ["app-0", "app-1", "app-2"].map(|app_id| json!({ "entities": [app_id] }));
    let mut cluster = Cluster::spawn_together(&configs).await;
    for at in 0..cluster.len() {
        cluster.app(at).respond_with("/hello", 200, "");
    }
    // One node makes the cluster, and the others join as soon as it has opened the store.
    expect_ready_and_reachable(cluster.nodes_mut(), "joined the cluster").await;
}

/// Three nodes form one cluster; two of them are lost for good, and the third continues with all
/// data.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_start_together_form_one_cluster_and_one_of_them_can_recover_alone() {
    let mut cluster = Cluster::bootstrap(3, &[CAT]).await;
    let nodes = registered(&cluster, 0).await;
    assert_eq!(
        nodes
            .iter()
            .map(|(_, role)| role.as_str())
            .collect::<Vec<_>>(),
        ["storage"; 3]
    );
    let actors = ids("kept", 24);
    let service = DurableService::create(cluster.node(0)).await;
    furnish(&cluster, &actors).await;
    let refused = recover(cluster.node(0), &["--accept-data-loss"]).await;
    assert!(
        !refused.status.success()
            && String::from_utf8_lossy(&refused.stderr).contains("nothing to recover")
    );

    cluster.kill(1);
    cluster.kill(2);
    let missing: Vec<_> = [1, 2]
        .map(|at| format!("app-{at} ({})", cluster.node(at).peer()))
        .into();
    let node = cluster.node(0);
    node.wait_log("`callboard recover`", TIMEOUT).await;
    let log = node.log();
    let said = log
        .lines()
        .find(|line| line.contains("`callboard recover`"))
        .expect("it was there");
    assert!(missing.iter().all(|node| said.contains(node)), "{said}");
    let asked_first = stdout(&recover(node, &[]).await);
    assert!(
        missing.iter().all(|node| asked_first.contains(node)),
        "{asked_first}"
    );
    assert!(
        asked_first.contains("Nothing has been changed"),
        "{asked_first}"
    );

    let began = Instant::now();
    let told = stdout(&recover(node, &["--accept-data-loss"]).await);
    println!("{told}served again after {:?}", began.elapsed());
    cluster.node_mut(0).wait_ready().await;
    for (n, id) in actors.iter().enumerate() {
        assert_eq!(
            cluster
                .node(0)
                .get_state(CAT, id, "k")
                .await
                .expect(200)
                .json(),
            json!(n)
        );
        cluster.node(0).call(CAT, id, "who").await.expect(200);
    }
    assert_eq!(
        service.expect_at(cluster.node(0)).await,
        200,
        "clients must forget what is lost"
    );
    cluster
        .node(0)
        .wait_log("the recovery is complete", TIMEOUT)
        .await;
    assert_eq!(registered(&cluster, 0).await.len(), 1);

    // One of the lost nodes starts again with its data. The others have recovered the cluster
    // without it.
    let old = cluster.node(1).setup().clone().spawn();
    old.wait_log("the cluster was recovered without this node", TIMEOUT)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_are_killed_during_bootstrap_still_form_one_cluster() {
    for round in 0..12_u64 {
        let setups: Vec<_> = (0..3)
            .map(|at| Setup::new(&format!("app-{at}")).sharing_types())
            .collect();
        let all = setups
            .iter()
            .map(|setup| setup.peer().to_string())
            .collect::<Vec<_>>()
            .join(",");
        let with = |setup: Setup| {
            setup
                .arg("--bootstrap-expect=3")
                .arg(format!("--join={all}"))
        };
        let mut nodes: Vec<_> = setups
            .into_iter()
            .map(|setup| with(setup).spawn())
            .collect();
        // The test kills the node at any moment between its first request and the complete cluster.
        for (at, node) in nodes.iter_mut().enumerate() {
            tokio::time::sleep(Duration::from_millis((round * 97 + at as u64 * 41) % 450)).await;
            node.kill();
        }
        join_all(nodes.iter_mut().map(Node::restart)).await;
        let found: BTreeSet<_> = join_all(nodes.iter_mut().map(cluster_of))
            .await
            .into_iter()
            .collect();
        assert_eq!(found.len(), 1, "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_expects_only_itself_forms_a_cluster_although_it_joins_its_own_address() {
    let setup = Setup::new("alone").arg("--bootstrap-expect=1");
    let join = format!("--join=localhost:{}", setup.peer().port());
    let mut node = setup.arg(join).ready().await;

    let formed = cluster_of(&mut node).await;
    node.kill();
    node.restart().await;
    assert_eq!(cluster_of(&mut node).await, formed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_comes_late_joins_and_one_that_is_missing_is_waited_for() {
    let mut first = Setup::new("first").arg("--bootstrap-expect=3").spawn();
    let join = format!("--join={}", first.peer());
    let mut second = Setup::new("second")
        .arg("--bootstrap-expect=3")
        .arg(&join)
        .spawn();
    first
        .wait_log("1 more needed; found so far: second", TIMEOUT)
        .await;
    assert!(
        first
            .get("/v1.0/healthz/outbound")
            .timeout(Duration::from_secs(1))
            .try_send()
            .await
            .is_err()
    );
    // Each node knows only the address of the first one.
    let mut third = Setup::new("third")
        .arg("--bootstrap-expect=3")
        .arg(&join)
        .spawn();
    let mut fourth = Setup::new("fourth")
        .arg("--bootstrap-expect=3")
        .arg(&join)
        .spawn();
    let mut found = BTreeSet::new();
    for node in [&mut first, &mut second, &mut third, &mut fourth] {
        found.insert(cluster_of(node).await);
    }
    assert_eq!(found.len(), 1);
    eventually(TIMEOUT, "all four are registered", async || {
        let nodes = asked(&first, "/cluster/v1/nodes").await;
        (nodes["nodes"].as_array()?.len() == 4).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_recovers_the_cluster_after_the_only_voter_is_lost() {
    let mut cluster = Cluster::start(2, &[CAT]).await;
    let actors = ids("copied", 24);
    furnish(&cluster, &actors).await;
    cluster.kill(0);
    let told = stdout(&recover(cluster.node(1), &["--accept-data-loss"]).await);
    assert!(told.contains("every partition has an owner"), "{told}");
    for (n, id) in actors.iter().enumerate() {
        assert_eq!(
            cluster
                .node(1)
                .get_state(CAT, id, "k")
                .await
                .expect(200)
                .json(),
            json!(n)
        );
    }
    // A new node joins, and gets a copy of every partition.
    let left = format!("--join={}", cluster.node(1).peer());
    let at = cluster
        .join_with_args(&[&left], json!({ "entities": [CAT] }))
        .await;
    eventually(TIMEOUT, "the new node has copies", async || {
        let status = asked(cluster.node(at), "/cluster/v1/nodes").await;
        let holds = |node: &Value| node["holds"].as_u64() == Some(16);
        status["nodes"].as_array()?.iter().all(holds).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_five_nodes_recover_the_cluster_together() {
    let mut cluster = Cluster::bootstrap(5, &[CAT]).await;
    let actors = ids("spread", 48);
    furnish(&cluster, &actors).await;
    for lost in [2, 3, 4] {
        cluster.kill(lost);
    }
    let told = stdout(&recover(cluster.node(0), &["--accept-data-loss"]).await);
    println!("{told}");
    let mut kept = 0;
    for (n, id) in actors.iter().enumerate() {
        let response = cluster.node(n % 2).get_state(CAT, id, "k").await;
        match response.status {
            200 => assert_eq!(response.json(), json!(n)),
            _ => assert!(told.contains("begin empty"), "{id}: {}", response.text()),
        }
        kept += usize::from(response.status == 200);
        cluster.node(n % 2).call(CAT, id, "who").await.expect(200);
    }
    // There are ten ways to place three copies on five nodes; in one of them these two nodes have
    // no copy.
    assert!(
        kept > actors.len() / 2,
        "{kept} of {} are there",
        actors.len()
    );
    eventually(TIMEOUT, "the lost nodes are removed", async || {
        (registered(&cluster, 0).await.len() == 2).then_some(())
    })
    .await;
}

/// The name leads to an address at which the node does not listen, as after the restart of a pod.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_name_is_outdated_is_dialled_at_its_address_from_gossip() {
    let first = Setup::new("first").arg("--role=storage").start().await;
    let moved = Setup::new("moved")
        .listen_on([127, 0, 0, 2].into())
        .args(&["--advertise=localhost", "--role=storage"])
        .arg(format!("--join={}", first.peer()))
        .start()
        .await;

    eventually(TIMEOUT, "the nodes have direct links", async || {
        let probe = moved.get("/cluster/v1/ready").timeout(TIMEOUT);
        let is_ready = probe.send().await.status == 204;
        (is_ready && asked(&first, "/cluster/v1/status").await["mayStop"] == true).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_name_is_advertised_and_dialled_unchanged() {
    let mut first = Setup::new("first")
        .arg("--advertise=localhost")
        .start()
        .await;
    let port = first.peer().port();
    let join = format!("--join=localhost:{port}");
    let second = Setup::new("second")
        .args(&["--advertise=localhost", "--role=storage"])
        .arg(join)
        .start()
        .await;
    let nodes = asked(&second, "/cluster/v1/nodes").await;
    let addresses: BTreeSet<_> = nodes["nodes"]
        .as_array()
        .expect("nodes")
        .iter()
        .filter_map(|node| node["address"].as_str())
        .collect();
    let expected = [&first, &second].map(|node| format!("localhost:{}", node.peer().port()));
    assert_eq!(addresses, expected.iter().map(String::as_str).collect());
    // After the restart, the second node finds the first one by its name.
    first.restart().await;
    eventually(
        TIMEOUT,
        "the second node has its copies, and is ready",
        async || {
            (second
                .get("/cluster/v1/ready")
                .timeout(TIMEOUT)
                .send()
                .await
                .status
                == 204)
                .then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_disk_is_a_gateway_of_a_cluster_that_has_one() {
    let cluster = Cluster::start(1, &[CAT]).await;
    let join = format!("--join={}", cluster.node(0).peer());
    let passing = Setup::new("passing")
        .app(cluster.app(0))
        .arg("--ephemeral")
        .arg(&join)
        .ready()
        .await;
    let nodes = registered(&cluster, 0).await;
    assert_eq!(
        nodes.iter().filter(|(_, role)| role == "gateway").count(),
        1,
        "{nodes:?}"
    );
    passing.call(CAT, "through", "who").await.expect(200);
    let refused = Setup::new("wrong")
        .args(&["--ephemeral", "--role=storage"])
        .arg(&join)
        .spawn();
    refused.wait_log("leave out one of the two", TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_another_cluster_is_refused_with_the_reason() {
    let cluster = Cluster::start(1, &[CAT]).await;
    let mut stranger = Setup::new("stranger")
        .arg(format!("--join={}", cluster.node(0).peer()))
        .arg("--cluster=other")
        .spawn();
    let said = eventually(TIMEOUT, "the stranger is told", async || {
        let log = stranger.log();
        log.lines()
            .find(|line| line.contains("other") && line.contains("default"))
            .map(str::to_owned)
    })
    .await;
    assert!(said.contains("is in cluster"), "{said}");
    assert_eq!(registered(&cluster, 0).await.len(), 1);
    let healthy = stranger.get("/v1.0/healthz/outbound").try_send().await;
    assert!(
        healthy.is_err() || healthy.is_ok_and(|response| response.status != 204),
        "it serves nothing"
    );
    stranger.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_with_its_data_keeps_its_identity() {
    let mut cluster = Cluster::start(3, &[CAT]).await;
    let before = registered(&cluster, 0).await;
    assert_eq!(
        before
            .iter()
            .map(|(_, role)| role.as_str())
            .collect::<Vec<_>>(),
        ["storage"; 3]
    );
    for at in 0..3 {
        cluster.kill(at);
        cluster.node_mut(at).restart_ready().await;
        cluster.wait_settled().await;
        assert_eq!(
            registered(&cluster, at).await,
            before,
            "after node {at} came back"
        );
    }
    for (n, id) in ids("back", 16).iter().enumerate() {
        cluster.node(n % 3).call(CAT, id, "who").await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_actors_is_a_gateway_and_forwards_calls() {
    let cluster = Cluster::from_configs(&[json!({"entities": [CAT]}), json!({})]).await;
    let mut roles: Vec<_> = registered(&cluster, 1)
        .await
        .into_iter()
        .map(|(_, role)| role)
        .collect();
    roles.sort();
    assert_eq!(roles, ["gateway", "storage"]);
    for id in ids("through", 16) {
        assert_eq!(
            cluster
                .node(1)
                .call(CAT, &id, "who")
                .await
                .expect(200)
                .text(),
            "0"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_the_loss_of_all_any_two_of_three_serve_and_one_without_its_disk_is_a_new_one() {
    let mut cluster = Cluster::start(3, &[CAT]).await;
    let actors = ids("kept", 12);
    furnish(&cluster, &actors).await;
    let before = registered(&cluster, 1).await;
    cluster.kill_all();
    let mut first = cluster.node(2).setup().clone().spawn();
    first.wait_log("start these nodes", TIMEOUT).await;
    let missing = [0, 1].map(|at| format!("app-{at} ({})", cluster.node(at).peer()));
    assert!(
        missing.iter().all(|node| first.log().contains(node)),
        "{}",
        first.log()
    );
    cluster.node_mut(1).restart_ready().await;
    first.wait_ready().await;
    let all_there = async |node: &Node| {
        for (n, id) in actors.iter().enumerate() {
            assert_eq!(
                node.get_state(CAT, id, "k").await.expect(200).json(),
                json!(n)
            );
            node.call(CAT, id, "who").await.expect(200);
        }
    };
    all_there(&first).await;

    std::fs::remove_dir_all(cluster.node(0).data()).expect("its disk is lost");
    let join = format!("--join={}", cluster.node(1).peer());
    cluster.node_mut(0).reconfigure(|setup| setup.arg(join));
    cluster.node_mut(0).restart_ready().await;
    all_there(cluster.node(0)).await;
    let after = registered(&cluster, 0).await;
    assert!(
        after.len() == 4 && before.iter().all(|node| after.contains(node)),
        "{before:?} {after:?}"
    );
}

#[tokio::test]
async fn beside_a_node_with_the_storage_role_a_host_without_a_role_stays_a_gateway() {
    let mut cluster = Cluster::from_members(&[(&["--role=storage"], json!({}))]).await;
    let host = cluster.join(json!({"entities": [CAT]})).await;
    cluster.node(host).call(CAT, "tom", "who").await.expect(200);

    // A node changes its role right after it has registered its types, so a later start sees that.
    cluster.node_mut(host).restart_ready().await;
    cluster.node(host).call(CAT, "tom", "who").await.expect(200);
    let nodes = cluster.node(0).get("/cluster/v1/nodes").send().await;
    assert_eq!(nodes.expect(200).text().matches("\"storage\"").count(), 1);
}
