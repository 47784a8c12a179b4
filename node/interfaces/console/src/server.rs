//! The console's HTTP server: security headers, static files, login, and the frame around each
//! page.
//!
//! The console has no rights of its own: it passes the user's credentials to the cluster API. Each
//! form carries the *page token*, which protects against cross-site requests (see `guard`).

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use askama::Template;
use callboard_admin::client::AdminClient;
use callboard_admin::cluster::{ConsoleEntry, ConsoleRole};
use callboard_admin::requests::GetConsole;
use callboard_base::held::{BodyOrigin, HeldMemory, SMALL_BODY};
use callboard_http::body::{self, Body};
use callboard_http::error::{json, no_content, text};
use callboard_http::server::{RequestHandler, ResponseFuture, ServedResponse};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, LOCATION};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;

use crate::forms::FormValues;
use crate::guard::OriginGuard;
use crate::pages::{self, NavigationLink, SECTIONS};
use crate::submissions::RecentSubmissions;
use crate::view::{ConsolePage, markup};
use crate::visit::{ACTION_TIMEOUT, ConsoleBackend, PageVisit, READ_TIMEOUT};
use crate::{actions, downloads, words};

/// The maximum size of a form's body. Before a login it is [`SMALL_BODY`].
const MAX_FORM_BYTES: u64 = 4 << 20;

/// The headers of every response. The content security policy allows only the console's own files:
/// no inline script or style.
const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src \
         'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
    ("vary", "authorization"),
];

/// The static files, as path, content type and content.
const STATIC_FILES: [(&str, &str, &str); 3] = [
    (
        "/console.css",
        "text/css; charset=utf-8",
        include_str!("../assets/console.css"),
    ),
    (
        "/console.js",
        "text/javascript; charset=utf-8",
        include_str!("../assets/console.js"),
    ),
    (
        "/icon.svg",
        "image/svg+xml",
        include_str!("../assets/icon.svg"),
    ),
];

/// Handles the requests on the console's port. Clones share their state.
#[derive(Clone)]
pub struct ConsoleServer {
    backend: Arc<dyn ConsoleBackend>,
    guard: Arc<OriginGuard>,
    submissions: Arc<RecentSubmissions>,
    /// The client of this connection.
    client: IpAddr,
}

impl RequestHandler for ConsoleServer {
    fn handle(&self, request: Request<Incoming>) -> ResponseFuture<'_> {
        Box::pin(async move {
            let (head, incoming) = request.into_parts();
            let body = Body::incoming(incoming, head.version, MAX_FORM_BYTES);
            self.respond(head, body).await.map(ServedResponse::from)
        })
    }

    fn for_client(&self, client: SocketAddr) -> Self {
        Self {
            client: client.ip().to_canonical(),
            ..self.clone()
        }
    }
}

impl ConsoleServer {
    /// Creates a server with a random page token.
    ///
    /// `allowed_hosts` lists the host names, besides the machine's own, under which a browser on
    /// this machine may reach the console.
    pub fn new(backend: Arc<dyn ConsoleBackend>, allowed_hosts: &[String]) -> Self {
        let guard = OriginGuard::new(allowed_hosts, format!("{:032x}", rand::random::<u128>()));
        Self {
            backend,
            guard: Arc::new(guard),
            submissions: Arc::default(),
            client: Ipv4Addr::LOCALHOST.into(),
        }
    }

    async fn respond(&self, mut head: Parts, body: Body) -> Response<Body> {
        let site_refusal = self.guard.refusal(self.client, &mut head);
        let refusal = site_refusal
            .map(|refusal| refusal.to_string())
            .or_else(|| self.backend.refusal().map(str::to_owned));
        let mut response = match (refusal, self.parse_visit(&head)) {
            (Some(refusal), _) => text(StatusCode::FORBIDDEN, refusal),
            (None, None) => text(StatusCode::BAD_REQUEST, "the query has an invalid escape"),
            (None, Some(visit)) if head.method == Method::GET || head.method == Method::HEAD => {
                handle_get(visit, &head.headers).await
            }
            (None, Some(visit)) if head.method == Method::POST => {
                self.handle_post(visit, &head.headers, body).await
            }
            (None, Some(_)) => text(
                StatusCode::METHOD_NOT_ALLOWED,
                "the console takes GET and POST",
            ),
        };

        let status = response.status();
        let is_refused = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        if head.method == Method::POST && is_refused {
            self.backend.audit_refused_form(self.client, &head, status);
        }

        for (name, value) in HEADERS {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }
        response
    }

    /// Builds the context of a request. Returns `None` if the query has an invalid escape.
    fn parse_visit(&self, head: &Parts) -> Option<PageVisit> {
        let names = [AUTHORIZATION, HeaderName::from_static("dapr-api-token")];
        let credentials = names
            .into_iter()
            .filter_map(|name| Some((name.clone(), head.headers.get(&name)?.clone())));
        Some(PageVisit {
            backend: self.backend.clone(),
            client: self.client,
            credentials: credentials.collect(),
            timeout: READ_TIMEOUT,
            path: head.uri.path().to_owned(),
            query: FormValues::parse(head.uri.query().unwrap_or_default())?,
            page_token: self.guard.page_token().to_owned(),
            entry: ConsoleEntry::default(),
        })
    }

    /// Checks the origin of a submitted form, then logs the user in or runs the form's action.
    async fn handle_post(
        &self,
        mut visit: PageVisit,
        headers: &HeaderMap,
        body: Body,
    ) -> Response<Body> {
        let entry = visit.request(GetConsole::default()).await;
        let entry =
            entry.map_err(|refusal| text(refusal.status, words::sentence(&refusal.message)));
        let (limit, origin) = match entry {
            Ok(_) => (MAX_FORM_BYTES, BodyOrigin::Own),
            Err(_) => (SMALL_BODY, BodyOrigin::External),
        };

        // The form counts until its action has ended.
        let memory = HeldMemory::for_unread_body(origin);
        let body = match body.counted(memory.clone()).collect(limit).await {
            Ok(body) => body,
            Err(error) => {
                return match entry {
                    Err(refusal) if matches!(error, body::Error::TooLarge) => refusal,
                    Ok(_) | Err(_) => text(error.status(), error.to_string()),
                };
            }
        };
        let Some(mut form) = std::str::from_utf8(&body).ok().and_then(FormValues::parse) else {
            return text(StatusCode::BAD_REQUEST, "the form is not valid");
        };

        // Only the holder of a session can name it, so this works from a page of any age.
        if visit.path == "/logout" {
            self.backend.log_out(form.get("session"));
            return json("{}".to_owned());
        }

        let token = form.0.remove("page-token").unwrap_or_default();
        if !self.guard.admits_change(headers, &token) {
            return text(
                StatusCode::FORBIDDEN,
                "This page is too old, or is not of this console. Load it again.",
            );
        }

        if visit.path == "/login" {
            return match self.backend.log_in(form.get("secret").trim()) {
                Some(session) => json(serde_json::json!({ "session": session }).to_string()),
                None => text(StatusCode::UNAUTHORIZED, "this token or link is not valid"),
            };
        }

        match entry {
            Ok(entry) => visit.entry = entry,
            Err(refusal) => return refusal,
        }

        visit.timeout = ACTION_TIMEOUT;
        let (status, page) = actions::run(&visit, form, &self.submissions).await;
        page_response(status, &visit, &page)
    }
}

/// Serves a static file, a download or a page. A user whom the cluster API does not accept gets the
/// login page.
async fn handle_get(mut visit: PageVisit, headers: &HeaderMap) -> Response<Body> {
    if let Some((_, content_type, content)) = STATIC_FILES
        .into_iter()
        .find(|(path, ..)| *path == visit.path)
    {
        return content_response(StatusCode::OK, content_type, Body::full(content));
    }
    if visit.path == "/favicon.ico" {
        return no_content();
    }

    match visit.request(GetConsole::default()).await {
        Ok(entry) => visit.entry = entry,
        Err(refusal)
            if refusal.status == StatusCode::UNAUTHORIZED
                || refusal.status == StatusCode::FORBIDDEN =>
        {
            // This is not an error for a browser. The console uses no cookies, so a browser gets
            // the login page before every page. Its JavaScript then fetches the page again with the
            // stored session.
            let accepted = headers
                .get(ACCEPT)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default();
            let status = if accepted.contains("text/html") {
                StatusCode::OK
            } else {
                refusal.status
            };
            return html(
                status,
                &LoginDocument {
                    page_token: &visit.page_token,
                },
            );
        }
        Err(refusal) => return text(refusal.status, refusal.message),
    }

    if visit.path == "/login" {
        let mut response = text(StatusCode::SEE_OTHER, "no login is needed");
        response
            .headers_mut()
            .insert(LOCATION, HeaderValue::from_static("/"));
        return response;
    }

    if visit.path == downloads::PAYLOAD_PATH {
        return downloads::serve_payload(&visit).await;
    }

    match pages::build_page(&visit).await {
        Some(page) => page_response(StatusCode::OK, &visit, &page),
        None => page_response(StatusCode::NOT_FOUND, &visit, &pages::not_found()),
    }
}

#[derive(Template)]
#[template(path = "login.html")]
struct LoginDocument<'a> {
    page_token: &'a str,
}

#[derive(Template)]
#[template(path = "page.html")]
struct PageDocument<'a> {
    page_token: &'a str,
    page: &'a ConsolePage,
    entry: &'a ConsoleEntry,
    /// The user's role, or empty if the cluster requires no tokens.
    role: &'static str,
    links: Vec<NavigationLink>,
}

/// Renders a page inside the frame that holds the navigation.
fn page_response(status: StatusCode, visit: &PageVisit, page: &ConsolePage) -> Response<Body> {
    let role = match visit.entry.role {
        Some(ConsoleRole::Operator) => "Operator",
        Some(ConsoleRole::Reader) => "Reader",
        None => "",
    };
    let links = SECTIONS
        .map(|link| NavigationLink {
            is_current: link.path == page.section,
            ..link
        })
        .to_vec();

    html(
        status,
        &PageDocument {
            page_token: &visit.page_token,
            page,
            entry: &visit.entry,
            role,
            links,
        },
    )
}

fn html(status: StatusCode, document: &impl Template) -> Response<Body> {
    content_response(
        status,
        "text/html; charset=utf-8",
        Body::full(markup(document).to_string()),
    )
}

fn content_response(status: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests;
