//! Parses the fields of queries and forms, and lists the cluster API requests that forms can send.

use std::collections::BTreeMap;

use callboard_admin::parameters::has_valid_escapes;
use callboard_admin::{AdminRequest, requests};

/// The decoded fields of a query or a form.
#[derive(Debug, Default)]
pub struct FormValues(pub BTreeMap<String, String>);

impl FormValues {
    /// Parses URL-encoded fields. Returns `None` if an escape is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        if !has_valid_escapes(text) {
            return None;
        }

        let fields = form_urlencoded::parse(text.as_bytes()).into_owned();
        Some(Self(fields.collect()))
    }

    /// Returns the value of a field, or an empty string if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns the value of a field, or `None` if it is missing or empty.
    pub fn non_empty(&self, name: &str) -> Option<String> {
        non_empty(self.get(name))
    }

    pub fn pairs(&self) -> Vec<(&str, &str)> {
        self.0
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect()
    }
}

pub fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// A request that a form sends to `/do/NAME`.
pub trait ConsoleAction: AdminRequest {
    const NAME: &'static str;
    /// The fields that a user may leave empty. Each has one default, and never means "all".
    const OPTIONAL: &'static [&'static str];
}

macro_rules! actions {
    ($($request:ident: $name:literal $(, optional $($field:literal)+)?;)*) => {$(
        impl ConsoleAction for requests::$request {
            const NAME: &'static str = $name;
            const OPTIONAL: &'static [&'static str] = &[$($($field),+)?];
        }
    )*};
}

actions! {
    DrainNode: "drain";
    AcknowledgeProblems: "acknowledge";
    CallActor: "call";
    SetActorValue: "set-value";
    DeleteActorValue: "delete-value";
    DeleteActor: "delete-actor";
    FireReminders: "fire";
    DeleteReminders: "delete-reminder";
    RedeliverParked: "redeliver";
    SendBackLetters: "send-back";
    DiscardParked: "discard-parked";
    PurgeTopic: "purge-topic";
    RemoveConsumerGroup: "remove-group";
    RaiseWorkflowEvent: "raise-event";
    SuspendWorkflow: "suspend";
    ResumeWorkflow: "resume";
    TerminateWorkflow: "terminate";
    RerunWorkflow: "rerun", optional "step" "newId";
    PurgeWorkflow: "purge-workflow";
    ChangeWorkflows: "change-workflows", optional "activity";
    SetSetting: "set-item", optional "namespace" "store";
    DeleteSetting: "delete-item";
    SetKieValue: "set-kie", optional "domain" "project" "labels" "type";
    DeleteKieValue: "delete-kie";
    MarkInstance: "mark-instance";
    TraceProxy: "trace";
}
