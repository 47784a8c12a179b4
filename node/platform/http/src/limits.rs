//! The limits that the server and the client have in common.

/// The flow-control window of an HTTP/2 connection, in bytes. It is many times the window of a
/// call, so that one call whose data is not read cannot block the others.
pub const CONNECTION_WINDOW: u32 = 64 << 20;
/// The maximum number of headers in a request or an HTTP/1.1 response. By default hyper allows 100,
/// and refuses more without an error message.
pub(crate) const MAX_HEADERS: usize = 512;
