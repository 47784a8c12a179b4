//! The limits of one workflow instance. They ensure that each atomic change of it fits into one
//! command of the log.

/// The maximum number of events in one execution.
pub const MAX_EVENTS: usize = 100_000;
/// The maximum size of history, inbox, outbox and custom status together.
pub const MAX_INSTANCE_BYTES: usize = 32 << 20;
/// The maximum size of what one step writes: the events of a turn, and its messages.
pub const MAX_STEP_BYTES: usize = 12 << 20;
/// The maximum size of the custom status, which each step writes.
pub(crate) const MAX_STATUS_BYTES: usize = 4 << 20;
/// The size of the events that a turn takes from the inbox, unless the first one is larger.
pub(crate) const MAX_TURN_BYTES: usize = 4 << 20;
/// The size of uncommitted events at which an instance must commit before it takes more.
pub(crate) const MAX_UNCOMMITTED_BYTES: usize = 1 << 20;
/// The number of changed outbox rows at which an instance must commit before it takes more.
pub(crate) const MAX_UNCOMMITTED_MESSAGES: usize = 1_000;
/// The maximum size of stored events that a step writes again, in order to merge or trim rows.
pub(crate) const MAX_REWRITE_BYTES: usize = 1 << 20;
/// The maximum number of activities, timers and children without a result. The outbox has the same
/// limit.
pub const MAX_OPEN_TASKS: usize = 6_000;
/// The maximum number of queues in which an instance has an entry at one time.
pub const MAX_QUEUE_ENTRIES: usize = 32;
/// The maximum number of apps whose workers an instance waits for at one time.
pub const MAX_APPS: usize = 32;
/// The number of events in the inbox at or above which an instance accepts only results.
pub const MAX_INBOX_EVENTS: usize = 1_000;
/// The size of the inbox at or above which an instance accepts only results, and the maximum size
/// of one event.
pub const MAX_INBOX_BYTES: usize = 8 << 20;
/// The maximum size of the name of a workflow or of an activity.
pub const MAX_NAME_BYTES: usize = 1_024;
/// The maximum size of the output of a termination.
pub const MAX_REASON_BYTES: usize = 1 << 20;
/// The number of recent requests whose repetition an instance recognises.
pub const MAX_RECEIPTS: usize = 1_024;

/// A size is above its limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("too many {quantity}: {size}, the limit is {limit}")]
pub(crate) struct OverWorkflowLimit {
    quantity: &'static str,
    size: usize,
    limit: usize,
}

/// Checks that `size` does not exceed `limit`. `quantity` names it in the error.
pub(crate) fn check_limit(
    quantity: &'static str,
    size: usize,
    limit: usize,
) -> Result<(), OverWorkflowLimit> {
    if size > limit {
        Err(OverWorkflowLimit {
            quantity,
            size,
            limit,
        })
    } else {
        Ok(())
    }
}
