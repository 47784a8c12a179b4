//! Compares this node's wall clock with the others'. [`callboard_cluster_core::clocks`] decides
//! which clock is off.
//!
//! A node whose clock is off hands over the groups that it leads, claims no partition, and ends its
//! ownership where no other node takes a partition over. It logs an error, and owns partitions
//! again as soon as its clock is right. The other nodes measure the clocks, too, and hand it
//! nothing meanwhile.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock::{self, OwnClock};
use callboard_base::problems::{Problem, ProblemKind};
use callboard_util::human;
use callboard_util::wall_clock::{ClockSetBack, ClockSetForward, DOUBT};

use crate::clock_offsets::{clocks_off, describe_offset};
use crate::joined_node::JoinedNode;
use crate::placement::GroupLeadership;

const LOOK_AGAIN: Duration = Duration::from_millis(400);
/// Other nodes take partitions over within this time; then the node ends its ownership of the rest.
const HAND_OVER: Duration = Duration::from_secs(2);

/// Compares the clocks until the tasks stop.
pub async fn follow(own: OwnClock, joined: Arc<JoinedNode>, leadership: GroupLeadership) {
    let (mut set_back, mut told_at) = (ClockSetBack::default(), clock::monotonic());
    let mut set_forward = ClockSetForward::default();
    loop {
        let (now, wall) = clock::both();
        // A clock that differs from the others has a problem of its own.
        let step = set_forward
            .note(now, wall)
            .filter(|_| own.off_by() == 0 && !joined.groups().partitions().is_empty());
        joined
            .tasks()
            .problems()
            .set(ProblemKind::ClockOff, step.map(early_expiry));
        let off = clocks_off(&joined, &joined.meta.state())
            .get(&joined.node())
            .copied();
        match (off, own.off_by()) {
            (Some(by), 0) => {
                tracing::error!(
                    "this node's clock is {} the others': it owns no partitions until the clock \
                     is set",
                    describe_offset(by)
                );
                // A reminder that is due by this clock may not be due yet.
                joined.owners().stop_firing();
                // Other nodes take over what they can. The verdict then ends the ownership of the
                // rest.
                let _ = tokio::time::timeout(HAND_OVER, leadership.leave_all()).await;
                own.set_off(by);
            }
            (Some(by), _) => {
                // The node may have been elected as a leader since.
                let _ = tokio::time::timeout(HAND_OVER, leadership.leave_all()).await;
                own.set_off(by);
            }
            (None, 0) => {
                if let Some(by) = set_back.note(clock::wall()) {
                    told_at = clock::monotonic();
                    tracing::warn!(
                        "the clock of this machine was set back by {0}: reminders and jobs wait \
                         {0}, since none may be early",
                        human::millis(by.as_secs_f64() * 1e3)
                    );
                }
                // If only this clock was set back, it is found off meanwhile.
                if clock::monotonic().saturating_since(told_at) >= DOUBT {
                    joined.owners().lower_log_clocks().await;
                }
            }
            (None, _) => {
                tracing::info!("this node's clock is right again");
                own.set_good();
            }
        }
        tokio::select! {
            biased;
            () = joined.tasks().stopping() => return,
            () = clock::next_beat(LOOK_AGAIN) => {}
        }
    }
}

fn early_expiry(step: Duration) -> Problem {
    let what = format!(
        "the clock was set forward by {} s, so locks, idempotency keys and values with a TTL end \
         that much earlier",
        step.as_secs()
    );
    Problem::new(
        ProblemKind::ClockOff,
        what,
        "check the clock, and the requests that clients have repeated since",
    )
}
