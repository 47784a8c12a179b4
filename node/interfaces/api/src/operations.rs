//! The operations of the Dapr API that concern the node itself, shared by HTTP and gRPC.
//!
//! The HTTP and the gRPC API decode requests and encode responses. Checks, calls and errors are
//! here, so that one cause gives the same error over both: an
//! [`ApiError`](callboard_http::error::ApiError) has the codes of both.

pub mod metadata;
pub mod unsupported;

use std::sync::Arc;
use std::time::Duration;

use callboard_base::tasks::TaskKind;

use super::context::NodeContext;

/// How long a forced shutdown waits, so that the caller gets its response.
const FORCE_DELAY: Duration = Duration::from_millis(100);

/// How a node stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownKind {
    /// The node first finishes what is running.
    Graceful,
    Forced,
}

impl ShutdownKind {
    /// Returns the kind that a request selects. `forced` is the value of its header
    /// `dapr-force-shutdown`.
    pub fn from_header(forced: Option<&[u8]>) -> Self {
        if forced.is_some_and(|value| value.eq_ignore_ascii_case(b"true")) {
            ShutdownKind::Forced
        } else {
            ShutdownKind::Graceful
        }
    }
}

/// Stops the node. Returns before it has stopped.
pub fn shut_down(node: &Arc<NodeContext>, kind: ShutdownKind) {
    let shutdown = node.shutdown().clone();
    match kind {
        ShutdownKind::Forced => {
            tracing::warn!("a forced shutdown was asked for over the API");
            node.tasks()
                .spawn(TaskKind::Work, "forced-shutdown", async move {
                    tokio::time::sleep(FORCE_DELAY).await;
                    shutdown.forced.cancel();
                });
        }
        ShutdownKind::Graceful => {
            tracing::info!("a caller of the API has asked for a shutdown");
            shutdown.graceful.cancel();
        }
    }
}
