//! Presents the history of a workflow instance as steps on a time axis.
//!
//! An activity, a timer or a child is one line, with all its attempts and their results. Any other
//! event that has a title is a line without a duration.

use std::collections::BTreeMap;
use std::ops::Range;

use callboard_admin::workflows::{WorkflowAddress, WorkflowStepLine, WorkflowStepState};
use callboard_proto::taskhub::HistoryEvent;
use callboard_proto::taskhub::history_event::EventType;
use callboard_types::Timestamp;
use callboard_util::human;
use callboard_workflow_core::attempts::{TaskAttempts, TaskProgress, group_attempts};
use callboard_workflow_core::description::InstanceDescription;
use callboard_workflow_core::events::{NEVER, from_wire, is_terminal};

use super::payloads::excerpt;
use super::timeline::{EventFacts, line_text, target_app};

/// The steps of one instance.
pub struct StepTimeline<'a> {
    instance_app: &'a str,
    description: &'a InstanceDescription,
    /// The tasks, by the position of their first attempt.
    tasks: BTreeMap<usize, TaskAttempts<'a>>,
    /// The time axis: from the first event to the end of the instance, or to now.
    axis: Range<Timestamp>,
    has_ended: bool,
}

impl<'a> StepTimeline<'a> {
    pub fn new(
        instance_app: &'a str,
        description: &'a InstanceDescription,
        now: Timestamp,
    ) -> Self {
        let events = description.history.iter().chain(&description.inbox);
        let tasks = group_attempts(events.clone())
            .into_iter()
            .map(|task| (task.position, task))
            .collect();

        let has_ended = is_terminal(description.state.workflow_status());
        let times = events.map(|event| from_wire(event.timestamp));
        let first = times.clone().min().unwrap_or(now);
        let last = times.max().unwrap_or(now);
        // The clock of this node may be behind that of the owner.
        let end = if has_ended { last } else { last.max(now) };

        Self {
            instance_app,
            description,
            tasks,
            axis: first..end,
            has_ended,
        }
    }

    /// The length of the time axis.
    pub fn duration_ms(&self) -> f64 {
        millis_between(self.axis.start, self.axis.end)
    }

    pub fn line_count(&self) -> usize {
        self.first_events().count()
    }

    /// Returns one page of the lines, oldest first.
    pub fn lines(&self, page: Range<usize>) -> Vec<WorkflowStepLine> {
        self.first_events()
            .take(page.end)
            .skip(page.start)
            .map(|(position, event)| match self.tasks.get(&position) {
                Some(task) => self.task_line(task),
                None => self.event_line(position, event),
            })
            .collect()
    }

    /// Returns the event that begins each line, with its position.
    fn first_events(&self) -> impl Iterator<Item = (usize, &'a HistoryEvent)> {
        let InstanceDescription { history, inbox, .. } = self.description;
        let events = history.iter().chain(inbox).enumerate();

        events.filter(|(position, event)| {
            let facts = EventFacts::from_event(event);
            let is_part_of_task = facts.step.is_some() || facts.ends.is_some();
            self.tasks.contains_key(position) || !(is_part_of_task || facts.title.is_empty())
        })
    }

    fn event_line(&self, position: usize, event: &HistoryEvent) -> WorkflowStepLine {
        let facts = EventFacts::from_event(event);
        let app = target_app(event).unwrap_or(self.instance_app);
        let at = from_wire(event.timestamp);

        let mut line = WorkflowStepLine {
            title: facts.title.to_owned(),
            step: facts.step,
            name: line_text(facts.name),
            app: line_text(app).filter(|app| app != self.instance_app),
            instance: line_text(facts.instance).map(|id| WorkflowAddress {
                app: app.to_owned(),
                id,
            }),
            at: human::rfc3339(at),
            start_ms: millis_between(self.axis.start, at),
            ..WorkflowStepLine::default()
        };

        if facts.error.is_some() {
            line.state = WorkflowStepState::Failed;
            line.error = excerpt(event);
        } else {
            line.input = excerpt(event);
        }
        if position >= self.description.history.len() {
            line.state = WorkflowStepState::Queued;
        }
        line
    }

    fn task_line(&self, task: &TaskAttempts<'_>) -> WorkflowStepLine {
        let state = match task.progress() {
            TaskProgress::Succeeded => WorkflowStepState::Done,
            TaskProgress::Failed => WorkflowStepState::Failed,
            TaskProgress::Open | TaskProgress::Retrying if self.has_ended => {
                WorkflowStepState::Abandoned
            }
            TaskProgress::Open => WorkflowStepState::Open,
            TaskProgress::Retrying => WorkflowStepState::Retrying,
        };

        let final_result = task.result.filter(|_| task.retry_timer.is_none());
        let end = final_result.map_or(self.axis.end, |result| from_wire(result.timestamp));
        let is_awaited = final_result.is_none() && !self.has_ended;
        let timer = EventFacts::from_event(task.retry_timer.unwrap_or(task.first));
        let due_at = timer.fire_at.filter(|at| is_awaited && *at < NEVER);

        WorkflowStepLine {
            title: task_title(task.first).to_owned(),
            state,
            attempts: task.count,
            duration_ms: Some(millis_between(from_wire(task.first.timestamp), end)),
            due_at: due_at.map(human::rfc3339),
            output: final_result
                .filter(|_| state == WorkflowStepState::Done)
                .and_then(excerpt),
            error: task.last_failure.and_then(excerpt),
            ..self.event_line(task.position, task.first)
        }
    }
}

fn task_title(first: &HistoryEvent) -> &'static str {
    if matches!(first.event_type, Some(EventType::TaskScheduled(_))) {
        "Activity"
    } else if matches!(
        first.event_type,
        Some(EventType::ChildWorkflowInstanceCreated(_))
    ) {
        "Child"
    } else if EventFacts::from_event(first).is_timeout {
        "Wait for event"
    } else {
        "Timer"
    }
}

fn millis_between(start: Timestamp, end: Timestamp) -> f64 {
    end.saturating_since(start).as_micros() as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use callboard_proto::taskhub::timer_created_event::Origin;
    use callboard_proto::taskhub::{self as wire, OrchestrationStatus};
    use callboard_workflow_core::events::to_wire;

    use super::*;
    use crate::admin::payloads;

    const NOW: Timestamp = Timestamp::from_secs(110);

    fn event(second: i64, event_id: i32, event_type: EventType) -> HistoryEvent {
        HistoryEvent {
            event_id,
            timestamp: Some(to_wire(Timestamp::from_secs(second))),
            router: None,
            event_type: Some(event_type),
        }
    }

    fn attempt(second: i64, id: i32) -> HistoryEvent {
        let task = wire::TaskScheduledEvent {
            name: "pay".into(),
            input: Some("x".repeat(10_000)),
            task_execution_id: "key".into(),
            ..Default::default()
        };
        event(second, id, EventType::TaskScheduled(task))
    }

    fn failure(second: i64, task_scheduled_id: i32, message: &str) -> HistoryEvent {
        let details = wire::TaskFailureDetails {
            error_type: "Error".into(),
            error_message: message.into(),
            ..Default::default()
        };
        let failed = wire::TaskFailedEvent {
            task_scheduled_id,
            failure_details: Some(details),
            ..Default::default()
        };
        event(second, -1, EventType::TaskFailed(failed))
    }

    fn retry_timer(second: i64, id: i32, due: i64) -> HistoryEvent {
        let origin = wire::TimerOriginActivityRetry {
            task_execution_id: "key".into(),
        };
        let timer = wire::TimerCreatedEvent {
            fire_at: Some(to_wire(Timestamp::from_secs(due))),
            origin: Some(Origin::ActivityRetry(origin)),
            ..Default::default()
        };
        event(second, id, EventType::TimerCreated(timer))
    }

    /// Describes an instance that started at second 100, and waits for its third attempt.
    fn retrying() -> InstanceDescription {
        let fired = wire::TimerFiredEvent {
            fire_at: None,
            timer_id: 1,
        };
        InstanceDescription {
            state: wire::WorkflowState::default(),
            history: vec![
                event(101, -1, EventType::WorkflowStarted(Default::default())),
                event(100, -1, EventType::ExecutionStarted(Default::default())),
                attempt(102, 0),
                failure(103, 0, "offline"),
                retry_timer(103, 1, 104),
                event(104, -1, EventType::TimerFired(fired)),
                attempt(104, 2),
                failure(105, 2, "declined"),
                retry_timer(106, 3, 120),
            ],
            inbox: vec![event(107, -1, EventType::EventRaised(Default::default()))],
            waits: Vec::new(),
        }
    }

    #[test]
    fn all_attempts_are_one_bar_that_lasts_until_now() {
        let description = retrying();
        let timeline = StepTimeline::new("shop", &description, NOW);
        let lines = timeline.lines(0..10);

        let bars: Vec<_> = lines
            .iter()
            .map(|line| (&*line.title, line.state, line.start_ms, line.duration_ms))
            .collect();
        assert_eq!(
            bars,
            [
                ("Started", WorkflowStepState::Done, 0.0, None),
                ("Activity", WorkflowStepState::Retrying, 2e3, Some(8e3)),
                ("Event received", WorkflowStepState::Queued, 7e3, None),
            ]
        );
        assert_eq!(timeline.duration_ms(), 10e3);
        assert_eq!(timeline.line_count(), 3);
        assert_eq!(timeline.lines(1..2), lines[1..2]);

        let pay = &lines[1];
        assert_eq!(pay.attempts, 2);
        assert_eq!(pay.error.as_ref().unwrap().text, "Error: declined");
        assert_eq!(pay.due_at.as_deref(), Some("1970-01-01T00:02:00.000Z"));
    }

    #[test]
    fn the_end_of_an_instance_ends_its_open_steps() {
        let mut description = retrying();
        description.inbox.clear();
        description
            .state
            .set_workflow_status(OrchestrationStatus::Terminated);

        let lines = StepTimeline::new("shop", &description, NOW).lines(1..2);
        assert_eq!(lines[0].state, WorkflowStepState::Abandoned);
        assert_eq!(lines[0].duration_ms, Some(4e3));
        assert_eq!(lines[0].due_at, None);
    }

    #[test]
    fn an_excerpt_names_its_whole_payload() {
        let description = retrying();
        let pay = StepTimeline::new("shop", &description, NOW)
            .lines(1..2)
            .remove(0);

        let input = pay.input.unwrap();
        assert!(input.text.ends_with('…'));
        assert_eq!(
            payloads::find(&description, &input.payload),
            Some("x".repeat(10_000))
        );
        assert_eq!(
            payloads::find(&description, &pay.error.unwrap().payload).as_deref(),
            Some("Error: declined")
        );
        assert_eq!(payloads::find(&description, "output"), None);
    }
}
