//! Records what clients and workers observe, and checks it against the workflow guarantees.
//!
//! Each response of a worker carries a stamp from an increasing counter. The input of an activity
//! has the stamp of the turn that scheduled it, and a result has its own. So a history shows which
//! of several responses was committed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{
    ActivityRequest, HistoryEvent, OrchestrationStatus, WorkflowRequest, WorkflowState,
};

use super::kinds::WorkflowKind;
use crate::workflows::{decode, outline};

#[derive(Default)]
pub struct WorkflowLedger {
    /// The acknowledged events, in order, of each instance that a client has tried to start.
    /// Indexed by instance number.
    pub acknowledged_events: Vec<Vec<u64>>,
    /// Descriptions of the failed client calls.
    pub failures: Vec<String>,
    /// The number of times that an activity ran again.
    pub repeated_runs: u64,
    last_stamp: u64,
    /// The observed executions, keyed by instance id and execution id.
    executions: BTreeMap<(String, String), ObservedExecution>,
}

#[derive(Default)]
struct ObservedExecution {
    /// The longest history that a node has reported as committed.
    history: Vec<HistoryEvent>,
    /// By their input, which has the stamp of the turn that scheduled them. Workers may see other
    /// task ids than the history has.
    activities: BTreeMap<Option<String>, ObservedActivity>,
}

#[derive(Default)]
struct ObservedActivity {
    /// A stamp from the moment at which a result was first acknowledged.
    acknowledged_stamp: Option<u64>,
}

impl WorkflowLedger {
    pub fn next_stamp(&mut self) -> u64 {
        self.last_stamp += 1;
        self.last_stamp
    }

    /// Records a turn, and checks that no timer or scheduled start fired early. `latest` is the
    /// latest time that a node's clock may show.
    pub fn record_turn(&mut self, turn: &WorkflowRequest, latest: SystemTime) -> Result<()> {
        for event in &turn.new_events {
            let due = match &event.event_type {
                Some(EventType::TimerFired(timer)) => {
                    Some(timer.fire_at.context("a timer has its time")?)
                }
                Some(EventType::ExecutionStarted(start)) => start.scheduled_start_timestamp,
                _ => None,
            };
            let due = due.map(SystemTime::try_from).transpose()?;
            ensure!(
                due <= Some(latest),
                "{} gets {event:?} early, at {latest:?}",
                turn.instance_id
            );
        }

        self.record_history(&turn.instance_id, &turn.past_events)
    }

    /// Records a committed history, and checks that it does not contradict an earlier one.
    pub fn record_history(&mut self, id: &str, history: &[HistoryEvent]) -> Result<()> {
        let instance = history.iter().find_map(|event| {
            let Some(EventType::ExecutionStarted(start)) = &event.event_type else {
                return None;
            };
            start.workflow_instance.as_ref()
        });
        let Some(instance) = instance else {
            return Ok(());
        };

        let recorded = &mut self.execution(id, &instance.execution_id).history;
        let changed = recorded
            .iter()
            .zip(history)
            .find(|(before, now)| before != now);
        ensure!(
            changed.is_none(),
            "the history of {id} has changed: {changed:?}"
        );

        recorded.extend_from_slice(history.get(recorded.len()..).unwrap_or_default());
        Ok(())
    }

    pub fn record_activity(&mut self, task: &ActivityRequest) {
        match self.execution_activities(task).entry(task.input.clone()) {
            Entry::Occupied(_) => self.repeated_runs += 1,
            Entry::Vacant(entry) => drop(entry.insert(ObservedActivity::default())),
        }
    }

    pub fn record_result_ack(&mut self, task: &ActivityRequest) {
        let stamp = self.next_stamp();
        let activity = self
            .execution_activities(task)
            .get_mut(&task.input)
            .expect("the activity has run");
        activity.acknowledged_stamp.get_or_insert(stamp);
    }

    /// Checks that an instance started by a client ended with the right status and output.
    pub fn check_end(&self, number: u64, state: &WorkflowState) -> Result<()> {
        let kind = WorkflowKind::for_instance(number);
        if kind == WorkflowKind::Terminated {
            ensure!(
                state.workflow_status() == OrchestrationStatus::Terminated,
                "it is not terminated"
            );
            return Ok(());
        }

        ensure!(
            state.workflow_status() == OrchestrationStatus::Completed,
            "it has not completed"
        );
        if let Some(output) = kind.expected_output(number) {
            ensure!(
                decode(&state.output) == output,
                "its output must be {output}"
            );
            return Ok(());
        }

        // An event whose call failed may or may not have been delivered, but never twice.
        let mut items: Vec<u64> = serde_json::from_value(decode(&state.output))?;
        ensure!(
            BTreeSet::from_iter(&items).len() == items.len(),
            "it has got an event twice"
        );
        let acknowledged = &self.acknowledged_events[number as usize];
        items.retain(|item| acknowledged.contains(item));
        ensure!(
            items == *acknowledged,
            "the events {acknowledged:?} were acknowledged"
        );
        Ok(())
    }

    /// Compares the activities that have run with the histories. Returns their number.
    pub fn check_activities(&self) -> Result<usize> {
        for ((id, _), execution) in &self.executions {
            let history = &execution.history;
            for (input, activity) in &execution.activities {
                activity.check(input, history).with_context(|| {
                    format!("activity {input:?} of {id} ({})", outline(history))
                })?;
            }
        }

        Ok(self
            .executions
            .values()
            .map(|execution| execution.activities.len())
            .sum())
    }

    /// Returns the activities of the execution that `task` belongs to.
    fn execution_activities(
        &mut self,
        task: &ActivityRequest,
    ) -> &mut BTreeMap<Option<String>, ObservedActivity> {
        let instance = task
            .workflow_instance
            .as_ref()
            .expect("an activity names its instance");
        &mut self
            .execution(&instance.instance_id, &instance.execution_id)
            .activities
    }

    fn execution(&mut self, id: &str, execution: &Option<String>) -> &mut ObservedExecution {
        self.executions
            .entry((
                id.to_owned(),
                execution.clone().expect("an execution has an id"),
            ))
            .or_default()
    }
}

impl ObservedActivity {
    /// Checks the activity's input and result against the committed history.
    ///
    /// The result may be missing: termination drops it, and continue-as-new replaces the history.
    fn check(&self, input: &Option<String>, history: &[HistoryEvent]) -> Result<()> {
        let scheduling = history.iter().find(|event| {
            matches!(&event.event_type, Some(EventType::TaskScheduled(task)) if task.input == *input)
        });
        let task_id = scheduling.context("it has run without a commit")?.event_id;
        let mut stamps = Vec::new();
        for event in history {
            match &event.event_type {
                Some(EventType::TaskCompleted(completed))
                    if completed.task_scheduled_id == task_id =>
                {
                    stamps.push(
                        decode(&completed.result)["stamp"]
                            .as_u64()
                            .context("a result has a stamp")?,
                    );
                }
                Some(EventType::TaskFailed(failed)) if failed.task_scheduled_id == task_id => {
                    let details = failed.failure_details.clone().unwrap_or_default();
                    stamps.push(details.error_message.parse()?);
                }
                _ => {}
            }
        }

        ensure!(stamps.len() <= 1, "it has the results {stamps:?}");

        let is_lost = match (stamps.first(), self.acknowledged_stamp) {
            (Some(stored), Some(acknowledged)) => *stored > acknowledged,
            (None, _) | (_, None) => false,
        };
        ensure!(
            !is_lost,
            "an acknowledged result is lost: the history has a later one"
        );
        Ok(())
    }
}
