//! Limits the work that continues after clients have their responses: for each server, and in
//! total.
//!
//! No client waits for such work (callouts whose response is ignored, and steps after the
//! response), so without a limit it would pile up behind a slow server.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_util::Instant;
use parking_lot::Mutex;
use prometheus::{IntCounter, IntCounterVec, Opts};

/// The maximum amount of background work in flight. Further work is skipped.
const MAX_RUNNING: usize = 1_000;
/// The limit for one server, so that a server that hangs leaves slots for the others.
const MAX_PER_SERVER: usize = 200;
/// The shortest time between two log lines about skipped work.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Creates the counter of background work that was skipped or has failed.
pub fn failure_counter() -> prometheus::Result<IntCounterVec> {
    let help = "Callouts without a response, and flows after the answer, that were left out or \
                have failed.";
    IntCounterVec::new(
        Opts::new("callboard_ingress_background_failures_total", help),
        &["work", "reason"],
    )
}

/// The work in progress, by server.
pub struct BackgroundWork {
    /// The name of this kind of work in metrics and in the log.
    name: &'static str,
    running: Arc<Mutex<HashMap<String, usize>>>,
    skipped: IntCounter,
    failed: IntCounter,
    unlogged: Mutex<UnloggedWork>,
}

/// Work that was skipped since the last log line.
#[derive(Default)]
struct UnloggedWork {
    count: u64,
    logged_at: Option<Instant>,
}

/// A permit for one piece of background work, released on drop.
#[derive(Debug)]
pub struct BackgroundSlot {
    running: Arc<Mutex<HashMap<String, usize>>>,
    server: String,
}

impl BackgroundWork {
    pub fn new(name: &'static str, failures: &IntCounterVec) -> Self {
        let [skipped, failed] =
            ["left-out", "failed"].map(|reason| failures.with_label_values(&[name, reason]));
        Self {
            name,
            running: Arc::default(),
            skipped,
            failed,
            unlogged: Mutex::default(),
        }
    }

    /// Acquires a slot for `server`. If there is none, counts the work as skipped and returns
    /// `None`.
    pub fn begin(&self, server: &str) -> Option<BackgroundSlot> {
        let slot = self.try_acquire(server);
        if slot.is_none() {
            self.record_skipped(server);
        }
        slot
    }

    fn try_acquire(&self, server: &str) -> Option<BackgroundSlot> {
        let mut running = self.running.lock();
        if running.values().sum::<usize>() >= MAX_RUNNING {
            return None;
        }

        let server_count = running.entry(server.to_owned()).or_default();
        if *server_count >= MAX_PER_SERVER {
            return None;
        }

        *server_count += 1;
        Some(BackgroundSlot {
            running: self.running.clone(),
            server: server.to_owned(),
        })
    }

    fn record_skipped(&self, server: &str) {
        self.skipped.inc();

        let mut unlogged = self.unlogged.lock();
        let now = clock::monotonic();
        unlogged.count += 1;
        if unlogged
            .logged_at
            .is_none_or(|logged| now.saturating_since(logged) >= LOG_INTERVAL)
        {
            let (work, count) = (self.name, unlogged.count);
            tracing::warn!(
                work,
                server,
                count,
                "too much work goes on after the answers of this server: some of it is skipped"
            );
            *unlogged = UnloggedWork {
                count: 0,
                logged_at: Some(now),
            };
        }
    }

    /// Counts a callout, or a flow, that has failed after the client had its response.
    pub fn record_failure(&self) {
        self.failed.inc();
    }
}

impl Drop for BackgroundSlot {
    fn drop(&mut self) {
        let mut running = self.running.lock();
        if let Some(server_count) = running.get_mut(&self.server) {
            *server_count -= 1;
            if *server_count == 0 {
                running.remove(&self.server);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_server_leaves_places_for_others() {
        let work = BackgroundWork::new("test", &failure_counter().unwrap());
        let slow: Vec<_> = (0..MAX_RUNNING)
            .filter_map(|_| work.begin("slow"))
            .collect();
        assert_eq!(
            (slow.len(), work.skipped.get()),
            (MAX_PER_SERVER, (MAX_RUNNING - MAX_PER_SERVER) as u64)
        );
        assert!(work.begin("other").is_some());
        drop(slow);
        assert!(work.begin("slow").is_some());
        assert!(work.running.lock().is_empty());
    }
}
