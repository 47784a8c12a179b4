//! What a failure means for the caller, apart from its text.

/// What may have happened, and so what the caller does next. It is sent together with the error
/// code and never derived from a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorClass {
    /// Invalid, not found, or a failed precondition: nothing happened, and the same request will
    /// never succeed.
    Rejected,
    /// The request went to the wrong node: nothing happened; find the owner and ask it.
    Redirected,
    /// Full, draining or without quorum: nothing happened; back off and try again.
    Busy,
    /// Sent or proposed, but there is no response: it may have happened. Only a repeat with the
    /// same request id is safe.
    Unknown,
    /// The epoch or token is superseded: the sender stops acting under it.
    Fenced,
    /// The disk has failed or an invariant is broken: the node ends.
    Fatal,
}
