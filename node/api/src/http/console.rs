//! What the console needs of a node: the way to the cluster API inside the process, and its logins.
//!
//! A login link has a *ticket*, which works once, at the node that has made it. The console exchanges a ticket or a
//! token for a *session*. So the lasting token is never in a URL, and a browser does not store it. A session works only
//! at the port of a console. It is signed with the secret of the tokens: it outlives a restart of the node, and ends
//! when the tokens are replaced.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use callboard_admin::cluster::{ConsoleEntry, ConsoleRole};
use callboard_base::clock;
use callboard_cluster::operators::OperatorRole;
use callboard_config::PortPurpose;
use callboard_console::{BackendAnswer, ConsoleBackend};
use callboard_http::body::Body;
use callboard_http::error::{json as json_answer, text};
use callboard_http::server::ConnectionTransport;
use callboard_invoke::target;
use callboard_machine::meta::OperatorSecret;
use callboard_network::mtls::authority::derived;
use http::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, HOST, LOCATION};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use parking_lot::Mutex;

use super::HttpApiInner;
use super::query::QueryParameters;
use crate::context::NodeContext;
use crate::rights::{credentials, same};

const TICKET_SECONDS: i64 = 5 * 60;
const SESSION_SECONDS: i64 = 12 * 60 * 60;
/// How many unused tickets a node keeps for each role. A further one replaces the oldest.
const MAX_TICKETS: usize = 64;
const SESSION: &str = "callboard-session-";

/// The console's way to the cluster API.
pub(super) struct ConsoleGateway(pub Arc<HttpApiInner>);

impl ConsoleGateway {
    fn secret(&self) -> Option<OperatorSecret> {
        *self.0.middleware.admission.tokens.of_operators.borrow()
    }

    /// Replaces a session by the token of its role, and removes one that is not valid.
    fn exchange_session(&self, request: &mut Request<Body>) {
        let Some(session) = credentials(request.headers(), "Bearer").filter(|given| given.starts_with(SESSION)) else {
            return;
        };
        let token = self.secret().and_then(|secret| {
            let role = role_of_session(&secret, session, clock::wall().as_secs())?;
            HeaderValue::try_from(format!("Bearer {}", role.token(&secret))).ok()
        });
        request.headers_mut().remove(AUTHORIZATION);
        if let Some(token) = token {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
    }
}

impl ConsoleBackend for ConsoleGateway {
    fn send(&self, client: IpAddr, mut request: Request<Body>) -> BackendAnswer<'_> {
        self.exchange_session(&mut request);
        let inner = &self.0;
        Box::pin(
            inner
                .middleware
                .serve_console(request, client, move |routed, request| inner.dispatch(routed, client, request)),
        )
    }

    fn log_in(&self, given: &str) -> Option<String> {
        let (secret, now) = (self.secret()?, clock::wall().as_secs());
        let of_token =
            OperatorRole::ALL.into_iter().find(|role| same(given.as_bytes(), role.token(&secret).as_bytes()));
        let role = of_token.or_else(|| self.0.node.login_tickets.redeem(given, &secret, now))?;
        Some(session(&secret, role, now.saturating_add(SESSION_SECONDS)))
    }
}

/// `ends`: seconds since 1970.
fn session(secret: &OperatorSecret, role: OperatorRole, ends: i64) -> String {
    let signature = derived(&secret.secret, &format!("console session of {} until {ends}", role.name()));
    format!("{SESSION}{ends}-{}", URL_SAFE_NO_PAD.encode(signature))
}

fn role_of_session(secret: &OperatorSecret, given: &str, now: i64) -> Option<OperatorRole> {
    let ends: i64 = given.strip_prefix(SESSION)?.split_once('-')?.0.parse().ok()?;
    let is_signed = |role: &OperatorRole| same(given.as_bytes(), session(secret, *role, ends).as_bytes());
    OperatorRole::ALL.into_iter().find(is_signed).filter(|_| now < ends)
}

/// The tickets of login links that have not been used.
#[derive(Default)]
pub struct LoginTickets(Mutex<VecDeque<LoginTicket>>);

struct LoginTicket {
    text: String,
    role: OperatorRole,
    /// The ticket ends when the tokens are replaced.
    secret: OperatorSecret,
    ends: i64,
}

impl LoginTickets {
    fn issue(&self, role: OperatorRole, secret: OperatorSecret, now: i64) -> String {
        let text = format!("{:032x}", rand::random::<u128>());
        let mut tickets = self.0.lock();
        if tickets.iter().filter(|ticket| ticket.role == role).count() >= MAX_TICKETS
            && let Some(oldest) = tickets.iter().position(|ticket| ticket.role == role)
        {
            tickets.remove(oldest);
        }
        tickets.push_back(LoginTicket { text: text.clone(), role, secret, ends: now.saturating_add(TICKET_SECONDS) });
        text
    }

    fn redeem(&self, given: &str, secret: &OperatorSecret, now: i64) -> Option<OperatorRole> {
        let mut tickets = self.0.lock();
        let at = tickets.iter().position(|ticket| same(given.as_bytes(), ticket.text.as_bytes()))?;
        let ticket = tickets.remove(at)?;
        (now < ticket.ends && ticket.secret == *secret).then_some(ticket.role)
    }
}

/// Answers `GET console`. `role`: that of the caller's token.
pub fn entry(node: &NodeContext, query: &QueryParameters, role: Option<OperatorRole>) -> Response<Body> {
    let secret = *node.cluster.operator_tokens.watch().borrow();
    let wanted = role.zip(secret).filter(|_| node.ports.console.is_some() && query.get("login") == Some("true"));
    let entry = ConsoleEntry {
        port: node.ports.console,
        local_only: !node.config.is_reachable(PortPurpose::Console),
        tls: node.config.api_tls.is_some(),
        node: node.config.node_name.clone(),
        cluster: node.config.cluster.clone(),
        role: role.map(|role| match role {
            OperatorRole::Reader => ConsoleRole::Reader,
            OperatorRole::Operator => ConsoleRole::Operator,
        }),
        ticket: wanted.map(|(role, secret)| node.login_tickets.issue(role, secret, clock::wall().as_secs())),
    };
    json_answer(serde_json::to_string(&entry).unwrap_or_default())
}

/// Sends a browser that asks the API's port for `/`, and names no app, to the console on `port`.
pub fn redirect(head: &Parts, port: Option<u16>) -> Option<Response<Body>> {
    if head.uri.path() != "/" || head.method != Method::GET || target::names_app(&head.headers) {
        return None;
    }
    head.headers.get(ACCEPT)?.to_str().ok().filter(|accepted| accepted.contains("text/html"))?;
    let asked: Authority = head.headers.get(HOST)?.to_str().ok()?.parse().ok()?;
    let scheme = match head.extensions.get::<ConnectionTransport>() {
        Some(ConnectionTransport::Tls | ConnectionTransport::Exposed) => "https",
        Some(ConnectionTransport::Clear) | None => "http",
    };
    let address = format!("{scheme}://{}:{}/", asked.host(), port?);
    let mut response = text(StatusCode::FOUND, format!("The console is {address}\n"));
    response.headers_mut().insert(LOCATION, HeaderValue::try_from(address).ok()?);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Some(response)
}

#[cfg(test)]
mod tests {
    use callboard_machine::meta::ClusterSecret;

    use super::*;

    const SECRET: OperatorSecret = OperatorSecret { version: 1, secret: ClusterSecret([7; 32]) };
    const ROTATED: OperatorSecret = OperatorSecret { version: 2, secret: ClusterSecret([8; 32]) };

    #[test]
    fn a_session_has_its_role_until_it_ends_or_the_tokens_are_replaced() {
        for role in OperatorRole::ALL {
            let given = session(&SECRET, role, 100);
            assert_eq!(role_of_session(&SECRET, &given, 99), Some(role));
            assert_eq!(role_of_session(&SECRET, &given, 100), None);
            assert_eq!(role_of_session(&ROTATED, &given, 99), None);
            assert_eq!(role_of_session(&SECRET, &given.replacen("100", "900", 1), 99), None);
        }
    }

    #[test]
    fn a_ticket_works_once_and_only_for_a_short_time() {
        let tickets = LoginTickets::default();
        let [once, late, old] = [(); 3].map(|()| tickets.issue(OperatorRole::Operator, SECRET, 0));
        // A reader cannot push the tickets of operators out.
        for _ in 0..2 * MAX_TICKETS {
            tickets.issue(OperatorRole::Reader, SECRET, 0);
        }
        assert_eq!(tickets.0.lock().len(), 3 + MAX_TICKETS);
        assert_eq!(tickets.redeem(&once, &SECRET, 1), Some(OperatorRole::Operator));
        assert_eq!(tickets.redeem(&once, &SECRET, 1), None);
        assert_eq!(tickets.redeem(&late, &SECRET, TICKET_SECONDS), None);
        assert_eq!(tickets.redeem(&old, &ROTATED, 1), None);
        assert_eq!(tickets.redeem("", &SECRET, 1), None);
    }

    #[test]
    fn only_a_browser_that_names_no_app_is_sent_to_the_console() {
        let browser = ("accept", "text/html,*/*");
        for (path, header, expected) in [
            ("/", browser, Some("http://[::1]:9640/")),
            ("/orders", browser, None),
            ("/", ("accept", "*/*"), None),
            ("/", ("dapr-app-id", "shop"), None),
        ] {
            let request = Request::get(path).header("host", "[::1]:3500").header(header.0, header.1);
            let (head, ()) = request.header(browser.0, browser.1).body(()).unwrap().into_parts();
            let location = redirect(&head, Some(9640)).map(|response| response.headers()[LOCATION].clone());
            assert_eq!(location, expected.map(HeaderValue::from_static), "{path} {header:?}");
            assert!(redirect(&head, None).is_none());
        }
    }
}
