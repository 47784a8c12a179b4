//! Disks that are full, that cannot write, and that lose unsynced data, on nodes of a cluster.

use std::fs::{self, File};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use callboard_proto::taskhub::OrchestrationStatus;
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::lan::skip;
use callboard_tests::node::Setup;
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use callboard_tests::workflows::{Program, TaskHub, Work, outline};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::dose::{ROUNDS, dose};
use crate::power::Shim;
use crate::register::KIND;
use crate::scene::{Owners, Scene, report};
use crate::small_disk::{Disk, disk_skip_reason};
use crate::wal::{end_of_records, log_file};

const LOOPBACK: std::net::IpAddr = std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
/// The size of a large value.
const LARGE: usize = 1 << 20;
/// How long a node may run on a full disk. If it notices that in time, it refuses all entries. The
/// first write that fails is then the flush of its state, which comes once a minute.
const EXIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The space that is left on a nearly full disk.
const SPARE: u64 = 30 << 20;
/// The node whose disk fails.
const VICTIM: usize = 2;

/// Nodes of which the last one has a small disk of its own.
async fn with_small_disk(nodes: usize) -> (Cluster, Disk) {
    let disk = Arc::new(Mutex::new(None));
    let (disks, configs) = (disk.clone(), vec![json!({"entities": [KIND]}); nodes]);
    let prepare = move |at: usize, setup: Setup| {
        if at + 1 != nodes {
            return setup;
        }
        let (disk, setup) = Disk::mount(setup, "1g");
        *disks.lock() = Some(disk);
        setup
    };
    let cluster = Cluster::with_setup(&configs, LOOPBACK, prepare).await;
    let disk = disk.lock().take().expect("the disk was mounted");
    (cluster, disk)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_node_whose_disk_another_program_keeps_full_exits_and_restarts_once_space_is_free() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (mut cluster, disk) = with_small_disk(3).await;
    let scene = Scene::begin(&mut cluster, "full", &[0, 1], 200.0).await;
    keep_full_until_exit(&mut cluster, &disk).await;
    let ended = cluster.node_mut(VICTIM).wait_exit(TIMEOUT).await;
    assert!(!ended.success(), "{ended}");
    let log = cluster.node(VICTIM).log();
    assert!(
        log.contains("No space left"),
        "it says why: {}",
        log.lines().last().unwrap_or_default()
    );
    scene.load.wait_for_calls(200).await;
    disk.remove_filler();
    cluster.node_mut(VICTIM).restart_ready().await;
    let outcome = scene.end(&cluster, &[0, 1, 2]).await;
    report(
        "a disk is full (ENOSPC)",
        "once",
        &format!("the node ends and says why; {}", outcome.summary()),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_is_nearly_full_refuses_writes_that_need_space_and_keeps_running() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (cluster, disk) = with_small_disk(1).await;
    let node = cluster.node(0);
    node.call(KIND, "a", "who").await.expect(200);
    node.put_state(KIND, "a", "kept", json!(1))
        .await
        .expect(204);
    disk.fill_leaving(SPARE);
    let refused = eventually(TIMEOUT, "the node notices it", async || {
        let response = node.put_state(KIND, "a", "more", json!(1)).await;
        (response.status != 204).then_some(response)
    })
    .await;
    refused.expect_error(503, "ERR_OVERLOADED", "nearly full");
    eventually(TIMEOUT, "a critical problem", async || {
        node.find_problem("disk-full").await
    })
    .await;
    let service = json!({"service": {"serviceName": "shop", "appId": "a", "version": "1.0.0"}});
    let refused = node
        .post("/v4/default/registry/microservices")
        .json(&service)
        .send()
        .await
        .expect(500);
    assert!(refused.text().contains("nearly full"), "{}", refused.text());
    assert_eq!(
        node.get_state(KIND, "a", "kept").await.expect(200).json(),
        json!(1)
    );
    let deletion = json!([{"operation": "delete", "request": {"key": "kept"}}]);
    node.post(&format!("/v1.0/actors/{KIND}/a/state"))
        .json(&deletion)
        .send()
        .await
        .expect(204);
    disk.remove_filler();
    eventually(TIMEOUT, "it stores again", async || {
        (node.put_state(KIND, "a", "more", json!(1)).await.status == 204).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nearly_full_disk_refuses_new_workflows_and_lets_a_tree_end() {
    static GATE: Gate = Gate::closed();
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (cluster, disk) = with_small_disk(1).await;
    let hub = TaskHub::for_node(cluster.node(0));
    let program = Program::samples()
        .gated("held", &GATE)
        .workflow("late", |flow, input| {
            flow.call("held", input)?;
            flow.run(Work::child("wait", Value::Null).id("child"))
        });
    let _worker = hub.worker(&program).await;
    hub.start("late", "parent", Value::Null).await.unwrap();
    // Less than the reserve of 128 MiB, but more than half of it: below that, only deletions are
    // written.
    disk.fill_leaving(100 << 20);
    eventually(TIMEOUT, "a critical problem", async || {
        cluster.node(0).find_problem("disk-full").await
    })
    .await;
    let refusal = hub.start("wait", "new", Value::Null).await.unwrap_err();
    assert!(refusal.message().contains("nearly full"), "{refusal}");

    GATE.open();
    let has_child = async || {
        outline(&hub.history("parent").await)
            .contains("CC")
            .then_some(())
    };
    eventually(TIMEOUT, "the parent waits for its child", has_child).await;
    assert_eq!(hub.get("child").await.unwrap(), None);
    hub.terminate("parent").await.unwrap();
    hub.wait_status("child", OrchestrationStatus::Terminated)
        .await;
    assert_eq!(hub.purge("parent").await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_of_three_whose_disk_is_nearly_full_blocks_no_writes_and_keeps_running() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (mut cluster, disk) = with_small_disk(3).await;
    disk.fill_leaving(SPARE);
    eventually(TIMEOUT, "its node says so, and leads nothing", async || {
        let response = cluster
            .node(VICTIM)
            .get("/cluster/v1/nodes")
            .send()
            .await
            .expect(200)
            .json();
        let leads_nothing = |node: &Value| node["this"] == true && node["leads"] == 0;
        let leads_nothing = response["nodes"]
            .as_array()
            .is_some_and(|nodes| nodes.iter().any(leads_nothing));
        (leads_nothing && response["problems"].to_string().contains("is nearly full")).then_some(())
    })
    .await;
    let (path, value) = (
        format!("/v1.0/actors/{KIND}/a/state"),
        "much ".repeat(LARGE / 5),
    );
    // Together, these are larger than the space that is left.
    for _ in 0..50 {
        let written = json!([{"operation": "upsert", "request": {"key": "much", "value": value}}]);
        let written = cluster.relay(0, (KIND, "a"), "PUT", &path, written).await;
        assert_eq!(written.status, 204, "{}", written.text);
    }
    assert!(
        cluster.node_mut(VICTIM).is_running(),
        "{}",
        cluster.node(VICTIM).log()
    );
    disk.remove_filler();
    // It leads again when it has everything.
    cluster.wait_settled().await;
}

/// Keeps the victim's disk full, and offers it large writes, until it has exited.
async fn keep_full_until_exit(cluster: &mut Cluster, disk: &Disk) {
    let owners = Owners::fetch(cluster, 0).await;
    let value = json!("much ".repeat(LARGE / 5));
    let actor = owners.owned_by(0, &ids("much", 64)).remove(0);
    cluster.node(0).call(KIND, &actor, "who").await.expect(200);

    eventually(EXIT_TIMEOUT, "the node exits", async || {
        disk.fill();
        cluster
            .node(0)
            .put_state(KIND, &actor, "much", value.clone())
            .await;
        (!cluster.node_mut(VICTIM).is_running()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_is_damaged_says_so_and_gets_its_data_from_the_others() {
    let mut cluster = Cluster::start(3, &[KIND]).await;
    let scene = Scene::begin(&mut cluster, "rot", &[0, 1], 200.0).await;
    scene.load.wait_for_calls(200).await;
    cluster.node_mut(VICTIM).kill();
    let file = log_file(&cluster.node(VICTIM).data());
    let mut bytes = fs::read(&file).expect("read the log");
    bytes[end_of_records(&file) as usize / 2] ^= 1;
    fs::write(&file, bytes).expect("write the log");
    cluster.node_mut(VICTIM).restart_ready().await;
    let log = cluster.node(VICTIM).log();
    assert!(
        log.contains(" is damaged at byte ") && log.contains("this node begins anew"),
        "{log}"
    );
    let outcome = scene.end(&cluster, &[0, 1, 2]).await;
    report(
        "one bit of a stopped node's log changes",
        "once",
        &format!("the node says so; {}", outcome.summary()),
    );
}

/// The copy would vote with the id of the original node, and neither of them knows what the other
/// has acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_on_a_copy_of_the_data_of_another_one_ends_and_names_that_one() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::start(nodes, &[KIND]).await;
        let victim = nodes - 1;
        cluster.node_mut(victim).kill();
        let copy = Setup::new("copy");
        let copied = Command::new("cp")
            .arg("-r")
            .args([cluster.node(victim).data(), copy.data()])
            .status();
        assert!(copied.expect("run cp").success());
        cluster.node_mut(victim).restart_ready().await;
        let mut second = copy.spawn();
        assert!(!second.wait_exit(TIMEOUT).await.success());
        let log = second.log();
        assert!(
            log.contains("is a copy of the data of a node that runs"),
            "{log}"
        );
        cluster.wait_settled().await;
    }
    report(
        "a node starts on a copy of another one's data",
        "once",
        "it ends, and names the other",
    );
}

/// Nodes with a record of what their disks would still have after a power cut.
pub async fn recorded() -> (Cluster, Arc<Mutex<Vec<Shim>>>) {
    let shims = Arc::<Mutex<Vec<Shim>>>::default();
    let (made, configs) = (shims.clone(), vec![json!({"entities": [KIND]}); 3]);
    let prepare = move |_, setup: Setup| {
        let mut shim = Shim::build(setup.home());
        shim.begin(&setup.data());
        let setup = shim.preload(setup);
        made.lock().push(shim);
        setup
    };
    (
        Cluster::with_setup(&configs, LOOPBACK, prepare).await,
        shims,
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_node_whose_disk_cannot_sync_ends_and_acknowledges_nothing_more() {
    let (mut cluster, shims) = recorded().await;
    let scene = Scene::begin(&mut cluster, "eio", &[0, 1], 200.0).await;
    let failing = shims.lock()[VICTIM].failing();
    File::create(&failing).expect("make a file");
    let ended = cluster.node_mut(VICTIM).wait_exit(TIMEOUT).await;
    assert!(!ended.success(), "{ended}");
    scene.load.wait_for_calls(200).await;
    fs::remove_file(&failing).expect("remove a file");
    cluster.node_mut(VICTIM).restart_ready().await;
    let outcome = scene.end(&cluster, &[0, 1, 2]).await;
    report(
        "a disk cannot sync (EIO)",
        "once",
        &format!("the node ends; {}", outcome.summary()),
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn after_a_power_cut_of_all_nodes_at_once_everything_acknowledged_is_there() {
    let (mut cluster, shims) = recorded().await;
    let rounds = dose(ROUNDS, 2).div_ceil(5);
    let (mut text, mut bytes) = (String::new(), 0);
    for round in 1..=rounds {
        let scene = Scene::begin(&mut cluster, &format!("power-{round}"), &[0, 1, 2], 200.0).await;
        cluster.kill_all();
        for (at, shim) in shims.lock().iter_mut().enumerate() {
            let data = cluster.node(at).data();
            bytes += shim.cut(&data).0;
            shim.begin(&data);
        }
        // The power cut ended the apps, too: they have no instances.
        for at in 0..cluster.len() {
            cluster.app_mut(at).die().await;
            scene
                .turns
                .install_in_app(at, cluster.app(at), cluster.node(at).http());
            cluster.app_mut(at).start_again().await;
        }
        cluster.restart_all().await;
        text = scene.end(&cluster, &[0, 1, 2]).await.summary();
        println!("round {round}/{rounds}: {text}");
    }
    assert!(bytes > 0, "nothing was cut");
    report(
        "the power of all nodes is cut at once",
        &format!("{rounds} times, {bytes} bytes taken away"),
        &text,
    );
}
