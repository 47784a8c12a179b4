//! Describes in one sentence what an instance waits for. The command and the console show it as it
//! is.

use callboard_types::Timestamp;
use callboard_util::human;
use callboard_workflow_core::description::{InstanceWait, RetriedTask, WaitReason};
use chrono::DateTime;

/// The maximum length of a name or a description.
const MAX_NAME_CHARS: usize = 300;

pub struct WaitSentence {
    pub text: String,
    /// Whether the instance can continue only when a suitable worker connects or an operator acts.
    pub is_blocked: bool,
}

/// Describes what an instance waits for. Returns `None` if it waits for nothing.
///
/// `waits` is sorted, most significant first. `no_worker_since(app, default)` returns since when an
/// app has had no worker; it receives the start of the wait as a default.
/// `activity_limit(app, name)` returns the lowest concurrency limit that an app has for an
/// activity.
pub fn sentence(
    instance_app: &str,
    waits: &[InstanceWait],
    no_worker_since: impl Fn(&str, Timestamp) -> Option<Timestamp>,
    activity_limit: impl Fn(&str, &str) -> Option<usize>,
    now: Timestamp,
) -> Option<WaitSentence> {
    let first = waits.first()?;
    let without_worker = waits.iter().find_map(|wait| {
        let app = worker_app(&wait.reason, instance_app)?;
        Some((wait, app, no_worker_since(app, wait.since)?))
    });
    let is_blocked = matches!(
        first.reason,
        WaitReason::Stalled { .. } | WaitReason::LostChild { .. }
    );
    let is_stopped = is_blocked || matches!(first.reason, WaitReason::Suspended);

    if !is_stopped && let Some((wait, app, since)) = without_worker {
        let subject = describe_reason(&wait.reason, now);
        let text = format!(
            "It waits for {subject}: there is no worker of {} since {}.",
            quoted(app),
            format_time(since, now)
        );
        return Some(WaitSentence {
            text,
            is_blocked: true,
        });
    }

    let others = match waits.len() - 1 {
        others if others == 0 || is_stopped => String::new(),
        others => format!(
            ", and for {}",
            human::pluralize(others, "other step", "other steps")
        ),
    };
    let limit = if let WaitReason::Activity { app, name } = &first.reason {
        activity_limit(app, name)
    } else {
        None
    };
    let limit_clause = limit
        .map(|limit| format!(", which is under a concurrency limit of {limit}"))
        .unwrap_or_default();

    let (preposition, error_clause) = if let WaitReason::Retry { last_error, .. } = &first.reason {
        let error = human::ellipsize(last_error, MAX_NAME_CHARS);
        ("to", format!(" The last error: {error}"))
    } else {
        ("for", String::new())
    };

    let text = format!(
        "Since {} it waits {preposition} {}{limit_clause}{others}.{error_clause}",
        format_time(first.since, now),
        describe_reason(&first.reason, now)
    );
    Some(WaitSentence { text, is_blocked })
}

/// Returns the app whose worker ends the wait.
fn worker_app<'a>(reason: &'a WaitReason, instance_app: &'a str) -> Option<&'a str> {
    match reason {
        WaitReason::Turn => Some(instance_app),
        WaitReason::Activity { app, .. }
        | WaitReason::Child { app, .. }
        | WaitReason::Delivery { app, .. } => Some(app),
        WaitReason::Stalled { .. }
        | WaitReason::Suspended
        | WaitReason::LostChild { .. }
        | WaitReason::ScheduledStart { .. }
        | WaitReason::Retry { .. }
        | WaitReason::Event { .. }
        | WaitReason::Timer { .. } => None,
    }
}

fn describe_reason(reason: &WaitReason, now: Timestamp) -> String {
    match reason {
        WaitReason::Stalled { description } => {
            format!(
                "the end of a stall: {}",
                human::ellipsize(description.trim_end_matches('.'), MAX_NAME_CHARS)
            )
        }
        WaitReason::Suspended => "a request to resume it".to_owned(),
        WaitReason::LostChild { id } => format!(
            "the child {}, which has ended or is gone and sends no result: restore the child \
             from the same moment, or terminate this instance and rerun it from that step",
            quoted(id)
        ),
        WaitReason::ScheduledStart { at } => format!("its start at {}", format_time(*at, now)),
        WaitReason::Turn => "its code to run".to_owned(),
        WaitReason::Retry {
            at, task, attempts, ..
        } => {
            let task = match task {
                RetriedTask::Activity(name) => format!("the activity {}", quoted(name)),
                RetriedTask::Child(name) => format!("the child workflow {}", quoted(name)),
            };
            let attempts = human::pluralize(attempts, "attempt", "attempts");
            format!(
                "retry {task} at {}, after {attempts}",
                format_time(*at, now)
            )
        }
        WaitReason::Activity { name, .. } => format!("the activity {}", quoted(name)),
        WaitReason::Delivery { id, .. } => {
            format!("a message to reach the instance {}", quoted(id))
        }
        WaitReason::Child { id, .. } => format!("the child {}", quoted(id)),
        WaitReason::Event { name, until } => {
            let event = name.as_ref().map_or("an event".to_owned(), |name| {
                format!("the event {}", quoted(name))
            });
            match until {
                Some(until) => format!("{event}, at most until {}", format_time(*until, now)),
                None => event,
            }
        }
        WaitReason::Timer { at } => format!("a timer that fires at {}", format_time(*at, now)),
    }
}

fn quoted(name: &str) -> String {
    format!("`{}`", human::ellipsize(name, MAX_NAME_CHARS))
}

/// Formats a time, without the date if that is today.
fn format_time(at: Timestamp, now: Timestamp) -> String {
    let [at, now] =
        [at, now].map(|time| DateTime::from_timestamp_micros(time.as_micros()).unwrap_or_default());
    let format = if at.date_naive() == now.date_naive() {
        "%H:%M:%S UTC"
    } else {
        "%Y-%m-%d %H:%M UTC"
    };
    at.format(format).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only `bank` has no worker.
    fn said(reasons: Vec<WaitReason>) -> (bool, String) {
        let since = Timestamp::from_secs(60);
        let waits: Vec<_> = reasons
            .into_iter()
            .map(|reason| InstanceWait { since, reason })
            .collect();
        let absence = |app: &str, _| (app == "bank").then_some(Timestamp::from_secs(120));
        let sentence = sentence(
            "shop",
            &waits,
            absence,
            |_, _| None,
            Timestamp::from_secs(180),
        )
        .unwrap();
        (sentence.is_blocked, sentence.text)
    }

    fn activity(app: &str) -> WaitReason {
        WaitReason::Activity {
            name: "pay".to_owned(),
            app: app.to_owned(),
        }
    }

    #[test]
    fn a_missing_worker_comes_first_unless_the_instance_is_stopped() {
        let missing =
            "It waits for the activity `pay`: there is no worker of `bank` since 00:02:00 UTC.";
        assert_eq!(
            said(vec![activity("shop"), activity("bank")]),
            (true, missing.to_owned())
        );
        let suspended = "Since 00:01:00 UTC it waits for a request to resume it.";
        assert_eq!(
            said(vec![WaitReason::Suspended, activity("bank")]),
            (false, suspended.to_owned())
        );
        let stall = WaitReason::Stalled {
            description: "Version not available: v1".to_owned(),
        };
        let stalled = "Since 00:01:00 UTC it waits for the end of a stall: Version not \
                       available: v1.";
        assert_eq!(
            said(vec![stall, activity("bank")]),
            (true, stalled.to_owned())
        );
    }

    #[test]
    fn a_retry_has_its_attempts_and_its_last_error() {
        let retry = WaitReason::Retry {
            at: Timestamp::from_secs(240),
            task: RetriedTask::Activity("pay".to_owned()),
            attempts: 3,
            last_error: "card declined".to_owned(),
        };
        let text = "Since 00:01:00 UTC it waits to retry the activity `pay` at 00:04:00 UTC, after \
                    3 attempts. The last error: card declined";
        assert_eq!(said(vec![retry]), (false, text.to_owned()));
    }

    #[test]
    fn further_waits_are_counted_and_another_day_has_its_date() {
        let timer = WaitReason::Timer {
            at: Timestamp::from_secs(86_400),
        };
        let text = "Since 00:01:00 UTC it waits for a timer that fires at 1970-01-02 00:00 UTC, \
                    and for 1 other step.";
        assert_eq!(
            said(vec![timer, activity("shop")]),
            (false, text.to_owned())
        );
    }
}
