//! Lists a restore that has not ended as a problem. Each node does so from its own copy of the registry.

use std::sync::Arc;

use callboard_base::problems::{Problem, ProblemKind};
use callboard_base::tasks::Tasks;
use callboard_machine::partition::RestoreHold;
use callboard_raft::{Groups, PartitionReplica};
use callboard_registry_core::restore;
use callboard_registry_core::restore_mark::OpenRestore;
use callboard_registry_server::ServiceRegistry;
use callboard_types::Timestamp;

/// Follows the mark of restores until the tasks stop.
pub(crate) async fn follow(registry: Arc<ServiceRegistry>, tasks: Tasks) {
    let mut changes = registry.watch();
    loop {
        let open = restore::mark(&registry.rows()).open;
        tasks.problems().set(ProblemKind::RestoreUnfinished, open.as_ref().map(problem));
        tokio::select! {
            biased;
            () = tasks.stopping() => return,
            Ok(()) = changes.changed() => {}
        }
    }
}

/// The holds of the partitions that this node leads. A follower may be far behind.
pub(crate) fn led_holds(groups: &Groups) -> Vec<Arc<RestoreHold>> {
    groups.partitions().iter().filter(|partition| *partition.leading().borrow()).map(PartitionReplica::hold).collect()
}

fn problem(open: &OpenRestore) -> Problem {
    let held = if open.plan.is_whole() { "all data" } else { "these actors" };
    let what = format!("the restore of {} has not ended: requests for {held} get status 503", open.plan);
    let advice = "if its command has stopped, run it again, or give it up with `callboard restore --abandon`";
    Problem::new(ProblemKind::RestoreUnfinished, what, advice).since(Timestamp::from_micros(open.since))
}
