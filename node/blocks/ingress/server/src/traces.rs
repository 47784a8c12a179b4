//! Step-by-step traces of requests to API proxies, for `callboard proxies trace`. Requests are
//! traced only while a client waits for a trace.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use callboard_ingress_core::flow::trace::TracedStep;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::oneshot;

/// The maximum number of clients that wait for a trace at the same time.
const MAX_WAITING: usize = 100;

/// One request, as a trace shows it.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RequestTrace {
    /// The name of the proxy that handled the request.
    pub proxy: String,
    /// The revision of the proxy at that time.
    pub revision: u32,
    /// The verb and the path, without the query.
    pub request: String,
    /// The status of the response to the client.
    pub status: u16,
    /// The duration of the request in milliseconds.
    pub took: u64,
    /// The steps in order, including those that ran after the response.
    pub steps: Vec<TracedStep>,
}

/// The clients that wait for a trace, by proxy. A request is traced only while one waits.
#[derive(Default)]
pub struct TraceRequests {
    has_waiters: AtomicBool,
    waiting: Mutex<HashMap<String, Vec<oneshot::Sender<RequestTrace>>>>,
}

impl TraceRequests {
    /// Subscribes to the trace of a proxy's next request on this node.
    ///
    /// Returns `None` if too many clients are already waiting.
    pub fn subscribe_next(&self, proxy: &str) -> Option<oneshot::Receiver<RequestTrace>> {
        let mut waiting = self.waiting.lock();
        for senders in waiting.values_mut() {
            senders.retain(|sender| !sender.is_closed());
        }
        if waiting.values().map(Vec::len).sum::<usize>() >= MAX_WAITING {
            return None;
        }

        let (sender, receiver) = oneshot::channel();
        waiting.entry(proxy.to_owned()).or_default().push(sender);
        self.has_waiters.store(true, Ordering::Release);
        Some(receiver)
    }

    /// Whether a client waits for a trace of this proxy.
    pub(crate) fn is_requested(&self, proxy: &str) -> bool {
        self.has_waiters.load(Ordering::Acquire) && self.waiting.lock().contains_key(proxy)
    }

    /// Sends the trace to all clients that wait for it. Does nothing for `None`, which means that
    /// the request was not traced.
    pub(crate) fn publish(&self, trace: Option<RequestTrace>) {
        let Some(trace) = trace else { return };
        let mut waiting = self.waiting.lock();
        for sender in waiting.remove(&trace.proxy).into_iter().flatten() {
            // This fails if the client has gone.
            let _ = sender.send(trace.clone());
        }
        self.has_waiters
            .store(!waiting.is_empty(), Ordering::Release);
    }
}
