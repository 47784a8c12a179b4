//! The steps of every fault test: a cluster under load, a fault, its end, and the check.

use std::collections::BTreeMap;
use std::env;
use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::http::request;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_types::PartitionMap;
use callboard_types::bucket::StateBucket;
use futures_util::future::join_all;
use serde_json::Value;

use crate::alarms::Alarms;
use crate::dose::ROUNDS;
use crate::load::{Load, Seen, entrances};
use crate::register::{ATTEMPT, KIND, Turns};

/// The variable with the file that gets a line for each fault.
const TABLE: &str = "CALLBOARD_FAULT_TABLE";
/// Every partition must serve within this time after the last fault.
pub const HEALED_WITHIN: Duration = Duration::from_secs(5);
/// Actors that the test calls to see whether their partition serves: enough for every partition.
const PROBES: usize = 64;
const LANES: usize = 8;
const ALARMS: usize = 6;

/// The factor for all time limits. The full dose uses an optimised binary, and runs nothing else on
/// the machine.
pub fn slack() -> u32 {
    if env::var_os(ROUNDS).is_some() { 1 } else { 3 }
}

/// One line of the table of faults.
pub fn report(fault: &str, dose: &str, result: &str) {
    let line = format!("| {fault} | {dose} | {result} |");
    println!("{line}");
    if let Some(path) = env::var_os(TABLE) {
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(path)
            .expect("open the table of faults");
        writeln!(file, "{line}").expect("write the table of faults");
    }
}

/// A cluster with its callers, its recorded actors and its reminders.
pub struct Scene {
    pub turns: Turns,
    pub load: Load,
    pub alarms: Alarms,
    /// The addresses that callers use: those of nodes that the fault does not touch.
    spared: Vec<usize>,
    begun: Instant,
}

impl Scene {
    /// Starts callers that use the nodes which the fault will not touch.
    pub async fn begin(cluster: &mut Cluster, name: &str, spared: &[usize], rate: f64) -> Self {
        let turns = Turns::of(cluster);
        let alarms = Alarms::set(cluster, spared[0], name, ALARMS).await;
        let load = Load::start(name, &entrances(cluster, spared), LANES, rate);
        load.more(200).await;
        Self {
            turns,
            load,
            alarms,
            spared: spared.to_vec(),
            begun: Instant::now(),
        }
    }

    /// Ends the fault: now, or at the last start of a process that it killed. Every partition must
    /// serve soon, through every given node. The answers and turns that callers and apps saw must
    /// not contradict each other.
    pub async fn end(self, cluster: &Cluster, places: &[usize]) -> Outcome {
        let restarts = places
            .iter()
            .map(|at| cluster.node(*at).started())
            .filter(|started| *started > self.begun);
        let healed = restarts.max().unwrap_or_else(Instant::now);
        let probes = ids("healed", PROBES);
        let serving = answered(cluster, places, &probes, healed).await;
        let slowest = serving.values().max().copied().unwrap_or_default();
        assert!(
            slowest < HEALED_WITHIN * slack(),
            "a partition serves only {slowest:?} after the fault is over"
        );
        self.load.more(100).await;
        let seen = self.load.stop(&entrances(cluster, &self.spared)).await;
        seen.verify(&self.turns);
        let twice = self.alarms.verify(cluster).await;
        self.alarms.end(cluster, self.spared[0]).await;
        Outcome {
            serves_after: slowest,
            seen,
            twice,
        }
    }
}

pub struct Outcome {
    /// How long after the end of the fault the last partition served.
    pub serves_after: Duration,
    pub seen: Seen,
    /// The number of reminder occurrences that fired more than once.
    pub twice: usize,
}

impl Outcome {
    pub fn text(&self) -> String {
        let (calls, failed) = (self.seen.operations.len(), self.seen.failed);
        let (serves, twice) = (self.serves_after, self.twice);
        format!(
            "{calls} calls add up, {failed} without an answer; {twice} reminders twice; all \
             serve after {serves:.1?}"
        )
    }
}

/// Calls each actor until it answers. Returns the time since `since`.
pub async fn answered(
    cluster: &Cluster,
    places: &[usize],
    actors: &[String],
    since: Instant,
) -> BTreeMap<String, Duration> {
    let each = actors.iter().enumerate().map(async |(n, id)| {
        let to = cluster.node(places[n % places.len()]).http();
        let path = format!("/v1.0/actors/{KIND}/{id}/method/who");
        let mut last = String::new();
        loop {
            match request(to, "POST", &path).within(ATTEMPT).try_send().await {
                Ok(answer) if answer.status == 200 => return (id.clone(), since.elapsed()),
                Ok(answer) => last = format!("{} {}", answer.status, answer.text()),
                Err(error) => last = format!("{last}; {error}"),
            }
            assert!(
                since.elapsed() < TIMEOUT,
                "{id} does not answer through {to}: {last}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    join_all(each).await.into_iter().collect()
}

/// The owner of each partition, as the node's index in the cluster.
pub struct Owners {
    by_partition: BTreeMap<u32, usize>,
    partitions: u32,
    pub meta_leader: Option<usize>,
}

impl Owners {
    /// Waits until this node reports an owner for every partition.
    pub async fn of(cluster: &Cluster, entrance: usize) -> Self {
        let place = |node: &Value| {
            (0..cluster.len()).find(|at| node["name"] == format!("app-{at}").as_str())
        };
        eventually(TIMEOUT, "every partition has an owner", async || {
            let answer = cluster
                .node(entrance)
                .get("/cluster/v1/partitions")
                .try_send()
                .await
                .ok()?
                .json();
            let rows = answer["partitions"].as_array()?;
            let owned = rows.iter().map(|row| {
                Some((
                    row["partition"].as_u64()?.try_into().ok()?,
                    place(&row["owner"])?,
                ))
            });
            Some(Self {
                by_partition: owned.collect::<Option<_>>()?,
                partitions: rows.len().try_into().ok()?,
                meta_leader: place(&answer["meta"]["leader"]),
            })
        })
        .await
    }

    pub fn owner(&self, actor: &str) -> Option<usize> {
        self.by_partition
            .get(
                &PartitionMap::new(self.partitions)
                    .partition_of(&callboard_types::ActorKey::new("default", KIND, actor))
                    .0,
            )
            .copied()
    }

    pub fn owner_of_bucket(&self, bucket: &StateBucket) -> Option<usize> {
        let key = bucket.place();
        self.by_partition
            .get(&PartitionMap::new(self.partitions).partition_of(&key).0)
            .copied()
    }

    /// Those of these actors that a node owns.
    pub fn owned_by(&self, place: usize, actors: &[String]) -> Vec<String> {
        actors
            .iter()
            .filter(|actor| self.owner(actor) == Some(place))
            .cloned()
            .collect()
    }
}
