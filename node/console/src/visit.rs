//! One request of a user, and the requests to the cluster API that it causes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_admin::cluster::{ConsoleEntry, ConsoleRole};
use callboard_base::clock;
use callboard_http::body::Body;
use callboard_http::escaping::query_unescape;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::view::{ActionForm, Markup, Tone, explained, inline, link, notice};
use crate::words;

/// How long a page waits for one answer.
const READ_TIME: Duration = Duration::from_secs(5);
/// The largest answer of the cluster API.
const MAX_ANSWER: u64 = 64 << 20;
/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The answer of the cluster API, when it comes.
pub type BackendAnswer<'a> = Pin<Box<dyn Future<Output = Response<Body>> + Send + 'a>>;

/// The node behind a console.
pub trait ConsoleBackend: Send + Sync + 'static {
    /// Answers a request below `/cluster/v1/` with the rights of its token or session, as if `client` had sent it.
    fn send(&self, client: IpAddr, request: Request<Body>) -> BackendAnswer<'_>;

    /// Exchanges a token or the ticket of a login link for a session. `None`: it is not valid.
    fn log_in(&self, secret: &str) -> Option<String>;
}

/// Why the cluster API has not done what was asked.
#[derive(Debug, Clone)]
pub struct ApiRefusal {
    pub status: StatusCode,
    pub message: String,
}

impl ApiRefusal {
    fn unavailable(why: impl ToString) -> Self {
        Self { status: StatusCode::SERVICE_UNAVAILABLE, message: why.to_string() }
    }

    /// What a page shows in place of the part that is missing.
    pub fn notice(&self) -> Markup {
        notice(Tone::Warn, "This part cannot be shown.", inline("", words::sentence(&self.message)))
    }
}

pub type ApiResult<T> = Result<T, ApiRefusal>;

/// The decoded fields of a query or a form.
#[derive(Debug, Default)]
pub struct FormValues(pub BTreeMap<String, String>);

impl FormValues {
    /// `None`: an escape is not valid.
    pub fn parse(text: &str) -> Option<Self> {
        let mut values = BTreeMap::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            values.insert(query_unescape(name).ok()?.into_owned(), query_unescape(value).ok()?.into_owned());
        }
        Some(Self(values))
    }

    /// Empty if the field is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn pairs(&self) -> Vec<(&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
    }
}

/// A path with a query. Parameters without a value are left out.
pub fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query: Vec<String> = given.map(|(name, value)| format!("{}={}", escaped(name), escaped(value))).collect();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{}", query.join("&")) }
}

pub fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

pub struct PageVisit {
    pub backend: Arc<dyn ConsoleBackend>,
    pub client: IpAddr,
    /// The headers with the user's token or session.
    pub credentials: HeaderMap,
    pub path: String,
    pub query: FormValues,
    pub page_token: String,
    /// The node, and the user's role. It is empty until the cluster API has accepted the user.
    pub entry: ConsoleEntry,
}

impl PageVisit {
    /// `target`: the path below `/cluster/v1/`, with its query.
    pub async fn get<T: DeserializeOwned>(&self, target: String) -> ApiResult<T> {
        decoded(&self.send(Method::GET, target, String::new(), READ_TIME).await?)
    }

    pub async fn send(&self, method: Method, target: String, body: String, limit: Duration) -> ApiResult<Bytes> {
        let mut request = Request::new(Body::full(body));
        *request.uri_mut() = format!("/cluster/v1/{target}").parse::<http::Uri>().map_err(ApiRefusal::unavailable)?;
        *request.method_mut() = method;
        *request.headers_mut() = self.credentials.clone();
        let late = |_| ApiRefusal::unavailable(format!("the cluster has not answered within {} s", limit.as_secs()));
        let response = tokio::time::timeout(limit, self.backend.send(self.client, request)).await.map_err(late)?;
        let status = response.status();
        let body = response.into_body().collect(MAX_ANSWER).await.map_err(ApiRefusal::unavailable)?;
        if status.is_success() {
            return Ok(body);
        }
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = error["message"].as_str().map_or_else(|| String::from_utf8_lossy(&body).into(), str::to_owned);
        Err(ApiRefusal { status, message })
    }

    pub fn may_change(&self) -> bool {
        self.entry.role != Some(ConsoleRole::Reader)
    }

    /// The form of an action on `target`. A reader does not see it.
    pub fn form(&self, action: &'static str, target: &[(&str, &str)], button: &str) -> ActionForm {
        let form = ActionForm::post(action, url(&format!("/do/{action}"), target), &self.page_token, button);
        form.only_if(self.may_change())
    }

    /// The links below one page of a list. `cursor`: the parameter of this page that says where the list begins.
    pub fn pager(&self, cursor: &str, next: Option<&str>) -> Markup {
        let at = |after: &str| {
            let mut parameters = self.query.pairs();
            parameters.retain(|(name, _)| *name != cursor);
            parameters.push((cursor, after));
            url(&self.path, &parameters)
        };
        let first = (!self.query.get(cursor).is_empty()).then(|| link("button", "First page", at("")));
        let next = next.map(|next| link("button", "Next page", at(next)));
        first.into_iter().chain(next).collect::<Markup>().within("pager")
    }
}

pub fn decoded<T: DeserializeOwned>(body: &[u8]) -> ApiResult<T> {
    serde_json::from_slice(body).map_err(|error| ApiRefusal::unavailable(format!("the answer is not valid: {error}")))
}

/// A time of the cluster API as the distance from now. The exact time is its tooltip.
pub fn moment(at: &str) -> Markup {
    explained("time", words::distance(at, clock::wall().as_micros() / 1_000), at)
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
