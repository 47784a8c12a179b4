//! Lists the problems that follow from this node's figures, and says by gossip whether the node has
//! any problem.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem, ProblemKind};
use callboard_network::gossip::GossipHandle;
use callboard_network::peer::LinkRoute;

use crate::joined_node::JoinedNode;

/// Other nodes must learn of damage before they hand a group back to this one.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(400);
const READ_FIGURES_EVERY: Duration = Duration::from_millis(1_200);

/// Brings the list up to date for the parts of the node that this crate does not know.
pub type ProblemLister = Box<dyn Fn(&NodeProblems) + Send + Sync>;

/// The task that does both.
pub struct OwnProblemWatch {
    pub joined: Arc<JoinedNode>,
    pub gossip: GossipHandle,
    pub list_others: ProblemLister,
}

impl OwnProblemWatch {
    /// Runs until the node's tasks stop.
    pub async fn run(self) {
        let mut figures = clock::beats(READ_FIGURES_EVERY);
        loop {
            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                _ = figures.tick() => self.read_figures(),
                () = clock::next_beat(ANNOUNCE_EVERY) => {}
            }
            self.gossip
                .publish(|me| me.data_damaged = self.joined.groups().is_damaged());
        }
    }

    fn read_figures(&self) {
        let problems = self.joined.tasks().problems();
        (self.list_others)(problems);
        problems.set(ProblemKind::UnsafeSetting, self.unsynced_log());
        let has_problems = !problems.list().is_empty() || self.has_blocked_link();
        self.gossip.publish(|me| me.has_problems = has_problems);
    }

    fn unsynced_log(&self) -> Option<Problem> {
        let is_unsafe =
            !self.joined.local.config.sync_log && !self.joined.groups().partitions().is_empty();
        let what = "the log is not synced, so a power cut loses acknowledged writes";
        is_unsafe.then(|| {
            Problem::new(
                ProblemKind::UnsafeSetting,
                what,
                "start the node without --unsafe-no-sync",
            )
        })
    }

    fn has_blocked_link(&self) -> bool {
        let view = self.gossip.view().borrow().clone();
        let mut routes = self.joined.local.peers.routes().into_iter();
        routes.any(|(node, route)| route != LinkRoute::Direct && view.is_up(node))
            || !self.gossip.unheard_by_udp().is_empty()
    }
}
