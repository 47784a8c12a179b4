//! Decoders of what users and apps write: times, schedules, settings, names.

use callboard_engine::actor::actor_config::{self, MAX_TYPES, MAX_WARNINGS};
use callboard_engine::parse::duration::{SignedNanos, format_go, parse_go, parse_interval, parse_period, parse_when};
use callboard_engine::parse::json::{JsonFields, compact};
use callboard_engine::parse::names::{self, NameKind};
use callboard_engine::parse::quantity;
use callboard_engine::reminder::schedule::Schedule;
use callboard_engine::reminder::timer::{TimerRequest, TimerTable};
use callboard_engine::reminder::{ReminderRequest, ReminderView, callback_body};
use callboard_types::{ActorKey, Timestamp};
use serde_json::Value;
use serde_json::value::RawValue;

const NOW: Timestamp = Timestamp::from_secs(1_700_000_000);

/// No text makes the parser of sizes panic.
pub fn engine_quantity(data: &[u8]) {
    let _ = quantity::parse(&String::from_utf8_lossy(data));
}

/// A text that can be parsed gives a valid result.
pub fn engine_duration(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(SignedNanos(nanos)) = parse_go(&text)
        && let Some(span) = SignedNanos(nanos).to_duration()
    {
        assert_eq!(parse_go(&format_go(span)), Ok(SignedNanos(nanos)), "printing and parsing agree");
    }
    if let Ok(interval) = parse_interval(&text) {
        let later = interval.after(NOW);
        assert!(interval.is_negative() || later.is_none_or(|later| later >= NOW), "{text}: {later:?}");
    }
    if let Ok(Some(period)) = parse_period(&text) {
        assert_ne!(period.repeats, Some(0));
    }
    if let Ok(Some(when)) = parse_when(&text) {
        let _ = when.from(Timestamp::MAX);
        let _ = when.from(Timestamp::MIN);
    }
}

/// Due time, period and ttl, one per line. A schedule moves forward, keeps its count and ends with its ttl.
pub fn engine_schedule(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut parts = text.splitn(3, '\n');
    let mut part = || parts.next().unwrap_or("");
    let (due_time, period, ttl) = (part(), part(), part());
    // `Rn` without an interval: all firings are due at the same time.
    let is_back_to_back =
        matches!(parse_period(period), Ok(Some(period)) if period.interval.is_zero() || period.interval.is_negative());
    if let Ok(schedule) = Schedule::reminder(due_time, period, ttl, NOW) {
        follow(&schedule, is_back_to_back);
    }
    if let Ok(schedule) = Schedule::timer("T||I||N", due_time, period, ttl, NOW) {
        follow(&schedule, is_back_to_back);
    }
}

fn follow(schedule: &Schedule, is_back_to_back: bool) {
    const FOLLOWED: u64 = 64;
    let mut due = schedule.first_due();
    assert!(schedule.expires_at().is_none_or(|end| due <= end));
    for occurrence in 1..=FOLLOWED {
        assert!(schedule.repeats().is_none_or(|total| occurrence <= total));
        let Some(next) = schedule.next(due, occurrence) else { return };
        assert!(next >= due, "a due instant never lies before its predecessor");
        assert!(is_back_to_back || next > due.max(NOW));
        assert!(schedule.expires_at().is_none_or(|end| next <= end));
        due = next;
    }
}

/// An accepted registration can be shown as valid JSON.
pub fn engine_reminder(data: &[u8]) {
    let Ok(request) = ReminderRequest::from_json(data) else { return };
    let _ = request.plan(NOW);
    let view = ReminderView {
        actor_type: "T",
        actor_id: "I",
        data: request.data.as_deref(),
        due_time: &request.due_time,
        period: &request.period,
        ttl: &request.ttl,
        policy: request.policy,
    };
    let json = |text: &[u8]| serde_json::from_slice::<&RawValue>(text).is_ok();
    assert!(json(view.to_json().as_bytes()));
    assert!(json(&callback_body(request.data.as_deref())));
}

/// An accepted timer ticks and ends in order.
pub fn engine_timer(data: &[u8]) {
    let Ok(request) = TimerRequest::from_json(data) else { return };
    assert!(serde_json::from_slice::<Value>(&request.callback_body()).is_ok() || request.data.is_some());
    let mut table = TimerTable::new(1);
    let actor = ActorKey::new("default", "T", "I");
    if table.put(&actor, "N", request, NOW, NOW).is_err() {
        return;
    }
    for _ in 0..16 {
        let ticks = table.take_due(Timestamp::MAX, 2);
        assert!(ticks.len() <= 1 && table.next_due().is_none());
        let Some(tick) = ticks.first() else { break };
        table.finished(tick);
    }
}

/// A configuration never hosts a type with an invalid name.
pub fn engine_actor_config(data: &[u8]) {
    let Ok(hosted) = actor_config::parse(data) else { return };
    assert!(hosted.types.len() <= MAX_TYPES && hosted.warnings.len() <= MAX_WARNINGS);
    for (name, config) in &hosted.types {
        assert!(names::check_type(name).is_ok() && config.reentrancy.max_stack_depth > 0);
    }
}

/// Reads the members of an object as every type. JSON stays valid when it is compacted.
pub fn engine_json(data: &[u8]) {
    const FIELDS: [&str; 3] = ["data", "a", ""];
    let Ok(fields) = JsonFields::parse(data) else { return };
    for name in FIELDS {
        let _ = (fields.string(name), fields.bool(name), fields.integer(name), fields.strings(name));
        let _ = (fields.objects(name), fields.object(name));
        let Some(text) = fields.raw(name) else { continue };
        let short = compact(text);
        assert!(short.len() <= text.len() && compact(&short) == short);
        assert!(serde_json::from_str::<&RawValue>(&short).is_ok(), "{text} becomes {short}");
    }
}

/// A valid name has no characters that change a path.
pub fn engine_names(data: &[u8]) {
    let name = String::from_utf8_lossy(data);
    for kind in [NameKind::ActorType, NameKind::ActorId, NameKind::Reminder, NameKind::Timer] {
        match names::check(kind, &name) {
            Ok(()) => assert!(!name.contains(['#', '?', '/', '\\', '\0']) && !matches!(&*name, "" | "." | "..")),
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }
}
