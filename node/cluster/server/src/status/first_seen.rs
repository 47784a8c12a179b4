//! Tracks the start times of the problems that only a *survey*, a round of reports from all nodes,
//! can see, such as a node that is down.
//!
//! Nodes with replicas survey the cluster continuously, and remember when they first saw each
//! problem. The node that serves an operator queries a few of them. So all nodes report the same
//! time, including gateways and nodes that have just started.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_base::clock;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_types::Timestamp;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::lines::ClusterSurvey;
use super::problems::ClusterProblem;

/// The number of nodes that are queried.
const QUERIED_NODES: usize = 3;
/// The maximum number of remembered problems. Further ones, and those with longer keys, count as
/// new each time.
const MAX_REMEMBERED: usize = 1_024;
const MAX_KEY_BYTES: usize = 2_048;

/// A query for when the problems with these keys were first seen. The response has a time for each,
/// in microseconds of Unix time.
#[derive(Serialize, Deserialize)]
struct FirstSeenQuery(BTreeSet<String>);

callboard_network::declare_calls! {
    "problems-first-seen" from Members: FirstSeenQuery => BTreeMap<String, i64>;
}

/// When this node has first seen, or was first queried about, each problem. Clones share it.
#[derive(Clone, Default)]
pub struct ProblemsFirstSeen(Arc<Mutex<BTreeMap<String, i64>>>);

impl ProblemsFirstSeen {
    /// Registers this node's handler for the query.
    pub fn serve(&self, handlers: PeerHandlers) -> PeerHandlers {
        let seen = self.clone();
        handlers.serve_query(move |FirstSeenQuery(keys): FirstSeenQuery| {
            seen.add(keys);
            seen.0.lock().clone()
        })
    }

    /// Records the result of a periodic survey, and forgets the problems that have ended.
    pub fn observe(&self, problems: &[ClusterProblem]) {
        let keys = undated_keys(problems);
        self.0.lock().retain(|key, _| keys.contains(key));
        self.add(keys);
    }

    fn add(&self, keys: BTreeSet<String>) {
        let now = clock::wall().as_micros();
        let mut seen = self.0.lock();
        for key in keys {
            if seen.len() < MAX_REMEMBERED && key.len() <= MAX_KEY_BYTES {
                seen.entry(key).or_insert(now);
            }
        }
    }
}

/// Gives each problem of `survey` a start time: the earliest that a node with a good clock knows,
/// or else this moment.
pub async fn assign_start_times(
    problems: &mut [ClusterProblem],
    survey: &ClusterSurvey,
    queries: &NodeQueryClient,
) {
    let query = FirstSeenQuery(undated_keys(problems));
    if query.0.is_empty() {
        return;
    }

    let holders = survey
        .reports
        .iter()
        .filter(|(_, report)| !report.groups.is_empty())
        .map(|(node, _)| *node);
    let targets: Vec<_> = holders
        .filter(|node| !survey.skewed_clocks.contains_key(node))
        .take(QUERIED_NODES)
        .collect();
    let responses = join_all(targets.into_iter().map(|node| queries.query(node, &query))).await;

    for entry in problems
        .iter_mut()
        .filter(|entry| entry.problem.since.is_none())
    {
        let key = problem_key(entry);
        let earliest = responses
            .iter()
            .flatten()
            .filter_map(|seen| seen.get(&key).copied())
            .min();
        entry.problem.since = Some(earliest.map_or_else(clock::wall, Timestamp::from_micros));
    }
}

fn undated_keys(problems: &[ClusterProblem]) -> BTreeSet<String> {
    problems
        .iter()
        .filter(|entry| entry.problem.since.is_none())
        .map(problem_key)
        .collect()
}

fn problem_key(entry: &ClusterProblem) -> String {
    format!(
        "{} {} {}",
        entry.problem.kind.name(),
        entry.node.unwrap_or_default(),
        entry.problem.subject
    )
}
