//! What all instances of a node share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use callboard_base::tasks::Tasks;
use callboard_workflow_core::keys::WorkflowApp;

use super::room::InstanceRoom;
use crate::access::WorkflowAccess;
use crate::client::InstanceClient;
use crate::lanes::KeyedLanes;
use crate::telemetry::{InstanceTelemetry, NoteForwarder};
use crate::workers::Workers;

/// Messages that the instances of one app have on their way. A turn can send thousands, and each of those can cause a
/// turn. Without this limit, the calls of all other apps would wait behind them.
const MESSAGES_OF_APP: usize = 64;

pub(crate) struct WorkflowContext {
    pub client: InstanceClient,
    pub workers: Workers,
    pub commits: AtomicU64,
    pub access: WorkflowAccess,
    pub telemetry: Arc<InstanceTelemetry>,
    pub notes: Arc<NoteForwarder>,
    pub room: Arc<InstanceRoom>,
    pub message_lanes: KeyedLanes<WorkflowApp, MESSAGES_OF_APP>,
    pub termination_lanes: KeyedLanes<WorkflowApp, MESSAGES_OF_APP>,
    pub tasks: Tasks,
}
