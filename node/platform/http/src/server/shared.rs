//! The state that the connections of one server share.

use std::sync::Arc;

use callboard_base::tasks::Tasks;
use tokio_util::sync::CancellationToken;

use super::limits::{ServerLimits, ServerProtocols};
use super::table::ConnectionTable;
use crate::open_count::OpenCounter;

pub(super) struct ServerShared {
    pub(super) tasks: Tasks,
    pub(super) limits: ServerLimits,
    pub(super) protocols: ServerProtocols,
    /// Cancelled when the server stops accepting connections. Requests in flight may still
    /// complete.
    pub(super) closing: CancellationToken,
    /// Cancelled when all connections are cut.
    pub(super) cut: CancellationToken,
    pub(super) table: Arc<ConnectionTable>,
    /// The connections that the server still serves itself. It waits for these when it closes.
    pub(super) connections: Arc<OpenCounter>,
    /// The excess connections that are being sent a 503.
    pub(super) refusals: Arc<OpenCounter>,
    /// The HTTP/2 requests in flight, beyond the first few of each connection.
    pub(super) streams: Arc<OpenCounter>,
}
