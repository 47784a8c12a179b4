//! The audit log of operators' changes: who has requested what, and with which outcome.
//!
//! Its lines have the target `audit`, which no log level hides (`node/src/cli/logging.rs`).
//! A change has two lines. The first is written before it begins, so a crash does not hide it. The
//! second has its status.
//!
//! Any client can cause a refusal, so those lines have a rate limit.
//!
//! A line has no token, no body, no unknown parameter, and no API key from a path.

use std::net::IpAddr;

use callboard_cluster_core::OperatorRole;
use callboard_handler::path::{RouteError, unescape};
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_util::human::ellipsize;
use http::request::Parts;
use http::{Method, StatusCode};

use super::route::{AdminPath, ApiRoute};
use crate::rights::claimed_user;

/// The parameters of the management of proxies that are logged.
const PROXY_PARAMETERS: &[&str] = &["action", "env", "name", "revision", "type", "override"];
/// The beginning of every token and session. A client may send one as its user name by mistake.
const TOKEN_PREFIX: &str = "callboard-";
/// The text that stands for a secret.
const REDACTED: &str = "(redacted)";
const MAX_USER_CHARS: usize = 100;

/// The port at which a request has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditedPort {
    Api,
    Console,
}

impl AuditedPort {
    const fn name(self) -> &'static str {
        match self {
            Self::Api => "api",
            Self::Console => "console",
        }
    }
}

/// A request for a change, before it is accepted or refused.
pub struct RequestedChange {
    port: AuditedPort,
    client: IpAddr,
    /// The name that the caller gives. It is not verified.
    user: Option<String>,
    /// The method and the URI.
    request: String,
}

impl RequestedChange {
    /// Describes a request, or returns `None` if it changes nothing in an operator's name. Call it
    /// before the credentials are removed from the request.
    pub fn for_route(
        routed: &Result<ApiRoute, RouteError>,
        head: &Parts,
        client: IpAddr,
        port: AuditedPort,
    ) -> Option<Box<Self>> {
        let parameters = logged_parameters(routed.as_ref().ok()?, &head.method)?;
        Some(Box::new(Self::new(head, parameters, client, port)))
    }

    /// Describes any request. Of its query, only the `parameters` with these names are logged.
    pub fn new(head: &Parts, parameters: &[&str], client: IpAddr, port: AuditedPort) -> Self {
        let user = claimed_user(&head.headers).map(|user| {
            if user.starts_with(TOKEN_PREFIX) {
                REDACTED.to_owned()
            } else {
                ellipsize(&user, MAX_USER_CHARS)
            }
        });

        let path = redact_api_key(head.uri.path());
        let query = filter_query(head.uri.query().unwrap_or_default(), parameters);
        let separator = if query.is_empty() { "" } else { "?" };
        Self {
            port,
            client,
            user,
            request: format!("{} {path}{separator}{query}", head.method),
        }
    }

    /// Logs that the change begins. `role` is that of the caller's token.
    pub fn accept(self: Box<Self>, role: Option<OperatorRole>) -> RunningChange {
        let change = RunningChange {
            requested: self,
            role,
            status: None,
        };
        change.log("an operator asks for a change");
        change
    }

    /// Logs that the change is refused, unless `limiter` suppresses the line.
    pub fn refuse(&self, status: StatusCode, limiter: &RepeatedLine) {
        if let Some(suppressed) = limiter.record() {
            tracing::info!(
                target: "audit",
                port = self.port.name(),
                client = %self.client,
                user = self.user,
                request = self.request,
                status = status.as_u16(),
                suppressed,
                "refused a change"
            );
        }
    }
}

/// A change in progress. Its second line is written on drop.
pub struct RunningChange {
    requested: Box<RequestedChange>,
    role: Option<OperatorRole>,
    status: Option<StatusCode>,
}

impl RunningChange {
    /// Logs the status of the response.
    pub fn finish(mut self, status: StatusCode) {
        self.status = Some(status);
    }

    fn log(&self, message: &str) {
        let requested = &self.requested;
        tracing::info!(
            target: "audit",
            port = requested.port.name(),
            client = %requested.client,
            token = self.role.map_or("none", OperatorRole::name),
            user = requested.user,
            request = requested.request,
            status = self.status.map(|status| status.as_u16()),
            "{message}"
        );
    }
}

impl Drop for RunningChange {
    fn drop(&mut self) {
        self.log(match self.status {
            Some(_) => "a change has ended",
            None => "the caller of a change has left, and its outcome is unknown",
        });
    }
}

/// Returns the names of the parameters to log, or `None` if the request is not audited.
fn logged_parameters(route: &ApiRoute, method: &Method) -> Option<&'static [&'static str]> {
    let is_change = method != Method::GET;
    match route {
        ApiRoute::Admin(AdminPath {
            route: Ok(route), ..
        }) => route.rules().audited.then(|| route.parameter_names()),
        ApiRoute::Admin(AdminPath { route: Err(_), .. }) => is_change.then_some(&[]),
        ApiRoute::Ingress(_) => is_change.then_some(PROXY_PARAMETERS),
        ApiRoute::Block(_)
        | ApiRoute::Unsupported(_)
        | ApiRoute::Metadata
        | ApiRoute::MetadataKey { .. }
        | ApiRoute::Healthz
        | ApiRoute::HealthzOutbound
        | ApiRoute::Shutdown
        | ApiRoute::Registry
        | ApiRoute::Invoke
        | ApiRoute::NotFound => None,
    }
}

/// Hides the segment after `keys`. In the management of proxies, that is an API key.
fn redact_api_key(path: &str) -> String {
    let mut follows_keys = false;
    let segments = path.split('/').map(|segment| {
        if segment.is_empty() {
            return segment;
        }

        let is_keys = unescape("path", segment).is_ok_and(|name| name == "keys");
        let is_secret = std::mem::replace(&mut follows_keys, is_keys);
        if is_secret && !is_keys {
            REDACTED
        } else {
            segment
        }
    });
    segments.collect::<Vec<_>>().join("/")
}

/// Keeps the parameters with these names. Any other may be a password that is sent by mistake.
fn filter_query(query: &str, names: &[&str]) -> String {
    let is_known = |pair: &&str| {
        let name = pair.split('=').next().unwrap_or_default();
        unescape("query", name).is_ok_and(|name| names.contains(&&*name))
    };
    query
        .split('&')
        .filter(is_known)
        .collect::<Vec<_>>()
        .join("&")
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use base64::Engine;
    use base64::prelude::BASE64_STANDARD;
    use callboard_admin::{AdminRoute, BASE_PATH};
    use http::Request;

    use super::*;
    use crate::http::route::route;

    fn describe(method: &str, uri: &str, user: &str) -> Option<Box<RequestedChange>> {
        let credentials = BASE64_STANDARD.encode(format!("{user}:secret"));
        let request = Request::builder()
            .method(method)
            .uri(uri)
            .header("authorization", format!("Basic {credentials}"));
        let (head, ()) = request.body(()).unwrap().into_parts();

        let routed = route(&head.method, head.uri.path());
        RequestedChange::for_route(&routed, &head, Ipv4Addr::LOCALHOST.into(), AuditedPort::Api)
    }

    #[test]
    fn every_route_that_changes_something_is_audited() {
        let only_read = [AdminRoute::ReadBackupRows, AdminRoute::ReadBackupChanges];
        // It changes nothing outside of a test cluster, whose log is a part of the test's output.
        let only_in_tests = AdminRoute::AdvanceClock;
        for route in AdminRoute::ALL {
            let uri = format!("{BASE_PATH}{}", route.path().replace(['{', '}'], ""));
            let is_change = route.method() != Method::GET
                && !only_read.contains(route)
                && *route != only_in_tests;
            let change = describe(route.method().as_str(), &uri, "ann");
            assert_eq!(change.is_some(), is_change, "{route:?}");
        }

        for (method, uri, is_audited) in [
            ("POST", "/cluster/v1/unknown", true),
            ("POST", "/v1/o/callboard/apis", true),
            ("DELETE", "/v1/organizations/callboard/developers/ann", true),
            ("GET", "/v1/o/callboard/apps", false),
            ("POST", "/v1.0/state/statestore", false),
        ] {
            assert_eq!(describe(method, uri, "ann").is_some(), is_audited, "{uri}");
        }
    }

    #[test]
    fn a_line_says_what_is_changed_and_has_no_secret() {
        for (uri, logged) in [
            (
                "/cluster/v1/remove?node=1f&wait=2",
                "/cluster/v1/remove?node=1f&wait=2",
            ),
            (
                "/cluster/v1/remove?%6eode=1f&token=secret",
                "/cluster/v1/remove?%6eode=1f",
            ),
            ("/cluster/v1/unknown?password=secret", "/cluster/v1/unknown"),
            ("http://ann:secret@host/cluster/v1/keys", "/cluster/v1/keys"),
            (
                "/v1/o/callboard/developers/ann/apps/a/keys/secret?action=revoke&key=secret",
                "/v1/o/callboard/developers/ann/apps/a/keys/(redacted)?action=revoke",
            ),
            (
                "/v1/o/callboard/developers/ann/apps/keys/%6beys//secret/apiproducts/p",
                "/v1/o/callboard/developers/ann/apps/keys/%6beys//(redacted)/apiproducts/p",
            ),
        ] {
            let change = describe("POST", uri, "ann").unwrap();
            assert_eq!(change.request, format!("POST {logged}"));
            assert_eq!(change.user.as_deref(), Some("ann"));
        }

        let change = describe("POST", "/cluster/v1/keys", "callboard-operator-secret").unwrap();
        assert_eq!(change.user.as_deref(), Some(REDACTED));
    }
}
