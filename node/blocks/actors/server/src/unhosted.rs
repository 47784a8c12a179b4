//! Lists work that waits because no app hosts its actor type. A caller gets an error then, but
//! reminders, jobs and events have no caller, so they are reported to operators as a problem.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_base::problems::Problem;
use callboard_dapr::reminder::job;
use callboard_util::Instant;

use crate::problems::NO_HOST;
use crate::protocol::handover::TypeKey;

/// How long work waits before it is listed as a problem. An app that is back within this time has
/// only restarted.
const PROBLEM_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of entries. Further types are left out.
const MAX_ENTRIES: usize = 256;

/// The kind of work that waits for a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WaitingWork {
    /// Due reminders or jobs. They are reported before each listing.
    Reminders,
    /// Events. They are reported after each attempt, which takes some seconds.
    Events,
}

impl WaitingWork {
    /// How long after its last report the work counts as gone.
    const fn expires_after(self) -> Duration {
        match self {
            Self::Reminders => Duration::from_secs(2),
            Self::Events => Duration::from_secs(15),
        }
    }
}

/// The types without a host for which work waits on this node.
#[derive(Debug, Default)]
pub(crate) struct UnhostedTypes(BTreeMap<(TypeKey, WaitingWork), ReportTimes>);

#[derive(Debug)]
struct ReportTimes {
    first: Instant,
    last: Instant,
}

impl UnhostedTypes {
    /// Records that work still waits for the type.
    pub fn report(&mut self, now: Instant, actor_type: TypeKey, work: WaitingWork) {
        let key = (actor_type, work);
        if self.0.len() < MAX_ENTRIES || self.0.contains_key(&key) {
            let times = self.0.entry(key).or_insert(ReportTimes {
                first: now,
                last: now,
            });
            times.last = now;
        }
    }

    /// Forgets the types that have a host or no more work, and returns a problem for each that has
    /// waited for long.
    pub fn problems(
        &mut self,
        now: Instant,
        has_host: impl Fn(&str, &str) -> bool,
    ) -> Vec<Problem> {
        self.0.retain(|((namespace, actor_type), work), times| {
            now.saturating_since(times.last) < work.expires_after()
                && !has_host(namespace, actor_type)
        });

        let lasting = self
            .0
            .iter()
            .filter(|(_, times)| now.saturating_since(times.first) >= PROBLEM_GRACE_PERIOD);
        lasting
            .map(|((actor_type, work), _)| no_host_problem(actor_type, *work))
            .collect()
    }
}

fn no_host_problem((namespace, actor_type): &TypeKey, work: WaitingWork) -> Problem {
    if let Some(app_id) = job::parse_app_id(actor_type) {
        let summary = format!(
            "due jobs wait for the app {app_id} in the namespace {namespace}, which does not run"
        );
        let advice = "start the app, or delete its jobs";
        return Problem::new(NO_HOST, summary, advice)
            .with_subject(format!("{namespace}/{app_id}/jobs"));
    }

    let (name, advice) = match work {
        WaitingWork::Reminders => (
            "reminders",
            "start an app with that type, or delete its reminders",
        ),
        WaitingWork::Events => (
            "events",
            "start an app with that type, or correct `actorType` of the subscription",
        ),
    };
    let summary = format!(
        "{name} wait for the actor type {actor_type}, which no app in the namespace {namespace} \
         hosts"
    );
    Problem::new(NO_HOST, summary, advice).with_subject(format!("{namespace}/{actor_type}/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds in which the type is listed, if its reminders wait and its host is away for so
    /// many seconds.
    fn listed(work_for: u64, away_for: u64) -> Vec<u64> {
        let mut unhosted = UnhostedTypes::default();
        let is_listed = |second: &u64| {
            let now = Instant(second * 1_000_000);
            if *second < work_for {
                unhosted.report(
                    now,
                    ("default".into(), "Cat".into()),
                    WaitingWork::Reminders,
                );
            }
            !unhosted
                .problems(now, |_, _| *second >= away_for)
                .is_empty()
        };
        (0..30).filter(is_listed).collect()
    }

    #[test]
    fn a_type_is_listed_after_the_time_of_a_restart_until_it_has_a_host_or_no_work() {
        assert!(listed(30, 10).is_empty());
        assert_eq!(listed(30, 12), [10, 11]);
        assert_eq!(listed(12, 30), [10, 11, 12]);
    }
}
