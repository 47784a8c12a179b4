//! The state that all workflow instances of a node share, including the *lanes*: queues that limit
//! how many messages between instances each app has in flight.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use callboard_base::tasks::Tasks;
use callboard_workflow_core::keys::WorkflowApp;
use callboard_workflow_core::requests::InstanceChange;

use super::backlog::Backlog;
use super::memory::InstanceMemory;
use crate::access::WorkflowAccess;
use crate::client::InstanceClient;
use crate::lanes::KeyedLanes;
use crate::suspects::SuspectsByEpoch;
use crate::telemetry::{InstanceTelemetry, TelemetryForwarder};
use crate::workers::Workers;

/// How many messages the instances of one app may have in flight, in each lane. A turn can send
/// thousands, and each of those can cause a turn. Without this limit, the calls of all other apps
/// would wait behind them.
const MAX_MESSAGES_PER_APP: usize = 64;

/// The lane in which a message queues. The starts of children wait for terminations, so results and
/// events have a lane of their own, where they are not held up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MessageLane {
    Termination,
    ChildStart,
    Other,
}

impl MessageLane {
    pub fn for_change(change: &InstanceChange) -> Self {
        match (change.terminates_tree(), change.child_task()) {
            (true, _) => Self::Termination,
            (false, Some(_)) => Self::ChildStart,
            (false, None) => Self::Other,
        }
    }
}

pub(crate) struct WorkflowContext {
    pub client: InstanceClient,
    pub workers: Workers,
    pub commits: AtomicU64,
    pub access: WorkflowAccess,
    pub telemetry: Arc<InstanceTelemetry>,
    pub notes: Arc<TelemetryForwarder>,
    pub suspects: Arc<SuspectsByEpoch>,
    pub memory: Arc<InstanceMemory>,
    pub backlog: Arc<Backlog>,
    pub message_lanes: KeyedLanes<(WorkflowApp, MessageLane), MAX_MESSAGES_PER_APP>,
    pub tasks: Tasks,
}
