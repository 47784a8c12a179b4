//! Lists a problem while a partition of this node has a parked reminder or job: one whose last
//! firing has failed, and waits for an operator.

use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::Problem;
use callboard_base::tasks::Tasks;
use callboard_dapr::reminder::job;
use callboard_types::ActorKey;

use crate::partition_owners::PartitionOwners;
use crate::problems::REMINDERS_PARKED;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the problem up to date until the node stops.
pub(crate) async fn watch(owners: PartitionOwners, tasks: Tasks) {
    let watching = async {
        loop {
            clock::next_beat(CHECK_INTERVAL).await;
            let mut parked = None;
            for owner in owners.serving() {
                parked = owner.find_parked_reminder().await;
                if parked.is_some() {
                    break;
                }
            }
            let problem = parked.as_ref().map(parked_problem);
            tasks.problems().set(REMINDERS_PARKED, problem);
        }
    };
    tasks.stop_token().run_until_cancelled(watching).await;
}

fn parked_problem(actor: &ActorKey) -> Problem {
    let (what, flag, name) = match job::parse_app_id(&actor.actor_type) {
        Some(app_id) => ("jobs", "--app", app_id),
        None => ("reminders", "--type", &*actor.actor_type),
    };
    let summary = format!("{what} of {name} are parked, because their last firing has failed");
    let advice = format!(
        "see why with `callboard {what} --parked`, then run `callboard {what} fire --parked {flag} \
         {name}`, or delete them"
    );
    Problem::new(REMINDERS_PARKED, summary, advice).with_subject(name)
}
