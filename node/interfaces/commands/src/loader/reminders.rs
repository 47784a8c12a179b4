//! Turns a stored reminder into the request that lets another cluster resume it.

use callboard_backup::rfc3339_micros;
use callboard_dapr::reminder::job;
use callboard_machine::partition::{ActorOp, ReminderSpec, StoredReminder};
use callboard_types::ActorKey;

/// Returns the operation that registers the remaining firings of a reminder.
///
/// The next occurrence becomes the first. Later ones are computed from the spec's strings, so these
/// must be absolute times: durations would count from the import.
///
/// A period of months counts from the next occurrence, too. If a reminder began on the 31st and is
/// next due on a 30th, it then fires on the 30th of each month.
pub fn remaining_reminder(actor: &ActorKey, name: String, reminder: StoredReminder) -> ActorOp {
    let occurrence = reminder.number();
    let StoredReminder { spec, due, .. } = reminder;
    let repeats = spec
        .repeats
        .map(|total| total.saturating_sub(occurrence.saturating_sub(1)).max(1));
    let period = match (repeats, spec.period.split_once('/')) {
        // The schedule of a job has no count in it.
        _ if job::parse_app_id(&actor.actor_type).is_some() => spec.period.clone(),
        (Some(left), Some((_, interval))) => format!("R{left}/{interval}"),
        (Some(left), None) if spec.period.starts_with(['R', 'r']) => format!("R{left}"),
        (_, _) => spec.period.clone(),
    };

    let due_time = rfc3339_micros(due).filter(|_| due != StoredReminder::PARKED);
    let due_time = due_time.unwrap_or(spec.due_time);
    let ttl = spec.expires_at.and_then(rfc3339_micros).unwrap_or_default();
    ActorOp::PutReminder {
        name,
        spec: ReminderSpec {
            due_time,
            period,
            ttl,
            repeats,
            ..spec
        },
        due,
        overwrite: false,
    }
}
