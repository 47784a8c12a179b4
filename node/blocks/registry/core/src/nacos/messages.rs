//! Parses and builds the messages of the Nacos gRPC protocol. Each has the name of its Java class,
//! and a JSON object.
//!
//! A message has every field of its class, because some clients drop one that lacks a field. As in
//! Nacos, only fields that would be `null` are left out.

use bytes::Bytes;
use callboard_util::work::{OverBudget, WorkBudget};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::configs::ListenedConfig;
use super::name::NacosName;
use super::operation::{NacosLogin, NacosOperation};
use super::subjects::NacosInterest;
use crate::accounts::access::check_issued;
use crate::error::{ErrorCode, RegistryError};
use crate::request::Verb;
use crate::response::HandlerResponse;
use crate::settings::RegistrySettings;
use crate::v4::validate;
use crate::{document, json};

/// How many configurations one message may name. The Java client opens another connection for more.
pub(super) const MAX_LISTENED: usize = 3_000;

/// The kind of the response to each request.
const RESPONSES: [(&str, &str); 12] = [
    ("ServerCheckRequest", "ServerCheckResponse"),
    ("HealthCheckRequest", "HealthCheckResponse"),
    ("InstanceRequest", "InstanceResponse"),
    ("PersistentInstanceRequest", "InstanceResponse"),
    ("BatchInstanceRequest", "BatchInstanceResponse"),
    ("ServiceQueryRequest", "QueryServiceResponse"),
    ("SubscribeServiceRequest", "SubscribeServiceResponse"),
    ("ServiceListRequest", "ServiceListResponse"),
    ("ConfigQueryRequest", "ConfigQueryResponse"),
    ("ConfigPublishRequest", "ConfigPublishResponse"),
    ("ConfigRemoveRequest", "ConfigRemoveResponse"),
    (
        "ConfigBatchListenRequest",
        "ConfigChangeBatchListenResponse",
    ),
];

/// A request, a response or a push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NacosMessage {
    /// The name of the Java class, for example `InstanceRequest`.
    pub kind: String,
    /// A JSON object.
    pub body: Bytes,
}

/// A parsed request of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NacosRequest {
    /// The first call of a connection.
    ServerCheck,
    /// The first message of its stream.
    Setup {
        /// Whether the client waits for [`NacosMessage::setup_ack`]. Older clients do not know that
        /// message.
        wants_ack: bool,
    },
    /// A keep-alive, which an idle client sends every five seconds.
    HealthCheck,
    /// An operation that changes no subscription.
    Run(NacosOperation, NacosName),
    /// The client subscribes, and the operation gives it the current state.
    Subscribe(NacosOperation, NacosName, Vec<NacosInterest>),
    /// The client ends subscriptions, and expects the same response.
    Unsubscribe(NacosOperation, NacosName, Vec<NacosInterest>),
}

/// The fields of all requests, without those that only handlers read.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RequestFields {
    ability_table: Option<Value>,
    namespace: String,
    group_name: String,
    service_name: String,
    r#type: String,
    #[serde(alias = "cluster")]
    clusters: String,
    #[serde(alias = "healthOnly")]
    healthy_only: bool,
    #[serde(alias = "listen")]
    subscribe: bool,
    page_no: i64,
    page_size: i64,
    tenant: String,
    group: String,
    data_id: String,
    tag: String,
    config_listen_contexts: Vec<ListenedConfig>,
}

impl NacosMessage {
    /// Reads the message of a client.
    ///
    /// # Errors
    ///
    /// The kind is not supported, the body or a name is not valid, or the budget is exhausted.
    pub fn read(&self, budget: &WorkBudget) -> Result<NacosRequest, NacosRefusal> {
        use NacosOperation::{Compare, Deregister, Find, Get, List, Publish, Register, Remove};
        use NacosRequest::{Run, Subscribe, Unsubscribe};

        let _memory = document::reserve_for_body(&self.body, budget)?;
        let fields: RequestFields = json::read(&self.body, &[]).map_err(RegistryError::invalid)?;
        let RequestFields {
            clusters,
            healthy_only,
            ..
        } = fields;
        validate::charset("clusters", &clusters, "_-.,", 256)?;

        let service = || NacosName::new(fields.namespace, fields.group_name, fields.service_name);
        let config = || NacosName::new(fields.tenant, fields.group, fields.data_id);
        let subscription = if fields.subscribe {
            Subscribe
        } else {
            Unsubscribe
        };

        Ok(match (&*self.kind, &*fields.r#type) {
            ("ServerCheckRequest", _) => NacosRequest::ServerCheck,
            ("ConnectionSetupRequest", _) => NacosRequest::Setup {
                wants_ack: fields.ability_table.is_some(),
            },
            ("HealthCheckRequest", _) => NacosRequest::HealthCheck,
            ("InstanceRequest", "registerInstance")
            | ("BatchInstanceRequest", "batchRegisterInstance") => Run(Register, service()?),
            ("InstanceRequest", "deregisterInstance") => Run(Deregister, service()?),
            ("PersistentInstanceRequest", "registerInstance") => {
                Run(NacosOperation::Instance(Verb::Post), service()?)
            }
            ("PersistentInstanceRequest", "deregisterInstance") => {
                Run(NacosOperation::Instance(Verb::Delete), service()?)
            }
            ("ServiceQueryRequest", _) => Run(
                Find {
                    clusters,
                    healthy_only,
                },
                service()?,
            ),
            ("ServiceListRequest", _) => Run(
                List {
                    page: fields.page_no,
                    size: fields.page_size,
                },
                service()?,
            ),
            ("SubscribeServiceRequest", _) => {
                let interest = NacosInterest::Service(service()?, clusters);
                let (find, name) = interest.read_operation();
                subscription(find, name.clone(), vec![interest])
            }
            ("ConfigQueryRequest", _) => Run(Get, config()?),
            ("ConfigPublishRequest", _) => Run(Publish, config()?),
            ("ConfigRemoveRequest", _) if fields.tag.is_empty() => Run(Remove, config()?),
            ("ConfigBatchListenRequest", _) => {
                let names = listened_names(fields.config_listen_contexts)?;
                let first = match names.first() {
                    Some(name) => name.clone(),
                    None => config()?,
                };
                subscription(
                    Compare,
                    first,
                    names.into_iter().map(NacosInterest::Config).collect(),
                )
            }
            (kind, _) => return Err(NacosRefusal::unsupported(&format!("this {kind:.64}"))),
        })
    }

    /// Builds the response to this request. `result` has its fields, as a JSON object.
    pub fn response(&self, result: Result<Bytes, NacosRefusal>) -> Self {
        let response_kind = RESPONSES
            .iter()
            .find(|(request, _)| *request == self.kind)
            .map(|(_, response)| *response);
        // Clients look for the code of a missing session only in an `ErrorResponse`, and for other
        // codes only elsewhere.
        let is_session_missing = result
            .as_ref()
            .is_err_and(|refusal| refusal.code == NacosRefusal::NO_SESSION);
        let kind = match response_kind {
            Some(kind) if !is_session_missing => kind,
            Some(_) | None => "ErrorResponse",
        };

        // A failure also has the fields that cannot be `null` in Java.
        let fields: &[u8] = match (kind, &result) {
            ("BatchInstanceResponse", Ok(_)) => br#"{"type":"batchRegisterInstance"}"#,
            (_, Ok(fields)) => fields,
            ("ConfigQueryResponse", Err(_)) => br#"{"lastModified":0,"beta":false}"#,
            ("ConfigChangeBatchListenResponse", Err(_)) => br#"{"changedConfigs":[]}"#,
            ("ServiceListResponse", Err(_)) => br#"{"count":0,"serviceNames":[]}"#,
            (_, Err(_)) => b"{}",
        };

        match &result {
            Ok(_) => Self::new(
                kind,
                &json!({ "resultCode": 200, "errorCode": 0, "success": true }),
                fields,
            ),
            Err(NacosRefusal { code, message }) => Self::new(
                kind,
                &json!({
                    "resultCode": 500,
                    "errorCode": code,
                    "success": false,
                    "message": message,
                }),
                fields,
            ),
        }
    }

    /// Builds the message that notifies a client that its connection is set up, and which of the
    /// optional abilities the node has.
    pub fn setup_ack() -> Self {
        let abilities = json!({
            "supportPersistentInstanceByGrpc": true,
            "fuzzyWatch": false,
            "lock": false,
            "mcp": false,
        });
        Self::push(
            "SetupAckRequest",
            "internal",
            json!({ "abilityTable": abilities }),
            b"{}",
        )
    }

    /// Builds a liveness probe for an unresponsive client.
    pub fn client_detection() -> Self {
        Self::push("ClientDetectionRequest", "internal", json!({}), b"{}")
    }

    /// Builds the push of a service's instances to a subscriber. `fields` is the result of
    /// [`NacosOperation::Find`].
    pub fn service_changed(name: &NacosName, fields: &[u8]) -> Self {
        let NacosName {
            namespace,
            group,
            name,
        } = name;
        let head = json!({
            "namespace": namespace,
            "groupName": group,
            "serviceName": name,
        });
        Self::push("NotifySubscriberRequest", "naming", head, fields)
    }

    /// Builds the push that makes a listener read a configuration again.
    pub fn config_changed(name: &NacosName) -> Self {
        let head = json!({
            "tenant": name.namespace,
            "group": name.group,
            "dataId": name.name,
        });
        Self::push("ConfigChangeNotifyRequest", "config", head, b"{}")
    }

    /// Builds a request of the node, adding the fields of the class `Request`.
    fn push(kind: &str, module: &str, mut head: Value, tail: &[u8]) -> Self {
        head["requestId"] = "0".into();
        head["headers"] = json!({});
        head["module"] = module.into();
        Self::new(kind, &head, tail)
    }

    /// Builds a message with the fields of two objects. The second one can be large, so it is not
    /// parsed again.
    fn new(kind: &str, head: &Value, tail: &[u8]) -> Self {
        let mut body = head.to_string().into_bytes();
        if let [b'{', fields @ ..] = tail
            && fields != b"}"
        {
            // Replace the closing brace of `head`. `fields` ends with that of `tail`.
            body.pop();
            body.push(b',');
            body.extend_from_slice(fields);
        }

        Self {
            kind: kind.to_owned(),
            body: body.into(),
        }
    }
}

/// Validates the names in a listen request. They must share a domain, because the permission is
/// checked for only one.
pub(super) fn listened_names(
    configs: Vec<ListenedConfig>,
) -> Result<Vec<NacosName>, RegistryError> {
    let names = configs
        .into_iter()
        .map(|config| NacosName::new(config.tenant, config.group, config.data_id));
    let names = names.collect::<Result<Vec<_>, _>>()?;

    if names.len() > MAX_LISTENED || names.iter().any(|name| name.domain() != names[0].domain()) {
        return Err(RegistryError::invalid(format!(
            "a request names {MAX_LISTENED} configurations of one namespace at most"
        )));
    }
    Ok(names)
}

/// Why a request fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NacosRefusal {
    /// The code, as in `NacosException`. Most are HTTP statuses.
    code: u16,
    /// The explanation, which clients log.
    pub message: String,
}

impl NacosRefusal {
    const NO_CONFIG: u16 = 300;
    const NO_SESSION: u16 = 301;
    const NO_HANDLER: u16 = 302;
    const INVALID: u16 = 400;
    /// The code that makes a client log in again.
    const NO_RIGHT: u16 = 403;
    const OVER_LIMIT: u16 = 503;

    /// Creates the refusal for a connection without an open stream. It makes the client reconnect.
    pub fn no_session() -> Self {
        Self {
            code: Self::NO_SESSION,
            message: "the connection is not set up".to_owned(),
        }
    }

    pub(super) fn unsupported(feature: &str) -> Self {
        Self {
            code: Self::NO_HANDLER,
            message: format!("Callboard does not support {feature}: see `callboard help nacos`"),
        }
    }

    pub(super) fn http_status(&self) -> StatusCode {
        match self.code {
            Self::NO_CONFIG => StatusCode::NOT_FOUND,
            Self::NO_HANDLER => StatusCode::NOT_IMPLEMENTED,
            code => StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        }
    }

    /// Whether the same request can succeed later.
    pub fn is_transient(&self) -> bool {
        self.code >= 500
    }

    /// Creates the refusal for a client or a node that has reached a limit, or cannot serve now.
    pub fn over_limit(message: impl Into<String>) -> Self {
        Self {
            code: Self::OVER_LIMIT,
            message: message.into(),
        }
    }
}

/// Converts an error response of the registry.
impl From<HandlerResponse> for NacosRefusal {
    fn from(response: HandlerResponse) -> Self {
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let texts: Vec<&str> = ["errorMessage", "detail"]
            .iter()
            .filter_map(|name| body[name].as_str())
            .collect();
        let message = texts.join(": ");

        match response.status.as_u16() {
            401 => Self {
                code: Self::NO_RIGHT,
                message: format!("{message}; check username and password"),
            },
            404 => Self {
                code: Self::NO_CONFIG,
                message,
            },
            code => Self { code, message },
        }
    }
}

impl From<RegistryError> for NacosRefusal {
    fn from(error: RegistryError) -> Self {
        error.into_response().into()
    }
}

impl NacosLogin {
    /// Checks that this cluster has issued the token, if accounts are on. The node calls this
    /// before it reads a large message.
    ///
    /// # Errors
    ///
    /// The token is missing, forged or expired.
    pub fn check(&self, settings: &RegistrySettings) -> Result<(), NacosRefusal> {
        let token = self.token.as_ref().and_then(|token| token.to_str().ok());
        let token = token.ok_or_else(|| RegistryError::new(ErrorCode::NoAuthorization, ""));
        Ok(check_issued(token, self.received_at, settings)?)
    }
}

impl From<OverBudget> for NacosRefusal {
    fn from(over: OverBudget) -> Self {
        Self {
            code: if over.is_transient() {
                Self::OVER_LIMIT
            } else {
                Self::INVALID
            },
            message: over.to_string(),
        }
    }
}
