//! Detects whether nodes of other machines are in the cluster. They need this machine's shared
//! store, the storage node of all its nodes, to run in a process that they can reach.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_base::clock;
use callboard_machine::meta::MetaState;
use callboard_os::discovery::LocalNodes;
use callboard_types::NodeId;
use callboard_util::Instant;

use crate::member::ClusterMember;
use crate::shared_dir::is_loopback;

/// How long nodes of other machines must be seen before they count.
///
/// When a process of this machine is killed, its node looks like one of another machine until
/// gossip has noticed the end. That takes less than this time.
const MIN_PRESENCE: Duration = Duration::from_secs(5);

/// Tracks since when nodes of other machines have been running.
#[derive(Debug, Default)]
pub struct OtherMachines {
    since: Option<Instant>,
}

impl OtherMachines {
    /// Checks the current members. Returns whether nodes of other machines have run for
    /// [`MIN_PRESENCE`].
    pub fn check(&mut self, member: &ClusterMember) -> bool {
        let joined = &member.joined;
        let neighbours = joined
            .neighbours
            .iter()
            .flat_map(LocalNodes::peers)
            .map(|entry| entry.node);
        let local_nodes: BTreeSet<NodeId> = neighbours.chain([joined.node()]).collect();

        let view = member.gossip.view().borrow().clone();
        self.observe(clock::monotonic(), &joined.meta.state(), |node| {
            !local_nodes.contains(&node) && view.is_up(node)
        })
    }

    /// Records one observation, and returns whether remote nodes have run for long enough.
    ///
    /// `is_elsewhere` says whether a node is running on another machine.
    fn observe(
        &mut self,
        now: Instant,
        state: &MetaState,
        is_elsewhere: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_remote = |address: &str| !address.is_empty() && !is_loopback(address);
        let found = state
            .nodes
            .iter()
            .any(|(node, record)| is_elsewhere(*node) && is_remote(&record.address));

        self.since = found.then(|| self.since.unwrap_or(now));
        self.since
            .is_some_and(|since| now.saturating_since(since) >= MIN_PRESENCE)
    }
}

#[cfg(test)]
mod tests {
    use callboard_machine::meta::{NodeRecord, StoredRole};

    use super::*;

    #[test]
    fn a_killed_process_of_this_machine_is_no_other_machine() {
        let record = |address: &str| NodeRecord {
            name: "shop".into(),
            role: StoredRole::Gateway,
            zone: String::new(),
            node_start: 1,
            address: address.into(),
            leaving: false,
            weight: 1,
            protocol: 0,
            operator_secret: None,
            wants_name_owners: false,
            is_storage_by_choice: false,
            gateway: None,
        };
        let nodes = [
            (NodeId(1), record("127.0.0.1:7")),
            (NodeId(2), record("10.0.0.7:7")),
            (NodeId(3), record("")),
        ];
        let state = MetaState {
            nodes: nodes.into(),
            ..MetaState::default()
        };
        let mut machines = OtherMachines::default();
        // The process of node 2 is killed after 1 s. Its record stays. It starts on another machine
        // after 10 s.
        for (second, elsewhere, expected) in [
            (0, vec![1, 3], false),
            (1, vec![1, 2, 3], false),
            (4, vec![1, 2, 3], false),
            (5, vec![1, 3], false),
            (9, vec![1, 3], false),
            (10, vec![1, 2, 3], false),
            (14, vec![1, 2, 3], false),
            (15, vec![1, 2, 3], true),
            (16, vec![1, 3], false),
        ] {
            let found = machines.observe(Instant(second * 1_000_000), &state, |node| {
                elsewhere.contains(&node.0)
            });
            assert_eq!(found, expected, "after {second} s");
        }
    }
}
