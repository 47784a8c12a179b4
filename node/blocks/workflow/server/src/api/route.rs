//! The HTTP routes and the gRPC methods of workflows, with their admission rules.
//!
//! Control requests, long waits and workers are admitted from separate pools, so that clients that
//! wait for an instance cannot lock out the workers that would finish it.

use callboard_handler::large_requests::ParsedPart;
use callboard_handler::path::{ApiVersion, RouteError, unescape};
use callboard_handler::{DaprMethod, DaprRoute, MethodLookup, RequestClass, RequestPool};
use http::Method;

const TASK_HUB: &str = "/TaskHubSidecarService/";

/// The class of requests that start, read or change an instance.
const CONTROL: RequestClass =
    RequestClass::new("workflows", "v1").in_pool(RequestPool::WorkControl);
/// The class of requests that wait for an instance to start or to end.
const WAIT: RequestClass = CONTROL.in_pool(RequestPool::WorkWaits).auxiliary();
/// The class of requests with which a worker fetches or completes work items.
const WORKER: RequestClass = CONTROL.in_pool(RequestPool::Workers).auxiliary();

/// A call of the workflow API, below `/v1.0`, `/v1.0-alpha1` or `/v1.0-beta1`. The component may
/// have any name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkflowRoute {
    /// The id of the instance. For a start, the name of the workflow.
    pub name: String,
    /// The requested operation.
    pub endpoint: WorkflowEndpoint,
}

/// The operation of a [`WorkflowRoute`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkflowEndpoint {
    /// `POST workflows/{component}/{name}/start`
    Start,
    /// `GET workflows/{component}/{id}`
    Get,
    /// `POST workflows/{component}/{id}/raiseEvent/{event}`
    Raise {
        /// The name of the event.
        event_name: String,
    },
    /// `POST workflows/{component}/{id}/pause`, `resume`, `terminate` or `purge`
    Control(WorkflowControl),
}

/// A change that needs only the instance. Over gRPC, each of them has the fields of
/// `GetWorkflowRequest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkflowControl {
    /// Suspends the instance.
    Pause,
    /// Resumes the suspended instance.
    Resume,
    /// Terminates the instance and its children.
    Terminate,
    /// Deletes the ended instance and its children.
    Purge,
}

impl DaprRoute for WorkflowRoute {
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError> {
        if version == ApiVersion::Alpha2 {
            return Ok(None);
        }
        let Some(rest) = path.strip_prefix("workflows/") else {
            return Ok(None);
        };
        let segments: Vec<_> = rest.splitn(5, '/').collect();
        let [_component, name, verb @ ..] = &segments[..] else {
            return Ok(None);
        };

        let endpoint = match (method.as_str(), verb) {
            ("GET", []) => WorkflowEndpoint::Get,
            ("POST", ["start"]) => WorkflowEndpoint::Start,
            ("POST", ["raiseEvent", event]) => WorkflowEndpoint::Raise {
                event_name: unescape("eventName", event)?.into(),
            },
            ("POST", ["pause"]) => WorkflowEndpoint::Control(WorkflowControl::Pause),
            ("POST", ["resume"]) => WorkflowEndpoint::Control(WorkflowControl::Resume),
            ("POST", ["terminate"]) => WorkflowEndpoint::Control(WorkflowControl::Terminate),
            ("POST", ["purge"]) => WorkflowEndpoint::Control(WorkflowControl::Purge),
            _ => return Ok(None),
        };
        Ok(Some(Self {
            name: unescape("instanceID", name)?.into_owned(),
            endpoint,
        }))
    }

    fn class(&self) -> &'static RequestClass {
        &CONTROL
    }

    fn parsed_part(&self) -> Option<ParsedPart> {
        Some(ParsedPart::Few)
    }

    fn operation(&self) -> String {
        match self.endpoint {
            WorkflowEndpoint::Start => "StartWorkflow".to_owned(),
            WorkflowEndpoint::Get => "GetWorkflow".to_owned(),
            WorkflowEndpoint::Raise { .. } => "RaiseEventWorkflow".to_owned(),
            WorkflowEndpoint::Control(control) => format!("{control:?}Workflow"),
        }
    }
}

/// A gRPC method of workflows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkflowRpc {
    /// Starts an instance.
    StartWorkflow,
    /// Reads the state of an instance.
    GetWorkflow,
    /// Sends an event to an instance.
    RaiseEventWorkflow,
    /// Pauses, resumes, terminates or purges an instance.
    ControlWorkflow(WorkflowControl),
    /// A method of the task hub, which is outside the Dapr service.
    TaskHub(TaskHubMethod),
}

impl DaprMethod for WorkflowRpc {
    fn find(name: &str) -> Option<Self> {
        Some(match name {
            "StartWorkflowAlpha1" | "StartWorkflowBeta1" => Self::StartWorkflow,
            "GetWorkflowAlpha1" | "GetWorkflowBeta1" => Self::GetWorkflow,
            "RaiseEventWorkflowAlpha1" | "RaiseEventWorkflowBeta1" => Self::RaiseEventWorkflow,
            "PauseWorkflowAlpha1" | "PauseWorkflowBeta1" => {
                Self::ControlWorkflow(WorkflowControl::Pause)
            }
            "ResumeWorkflowAlpha1" | "ResumeWorkflowBeta1" => {
                Self::ControlWorkflow(WorkflowControl::Resume)
            }
            "TerminateWorkflowAlpha1" | "TerminateWorkflowBeta1" => {
                Self::ControlWorkflow(WorkflowControl::Terminate)
            }
            "PurgeWorkflowAlpha1" | "PurgeWorkflowBeta1" => {
                Self::ControlWorkflow(WorkflowControl::Purge)
            }
            _ => return None,
        })
    }

    fn find_in_own_service(path: &str) -> MethodLookup<Self> {
        match path.strip_prefix(TASK_HUB).map(TaskHubMethod::from_name) {
            Some(Some(method)) => MethodLookup::Found(Self::TaskHub(method)),
            Some(None) => MethodLookup::UnknownMethod,
            None => MethodLookup::OtherService,
        }
    }

    fn class(&self) -> &'static RequestClass {
        match self {
            Self::TaskHub(TaskHubMethod::WaitForStart | TaskHubMethod::WaitForCompletion) => &WAIT,
            // `GetHistory` is here because a worker needs it for a history that it has dropped from
            // its cache.
            Self::TaskHub(
                TaskHubMethod::Hello
                | TaskHubMethod::GetWorkItems
                | TaskHubMethod::GetHistory
                | TaskHubMethod::CompleteTurn
                | TaskHubMethod::CompleteActivity,
            ) => &WORKER,
            Self::StartWorkflow
            | Self::GetWorkflow
            | Self::RaiseEventWorkflow
            | Self::ControlWorkflow(_)
            | Self::TaskHub(_) => &CONTROL,
        }
    }

    fn is_subscription(&self) -> bool {
        *self == Self::TaskHub(TaskHubMethod::GetWorkItems)
    }
}

/// The methods of the separate service for workflow clients and workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskHubMethod {
    /// Checks that the node responds.
    Hello,
    /// Starts an instance.
    Start,
    /// Reads the state of an instance.
    Get,
    /// Waits until an instance has started.
    WaitForStart,
    /// Waits until an instance has ended.
    WaitForCompletion,
    /// Sends an event to an instance.
    RaiseEvent,
    /// Suspends an instance.
    Suspend,
    /// Resumes a suspended instance.
    Resume,
    /// Terminates an instance.
    Terminate,
    /// Deletes one instance, or all that match a filter.
    Purge,
    /// Starts a new instance from an event in the history of another.
    Rerun,
    /// Lists the ids of the app's instances.
    List,
    /// Reads the history of an instance.
    GetHistory,
    /// Opens the stream over which a worker receives its work items.
    GetWorkItems,
    /// Reports the actions of a turn.
    CompleteTurn,
    /// Reports the result of an activity.
    CompleteActivity,
}

impl TaskHubMethod {
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "Hello" => Self::Hello,
            "StartInstance" => Self::Start,
            "GetInstance" => Self::Get,
            "WaitForInstanceStart" => Self::WaitForStart,
            "WaitForInstanceCompletion" => Self::WaitForCompletion,
            "RaiseEvent" => Self::RaiseEvent,
            "SuspendInstance" => Self::Suspend,
            "ResumeInstance" => Self::Resume,
            "TerminateInstance" => Self::Terminate,
            "PurgeInstances" => Self::Purge,
            "RerunWorkflowFromEvent" => Self::Rerun,
            "ListInstanceIDs" => Self::List,
            "GetInstanceHistory" => Self::GetHistory,
            "GetWorkItems" => Self::GetWorkItems,
            "CompleteWorkflowTask" | "CompleteOrchestratorTask" => Self::CompleteTurn,
            "CompleteActivityTask" => Self::CompleteActivity,
            _ => return None,
        })
    }
}
