//! The cluster API's requests about workflows. An input, a payload or an output is JSON, or an
//! empty body.

use serde::{Deserialize, Serialize};

use crate::parameters::PageLimit;
use crate::workflows::{BulkAction, WorkflowPhase};

requests! {
    /// Searches instances of workflows, the newest first.
    #[derive(Default)]
    pub struct ListWorkflows {
        /// Selects only this namespace. With `app`, the default is that of the node.
        pub namespace: Option<String>,
        /// Selects only this app.
        pub app: Option<String>,
        /// Selects only ids that begin with this text.
        #[serde(rename = "idPrefix")]
        pub id_prefix: Option<String>,
        /// Selects only instances of this workflow.
        pub name: Option<String>,
        /// Selects only instances with this status.
        pub status: Option<WorkflowPhase>,
        /// Selects only those created at or after this time, date, or duration before now such as
        /// `90m`.
        pub since: Option<String>,
        /// Selects only those created before this time, date, or duration before now.
        pub before: Option<String>,
        /// Finds out which instances are blocked. This reads the histories of those that have not
        /// ended, up to 32 MiB for one page.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub diagnose: bool,
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Counts the instances with each status, up to 10,000. After a restore over existing
    /// instances, a count can be too high until a search has listed them.
    #[derive(Default)]
    pub struct CountWorkflows {
        /// Selects only this namespace. With `app`, the default is that of the node.
        pub namespace: Option<String>,
        /// Selects only this app.
        pub app: Option<String>,
        /// Selects only instances of this workflow.
        pub name: Option<String>,
        /// Selects only those created at or after this time, date, or duration before now such as
        /// `90m`.
        pub since: Option<String>,
        /// Selects only those created before this time, date, or duration before now.
        pub before: Option<String>,
    }

    /// Lists the nodes that have workflow workers.
    #[derive(Default)]
    pub struct ListWorkflowWorkers {}

    /// Applies an action to one page of the instances that match. Repeat it with `after` until
    /// `next` is null. The body is the output of a termination, or the reason of a suspension or a
    /// resumption.
    pub struct ChangeWorkflows {
        /// What to do with each instance.
        pub action: BulkAction,
        /// The namespace. Defaults to the node's own.
        pub namespace: Option<String>,
        /// The app of the instances.
        pub app: String,
        /// Selects only ids that begin with this text.
        #[serde(rename = "idPrefix")]
        pub id_prefix: Option<String>,
        /// Selects only instances of this workflow.
        pub name: Option<String>,
        /// Selects only instances with this status. Default: all that the action applies to, and
        /// `FAILED` for a rerun.
        pub status: Option<WorkflowPhase>,
        /// Selects only those created at or after this time, date, or duration before now such as
        /// `90m`.
        pub since: Option<String>,
        /// Selects only those created before this time, date, or duration before now.
        pub before: Option<String>,
        /// Changes nothing, and responds with what would change.
        #[serde(rename = "dryRun", default, skip_serializing_if = "std::ops::Not::not")]
        pub dry_run: bool,
        /// Allows a purge of instances that have not ended.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub force: bool,
        /// Begins each rerun at the first call of the activity with this name. Default: at the
        /// activity or child that failed, or that a termination has interrupted.
        pub activity: Option<String>,
        /// Lets each rerun drop the events that arrived after its step.
        #[serde(rename = "dropEvents", default, skip_serializing_if = "std::ops::Not::not")]
        pub drop_events: bool,
        /// Also reruns the copies that earlier reruns have made.
        #[serde(rename = "includeCopies", default, skip_serializing_if = "std::ops::Not::not")]
        pub include_copies: bool,
        /// The maximum number of instances in the page.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Starts an instance of a workflow. The body is its input. The response does not wait for a
    /// worker.
    #[derive(Default)]
    pub struct RunWorkflow {
        /// The namespace. Defaults to the node's own.
        pub namespace: Option<String>,
        /// The app whose workers run it.
        pub app: String,
        /// The name of the workflow.
        pub name: String,
        /// The id of the instance. Default: a random one.
        pub id: Option<String>,
        /// When it begins: a time, a date, or a duration after now such as `90m`. Default:
        /// immediately.
        pub at: Option<String>,
    }
}

impl ChangeWorkflows {
    /// Creates the request for the first page of an app's instances, without a filter.
    pub fn new(action: BulkAction, namespace: Option<String>, app: String) -> Self {
        Self {
            action,
            namespace,
            app,
            id_prefix: None,
            name: None,
            status: None,
            since: None,
            before: None,
            dry_run: false,
            force: false,
            activity: None,
            drop_events: false,
            include_copies: false,
            limit: PageLimit::default(),
            after: None,
        }
    }

    /// Returns the statuses that the request selects. There are none if the action does not apply
    /// to the requested status.
    pub fn statuses(&self) -> Vec<WorkflowPhase> {
        let is_selected = |status: &WorkflowPhase| match self.status {
            Some(wanted) => *status == wanted && (self.force || self.action.applies_to(wanted)),
            None if self.action == BulkAction::Rerun => *status == WorkflowPhase::Failed,
            None => self.action.applies_to(*status),
        };
        WorkflowPhase::ALL.into_iter().filter(is_selected).collect()
    }

    /// Returns the words with which a report of the outcome begins, such as `Purged`, or
    /// `Would purge` for a dry run.
    pub fn outcome_verb(&self) -> String {
        if self.dry_run {
            format!("Would {}", self.action.verb().to_lowercase())
        } else {
            self.action.past_tense().to_owned()
        }
    }
}

/// Gives each request the parameters that name an instance.
macro_rules! instance_requests {
    ($($(#[$doc:meta])* pub struct $name:ident { $($fields:tt)* })*) => {requests! {$(
        $(#[$doc])*
        #[derive(Default)]
        pub struct $name {
            /// The namespace. Defaults to the node's own.
            pub namespace: Option<String>,
            /// The app of the instance.
            pub app: String,
            /// The id of the instance.
            pub id: String,
            $($fields)*
        }
    )*}};
}

instance_requests! {
    /// Reads an instance of a workflow, its history, and what it waits for.
    pub struct GetWorkflow {
        /// Returns `steps` in place of `events`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub steps: bool,
        /// The maximum number of events or steps to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Reads one input, output or error of an instance in full.
    pub struct GetWorkflowPayload {
        /// `input`, `output`, `error`, `customStatus`, or the `payload` of an excerpt in a step.
        pub payload: String,
    }

    /// Sends an event to an instance. The body is its payload.
    pub struct RaiseWorkflowEvent {
        /// The name of the event.
        pub event: String,
    }

    /// Suspends an instance. The body is the reason.
    pub struct SuspendWorkflow {}

    /// Resumes an instance. The body is the reason.
    pub struct ResumeWorkflow {}

    /// Ends an instance and its children. The body is its output.
    pub struct TerminateWorkflow {}

    /// Runs an ended instance again from one step, as another instance. A body replaces the input
    /// of that step.
    pub struct RerunWorkflow {
        /// The number of an activity, a timer or a child in the history. Default: the first one.
        pub step: Option<u32>,
        /// Begins at the first call of the activity with this name, in place of `step`.
        pub activity: Option<String>,
        /// Drops the events that arrived after the step. By default, the other instance gets them.
        #[serde(rename = "dropEvents", default, skip_serializing_if = "std::ops::Not::not")]
        pub drop_events: bool,
        /// The id of the other instance. Default: a random one.
        #[serde(rename = "newId")]
        pub new_id: Option<String>,
    }

    /// Deletes an instance and its children.
    pub struct PurgeWorkflow {
        /// Deletes the instance even if it has not ended.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub force: bool,
    }
}
