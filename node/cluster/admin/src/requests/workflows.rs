//! The cluster API's requests about workflows. An input, a payload or an output is JSON, or an
//! empty body.

use serde::{Deserialize, Serialize};

use crate::parameters::PageLimit;
use crate::workflows::WorkflowPhase;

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
        /// The maximum number of rows to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
    }

    /// Deletes one page of the instances that match, with their children. Repeat it with `after`
    /// until `next` is null.
    #[derive(Default)]
    pub struct PurgeWorkflows {
        /// The namespace. Defaults to the node's own.
        pub namespace: Option<String>,
        /// The app of the instances.
        pub app: String,
        /// Selects only instances of this workflow.
        pub name: Option<String>,
        /// Selects only instances with this status. Default: all that have ended.
        pub status: Option<WorkflowPhase>,
        /// Selects only those created at or after this time, date, or duration before now such as
        /// `90m`.
        pub since: Option<String>,
        /// Selects only those created before this time, date, or duration before now.
        pub before: Option<String>,
        /// Allows deleting instances that have not ended.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub force: bool,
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
        /// The maximum number of events to return.
        #[serde(default)]
        pub limit: PageLimit,
        /// The cursor from the previous page.
        pub after: Option<String>,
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
