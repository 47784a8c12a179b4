//! Translates the HTTP API of Nacos into the operations that gRPC messages become, and their
//! results back. So both protocols have the same handlers and permissions.
//!
//! Sources: the "Open API Guide" of Nacos 1 and 2, and the requests of its clients.

use std::time::Duration;

use bytes::Bytes;
use callboard_types::Timestamp;
use callboard_util::work::WorkBudget;
use http::header::X_CONTENT_TYPE_OPTIONS;
use http::{HeaderName, HeaderValue, StatusCode};
use serde_json::{Value, json};

use super::configs::{ListenedConfig, UNSUPPORTED_OPTIONS};
use super::login::NacosCredentials;
use super::messages::{MAX_LISTENED, NacosRefusal, listened_names};
use super::name::NacosName;
use super::operation::{NacosLogin, NacosOperation, service_info};
use super::parameters::NacosParameters;
use super::subjects::NacosInterest;
use crate::document;
use crate::error::RegistryError;
use crate::names::through_sidecar;
use crate::request::{RegistryRequest, Verb};
use crate::response::HandlerResponse;
use crate::settings::RegistrySettings;
use crate::v4::validate;

/// Ends a configuration in the list of a listener.
const LINE_SEPARATOR: char = '\u{1}';
/// Separates the fields of a configuration in that list.
const WORD_SEPARATOR: char = '\u{2}';
const MAX_WAIT: Duration = Duration::from_secs(120);
/// A long poll ends this much before the timeout of its client.
const WAIT_MARGIN: Duration = Duration::from_millis(500);
/// How often subscribers ask for instances, in milliseconds. They get no pushes over UDP.
const POLL_MILLIS: u64 = 3_000;
/// Parameters with which the path of configurations means another operation. For example,
/// `DELETE` with `beta` ends a gray release, and must not delete the configuration.
const ADMIN_PARAMETERS: [&str; 9] = [
    "beta", "tag", "search", "show", "export", "exportV2", "import", "clone", "delType",
];

/// What a path of the HTTP API addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NacosResource {
    Config(Verb),
    Listener,
    Instance(Verb),
    Heartbeat,
    Instances,
    Service(Verb),
    Services,
}

/// An endpoint of the HTTP API that reads or writes rows.
#[derive(Debug, Clone, Copy)]
pub struct NacosEndpoint {
    resource: NacosResource,
    /// Whether responses have the form `{"code", "message", "data"}` of version 2.
    is_wrapped: bool,
}

/// A parsed request of the HTTP API.
pub struct NacosHttpCall {
    endpoint: NacosEndpoint,
    operation: NacosOperation,
    name: NacosName,
    body: Bytes,
    /// The `accessToken`, or the bearer token.
    pub token: Option<HeaderValue>,
    /// The name and password of a request without a token. Node's client never logs in.
    pub credentials: Option<NacosCredentials>,
    /// The configurations of a listener. All have one namespace.
    pub interests: Vec<NacosInterest>,
    /// How long a listener waits for a change of one of them.
    pub wait: Duration,
}

impl NacosEndpoint {
    /// Returns the endpoint of a request, or `None` if the request needs no translation.
    pub fn find(request: &RegistryRequest) -> Option<Self> {
        use NacosResource::{Config, Heartbeat, Instance, Instances, Listener, Service, Services};

        // The port of an engine is confined to one domain, and a namespace would name another.
        if request.path.first()? != "nacos" || request.engine_port().is_some() {
            return None;
        }

        let path: Vec<&str> = request.path[1..].iter().map(String::as_str).collect();
        let resource = match (request.verb?, &*path) {
            (verb, ["v1", "cs", "configs"] | ["v2", "cs", "config"]) => Config(verb),
            (Verb::Post, ["v1", "cs", "configs", "listener"]) => Listener,
            (verb, ["v1" | "v2", "ns", "instance"]) => Instance(verb),
            (Verb::Put, ["v1" | "v2", "ns", "instance", "beat"]) => Heartbeat,
            (Verb::Get, ["v1" | "v2", "ns", "instance", "list"]) => Instances,
            (verb, ["v1", "ns", "service"]) => Service(verb),
            (Verb::Get, ["v1" | "v2", "ns", "service", "list"]) => Services,
            _ => return None,
        };
        Some(Self {
            resource,
            is_wrapped: path[0] == "v2" && resource != Heartbeat,
        })
    }

    /// Whether a large form may come without a token in the head. The clients of Nacos 1 put it
    /// anywhere into their publications and listeners.
    pub fn may_have_token_in_large_form(self) -> bool {
        !self.is_wrapped
            && matches!(
                self.resource,
                NacosResource::Config(Verb::Post) | NacosResource::Listener
            )
    }

    /// Checks the token in the head of a request.
    pub(crate) fn check_login(
        self,
        request: &RegistryRequest,
        settings: &RegistrySettings,
    ) -> Result<(), NacosRefusal> {
        let parameters = NacosParameters::read(request)?;
        let login = NacosLogin {
            token: find_token(&parameters, request).and_then(|token| token.parse().ok()),
            received_at: request.now,
        };
        login.check(settings)
    }

    /// Parses a request to this endpoint.
    ///
    /// # Errors
    ///
    /// A parameter is missing, not valid or not supported, or the budget is exhausted.
    pub fn read(
        self,
        request: &RegistryRequest,
        budget: &WorkBudget,
    ) -> Result<NacosHttpCall, NacosRefusal> {
        let _memory = document::reserve_for_body(&request.body, budget)?;
        let parameters = NacosParameters::read(request)?;
        let (operation, body) = self.resource.to_operation(&parameters)?;

        let mut listened = Vec::new();
        let name = match self.resource {
            NacosResource::Config(_) => parameters.config_name()?,
            NacosResource::Listener => {
                listened = listened_names(listened_configs(&parameters)?)?;
                listened.first().cloned().ok_or_else(invalid_listener)?
            }
            NacosResource::Services => NacosName::new(
                parameters.first_of(&["namespaceId"]),
                parameters.first_of(&["groupName"]),
                String::new(),
            )?,
            NacosResource::Instance(_)
            | NacosResource::Heartbeat
            | NacosResource::Instances
            | NacosResource::Service(_) => parameters.service_name()?,
        };

        let token = find_token(&parameters, request);
        Ok(NacosHttpCall {
            endpoint: self,
            operation,
            name,
            body: body.to_string().into(),
            token: token.and_then(|token| token.parse().ok()),
            credentials: NacosCredentials::read(&parameters, request).filter(|_| token.is_none()),
            interests: listened.into_iter().map(NacosInterest::Config).collect(),
            wait: requested_wait(request).unwrap_or_default(),
        })
    }

    /// Builds the response to a request that has failed.
    pub fn refusal(self, refusal: NacosRefusal) -> HandlerResponse {
        let status = refusal.http_status();
        if !self.is_wrapped {
            return HandlerResponse::text(status, refusal.message);
        }

        let (code, message) = match status {
            StatusCode::BAD_REQUEST => (20_002, "parameter validate error"),
            StatusCode::FORBIDDEN => (10_001, "access denied"),
            StatusCode::NOT_FOUND => (20_004, "resource not found"),
            StatusCode::CONFLICT => (20_005, "resource conflict"),
            _ => (30_000, "server error"),
        };
        let body = json!({ "code": code, "message": message, "data": refusal.message });
        HandlerResponse::json_with(status, &body)
    }

    fn json(self, data: Bytes) -> HandlerResponse {
        if !self.is_wrapped {
            return HandlerResponse::json_text(data);
        }
        let head = br#"{"code":0,"message":"success","data":"#;
        HandlerResponse::json_text([head, &data[..], b"}"].concat())
    }

    fn text(self, data: &str) -> HandlerResponse {
        if self.is_wrapped {
            self.json(json!(data).to_string().into())
        } else {
            HandlerResponse::text(StatusCode::OK, data.to_owned())
        }
    }
}

impl NacosResource {
    /// Returns the operation, and the body that its handler expects.
    fn to_operation(
        self,
        parameters: &NacosParameters,
    ) -> Result<(NacosOperation, Value), NacosRefusal> {
        if let Self::Config(_) = self
            && let Some(name) = ADMIN_PARAMETERS
                .iter()
                .find(|name| parameters.get(name).is_some())
        {
            return Err(NacosRefusal::unsupported(&format!("the parameter {name}")));
        }

        Ok(match self {
            Self::Config(Verb::Get) => (NacosOperation::Get, Value::Null),
            Self::Config(Verb::Post) => (NacosOperation::Publish, publication(parameters)?),
            Self::Config(Verb::Put) => return Err(NacosRefusal::unsupported("this method")),
            Self::Config(Verb::Delete) => (NacosOperation::Remove, Value::Null),
            Self::Listener => {
                let configs = listened_configs(parameters)?;
                (
                    NacosOperation::Compare,
                    json!({ "configListenContexts": configs }),
                )
            }
            Self::Instance(verb) => {
                let body = json!({ "instance": parameters.instance()? });
                (NacosOperation::Instance(verb), body)
            }
            Self::Heartbeat => {
                let is_complete = parameters.get("beat").is_some();
                let body = json!({ "instance": parameters.instance()?, "isComplete": is_complete });
                (NacosOperation::Heartbeat, body)
            }
            Self::Instances => {
                let clusters = parameters.first_of(&["clusters", "clusterName"]);
                validate::charset("clusters", &clusters, "_-.,", 256)?;
                let healthy_only = parameters.parse("healthyOnly")?.unwrap_or_default();
                (
                    NacosOperation::Find {
                        clusters,
                        healthy_only,
                    },
                    Value::Null,
                )
            }
            Self::Service(verb) => (NacosOperation::Service(verb), service_metadata(parameters)?),
            Self::Services => {
                let page = parameters.parse("pageNo")?.unwrap_or(1);
                let size = parameters.parse("pageSize")?.unwrap_or(20);
                (NacosOperation::List { page, size }, Value::Null)
            }
        })
    }
}

impl NacosHttpCall {
    /// Builds the request to the registry. It has the same caller as `original`.
    pub fn request(&self, original: &RegistryRequest) -> RegistryRequest {
        let login = NacosLogin {
            token: self.token.clone(),
            received_at: original.now,
        };
        let request = RegistryRequest {
            body: self.body.clone(),
            client: original.client.clone(),
            ..self.operation.request(&self.name, "", &login)
        };
        original.app.iter().fold(request, through_sidecar)
    }

    /// Converts the body of the handler's successful response. For a listener, the result has an
    /// empty body if nothing has changed.
    pub fn response(&self, body: Bytes, now: Timestamp) -> HandlerResponse {
        let Self { endpoint, name, .. } = self;
        let parse_body = || serde_json::from_slice::<Value>(&body).unwrap_or_default();

        match &self.operation {
            NacosOperation::Get => {
                let config = parse_body();
                endpoint
                    .text(text_field(&config, "content"))
                    .header(
                        HeaderName::from_static("config-type"),
                        text_field(&config, "contentType"),
                    )
                    .header(
                        HeaderName::from_static("content-md5"),
                        text_field(&config, "md5"),
                    )
                    .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
            }
            NacosOperation::Publish | NacosOperation::Remove => endpoint.json("true".into()),
            NacosOperation::Compare => endpoint.text(&changed_lines(&parse_body())),
            NacosOperation::Find { clusters, .. } => {
                let grouped = NacosName {
                    name: format!("{}@@{}", name.group, name.name),
                    ..name.clone()
                };
                endpoint.json(service_info(&grouped, clusters, &body, POLL_MILLIS, now).into())
            }
            NacosOperation::List { .. } => {
                let page = parse_body();
                let key = if endpoint.is_wrapped {
                    "services"
                } else {
                    "doms"
                };
                let page = json!({ "count": page["count"], key: page["serviceNames"] });
                endpoint.json(page.to_string().into())
            }
            NacosOperation::Heartbeat
            | NacosOperation::Instance(Verb::Get)
            | NacosOperation::Service(Verb::Get) => endpoint.json(body),
            NacosOperation::Register
            | NacosOperation::Deregister
            | NacosOperation::Instance(_)
            | NacosOperation::Service(_) => endpoint.text("ok"),
        }
    }
}

fn publication(parameters: &NacosParameters) -> Result<Value, RegistryError> {
    let options: Value = UNSUPPORTED_OPTIONS
        .into_iter()
        .chain(["type"])
        .map(|name| (name, parameters.get(name)))
        .collect();
    Ok(json!({
        "content": parameters.require("content")?,
        "casMd5": parameters.get("casMd5"),
        "additionMap": options,
    }))
}

/// Returns the metadata of a service, and refuses settings that would have no effect.
fn service_metadata(parameters: &NacosParameters) -> Result<Value, NacosRefusal> {
    if parameters.parse("protectThreshold")?.unwrap_or(0.0_f64) != 0.0 {
        return Err(NacosRefusal::unsupported("a protectThreshold other than 0"));
    }
    if parameters
        .object("selector")?
        .get("type")
        .is_some_and(|kind| kind != "none")
    {
        return Err(NacosRefusal::unsupported("a selector"));
    }
    Ok(parameters.object("metadata")?.into())
}

/// Parses `Listening-Configs`. It stops after one configuration more than a request may name.
fn listened_configs(parameters: &NacosParameters) -> Result<Vec<ListenedConfig>, RegistryError> {
    let lines = parameters
        .require("Listening-Configs")?
        .split_terminator(LINE_SEPARATOR);
    let configs = lines.take(MAX_LISTENED + 1).map(|line| {
        let mut words = line.splitn(4, WORD_SEPARATOR).map(str::to_owned);
        Some(ListenedConfig {
            data_id: words.next()?,
            group: words.next()?,
            md5: words.next()?,
            tenant: words.next().unwrap_or_default(),
        })
    });
    configs.collect::<Option<_>>().ok_or_else(invalid_listener)
}

fn find_token<'a>(
    parameters: &'a NacosParameters,
    request: &'a RegistryRequest,
) -> Option<&'a str> {
    parameters
        .get("accessToken")
        .or_else(|| request.header("authorization")?.strip_prefix("Bearer "))
}

fn invalid_listener() -> RegistryError {
    RegistryError::invalid("Listening-Configs has the form dataId%02group%02md5[%02tenant]%01")
}

/// Lists the changed configurations as the listener has named them, without digests.
fn changed_lines(comparison: &Value) -> String {
    let mut lines = String::new();
    for config in comparison["changedConfigs"]
        .as_array()
        .into_iter()
        .flatten()
    {
        let [id, group, tenant] = ["dataId", "group", "tenant"].map(|key| text_field(config, key));
        let line = format!("{id}{WORD_SEPARATOR}{group}{WORD_SEPARATOR}{tenant}");
        lines.push_str(line.strip_suffix(WORD_SEPARATOR).unwrap_or(&line));
        lines.push(LINE_SEPARATOR);
    }
    form_urlencoded::byte_serialize(lines.as_bytes()).collect()
}

fn text_field<'v>(object: &'v Value, name: &str) -> &'v str {
    object[name].as_str().unwrap_or_default()
}

fn requested_wait(request: &RegistryRequest) -> Option<Duration> {
    if request.header("long-pulling-timeout-no-hangup") == Some("true") {
        return None;
    }
    let timeout = Duration::from_millis(request.header("long-pulling-timeout")?.parse().ok()?);
    Some(timeout.saturating_sub(WAIT_MARGIN).min(MAX_WAIT))
}
