//! The third phase of a node's start: the running member of its cluster, with its gossip and its
//! placement.
//!
//! From here on the node serves other nodes, and they rely on it. So the phase has steps, between
//! which the caller starts the other parts of the node: [`StartingMember::start`],
//! [`StartingMember::serve`] and [`ClusterMember::start_tasks`].

mod parts;

use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_base::clock::{self, OwnClock};
use callboard_base::tasks::TaskKind;
use callboard_cluster_core::view::NodePresence;
use callboard_machine::meta::{NodeRecord, StoredRole};
use callboard_network::gossip::{AnnouncedPhase, GossipHandle};
use callboard_network::known_cluster::ClusterUpdates;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_os::disk_space::DiskMonitor;
use callboard_os::listeners::PeerListeners;
use callboard_storage::StateDb;
use callboard_types::{GatewayRole, NodeId, ProofId};
use callboard_util::Instant;
use tokio_util::sync::CancellationToken;

use self::parts::{
    accept_links, data_check, keep_entry, recovery_coordinator, start_gossip, store_holder_lookup,
};
use crate::address::AdvertisedAddress;
use crate::corrupt_data::DataCheck;
use crate::departure::{self, NodeDeparture, RemainingData};
use crate::disk_upkeep::DiskUpkeep;
use crate::enrolment::{self, CertificateIssuer, NewEnrolmentToken};
use crate::gossip_sync::GossipSync;
use crate::joined_node::JoinedNode;
use crate::meta_records::node_record;
use crate::operators::OperatorTokens;
use crate::placement::{self, GroupLeadership};
use crate::recovery::{self, RecoveryCoordinator, RecoveryLosses, RecoveryParticipant};
use crate::registration::register;
use crate::reports::{LocalReporter, ReportClient};
use crate::short_disks::ShortDiskWatch;
use crate::status::{
    ClusterProblem, ClusterSummary, ClusterSurvey, ClusterSurveyor, GroupMoves, OwnProblemWatch,
    PastEventFile, ProblemLister, ProblemsFirstSeen,
};
use crate::{clocks, disk_usage, handlers, key_rotation, keyring, second_cluster};

/// The time that a gossip announcement needs to reach the other nodes.
const GOSSIP_PROPAGATION_DELAY: Duration = Duration::from_millis(250);
/// How often a stopping node checks whether a turn still runs in its partitions.
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node that is part of its cluster, until its tasks are stopped. Clones share it.
#[derive(Clone)]
pub struct ClusterMember {
    /// What the earlier phases have opened: the store, the links and the meta group.
    pub joined: Arc<JoinedNode>,
    /// What this node publishes, and its view of the others.
    pub gossip: GossipHandle,
    /// Whether this node's wall clock agrees with the others'.
    pub clock: OwnClock,
    /// The groups that are moving to other nodes.
    pub moves: GroupMoves,
    /// The tokens that the cluster API requires.
    pub operator_tokens: Arc<OperatorTokens>,
    /// The client that queries all nodes for their in-memory state.
    pub queries: NodeQueryClient,
    /// This node's record in the *registry*, the meta group's list of nodes, as of its start.
    record: NodeRecord,
    leadership: GroupLeadership,
    departure: NodeDeparture,
    surveyor: ClusterSurveyor,
    recovery: RecoveryCoordinator,
    data_check: DataCheck,
}

/// A node that has its cluster, and does not serve other nodes yet.
pub struct StartingMember {
    /// What the earlier phases have opened: the store, the links and the meta group.
    pub joined: Arc<JoinedNode>,
    /// Whether this node's wall clock agrees with the others'. The running member keeps it up to
    /// date.
    pub clock: OwnClock,
    listeners: PeerListeners,
    bootstrap_handlers: Option<PeerHandlers>,
}

impl StartingMember {
    /// Checks that the node may run, and lets `start_parts` start it.
    ///
    /// # Errors
    ///
    /// A different cluster has a member at the node's address, or `start_parts` fails. The store is
    /// closed then.
    pub async fn start<T>(
        joined: JoinedNode,
        start_parts: impl FnOnce(Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let store = joined.local.store.clone();
        let nodes = joined.local.process.nodes.clone();

        let unclaimed = second_cluster::refuse_if_still_claimed(&joined).await;
        let started = unclaimed.and_then(|()| start_parts(Self::new(joined)));
        if started.is_err() {
            // Otherwise the store would stay open, and its directory could not be opened again.
            nodes.remove(store.node);
            store.owners.clear();
            store.groups.shutdown().await;
        }
        started
    }

    fn new(mut joined: JoinedNode) -> Self {
        let listeners = std::mem::take(&mut joined.local.listeners);
        // A name may stand for a different address by now: the node may have waited long for its
        // cluster.
        joined.address = AdvertisedAddress::new(&joined.local.config, &listeners);
        let bootstrap_handlers = joined.bootstrap_handlers.take();

        Self {
            joined: Arc::new(joined),
            clock: OwnClock::default(),
            listeners,
            bootstrap_handlers,
        }
    }

    /// Starts gossip, and begins to serve other nodes. `handlers` are those of the node's other
    /// parts.
    ///
    /// # Errors
    ///
    /// The tokens of operators cannot be written, or a socket cannot be used.
    pub fn serve(self, handlers: PeerHandlers) -> anyhow::Result<ClusterMember> {
        let Self {
            joined,
            clock,
            listeners,
            bootstrap_handlers,
        } = self;

        let participant =
            RecoveryParticipant::new(&joined.local.dir, joined.local.process.shutdown.clone());
        let record = node_record(
            &joined.local.config,
            joined.groups(),
            joined.node(),
            joined.address.peer.clone(),
        );
        let operator_tokens = OperatorTokens::start(joined.clone(), &record)?;
        let gossip = start_gossip(&joined, &record, listeners.gossip)?;

        let reporter = LocalReporter {
            groups: joined.groups().clone(),
            owners: joined.owners().clone(),
            peers: joined.local.peers.clone(),
            process: joined.local.process.nodes.clone(),
            problems: joined.tasks().problems().clone(),
            gossip: gossip.clone(),
        };
        let first_seen = ProblemsFirstSeen::default();
        let handlers = first_seen.serve(disk_usage::serve(handlers, &joined));
        let handlers =
            handlers::serve_groups(handlers, &joined).serve(&reporter, handlers::handle_report);
        let handlers = handlers.serve_from(&gossip, GossipHandle::handle_gateway_call);
        let handlers = participant.serve(handlers);
        let issuer =
            CertificateIssuer::new(joined.node(), joined.meta.clone(), &joined.local.config)?;
        let handlers = handlers.serve_enrolments(issuer);
        handlers.set_holder(store_holder_lookup(&joined));
        accept_links(&joined, listeners.links, handlers, bootstrap_handlers)?;

        let view = gossip.view();
        let moves = GroupMoves::default();
        let queries = NodeQueryClient::new(
            joined.node(),
            joined.links.clone(),
            joined.meta.clone(),
            view.clone(),
        );
        let reports = ReportClient::new(
            joined.links.clone(),
            view.clone(),
            joined.local.problem_catalog,
            queries.clone(),
        );
        let leadership = GroupLeadership::new(joined.clone(), view.clone());
        let surveyor = ClusterSurveyor::new(
            joined.clone(),
            view,
            reports.clone(),
            reporter,
            moves.clone(),
            first_seen,
        );

        Ok(ClusterMember {
            departure: NodeDeparture::new(joined.clone(), surveyor.clone(), leadership.clone()),
            recovery: recovery_coordinator(&joined, &gossip, reports.clone(), participant),
            data_check: data_check(&joined, &gossip, reports),
            joined,
            gossip,
            clock,
            moves,
            operator_tokens,
            queries,
            record,
            leadership,
            surveyor,
        })
    }
}

impl ClusterMember {
    /// Registers the node, and follows the placement table and the cluster's state until the node's
    /// tasks stop. Call it once.
    pub fn start_tasks(
        &self,
        disk: DiskMonitor,
        list_other_problems: ProblemLister,
    ) -> ClusterUpdates {
        let joined = &self.joined;
        let local = &joined.local;
        let tasks = joined.tasks();

        self.start_coordination_tasks();
        self.start_monitoring_tasks(list_other_problems);
        self.start_security_tasks();
        tasks.spawn(
            TaskKind::Service,
            "protocol",
            crate::upgrade::enforce_protocol(joined.clone()),
        );
        tasks.spawn(TaskKind::Service, "entry", keep_entry(joined.clone()));

        let finish = recovery::finish(
            local.marks.clone(),
            local.store.clone(),
            joined.meta.clone(),
            tasks.clone(),
        );
        tasks.spawn(TaskKind::Work, "recovery", finish);
        tasks.spawn(
            TaskKind::Work,
            "register",
            register(joined.clone(), self.record.clone(), self.departure.clone()),
        );

        let updates = GossipSync::new(joined.clone(), self.gossip.clone()).start();
        self.start_disk_tasks(disk);
        updates
    }

    /// Starts the tasks that follow placement, clocks, the meta state and the recovery generation.
    fn start_coordination_tasks(&self) {
        let joined = &self.joined;
        let local = &joined.local;
        let tasks = joined.tasks();

        placement::start(
            joined,
            self.record.node_start,
            self.gossip.view(),
            self.leadership.clone(),
        );
        tasks.spawn(
            TaskKind::Service,
            "clocks",
            clocks::monitor(self.clock.clone(), joined.clone(), self.leadership.clone()),
        );
        tasks.spawn(
            TaskKind::Service,
            "meta-follow",
            joined.meta.clone().follow(tasks.clone()),
        );

        let generation = recovery::follow_generation(
            self.recovery.participant.clone(),
            joined.groups().clone(),
            joined.meta.clone(),
            local.peers.clone(),
            tasks.clone(),
        );
        tasks.spawn(TaskKind::Service, "generation", generation);
    }

    /// Starts the tasks that track moves, health and problems, and that check the stored data.
    fn start_monitoring_tasks(&self, list_other_problems: ProblemLister) {
        let joined = &self.joined;
        let local = &joined.local;
        let tasks = joined.tasks();

        tasks.spawn(
            TaskKind::Service,
            "moves",
            self.moves
                .clone()
                .follow(joined.meta.watch(), tasks.clone()),
        );
        tasks.spawn(
            TaskKind::Service,
            "health",
            self.surveyor.clone().monitor_health(),
        );

        let past_events =
            PastEventFile::restore(&local.dir, tasks.problems(), local.problem_catalog);
        tasks.spawn(
            TaskKind::Service,
            "past-events",
            past_events.follow(tasks.clone()),
        );

        let problems = OwnProblemWatch {
            joined: joined.clone(),
            gossip: self.gossip.clone(),
            list_other_problems,
        };
        tasks.spawn(TaskKind::Service, "problems", problems.run());
        tasks.spawn(
            TaskKind::Service,
            "check-data",
            self.data_check.clone().run(tasks.clone()),
        );
    }

    /// Starts the tasks that maintain keys and operator tokens, and watch for a second cluster.
    fn start_security_tasks(&self) {
        let joined = &self.joined;
        let local = &joined.local;
        let tasks = joined.tasks();

        if let Some(secured) = local.peers.secured() {
            let revocations =
                enrolment::follow_revocations(secured.clone(), joined.meta.clone(), tasks.clone());
            tasks.spawn(TaskKind::Service, "revocations", revocations);

            let credentials = local.credentials.clone();
            let peers = local.peers.clone();
            let scope = second_cluster::scope(joined);
            let keys =
                credentials.follow(secured, joined.meta.clone(), peers, scope, tasks.clone());
            tasks.spawn(TaskKind::Service, "keys", keys);
        }

        if second_cluster::should_watch(joined) {
            tasks.spawn(
                TaskKind::Service,
                "second-cluster",
                second_cluster::watch(joined.clone()),
            );
        }

        tasks.spawn(
            TaskKind::Service,
            "operator-tokens",
            self.operator_tokens.clone().follow(),
        );
    }

    /// Starts the tasks that maintain the disk and react when it is short or slow.
    fn start_disk_tasks(&self, disk: DiskMonitor) {
        let joined = &self.joined;
        DiskUpkeep {
            joined: joined.clone(),
            disk: disk.clone(),
        }
        .start();

        let leadership = self.leadership.clone();
        ShortDiskWatch {
            joined: joined.clone(),
            gossip: self.gossip.clone(),
            leadership,
            disk,
        }
        .start();
    }

    /// Fetches the reports of all registered nodes. It waits up to 1.5 seconds for each response.
    pub async fn survey(&self) -> ClusterSurvey {
        self.surveyor.survey().await
    }

    /// Returns the cluster's problems according to `survey`, worst first, each with the time when
    /// it began.
    pub async fn problems(&self, survey: &ClusterSurvey) -> Vec<ClusterProblem> {
        ClusterSurveyor::problems(survey, &self.queries).await
    }

    /// Returns the problems found by the survey behind [`Self::recent_summary`].
    pub fn recent_problems(&self) -> Option<Vec<ClusterProblem>> {
        self.surveyor.recent_problems()
    }

    /// Returns the summary of a survey that is a few seconds old, or `None` if the node holds no
    /// replicas or has just started.
    pub fn recent_summary(&self) -> Option<ClusterSummary> {
        self.surveyor.recent_summary()
    }

    /// Waits about `limit` for the replicas on this node to be ready. Returns the reason if they
    /// are not.
    pub async fn unready_reason(&self, limit: Duration) -> Option<&'static str> {
        self.surveyor.unready_reason(limit).await
    }

    /// Gives the cluster new keys and a new join token, and returns their version. The previous
    /// keys stay valid until the next change.
    ///
    /// # Errors
    ///
    /// The links are not encrypted, a node is missing the current keys, or the meta group does not
    /// commit the change. After [`keyring::Error::NotAdopted`] the keys are changed.
    pub async fn change_keys(&self) -> Result<u64, keyring::Error> {
        key_rotation::change_keys(&self.joined, &self.surveyor).await
    }

    /// Makes a token with which the gateways of one app enrol, for the next `valid_for`.
    ///
    /// # Errors
    ///
    /// The cluster enrols no gateways, a name is not valid, or the meta group does not commit
    /// the token.
    pub async fn create_enrolment_token(
        &self,
        role: GatewayRole,
        namespace: &str,
        app_id: &str,
        valid_for: Duration,
    ) -> Result<NewEnrolmentToken, enrolment::Error> {
        let JoinedNode { meta, local, .. } = &*self.joined;
        enrolment::create_token(meta, &local.peers, role, namespace, app_id, valid_for).await
    }

    /// Ends the links of all gateways that have enrolled with these proofs, and refuses the proofs
    /// from now on. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// The meta group does not commit the change.
    pub async fn revoke(&self, proofs: Vec<ProofId>) -> Result<(), enrolment::Error> {
        enrolment::revoke(&self.joined.meta, proofs).await
    }

    /// Computes what a recovery would give up at this moment, without changing anything.
    ///
    /// # Errors
    ///
    /// No recovery is needed or possible, or a node that is up does not respond.
    pub async fn losses(&self) -> Result<RecoveryLosses, recovery::Error> {
        self.recovery.losses().await
    }

    /// Makes the surviving nodes continue without the lost ones. All of them restart, this node
    /// included.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::losses`], or if another recovery is in progress, or a node cannot persist
    /// this one.
    pub async fn recover(&self) -> Result<RecoveryLosses, recovery::Error> {
        self.recovery.recover().await
    }

    /// Marks the node as leaving, and begins to hand over what it leads. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// No other node can take the data, this one is not registered yet, or the meta group does not
    /// commit the mark.
    pub async fn begin_drain(&self) -> Result<(), departure::Error> {
        self.departure.begin_drain().await
    }

    /// Marks another storage node as leaving, so that the planner moves its replicas.
    ///
    /// # Errors
    ///
    /// As [`Self::begin_drain`].
    pub async fn begin_remote_drain(&self, node: NodeId) -> Result<(), departure::Error> {
        self.departure.begin_remote_drain(node).await
    }

    /// Drains, removes the node from the registry, and cancels `stop`. This continues when the
    /// caller no longer waits.
    ///
    /// # Errors
    ///
    /// As [`Self::begin_drain`].
    pub async fn begin_leave(&self, stop: CancellationToken) -> Result<(), departure::Error> {
        self.departure.begin_leave(stop).await
    }

    /// Moves the replicas of the dead `node` to others, and removes it from the registry. Returns
    /// what is left after `timeout` at most. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// The node runs or is not registered, a group has lost its majority, or the meta group does
    /// not commit the change.
    pub async fn remove(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<RemainingData, departure::Error> {
        self.departure.remove(node, timeout).await
    }

    /// Waits until a drain or a leave is complete, `timeout` at most. Returns what is left then.
    pub async fn wait_until_drained(&self, timeout: Duration) -> RemainingData {
        self.departure.wait_until_drained(timeout).await
    }

    /// Returns what other nodes would have to take from this one at this moment.
    pub fn remaining(&self) -> RemainingData {
        self.departure.remaining()
    }

    /// Removes this node from the registry if it is a gateway, within `limit`. A storage node stays
    /// registered.
    pub async fn unregister(&self, limit: Duration) {
        self.departure.unregister(limit).await;
    }

    /// Announces that this node is stopping, and hands over what it owns within `limit`.
    ///
    /// Only partitions with work that no other owner can take over may take longer: they move when
    /// that work has ended, or at `turn_deadline`.
    pub async fn hand_over(&self, limit: Duration, turn_deadline: Instant) {
        self.gossip
            .publish(|local_node| local_node.phase = AnnouncedPhase::Draining);
        if !self.is_alone() {
            // Wait for the announcement to spread. A node that has not heard it would hand
            // partitions back to this one, and leave its activations here.
            tokio::time::sleep(GOSSIP_PROPAGATION_DELAY.min(limit / 4)).await;
        }

        tokio::select! {
            biased;
            () = self.leadership.stop(turn_deadline) => {}
            () = self.hand_over_timeout(limit, turn_deadline) => {}
        }
        self.data_check.request_reset_if_needed().await;
    }

    /// Resolves after `limit`, but not before the last busy partition has had the time to move.
    async fn hand_over_timeout(&self, limit: Duration, turn_deadline: Instant) {
        let mut end = clock::monotonic().saturating_add(limit);
        while clock::monotonic() < end {
            tokio::time::sleep(TURN_POLL_INTERVAL).await;
            if self.joined.owners().is_busy() {
                end = end.max(
                    clock::monotonic()
                        .min(turn_deadline)
                        .saturating_add(limit / 4),
                );
            }
        }
    }

    /// Whether another node that stores data is up. It can take over from this one.
    pub(crate) fn has_other_storage_nodes(&self) -> bool {
        let state = self.joined.meta.state();
        let view = self.gossip.view().borrow().clone();
        let local_node = self.joined.node();

        state.nodes.iter().any(|(node, record)| {
            *node != local_node && record.role == StoredRole::Storage && view.is_up(*node)
        })
    }

    fn is_alone(&self) -> bool {
        let local_node = self.joined.node();
        let view = self.gossip.view();
        let view = view.borrow();
        !view
            .nodes()
            .any(|report| report.node != local_node && report.presence == NodePresence::Up)
    }

    /// Stops the groups, after the tasks have ended. The store is closed once the returned
    /// reference can no longer be upgraded.
    pub(crate) async fn close(self) -> Weak<dyn StateDb> {
        let store = self.joined.local.store.clone();
        store.owners.clear();
        self.joined.local.unregister();
        drop(self);
        store.groups.shutdown().await;
        store.state
    }
}
