//! Which clients have polled configuration values, and what they got. Only polls with a session id
//! are kept.
//!
//! Polls are not stored as rows, because each poll would then be a write. The leader answers such
//! polls and keeps them in a [`PollLog`]. A new leader begins with an empty log.

use std::collections::VecDeque;

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use http::StatusCode;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::address::read_of;
use super::values::REVISION;
use crate::answer::{Handled, RegistryAnswer};
use crate::call::Call;
use crate::draft::Draft;
use crate::request::RegistryRequest;
use crate::tenant::Tenant;

const MAX_POLLS: usize = 1_000;
/// Bytes that the log may take. The oldest polls are removed first.
const MAX_BYTES: usize = 4_194_304;
/// Longer answers are not kept, only that there was one.
const MAX_ANSWER: usize = 65_536;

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
    /// As the client sent them.
    asked: [String; 2],
    client: String,
    user_agent: String,
    path: String,
    /// What the client has. After a 304, this comes from the answer before.
    revision: String,
    body: Bytes,
    status: StatusCode,
    at: i64,
}

/// Whether the leader has to answer the request, because it keeps or shows polls.
pub fn is_tracked(request: &RegistryRequest) -> bool {
    match read_of(request) {
        Some((_, "track")) => true,
        Some((_, "kv")) => request.header("x-session-id").is_some(),
        Some(_) | None => false,
    }
}

/// `GET track`. The polls come from the node's [`PollLog`].
pub(crate) fn list(_: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    Ok(poll_list(&[]))
}

fn poll_list(polls: &[Value]) -> RegistryAnswer {
    RegistryAnswer::json(&json!({ "data": polls, "total": polls.len() }))
}

impl PollLog {
    /// The node calls this with each answer before it sends it. The log records polls, and answers
    /// `GET track`.
    pub fn complete(
        &mut self,
        request: &RegistryRequest,
        answer: RegistryAnswer,
    ) -> RegistryAnswer {
        let Some((tenant, endpoint)) = read_of(request) else {
            return answer;
        };
        match (endpoint, answer.status) {
            ("track", StatusCode::OK) => self.show(&tenant, request),
            ("kv", StatusCode::OK | StatusCode::NOT_MODIFIED) => {
                if let Some(session) = request.header("x-session-id") {
                    self.keep(poll_of(tenant, session, request, &answer));
                }
                answer
            }
            _ => answer,
        }
    }

    fn keep(&mut self, mut poll: TrackedPoll) {
        let same = |kept: &TrackedPoll| {
            (&kept.tenant, &kept.session, &kept.labels)
                == (&poll.tenant, &poll.session, &poll.labels)
        };
        if let Some(before) = self
            .polls
            .iter()
            .position(same)
            .and_then(|at| self.polls.remove(at))
        {
            self.bytes -= before.size();
            if poll.status == StatusCode::NOT_MODIFIED {
                (poll.revision, poll.body) = (before.revision, before.body);
            }
        }
        self.bytes += poll.size();
        self.polls.push_back(poll);
        while self.polls.len() > MAX_POLLS || self.bytes > MAX_BYTES {
            self.bytes -= self
                .polls
                .pop_front()
                .map_or(self.bytes, |oldest| oldest.size());
        }
    }

    fn show(&self, tenant: &Tenant, request: &RegistryRequest) -> RegistryAnswer {
        let wanted = |poll: &&TrackedPoll| {
            let texts = [
                ("sessionId", &poll.session),
                ("ip", &poll.client),
                ("userAgent", &poll.user_agent),
            ];
            let asked = |name| request.query(name).filter(|value| !value.is_empty());
            poll.tenant == *tenant
                && texts
                    .iter()
                    .all(|(name, text)| asked(name).is_none_or(|asked| asked == *text))
        };
        poll_list(
            &self
                .polls
                .iter()
                .rev()
                .filter(wanted)
                .map(TrackedPoll::shown)
                .collect::<Vec<_>>(),
        )
    }
}

fn poll_of(
    tenant: Tenant,
    session: &str,
    request: &RegistryRequest,
    answer: &RegistryAnswer,
) -> TrackedPoll {
    let asked = |name| request.query(name).unwrap_or_default().to_owned();
    let labels: Vec<&str> = request
        .query
        .iter()
        .filter(|(name, _)| name == "label")
        .map(|(_, value)| &**value)
        .collect();
    let revision = answer
        .headers
        .get(REVISION)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    TrackedPoll {
        tenant,
        session: session.to_owned(),
        labels: labels.join(","),
        asked: ["revision", "wait"].map(asked),
        client: request.client.clone(),
        user_agent: request.header("user-agent").unwrap_or_default().to_owned(),
        path: format!("GET /{}", request.path.join("/")),
        revision: revision.to_owned(),
        body: if answer.body.len() <= MAX_ANSWER {
            answer.body.clone()
        } else {
            Bytes::new()
        },
        status: answer.status,
        at: request.now,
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
            &self.asked[0],
        ];
        texts.iter().map(|text| text.len()).sum::<usize>() + self.asked[1].len() + self.body.len()
    }

    fn shown(&self) -> Value {
        let values = serde_json::from_slice::<PolledValues<'_>>(&self.body).ok();
        let at = DateTime::from_timestamp(self.at, 0).unwrap_or_default();
        json!({
            "session_id": self.session,
            "domain": self.tenant.domain,
            "project": self.tenant.project,
            "polling_data": { "labels": self.labels, "revision": self.asked[0], "wait": self.asked[1] },
            "revision": self.revision,
            "ip": self.client,
            "user_agent": self.user_agent,
            "url_path": self.path,
            "kv": values.map(|values| values.data),
            "response_code": self.status.as_u16(),
            "timestamp": at.to_rfc3339_opts(SecondsFormat::Secs, true),
        })
    }
}

#[cfg(test)]
mod tests;
