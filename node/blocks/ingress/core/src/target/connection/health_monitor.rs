//! Parses the `<HealthMonitor>` of a connection, which says how the servers of its load balancer
//! are probed. Probes eject a server that has failed, and readmit it when it has recovered.

use std::time::Duration;

use crate::bundle::XmlElement;

/// The header that marks a request as a probe.
const HEALTH_CHECK_ID: &str = "X-Apigee-Healthcheck-Id";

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

/// Parses `<HealthMonitor>`. Returns `None` if it is disabled or defines no probe.
pub(super) fn parse_health_monitor(element: &XmlElement) -> Option<HealthMonitor> {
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
    let mut headers = parse_headers(request);
    if request.child_flag("IncludeHealthCheckIdHeader", false) {
        headers.push((HEALTH_CHECK_ID.to_owned(), "callboard".to_owned()));
    }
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
            headers,
            payload: request.child_text("Payload").unwrap_or_default().to_owned(),
            is_tls: request
                .child("IsSSL")
                .map(|_| request.child_flag("IsSSL", false)),
            success: if codes.is_empty() { vec![200] } else { codes },
            success_headers: parse_headers(success),
        }),
    })
}
