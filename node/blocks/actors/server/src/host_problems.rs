//! Reports problems with hosts to operators: types without a host, types that do not commit as the
//! user expects, and *quarantined* actors, which this node's app may not run because it may still
//! run an abandoned handler of theirs.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::handlers::ActorDigest;
use callboard_base::clock;
use callboard_base::problems::Problem;
use callboard_base::tasks::Tasks;
use callboard_types::ActorKey;
use callboard_util::human;
use parking_lot::Mutex;

use crate::owner::host_catalog::HostCatalog;
use crate::partition_owners::PartitionOwners;
use crate::problems::{ACTORS_QUARANTINED, COMMIT_MODES_DIFFER, NO_HOST};
use crate::unhosted::{UnhostedTypes, WaitingWork};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The task that keeps the problems with hosts up to date in the node's list of problems.
pub(crate) struct HostProblems {
    pub catalog: Arc<HostCatalog>,
    /// The namespace of the app.
    pub namespace: Arc<str>,
    /// The types in `--commit-at-turn-end`.
    pub turn_end_types: Vec<String>,
    pub owners: PartitionOwners,
    pub unhosted: Arc<Mutex<UnhostedTypes>>,
    pub tasks: Tasks,
}

impl HostProblems {
    pub async fn run(self) {
        let problems = self.tasks.problems();
        let mut app = self.catalog.local().app();
        let mut logged = Vec::new();
        loop {
            let quarantine = self.check_quarantine();
            let commit_modes = self.check_commit_modes();
            let unhosted = self.unhosted_types();

            let lines: Vec<_> = quarantine
                .iter()
                .chain(&commit_modes)
                .chain(&unhosted)
                .map(ToString::to_string)
                .collect();
            for line in lines.iter().filter(|line| !logged.contains(*line)) {
                tracing::warn!("{line}");
            }
            logged = lines;

            problems.set(NO_HOST, unhosted);
            problems.set(ACTORS_QUARANTINED, quarantine);
            problems.set(COMMIT_MODES_DIFFER, commit_modes);

            tokio::select! {
                biased;
                Ok(()) = app.changed() => {}
                () = self.tasks.stopping() => return,
                () = clock::next_beat(CHECK_INTERVAL) => {}
            }
        }
    }

    fn unhosted_types(&self) -> Vec<Problem> {
        let now = clock::monotonic();
        let mut unhosted = self.unhosted.lock();
        for actor_type in self
            .owners
            .serving()
            .iter()
            .flat_map(|state| state.parked_types())
        {
            unhosted.report(now, actor_type, WaitingWork::Reminders);
        }

        unhosted.problems(now, |namespace, actor_type| {
            self.catalog.hosts_type(namespace, actor_type)
        })
    }

    /// Expires old quarantines, and returns a problem if any remains.
    fn check_quarantine(&self) -> Option<Problem> {
        let host = self.catalog.local();
        let actors = host.handlers().expire();
        let hosts_actors = host.hosted().is_some_and(|hosted| !hosted.types.is_empty());
        if !hosts_actors {
            return None;
        }

        let affected = match actors.len() {
            0 => return None,
            _ if actors.contains(&ActorDigest::ALL) => "any actor".to_owned(),
            count => human::pluralize(count, "actor", "actors"),
        };
        let timeout = host.handlers().orphan_timeout;
        Some(Problem::new(
            ACTORS_QUARANTINED,
            format!(
                "the app may still run handlers of {affected} that were cut off; such actors run \
                 elsewhere, or wait"
            ),
            format!("wait for {timeout:?} (--orphan-timeout), or restart the app"),
        ))
    }

    /// Returns the problems where `--commit-at-turn-end` disagrees with the app's types or with
    /// other hosts.
    fn check_commit_modes(&self) -> Vec<Problem> {
        let Some(hosted) = self.catalog.local().hosted() else {
            return Vec::new();
        };

        let not_hosted = self
            .turn_end_types
            .iter()
            .filter(|name| !hosted.types.contains_key(name.as_str()))
            .map(|name| {
                let summary = format!(
                    "--commit-at-turn-end names {name}, but the app has no such type, \
                     or it is reentrant"
                );
                Problem::new(
                    COMMIT_MODES_DIFFER,
                    summary,
                    "correct the flag, or switch reentrancy off",
                )
                .with_subject(name)
            });

        let per_write_types = hosted
            .types
            .iter()
            .filter(|(_, config)| !config.commit_at_turn_end)
            .map(|(name, _)| name);
        let type_key = |name: &Arc<str>| ActorKey::new(self.namespace.clone(), name.clone(), "");
        let differing = per_write_types
            .filter(|name| self.catalog.commits_at_turn_end_elsewhere(&type_key(name)))
            .map(|name| {
                let summary = format!(
                    "each write of {name} commits by itself, although other hosts \
                     commit whole turns"
                );
                let advice =
                    format!("give --commit-at-turn-end {name} to all instances of the app");
                Problem::new(COMMIT_MODES_DIFFER, summary, advice).with_subject(&**name)
            });

        not_hosted.chain(differing).collect()
    }
}
