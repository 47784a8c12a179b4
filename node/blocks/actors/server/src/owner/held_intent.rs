//! The guard of a reminder's intent, which an output gate holds together with the change.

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
        let _left_to_next_epoch = self.ended.try_send(self.id);
    }
}
