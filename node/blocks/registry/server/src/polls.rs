//! Long polls for the configuration values of ServiceComb's kie: the response waits until a value
//! changes, so that clients learn of it at once.

use std::sync::Arc;

use callboard_registry_core::keys::RegistryTable;
use callboard_registry_core::kie::poll::{PollWait, plan_poll};
use callboard_registry_core::kie::track::PollLog;
use callboard_registry_core::{Draft, HandlerResponse, RegistryRequest, RowChange, admit};
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

use crate::rows::LocalRows;
use crate::settings::SharedSettings;

/// The number of changes that may queue up for a poll. With more, the poll ends.
const MAX_QUEUED_CHANGES: usize = 256;

/// The polls that wait on this node.
pub struct LongPolls {
    rows: Arc<LocalRows>,
    settings: Arc<SharedSettings>,
    /// Ends every wait.
    shutdown: CancellationToken,
    changes: broadcast::Sender<Arc<Vec<RowChange>>>,
    /// The clients that have polled, and their responses.
    log: Mutex<PollLog>,
}

impl LongPolls {
    pub fn new(
        rows: Arc<LocalRows>,
        settings: Arc<SharedSettings>,
        shutdown: CancellationToken,
    ) -> Self {
        Self {
            rows,
            settings,
            shutdown,
            changes: broadcast::Sender::new(MAX_QUEUED_CHANGES),
            log: Mutex::default(),
        }
    }

    /// Notifies the waiting polls about changed values.
    pub fn publish(&self, mut changes: Vec<RowChange>) {
        changes.retain(|change| RegistryTable::Configuration.contains(&change.key));
        if !changes.is_empty() && self.changes.receiver_count() > 0 {
            // This fails only without receivers.
            let _ = self.changes.send(Arc::new(changes));
        }
    }

    /// Logs the request if it is a poll. If it asks for the logged polls, adds them to its
    /// response.
    pub fn complete(
        &self,
        request: &RegistryRequest,
        response: HandlerResponse,
    ) -> HandlerResponse {
        self.log.lock().complete(request, response)
    }

    /// If the request is a long poll that its caller may make, waits for a change. Returns the
    /// request to run then.
    pub async fn wait_for_change(&self, request: RegistryRequest) -> RegistryRequest {
        let mut changes = self.changes.subscribe();
        let planned = {
            let settings = self.settings.get();
            let rows = self.rows.read();
            let is_admitted =
                || admit(&request, &settings, &Draft::new(&rows, &|_| None, 0)).is_ok();
            match plan_poll(&request, &rows) {
                Some(wait) if is_admitted() => Some(wait),
                Some(_) | None => None,
            }
        };
        let Some(wait) = planned else { return request };

        let relevant_change = async {
            // An error means that changes were missed. One of them may be relevant, so the wait
            // ends.
            while let Ok(changes) = changes.recv().await {
                if changes.iter().any(|change| wait.is_ended_by(change)) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => {}
            _ = tokio::time::timeout(wait.timeout, relevant_change) => {}
        }

        let PollWait { follow_up, .. } = wait;
        follow_up
    }
}
