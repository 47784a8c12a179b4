//! Parses the `HTTPTargetConnection` of a ServiceCallout or a TargetEndpoint.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::TargetUrl;
use super::authentication::CallAuthentication;
use super::balancer::{BalancedServer, BalancerAlgorithm, LoadBalancer};
use super::open_callbacks::OpenCallbacks;
use super::retained::RetainedNames;
use super::tls::TlsSettings;
use super::url_template::UrlTemplate;
use crate::bundle::XmlElement;
use crate::bundle::unread::check_elements;
use crate::bundle::xml::parse_bool;
use crate::cipher_suites::SUPPORTED;
use crate::compile::BundleCompiler;
use crate::outside::{CallDestination, TlsChoice};
use crate::template::{MessageTemplate, TemplateSyntax, UnresolvedVariable};
use crate::variable::FlowState;

/// The header that marks a request as a probe.
const HEALTH_CHECK_ID: &str = "X-Apigee-Healthcheck-Id";
/// The default size limit of a response body that a flow reads.
const DEFAULT_MAX_RESPONSE_BYTES: u64 = 10 << 20;
/// The highest limit that a bundle can set for bodies.
const MAX_PARSE_LIMIT_BYTES: u64 = 30 << 20;

/// The response statuses that count as success.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuccessCodes(Vec<std::ops::RangeInclusive<u16>>);

impl Default for SuccessCodes {
    fn default() -> Self {
        Self(vec![100..=399])
    }
}

impl SuccessCodes {
    /// Parses a list such as `2xx, 404`. Returns `None` if a part is not a status.
    fn parse(text: &str) -> Option<Self> {
        let parts = text
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty());
        let range = |part: &str| match part.to_ascii_lowercase().strip_suffix("xx") {
            Some(hundred) => hundred
                .parse::<u16>()
                .ok()
                .filter(|class| *class < 10)
                .map(|class| class * 100..=class * 100 + 99),
            None => part.parse().ok().map(|code| code..=code),
        };
        parts.map(range).collect::<Option<_>>().map(Self)
    }

    pub fn contains(&self, status: u16) -> bool {
        self.0.iter().any(|range| range.contains(&status))
    }
}

/// The `<Properties>` of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionProperties {
    pub success: SuccessCodes,
    pub connect_timeout: Duration,
    pub idle_timeout: Duration,
    pub response_bytes: u64,
    /// Whether the client's path after the base path is appended to the target's URL.
    pub copies_path: bool,
    pub request_headers: RetainedNames,
    pub query: RetainedNames,
    pub response_headers: RetainedNames,
    pub open_callbacks: OpenCallbacks,
}

impl Default for ConnectionProperties {
    fn default() -> Self {
        Self {
            success: SuccessCodes::default(),
            connect_timeout: Duration::from_secs(3),
            idle_timeout: Duration::from_secs(55),
            response_bytes: DEFAULT_MAX_RESPONSE_BYTES,
            copies_path: true,
            request_headers: RetainedNames::default(),
            query: RetainedNames::default(),
            response_headers: RetainedNames::default(),
            open_callbacks: OpenCallbacks::default(),
        }
    }
}

/// Where a connection leads: a URL, or the servers of a load balancer.
#[derive(Debug, Clone)]
pub enum ConnectionAddress {
    Url(Box<UrlTemplate>),
    Balanced {
        balancer: Arc<LoadBalancer>,
        path: MessageTemplate,
    },
}

/// How the servers of a load balancer are probed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthMonitor {
    /// The delay between the end of a probe and the next one.
    pub interval: Duration,
    /// The time after which a probe counts as failed.
    pub timeout: Duration,
    /// The port to probe, or `None` for the server's normal port.
    pub port: Option<u16>,
    /// The request to send, or `None` to only open a connection.
    pub request: Option<ProbeRequest>,
}

/// The request of an `<HTTPMonitor>`, and the response that it expects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeRequest {
    /// The HTTP method.
    pub verb: String,
    /// The path, including any query.
    pub path: String,
    /// The request headers, which may replace `Host`.
    pub headers: Vec<(String, String)>,
    /// The body; may be empty.
    pub payload: String,
    /// Whether to use TLS, or `None` to do as calls to the server do.
    pub is_tls: Option<bool>,
    /// The statuses of a healthy server.
    pub success: Vec<u16>,
    /// Headers that the response must have.
    pub success_headers: Vec<(String, String)>,
}

/// A load balancer, and how its servers are probed.
pub type MonitoredServers = (Arc<LoadBalancer>, HealthMonitor);

/// A compiled `HTTPTargetConnection`.
#[derive(Debug, Clone)]
pub struct HttpConnection {
    pub address: ConnectionAddress,
    pub properties: ConnectionProperties,
    monitor: Option<HealthMonitor>,
    pub tls: Option<TlsSettings>,
    pub(super) authentication: Option<CallAuthentication>,
}

impl HttpConnection {
    /// Creates a connection to `url` with default settings.
    pub fn for_url(url: &str) -> Self {
        let address =
            ConnectionAddress::Url(Box::new(UrlTemplate::new(MessageTemplate::plain(url))));
        Self {
            address,
            properties: ConnectionProperties::default(),
            monitor: None,
            tls: None,
            authentication: None,
        }
    }

    /// Parses the connection. Reports a problem and returns `None` if it is invalid.
    pub fn parse(element: &XmlElement, compiler: &mut BundleCompiler<'_>) -> Option<Self> {
        check_elements(element, compiler.problems);
        let properties = parse_properties(element, compiler);
        let authentication = element
            .child("Authentication")
            .filter(|child| !child.is_blank());
        let authentication = authentication.map(|child| CallAuthentication::parse(child, compiler));
        let tls = element
            .child("SSLInfo")
            .map(|info| TlsSettings::parse(info, compiler));

        let balancer = element
            .child("LoadBalancer")
            .filter(|balancer| !balancer.is_blank());
        let address = match (element.child_text("URL"), balancer) {
            (Some(_), Some(_)) => {
                let step = compiler.step.clone();
                compiler
                    .problems
                    .error(format!("{step} has both a URL and a LoadBalancer"));
                return None;
            }
            (Some(url), None) => parse_url_address(url, compiler),
            (None, Some(balancer)) => {
                parse_load_balancer(balancer, element, tls.as_ref(), compiler)?
            }
            (None, None) => {
                let step = compiler.step.clone();
                compiler
                    .problems
                    .error_with_code("URLMissing", format!("URL is missing in Step {step}"));
                return None;
            }
        };

        let monitor = element
            .child("HealthMonitor")
            .and_then(parse_health_monitor);
        let connection = Self {
            address,
            properties,
            monitor,
            tls,
            authentication,
        };

        if let Some(reason) = element
            .child_text("URL")
            .and_then(|url| connection.refusal_for_template(url))
        {
            let line = element.child("URL").map_or(element.line, |url| url.line);
            compiler.problems.error(format!("line {line}: {reason}"));
        }
        Some(connection)
    }

    /// Returns the reason if the TLS settings forbid calling this URL.
    pub fn refusal(&self, url: &TargetUrl) -> Option<&'static str> {
        let CallDestination::Http { is_tls, host, .. } = &url.destination else {
            return None;
        };
        self.tls.as_ref()?.refusal(*is_tls, Some(host.as_str()))
    }

    /// Applies [`HttpConnection::refusal`] to a URL whose host may contain variables.
    fn refusal_for_template(&self, url: &str) -> Option<&'static str> {
        match TargetUrl::parse(url, true, None) {
            Ok(url) => self.refusal(&url),
            Err(_) if url.to_ascii_lowercase().starts_with("http://") => {
                self.tls.as_ref()?.refusal(false, None)
            }
            Err(_) => None,
        }
    }

    /// The load balancer, if its servers are probed.
    pub fn monitored(&self) -> Option<MonitoredServers> {
        let ConnectionAddress::Balanced { balancer, .. } = &self.address else {
            return None;
        };
        Some((balancer.clone(), self.monitor.clone()?))
    }

    /// Renders the TLS settings with the flow's variables.
    ///
    /// # Errors
    ///
    /// A variable has no value.
    pub fn tls(&self, state: &FlowState) -> Result<Option<TlsChoice>, UnresolvedVariable> {
        self.tls.as_ref().map(|tls| tls.render(state)).transpose()
    }
}

/// Reads a property `*.payload.parse.limit` such as `15M` or `512K`: the largest body that policies
/// read, in bytes. A number alone means MiB.
pub fn parse_limit(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(
        text.find(|letter: char| !letter.is_ascii_digit())
            .unwrap_or(text.len()),
    );
    let unit: u64 = match &*unit.trim().to_ascii_lowercase() {
        "" | "m" | "mb" => 1 << 20,
        "k" | "kb" => 1 << 10,
        _ => return None,
    };

    let size = number.parse::<u64>().ok().filter(|size| *size > 0)?;
    Some(size.saturating_mul(unit).min(MAX_PARSE_LIMIT_BYTES))
}

/// Parses a boolean property, where an empty value means `true`.
fn parse_switch(value: &str) -> Option<bool> {
    if value.is_empty() {
        Some(true)
    } else {
        parse_bool(value)
    }
}

/// Compiles a `<URL>`. A fixed URL is validated, with a warning if it is public and unencrypted.
fn parse_url_address(url: &str, compiler: &mut BundleCompiler<'_>) -> ConnectionAddress {
    let url = compiler.template_with(url, &TemplateSyntax::url());
    match url
        .as_plain()
        .map(|plain| TargetUrl::parse(plain, true, None))
    {
        Some(Ok(TargetUrl {
            destination:
                CallDestination::Http {
                    is_tls: false,
                    host,
                    ..
                },
            ..
        })) if is_public(&host) => {
            compiler
                .problems
                .warn(format!("calls to {host} are not encrypted"));
        }
        Some(Err(error)) => compiler.problems.error(error.to_string()),
        Some(Ok(_)) | None => {}
    }

    ConnectionAddress::Url(Box::new(UrlTemplate::new(url)))
}

/// Whether the name looks like a public one.
fn is_public(host: &str) -> bool {
    let is_private_suffix = |suffix: &str| {
        [
            "local",
            "internal",
            "localhost",
            "test",
            "example",
            "invalid",
        ]
        .contains(&suffix)
    };
    host.rsplit_once('.')
        .is_some_and(|(_, suffix)| !is_private_suffix(suffix))
        && host.parse::<IpAddr>().is_err()
}

fn parse_properties(
    element: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) -> ConnectionProperties {
    let mut properties = ConnectionProperties::default();
    let list = element
        .child("Properties")
        .map(|list| list.children.as_slice())
        .unwrap_or_default();
    for property in list {
        apply_property(&mut properties, property, compiler);
    }

    for (name, retained) in [
        ("request.retain.headers", &properties.request_headers),
        ("response.retain.headers", &properties.response_headers),
        ("retain.queryparams", &properties.query),
    ] {
        if retained.overrides_switch() {
            let text = format!(
                "only the names of {name} are passed on, although {name}.enabled is not false"
            );
            compiler
                .problems
                .warn(format!("line {}: {text}", element.line));
        }
    }
    properties
}

/// Applies one `<Property>`. Warns about an unknown name, and reports an invalid value.
fn apply_property(
    properties: &mut ConnectionProperties,
    property: &XmlElement,
    compiler: &mut BundleCompiler<'_>,
) {
    let name = property.attribute("name").unwrap_or_default();
    let value = property.trimmed_text();
    let milliseconds = || {
        value
            .parse()
            .ok()
            .filter(|time| *time > 0)
            .map(Duration::from_millis)
    };
    let retain = |retained: &mut RetainedNames| {
        if name.ends_with(".enabled") {
            retained.set_enabled(parse_switch(value)?);
        } else {
            retained.add(value);
        }
        Some(())
    };

    let applied = match name {
        "success.codes" => SuccessCodes::parse(value).map(|codes| properties.success = codes),
        "connect.timeout.millis" => milliseconds().map(|time| properties.connect_timeout = time),
        "io.timeout.millis" => milliseconds().map(|time| properties.idle_timeout = time),
        "response.payload.parse.limit" => {
            parse_limit(value).map(|limit| properties.response_bytes = limit)
        }
        "target.copy.pathsuffix" => {
            parse_switch(value).map(|copies| properties.copies_path = copies)
        }
        "request.retain.headers" | "request.retain.headers.enabled" => {
            retain(&mut properties.request_headers)
        }
        "response.retain.headers" | "response.retain.headers.enabled" => {
            retain(&mut properties.response_headers)
        }
        "retain.queryparams" | "retain.queryparams.enabled" => retain(&mut properties.query),
        "open.callbacks" => {
            OpenCallbacks::parse(value.split(',')).map(|open| properties.open_callbacks = open)
        }
        "" => None,
        _ => {
            compiler.problems.warn(format!(
                "line {}: the property {name} has no effect",
                property.line
            ));
            Some(())
        }
    };

    if applied.is_none() {
        compiler.problems.error(format!(
            "line {}: the property {name} cannot be {value:?}",
            property.line
        ));
    }
}

fn parse_load_balancer(
    balancer: &XmlElement,
    connection: &XmlElement,
    tls: Option<&TlsSettings>,
    compiler: &mut BundleCompiler<'_>,
) -> Option<ConnectionAddress> {
    let servers = parse_servers(balancer, tls, compiler);
    if balancer.child("Server").is_none() {
        compiler.problems.error(format!(
            "line {}: a LoadBalancer needs a Server",
            balancer.line
        ));
        return None;
    }

    let algorithm = match balancer.child_text("Algorithm").unwrap_or("RoundRobin") {
        "RoundRobin" => BalancerAlgorithm::RoundRobin,
        "Weighted" => BalancerAlgorithm::Weighted,
        "LeastConnections" => BalancerAlgorithm::LeastConnections,
        other => {
            compiler.problems.error(format!(
                "line {}: there is no algorithm {other:?}",
                balancer.line
            ));
            return None;
        }
    };

    let mut load_balancer = LoadBalancer::new(servers, algorithm);
    let number = |name: &str| {
        balancer
            .child_text(name)
            .and_then(|text| text.parse::<u32>().ok())
    };
    load_balancer.ejection.max_failures = number("MaxFailures").unwrap_or(0);
    if load_balancer.ejection.max_failures == 0 && load_balancer.servers.len() > 1 {
        compiler.problems.warn(format!(
            "line {}: without MaxFailures a server that fails stays in use",
            balancer.line
        ));
    }

    load_balancer.retries = balancer.child_flag("RetryEnabled", true);
    if let Some(unhealthy) = balancer.child("ServerUnhealthyResponse") {
        load_balancer.unhealthy_codes = unhealthy
            .children_named("ResponseCode")
            .filter_map(|code| code.trimmed_text().parse().ok())
            .collect();
    }

    load_balancer.ejection.duration = match connection
        .child("HealthMonitor")
        .and_then(parse_health_monitor)
    {
        Some(_) => Duration::MAX,
        None => number("TargetDisableSecs").map_or(load_balancer.ejection.duration, |seconds| {
            Duration::from_secs(seconds.into())
        }),
    };

    let path = compiler.template_with(
        connection.child_text("Path").unwrap_or_default(),
        &TemplateSyntax::url(),
    );
    Some(ConnectionAddress::Balanced {
        balancer: Arc::new(load_balancer),
        path,
    })
}

/// Resolves the enabled `<Server>` elements against the environment's target servers.
fn parse_servers(
    balancer: &XmlElement,
    tls: Option<&TlsSettings>,
    compiler: &mut BundleCompiler<'_>,
) -> Vec<BalancedServer> {
    let mut servers = Vec::new();
    for server in balancer.children_named("Server") {
        let name = server.attribute("name").unwrap_or_default();
        let Some(target_server) = compiler.environment.target_server(name) else {
            compiler.problems.error(format!(
                "line {}: the environment has no target server {name:?}",
                server.line
            ));
            continue;
        };

        if target_server.is_enabled && server.child_flag("IsEnabled", true) {
            let is_tls = target_server.tls.is_enabled() || tls.is_some_and(|tls| tls.is_enabled);
            if let Some(reason) =
                tls.and_then(|tls| tls.refusal(is_tls, Some(target_server.host.as_str())))
            {
                compiler
                    .problems
                    .error(format!("line {}: <Server> {name}: {reason}", server.line));
            }

            let choice = TlsChoice::merged(
                tls.map(TlsSettings::literal).as_ref(),
                target_server.tls.choice(),
            );
            if choice
                .as_ref()
                .is_some_and(|choice| choice.excluded.excludes_all())
            {
                let reason = format!("the protocols and ciphers allow no call: {SUPPORTED}");
                compiler
                    .problems
                    .error(format!("line {}: <Server> {name}: {reason}", server.line));
            }

            servers.push(BalancedServer {
                name: name.to_owned(),
                host: target_server.host.clone(),
                port: target_server.port,
                is_tls,
                tls: choice,
                weight: server
                    .child_text("Weight")
                    .and_then(|weight| weight.parse().ok())
                    .unwrap_or(1),
                is_fallback: server.child_flag("IsFallback", false),
            });
        }
    }
    servers
}

/// Parses `<HealthMonitor>`. Returns `None` if it is disabled or defines no probe.
fn parse_health_monitor(element: &XmlElement) -> Option<HealthMonitor> {
    let seconds = |element: &XmlElement, name: &str, default: u64| {
        let configured = element
            .child_text(name)
            .and_then(|text| text.parse().ok())
            .filter(|time| *time > 0);
        Duration::from_secs(configured.unwrap_or(default))
    };
    if !element.child_flag("IsEnabled", false) {
        return None;
    }

    let interval = seconds(element, "IntervalInSec", 5);
    let port = |element: &XmlElement| {
        element
            .child_text("Port")
            .and_then(|port| port.parse().ok())
            .filter(|port| *port > 0)
    };
    if let Some(tcp) = element.child("TCPMonitor") {
        let timeout = seconds(tcp, "ConnectTimeoutInSec", 10);
        return Some(HealthMonitor {
            interval,
            timeout,
            port: port(tcp),
            request: None,
        });
    }

    let http = element.child("HTTPMonitor")?;
    let empty = XmlElement::default();
    let request = http.child("Request").unwrap_or(&empty);
    let success = http.child("SuccessResponse").unwrap_or(&empty);

    let parse_headers = |element: &XmlElement| -> Vec<(String, String)> {
        let pair = |header: &XmlElement| {
            (
                header.attribute("name").unwrap_or_default().to_owned(),
                header.trimmed_text().to_owned(),
            )
        };
        element.children_named("Header").map(pair).collect()
    };
    let has_id = request.child_flag("IncludeHealthCheckIdHeader", false);
    let headers = parse_headers(request)
        .into_iter()
        .chain(has_id.then(|| (HEALTH_CHECK_ID.to_owned(), "callboard".to_owned())));
    let codes: Vec<u16> = success
        .children_named("ResponseCode")
        .filter_map(|code| code.trimmed_text().parse().ok())
        .collect();

    Some(HealthMonitor {
        interval,
        timeout: seconds(request, "SocketReadTimeoutInSec", 30),
        port: port(request),
        request: Some(ProbeRequest {
            verb: request.child_text("Verb").unwrap_or("GET").to_owned(),
            path: request.child_text("Path").unwrap_or("/").to_owned(),
            headers: headers.collect(),
            payload: request.child_text("Payload").unwrap_or_default().to_owned(),
            is_tls: request
                .child("IsSSL")
                .map(|_| request.child_flag("IsSSL", false)),
            success: if codes.is_empty() { vec![200] } else { codes },
            success_headers: parse_headers(success),
        }),
    })
}
