//! Groups without writes share one heartbeat for each pair of nodes.
//!
//! A leader whose log does not grow ([`super::log_growth`]) names its group in a *coalesced
//! heartbeat* to each member's node. A replica acknowledges it if it follows that leader and has
//! applied the same log. No Raft core wakes for that. While all members acknowledge, the group is
//! *quiescent*: its leader sends no heartbeats of its own, and the coalesced ones renew its lease.
//! [`VotePromise`](crate::vote_promise::VotePromise) makes that safe: by acknowledging, a replica
//! promises to help no candidate during the lease.
//!
//! After a write, or after a beat that a member has not acknowledged, the group has its own
//! heartbeats again: that member may be down, slow or behind. openraft accepts no proposal under a
//! lease that it has not seen, so the first write to a quiescent group waits for one round of
//! heartbeats ([`GroupReplica::wake`]). A turn begins that round when it starts, so the round runs
//! while the app works.
//!
//! A quorum of acknowledgements is not enough. A replica can become a candidate during its promise,
//! and after a restart it would ask for votes at once. It gets none only because all the others
//! have promised, too.
//!
//! Source: Taft et al., "CockroachDB: The Resilient Geo-Distributed SQL Database", 2020, section
//! 2.2.1, coalesces heartbeats and pauses idle groups for the same reason.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_types::{GroupId, NodeId};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use openraft_rt_tokio::TokioInstant;
use tokio::sync::watch;
use tokio::time::Instant;

use super::replica::{GroupReplica, next_beat};
use crate::convert::peer::{GroupHeartbeat, decode_acknowledged, encode_heartbeats};
use crate::network::{MessageTarget, RaftLane, RaftTransport};
use crate::type_config::{LogId, StoredMembership, TypeConfig, Vote};

/// A coalesced heartbeat that every member of a group has acknowledged.
#[derive(Debug, Clone, Copy)]
pub struct CoalescedAck {
    term: u64,
    last_log: LogId,
    sent: TokioInstant,
}

/// A group that this node leads, and whose log does not grow.
struct IdleGroup {
    leader: Arc<GroupReplica>,
    vote: Vote,
    last_log: LogId,
    members: Arc<StoredMembership>,
}

/// The task that sends the coalesced heartbeats of a node.
pub struct HeartbeatCoalescer {
    pub replicas: watch::Receiver<Vec<Arc<GroupReplica>>>,
    /// Wakes at each change of a role or a membership.
    pub changes: watch::Receiver<u64>,
    pub transport: Arc<dyn RaftTransport>,
    pub interval: Duration,
}

impl HeartbeatCoalescer {
    /// Runs until the groups end.
    pub async fn run(mut self) {
        loop {
            self.changes.mark_unchanged();
            if self
                .replicas
                .borrow()
                .iter()
                .any(|replica| replica.has_followers())
            {
                next_beat(self.interval).await;
                self.send_heartbeats().await;
            } else if self.changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Sends one coalesced heartbeat to each peer, and renews the lease of every idle group whose
    /// members all acknowledge it.
    async fn send_heartbeats(&self) {
        let idle: Vec<_> = self
            .replicas
            .borrow()
            .iter()
            .filter_map(IdleGroup::from_replica)
            .collect();

        let mut by_node = BTreeMap::<NodeId, (&str, Vec<GroupHeartbeat>)>::new();
        for group in &idle {
            for (to, target) in group.followers() {
                let beat = GroupHeartbeat {
                    group: group.leader.group,
                    to,
                    vote: group.vote,
                    last_log: group.last_log,
                };
                let (_, beats) = by_node
                    .entry(target.node)
                    .or_insert((target.address, Vec::new()));
                beats.push(beat);
            }
        }

        let sent = TokioInstant::now();
        let requests = by_node.into_iter().map(|(node, (address, beats))| {
            self.send_to_node(MessageTarget { node, address }, beats)
        });
        let mut pending_acks: BTreeMap<_, _> = idle
            .iter()
            .map(|group| (group.leader.group, (group, group.followers().count())))
            .collect();

        // A slow node does not delay the groups that have no member there.
        let mut responses: FuturesUnordered<_> = requests.collect();
        while let Some(acknowledged) = responses.next().await {
            for group in acknowledged {
                let Some((group, remaining)) = pending_acks.get_mut(&group) else {
                    continue;
                };
                *remaining = remaining.saturating_sub(1);
                if *remaining == 0 {
                    group.renew_lease(sent);
                }
            }
        }
    }

    /// Sends `beats` to one node, and returns the groups that it acknowledges before the next beat
    /// is due.
    async fn send_to_node(
        &self,
        to: MessageTarget<'_>,
        beats: Vec<GroupHeartbeat>,
    ) -> Vec<GroupId> {
        let timeout = self.interval * 3 / 4;
        let request = self
            .transport
            .send(to, RaftLane::Raft, encode_heartbeats(&beats), timeout);
        match tokio::time::timeout(timeout, request).await {
            Ok(Ok(response)) => decode_acknowledged(&response).unwrap_or_default(),
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }
}

impl IdleGroup {
    /// Returns the replica's group if the replica leads other members and is idle.
    fn from_replica(replica: &Arc<GroupReplica>) -> Option<Self> {
        if !replica.has_followers() {
            return None;
        }

        let (vote, members) = {
            let server = replica.raft.server_metrics();
            let server = server.borrow_watched();
            server
                .state
                .is_leader()
                .then(|| (server.vote, server.membership_config.clone()))?
        };

        let term = vote.leader_id.term;
        let last_log = replica.log.last()?;
        let has_grown = replica.growth.lock().expected_index(term) != Some(last_log.index);
        // A group with pending proposals is not idle: its Raft core may be stuck, and coalesced
        // heartbeats would hide that from the followers.
        let is_idle = !has_grown && !replica.has_proposals() && !replica.has_stopped_leading(term);
        is_idle.then(|| Self {
            leader: replica.clone(),
            vote,
            last_log,
            members,
        })
    }

    /// Renews the lease after all followers have acknowledged the heartbeat sent at `sent`. The
    /// leader gives the same promise as they do.
    fn renew_lease(&self, sent: TokioInstant) {
        let term = self.vote.leader_id.term;
        if self.leader.renew_promise(term) {
            *self.leader.coalesced.lock() = Some(CoalescedAck {
                term,
                last_log: self.last_log,
                sent,
            });
        }
    }

    /// The other members, with or without a vote.
    fn followers(&self) -> impl Iterator<Item = (u64, MessageTarget<'_>)> {
        let others = self
            .members
            .nodes()
            .filter(|(replica, _)| **replica != self.leader.state.replica);
        others.map(|(replica, member)| {
            (
                *replica,
                MessageTarget {
                    node: member.node,
                    address: &member.address,
                },
            )
        })
    }
}

impl GroupReplica {
    /// Handles this replica's part of a coalesced heartbeat. Returns `false` if it needs the
    /// group's own heartbeats.
    pub fn acknowledge(&self, beat: &GroupHeartbeat) -> bool {
        let is_current = beat.to == self.state.replica
            && beat.vote == self.vote()
            && self.log.last() == Some(beat.last_log)
            && self.state.applied_index() == Some(beat.last_log.index)
            && !self.has_dropped_entries();

        let acknowledges = is_current && self.renew_promise(beat.vote.leader_id.term);
        if acknowledges {
            self.record_leader_contact();
        }
        acknowledges
    }

    /// Returns the send time of the last coalesced heartbeat of `term` that all members
    /// acknowledged.
    pub fn coalesced_ack(&self, term: u64) -> Option<TokioInstant> {
        self.coalesced
            .lock()
            .filter(|ack| ack.term == term)
            .map(|ack| ack.sent)
    }

    /// Whether all members have acknowledged the previous beat, and nothing has happened since.
    pub fn is_quiescent(&self, term: u64) -> bool {
        let Some(ack) = *self.coalesced.lock() else {
            return false;
        };
        ack.term == term
            && self.log.last() == Some(ack.last_log)
            && ack.sent.elapsed() < self.timing.heartbeat * 3 / 2
    }

    /// Starts a round of heartbeats to give openraft a lease, if only coalesced heartbeats have
    /// been renewing it. Returns whether a write has to wait for that round.
    pub fn begin_wake(&self) -> bool {
        let is_coalesced = self
            .coalesced
            .lock()
            .is_some_and(|ack| ack.sent.elapsed() <= self.timing.election_max);
        let needs_wake =
            is_coalesced && self.lacks_own_lease(&self.raft.metrics().borrow_watched());

        if needs_wake {
            self.wake_signal.notify_one();
        }
        needs_wake
    }

    /// Waits until openraft accepts proposals. A round of heartbeats that has begun earlier is
    /// enough.
    pub async fn wake(&self) {
        if self.begin_wake() {
            let wait = self.raft.wait(Some(self.timing.election_max));
            // If this fails, openraft refuses the proposal. Boxed: it would be a part of the future
            // of every write.
            let _ = Box::pin(wait.metrics(
                |metrics| !self.lacks_own_lease(metrics),
                "openraft has a lease",
            ))
            .await;
        }
    }

    /// Whether this replica leads, and openraft's lease has ended or may end before a proposal gets
    /// there.
    fn lacks_own_lease(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let fresh_for = self.timing.election_max / 2;
        metrics.state.is_leader()
            && metrics
                .last_quorum_acked
                .as_ref()
                .is_none_or(|acked| acked.elapsed() > fresh_for)
    }

    fn renew_promise(&self, term: u64) -> bool {
        self.promise
            .lock()
            .renew(term, self.timing.election_max, Instant::now())
    }

    fn has_followers(&self) -> bool {
        self.leads()
            && self
                .raft
                .server_metrics()
                .borrow_watched()
                .membership_config
                .nodes()
                .count()
                > 1
    }
}
