//! The problems of one node. Each kind has its own limit, so that many problems of one kind hide no
//! other kind.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_types::Timestamp;
use callboard_util::Instant;
use parking_lot::Mutex;

use super::{Problem, ProblemKind};
use crate::clock;

/// How long a past event stays in the list after it has last happened.
const EVENT_RETENTION: Duration = Duration::from_secs(3_600);
/// A past event that does not enter the list is logged only if none was logged within this time.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of subjects of one kind. Further ones are left out while the kind has that
/// many.
const MAX_SUBJECTS: usize = 32;
/// The length to which subjects and texts are truncated.
const MAX_TEXT_BYTES: usize = 1_024;

/// The list to which the parts of a node report their problems. Clones share the list. Each call
/// takes one short lock.
///
/// Kind and subject identify a problem. If it is reported again, it gets the latest texts and keeps
/// its start time.
#[derive(Debug, Clone, Default)]
pub struct NodeProblems(Arc<Mutex<ProblemTable>>);

impl NodeProblems {
    /// Lists a condition until [`Self::clear`] is called. If a kind can have many subjects, use
    /// [`Self::set`].
    pub fn raise(&self, problem: Problem) {
        self.0.lock().insert(problem, Instant::MAX, clock::wall());
    }

    /// Removes a problem, if it is listed.
    pub fn clear(&self, kind: ProblemKind, subject: &str) {
        if let Some(subjects) = self.0.lock().kinds.get_mut(&kind) {
            subjects.remove(truncate(subject));
        }
    }

    /// Replaces all problems of `kind` by these conditions of that kind. Use it for periodic
    /// checks.
    pub fn set(&self, kind: ProblemKind, problems: impl IntoIterator<Item = Problem>) {
        let problems: Vec<Problem> = problems.into_iter().take(MAX_SUBJECTS).collect();
        self.0.lock().replace(kind, problems, clock::wall());
    }

    /// Lists a past event that has affected `count` items, for an hour. A repetition adds to the
    /// count, and the hour begins again. The log gets each event that enters the list, and a few of
    /// the others.
    pub fn record(&self, problem: Problem, count: u64) {
        let now = clock::monotonic();
        let mut table = self.0.lock();
        table.expire(now);

        let line = table.should_log(&problem, now).then(|| problem.to_string());
        let kind = problem.kind.name();
        table.insert(
            Problem { count, ..problem },
            now.saturating_add(EVENT_RETENTION),
            clock::wall(),
        );
        drop(table);

        if let Some(line) = line {
            tracing::warn!(kind, count, "{line}");
        }
    }

    /// Removes the past events that `is_selected` accepts, and returns their number.
    pub fn acknowledge(&self, is_selected: impl Fn(&Problem) -> bool) -> usize {
        let mut table = self.0.lock();
        table.expire(clock::monotonic());
        let remove_selected = |subjects: &mut BTreeMap<String, (Problem, Instant)>| {
            let before = subjects.len();
            subjects
                .retain(|_, (problem, expires)| *expires == Instant::MAX || !is_selected(problem));
            before - subjects.len()
        };
        table.kinds.values_mut().map(remove_selected).sum()
    }

    /// Returns the past events, each with the time for which it is still listed.
    pub fn past_events(&self) -> Vec<(Problem, Duration)> {
        let now = clock::monotonic();
        let mut table = self.0.lock();
        table.expire(now);

        let events = table
            .kinds
            .values()
            .flat_map(BTreeMap::values)
            .filter(|(_, expires)| *expires != Instant::MAX);
        events
            .map(|(problem, expires)| (problem.clone(), expires.saturating_since(now)))
            .collect()
    }

    /// Lists a past event of an earlier process for the `remaining` time, and for an hour at
    /// most.
    pub fn restore(&self, problem: Problem, remaining: Duration) {
        if !remaining.is_zero() {
            let expires = clock::monotonic().saturating_add(remaining.min(EVENT_RETENTION));
            self.0.lock().insert(problem, expires, clock::wall());
        }
    }

    /// Returns the current problems, ordered by kind and subject. Each has `since` set.
    pub fn list(&self) -> Vec<Problem> {
        let mut table = self.0.lock();
        table.expire(clock::monotonic());
        table.list()
    }
}

#[derive(Debug, Default)]
struct ProblemTable {
    /// Each problem and its expiry, by kind and subject.
    kinds: BTreeMap<ProblemKind, BTreeMap<String, (Problem, Instant)>>,
    /// When a past event was last logged.
    last_logged_at: Option<Instant>,
}

impl ProblemTable {
    /// Decides whether to log a past event that is about to be inserted, and records the time if
    /// so.
    fn should_log(&mut self, problem: &Problem, now: Instant) -> bool {
        let subjects = self.kinds.entry(problem.kind).or_default();
        let is_new =
            subjects.len() < MAX_SUBJECTS && !subjects.contains_key(truncate(&problem.subject));
        let should_log = is_new
            || self
                .last_logged_at
                .is_none_or(|last| now.saturating_since(last) >= MIN_LOG_INTERVAL);

        if should_log {
            self.last_logged_at = Some(now);
        }
        should_log
    }

    /// Inserts a problem, or merges it with the entry of the same subject. Drops it if its kind is
    /// full.
    fn insert(&mut self, problem: Problem, expires: Instant, wall: Timestamp) {
        let subjects = self.kinds.entry(problem.kind).or_default();
        let subject = truncate(&problem.subject);
        let earlier = subjects.remove(subject).map(|(earlier, _)| earlier);
        if subjects.len() >= MAX_SUBJECTS {
            return;
        }

        let began = earlier
            .as_ref()
            .and_then(|earlier| earlier.since)
            .unwrap_or(wall);
        let merged = Problem {
            kind: problem.kind,
            subject: subject.to_owned(),
            what: truncate(&problem.what).to_owned(),
            advice: truncate(&problem.advice).to_owned(),
            since: Some(problem.since.unwrap_or(began)),
            count: earlier
                .map_or(0, |earlier| earlier.count)
                .saturating_add(problem.count),
        };
        subjects.insert(subject.to_owned(), (merged, expires));
    }

    fn replace(&mut self, kind: ProblemKind, problems: Vec<Problem>, wall: Timestamp) {
        if let Some(subjects) = self.kinds.get_mut(&kind) {
            subjects.retain(|subject, _| {
                problems
                    .iter()
                    .any(|problem| truncate(&problem.subject) == subject.as_str())
            });
        }

        for problem in problems {
            debug_assert_eq!(
                problem.kind, kind,
                "the next call would not clear a problem of another kind"
            );
            self.insert(problem, Instant::MAX, wall);
        }
    }

    fn expire(&mut self, now: Instant) {
        for subjects in self.kinds.values_mut() {
            subjects.retain(|_, (_, expires)| now < *expires);
        }
    }

    fn list(&self) -> Vec<Problem> {
        self.kinds
            .values()
            .flat_map(BTreeMap::values)
            .map(|(problem, _)| problem.clone())
            .collect()
    }
}

fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problems::kinds;

    const KIND: ProblemKind = kinds::APP_LIMIT_REACHED;

    fn about(subject: &str) -> Problem {
        Problem::new(KIND, "what", "advice").with_subject(subject)
    }

    #[test]
    fn a_condition_keeps_its_beginning_until_it_ends() {
        let mut table = ProblemTable::default();
        table.replace(KIND, vec![about("a"), about("b")], Timestamp(1));
        table.replace(KIND, vec![about("b")], Timestamp(2));
        table.replace(KIND, vec![about("a"), about("b")], Timestamp(3));
        assert_eq!(
            table.list(),
            [
                about("a").since(Timestamp(3)),
                about("b").since(Timestamp(1))
            ]
        );
    }

    #[test]
    fn events_add_up_and_expire_after_the_last_one() {
        let mut table = ProblemTable::default();
        table.insert(
            Problem {
                count: 2,
                ..about("a")
            },
            Instant(10),
            Timestamp(1),
        );
        table.insert(
            Problem {
                count: 3,
                ..about("a")
            },
            Instant(20),
            Timestamp(2),
        );
        table.expire(Instant(19));
        assert_eq!(
            table.list(),
            [Problem {
                count: 5,
                ..about("a").since(Timestamp(1))
            }]
        );
        table.expire(Instant(20));
        assert!(table.list().is_empty());
    }

    #[test]
    fn a_new_event_is_logged_and_a_repetition_only_after_a_pause() {
        let mut table = ProblemTable::default();
        let later = Instant(0).saturating_add(MIN_LOG_INTERVAL);
        let logged = [
            ("a", Instant(0)),
            ("a", Instant(0)),
            ("b", Instant(0)),
            ("a", later),
            ("b", later),
        ]
        .map(|(subject, now)| {
            let is_logged = table.should_log(&about(subject), now);
            table.insert(about(subject), Instant::MAX, Timestamp(1));
            is_logged
        });
        assert_eq!(logged, [true, false, true, true, false]);
    }

    #[test]
    fn a_flood_of_one_kind_is_bounded_and_hides_no_other_kind() {
        let problems = NodeProblems::default();
        for number in 0..1_000 {
            problems.record(about(&number.to_string()), 1);
        }
        let long = "€".repeat(MAX_TEXT_BYTES);
        problems
            .raise(Problem::new(kinds::DISK_FULL, long.as_str(), "").with_subject(long.as_str()));
        assert_eq!(problems.list().len(), MAX_SUBJECTS + 1);
        assert!(
            problems
                .list()
                .iter()
                .all(|problem| problem.what.len() <= MAX_TEXT_BYTES)
        );
        problems.clear(kinds::DISK_FULL, &long);
        assert_eq!(problems.list().len(), MAX_SUBJECTS);
    }
}
