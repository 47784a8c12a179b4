//! The guard of an *intent*: a committed record that a running turn has changed a reminder.
//!
//! The change itself is only *held*, buffered in the turn's output gate together with this guard.
//! The turn's commit deletes the intent, so one that remains shows that the change was lost, which
//! `intents` reports.

use callboard_machine::partition::{ActorOp, IntentId};
use tokio::sync::mpsc;

/// An intent in the log. It lives as long as its change is held. When it is dropped, the owner
/// checks whether a commit has deleted it.
pub(super) struct HeldIntent {
    pub id: IntentId,
    pub(super) ended: mpsc::Sender<IntentId>,
}

impl HeldIntent {
    /// The operation that deletes it.
    pub fn resolution(&self) -> ActorOp {
        ActorOp::Intent {
            id: self.id,
            record: None,
        }
    }
}

impl Drop for HeldIntent {
    fn drop(&mut self) {
        // If the queue is full or closed, the next epoch finds the intent.
        let _left_to_next_epoch = self.ended.try_send(self.id);
    }
}
