//! How several nodes that have no cluster yet form exactly one: `--bootstrap-expect N`.
//!
//! When a node knows N nodes, itself included, and has the lowest id of them, it proposes a cluster
//! id. Each node grants at most one proposal at a time. With N grants, its own included, the
//! proposer forms the cluster, and the other nodes join it. A node takes a grant back only when the
//! proposer itself reports that it has given up.
//!
//! If two nodes propose at the same time, the one with the higher id gives up. A node that starts
//! late finds the cluster and joins it. A proposer with N grants stores
//! [`BootstrapPromise::Making`] *before* it forms the cluster, so after a crash it forms the same
//! one.
//!
//! # Why there are never two clusters
//!
//! Two clusters need N grants each. Among fewer than 2N nodes, one node must have granted both
//! proposals. So the first proposer told this node that it had given up. It never forms that
//! cluster later: each proposal has an id of its own.
//!
//! The caller stores its [`BootstrapPromise`] on disk before it reports it to any other node,
//! repeatedly sends its own [`BootstrapMessage`] to all others, and responds to theirs. If a
//! proposer is permanently lost, its grants stay binding: the other nodes report that they wait for
//! it, and form no other cluster.

use std::collections::{BTreeMap, BTreeSet};

use callboard_types::{ClusterId, NodeId};

/// What a node has promised. It returns to `Free` only when the proposal was abandoned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapPromise {
    /// The node may grant any proposal, or make one.
    Free,
    /// The node will join no other cluster than this one, which only `proposer` can form.
    Granted {
        /// The proposed id. Each proposal has a new one.
        cluster: ClusterId,
        /// The node that proposed it, which may be this one.
        proposer: NodeId,
    },
    /// All expected nodes have granted this node's proposal, so it forms the cluster.
    Making(ClusterId),
    /// The node is a member of this cluster, which exists.
    Member(ClusterId),
}

impl BootstrapPromise {
    fn cluster(self) -> Option<ClusterId> {
        match self {
            BootstrapPromise::Free => None,
            BootstrapPromise::Granted { cluster, .. }
            | BootstrapPromise::Making(cluster)
            | BootstrapPromise::Member(cluster) => Some(cluster),
        }
    }
}

/// A node's bootstrap state, sent in both requests and responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BootstrapMessage {
    /// The sender.
    pub node: NodeId,
    /// How many nodes are expected to form the cluster.
    pub expect: usize,
    /// The promise that the sender has on disk.
    pub promise: BootstrapPromise,
}

/// What a node without a cluster does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapStep {
    /// Poll all other nodes again.
    Poll(MissingNodes),
    /// No other node proposes: call [`BootstrapDecision::propose`] with a cluster id that was never
    /// used.
    Propose,
    /// Form the cluster with this id.
    Form(ClusterId),
    /// Join the cluster through one of these nodes.
    Join(BTreeSet<NodeId>),
}

/// What the node still waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MissingNodes {
    /// More of the expected nodes.
    Nodes(usize),
    /// The proposal of another node.
    Proposal,
    /// Grants of its own proposal.
    Grants(usize),
    /// The node that it has promised to follow has to form the cluster.
    Proposer(NodeId),
}

/// The decisions of one node that has no cluster yet.
#[derive(Debug, Clone)]
pub struct BootstrapDecision {
    me: NodeId,
    /// How many nodes are expected to form the cluster, including this one.
    expect: usize,
    promise: BootstrapPromise,
    /// Other nodes that have granted the present proposal of this node.
    grants: BTreeSet<NodeId>,
    /// The last message of every node that responded.
    responses: BTreeMap<NodeId, BootstrapMessage>,
}

impl BootstrapDecision {
    /// Creates the state of node `me`, from the `promise` that is on disk.
    pub fn new(me: NodeId, expect: usize, promise: BootstrapPromise) -> Self {
        Self {
            me,
            expect,
            promise,
            grants: BTreeSet::new(),
            responses: BTreeMap::new(),
        }
    }

    /// Returns the promise that the caller must have on disk before it sends
    /// [`message`](Self::message).
    pub fn promise(&self) -> BootstrapPromise {
        self.promise
    }

    /// Returns the message that this node sends, as a request or as a response.
    pub fn message(&self) -> BootstrapMessage {
        BootstrapMessage {
            node: self.me,
            expect: self.expect,
            promise: self.promise,
        }
    }

    /// Handles another node's request, and grants its proposal if possible.
    ///
    /// The caller then stores the promise on disk, and responds with
    /// [`BootstrapDecision::message`].
    pub fn on_request(&mut self, request: BootstrapMessage) {
        if request.expect != self.expect || request.node == self.me {
            return;
        }
        let BootstrapPromise::Granted { proposer, .. } = request.promise else {
            return;
        };
        // Only the proposer itself can ask for a grant. This sender merely reports its own grant.
        if proposer != request.node {
            return;
        }

        let may_grant = match self.promise {
            BootstrapPromise::Free => true,
            // Of two proposers the one with the lower id continues. This node can still give up,
            // since it has not begun to form the cluster.
            BootstrapPromise::Granted {
                proposer: current_proposer,
                ..
            } => current_proposer == self.me && request.node < self.me,
            BootstrapPromise::Making(_) | BootstrapPromise::Member(_) => false,
        };
        if may_grant {
            self.set_promise(request.promise);
        }
    }

    /// Handles another node's response. `sent_promise` is the promise that the request carried.
    pub fn on_response(&mut self, sent_promise: BootstrapPromise, response: BootstrapMessage) {
        // The promise has changed since the request, so the response does not apply any more.
        if sent_promise != self.promise || response.node == self.me {
            return;
        }
        self.responses.insert(response.node, response);

        let BootstrapPromise::Granted { cluster, proposer } = self.promise else {
            return;
        };
        if proposer != self.me {
            // Only the proposer could have formed that cluster, and it has given its proposal up.
            if response.node == proposer && response.promise.cluster() != Some(cluster) {
                self.set_promise(BootstrapPromise::Free);
            }
            return;
        }

        match response.promise {
            BootstrapPromise::Granted {
                cluster: granted, ..
            } if granted == cluster => {
                self.grants.insert(response.node);
                // The `+ 1` is this node's own grant.
                if self.grants.len() + 1 >= self.expect {
                    self.set_promise(BootstrapPromise::Making(cluster));
                }
            }
            // Give way to a proposer with a lower id.
            BootstrapPromise::Granted {
                proposer: other, ..
            } if other < self.me => self.set_promise(BootstrapPromise::Free),
            // Another node forms a cluster, which this node will join.
            BootstrapPromise::Making(_) | BootstrapPromise::Member(_) => {
                self.set_promise(BootstrapPromise::Free)
            }
            BootstrapPromise::Granted { .. } | BootstrapPromise::Free => {}
        }
    }

    /// Forgets a node that has stopped responding.
    pub fn on_unresponsive(&mut self, node: NodeId) {
        self.responses.remove(&node);
    }

    /// Proposes a cluster id that was never used.
    pub fn propose(&mut self, cluster: ClusterId) {
        debug_assert_eq!(
            self.promise,
            BootstrapPromise::Free,
            "a node that has promised something does not propose"
        );

        self.set_promise(BootstrapPromise::Granted {
            cluster,
            proposer: self.me,
        });
        if self.expect <= 1 {
            self.set_promise(BootstrapPromise::Making(cluster));
        }
    }

    /// Records that the node has joined a cluster, or has formed its own.
    pub fn on_joined(&mut self, cluster: ClusterId) {
        self.set_promise(BootstrapPromise::Member(cluster));
    }

    /// Returns the next step, given the promise and the latest responses.
    pub fn next_step(&self) -> BootstrapStep {
        match self.promise {
            BootstrapPromise::Making(cluster) => BootstrapStep::Form(cluster),
            BootstrapPromise::Member(_) => BootstrapStep::Join(BTreeSet::new()),
            BootstrapPromise::Granted { cluster, proposer } => {
                let members = self.known_members(Some(cluster));
                if !members.is_empty() {
                    BootstrapStep::Join(members)
                } else if proposer == self.me {
                    let missing = self.expect.saturating_sub(self.grants.len() + 1);
                    BootstrapStep::Poll(MissingNodes::Grants(missing))
                } else {
                    BootstrapStep::Poll(MissingNodes::Proposer(proposer))
                }
            }
            BootstrapPromise::Free => {
                let members = self.known_members(None);
                if !members.is_empty() {
                    return BootstrapStep::Join(members);
                }

                // Nodes that expect a different number do not count.
                let peers: Vec<_> = self
                    .responses
                    .values()
                    .filter(|message| message.expect == self.expect)
                    .collect();
                let all_free = peers
                    .iter()
                    .all(|message| message.promise == BootstrapPromise::Free);

                match self.expect.saturating_sub(peers.len() + 1) {
                    0 if all_free && peers.iter().all(|message| self.me < message.node) => {
                        BootstrapStep::Propose
                    }
                    0 => BootstrapStep::Poll(MissingNodes::Proposal),
                    missing => BootstrapStep::Poll(MissingNodes::Nodes(missing)),
                }
            }
        }
    }

    /// Returns the nodes that have reported membership of the `wanted` cluster, or of any if it is
    /// `None`.
    fn known_members(&self, wanted: Option<ClusterId>) -> BTreeSet<NodeId> {
        let is_member = |message: &&BootstrapMessage| match message.promise {
            BootstrapPromise::Member(cluster) => wanted.is_none_or(|wanted| wanted == cluster),
            BootstrapPromise::Free
            | BootstrapPromise::Granted { .. }
            | BootstrapPromise::Making(_) => false,
        };
        self.responses
            .values()
            .filter(is_member)
            .map(|message| message.node)
            .collect()
    }

    fn set_promise(&mut self, promise: BootstrapPromise) {
        self.promise = promise;
        self.grants.clear();
    }
}

#[cfg(test)]
mod tests;
