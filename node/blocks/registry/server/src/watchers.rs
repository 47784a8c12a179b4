//! Passes changes of instances to the websockets on this node that watch them (`sockets.rs`).
//!
//! A client watches on behalf of a *consumer* service, and gets a frame for each change to an
//! instance of its *providers*, the services that it calls.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use callboard_registry_core::accounts::decides_access;
use callboard_registry_core::v4::watch::{
    FramePage, WatchFrame, frames_for_changes, initial_frames,
};
use callboard_registry_core::{Draft, Failure, RowChange, RowStore, Tenant};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};

/// The backlog of frames at which the next write ends a watch, so that its client reconnects.
///
/// The frames of one write always fit, because a watcher cannot read any of them before all are
/// queued.
const MAX_BACKLOG: usize = 1_000;

/// A service whose providers are watched.
type WatchedService = (Tenant, String);

/// The channels to this node's watchers, by consumer service.
#[derive(Default)]
pub struct WatcherTable {
    watchers: Mutex<HashMap<WatchedService, Vec<mpsc::Sender<Bytes>>>>,
    access_changes: watch::Sender<()>,
}

/// The frames for a new watcher.
pub struct WatchedFrames {
    /// The first page of existing instances.
    pub first_page: FramePage,
    /// The subsequent changes. The channel closes if the watcher is too slow.
    pub updates: mpsc::Receiver<Bytes>,
}

impl WatcherTable {
    /// Begins a watch, or returns `None` if there is no such service. The caller locks `rows`, so
    /// that no change is missed.
    pub fn begin(
        &self,
        tenant: Tenant,
        service_id: &str,
        rows: &RowStore,
    ) -> Result<Option<WatchedFrames>, Failure> {
        let first_page = initial_frames(&tenant, service_id, b"", &Draft::new(rows, &|_| None, 0))?;
        let Some(first_page) = first_page else {
            return Ok(None);
        };

        // The channel is effectively unbounded: `send` enforces `MAX_BACKLOG`.
        let (sender, updates) = mpsc::channel(Semaphore::MAX_PERMITS);
        self.watchers
            .lock()
            .entry((tenant, service_id.to_owned()))
            .or_default()
            .push(sender);
        Ok(Some(WatchedFrames {
            first_page,
            updates,
        }))
    }

    /// Wakes when accounts or roles have changed, before the frames of the same or a later write
    /// are sent.
    pub fn access_changes(&self) -> watch::Receiver<()> {
        self.access_changes.subscribe()
    }

    /// Notifies the watchers of `changes`, which are already applied to `rows`.
    pub fn publish(&self, changes: &[RowChange], rows: &RowStore) {
        if changes.iter().any(|change| decides_access(&change.key)) {
            self.access_changes.send_replace(());
        }
        if self.watchers.lock().is_empty() {
            return;
        }

        let is_watched = |tenant: &Tenant, service_id: &str| {
            self.watchers
                .lock()
                .contains_key(&(tenant.clone(), service_id.to_owned()))
        };
        match frames_for_changes(changes, &Draft::new(rows, &|_| None, 0), &is_watched) {
            Ok(frames) => self.send(&frames),
            Err(failure) => {
                tracing::error!(
                    ?failure,
                    "watchers cannot be told of a change: they have to begin again"
                );
                self.end_all();
            }
        }
    }

    /// Ends every watch: the clients connect again. Other connections check their rights again.
    pub fn end_all(&self) {
        self.access_changes.send_replace(());
        self.watchers.lock().clear();
    }

    /// Sends the frames of one write.
    fn send(&self, frames: &[WatchFrame]) {
        let mut by_service: HashMap<(&Tenant, &String), Vec<&Bytes>> = HashMap::new();
        for WatchFrame {
            tenant,
            consumer_ids,
            text,
        } in frames
        {
            for service_id in consumer_ids {
                by_service
                    .entry((tenant, service_id))
                    .or_default()
                    .push(text);
            }
        }

        let mut watchers = self.watchers.lock();
        for ((tenant, service_id), texts) in by_service {
            if let Entry::Occupied(mut senders) =
                watchers.entry((tenant.clone(), service_id.clone()))
            {
                // Dropping a sender ends its watch.
                senders
                    .get_mut()
                    .retain(|sender| try_queue_frames(sender, &texts));
                if senders.get().is_empty() {
                    senders.remove();
                }
            }
        }
    }

    /// Removes the watchers of this service that have disconnected.
    pub fn remove_closed(&self, tenant: Tenant, service_id: String) {
        if let Entry::Occupied(mut senders) = self.watchers.lock().entry((tenant, service_id)) {
            senders.get_mut().retain(|sender| !sender.is_closed());
            if senders.get().is_empty() {
                senders.remove();
            }
        }
    }
}

/// Queues frames for a watcher. Returns `false` if it is too far behind, or has disconnected.
fn try_queue_frames(sender: &mpsc::Sender<Bytes>, texts: &[&Bytes]) -> bool {
    let backlog = sender.max_capacity() - sender.capacity();
    if backlog >= MAX_BACKLOG {
        return false;
    }

    texts
        .iter()
        .all(|text| sender.try_send(Bytes::clone(text)).is_ok())
}
