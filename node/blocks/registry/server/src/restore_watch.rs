//! Reports an unfinished restore of a backup as a problem. Each node does so from its own copy of
//! the registry.
//!
//! A running restore has a *mark* in the registry, and a *hold* in each partition, which refuses
//! requests for the data being restored. A recovery of the cluster may lose either. The leader of a
//! partition then sets a lost hold again, or reports a hold that has no mark.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::Problem;
use callboard_base::tasks::Tasks;
use callboard_machine::partition::{HoldScope, RestoreHold};
use callboard_raft::Groups;
use callboard_registry_core::restore;
use callboard_registry_core::restore_mark::{OpenRestore, RestoreMark, RestorePhase};
use callboard_types::Timestamp;
use futures_util::future::BoxFuture;

use crate::problems::RESTORE_UNFINISHED;
use crate::registry::ServiceRegistry;

const HOLD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends a hold to all partitions, and waits for their responses.
pub type HoldSetter = Box<dyn Fn(RestoreHold) -> BoxFuture<'static, ()> + Send + Sync>;

/// Follows the mark of restores and the holds until the tasks stop.
pub async fn follow(
    registry: Arc<ServiceRegistry>,
    groups: Groups,
    set_hold: HoldSetter,
    tasks: Tasks,
) {
    let mut changes = registry.watch();
    loop {
        let mark = restore::mark(&registry.rows());
        let holds = groups.led_holds();
        let current_problem = mark
            .open
            .as_ref()
            .map(unfinished_problem)
            .or_else(|| unmarked_problem(&holds));
        tasks.problems().set(RESTORE_UNFINISHED, current_problem);

        if missing_hold(&mark, &holds).is_some() {
            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                () = Box::pin(reapply_hold(&registry, &groups, &set_hold)) => {}
            }
        }

        tokio::select! {
            biased;
            () = tasks.stopping() => return,
            Ok(()) = changes.changed() => {}
            () = clock::next_beat(HOLD_CHECK_INTERVAL) => {}
        }
    }
}

/// Sends the hold of the open restore again, if a partition has lost it.
async fn reapply_hold(registry: &ServiceRegistry, groups: &Groups, set_hold: &HoldSetter) {
    // An old copy of the registry may name a restore that has ended.
    if !registry.catch_up().await {
        return;
    }

    let mark = restore::mark(&registry.rows());
    let Some(hold) = missing_hold(&mark, &groups.led_holds()) else {
        return;
    };
    // The partitions that still have their hold refuse this one. The next round checks the result.
    set_hold(hold).await;
}

/// Returns the hold to send if a partition has lost its own.
///
/// Such a partition has lost restored rows, too. So the hold gets a lower run number than the
/// running restore, and the partition accepts rows only after the restore command is run again.
fn missing_hold(mark: &RestoreMark, holds: &[Arc<RestoreHold>]) -> Option<RestoreHold> {
    let open = mark
        .open
        .as_ref()
        .filter(|open| open.phase == RestorePhase::Loading)?;
    let run = mark.run.saturating_sub(1);
    let is_missing = holds
        .iter()
        .any(|hold| hold.run < run && hold.scope == HoldScope::Released);
    is_missing.then(|| RestoreHold {
        run,
        scope: open.plan.scope(),
    })
}

/// The problem of holds for which the registry has no open restore.
fn unmarked_problem(holds: &[Arc<RestoreHold>]) -> Option<Problem> {
    let summary = "a restore that the registry does not know holds data: requests for that data \
                   get status 503";
    let advice =
        "run its command again with --overwrite, or give it up with `callboard restore --abandon`";
    let is_held = holds.iter().any(|hold| hold.scope != HoldScope::Released);
    is_held.then(|| Problem::new(RESTORE_UNFINISHED, summary, advice))
}

fn unfinished_problem(open: &OpenRestore) -> Problem {
    let held = if open.plan.is_whole() {
        "all data"
    } else {
        "these actors"
    };
    let summary = format!(
        "the restore of {} has not ended: requests for {held} get status 503",
        open.plan
    );
    let advice = "if its command has stopped, run it again, or give it up with `callboard \
                  restore --abandon`";
    Problem::new(RESTORE_UNFINISHED, summary, advice).since(Timestamp::from_micros(open.since))
}

#[cfg(test)]
mod tests {
    use callboard_registry_core::restore_mark::{MarkChange, RunStep};

    use super::*;

    fn holds(run: u64, scope: HoldScope) -> [Arc<RestoreHold>; 1] {
        [Arc::new(RestoreHold { run, scope })]
    }

    #[test]
    fn a_hold_without_a_mark_is_a_problem() {
        assert!(unmarked_problem(&holds(9, HoldScope::Whole)).is_some());
        assert!(unmarked_problem(&holds(9, HoldScope::Released)).is_none());
    }

    #[test]
    fn an_empty_partition_is_held_again_only_while_rows_are_loaded() {
        let after = |mark: RestoreMark, step| mark.apply(MarkChange::Of(9, step), 9, 0).unwrap();
        let begun = RestoreMark::default()
            .apply(MarkChange::Begin(Box::default()), 9, 0)
            .unwrap();
        let loading = after(
            begun,
            RunStep::Accept {
                keeps_topics: false,
            },
        );
        let empty = holds(0, HoldScope::Released);
        assert_eq!(
            missing_hold(&loading, &empty),
            Some(RestoreHold {
                run: 8,
                scope: HoldScope::Whole
            })
        );
        assert_eq!(missing_hold(&loading, &holds(8, HoldScope::Whole)), None);
        assert_eq!(missing_hold(&loading, &holds(9, HoldScope::Released)), None);
        assert_eq!(
            missing_hold(&after(loading, RunStep::Complete), &empty),
            None
        );
    }
}
