//! A mixed load for an hour, with a fault every minute. The node must not need more and more.
//! `make soak` runs it.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use callboard_tests::cluster::Cluster;
use callboard_tests::http::Session;
use callboard_tests::http::request;
use callboard_tests::process::{descriptors, resident_memory};
use callboard_tests::wait::busy;
use parking_lot::Mutex;
use rand::prelude::*;
use rand::rngs::StdRng;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::dose::dose;
use crate::register::{ATTEMPT_TIMEOUT, KIND};
use crate::scene::Scene;

const MINUTES: &str = "CALLBOARD_SOAK_MINUTES";
const MINUTE: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The node that is measured: no fault ends its process.
const MEASURED: usize = 0;
const CALLERS: u64 = 4;
/// The largest body in bytes.
const LARGEST: usize = 1 << 20;
/// The highest ratio of the last figures to the earlier ones.
const GROWTH: f64 = 1.05;

/// The resources that a node uses at one moment.
#[derive(Debug, Clone, Copy)]
struct Need {
    memory: u64,
    descriptors: u64,
    disk: u64,
}

impl Need {
    fn of(process: u32, data: &Path) -> Self {
        let open = descriptors(process);
        Self {
            memory: resident_memory(process),
            descriptors: (open.sockets + open.others) as u64,
            disk: size(data),
        }
    }
}

/// Measures the node until the task is aborted.
async fn measure(process: u32, data: PathBuf, needs: Arc<Mutex<Vec<Need>>>) {
    loop {
        needs.lock().push(Need::of(process, &data));
        busy(LOOK_EVERY).await;
    }
}

/// Bytes of all files below `directory`.
fn size(directory: &Path) -> u64 {
    // A file may be deleted while the list is read.
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| {
            if entry.path().is_dir() {
                size(&entry.path())
            } else {
                entry.metadata().map_or(0, |file| file.len())
            }
        })
        .sum()
}

/// Sends requests of many kinds and sizes. It ignores the responses, because the faults end some of
/// the callees.
async fn mixed(to: SocketAddr, seed: u64) {
    let (mut rng, session) = (StdRng::seed_from_u64(seed), Session::default());
    loop {
        let (key, body) = (
            rng.random_range(0..1_000),
            vec![b'x'; LARGEST >> rng.random_range(0..12)],
        );
        let text = String::from_utf8(body).expect("letters");
        let call = match rng.random_range(0..7) {
            0 | 1 => request(to, "POST", "/v1.0/state/statestore")
                .json(&json!([{"key": key.to_string(), "value": text}])),
            2 => request(to, "GET", &format!("/v1.0/state/statestore/{key}")),
            3 => request(to, "DELETE", &format!("/v1.0/state/statestore/{key}")),
            4 => request(
                to,
                "POST",
                &format!("/v1.0/invoke/app-{}/method/m", key % 3),
            )
            .json(&text),
            5 => request(
                to,
                "POST",
                &format!("/v1.0/actors/{KIND}/mixed-{key}/method/who"),
            )
            .json(&text),
            _ => request(
                to,
                "PUT",
                &format!("/v1.0/actors/{KIND}/mixed-{key}/reminders/r"),
            )
            .json(&json!({"dueTime": "10s", "data": key})),
        };
        let _response = session.send(call.timeout(ATTEMPT_TIMEOUT)).await;
        busy(Duration::from_millis(20)).await;
    }
}

/// The median of a figure in a part of the time. `from` and `until` are shares of the whole time.
fn median(needs: &[Need], from: f64, until: f64, figure: fn(&Need) -> u64) -> u64 {
    let at = |share: f64| (needs.len() as f64 * share) as usize;
    let mut values: Vec<_> = needs[at(from)..at(until)].iter().map(figure).collect();
    values.sort_unstable();
    values[values.len() / 2]
}

async fn fault(cluster: &mut Cluster, scene: &Scene, minute: usize) {
    let victim = 1 + minute / 4 % 2;
    match minute % 4 {
        0 => {
            cluster.kill(victim);
            busy(MINUTE / 12).await;
            cluster.node_mut(victim).restart_ready().await;
        }
        1 => {
            cluster.node(victim).pause();
            busy(MINUTE / 12).await;
            cluster.node(victim).resume();
        }
        2 => {
            cluster.node(victim).terminate();
            cluster.node_mut(victim).wait_exit(MINUTE).await;
            cluster.node_mut(victim).restart_ready().await;
        }
        _ => {
            cluster.app_mut(victim).die().await;
            scene.load.wait_for_calls(300).await;
            scene
                .turns
                .install_in_app(victim, cluster.app(victim), cluster.node(victim).http());
            cluster.app_mut(victim).start_again().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes an hour: make soak"]
async fn resource_use_does_not_grow_in_an_hour_of_faults() {
    let minutes = dose(MINUTES, 60);
    let config = json!({"entities": [KIND], "actorIdleTimeout": "30s", "actorScanInterval": "5s"});
    let mut cluster = Cluster::from_configs(&vec![config; 3]).await;
    for at in 0..cluster.len() {
        cluster.app(at).respond_with("/m", 200, "done");
    }
    let (process, data, to) = (
        cluster.node(MEASURED).id(),
        cluster.node(MEASURED).data(),
        cluster.node(MEASURED).http(),
    );
    let callers: Vec<JoinHandle<()>> = (0..CALLERS)
        .map(|seed| tokio::spawn(mixed(to, seed)))
        .collect();
    // The disk use rises and falls within seconds, as the log is trimmed. So the whole time counts,
    // with its faults.
    let needs: Arc<Mutex<Vec<Need>>> = Arc::default();
    let measuring = tokio::spawn(measure(process, data, needs.clone()));
    for minute in 0..minutes {
        let begun = Instant::now();
        let scene = Scene::begin(
            &mut cluster,
            &format!("minute-{minute}"),
            &[MEASURED],
            200.0,
        )
        .await;
        fault(&mut cluster, &scene, minute).await;
        let outcome = scene.end(&cluster, &[0, 1, 2]).await;
        busy(MINUTE.saturating_sub(begun.elapsed())).await;
        for at in 0..cluster.len() {
            cluster.app(at).forget_calls();
        }
        println!(
            "minute {minute}: {}; {:?}",
            outcome.summary(),
            needs.lock().last()
        );
    }
    callers
        .iter()
        .chain([&measuring])
        .for_each(JoinHandle::abort);
    let needs = needs.lock().clone();
    let growth = |name: &'static str, figure: fn(&Need) -> u64| {
        let (before, after) = (
            median(&needs, 0.5, 2.0 / 3.0, figure),
            median(&needs, 5.0 / 6.0, 1.0, figure),
        );
        println!("{name}: {before} after half of the time, {after} at its end");
        (name, after as f64 / before as f64)
    };
    let grown = [
        growth("memory", |need| need.memory),
        growth("descriptors", |need| need.descriptors),
        growth("disk", |need| need.disk),
    ];
    assert!(
        grown.iter().all(|(_, growth)| *growth <= GROWTH),
        "{grown:?}"
    );
}
