//! Limits the memory of the responses that wait to be sent to the enrolled gateways of a namespace.
//!
//! A request of a few bytes can have a response of megabytes. The limits of a link count calls, and
//! a hostile gateway can open many links, and read none of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

/// From this many waiting bytes on, new calls are refused.
const FULL_BYTES: usize = 256 << 20;
/// From this many on, the responses of calls that had already begun are dropped.
const OVERFLOW_BYTES: usize = 2 * FULL_BYTES;

/// The backlog of each namespace whose gateways have a link to this node. Clones share them.
#[derive(Clone, Default)]
pub(super) struct ResponseBacklogs(Arc<Mutex<BTreeMap<String, ResponseBacklog>>>);

impl ResponseBacklogs {
    pub fn for_namespace(&self, namespace: &str) -> ResponseBacklog {
        let mut backlogs = self.0.lock();
        backlogs.retain(|_, backlog| Arc::strong_count(&backlog.0) > 1);
        backlogs.entry(namespace.to_owned()).or_default().clone()
    }
}

/// The bytes that wait for the gateways of one namespace. Clones share the count.
#[derive(Clone, Default)]
pub(super) struct ResponseBacklog(Arc<AtomicUsize>);

impl ResponseBacklog {
    /// Whether no further call may begin.
    pub fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= FULL_BYTES
    }

    /// Counts a body until its last part is dropped. Returns `None` if it must not be queued.
    pub fn admit(&self, body: Bytes) -> Option<Bytes> {
        if body.is_empty() {
            return Some(body);
        }

        let waiting = self.0.fetch_add(body.len(), Ordering::Relaxed);
        let counted = BackloggedBody {
            body,
            backlog: self.clone(),
        };
        (waiting < OVERFLOW_BYTES).then(|| Bytes::from_owner(counted))
    }
}

struct BackloggedBody {
    body: Bytes,
    backlog: ResponseBacklog,
}

impl AsRef<[u8]> for BackloggedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Drop for BackloggedBody {
    fn drop(&mut self) {
        self.backlog.0.fetch_sub(self.body.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_is_refused_while_its_responses_wait_and_no_other_one_is() {
        let backlogs = ResponseBacklogs::default();
        let dev = backlogs.for_namespace("dev");
        let body = Bytes::from(vec![0; FULL_BYTES / 64]);

        let waiting: Vec<Bytes> = (0..1_000).map_while(|_| dev.admit(body.clone())).collect();

        assert_eq!(waiting.len(), 128);
        assert!(backlogs.for_namespace("dev").is_full());
        assert!(!backlogs.for_namespace("prod").is_full());
        drop(waiting);
        assert!(!dev.is_full());
    }
}
