//! Finds the method of a gRPC call by its path. Pure code.
//!
//! Methods of the Dapr service that this runtime does not have are known, too, so that the error
//! can name the missing part.

use crate::metrics::Label;
use crate::operations::unsupported::UnsupportedApi;
use crate::operations::workflows::runtime::WorkflowControl;

const SERVICE: &str = "/dapr.proto.runtime.v1.Dapr/";
const TASK_HUB: &str = "/TaskHubSidecarService/";

/// The method that a call names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CalledMethod {
    Dapr(DaprMethod),
    /// A method of the Dapr service that this runtime does not have.
    Unsupported(UnsupportedApi),
    /// A method that the Configuration has switched off.
    NotOffered,
    /// A service of the node has no such method.
    Unknown,
    Reflection(ReflectionVersion),
    /// A method of another service, which belongs to an app.
    Proxied,
}

/// The methods of the Dapr service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaprMethod {
    InvokeService,
    InvokeActor,
    GetActorState,
    ExecuteActorStateTransaction,
    RegisterActorReminder,
    UnregisterActorReminder,
    UnregisterActorRemindersByType,
    GetActorReminder,
    ListActorReminders,
    RegisterActorTimer,
    UnregisterActorTimer,
    SubscribeActorEvents,
    SubscribeTopicEvents,
    GetState,
    GetBulkState,
    SaveState,
    DeleteState,
    DeleteBulkState,
    ExecuteStateTransaction,
    QueryState,
    GetSecret,
    GetBulkSecret,
    GetConfiguration,
    SubscribeConfiguration,
    UnsubscribeConfiguration,
    TryLock,
    /// Prolongs a lock, with the messages of `TryLock`. Dapr has no such method, so it is in a
    /// separate service.
    ProlongLock,
    Unlock,
    ScheduleJob,
    GetJob,
    DeleteJob,
    DeleteJobsByPrefix,
    ListJobs,
    InvokeBinding,
    PublishEvent,
    BulkPublishEvent,
    GetMetadata,
    SetMetadata,
    Shutdown,
    StartWorkflow,
    GetWorkflow,
    RaiseEventWorkflow,
    ControlWorkflow(WorkflowControl),
    TaskHub(TaskHubMethod),
}

/// The methods of the separate service for workflow clients and workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskHubMethod {
    Hello,
    Start,
    Get,
    WaitForStart,
    WaitForCompletion,
    RaiseEvent,
    Suspend,
    Resume,
    Terminate,
    Purge,
    Rerun,
    List,
    GetHistory,
    GetWorkItems,
    CompleteTurn,
    CompleteActivity,
}

/// The versions of the reflection service. They differ only in their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReflectionVersion {
    V1,
    V1Alpha,
}

impl CalledMethod {
    pub fn from_path(path: &str) -> Self {
        if let Some(name) = path.strip_prefix(SERVICE) {
            let missing = || {
                UnsupportedApi::from_grpc_method(name)
                    .map_or(CalledMethod::Unknown, CalledMethod::Unsupported)
            };
            return DaprMethod::from_name(name).map_or_else(missing, CalledMethod::Dapr);
        }

        if let Some(name) = path.strip_prefix(TASK_HUB) {
            return TaskHubMethod::from_name(name)
                .map(DaprMethod::TaskHub)
                .map_or(CalledMethod::Unknown, CalledMethod::Dapr);
        }

        match path {
            "/callboard.v1.Locks/Prolong" => CalledMethod::Dapr(DaprMethod::ProlongLock),
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo" => {
                CalledMethod::Reflection(ReflectionVersion::V1)
            }
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => {
                CalledMethod::Reflection(ReflectionVersion::V1Alpha)
            }
            _ => CalledMethod::Proxied,
        }
    }

    pub fn label(&self) -> Label {
        match self {
            CalledMethod::Dapr(rpc) => rpc.label(),
            CalledMethod::Unsupported(_) | CalledMethod::NotOffered | CalledMethod::Unknown => {
                Label::Refused
            }
            CalledMethod::Reflection(_) => Label::Metadata,
            CalledMethod::Proxied => Label::Invoke,
        }
    }
}

impl DaprMethod {
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "InvokeService" => DaprMethod::InvokeService,
            "InvokeActor" => DaprMethod::InvokeActor,
            "GetActorState" => DaprMethod::GetActorState,
            "ExecuteActorStateTransaction" => DaprMethod::ExecuteActorStateTransaction,
            "RegisterActorReminder" => DaprMethod::RegisterActorReminder,
            "UnregisterActorReminder" => DaprMethod::UnregisterActorReminder,
            "UnregisterActorRemindersByType" => DaprMethod::UnregisterActorRemindersByType,
            "GetActorReminder" => DaprMethod::GetActorReminder,
            "ListActorReminders" => DaprMethod::ListActorReminders,
            "RegisterActorTimer" => DaprMethod::RegisterActorTimer,
            "UnregisterActorTimer" => DaprMethod::UnregisterActorTimer,
            "SubscribeActorEventsAlpha1" => DaprMethod::SubscribeActorEvents,
            "SubscribeTopicEventsAlpha1" => DaprMethod::SubscribeTopicEvents,
            "GetState" => DaprMethod::GetState,
            "GetBulkState" => DaprMethod::GetBulkState,
            "SaveState" => DaprMethod::SaveState,
            "DeleteState" => DaprMethod::DeleteState,
            "DeleteBulkState" => DaprMethod::DeleteBulkState,
            "ExecuteStateTransaction" => DaprMethod::ExecuteStateTransaction,
            "QueryStateAlpha1" => DaprMethod::QueryState,
            "GetSecret" => DaprMethod::GetSecret,
            "GetBulkSecret" => DaprMethod::GetBulkSecret,
            "GetConfiguration" | "GetConfigurationAlpha1" => DaprMethod::GetConfiguration,
            "SubscribeConfiguration" | "SubscribeConfigurationAlpha1" => {
                DaprMethod::SubscribeConfiguration
            }
            "UnsubscribeConfiguration" | "UnsubscribeConfigurationAlpha1" => {
                DaprMethod::UnsubscribeConfiguration
            }
            "TryLockAlpha1" => DaprMethod::TryLock,
            "UnlockAlpha1" => DaprMethod::Unlock,
            "ScheduleJob" | "ScheduleJobAlpha1" => DaprMethod::ScheduleJob,
            "GetJob" | "GetJobAlpha1" => DaprMethod::GetJob,
            "DeleteJob" | "DeleteJobAlpha1" => DaprMethod::DeleteJob,
            "DeleteJobsByPrefix" | "DeleteJobsByPrefixAlpha1" => DaprMethod::DeleteJobsByPrefix,
            "ListJobs" | "ListJobsAlpha1" => DaprMethod::ListJobs,
            "InvokeBinding" => DaprMethod::InvokeBinding,
            "PublishEvent" => DaprMethod::PublishEvent,
            "BulkPublishEvent" | "BulkPublishEventAlpha1" => DaprMethod::BulkPublishEvent,
            "GetMetadata" => DaprMethod::GetMetadata,
            "SetMetadata" => DaprMethod::SetMetadata,
            "Shutdown" => DaprMethod::Shutdown,
            "StartWorkflowAlpha1" | "StartWorkflowBeta1" => DaprMethod::StartWorkflow,
            "GetWorkflowAlpha1" | "GetWorkflowBeta1" => DaprMethod::GetWorkflow,
            "RaiseEventWorkflowAlpha1" | "RaiseEventWorkflowBeta1" => {
                DaprMethod::RaiseEventWorkflow
            }
            "PauseWorkflowAlpha1" | "PauseWorkflowBeta1" => {
                DaprMethod::ControlWorkflow(WorkflowControl::Pause)
            }
            "ResumeWorkflowAlpha1" | "ResumeWorkflowBeta1" => {
                DaprMethod::ControlWorkflow(WorkflowControl::Resume)
            }
            "TerminateWorkflowAlpha1" | "TerminateWorkflowBeta1" => {
                DaprMethod::ControlWorkflow(WorkflowControl::Terminate)
            }
            "PurgeWorkflowAlpha1" | "PurgeWorkflowBeta1" => {
                DaprMethod::ControlWorkflow(WorkflowControl::Purge)
            }
            _ => return None,
        })
    }

    pub fn label(self) -> Label {
        match self {
            DaprMethod::InvokeService => Label::Invoke,
            DaprMethod::InvokeActor => Label::ActorMethod,
            DaprMethod::GetActorState | DaprMethod::ExecuteActorStateTransaction => {
                Label::ActorState
            }
            DaprMethod::RegisterActorReminder
            | DaprMethod::UnregisterActorReminder
            | DaprMethod::UnregisterActorRemindersByType
            | DaprMethod::GetActorReminder
            | DaprMethod::ListActorReminders => Label::ActorReminder,
            DaprMethod::RegisterActorTimer | DaprMethod::UnregisterActorTimer => Label::ActorTimer,
            DaprMethod::SubscribeActorEvents => Label::ActorEvents,
            DaprMethod::SubscribeTopicEvents => Label::TopicEvents,
            DaprMethod::GetState
            | DaprMethod::GetBulkState
            | DaprMethod::SaveState
            | DaprMethod::DeleteState
            | DaprMethod::DeleteBulkState
            | DaprMethod::ExecuteStateTransaction
            | DaprMethod::QueryState => Label::State,
            DaprMethod::GetSecret | DaprMethod::GetBulkSecret => Label::Secrets,
            DaprMethod::GetConfiguration
            | DaprMethod::SubscribeConfiguration
            | DaprMethod::UnsubscribeConfiguration => Label::Configuration,
            DaprMethod::TryLock | DaprMethod::ProlongLock | DaprMethod::Unlock => Label::Lock,
            DaprMethod::ScheduleJob
            | DaprMethod::GetJob
            | DaprMethod::DeleteJob
            | DaprMethod::DeleteJobsByPrefix
            | DaprMethod::ListJobs => Label::Jobs,
            DaprMethod::InvokeBinding => Label::Bindings,
            DaprMethod::PublishEvent | DaprMethod::BulkPublishEvent => Label::Publish,
            DaprMethod::GetMetadata | DaprMethod::SetMetadata => Label::Metadata,
            DaprMethod::Shutdown => Label::Shutdown,
            DaprMethod::TaskHub(TaskHubMethod::WaitForStart | TaskHubMethod::WaitForCompletion) => {
                Label::WorkflowWait
            }
            // A worker reads a history that it has dropped from its cache.
            DaprMethod::TaskHub(
                TaskHubMethod::Hello
                | TaskHubMethod::GetWorkItems
                | TaskHubMethod::GetHistory
                | TaskHubMethod::CompleteTurn
                | TaskHubMethod::CompleteActivity,
            ) => Label::WorkflowWorker,
            DaprMethod::StartWorkflow
            | DaprMethod::GetWorkflow
            | DaprMethod::RaiseEventWorkflow
            | DaprMethod::ControlWorkflow(_)
            | DaprMethod::TaskHub(_) => Label::Workflows,
        }
    }

    /// Whether the response is a stream that lasts until the node closes its servers.
    pub fn is_subscription(self) -> bool {
        [
            Self::SubscribeConfiguration,
            Self::SubscribeTopicEvents,
            Self::TaskHub(TaskHubMethod::GetWorkItems),
        ]
        .contains(&self)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_of_the_dapr_service_are_found_or_refused_by_name() {
        let of = |name: &str| CalledMethod::from_path(&format!("{SERVICE}{name}"));
        assert_eq!(
            of("InvokeActor"),
            CalledMethod::Dapr(DaprMethod::InvokeActor)
        );
        assert_eq!(
            of("SubscribeActorEventsAlpha1"),
            CalledMethod::Dapr(DaprMethod::SubscribeActorEvents)
        );
        assert_eq!(
            of("BulkPublishEventAlpha1"),
            CalledMethod::Dapr(DaprMethod::BulkPublishEvent)
        );
        for (name, part) in [
            ("SubtleSignAlpha1", UnsupportedApi::Cryptography),
            ("ConverseAlpha2", UnsupportedApi::Conversation),
        ] {
            assert_eq!(of(name), CalledMethod::Unsupported(part), "{name}");
        }
        assert_eq!(of("Nonsense"), CalledMethod::Unknown);
    }

    #[test]
    fn other_services_belong_to_apps() {
        assert_eq!(
            CalledMethod::from_path("/helloworld.Greeter/SayHello"),
            CalledMethod::Proxied
        );
        assert_eq!(CalledMethod::from_path("/"), CalledMethod::Proxied);
        assert_eq!(
            CalledMethod::from_path("/TaskHubSidecarService/RewindInstance"),
            CalledMethod::Unknown
        );
        let reflection = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";
        assert_eq!(
            CalledMethod::from_path(reflection),
            CalledMethod::Reflection(ReflectionVersion::V1Alpha)
        );
    }
}
