//! The table of all routes of the cluster API, and the code generated from it: their enum, their
//! lookup, and the codec of each request.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::body::{Binary, BodyFormat, InvalidBody, Json, JsonLike, JsonOr202, NoBody, Utf8Text};
use crate::parameters::{self, InvalidParameter, placeholder};
use crate::{
    apps::*, calls::*, clock::*, cluster::*, data::*, enrolment::*, requests::*, restore::*,
    stats::*, topics::*, upgrade::*, workflows::*,
};

/// The prefix of all paths.
pub const BASE_PATH: &str = "/cluster/v1/";
/// The maximum size of a body with rows: twice the largest Raft command, for the overhead of its
/// encoding.
pub const MAX_BODY: u64 = 32 << 20;

/// Generates `AdminRoute` and the `AdminRequest` implementations from the route table.
macro_rules! routes {
    ($($tag:literal {$(
        $name:ident: $method:ident $path:literal, $right:ident, $body:ty => $response:ty
        $(, $rule:ident = $value:expr)*;
    )*})*) => {
        /// A route of the cluster API. It has the name of its request type.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum AdminRoute {
            $($(#[doc = concat!("`", stringify!($method), " ", $path, "`")] $name,)*)*
        }

        impl AdminRoute {
            /// All routes, in the order of the table.
            pub const ALL: &[Self] = &[$($(Self::$name,)*)*];

            /// Returns the HTTP method.
            pub const fn method(self) -> Method {
                match self { $($(Self::$name => Method::$method,)*)* }
            }

            /// Returns the path below [`BASE_PATH`]. `{name}` stands for the field `name` of the
            /// request.
            pub const fn path(self) -> &'static str {
                match self { $($(Self::$name => $path,)*)* }
            }

            /// Returns the right that a caller needs.
            pub const fn right(self) -> AdminRight {
                match self { $($(Self::$name => AdminRight::$right,)*)* }
            }

            /// Returns the names of the parameters.
            pub fn parameter_names(self) -> &'static [&'static str] {
                match self { $($(Self::$name => parameters::field_names::<$name>(),)*)* }
            }

            /// Returns the rules that a node applies to the route's requests.
            pub fn rules(self) -> AdminRules {
                let defaults = AdminRules {
                    audited: self.method() != Method::GET,
                    ..AdminRules::default()
                };
                match self { $($(Self::$name => AdminRules { $($rule: $value,)* ..defaults },)*)* }
            }
        }

        $($(impl AdminRequest for $name {
            const ROUTE: AdminRoute = AdminRoute::$name;
            type Body = <$body as BodyFormat>::Value;
            type Response = <$response as BodyFormat>::Value;
            type BodyFormat = $body;
            type ResponseFormat = $response;
        })*)*

        #[cfg(test)]
        fn describe(description: &mut openapi_test::ApiDescription) {
            $($(description.add::<$name>($tag);)*)*
        }
    };
}

// Request: method and path, right, body => response, and the rules that differ from the defaults.
routes! {
    "cluster" {
        GetStatus: GET "status", Read, NoBody => Json<StatusAnswer>;
        AcknowledgeProblems: POST "problems/acknowledge", Change, NoBody => NoBody, refuses_empty = true;
        ListNodes: GET "nodes", Read, NoBody => Json<NodesAnswer>;
        ListPartitions: GET "partitions", Read, NoBody => Json<PartitionsAnswer>;
        SplitPartitions: PUT "partitions", Change, NoBody => NoBody;
        ListMoves: GET "moves", Read, NoBody => Json<MovesAnswer>;
        CheckReady: GET "ready", Member, NoBody => NoBody;
        DrainNode: POST "drain", Change, NoBody => JsonOr202<DepartureAnswer>, refuses_empty = true;
        LeaveCluster: POST "leave", Change, NoBody => JsonOr202<DepartureAnswer>,
            refuses_empty = true;
        RemoveNode: POST "remove", Change, NoBody => JsonOr202<DepartureAnswer>,
            refuses_empty = true;
        GetReplicas: GET "replicas", Read, NoBody => Json<ReplicasAnswer>;
        SetReplicas: PUT "replicas", Change, NoBody => Json<ReplicasAnswer>;
        RecoverCluster: POST "recover", Change, NoBody => JsonOr202<RecoveryAnswer>;
        GetUpgrade: GET "upgrade", Read, NoBody => Json<UpgradeProgress>;
        FinishUpgrade: POST "upgrade", Change, NoBody => Json<UpgradeProgress>;
        RotateKeys: POST "keys", Change, NoBody => Json<KeysAnswer>;
        RotateTokens: POST "tokens", Change, NoBody => NoBody;
        GetConsole: GET "console", Read, NoBody => Json<ConsoleEntry>;
        GetOpenapi: GET "openapi.json", Read, NoBody => JsonLike<Value>;
    }
    "enrolment" {
        ListEnrolments: GET "enrolment", Read, NoBody => Json<EnrolmentList>;
        CreateEnrolmentToken: POST "enrolment/tokens", Change, NoBody => Json<CreatedToken>,
            refuses_empty = true;
        RevokeProofs: POST "enrolment/revoke", Change, NoBody => Json<RevocationOutcome>,
            refuses_empty = true;
    }
    "actors" {
        ListActors: GET "actors", Read, NoBody => Json<StoredActorPage>, held_by_restore = true;
        GetActor: GET "actor", Read, NoBody => Json<StoredActor>;
        DeleteActor: DELETE "actor", Change, NoBody => NoBody;
        CallActor: POST "actor/call", Change, Binary => Json<MethodAnswer>;
        SetActorValue: PUT "actor/state", Change, JsonLike<Value> => NoBody, refuses_empty = true;
        DeleteActorValue: DELETE "actor/state", Change, NoBody => NoBody, refuses_empty = true;
        GetState: GET "state", Read, NoBody => StateResponse,
            held_by_restore = true, keeps_empty = &["prefix", "key", "type", "id"];
    }
    "apps" {
        ListApps: GET "apps", Read, NoBody => Json<AppRoster>;
        GetApp: GET "app", Read, NoBody => Json<AppDetails>;
        ListStoreValues: GET "store/values", Read, NoBody => Json<StoreValuePage>,
            held_by_restore = true;
    }
    "calls" {
        ListCalls: GET "calls", Read, NoBody => Json<RunningCalls>;
        ListActivations: GET "activations", Read, NoBody => Json<ActivationPage>;
        GetActivation: GET "activation", Read, NoBody => Json<LiveActor>;
        GetStats: GET "stats", Read, NoBody => Json<ClusterStats>;
        ListTurns: GET "turns", Read, NoBody => Json<LastTurns>;
        ListTraces: GET "traces", Read, NoBody => Json<NotableCalls>;
        GetTrace: GET "traces/{trace}", Read, NoBody => Json<Waterfall>;
    }
    "schedules" {
        ListReminders: GET "reminders", Read, NoBody => Json<RemindersAnswer>,
            held_by_restore = true;
        ListJobs: GET "jobs", Read, NoBody => Json<SchedulePage>, held_by_restore = true;
        ListFirings: GET "firings", Read, NoBody => Json<SchedulePage>;
        ListDroppedFirings: GET "firings/dropped", Read, NoBody => Json<DroppedPage>;
        FireReminders: POST "reminders/fire", Change, NoBody => Json<ScheduleChanges>,
            refuses_empty = true;
        DeleteReminders: DELETE "reminders", Change, NoBody => Json<ScheduleChanges>,
            refuses_empty = true, held_by_restore = true;
        AdvanceClock: POST "clock/advance", Change, NoBody => Json<AdvancedClock>, audited = false;
    }
    "topics" {
        ListTopics: GET "topics", Read, NoBody => Json<TopicList>;
        ListEvents: GET "topics/events", Read, NoBody => Json<EventPage>;
        ListParked: GET "topics/parked", Read, NoBody => Json<EventPage>;
        GetEvent: GET "topics/event", Read, NoBody => Json<EventContent>;
        RedeliverParked: POST "topics/redeliver", Change, NoBody => Json<TopicChange>,
            refuses_empty = true;
        SendBackLetters: POST "topics/send-back", Change, NoBody => Json<TopicChange>,
            refuses_empty = true;
        SeekConsumerGroup: POST "topics/seek", Change, NoBody => Json<SeekCounts>,
            refuses_empty = true;
        DiscardParked: DELETE "topics/parked", Change, NoBody => Json<TopicChange>,
            refuses_empty = true;
        PurgeTopic: DELETE "topics/events", Change, NoBody => Json<TopicChange>,
            refuses_empty = true;
        RemoveConsumerGroup: DELETE "topics/group", Change, NoBody => NoBody, refuses_empty = true;
    }
    "workflows" {
        ListWorkflows: GET "workflows", Read, NoBody => Json<WorkflowPage>, held_by_restore = true;
        RunWorkflow: POST "workflows", Change, Utf8Text => Json<WorkflowAddress>,
            refuses_empty = true;
        CountWorkflows: GET "workflows/counts", Read, NoBody => Json<WorkflowCounts>,
            held_by_restore = true;
        ListWorkflowWorkers: GET "workflows/workers", Read, NoBody => Json<WorkflowWorkerList>;
        ChangeWorkflows: POST "workflows/change", Change, Utf8Text => Json<ChangedWorkflows>,
            refuses_empty = true, held_by_restore = true;
        GetWorkflow: GET "workflow", Read, NoBody => Json<WorkflowDetails>;
        GetWorkflowPayload: GET "workflow/payload", Read, NoBody => Binary;
        PurgeWorkflow: DELETE "workflow", Change, NoBody => NoBody, refuses_empty = true;
        RaiseWorkflowEvent: POST "workflow/raise", Change, Utf8Text => NoBody, refuses_empty = true;
        SuspendWorkflow: POST "workflow/suspend", Change, Utf8Text => NoBody, refuses_empty = true;
        ResumeWorkflow: POST "workflow/resume", Change, Utf8Text => NoBody, refuses_empty = true;
        TerminateWorkflow: POST "workflow/terminate", Change, Utf8Text => NoBody,
            refuses_empty = true;
        RerunWorkflow: POST "workflow/rerun", Change, Utf8Text => Json<WorkflowAddress>,
            refuses_empty = true;
    }
    "configuration" {
        ListSettingStores: GET "configuration/stores", Read, NoBody => Json<SettingStores>;
        ListSettings: GET "configuration/items", Read, NoBody => Json<SettingPage>;
        GetSettingHistory: GET "configuration/history", Read, NoBody => Json<SettingHistory>;
        SetSetting: PUT "configuration/items", Change, Utf8Text => NoBody,
            max_body = Some(128 << 10);
        DeleteSetting: DELETE "configuration/items", Change, NoBody => NoBody;
        ListKieValues: GET "kie/items", Change, NoBody => Json<SettingPage>;
        GetKieHistory: GET "kie/history", Change, NoBody => Json<SettingHistory>;
        SetKieValue: PUT "kie/items", Change, Utf8Text => NoBody, max_body = Some(128 << 10);
        DeleteKieValue: DELETE "kie/items", Change, NoBody => NoBody;
    }
    "names" {
        ListNames: GET "names", Read, NoBody => Json<NamesAnswer>;
        ShareName: POST "names/share", Change, NoBody => Json<NameOwnership>;
        MoveName: POST "names/move", Change, NoBody => Json<NameOwnership>;
        FreeName: POST "names/free", Change, NoBody => Json<NameOwnership>, refuses_empty = true;
    }
    "registry" {
        ListServices: GET "services", Read, NoBody => Json<ServicesAnswer>;
        ListInstances: GET "instances", Read, NoBody => Json<InstancesAnswer>;
        MarkInstance: PUT "instances/mark", Change, NoBody => NoBody;
        ListSchemas: GET "schemas", Read, NoBody => Json<SchemasAnswer>;
        ListMethods: GET "methods", Read, NoBody => Json<MethodsAnswer>;
        SetRootPassword: PUT "registry/root-password", Change, Json<NewRootPassword> => NoBody,
            max_body = Some(4 << 10);
    }
    "ingress" {
        ListProxies: GET "proxies", Read, NoBody => Json<ProxiesAnswer>;
        TraceProxy: GET "proxies/{name}/trace", Read, NoBody => Json<ProxyTraceAnswer>,
            refuses_empty = true;
        SetEnvironment: PUT "environment", Change, Binary => NoBody, max_body = Some(1 << 20);
    }
    "backup" {
        CutBackup: POST "backup/cut", Change, NoBody => JsonLike<ClusterCutShape>;
        ReadBackupRows: POST "backup/rows", Change, JsonLike<BaseScanShape>
            => JsonLike<BasePageShape>,
            audited = false, max_body = Some(1 << 20);
        ReadBackupChanges: POST "backup/changes", Change, JsonLike<ChangeRangeShape>
            => JsonLike<ChangePageShape>,
            audited = false, max_body = Some(1 << 20);
    }
    "restore" {
        ImportActor: POST "import", Change, Binary => JsonLike<ImportedRowsShape>,
            keeps_empty = &["run"], max_body = Some(MAX_BODY);
        ImportActors: POST "import/batch", Change, Binary => JsonLike<BatchOutcomeShape>,
            keeps_empty = &["run"], max_body = Some(MAX_BODY);
        ImportActorType: POST "import/type", Change, Json<ImportedType> => NoBody,
            max_body = Some(16 << 10);
        RaiseRevisions: PUT "import/floor", Change, Json<u64> => NoBody, max_body = Some(16 << 10);
        InspectRestoreTarget: POST "restore/target", Change, NoBody => JsonLike<RestoreTargetShape>;
        BeginRestore: POST "restore/begin", Change, JsonLike<RestoreRequestShape>
            => JsonLike<RestoreMarkShape>,
            max_body = Some(512 << 10);
        RestoreRegistryRows: PUT "restore/registry", Change, Binary => NoBody,
            max_body = Some(MAX_BODY);
        RecordRestoreProgress: PUT "restore/progress", Change, NoBody => NoBody;
        CompleteRestore: POST "restore/complete", Change, NoBody => JsonLike<RestoreMarkShape>;
        AbandonRestore: POST "restore/abandon", Change, NoBody => JsonLike<RestoreMarkShape>;
    }
}

/// The roles that may use a route, if the cluster requires tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminRight {
    /// Apps, readers and operators.
    Member,
    /// Readers and operators.
    Read,
    /// Operators.
    Change,
}

/// How a node treats the requests of a route.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AdminRules {
    /// The maximum body size in bytes. `None` means the node's limit for requests of apps.
    pub max_body: Option<u64>,
    /// Whether the response is 503 while a whole backup is restored, because the route would see
    /// only a part of the rows.
    pub held_by_restore: bool,
    /// Whether requests are written to the audit log. The default for all methods but `GET`.
    pub audited: bool,
    /// Whether an empty parameter is an error, because a missing one means "all" or "this node". By
    /// default, it counts as missing.
    pub refuses_empty: bool,
    /// The parameters for which the empty text is a value.
    pub keeps_empty: &'static [&'static str],
}

/// No route has this method and this path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoAdminRoute {
    /// The path is unknown (404).
    #[error(
        "the cluster API has no such request: see `callboard help api`, or {BASE_PATH}openapi.json"
    )]
    Path,
    /// The path does not support the method (405).
    #[error("the cluster API has no such request: this path takes {allow}")]
    Method {
        /// The value of the header `Allow`.
        allow: String,
    },
}

impl AdminRoute {
    /// Finds the route. `segments` are those after [`BASE_PATH`], without escapes.
    ///
    /// # Errors
    ///
    /// The path is unknown, or has only other methods.
    pub fn find(method: &Method, segments: &[&str]) -> Result<Self, NoAdminRoute> {
        let at_path = Self::ALL
            .iter()
            .copied()
            .filter(|route| route.has_path(segments));
        if let Some(route) = at_path.clone().find(|route| route.method() == method) {
            return Ok(route);
        }

        let methods: Vec<_> = at_path.map(|route| route.method().to_string()).collect();
        if methods.is_empty() {
            return Err(NoAdminRoute::Path);
        }
        Err(NoAdminRoute::Method {
            allow: methods.join(", "),
        })
    }

    fn has_path(self, segments: &[&str]) -> bool {
        let parts = self.path().split('/');
        parts.clone().count() == segments.len()
            && parts
                .zip(segments)
                .all(|(part, segment)| part == *segment || placeholder(part).is_some())
    }
}

/// The parameters of one route. The table implements this.
pub trait AdminRequest: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The route, which has the method, the path, the right and the rules.
    const ROUTE: AdminRoute;
    /// The request body. Usually `()`.
    type Body: Send + 'static;
    /// The response of a successful request.
    type Response: Send + 'static;
    /// How the body is written.
    type BodyFormat: BodyFormat<Value = Self::Body>;
    /// How the response is written, and its status.
    type ResponseFormat: BodyFormat<Value = Self::Response>;

    /// Encodes the request on the client.
    ///
    /// # Errors
    ///
    /// A parameter or the body has a type that its format cannot express.
    fn encode(&self, body: Self::Body) -> Result<EncodedRequest, UnwritableRequest> {
        let target =
            parameters::build_target(Self::ROUTE.path(), &serde_urlencoded::to_string(self)?);
        Ok(EncodedRequest {
            method: Self::ROUTE.method(),
            target: format!("{BASE_PATH}{target}"),
            content_type: Self::BodyFormat::content_type(&body),
            body: Self::BodyFormat::encode(body)?,
        })
    }

    /// Decodes the parameters on the node. `segments` are as for [`AdminRoute::find`], and `query`
    /// is the text after `?`.
    ///
    /// # Errors
    ///
    /// A parameter is unknown, repeated, missing or not valid. The status for that is 400.
    fn decode(segments: &[&str], query: &str) -> Result<Self, InvalidParameter> {
        let values = checked_parameters(Self::ROUTE, segments, query)?;
        parameters::deserialize(&values)
    }

    /// Decodes the body on the node.
    ///
    /// # Errors
    ///
    /// It does not have the format of the route. The status for that is 400.
    fn decode_body(body: Bytes) -> Result<Self::Body, InvalidBody> {
        // Refuse an unexpected body: if `drain` ignored one that names another node, it would drain
        // this node instead.
        if !Self::BodyFormat::HAS_BODY && !matches!(body.trim_ascii(), b"" | b"{}" | b"null") {
            return Err(InvalidBody::Unexpected);
        }
        Self::BodyFormat::decode(body)
    }

    /// Encodes the response on the node.
    ///
    /// # Errors
    ///
    /// JSON cannot express it.
    fn encode_response(response: Self::Response) -> Result<EncodedResponse, InvalidBody> {
        Ok(EncodedResponse {
            status: Self::ResponseFormat::status(&response),
            content_type: Self::ResponseFormat::content_type(&response),
            body: Self::ResponseFormat::encode(response)?,
        })
    }

    /// Decodes the body of a 2xx response on the client.
    ///
    /// # Errors
    ///
    /// It does not have the format of the route.
    fn decode_response(body: Bytes) -> Result<Self::Response, InvalidBody> {
        Self::ResponseFormat::decode(body)
    }
}

/// Collects the parameters of a request, and applies the route's rules for empty values. This is
/// not generic, so that it is not compiled again for each route.
fn checked_parameters(
    route: AdminRoute,
    segments: &[&str],
    query: &str,
) -> Result<BTreeMap<String, String>, InvalidParameter> {
    let rules = route.rules();
    let mut values = parameters::collect(route.path(), route.parameter_names(), segments, query)?;

    if rules.refuses_empty
        && let Some((name, _)) = values.iter().find(|(_, value)| value.is_empty())
    {
        return Err(InvalidParameter::Empty(name.clone()));
    }
    values.retain(|name, value| !value.is_empty() || rules.keeps_empty.contains(&name.as_str()));

    Ok(values)
}

/// A request that is ready to be sent, possibly more than once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedRequest {
    /// The HTTP method of the route.
    pub method: Method,
    /// The whole path and the query, with escapes.
    pub target: String,
    /// The content type, or `None` if the route takes no body.
    pub content_type: Option<&'static str>,
    /// The body, which may be empty.
    pub body: Bytes,
}

/// A response that is ready to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedResponse {
    /// The status: 200, 202 or 204.
    pub status: StatusCode,
    /// The content type, or `None` if the status is 204.
    pub content_type: Option<&'static str>,
    /// The body, which may be empty.
    pub body: Bytes,
}

/// A request cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum UnwritableRequest {
    /// A query cannot express a field.
    #[error(transparent)]
    Parameters(#[from] serde_urlencoded::ser::Error),
    /// JSON cannot express the body.
    #[error(transparent)]
    Body(#[from] InvalidBody),
}

#[cfg(test)]
mod openapi_test;

#[cfg(test)]
mod tests;
