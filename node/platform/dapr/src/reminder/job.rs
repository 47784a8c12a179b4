//! The requests of Dapr's Jobs API, and their schedules.
//!
//! A job belongs to an app, and any instance of the app may run it. It is stored as a reminder
//! under its own key, with the texts of the request. Its schedule is a length of time
//! (`@every 1h30m`), a name such as `@daily`, or a cron expression with five or six fields; the
//! first of six is for seconds. A cron expression is in UTC, unless it begins with a time zone:
//! `CRON_TZ=Europe/Berlin 0 30 7 * * *`.
//!
//! As with reminders, no run comes early, and missed runs are made up for, except those from before
//! the registration. A job may choose to skip missed runs.

use std::time::Duration;

use bytes::Bytes;
use callboard_types::{ActorKey, FailurePolicy, JOB_TYPE_PREFIX, Timestamp};
use callboard_util::parse::duration::{
    CalendarInterval, MAX_TIME_TEXT, excerpt, parse_due_time, parse_interval,
};
use callboard_util::parse::json::{self, JsonFields};
use chrono::DateTime;
use chrono_tz::Tz;
use croner::Cron;
use croner::parser::{CronParser, Year};

use super::schedule::{TIME_HINT, last_on_grid, steps_up_to};
use super::{ReminderPlan, data_member, parse_failure_policy};

/// The name prefix of the jobs of cron bindings. Apps cannot use such names.
const CRON_JOB_PREFIX: &str = "dapr.internal.cron.";
/// How many missed runs of a cron expression are counted. That takes one search for each.
const MAX_COUNTED_RUNS: u64 = 10_000;

/// Returns the actor type of the keys of an app's jobs.
pub fn actor_type_for(app_id: &str) -> String {
    format!("{JOB_TYPE_PREFIX}{app_id}")
}

/// Returns the key of a job. Its reminder has the name of the job, too.
pub fn key_for(namespace: &str, app_id: &str, name: &str) -> ActorKey {
    ActorKey::new(namespace, actor_type_for(app_id), name)
}

/// Returns the app whose jobs have keys of this type, or `None` for an ordinary actor type.
pub fn parse_app_id(actor_type: &str) -> Option<&str> {
    actor_type.strip_prefix(JOB_TYPE_PREFIX)
}

/// Names a reminder, or the job that it stores, for a message: `reminder nag of Cart/alice`.
pub fn describe(actor: &ActorKey, name: &str) -> String {
    match parse_app_id(&actor.actor_type) {
        Some(app_id) => format!("job {name} of {app_id}"),
        None => format!("reminder {name} of {}/{}", actor.actor_type, actor.actor_id),
    }
}

/// Returns the name of the job that makes the ticks of a cron binding. The checksum is that of
/// the schedule's text. The end of the name says that missed ticks are left out.
pub fn cron_binding_job_name(binding: &str, schedule_checksum: u32) -> String {
    format!("{CRON_JOB_PREFIX}{binding}.{schedule_checksum:08x}.missed-none")
}

/// Whether the job with this name belongs to a cron binding.
pub fn is_cron_binding_job(name: &str) -> bool {
    name.starts_with(CRON_JOB_PREFIX)
}

/// The JSON body of a request for a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobBody {
    /// Everything but the name and the data.
    pub request: JobRequest,
    /// The name in the body, if any. That is an error: it belongs in the URL.
    pub name: Option<String>,
    /// Compact JSON text.
    pub data: Option<Bytes>,
}

/// The scheduling options of a job, without its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobRequest {
    /// `@every <duration>`, a name such as `@daily`, or a cron expression. `None`: the job runs
    /// once.
    pub schedule: Option<String>,
    /// Total number of runs; `None`: no limit.
    pub repeats: Option<u32>,
    /// The first run: an instant or a duration. `None`: the first time of the schedule.
    pub due_time: Option<String>,
    /// The expiry: an instant, or a duration from the due time if there is one, else from the
    /// registration.
    pub ttl: Option<String>,
    /// Whether to replace an existing job of the same name. If not, such a job is an error.
    pub overwrite: bool,
    /// The policy from `failurePolicy`.
    pub policy: FailurePolicy,
}

impl JobBody {
    /// Parses the JSON body of a job request.
    ///
    /// # Errors
    ///
    /// The body is not a JSON object, or a known member has the wrong type.
    pub fn from_json(body: &[u8]) -> Result<Self, json::Error> {
        let fields = JsonFields::parse(body)?;
        let repeats = fields.integer("repeats")?.map(u32::try_from).transpose();
        let expected = "a whole number, 0 or more";
        let request = JobRequest {
            schedule: fields.string("schedule")?,
            repeats: repeats.map_err(|_| json::Error::Field {
                field: "repeats",
                expected,
            })?,
            due_time: fields.string("dueTime")?.or(fields.string("due_time")?),
            ttl: fields.string("ttl")?,
            overwrite: fields.bool("overwrite")?.unwrap_or(false),
            policy: parse_failure_policy(&fields)?,
        };

        let name = fields.string("name")?.filter(|name| !name.is_empty());
        Ok(Self {
            request,
            name,
            data: data_member(&fields),
        })
    }
}

/// Why a job's schedule is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobScheduleError {
    /// The beginning of the schedule's text, and why it was refused.
    #[error("the schedule {0:?} is neither @every with a duration, nor a cron expression: {1}")]
    Schedule(String, String),
    /// The due time cannot be parsed, or is out of range.
    #[error("the due time is neither a time nor a duration: {TIME_HINT}")]
    DueTime,
    /// The ttl cannot be parsed, or is out of range.
    #[error("the ttl is neither a time nor a duration: {TIME_HINT}")]
    Ttl,
    /// The first run would come after the job has expired.
    #[error("the job would never run: its ttl ends before its first run")]
    TtlBeforeDue,
    /// There is no due time, and no schedule that has a next time.
    #[error("a job needs a schedule or a due time")]
    NothingScheduled,
    /// `repeats` is 0.
    #[error("repeats must be at least 1")]
    NoRuns,
}

/// How a job repeats.
#[derive(Debug, Clone)]
enum JobRepetition {
    Once,
    Every(CalendarInterval),
    Cron(Box<Cron>, Tz),
}

/// When a job runs.
#[derive(Debug, Clone)]
pub struct JobSchedule {
    first_due: Timestamp,
    registered: Timestamp,
    repetition: JobRepetition,
    max_runs: Option<u64>,
    expires_at: Option<Timestamp>,
}

impl JobSchedule {
    /// Builds the schedule of a job registered at `registered`. An empty text counts as absent.
    ///
    /// # Errors
    ///
    /// A text cannot be parsed, or the job would never run.
    pub fn new(
        due_time: &str,
        schedule: &str,
        repeats: Option<u64>,
        ttl: &str,
        registered: Timestamp,
    ) -> Result<Self, JobScheduleError> {
        if repeats == Some(0) {
            return Err(JobScheduleError::NoRuns);
        }

        let repetition = JobRepetition::parse(schedule)?;
        let resolve_time =
            |text: &str, base: Timestamp, error: JobScheduleError| match parse_due_time(text) {
                Ok(None) => Ok(None),
                Ok(Some(when)) => when.resolve(base).map(Some).ok_or(error),
                Err(_) => Err(error),
            };
        let due = resolve_time(due_time, registered, JobScheduleError::DueTime)?;
        let expires_at = resolve_time(ttl, due.unwrap_or(registered), JobScheduleError::Ttl)?;

        let first_due = due
            .or_else(|| repetition.after(registered))
            .ok_or(JobScheduleError::NothingScheduled)?;
        if expires_at.is_some_and(|end| first_due > end) {
            return Err(JobScheduleError::TtlBeforeDue);
        }

        let max_runs = match repetition {
            JobRepetition::Once => Some(1),
            JobRepetition::Every(_) | JobRepetition::Cron(..) => repeats,
        };
        Ok(Self {
            first_due,
            registered,
            repetition,
            max_runs,
            expires_at,
        })
    }

    /// The absolute times for the command that stores the job.
    pub fn plan(&self) -> ReminderPlan {
        ReminderPlan {
            due: self.first_due,
            repeats: self.max_runs,
            expires_at: self.expires_at,
        }
    }

    /// Returns the due time of the next run, if there is one. The current run has the number
    /// `occurrence` (from 1) and was due at `due`.
    pub fn next(&self, due: Timestamp, occurrence: u64) -> Option<Timestamp> {
        if self.max_runs.is_some_and(|total| occurrence >= total) {
            return None;
        }

        // The due time may be long past. The next run is then the first one of its series after the
        // registration.
        let next = match self.repetition {
            JobRepetition::Every(interval) if due < self.registered => interval
                .checked_mul(steps_up_to(interval, due, self.registered) + 1)?
                .after(due),
            JobRepetition::Once | JobRepetition::Every(_) | JobRepetition::Cron(..) => {
                self.repetition.after(due.max(self.registered))
            }
        };
        next.filter(|next| self.expires_at.is_none_or(|end| *next <= end))
    }

    /// Advances from the run at `from` by at most `max_runs` runs, not beyond `end`. Returns the
    /// last run and the number of steps.
    ///
    /// For a cron expression, all runs beyond [`MAX_COUNTED_RUNS`] count as one.
    pub(super) fn last_up_to(
        &self,
        from: Timestamp,
        end: Timestamp,
        max_runs: u64,
    ) -> (Timestamp, u64) {
        if let JobRepetition::Every(interval) = self.repetition {
            return last_on_grid(interval, from, from, end, max_runs);
        }

        let mut last = from;
        let mut runs = 0;
        while runs < max_runs {
            let Some(next) = self.repetition.after(last).filter(|next| *next <= end) else {
                break;
            };
            if runs == MAX_COUNTED_RUNS {
                return (
                    self.repetition.last_between(last, end).unwrap_or(next),
                    runs + 1,
                );
            }
            last = next;
            runs += 1;
        }
        (last, runs)
    }
}

impl JobRepetition {
    /// Finds the last run of a cron expression after `from` and up to `end`, by a binary search
    /// over whole seconds.
    fn last_between(&self, from: Timestamp, end: Timestamp) -> Option<Timestamp> {
        let run_after = |seconds: u64| {
            self.after(from.saturating_add(Duration::from_secs(seconds)))
                .filter(|run| *run <= end)
        };

        let (mut low, mut high) = (0, end.saturating_since(from).as_secs() + 1);
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if run_after(middle).is_some() {
                low = middle;
            } else {
                high = middle;
            }
        }
        run_after(low)
    }

    fn parse(text: &str) -> Result<Self, JobScheduleError> {
        let invalid = |reason: String| JobScheduleError::Schedule(excerpt(text), reason);
        if text.is_empty() {
            return Ok(JobRepetition::Once);
        }
        if text.len() > MAX_TIME_TEXT {
            return Err(invalid("it is too long".to_owned()));
        }

        if let Some(length) = text.strip_prefix("@every ") {
            let interval =
                parse_interval(length.trim()).map_err(|error| invalid(error.to_string()))?;
            if interval.is_zero() || interval.is_negative() {
                return Err(invalid("the duration must be longer than zero".to_owned()));
            }
            return Ok(JobRepetition::Every(interval.round_up()));
        }

        let zoned = text
            .strip_prefix("CRON_TZ=")
            .or_else(|| text.strip_prefix("TZ="));
        let (zone, pattern) = match zoned.and_then(|rest| rest.split_once(' ')) {
            Some((zone, pattern)) => (
                zone.parse()
                    .map_err(|_| invalid(format!("no time zone {zone}")))?,
                pattern,
            ),
            None => (Tz::UTC, text),
        };

        let parser = CronParser::builder()
            .year(Year::Disallowed)
            .sloppy_ranges(true)
            .build();
        let cron = parser
            .parse(pattern)
            .map_err(|error| invalid(error.to_string()))?;
        Ok(JobRepetition::Cron(Box::new(cron), zone))
    }

    /// Returns the next run after `instant`.
    fn after(&self, instant: Timestamp) -> Option<Timestamp> {
        match self {
            JobRepetition::Once => None,
            JobRepetition::Every(interval) => interval.after(instant),
            JobRepetition::Cron(cron, zone) => {
                let from =
                    DateTime::from_timestamp_micros(instant.as_micros())?.with_timezone(zone);
                let inclusive = false;
                let next = cron.find_next_occurrence(&from, inclusive).ok()?;
                Some(Timestamp(next.timestamp_micros()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;
    /// 2026-03-28T12:00:00Z, a day before Berlin sets its clocks forward.
    const NOW: Timestamp = Timestamp(1_774_699_200 * SECOND);

    fn runs(due_time: &str, schedule: &str, repeats: Option<u64>, ttl: &str) -> Vec<i64> {
        let schedule = JobSchedule::new(due_time, schedule, repeats, ttl, NOW).expect("a schedule");
        let mut due = Some(schedule.plan().due);
        let mut runs = Vec::new();
        while let Some(at) = due.filter(|_| runs.len() < 4) {
            runs.push((at.as_micros() - NOW.as_micros()) / SECOND);
            due = schedule.next(at, runs.len() as u64);
        }
        runs
    }

    #[test]
    fn a_job_runs_at_its_due_time_and_then_by_its_schedule() {
        let hour = 3_600;
        for (due_time, schedule, repeats, ttl, expected) in [
            ("0s", "", None, "", vec![0]),
            ("10s", "", Some(3), "", vec![10]),
            ("", "@every 1m", None, "", vec![60, 120, 180, 240]),
            ("5s", "@every 1m", Some(2), "", vec![5, 65]),
            ("", "@every 1s", None, "2s", vec![1, 2]),
            (
                "",
                "@hourly",
                None,
                "",
                vec![hour, 2 * hour, 3 * hour, 4 * hour],
            ),
            ("", "@daily", Some(1), "", vec![12 * hour]),
            ("", "30 * * * *", Some(2), "", vec![hour / 2, hour * 3 / 2]),
            ("", "*/20 * * * * *", Some(3), "", vec![20, 40, 60]),
            ("", "0 0 0 * * sun", Some(1), "", vec![12 * hour]),
            // Seven in Berlin is six in UTC on this day, and five from the next one on.
            (
                "",
                "CRON_TZ=Europe/Berlin 0 0 7 * * *",
                Some(2),
                "",
                vec![17 * hour, 41 * hour],
            ),
            ("2026-03-28T13:00:00Z", "", None, "", vec![hour]),
            ("", "0 0/30 * * * *", Some(2), "", vec![hour / 2, hour]),
            ("1h", "@every 1h", None, "90m", vec![hour, 2 * hour]),
            // What would have been due before the job existed is not made up for.
            (
                "2026-03-28T11:00:10Z",
                "@every 1m",
                Some(3),
                "",
                vec![-3_590, 10, 70],
            ),
            (
                "1970-01-01T00:00:00Z",
                "@daily",
                Some(2),
                "",
                vec![-NOW.as_micros() / SECOND, 12 * hour],
            ),
        ] {
            assert_eq!(
                runs(due_time, schedule, repeats, ttl),
                expected,
                "{due_time:?} {schedule:?}"
            );
        }
    }

    #[test]
    fn a_job_without_a_run_or_with_a_wrong_text_is_refused() {
        let refused = |due_time: &str, schedule: &str, ttl: &str| {
            JobSchedule::new(due_time, schedule, None, ttl, NOW).expect_err("no schedule")
        };
        assert_eq!(refused("", "", ""), JobScheduleError::NothingScheduled);
        assert_eq!(refused("soon", "", ""), JobScheduleError::DueTime);
        assert_eq!(refused("0s", "", "R2/PT1S"), JobScheduleError::Ttl);
        assert_eq!(refused("0s", "", "-5s"), JobScheduleError::TtlBeforeDue);
        assert_eq!(
            JobSchedule::new("0s", "", Some(0), "", NOW).expect_err("no run"),
            JobScheduleError::NoRuns
        );
        for wrong in [
            "test",
            "@every",
            "@every 0s",
            "@every -1s",
            "* * *",
            "CRON_TZ=Nowhere * * * * *",
            "0 0 0 1 1 * 2030",
        ] {
            assert!(
                matches!(refused("", wrong, ""), JobScheduleError::Schedule(..)),
                "{wrong}"
            );
        }
    }

    #[test]
    fn the_body_may_have_the_names_of_protobuf_or_of_json() {
        for due in ["dueTime", "due_time"] {
            let body =
                format!(r#"{{"schedule":"@daily","repeats":3,"{due}":"10s","data":{{ "a": 1 }}}}"#);
            let JobBody {
                request,
                name,
                data,
            } = JobBody::from_json(body.as_bytes()).expect("a job");
            assert_eq!(
                (request.due_time.as_deref(), request.repeats, name),
                (Some("10s"), Some(3), None)
            );
            assert_eq!(data.as_deref(), Some(&br#"{"a":1}"#[..]));
            assert!(!request.overwrite);
        }
        assert!(JobBody::from_json(br#"{"schedule":"@daily","repeats":-1}"#).is_err());
        assert_eq!(
            JobBody::from_json(br#"{"name":"x"}"#)
                .expect("a job")
                .name
                .as_deref(),
            Some("x")
        );
    }
}
