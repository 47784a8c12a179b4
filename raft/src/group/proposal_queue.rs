//! Hands the proposals of a group to its Raft core in batches.
//!
//! The core joins the proposals that it finds in its channel into one append. But tokio runs a task
//! right after the one that has woken it, so the core would find them one by one. Each would pay
//! for a write to the log, a message to each follower, and a batch of rows. So this queue first lets
//! all tasks run that are ready. It never waits for a timer.
//!
//! Invariant: the core gets the proposals in the order of their [`ProposalQueue::push`].

use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResponse;
use tokio::sync::mpsc;

use crate::state::state_store::StateStore;
use crate::type_config::{LogProposal, ProposalReply, TypeConfig};

type WriteResult = Result<ClientWriteResponse<TypeConfig>, ClientWriteError<TypeConfig>>;
type QueuedProposal = (LogProposal, ProposalReply<WriteResult>);

/// The proposals on their way to the Raft core. The permit in each reply limits their number.
pub struct ProposalQueue(mpsc::UnboundedSender<QueuedProposal>);

/// The Raft core has ended, and has not got the proposal.
pub struct CoreEnded;

impl ProposalQueue {
    /// Starts the task of the queue. It ends when the queue is dropped.
    pub fn start(raft: openraft::Raft<TypeConfig, StateStore>) -> Self {
        let (sender, mut queue) = mpsc::unbounded_channel::<QueuedProposal>();

        tokio::spawn(async move {
            while let Some(first) = queue.recv().await {
                tokio::task::yield_now().await;

                let others = std::iter::from_fn(|| queue.try_recv().ok());
                for (proposal, reply) in std::iter::once(first).chain(others) {
                    if raft.client_write_ff(proposal, Some(reply)).await.is_err() {
                        return;
                    }
                }
            }
        });
        Self(sender)
    }

    /// Queues a proposal. If the core ends before it responds, `reply` is dropped.
    pub fn push(
        &self,
        proposal: LogProposal,
        reply: ProposalReply<WriteResult>,
    ) -> Result<(), CoreEnded> {
        self.0.send((proposal, reply)).map_err(|_| CoreEnded)
    }
}
