//! Decoders of what apps write: schedules, reminders and the settings of actors.

use callboard_dapr::actor_config::{self, MAX_TYPES, MAX_WARNINGS};
use callboard_dapr::reminder::schedule::Schedule;
use callboard_dapr::reminder::{ReminderRequest, ScheduleView, callback_body};
use callboard_types::Timestamp;
use callboard_util::parse::duration::parse_period;
use callboard_util::parse::names;
use serde_json::value::RawValue;

const NOW: Timestamp = Timestamp::from_secs(1_700_000_000);

/// Due time, period and ttl, one per line. A schedule moves forward, keeps its count and ends with
/// its ttl.
pub fn dapr_schedule(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut parts = text.splitn(3, '\n');
    let mut part = || parts.next().unwrap_or("");
    let (due_time, period, ttl) = (part(), part(), part());
    // `Rn` without an interval: all firings are due at the same time.
    let is_back_to_back = matches!(parse_period(period), Ok(Some(period)) if period.interval.is_zero() || period.interval.is_negative());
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
        let Some(next) = schedule.next(due, occurrence) else {
            return;
        };
        assert!(
            next >= due,
            "a due instant never lies before its predecessor"
        );
        assert!(is_back_to_back || next > due.max(NOW));
        assert!(schedule.expires_at().is_none_or(|end| next <= end));
        due = next;
    }
}

/// An accepted registration can be shown as valid JSON.
pub fn dapr_reminder(data: &[u8]) {
    let Ok(request) = ReminderRequest::from_json(data) else {
        return;
    };
    let _ = request.plan(NOW);
    let view = ScheduleView {
        actor_type: "T",
        actor_id: "I",
        data: request.data.as_deref(),
        due_time: &request.due_time,
        period: &request.period,
        ttl: &request.ttl,
        callback: "",
        policy: request.policy,
    };
    let json = |text: &[u8]| serde_json::from_slice::<&RawValue>(text).is_ok();
    assert!(json(view.to_json().as_bytes()));
    assert!(json(&callback_body(request.data.as_deref())));
}

/// A configuration never hosts a type with an invalid name.
pub fn dapr_actor_config(data: &[u8]) {
    let Ok(hosted) = actor_config::parse(data) else {
        return;
    };
    assert!(hosted.types.len() <= MAX_TYPES && hosted.warnings.len() <= MAX_WARNINGS);
    for (name, config) in &hosted.types {
        assert!(names::check_type(name).is_ok() && config.reentrancy.max_stack_depth > 0);
    }
}
