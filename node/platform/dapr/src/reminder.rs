//! The formats of a reminder (request, listing and callback), and its retry policy.
//!
//! The texts of a request are kept as given, because responses repeat them and the owner rebuilds
//! the [`Schedule`] from them. [`ReminderRequest::plan`] turns relative times into absolute ones,
//! once, by the clock of the node that proposes the command.
//!
//! An *occurrence* is one due time of a reminder. The failure policy decides how many *attempts* to
//! deliver it are made. An attempt counts only if the app has responded or timed out, but not if a
//! host was lost or an owner was replaced. After the last attempt the occurrence is abandoned and
//! the schedule continues. Nothing makes up for a schedule's last occurrence, so without a policy
//! that one is treated like an event: it is retried for minutes, and then *parked* for an operator.
//!
//! Many retries without an interval would keep the app busy without pause.
//! So attempts are at least [`RETRY_FLOOR`] apart after [`UNPACED_ATTEMPTS`], or from the first one
//! if the policy has no limit.
//!
//! `schedule` computes the due times of reminders, and `job` those of jobs. Neither reads a clock.
//! The stored rows, whose fields match these types, are in `callboard-machine`, and the table of
//! due reminders is in `callboard-actors-core`.

pub mod job;
pub mod schedule;

use std::time::Duration;

use bytes::Bytes;
use callboard_types::{FailurePolicy, Timestamp};
use callboard_util::parse::duration::{self, RepeatPeriod, parse_go_duration, parse_period};
use callboard_util::parse::json::{self, JsonFields, compact, quoted};
use serde_json::value::RawValue;

use job::{JobSchedule, JobScheduleError};
use schedule::Schedule;

/// The minimum time between attempts of a policy that has no limit, or that has used up its unpaced
/// attempts.
pub const RETRY_FLOOR: Duration = Duration::from_millis(100);

/// How many attempts of a policy with a limit follow each other at the policy's own interval.
pub const UNPACED_ATTEMPTS: u32 = 16;

/// The attempts of a schedule's last occurrence without a policy. They span four minutes.
const LAST_OCCURRENCE_ATTEMPTS: u32 = 10;
/// The delay between these attempts doubles from one second up to this.
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// The action after a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterFailure {
    /// The occurrence gets another attempt.
    Retry {
        /// The delay before that attempt.
        after: Duration,
    },
    /// The occurrence is dropped or [parked](is_parked_on_failure).
    GiveUp,
}

/// Whether an occurrence that is given up is kept for an operator. `is_last`: no other follows it.
pub fn is_parked_on_failure(policy: FailurePolicy, is_last: bool) -> bool {
    is_last && policy == FailurePolicy::Unset
}

/// Decides whether to retry an occurrence. `attempts` is how many it has had, including the failed
/// one.
pub fn after_failure(policy: FailurePolicy, attempts: u32, is_last: bool) -> AfterFailure {
    if is_parked_on_failure(policy, is_last) && attempts < LAST_OCCURRENCE_ATTEMPTS {
        let after = Duration::from_secs(1 << attempts.saturating_sub(1)).min(MAX_BACKOFF);
        return AfterFailure::Retry { after };
    }

    let Some((interval_micros, max_retries)) = policy.retries() else {
        return AfterFailure::GiveUp;
    };
    if max_retries.is_some_and(|max| attempts > max) {
        return AfterFailure::GiveUp;
    }

    let unpaced = max_retries.is_some() && attempts < UNPACED_ATTEMPTS;
    let floor = if unpaced { Duration::ZERO } else { RETRY_FLOOR };
    AfterFailure::Retry {
        after: Duration::from_micros(interval_micros).max(floor),
    }
}

/// The body of a reminder registration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReminderRequest {
    /// Compact JSON text; `None`: no `data` was given, which is not the same as `null`.
    pub data: Option<Bytes>,
    /// When it fires first: an instant or a duration, as given. Empty: one period after the
    /// registration.
    pub due_time: String,
    /// The time between firings, as given. The prefix `R<n>/` limits them to `n`. Empty: it fires
    /// once.
    pub period: String,
    /// When it expires: an instant or a duration, as given. Empty: never.
    pub ttl: String,
    /// Whether to replace an existing reminder of the same name. If not, such a reminder is an
    /// error.
    pub overwrite: bool,
    /// The policy from `failurePolicy`.
    pub policy: FailurePolicy,
}

/// The absolute times of a request. The command that stores the reminder has them in addition to
/// the texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReminderPlan {
    /// When the first occurrence is due.
    pub due: Timestamp,
    /// Total number of firings; `None`: no limit.
    pub repeats: Option<u64>,
    /// No occurrence is due after this instant (inclusive).
    pub expires_at: Option<Timestamp>,
}

impl ReminderRequest {
    /// Reads the JSON body of a registration.
    ///
    /// # Errors
    ///
    /// Not a JSON object, or a known member of the wrong type.
    pub fn from_json(body: &[u8]) -> Result<Self, json::Error> {
        let fields = JsonFields::parse(body)?;
        Ok(Self {
            data: data_member(&fields),
            due_time: fields.string("dueTime")?.unwrap_or_default(),
            period: period_member(&fields)?,
            ttl: fields.string("ttl")?.unwrap_or_default(),
            overwrite: fields.bool("overwrite")?.unwrap_or(true),
            policy: parse_failure_policy(&fields)?,
        })
    }

    /// Resolves the request's times against `now`.
    ///
    /// # Errors
    ///
    /// The texts do not form a valid schedule.
    pub fn plan(&self, now: Timestamp) -> Result<ReminderPlan, schedule::Error> {
        Ok(Schedule::reminder(&self.due_time, &self.period, &self.ttl, now)?.plan())
    }
}

/// The schedule of what is stored as a reminder, which may be a job.
#[derive(Debug, Clone)]
pub enum StoredSchedule {
    /// An actor's reminder: due time, period and ttl in Dapr's grammar.
    Reminder(Schedule),
    /// An app's job: the period is `@every ...` or a cron expression.
    Job(JobSchedule),
}

/// Why a [`StoredSchedule`] cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoredScheduleError {
    /// The schedule of a reminder is invalid.
    #[error(transparent)]
    Reminder(schedule::Error),
    /// The schedule of a job is invalid.
    #[error(transparent)]
    Job(JobScheduleError),
}

impl StoredSchedule {
    /// Reads due time, period and ttl as they were given at `registered`.
    ///
    /// # Errors
    ///
    /// They do not form a valid schedule.
    pub fn read(
        actor_type: &str,
        (due_time, period, ttl): (&str, &str, &str),
        repeats: Option<u64>,
        registered: Timestamp,
    ) -> Result<Self, StoredScheduleError> {
        match job::parse_app_id(actor_type) {
            Some(_) => JobSchedule::new(due_time, period, repeats, ttl, registered)
                .map(StoredSchedule::Job)
                .map_err(StoredScheduleError::Job),
            None => Schedule::reminder(due_time, period, ttl, registered)
                .map(StoredSchedule::Reminder)
                .map_err(StoredScheduleError::Reminder),
        }
    }

    /// The absolute times for the command that stores it.
    pub fn plan(&self) -> ReminderPlan {
        match self {
            StoredSchedule::Reminder(schedule) => schedule.plan(),
            StoredSchedule::Job(schedule) => schedule.plan(),
        }
    }

    /// Returns the due time of the next occurrence, if there is one.
    pub fn next(&self, due: Timestamp, occurrence: u64) -> Option<Timestamp> {
        match self {
            StoredSchedule::Reminder(schedule) => schedule.next(due, occurrence),
            StoredSchedule::Job(schedule) => schedule.next(due, occurrence),
        }
    }

    /// Finds the latest occurrence that is due at `now`. Returns its due time, and how many
    /// occurrences after the given one it is.
    pub fn last_due(&self, due: Timestamp, occurrence: u64, now: Timestamp) -> (Timestamp, u64) {
        let Some(next) = self
            .next(due, occurrence)
            .filter(|next| due < *next && *next <= now)
        else {
            return (due, 0);
        };

        let ReminderPlan {
            repeats,
            expires_at,
            ..
        } = self.plan();
        let end = expires_at.map_or(now, |end| end.min(now));
        let max_steps = repeats.map_or(u64::MAX, |total| {
            total.saturating_sub(occurrence).saturating_sub(1)
        });

        let (last, steps) = match self {
            StoredSchedule::Reminder(schedule) => schedule.last_up_to(next, end, max_steps),
            StoredSchedule::Job(schedule) => schedule.last_up_to(next, end, max_steps),
        };
        (last, steps.saturating_add(1))
    }
}

/// Returns the `data` member as compact JSON text.
pub fn data_member(fields: &JsonFields<'_>) -> Option<Bytes> {
    fields
        .raw("data")
        .map(|text| Bytes::from(compact(text).into_owned()))
}

/// Parses the Protobuf JSON of Dapr's `JobFailurePolicy`, under its own key or the one that
/// Python's SDK sends.
fn parse_failure_policy(fields: &JsonFields<'_>) -> Result<FailurePolicy, json::Error> {
    const SHAPE: &str = "{\"drop\":{}} or {\"constant\":{\"interval\":...,\"maxRetries\":...}}";
    let malformed = json::Error::Field {
        field: "failurePolicy",
        expected: SHAPE,
    };
    let policy = match fields.object("failure_policy")? {
        None => fields.object("failurePolicy")?,
        some => some,
    };
    let Some(policy) = policy else {
        return Ok(FailurePolicy::default());
    };

    match (policy.object("drop")?, policy.object("constant")?) {
        (None, None) if policy.is_empty() => Ok(FailurePolicy::default()),
        (Some(_), None) => Ok(FailurePolicy::Drop),
        (None, Some(constant)) => {
            let interval_micros = match constant.non_null("interval") {
                None => 0,
                Some(text) => parse_interval_micros(text).ok_or(malformed.clone())?,
            };
            let max_retries = constant
                .non_null("maxRetries")
                .or_else(|| constant.non_null("max_retries"));
            let max_retries = match max_retries {
                None => None,
                Some(text) => Some(text.trim_matches('"').parse().map_err(|_| malformed)?),
            };
            Ok(FailurePolicy::Constant {
                interval_micros,
                max_retries,
            })
        }
        (None, None) | (Some(_), Some(_)) => Err(malformed),
    }
}

/// Parses a JSON duration into microseconds: a Go duration (`"1s"`, `"0h0m1s0ms0µs"`, protobuf's
/// `"1.5s"`) or a number of seconds.
fn parse_interval_micros(text: &str) -> Option<u64> {
    // Refuse a long array or object unparsed, because its JSON tree could be very large.
    if text.len() > duration::MAX_TIME_TEXT && !text.starts_with('"') {
        return None;
    }

    let span = match serde_json::from_str::<serde_json::Value>(text).ok()? {
        serde_json::Value::String(text) if text.is_empty() => Duration::ZERO,
        serde_json::Value::String(text) => duration::parse_go_duration(&text).ok()?,
        serde_json::Value::Number(seconds) => {
            Duration::try_from_secs_f64(seconds.as_f64()?).ok()?
        }
        serde_json::Value::Null
        | serde_json::Value::Bool(_)
        | serde_json::Value::Array(_)
        | serde_json::Value::Object(_) => return None,
    };
    u64::try_from(span.as_nanos().div_ceil(1_000)).ok()
}

/// Formats a policy as it appears in requests.
pub fn policy_json(policy: FailurePolicy) -> serde_json::Value {
    match policy.retries() {
        None => serde_json::json!({"drop": {}}),
        Some((interval_micros, max_retries)) => {
            let mut constant =
                serde_json::json!({"interval": format!("{}s", interval_micros as f64 / 1e6)});
            if let Some(retries) = max_retries {
                constant["maxRetries"] = retries.into();
            }
            serde_json::json!({"constant": constant})
        }
    }
}

/// Reads the `period` of a reminder or a timer, together with the `repeats` that a [`ScheduleView`]
/// has beside it.
///
/// # Errors
///
/// One of the two members has the wrong type.
pub fn period_member(fields: &JsonFields<'_>) -> Result<String, json::Error> {
    let period = fields.string("period")?.unwrap_or_default();
    Ok(match fields.integer("repeats")?.map(u64::try_from) {
        Some(Ok(repeats @ 1..)) if !period.is_empty() => period_with_repeats(&period, repeats),
        _ => period,
    })
}

/// Limits a period such as `@every 1m30s` or `P1M` to a number of firings.
pub fn period_with_repeats(period: &str, repeats: u64) -> String {
    let interval = period.strip_prefix("@every ").unwrap_or(period);
    match parse_go_duration(interval).map(|span| (span.as_secs(), span.subsec_micros())) {
        Ok((seconds, 0)) => format!("R{repeats}/PT{seconds}S"),
        Ok((seconds, micros)) => format!("R{repeats}/PT{seconds}.{micros:06}S"),
        Err(_) => format!("R{repeats}/{interval}"),
    }
}

/// A reminder or a timer as its GET and its listing show it. Its JSON can be registered again, and
/// gives the same schedule.
#[derive(Debug, Clone, Copy)]
pub struct ScheduleView<'a> {
    /// The `actorType` member.
    pub actor_type: &'a str,
    /// The `actorID` member.
    pub actor_id: &'a str,
    /// Compact JSON text.
    pub data: Option<&'a [u8]>,
    /// The due time as registered.
    pub due_time: &'a str,
    /// The period as registered. [`ScheduleView::period`] returns the form that is displayed.
    pub period: &'a str,
    /// The ttl as registered. Omitted if empty.
    pub ttl: &'a str,
    /// The callback of a timer. Omitted if empty.
    pub callback: &'a str,
    /// The failure policy of a reminder. Omitted if it is the default.
    pub policy: FailurePolicy,
}

impl ScheduleView<'_> {
    /// Formats the period as `@every <Go duration>`, as Dapr does, and without its number of firings,
    /// which SDKs cannot parse. An interval that this form cannot express, such as months, is
    /// returned as given. A negative period means no repetition, as zero does.
    pub fn period(&self) -> Option<String> {
        let RepeatPeriod { interval, .. } = parse_period(self.period).ok()??;
        if interval.is_negative() || interval.is_zero() {
            return Some("@every 0s".to_owned());
        }

        let endless = RepeatPeriod {
            interval,
            repeats: None,
        };
        let every = interval.to_go_string().map(|text| format!("@every {text}"));
        let lossless = every.filter(|text| parse_period(text) == Ok(Some(endless)));
        lossless.or_else(|| self.period.rsplit('/').next().map(str::to_owned))
    }

    /// Renders the JSON object, without members that are absent.
    pub fn to_json(&self) -> String {
        let mut out = format!(
            "{{\"actorID\":{},\"actorType\":{}",
            quoted(self.actor_id),
            quoted(self.actor_type)
        );
        let mut push_member = |name: &str, json: &str| {
            out.push_str(&format!(",\"{name}\":{json}"));
        };

        if let Some(data) = self.data.and_then(json_text) {
            push_member("data", data);
        }
        if !self.due_time.is_empty() {
            push_member("dueTime", &quoted(self.due_time));
        }
        if let Some(period) = self.period() {
            push_member("period", &quoted(&period));
        }
        if let Ok(Some(RepeatPeriod {
            repeats: Some(repeats),
            ..
        })) = parse_period(self.period)
        {
            push_member("repeats", &repeats.to_string());
        }
        if !self.ttl.is_empty() {
            push_member("ttl", &quoted(self.ttl));
        }
        if !self.callback.is_empty() {
            push_member("callback", &quoted(self.callback));
        }
        if self.policy != FailurePolicy::default() {
            push_member("failurePolicy", &policy_json(self.policy).to_string());
        }

        out.push('}');
        out
    }
}

/// Builds the body of a reminder's callback: due time and period are always there and always empty.
pub fn callback_body(data: Option<&[u8]>) -> Vec<u8> {
    let mut body = Vec::with_capacity(data.map_or(0, <[u8]>::len) + 40);
    body.push(b'{');
    if let Some(data) = data {
        body.extend_from_slice(b"\"data\":");
        body.extend_from_slice(data);
        body.push(b',');
    }
    body.extend_from_slice(b"\"dueTime\":\"\",\"period\":\"\"}");
    body
}

/// Returns stored data as JSON text. Data that is not JSON is left out, since it would break the
/// object around it.
fn json_text(data: &[u8]) -> Option<&str> {
    serde_json::from_slice::<&RawValue>(data)
        .ok()
        .map(RawValue::get)
}

#[cfg(test)]
mod tests;
