//! One group's replica on this node: openraft, its log and its state, behind a handle for
//! proposals.
//!
//! Proposals in flight are limited: one more is refused at once. When a caller stops waiting, its
//! proposal continues and still counts. Only this file decides, from openraft's errors, between
//! "not proposed" and "may have been proposed".
//!
//! A *witness* is a replica that has met corrupt rows: it keeps its log and votes, but no longer
//! applies writes. A *quiescent* group is idle, and relies on *coalesced* heartbeats that it shares
//! with other groups (see `quiescence`).
//!
//! # After a start
//!
//! A replica that had voted before it stopped may have acknowledged its leader a moment before, and
//! no record on disk says so. This leader is the replica of its last vote: when it gave that
//! vote, it had confirmed no other lease that still ran. For the length of a lease the replica is
//! *bound* to it: it votes for no other replica, and does not campaign itself, so that the leader's
//! lease holds even if voters restart. The former leader campaigns at once, unless it has followed
//! or voted for another replica since. So a cluster that restarts as a whole soon has its leaders.
//!
//! A node may start with an older copy of its data. Its replicas then lack entries that they have
//! confirmed, and that may be committed only because of that. A leader says in each append what the
//! replica has confirmed to it. A replica that lacks some of that does not campaign until it has
//! them again, and votes only for a candidate that has them. A replica whose log has less than its
//! mark (a separate record of how far the log had come, see `log/mark`) does the same from its
//! start on, before any leader has told it. If it is the only voter, it does not start.
//!
//! If a majority has lost entries and their marks, it may elect a leader without them. A replica
//! that knows that they were committed accepts nothing from that leader, so that its log and its
//! state stay as they are. Its mark keeps that over a restart: once the leader has purged its log,
//! its messages no longer show what it lacks.
//!
//! # Sources
//!
//! Ongaro's thesis: section 4.2.3 (a voter that has heard from a leader refuses other candidates)
//! and 6.4 (the read index, by which [`GroupReplica::confirm`] works).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use callboard_storage::StateDb;
use callboard_types::{GroupId, NodeId, Timestamp};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::metrics::RaftServerMetrics;
use openraft::raft::ClientWriteResponse;
use openraft::{ReadPolicy, ServerState, StorageHelper};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use super::log_growth::LogGrowth;
use super::proposal_gate::ProposalGate;
use super::proposal_queue::{CoreEnded, ProposalQueue};
use super::quiescence::CoalescedAck;
use super::snapshot_transfer::{IncomingSnapshot, SnapshotStaging};
use crate::error::{ProposeError, StartError};
use crate::log::log_store::{LogShared, LogStore};
use crate::network::RaftTransport;
use crate::network::link::GroupNetwork;
use crate::network::rate_limit::TransferRate;
use crate::network::transfers::StateTransfers;
use crate::recovery::log_repair;
use crate::state::change_ring::{ChangeRing, ChangeTap};
use crate::state::command_loader::CommandLoader;
use crate::state::group_state::GroupState;
use crate::state::row_prefixes::RowPrefixes;
use crate::state::state_machine::{StateMachine, needs_no_rows};
use crate::state::state_store::StateStore;
use crate::type_config::{
    ElectionTiming, LogId, LogProposal, ProposalReply, ProposalResponse, ReplicaMember, TypeConfig,
    Vote, log_id, log_term, raft_config,
};
use crate::vote_promise::VotePromise;

pub type Raft = openraft::Raft<TypeConfig, StateStore>;
type ServerMetrics = RaftServerMetrics<TypeConfig>;

/// How long a start waits for a group whose only voter is here.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for the last responses of a Raft core after its end.
const RESPONSE_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The error of requests to a replica whose Raft core has ended.
pub const CORE_ENDED: &str = "its Raft core has ended";

/// The argument of openraft's `elect`. A pre-vote changes nothing if another replica leads.
pub const WITH_PRE_VOTE: bool = true;
const WITHOUT_PRE_VOTE: bool = false;

/// The stores and related state that all replicas of a node share.
#[derive(Clone)]
pub struct NodeStores {
    pub log: LogShared,
    pub state: Arc<dyn StateDb>,
    pub row_prefixes: Arc<RowPrefixes>,
    pub change_ring: Arc<ChangeRing>,
    pub gate: Arc<ProposalGate>,
}

/// This node's replica of one Raft group.
pub struct GroupReplica {
    pub group: GroupId,
    pub member: ReplicaMember,
    pub raft: Raft,
    pub log: LogStore,
    pub state: Arc<GroupState>,
    pub timing: ElectionTiming,
    pub incoming_snapshot: IncomingSnapshot,
    /// The other replicas that this one brings up to date.
    pub transfers: Arc<StateTransfers>,
    /// The lock that serialises changes of the group's membership.
    pub membership_lock: Arc<tokio::sync::Mutex<()>>,
    /// How the log has grown lately, while this replica leads.
    pub growth: Mutex<LogGrowth>,
    /// What this replica has promised by acknowledging coalesced heartbeats.
    pub promise: Arc<Mutex<VotePromise>>,
    /// The last coalesced heartbeat of this replica that all members have acknowledged.
    pub coalesced: Mutex<Option<CoalescedAck>>,
    /// Requests immediate heartbeats even though the group is quiescent.
    pub wake_signal: Notify,
    /// The last term in which this replica has proposed a split, since the node started.
    pub split_term: Mutex<Option<u64>>,
    leading: watch::Sender<bool>,
    /// The highest term whose leadership this replica has transferred, or tried to transfer.
    stopped_term: watch::Sender<u64>,
    proposals: ProposalQueue,
    proposal_permits: Arc<Semaphore>,
    max_proposals: usize,
    /// The gate that delays proposals while a backup takes a consistent cut of the logs. `None` in
    /// the meta group, which takes no part in cuts.
    gate: Option<Arc<ProposalGate>>,
    former_lease: Option<FormerLease>,
    is_leaving: AtomicBool,
    /// When this replica last heard from its leader.
    last_leader_contact: Mutex<tokio::time::Instant>,
    /// The last entry that this replica had confirmed and then lost.
    last_lost: Mutex<Option<LogId>>,
    /// Whether the warning about refusing votes because of `last_lost` has been logged.
    has_logged_refusal: AtomicBool,
    /// Whether a leader lacks entries that this replica knows to be committed.
    has_dropped_entries: AtomicBool,
}

/// The lease that a replica may have acknowledged before it started.
#[derive(Debug, Clone, Copy)]
struct FormerLease {
    leader: u64,
    until: Instant,
}

/// The inputs for opening a replica, in addition to its own records.
pub struct ReplicaOptions<'a> {
    pub stores: &'a NodeStores,
    pub transport: Arc<dyn RaftTransport>,
    /// Permits for received snapshots, shared by the whole node.
    pub snapshots: Arc<Semaphore>,
    /// The rate limit for what the whole node sends to replicas that are behind.
    pub rate: Arc<TransferRate>,
    pub member: ReplicaMember,
    pub timing: ElectionTiming,
    pub max_proposals: usize,
}

/// The response to an applied proposal, and the term in which it was proposed.
pub struct ProposalOutcome {
    pub response: ProposalResponse,
    pub term: u64,
}

/// Waits until the next multiple of `interval` on the wall clock. All groups send their heartbeats
/// at the same moment, so a node wakes once for all of them, and they travel to each peer in one
/// message.
pub async fn next_beat(interval: Duration) {
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let wall = Timestamp::default().saturating_add(since_epoch);
    tokio::time::sleep(wall.until_next_multiple(interval)).await;
}

impl GroupReplica {
    /// Opens the replica's stores and starts its Raft, which does not campaign yet.
    pub async fn open(
        options: ReplicaOptions<'_>,
        state: GroupState,
        rules: StateMachine,
    ) -> Result<Self, StartError> {
        let ReplicaOptions {
            stores,
            transport,
            snapshots,
            rate,
            member,
            timing,
            max_proposals,
        } = options;
        let max_proposals = max_proposals.clamp(1, Semaphore::MAX_PERMITS);
        let state = Arc::new(state);
        let group = state.group;

        let mut log = LogStore::open(stores.log.clone(), state.clone())?;
        check_applied(&log, &state)?;
        log_repair::repair(&log, &state).await?;
        let mut machine = StateStore::open(
            stores.state.clone(),
            stores.row_prefixes.clone(),
            state.clone(),
            rules,
        )?;
        machine.load_commands_with(CommandLoader::new(log.clone()));
        let lost = check_end(&mut log, &mut machine, &state).await?;
        let has_dropped_entries = AtomicBool::new(log.is_marked_dropped());

        let config = raft_config(group, timing)?;
        let until = Instant::now() + timing.election_max;
        let former_lease = log.voted_for().map(|leader| FormerLease { leader, until });
        let transfers = Arc::<StateTransfers>::default();
        let promise = Arc::<Mutex<VotePromise>>::default();
        let network = GroupNetwork {
            transport,
            group,
            replica: state.replica,
            log_end: log.watch_end(),
            transfers: transfers.clone(),
            rate,
            promise: promise.clone(),
        };
        if let GroupId::Partition(partition) = group {
            machine.capture_into(ChangeTap::new(stores.change_ring.clone(), partition));
        }
        let raft = Raft::new(state.replica, config, network, log.clone(), machine).await;
        let raft = raft.map_err(|error| state.start_error(error))?;

        let staging = SnapshotStaging {
            db: stores.state.clone(),
            row_prefixes: stores.row_prefixes.clone(),
            permits: snapshots,
        };
        Ok(Self {
            group,
            member,
            proposals: ProposalQueue::start(raft.clone()),
            raft,
            log,
            state,
            timing,
            incoming_snapshot: IncomingSnapshot::new(group, staging),
            transfers,
            membership_lock: Arc::default(),
            growth: Mutex::default(),
            promise,
            coalesced: Mutex::default(),
            wake_signal: Notify::new(),
            split_term: Mutex::default(),
            leading: watch::Sender::new(false),
            stopped_term: watch::Sender::new(0),
            proposal_permits: Arc::new(Semaphore::new(max_proposals)),
            max_proposals,
            gate: (group != GroupId::Meta).then(|| stores.gate.clone()),
            former_lease,
            is_leaving: AtomicBool::new(false),
            last_leader_contact: Mutex::new(tokio::time::Instant::now()),
            last_lost: Mutex::new(lost),
            has_logged_refusal: AtomicBool::new(false),
            has_dropped_entries,
        })
    }

    /// Whether the replica must not campaign, because it has just started or has lost entries.
    pub fn must_not_campaign(&self) -> bool {
        self.refuses_vote(self.state.replica, self.log.last())
    }

    /// Whether the replica gives no vote to `candidate`, whose last entry is `candidate_last`.
    pub fn refuses_vote(&self, candidate: u64, candidate_last: Option<LogId>) -> bool {
        let lost = *self.last_lost.lock();
        let is_bound = self
            .former_leader()
            .is_some_and(|leader| leader != candidate);
        is_bound || (self.log.last() < lost && candidate_last < lost)
    }

    /// Returns the leader whose lease this replica may have acknowledged before it started, as long
    /// as that lease may still be valid.
    pub fn former_leader(&self) -> Option<u64> {
        self.former_lease
            .filter(|lease| Instant::now() < lease.until)
            .map(|lease| lease.leader)
    }

    /// Whether the replica has lost entries that it had confirmed. It may have them again by now.
    pub fn has_lost_entries(&self) -> bool {
        self.last_lost.lock().is_some()
    }

    /// Whether the replica has lost entries, and does not have them again yet.
    pub fn is_missing_entries(&self) -> bool {
        let lost = *self.last_lost.lock();
        self.log.last() < lost
    }

    /// Logs once that the replica has refused a candidate whose last entry is `last`, if lost
    /// entries are the reason.
    pub fn log_refusal(&self, last: Option<LogId>) {
        let lost = *self.last_lost.lock();
        if self.is_missing_entries()
            && last < lost
            && !self.has_logged_refusal.swap(true, Ordering::AcqRel)
        {
            tracing::warn!(
                group = %self.group,
                "this node refuses its vote to a node that lacks the lost entries"
            );
        }
    }

    /// Whether the replica has committed entries that its group has continued without.
    pub fn has_dropped_entries(&self) -> bool {
        self.has_dropped_entries.load(Ordering::Acquire)
    }

    /// Whether the replica may accept entries or a snapshot from the leader of `term`, which has
    /// the entries `ids`.
    pub fn may_follow(&self, term: u64, ids: impl Iterator<Item = LogId>) -> bool {
        if let Some(committed) = self.log.committed_entry_missing_from(term, ids)
            && !self.has_dropped_entries.swap(true, Ordering::AcqRel)
        {
            tracing::error!(
                group = %self.group,
                committed = committed.index,
                "acknowledged writes are lost: the leader lacks entries that this node knows to \
                 be committed. This node keeps them, and takes nothing from that leader. \
                 `callboard status` says how to get them back"
            );
        }
        !self.has_dropped_entries()
    }

    /// Detects lost entries, given that this replica has confirmed all entries up to `acknowledged`
    /// to the leader of `term`.
    pub fn detect_lost_entries(&self, term: u64, acknowledged: u64) {
        if !self.log.has_lost(term, acknowledged) {
            return;
        }

        let mut lost = self.last_lost.lock();
        if lost.is_none() {
            tracing::error!(
                group = %self.group,
                "this node has lost entries that it had confirmed: it runs with an older copy of \
                 its data, or a file was cut. It votes only for nodes that have them. If no \
                 other node has them any more, start it again"
            );
        }
        *lost = Some(log_id(term, acknowledged)).max(*lost);
    }

    /// The last vote of this replica, as on disk.
    pub fn vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    /// Ends every owner lease of `term` and of earlier terms. No other lease begins in these terms.
    pub fn stop_leading(&self, term: u64) {
        self.stopped_term
            .send_modify(|stopped_term| *stopped_term = term.max(*stopped_term));
    }

    /// Resumes leading in `term`, after the transfer or change for which the leadership was given
    /// up has failed for good. Owner leases that were not checked meanwhile stay valid.
    pub fn undo_stop_leading(&self, term: u64) {
        self.stopped_term.send_modify(|stopped_term| {
            *stopped_term = (*stopped_term).min(term.saturating_sub(1))
        });
    }

    pub fn watch_stopped_term(&self) -> watch::Receiver<u64> {
        self.stopped_term.subscribe()
    }

    /// The highest term whose leadership was or is being transferred.
    pub fn last_stopped_term(&self) -> u64 {
        *self.stopped_term.borrow()
    }

    /// Whether the leadership of `term` was or is being transferred.
    pub fn has_stopped_leading(&self, term: u64) -> bool {
        self.last_stopped_term() >= term
    }

    /// Whether this node drops the replica: then [`GroupReplica::supervise`] ends without a
    /// failure.
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    fn start_error(&self, reason: impl Display) -> StartError {
        self.state.start_error(reason)
    }

    /// Makes this replica the only member of its group, once in the life of the group. Repeating it
    /// does nothing.
    pub async fn initialize(&self) -> Result<(), StartError> {
        // A replica with lost entries belongs to an existing group, even if its log has lost the
        // first membership too. It must not form that group again.
        let lost = *self.last_lost.lock();
        if let Some(lost) = lost.filter(|_| self.is_missing_entries()) {
            return Err(StartError::LostEnd {
                group: self.group,
                had: lost.index,
            });
        }

        if self
            .call_core(self.raft.is_initialized())
            .await
            .map_err(|reason| self.start_error(reason))?
        {
            return Ok(());
        }

        let members = BTreeMap::from([(self.state.replica, self.member.clone())]);
        self.call_core(self.raft.initialize(members))
            .await
            .map_err(|reason| self.start_error(reason))
    }

    /// Whether no other replica needs this replica's log.
    pub fn is_alone(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        is_sole_voter(&metrics, self.state.replica)
            && metrics.membership_config.nodes().count() == 1
    }

    /// Waits until this replica leads and has applied its whole log, if it is the only voter. Does
    /// nothing if there are other voters. [`GroupReplica::supervise`] must be running.
    pub async fn lead_alone(&self) -> Result<(), StartError> {
        // The first metrics are from before the start, so this reads the voters from Raft's own
        // state.
        let effective = self
            .raft
            .with_raft_state(|state| state.membership_state.effective().clone());
        let effective = self
            .call_core(effective)
            .await
            .map_err(|reason| self.start_error(reason))?;
        if !has_sole_voter(effective.get_joint_config(), self.state.replica) {
            return Ok(());
        }

        let wait = self.raft.wait(Some(START_TIMEOUT));
        wait.state(ServerState::Leader, "the only voter leads")
            .await
            .map_err(|error| self.start_error(error))?;
        self.raft
            .wait_for_recovery(Some(START_TIMEOUT))
            .await
            .map_err(|error| self.start_error(error))?;

        // Also wait until `supervise`, in another task, has published the leadership.
        self.leading
            .subscribe()
            .wait_for(|leading| *leading)
            .await
            .map_err(|error| self.start_error(error))?;
        Ok(())
    }

    /// Submits a proposal to Raft, and waits until it has been applied.
    pub async fn propose(&self, proposal: LogProposal) -> Result<ProposalOutcome, ProposeError> {
        self.check_can_serve(&proposal)?;

        let at_capacity = || ProposeError::NotReady {
            group: self.group,
            leader: None,
        };
        let permit = self
            .proposal_permits
            .clone()
            .try_acquire_owned()
            .map_err(|_| at_capacity())?;

        if let Some(gate) = self.gate.as_ref().filter(|gate| gate.is_closed()) {
            // Boxed: it would be a part of the future of every write.
            Box::pin(gate.pass()).await;
        }
        self.wake().await;

        let (reply, response) = ProposalReply::new(permit);
        self.proposals
            .push(proposal, reply)
            .map_err(|CoreEnded| ProposeError::Stopped(CORE_ENDED.to_owned()))?;

        match self.wait_for_response(response).await {
            Some(Ok(Ok(ClientWriteResponse {
                log_id,
                data,
                membership: _,
            }))) => Ok(ProposalOutcome {
                response: data,
                term: log_term(&log_id),
            }),
            Some(Ok(Err(error))) => Err(to_propose_error(error, self.group)),
            // The Raft core ended while it had the proposal, or the replica has become a witness.
            Some(Err(_)) | None => Err(ProposeError::Unknown),
        }
    }

    /// Waits until a quorum has confirmed, after this call began, that this replica leads, and
    /// until everything that was committed before has been applied here.
    pub async fn confirm(&self) -> Result<(), ProposeError> {
        self.confirm_leadership().await?;
        self.check_not_witness()
    }

    /// Confirms the leadership like `confirm`, but also succeeds on a witness, which has skipped
    /// the committed entries instead of applying them.
    pub async fn confirm_leadership(&self) -> Result<(), ProposeError> {
        match self
            .wait_for_response(self.raft.ensure_linearizable(ReadPolicy::ReadIndex))
            .await
        {
            Some(Ok(_applied)) => Ok(()),
            Some(Err(RaftError::APIError(_not_leading))) => Err(ProposeError::NotReady {
                group: self.group,
                leader: None,
            }),
            Some(Err(RaftError::Fatal(error))) => Err(ProposeError::Stopped(error.to_string())),
            None => Err(ProposeError::Stopped(CORE_ENDED.to_owned())),
        }
    }

    /// Waits for a response of the Raft core. Returns `None` if the core has ended without one.
    ///
    /// A message that reaches the core's channel just as it ends is neither read nor dropped while
    /// a handle of the group exists, so a caller that waits only for the response could wait
    /// forever. A response that comes shortly after the end still counts.
    pub async fn wait_for_response<T>(&self, response: impl Future<Output = T>) -> Option<T> {
        // Any channel of the core closes at its end. This one rarely changes before.
        let mut vote = self.raft.watch_vote_progress();
        let ended = async {
            while vote.changed().await.is_ok() {}
            tokio::time::sleep(RESPONSE_GRACE_PERIOD).await;
        };

        tokio::select! {
            biased;
            response = response => Some(response),
            () = ended => None,
        }
    }

    /// Waits for a response of the Raft core, and converts any failure to its text.
    pub async fn call_core<T, E: Display>(
        &self,
        response: impl Future<Output = Result<T, E>>,
    ) -> Result<T, String> {
        match self.wait_for_response(response).await {
            Some(response) => response.map_err(|error| error.to_string()),
            None => Err(CORE_ENDED.to_owned()),
        }
    }

    /// Checks that this replica can serve the proposal. A witness serves only commands that need no
    /// rows. Other commands get `NotReady` if another replica may take over.
    fn check_can_serve(&self, proposal: &LogProposal) -> Result<(), ProposeError> {
        match proposal {
            LogProposal::Partition(command) if needs_no_rows(command) => Ok(()),
            LogProposal::Partition(_) if self.state.is_witness() && self.is_alone() => {
                Err(ProposeError::Corrupt(format!(
                    "the only copy of partition {} is damaged, and takes no writes",
                    self.group
                )))
            }
            LogProposal::Partition(_) | LogProposal::Meta(_) | LogProposal::Registry(_) => {
                self.check_not_witness()
            }
        }
    }

    /// Fails with `NotReady` on a witness. A witness may win an election, because it may have the
    /// longest log. It then passes that log on.
    fn check_not_witness(&self) -> Result<(), ProposeError> {
        if self.state.is_witness() {
            return Err(ProposeError::NotReady {
                group: self.group,
                leader: None,
            });
        }
        Ok(())
    }

    /// Whether a proposal waits for its outcome.
    pub fn has_proposals(&self) -> bool {
        self.proposal_permits.available_permits() < self.max_proposals
    }

    pub fn leads(&self) -> bool {
        *self.leading.borrow()
    }

    pub fn leading(&self) -> watch::Receiver<bool> {
        self.leading.subscribe()
    }

    /// Keeps [`GroupReplica::leading`] up to date until the group stops, and returns why it
    /// stopped.
    ///
    /// `changed` wakes at each change of a role, a leader or a membership. While this replica
    /// leads, it sends the heartbeats. While it is another voter, it decides when it may campaign.
    pub async fn supervise(self: Arc<Self>, changed: watch::Sender<u64>) -> String {
        let replica = self.state.replica;
        let mut metrics = self.raft.server_metrics();

        loop {
            let server = without_contact(&metrics.borrow_watched());
            let leads = server.state.is_leader();
            self.leading
                .send_if_modified(|leading| std::mem::replace(leading, leads) != leads);
            changed.send_modify(|changes| *changes += 1);

            let sends_heartbeats = leads && server.membership_config.nodes().count() > 1;
            let is_voter = [
                &server.membership_config,
                &server.committed_membership_config,
            ]
            .iter()
            .any(|members| members.voter_ids().any(|voter| voter == replica));
            let may_lead = is_voter && !leads;
            if !may_lead {
                self.enable_election_timer(false);
            }

            let has_changed = |next: &ServerMetrics| without_contact(next) != server;
            let update = tokio::select! {
                biased;
                update = metrics.wait_until(has_changed) => update,
                never = self.heartbeat_loop(), if sends_heartbeats => match never {},
                never = self.election_loop(&server), if may_lead => match never {},
            };

            if update.is_err() {
                self.leading.send_replace(false);
                return match &self.raft.metrics().borrow_watched().running_state {
                    Ok(()) => "it was shut down".to_owned(),
                    Err(error) => error.to_string(),
                };
            }
        }
    }

    /// Triggers the leader's heartbeats at each beat, unless the group is quiescent.
    async fn heartbeat_loop(&self) -> Infallible {
        let mut is_woken = false;
        loop {
            let term = self.vote().leader_id.term;
            let last = self.log.last().map_or(0, |last| last.index);
            self.growth
                .lock()
                .record(term, last, tokio::time::Instant::now());

            if is_woken || !self.is_quiescent(term) {
                // This fails when the group has stopped. `supervise` notices that.
                let _ = self.raft.trigger().heartbeat().await;
            }

            is_woken = tokio::select! {
                biased;
                () = self.wake_signal.notified() => true,
                () = next_beat(self.timing.heartbeat) => false,
            };
        }
    }

    /// Checks at each beat whether this voter may campaign.
    async fn election_loop(&self, server: &ServerMetrics) -> Infallible {
        let mut may_campaign_early = server.state == ServerState::Follower;
        loop {
            if may_campaign_early && !self.is_missing_entries() {
                may_campaign_early = self.campaign_early(server).await.is_continue();
            }

            // In a quiescent group, openraft's timeout has passed long ago, and all voters get here
            // at the same beat. Without a random delay, they would split the votes.
            if self.may_time_out() && !self.raft.runtime_config().is_elect_enabled() {
                tokio::time::sleep((self.timing.heartbeat / 2).mul_f64(rand::random())).await;
            }
            self.enable_election_timer(self.may_time_out());

            next_beat(self.timing.heartbeat).await;
        }
    }

    /// Campaigns in the two cases in which a follower does not wait for the election timeout:
    ///
    /// - It is the only voter. The timeout may never come, because its former leader goes on
    ///   sending heartbeats.
    /// - It was the leader, has just restarted, and has not followed or voted for another replica
    ///   since. Followers that have restarted too vote for it at once, and the others when its
    ///   lease has ended.
    ///
    /// Returns `Break` if it must not be called again until `server` has changed.
    async fn campaign_early(&self, server: &ServerMetrics) -> ControlFlow<()> {
        let replica = self.state.replica;
        if has_sole_voter(server.membership_config.get_joint_config(), replica) {
            // A trigger fails if the group has stopped. `supervise` notices that.
            let _ = self.raft.trigger().elect(WITHOUT_PRE_VOTE).await;
            // The metrics show a candidate only after its vote is synced, and each further request
            // would begin another term.
            return ControlFlow::Break(());
        }

        // No lease protects the successor of a transfer before its first append. A replica that has
        // voted for it, and then campaigned early, would depose it.
        let has_own_vote = server.vote.leader_id.voted_for == replica;
        if has_own_vote && self.former_leader() == Some(replica) {
            let _ = self.raft.trigger().elect(WITH_PRE_VOTE).await;
        }
        ControlFlow::Continue(())
    }

    fn enable_election_timer(&self, is_enabled: bool) {
        // Each call of `elect` wakes the Raft core.
        let config = self.raft.runtime_config();
        if config.is_elect_enabled() != is_enabled {
            config.elect(is_enabled);
        }
    }

    /// Whether openraft's election timeout may start an election. It has not seen the coalesced
    /// heartbeats, so after them this waits as openraft would: for the lease, and then for the
    /// timeout. `election_loop` checks up to one beat later.
    fn may_time_out(&self) -> bool {
        let timeout = self
            .timing
            .election_min
            .saturating_sub(self.timing.heartbeat);
        !self.must_not_campaign()
            && !self
                .promise
                .lock()
                .held_within(timeout, tokio::time::Instant::now())
    }

    /// Records that a message has come from the leader that this replica follows.
    pub fn record_leader_contact(&self) {
        *self.last_leader_contact.lock() = tokio::time::Instant::now();
    }

    /// Returns the time since the last message from a leader, or since the start if there was none.
    pub fn time_since_leader_contact(&self) -> Duration {
        self.last_leader_contact.lock().elapsed()
    }

    /// Marks the replica as about to be dropped, so that its end does not count as a failure.
    pub fn mark_leaving(&self) {
        self.is_leaving.store(true, Ordering::Release);
    }

    /// Ends the replica because this node drops it: nothing of it is saved.
    pub async fn leave(&self) {
        self.proposal_permits.close();
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::error!(group = %self.group, %error, "the Raft core failed while it ended");
        }
        self.incoming_snapshot.close().await;
        self.leading.send_replace(false);
    }

    /// Stops the replica, and saves its commit index.
    pub async fn shutdown(&self) {
        self.proposal_permits.close();
        self.incoming_snapshot.close().await;
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::error!(group = %self.group, %error, "the Raft core failed while it ended");
        }
        self.leading.send_replace(false);

        if let Err(error) = self.log.persist_committed().await {
            tracing::warn!(
                group = %self.group,
                %error,
                "could not save up to where the log is committed"
            );
        }
    }
}

/// Copies the metrics without the time of the leader's last message, which each append changes.
fn without_contact(server: &ServerMetrics) -> ServerMetrics {
    ServerMetrics {
        last_leader_contact: None,
        ..server.clone()
    }
}

/// Checks that the log still has all entries that the state has not applied.
fn check_applied(log: &LogStore, state: &GroupState) -> Result<(), StartError> {
    let purged = log.purged().map(|id| id.index);
    let applied = state.applied_index();
    if purged > applied {
        let group = state.group;
        return Err(StartError::Quarantined(format!(
            "the log of {group} is purged to {purged:?}, its state is at {applied:?}"
        )));
    }
    Ok(())
}

/// Returns the last entry that the log has lost, if any. Fails for an only voter with lost entries,
/// because it would lead without them.
async fn check_end(
    log: &mut LogStore,
    machine: &mut StateStore,
    state: &GroupState,
) -> Result<Option<LogId>, StartError> {
    let Some(lost) = log.lost_end() else {
        return Ok(None);
    };

    let members = StorageHelper::<TypeConfig, _, _>::new(log, machine)
        .get_membership()
        .await;
    let members = members.map_err(|error| state.start_error(error))?;
    if matches!(members.effective().get_joint_config().as_slice(), [voters] if is_only(voters, state.replica))
    {
        return Err(StartError::LostEnd {
            group: state.group,
            had: lost.index,
        });
    }

    tracing::error!(
        group = %state.group,
        had = lost.index,
        "the log of this node has lost its end. The node votes only for nodes that have the lost \
         entries. If no other node has them any more, see `callboard help data`"
    );
    Ok(Some(lost))
}

fn is_only(voters: &std::collections::BTreeSet<u64>, replica: u64) -> bool {
    voters.len() == 1 && voters.contains(&replica)
}

/// Whether `voter_sets` is not a joint configuration and has `replica` as its only voter.
fn has_sole_voter(voter_sets: &[std::collections::BTreeSet<u64>], replica: u64) -> bool {
    matches!(voter_sets, [voters] if is_only(voters, replica))
}

/// Whether `replica` is a quorum by itself, by the effective membership.
pub fn is_sole_voter(metrics: &openraft::RaftMetrics<TypeConfig>, replica: u64) -> bool {
    has_sole_voter(metrics.membership_config.get_joint_config(), replica)
}

fn to_propose_error(error: ClientWriteError<TypeConfig>, group: GroupId) -> ProposeError {
    match error {
        // openraft has refused the proposal before it created an entry.
        ClientWriteError::ForwardToLeader(forward) => {
            let leader: Option<NodeId> = forward.leader_node.map(|member| member.node);
            ProposeError::NotReady { group, leader }
        }
        // The log of another leader replaced the entry, which may be committed there nevertheless.
        // The other two errors do not occur for a command, so nothing is assumed about them.
        ClientWriteError::LogEntryDiscarded(_)
        | ClientWriteError::ChangeMembershipError(_)
        | ClientWriteError::PreconditionFailed(_) => ProposeError::Unknown,
    }
}
