//! Derives problems from this node's own state, and announces by gossip whether the node has any.
//! The cluster's periodic health check queries a node without replicas only if it announces
//! problems.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem, kinds};
use callboard_network::gossip::GossipHandle;
use callboard_network::peer::LinkRoute;

use crate::joined_node::JoinedNode;

/// How often the corruption flag is published. Other nodes must see it before they hand a group
/// back to this one.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(400);
const REFRESH_INTERVAL: Duration = Duration::from_millis(1_200);

/// Updates the problems of those parts of the node that this crate does not know, such as the
/// building blocks.
pub type ProblemLister = Box<dyn Fn(&NodeProblems) + Send + Sync>;

/// The task that keeps this node's problems up to date, and announces them.
pub struct OwnProblemWatch {
    pub joined: Arc<JoinedNode>,
    pub gossip: GossipHandle,
    pub list_other_problems: ProblemLister,
}

impl OwnProblemWatch {
    /// Runs until the node's tasks stop.
    pub async fn run(self) {
        let mut refresh_ticks = clock::beats(REFRESH_INTERVAL);
        loop {
            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                _ = refresh_ticks.tick() => self.refresh_problems(),
                () = self.joined.next_poll(ANNOUNCE_INTERVAL) => {}
            }

            self.gossip.publish(|announcement| {
                announcement.data_corrupt = self.joined.groups().is_corrupt()
            });
        }
    }

    fn refresh_problems(&self) {
        let problems = self.joined.tasks().problems();
        (self.list_other_problems)(problems);
        problems.set(kinds::UNSAFE_SETTING, self.unsynced_log_problem());

        let has_problems = !problems.list().is_empty() || self.has_blocked_link();
        self.gossip
            .publish(|announcement| announcement.has_problems = has_problems);
    }

    fn unsynced_log_problem(&self) -> Option<Problem> {
        let is_unsafe =
            !self.joined.local.config.sync_log && !self.joined.groups().partitions().is_empty();
        let description = "the log is not synced, so a power cut loses acknowledged writes";
        is_unsafe.then(|| {
            Problem::new(
                kinds::UNSAFE_SETTING,
                description,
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
