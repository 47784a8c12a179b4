//! The limits that the server and the client have in common.

/// The flow-control window of an HTTP/2 connection, in bytes. It is many times the window of a
/// call, so that one call whose data is not read cannot block the others.
pub const CONNECTION_WINDOW: u32 = 64 << 20;
/// The most headers of a request, and of an HTTP/1.1 answer. hyper allows 100 by default, and
/// refuses more without a text.
pub(crate) const MAX_HEADERS: usize = 512;
