//! Saves the node's *past events*: problems that are over, but stay listed for operators for a
//! while. They must survive a restart, because the stop itself causes many of them.
//!
//! The file is written only when the events have changed, and it is not synced. The node keeps
//! running if it cannot read or write the file: the log has the events, too.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem, ProblemCatalog};
use callboard_base::tasks::Tasks;
use callboard_os::checksum;
use callboard_os::small_files::read_line;
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_types::Timestamp;
use serde::{Deserialize, Serialize};

/// The file in the data directory. It exists only while there are past events.
const PAST_EVENTS_FILE: &str = "past-events";
/// How often changes are saved, and so how much a crash can lose. The node wakes at this interval
/// anyway.
const SAVE_INTERVAL: Duration = Duration::from_millis(1_200);

static SAVE_WARNING_LIMITER: RepeatedLine = RepeatedLine::new();

/// The file with the past events of one node.
pub struct PastEventFile {
    path: PathBuf,
    /// The events in the file, or `None` if it could not be read.
    saved: Option<Vec<Problem>>,
}

impl PastEventFile {
    /// Adds the events of earlier processes with the data directory `dir` to `problems`.
    pub fn restore(dir: &Path, problems: &NodeProblems, catalog: ProblemCatalog) -> Self {
        let path = dir.join(PAST_EVENTS_FILE);
        let events = match read(&path) {
            Ok(events) => events,
            Err(error) => {
                tracing::warn!(
                    file = %path.display(),
                    %error,
                    "the problems from before this start are not listed"
                );
                return Self { path, saved: None };
            }
        };

        let now = clock::wall();
        for event in &events {
            problems.restore(
                event.to_problem(catalog),
                Timestamp::from_micros(event.until_us).saturating_since(now),
            );
        }

        Self {
            path,
            saved: Some(
                events
                    .iter()
                    .map(|event| event.to_problem(catalog))
                    .collect(),
            ),
        }
    }

    /// Saves each change until the tasks stop, and a last time then.
    pub async fn follow(mut self, tasks: Tasks) {
        loop {
            tokio::select! {
                biased;
                () = tasks.stopping() => return self.save(tasks.problems()).await,
                () = clock::next_beat(SAVE_INTERVAL) => self.save(tasks.problems()).await,
            }
        }
    }

    async fn save(&mut self, problems: &NodeProblems) {
        let events = problems.past_events();
        let listed: Vec<Problem> = events.iter().map(|(problem, _)| problem.clone()).collect();
        if self.saved.as_ref() == Some(&listed) {
            return;
        }

        let now = clock::wall();
        let events: Vec<_> = events
            .into_iter()
            .map(|(problem, remaining)| SavedEvent::new(problem, now.saturating_add(remaining)))
            .collect();

        let path = self.path.clone();
        let written = spawn_blocking(move || write(&path, &events)).await;
        match written.unwrap_or_else(|join_error| Err(join_error.into())) {
            Ok(()) => self.saved = Some(listed),
            Err(error) => {
                if SAVE_WARNING_LIMITER.record().is_some() {
                    tracing::warn!(
                        file = %self.path.display(),
                        %error,
                        "a restart would forget the latest problems"
                    );
                }
            }
        }
    }
}

/// A [`Problem`] in the file. Times are microseconds of Unix time.
#[derive(Serialize, Deserialize)]
struct SavedEvent {
    kind: String,
    subject: String,
    what: String,
    advice: String,
    count: u64,
    since_us: Option<i64>,
    /// When it leaves the list.
    until_us: i64,
}

impl SavedEvent {
    fn new(problem: Problem, until: Timestamp) -> Self {
        let Problem {
            kind,
            subject,
            what,
            advice,
            since,
            count,
        } = problem;
        let since_us = since.map(Timestamp::as_micros);
        Self {
            kind: kind.name().to_owned(),
            subject,
            what,
            advice,
            count,
            since_us,
            until_us: until.as_micros(),
        }
    }

    fn to_problem(&self, catalog: ProblemCatalog) -> Problem {
        let problem = Problem::new(catalog.lookup(&self.kind), &self.what, &self.advice)
            .with_subject(&self.subject);
        Problem {
            count: self.count,
            since: self.since_us.map(Timestamp::from_micros),
            ..problem
        }
    }
}

fn read(path: &Path) -> io::Result<Vec<SavedEvent>> {
    let Some(line) = read_line(path)? else {
        return Ok(Vec::new());
    };
    Ok(serde_json::from_str(&line)?)
}

/// Replaces the file. On a full disk, the former one stays.
fn write(path: &Path, events: &[SavedEvent]) -> io::Result<()> {
    if events.is_empty() {
        return match std::fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
    }

    let next = path.with_extension("next");
    std::fs::write(&next, checksum::seal(&serde_json::to_string(events)?))?;
    std::fs::rename(&next, path)
}

#[cfg(test)]
mod tests {
    use callboard_base::problems::{ProblemKind, kinds};

    use super::*;

    const TURNS_CUT: ProblemKind = ProblemKind::warning("turns-cut", u16::MAX);
    const CATALOG: ProblemCatalog = ProblemCatalog::new(&[&[TURNS_CUT]]);

    fn event(subject: &str) -> Problem {
        Problem::new(TURNS_CUT, "what", "advice").with_subject(subject)
    }

    /// Starts a node on `dir`, and stops it right after `work`. Returns its last list.
    async fn run(dir: &Path, work: impl FnOnce(&NodeProblems)) -> Vec<Problem> {
        let tasks = Tasks::new();
        let file = PastEventFile::restore(dir, tasks.problems(), CATALOG);
        work(tasks.problems());
        tasks.stop();
        file.follow(tasks.clone()).await;
        tasks.problems().list()
    }

    #[tokio::test]
    async fn an_event_of_the_last_moment_survives_a_stop_and_a_condition_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let before = run(dir.path(), |problems| {
            problems.raise(Problem::new(kinds::DISK_FULL, "what", "advice"));
            problems.record(event("a"), 2);
        })
        .await;
        let after = run(dir.path(), |problems| problems.record(event("a"), 1)).await;
        assert_eq!(
            after,
            [Problem {
                count: 3,
                ..before[1].clone()
            }]
        );
        assert_eq!(run(dir.path(), |_| {}).await, after);
    }

    #[test]
    fn a_restored_event_is_listed_for_the_rest_of_its_hour_whatever_the_clock_has_done() {
        let dir = tempfile::tempdir().unwrap();
        let now = clock::wall();
        let ends = [
            ("ended", now),
            ("later", Timestamp::MAX),
            ("soon", now.saturating_add(Duration::from_secs(600))),
        ];
        write(
            &dir.path().join(PAST_EVENTS_FILE),
            &ends.map(|(name, until)| SavedEvent::new(event(name), until)),
        )
        .unwrap();
        let problems = NodeProblems::default();
        PastEventFile::restore(dir.path(), &problems, CATALOG);
        let minutes: Vec<_> = problems
            .past_events()
            .iter()
            .map(|(_, left)| left.as_secs().div_ceil(60))
            .collect();
        assert_eq!(minutes, [60, 10]);
    }

    #[tokio::test]
    async fn a_damaged_file_is_removed_and_a_failed_write_stops_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(PAST_EVENTS_FILE);
        std::fs::write(&path, b"[\xff").unwrap();
        assert!(run(dir.path(), |_| {}).await.is_empty());
        assert!(!path.exists());
        assert_eq!(
            run(&dir.path().join("gone"), |problems| problems
                .record(event("a"), 1))
            .await
            .len(),
            1
        );
    }
}
