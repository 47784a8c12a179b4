//! Membership changes and leadership transfers, which a group's leader carries out on request.
//!
//! These are single steps without a plan: callers decide what a group should look like. Every step
//! has a time limit and may be repeated; a step that is done already succeeds. A change of voters
//! goes through a joint membership, and the leader that proposed its first half proposes the
//! second. It continues in the background when its caller has stopped waiting. If the leader is
//! lost in between, the caller asks the next leader for the same change, and that leader finishes
//! it.
//!
//! # Why a transfer ends the owner leases first
//!
//! Voters respect a leader's lease, with two exceptions: an election that the leader itself has
//! asked for, and a voter that has become the only one and elects itself. Before both, this replica
//! gives up the leadership ([`GroupReplica::stop_leading`]): no owner lease of that term is valid
//! from then on. Voters also let the leader itself win again during its lease. It campaigns only
//! after a restart or after its term has ended, so it has no owner lease then.
//!
//! # Sources
//!
//! Ongaro's thesis: section 3.10 (leadership transfer), 4.2.1 (a server catches up before it votes)
//! and 4.3 (joint consensus).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use callboard_types::{NodeId, ReplicaId};
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};

use super::replica::{CORE_ENDED, GroupReplica, WITH_PRE_VOTE};
use crate::error::ChangeError;
use crate::type_config::{MembershipChange, ReplicaMember, TypeConfig};

/// How long a caller waits for a change. The change may still happen after that.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long this replica waits for the next leader to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of entries that the next leader may lack when this replica gives up the
/// leadership. The group takes no writes until it has them.
const MAX_SUCCESSOR_LAG: u64 = 64;

impl GroupReplica {
    /// Adds a replica that follows the log without a vote.
    pub async fn add_learner(
        self: &Arc<Self>,
        id: ReplicaId,
        node: NodeId,
        address: String,
    ) -> Result<(), ChangeError> {
        let member = ReplicaMember { node, address };
        if self.is_member(id) {
            return self.ensure_leader().map(|_| ());
        }

        self.change(
            MembershipChange::AddNodes(BTreeMap::from([(id.0, member)])),
            move |view| view.members.contains(&id.0),
        )
        .await
    }

    /// Gives the vote to exactly `voters`, which are members already. Voters that lose it stay as
    /// learners.
    pub async fn change_voters(
        self: &Arc<Self>,
        voters: BTreeSet<ReplicaId>,
    ) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        let voter_ids: BTreeSet<u64> = voters.iter().map(|replica| replica.0).collect();
        if let Some(unknown) = voters.iter().find(|replica| !self.is_member(**replica)) {
            return Err(self.refusal(format!("replica {unknown} is not a member")));
        }
        if voter_ids.is_empty() {
            return Err(self.refusal("a group needs a voter".to_owned()));
        }

        // openraft would add a third set of voters to a joint membership.
        let voter_sets = self.membership_view().voter_sets;
        if voter_sets.len() > 1 && !voter_sets.contains(&voter_ids) {
            return Err(ChangeError::Busy(self.group));
        }

        let hands_over = voter_ids.len() == 1 && !voter_ids.contains(&self.state.replica);
        if hands_over && let Some(successor) = voters.first() {
            self.wait_for_catch_up(*successor).await?;
        }

        let term = self.ensure_leader()?;
        if !hands_over && self.has_stopped_leading(term) {
            // Otherwise this replica would continue to lead in a term in which no node can own the
            // partition. Another replica has to be elected first.
            return Err(ChangeError::Busy(self.group));
        }

        let goal = voter_ids.clone();
        let is_done = move |view: &MembershipView| view.voter_sets == [goal.clone()];
        self.run_change(
            MembershipChange::ReplaceAllVoters(voter_ids),
            is_done,
            hands_over.then_some(term),
        )
        .await
    }

    /// Removes a member that has no vote.
    pub async fn remove_learner(self: &Arc<Self>, id: ReplicaId) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        if !self.is_member(id) {
            return Ok(());
        }
        if id.0 == self.state.replica {
            return Err(self.refusal(
                "a leader cannot remove itself: transfer the leadership first".to_owned(),
            ));
        }

        let is_voter = self
            .membership_view()
            .voter_sets
            .iter()
            .any(|voters| voters.contains(&id.0));
        if is_voter {
            return Err(self.refusal(format!("replica {id} has a vote")));
        }

        self.change(
            MembershipChange::RemoveNodes(BTreeSet::from([id.0])),
            move |view| !view.members.contains(&id.0),
        )
        .await
    }

    /// Transfers the leadership to a voter, once that has caught up.
    pub async fn transfer_leader(&self, to: ReplicaId) -> Result<(), ChangeError> {
        if to.0 == self.state.replica {
            return self.ensure_leader().map(|_| ());
        }
        if self.raft.metrics().borrow_watched().current_leader == Some(to.0) {
            return Ok(());
        }

        self.ensure_leader()?;
        let is_voter = self
            .membership_view()
            .voter_sets
            .iter()
            .all(|voters| voters.contains(&to.0));
        if !is_voter {
            return Err(self.refusal(format!("replica {to} has no vote")));
        }

        // Waits for a running change of voters: if that fails, it restores the leadership, and
        // would undo this transfer.
        let _guard =
            tokio::time::timeout(CATCH_UP_TIMEOUT, self.membership_lock.clone().lock_owned())
                .await
                .map_err(|_| ChangeError::Busy(self.group))?;
        self.wait_for_catch_up(to).await?;

        let term = self.ensure_leader()?;
        self.stop_leading(term);
        self.raft
            .trigger()
            .transfer_leader(to.0)
            .await
            .map_err(|error| self.stopped_error(error))?;

        let timeout = self.timing.election_max.saturating_mul(3);
        let has_new_leader = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.current_term > term && metrics.current_leader.is_some()
        };
        match self
            .raft
            .wait(Some(timeout))
            .metrics(has_new_leader, "another replica leads")
            .await
        {
            Ok(metrics) if metrics.current_leader == Some(to.0) => Ok(()),
            Ok(_) => Err(ChangeError::NotLeader {
                group: self.group,
                leader: self.leader_node(),
            }),
            Err(_) => Err(ChangeError::TimedOut(self.group)),
        }
    }

    /// Campaigns if no leader's lease forbids it.
    pub async fn campaign(&self) -> Result<(), ChangeError> {
        if self.must_not_campaign() {
            return Err(ChangeError::Busy(self.group));
        }
        // The replica has promised a live leader not to help any candidate, itself included.
        if self.promise.lock().holds(tokio::time::Instant::now()) {
            return Ok(());
        }

        self.raft
            .trigger()
            .elect(WITH_PRE_VOTE)
            .await
            .map_err(|error| self.stopped_error(error))
    }

    /// Waits until `successor` has stored all entries that the log has now, and lacks at most
    /// [`MAX_SUCCESSOR_LAG`] of those that follow. Also returns if this replica stops leading.
    ///
    /// A leadership that is given up cannot be taken back, so the successor's disk must work.
    /// Heartbeats do not show that: their responses wait for no sync.
    async fn wait_for_catch_up(&self, successor: ReplicaId) -> Result<(), ChangeError> {
        let end = self.log.last().map_or(0, |last| last.index);
        let is_caught_up = |metrics: &RaftMetrics<TypeConfig>| {
            let latest = metrics.last_log_index.unwrap_or(0);
            let needed = end.max(latest.saturating_sub(MAX_SUCCESSOR_LAG));
            !metrics.state.is_leader()
                || self.matched_indexes(metrics).get(&successor) >= Some(&needed)
        };

        let wait = self.raft.wait(Some(CATCH_UP_TIMEOUT));
        match wait
            .metrics(is_caught_up, "the successor has the log")
            .await
        {
            Ok(_) => Ok(()),
            Err(_) => Err(ChangeError::Behind {
                group: self.group,
                replica: successor,
                lag: self.status().lag(successor).unwrap_or(end),
            }),
        }
    }

    async fn change(
        self: &Arc<Self>,
        change: MembershipChange,
        is_done: impl Fn(&MembershipView) -> bool + Send + Sync + 'static,
    ) -> Result<(), ChangeError> {
        self.run_change(change, is_done, None).await
    }

    /// Proposes `change` unless the committed membership satisfies `is_done`. If `resign_term` is
    /// set, the replica first gives up the leadership of that term.
    async fn run_change(
        self: &Arc<Self>,
        change: MembershipChange,
        is_done: impl Fn(&MembershipView) -> bool + Send + Sync + 'static,
        resign_term: Option<u64>,
    ) -> Result<(), ChangeError> {
        let change_guard = self
            .membership_lock
            .clone()
            .try_lock_owned()
            .map_err(|_| ChangeError::Busy(self.group))?;

        let replica = self.clone();
        // A task of its own, so that the second half of the change happens even if the caller stops
        // waiting.
        let task = tokio::spawn(async move {
            let _guard = change_guard;
            // If a transfer has given up the leadership before, it stays given up: the transfer may
            // still succeed.
            let resign_term = resign_term.filter(|term| !replica.has_stopped_leading(*term));
            if let Some(term) = resign_term {
                replica.stop_leading(term);
            }

            let outcome = replica.propose_unless_done(change, is_done).await;
            if let (Err(_), Some(term)) = (&outcome, resign_term)
                && replica
                    .membership_view()
                    .voter_sets
                    .iter()
                    .all(|voters| voters.contains(&replica.state.replica))
            {
                // The log has nothing of the change, so no other replica can elect itself.
                replica.undo_stop_leading(term);
            }
            outcome
        });

        match tokio::time::timeout(CHANGE_TIMEOUT, task).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => Err(ChangeError::Stopped {
                group: self.group,
                why: error.to_string(),
            }),
            Err(_) => Err(ChangeError::TimedOut(self.group)),
        }
    }

    /// Proposes `change`, and waits until all its steps are committed.
    async fn propose_unless_done(
        &self,
        change: MembershipChange,
        is_done: impl Fn(&MembershipView) -> bool,
    ) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        let view = self.membership_view();
        if view.is_committed && is_done(&view) {
            return Ok(());
        }

        self.wake().await;
        // Former voters stay as learners; the leader removes them when they are not needed any
        // more.
        let keeps_former_voters = true;
        let response = self
            .wait_for_response(self.raft.change_membership(change, keeps_former_voters))
            .await
            .ok_or_else(|| self.stopped_error(CORE_ENDED))?
            .map_err(|error| self.to_change_error(error))?;

        // The caller reads the membership from the metrics, which follow a moment later.
        let is_visible = |metrics: &RaftMetrics<TypeConfig>| {
            *metrics.committed_membership_config.log_id() >= Some(response.log_id)
        };
        let wait = self.raft.wait(Some(CHANGE_TIMEOUT));
        wait.metrics(is_visible, "the membership is committed")
            .await
            .map_err(|_| ChangeError::TimedOut(self.group))?;
        Ok(())
    }

    fn is_member(&self, id: ReplicaId) -> bool {
        self.membership_view().members.contains(&id.0)
    }

    fn membership_view(&self) -> MembershipView {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;

        MembershipView {
            members: membership.nodes().map(|(replica, _)| *replica).collect(),
            voter_sets: membership.get_joint_config().clone(),
            is_committed: membership.log_id() == metrics.committed_membership_config.log_id(),
        }
    }

    /// Returns the current term if this replica is the leader.
    fn ensure_leader(&self) -> Result<u64, ChangeError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();

        match &metrics.running_state {
            Ok(()) if metrics.state.is_leader() => Ok(metrics.current_term),
            Ok(()) => {
                let leader = metrics.current_leader.and_then(|leader| {
                    metrics
                        .membership_config
                        .membership()
                        .get_node(&leader)
                        .map(|member| member.node)
                });
                Err(ChangeError::NotLeader {
                    group: self.group,
                    leader,
                })
            }
            Err(error) => Err(self.stopped_error(error.clone())),
        }
    }

    fn leader_node(&self) -> Option<NodeId> {
        self.status().leader.map(|(_, node)| node)
    }

    fn refusal(&self, why: String) -> ChangeError {
        ChangeError::Refused {
            group: self.group,
            why,
        }
    }

    fn stopped_error(&self, error: impl Display) -> ChangeError {
        ChangeError::Stopped {
            group: self.group,
            why: error.to_string(),
        }
    }

    fn to_change_error(
        &self,
        error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
    ) -> ChangeError {
        let group = self.group;
        match error {
            RaftError::Fatal(error) => self.stopped_error(error),
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                ChangeError::NotLeader {
                    group,
                    leader: forward.leader_node.map(|member| member.node),
                }
            }
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
                ChangeError::TimedOut(group)
            }
            RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => {
                ChangeError::Busy(group)
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
                ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_) => ChangeError::Busy(group),
                error @ (ChangeMembershipError::EmptyMembership(_)
                | ChangeMembershipError::LearnerNotFound(_)
                | ChangeMembershipError::UnsupportedMembershipTransition(_)
                | ChangeMembershipError::NodeMetadataChanged(_)
                | ChangeMembershipError::UnprovenReadWriteIntersection(_)
                | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
                | ChangeMembershipError::UserDefined(_)) => self.refusal(error.to_string()),
            },
        }
    }
}

/// The effective membership.
struct MembershipView {
    members: BTreeSet<u64>,
    /// The voter sets: two during a joint membership, otherwise one.
    voter_sets: Vec<BTreeSet<u64>>,
    /// Whether it is committed.
    is_committed: bool,
}
