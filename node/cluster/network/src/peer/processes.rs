//! Detects when two processes run as one node, because their data directories are copies of each
//! other. Both would vote with the same id, and neither knows what the other has acknowledged.

use std::collections::HashMap;
use std::sync::Arc;

use callboard_proto::peer::Reason;
use callboard_types::NodeId;
use parking_lot::Mutex;

use super::hello::{HelloRefusal, PeerId};

/// The process behind each node that has links with this one. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct LinkedProcesses {
    /// The random id of this process, which it sends in each hello.
    pub local_id: u64,
    others: Arc<Mutex<HashMap<NodeId, LinkedProcess>>>,
}

#[derive(Debug)]
struct LinkedProcess {
    process: u64,
    address: String,
    links: usize,
}

/// Counts a link until it is dropped.
#[derive(Debug)]
pub(super) struct ProcessLink {
    processes: LinkedProcesses,
    node: NodeId,
}

impl LinkedProcesses {
    pub fn new() -> Self {
        Self {
            local_id: rand::random(),
            others: Arc::default(),
        }
    }

    /// Registers a link with the process that runs as `peer`.
    ///
    /// # Errors
    ///
    /// Another process runs as that node, and has a link.
    pub fn register_link(
        &self,
        peer: &PeerId,
        process: u64,
        address: impl ToString,
    ) -> Result<ProcessLink, HelloRefusal> {
        let mut others = self.others.lock();
        let linked = others.entry(peer.node).or_insert_with(|| LinkedProcess {
            process,
            address: address.to_string(),
            links: 0,
        });

        if linked.process != process {
            let text = format!("another process runs as {peer}, at {}", linked.address);
            let recovery_generation = peer.recovery_generation;
            return Err(HelloRefusal {
                reason: Reason::AlreadyRuns,
                text,
                recovery_generation,
            });
        }

        linked.links += 1;
        Ok(ProcessLink {
            processes: self.clone(),
            node: peer.node,
        })
    }
}

impl Drop for ProcessLink {
    fn drop(&mut self) {
        let mut others = self.processes.others.lock();
        if let Some(linked) = others.get_mut(&self.node) {
            linked.links -= 1;
            if linked.links == 0 {
                others.remove(&self.node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_one_process_as_long_as_that_has_links() {
        let processes = LinkedProcesses::new();
        let peer = |node| PeerId {
            node: NodeId(node),
            name: "a".to_owned(),
            cluster: None,
            recovery_generation: 0,
            app: None,
            gateway: None,
        };
        let first = processes.register_link(&peer(1), 10, "here").unwrap();
        let second = processes.register_link(&peer(1), 10, "there").unwrap();
        let refusal = processes.register_link(&peer(1), 11, "there").unwrap_err();
        assert_eq!(
            (refusal.reason, refusal.text.ends_with("at here")),
            (Reason::AlreadyRuns, true)
        );
        let other = processes.register_link(&peer(2), 11, "there").unwrap();
        drop(first);
        assert!(processes.register_link(&peer(1), 11, "there").is_err());
        drop(second);
        drop(processes.register_link(&peer(1), 11, "there").unwrap());
        drop(other);
        assert!(processes.others.lock().is_empty());
    }
}
