//! The settings, clients and permits that the node gives to each of its owners.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::fence::SessionConfig;
use callboard_base::clock::OwnClock;
use callboard_base::shares::PermitShares;
use callboard_base::tasks::Tasks;
use callboard_config::{NodeLimits, ReadMode};
use callboard_os::disk_space::DiskMonitor;
use callboard_raft::MetaHandle;
use callboard_types::{ClusterId, NodeId, PartitionId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::handed_turns::HandedTurns;
use super::host_client::HostClient;
use super::reminder_shares::ReminderShares;
use crate::known_partitions::KnownPartitions;
use crate::protocol::handover::{HandedGate, HandoverNotice};

/// What all owners of the node share.
#[derive(Clone)]
pub struct OwnerContext {
    /// The id of the cluster, which is part of every fencing token.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// The cluster's recovery generation, which `callboard recover` raises.
    pub recovery_generation: u64,
    /// How far the wall clocks of two nodes may differ. A write whose time is further off gets the
    /// owner's time.
    pub max_clock_offset: Duration,
    /// Says whether this node's wall clock agrees with the others. While it does not, the node owns
    /// nothing.
    pub clock: OwnClock,
    /// How long the leases of hosts on other nodes last.
    pub session: SessionConfig,
    /// The meta group, whose placement table says when a partition is to split.
    pub meta: MetaHandle,
    /// The map by which the router sends keys. Each owner adds its partition.
    pub partitions: KnownPartitions,
    /// The client for the apps that run turns, on this node and on others.
    pub hosts: HostClient,
    /// Hand-over notices, which let an owner continue the work of the previous epoch. They come
    /// from the process that held the store before this one, or from a partition that splits, for
    /// its child. The first owner of each partition takes its notice.
    pub handovers: Arc<Mutex<BTreeMap<PartitionId, HandoverNotice<HandedGate>>>>,
    /// The turns that this node has dispatched, and that other owners have inherited.
    pub handed_turns: HandedTurns,
    /// Bounds of mailboxes, turns and reminders, and how long requests are retried.
    pub limits: Arc<NodeLimits>,
    /// Whether a read relies on the lease alone, or queries a quorum.
    pub reads: ReadMode,
    /// `--missed-firings`: the rules for the reminders and jobs of this node's app.
    pub missed_firings: Arc<str>,
    /// Says whether the disks of a partition's replicas are nearly full.
    pub disk: DiskMonitor,
    /// Limits the deactivations that this node begins by itself, by actor type.
    pub deactivations: Arc<PermitShares>,
    /// Limits the reminder turns of this node that have started a short time ago, by actor type.
    pub reminder_turns: Arc<PermitShares>,
    /// The reminders that wait for `reminder_turns`.
    pub reminder_shares: Arc<ReminderShares>,
    /// Limits the reminder turns that have waited or run for longer.
    pub late_reminder_turns: Arc<Semaphore>,
    /// Runs the work that continues without a caller, and says when the node stops.
    pub tasks: Tasks,
}
