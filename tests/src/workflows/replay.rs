//! Replays the history of a workflow to run one turn. The workflow function runs from the
//! beginning, and each wait reads the history until it has its result.
//!
//! The replay is stricter than the published SDKs. Each recorded action must be one that the
//! function has taken, and each result must be the only one of a recorded task. Otherwise the
//! instance fails with the error type `NonDeterminism`.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime};

use callboard_proto::taskhub::create_timer_action::Origin;
use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::*;
use serde_json::Value;

use super::{decode, encode};

/// The result of a step in a workflow function.
pub type Step<T = Value> = Result<T, Halt>;

/// The reason why a workflow function returned without an output.
#[derive(Debug, Clone, PartialEq)]
pub enum Halt {
    /// The history does not have the result yet.
    Waiting,
    Failed(Box<TaskFailureDetails>),
    ContinuedAsNew {
        input: Value,
        keeps_events: bool,
    },
}

impl Halt {
    pub fn failed(message: impl Into<String>) -> Self {
        Self::Failed(Box::new(failure("Error", message.into())))
    }
}

pub(super) fn failure(error_type: &str, error_message: String) -> TaskFailureDetails {
    TaskFailureDetails {
        error_type: error_type.to_owned(),
        error_message,
        ..Default::default()
    }
}

/// The id of an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskId(pub i32);

/// An activity, a child workflow, or an event for another instance.
#[derive(Debug, Clone)]
#[must_use]
pub struct Work {
    action: Action,
    app: Option<String>,
}

impl Work {
    pub fn activity(name: &str, input: Value) -> Self {
        let task = ScheduleTaskAction {
            name: name.to_owned(),
            input: encode(&input),
            ..Default::default()
        };
        Self {
            action: Action::ScheduleTask(task),
            app: None,
        }
    }

    pub fn child(name: &str, input: Value) -> Self {
        let child = CreateChildWorkflowAction {
            name: name.to_owned(),
            input: encode(&input),
            ..Default::default()
        };
        Self {
            action: Action::CreateChildWorkflow(child),
            app: None,
        }
    }

    /// Sends an event without data to another instance. It has no result to wait for.
    pub fn event(id: &str, name: &str) -> Self {
        let instance = Some(WorkflowInstance {
            instance_id: id.to_owned(),
            execution_id: None,
        });
        Self {
            action: Action::SendEvent(SendEventAction {
                instance,
                name: name.to_owned(),
                data: None,
            }),
            app: None,
        }
    }

    /// Routes the work to a worker of `app`.
    pub fn on_app(self, app: &str) -> Self {
        Self {
            app: Some(app.to_owned()),
            ..self
        }
    }

    /// Sets the instance id of a child workflow.
    pub fn id(mut self, id: &str) -> Self {
        let Action::CreateChildWorkflow(child) = &mut self.action else {
            panic!("only a child has an id")
        };
        child.instance_id = id.to_owned();
        self
    }
}

/// The kind of result that a recorded task waits for.
#[derive(Debug, PartialEq)]
enum AwaitedResult {
    /// An activity, with its `taskExecutionId`, by which the SDK for .NET finds the result.
    Activity(String),
    Child,
    Timer,
}

/// The context through which a workflow function takes actions and waits for their results.
#[derive(Debug, Default)]
pub struct Replay {
    id: String,
    execution_id: String,
    unread: VecDeque<HistoryEvent>,
    /// The events that are buffered until the instance resumes, or `None` if it is not suspended.
    suspended_events: Option<Vec<HistoryEvent>>,
    now: Option<SystemTime>,
    started: Option<ExecutionStartedEvent>,
    next_id: i32,
    /// The actions that the history has not recorded so far.
    actions: BTreeMap<i32, WorkflowAction>,
    pending_tasks: BTreeMap<i32, AwaitedResult>,
    results: BTreeMap<i32, Step>,
    /// The external events that the function has not taken.
    raised: Vec<HistoryEvent>,
    /// Whether each patch (a named change of the workflow's code) applies to this execution.
    patches: BTreeMap<String, bool>,
    pub(super) version: WorkflowVersion,
    custom_status: Value,
    terminated: Option<ExecutionTerminatedEvent>,
    /// The first event that does not match what the function did.
    mismatch: Option<HistoryEvent>,
}

impl Replay {
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The time of the turn that is being replayed.
    pub fn now(&self) -> SystemTime {
        self.now.expect("a turn begins with its time")
    }

    pub fn set_status(&mut self, status: Value) {
        self.custom_status = status;
    }

    /// Runs an activity.
    pub fn call(&mut self, name: &str, input: Value) -> Step {
        self.run(Work::activity(name, input))
    }

    pub fn run(&mut self, work: Work) -> Step {
        let task = self.begin(work);
        self.wait(task)
    }

    /// Runs all of `works` concurrently, and returns an array of the results.
    pub fn all(&mut self, works: impl IntoIterator<Item = Work>) -> Step {
        let tasks: Vec<_> = works.into_iter().map(|work| self.begin(work)).collect();
        tasks.into_iter().map(|task| self.wait(task)).collect()
    }

    /// Runs `work` until it succeeds: at least once, and at most `attempts` times.
    pub fn retry(&mut self, mut work: Work, attempts: u32, delay: Duration) -> Step {
        let first_child = format!("{}:{:04x}", self.id, self.next_id);
        let origin = match self.assign_execution_id(&mut work) {
            Some(task_execution_id) => {
                Origin::ActivityRetry(TimerOriginActivityRetry { task_execution_id })
            }
            None => Origin::ChildWorkflowRetry(TimerOriginChildWorkflowRetry {
                instance_id: first_child.clone(),
            }),
        };

        for _ in 1..attempts {
            let result = self.run(work.clone());
            let is_retriable =
                matches!(&result, Err(Halt::Failed(details)) if !details.is_non_retriable);
            if !is_retriable {
                return result;
            }

            let timer = self.start_timer(delay, origin.clone());
            self.wait(timer)?;
            if let Action::CreateChildWorkflow(child) = &mut work.action {
                child.retry_parent_instance_info = Some(RetryParentInstanceInfo {
                    instance_id: first_child.clone(),
                });
            }
        }

        self.run(work)
    }

    /// Schedules `work` without waiting for its result.
    pub fn begin(&mut self, mut work: Work) -> TaskId {
        self.assign_execution_id(&mut work);
        self.push(work.action, work.app)
    }

    /// Schedules a raw action.
    pub fn act(&mut self, action: Action) -> TaskId {
        self.push(action, None)
    }

    pub fn wait(&mut self, task: TaskId) -> Step {
        self.replay_until(|flow| flow.results.get(&task.0).cloned())?
    }

    pub fn sleep(&mut self, duration: Duration) -> Step {
        let timer = self.start_timer(duration, Origin::CreateTimer(TimerOriginCreateTimer {}));
        self.wait(timer)
    }

    /// Waits for an external event.
    pub fn event(&mut self, name: &str) -> Step {
        self.replay_until(|flow| flow.take_event(name))
    }

    /// Waits for an external event. Returns `None` if `timeout` expires first.
    pub fn event_within(&mut self, name: &str, timeout: Duration) -> Step<Option<Value>> {
        if let Some(payload) = self.take_event(name) {
            return Ok(Some(payload));
        }

        let timer = self.start_timer(
            timeout,
            Origin::ExternalEvent(TimerOriginExternalEvent {
                name: name.to_owned(),
            }),
        );
        self.replay_until(|flow| {
            let payload = flow.take_event(name);
            let has_timed_out = flow.results.contains_key(&timer.0);
            (payload.is_some() || has_timed_out).then_some(payload)
        })
    }

    /// Ends this execution and starts the next, which inherits the unconsumed events.
    pub fn continue_as_new(&mut self, input: Value) -> Step {
        Err(Halt::ContinuedAsNew {
            input,
            keeps_events: true,
        })
    }

    /// Returns whether a patch applies: the history names it, or ends before this point.
    pub fn is_patched(&mut self, name: &str) -> bool {
        let applies = *self
            .patches
            .entry(name.to_owned())
            .or_insert(self.unread.is_empty());
        if applies {
            self.version.patches.push(name.to_owned());
        }
        applies
    }

    pub(super) fn from_request(request: &WorkflowRequest) -> Self {
        Self {
            id: request.instance_id.clone(),
            execution_id: request.execution_id.clone().unwrap_or_default(),
            unread: request
                .past_events
                .iter()
                .chain(&request.new_events)
                .cloned()
                .collect(),
            ..Self::default()
        }
    }

    pub(super) fn start(&mut self) -> Step<ExecutionStartedEvent> {
        self.replay_until(|flow| flow.started.clone())
    }

    /// Checks the rest of the history, and builds the response to the turn.
    pub(super) fn finish(mut self, outcome: Step) -> WorkflowResponse {
        while self.read_next().is_some() {}
        let end = self.completion_action(outcome);

        if self.mismatch.is_some() || self.terminated.is_some() {
            self.actions.clear();
            self.suspended_events = None;
        }
        if let Some(end) = end {
            self.act(Action::CompleteWorkflow(end));
        }

        WorkflowResponse {
            instance_id: self.id,
            actions: if self.suspended_events.is_some() {
                Vec::new()
            } else {
                self.actions.into_values().collect()
            },
            custom_status: encode(&self.custom_status),
            version: Some(self.version).filter(|version| *version != WorkflowVersion::default()),
            completion_token: String::new(),
        }
    }

    /// Returns the action that ends the execution, or `None` if it keeps waiting.
    fn completion_action(&self, outcome: Step) -> Option<CompleteWorkflowAction> {
        let end = |status: OrchestrationStatus, result| CompleteWorkflowAction {
            workflow_status: status.into(),
            result,
            ..Default::default()
        };
        let failed = |details| CompleteWorkflowAction {
            failure_details: Some(details),
            ..end(OrchestrationStatus::Failed, None)
        };

        if let Some(event) = &self.mismatch {
            return Some(failed(failure(
                "NonDeterminism",
                format!("the workflow does not expect {event:?}"),
            )));
        }

        Some(match outcome {
            Ok(output) => end(OrchestrationStatus::Completed, encode(&output)),
            Err(Halt::Failed(details)) => failed(*details),
            Err(Halt::Waiting) => {
                // A waiting execution ends only if it has been terminated.
                let termination = self.terminated.clone()?;
                end(OrchestrationStatus::Terminated, termination.input)
            }
            Err(Halt::ContinuedAsNew {
                input,
                keeps_events,
            }) => CompleteWorkflowAction {
                carryover_events: if keeps_events {
                    self.raised.clone()
                } else {
                    Vec::new()
                },
                ..end(OrchestrationStatus::ContinuedAsNew, encode(&input))
            },
        })
    }

    /// Returns an activity's `taskExecutionId`, assigning one if needed. Returns `None` for other
    /// work.
    fn assign_execution_id(&self, work: &mut Work) -> Option<String> {
        let Action::ScheduleTask(task) = &mut work.action else {
            return None;
        };
        if task.task_execution_id.is_empty() {
            task.task_execution_id = format!("{}/{}", self.execution_id, self.next_id);
        }
        Some(task.task_execution_id.clone())
    }

    fn start_timer(&mut self, duration: Duration, origin: Origin) -> TaskId {
        let fire_at = Some((self.now() + duration).into());
        self.act(Action::CreateTimer(CreateTimerAction {
            fire_at,
            name: None,
            origin: Some(origin),
        }))
    }

    fn push(&mut self, action: Action, app: Option<String>) -> TaskId {
        let id = self.next_id;
        self.next_id += 1;

        let router = app.map(|app| TaskRouter {
            target_app_id: Some(app),
            ..Default::default()
        });
        self.actions.insert(
            id,
            WorkflowAction {
                id,
                router,
                workflow_action_type: Some(action),
            },
        );
        TaskId(id)
    }

    fn take_event(&mut self, name: &str) -> Option<Value> {
        let (index, payload) = self.raised.iter().enumerate().find_map(|(index, event)| {
            let Some(EventType::EventRaised(raised)) = &event.event_type else {
                return None;
            };
            raised
                .name
                .eq_ignore_ascii_case(name)
                .then(|| (index, decode(&raised.input)))
        })?;
        self.raised.remove(index);
        Some(payload)
    }

    /// Replays events until `probe` returns a value, or halts when the history runs out.
    fn replay_until<T>(&mut self, mut probe: impl FnMut(&mut Self) -> Option<T>) -> Step<T> {
        loop {
            if let Some(value) = probe(self) {
                return Ok(value);
            }
            self.read_next().ok_or(Halt::Waiting)?;
        }
    }

    /// Replays the next event. Returns `None` at the end of the history, or after a mismatch or
    /// termination.
    fn read_next(&mut self) -> Option<()> {
        let event = self.unread.pop_front()?;
        if self.mismatch.is_some() || self.terminated.is_some() {
            return None;
        }

        let ends_suspension = matches!(
            event.event_type,
            Some(EventType::ExecutionResumed(_) | EventType::ExecutionTerminated(_))
        );
        if !ends_suspension && let Some(buffer) = &mut self.suspended_events {
            buffer.push(event);
        } else if self.apply(&event).is_none() {
            self.mismatch = Some(event);
        }
        Some(())
    }

    /// Applies one history event. Returns `None` if it does not match the state of the replay.
    fn apply(&mut self, event: &HistoryEvent) -> Option<()> {
        let failed = |details: Option<_>| Some(Err(Halt::Failed(Box::new(details?))));
        match event.event_type.clone()? {
            EventType::WorkflowStarted(turn) => {
                self.now = Some(event.timestamp?.try_into().ok()?);
                let version = turn.version.unwrap_or_default();
                self.patches
                    .extend(version.patches.into_iter().map(|patch| (patch, true)));
                self.version.name = version.name.or(self.version.name.take());
            }
            EventType::ExecutionStarted(started) => {
                let earlier_start = self.started.replace(started);
                if earlier_start.is_some() {
                    return None;
                }
            }
            EventType::TaskScheduled(_)
            | EventType::ChildWorkflowInstanceCreated(_)
            | EventType::TimerCreated(_)
            | EventType::EventSent(_)
            | EventType::DetachedWorkflowInstanceCreated(_) => self.confirm(event)?,
            EventType::TaskCompleted(task) => {
                let result = Ok(decode(&task.result));
                self.resolve(
                    task.task_scheduled_id,
                    AwaitedResult::Activity(task.task_execution_id),
                    result,
                )?;
            }
            EventType::TaskFailed(task) => {
                let result = failed(task.failure_details)?;
                self.resolve(
                    task.task_scheduled_id,
                    AwaitedResult::Activity(task.task_execution_id),
                    result,
                )?;
            }
            EventType::ChildWorkflowInstanceCompleted(child) => {
                self.resolve(
                    child.task_scheduled_id,
                    AwaitedResult::Child,
                    Ok(decode(&child.result)),
                )?;
            }
            EventType::ChildWorkflowInstanceFailed(child) => {
                self.resolve(
                    child.task_scheduled_id,
                    AwaitedResult::Child,
                    failed(child.failure_details)?,
                )?;
            }
            EventType::TimerFired(timer) => {
                self.resolve(timer.timer_id, AwaitedResult::Timer, Ok(Value::Null))?
            }
            EventType::EventRaised(_) => self.raised.push(event.clone()),
            EventType::ExecutionSuspended(_) => self.suspended_events = Some(Vec::new()),
            EventType::ExecutionResumed(_) => {
                let buffered = self.suspended_events.take().into_iter().flatten();
                self.unread = buffered.chain(self.unread.drain(..)).collect();
            }
            EventType::ExecutionTerminated(terminated) => self.terminated = Some(terminated),
            EventType::ExecutionStalled(_) => {}
            EventType::ExecutionCompleted(_) => return None,
        }
        Some(())
    }

    /// Compares the record of an action with the action that the function has taken.
    fn confirm(&mut self, event: &HistoryEvent) -> Option<()> {
        let action = self.actions.remove(&event.event_id)?.workflow_action_type?;
        let awaited = match (action, event.event_type.as_ref()?) {
            (Action::ScheduleTask(task), EventType::TaskScheduled(record))
                if task.name == record.name =>
            {
                AwaitedResult::Activity(record.task_execution_id.clone())
            }
            (
                Action::CreateChildWorkflow(child),
                EventType::ChildWorkflowInstanceCreated(record),
            ) if child.name == record.name => AwaitedResult::Child,
            (Action::CreateTimer(_), EventType::TimerCreated(_)) => AwaitedResult::Timer,
            (Action::SendEvent(_), EventType::EventSent(_))
            | (Action::CreateDetachedWorkflow(_), EventType::DetachedWorkflowInstanceCreated(_)) => {
                return Some(());
            }
            _ => return None,
        };

        self.pending_tasks.insert(event.event_id, awaited);
        Some(())
    }

    /// Stores the result of a pending task. Returns `None` if no such task awaits this kind of
    /// result.
    fn resolve(&mut self, id: i32, awaited: AwaitedResult, result: Step) -> Option<()> {
        let pending = self.pending_tasks.remove(&id)?;
        if pending != awaited {
            return None;
        }
        self.results.insert(id, result);
        Some(())
    }
}
