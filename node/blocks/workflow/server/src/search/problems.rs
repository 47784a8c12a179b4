//! Lists damaged and stalled instances, and work without a worker or without memory, as problems.
//!
//! All but the last are read from the rows, so they outlive a restart and follow their partition. A
//! partition without open work is read once in its epoch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors::owner::{Error, OwnedEpoch};
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem, ProblemKind};
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_types::{Epoch, PartitionId, Timestamp};
use callboard_workflow_core::damage::DamageMark;
use callboard_workflow_core::keys::{InstanceKey, WorkflowApp};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::damage::{self, MarkedInstances};
use super::scan::PartitionScanner;
use crate::owner::InstanceRoom;
use crate::workers::Workers;

const CHECK_EVERY: Duration = Duration::from_secs(3);
/// A worker that reconnects within this time was no problem.
const ABSENT_FOR: Duration = Duration::from_secs(5);

/// The kinds of problems that this module lists.
const KINDS: [ProblemKind; 4] = [
    ProblemKind::WorkflowDamaged,
    ProblemKind::WorkflowsStalled,
    ProblemKind::WorkflowsWithoutMemory,
    ProblemKind::WorkflowsWithoutWorker,
];

/// The problems of all partitions that this node owns.
pub struct WorkflowProblems {
    workers: Workers,
    room: Arc<InstanceRoom>,
    list: NodeProblems,
    found: Mutex<BTreeMap<(PartitionId, Epoch), Vec<Problem>>>,
    failures: RepeatedLine,
}

/// Removes the problems of an epoch when it ends.
struct WatchedEpoch<'a>(&'a WorkflowProblems, &'a OwnedEpoch);

impl Drop for WatchedEpoch<'_> {
    fn drop(&mut self) {
        self.0.report(self.1, Vec::new());
    }
}

impl WorkflowProblems {
    pub fn new(workers: Workers, room: Arc<InstanceRoom>, list: NodeProblems) -> Self {
        Self {
            workers,
            room,
            list,
            found: Mutex::default(),
            failures: RepeatedLine::new(),
        }
    }

    /// Keeps the problems of a partition current, until it is dropped.
    pub(super) async fn watch(&self, scanner: &PartitionScanner, new_work: &Notify) {
        let epoch = &scanner.epoch;
        let _watched = WatchedEpoch(self, epoch);
        let mut marked = MarkedInstances::new();
        loop {
            clock::next_beat(CHECK_EVERY).await;
            let known = marked.clone();
            let found = scanner
                .scan(move |scan| {
                    Ok((
                        damage::marked(scan, &known)?,
                        scan.stalled()?,
                        scan.awaited()?,
                    ))
                })
                .await;
            // The other errors say that the partition moves, or is being restored.
            if let Err(Error::Storage(error)) = &found
                && let Some(left_out) = self.failures.note()
            {
                tracing::warn!(%error, left_out, "the problems of workflows cannot be read");
            }
            let Ok((now_marked, stalled, awaited)) = found else {
                continue;
            };
            marked = now_marked;

            let mut problems: Vec<_> = marked
                .iter()
                .filter_map(|(key, mark)| Some(damaged(key, (*mark)?)))
                .collect();
            problems.extend(stalled.iter().map(|(app, since)| stall(app).since(*since)));
            problems.extend(
                awaited
                    .iter()
                    .filter_map(|(app, since)| self.without_worker(app, *since)),
            );
            if !awaited.is_empty() {
                problems.extend(self.room.full_apps().iter().map(without_memory));
            }
            self.report(epoch, problems);

            if marked.is_empty() && stalled.is_empty() && awaited.is_empty() {
                new_work.notified().await;
            }
        }
    }

    fn without_worker(
        &self,
        WorkflowApp { namespace, app }: &WorkflowApp,
        work_since: Timestamp,
    ) -> Option<Problem> {
        let directory = self.workers.directory().borrow().clone();
        let since = work_since.max(directory.absent_since(namespace, app).unwrap_or_default());
        if directory.has_workers(namespace, app)
            || clock::wall().saturating_since(since) < ABSENT_FOR
        {
            return None;
        }
        let what =
            format!("workflows wait for a worker of the app {app} in the namespace {namespace}");
        let advice = "start the app with its workflow runtime, or terminate or purge them; \
                      `callboard workflows` lists them";
        Some(
            Problem::new(ProblemKind::WorkflowsWithoutWorker, what, advice)
                .about(format!("{namespace}/{app}"))
                .since(since),
        )
    }

    fn report(&self, epoch: &OwnedEpoch, problems: Vec<Problem>) {
        let mut found = self.found.lock();
        found.insert((epoch.partition(), epoch.epoch()), problems);
        found.retain(|_, problems| !problems.is_empty());
        for kind in KINDS {
            let mut all: Vec<_> = found
                .values()
                .flatten()
                .filter(|problem| problem.kind == kind)
                .collect();
            all.sort_by_key(|problem| (&problem.subject, problem.since));
            all.dedup_by_key(|problem| &problem.subject);
            self.list.set(kind, all.into_iter().cloned());
        }
    }
}

fn damaged(InstanceKey { namespace, app, id }: &InstanceKey, mark: DamageMark) -> Problem {
    let what = format!(
        "the workflow {id:?} of the app {app} in the namespace {namespace} is damaged, and \
         cannot go on"
    );
    let purge =
        format!("callboard workflows purge ID --app-id {app} --namespace {namespace} --force");
    let advice =
        format!("restore it as `callboard help workflows` shows, or delete it with `{purge}`");

    Problem::new(ProblemKind::WorkflowDamaged, what, advice)
        .about(format!("{namespace}/{app}/{id}"))
        .since(Timestamp::from_micros(mark.found_at))
}

fn stall(WorkflowApp { namespace, app }: &WorkflowApp) -> Problem {
    let what = format!("workflows of the app {app} in the namespace {namespace} are stalled");
    let advice = "`callboard workflows list --filter-status STALLED` lists them, and `callboard \
                  workflows show` says why";
    Problem::new(ProblemKind::WorkflowsStalled, what, advice).about(format!("{namespace}/{app}"))
}

fn without_memory(WorkflowApp { namespace, app }: &WorkflowApp) -> Problem {
    let what = format!(
        "workflows of the app {app} in the namespace {namespace} fill its memory, so further \
         ones wait"
    );
    let advice = "add workers or raise the app's concurrency limits: a workflow that waits for a \
                  limit keeps its memory";
    Problem::new(ProblemKind::WorkflowsWithoutMemory, what, advice)
        .about(format!("{namespace}/{app}"))
}
