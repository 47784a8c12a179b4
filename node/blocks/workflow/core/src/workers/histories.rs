//! Remembers how much of a workflow's history each worker has cached. The owner leaves those events
//! out of the next turn, so they travel neither to the worker's node nor to the worker.
//!
//! A worker that has dropped a history requests it. But it cannot notice a history that was
//! replaced by another one of the same length, so the owner compares the execution and the last
//! event that it has sent.

use std::collections::BTreeMap;

use callboard_proto::Timestamp;
use callboard_proto::taskhub::{CachedHistory, WorkflowRequest};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::directory::WorkerAddress;

/// The number of instances in each of the two generations of the cache.
const GENERATION_SIZE: usize = 8_192;

/// The past events that streams have got with the latest turns, by a digest of instance and
/// execution.
#[derive(Debug, Default)]
pub struct WarmHistories {
    recent: BTreeMap<u64, SentHistory>,
    older: BTreeMap<u64, SentHistory>,
}

#[derive(Debug, PartialEq)]
struct SentHistory {
    worker: WorkerAddress,
    event_count: usize,
    last_time: Option<Timestamp>,
}

impl WarmHistories {
    /// How many past events of the request the worker has.
    pub fn cached_event_count(&self, worker: WorkerAddress, request: &WorkflowRequest) -> usize {
        let digest = digest(request);
        let sent = self.recent.get(&digest).or_else(|| self.older.get(&digest));
        sent.filter(|sent| {
            SentHistory::new(worker, request, sent.event_count).as_ref() == Some(*sent)
        })
        .map_or(0, |sent| sent.event_count)
    }

    /// Records that the worker has responded to the request.
    pub fn record(&mut self, worker: WorkerAddress, request: &WorkflowRequest) {
        if self.recent.len() >= GENERATION_SIZE {
            self.older = std::mem::take(&mut self.recent);
        }
        if let Some(sent) = SentHistory::new(worker, request, request.past_events.len()) {
            self.recent.insert(digest(request), sent);
        }
    }

    /// Returns the request without its first `cached` past events.
    pub fn delta(request: &WorkflowRequest, cached: usize) -> WorkflowRequest {
        WorkflowRequest {
            instance_id: request.instance_id.clone(),
            execution_id: request.execution_id.clone(),
            past_events: request.past_events.iter().skip(cached).cloned().collect(),
            new_events: request.new_events.clone(),
            router: request.router.clone(),
            propagated_history: request.propagated_history.clone(),
            cached_history: (cached > 0).then_some(CachedHistory {
                event_count: cached as i32,
            }),
        }
    }
}

impl SentHistory {
    fn new(worker: WorkerAddress, request: &WorkflowRequest, event_count: usize) -> Option<Self> {
        Some(Self {
            worker,
            event_count,
            last_time: request.past_events.get(..event_count)?.last()?.timestamp,
        })
    }
}

fn digest(request: &WorkflowRequest) -> u64 {
    let execution = request.execution_id.as_deref().unwrap_or_default();
    xxh3_64_with_seed(
        request.instance_id.as_bytes(),
        xxh3_64(execution.as_bytes()),
    )
}
