//! The limits of one instance. With them, each step fits into one command of the log.

/// Events of one execution.
pub const MAX_EVENTS: usize = 100_000;
/// History, inbox, outbox and custom status together.
pub const MAX_INSTANCE_BYTES: usize = 12 << 20;
/// Activities, timers and children without a result. The outbox has the same limit.
pub const MAX_OPEN_TASKS: usize = 4_000;
/// Apps whose workers an instance waits for at one time.
pub const MAX_APPS: usize = 32;
/// With so many events in its inbox, an instance takes only results.
pub const MAX_INBOX_EVENTS: usize = 1_000;
/// The same in bytes.
pub const MAX_INBOX_BYTES: usize = 8 << 20;
/// The name of a workflow or of an activity.
pub const MAX_NAME_BYTES: usize = 1_024;
/// The output of a termination.
pub const MAX_REASON_BYTES: usize = 1 << 20;
/// The latest requests whose repetition an instance recognises.
pub const MAX_RECEIPTS: usize = 1_024;

/// A size is above its limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("too many {quantity}: {size}, the limit is {limit}")]
pub(crate) struct OverWorkflowLimit {
    quantity: &'static str,
    size: usize,
    limit: usize,
}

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
