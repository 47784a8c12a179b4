//! A random bit of a random file changes while a node is stopped. `make soak` runs this test;
//! [`SEED`] replays it.
//!
//! After that, every response is correct, or the log names the file.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use callboard_tests::app::App;
use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::http::request;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use rand::prelude::*;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use crate::service::{CAT, install_counters};
use crate::soak::{SEED, given};

const ROUNDS: &str = "CALLBOARD_ROT_ROUNDS";
const KEYS: usize = 200;
const ACTORS: usize = 10;

/// One changed bit.
struct Rot {
    /// Below `data`.
    file: PathBuf,
    data: PathBuf,
    byte: usize,
    size: usize,
}

impl Rot {
    /// Changes a random bit of a random file below `data`. Each file has the same chance.
    fn happens(rng: &mut StdRng, data: &Path) -> Self {
        let mut files = Vec::new();
        list(data, &mut files);
        files.sort();
        let file = files.choose(rng).expect("a node has files").clone();
        let mut bytes = fs::read(&file).expect("read a file");
        let (byte, size) = (rng.random_range(0..bytes.len()), bytes.len());
        bytes[byte] ^= 1 << rng.random_range(0..8);
        fs::write(&file, bytes).expect("write a file");
        let file = file.strip_prefix(data).expect("it is below").to_owned();
        Self {
            file,
            data: data.to_owned(),
            byte,
            size,
        }
    }

    fn is_named(&self, log: &str) -> bool {
        // Search for the path with its directory, because names such as `node` are also words of
        // other log lines.
        log.contains(&*self.data.join(&self.file).to_string_lossy())
    }
}

impl fmt::Display for Rot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "byte {} of {} of {}",
            self.byte,
            self.size,
            self.file.display()
        )
    }
}

/// The files below `directory` that have data.
fn list(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("read a folder") {
        let entry = entry.expect("an entry");
        let about = entry.metadata().expect("about a file");
        if about.is_dir() {
            list(&entry.path(), files);
        } else if about.len() > 0 && entry.file_name() != "emergency-ballast" {
            files.push(entry.path());
        }
    }
}

/// The expected answers of a node: the values of the state API, and the count of each actor.
#[derive(Clone, Default)]
struct Written {
    values: BTreeMap<String, Value>,
    counts: BTreeMap<String, u64>,
}

impl Written {
    /// Writes a new value of each key, and lets each actor count.
    async fn more(&mut self, at: SocketAddr, version: usize) {
        for key in ids("key", KEYS) {
            let value = json!(format!("{version} of {key}"));
            self.values.insert(key, value);
        }
        let items: Vec<_> = self
            .values
            .iter()
            .map(|(key, value)| json!({"key": key, "value": value}))
            .collect();
        request(at, "POST", "/v1.0/state/statestore")
            .json(&items)
            .send()
            .await
            .expect_empty();
        for actor in ids("actor", ACTORS) {
            let count = count(at, &actor).await.expect("it counts");
            self.counts.insert(actor, count);
        }
    }

    /// The wrong answers of the node at `at`. Each actor counts once more.
    async fn wrong(&mut self, at: SocketAddr) -> Vec<String> {
        let asked = json!({"keys": self.values.keys().collect::<Vec<_>>()});
        let response = request(at, "POST", "/v1.0/state/statestore/bulk")
            .json(&asked)
            .timeout(TIMEOUT)
            .try_send()
            .await;
        let mut wrong = Vec::new();
        let mut found = BTreeMap::new();
        match response {
            Ok(response) if response.status == 200 => {
                for row in response.json().as_array().into_iter().flatten() {
                    found.insert(
                        row["key"].as_str().unwrap_or_default().to_owned(),
                        row["data"].clone(),
                    );
                }
            }
            other => wrong.push(format!("the state API: {other:?}")),
        }
        let differs = self
            .values
            .iter()
            .filter(|(key, value)| found.get(*key) != Some(*value));
        wrong.extend(
            differs.map(|(key, value)| format!("{key}: {:?} and not {value}", found.get(key))),
        );
        for (actor, expected) in &mut self.counts {
            *expected += 1;
            let counted = count(at, actor).await;
            if counted != Ok(*expected) {
                wrong.push(format!("{actor}: {counted:?} and not {expected}"));
            }
        }
        wrong
    }
}

async fn count(at: SocketAddr, actor: &str) -> Result<u64, String> {
    let path = format!("/v1.0/actors/{CAT}/{actor}/method/add");
    let response = request(at, "POST", &path)
        .timeout(TIMEOUT)
        .try_send()
        .await
        .map_err(|error| error.to_string())?;
    response
        .text()
        .parse()
        .map_err(|_| format!("{} {}", response.status, response.text()))
}

/// Starts the node. Returns false if it has ended instead of serving.
async fn starts(node: &mut Node) -> bool {
    node.respawn();
    eventually(TIMEOUT, "it serves or ends", async || {
        if !node.is_running() {
            return Some(false);
        }
        let response = node
            .get("/v1.0/healthz")
            .timeout(Duration::from_secs(5))
            .try_send()
            .await
            .ok()?;
        (response.status == 204).then_some(true)
    })
    .await
}

fn copy(from: &Path, to: &Path) {
    let _none_yet = fs::remove_dir_all(to);
    let copied = Command::new("cp").arg("-r").args([from, to]).status();
    assert!(copied.expect("run cp").success());
}

fn seeded() -> StdRng {
    let seed = given(SEED).unwrap_or_else(rand::random::<u32>);
    println!("{SEED}={seed} replays it");
    StdRng::seed_from_u64(seed.into())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn a_flipped_bit_in_the_data_of_a_single_node_is_harmless_or_reported() {
    let (mut rng, rounds) = (seeded(), given(ROUNDS).unwrap_or(200));
    let app = App::hosting(&[CAT]).await;
    let setup = Setup::new("alone").app(&app);
    install_counters(&app, setup.http());
    let (sound, data) = (setup.home().join("sound"), setup.data());
    let (mut node, mut written) = (setup.ready().await, Written::default());
    for version in 0..4 {
        written.more(node.http(), version).await;
        // Some of the data is in the tables, and some in the log.
        node.kill();
        node.restart_ready().await;
    }
    written.more(node.http(), 4).await;
    node.kill();
    copy(&data, &sound);
    let (mut silent, mut ended, mut lost) = (Vec::new(), 0, 0);
    for round in 1..=rounds {
        copy(&sound, &data);
        let (rot, before) = (Rot::happens(&mut rng, &data), node.log().len());
        let wrong = if starts(&mut node).await {
            written.clone().wrong(node.http()).await
        } else {
            ended += 1;
            vec!["it ended".to_owned()]
        };
        node.kill();
        lost += usize::from(!wrong.is_empty());
        if !wrong.is_empty() && !rot.is_named(&node.log()[before..]) {
            println!(
                "round {round}: {rot}: {wrong:#?}\n{}",
                &node.log()[before..]
            );
            silent.push(rot.to_string());
        }
    }
    println!(
        "{rounds} rounds: the node did not start in {ended}, and answers were wrong or missing \
         in {}",
        lost - ended
    );
    assert!(silent.is_empty(), "no line names {silent:#?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn a_flipped_bit_in_the_data_of_one_of_three_nodes_changes_no_answer() {
    let (mut rng, rounds) = (seeded(), given(ROUNDS).unwrap_or(200));
    let configs = vec![json!({"entities": [CAT]}); 3];
    // A node repairs itself from the other nodes, but not a second time before a check has found no
    // damage.
    let prepare = |_, setup: Setup| setup.arg("--data-check-interval=1s");
    let mut cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    cluster.install_actors(|_, app, own| install_counters(app, own));
    let (mut written, mut ended, mut has_joined) = (Written::default(), 0, false);
    for round in 1..=rounds {
        let victim = rng.random_range(0..3);
        written.more(cluster.node(0).http(), round).await;
        cluster.kill(victim);
        let before = cluster.node(victim).log().len();
        let rot = Rot::happens(&mut rng, &cluster.node(victim).data());
        if !starts(cluster.node_mut(victim)).await {
            ended += 1;
            let log = cluster.node(victim).log().split_off(before);
            assert!(
                rot.is_named(&log),
                "round {round}: no line names {rot}: {log}"
            );
            let command = log
                .split('`')
                .nth(1)
                .unwrap_or_else(|| panic!("round {round}: {rot}: no command: {log}"));
            assert!(
                Command::new("sh")
                    .args(["-c", command])
                    .status()
                    .expect("run it")
                    .success(),
                "{command}"
            );
            if victim == 0 && !std::mem::replace(&mut has_joined, true) {
                // The first node formed the cluster without this flag. The others were started with
                // it.
                let join = format!("--join={}", cluster.node(1).peer());
                cluster.node_mut(0).reconfigure(|setup| setup.arg(join));
            }
            cluster.node_mut(victim).restart_ready().await;
        }
        cluster.wait_settled().await;
        let wrong = written.wrong(cluster.node(0).http()).await;
        let log = cluster.node(victim).log().split_off(before);
        assert!(
            wrong.is_empty(),
            "round {round}: {rot} of node {victim}: {wrong:#?}\n{log}"
        );
    }
    println!(
        "{rounds} rounds: the node did not start in {ended}, and got its data from the others"
    );
}
