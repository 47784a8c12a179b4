//! Carries out the placement table: which replicas this node holds, and to which nodes the groups
//! that it leads move.
//!
//! The table has one *row* per Raft group, which lists the nodes that should hold it.
//!
//! Five loops do the work. The table and the groups are all their state, so the next leader reads
//! the same table and continues.
//!
//! - `replicas`: every node takes and drops replicas, as the rows say.
//! - `driver`: the leader of a group takes the next step towards its row.
//! - `registry`: one node forms the group of the service registry.
//! - `planner`: the leader of the meta group changes the table where the nodes have changed.
//! - `splits`: each node reports the splits that it has finished, or that its data needs.
//!
//! [`GroupLeadership`] hands groups over: for the driver, and for a node that drains, stops, or has
//! a bad clock or disk.
//!
//! Helpers: `rows` converts to the types of the core crate, `gossiped` reads the gossip view,
//! `backoff` spaces out hand-overs, and `changes` waits between rounds.

mod backoff;
mod changes;
mod driver;
mod gossiped;
mod leadership;
mod planner;
mod registry;
mod replicas;
mod rows;
mod splits;

use std::sync::Arc;

use callboard_base::tasks::TaskKind;
use callboard_cluster_core::placement::MoveLimits;
use callboard_cluster_core::view::ClusterView;
use tokio::sync::watch;

use crate::joined_node::JoinedNode;
use driver::GroupDriver;
use gossiped::GossipedNodes;
pub use leadership::{GroupLeadership, has_recent_contact};
use planner::PlacementPlanner;
pub use rows::table;

/// Starts the loops. `node_start` is the number of this start, as in the node's record.
pub fn start(
    joined: &Arc<JoinedNode>,
    node_start: u64,
    view: watch::Receiver<Arc<ClusterView>>,
    leadership: GroupLeadership,
) {
    let gossip = GossipedNodes {
        local_node: joined.node(),
        view,
    };
    let limits = MoveLimits::default();
    let driver = GroupDriver {
        joined: joined.clone(),
        node_start,
        gossip: gossip.clone(),
        leadership: leadership.clone(),
        limits,
    };
    let planner = PlacementPlanner {
        joined: joined.clone(),
        gossip,
        leadership,
        limits,
    };

    let tasks = joined.tasks();
    tasks.spawn(
        TaskKind::Service,
        "hold",
        replicas::sync_replicas(joined.clone()),
    );
    tasks.spawn(TaskKind::Service, "lead", driver.run());
    tasks.spawn(
        TaskKind::Service,
        "form-registry",
        registry::form_registry(joined.clone()),
    );
    tasks.spawn(
        TaskKind::Service,
        "splits",
        splits::report_splits(joined.clone()),
    );
    tasks.spawn(TaskKind::Service, "plan", planner.run());
}

#[cfg(test)]
mod tests;
