//! Finds the method of a gRPC call by its path. Pure code.
//!
//! Methods of the Dapr service that this runtime does not have are known, too, so that the error can name the missing
//! part.

use crate::metrics::Label;
use crate::operations::unsupported::UnsupportedApi;

const SERVICE: &str = "/dapr.proto.runtime.v1.Dapr/";

/// The method that a call names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CalledMethod {
    Dapr(DaprMethod),
    /// A method of the Dapr service that this runtime does not have.
    Unsupported(UnsupportedApi),
    /// A method that the Configuration has switched off.
    NotOffered,
    /// The Dapr service has no such method.
    Unknown(String),
    Reflection(ReflectionVersion),
    /// A method of another service, which belongs to an app.
    OfApp,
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
    /// Dapr does not have it, so it is in a service of its own. It has the messages of `TryLock`.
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
}

/// The versions of the reflection service. They differ only in their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReflectionVersion {
    V1,
    V1Alpha,
}

impl CalledMethod {
    pub fn of(path: &str) -> Self {
        if let Some(name) = path.strip_prefix(SERVICE) {
            let missing = || {
                UnsupportedApi::of_method(name)
                    .map_or_else(|| CalledMethod::Unknown(name.to_owned()), CalledMethod::Unsupported)
            };
            return DaprMethod::named(name).map_or_else(missing, CalledMethod::Dapr);
        }
        match path {
            "/callboard.v1.Locks/Prolong" => CalledMethod::Dapr(DaprMethod::ProlongLock),
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo" => {
                CalledMethod::Reflection(ReflectionVersion::V1)
            }
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => {
                CalledMethod::Reflection(ReflectionVersion::V1Alpha)
            }
            // Clients of workflows call the engine over a separate service.
            path if path.starts_with("/TaskHubSidecarService/") => CalledMethod::Unsupported(UnsupportedApi::Workflow),
            _ => CalledMethod::OfApp,
        }
    }

    pub fn label(&self) -> Label {
        match self {
            CalledMethod::Dapr(rpc) => rpc.label(),
            CalledMethod::Unsupported(_) | CalledMethod::NotOffered | CalledMethod::Unknown(_) => Label::Refused,
            CalledMethod::Reflection(_) => Label::Metadata,
            CalledMethod::OfApp => Label::Invoke,
        }
    }
}

impl DaprMethod {
    fn named(name: &str) -> Option<Self> {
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
            "SubscribeConfiguration" | "SubscribeConfigurationAlpha1" => DaprMethod::SubscribeConfiguration,
            "UnsubscribeConfiguration" | "UnsubscribeConfigurationAlpha1" => DaprMethod::UnsubscribeConfiguration,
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
            _ => return None,
        })
    }

    pub fn label(self) -> Label {
        match self {
            DaprMethod::InvokeService => Label::Invoke,
            DaprMethod::InvokeActor => Label::ActorMethod,
            DaprMethod::GetActorState | DaprMethod::ExecuteActorStateTransaction => Label::ActorState,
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
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_of_the_dapr_service_are_found_or_refused_by_name() {
        let of = |name: &str| CalledMethod::of(&format!("{SERVICE}{name}"));
        assert_eq!(of("InvokeActor"), CalledMethod::Dapr(DaprMethod::InvokeActor));
        assert_eq!(of("SubscribeActorEventsAlpha1"), CalledMethod::Dapr(DaprMethod::SubscribeActorEvents));
        assert_eq!(of("BulkPublishEventAlpha1"), CalledMethod::Dapr(DaprMethod::BulkPublishEvent));
        for (name, part) in [
            ("SubtleSignAlpha1", UnsupportedApi::Cryptography),
            ("StartWorkflowBeta1", UnsupportedApi::Workflow),
            ("ConverseAlpha2", UnsupportedApi::Conversation),
        ] {
            assert_eq!(of(name), CalledMethod::Unsupported(part), "{name}");
        }
        assert_eq!(of("Nonsense"), CalledMethod::Unknown("Nonsense".to_owned()));
    }

    #[test]
    fn other_services_belong_to_apps() {
        assert_eq!(CalledMethod::of("/helloworld.Greeter/SayHello"), CalledMethod::OfApp);
        assert_eq!(CalledMethod::of("/"), CalledMethod::OfApp);
        let workflow = CalledMethod::of("/TaskHubSidecarService/Hello");
        assert_eq!(workflow, CalledMethod::Unsupported(UnsupportedApi::Workflow));
        let reflection = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";
        assert_eq!(CalledMethod::of(reflection), CalledMethod::Reflection(ReflectionVersion::V1Alpha));
    }
}
