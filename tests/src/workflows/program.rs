//! The workflows and activities that a test's worker can run, by name, and the samples that many
//! tests share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_proto::taskhub::workflow_action::WorkflowActionType;
use callboard_proto::taskhub::{
    ActivityRequest, ActivityResponse, WorkflowAction, WorkflowRequest, WorkflowResponse,
};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use super::replay::{Halt, Replay, Step, Work, failure};
use super::{decode, encode};
use crate::wait::Gate;

type WorkflowFn = Arc<dyn Fn(&mut Replay, Value) -> Step + Send + Sync>;
type ActivityFn = Arc<dyn Fn(Value) -> BoxFuture<'static, Result<Value, String>> + Send + Sync>;

/// A registry of the workflows and activities that a worker can run.
#[derive(Clone, Default)]
#[must_use]
pub struct Program {
    /// The versions of each workflow, the latest last.
    workflows: BTreeMap<String, Vec<(Option<String>, WorkflowFn)>>,
    activities: BTreeMap<String, ActivityFn>,
}

impl Program {
    /// Returns the sample workflows and activities that many tests use. The input of `call` and
    /// `parent` has the `name` and `input` of an activity or a child, and may have its `app` and
    /// `id`. That of `fan` has the `name` of an activity, and the `count` of its calls.
    pub fn samples() -> Self {
        let number = |input: Value| input.as_u64().unwrap_or_default();
        Self::default()
            .activity("echo", |input| async move { Ok(input) })
            .activity("increment", move |input| async move {
                Ok(json!(number(input) + 1))
            })
            .activity("fail", |message| async move {
                Err(message.as_str().unwrap_or("failed").to_owned())
            })
            .workflow("echo", |_, input| Ok(input))
            .workflow("chain", move |flow, steps| {
                (0..number(steps)).try_fold(json!(0), |sum, _| flow.call("increment", sum))
            })
            .workflow("sleep", move |flow, millis| {
                flow.sleep(Duration::from_millis(number(millis)))
            })
            .workflow("wait", |flow, _| flow.event("go"))
            .workflow("fail", |flow, message| flow.call("fail", message))
            .workflow("call", |flow, spec| {
                flow.run(work_from_spec(Work::activity, &spec))
            })
            .workflow("fan", move |flow, spec| {
                let name = spec["name"].as_str().unwrap_or_default();
                flow.all(
                    (0..number(spec["count"].clone()))
                        .map(|index| Work::activity(name, json!(index))),
                )
            })
            .workflow("parent", |flow, spec| {
                flow.run(work_from_spec(Work::child, &spec))
            })
    }

    pub fn workflow(
        mut self,
        name: &str,
        run: impl Fn(&mut Replay, Value) -> Step + Send + Sync + 'static,
    ) -> Self {
        self.workflows
            .insert(name.to_owned(), vec![(None, Arc::new(run))]);
        self
    }

    /// Adds the latest version of a workflow.
    pub fn version(
        mut self,
        name: &str,
        version: &str,
        run: impl Fn(&mut Replay, Value) -> Step + Send + Sync + 'static,
    ) -> Self {
        self.workflows
            .entry(name.to_owned())
            .or_default()
            .push((Some(version.to_owned()), Arc::new(run)));
        self
    }

    pub fn activity<F>(
        mut self,
        name: &str,
        run: impl Fn(Value) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Value, String>> + Send + 'static,
    {
        self.activities
            .insert(name.to_owned(), Arc::new(move |input| Box::pin(run(input))));
        self
    }

    /// Adds an activity that returns its input when the gate lets it through.
    pub fn gated(self, name: &str, gate: &'static Gate) -> Self {
        self.activity(name, move |input| async move {
            gate.enter().await;
            Ok(input)
        })
    }

    /// Adds workflows and activities with new names.
    pub fn extend(&mut self, other: Self) {
        for (name, versions) in other.workflows {
            assert!(
                self.workflows.insert(name.clone(), versions).is_none(),
                "two workflows are named {name}"
            );
        }

        for (name, run) in other.activities {
            assert!(
                self.activities.insert(name.clone(), run).is_none(),
                "two activities are named {name}"
            );
        }
    }

    /// Runs a turn whose request has the whole history. The response has no completion token.
    pub fn run_turn(&self, request: &WorkflowRequest) -> WorkflowResponse {
        let mut flow = Replay::from_request(request);
        let Ok(started) = flow.start() else {
            return flow.finish(Err(Halt::Waiting));
        };
        let Some(versions) = self.workflows.get(&started.name) else {
            // The errors for unknown names are those of the Go SDK.
            let message = format!("workflow named '{}' is not registered", started.name);
            let unknown = failure("*errors.errorString", message);
            return flow.finish(Err(Halt::Failed(Box::new(unknown))));
        };

        // Use the version that the history pins, or else the latest.
        let pinned = flow.version.name.take();
        let Some((version, run)) = versions
            .iter()
            .rfind(|(version, _)| pinned.is_none() || *version == pinned)
        else {
            let missing = WorkflowActionType::WorkflowVersionNotAvailable(Default::default());
            let actions = vec![WorkflowAction {
                workflow_action_type: Some(missing),
                ..Default::default()
            }];
            return WorkflowResponse {
                instance_id: request.instance_id.clone(),
                actions,
                ..Default::default()
            };
        };

        flow.version.name.clone_from(version);
        let result = run(&mut flow, decode(&started.input));
        flow.finish(result)
    }

    /// Runs an activity. The response has no completion token.
    pub async fn run_activity(&self, request: &ActivityRequest) -> ActivityResponse {
        let result = match self.activities.get(&request.name) {
            Some(run) => {
                let outcome = run(decode(&request.input)).await;
                outcome.map_err(|message| failure("Error", message))
            }
            None => {
                let message = format!("no task activity named '{}' was registered", request.name);
                Err(failure("TaskActivityNotRegistered", message))
            }
        };

        ActivityResponse {
            instance_id: request
                .workflow_instance
                .clone()
                .unwrap_or_default()
                .instance_id,
            task_id: request.task_id,
            result: result.as_ref().ok().and_then(encode),
            failure_details: result.err(),
            completion_token: String::new(),
        }
    }
}

/// Builds an activity or a child from the `name`, `input`, `app` and `id` in `spec`.
fn work_from_spec(constructor: fn(&str, Value) -> Work, spec: &Value) -> Work {
    let mut work = constructor(
        spec["name"].as_str().unwrap_or_default(),
        spec["input"].clone(),
    );

    if let Some(app) = spec["app"].as_str() {
        work = work.on_app(app);
    }
    if let Some(id) = spec["id"].as_str() {
        work = work.id(id);
    }
    work
}
