//! Drives the [`Handover`] of an epoch, and supplies what its notice needs from this node: the
//! buffered writes and the description of each running turn.

use std::sync::Arc;

use callboard_actors_core::deadlock::LiveCall;
use callboard_actors_core::mailbox::RunningEntry;
use callboard_actors_core::owner::{Handover, HandoverDriver, HandoverProgress};
use callboard_base::clock;
use callboard_machine::partition;
use callboard_network::node_client::MAX_BODY;
use callboard_raft::OwnerLease;
use callboard_types::{ActorKey, FencingToken, NodeId};
use callboard_util::Instant;

use super::context::OwnerContext;
use super::handed_turns::{HandedRequest, HandedTurns};
use super::host_client::HostClient;
use super::scheduler::TurnScheduler;
use crate::protocol::handover::{HandedGate, HandedTurn, HandoverNotice};

/// The size of a turn or a buffered write in a notice without its names and values, in bytes.
const ENTRY_OVERHEAD: usize = 128;
/// The size of a turn's description without the name of its actor, in bytes.
const DESCRIPTION_BYTES: usize = 1_024;

/// The hand-over of one epoch.
pub(super) struct EpochHandover {
    lease: OwnerLease,
    scheduler: Arc<TurnScheduler>,
    handed: HandedTurns,
    hosts: HostClient,
}

impl EpochHandover {
    pub fn new(context: &OwnerContext, lease: OwnerLease, scheduler: Arc<TurnScheduler>) -> Self {
        Self {
            lease,
            scheduler,
            handed: context.handed_turns.clone(),
            hosts: context.hosts.clone(),
        }
    }

    /// Ends the epoch, and returns the notice for the next owner. Without one, the next owner begins
    /// as after a failure.
    pub async fn end_epoch(&self, deadline: Instant) -> Option<HandoverNotice<HandedGate>> {
        let _resume = ResumeOnDrop(&self.scheduler);
        let mut handover = Handover::new(deadline);
        loop {
            let progress = self.scheduler.progress.notified();
            match self.poll(&mut handover) {
                HandoverProgress::Wait { until, effects } => {
                    self.scheduler.run_effects(effects);
                    let remaining = until.saturating_since(clock::monotonic());
                    let _ = tokio::time::timeout(remaining, progress).await;
                }
                HandoverProgress::Ended(notice) => return Some(notice),
                HandoverProgress::Failed => {
                    if !self.scheduler.is_over() {
                        let partition = self.scheduler.partition();
                        tracing::warn!(%partition, "the partition moves without its running turns");
                    }
                    self.lease.resign();
                    return None;
                }
            }
        }
    }

    fn poll(&self, handover: &mut Handover) -> HandoverProgress<HandedGate> {
        let mut table = self.scheduler.table();
        let progress = handover.poll(clock::monotonic(), &mut table.owner, &mut &*self);
        if matches!(progress, HandoverProgress::Ended(_)) {
            // Still under the lock, so that no host gets a lease that the notice does not know of.
            self.lease.resign();
            self.scheduler.gates.hand_over();
        }
        progress
    }
}

impl HandoverDriver for &EpochHandover {
    type Gate = HandedGate;
    type Request = HandedRequest;
    const MAX_NOTICE_BYTES: usize = MAX_BODY / 2;

    fn copy_gate(&self, actor: &ActorKey, token: FencingToken) -> Option<HandedGate> {
        let gate = self.scheduler.gates.get(actor);
        gate.filter(|gate| gate.token == token)?.to_handed()
    }

    fn describe(&self, entry: &RunningEntry) -> Option<Box<LiveCall>> {
        let calls = &self.scheduler.calls;
        calls.describe_turn(&entry.actor, entry.turn).map(Box::new)
    }

    fn encoded_size(turn: &HandedTurn<HandedGate>) -> usize {
        let names = [
            &turn.actor.namespace,
            &turn.actor.actor_type,
            &turn.actor.actor_id,
        ];
        let per_entry = ENTRY_OVERHEAD + names.iter().map(|name| name.len()).sum::<usize>();
        let chain = turn.chain.as_ref().map_or(0, |chain| chain.as_str().len());
        let writes = turn.gate.iter().flat_map(|gate| &gate.writes);
        let writes_size: usize = writes
            .map(|write| per_entry + partition::check_op(&write.op).unwrap_or(0))
            .sum();
        let description = if turn.description.is_some() {
            per_entry + DESCRIPTION_BYTES
        } else {
            0
        };

        per_entry + chain + description + writes_size
    }

    fn add_to_origin(&mut self, turn: &HandedTurn<HandedGate>) -> Option<(u64, HandedRequest)> {
        let cuts = &self.scheduler.cut_activations;
        let request = self.handed.add(&turn.actor, turn.token, cuts)?;
        Some((request.number(), request))
    }

    fn other_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.hosts.other_nodes().into_iter()
    }
}

/// Lets calls and writes continue if a hand-over is abandoned before the epoch has ended.
struct ResumeOnDrop<'a>(&'a Arc<TurnScheduler>);

impl Drop for ResumeOnDrop<'_> {
    fn drop(&mut self) {
        let effects = self.0.report(|owner| owner.resume(clock::monotonic()));
        self.0.run_effects(effects);
    }
}
