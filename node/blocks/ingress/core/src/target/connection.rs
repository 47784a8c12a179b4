//! Parses Apigee's `HTTPTargetConnection`, which says how a ServiceCallout or a TargetEndpoint
//! reaches its server: by a URL or a load balancer, and with which TLS settings and token.
//!
//! `properties` parses timeouts and limits, and `health_monitor` the probes of a load balancer.

mod health_monitor;
mod properties;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::TargetUrl;
use super::authentication::CallAuthentication;
use super::balancer::{BalancedServer, BalancerAlgorithm, LoadBalancer};
use super::tls::TlsSettings;
use super::url_template::UrlTemplate;
use crate::bundle::XmlElement;
use crate::bundle::unread::check_elements;
use crate::cipher_suites::SUPPORTED;
use crate::compile::BundleCompiler;
use crate::outside::{CallDestination, TlsChoice};
use crate::template::{MessageTemplate, TemplateSyntax, UnresolvedVariable};
use crate::variable::FlowState;
use health_monitor::parse_health_monitor;
pub use health_monitor::{HealthMonitor, ProbeRequest};
use properties::parse_properties;
pub use properties::{ConnectionProperties, SuccessCodes, parse_limit};

/// Where a connection leads: a URL, or the servers of a load balancer.
#[derive(Debug, Clone)]
pub enum ConnectionAddress {
    Url(Box<UrlTemplate>),
    Balanced {
        balancer: Arc<LoadBalancer>,
        path: MessageTemplate,
    },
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
                let step = compiler.policy_name.clone();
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
                let step = compiler.policy_name.clone();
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
            .and_then(|url| connection.tls_refusal_for_template(url))
        {
            let line = element.child("URL").map_or(element.line, |url| url.line);
            compiler.problems.error(format!("line {line}: {reason}"));
        }
        Some(connection)
    }

    /// Returns the reason if the TLS settings forbid calling this URL.
    pub fn tls_refusal(&self, url: &TargetUrl) -> Option<&'static str> {
        let CallDestination::Http { is_tls, host, .. } = &url.destination else {
            return None;
        };
        self.tls.as_ref()?.refusal(*is_tls, Some(host.as_str()))
    }

    /// Applies [`HttpConnection::tls_refusal`] to a URL whose host may contain variables.
    fn tls_refusal_for_template(&self, url: &str) -> Option<&'static str> {
        let is_trusted = true;
        match TargetUrl::parse(url, is_trusted, None) {
            Ok(url) => self.tls_refusal(&url),
            Err(_) if url.to_ascii_lowercase().starts_with("http://") => {
                let (is_tls, unknown_host) = (false, None);
                self.tls.as_ref()?.refusal(is_tls, unknown_host)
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

/// Compiles a `<URL>`. A fixed URL is validated, with a warning if it is public and unencrypted.
fn parse_url_address(url: &str, compiler: &mut BundleCompiler<'_>) -> ConnectionAddress {
    let url = compiler.template_with(url, &TemplateSyntax::url());
    let is_trusted = true;
    match url
        .as_plain()
        .map(|plain| TargetUrl::parse(plain, is_trusted, None))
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

    let monitor = connection
        .child("HealthMonitor")
        .and_then(parse_health_monitor);
    if monitor.is_some() {
        // Only a successful probe readmits an ejected server.
        load_balancer.ejection.duration = Duration::MAX;
    } else if let Some(seconds) = number("TargetDisableSecs") {
        load_balancer.ejection.duration = Duration::from_secs(seconds.into());
    }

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
