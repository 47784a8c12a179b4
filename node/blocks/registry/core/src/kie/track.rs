//! Tracks which clients have polled configuration values, and what they got. Only polls with a
//! session id are kept.
//!
//! Polls are not stored as rows, because each poll would then be a write. The leader serves such
//! polls and keeps them in a [`PollLog`]. A new leader begins with an empty log.

use std::collections::VecDeque;

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use http::StatusCode;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::address::parse_read;
use super::values::REVISION;
use crate::call::Call;
use crate::draft::Draft;
use crate::request::RegistryRequest;
use crate::response::{Handled, HandlerResponse};
use crate::tenant::Tenant;

const MAX_POLLS: usize = 1_000;
/// The maximum size of the log. The oldest polls are evicted first.
const MAX_BYTES: usize = 4_194_304;
/// The maximum size of a response body that is kept. A poll with a larger one is recorded without
/// it.
const MAX_RESPONSE: usize = 65_536;

/// The last poll of each session for each set of labels.
#[derive(Debug, Clone, Default)]
pub struct PollLog {
    polls: VecDeque<TrackedPoll>,
    bytes: usize,
}

#[derive(Debug, Clone)]
struct TrackedPoll {
    tenant: Tenant,
    session: String,
    labels: String,
    /// The query parameter `revision`, as the client sent it.
    revision_parameter: String,
    /// The query parameter `wait`, as the client sent it.
    wait_parameter: String,
    client: String,
    user_agent: String,
    path: String,
    /// The revision that the client holds. After a 304, it comes from the previous response.
    revision: String,
    body: Bytes,
    status: StatusCode,
    polled_at: i64,
}

/// Whether the leader must serve the request, because it records or lists polls.
pub fn is_tracked(request: &RegistryRequest) -> bool {
    match parse_read(request) {
        Some((_, "track")) => true,
        Some((_, "kv")) => request.header("x-session-id").is_some(),
        Some(_) | None => false,
    }
}

/// `GET track`. It returns an empty list, which the node then fills from its [`PollLog`].
pub(crate) fn list(_: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    Ok(poll_list(&[]))
}

fn poll_list(polls: &[Value]) -> HandlerResponse {
    HandlerResponse::json(&json!({ "data": polls, "total": polls.len() }))
}

impl PollLog {
    /// Records a poll, or fills in the response to `GET track`. The node calls this with each
    /// response before sending it.
    pub fn complete(
        &mut self,
        request: &RegistryRequest,
        response: HandlerResponse,
    ) -> HandlerResponse {
        let Some((tenant, endpoint)) = parse_read(request) else {
            return response;
        };

        match (endpoint, response.status) {
            ("track", StatusCode::OK) => self.list_matching(&tenant, request),
            ("kv", StatusCode::OK | StatusCode::NOT_MODIFIED) => {
                if let Some(session) = request.header("x-session-id") {
                    self.record(build_poll(tenant, session, request, &response));
                }
                response
            }
            _ => response,
        }
    }

    /// Replaces the session's previous poll for the same labels, and evicts polls beyond the
    /// limits.
    fn record(&mut self, mut poll: TrackedPoll) {
        let is_same = |other: &TrackedPoll| {
            (&other.tenant, &other.session, &other.labels)
                == (&poll.tenant, &poll.session, &poll.labels)
        };
        let index = self.polls.iter().position(is_same);
        if let Some(previous) = index.and_then(|index| self.polls.remove(index)) {
            self.bytes -= previous.size();
            if poll.status == StatusCode::NOT_MODIFIED {
                poll.revision = previous.revision;
                poll.body = previous.body;
            }
        }

        self.bytes += poll.size();
        self.polls.push_back(poll);
        while self.polls.len() > MAX_POLLS || self.bytes > MAX_BYTES {
            match self.polls.pop_front() {
                Some(oldest) => self.bytes -= oldest.size(),
                None => self.bytes = 0,
            }
        }
    }

    /// Lists the tenant's polls that match the query, newest first.
    fn list_matching(&self, tenant: &Tenant, request: &RegistryRequest) -> HandlerResponse {
        let is_match = |poll: &&TrackedPoll| {
            let fields = [
                ("sessionId", &poll.session),
                ("ip", &poll.client),
                ("userAgent", &poll.user_agent),
            ];
            let filter = |name| request.query(name).filter(|value| !value.is_empty());
            poll.tenant == *tenant
                && fields
                    .iter()
                    .all(|(name, text)| filter(name).is_none_or(|filter| filter == *text))
        };

        let polls: Vec<_> = self
            .polls
            .iter()
            .rev()
            .filter(is_match)
            .map(TrackedPoll::to_json)
            .collect();
        poll_list(&polls)
    }
}

fn build_poll(
    tenant: Tenant,
    session: &str,
    request: &RegistryRequest,
    response: &HandlerResponse,
) -> TrackedPoll {
    let parameter = |name| request.query(name).unwrap_or_default().to_owned();
    let labels: Vec<&str> = request
        .query
        .iter()
        .filter(|(name, _)| name == "label")
        .map(|(_, value)| &**value)
        .collect();
    let revision = response
        .headers
        .get(REVISION)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();

    TrackedPoll {
        tenant,
        session: session.to_owned(),
        labels: labels.join(","),
        revision_parameter: parameter("revision"),
        wait_parameter: parameter("wait"),
        client: request.client.clone(),
        user_agent: request.header("user-agent").unwrap_or_default().to_owned(),
        path: format!("GET /{}", request.path.join("/")),
        revision: revision.to_owned(),
        body: if response.body.len() <= MAX_RESPONSE {
            response.body.clone()
        } else {
            Bytes::new()
        },
        status: response.status,
        polled_at: request.now,
    }
}

#[derive(Deserialize)]
struct PolledValues<'a> {
    #[serde(borrow)]
    data: &'a RawValue,
}

impl TrackedPoll {
    fn size(&self) -> usize {
        let texts = [
            &self.session,
            &self.labels,
            &self.client,
            &self.user_agent,
            &self.path,
            &self.revision_parameter,
            &self.wait_parameter,
        ];
        texts.iter().map(|text| text.len()).sum::<usize>() + self.body.len()
    }

    fn to_json(&self) -> Value {
        let values = serde_json::from_slice::<PolledValues<'_>>(&self.body).ok();
        let timestamp = DateTime::from_timestamp(self.polled_at, 0).unwrap_or_default();

        json!({
            "session_id": self.session,
            "domain": self.tenant.domain,
            "project": self.tenant.project,
            "polling_data": {
                "labels": self.labels,
                "revision": self.revision_parameter,
                "wait": self.wait_parameter,
            },
            "revision": self.revision,
            "ip": self.client,
            "user_agent": self.user_agent,
            "url_path": self.path,
            "kv": values.map(|values| values.data),
            "response_code": self.status.as_u16(),
            "timestamp": timestamp.to_rfc3339_opts(SecondsFormat::Secs, true),
        })
    }
}

#[cfg(test)]
mod tests;
