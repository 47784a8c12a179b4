//! What becomes of firings of a reminder or job that were missed, because no node or no app was
//! running, or because the app is too slow.
//!
//! | choice | what the app gets |
//! |---|---|
//! | `all` | every firing, one after another. This is the default |
//! | `latest` | the last firing that is due, with the number of those before it |
//! | `none` | only firings that are on time |
//!
//! A firing that is left out still has its number, so it counts against the repetitions. The
//! schedule itself does not change: it ends at the same time with each choice, and no firing is due
//! after its ttl.
//!
//! Published SDKs cannot send a field that Dapr does not know. So a reminder or job chooses by a
//! suffix of its name, such as `.missed-latest`. An app chooses by rules that its node announces.
//! The decision needs only the stored reminder and the time. So the next owner decides in the same
//! way, and nothing is lost if an owner fails before it has committed.
//!
//! The three choices are those of Quartz's misfire instructions.

use std::time::Duration;

use callboard_dapr::reminder::{StoredSchedule, job};
use callboard_types::Timestamp;

/// The maximum length of a list of rules, in bytes. Gossip carries it.
pub const MAX_RULES_BYTES: usize = 512;
/// The text before the choice in a reminder's name: `tick.missed-latest`.
const NAME_MARKER: &str = ".missed-";
/// The rule target that stands for the app's jobs.
const JOBS_TARGET: &str = "@jobs";
/// The lower bound of the time for which a firing counts as on time, which is normally one period.
const MIN_TOLERANCE: Duration = Duration::from_secs(1);
/// The upper bound of the tolerance. It is longer than a fail-over or a restart, so that these drop
/// no daily reminder.
const MAX_TOLERANCE: Duration = Duration::from_secs(20);

/// Which of its missed firings a reminder or job gets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MissedFirings {
    /// Every missed firing is delivered.
    #[default]
    All,
    /// The last missed firing is delivered, and no other.
    Latest,
    /// No missed firing is delivered.
    None,
}

/// The firing of a stored reminder that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverdueFiring {
    /// When it was due.
    pub due: Timestamp,
    /// Its number in the schedule, from 1.
    pub number: u64,
    /// When the reminder was registered. If it was due before that, lateness counts from the
    /// registration.
    pub registered: Timestamp,
    /// The number of the attempt, from 1.
    pub attempt: u32,
}

/// How far a reminder moves in its schedule with one step, and whether the app is called for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FiringStep {
    /// When the last firing of the step was due.
    pub due: Timestamp,
    /// Its number in the schedule, from 1.
    pub number: u64,
    /// How many firings of the step the app does not get.
    pub missed: u64,
    /// Whether the app is to be called for the last firing of the step.
    pub should_deliver: bool,
}

impl MissedFirings {
    /// The word by which users choose it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Latest => "latest",
            Self::None => "none",
        }
    }

    /// Returns the choice for one reminder or job: the one in its name, else that of the most
    /// specific of the `rules`. Among equally specific rules, the last wins.
    pub fn resolve(rules: &str, actor_type: &str, name: &str) -> Self {
        if let Some(choice) = name
            .rsplit_once(NAME_MARKER)
            .and_then(|(_, word)| Self::from_name(word))
        {
            return choice;
        }

        let type_target = if job::parse_app_id(actor_type).is_some() {
            JOBS_TARGET
        } else {
            actor_type
        };
        let matching = rules
            .split(',')
            .filter_map(parse_rule)
            .filter_map(|(target, choice)| {
                let specificity = match target.strip_prefix(type_target) {
                    _ if target.is_empty() => 0,
                    Some("") => 1,
                    Some(rest) if rest.strip_prefix('/') == Some(name) => 2,
                    Some(_) | None => return None,
                };
                Some((specificity, choice))
            });

        matching
            .max_by_key(|(specificity, _)| *specificity)
            .map_or(Self::All, |(_, choice)| choice)
    }

    /// Computes the next step of a reminder whose firing is due at `now`.
    pub fn step(
        self,
        schedule: &StoredSchedule,
        firing: OverdueFiring,
        now: Timestamp,
    ) -> FiringStep {
        let OverdueFiring { due, number, .. } = firing;
        let should_deliver = match self {
            Self::Latest => true,
            Self::None if is_missed(schedule, firing, now) => false,
            Self::All | Self::None => {
                return FiringStep {
                    due,
                    number,
                    missed: 0,
                    should_deliver: true,
                };
            }
        };

        let (last_due, later_firings) = schedule.last_due(due, number, now);
        let missed = if should_deliver {
            later_firings
        } else {
            later_firings.saturating_add(1)
        };
        FiringStep {
            due: last_due,
            number: number.saturating_add(later_firings),
            missed,
            should_deliver,
        }
    }

    fn from_name(word: &str) -> Option<Self> {
        [Self::All, Self::Latest, Self::None]
            .into_iter()
            .find(|choice| choice.name() == word)
    }
}

/// Whether the text is a list of rules, such as
/// `latest,Cart=none,Cart/bill=all,@jobs/backup=latest`.
pub fn is_valid_rule_list(text: &str) -> bool {
    let is_plain = text.len() <= MAX_RULES_BYTES && !text.contains(char::is_control);
    text.is_empty() || (is_plain && text.split(',').all(|rule| parse_rule(rule).is_some()))
}

/// Parses a rule into its target and its choice. An empty target matches everything.
fn parse_rule(rule: &str) -> Option<(&str, MissedFirings)> {
    let (target, word) = rule.rsplit_once('=').unwrap_or(("", rule));
    Some((target.trim(), MissedFirings::from_name(word.trim())?))
}

/// Whether a firing is too late. A retry is left to its failure policy.
/// Firings that follow each other without a period have no times of their own to miss.
fn is_missed(schedule: &StoredSchedule, firing: OverdueFiring, now: Timestamp) -> bool {
    let is_back_to_back =
        matches!(schedule, StoredSchedule::Reminder(schedule) if schedule.is_back_to_back());
    let period = schedule
        .next(firing.due, firing.number)
        .map(|next| next.saturating_since(firing.due));
    let tolerance = period
        .unwrap_or(MAX_TOLERANCE)
        .clamp(MIN_TOLERANCE, MAX_TOLERANCE);

    firing.attempt <= 1
        && !is_back_to_back
        && now.saturating_since(firing.due.max(firing.registered)) > tolerance
}

#[cfg(test)]
mod tests;
