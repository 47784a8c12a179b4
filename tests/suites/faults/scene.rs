//! The steps of every fault test: a cluster under load, a fault, its end, and the check.

use std::collections::BTreeMap;
use std::env;
use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::http::request;
use callboard_tests::time_limit;
use callboard_tests::wait::{TIMEOUT, eventually};
use callboard_types::PartitionMap;
use callboard_types::bucket::StateBucket;
use futures_util::future::join_all;
use serde_json::Value;

use crate::alarms::Alarms;
use crate::dose::ROUNDS;
use crate::load::{Load, LoadHistory, http_endpoints};
use crate::register::{ATTEMPT_TIMEOUT, KIND, Turns};

/// The environment variable that names the file to which a line is appended for each fault.
const TABLE_ENV_VAR: &str = "CALLBOARD_FAULT_TABLE";
/// Every partition must serve within this time after the last fault.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of actors called to check that the partitions serve: enough to cover every partition.
const PROBES: usize = 64;
const LANES: usize = 8;
const ALARMS: usize = 6;

/// The factor for all time limits. The full dose uses an optimised binary, and runs nothing else on
/// the machine.
pub fn slack() -> u32 {
    if env::var_os(ROUNDS).is_some() { 1 } else { 3 }
}

/// Prints one row of the table of faults, and appends it to the table's file if one is set.
pub fn report(fault: &str, dose: &str, result: &str) {
    let line = format!("| {fault} | {dose} | {result} |");
    println!("{line}");
    if let Some(path) = env::var_os(TABLE_ENV_VAR) {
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
    /// The indexes of the nodes that the fault does not touch. The callers use these.
    spared: Vec<usize>,
    begun: Instant,
}

impl Scene {
    /// Starts callers that use the nodes which the fault will not touch.
    pub async fn begin(cluster: &mut Cluster, name: &str, spared: &[usize], rate: f64) -> Self {
        let turns = Turns::install(cluster);
        let alarms = Alarms::set(cluster, spared[0], name, ALARMS).await;
        let load = Load::start(name, &http_endpoints(cluster, spared), LANES, rate);
        load.wait_for_calls(200).await;

        Self {
            turns,
            load,
            alarms,
            spared: spared.to_vec(),
            begun: Instant::now(),
        }
    }

    /// Stops the load, and verifies that the cluster has recovered.
    ///
    /// The fault counts as ended now, or at the last start of a process that it killed. Every
    /// partition must serve soon after, through the given nodes. The responses and turns that
    /// callers and apps saw must not contradict each other.
    pub async fn end(self, cluster: &Cluster, node_indexes: &[usize]) -> Outcome {
        let restarts = node_indexes
            .iter()
            .map(|index| cluster.node(*index).started())
            .filter(|started| *started > self.begun);
        let healed_at = restarts.max().unwrap_or_else(Instant::now);

        let probes = ids("healed", PROBES);
        let serving = probe_actors(cluster, node_indexes, &probes, healed_at).await;
        let slowest = serving.values().max().copied().unwrap_or_default();
        time_limit::check("all partitions serve", slowest, RECOVERY_TIMEOUT * slack());

        self.load.wait_for_calls(100).await;
        let history = self.load.stop(&http_endpoints(cluster, &self.spared)).await;
        history.verify(&self.turns);
        let duplicate_firings = self.alarms.verify(cluster).await;
        self.alarms.end(cluster, self.spared[0]).await;

        Outcome {
            serves_after: slowest,
            history,
            duplicate_firings,
        }
    }
}

/// The measurements of one fault.
pub struct Outcome {
    /// How long after the end of the fault the last partition served.
    pub serves_after: Duration,
    pub history: LoadHistory,
    /// The number of reminder occurrences that fired more than once.
    pub duplicate_firings: usize,
}

impl Outcome {
    pub fn summary(&self) -> String {
        let (calls, failed) = (self.history.operations.len(), self.history.failed);
        let (serves, duplicate_firings) = (self.serves_after, self.duplicate_firings);
        format!(
            "{calls} calls add up, {failed} without an answer; {duplicate_firings} reminders \
             twice; all serve after {serves:.1?}"
        )
    }
}

/// Calls each actor until it responds. Returns, per actor, the time from `since` to that response.
pub async fn probe_actors(
    cluster: &Cluster,
    node_indexes: &[usize],
    actors: &[String],
    since: Instant,
) -> BTreeMap<String, Duration> {
    let probes = actors.iter().enumerate().map(async |(n, id)| {
        let endpoint = cluster.node(node_indexes[n % node_indexes.len()]).http();
        let path = format!("/v1.0/actors/{KIND}/{id}/method/who");
        let mut last_error = String::new();
        loop {
            match request(endpoint, "POST", &path)
                .timeout(ATTEMPT_TIMEOUT)
                .try_send()
                .await
            {
                Ok(response) if response.status == 200 => return (id.clone(), since.elapsed()),
                Ok(response) => last_error = format!("{} {}", response.status, response.text()),
                Err(error) => last_error = format!("{last_error}; {error}"),
            }

            assert!(
                since.elapsed() < TIMEOUT,
                "{id} does not answer through {endpoint}: {last_error}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    join_all(probes).await.into_iter().collect()
}

/// The owner of each partition, as the node's index in the cluster.
pub struct Owners {
    by_partition: BTreeMap<u32, usize>,
    partitions: u32,
    pub meta_leader: Option<usize>,
}

impl Owners {
    /// Waits until this node reports an owner for every partition.
    pub async fn fetch(cluster: &Cluster, entry_node: usize) -> Self {
        let find_index = |node: &Value| {
            (0..cluster.len()).find(|index| node["name"] == format!("app-{index}").as_str())
        };

        eventually(TIMEOUT, "every partition has an owner", async || {
            let response = cluster
                .node(entry_node)
                .get("/cluster/v1/partitions")
                .try_send()
                .await
                .ok()?
                .json();

            let rows = response["partitions"].as_array()?;
            let owned = rows.iter().map(|row| {
                Some((
                    row["partition"].as_u64()?.try_into().ok()?,
                    find_index(&row["owner"])?,
                ))
            });
            Some(Self {
                by_partition: owned.collect::<Option<_>>()?,
                partitions: rows.len().try_into().ok()?,
                meta_leader: find_index(&response["meta"]["leader"]),
            })
        })
        .await
    }

    pub fn owner(&self, actor: &str) -> Option<usize> {
        self.by_partition
            .get(
                &PartitionMap::new(self.partitions)
                    .partition_for(&callboard_types::ActorKey::new("default", KIND, actor))
                    .0,
            )
            .copied()
    }

    pub fn owner_of_bucket(&self, bucket: &StateBucket) -> Option<usize> {
        let key = bucket.storage_key();
        self.by_partition
            .get(&PartitionMap::new(self.partitions).partition_for(&key).0)
            .copied()
    }

    /// Returns those of `actors` that a node owns.
    pub fn owned_by(&self, node_index: usize, actors: &[String]) -> Vec<String> {
        actors
            .iter()
            .filter(|actor| self.owner(actor) == Some(node_index))
            .cloned()
            .collect()
    }
}
