//! The node's current view of its app: whether it runs, and which actor types it hosts. The app
//! channel publishes it, and the other parts of the node watch it.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_dapr::actor_config::HostedTypes;

/// A snapshot of the app's observed state.
#[derive(Debug, Clone, Default)]
pub struct AppView {
    /// The current process of the app has accepted a connection.
    pub port_open: bool,
    /// Health checks pass, or none are configured and the port is open.
    pub healthy: bool,
    /// The app has responded to the request for `/dapr/config`, with types or without. In a
    /// published view, the cluster has also decided which of those types the app may host.
    pub config_read: bool,
    /// The number of the app's process. It rises each time a process has certainly ended: its
    /// parent reports the exit, or its port refuses a connection.
    pub app_process: u64,
    /// The app has closed its port, and finishes its last requests.
    pub is_ending: bool,
    /// The actor types that the app hosts, while it is healthy.
    pub hosted: Option<Arc<HostedTypes>>,
    /// The types that the app declares, while it is healthy. It hosts those that
    /// [`crate::TypeGrants`] allows.
    pub declared: Option<Arc<HostedTypes>>,
    /// The event stream that serves each type. If it changes, instances of the type are in an
    /// unknown state, even if the process runs.
    pub streams: Arc<ServedTypes>,
}

impl AppView {
    /// Whether the app has not yet accepted a connection or not yet passed its first health check.
    pub fn is_starting(&self) -> bool {
        !self.port_open || (!self.healthy && !self.config_read)
    }

    /// Whether neither the app's process nor one of its streams has ended between the two views.
    pub fn is_same_process(&self, other: &AppView) -> bool {
        self.app_process == other.app_process && Arc::ptr_eq(&self.streams, &other.streams)
    }
}

/// Which stream serves each type.
pub type ServedTypes = BTreeMap<Arc<str>, StreamId>;

/// The id of a stream. It is never used again.
pub type StreamId = u64;
