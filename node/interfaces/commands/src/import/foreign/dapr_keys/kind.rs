//! Classifies one of Dapr's rows by its key and value, since Dapr keeps reminders and their
//! progress among the state. `dapr_keys` lists the forms of the keys.

use callboard_types::RESERVED_TYPE_PREFIX;
use serde_json::Value;

use crate::import::foreign::history::RowPlacement;
use crate::import::foreign::line::DaprRow;
use crate::import::foreign::reminders::{self, DaprProgress};

pub(super) const SEPARATOR: &str = "||";
const JOBS_PREFIX: &str = "dapr/jobs/";
const COUNTERS_PREFIX: &str = "dapr/counters/";

/// The meaning of one of Dapr's rows.
pub(super) enum DaprKeyKind<'a> {
    State,
    /// A list of reminders. If the type has several lists, `set` is their common id.
    Reminders {
        actor_type: &'a str,
        set: Option<&'a str>,
    },
    /// The metadata that names a type's current set of lists. `set` is `None` if the type has one
    /// list.
    ListMetadata {
        actor_type: &'a str,
        set: Option<String>,
    },
    /// A job or reminder of Dapr's scheduler, with its name.
    Job(&'a str),
    /// How far the reminder or job with this name has come.
    Progress(&'a str, DaprProgress),
    /// A progress counter of the scheduler that cannot be parsed.
    BrokenCounter,
}

/// Returns whether the flags of the import decide where the row is stored, or the row itself.
pub(super) fn placement(row: &DaprRow) -> RowPlacement<'_> {
    match classify(row) {
        DaprKeyKind::State => RowPlacement::ByFlags {
            app: row.key.split_once(SEPARATOR).map(|(app, _)| app),
        },
        DaprKeyKind::Reminders { .. } | DaprKeyKind::ListMetadata { .. } => {
            RowPlacement::ByFlags { app: None }
        }
        DaprKeyKind::Job(_) | DaprKeyKind::Progress(..) | DaprKeyKind::BrokenCounter => {
            RowPlacement::Fixed
        }
    }
}

pub(super) fn classify(row: &DaprRow) -> DaprKeyKind<'_> {
    let scheduler_name = |directory: &str| {
        row.key
            .strip_prefix(directory)
            .filter(|name| name.starts_with("actorreminder||") || name.starts_with("app||"))
    };
    if let Some(name) = scheduler_name(JOBS_PREFIX) {
        return DaprKeyKind::Job(name);
    }
    if let Some(name) = scheduler_name(COUNTERS_PREFIX) {
        return match DaprProgress::parse_counter(&row.value) {
            Some(progress) => DaprKeyKind::Progress(name, progress),
            None => DaprKeyKind::BrokenCounter,
        };
    }

    let parts: Vec<&str> = row.key.split(SEPARATOR).collect();
    match parts[..] {
        // An app may have the id `actors`, so the value decides.
        ["actors", actor_type] if reminders::is_list(&row.value) => DaprKeyKind::Reminders {
            actor_type,
            set: None,
        },
        ["actors", actor_type, set, "reminders", _] => DaprKeyKind::Reminders {
            actor_type,
            set: Some(set),
        },
        ["actors", actor_type, "metadata"] => {
            let metadata: Value = serde_json::from_slice(&row.value).unwrap_or_default();
            let lists = metadata["actorRemindersMetadata"]["partitionCount"]
                .as_u64()
                .unwrap_or(0);
            let set = if lists > 0 {
                metadata["id"].as_str().map(str::to_owned)
            } else {
                None
            };
            DaprKeyKind::ListMetadata { actor_type, set }
        }
        [_, _, _, ..] => match DaprProgress::parse_track(&row.value) {
            Some(progress) => DaprKeyKind::Progress(&row.key, progress),
            None => DaprKeyKind::State,
        },
        _ => DaprKeyKind::State,
    }
}

/// Returns whether a scheduler entry belongs to a workflow. `name` is
/// `actorreminder||namespace||type||id||name`, or that of a job.
pub(super) fn is_workflow_reminder(name: &str) -> bool {
    name.split(SEPARATOR)
        .nth(2)
        .is_some_and(|actor_type| actor_type.starts_with(RESERVED_TYPE_PREFIX))
}
