//! The context of one console request, through which pages call the cluster API as the user.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_admin::client::{AdminCallError, AdminClient};
use callboard_admin::cluster::{ConsoleEntry, ConsoleRole};
use callboard_admin::parameters::InvalidParameter;
use callboard_admin::{AdminRight, EncodedRequest};
use callboard_base::clock;
use callboard_http::body::Body;
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::forms::{ConsoleAction, FormValues};
use crate::view::{ActionForm, Markup, Tone, inline, inline_with_tooltip, link, notice};
use crate::words;

/// How long a page waits for one response.
pub const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an action waits for its response. This exceeds the default time that an actor call may
/// wait and run.
pub const ACTION_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum size of a response from the cluster API.
const MAX_RESPONSE_BYTES: u64 = 64 << 20;
/// The characters to percent-encode: all but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A future that resolves to the response of the cluster API.
pub type BackendResponse<'a> = Pin<Box<dyn Future<Output = Response<Body>> + Send + 'a>>;

/// The node behind a console.
pub trait ConsoleBackend: Send + Sync + 'static {
    /// Handles a request under `/cluster/v1/` with the rights of its token or session, as if
    /// `client` had sent it.
    fn send(&self, client: IpAddr, request: Request<Body>) -> BackendResponse<'_>;

    /// Returns why this node serves no console, or `None` if it does.
    fn refusal(&self) -> Option<&str>;

    /// Writes a refused form or login to the audit log.
    fn audit_refused_form(&self, client: IpAddr, head: &Parts, status: StatusCode);

    /// Exchanges a token or the ticket of a login link for a session. Returns `None` if the secret
    /// is invalid.
    fn log_in(&self, secret: &str) -> Option<String>;

    /// Ends a session.
    fn log_out(&self, session: &str);
}

/// The reason why a request to the cluster API failed.
#[derive(Debug, Clone)]
pub struct ApiRefusal {
    pub status: StatusCode,
    pub message: String,
}

impl ApiRefusal {
    fn unavailable(reason: impl ToString) -> Self {
        Self {
            status: StatusCode::SERVICE_UNAVAILABLE,
            message: reason.to_string(),
        }
    }

    /// Renders the notice that replaces the missing part of a page.
    pub fn notice(&self) -> Markup {
        notice(
            Tone::Warn,
            "This part cannot be shown.",
            inline("", words::sentence(&self.message)),
        )
    }
}

impl From<AdminCallError> for ApiRefusal {
    fn from(error: AdminCallError) -> Self {
        match error {
            AdminCallError::Refused(refusal) => Self {
                status: refusal.status,
                message: refusal.message,
            },
            other @ (AdminCallError::Unwritable(_) | AdminCallError::Unreadable(_)) => {
                Self::unavailable(other)
            }
        }
    }
}

impl From<InvalidParameter> for ApiRefusal {
    fn from(error: InvalidParameter) -> Self {
        Self {
            status: StatusCode::BAD_REQUEST,
            message: error.to_string(),
        }
    }
}

pub type ApiResult<T> = Result<T, ApiRefusal>;

/// Builds the URL of a page, omitting parameters with empty values.
pub fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    let non_empty = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query: Vec<String> = non_empty
        .map(|(name, value)| format!("{}={}", percent_encode(name), percent_encode(value)))
        .collect();
    if query.is_empty() {
        path.to_owned()
    } else {
        format!("{path}?{}", query.join("&"))
    }
}

pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// One request to the console. It also acts as a cluster API client with the user's credentials.
pub struct PageVisit {
    pub backend: Arc<dyn ConsoleBackend>,
    pub client: IpAddr,
    /// The headers with the user's token or session.
    pub credentials: HeaderMap,
    /// The timeout of each request to the cluster API.
    pub timeout: Duration,
    pub path: String,
    pub query: FormValues,
    /// The CSRF token that each form carries.
    pub page_token: String,
    /// The node, and the user's role. It is empty until the cluster API has accepted the user.
    pub entry: ConsoleEntry,
}

impl AdminClient for PageVisit {
    type Error = ApiRefusal;

    async fn exchange(&self, encoded: EncodedRequest) -> ApiResult<Response<Bytes>> {
        let mut request = Request::new(Body::full(encoded.body));
        *request.uri_mut() = encoded
            .target
            .parse::<http::Uri>()
            .map_err(ApiRefusal::unavailable)?;
        *request.method_mut() = encoded.method;
        *request.headers_mut() = self.credentials.clone();

        let limit = self.timeout;
        let timeout_error = |_| {
            ApiRefusal::unavailable(format!(
                "the cluster has not answered within {} s",
                limit.as_secs()
            ))
        };
        let response = tokio::time::timeout(limit, self.backend.send(self.client, request))
            .await
            .map_err(timeout_error)?;

        let (head, body) = response.into_parts();
        let body = body
            .collect(MAX_RESPONSE_BYTES)
            .await
            .map_err(ApiRefusal::unavailable)?;
        Ok(Response::from_parts(head, body))
    }
}

impl PageVisit {
    /// Whether the user's role permits changes.
    pub fn may_change(&self) -> bool {
        self.entry.role != Some(ConsoleRole::Reader)
    }

    /// Creates the form that sends `request`.
    ///
    /// The form's fields fill in the parameters that are empty or missing. The form is omitted for
    /// a user without the right that the route requires.
    pub fn form<R: ConsoleAction>(&self, request: &R, button: &str) -> ActionForm {
        let query = serde_urlencoded::to_string(request)
            .expect("a request has only texts, numbers and flags");
        let form = ActionForm::post(
            R::NAME,
            format!("/do/{}?{query}", R::NAME),
            &self.page_token,
            button,
        );
        form.only_if(self.may_change() || R::ROUTE.right() != AdminRight::Change)
    }

    /// Renders the pagination links of a list. `cursor_parameter` names the query parameter that
    /// says where the list starts.
    pub fn pager(&self, cursor_parameter: &str, next: Option<&str>) -> Markup {
        let page_url = |after: &str| {
            let mut parameters = self.query.pairs();
            parameters.retain(|(name, _)| *name != cursor_parameter);
            parameters.push((cursor_parameter, after));
            url(&self.path, &parameters)
        };

        let first = (!self.query.get(cursor_parameter).is_empty())
            .then(|| link("button", "First page", page_url("")));
        let next = next.map(|next| link("button", "Next page", page_url(next)));
        first
            .into_iter()
            .chain(next)
            .collect::<Markup>()
            .within("pager")
    }
}

/// Renders a timestamp of the cluster API relative to now, with the exact time as its tooltip.
pub fn relative_time(timestamp: &str) -> Markup {
    inline_with_tooltip(
        "time",
        words::format_relative(timestamp, clock::wall().as_micros() / 1_000),
        timestamp,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_id_survives_a_link() {
        let id = "<script>a&b=c+d %2F/#?\n\u{e4}";
        let target = url("/actor", &[("namespace", ""), ("id", id)]);
        let query = target.strip_prefix("/actor?").unwrap();
        assert_eq!(FormValues::parse(query).unwrap().pairs(), [("id", id)]);
        assert!(!query.contains(['<', '#', ' ', '\n']), "{query}");
    }
}
