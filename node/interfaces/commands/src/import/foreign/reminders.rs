//! Reads the two formats in which Dapr stores reminders.
//!
//! Both store the registration separately from its progress.
//! The result is a reminder with only the firings that remain, so that none fires twice.
//!
//! - Up to Dapr 1.14 the state store has lists of reminders, as JSON or as protobuf, and a *track*
//!   for each reminder that has fired.
//! - Since Dapr 1.15 the etcd of the scheduler has a *job* for each reminder, and a *counter*.
//!
//! The field numbers are those of `dapr.proto.internals.v1.Reminder`,
//! `dapr.proto.scheduler.v1.JobMetadata`, and of `stored.Job`, `stored.Counter` and `api.Job` of
//! the library go-etcd-cron.

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use callboard_app::jobs;
use callboard_backup::{BackupRecord, time_text};
use callboard_dapr::reminder::job::{self, JobSchedule};
use callboard_dapr::reminder::{StoredSchedule, period_with_repeats};
use callboard_machine::partition::{ReminderSpec, StoredReminder};
use callboard_types::{ActorKey, FailurePolicy, Timestamp, bucket};
use callboard_util::parse::duration::parse_period;
use callboard_util::parse::names;
use prost::Message;
use prost_types::Any;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

use super::line::parse_timestamp;

/// The prefix of a reminder list that is encoded as protobuf.
const PROTOBUF_PREFIX: &[u8] = b"\0pb";

/// The progress of a reminder through its schedule. `last` is when its last firing was due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaprProgress {
    /// A track from the state store. `left` is the number of remaining firings, or `None` if
    /// unlimited.
    Track {
        last: Option<Timestamp>,
        left: Option<u64>,
    },
    /// A counter from the scheduler. `job` is the random id of the job that it belongs to.
    Counter {
        last: Option<Timestamp>,
        fired: u64,
        job: u64,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DaprTrackJson {
    last_fired_time: String,
    repetition_left: i64,
    #[serde(rename = "Etag")]
    _etag: Option<IgnoredAny>,
}

impl DaprProgress {
    pub fn parse_track(value: &[u8]) -> Option<Self> {
        // serde would also read an array as a struct.
        if !value.starts_with(b"{") {
            return None;
        }

        let track: DaprTrackJson = serde_json::from_slice(value).ok()?;
        let last = parse_time(Some(track.last_fired_time)).ok()?;
        Some(Self::Track {
            last,
            left: u64::try_from(track.repetition_left).ok(),
        })
    }

    pub fn parse_counter(value: &[u8]) -> Option<Self> {
        let DaprCounterProto {
            job,
            count,
            last_trigger,
        } = DaprCounterProto::decode(value).ok()?;
        Some(Self::Counter {
            last: time_from_proto(last_trigger),
            fired: count.into(),
            job,
        })
    }
}

/// A reminder from a list in the state store, as written up to Dapr 1.14.
pub struct ListedReminder {
    actor_type: String,
    actor_id: String,
    name: String,
    data: Option<Bytes>,
    period: String,
    /// When the first firing is due. Dapr calls this the registered time.
    first_due: Option<Timestamp>,
    expires_at: Option<Timestamp>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DaprReminderJson {
    #[serde(rename = "actorID")]
    actor_id: String,
    actor_type: String,
    name: String,
    data: Option<Box<RawValue>>,
    /// The period as a string. Some Dapr versions write `{}` if there is none.
    #[serde(default)]
    period: Value,
    registered_time: Option<String>,
    expiration_time: Option<String>,
}

/// Whether the value is meant as a list of reminders, even if one of them cannot be read.
pub fn is_list(value: &[u8]) -> bool {
    let has_reminders = |list: Option<Vec<Value>>| {
        list.iter()
            .flatten()
            .all(|reminder| reminder.get("actorType").is_some())
    };
    value.starts_with(PROTOBUF_PREFIX) || serde_json::from_slice(value).is_ok_and(has_reminders)
}

/// Parses a list of reminders from protobuf or JSON.
pub fn parse_list(value: &[u8]) -> anyhow::Result<Vec<ListedReminder>> {
    if let Some(bytes) = value.strip_prefix(PROTOBUF_PREFIX) {
        let convert = |reminder: DaprReminderProto| ListedReminder {
            actor_type: reminder.actor_type,
            actor_id: reminder.actor_id,
            name: reminder.name,
            data: Some(Bytes::from(reminder.data)).filter(|data| !data.is_empty()),
            period: reminder.period,
            first_due: time_from_proto(reminder.registered_time),
            expires_at: time_from_proto(reminder.expiration_time),
        };
        return Ok(DaprListProto::decode(bytes)?
            .reminders
            .into_iter()
            .map(convert)
            .collect());
    }

    let convert = |reminder: DaprReminderJson| -> anyhow::Result<ListedReminder> {
        Ok(ListedReminder {
            actor_type: reminder.actor_type,
            actor_id: reminder.actor_id,
            name: reminder.name,
            data: reminder.data.map(|json| Bytes::from(json.get().to_owned())),
            period: reminder.period.as_str().unwrap_or_default().to_owned(),
            first_due: parse_time(reminder.registered_time)?,
            expires_at: parse_time(reminder.expiration_time)?,
        })
    };
    serde_json::from_slice::<Option<Vec<DaprReminderJson>>>(value)?
        .into_iter()
        .flatten()
        .map(convert)
        .collect()
}

impl ListedReminder {
    /// Returns the key of the reminder's track.
    pub fn track_key(&self) -> String {
        format!("{}||{}||{}", self.actor_type, self.actor_id, self.name)
    }

    /// Converts the reminder to a record of its remaining firings. Returns `None` if none remain.
    pub fn into_record(
        self,
        namespace: &str,
        progress: Option<&DaprProgress>,
    ) -> anyhow::Result<Option<BackupRecord>> {
        let first = self
            .first_due
            .with_context(|| format!("the reminder {} has no time", self.track_key()))?;
        let period = parse_period(&self.period)
            .with_context(|| format!("the reminder {}", self.track_key()))?;
        let period =
            period.filter(|period| !period.interval.is_zero() && !period.interval.is_negative());

        // A track from before the first due time belongs to a reminder that this one has replaced.
        // The comparison is in whole seconds, because tracks have no finer times.
        let fired = match progress {
            Some(&DaprProgress::Track {
                last: Some(last),
                left,
            }) if last.as_secs() >= first.as_secs() => Some((last, left)),
            Some(DaprProgress::Track { .. } | DaprProgress::Counter { .. }) | None => None,
        };
        let (due, left) = match (period, fired) {
            (period, None) => (Some(first), period.and_then(|period| period.repeats)),
            (Some(period), Some((last, left))) => {
                (period.interval.after(last), period.repeats.and(left))
            }
            (None, Some(_)) => (None, None),
        };

        let period = match (period, left, self.period.split_once('/')) {
            (None, ..) => String::new(),
            (Some(_), Some(left), Some((_, interval))) => format!("R{left}/{interval}"),
            (Some(_), ..) => self.period.clone(),
        };

        let spec = ReminderSpec {
            data: self.data,
            due_time: String::new(),
            period,
            ttl: String::new(),
            repeats: left,
            expires_at: self.expires_at,
            policy: FailurePolicy::default(),
        };
        Ok(remaining_record(
            ActorKey::new(namespace, self.actor_type, self.actor_id),
            self.name,
            spec,
            due,
        ))
    }
}

/// Converts a reminder or job from the scheduler's etcd to a record.
///
/// `key` is the etcd key without its directory. Returns `None` if no firing remains.
pub fn parse_scheduler_job(
    key: &str,
    value: &[u8],
    progress: Option<&DaprProgress>,
) -> anyhow::Result<Option<BackupRecord>> {
    let stored = DaprStoredJobProto::decode(value)?;
    let request = stored.request.context("the value has no job")?;
    let metadata = request.metadata.context("the job has no metadata")?;
    let owner = DaprJobOwnerProto::decode(metadata.value.as_slice())?;

    // A counter with a different id belongs to a job that this one has replaced.
    let (last, fired) = match progress {
        Some(&DaprProgress::Counter { last, fired, job }) if job == stored.id => (last, fired),
        Some(DaprProgress::Counter { .. } | DaprProgress::Track { .. }) | None => (None, 0),
    };
    let schedule = request.schedule.unwrap_or_default();
    let total = if schedule.is_empty() {
        Some(1)
    } else {
        request.repeats.map(u64::from)
    };
    let repeats = total.map(|total| total.saturating_sub(fired));
    let due = match (last, time_from_proto(stored.due_time)) {
        _ if repeats == Some(0) => return Ok(None),
        (None, Some(due)) => due,
        (last, _) => {
            let from = last
                .or(time_from_proto(stored.start))
                .context("the job has no time")?;
            let (no_due_time, no_repeats, no_ttl) = ("", None, "");
            JobSchedule::new(no_due_time, &schedule, no_repeats, no_ttl, from)?
                .plan()
                .due
        }
    };

    let is_actor_reminder = owner
        .target
        .as_ref()
        .is_some_and(|target| target.actor.is_some());
    let (actor, name) = job_actor_and_name(key, owner)?;
    let (period, data) = if is_actor_reminder {
        let data = request
            .payload
            .map(reminder_data)
            .transpose()?
            .filter(|data| !data.is_empty());
        (schedule_to_period(&schedule, repeats), data)
    } else {
        (schedule, request.payload.as_ref().map(jobs::encode_data))
    };

    let spec = ReminderSpec {
        data,
        due_time: String::new(),
        period,
        ttl: String::new(),
        repeats,
        expires_at: time_from_proto(stored.expiration),
        policy: policy_from_proto(request.failure_policy),
    };
    Ok(remaining_record(actor, name.to_owned(), spec, Some(due)))
}

/// Returns the actor that will store a scheduler job, and the job's name, which ends `key`.
fn job_actor_and_name(key: &str, owner: DaprJobOwnerProto) -> anyhow::Result<(ActorKey, &str)> {
    let DaprJobOwnerProto {
        app_id,
        namespace,
        target,
    } = owner;
    let name_after = |prefix: String| {
        key.strip_prefix(prefix.as_str())
            .context("the key is not that of its job")
    };

    match target.and_then(|target| target.actor) {
        Some(DaprActorProto { id, actor_type }) => {
            let name = name_after(format!("actorreminder||{namespace}||{actor_type}||{id}||"))?;
            Ok((ActorKey::new(namespace, actor_type, id), name))
        }
        None => {
            let name = name_after(format!("app||{namespace}||{app_id}||"))?;
            Ok((job::key_for(&namespace, &app_id, name), name))
        }
    }
}

/// Converts a schedule such as `@every 1m30s` to the period of a reminder.
fn schedule_to_period(schedule: &str, repeats: Option<u64>) -> String {
    let interval = schedule.strip_prefix("@every ").unwrap_or(schedule);
    match repeats {
        Some(repeats) if !interval.is_empty() => period_with_repeats(interval, repeats),
        _ => interval.to_owned(),
    }
}

/// Unwraps the JSON data of a reminder from its `BytesValue`.
fn reminder_data(payload: Any) -> anyhow::Result<Bytes> {
    let is_bytes =
        payload.type_url.ends_with("/google.protobuf.BytesValue") || payload.value.is_empty();
    ensure!(
        is_bytes,
        "the data of the reminder is a {}",
        payload.type_url
    );
    Ok(Vec::<u8>::decode(payload.value.as_slice())?.into())
}

fn policy_from_proto(policy: Option<DaprPolicyProto>) -> FailurePolicy {
    match policy {
        Some(DaprPolicyProto {
            constant:
                Some(DaprRetriesProto {
                    interval,
                    max_retries,
                }),
            ..
        }) => {
            let micros = interval.map_or(0, |interval| to_micros(interval.seconds, interval.nanos));
            // Dapr stores its default for a request without a policy.
            let is_chosen = false;
            FailurePolicy::from_stored(u64::try_from(micros).unwrap_or(0), max_retries, is_chosen)
        }
        Some(DaprPolicyProto {
            one_attempt: Some(_),
            ..
        }) => FailurePolicy::Drop,
        Some(DaprPolicyProto { .. }) | None => FailurePolicy::default(),
    }
}

/// Builds the record of a reminder that next fires at `due`. Returns `None` if no firing remains.
fn remaining_record(
    actor: ActorKey,
    name: String,
    spec: ReminderSpec,
    due: Option<Timestamp>,
) -> Option<BackupRecord> {
    let due = due?;
    let expires_before_due = spec.expires_at.is_some_and(|end| end < due);
    if spec.repeats == Some(0) || expires_before_due {
        return None;
    }

    // A one-shot reminder must not have an expiry.
    let expires_at = if spec.period.is_empty() {
        None
    } else {
        spec.expires_at
    };
    let spec = ReminderSpec { expires_at, ..spec };
    let reminder = StoredReminder {
        spec,
        reminder_version: 0,
        occurrence: 1,
        due,
        registered: due,
        dropped: 0,
        skipped: 0,
    };
    Some(BackupRecord::Reminder {
        actor,
        name,
        reminder,
    })
}

/// Checks that an owner can fire the reminder, and sets the number of its firings from its period.
pub fn validate_and_set_repeats(
    actor: &ActorKey,
    name: &str,
    reminder: &mut StoredReminder,
) -> anyhow::Result<()> {
    ensure!(
        !bucket::is_bucket_namespace(&actor.namespace),
        "a state store has no reminders"
    );
    names::check_reminder_name(name)?;

    let spec = &mut reminder.spec;
    ensure!(
        spec.ttl.is_empty() || spec.expires_at.is_some(),
        "give the end of the reminder as expiresAt"
    );
    let is_json = |data: &Bytes| serde_json::from_slice::<IgnoredAny>(data).is_ok();
    ensure!(
        spec.data.as_ref().is_none_or(is_json),
        "the data of the reminder {name} is not JSON"
    );

    let due = time_text(reminder.due);
    let end = spec.expires_at.map(time_text).unwrap_or_default();
    let texts = (due.as_str(), spec.period.as_str(), end.as_str());
    let schedule = StoredSchedule::read(&actor.actor_type, texts, spec.repeats, reminder.due);
    let repeats = schedule
        .map_err(|reason| anyhow!("the reminder {name}: {reason}"))?
        .plan()
        .repeats;
    ensure!(
        spec.repeats.is_none() || spec.repeats == repeats,
        "give the number of firings in the period: R3/PT1H"
    );

    spec.repeats = repeats;
    Ok(())
}

/// Parses an optional time. Times before 1970 become `None`, because Go writes a missing time as
/// the year 1.
fn parse_time(text: Option<String>) -> anyhow::Result<Option<Timestamp>> {
    let time = text
        .as_deref()
        .filter(|text| !text.is_empty())
        .map(parse_timestamp)
        .transpose()?;
    Ok(time.filter(|time| time.as_micros() >= 0))
}

fn time_from_proto(time: Option<prost_types::Timestamp>) -> Option<Timestamp> {
    time.filter(|time| time.seconds >= 0)
        .map(|time| Timestamp::from_micros(to_micros(time.seconds, time.nanos)))
}

fn to_micros(seconds: i64, nanos: i32) -> i64 {
    seconds
        .saturating_mul(1_000_000)
        .saturating_add(i64::from(nanos / 1_000))
}

#[derive(Message)]
struct DaprListProto {
    #[prost(message, repeated, tag = "1")]
    reminders: Vec<DaprReminderProto>,
}

#[derive(Message)]
struct DaprReminderProto {
    #[prost(string, tag = "1")]
    actor_id: String,
    #[prost(string, tag = "2")]
    actor_type: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
    #[prost(string, tag = "5")]
    period: String,
    #[prost(message, optional, tag = "6")]
    registered_time: Option<prost_types::Timestamp>,
    #[prost(message, optional, tag = "8")]
    expiration_time: Option<prost_types::Timestamp>,
}

#[derive(Message)]
struct DaprStoredJobProto {
    #[prost(uint64, tag = "1")]
    id: u64,
    /// The start of the schedule. The job first fires one period later.
    #[prost(message, optional, tag = "2")]
    start: Option<prost_types::Timestamp>,
    #[prost(message, optional, tag = "3")]
    due_time: Option<prost_types::Timestamp>,
    #[prost(message, optional, tag = "4")]
    expiration: Option<prost_types::Timestamp>,
    #[prost(message, optional, tag = "5")]
    request: Option<DaprJobProto>,
}

#[derive(Message)]
struct DaprJobProto {
    #[prost(string, optional, tag = "1")]
    schedule: Option<String>,
    #[prost(uint32, optional, tag = "4")]
    repeats: Option<u32>,
    #[prost(message, optional, tag = "5")]
    metadata: Option<Any>,
    #[prost(message, optional, tag = "6")]
    payload: Option<Any>,
    #[prost(message, optional, tag = "7")]
    failure_policy: Option<DaprPolicyProto>,
}

#[derive(Message)]
struct DaprPolicyProto {
    /// An empty message, present if a failed firing is dropped.
    #[prost(bytes = "vec", optional, tag = "1")]
    one_attempt: Option<Vec<u8>>,
    #[prost(message, optional, tag = "2")]
    constant: Option<DaprRetriesProto>,
}

#[derive(Message)]
struct DaprRetriesProto {
    #[prost(message, optional, tag = "1")]
    interval: Option<prost_types::Duration>,
    #[prost(uint32, optional, tag = "2")]
    max_retries: Option<u32>,
}

#[derive(Message)]
struct DaprJobOwnerProto {
    #[prost(string, tag = "1")]
    app_id: String,
    #[prost(string, tag = "2")]
    namespace: String,
    #[prost(message, optional, tag = "3")]
    target: Option<DaprTargetProto>,
}

#[derive(Message)]
struct DaprTargetProto {
    /// The actor of a reminder, or `None` for a job of an app.
    #[prost(message, optional, tag = "2")]
    actor: Option<DaprActorProto>,
}

#[derive(Message)]
struct DaprActorProto {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, tag = "2")]
    actor_type: String,
}

#[derive(Message)]
struct DaprCounterProto {
    #[prost(uint64, tag = "1")]
    job: u64,
    #[prost(uint32, tag = "2")]
    count: u32,
    #[prost(message, optional, tag = "3")]
    last_trigger: Option<prost_types::Timestamp>,
}
